//! A pair with services that the kernel forwards, clients and servers in one network, and the power failures of its nodes.
//!
//! ```text
//!   client .10 ──┬── 192.0.2.0/24, fd00:2::/64 ──┬── lb1 .1, lb2 .2 (the virtual addresses .100 and ::100)
//!                                                └── db1 .21, db2 .22, db3 .23, db4 .24
//! ```

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::command::Signal;
use crate::integrity::standing::Standing;
use crate::net::Link;
use crate::pair::{BACK, BALANCERS, CLIENT, FRONT, VIP, add_balancer};
use crate::peers::cygnet::{ClusterSettings, LIMIT};
use crate::scenario::CygnetPair;
use crate::wait::until;

/// The virtual address of the other family.
pub const VIP6: &str = "fd00:2::100";
/// The port of the services and of their servers.
pub const PORT: u16 = 5000;
/// The servers with the last part of their addresses. The last one is not in use at the beginning.
pub const SERVERS: [(&str, u16); 4] = [("db1", 21), ("db2", 22), ("db3", 23), ("db4", 24)];
/// The services: one for connections, one for datagrams.
const SERVICES: [(&str, &str); 2] = [("db", "tcp"), ("dns", "udp")];
/// The nodes update their figures once a second, so only later ones include all connections.
const FIGURES: Duration = Duration::from_millis(1200);
/// How long thousands of connections may take until the other node knows them, on a busy machine.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// The pair and the clients' connections.
#[derive(Debug)]
pub struct Forwarding {
    /// The nodes.
    pub all: CygnetPair,
    /// The servers, and the long-lived connections to them.
    pub standing: Standing,
    interval_ms: u64,
    servers: Vec<&'static str>,
    ports: Vec<u16>,
    connected: u64,
    /// The length of each node's log when a split began; empty without one.
    logs_at_split: Vec<usize>,
}

impl Forwarding {
    /// Starts the pair with this advertisement interval; lb1 holds both addresses.
    ///
    /// # Errors
    /// If the setup fails.
    pub fn start(interval_ms: u64) -> Result<Self> {
        Self::start_with(interval_ms, &[])
    }

    /// Like `start`, with more services, each at the same port of db1, by TCP and UDP.
    ///
    /// # Errors
    /// If the setup fails.
    pub fn start_with(interval_ms: u64, ports: &[u16]) -> Result<Self> {
        let pair = Self::build(interval_ms, ports)?;
        pair.apply()?;
        pair.move_to("lb1")?;
        Ok(pair)
    }

    /// Nodes and servers, without the services: [`Forwarding::apply`] brings them.
    ///
    /// # Errors
    /// If the setup fails.
    pub fn build(interval_ms: u64, ports: &[u16]) -> Result<Self> {
        let mut all = CygnetPair::start(&ClusterSettings { preempt: false, ..ClusterSettings::default() })?;
        let lab = &mut all.pair.lab;
        for (node, number) in SERVERS {
            lab.add_node(node, &[Link::new("eth0", "front", &format!("192.0.2.{number}/24"))])?;
            lab.ip(node, &format!("address add fd00:2::{number}/64 dev eth0 nodad"))?;
        }
        for (node, number) in [(BALANCERS[0], 1), (BALANCERS[1], 2), (CLIENT, 10)] {
            lab.ip(node, &format!("address add fd00:2::{number}/64 dev {FRONT} nodad"))?;
        }
        let servers = SERVERS[..3].iter().map(|(name, _)| *name).collect();
        let mut pair = Self {
            all,
            standing: Standing::default(),
            interval_ms,
            servers,
            ports: ports.to_vec(),
            connected: 0,
            logs_at_split: Vec::new(),
        };
        pair.serve()?;
        Ok(pair)
    }

    fn serve(&mut self) -> Result<()> {
        SERVERS.iter().try_for_each(|(node, _)| self.standing.serve(node, PORT))
    }

    /// Gives the nodes their configuration.
    ///
    /// # Errors
    /// If the nodes refuse the configuration.
    pub fn apply(&self) -> Result<()> {
        let interval_ms = self.interval_ms;
        let mut more = format!(
            "[[vip]]\nname = \"www6\"\naddress = \"{VIP6}\"\nprotocol = \"vrrp3\"\nid = 56\nmode = \"hold\"\n\
             interval = \"{interval_ms}ms\"\npreempt = false\n"
        );
        for (name, transport) in SERVICES {
            more.push_str(&format!(
                "[[service]]\nname = \"{name}\"\ntransport = \"{transport}\"\nforward = \"kernel\"\n\
                 listen = [\"{VIP}:{PORT}\", \"[{VIP6}]:{PORT}\"]\n\
                 [service.check]\ntype = \"tcp\"\ninterval = \"500ms\"\nfall = 3\n"
            ));
            for (server, number) in SERVERS.iter().filter(|(server, _)| self.servers.contains(server)) {
                more.push_str(&format!(
                    "[[service.server]]\nname = \"{server}\"\naddress = \"192.0.2.{number}:{PORT}\"\n\
                     [[service.server]]\nname = \"{server}-6\"\naddress = \"[fd00:2::{number}]:{PORT}\"\n"
                ));
            }
        }
        for (port, transport) in self.ports.iter().flat_map(|port| [(port, "tcp"), (port, "udp")]) {
            let address = SERVERS[0].1;
            more.push_str(&format!(
                "[[service]]\nname = \"{transport}{port}\"\ntransport = \"{transport}\"\nforward = \"kernel\"\n\
                 listen = [\"{VIP}:{port}\"]\n\
                 [[service.server]]\nname = \"db1\"\naddress = \"192.0.2.{address}:{port}\"\n"
            ));
        }
        let cluster = ClusterSettings { interval_ms, preempt: false, more, ..ClusterSettings::default() };
        self.all
            .nodes
            .iter()
            .find(|node| node.json(&["status"]).is_ok())
            .map_or(Ok(()), |node| node.apply(&cluster.text()))
    }

    /// Drains db1 and adds db4: new connections go elsewhere than before, and established ones stay.
    ///
    /// # Errors
    /// If the nodes refuse, or do not follow.
    pub fn change_servers(&mut self) -> Result<()> {
        self.servers.push("db4");
        self.apply()?;
        let node = self.all.node(BALANCERS[0])?;
        for (service, _) in SERVICES {
            for server in ["db1", "db1-6"] {
                node.json(&["server", "drain", service, server])?;
            }
        }
        // Some new clients must reach db4, and none db1.
        until(LIMIT, "new clients to come to the new server", || {
            let before = self.standing.by_server();
            self.connect(40)?;
            let now = self.standing.by_server();
            Ok((now.get("db4") > before.get("db4") && now.get("db1") == before.get("db1")).then_some(()))
        })
    }

    /// The servers are those of the beginning again.
    ///
    /// # Errors
    /// If the nodes refuse.
    pub fn restore_servers(&mut self) -> Result<()> {
        let node = self.all.node(BALANCERS[0])?;
        for (service, _) in SERVICES {
            for server in ["db1", "db1-6"] {
                node.json(&["server", "ready", service, server])?;
            }
        }
        self.servers.pop();
        self.apply()
    }

    /// Moves both virtual addresses to a node, and waits until it alone has them.
    ///
    /// # Errors
    /// If the node does not get them.
    pub fn move_to(&self, node: &str) -> Result<()> {
        until(LIMIT, &format!("{node} to hold both addresses"), || {
            let holders = self.holders()?;
            if holders.iter().all(|holders| holders == &[node]) {
                return Ok(Some(()));
            }
            for other in self.all.nodes.iter().filter(|other| other.name != node) {
                if holders.iter().flatten().any(|holder| *holder == other.name) {
                    other.command(&["switchover", "--to", node, "--yes"])?;
                }
            }
            Ok(None)
        })
    }

    /// The holders of the two virtual addresses.
    ///
    /// # Errors
    /// If a node cannot be queried.
    pub fn holders(&self) -> Result<[Vec<String>; 2]> {
        let lab = &self.all.pair.lab;
        Ok([lab.holders(VIP)?, lab.holders(VIP6.parse()?)?])
    }

    /// Connects `count` more clients of all kinds: half by TCP, half with datagrams, and half of each by IPv6.
    ///
    /// # Errors
    /// If one does not reach a server.
    pub fn connect(&mut self, count: u32) -> Result<()> {
        self.connect_from(CLIENT, count)
    }

    /// Like `connect`, from another host.
    ///
    /// # Errors
    /// The same.
    pub fn connect_from(&mut self, client: &str, count: u32) -> Result<()> {
        for address in [VIP, VIP6.parse()?] {
            self.standing.connect(client, SocketAddr::new(address, PORT), count.div_ceil(4))?;
        }
        self.connected += 4 * u64::from(count.div_ceil(4));
        Ok(())
    }

    /// Waits until the other node knows all connections of `node`.
    ///
    /// # Errors
    /// If the node does not receive the connections.
    pub fn told(&self, node: &str) -> Result<()> {
        self.synced(node, self.connected)
    }

    /// Waits until `node` has at least `count` connections, and the other node knows all of them.
    ///
    /// # Errors
    /// If that does not happen in time.
    pub fn synced(&self, node: &str, count: u64) -> Result<()> {
        let (mut last, start) = (String::new(), Instant::now());
        let synced = until(SYNC_TIMEOUT, &format!("the connections of {node} to be known"), || {
            let status = self.all.node(node)?.json(&["status"])?;
            let connections = &status["forward"]["connections"];
            last = connections.to_string();
            let knows_all = connections["nodes"][0]["knows_all"] == true && start.elapsed() > FIGURES;
            Ok((connections["own"].as_u64() >= Some(count) && knows_all).then_some(()))
        });
        synced.map_err(|error| error.context(format!("{count} clients; {last}")))
    }

    /// Simulates a power failure: the node is frozen so that it cannot resign, its links are cut, and its processes
    /// are killed. Waits until the other node has both addresses, and returns the time without a holder.
    ///
    /// # Errors
    /// If the other node does not take over.
    pub fn crash(&mut self, node: &str) -> Result<Duration> {
        let process = &self.all.node(node)?.process;
        process.signal_all(Signal::Stop)?;
        let cut = Instant::now();
        for interface in [FRONT, BACK] {
            self.all.pair.lab.cut_port(node, interface)?;
        }
        process.signal_all(Signal::Kill)?;
        let other = BALANCERS.into_iter().find(|other| *other != node).unwrap_or_default();
        until(LIMIT, &format!("{other} to take both addresses over"), || {
            let has = |holders: &Vec<String>| holders.iter().any(|holder| holder == other);
            Ok(self.holders()?.iter().all(has).then_some(()))
        })?;
        let gap = cut.elapsed();
        self.all.node_mut(node)?.process.wait_end(LIMIT)?;
        Ok(gap)
    }

    /// Restarts a node with its old disk and a fresh kernel.
    ///
    /// # Errors
    /// If the node does not rejoin.
    pub fn revive(&mut self, node: &str) -> Result<()> {
        self.revive_at_once(node)?;
        self.all.redundant()
    }

    /// Like `revive`, without waiting for the node.
    ///
    /// # Errors
    /// If the program does not start.
    pub fn revive_at_once(&mut self, node: &str) -> Result<()> {
        let lab = &mut self.all.pair.lab;
        lab.remove_node(node)?;
        add_balancer(lab, node)?;
        let number = if node == BALANCERS[0] { 1 } else { 2 };
        lab.ip(node, &format!("address add fd00:2::{number}/64 dev {FRONT} nodad"))?;
        self.all.restart(node)
    }

    /// Records that both nodes now hold the addresses.
    pub fn splits(&mut self) {
        self.standing.splits();
        self.logs_at_split = self.all.nodes.iter().map(|node| node.process.log().len()).collect();
    }

    /// In a split, a server may send its responses to the other node than the one that has forwarded the flow. That node
    /// then finds it silent, and rightly moves the waiting flows.
    fn excuse_silent_servers(&mut self) {
        for (node, start) in self.all.nodes.iter().zip(std::mem::take(&mut self.logs_at_split)) {
            let log = node.process.log();
            for line in log[start..].lines().filter(|line| line.contains("does not respond to new flows")) {
                let named = SERVERS.iter().filter(|(server, _)| line.contains(&format!("server {server}")));
                named.for_each(|(server, _)| self.standing.fell_silent(server));
            }
        }
    }

    /// Sends the remaining data on all connections, compares all bytes, and resets the state for the next clients.
    ///
    /// # Errors
    /// Connections were lost, or their bytes were wrong.
    pub fn finish(&mut self) -> Result<usize> {
        self.excuse_silent_servers();
        let count = std::mem::take(&mut self.standing).finish()?;
        ensure!(count as u64 == self.connected, "{count} of {} clients", self.connected);
        self.connected = 0;
        self.serve()?;
        Ok(count)
    }
}
