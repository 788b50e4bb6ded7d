use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use super::*;
use crate::testns::{DEADLINE, in_namespace, inside, ip, run, settle, uninterrupted};

const VIP: &str = "192.0.2.100";

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn neighbour() -> Neighbour {
    Neighbour { address: address("192.0.2.1"), mac: Mac([2, 0, 0, 0, 0, 10]), interface: 1 }
}

fn flows(count: u32, v6: bool) -> Vec<Flow> {
    let service = if v6 { "[2001:db8::100]:80" } else { "192.0.2.100:80" };
    let client = |number: u32| {
        let port = 1024 + (number % 60_000) as u16;
        let host = number / 60_000 + 7;
        let ip = if v6 { format!("2001:db8::{host}") } else { format!("198.51.100.{host}") };
        SocketAddr::new(address(&ip), port)
    };
    (0..count).map(|number| Flow::connection(client(number), service.parse().expect("an address"))).collect()
}

fn listed() -> String {
    run("nft", "list ruleset")
}

#[test]
fn nft_lists_the_rules_as_they_were_meant() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        assert_eq!(listed(), "", "the trial leaves nothing");
        steer.set([(address(VIP), Effect::Forward(neighbour()))]).expect("forwarding");
        steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::New))]).expect("handing over");
        steer.set([(address(VIP), Effect::SuppressSynAcks)]).expect("held back");
        steer.set([(address(VIP), Effect::SuppressResets)]).expect("held back");
        steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("quiet");
        let shown = listed();
        for line in [
            "type filter hook prerouting priority -360; policy accept;",
            "ip daddr != @keep_1 accept",
            "iif \"lo\" accept",
            "ether saddr 02:00:00:00:00:0a accept",
            "tcp flags syn / syn,ack ip saddr . tcp sport . ip daddr . tcp dport @kept_tcp update @reconnected { ip saddr . tcp sport . ip daddr . tcp dport }",
            "tcp flags syn / syn,ack delete @kept_tcp { ip saddr . tcp sport . ip daddr . tcp dport }",
            "ip saddr . tcp sport . ip daddr . tcp dport @kept_tcp counter packets 0 bytes 0 ip ttl > 1 dup to 192.0.2.1 device \"lo\" drop",
            "icmp type destination-unreachable counter packets 0 bytes 0 ip ttl > 1 dup to 192.0.2.1 device \"lo\"",
            "icmp type 11-12 counter packets 0 bytes 0 ip ttl > 1 dup to 192.0.2.1 device \"lo\"",
            "tcp flags syn / syn,ack update @handed { ip saddr . tcp sport . ip daddr . tcp dport }",
            "oif \"lo\" accept",
            "ip saddr @still_1 tcp flags syn,ack / syn,ack drop",
            "ip saddr @reset_1 tcp flags rst / rst,ack drop",
            "arp saddr ip @say_1 arp saddr ip set 192.0.2.2",
            "arp operation request arp daddr ip @say_1 drop",
            "ip saddr . udp sport . ip daddr . udp dport @kept_udp counter packets 0 bytes 0 ip ttl > 1 dup to 192.0.2.1 device \"lo\"\n",
            "@kept_udp ip saddr . udp sport . ip daddr . udp dport @sent_udp drop",
            "@kept_udp update @sent_udp { ip saddr . udp sport . ip daddr . udp dport }",
            "iifname \"cygnet-mv\" accept",
            "flags dynamic,timeout",
            "timeout 2m",
        ] {
            assert!(shown.contains(line), "{line}\n{shown}");
        }
        steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::Known))]).expect("handing over");
        assert!(!listed().contains("update @hand"), "{}", listed());
        let six = address("2001:db8::100");
        let to = Neighbour { address: address("fe80::1"), ..neighbour() };
        steer.set([(six, Effect::Forward(to))]).expect("forwarding");
        steer.set([(six, Effect::ForwardNew(to, NewFlows::New))]).expect("handing over");
        let shown = listed();
        assert!(
            shown.contains(
                "@kept_tcp counter packets 0 bytes 0 ip6 hoplimit > 1 dup to fe80::1 device \"lo\" drop"
            ),
            "{shown}"
        );
        assert!(shown.contains("icmpv6 type 1-4 "), "{shown}");
    });
}

#[test]
fn parts_are_removed_one_by_one_and_the_table_with_the_last() {
    in_namespace(|| {
        run("nft", "add table ip filter");
        let mut steer = Steer::open().expect("nf_tables");
        for vip in [VIP, "192.0.2.101"] {
            steer.set([(address(vip), Effect::Forward(neighbour()))]).expect("forwarding");
            steer
                .set([(address(vip), Effect::ForwardNew(neighbour(), NewFlows::New))])
                .expect("handing over");
            steer.set([(address(vip), Effect::SuppressSynAcks)]).expect("held back");
            steer.set([(address(vip), Effect::SuppressResets)]).expect("held back");
            steer.set([(address(vip), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("quiet");
        }
        steer.add_flows(&flows(10, false)).expect("added");
        for vip in [VIP, "192.0.2.101"] {
            assert!(!steer.is_empty());
            steer.remove(Part::Keep, &[address(vip)]).expect("removed");
            steer.remove(Part::Keep, &[address(vip)]).expect("nothing to remove");
            steer.remove(Part::Hand, &[address(vip)]).expect("removed");
            steer.remove(Part::SynAck, &[address(vip)]).expect("removed");
            steer.remove(Part::Reset, &[address(vip)]).expect("removed");
            assert!(listed().contains(vip), "{}", listed());
            steer.remove(Part::Arp, &[address(vip)]).expect("removed");
            assert!(!listed().contains(vip), "{}", listed());
        }
        assert!(steer.is_empty());
        assert_eq!(listed(), "table ip filter {\n}\n");
        steer.set([(address(VIP), Effect::Forward(neighbour()))]).expect("forwarding");
        // The rules of another process are deleted at the start, and by the guard.
        let again = Steer::open().expect("nf_tables");
        assert_eq!(listed(), "table ip filter {\n}\n");
        drop(again);
        clear().expect("nothing there");
    });
}

#[test]
fn foreign_table_with_our_name_is_neither_used_nor_deleted() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        for (family, comment) in [("ip", ""), ("arp", "{ comment \"an administrator\" ; }")] {
            run("nft", &format!("add table {family} cygnet {comment}"));
            let before = listed();
            let refused = Steer::open().expect_err("it is not ours");
            assert!(refused.to_string().contains("another program"), "{refused}");
            assert!(steer.set([(address(VIP), Effect::Forward(neighbour()))]).is_err() || family != "ip");
            assert!(
                steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).is_err()
                    || family != "arp"
            );
            steer.clear().expect("ours are gone");
            clear().expect("the guard deletes ours only");
            assert_eq!(listed(), before);
            run("nft", &format!("delete table {family} cygnet"));
        }
        steer.set([(address(VIP), Effect::Forward(neighbour()))]).expect("forwarding");
        assert_eq!(steer.chains(&[address(VIP)]), ["ip cygnet keep_1", "ip cygnet sent_1"]);
        assert!(listed().contains(OURS.mark), "{}", listed());
        clear().expect("deleted");
        assert_eq!(listed(), "");
    });
}

#[test]
fn a_refused_change_changes_nothing_and_says_why() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        let error = steer.add_flows(&flows(1, false)).expect_err("there is no set");
        assert_eq!(error.raw_os_error(), Some(libc::ENOENT));
        steer.set([(address(VIP), Effect::Forward(neighbour()))]).expect("forwarding");
        let before = listed();
        run("nft", "add chain ip cygnet hand_1");
        let there = listed();
        assert!(
            steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::New))]).is_err(),
            "a chain of this name is there"
        );
        assert_eq!(listed(), there);
        run("nft", "delete chain ip cygnet hand_1");
        assert_eq!(listed(), before);
    });
}

/// `systemctl reload nftables` does this, and so do other firewalls.
#[test]
fn every_change_is_made_also_where_another_program_has_just_flushed_all_rules() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        steer.set([(address(VIP), Effect::SuppressResets)]).expect("held back");
        steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("quiet");
        let changes: [fn(&mut Steer) -> io::Result<()>; 8] = [
            |steer| steer.set([(address(VIP), Effect::Forward(neighbour()))]),
            |steer| steer.remove_own_flows(&flows(1, false)),
            |steer| steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::New))]),
            |steer| steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::Known))]),
            |steer| steer.remove(Part::Reset, &[address(VIP)]),
            |steer| steer.remove(Part::Arp, &[address(VIP)]),
            |steer| steer.remove(Part::Keep, &[address(VIP)]),
            |steer| steer.remove(Part::Hand, &[address(VIP)]),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            run("nft", "flush ruleset");
            change(&mut steer).unwrap_or_else(|error| panic!("change {number}: {error}"));
        }
        assert!(steer.is_empty());
        assert_eq!(listed(), "");
    });
}

#[test]
fn flushed_rules_are_restored_with_their_flows() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        let one = flows(1, false);
        steer.set([(address(VIP), Effect::Forward(neighbour()))]).expect("forwarding");
        steer.set([(address(VIP), Effect::ForwardNew(neighbour(), NewFlows::New))]).expect("handing over");
        steer.set([(address(VIP), Effect::SuppressResets)]).expect("held back");
        steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("quiet");
        steer.add_flows(&one).expect("added");
        let before = listed();
        assert!(steer.is_complete().expect("listed") && !steer.restore().expect("nothing to do"));
        run("nft", "flush ruleset");
        assert!(!steer.is_complete().expect("listed") && !steer.was_restored());
        steer.remove_flows(&flows(2, false)[1..]).expect("removed");
        assert_eq!(listed(), before);
        assert!(steer.was_restored() && !steer.was_restored(), "told once");
    });
}

#[test]
fn a_saved_copy_of_our_tables_is_deleted_or_replaced_when_it_is_loaded() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        steer.set([(address(VIP), Effect::SuppressSynAcks)]).expect("installed");
        steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("installed");
        let saved = format!("flush ruleset\n{}", listed());
        let load = || assert!(std::process::Command::new("nft").arg(&saved).status().expect("nft").success());
        steer.clear().expect("deleted");
        load();
        assert!(!steer.is_complete().expect("listed") && steer.restore().expect("deleted"));
        assert_eq!(listed(), "");

        load();
        steer.set([(address(VIP), Effect::SuppressResets)]).expect("installed in spite of the copy");
        let wanted = listed();
        assert!(steer.is_complete().expect("listed") && !wanted.contains("still_"), "{wanted}");
        load();
        assert!(steer.restore().expect("replaced"));
        assert_eq!(listed(), wanted);
    });
}

#[test]
fn twenty_thousand_flows_are_loaded_and_taken_out() {
    const COUNT: u32 = 20_000;
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        for (vip, v6) in [(VIP, false), ("2001:db8::100", true)] {
            let all = flows(COUNT, v6);
            let vip = address(vip);
            let to = if v6 { Neighbour { address: address("fe80::1"), ..neighbour() } } else { neighbour() };
            steer.set([(vip, Effect::Forward(to))]).expect("forwarding");
            steer.add_flows(&all).expect("added");
            steer.add_flows(&all[..100]).expect("what is there stays");
            steer.remove_flows(&all[1..]).expect("removed");
            steer.remove_flows(&all[1..9]).expect("what is not there is no error");
            let shown = listed();
            assert_eq!(shown.matches(&format!("{vip} . 80")).count(), 1, "{shown}");
        }
    });
}

/// A client (this namespace, 192.0.2.9) and the hosts `a` (192.0.2.1) and `b` (192.0.2.2) on one bridge.
fn two_hosts() {
    // Names of network namespaces are files, and the tests must not touch those of the machine.
    run("mount", "-t tmpfs tmpfs /run");
    ip("link add br0 type bridge");
    ip("link set br0 up");
    for (name, last) in [("a", 1), ("b", 2)] {
        ip(&format!("netns add {name}"));
        let mac = format!("02:00:00:00:00:{last:02x}");
        ip(&format!("link add {name}0 type veth peer name eth0 address {mac} netns {name}"));
        ip(&format!("link set {name}0 master br0 up"));
        ip(&format!("-n {name} link set lo up"));
        ip(&format!("-n {name} address add 192.0.2.{last}/24 dev eth0"));
        ip(&format!("-n {name} link set eth0 up"));
    }
    ip("address add 192.0.2.9/24 dev br0");
    settle(&["br0"]);
}

/// A complete move by hand, with two hosts and a client on one bridge: a connection of the old holder
/// continues through the new one, and a new connection reaches the new holder although the client still has
/// the old ARP entry.
#[test]
fn an_old_connection_goes_on_through_the_new_holder_and_a_new_one_is_handed_over() {
    in_namespace(|| {
        two_hosts();
        inside("a", || {
            ip("address add 192.0.2.100/32 dev eth0");
            let listener = TcpListener::bind("192.0.2.100:80").expect("a listener");
            std::thread::spawn(move || serve(&listener, b'a'));
        });
        let mut old = TcpStream::connect("192.0.2.100:80").expect("connected");
        old.set_read_timeout(Some(DEADLINE)).expect("set");
        assert_eq!(ask(&mut old), b'a');
        let there = inside("a", || crate::sockets::flows::of(&[address(VIP)], 10).expect("listed").0);
        assert_eq!(there.len(), 1);
        let to = |last: u8| Neighbour {
            address: address(&format!("192.0.2.{last}")),
            mac: Mac([2, 0, 0, 0, 0, last]),
            interface: 2,
        };
        let index = |host| inside(host, || crate::base::sys::interface_index("eth0").expect("eth0"));
        let (a, b) = (index("a"), index("b"));
        // The new holder is ready before it has the address on the link.
        let mut new_holder = inside("b", || {
            let mut steer = Steer::open().expect("nf_tables");
            steer.set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.2") })]).expect("quiet");
            ip("address add 192.0.2.100/32 dev lo");
            steer
                .set([(address(VIP), Effect::Forward(Neighbour { interface: b, ..to(1) }))])
                .expect("forwarding");
            steer.add_flows(&there).expect("added");
            let listener = TcpListener::bind("192.0.2.100:80").expect("a listener");
            std::thread::spawn(move || serve(&listener, b'b'));
            steer
        });
        let mut old_holder = inside("a", || {
            let mut steer = Steer::open().expect("nf_tables");
            let to = Neighbour { interface: a, ..to(2) };
            steer.set([(address(VIP), Effect::ForwardNew(to, NewFlows::New))]).expect("handing over");
            steer.set([(address(VIP), Effect::SuppressSynAcks)]).expect("held back");
            steer
        });
        let mut new = TcpStream::connect("192.0.2.100:80").expect("connected");
        assert_eq!(ask(&mut new), b'b', "handed over");
        assert_eq!(ask(&mut old), b'a', "the old one stays");
        // The address moves.
        inside("a", || {
            old_holder
                .set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.1") })])
                .expect("quiet");
            ip("address add 192.0.2.100/32 dev lo");
            ip("address del 192.0.2.100/32 dev eth0");
        });
        inside("b", || {
            ip("address add 192.0.2.100/32 dev eth0");
            new_holder.remove(Part::Arp, &[address(VIP)]).expect("speaks");
            ip("address del 192.0.2.100/32 dev lo");
        });
        ip("neigh flush all");
        assert_eq!(ask(&mut old), b'a', "through the new holder");
        assert_eq!(ask(&mut new), b'b');
        let shown = ip("neigh show 192.0.2.100");
        assert!(shown.contains("02:00:00:00:00:02"), "the new holder answers ARP: {shown}");
        let counted = inside("b", listed);
        assert!(!counted.contains("@kept_tcp counter packets 0 bytes 0"), "{counted}");
    });
}

/// The old holder's half of the connection would wait for a response that never comes.
#[test]
fn reconnected_client_is_listed_for_the_old_holder() {
    in_namespace(|| {
        two_hosts();
        for host in ["a", "b"] {
            inside(host, || {
                ip("address add 192.0.2.100/32 dev eth0");
                let listener = TcpListener::bind("192.0.2.100:80").expect("a listener");
                std::thread::spawn(move || serve(&listener, host.as_bytes()[0]));
            });
        }
        let service = SocketAddr::from(([192, 0, 2, 100], 80));
        let client = Ipv4Addr::new(192, 0, 2, 9);
        let connect = |port| {
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
            let socket = socket.expect("a socket");
            socket.set_reuse_address(true).expect("set");
            // The connection ends with a reset, which leaves nothing behind.
            socket.set_linger(Some(Duration::ZERO)).expect("set");
            socket.bind(&SocketAddr::from((client, port)).into()).expect("bound");
            socket.connect(&service.into()).expect("connected");
            TcpStream::from(socket)
        };
        let held_by = |last: u8| {
            ip(&format!("neigh replace 192.0.2.100 lladdr 02:00:00:00:00:{last:02x} dev br0 nud permanent"));
        };
        held_by(1);
        let mut old = [connect(1001), connect(1002), connect(1003)];
        assert!(old.iter_mut().all(|old| ask(old) == b'a'));
        let there = inside("a", || crate::sockets::flows::of(&[address(VIP)], 10).expect("listed").0);
        held_by(2);
        // One connection is lost before the new holder knows of it, and one after. The old holder receives no
        // packet of either.
        run("nft", "add table ip client");
        run("nft", "add chain ip client out { type filter hook output priority 0 ; }");
        run("nft", "add rule ip client out tcp flags rst drop");
        let [first, second, _third] = old;
        drop(first);
        let mut anew = connect(1001);
        assert_eq!(ask(&mut anew), b'b');
        let mut steer = inside("b", || {
            let interface = crate::base::sys::interface_index("eth0").expect("eth0");
            let to = Neighbour { address: address("192.0.2.1"), mac: Mac([2, 0, 0, 0, 0, 1]), interface };
            let mut steer = Steer::open().expect("nf_tables");
            steer.set([(address(VIP), Effect::Forward(to))]).expect("forwarding");
            steer.add_flows(&there).expect("added");
            let own = crate::sockets::flows::of(&[address(VIP)], 10).expect("listed").0;
            steer.remove_own_flows(&own).expect("taken out");
            steer
        });
        assert_eq!(ask(&mut anew), b'b');
        let of = |ports: &[u16]| -> Vec<Flow> {
            ports.iter().map(|port| Flow::connection((client, *port).into(), service)).collect()
        };
        assert_eq!(steer.reconnected_flows(&[address(VIP)]).expect("listed"), of(&[1001]));
        drop(second);
        assert_eq!(ask(&mut connect(1002)), b'b');
        let mut named = steer.reconnected_flows(&[address(VIP)]).expect("listed");
        named.sort();
        assert_eq!(named, of(&[1001, 1002]));
        let kept = inside("b", || run("nft", "list set ip cygnet kept_tcp"));
        assert!(kept.contains("1003") && kept.matches("192.0.2.9").count() == 1, "{kept}");
        // The old holder has all three until it is notified.
        let closed = inside("a", || crate::sockets::flows::close(&named).expect("closed"));
        assert_eq!(closed, 2);
        assert_eq!(
            inside("a", || crate::sockets::flows::of(&[address(VIP)], 10).expect("listed").0),
            of(&[1003])
        );
    });
}

/// The move is unplanned, and the new holder learns of the old one's connections later.
#[test]
fn connection_survives_an_unplanned_move_while_resets_are_suppressed() {
    in_namespace(|| {
        two_hosts();
        inside("a", || {
            ip("address add 192.0.2.100/32 dev eth0");
            let listener = TcpListener::bind("192.0.2.100:80").expect("a listener");
            std::thread::spawn(move || serve(&listener, b'a'));
        });
        let mut old = TcpStream::connect("192.0.2.100:80").expect("connected");
        old.set_read_timeout(Some(DEADLINE)).expect("set");
        assert_eq!(ask(&mut old), b'a');
        let there = inside("a", || crate::sockets::flows::of(&[address(VIP)], 10).expect("listed").0);
        let mut steer = inside("b", || {
            let mut steer = Steer::open().expect("nf_tables");
            steer.set([(address(VIP), Effect::SuppressResets)]).expect("held back");
            ip("address add 192.0.2.100/32 dev eth0");
            steer
        });
        inside("a", || {
            ip("address del 192.0.2.100/32 dev eth0");
            Steer::open()
                .expect("nf_tables")
                .set([(address(VIP), Effect::SuppressArp { own: address("192.0.2.1") })])
                .expect("quiet");
            ip("address add 192.0.2.100/32 dev lo");
        });
        ip("neigh flush all");
        old.write_all(b"?").expect("written");
        // Until then the new holder does not know the flows.
        std::thread::sleep(Duration::from_millis(50));
        inside("b", || {
            let interface = crate::base::sys::interface_index("eth0").expect("eth0");
            let to = Neighbour { address: address("192.0.2.1"), mac: Mac([2, 0, 0, 0, 0, 1]), interface };
            steer.set([(address(VIP), Effect::Forward(to))]).expect("forwarding");
            steer.add_flows(&there).expect("added");
            steer.remove(Part::Reset, &[address(VIP)]).expect("removed");
        });
        let mut byte = [0];
        old.read_exact(&mut byte).expect("it was sent again, and answered");
        assert_eq!(byte, [b'a']);
    });
}

#[test]
fn a_host_that_withholds_resets_still_resets_connections_of_its_own() {
    in_namespace(|| {
        ip("link set lo up");
        ip("address add 192.0.2.100/32 dev lo");
        let mut steer = Steer::open().expect("nf_tables");
        steer.set([(address(VIP), Effect::SuppressResets)]).expect("held back");
        let listener = TcpListener::bind("192.0.2.100:80").expect("a listener");
        let mut client = TcpStream::connect("192.0.2.100:80").expect("connected");
        client.set_read_timeout(Some(DEADLINE)).expect("set");
        client.write_all(b"never read").expect("written");
        let (server, _) = listener.accept().expect("accepted");
        assert_eq!(server.peek(&mut [0]).expect("it is there"), 1);
        drop(server);
        let reset =
            uninterrupted(|| client.read(&mut [0])).expect_err("unread data is answered with a reset");
        assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn thousands_of_addresses_share_their_chains() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        let all: Vec<IpAddr> =
            (0..5000).map(|number| Ipv4Addr::from_bits(0x0a09_0000 + number).into()).collect();
        let effects = [
            Effect::Forward(neighbour()),
            Effect::ForwardNew(neighbour(), NewFlows::New),
            Effect::SuppressArp { own: address("192.0.2.2") },
        ];
        for effect in &effects {
            steer.set(all.iter().map(|address| (*address, effect.clone()))).expect("set");
        }
        steer
            .set([(all[7], Effect::ForwardNew(neighbour(), NewFlows::Known))])
            .expect("moved to another chain");
        assert_eq!(listed().matches("chain ").count(), 6);
        assert_eq!(steer.chains(&all[7..8])[2], "ip cygnet hand_2");
        assert!(!run("nft", "list set ip cygnet hand_1").contains("10.9.0.7,"));
        effects.iter().for_each(|effect| steer.remove(effect.part(), &all).expect("removed"));
        assert_eq!(listed(), "");
    });
}

#[test]
fn the_flows_of_an_address_end_with_its_part_while_other_addresses_keep_the_table() {
    in_namespace(|| {
        let mut steer = Steer::open().expect("nf_tables");
        let both = [address(VIP), address("192.0.2.101")];
        steer.set(both.map(|address| (address, Effect::Forward(neighbour())))).expect("forwarding");
        let tcp = flows(2, false);
        steer.add_flows(&[tcp[0], tcp[1], Flow::udp(tcp[0].client, tcp[0].service)]).expect("added");
        steer.remove_own_flows(&tcp[..1]).expect("removed");
        assert_eq!(listed().matches("198.51.100.7").count(), 3, "{}", listed());
        steer.remove(Part::Keep, &both[..1]).expect("removed");
        assert!(!listed().contains(VIP) && !listed().contains("tproxy"), "{}", listed());
    });
}

#[test]
fn the_rules_of_an_old_process_are_inherited_with_their_flows() {
    in_namespace(|| {
        let effects = [Effect::Forward(neighbour()), Effect::SuppressArp { own: address("192.0.2.2") }];
        let mut old = Steer::open().expect("nf_tables");
        old.set(effects.clone().map(|effect| (address(VIP), effect))).expect("written");
        old.add_flows(&flows(1, false)).expect("added");
        std::mem::forget(old);

        let mut steer = Steer::inherit(&BTreeSet::from([address(VIP)]), None).expect("inherited");
        assert!(listed().contains("chain keep_1 "), "there is no gap: {}", listed());
        steer.set(effects.map(|effect| (address(VIP), effect))).expect("written again");
        let shown = listed();
        assert!(!shown.contains("keep_1"), "{shown}");
        assert_eq!(shown.matches("198.51.100.7 . 1024").count(), 1, "{shown}");
        run("nft", "flush ruleset");
        assert!(steer.restore().expect("restored"));
        assert_eq!(listed(), shown);
    });
}

/// The neighbour `last` of [`two_hosts`], as the host in which this runs reaches it.
fn host(last: u8) -> Neighbour {
    let interface = crate::base::sys::interface_index("eth0").expect("eth0");
    Neighbour { address: address(&format!("192.0.2.{last}")), mac: Mac([2, 0, 0, 0, 0, last]), interface }
}

#[test]
fn a_udp_flow_stays_on_the_old_holder_and_a_new_one_begins_on_the_new_holder_whichever_gets_the_datagrams() {
    in_namespace(|| {
        two_hosts();
        for name in ["a", "b"] {
            inside(name, || {
                ip("address add 192.0.2.100/32 dev lo");
                let server = UdpSocket::bind("192.0.2.100:53").expect("bound");
                std::thread::spawn(move || {
                    while let Ok((length, client)) = server.recv_from(&mut [0; 8000]) {
                        server.send_to(format!("{name} {length}").as_bytes(), client).expect("sent");
                    }
                });
            });
        }
        let [old, new] = [1001, 1002].map(|port| {
            let client = UdpSocket::bind(("192.0.2.9", port)).expect("bound");
            client.connect("192.0.2.100:53").expect("connected");
            client.set_read_timeout(Some(DEADLINE)).expect("set");
            client
        });
        let kept = [Flow::udp(old.local_addr().expect("bound"), old.peer_addr().expect("connected"))];
        inside("a", || {
            let mut steer = Steer::open().expect("nf_tables");
            steer.set([(address(VIP), Effect::ForwardNew(host(2), NewFlows::New))]).expect("forwarding");
            steer.forward_new_udp(&[(address(VIP), host(2))], &kept).expect("forwarding");
        });
        inside("b", || {
            let mut steer = Steer::open().expect("nf_tables");
            steer.set([(address(VIP), Effect::Forward(host(1)))]).expect("forwarding");
            steer.add_flows(&kept).expect("added");
        });
        for receiver in [1, 2] {
            ip(&format!("neigh replace 192.0.2.100 lladdr 02:00:00:00:00:0{receiver} dev br0 nud permanent"));
            // The longer datagram has three fragments.
            for (client, server, length) in
                [(&old, "a", 10), (&old, "a", 4000), (&new, "b", 10), (&new, "b", 4000)]
            {
                client.send(&vec![0; length]).expect("sent");
                let mut response = [0; 16];
                let received = uninterrupted(|| client.recv(&mut response)).expect("a response");
                assert_eq!(
                    &response[..received],
                    format!("{server} {length}").as_bytes(),
                    "through {receiver}"
                );
            }
        }
    });
}

#[test]
fn a_client_on_the_old_holder_reaches_the_new_one_and_keeps_its_older_connection() {
    in_namespace(|| redirect_a_local_client(VIP, "192.0.2.1", "192.0.2.2"));
}

#[test]
fn a_client_on_the_old_holder_reaches_the_new_one_over_ipv6() {
    in_namespace(|| redirect_a_local_client("2001:db8::100", "2001:db8::1", "2001:db8::2"));
}

/// `a`, `b`: the own addresses of the old and the new holder.
fn redirect_a_local_client(vip: &str, a: &str, b: &str) {
    two_hosts();
    let service = SocketAddr::new(address(vip), 80);
    for (name, own) in [("a", a), ("b", b)] {
        inside(name, || {
            if service.is_ipv6() {
                ip(&format!("address add {own}/64 dev eth0 nodad"));
            }
            ip(&format!("address add {vip} dev lo"));
            let listener = TcpListener::bind(SocketAddr::new(address("::"), 80)).expect("a listener");
            std::thread::spawn(move || serve(&listener, name.as_bytes()[0]));
            crate::testns::until(|| TcpStream::connect(service).is_ok());
        });
    }
    inside("a", || {
        let routing = || ["-4 rule", "-6 rule"].map(|command| ip(&format!("-details {command}")));
        let connect = || TcpStream::connect_timeout(&service, DEADLINE).expect("connected");
        let before = routing();
        let mut older = connect();
        let mut steer = Steer::open().expect("nf_tables");
        let redirect = Redirect {
            address: address(vip),
            holder: address(b),
            interface: host(2).interface,
            source: address(a),
            connected_from: BTreeSet::new(),
        };
        steer.redirect_local_clients(std::slice::from_ref(&redirect)).expect("redirected");
        let mut newer = connect();
        assert_eq!([ask(&mut older), ask(&mut newer)], *b"ab");

        let mut steer = Steer::inherit(&BTreeSet::from([address(vip)]), None).expect("inherited");
        assert_eq!([ask(&mut older), ask(&mut newer)], *b"ab");
        steer.redirect_local_clients(&[redirect]).expect("written again");
        assert_eq!([ask(&mut older), ask(&mut newer)], *b"ab");

        clear().expect("as the guard does");
        assert_eq!(routing(), before);
        assert!(!ip("route show table all").contains("1989998"));
        assert_eq!(ask(&mut connect()), b'a');
    });
}

fn serve(listener: &TcpListener, name: u8) {
    for stream in listener.incoming() {
        let mut stream = stream.expect("a client");
        std::thread::spawn(move || {
            let mut byte = [0];
            while stream.read_exact(&mut byte).is_ok() {
                stream.write_all(&[name]).expect("written");
            }
        });
    }
}

fn ask(stream: &mut TcpStream) -> u8 {
    let mut byte = [0];
    stream.write_all(b"?").expect("written");
    stream.read_exact(&mut byte).expect("an answer");
    byte[0]
}
