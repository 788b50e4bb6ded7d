//! Tests against the real kernel.

mod lab;

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use super::*;
use crate::testns::{DEADLINE, in_namespace, inside, ip, run, settle, uninterrupted, until};
use lab::*;

/// Opens connections of both families, and returns each with its node.
fn connect_all(ports: std::ops::Range<u16>) -> Vec<(TcpStream, u8)> {
    let with_node = |stream| (request(&stream).expect("a response"), stream);
    clients(ports).iter().map(connect).map(with_node).map(|(node, stream)| (stream, node)).collect()
}

#[track_caller]
fn assert_alive(all: &[(TcpStream, u8)]) {
    all.iter().for_each(|(stream, node)| assert_eq!(request(stream), Ok(*node), "{stream:?}"));
}

/// Each bucket's owner gets new connections and datagrams, fragmented ones too, and the holder gets other ports.
fn assert_spread(ports: std::ops::Range<u16>, ready: &[u8]) {
    assert_spread_with(ports, ready, &[10, 1452, 4000]);
}

fn assert_spread_with(ports: std::ops::Range<u16>, ready: &[u8], lengths: &[usize]) {
    for pair @ (client, vip) in clients(ports) {
        let owner = owner_of(client, ready);
        assert_eq!(request(&connect(&pair)), Ok(owner), "{client}");
        assert_eq!(request(&connect_to(client, (vip, OTHER_PORT).into())), Ok(NODES[0]), "{client}");
        for &length in lengths {
            assert_eq!(request_udp(client, (vip, PORT).into(), length), owner, "{client}, {length} bytes");
            assert_eq!(
                request_udp(client, (vip, OTHER_PORT).into(), length),
                NODES[0],
                "{client}, {length} bytes"
            );
        }
    }
}

#[test]
fn the_owner_of_a_bucket_serves_its_clients_and_no_packet_walks() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&NODES);
        let all = connect_all(1000..1012);
        assert_alive(&all);
        assert_eq!(NODES.map(|node| lab.count(node, |it| it.walked)), [0; 3]);
        let (received, forwarded) = (lab.count(1, |it| it.received), lab.count(1, |it| it.forwarded));
        assert!(0 < forwarded && forwarded < received, "{forwarded} of {received}");
        assert_eq!(lab.count(2, |it| it.received), 0);
        assert_spread(2000..2008, &NODES);
    });
}

fn rules_return_probes(tunnel: Option<IpAddr>) {
    let mut lab = Lab::new();
    lab.tunnel = tunnel;
    lab.set_ready(&NODES);
    lab.apply(3, &[]);
    let probes = [3, 2].map(|node| heartbeat::probe(lab.mac(1), (lab.mac(node), node.into())));
    let first = on(1, || {
        run("nft", "list ruleset");
        crate::testns::runtime().block_on(async {
            let socket = heartbeat::HeartbeatSocket::open(tunnel.map_or("eth0", |_| TUNNEL))?;
            probes.iter().try_for_each(|probe| socket.send(probe))?;
            tokio::time::timeout(DEADLINE, socket.receive()).await?
        })
    });
    assert_eq!(
        heartbeat::Heartbeat::parse(&first.expect("an echo"), |_| None),
        Some(heartbeat::Heartbeat::Echo(2))
    );
}

#[test]
fn only_a_node_with_rules_returns_a_probe() {
    in_namespace(|| rules_return_probes(None));
}

#[test]
fn probes_return_through_the_tunnel() {
    in_namespace(|| rules_return_probes(Some(vips()[0])));
}

#[test]
fn a_router_may_send_packets_to_any_node() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&[1, 3]);
        let all = connect_all(1000..1008);
        ip("route add 192.0.2.100 via 192.0.2.2");
        ip("route add 2001:db8::100 via 2001:db8::2");
        assert_alive(&all);
        assert_spread(2000..2008, &[1, 3]);
        assert!(lab.count(2, |it| it.forwarded) > 0);
    });
}

#[test]
fn connections_survive_changes_of_the_owner_while_the_nodes_disagree() {
    in_namespace(|| {
        let mut lab = Lab::new();
        let mut all = Vec::new();
        lab.set_ready(&[1]);
        for (port, ready) in (1000..).step_by(10).zip([&[2][..], &[1, 3], &[3], &NODES]) {
            for node in [2, 1, 3] {
                all.extend(connect_all(port + 2 * u16::from(node)..port + 2 * u16::from(node) + 2));
                assert_eq!(lab.apply(node, &lab.view(node, ready)), Applied::Changed);
                assert_alive(&all);
            }
        }
        assert!(lab.count(1, |it| it.walked) > 0);
        assert_eq!(NODES.map(|node| lab.count(node, |it| it.unknown)), [0; 3]);
    });
}

#[test]
fn a_packet_that_no_node_knows_gets_a_reset() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&[2]);
        let all = connect_all(1000..1006);
        // Node 2 leaves the walk, and no other node has its connections.
        for node in [1, 3] {
            let mut view = lab.view(node, &[3]);
            for spread in &mut view {
                let (gone, other) =
                    (spread.others[usize::from(node == 3)], spread.others[usize::from(node == 1)]);
                let without =
                    |map: &BucketMap| map.iter().map(|hop| hop.filter(|hop| *hop != gone)).collect();
                (spread.first, spread.later) = (vec![Some(other); BUCKETS].into(), without(&spread.later));
            }
            lab.apply(node, &view);
        }
        all.iter().for_each(|(stream, _)| assert_eq!(request(stream), Err(ErrorKind::ConnectionReset)));
        assert!(lab.count(3, |it| it.unknown) >= 12);
    });
}

/// The router stands for a neighbour that has the MAC of a former holder, which has rebooted.
#[test]
fn a_node_does_not_reset_the_connections_of_the_holder() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&NODES);
        let mut view = lab.view(2, &NODES);
        view.iter_mut().for_each(|spread| spread.holder = None);
        lab.apply(2, &view);
        let forwarded_port = OTHER_PORT + 1;
        for (client, vip) in clients(1000..1001) {
            let listener = on(1, || TcpListener::bind((vip, forwarded_port)).expect("a listener"));
            let mut stream = connect_to(client, (vip, forwarded_port).into());
            let (mut accepted, _) = listener.accept().expect("a connection");
            accepted.set_read_timeout(Some(DEADLINE)).expect("set");

            let node_2 = if vip.is_ipv4() { "192.0.2.2" } else { "2001:db8::2" };
            ip(&format!("route add {vip} via {node_2}"));
            stream.write_all(b"?").expect("sent");
            // This exchange takes the same path later, so a reset would have arrived by its end.
            assert_eq!(request(&connect_to((client.ip(), 1001).into(), (vip, OTHER_PORT).into())), Ok(2));
            assert!(stream.take_error().expect("read").is_none(), "{client} was reset");

            ip(&format!("route delete {vip}"));
            accepted.read_exact(&mut [0]).expect("the retransmission");
        }
    });
}

#[test]
fn without_a_holder_no_connection_to_its_ports_begins() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&NODES);
        let mut view = lab.view(2, &NODES);
        for spread in &mut view {
            spread.holder = None;
            spread.is_vacant = true;
        }
        lab.apply(2, &view);
        for (client, vip) in clients(1000..1001) {
            let node_2 = if vip.is_ipv4() { "192.0.2.2" } else { "2001:db8::2" };
            ip(&format!("route add {vip} via {node_2}"));
            // The clients of the proxy are served, and the neighbours are known afterwards.
            assert!(request(&connect_to(client, (vip, PORT).into())).is_ok());
            let connected = TcpStream::connect_timeout(&(vip, OTHER_PORT).into(), Duration::from_millis(300));
            assert_eq!(connected.map(drop).map_err(|error| error.kind()), Err(ErrorKind::TimedOut));
        }
    });
}

#[test]
fn a_syn_cookie_returns_to_the_owner() {
    in_namespace(|| {
        let mut lab = Lab::new();
        // All namespaces have the same secret, so the others must accept no cookies.
        NODES
            .into_iter()
            .for_each(|node| on(node, || sysctl("ipv4/tcp_syncookies", if node == 2 { "2" } else { "0" })));
        lab.set_ready(&[2]);
        assert!(connect_all(1000..1008).iter().all(|(_, node)| *node == 2));
        assert!(lab.count(2, |it| it.unknown) >= 16);
    });
}

#[test]
fn a_repeated_syn_finds_its_handshake_on_the_former_owner() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.syn_walk = true;
        lab.set_ready(&[2]);
        run("nft", "add table inet loss ; add chain inet loss c { type filter hook forward priority 0 ; }");
        run("nft", "add rule inet loss c tcp sport 80 drop");
        let connecting = clients(1000..1004).into_iter().map(|it| std::thread::spawn(move || connect(&it)));
        let connecting: Vec<_> = connecting.collect();
        let half_open = |node| on(node, || run("ss", "-Htn state syn-recv").lines().count());
        until(|| half_open(2) == connecting.len());
        lab.set_ready(&[3]);
        until(|| lab.count(3, |it| it.walked.saturating_sub(4)) >= 8);
        assert_eq!(half_open(3), 0);
        run("nft", "delete table inet loss");
        connecting
            .into_iter()
            .for_each(|thread| assert_eq!(request(&thread.join().expect("connected")), Ok(2)));
    });
}

#[test]
fn a_socket_in_time_wait_does_not_take_the_packets_of_another_node() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&[2]);
        for (mut stream, _) in connect_all(1000..1004) {
            stream.write_all(&[CLOSE]).expect("written");
            assert_eq!(uninterrupted(|| stream.read(&mut [0])).ok(), Some(0));
        }
        until(|| on(2, || run("ss", "-Htn state time-wait").lines().count()) == 8);
        until(|| inside("client", || run("ss", "-Htan").is_empty()));
        lab.set_ready(&[3]);
        let all = connect_all(1000..1004);
        lab.set_ready(&[2]);
        assert_alive(&all);
    });
}

fn assert_downloads(ports: std::ops::Range<u16>) {
    for (mut stream, node) in connect_all(ports) {
        let mut bytes = vec![0; DOWNLOAD.1];
        stream.write_all(&[DOWNLOAD.0]).expect("written");
        assert_eq!(stream.read_exact(&mut bytes).map_err(|error| error.kind()), Ok(()), "from node {node}");
    }
}

/// The router's link to the client carries 1,280 bytes, and the client does not know it.
fn narrow_the_path() {
    ip("route add 198.51.100.9 dev client mtu 1280");
    ip("route add 2001:db8:c::9 dev client mtu lock 1280");
}

#[test]
fn icmp_too_big_reaches_the_node_that_has_the_connection() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&[2, 3]);
        narrow_the_path();
        assert_downloads(1000..1006);
    });
}

#[test]
fn only_the_holder_responds_to_arp() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&NODES);
        ip("link set n1 down");
        UdpSocket::bind("0.0.0.0:0").and_then(|it| it.send_to(b"?", "192.0.2.100:80")).expect("sent");
        // A request of a node that responds to a client must not name the address either.
        on(2, || {
            UdpSocket::bind("192.0.2.100:0").and_then(|it| it.send_to(b"?", "192.0.2.254:9")).expect("sent")
        });
        until(|| ip("neigh show 192.0.2.2").contains("lladdr"));
        assert!(!ip("neigh show 192.0.2.100").contains("lladdr"));
    });
}

#[test]
fn a_firewall_reload_leaves_protected_tables_alone() {
    in_namespace(|| {
        let mut lab = Lab::new();
        assert!(Spreader::open().expect("opened").is_protected());
        lab.set_ready(&NODES);
        let all = connect_all(1000..1008);
        for node in NODES {
            on(node, || {
                let list = || BTreeSet::from_iter(run("nft", "list tables").lines().map(str::to_owned));
                let tables = list();
                std::fs::write("/run/saved", format!("flush ruleset\n{}", run("nft", "list ruleset")))
                    .expect("written");
                run("nft", "-f /run/saved");
                assert_eq!(list(), tables);
            });
        }
        assert_alive(&all);
        on(1, || run("nft", "flush ruleset"));
        assert_eq!(lab.apply(1, &lab.view(1, &NODES)), Applied::Unchanged);
        assert!(on(1, || run("nft", "list tables")).contains("cygnet_spread_fence"));
    });
}

#[test]
fn unprotected_tables_are_restored_and_those_of_a_dead_process_deleted() {
    in_namespace(|| {
        let mut lab = Lab::new();
        for _ in 0..2 {
            std::mem::forget(std::mem::replace(&mut lab.spreaders[0], on(1, || open(false))));
            lab.set_ready(&NODES);
        }
        let tables = || on(1, || run("nft", "list tables").lines().count());
        assert_eq!(tables(), 3);
        assert_eq!(lab.apply(1, &lab.view(1, &NODES)), Applied::Unchanged);
        on(1, || run("nft", "flush ruleset"));
        assert_eq!(lab.apply(1, &lab.view(1, &NODES)), Applied::Restored);
        assert_spread(2000..2004, &NODES);
        on(1, || clear().expect("cleared"));
        assert_eq!(tables(), 0);
    });
}

#[test]
fn the_tables_of_two_processes_work_side_by_side() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.set_ready(&[1, 2]);
        let all = connect_all(1000..1008);
        lab.set_ready(&NODES);
        let old = std::mem::replace(&mut lab.spreaders, NODES.map(|node| on(node, || open(true))).into());
        assert!(!old[0].has_successor().expect("listed"));
        lab.set_ready(&NODES);
        assert!(
            old[0].has_successor().expect("listed") && !lab.spreaders[0].has_successor().expect("listed")
        );
        assert_alive(&all);
        assert_spread(2000..2004, &NODES);
        drop(old);
        assert_alive(&all);
        assert_eq!(on(1, || run("nft", "list tables").lines().count()), 3 + 2, "with the fence");
        lab.apply(1, &[]);
        assert_eq!(on(1, || run("nft", "list tables")), "");
    });
}

#[test]
fn a_guard_keeps_the_tables_until_it_ends() {
    in_namespace(|| {
        let lab = Lab::new();
        let view = lab.view(1, &NODES);
        on(1, || {
            let guard = crate::guard::Guard::spawn("/bin/cat".as_ref(), &[]).expect("a guard");
            let mut spreader = Spreader::open().expect("opened");
            spreader.apply(&view).expect("applied");
            let socket = std::os::fd::AsRawFd::as_raw_fd(owner().expect("the owner").socket());
            let target = |process: &str| std::fs::read_link(format!("/proc/{process}/fd/{socket}")).ok();
            assert_eq!(target(&guard.pid().to_string()), target("self"));
            assert!(run("nft", "list ruleset").contains("flags owner"));
        });
    });
}

#[test]
fn the_rules_follow_a_recreated_interface() {
    in_namespace(|| {
        let mut lab = Lab::new();
        let view = lab.view(2, &NODES);
        let has_hook = || on(2, || run("nft", "list chains netdev").contains("device \"eth0\""));
        lab.apply(2, &view);
        ip("link delete n2");
        assert_eq!(lab.apply(2, &view), Applied::Changed);
        assert!(!has_hook());
        ip("link add n2 type veth peer name eth0 netns n2");
        assert_eq!(lab.apply(2, &view), Applied::Changed);
        assert!(has_hook());
    });
}

/// A saved ruleset is loaded at the next boot, and a syntax error would leave the host without its firewall.
#[test]
fn nft_can_load_its_listing_of_the_tables() {
    in_namespace(|| {
        check().expect("all features");
        let mut lab = Lab::new();
        lab.tunnel = Some(vips()[0]);
        let mut view = lab.view(2, &NODES);
        view[0].with_port = false;
        lab.apply(2, &view);
        std::fs::write("/run/saved", on(2, || run("nft", "list ruleset"))).expect("written");
        on(3, || {
            ip("link add cygnet-vx type veth");
            run("nft", "-f /run/saved");
        });
    });
}

#[test]
fn the_tunnel_carries_both_families_over_either() {
    in_namespace(|| {
        let mut lab = Lab::new();
        for (port, outer) in [1000, 2000].into_iter().zip(vips()) {
            lab.tunnel = Some(outer);
            lab.set_ready(&[2]);
            let all = connect_all(port..port + 4);
            lab.set_ready(&NODES);
            assert_alive(&all);
            let lengths: &[usize] = if outer.is_ipv4() { &[10, 1452, 4000] } else { &[10, 1382] };
            assert_spread_with(port + 10..port + 14, &NODES, lengths);
            for (stream, _) in &all {
                let (mss, inner) =
                    (socket2::SockRef::from(stream).tcp_mss(), stream.local_addr().expect("bound").ip());
                let expected = 1410 - 20 * (u32::from(outer.is_ipv6()) + u32::from(inner.is_ipv6()));
                assert!(mss.as_ref().is_ok_and(|mss| *mss <= expected), "{mss:?}");
            }
        }
        narrow_the_path();
        assert_downloads(3000..3004);
        lab.tunnel = None;
        lab.set_ready(&NODES);
        assert!(!on(1, || ip("link")).contains(TUNNEL));
    });
}

#[test]
fn the_tunnel_accepts_only_members() {
    in_namespace(|| {
        let mut lab = Lab::new();
        lab.tunnel = Some(vips()[0]);
        lab.set_ready(&NODES);
        // A VXLAN header and an Ethernet frame of an experimental type, to the broadcast address.
        let frame = [&[8, 0, 0, 0, 0, 0, 199, 0][..], &[0xff; 6], &[2; 6], &[0x88, 0xb5], &[0; 46]].concat();
        let send = || {
            UdpSocket::bind("0.0.0.0:0")
                .and_then(|it| it.send_to(&frame, ("192.0.2.2", TUNNEL_PORT)))
                .expect("sent")
        };
        let receiver = on(2, || crate::testns::frames(TUNNEL, 0x88b5));
        let received = || uninterrupted(|| (&receiver).read(&mut [0; 100])).is_ok();
        send();
        on(3, send);
        assert!(received(), "the member's frame");
        receiver.set_read_timeout(Some(Duration::from_millis(200))).expect("set");
        assert!(!received(), "the router's frame");
    });
}

#[test]
fn the_routed_link_is_created_once_and_is_up() {
    in_namespace(|| {
        let index = ensure_routed_link().expect("created");
        ip("link set cygnet0 down");
        assert_eq!(ensure_routed_link().ok(), Some(index));
        assert!(ip("link show cygnet0").contains("UP,LOWER_UP"));
    });
}
