//! A joining node must sync the holder's connections quickly, without delaying a takeover.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::forwarding::{Forwarding, PORT};
use cygnet_lab::pair::VIP;
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::wait::until;
use cygnet_lab::{command, enter, inside};
use cygnet_netlink::netfilter::conntrack::{Connection, Table, Timeouts, Transport};

const COUNT: u32 = 100_000;
const SERVERS: u32 = 3;
/// From the moment in which the holder sees the other node. The limit on a machine that does nothing else is [`SOON_ALONE`].
const SOON: Duration = Duration::from_secs(20);
const SOON_ALONE: Duration = Duration::from_secs(2);

/// Established connections, as many to each of the servers.
fn connections() -> impl Iterator<Item = Connection> {
    (0..COUNT).map(|number| {
        let port = 1024 + (number / SERVERS) as u16;
        let at = |address: Ipv4Addr, port| SocketAddr::V4(SocketAddrV4::new(address, port));
        let (client, server) = ((1 + number % SERVERS) as u8, (21 + number % SERVERS) as u8);
        Connection {
            transport: Transport::Tcp,
            client: at(Ipv4Addr::new(10, 128, 0, client), port),
            service: SocketAddr::new(VIP, PORT),
            server: at(Ipv4Addr::new(192, 0, 2, server), PORT),
            source: SocketAddr::new(VIP, port),
        }
    })
}

/// Entries in a node's table.
fn entries(node: &str) -> Result<u32> {
    let count = "/proc/sys/net/netfilter/nf_conntrack_count";
    let text = command::run("nsenter", &[&format!("--net=/run/netns/{node}"), "--", "cat", count])?;
    text.trim().parse().context("a number")
}

#[test]
fn a_joining_node_syncs_a_hundred_thousand_connections_and_takes_over_quickly() -> Result<()> {
    enter::alone(|| {
        let mut pair = Forwarding::start(300)?;
        pair.crash("lb2")?;
        // The servers do not have these connections, and a probe would find that out.
        for server in ["db1", "db2", "db3"] {
            let drop = format!(
                "add table ip t; add chain ip t c {{ type filter hook input priority 0; }}; add rule ip t c ip saddr {VIP} drop"
            );
            command::run("nsenter", &[&format!("--net=/run/netns/{server}"), "--", "nft", &drop])?;
        }
        // A node lists its conntrack entries when it starts.
        pair.all.node_mut("lb1")?.kill()?;
        let fill =
            || anyhow::Ok(Table::open()?.insert(&connections().collect::<Vec<_>>(), &Timeouts::read())?);
        let runtime = inside::runtime("lb1")?;
        let done = runtime.block_on(runtime.spawn_blocking(fill))??;
        ensure!(done.is_empty(), "{done:?}");
        pair.all.restart("lb1")?;
        let figures = |node: &str| {
            pair.all.node(node)?.json(&["status"]).map(|status| status["forward"]["connections"].clone())
        };
        until(LIMIT, "lb1 to know its own connections", || {
            let Ok(figures) = figures("lb1") else { return Ok(None) };
            Ok((figures["own"].as_u64() >= Some(COUNT.into())).then_some(()))
        })?;
        pair.revive_at_once("lb2")?;
        until(LIMIT, "lb2 to be there", || {
            let status = pair.all.node("lb1")?.json(&["status"])?;
            Ok((status["forward"]["connections"]["nodes"][0]["connected"] == true).then_some(()))
        })?;
        let joined = Instant::now();
        until(SOON, "lb2 to have all connections", || Ok((entries("lb2")? >= COUNT).then_some(())))?;
        let took = joined.elapsed();
        ensure!(!is_benchmark() || took <= SOON_ALONE, "{took:?}");
        pair.all.redundant()?;
        let gap = pair.crash("lb1")?;
        figure(
            &format!("{COUNT} connections"),
            &format!(
                "known {} ms after the other node had joined; address away for {} ms",
                took.as_millis(),
                gap.as_millis()
            ),
        );
        Ok(())
    })
}
