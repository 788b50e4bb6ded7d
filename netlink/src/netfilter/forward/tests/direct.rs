//! Tests of servers that respond to clients directly.

use super::*;

/// Two servers with the virtual addresses, for which they do not answer ARP.
pub(super) fn servers() {
    for (host, end) in [("d1", "21"), ("d2", "22")] {
        ip(&format!("netns add {host}"));
        inside(host, || {
            no_detection();
            for (setting, value) in [("arp_ignore", "1"), ("arp_announce", "2")] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/all/{setting}"), value).expect("written");
            }
        });
        ip(&format!("link add {host}0 type veth peer name eth0 netns {host}"));
        ip(&format!("link set {host}0 master br0 up"));
        ip(&format!("-n {host} link set lo up"));
        ip(&format!("-n {host} link set eth0 up"));
        add_address(host, end);
        ip(&format!("-n {host} address add 192.0.2.100/32 dev lo"));
        ip(&format!("-n {host} address add 2001:db8::100/128 dev lo nodad"));
        let name = end.as_bytes()[1];
        addresses(&[VIP, VIP6]).into_iter().for_each(|address| inside(host, || serve_as(name, address)));
    }
}

#[test]
fn direct_return_works_through_either_holder() {
    in_namespace(|| {
        lab();
        servers();
        let all = ["192.0.2.21:443", "192.0.2.22:443", "[2001:db8::21]:443", "[2001:db8::22]:443"];
        let direct = |service| Service { direct: Some(["eth0".to_owned()].into()), ..service };
        let services: Vec<Service> = services(&all).into_iter().map(direct).collect();
        let mut forwards = [open("a", &services), open("b", &services)];
        let mut streams: Vec<TcpStream> = (0..8).map(|number| connect([VIP, VIP6][number % 2])).collect();
        let flows: Vec<UdpSocket> = (0..8).map(|number| flow([VIP, VIP6][number % 2])).collect();
        let mut request_all = |byte| {
            let mut answers: Vec<u8> = streams.iter_mut().map(|stream| request(stream, byte)).collect();
            answers.extend(flows.iter().map(|flow| request_udp(flow, byte)));
            answers
        };
        let before = request_all(1);
        assert!(before.contains(&b'1') && before.contains(&b'2'), "both servers have clients: {before:?}");
        assert_eq!(forwards[0].counters().expect("read")[0], Counters { begun: 8, refused: 0 });
        assert_eq!(forwards[0].dropped().expect("read"), 0);
        take_over();
        assert_eq!(
            request_all(2),
            before,
            "the other node sends them to the same servers, without being told"
        );
        // Another program may delete the table. Clients acknowledge the last response up to 40 ms later, and would be
        // reset meanwhile.
        std::thread::sleep(Duration::from_millis(100));
        inside("b", || {
            run("nft", "flush ruleset");
            assert!(forwards[1].repair().expect("restored"));
            assert!(!forwards[1].repair().expect("well"));
        });
        assert_eq!(request_all(3), before);
        let shown = inside("b", listed);
        for line in [
            "type filter hook ingress device \"eth0\" priority filter; policy accept;",
            "meta pkttype host ip daddr . meta l4proto . th dport vmap { 192.0.2.100 . tcp . 443 : goto web_tcp_ip_",
            "fwd ip to jhash ip saddr . tcp sport mod 2039 seed 0x5eed map { 0 : 192.0.2.21, 1 : 192.0.2.22,",
            "fwd ip6 to jhash ip6 saddr . udp sport mod 2039 seed 0x5eed map { 0 : 2001:db8::21,",
        ] {
            assert!(shown.contains(line), "{line}\n{shown}");
        }
        inside("b", || load_again(&shown));
        // Without a server, clients are refused at once.
        let none = services.iter().map(|service| Service { buckets: Buckets::default(), ..service.clone() });
        inside("b", || forwards[1].install(&none.collect::<Vec<_>>()).expect("installed"));
        for vip in [VIP, VIP6] {
            let refused = TcpStream::connect(vip).map_err(|error| error.kind()).expect_err("nobody is there");
            assert_eq!(refused, std::io::ErrorKind::ConnectionRefused);
        }
        let pending =
            |service: &Service| Service { buckets: Buckets::default(), is_pending: true, ..service.clone() };
        inside("b", || {
            forwards[1].install(&Vec::from_iter(services.iter().map(pending))).expect("installed");
        });
        let early = TcpStream::connect_timeout(&addresses(&[VIP])[0], Duration::from_millis(300));
        assert_eq!(early.map(drop).map_err(|error| error.kind()), Err(std::io::ErrorKind::TimedOut));
        inside("b", || forwards[1].install(&[]).expect("installed"));
        assert!(!inside("b", listed).contains("netdev"));
    });
}

#[test]
fn icmp_too_big_reaches_the_server_of_the_client() {
    in_namespace(|| {
        lab();
        servers();
        // This namespace becomes the router of a client whose link has a small MTU.
        ip("netns add far");
        inside("far", no_detection);
        ip("link add far0 type veth peer name eth0 netns far");
        _ = [
            "link set far0 up",
            "address add 198.51.100.1/24 dev far0",
            "address add 2001:db8:1::1/64 dev far0 nodad",
        ]
        .map(ip);
        for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            std::fs::write(format!("/proc/sys/net/{setting}"), "1").expect("written");
        }
        _ = [
            "route add 198.51.100.2 dev far0 mtu lock 1300",
            "route add 2001:db8:1::2 dev far0 mtu lock 1300",
        ]
        .map(ip);
        inside("far", || {
            _ = [
                "link set eth0 up",
                "address add 198.51.100.2/24 dev eth0",
                "address add 2001:db8:1::2/64 dev eth0 nodad",
            ]
            .map(ip);
            _ = ["route add default via 198.51.100.1", "route add default via 2001:db8:1::1"].map(ip);
        });
        for host in ["a", "d1", "d2"] {
            inside(host, || ["route add default via 192.0.2.9", "route add default via 2001:db8::9"].map(ip));
        }
        for host in ["d1", "d2"] {
            ip(&format!("-n {host} link set eth0 gso_max_segs 1"));
            for vip in addresses(&[VIP, VIP6]) {
                let listener =
                    inside(host, || std::net::TcpListener::bind((vip.ip(), 80)).expect("a listener"));
                std::thread::spawn(move || {
                    listener.incoming().flatten().for_each(|mut it| _ = it.write_all(&[0; 50_000]));
                });
            }
        }
        let listen = addresses(&["192.0.2.100:80", "[2001:db8::100]:80"]);
        let all = ["192.0.2.21:80", "192.0.2.22:80", "[2001:db8::21]:80", "[2001:db8::22]:80"];
        for with_port in [true, false] {
            let direct = Some(["eth0".to_owned()].into());
            let _forward = open(
                "a",
                &[Service {
                    direct,
                    with_port,
                    listen: listen.iter().copied().map(PortRange::from).collect(),
                    ..services(&all).remove(0)
                }],
            );
            for vip in listen.iter().cycle().take(12) {
                _ = ["d1", "d2"]
                    .map(|host| inside(host, || ["-4 route flush cache", "-6 route flush cache"].map(ip)));
                let mut stream = inside("far", || connect(&vip.to_string()));
                assert_eq!(
                    stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind()),
                    Ok(50_000),
                    "{vip}"
                );
            }
        }
    });
}
