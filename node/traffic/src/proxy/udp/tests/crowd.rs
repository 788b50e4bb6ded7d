//! Many clients.

use super::*;

/// Lets every server return the bytes that it has received.
fn echo(servers: &[UdpSocket]) {
    let mut buffer = [0; 2048];
    for server in servers {
        while let Ok((length, from)) = server.recv_from(&mut buffer) {
            server.send_to(&buffer[..length], from).expect("sent");
        }
    }
}

#[test]
fn each_of_many_clients_gets_its_own_answers_and_no_others() {
    const CLIENTS: usize = 200;
    let servers = [peer(), peer(), peer()];
    let mut stand = Stand::new(&servers.each_ref().map(address), CLIENTS);
    let clients: Vec<_> = (0..CLIENTS).map(|_| peer()).collect();
    for round in 0..5_usize {
        let word = |n: usize| format!("{n} in {round}{}", " ".repeat(n)).into_bytes();
        let (mut waiting, start) = (CLIENTS, Instant::now());
        for (n, client) in clients.iter().enumerate() {
            client.send_to(&word(n), stand.listen).expect("sent");
        }
        let mut answered = [false; CLIENTS];
        while waiting > 0 {
            assert!(start.elapsed() < DEADLINE, "{waiting} still wait in round {round}");
            stand.turn();
            echo(&servers);
            for (n, client) in clients.iter().enumerate() {
                let mut buffer = [0; 2048];
                if let Ok((length, from)) = client.recv_from(&mut buffer) {
                    assert_eq!((&buffer[..length], from), (&word(n)[..], stand.listen));
                    assert!(!std::mem::replace(&mut answered[n], true), "once");
                    waiting -= 1;
                }
            }
        }
    }
    assert_eq!((stand.udp.len(), stand.figure(|shard| shard.accepted.get())), (CLIENTS, CLIENTS as u64));
    for server in 0..servers.len() {
        let state = &stand.service().servers[server].state;
        assert!((CLIENTS / 3..=CLIENTS / 3 + 1).contains(&(state.connections() as usize)), "in turn");
    }
}

/// Whether a new client is refused. One that is not has left its datagram at the server.
fn is_refused(stand: &mut Stand, client: &UdpSocket) -> bool {
    let figures = |stand: &Stand| [stand.figure(|it| it.accepted.get()), stand.figure(|it| it.refused.get())];
    let ([accepted, refused], start) = (figures(stand), Instant::now());
    client.send_to(b"new", stand.listen).expect("sent");
    while figures(stand)[0] == accepted {
        assert!(start.elapsed() < DEADLINE, "nothing came");
        stand.turn();
    }
    figures(stand)[1] > refused
}

/// A client that has had three exchanges, with the address of its flow.
fn call(stand: &mut Stand, server: &UdpSocket) -> (UdpSocket, SocketAddr) {
    let client = peer();
    let [.., flow] = [(); 3].map(|()| stand.ask(&client, b"call", server));
    (client, flow)
}

#[test]
fn at_the_limit_a_new_flow_is_refused_and_sessions_stay() {
    let server = peer();
    let mut stand = Stand::new(&[address(&server)], 4);
    let calls = [(); 4].map(|()| call(&mut stand, &server));
    stand.pass(Duration::from_secs(30));
    assert!(is_refused(&mut stand, &peer()) && is_silent(&server));
    for (client, flow) in &calls {
        assert_eq!(stand.ask(client, b"still here", &server), *flow);
    }
}

#[test]
fn pen_replaces_a_session_at_the_limit() {
    let server = peer();
    let mut stand = Stand::new(&[address(&server)], 1);
    stand.config.services[0].quirks.replaces_active_flows = true;
    stand.apply();
    let _call = call(&mut stand, &server);
    assert!(!is_refused(&mut stand, &peer()));
}

#[test]
fn answered_queries_make_room_behind_older_sessions_and_lost_queries() {
    let server = peer();
    let mut stand = Stand::new(&[address(&server)], 4);
    let calls = [(); 2].map(|()| call(&mut stand, &server));
    let slow = peer();
    let waiting = stand.say(&slow, b"slow", &server);
    // All stay open: a port that the kernel reused would continue an earlier flow.
    let resolvers: Vec<UdpSocket> = (0..20).map(|_| peer()).collect();
    for (number, resolver) in resolvers.iter().enumerate() {
        stand.pass(table::GRAIN);
        for _ in 0..=number % 2 {
            stand.ask(resolver, b"query", &server);
        }
        assert_eq!(stand.udp.len(), 4);
    }
    assert!(stand.udp.sockets.open() <= 4 + RESTING, "{}", stand.udp.sockets.open());
    server.send_to(b"late", waiting).expect("sent");
    assert_eq!(stand.receive(&slow).0, b"late");
    for (client, flow) in &calls {
        assert_eq!(stand.ask(client, b"still here", &server), *flow);
    }
}

#[test]
fn a_flow_without_a_response_makes_room_only_after_its_silence_and_at_the_fullest_listener() {
    let server = peer();
    let mut stand = Stand::new(&[address(&server)], 3);
    let listener = cygnet_netlink::sockets::udp::listen(own_address(), true).expect("listening");
    let (at, service) = (listener.local_addr().expect("bound"), stand.service());
    stand.udp.open(at, listener, &service, &stand.poll).expect("registered");
    let quiet = peer();
    let speak = |stand: &mut Stand| {
        quiet.send_to(b"x", at).expect("sent");
        stand.receive(&server).1
    };
    let flow = speak(&mut stand);
    let [first, second, third] = [(); 3].map(|()| peer());
    stand.say(&first, b"1", &server);
    stand.say(&second, b"2", &server);
    assert!(is_refused(&mut stand, &third));
    stand.pass(flow::RESPONSE_TIMEOUT);
    stand.say(&third, b"3", &server);
    assert_eq!((speak(&mut stand), stand.udp.len()), (flow, 3));
}

#[test]
fn many_answers_to_one_client_all_come_in_order() {
    const ANSWERS: u32 = 150;
    let (server, client) = (peer(), peer());
    let mut stand = Stand::new(&[address(&server)], 4);
    let flow = stand.say(&client, b"?", &server);
    for n in 0..ANSWERS {
        server.send_to(&n.to_be_bytes(), flow).expect("sent");
    }
    for n in 0..ANSWERS {
        assert_eq!(stand.receive(&client).0, n.to_be_bytes());
    }
}

#[test]
fn descriptors_are_shared_with_the_connections() {
    assert_eq!(Limits::per_worker(2, None, 1 << 20), Limits { flows: 8192, quarantine: 4096 });
    assert_eq!(Limits::per_worker(1, Some(500), 1024), Limits { flows: 256, quarantine: 256 });
    assert_eq!(Limits::per_worker(64, Some(1), 4), Limits { flows: 1, quarantine: 1 });
}

#[test]
fn batched_datagrams_keep_their_boundaries_in_both_directions() {
    use cygnet_netlink::sockets::udp::{Origin, Train, Upstream};
    const DATAGRAM: u16 = 700;
    // The server's socket can send trains, and so can the client's.
    let server =
        cygnet_netlink::sockets::udp::listen("127.0.0.1:0".parse().unwrap(), true).expect("a server");
    let mut stand = Stand::new(&[server.local_addr().expect("bound")], 16);
    let client = Upstream::connect(stand.listen, Origin::Kernel { v6: false }).expect("a client");
    let (mut inbox, mut outbox) = (Inbox::new(), Outbox::new());
    let mut buffer = vec![0; 1 << 16];
    for round in 0..6_u8 {
        let bytes: Vec<u8> = (0..10_000_u32).map(|at| (at / 3) as u8 ^ round).collect();
        let train = Train::new(&bytes, std::num::NonZeroU16::new(DATAGRAM));
        client.send(train).expect("sent");
        let (mut asked, mut answered, start) = (Vec::new(), Vec::new(), Instant::now());
        // The server responds to each batch with two, so that its socket is recognized as one that sends many.
        while answered.len() < 2 * train.count() {
            assert!(start.elapsed() < DEADLINE, "{} asked, {} answered", asked.len(), answered.len());
            stand.turn();
            for n in 0..inbox.receive(&server).expect("no error") {
                let datagram = inbox.datagram(n).expect("one each");
                asked.extend(datagram.train.datagrams().map(<[u8]>::to_vec));
                for _ in 0..2 {
                    let length = datagram.train.bytes.len();
                    outbox.room().expect("room")[..length].copy_from_slice(datagram.train.bytes);
                    outbox.push(length, datagram.train.segment, datagram.from, None);
                }
                outbox.flush(&server);
            }
            while let Ok(length) = client.receive(&mut buffer) {
                answered.push(buffer[..length].to_vec());
            }
        }
        let sent: Vec<_> = train.datagrams().map(<[u8]>::to_vec).collect();
        assert_eq!(asked, sent, "round {round}");
        assert_eq!(answered, [sent.clone(), sent].concat(), "round {round}");
    }
    assert_eq!(stand.of_server(0, |shard| shard.to_client.get()), 120_000);
}
