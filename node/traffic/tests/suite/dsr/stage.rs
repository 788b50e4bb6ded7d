//! The network on which direct server return is tested: a bridge in a namespace of the test's own, and a client and two servers
//! around it, which are the same test program in other roles.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

pub(crate) const SERVICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 80);
pub(crate) const PIT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
pub(crate) const PORT: u16 = 80;
/// The length of a server's response to each client, bytes.
pub(crate) const ANSWER: usize = 1 << 20;
/// The last bytes of the client's addresses.
pub(crate) const CLIENTS: std::ops::RangeInclusive<u8> = 1..=8;
/// How long anything may take.
const DEADLINE: Duration = Duration::from_secs(20);
/// The variable that tells a process its role.
const ROLE: &str = "CYGNET_TEST_DSR_ROLE";

/// A test of this module, by the test runner's name for it.
fn test_name(test: &str) -> String {
    let module = module_path!().split_once("::").map_or("", |(_, module)| module);
    format!("{module}::{test}")
}

pub(crate) fn run(program: &str, arguments: &str) {
    let output = Command::new(program).args(arguments.split_whitespace()).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments}: {stderr}");
}

pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "never came: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// This test program in another role and another namespace.
pub(crate) struct Peer(Child);

impl Peer {
    /// `mac` is the last byte of its hardware address. Servers cache that of a client for longer than the
    /// client exists here.
    pub(crate) fn start(role: &str, mac: u8) -> Self {
        let program = std::env::current_exe().expect("known");
        let child = Command::new("unshare")
            .arg("-n")
            .arg(program)
            .args(["--exact", &test_name("a_role_in_another_namespace"), "--ignored", "--nocapture"])
            .env(ROLE, role)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it runs");
        let peer = Self(child);
        // Interfaces of an earlier process in the same role may still exist for a moment.
        let name = format!("to-{}", peer.0.id());
        let own = std::fs::read_link("/proc/self/ns/net").expect("known");
        let its = format!("/proc/{}/ns/net", peer.0.id());
        until("its own namespace", || std::fs::read_link(&its).is_ok_and(|its| its != own));
        let end = format!("eth0 address 02:00:00:00:00:{mac:02} netns {}", peer.0.id());
        run("ip", &format!("link add {name} type veth peer name {end}"));
        run("ip", &format!("link set {name} master br0 up"));
        peer
    }

    /// Waits for the process to end, and returns its output.
    pub(crate) fn output(mut self) -> String {
        let mut output = String::new();
        let stdout = self.0.stdout.as_mut().expect("piped");
        stdout.read_to_string(&mut output).expect("text");
        assert!(self.0.wait().expect("its end").success(), "{output}");
        output
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Run by [`Peer::start`] only.
#[test]
#[ignore = "a role of the other test"]
fn a_role_in_another_namespace() {
    let Ok(role) = std::env::var(ROLE) else { return };
    until("the cable", has_link);
    run("ip", "link set lo up");
    match role.as_str() {
        "s1" => serve(11, &role),
        "s2" => serve(12, &role),
        "client" => ask(),
        _ => panic!("no such role: {role}"),
    }
}

/// /sys shows the namespace in which it was mounted; `ip` asks the kernel.
fn has_link() -> bool {
    Command::new("ip").args(["link", "show", "eth0"]).output().is_ok_and(|output| output.status.success())
}

fn serve(address: u8, name: &str) {
    // The service's address must not appear in ARP: neither in replies nor in the server's own requests.
    std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1").expect("may");
    std::fs::write("/proc/sys/net/ipv4/conf/all/arp_announce", "2").expect("may");
    run("ip", &format!("address add {SERVICE}/32 dev lo"));
    run("ip", &format!("address add 192.0.2.{address}/24 dev eth0"));
    run("ip", "link set eth0 up");
    let listener = TcpListener::bind((SERVICE, PORT)).expect("listening");
    let datagrams = UdpSocket::bind((SERVICE, PORT)).expect("bound");
    let word = name.to_owned();
    std::thread::spawn(move || {
        let mut buffer = [0; 100];
        while let Ok((_, client)) = datagrams.recv_from(&mut buffer) {
            let _ = datagrams.send_to(word.as_bytes(), client);
        }
    });
    for stream in listener.incoming() {
        let mut stream = stream.expect("a client");
        let mut answer = vec![b'.'; ANSWER];
        answer[..2].copy_from_slice(name.as_bytes());
        let _ = stream.write_all(&answer);
    }
}

/// Prints for each of the client's addresses which server has responded, over TCP and UDP, and the tarpit's response.
fn ask() {
    for n in CLIENTS {
        run("ip", &format!("address add 192.0.2.{n}/24 dev eth0"));
    }
    run("ip", "link set eth0 up");
    for n in CLIENTS {
        let start = Instant::now();
        // The first attempts may come before the servers are found.
        while let Err(error) = fetch(n) {
            assert!(start.elapsed() < DEADLINE, "client {n}: {error}");
        }
    }
    let pit = connect(1, SocketAddr::from((PIT, 25)));
    println!("tarpit {}", if pit.is_ok() { "yes" } else { "no" });
}

fn connect(n: u8, to: SocketAddr) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from(([192, 0, 2, n], 0)).into())?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.connect_timeout(&to.into(), Duration::from_secs(2))?;
    Ok(socket)
}

fn fetch(n: u8) -> std::io::Result<()> {
    let mut answer = Vec::new();
    let mut socket = connect(n, SocketAddr::from((SERVICE, PORT)))?;
    socket.read_to_end(&mut answer)?;
    if answer.len() != ANSWER {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    println!("{n} {}", String::from_utf8_lossy(&answer[..2]));
    Ok(())
}

/// Runs the rest of the test in a namespace of its own; false in the process that only waited for that.
pub(crate) fn in_namespace(test: &str) -> bool {
    const INSIDE: &str = "CYGNET_TEST_NAMESPACE";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let program = std::env::current_exe().expect("known");
    let may = |flags: &str| Command::new("unshare").args([flags, "true"]).status().is_ok_and(|s| s.success());
    let flags = ["-nm", "-Urnm"].into_iter().find(|flags| may(flags));
    let flags = flags.expect("the test needs root or user namespaces");
    let output = Command::new("unshare")
        .args([flags, "--kill-child"])
        .arg(program)
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    false
}

/// The servers that have responded, by the client's last byte.
pub(crate) fn answers(output: &str) -> BTreeSet<(u8, String)> {
    let answer = |line: &str| {
        let (client, server) = line.split_once(' ')?;
        Some((client.parse().ok()?, server.to_owned()))
    };
    output.lines().filter_map(answer).collect()
}
