//! More connections to one server than one source address has ports.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::solo::{Solo, service};
use socket2::{Domain, Socket, Type};

const FRONT: ([u8; 4], u16) = ([127, 0, 0, 1], 8000);
/// The ports that the kernel gives away: 20 for each address and target, instead of 28,232.
const PORTS: &str = "40000 40019";
/// More than two addresses have. The node itself may need a few, to see whether the server listens.
const CLIENTS: u8 = 52;
/// Longer than anything here takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that greets each client, and keeps it.
fn greeting() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:9001")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        let mut kept = Vec::new();
        while let Ok((mut stream, _)) = listener.accept() {
            // A client that only probes the port has already gone.
            if stream.write_all(b"x").is_ok() {
                kept.push(stream);
            }
        }
    });
    Ok(address)
}

/// Connects from the client's own address and from a port outside the scarce range, because the kernel gives a bound port to
/// no other connection.
fn connect(number: u8) -> Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::new(127, 0, 9, number), 50_000)).into())?;
    socket.connect(&SocketAddr::from(FRONT).into())?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    let mut greeting = [0; 1];
    stream.read_exact(&mut greeting).with_context(|| format!("client {number} was refused"))?;
    Ok(stream)
}

#[test]
fn three_source_addresses_have_three_times_the_ports() -> Result<()> {
    enter::lab(|| {
        std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", PORTS)?;
        let server = greeting()?;
        let keys = format!("listen = [\"{}\"]", SocketAddr::from(FRONT));
        let cluster = service(&keys, &[server.to_string()]);
        let solo = Solo::start_from(&cluster, &["127.0.0.1", "127.0.0.2", "127.0.0.3"])?;
        let clients: Vec<_> = (1..=CLIENTS).map(connect).collect::<Result<_>>()?;
        let shown = solo.json(&["server", "list"])?;
        ensure!(shown["servers"][0]["connections"] == CLIENTS, "{shown}");
        drop(clients);
        Ok(())
    })
}
