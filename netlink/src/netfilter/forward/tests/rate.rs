//! Clients that come too often.

use std::time::Duration;

use super::*;

/// Three at once, and another one after 20 minutes.
const RATE: Rate = Rate { connections: 3, within: Duration::from_secs(3600) };

fn limited(rate: Rate) -> Vec<Service> {
    services(&SERVERS).into_iter().map(|service| Service { rate: Some(rate), ..service }).collect()
}

fn is_refused(service: &str) -> bool {
    let address = service.parse().expect("an address");
    let refused = std::io::ErrorKind::ConnectionRefused;
    TcpStream::connect_timeout(&address, DEADLINE).is_err_and(|error| error.kind() == refused)
}

#[test]
fn only_the_client_above_the_rate_is_refused() {
    in_namespace(|| {
        lab();
        ip("address add 192.0.2.77/24 dev br0");
        let mut forward = open("a", &limited(RATE));
        for vip in [VIP, VIP6] {
            let mut streams: Vec<TcpStream> = (0..3).map(|_| connect(vip)).collect();
            assert!(is_refused(vip));
            streams.iter_mut().for_each(|stream| _ = request(stream, 1));
            let flows: Vec<UdpSocket> = (0..3).map(|_| flow(vip)).collect();
            flows.iter().for_each(|flow| _ = request_udp(flow, 1));

            let one_more = flow(vip);
            one_more.send(b"?").expect("sent");
            // The kernel sends an ICMP error at most once a second, and has just sent the client a redirect.
            one_more.set_read_timeout(Some(Duration::from_millis(50))).expect("set");
            uninterrupted(|| one_more.recv(&mut [0])).expect_err("no answer");
            flows.iter().for_each(|flow| _ = request_udp(flow, 2));
        }
        // A host has many addresses of IPv6, and is one client.
        ip("address add 2001:db8::77/128 dev br0 nodad");
        let from = |address: &str, to: &str| {
            let address: SocketAddr = address.parse().expect("an address");
            let domain = socket2::Domain::for_address(address);
            let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None).expect("a socket");
            socket.bind(&address.into()).expect("bound");
            socket.connect_timeout(&addresses(&[to])[0].into(), DEADLINE).map_err(|error| error.kind())
        };
        assert_eq!(from("[2001:db8::77]:0", VIP6), Err(std::io::ErrorKind::ConnectionRefused));
        assert_eq!(from("192.0.2.77:0", VIP), Ok(()));
        let counters = inside("a", || forward.counters().expect("read"));
        assert_eq!(counters, [Counters { begun: 7, refused: 3 }, Counters { begun: 6, refused: 2 }]);
        let shown = inside("a", listed);
        let rule = "update @clients_of_web_tcp { ip saddr limit rate over 3/hour burst 3 packets } counter name \"refused_web_tcp\" accept";
        assert!(shown.contains(rule), "{shown}");
        // Other servers leave the counts as they are, another rate does not.
        let others = |rate| {
            let service = |service| Service { buckets: buckets(&[SERVERS[1], SERVERS[3]]), ..service };
            limited(rate).into_iter().map(service).collect::<Vec<_>>()
        };
        forward.install(&others(RATE)).expect("installed");
        assert!(is_refused(VIP));
        forward.install(&others(Rate { connections: 4, ..RATE })).expect("installed");
        assert_eq!(request(&mut connect(VIP), 1), b'2');
        inside("a", || load_again(&shown));
    });
}

#[test]
fn persistent_client_gets_its_allowed_rate() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &limited(Rate { connections: 20, within: Duration::from_secs(1) }));
        let exhaust = || (0..100).take_while(|_| !is_refused(VIP)).count();
        let start = std::time::Instant::now();
        let burst = exhaust();
        let exhausted = std::time::Instant::now();
        let mut refilled = 0;
        while exhausted.elapsed() < Duration::from_secs(1) {
            refilled += exhaust();
        }
        // Takes what has accrued during a pause at the end.
        refilled += exhaust();
        let allowed = 21 + start.elapsed().as_millis() as usize / 50;
        assert!(
            burst >= 20 && refilled >= 18 && burst + refilled <= allowed,
            "{burst} + {refilled} of {allowed}"
        );
    });
}

#[test]
fn rate_limit_also_applies_to_direct_return() {
    in_namespace(|| {
        lab();
        direct::servers();
        let direct = |service| Service {
            direct: Some(["eth0".to_owned()].into()),
            buckets: buckets(&["192.0.2.21:443", "[2001:db8::21]:443"]),
            ..service
        };
        let services: Vec<Service> = limited(RATE).into_iter().map(direct).collect();
        let mut forward = open("a", &services);
        for vip in [VIP, VIP6] {
            let mut streams: Vec<TcpStream> = (0..3).map(|_| connect(vip)).collect();
            assert!(is_refused(vip));
            streams.iter_mut().for_each(|stream| assert_eq!(request(stream, 1), b'1'));
            (0..5).for_each(|_| _ = request_udp(&flow(vip), 1));
        }
        assert_eq!(inside("a", || forward.counters().expect("read"))[0], Counters { begun: 6, refused: 2 });
        inside("a", || load_again(&listed()));
    });
}

#[test]
fn a_server_on_trial_gets_one_of_many_new_flows_and_nft_can_save_the_rules() {
    in_namespace(|| {
        lab();
        let mut services = services(&[SERVERS[0], SERVERS[2]]);
        let trial = |server| ServerTrial {
            server,
            buckets: (0..1000).collect(),
            interval: Duration::from_secs(3600),
        };
        let on_trial = addresses(&[SERVERS[1], SERVERS[3]]);
        for service in &mut services {
            service.servers.extend(&on_trial);
            service.trials = on_trial.iter().copied().map(trial).collect();
        }
        let _forward = open("a", &services);
        for (vip, server) in [VIP, VIP6].into_iter().zip(on_trial) {
            for _ in 0..50 {
                request_udp(&flow(vip), b'x');
            }
            let tried: Vec<_> = connections("a").into_iter().filter(|it| it.server == server).collect();
            assert!(tried.len() == 1 && bucket(tried[0].client, true) < 1000, "{tried:?}");
        }
        inside("a", || load_again(&listed()));
    });
}
