//! Upgrades, restarts, and services that switch between proxy and kernel. New clients connect throughout, and none is refused.

use std::thread::{scope, sleep};

use cygnet_lab::inside;
use socket2::{Domain, Socket, Type};

use super::*;

/// New clients after a change: its last steps come two seconds later.
const AFTER: Duration = Duration::from_secs(4);
/// The number of concurrent connections for each address family.
const FEW: u32 = 4;

/// Connects new clients until `change` is over, and for a while after it. None is refused.
fn under_new_clients<T: Send>(
    standing: &mut Standing,
    change: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    scope(|scope| {
        let changing = scope.spawn(change);
        let mut end = None;
        while end.is_none_or(|end: std::time::Instant| end.elapsed() < AFTER) {
            if changing.is_finished() {
                end.get_or_insert_with(std::time::Instant::now);
            }
            standing.connect(CLIENT, SocketAddr::new(VIP, PORT), FEW)?;
            standing.connect(CLIENT, SocketAddr::new(VIP6.parse()?, PORT), FEW)?;
            sleep(Duration::from_millis(10));
        }
        changing.join().map_err(|_| anyhow::anyhow!("the change has panicked"))?
    })
}

#[test]
fn the_kernel_follows_a_command_before_it_returns() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        let node = all.node("lb1")?;
        let mut spares = |server: &str, flows| {
            let before = standing.by_server().get(server).copied();
            standing.connect_with_flows(CLIENT, SocketAddr::new(VIP, PORT), 20, flows)?;
            ensure!(standing.by_server().get(server).copied() == before, "{server} got new clients");
            Ok(())
        };
        for server in ["db1", "db2", "db1"] {
            node.json(&["server", "drain", server])?;
            spares(server, 20)?;
            node.json(&["server", "ready", server])?;
            node.json(&["server", "drain", "dns", server])?;
            node.json(&["server", "drain", "db", server])?;
            spares(server, 20)?;
            node.json(&["server", "ready", "dns", server])?;
            node.json(&["server", "ready", "db", server])?;
        }
        let db3 = format!("[[service.server]]\nname = \"db3\"\naddress = \"192.0.2.23:{PORT}\"\n");
        for _ in 0..3 {
            // Only the TCP service loses the server, because UDP flows would leave it.
            node.apply(&cluster().text().replacen(&db3, "", 1))?;
            spares("db3", 0)?;
            node.apply(&cluster().text())?;
        }
        standing.finish().map(drop)
    })
}

#[test]
fn switching_between_proxy_and_kernel_refuses_no_client() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        // Datagrams may come to another server, which their clients would notice.
        let tcp = |text: String| {
            let (before, udp) = text.split_once("[[service]]\nname = \"dns\"").unwrap_or((&text, ""));
            (before.to_owned(), udp.to_owned())
        };
        let (kernel, udp) = tcp(cluster().text());
        let proxy = kernel.replace("forward = \"kernel\"\n", "");
        ensure!(proxy != kernel && !udp.is_empty(), "{kernel}");
        let with_udp = |text: &str| format!("{text}[[service]]\nname = \"dns\"{udp}");
        connect(&mut standing)?;
        for text in [&proxy, &kernel, &proxy] {
            under_new_clients(&mut standing, || all.node("lb1")?.apply(&with_udp(text)))?;
        }
        standing.finish().map(drop)
    })
}

#[test]
fn a_rebooted_node_gets_the_connections_of_a_service_that_has_changed_to_the_proxy() -> Result<()> {
    enter::lab(|| {
        let mut pair = cygnet_lab::forwarding::Forwarding::start(300)?;
        pair.connect(40)?;
        let node = pair.all.node("lb1")?;
        let text = String::from_utf8(node.command(&["config", "show"])?.stdout)?;
        ensure!(text.contains("forward = \"kernel\"\n"), "{text}");
        node.apply(&text.replace("forward = \"kernel\"\n", ""))?;
        let events = node.json(&["events"])?.to_string();
        ensure!(!events.contains("a new election begins"), "{events}");
        pair.crash("lb2")?;
        pair.revive("lb2")?;
        pair.told("lb1")?;
        pair.crash("lb1")?;
        pair.finish().map(drop)
    })
}

#[test]
fn a_preferred_node_returns_only_with_the_rules_for_a_service_that_has_changed_to_the_proxy() -> Result<()> {
    enter::lab(|| {
        let mut pair = cygnet_lab::forwarding::Forwarding::start(300)?;
        pair.connect(40)?;
        let node = pair.all.node("lb1")?;
        let text = String::from_utf8(node.command(&["config", "show"])?.stdout)?;
        ensure!(text.matches("forward = \"kernel\"\n").count() > 1, "another service must stay: {text}");
        let text = text.replacen("forward = \"kernel\"\n", "", 1);
        node.apply(&text.replace("preempt = false", "preempt = true"))?;
        for _ in 0..2 {
            pair.told("lb1")?;
            pair.crash("lb1")?;
            pair.revive_at_once("lb1")?;
            until(LIMIT, "the failback", || Ok((pair.holders()? == [["lb1"]; 2]).then_some(())))?;
        }
        pair.finish().map(drop)
    })
}

#[test]
fn connections_that_the_kernel_keeps_after_a_change_to_the_proxy_outlive_an_upgrade_and_a_crash() -> Result<()>
{
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        connect(&mut standing)?;
        // First one service changes, then the last one.
        for changed in [1, 2] {
            all.node("lb1")?.apply(&cluster().text().replacen("forward = \"kernel\"\n", "", changed))?;
            all.node("lb1")?.json(&["upgrade"])?;
            told(&all, "lb1")?;
        }
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        standing.finish().map(drop)
    })
}

#[test]
fn no_connection_is_lost_in_an_upgrade_or_a_restart() -> Result<()> {
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        connect(&mut standing)?;
        told(&all, "lb1")?;
        // A flow of datagrams that begins in the moment of a move may have another port at its server afterwards.
        standing.splits();
        let lb1 = all.node_mut("lb1")?;
        under_new_clients(&mut standing, || lb1.process.stop(LIMIT))?;
        taken_by(&all, "lb2")?;
        under_new_clients(&mut standing, || all.restart("lb1"))?;
        told(&all, "lb2")?;
        under_new_clients(&mut standing, || both_on(&all, "lb1"))?;
        under_new_clients(&mut standing, || all.node("lb1")?.json(&["upgrade"]))?;
        told(&all, "lb1")?;
        // The new process has synced all connections to the other node.
        under_new_clients(&mut standing, || both_on(&all, "lb2"))?;
        standing.finish().map(drop)
    })
}

/// Neighbours keep the MAC of a holder that reboots, until another node takes over.
#[test]
fn a_standby_forwards_no_new_connection() -> Result<()> {
    enter::lab(|| {
        let mut pair = cygnet_lab::forwarding::Forwarding::start(300)?;
        // Both nodes have their rules then.
        pair.connect(4)?;
        pair.told("lb1")?;
        let lab = &pair.all.pair.lab;
        let count = "add table inet arrivals\n\
                     add chain inet arrivals in { type filter hook prerouting priority -500; }\n\
                     add rule inet arrivals in th sport 4711 counter\n\
                     add chain inet arrivals out { type filter hook forward priority -500; }\n\
                     add rule inet arrivals out th sport 4711 counter";
        cygnet_lab::net::nft("lb2", count)?;
        for (vip, standby) in [(VIP, "192.0.2.2"), (VIP6.parse()?, "fd00:2::2")] {
            lab.ip(CLIENT, &format!("route add {vip} via {standby}"))?;
            for kind in [Type::STREAM, Type::DGRAM] {
                let before = packets("in")?;
                let _socket = inside::call(CLIENT, || send_first_packet(SocketAddr::new(vip, PORT), kind))?;
                until(LIMIT, "the packet to reach lb2", || Ok((packets("in")? > before).then_some(())))?;
                ensure!(packets("out")? == 0, "lb2 has forwarded a new client of {vip} ({kind:?})");
            }
            lab.ip(CLIENT, &format!("route delete {vip}"))?;
        }
        pair.finish().map(drop)
    })
}

/// The value of the counter in a chain of lb2's table `arrivals`.
fn packets(chain: &str) -> Result<u64> {
    let listed = cygnet_lab::net::nft("lb2", &format!("list chain inet arrivals {chain}"))?;
    let count = listed.split_whitespace().skip_while(|word| *word != "packets").nth(1);
    Ok(count.context("no counter")?.parse()?)
}

/// Sends a SYN or a datagram from port 4711, without waiting for a response.
fn send_first_packet(to: SocketAddr, kind: Type) -> Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    let any = if to.is_ipv4() { "0.0.0.0:4711" } else { "[::]:4711" };
    socket.bind(&any.parse::<SocketAddr>()?.into())?;
    socket.set_nonblocking(true)?;
    if kind == Type::DGRAM {
        socket.send_to(b"?", &to.into())?;
    } else {
        ensure!(socket.connect(&to.into()).is_err(), "the handshake is over at once");
    }
    Ok(socket)
}
