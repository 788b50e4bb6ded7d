//! Services with ranges of ports (docs/services/port-ranges.md): proxied and in the kernel, over TCP and UDP.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{BACK, CLIENT, FRONT, Pair, VIP, back_address};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings};
use cygnet_lab::wait::until;
use cygnet_lab::{enter, inside};
use socket2::{Domain, Socket, Type};

const SERVERS: [&str; 2] = ["backend1", "backend2"];
/// The control port, and the one data port that is open: the last of the range.
const PROXIED: [u16; 2] = [2100, 30499];
const FORWARDED: [u16; 2] = [2200, 49999];

const CLUSTER: &str = r#"
[[vip]]
name = "www"
address = "192.0.2.100"
id = 51
interval = "300ms"
preempt = false
sync_group = "edge"

[[vip]]
name = "inside"
address = "10.1.0.100"
id = 52
interval = "300ms"
preempt = false
sync_group = "edge"
"#;

fn services(name: &str, keys: &str) -> String {
    let service = |transport| {
        format!(
            "[[service]]\nname = '{name}-{transport}'\ntransport = '{transport}'\n{keys}\n\
             algorithm = 'source-hash'\nservers = ['10.1.0.11:*', '10.1.0.12:*']\n"
        )
    };
    service("tcp") + &service("udp")
}

fn proxied() -> String {
    services("proxied", "listen = ['192.0.2.100:2100', '192.0.2.100:30000-30499']\nsticky = '1h'")
}

fn cluster() -> String {
    let keys =
        "listen = ['192.0.2.100:2200', '192.0.2.100:40000-49999']\nforward = 'kernel'\nsource = '10.1.0.100'";
    format!("{CLUSTER}{}{}", proxied(), services("kernel", keys))
}

/// Responds to each byte with the server's number, its port, and the last byte of the address that it sees.
fn serve(node: &str, number: u8, port: u16) -> Result<()> {
    let address = SocketAddr::new(back_address(node), port);
    let (listener, socket) =
        inside::call(node, || Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?)))?;
    let response = move |peer: SocketAddr| {
        let [high, low] = port.to_be_bytes();
        let SocketAddr::V4(peer) = peer else { return [0; 4] };
        [number, high, low, peer.ip().octets()[3]]
    };
    std::thread::spawn(move || {
        while let Ok((_, peer)) = socket.recv_from(&mut [0]) {
            let _ = socket.send_to(&response(peer), peer);
        }
    });
    std::thread::spawn(move || {
        while let Ok((mut stream, peer)) = listener.accept() {
            std::thread::spawn(move || {
                while stream.read_exact(&mut [0]).is_ok() && stream.write_all(&response(peer)).is_ok() {}
            });
        }
    });
    Ok(())
}

fn start_nodes(cluster: &str, node_lines: &str) -> Result<(Pair, Vec<Cygnet>)> {
    let pair = Pair::build()?;
    for (number, node) in (1..).zip(SERVERS) {
        PROXIED.into_iter().chain(FORWARDED).try_for_each(|port| serve(node, number, port))?;
    }
    let settings = NodeSettings::pair().map(|node| NodeSettings { more: node_lines.to_owned(), ..node });
    let nodes = settings.iter().map(Cygnet::start).collect::<Result<Vec<_>>>()?;
    nodes[0].apply(cluster)?;
    wait_until_well(&nodes[0])?;
    Ok((pair, nodes))
}

/// Starts a pair in which lb1 is active. Without preemption, either node may win the first election.
fn start(cluster: &str) -> Result<(Pair, Vec<Cygnet>)> {
    let (pair, nodes) = start_nodes(cluster, &format!("[vip.inside]\ninterface = \"{BACK}\"\n"))?;
    if pair.lab.holders(VIP)? != ["lb1"] {
        nodes[1].json(&["switchover", "--to", "lb1", "--yes"])?;
        until(LIMIT, "lb1 to hold the address", || Ok((pair.lab.holders(VIP)? == ["lb1"]).then_some(())))?;
        wait_until_well(&nodes[0])?;
    }
    Ok((pair, nodes))
}

fn wait_until_well(node: &Cygnet) -> Result<()> {
    until(LIMIT, "the pair to be well", || {
        Ok(node.command(&["status", "--check"])?.status.success().then_some(()))
    })
}

/// A connection or a flow of one of the many clients.
struct Session {
    socket: Socket,
    port: u16,
}

/// The server that has responded, and the last byte of the address that it sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Served {
    server: u8,
    source: u8,
}

impl Session {
    fn open(client: u8, kind: Type, port: u16) -> Result<Self> {
        let socket = inside::call(CLIENT, || Ok(Socket::new(Domain::IPV4, kind, None)?))?;
        socket.bind(&SocketAddr::from((Ipv4Addr::new(10, 128, 0, client), 0)).into())?;
        socket.set_read_timeout(Some(LIMIT))?;
        socket.connect_timeout(&SocketAddr::new(VIP, port).into(), LIMIT)?;
        Ok(Self { socket, port })
    }

    fn request(&self) -> Result<Served> {
        let mut response = [0; 4];
        (&self.socket).write_all(b"?")?;
        (&self.socket).read_exact(&mut response).with_context(|| format!("port {}", self.port))?;
        let [server, high, low, source] = response;
        ensure!(u16::from_be_bytes([high, low]) == self.port, "port {} has reached another", self.port);
        Ok(Served { server, source })
    }
}

/// The server of each of some clients, which must be the same on both ports.
fn servers_of_clients(kind: Type, ports: [u16; 2]) -> Result<Vec<Served>> {
    let served = |client| {
        let control = Session::open(client, kind, ports[0])?.request()?;
        let data = Session::open(client, kind, ports[1])?.request()?;
        ensure!(control.server == data.server, "client {client} has two servers on {ports:?}");
        Ok(data)
    };
    (1..=12).map(served).collect()
}

fn all_servers_of_clients() -> Result<Vec<u8>> {
    let mut all = Vec::new();
    for (kind, ports) in
        [Type::STREAM, Type::DGRAM].into_iter().flat_map(|kind| [(kind, PROXIED), (kind, FORWARDED)])
    {
        let servers: Vec<u8> = servers_of_clients(kind, ports)?.iter().map(|it| it.server).collect();
        ensure!(servers.contains(&1) && servers.contains(&2), "one server has all clients on {ports:?}");
        all.extend(servers);
    }
    Ok(all)
}

/// Tries closed data ports, also the first of each range, from the addresses of clients that have been served.
fn try_closed_ports(ports: impl Iterator<Item = u16>) -> Result<()> {
    for port in ports {
        let client = u8::try_from(port % 12 + 1)?;
        Session::open(client, Type::DGRAM, port)?.socket.send(b"?")?;
        let response = Session::open(client, Type::STREAM, port).and_then(|session| session.request());
        ensure!(response.is_err(), "port {port} is open");
    }
    Ok(())
}

fn ensure_no_server_has_failed(node: &Cygnet) -> Result<()> {
    let servers = node.get("/v1/servers")?;
    let has_failed =
        |server: &serde_json::Value| server["failed"] != 0 || !server["blacklisted_ms"].is_null();
    ensure!(!servers["servers"].as_array().context("no servers")?.iter().any(has_failed), "{servers:#}");
    let events = output(node, &["events"])?;
    for word in ["blacklisted", "does not accept", "was refused"] {
        ensure!(!events.contains(word), "{events}");
    }
    ensure!(node.command(&["status", "--check"])?.status.success(), "{}", output(node, &["status"])?);
    Ok(())
}

fn output(node: &Cygnet, args: &[&str]) -> Result<String> {
    Ok(String::from_utf8(node.command(args)?.stdout)?)
}

#[test]
fn a_client_keeps_its_server_on_all_ports_whatever_happens_to_the_nodes() -> Result<()> {
    enter::lab(|| {
        let (pair, mut nodes) = start(&cluster())?;
        let servers = all_servers_of_clients()?;
        try_closed_ports((30000..30040).chain(40000..40040))?;
        ensure!(all_servers_of_clients()? == servers, "closed ports have moved clients");
        ensure_no_server_has_failed(&nodes[0])?;
        let shown = output(&nodes[0], &["status"])? + &output(&nodes[0], &["server", "list"])?;
        ensure!(shown.contains("10.1.0.11:*") && !shown.contains("30001"), "{shown}");

        let sessions = [
            Session::open(1, Type::STREAM, FORWARDED[1])?,
            Session::open(1, Type::DGRAM, FORWARDED[1])?,
            Session::open(1, Type::STREAM, PROXIED[1])?,
        ];
        let requests =
            |sessions: &[Session]| sessions.iter().map(Session::request).collect::<Result<Vec<_>>>();
        let served = requests(&sessions)?;
        nodes[0].apply(&cluster().replace("30000-", "29900-").replace("40000-", "39000-"))?;
        ensure!(requests(&sessions)? == served, "after an apply");
        nodes[0].json(&["upgrade"])?;
        ensure!(requests(&sessions)? == served && all_servers_of_clients()? == servers, "after an upgrade");
        wait_until_well(&nodes[0])?;
        nodes[0].json(&["switchover", "--yes"])?;
        ensure!(requests(&sessions)? == served && all_servers_of_clients()? == servers, "after a switchover");

        let [tcp, udp, proxied] = sessions;
        drop(proxied);
        [FRONT, BACK].into_iter().try_for_each(|interface| pair.lab.cut_port("lb2", interface))?;
        nodes[1].kill()?;
        // TCP retransmits until the other node has taken over.
        ensure!(requests(&[tcp, udp])? == served[..2], "after a crash");
        Ok(())
    })
}

#[test]
fn connections_to_data_ports_count_for_their_server_and_end_with_it() -> Result<()> {
    enter::lab(|| {
        let (_pair, nodes) = start(&cluster())?;
        let mut session = Session::open(1, Type::STREAM, FORWARDED[1])?;
        let server = format!("10.1.0.1{}", session.request()?.server);
        let listed =
            output(&nodes[0], &["connections", "list", "--service", "kernel-tcp", "--server", &server])?;
        ensure!(listed.contains("10.128.0.1:"), "{listed}");
        nodes[0].json(&["server", "drain", &server, "--move"])?;
        let error = session.socket.read(&mut [0]).err().map(|error| error.kind());
        ensure!(error == Some(std::io::ErrorKind::ConnectionReset), "{error:?}");
        Ok(())
    })
}

#[test]
fn data_ports_that_a_firewall_hides_raise_no_alarm() -> Result<()> {
    enter::lab(|| {
        let (_pair, nodes) = start(&cluster())?;
        let servers = all_servers_of_clients()?;
        let rules = "table ip hide { chain in { type filter hook input priority 0; th dport { 30000-30400, 40000-40400 } drop; }; }";
        SERVERS.into_iter().try_for_each(|server| cygnet_lab::net::nft(server, rules).map(drop))?;
        // Longer than any detector of silence waits.
        let mut waiting = Vec::new();
        for step in 0..60_u8 {
            for port in [30000, 40000].map(|first| first + u16::from(step / 2)) {
                Session::open(step % 12 + 1, Type::DGRAM, port)?.socket.send(b"?")?;
                let attempt = || {
                    Ok(TcpStream::connect_timeout(&SocketAddr::new(VIP, port), Duration::from_millis(250)))
                };
                waiting.push(inside::call(CLIENT, attempt)?);
            }
            ensure_no_server_has_failed(&nodes[0])?;
        }
        ensure!(all_servers_of_clients()? == servers, "silent ports have moved clients");
        Ok(())
    })
}

/// Blocks a range on the active node, while the control ports stay in use and no client tries the tested port.
fn block_range(hook: &str, ports: &str, port: u16) -> Result<()> {
    let (pair, _nodes) = start(&cluster())?;
    all_servers_of_clients()?;
    let rules = format!(
        "table ip block {{ chain c {{ type filter hook {hook} priority 0; tcp dport {ports} drop; }}; }}"
    );
    cygnet_lab::net::nft("lb1", &rules)?;
    until(LIMIT * 2, "a transfer to succeed", || {
        // A request may fail during the move.
        let _ = Session::open(1, Type::STREAM, PROXIED[0]).and_then(|session| session.request());
        let connect =
            || Ok(TcpStream::connect_timeout(&SocketAddr::new(VIP, port), Duration::from_millis(500)));
        Ok(inside::call(CLIENT, connect)?.ok())
    })?;
    // The former holder passes clients on while the address is still moving.
    until(LIMIT, "lb2 to hold the address", || Ok((pair.lab.holders(VIP)? == ["lb2"]).then_some(())))
}

#[test]
fn the_address_leaves_a_node_that_blocks_a_proxied_range() -> Result<()> {
    enter::lab(|| block_range("input", "30000-30499", PROXIED[1]))
}

#[test]
fn the_address_leaves_a_node_that_blocks_a_forwarded_range() -> Result<()> {
    enter::lab(|| block_range("forward", "40000-49999", FORWARDED[1]))
}

#[test]
fn a_second_ordinary_port_gets_another_server() -> Result<()> {
    enter::lab(|| {
        let keys = "listen = ['192.0.2.100:30000-30499', '192.0.2.100:2100', '192.0.2.100:993']\n\
                    check = { type = 'tcp' }";
        let service = format!("[[service]]\nname = 'mail'\nservers = ['10.1.0.11:*', '10.1.0.12:*']\n{keys}");
        let (_pair, nodes) = start(&format!("{CLUSTER}{service}"))?;
        try_closed_ports(30000..30040)?;
        ensure_no_server_has_failed(&nodes[0])?;
        serve(SERVERS[1], 2, 993)?;
        for client in 1..=12 {
            ensure!(Session::open(client, Type::STREAM, 993)?.request()?.server == 2, "client {client}");
        }
        Ok(())
    })
}

#[test]
fn a_range_changes_between_the_proxy_and_the_kernel_without_losing_a_connection() -> Result<()> {
    enter::lab(|| {
        let with_proxy = format!("{CLUSTER}{}", proxied());
        let with_kernel = with_proxy.replace("sticky = '1h'", "forward = 'kernel'\nsource = '10.1.0.100'");
        let (_pair, nodes) = start(&with_proxy)?;
        let mut sessions = Vec::new();
        for (text, source) in [(&with_kernel, 100), (&with_proxy, 1)] {
            sessions.push(Session::open(1, Type::STREAM, PROXIED[1])?);
            sessions.iter().try_for_each(|session| session.request().map(drop))?;
            nodes[0].apply(text)?;
            until(LIMIT, "new clients to take the other path", || {
                Ok((Session::open(2, Type::STREAM, PROXIED[1])?.request()?.source == source).then_some(()))
            })?;
            sessions.iter().try_for_each(|session| session.request().map(drop))?;
        }
        Ok(())
    })
}

#[test]
fn all_nodes_of_a_spread_address_serve_a_range() -> Result<()> {
    enter::lab(|| {
        let vip = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\nspread = 'source-hash'\n";
        let (_pair, _nodes) = start_nodes(&format!("{vip}{}", proxied()), "")?;
        for kind in [Type::STREAM, Type::DGRAM] {
            until(LIMIT, "both nodes to serve", || {
                let nodes: BTreeSet<u8> =
                    servers_of_clients(kind, PROXIED)?.iter().map(|it| it.source).collect();
                Ok((nodes == BTreeSet::from([1, 2])).then_some(()))
            })?;
        }
        Ok(())
    })
}

#[test]
fn occupied_ports_of_a_range_are_one_problem() -> Result<()> {
    enter::lab(|| {
        let (_pair, nodes) = start(&format!("{CLUSTER}{}", proxied()))?;
        let occupy = |port| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?);
        let occupants = inside::call("lb2", || (9000..9050).map(occupy).collect::<Result<Vec<_>>>())?;
        nodes[0].force_apply(&format!(
            "{CLUSTER}{}",
            proxied().replacen("30499'", "30499', '192.0.2.100:8900-9099'", 1)
        ))?;
        nodes[1].wait_event("cannot listen on 192.0.2.100:9000 and 49 more of its range")?;
        ensure!(!output(&nodes[1], &["events"])?.contains(":9001"), "each port has its event");
        drop(occupants);
        nodes[1].wait_event("the service listens on 192.0.2.100:9000 now")?;
        wait_until_well(&nodes[1])
    })
}
