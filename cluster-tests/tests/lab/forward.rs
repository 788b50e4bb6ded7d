//! Services that the kernel forwards: their connections go on whatever happens to the balancers. Each test has connections
//! and flows of datagrams of all kinds over both families, and compares every byte.

mod dead;
mod direct;
mod guards;
mod host;
mod life;
mod logged;
mod names;
mod nodes;
mod ports;
mod quiet;
mod readiness;
mod stranded;
mod transparent;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::integrity::standing::Standing;
use cygnet_lab::net::Link;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, FRONT, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::until;
use cygnet_lab::{command, enter};

/// The virtual address of the other family.
const VIP6: &str = "fd00:2::100";
/// The port of the services and of their servers.
const PORT: u16 = 5000;
/// The servers in the clients' subnet: name, and host part of the addresses.
const SERVERS: [(&str, u16); 3] = [("db1", 21), ("db2", 22), ("db3", 23)];
/// Connections of each family, and as many flows of datagrams.
const COUNT: u32 = 100;

fn cluster() -> ClusterSettings {
    let mut more = format!(
        "[[vip]]\nname = \"www6\"\naddress = \"{VIP6}\"\nprotocol = \"vrrp3\"\nid = 56\nmode = \"hold\"\n\
         interval = \"300ms\"\npreempt = false\n"
    );
    for (name, transport) in [("db", "tcp"), ("dns", "udp")] {
        more.push_str(&format!(
            "[[service]]\nname = \"{name}\"\ntransport = \"{transport}\"\nforward = \"kernel\"\n\
             listen = [\"{VIP}:{PORT}\", \"[{VIP6}]:{PORT}\"]\n\
             [service.check]\ntype = \"tcp\"\ninterval = \"200ms\"\nfall = 3\n"
        ));
        for (server, number) in SERVERS {
            more.push_str(&format!(
                "[[service.server]]\nname = \"{server}\"\naddress = \"192.0.2.{number}:{PORT}\"\n\
                 [[service.server]]\nname = \"{server}-6\"\naddress = \"[fd00:2::{number}]:{PORT}\"\n"
            ));
        }
    }
    ClusterSettings { preempt: false, more, ..ClusterSettings::default() }
}

/// The pair, and servers for connections and datagrams.
fn start() -> Result<(CygnetPair, Standing)> {
    let mut all = CygnetPair::start(&ClusterSettings { preempt: false, ..ClusterSettings::default() })?;
    let lab = &mut all.pair.lab;
    for (node, number) in SERVERS {
        lab.add_node(node, &[Link::new("eth0", "front", &format!("192.0.2.{number}/24"))])?;
        lab.ip(node, &format!("address add fd00:2::{number}/64 dev eth0 nodad"))?;
    }
    for (node, number) in [(BALANCERS[0], 1), (BALANCERS[1], 2), (CLIENT, 10)] {
        lab.ip(node, &format!("address add fd00:2::{number}/64 dev {FRONT} nodad"))?;
    }
    let mut standing = Standing::default();
    for (node, _) in SERVERS {
        standing.serve(node, PORT)?;
    }
    all.node("lb1")?.apply(&cluster().text())?;
    let rules = until(LIMIT, "the first rules", || {
        Ok(Some(nft("lb1", "list ruleset")?).filter(|rules| rules.contains("clients_db")))
    })?;
    // The guard comes with the forwarding that it guards. Without that, new clients would wait a second.
    let routes = in_node("lb1", "sysctl").args(["-n", "net.ipv4.ip_forward"]).output()?.stdout == b"1\n";
    ensure!(routes || rules.contains("chain guard"), "the rules lead clients before the host forwards");
    both_on(&all, "lb1")?;
    Ok((all, standing))
}

/// Waits until `cygnet status` on a node prints this.
fn status_says(all: &CygnetPair, node: &str, text: &str) -> Result<()> {
    let mut last = String::new();
    let found = until(2 * LIMIT, &format!("the status of {node} to say {text:?}"), || {
        last = String::from_utf8(all.node(node)?.command(&["status", "-o", "wide"])?.stdout)?;
        Ok(last.contains(text).then_some(()))
    });
    found.context(last)
}

fn nft(node: &str, line: &str) -> Result<String> {
    command::run("nsenter", &[&format!("--net=/run/netns/{node}"), "--", "nft", line])
}

/// Waits until a node has both virtual addresses, and has each to itself.
fn both_on(all: &CygnetPair, node: &str) -> Result<()> {
    all_on(all, node, [VIP, VIP6.parse()?])
}

fn all_on(all: &CygnetPair, node: &str, addresses: [IpAddr; 2]) -> Result<()> {
    until(LIMIT, &format!("{node} to hold both addresses"), || {
        let holders = [all.pair.lab.holders(addresses[0])?, all.pair.lab.holders(addresses[1])?];
        if holders.iter().all(|holders| holders == &[node]) {
            return Ok(Some(()));
        }
        // The addresses move one by one, so those on the other node are switched over.
        for other in all.nodes.iter().filter(|other| other.name != node) {
            if holders.iter().flatten().any(|holder| *holder == other.name) {
                other.command(&["switchover", "--to", node, "--yes"])?;
            }
        }
        Ok(None)
    })
}

fn connect(standing: &mut Standing) -> Result<()> {
    standing.connect(CLIENT, SocketAddr::new(VIP, PORT), COUNT)?;
    standing.connect(CLIENT, SocketAddr::new(VIP6.parse()?, PORT), COUNT)
}

/// Opens a connection that sends nothing, and waits until it is counted. Dropping the process closes it.
fn open_idle(all: &CygnetPair, service: SocketAddr) -> Result<Process> {
    let count = || -> Result<u64> {
        let counts = all.node("lb1")?.get("/v1/connections/counts")?;
        let servers = counts["servers"].as_array().into_iter().flatten();
        Ok(servers.filter_map(|server| server["connections"].as_u64()).sum())
    };
    let (before, mut client) = (count()?, in_node(CLIENT, "bash"));
    let (address, port) = (service.ip(), service.port());
    client
        .args(["-c", &format!("until exec 3<>/dev/tcp/{address}/{port}; do sleep 0.1; done; exec cat <&3")]);
    let client = Process::start(&format!("idle-{port}"), client)?;
    until(LIMIT, "the connection to be counted", || Ok((count()? > before).then_some(())))?;
    Ok(client)
}

/// Waits until the other node knows all connections of `node`.
fn told(all: &CygnetPair, node: &str) -> Result<()> {
    all_told(all, node, 4 * COUNT)
}

fn all_told(all: &CygnetPair, node: &str, count: u32) -> Result<()> {
    until(LIMIT, &format!("the connections of {node} to be known"), || {
        let status = all.node(node)?.json(&["status"])?;
        let connections = &status["forward"]["connections"];
        let all_known = connections["nodes"][0]["knows_all"] == true;
        Ok((connections["own"].as_u64() >= Some(u64::from(count)) && all_known).then_some(()))
    })
}

/// The power of a node fails: its links are silent and its processes dead at once.
fn crash(all: &mut CygnetPair, node: &str) -> Result<()> {
    all.pair.lab.cut_port(node, FRONT)?;
    all.pair.lab.cut_port(node, BACK)?;
    all.node_mut(node)?.kill()
}

/// Restarts a node with an empty conntrack table.
fn revive(all: &mut CygnetPair, node: &str) -> Result<()> {
    all.pair.lab.heal_port(node, FRONT)?;
    all.pair.lab.heal_port(node, BACK)?;
    all.restart(node)
}

fn taken_by(all: &CygnetPair, node: &str) -> Result<()> {
    until(LIMIT, &format!("{node} to take both addresses over"), || {
        let lab = &all.pair.lab;
        let has = |holders: Vec<String>| holders.iter().any(|holder| holder == node);
        Ok((has(lab.holders(VIP)?) && has(lab.holders(VIP6.parse()?)?)).then_some(()))
    })
}

#[test]
fn no_connection_is_lost_in_two_successive_failovers() -> Result<()> {
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        connect(&mut standing)?;
        told(&all, "lb1")?;
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        revive(&mut all, "lb1")?;
        told(&all, "lb2")?;
        crash(&mut all, "lb2")?;
        taken_by(&all, "lb1")?;
        let whole = standing.finish()?;
        ensure!(whole == 4 * COUNT as usize, "{whole}");
        Ok(())
    })
}

#[test]
fn no_connection_is_lost_in_a_switchover_and_back() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        connect(&mut standing)?;
        for node in ["lb2", "lb1"] {
            both_on(&all, node)?;
            all.redundant()?;
        }
        standing.finish().map(drop)
    })
}

#[test]
fn a_drained_server_keeps_its_clients_and_those_of_a_dead_one_are_reset() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        connect(&mut standing)?;
        let before = standing.by_server();
        ensure!(before.len() == SERVERS.len(), "all servers have clients: {before:?}");
        for (service, server) in [("db", "db1"), ("db", "db1-6"), ("dns", "db1"), ("dns", "db1-6")] {
            all.node("lb1")?.json(&["server", "drain", service, server])?;
        }
        connect(&mut standing)?;
        let after = standing.by_server();
        ensure!(before.get("db1") == after.get("db1"), "a drained server gets nobody: {before:?}, {after:?}");
        let clients = *after.get("db2").context("db2 has clients")?;
        // The server's host disappears silently.
        all.pair.lab.cut_port("db2", "eth0")?;
        until(LIMIT, &format!("{clients} clients of db2 to notice"), || {
            Ok((standing.unaware_of("db2") == 0).then_some(()))
        })?;
        standing.finish_without("db2").map(drop)
    })
}
