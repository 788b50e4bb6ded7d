//! Crashes, moves and splits with 2 % of the TCP segments lost, with clients whose source ports collide, and with nodes that
//! pause. Conntrack then sees repeated FINs, and no entry can be guessed.

use cygnet_lab::command::Signal;
use cygnet_lab::forwarding::{PORT, SERVERS};
use cygnet_lab::net::{Link, nft};
use cygnet_lab::pair::CLIENT;

use super::*;

/// Has the same source ports as the first client.
const SECOND_CLIENT: &str = "client2";
/// Long enough for the other node to take over.
const PAUSE: Duration = Duration::from_millis(1500);

fn ends() -> impl Iterator<Item = &'static str> {
    SERVERS.into_iter().map(|(server, _)| server).chain([CLIENT, SECOND_CLIENT])
}

/// Runs a fault under connections from both clients. It opens those of the second one.
fn series(fault: fn(&mut Forwarding) -> Result<()>) -> Result<()> {
    let mut pair = Forwarding::start(300)?;
    let lab = &mut pair.all.pair.lab;
    lab.add_node(SECOND_CLIENT, &[Link::new("eth0", "front", "192.0.2.30/24")])?;
    lab.ip(SECOND_CLIENT, "address add fd00:2::30/64 dev eth0 nodad")?;
    let loss = format!(
        "table inet loss {{ chain c {{ type filter hook input priority 0; \
         tcp dport {PORT} numgen random mod 50 0 drop; tcp sport {PORT} numgen random mod 50 0 drop; }}; }}"
    );
    for run in 0..u32::try_from(runs())? {
        let ports = 10_000 + run % 40 * connections()..=10_000 + (run % 40 + 1) * connections() - 1;
        let range = format!("net.ipv4.ip_local_port_range={} {}", ports.start(), ports.end());
        [CLIENT, SECOND_CLIENT].iter().try_for_each(|client| pair.all.pair.lab.sysctl(client, &[&range]))?;
        ends().try_for_each(|host| nft(host, &loss).map(drop))?;
        pair.connect(connections() / 2)?;
        pair.told("lb1")?;
        fault(&mut pair)?;
        ends().try_for_each(|host| nft(host, "delete table inet loss").map(drop))?;
        pair.finish().with_context(|| format!("run {run}"))?;
        pair.all.redundant()?;
        pair.move_to("lb1")?;
    }
    Ok(())
}

fn pause(pair: &Forwarding, node: &str) -> Result<()> {
    let process = &pair.all.node(node)?.process;
    process.signal(Signal::Stop)?;
    std::thread::sleep(PAUSE);
    process.signal(Signal::Continue)
}

/// Connects the second client, and pauses the standby. Returns when that has all copies.
fn connect_and_pause_the_standby(pair: &mut Forwarding) -> Result<()> {
    pair.connect_from(SECOND_CLIENT, connections() / 2)?;
    pause(pair, "lb2")?;
    pair.all.redundant()?;
    pair.told("lb1")
}

#[test]
fn no_connection_is_lost_in_a_crash() -> Result<()> {
    enter::lab(|| {
        series(|pair| {
            connect_and_pause_the_standby(pair)?;
            pair.crash("lb1")?;
            pair.revive("lb1")
        })
    })
}

#[test]
fn no_connection_is_lost_in_a_move_nor_when_the_new_holder_pauses() -> Result<()> {
    enter::lab(|| {
        series(|pair| {
            connect_and_pause_the_standby(pair)?;
            pair.move_to("lb2")?;
            pair.told("lb2")?;
            pause(pair, "lb2")?;
            wait_for_holders(pair, 1)
        })
    })
}

#[test]
fn no_connection_is_lost_in_a_split_that_heals_while_a_node_pauses() -> Result<()> {
    enter::lab(|| {
        series(|pair| {
            split(pair)?;
            pair.connect_from(SECOND_CLIENT, connections() / 2)?;
            std::thread::sleep(SPLIT);
            pair.all.pair.lab.heal_partitions()?;
            pause(pair, "lb2")?;
            wait_for_holders(pair, 1)
        })
    })
}
