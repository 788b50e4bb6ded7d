//! The packets that a [`Sampler`] gets.

use super::*;

/// Node `a` with these servers, of which it watches all or none.
fn open_sampled(servers: &[&str], is_watched: bool) -> (Sampler, tokio::runtime::Runtime) {
    let mut forward = open("a", &services(servers));
    inside("a", || {
        let runtime = runtime();
        let sampler = runtime.block_on(async { Sampler::open() }).expect("NFLOG");
        let watched = addresses(servers).into_iter().filter(|_| is_watched).collect();
        forward.set_sampling(Some(sampler.watching(watched)));
        forward.repair().expect("installed");
        (sampler, runtime)
    })
}

#[test]
fn a_closed_port_is_reported_on_another_host_and_on_the_node() {
    in_namespace(|| {
        lab();
        for servers in [["192.0.2.11:9", "[2001:db8::11]:9"], ["192.0.2.1:9", "[2001:db8::1]:9"]] {
            let (sampler, _runtime) = open_sampled(&servers, false);
            for (vip, server) in [VIP, VIP6].into_iter().zip(addresses(&servers)) {
                assert!(refused(vip));
                let samples = sampler.receive().expect("read");
                let [Sample::Refusal(flow)] = samples[..] else {
                    panic!("{server}: {samples:?}");
                };
                assert_eq!((flow.service.to_string(), flow.server), (vip.to_owned(), server));
            }
        }
    });
}

#[test]
fn only_the_flows_of_watched_servers_are_copied_and_nft_can_save_the_rules() {
    in_namespace(|| {
        lab();
        for is_watched in [false, true] {
            let (sampler, _runtime) = open_sampled(&SERVERS, is_watched);
            for vip in [VIP, VIP6] {
                let socket = flow(vip);
                request_udp(&socket, b'x');
                request_udp(&socket, b'y');
                let client = socket.local_addr().expect("an address");
                let flow = connections("a").into_iter().find(|it| it.client == client).expect("an entry");
                let all = [Sample::Response(flow), Sample::Request(flow), Sample::Response(flow)];
                assert_eq!(sampler.receive().expect("read"), if is_watched { &all[..] } else { &[] });
            }
        }
        inside("a", || load_again(&listed()));
    });
}

#[test]
fn a_client_that_has_closed_its_port_is_no_refusing_server() {
    in_namespace(|| {
        lab();
        let server = inside("s", || UdpSocket::bind("192.0.2.11:9").expect("a socket"));
        server.set_read_timeout(Some(DEADLINE)).expect("set");
        let (sampler, _runtime) = open_sampled(&["192.0.2.11:9"], false);
        flow(VIP).send(b"x").expect("sent");
        let (_, source) = uninterrupted(|| server.recv_from(&mut [0])).expect("a request");
        server.connect(source).expect("connected");
        server.send(b"x").expect("sent");
        let error = uninterrupted(|| server.recv(&mut [0])).expect_err("refused");
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
        assert_eq!(sampler.receive().expect("read"), []);
    });
}
