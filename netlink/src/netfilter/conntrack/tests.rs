use std::net::UdpSocket;

use proptest::prelude::*;

use super::message::{delete, insert};
use super::*;
use crate::testns::{DEADLINE, in_namespace, run, runtime, uninterrupted};

/// Connections to one service, over both families.
fn connections(count: u16) -> Vec<Connection> {
    let of = |number: u16| {
        let transport = if number.is_multiple_of(3) { Transport::Udp } else { Transport::Tcp };
        let v6 = number.is_multiple_of(2);
        let [client, service, server, source] = match v6 {
            true => ["2001:db8::9", "2001:db8::100", "2001:db8::11", "2001:db8::100"],
            false => ["192.0.2.9", "192.0.2.100", "192.0.2.11", "192.0.2.100"],
        }
        .map(|ip| ip.parse().expect("an address"));
        Connection {
            transport,
            client: SocketAddr::new(client, 1024 + number),
            service: SocketAddr::new(service, 443),
            server: SocketAddr::new(server, 8080),
            source: SocketAddr::new(source, 1024 + number),
        }
    };
    (0..count).map(of).collect()
}

#[test]
fn thousands_of_connections_are_inserted_listed_and_deleted_in_a_moment() {
    in_namespace(|| {
        let table = Table::open().expect("ctnetlink");
        let all = connections(5000);
        let before = Usage::read().expect("read").entries;
        let started = std::time::Instant::now();
        assert_eq!(table.insert(&all, &Timeouts::read()).expect("inserted"), []);
        println!("{:?} for {} connections", started.elapsed(), all.len());
        let usage = Usage::read().expect("read");
        assert!(usage.entries == before + 5000 && usage.limit > 0, "{usage:?}");
        let mut listed = table.list(|_| true).expect("listed");
        listed.sort();
        let mut sorted = all.clone();
        sorted.sort();
        assert_eq!(listed, sorted);
        assert_eq!(
            table.list(|it| it.transport == Transport::Udp && it.client.is_ipv4()).expect("listed").len(),
            833
        );
        let counted = table.counted(100, |it| it.transport == Transport::Tcp).expect("counted");
        assert_eq!(counted.len(), 100);
        assert_eq!(table.insert(&all, &Timeouts::read()).expect("kept"), []);
        assert_eq!(table.delete(&all).expect("deleted"), 5000);
        assert_eq!(table.delete(&all[..7]).expect("nothing to do"), 0);
        assert_eq!(table.list(|_| true).expect("listed"), []);
    });
}

#[test]
fn connection_to_a_new_server_is_not_mistaken_for_the_old_one() {
    in_namespace(|| {
        let table = Table::open().expect("ctnetlink");
        let old = connections(4);
        let new: Vec<Connection> = old
            .iter()
            .map(|it| Connection { server: SocketAddr::new(it.server.ip(), 9090), ..*it })
            .collect();
        assert_eq!(table.insert(&old, &Timeouts::read()).expect("inserted"), []);
        assert_eq!(table.insert(&new, &Timeouts::read()).expect("replaced"), []);
        assert_eq!(table.delete(&old).expect("too late"), 0);
        let mut listed = table.list(|_| true).expect("listed");
        listed.sort();
        let mut sorted = new.clone();
        sorted.sort();
        assert_eq!(listed, sorted);
    });
}

#[test]
fn a_flow_that_gets_its_reply_after_the_listing_is_not_deleted_as_unreplied() {
    in_namespace(|| {
        run("nft", "add table ip nat ; add chain ip nat out { type nat hook output priority 0 ; }");
        run("nft", "add rule ip nat out udp dport 53 dnat to 127.0.0.1:5353");
        let server = UdpSocket::bind("127.0.0.1:5353").expect("bound");
        server.set_read_timeout(Some(DEADLINE)).expect("set");
        let [served, _waiting] = ["127.0.0.1:1001", "127.0.0.1:1002"].map(|address| {
            UdpSocket::bind(address).and_then(|client| client.send_to(b"?", "127.0.0.1:53")).expect("sent");
            uninterrupted(|| server.recv_from(&mut [0])).expect("received").1
        });
        let table = Table::open().expect("ctnetlink");
        let listed = table.unreplied(|_| true).expect("listed");
        assert_eq!(listed.len(), 2);
        server.send_to(b"!", served).expect("sent");
        table.delete_unreplied(&listed).expect("deleted");
        let left = table.connections(|_| true).expect("listed");
        assert_eq!(Vec::from_iter(left.iter().map(|flow| flow.client)), [served]);
    });
}

#[test]
fn own_changes_cause_no_events() {
    in_namespace(|| {
        runtime().block_on(async {
            let table = Table::open().expect("ctnetlink");
            let mut events = Events::open(&table).expect("ctnetlink");
            let all = connections(10);
            table.insert(&all, &Timeouts::read()).expect("inserted");
            table.delete(&all).expect("deleted");
            let mut heard = Vec::new();
            let timeout = Duration::from_millis(50);
            tokio::time::timeout(timeout, events.read(&mut heard)).await.expect_err("there is nothing");
            assert_eq!(heard, []);
            // Of another socket's changes, only deletions matter.
            let other = Table::open().expect("ctnetlink");
            other.insert(&all[..1], &Timeouts::read()).expect("inserted");
            other.delete(&all[..1]).expect("deleted");
            events.read(&mut heard).await.expect("read");
            assert!(
                matches!(heard[..], [Event::Ended(counted)] if counted.connection == all[0]),
                "{heard:?}"
            );
        });
    });
}

#[test]
fn a_copy_has_the_timeout_of_an_original_and_cannot_be_evicted() {
    in_namespace(|| {
        let (table, timeouts) = (Table::open().expect("ctnetlink"), Timeouts::read());
        table.insert(&connections(2)[1..], &timeouts).expect("inserted");
        let [entry] = table.entries(|_| true).expect("listed")[..] else { panic!("one entry") };
        assert!(entry.assured && entry.timeout + Duration::from_secs(60) > timeouts.established, "{entry:?}");
        assert_eq!(table.drops().expect("counted"), 0);
    });
}

#[test]
fn a_copy_whose_source_port_is_in_use_is_refused() {
    in_namespace(|| {
        let (table, first) = (Table::open().expect("ctnetlink"), connections(2)[1]);
        let second = Connection { client: SocketAddr::new(first.client.ip(), 9), ..first };
        assert_eq!(table.insert(&[first, second], &Timeouts::read()).expect("sent"), [second]);
    });
}

proptest! {
    #[test]
    fn a_message_with_any_attributes_is_read_without_a_panic(
        number in 0..100_u16, at in 0..200_usize, bytes in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut message = Vec::new();
        insert(&mut message, 0, &connections(number + 1)[usize::from(number)], Duration::ZERO);
        let end = message.len().min(at + bytes.len());
        let start = end.min(at.max(4));
        message[start..end].copy_from_slice(&bytes[..end - start]);
        let _ = parse_for_fuzzing(&message);
    }
}

#[test]
fn message_lengths_match_their_headers() {
    for connection in connections(4) {
        let mut bytes = Vec::new();
        insert(&mut bytes, 1, &connection, Duration::ZERO);
        delete(&mut bytes, 2, &connection);
        let messages: Vec<u32> =
            crate::base::dump::split(&bytes).map(|it| it.expect("a message").sequence).collect();
        assert_eq!(messages, [1, 2]);
    }
}
