//! Services with ranges of ports.

use super::*;

const LISTEN: [&str; 4] =
    ["192.0.2.100:8080", "192.0.2.100:30000-39999", "[2001:db8::100]:8080", "[2001:db8::100]:30000-39999"];

/// The services for these servers, of which all but the `fixed` ones get the client's port.
fn ranged(servers: &[&str], fixed: &[&str]) -> Vec<Service> {
    let fixed = addresses(fixed);
    let same_port: BTreeSet<SocketAddr> =
        addresses(&SERVERS).into_iter().filter(|it| !fixed.contains(it)).collect();
    let ranged = |service| Service { listen: ranges(&LISTEN), same_port: same_port.clone(), ..service };
    services(servers).into_iter().map(ranged).collect()
}

#[test]
fn a_range_is_one_rule_that_nft_can_list_and_load() {
    in_namespace(|| {
        let mut forward = Forward::open(settings()).expect("nf_tables");
        let mut services = ranged(&SERVERS, &SERVERS[..1]);
        services[0].transparent = Some(["lo".to_owned()].into());
        let trial = ServerTrial {
            server: addresses(&SERVERS)[1],
            buckets: vec![1],
            interval: Duration::from_secs(1),
        };
        services[0].trials = vec![trial];
        services[1].local_servers = addresses(&SERVERS);
        // These overlap the first service's ports at the servers.
        let other = Service {
            name: "other".to_owned(),
            listen: ranges(&["192.0.2.101:35000-44999"]),
            ..services[0].clone()
        };
        let direct = Some(["lo".to_owned()].into());
        let direct = Service {
            name: "direct".to_owned(),
            listen: ranges(&["192.0.2.102:1-65535"]),
            direct,
            ..other.clone()
        };
        services.extend([other, direct]);
        forward.install(&services).expect("installed");
        forward.enable_forwarding(&["lo".to_owned()]).expect("forwards");
        assert!(!forward.repair().expect("intact"));
        let rejected = ranges(&["192.0.2.100:30000-39999", "192.0.2.11:8080", "192.0.2.12:30000-39999"]);
        let mut rejector = Rejector::open().expect("nf_tables");
        rejector.set(&Rejected::from([(rejected[0], rejected[1..].iter().copied().collect())])).expect("set");
        let shown = listed().replace("{ ", "").replace(" }", "");
        for line in [
            "192.0.2.100 tcp dport 30000-39999 goto clients_web_tcp",
            "2001:db8::100 udp dport 30000-39999 goto clients_web_udp",
            "192.0.2.12 tcp dport 35000-44999 goto out_to_servers",
            "ct original proto-dst 30000-39999",
            "192.0.2.102 tcp dport 1-65535",
        ] {
            assert!(shown.contains(line), "{line}\n{shown}");
        }
        load_again(&listed());
    });
}

#[test]
fn clients_reach_their_own_port_and_stay_there_when_the_other_node_takes_the_address() {
    in_namespace(|| {
        lab();
        for server in addresses(&SERVERS) {
            let host = if server.ip().to_string().ends_with("11") { b'a' } else { b'b' };
            inside("s", || serve_as(host, SocketAddr::new(server.ip(), 39999)));
        }
        let (first, second) = ([SERVERS[0], SERVERS[2]], [SERVERS[1], SERVERS[3]]);
        let _forwards = [open("a", &ranged(&first, &[])), open("b", &ranged(&second, &second))];
        let last = ["192.0.2.100:39999", "[2001:db8::100]:39999"];
        let (mut streams, flows) = (last.map(connect), last.map(flow));
        let mut responders = || {
            let tcp = streams.each_mut().map(|stream| request(stream, 1));
            [tcp, flows.each_ref().map(|flow| request_udp(flow, 1))].concat()
        };
        assert_eq!(responders(), b"aaaa");
        assert_eq!(request(&mut connect("192.0.2.100:8080"), 1), b'1');
        let closed = TcpStream::connect_timeout(&addresses(&["192.0.2.100:30000"])[0], DEADLINE);
        assert_eq!(
            closed.map(drop).map_err(|error| error.kind()),
            Err(std::io::ErrorKind::ConnectionRefused)
        );
        copy_connections();
        take_over();
        assert_eq!(responders(), b"aaaa");
        // The other node's servers have a fixed port.
        assert_eq!(last.map(|at| request(&mut connect(at), 1)), [b'2'; 2]);
    });
}

#[test]
fn a_server_is_a_client_of_the_proxy_from_a_port_of_its_range() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &ranged(&SERVERS, &[]));
        inside("a", || serve_as(b'p', addresses(&["192.0.2.100:53"])[0]));
        let response = inside("s", || {
            let socket = UdpSocket::bind("192.0.2.11:35000").expect("a socket");
            socket.connect("192.0.2.100:53").expect("connected");
            socket.set_read_timeout(Some(DEADLINE)).expect("set");
            request_udp(&socket, 1)
        });
        assert_eq!(response, b'p');
    });
}
