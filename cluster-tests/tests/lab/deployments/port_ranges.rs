//! The examples with ranges of ports: vsftpd through the proxy, and coturn through the kernel.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::time::Duration;

use cygnet_lab::inside;
use cygnet_lab::pair::{BACK, FRONT};

use super::*;

const FTP: &str = include_str!("../../../../examples/ftp/cluster.toml");
const VSFTPD: &str = include_str!("../../../../examples/ftp/vsftpd.conf");
const TURN: &str = include_str!("../../../../examples/turn/cluster.toml");
const TURNSERVER: &str = include_str!("../../../../examples/turn/turnserver.conf");

impl Deployed {
    fn wait_until_well(&self) -> Result<()> {
        until(LIMIT, "the pair to be well, and lb1 active", || {
            let is_active = self.nodes[0].get("/v1/vips")?["vips"][0]["role"] == "active";
            Ok((is_active && self.nodes[0].command(&["status", "--check"])?.status.success()).then_some(()))
        })
    }

    fn switch_over(&self) -> Result<()> {
        self.wait_until_well()?;
        self.nodes[0].json(&["switchover", "--yes"])?;
        ensure!(self.nodes[1].get("/v1/vips")?["vips"][0]["role"] == "active", "lb2 lacks the address");
        Ok(())
    }
}

fn connect(port: u16) -> Result<TcpStream> {
    let stream =
        inside::call(CLIENT, || Ok(TcpStream::connect_timeout(&SocketAddr::new(VIP, port), LIMIT)?))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// The control connection of an anonymous user.
struct FtpSession(BufReader<TcpStream>);

impl FtpSession {
    fn open() -> Result<Self> {
        let mut session = Self(BufReader::new(connect(21)?));
        session.expect("220")?;
        session.send("USER anonymous", "230")?;
        session.send("TYPE I", "200")?;
        Ok(session)
    }

    fn expect(&mut self, code: &str) -> Result<String> {
        let mut reply = String::new();
        self.0.read_line(&mut reply)?;
        ensure!(reply.starts_with(code), "expected {code}: {reply}");
        Ok(reply)
    }

    fn send(&mut self, command: &str, code: &str) -> Result<String> {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        self.expect(code)
    }

    /// Begins a passive transfer.
    fn transfer(&mut self, command: &str) -> Result<TcpStream> {
        let reply = self.send("EPSV", "229")?;
        let data = connect(reply.split('|').nth(3).context("no port")?.parse()?)?;
        self.send(command, "150")?;
        Ok(data)
    }

    fn download(&mut self, file: &str) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        self.transfer(&format!("RETR {file}"))?.read_to_end(&mut content)?;
        self.expect("226")?;
        Ok(content)
    }
}

fn start_vsftpd(node: &str) -> Result<Process> {
    let folder = Path::new(enter::FILES).join(node);
    let (root, file) = (folder.join("root"), folder.join("vsftpd.conf"));
    fs::create_dir_all(root.join("in"))?;
    fs::write(root.join("name"), node)?;
    command::run("chown", &[Path::new("ftp"), &root.join("in")])?;
    let anonymous = "anonymous_enable=YES\nno_anon_password=YES\nwrite_enable=YES\nanon_upload_enable=YES\n\
                     anon_world_readable_only=NO\nseccomp_sandbox=NO";
    let root = root.display();
    fs::write(&file, format!("{VSFTPD}{anonymous}\nanon_root={root}\nsecure_chroot_dir={root}\n"))?;
    let mut vsftpd = in_node(node, "vsftpd");
    vsftpd.arg(file);
    Process::start(&format!("vsftpd-{node}"), vsftpd)
}

#[test]
#[ignore = "make examples-check"]
fn ftp_sessions_and_their_passive_transfers_outlive_a_switchover() -> Result<()> {
    enter::once(|| {
        ensure!(enter::is_root(), "vsftpd has users of its own");
        let pair = Pair::build()?;
        let _servers = MACHINES.into_iter().map(start_vsftpd).collect::<Result<Vec<_>>>()?;
        let all = Deployed::start(pair, FTP)?;
        all.agree("ftp", ["up", "up"])?;
        all.wait_until_well()?;
        // curl follows the address in the response to PASV.
        let curl = |client: u8| {
            let from = format!("10.128.0.{client}");
            let options =
                ["-sS", "-m", "20", "--disable-epsv", "--no-ftp-skip-pasv-ip", "--interface", &from];
            told(CLIENT, "curl", &[&options[..], &["ftp://192.0.2.100/name"]].concat())
        };
        let before = (1..=12).map(curl).collect::<Result<Vec<_>>>()?;
        ensure!(before.iter().all(|name| MACHINES.contains(&name.as_str())), "{before:?}");
        ensure!(before.iter().any(|name| *name != before[0]), "one server has all clients");

        let mut session = FtpSession::open()?;
        let half: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
        let mut upload = session.transfer("STOR in/file")?;
        upload.write_all(&half)?;
        all.switch_over()?;
        upload.write_all(&half)?;
        drop(upload);
        session.expect("226")?;
        // The session is still on the first node, and this transfer goes through the second.
        ensure!(session.download("in/file")? == half.repeat(2), "the file has changed");
        let after = (1..=12).map(curl).collect::<Result<Vec<_>>>()?;
        ensure!(after == before, "{before:?} became {after:?}");
        Ok(())
    })
}

/// The parts of STUN (RFC 8489) and TURN (RFC 8656) that a call needs.
const COOKIE: u32 = 0x2112_a442;
const ALLOCATE: u16 = 0x0003;
const CREATE_PERMISSION: u16 = 0x0008;
const SEND_INDICATION: u16 = 0x0016;
const SUCCESS: u16 = 0x0100;
const PEER_ADDRESS: u16 = 0x0012;
const DATA: u16 = 0x0013;
const RELAYED_ADDRESS: u16 = 0x0016;
const REQUESTED_TRANSPORT: u16 = 0x0019;

/// The values of the attributes must have a multiple of four bytes.
fn stun_message(kind: u16, attributes: &[(u16, &[u8])]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    for (kind, value) in attributes {
        body.extend([kind.to_be_bytes(), u16::try_from(value.len())?.to_be_bytes()].concat());
        body.extend(*value);
    }
    let head = [kind.to_be_bytes(), u16::try_from(body.len())?.to_be_bytes()].concat();
    let transaction = kind.to_be_bytes().repeat(6);
    Ok([head, COOKIE.to_be_bytes().to_vec(), transaction, body].concat())
}

fn stun_attribute(message: &[u8], wanted: u16) -> Option<&[u8]> {
    let mut rest = message.get(20..)?;
    loop {
        let (&[k0, k1, l0, l1], body) = rest.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([l0, l1]));
        if u16::from_be_bytes([k0, k1]) == wanted {
            return body.get(..length);
        }
        rest = body.get(length.next_multiple_of(4)..)?;
    }
}

/// Masks an address for an attribute, or unmasks it.
fn xor(address: SocketAddrV4) -> SocketAddrV4 {
    SocketAddrV4::new((address.ip().to_bits() ^ COOKIE).into(), address.port() ^ 0x2112)
}

fn udp_socket(node: &str, address: &str) -> Result<UdpSocket> {
    let socket = inside::call(node, || Ok(UdpSocket::bind((address, 0))?))?;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    Ok(socket)
}

fn receive(socket: &UdpSocket) -> Option<Vec<u8>> {
    let mut buffer = [0; 1500];
    socket.recv(&mut buffer).ok().map(|length| buffer[..length].to_vec())
}

/// A client with an allocation, and its peer on another machine.
struct Call {
    client: UdpSocket,
    peer: UdpSocket,
    /// The peer's address, as an attribute.
    peer_address: Vec<u8>,
}

impl Call {
    fn begin() -> Result<Self> {
        let (client, peer) = (udp_socket(CLIENT, "192.0.2.10")?, udp_socket("watch", "192.0.2.9")?);
        client.connect((VIP, 3478))?;
        let request = |kind: u16, attribute: (u16, &[u8])| {
            until(LIMIT, "a response of coturn", || {
                client.send(&stun_message(kind, &[attribute])?)?;
                Ok(receive(&client).filter(|response| response.starts_with(&(kind | SUCCESS).to_be_bytes())))
            })
        };
        let allocation = request(ALLOCATE, (REQUESTED_TRANSPORT, &[17, 0, 0, 0]))?;
        let relay: [u8; 8] = stun_attribute(&allocation, RELAYED_ADDRESS).context("no relay")?.try_into()?;
        let [_, _, high, low, ip @ ..] = relay;
        let relay = xor(SocketAddrV4::new(ip.into(), u16::from_be_bytes([high, low])));
        ensure!(*relay.ip() == VIP && (50000..60000).contains(&relay.port()), "the relay is {relay}");
        peer.connect(relay)?;
        let masked = xor(peer.local_addr()?.to_string().parse()?);
        let peer_address = [&[0, 1][..], &masked.port().to_be_bytes(), &masked.ip().octets()].concat();
        request(CREATE_PERMISSION, (PEER_ADDRESS, &peer_address))?;
        Ok(Self { client, peer, peer_address })
    }

    /// Relays four bytes in both directions.
    fn talk(&self, word: [u8; 4]) -> Result<()> {
        until(LIMIT, "the client to hear its peer", || {
            self.peer.send(&word)?;
            Ok(receive(&self.client)
                .filter(|message| stun_attribute(message, DATA) == Some(&word[..]))
                .map(drop))
        })?;
        let indication = stun_message(SEND_INDICATION, &[(PEER_ADDRESS, &self.peer_address), (DATA, &word)])?;
        until(LIMIT, "the peer to hear the client", || {
            self.client.send(&indication)?;
            Ok(receive(&self.peer).filter(|datagram| *datagram == word).map(drop))
        })
    }
}

fn start_coturn(pair: &Pair, node: &str) -> Result<Process> {
    pair.lab.ip(node, "route replace default via 10.1.0.100")?;
    let file = Path::new(enter::FILES).join(format!("{node}.conf"));
    let own = TURNSERVER.replace("10.1.0.11", &back_address(node).to_string());
    let plain = "no-auth\nno-tls\nno-dtls\nno-cli\nrelay-threads=1\nlog-file=stdout";
    fs::write(&file, format!("{own}{plain}\npidfile={0}.pid\nuserdb={0}.db\n", file.display()))?;
    let mut coturn = in_node(node, "turnserver");
    coturn.arg("-c").arg(file);
    Process::start(&format!("coturn-{node}"), coturn)
}

#[test]
#[ignore = "make examples-check"]
fn turn_calls_outlive_a_switchover_and_the_death_of_a_node() -> Result<()> {
    const CALLS: usize = 20;
    enter::once(|| {
        let pair = Pair::build()?;
        let _servers =
            MACHINES.into_iter().map(|node| start_coturn(&pair, node)).collect::<Result<Vec<_>>>()?;
        let mut all = Deployed::start(pair, TURN)?;
        all.agree("turn", ["up", "up"])?;
        all.wait_until_well()?;
        let mut calls = (0..CALLS).map(|_| Call::begin()).collect::<Result<Vec<_>>>()?;
        calls.iter().try_for_each(|call| call.talk(*b"one "))?;
        all.switch_over()?;
        calls.push(Call::begin()?);
        calls.iter().try_for_each(|call| call.talk(*b"two "))?;
        [FRONT, BACK].into_iter().try_for_each(|interface| all.pair.lab.cut_port("lb2", interface))?;
        all.nodes[1].kill()?;
        calls.iter().try_for_each(|call| call.talk(*b"last"))
    })
}
