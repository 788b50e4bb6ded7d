//! The time after a takeover: bulk data, a long silence, and then the server sends first.
//!
//! A conntrack entry that was inserted wrongly passes packets at first. It fails later, when it expires early or when a probe ends it.
//! A client that sends first can hide that, because its packet creates a new entry.

use std::io::{Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::figure;
use cygnet_lab::forwarding::{Forwarding, PORT, SERVERS, VIP6};
use cygnet_lab::integrity::standing::Standing;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, VIP};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::site::{BEHIND_FIREWALL, BEHIND_NAT};
use cygnet_lab::wait::until;
use cygnet_lab::{enter, inside};
use socket2::SockRef;

/// More than an unscaled TCP window.
const BULK: usize = 128 << 10;
const SMALL: usize = 100;
/// The connections of each client, address family and activity.
const COPIES: usize = 2;

#[derive(Clone, Copy)]
struct Timing {
    silence: Duration,
    /// `None` keeps the kernel's defaults.
    conntrack_timeout: Option<Duration>,
}

const SHORT: Timing =
    Timing { silence: Duration::from_secs(8), conntrack_timeout: Some(Duration::from_secs(5)) };
const LONG: Timing = Timing { silence: Duration::from_mins(20), conntrack_timeout: None };

/// The traffic of a connection between the takeover and the silence.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Idle,
    Download,
    Upload,
}

/// Both ends of a connection.
struct Connection {
    name: String,
    activity: Activity,
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn upload(&self, size: usize) -> Result<()> {
        transfer(&self.client, &self.server, size).context("from the client")
    }

    fn download(&self, size: usize) -> Result<()> {
        transfer(&self.server, &self.client, size).context("from the server")
    }
}

/// Sends `size` bytes, and compares them at the receiver.
fn transfer(mut sender: &TcpStream, mut receiver: &TcpStream, size: usize) -> Result<()> {
    // The receiver delays its ACKs, as it does in a session of requests and responses.
    SockRef::from(receiver).set_tcp_quickack(false)?;
    sender.set_write_timeout(Some(LIMIT))?;
    receiver.set_read_timeout(Some(LIMIT))?;
    let sent: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
    let mut received = vec![0; size];
    thread::scope(|scope| {
        // The receiver reports a failed write as missing bytes.
        scope.spawn(|| sender.write_all(&sent));
        receiver.read_exact(&mut received).with_context(|| format!("{size} bytes did not arrive"))
    })?;
    ensure!(received == sent, "the bytes differ");
    Ok(())
}

/// Runs `step` on all connections at once, and lists those on which it failed.
fn on_all(connections: &[Connection], step: impl Fn(&Connection) -> Result<()> + Sync) -> Result<()> {
    let failures: Vec<String> = thread::scope(|scope| {
        let run = |connection: &Connection| step(connection).with_context(|| connection.name.clone());
        let threads: Vec<_> =
            connections.iter().map(|connection| scope.spawn(move || run(connection))).collect();
        let errors = threads.into_iter().filter_map(|thread| thread.join().expect("no panic").err());
        errors.map(|error| format!("{error:#}")).collect()
    });
    ensure!(
        failures.is_empty(),
        "{} of {} lost:\n{}",
        failures.len(),
        connections.len(),
        failures.join("\n")
    );
    Ok(())
}

/// Listens on all servers, and returns the connections that send a byte. Health checks send none.
fn listen() -> Result<Receiver<TcpStream>> {
    let (sender, accepted) = sync_channel(1);
    for (server, _) in SERVERS {
        let listener = inside::call(server, || Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT))?))?;
        let sender = sender.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || stream.read_exact(&mut [0]).is_ok() && sender.send(stream).is_ok());
            }
        });
    }
    Ok(accepted)
}

fn connect(accepted: &Receiver<TcpStream>) -> Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for node in [CLIENT, BEHIND_NAT.client, BEHIND_FIREWALL.client] {
        for service in [VIP, VIP6.parse()?].map(|address| SocketAddr::new(address, PORT)) {
            for activity in [Activity::Idle, Activity::Download, Activity::Upload].repeat(COPIES) {
                let name = format!("{node} to {service}, {activity:?}");
                // A node refuses clients until it has checked the servers.
                let attempt = || Ok(TcpStream::connect_timeout(&service, LIMIT).ok());
                let mut client = inside::call(node, || until(LIMIT, &name, attempt))?;
                client.write_all(&[0])?;
                let server = accepted.recv_timeout(LIMIT).with_context(|| name.clone())?;
                connections.push(Connection { name, activity, client, server });
            }
        }
    }
    Ok(connections)
}

/// Builds the pair with its three kinds of clients, over links on which segments queue up.
fn build(timing: Timing) -> Result<Forwarding> {
    let mut pair = Forwarding::build(300, &[])?;
    // The test has servers of its own at the same port.
    pair.standing = Standing::default();
    let lab = &mut pair.all.pair.lab;
    BEHIND_NAT.build(lab)?;
    BEHIND_FIREWALL.build(lab)?;
    for node in BALANCERS {
        BEHIND_FIREWALL.add_routes(lab, node)?;
        timing.conntrack_timeout.map_or(Ok(()), |timeout| lab.shorten_conntrack_timeouts(node, timeout))?;
    }
    let servers = SERVERS.map(|(server, _)| server);
    for node in [CLIENT, BEHIND_NAT.client, BEHIND_FIREWALL.client].into_iter().chain(servers) {
        lab.disable_gso(node, FRONT)?;
        lab.limit_rate(node, FRONT)?;
    }
    Ok(pair)
}

fn connections_outlive_a_silence(timing: Timing, takeover: fn(&mut Forwarding) -> Result<()>) -> Result<()> {
    let mut pair = build(timing)?;
    let accepted = listen()?;
    pair.apply()?;
    pair.move_to("lb1")?;
    let connections = connect(&accepted)?;
    on_all(&connections, |connection| connection.upload(BULK).and_then(|()| connection.download(BULK)))
        .context("before the takeover")?;
    pair.synced("lb1", connections.len() as u64)?;

    takeover(&mut pair)?;
    on_all(&connections, |connection| match connection.activity {
        Activity::Idle => Ok(()),
        Activity::Download => connection.upload(SMALL).and_then(|()| connection.download(BULK)),
        Activity::Upload => connection.download(SMALL).and_then(|()| connection.upload(BULK)),
    })
    .context("after the takeover")?;

    thread::sleep(timing.silence);
    on_all(&connections, |connection| connection.download(SMALL).and_then(|()| connection.upload(SMALL)))
        .context("after the silence")?;
    let silence = format!("{} s of silence after a takeover", timing.silence.as_secs());
    figure(&silence, &format!("none of {} lost", connections.len()));
    Ok(())
}

fn crash(pair: &mut Forwarding) -> Result<()> {
    pair.crash("lb1").map(drop)
}

fn planned_move(pair: &mut Forwarding) -> Result<()> {
    pair.move_to("lb2")
}

#[test]
fn connections_outlive_shortened_timeouts_after_a_crash() -> Result<()> {
    enter::lab(|| connections_outlive_a_silence(SHORT, crash))
}

#[test]
fn connections_outlive_shortened_timeouts_after_a_planned_move() -> Result<()> {
    enter::lab(|| connections_outlive_a_silence(SHORT, planned_move))
}

#[test]
#[ignore = "make crashes"]
fn connections_outlive_twenty_minutes_of_silence_after_a_crash() -> Result<()> {
    enter::lab(|| connections_outlive_a_silence(LONG, crash))
}

#[test]
#[ignore = "make crashes"]
fn connections_outlive_twenty_minutes_of_silence_after_a_planned_move() -> Result<()> {
    enter::lab(|| connections_outlive_a_silence(LONG, planned_move))
}
