//! Banned clients. The client of the lab is 192.0.2.9 and 2001:db8::9.

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;

use super::*;

fn networks(texts: &[&str]) -> Vec<IpNet> {
    texts.iter().map(|text| text.parse().expect("a network")).collect()
}

/// The first addresses of 10.0.0.0/8.
fn many_addresses(count: u32) -> Vec<IpNet> {
    (0..count).map(|number| IpNet::from(IpAddr::V4(Ipv4Addr::from_bits(10 << 24 | number)))).collect()
}

fn ports(is_direct: bool) -> Vec<ServicePorts> {
    let mut all = Vec::new();
    for at in addresses(&[VIP, VIP6]) {
        for (service, transport) in [("tcp", Transport::Tcp), ("udp", Transport::Udp)] {
            let service = service.to_owned();
            all.push(ServicePorts { service, transport, address: at.ip(), ports: 443..=443, is_direct });
        }
    }
    all
}

fn set(rules: &mut BanRules, ports: &[ServicePorts], mut banned: Vec<IpNet>, exempt: &[&str]) {
    banned.sort_unstable();
    let interfaces = BTreeSet::from(["eth0".to_owned()]);
    let exempt = networks(exempt);
    let settings =
        BanSettings { ports, interfaces: &interfaces, banned: &Arc::from(banned), exempt: &exempt };
    inside("a", || rules.set(settings).expect("set"));
}

/// Sends a datagram, and waits until the rules have counted it.
fn is_dropped(rules: &mut BanRules, flow: &UdpSocket) {
    flow.send(b"?").expect("sent");
    let deadline = std::time::Instant::now() + DEADLINE;
    while rules.take_refused().expect("read").get("udp") != Some(&1) {
        assert!(std::time::Instant::now() < deadline, "the datagram is not counted");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn is_reset(vip: &str) -> bool {
    let attempt = TcpStream::connect_timeout(&addresses(&[vip])[0], DEADLINE);
    attempt.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

fn is_served(vip: &str) {
    request(&mut connect(vip), 1);
    request_udp(&flow(vip), 1);
}

#[test]
fn a_banned_client_is_refused_until_its_ban_ends() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &services(&SERVERS));
        let mut rules = inside("a", || BanRules::open().expect("nf_tables"));
        let ports = ports(false);
        let others = networks(&["192.0.2.8/32", "2001:db8:1::/64"]);
        set(&mut rules, &ports, others.clone(), &[]);
        let mut streams = [VIP, VIP6].map(connect);
        let flows = [VIP, VIP6].map(flow);
        streams.iter_mut().for_each(|stream| _ = request(stream, 1));
        flows.iter().for_each(|flow| _ = request_udp(flow, 1));

        let banned = [others.clone(), networks(&["192.0.2.9/32", "2001:db8::/64"])].concat();
        set(&mut rules, &ports, banned.clone(), &[]);
        assert!(is_reset(VIP) && is_reset(VIP6));
        for mut stream in streams {
            stream.write_all(&[2]).expect("sent");
            let error = uninterrupted(|| stream.read(&mut [0])).expect_err("a reset");
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        assert_eq!(rules.take_refused().expect("read")["tcp"], 2);
        flows.iter().for_each(|flow| is_dropped(&mut rules, flow));

        inside("a", || run("nft", "flush ruleset"));
        let _forward = open("a", &services(&SERVERS));
        set(&mut rules, &ports, banned.clone(), &["2001:db8::8/127"]);
        assert!(is_reset(VIP));
        is_served(VIP6);
        set(&mut rules, &ports, others, &["2001:db8::8/127"]);
        is_served(VIP);
        set(&mut rules, &ports, Vec::new(), &[]);
        assert!(!inside("a", listed).contains("cygnet_bans"));
    });
}

#[test]
fn a_ban_holds_while_its_table_is_rewritten() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &services(&SERVERS));
        let mut rules = inside("a", || BanRules::open().expect("nf_tables"));
        let ports = ports(false);
        let flow = flow(VIP);
        request_udp(&flow, 1);
        // The client sorts last, so the last of many transactions writes its ban.
        let banned = [many_addresses(8192), networks(&["192.0.2.9/32"])].concat();
        set(&mut rules, &ports, banned.clone(), &[]);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let with_new_prefix = [banned.clone(), networks(&["198.51.100.0/24"])].concat();
                set(&mut rules, &ports, with_new_prefix, &[]);
                set(&mut rules, &ports[..2], banned.clone(), &[]);
                let mut of_next_process = inside("a", || BanRules::open().expect("nf_tables"));
                set(&mut of_next_process, &ports, banned.clone(), &[]);
            });
            while !writer.is_finished() {
                flow.send(b"?").expect("sent");
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        assert!(!inside("a", listed).contains("interim"));
        set(&mut rules, &ports, Vec::new(), &[]);
        // The response to a datagram that had passed would come first.
        request_udp(&flow, 2);
    });
}

#[test]
fn direct_return_drops_a_banned_client() {
    in_namespace(|| {
        lab();
        direct::servers();
        let all = ["192.0.2.21:443", "[2001:db8::21]:443"];
        let direct = |service| Service { direct: Some(["eth0".to_owned()].into()), ..service };
        let _forward = open("a", &services(&all).into_iter().map(direct).collect::<Vec<_>>());
        let mut rules = inside("a", || BanRules::open().expect("nf_tables"));
        let flows = [VIP, VIP6].map(flow);
        flows.iter().for_each(|flow| _ = request_udp(flow, 1));
        set(&mut rules, &ports(true), networks(&["192.0.2.8/30", "2001:db8::9/128"]), &[]);
        flows.iter().for_each(|flow| is_dropped(&mut rules, flow));
        set(&mut rules, &ports(true), networks(&["192.0.2.12/30", "2001:db8::8/128"]), &[]);
        for flow in &flows {
            // The response to a datagram that had passed would come first.
            request_udp(flow, 2);
        }
    });
}

#[test]
fn the_kernel_takes_the_largest_list_and_a_saved_ruleset_loads() {
    in_namespace(|| {
        lab();
        let mut rules = inside("a", || BanRules::open().expect("nf_tables"));
        let ports = [ports(false), ports(true)].concat();
        let mut banned = networks(&["198.51.100.0/24", "203.0.113.0/25", "2001:db8::/64"]);
        set(&mut rules, &ports, banned.clone(), &["198.51.100.16/28"]);
        let folder = tempfile::tempdir().expect("a folder");
        let saved = folder.path().join("ruleset");
        inside("a", || {
            std::fs::write(&saved, format!("flush ruleset\n{}", listed())).expect("written");
            run("nft", &format!("-f {}", saved.display()));
        });
        banned.extend(many_addresses(65_536));
        set(&mut rules, &ports, banned, &[]);
        inside("a", || run("nft", "get element netdev cygnet_bans banned_ip_32 { 10.0.255.255 }"));
    });
}
