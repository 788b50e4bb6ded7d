//! The smallest cluster that has each kind of service, in both families.
//!
//! ```text
//!   client .10 ──┐              ┌── lb1 .1 ──┐
//!       db .11 ──┼─── front ────┤            ├─── back ─── server .11
//!    other .50 ──┘ 192.0.2.0/24 └── lb2 .2 ──┘ 10.1.0.0/24
//!                  2001:db8::/64
//! ```
//! `client` is the nodes' router, with the clients behind it. The proxy leads to `server`, and the kernel forwards to `db`.
//! All timers have their defaults.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::net::{Lab, Link};
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, FRONT, MANY_CLIENTS, add_balancer, front_address};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings};
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::peers::routing::{Speaker, start_router};
use cygnet_lab::peers::write_config;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::spread::VIPS;
use cygnet_lab::{command, enter, inside, wait};
use openssl::ssl::{SslConnector, SslMethod};

use super::clients::{Clients, Listener, PADDING, Protocol, SITE};
use super::judge::{Report, Sample};
use super::table::Variables;
use super::trial::{Subject, cygnet_report};
use super::usual_pair;

pub(super) const VARIABLES: Variables = Variables { port: 80, kernel_port: 5432, uplink: "default" };
const SERVER: &str = "server";
const DATABASE: &str = "db";
/// The hosts in the clients' network, with the last part of their addresses.
const FRONT_HOSTS: [(&str, u8); 5] =
    [(BALANCERS[0], 1), (BALANCERS[1], 2), (CLIENT, 10), (DATABASE, 11), ("other", 50)];

/// Which nodes serve the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The holder.
    Plain,
    /// Both, with `spread`.
    Spread,
    /// Both, with `spread` and `routed`. The kernel forwards no service then.
    Routed,
}

/// A pair with its servers and clients.
#[derive(Debug)]
pub struct Rig {
    /// The first field, so that the clients stop before the rest does.
    clients: Clients,
    lab: Lab,
    layout: Layout,
    report: fn(&str) -> Report,
    processes: Vec<Process>,
    keepalived: Vec<Keepalived>,
}

impl Rig {
    /// Builds the hosts, and starts the servers. No balancer and no client runs yet.
    ///
    /// # Errors
    /// If the kernel refuses, or a program is missing.
    pub fn build(layout: Layout) -> Result<Self> {
        // The traditional limit, which all programs of the lab inherit.
        command::run("prlimit", &["--pid", &std::process::id().to_string(), "--nofile=1024:1024"])?;
        let lab = build_network()?;
        VARIABLES.run(SERVER, &format!("create_authority; issue {SITE}"))?;
        let mut processes = vec![start_nginx(SERVER)?, start_nginx(DATABASE)?];
        start_echo()?;
        if layout == Layout::Routed {
            processes.extend(start_routing(&lab)?);
        }
        Ok(Self {
            clients: Clients::start(&[])?,
            lab,
            layout,
            report: cygnet_report,
            processes,
            keepalived: Vec::new(),
        })
    }

    /// Starts Cygnet on both nodes, and then the clients.
    ///
    /// # Errors
    /// If the nodes form no cluster, or refuse the configuration.
    pub fn start_cygnet(&mut self) -> Result<()> {
        let nodes = Cygnet::start_encrypted(&NodeSettings::encrypted_pair())?;
        nodes[0].apply(&cluster_file(self.layout))?;
        self.processes.extend(nodes.into_iter().map(|node| node.process));
        self.start_clients(&[Listener::new(VIPS[0], 53, Protocol::Udp)])
    }

    /// Starts keepalived and HAProxy on both nodes, and then the clients. HAProxy has no UDP service.
    pub(super) fn start_usual_pair(&mut self) -> Result<()> {
        for node in BALANCERS {
            self.processes.push(usual_pair::start_haproxy(node)?);
            self.keepalived.push(usual_pair::start_keepalived(node)?);
        }
        self.report = usual_pair::report;
        self.start_clients(&[])
    }

    fn start_clients(&mut self, more: &[Listener]) -> Result<()> {
        wait::until(LIMIT, "a holder", || Ok(BALANCERS.into_iter().find(|node| self.holds(node))))?;
        let mut connector = SslConnector::builder(SslMethod::tls_client())?;
        connector.set_ca_file(Path::new(enter::FILES).join("authority.crt"))?;
        let mut listeners = vec![Listener::new(VIPS[0], 443, Protocol::Https(connector.build()))];
        listeners.extend(
            VIPS.map(|vip| Listener::on_all_nodes(vip, VARIABLES.port, self.layout != Layout::Plain)),
        );
        if self.layout != Layout::Routed {
            listeners.extend(VIPS.map(|vip| Listener::new(vip, VARIABLES.kernel_port, Protocol::Http)));
        }
        listeners.extend_from_slice(more);
        self.clients = Clients::start(&listeners)?;
        Ok(())
    }

    fn holds(&self, node: &str) -> bool {
        self.lab.addresses(node).is_ok_and(|all| all.iter().any(|held| held.address == VIPS[0]))
    }

    pub(super) fn with_subject<T>(&self, body: impl FnOnce(&Subject<'_>) -> T) -> T {
        let holds = |node: &'static str| self.holds(node);
        body(&Subject { clients: &self.clients, variables: VARIABLES, holds: &holds, report: self.report })
    }

    /// Waits until the preferred node has held the address, all clients were served, and both nodes have said OK, for `steady`.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn settle(&self, steady: Duration) -> Result<()> {
        let is_settled = |sample: &Sample| {
            let is_placed = self.layout == Layout::Routed || sample.holders == [BALANCERS[0]];
            is_placed && sample.is_served() && sample.all_say_ok()
        };
        self.with_subject(|subject| subject.wait(3 * LIMIT, steady, is_settled))
            .context("the pair does not settle")
    }

    /// Waits until a condition on each node has all of `words`.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn wait_for_condition(&self, words: &[&str]) -> Result<()> {
        let has_words = |report: &Report| {
            report.conditions.iter().any(|(_, text)| words.iter().all(|word| text.contains(word)))
        };
        self.with_subject(|subject| {
            subject.wait(2 * LIMIT, Duration::ZERO, |sample| sample.reports.iter().all(has_words))
        })
        .with_context(|| format!("no condition with {words:?}"))
    }

    /// Takes a node off the network, and returns whether the other one then serves all clients.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn serves_without(&self, node: &str) -> Result<bool> {
        [FRONT, BACK].into_iter().try_for_each(|interface| self.lab.cut_port(node, interface))?;
        // Longer than an election, and than a client's request with its pause.
        let steady = Duration::from_secs(5);
        Ok(self.with_subject(|subject| subject.wait(3 * steady, steady, Sample::is_served)).is_ok())
    }
}

fn build_network() -> Result<Lab> {
    let mut lab = Lab::new()?;
    ["front", "back"].into_iter().try_for_each(|bridge| lab.add_bridge(bridge))?;
    lab.add_node(SERVER, &[Link::new(FRONT, "back", "10.1.0.11/24")])?;
    for (host, number) in FRONT_HOSTS {
        if BALANCERS.contains(&host) {
            add_balancer(&mut lab, host)?;
            lab.ip(host, &format!("route delete {MANY_CLIENTS}"))?;
        } else {
            lab.add_node(host, &[Link::new(FRONT, "front", &format!("192.0.2.{number}/24"))])?;
        }
        lab.ip(host, &format!("address add 2001:db8::{number}/64 dev {FRONT} nodad"))?;
        lab.disable_gso(host, FRONT)?;
        if host != CLIENT {
            lab.ip(host, "route add default via 192.0.2.10")?;
            lab.ip(host, "route add default via 2001:db8::10")?;
        }
    }
    for clients in [MANY_CLIENTS, "2001:db8:c::/64"] {
        lab.ip(CLIENT, &format!("route add local {clients} dev lo"))?;
    }
    // A router uses its own address in ARP, and keeps its neighbours for minutes.
    let router = [
        "net.ipv6.ip_nonlocal_bind=1",
        "net.ipv4.conf.all.arp_announce=2",
        "net.ipv4.neigh.eth0.base_reachable_time_ms=600000",
        "net.ipv6.neigh.eth0.base_reachable_time_ms=600000",
    ];
    lab.sysctl(CLIENT, &router)?;
    Ok(lab)
}

fn start_routing(lab: &Lab) -> Result<Vec<Process>> {
    let router: [IpAddr; 2] = ["192.0.2.10".parse()?, "2001:db8::10".parse()?];
    let (mut processes, mut neighbors) = (Vec::new(), Vec::<IpAddr>::new());
    for (number, node) in (1..).zip(BALANCERS) {
        neighbors.extend([front_address(node), format!("2001:db8::{number}").parse::<IpAddr>()?]);
        processes.extend(Speaker::Bird.start(node, front_address(node), router)?);
        // A routed address normally lies outside the node's subnet.
        for (vip, router) in VIPS.into_iter().zip(router) {
            lab.ip(node, &format!("route add {vip} via {router}"))?;
        }
    }
    // A real router returns the nodes' beacons.
    lab.sysctl(CLIENT, &["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])?;
    processes.push(start_router(lab, CLIENT, &neighbors)?);
    Ok(processes)
}

/// A web server that responds with 500 while the file `HOST-fails` exists.
fn start_nginx(host: &str) -> Result<Process> {
    let modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary: String = modules.iter().map(|module| format!("{module}_temp_path .;")).collect();
    let (files, padding) = (enter::FILES, "x".repeat(PADDING));
    let text = format!(
        "daemon off; master_process off; user root; pid {host}.pid; events {{ worker_connections 1000; }}
         http {{
             access_log off; client_header_timeout 5m; {temporary}
             server {{
                 listen [::]:8080 ipv6only=off;
                 if (-f {files}/{host}-fails) {{ return 500; }}
                 add_header X-Padding {padding};
                 return 200 'addr=$peer:$remote_port\\n';
             }}
             map $remote_addr $peer {{ ~^::ffff:(.*) $1; default $remote_addr; }}
         }}"
    );
    let mut command = in_node(host, "nginx");
    command.args(["-e", "stderr", "-p", files, "-c"]).arg(write_config(&format!("{host}.conf"), &text)?);
    let process = Process::start(host, command)?;
    let pid_file = Path::new(files).join(format!("{host}.pid"));
    wait::until(LIMIT, "nginx to start", || Ok(fs::exists(&pid_file)?.then_some(())))?;
    Ok(process)
}

/// Returns each datagram to its sender, until the lab ends.
fn start_echo() -> Result<()> {
    let socket = inside::call(SERVER, || Ok(UdpSocket::bind("10.1.0.11:8080")?))?;
    std::thread::spawn(move || {
        let mut buffer = [0; 64];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..length], peer);
        }
    });
    Ok(())
}

fn cluster_file(layout: Layout) -> String {
    let ([four, six], Variables { port, kernel_port, .. }, files) = (VIPS, VARIABLES, enter::FILES);
    let kernel = format!(
        r#"[[service]]
name = "db"
listen = ["{four}:{kernel_port}", "[{six}]:{kernel_port}"]
forward = "kernel"
servers = ["192.0.2.11:8080", "[2001:db8::11]:8080"]
check = {{ type = "tcp" }}
"#
    );
    let (keys, kernel) = match layout {
        Layout::Plain => ("", kernel.as_str()),
        Layout::Spread => ("spread = \"source-hash\"", kernel.as_str()),
        Layout::Routed => ("spread = \"source-hash\"\nrouted = true", ""),
    };
    format!(
        r#"[[vip]]
name = "www"
id = 51
address = "{four}"
unadvertised = ["{six}"]
{keys}
[[service]]
name = "web"
listen = ["{four}:{port}", "[{six}]:{port}"]
servers = ["10.1.0.11:8080"]
check = {{ type = "tcp" }}
[[service]]
name = "echo"
listen = ["{four}:53"]
transport = "udp"
servers = ["10.1.0.11:8080"]
[[site]]
names = ["{SITE}"]
listen = ["{four}:443"]
redirect_listen = []
servers = ["10.1.0.11:8080"]
check = {{ type = "tcp" }}
tls = {{ certificate = "{files}/site.crt", key = "{files}/site.crt.key" }}
{kernel}"#
    )
}
