//! A client, a router and three nodes in network namespaces. The test's own namespace is the router.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

use socket2::{Domain, Socket, Type};

use super::*;
use crate::netfilter::tunnel::Member;
use crate::sockets::stream::set_transparent;

pub(super) const VIPS: [&str; 2] = ["192.0.2.100", "2001:db8::100"];
/// The nodes' numbers. The first is the holder.
pub(super) const NODES: [u8; 3] = [1, 2, 3];
/// The spread port, for TCP and UDP.
pub(super) const PORT: u16 = 80;
/// A port that is not spread.
pub(super) const OTHER_PORT: u16 = 81;
pub(super) const TUNNEL_PORT: u16 = 7301;
/// Requests that the server responds to with this many bytes, and by closing the connection.
pub(super) const DOWNLOAD: (u8, usize) = (b'd', 100_000);
pub(super) const CLOSE: u8 = b'c';

pub(super) fn vips() -> [IpAddr; 2] {
    VIPS.map(|address| address.parse().expect("an address"))
}

pub(super) fn on<T: Send>(node: u8, body: impl FnOnce() -> T + Send) -> T {
    inside(&format!("n{node}"), body)
}

pub(super) fn sysctl(key: &str, value: &str) {
    std::fs::write(format!("/proc/sys/net/{key}"), value).expect("written");
}

/// The address of a node, in the family of `like`.
fn address_of(node: u8, like: IpAddr) -> IpAddr {
    let text = if like.is_ipv4() { format!("192.0.2.{node}") } else { format!("2001:db8::{node}") };
    text.parse().expect("an address")
}

pub(super) struct Lab {
    pub(super) spreaders: Vec<Spreader>,
    /// The family of the tunnel's outer addresses, if there is a tunnel.
    pub(super) tunnel: Option<IpAddr>,
    pub(super) syn_walk: bool,
}

impl Lab {
    /// All nodes serve, and have no rules yet.
    pub(super) fn new() -> Self {
        // Names of network namespaces are files, and the tests must not touch those of the machine.
        run("mount", "-t tmpfs tmpfs /run");
        sysctl("ipv6/conf/default/accept_dad", "0");
        sysctl("ipv4/ip_forward", "1");
        sysctl("ipv6/conf/all/forwarding", "1");
        ip("link add br0 up type bridge mcast_snooping 0");
        add_host("client", ["198.51.100.", "2001:db8:c::"], 9);
        for (link, networks) in
            [("br0", ["192.0.2.", "2001:db8::"]), ("client", ["198.51.100.", "2001:db8:c::"])]
        {
            ip(&format!("address add {}254/24 dev {link}", networks[0]));
            ip(&format!("address add {}254/64 dev {link} nodad", networks[1]));
        }
        let start = |node: u8| {
            add_host(&format!("n{node}"), ["192.0.2.", "2001:db8::"], node);
            ip(&format!("link set n{node} master br0"));
            on(node, || {
                for vip in vips() {
                    let nodad = if vip.is_ipv6() { "nodad" } else { "" };
                    let links = if node == NODES[0] { &["lo", "eth0"][..] } else { &["lo"] };
                    links.iter().for_each(|link| _ = ip(&format!("address add {vip} dev {link} {nodad}")));
                    [PORT, OTHER_PORT].into_iter().for_each(|port| serve(node, (vip, port).into()));
                }
                open(true)
            })
        };
        let spreaders = NODES.map(start).into();
        settle(&["br0", "client"]);
        Self { spreaders, tunnel: None, syn_walk: false }
    }

    /// The view of a node in which all nodes live, and these are ready.
    pub(super) fn view(&self, node: u8, ready: &[u8]) -> Vec<Spread> {
        let spread = |address: IpAddr| {
            let hop = |other: u8| match self.tunnel {
                Some(_) => SPREAD.hop(other.into(), address),
                None => address_of(other, address),
            };
            let map = |select: &dyn Fn(Vec<u8>) -> Option<u8>| -> BucketMap {
                (0..BUCKETS).map(|bucket| select(order(bucket)).filter(|it| *it != node).map(hop)).collect()
            };
            Spread {
                address,
                ports: [(Transport::Tcp, PORT), (Transport::Udp, PORT)].into(),
                holder_ports: if node == NODES[0] { Vec::new() } else { vec![OTHER_PORT..=OTHER_PORT + 1] },
                is_vacant: false,
                with_port: true,
                interface: "eth0".to_owned(),
                link: self.tunnel.map_or("eth0", |_| TUNNEL).to_owned(),
                echo: Some(self.mac(node)),
                owner: map(&|order| order.into_iter().find(|it| ready.contains(it))),
                first: map(&|order| order.into_iter().find(|it| *it != node)),
                later: map(&|order| order.into_iter().skip_while(|it| *it != node).nth(1)),
                syn_walk: self.syn_walk,
                drops_unknown: false,
                others: NODES.into_iter().filter(|it| *it != node).map(hop).collect(),
                holder: (node != NODES[0]).then(|| hop(NODES[0])),
                suppress_arp: (node != NODES[0]).then(|| address_of(node, vips()[0])),
            }
        };
        vips().map(spread).into()
    }

    /// The MAC of a node on the link between the nodes.
    pub(super) fn mac(&self, node: u8) -> Mac {
        if self.tunnel.is_some() {
            return SPREAD.mac(node.into());
        }
        let links =
            on(node, || crate::network::kernel::blocking::Rtnetlink::open()?.links()).expect("listed");
        links.iter().find(|link| link.name == "eth0").expect("an interface").mac
    }

    pub(super) fn apply(&mut self, node: u8, view: &[Spread]) -> Applied {
        let tunnel = self.tunnel.map(|like| {
            let member = |node: u8| Member { number: node.into(), address: address_of(node, like) };
            let others = NODES.into_iter().filter(|it| *it != node).map(member).collect();
            Tunnel { own: member(node), port: TUNNEL_PORT, others }
        });
        let spreader = &mut self.spreaders[usize::from(node) - 1];
        spreader.set_tunnel(tunnel);
        on(node, || spreader.apply(view).expect("applied"))
    }

    pub(super) fn set_ready(&mut self, ready: &[u8]) {
        for node in NODES {
            self.apply(node, &self.view(node, ready));
        }
    }

    /// The counters of a node, summed over both addresses.
    pub(super) fn count(&self, node: u8, which: impl Fn(&Counters) -> u64) -> u64 {
        self.spreaders[usize::from(node) - 1].counters().expect("counters").values().map(which).sum()
    }
}

/// A spreader with a socket of its own, as another process would have.
pub(super) fn open(is_protected: bool) -> Spreader {
    Spreader::over(crate::netfilter::nfnetlink::Netfilter::connect().expect("a socket"), is_protected)
        .expect("opened")
}

/// The order of the nodes in a bucket.
fn order(bucket: usize) -> Vec<u8> {
    let mut order = NODES.to_vec();
    order.rotate_left(bucket % NODES.len());
    order
}

pub(super) fn owner_of(client: SocketAddr, ready: &[u8]) -> u8 {
    order(bucket(client, true)).into_iter().find(|it| ready.contains(it)).expect("a ready node")
}

/// Adds a host with strict reverse-path checks, behind the router's link of the same name.
fn add_host(host: &str, [four, six]: [&str; 2], number: u8) {
    ip(&format!("netns add {host}"));
    inside(host, || sysctl("ipv6/conf/default/accept_dad", "0"));
    ip(&format!("link add {host} up type veth peer name eth0 netns {host}"));
    inside(host, || {
        sysctl("ipv4/conf/all/rp_filter", "1");
        ip("link set lo up");
        ip("link set eth0 up");
        ip(&format!("address add {four}{number}/24 dev eth0"));
        ip(&format!("address add {six}{number}/64 dev eth0 nodad"));
        ip(&format!("route add default via {four}254"));
        ip(&format!("route add default via {six}254"));
        settle(&["eth0"]);
    });
}

/// Responds to each byte with the node's number, and to each datagram with the same bytes and the number. Sets and clears
/// the flag as the proxy does.
fn serve(node: u8, address: SocketAddr) {
    let listener = TcpListener::bind(address).expect("a listener");
    set_transparent(&listener, true).expect("set");
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            set_transparent(&stream, false).expect("cleared");
            std::thread::spawn(move || {
                let mut byte = [0];
                while stream.read_exact(&mut byte).is_ok() && byte != [CLOSE] {
                    let _ = stream.write_all(&vec![node; if byte == [DOWNLOAD.0] { DOWNLOAD.1 } else { 1 }]);
                }
            });
        }
    });
    let socket = UdpSocket::bind(address).expect("a socket");
    std::thread::spawn(move || {
        let mut buffer = [0; 8000];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            socket.send_to(&[&buffer[..length], &[node]].concat(), client).expect("sent");
        }
    });
}

/// Clients of both families with these source ports, each with the address that it connects to.
pub(super) fn clients(ports: std::ops::Range<u16>) -> Vec<(SocketAddr, IpAddr)> {
    let own: [IpAddr; 2] = ["198.51.100.9", "2001:db8:c::9"].map(|it| it.parse().expect("an address"));
    ports
        .flat_map(|port| own.into_iter().zip(vips()).map(move |(own, vip)| ((own, port).into(), vip)))
        .collect()
}

fn bound(client: SocketAddr, kind: Type) -> Socket {
    let socket = inside("client", || Socket::new(Domain::for_address(client), kind, None).expect("a socket"));
    socket.set_reuse_address(true).expect("set");
    socket.set_read_timeout(Some(DEADLINE)).expect("set");
    socket.bind(&client.into()).expect("bound");
    socket
}

pub(super) fn connect_to(client: SocketAddr, service: SocketAddr) -> TcpStream {
    let socket = bound(client, Type::STREAM);
    socket.connect_timeout(&service.into(), DEADLINE).expect("connected");
    socket.into()
}

pub(super) fn connect(&(client, vip): &(SocketAddr, IpAddr)) -> TcpStream {
    connect_to(client, (vip, PORT).into())
}

/// Returns the number of the node that responds.
pub(super) fn request(mut stream: &TcpStream) -> Result<u8, ErrorKind> {
    let mut node = [0];
    stream.write_all(b"?").and_then(|()| stream.read_exact(&mut node)).map_err(|error| error.kind())?;
    Ok(node[0])
}

/// Sends a datagram of this length, and returns the number of the node that responds.
pub(super) fn request_udp(client: SocketAddr, service: SocketAddr, length: usize) -> u8 {
    let socket = UdpSocket::from(bound(client, Type::DGRAM));
    socket.send_to(&vec![7; length], service).expect("sent");
    let mut response = [0; 8000];
    assert_eq!(
        uninterrupted(|| socket.recv(&mut response)).map_err(|error| error.kind()),
        Ok(length + 1),
        "{client}"
    );
    response[length]
}
