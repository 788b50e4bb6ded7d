//! Clients and servers on the nodes themselves.

use super::*;

const ON_NODES: [&str; 4] = ["192.0.2.1:8080", "192.0.2.2:8080", "[2001:db8::1]:8080", "[2001:db8::2]:8080"];

/// Both nodes are servers, with sockets that are bound to all addresses, behind a firewall that drops invalid packets.
fn nodes_as_servers() -> [Forward; 2] {
    [("a", b'1'), ("b", b'2')].map(|(host, name)| {
        inside(host, || {
            serve_as(name, addresses(&["[::]:8080"])[0]);
            run("nft", "add table inet wall");
            run("nft", "add chain inet wall in { type filter hook input priority 0 ; }");
            run(
                "nft",
                "add rule inet wall in meta l4proto { tcp, udp } ct state { invalid, untracked } drop",
            );
        });
        let own = |server: &SocketAddr| server.ip().to_string().as_bytes().last() == Some(&name);
        let local_servers: Vec<SocketAddr> = addresses(&ON_NODES).into_iter().filter(own).collect();
        let on_nodes =
            |it| Service { servers: addresses(&ON_NODES), local_servers: local_servers.clone(), ..it };
        open(host, &services(&ON_NODES).into_iter().map(on_nodes).collect::<Vec<_>>())
    })
}

/// Opens connections and flows, and checks that each keeps its server when the address moves from `a` to `b`.
fn survive_a_move(open: impl Fn() -> (Vec<TcpStream>, Vec<UdpSocket>)) {
    let (mut streams, flows) = open();
    let mut servers = |byte| -> Vec<u8> {
        let of_streams: Vec<u8> = streams.iter_mut().map(|stream| request(stream, byte)).collect();
        of_streams.into_iter().chain(flows.iter().map(|flow| request_udp(flow, byte))).collect()
    };
    let before = servers(1);
    assert!(before.contains(&b'1') && before.contains(&b'2'), "{before:?}");
    assert_eq!(copy_connections().len(), before.len());
    assert_eq!(servers(2), before, "the copies do not disturb the standby's own entries");
    take_over();
    assert_eq!(servers(3), before);
}

fn clients() -> (Vec<TcpStream>, Vec<UdpSocket>) {
    let vips = || [VIP, VIP6].into_iter().cycle().take(24);
    (vips().map(connect).collect(), vips().map(flow).collect())
}

#[test]
fn connections_to_servers_on_the_nodes_survive_a_move() {
    in_namespace(|| {
        lab();
        let _forwards = nodes_as_servers();
        survive_a_move(clients);
    });
}

#[test]
fn a_server_on_the_new_holder_may_send_first() {
    in_namespace(|| {
        lab();
        let on_standby = ["192.0.2.2:8080", "[2001:db8::2]:8080"];
        let services = [Service { servers: addresses(&on_standby), ..services(&on_standby).remove(0) }];
        let _forwards = ["a", "b"].map(|host| open(host, &services));
        let listener = inside("b", || std::net::TcpListener::bind("[::]:8080").expect("a listener"));
        let mut pairs = [VIP, VIP6].map(|vip| (connect(vip), listener.accept().expect("accepted").0));
        let mut push = || {
            for (client, server) in &mut pairs {
                server.write_all(b"!").and_then(|()| client.read_exact(&mut [0])).expect("pushed");
            }
        };
        push();
        copy_connections();
        // Unlike `take_over`, this leaves the cached routes of the standby's sockets alone.
        ip("link set a0 down");
        add_address("b", "100");
        ip("neigh flush all");
        let retransmissions =
            || inside("b", || run("nstat", "-asz TcpRetransSegs").lines().last().map(str::to_owned));
        let before = retransmissions();
        push();
        assert_eq!(retransmissions(), before);
    });
}

#[test]
fn connections_of_a_client_on_the_standby_survive_a_move() {
    in_namespace(|| {
        lab();
        let _forwards = ["a", "b"].map(|host| open(host, &services(&SERVERS)));
        survive_a_move(|| inside("b", clients));
    });
}

#[test]
fn the_standby_may_be_client_and_server_at_once() {
    in_namespace(|| {
        lab();
        let _forwards = nodes_as_servers();
        survive_a_move(|| inside("b", clients));
    });
}

#[test]
fn a_client_on_a_former_holder_is_served_while_the_address_is_on_its_loopback() {
    in_namespace(|| {
        lab();
        let [_holder, mut former] = ["a", "b"].map(|host| open(host, &services(&SERVERS)));
        inside("b", || {
            std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1").expect("written");
            std::fs::write("/proc/sys/net/ipv4/conf/all/arp_announce", "2").expect("written");
            ip("address add 192.0.2.100/32 dev lo");
            ip("address add 2001:db8::100/128 dev lo nodad");
            former.set_held(BTreeSet::new());
            assert!(!former.repair().expect("installed"));
            for vip in [VIP, VIP6] {
                request(&mut connect(vip), 1);
                request_udp(&flow(vip), 1);
            }
            load_again(&listed());
        });
    });
}

#[test]
fn a_container_on_the_standby_is_served_by_the_holder() {
    in_namespace(|| {
        lab();
        let _forwards = ["a", "b"].map(|host| open(host, &services(&SERVERS)));
        ip("netns add c");
        inside("b", || {
            ip("link add docker0 type veth peer name eth0 netns c");
            ip("address add 172.17.0.1/16 dev docker0");
            ip("link set docker0 up");
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("written");
            run("nft", "add table ip docker");
            run("nft", "add chain ip docker out { type nat hook postrouting priority 100 ; }");
            run("nft", "add rule ip docker out ip saddr 172.17.0.0/16 masquerade");
        });
        let mut stream = inside("c", || {
            _ = [
                "address add 172.17.0.2/16 dev eth0",
                "link set eth0 up",
                "route add default via 172.17.0.1",
            ]
            .map(ip);
            connect(VIP)
        });
        let server = request(&mut stream, 1);
        assert_eq!(copy_connections().len(), 1);
        assert_eq!(request(&mut stream, 2), server);
    });
}
