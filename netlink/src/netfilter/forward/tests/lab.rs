//! A client, two nodes and servers in network namespaces.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

use super::*;
use crate::testns::{DEADLINE, ip, run, uninterrupted};

pub(super) const VIP: &str = "192.0.2.100:443";
pub(super) const VIP6: &str = "[2001:db8::100]:443";
pub(super) const SERVERS: [&str; 4] =
    ["192.0.2.11:8080", "192.0.2.12:8080", "[2001:db8::11]:8080", "[2001:db8::12]:8080"];

pub(super) fn settings() -> Settings {
    Settings { udp_ports: 1024..=32767, journal: None }
}

pub(super) fn listed() -> String {
    run("nft", "list ruleset")
}

pub(super) fn ranges(texts: &[&str]) -> Vec<PortRange> {
    texts.iter().map(|text| text.parse().expect("a range")).collect()
}

pub(super) fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
    texts.iter().map(|text| text.parse().expect("an address")).collect()
}

/// Every bucket belongs to one of these servers, in turn.
pub(super) fn buckets(servers: &[&str]) -> Buckets {
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    for server in addresses(servers) {
        match server {
            SocketAddr::V4(server) => v4.push(server),
            SocketAddr::V6(server) => v6.push(server),
        }
    }
    Buckets {
        v4: v4.into_iter().cycle().take(BUCKETS).collect(),
        v6: v6.into_iter().cycle().take(BUCKETS).collect(),
    }
}

pub(super) fn services(servers: &[&str]) -> Vec<Service> {
    let service = |transport| Service {
        name: "web".to_owned(),
        transport,
        listen: ranges(&[VIP, VIP6]),
        with_port: true,
        buckets: buckets(servers),
        servers: addresses(&SERVERS),
        same_port: BTreeSet::new(),
        local_servers: Vec::new(),
        sources: Vec::new(),
        clients: None,
        rate: None,
        transparent: None,
        direct: None,
        trials: Vec::new(),
        is_pending: false,
        logged: false,
    };
    [Transport::Tcp, Transport::Udp].map(service).into()
}

/// A client (this namespace, .9), the nodes `a` (.1) and `b` (.2), of which `a` has the virtual addresses, and
/// the host `s` with all servers, on one bridge.
pub(super) fn lab() {
    // Names of network namespaces are files, and the tests must not touch those of the machine.
    run("mount", "-t tmpfs tmpfs /run");
    no_detection();
    ip("link add br0 type bridge");
    ip("link set br0 up");
    for (host, ends) in [("a", &["1", "100"][..]), ("b", &["2"]), ("s", &["11", "12"])] {
        ip(&format!("netns add {host}"));
        inside(host, no_detection);
        ip(&format!("link add {host}0 type veth peer name eth0 netns {host}"));
        ip(&format!("link set {host}0 master br0 up"));
        ip(&format!("-n {host} link set lo up"));
        ip(&format!("-n {host} link set eth0 up"));
        ends.iter().for_each(|end| add_address(host, end));
    }
    ip("address add 192.0.2.9/24 dev br0");
    ip("address add 2001:db8::9/64 dev br0 nodad");
    for server in addresses(&SERVERS) {
        inside("s", || serve(server));
    }
}

/// IPv6 addresses are there at once.
pub(super) fn no_detection() {
    for file in ["default", "all"].map(|of| format!("/proc/sys/net/ipv6/conf/{of}/accept_dad")) {
        std::fs::write(file, "0").expect("written");
    }
}

pub(super) fn add_address(host: &str, end: &str) {
    ip(&format!("-n {host} address add 192.0.2.{end}/24 dev eth0"));
    ip(&format!("-n {host} address add 2001:db8::{end}/64 dev eth0 nodad"));
}

/// Responds to each byte, over TCP and UDP, with the last byte of the server's address and that byte.
pub(super) fn serve(server: SocketAddr) {
    let name = server.ip().to_string().as_bytes().last().copied().expect("a digit");
    serve_as(name, server);
}

/// Like [`serve`], with `name` instead of the address's last byte.
pub(super) fn serve_as(name: u8, server: SocketAddr) {
    let listener = TcpListener::bind(server).expect("a listener");
    let socket = UdpSocket::bind(server).expect("a socket");
    std::thread::spawn(move || accept(&listener, name));
    std::thread::spawn(move || {
        let mut byte = [0];
        while let Ok((_, client)) = socket.recv_from(&mut byte) {
            socket.send_to(&[name, byte[0]], client).expect("sent");
        }
    });
}

/// Until the listener is shut down.
fn accept(listener: &TcpListener, name: u8) {
    while let Ok((mut stream, _)) = listener.accept() {
        std::thread::spawn(move || {
            let mut byte = [0];
            while stream.read_exact(&mut byte).is_ok() && stream.write_all(&[name, byte[0]]).is_ok() {}
        });
    }
}

/// Serves TCP clients of this address without any server.
pub(super) fn proxy(address: SocketAddr) -> (TcpListener, std::thread::JoinHandle<()>) {
    let name = address.ip().to_string().as_bytes().last().copied().expect("a digit");
    let listener = TcpListener::bind(address).expect("a listener");
    let accepting = listener.try_clone().expect("a second handle");
    (listener, std::thread::spawn(move || accept(&accepting, name)))
}

/// Ends the listener, and leaves its connections alone.
pub(super) fn close((listener, thread): (TcpListener, std::thread::JoinHandle<()>)) {
    socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Both).expect("shut down");
    thread.join().expect("ended");
}

pub(super) fn connect(service: &str) -> TcpStream {
    let service = service.parse().expect("an address");
    let stream = TcpStream::connect_timeout(&service, DEADLINE).expect("connected");
    stream.set_read_timeout(Some(DEADLINE)).expect("set");
    stream
}

/// Sends a byte, and returns the name of the server that responds.
#[track_caller]
pub(super) fn request(stream: &mut TcpStream, byte: u8) -> u8 {
    stream.write_all(&[byte]).expect("written");
    let mut answer = [0; 2];
    assert_eq!(stream.read_exact(&mut answer).map_err(|error| error.kind()), Ok(()));
    assert_eq!(answer[1], byte);
    answer[0]
}

pub(super) fn flow(service: &str) -> UdpSocket {
    let any = if service.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
    let socket = UdpSocket::bind(any).expect("a socket");
    socket.connect(service).expect("connected");
    socket.set_read_timeout(Some(DEADLINE)).expect("set");
    socket
}

#[track_caller]
pub(super) fn request_udp(socket: &UdpSocket, byte: u8) -> u8 {
    socket.send(&[byte]).expect("sent");
    let mut answer = [0; 2];
    assert_eq!(uninterrupted(|| socket.recv(&mut answer)).expect("an answer"), 2);
    assert_eq!(answer[1], byte);
    answer[0]
}

pub(super) fn open(host: &str, services: &[Service]) -> Forward {
    inside(host, || {
        let mut forward = Forward::open(settings()).expect("nf_tables");
        forward.install(services).expect("installed");
        forward.enable_forwarding(&["eth0".to_owned()]).expect("forwards");
        forward
    })
}

/// Rules in the test's own namespace.
pub(super) fn open_here() -> Forward {
    let mut forward = Forward::open(settings()).expect("nf_tables");
    forward.install(&services(&SERVERS)).expect("installed");
    forward.enable_forwarding(&["lo".to_owned()]).expect("forwards");
    forward
}

/// The address goes from one node to the other.
pub(super) fn take_over() {
    inside("a", || {
        ip("address del 192.0.2.100/24 dev eth0");
        ip("address del 2001:db8::100/64 dev eth0");
    });
    add_address("b", "100");
    for host in [None, Some("s")] {
        let flush = || _ = ip("neigh flush all");
        host.map_or_else(flush, |host| inside(host, flush));
    }
}

pub(super) fn table() -> conntrack::Table {
    conntrack::Table::open().expect("ctnetlink")
}

/// The open connections of a node.
pub(super) fn connections(host: &str) -> Vec<conntrack::Connection> {
    let mut all = inside(host, || table().list(|_| true).expect("listed"));
    all.sort();
    all
}

/// Copies the connections of `a` to `b`, and returns them.
#[track_caller]
pub(super) fn copy_connections() -> Vec<conntrack::Connection> {
    let all = connections("a");
    assert_eq!(inside("b", || table().insert(&all, &conntrack::Timeouts::read()).expect("inserted")), []);
    all
}

/// The first server of each family gets nothing any more.
pub(super) fn silence_the_first() {
    run("nft", "add table inet dead");
    run("nft", "add chain inet dead in { type filter hook input priority -400 ; }");
    run("nft", "add rule inet dead in ip daddr 192.0.2.11 drop");
    run("nft", "add rule inet dead in ip6 daddr 2001:db8::11 drop");
}

/// How a new client is refused: how soon, and why.
pub(super) fn refused(service: &str) -> bool {
    let address = service.parse().expect("an address");
    let error = TcpStream::connect_timeout(&address, DEADLINE).expect_err("refused");
    let socket = flow(service);
    socket.send(b"?").expect("sent");
    let unreachable = uninterrupted(|| socket.recv(&mut [0; 2])).expect_err("refused");
    [error, unreachable].iter().all(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}
