//! The proxy beside the kernel's services, and before them.

use super::*;

const PROXY: &str = "192.0.2.100:80";

fn proxied(listen: &str) -> Proxied {
    let tcp = |at| [(Transport::Tcp, ranges(&[at])[0])].into();
    Proxied { listen: tcp(listen), servers: tcp(SERVERS[0]), sources: [IpAddr::from([192, 0, 2, 1])].into() }
}

#[test]
fn the_proxy_is_not_tracked_until_a_firewall_needs_that() {
    in_namespace(|| {
        lab();
        let mut forward = open("a", &services(&SERVERS[..1]));
        forward.exempt(proxied(PROXY));
        inside("a", || forward.install(&services(&SERVERS[..1]))).expect("installed");
        let _proxy = inside("a", || proxy(addresses(&[PROXY])[0]));
        let entries = || inside("a", conntrack::Usage::read).expect("counted").entries;
        let before = entries();
        let mut sides = [connect(PROXY), inside("a", || connect(SERVERS[0]))];
        sides.iter_mut().for_each(|side| _ = request(side, 1));
        assert_eq!(entries(), before);
        assert_eq!(request(&mut connect(VIP), 1), b'1', "the kernel's service has the same server");
        inside("a", || {
            run("nft", "add table ip wall");
            run("nft", "add chain ip wall in { type filter hook input priority 0 ; policy drop ; }");
            run("nft", "add rule ip wall in ct state established accept");
            run("nft", "add rule ip wall in ct state new tcp dport 80 accept");
            assert!(!forward.repair().expect("kept"), "nothing was restored");
        });
        sides.iter_mut().for_each(|side| _ = request(side, 2));
    });
}

#[test]
fn connections_of_a_service_that_has_gone_to_the_proxy_stay_tracked_also_by_the_next_process() {
    in_namespace(|| {
        lab();
        let first = open("a", &services(&SERVERS));
        let mut stream = connect(VIP);
        request(&mut stream, 1);
        for mut forward in [first, inside("a", || Forward::open(settings())).expect("nf_tables")] {
            forward.exempt(proxied(VIP));
            inside("a", || forward.install(&services(&SERVERS)[1..])).expect("installed");
            request(&mut stream, 2);
        }
    });
}

#[test]
fn a_client_may_have_the_port_of_a_proxied_listener() {
    in_namespace(|| {
        lab();
        let mut forward = open("a", &services(&SERVERS));
        forward.exempt(proxied("192.0.2.100:8443"));
        inside("a", || forward.install(&services(&SERVERS))).expect("installed");
        let client =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        client.bind(&addresses(&["192.0.2.9:8443"])[0].into()).expect("bound");
        client.connect_timeout(&addresses(&[VIP])[0].into(), DEADLINE).expect("connected");
    });
}

#[test]
fn a_flow_that_is_older_than_its_service_reaches_a_server() {
    in_namespace(|| {
        lab();
        let mut forward = open("a", &services(&SERVERS)[..1]);
        let flows = [VIP, VIP6].map(|vip| {
            inside("a", || serve_as(b'p', addresses(&[vip])[0]));
            flow(vip)
        });
        assert!(flows.iter().all(|flow| request_udp(flow, 1) == b'p'));
        inside("a", || forward.install(&services(&SERVERS)).and_then(|()| forward.repair()))
            .expect("installed");
        assert!(flows.iter().all(|flow| request_udp(flow, 2) != b'p'));
    });
}
