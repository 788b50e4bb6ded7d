//! The outgoing connection to each peer, over which this node sends.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cygnet_base::authority::Who;
use cygnet_base::events::Severity;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::{Frame, Hello, decode_header};
use super::limits::{
    HANDSHAKE_TIMEOUT, PING_EVERY, READ_IDLE_TIMEOUT, RECONNECT_FIRST, RECONNECT_MAX, REPORT_EVERY, TICK,
};
use super::link::{Link, connect};
use super::paths::{Backoff, HEAD_START, SILENT, source};
use super::shared::{Dialed, Input, Peer, Shared};
use super::transport::{FOLLOWS_RECOVERY, prepare, read_frame, record, reply};

/// A connection over a preferred address must work for this long before it replaces the current one.
const PROBATION: Duration = Duration::from_secs(2);

/// A connection, and the peer's address that it uses.
type PathLink = (Link, SocketAddr);

/// Keeps a connection to one peer, until this node is removed.
pub(super) async fn connect_forever(shared: Arc<Shared>, peer: Arc<Peer>) {
    let id = peer.member.id;
    let mut pause = RECONNECT_FIRST;
    let (mut last_refusal, mut backoff) = (String::new(), Backoff::new());
    let mut waiting_since = Instant::now();
    while !shared.view.load().removed {
        match connect_any(&shared, &peer).await {
            Ok(path) => {
                peer.set_dialed(Dialed::Connected(Instant::now()));
                pause = RECONNECT_FIRST;
                last_refusal.clear();
                peer.set_refusal(None);
                record(
                    &shared,
                    Severity::Info,
                    format!("this node is connected to {}", peer.member.name),
                    &describe_path(&peer, path.1),
                );
                peer.paths.take(Some(path.1));
                peer.outbox.open();
                let error = match run_connection(&shared, &peer, path, &mut backoff).await {
                    Ok(()) => "it closed the connection".to_owned(),
                    Err(error) => error.to_string(),
                };
                backoff.lost(Instant::now());
                peer.paths.take(None);
                if peer.outbox.close() {
                    shared.input_reliably(|| Input::SnapshotSent { peer: id, sent: false }).await;
                }
                shared.input(Input::Unreachable { peer: id });
                // If that lasts, the condition `node-lost` reports it.
                record(
                    &shared,
                    Severity::Info,
                    format!("this node has lost its link to {}", peer.member.name),
                    &error,
                );
            }
            Err(error) if is_refusal(&error) => {
                peer.set_dialed(Dialed::Failed);
                let (reason, name) = (error.to_string(), &peer.member.name);
                if reason != last_refusal {
                    let what = match error.kind() {
                        io::ErrorKind::PermissionDenied => format!("{name} refuses this node"),
                        _ => format!("{name} is refused: it has failed authentication"),
                    };
                    peer.set_refusal(Some(format!("{what}: {reason}")));
                    let severity = if reason == FOLLOWS_RECOVERY { Severity::Info } else { Severity::Alert };
                    record(&shared, severity, what, &reason);
                    last_refusal = reason;
                }
            }
            Err(error) => {
                last_refusal.clear();
                peer.set_refusal(None);
                // The last frames of a peer that has died may be read just after its connection has ended.
                let window = waiting_since.elapsed().saturating_sub(RECONNECT_FIRST);
                let is_heard = shared.silent_ms(&peer).is_some_and(|ms| Duration::from_millis(ms) < window);
                peer.set_dialed(if is_heard { Dialed::Blocked(error.to_string()) } else { Dialed::Failed });
                tracing::debug!(peer = peer.member.name, %error, "cannot connect");
            }
        }
        waiting_since = Instant::now();
        tokio::select! {
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(RECONNECT_MAX),
            // The peer has come up, perhaps with a log that we wait for.
            () = peer.paths.called.notified() => pause = RECONNECT_FIRST,
        }
    }
}

fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData)
}

/// Names the address in events, if the peer has several.
fn describe_path(peer: &Peer, via: SocketAddr) -> String {
    if peer.paths.all().len() > 1 { format!("over {via}") } else { String::new() }
}

/// Connects to whichever address responds first. Each attempt gets a head start over the next.
async fn connect_any(shared: &Arc<Shared>, peer: &Arc<Peer>) -> io::Result<PathLink> {
    if let Some(reason) = peer.release_conflict() {
        return Err(io::Error::other(reason));
    }
    let mut failed = io::Error::other("it has no address");
    let (mut tries, all) = (JoinSet::new(), peer.paths.all());
    let mut rest = all.into_iter();
    loop {
        let next = rest.next();
        if let Some(target) = next {
            let (shared, peer) = (Arc::clone(shared), Arc::clone(peer));
            tries.spawn(async move { dial(&shared, &peer, target).await.map(|link| (link, target)) });
        }
        let head_start = if next.is_some() && rest.len() > 0 { HEAD_START } else { Duration::MAX };
        match timeout(head_start, tries.join_next()).await {
            Ok(Some(Ok(Ok(path)))) => return Ok(path),
            // A refusal is more informative than the timeout of another address.
            Ok(Some(Ok(Err(error)))) if !is_refusal(&failed) => failed = error,
            Ok(None) => return Err(failed),
            _ => {}
        }
    }
}

/// Connects, sends a hello, and returns the response.
pub(super) async fn greet(
    shared: &Shared,
    peer: &Peer,
    target: SocketAddr,
    hello: impl FnOnce() -> Hello,
) -> io::Result<(Link, Option<Frame>)> {
    let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    let own = shared.listens_on();
    if let Some(own) = source(&own, target) {
        socket.bind(SocketAddr::new(own, 0))?;
    }
    let stream = timeout(HANDSHAKE_TIMEOUT, socket.connect(target)).await??;
    prepare(&stream)?;
    // The peer's addresses are unknown before its first hello, so several of our own also indicate several paths.
    if own.len().max(peer.paths.all().len()) > 1 {
        SockRef::from(&stream).set_tcp_user_timeout(Some(SILENT))?;
    }
    let mut link = timeout(HANDSHAKE_TIMEOUT, connect(shared.settings.security.as_deref(), stream)).await??;
    verify_identity(peer, link.who.take())?;
    let hello = hello();
    link.epoch = hello.epoch.unwrap_or_default().number;
    reply(&mut link, &Frame::Hello(Box::new(hello))).await?;
    let response =
        timeout(HANDSHAKE_TIMEOUT, read_frame(&mut link.bytes, decode_header, READ_IDLE_TIMEOUT)).await??;
    Ok((link, response))
}

async fn dial(shared: &Shared, peer: &Peer, target: SocketAddr) -> io::Result<Link> {
    let (link, response) = greet(shared, peer, target, || hello(shared, peer.member.id)).await?;
    let denied = |reason: &str| Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    match response {
        Some(Frame::Welcome) => Ok(link),
        Some(Frame::Refused(reason)) => denied(&reason),
        Some(Frame::Behind(epoch)) => {
            shared.input(Input::Adopt { from: peer.member.id, epoch });
            denied(FOLLOWS_RECOVERY)
        }
        Some(Frame::Removed) => {
            shared.input(Input::Removed);
            denied("this node was removed from the cluster")
        }
        _ => Err(io::Error::other("no response to the hello")),
    }
}

pub(super) fn hello(shared: &Shared, to: u64) -> Hello {
    let addresses: Vec<String> = shared.listens_on().iter().map(ToString::to_string).collect();
    Hello {
        protocol: crate::compat::PROTOCOL,
        cluster: shared.settings.cluster.clone(),
        node: shared.settings.id,
        to,
        release: shared.own_release(),
        last: shared.last.load(Ordering::Relaxed),
        epoch: Some(shared.epoch()),
        name: shared.own().map(|own| own.name).unwrap_or_default(),
        addresses,
        is_removal_notice: false,
        is_move_notice: false,
    }
}

/// Verifies that the certificate belongs to the peer that we meant to connect to.
fn verify_identity(peer: &Peer, proved: Option<Result<Who, String>>) -> io::Result<()> {
    let wrong = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    match proved {
        Some(Err(reason)) => wrong(reason),
        Some(Ok(who)) if who.id != peer.member.id => wrong(format!(
            "the node there is {} (node {}), not node {}; check the addresses of the members",
            who.name, who.id, peer.member.id
        )),
        _ => Ok(()),
    }
}

/// Sends to a peer until the connection is lost. A better connection may replace it meanwhile, without loss of
/// frames.
async fn run_connection(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    path: PathLink,
    backoff: &mut Backoff,
) -> io::Result<()> {
    let (mut link, mut via) = path;
    loop {
        let another = Box::pin(await_better_connection(shared, peer, via, backoff.pause()));
        let Some(next) = send_queued(shared, peer, link, another).await? else { return Ok(()) };
        if next.1 != via {
            backoff.back(Instant::now());
            let what = format!("the link to {} uses {} again", peer.member.name, next.1);
            record(shared, Severity::Info, what, "that path has been stable for a while");
        }
        peer.paths.take(Some(next.1));
        (link, via) = next;
    }
}

/// Waits for a connection that is better than the one over `via`: one to a preferred address, or one with a new
/// hello.
async fn await_better_connection(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    via: SocketAddr,
    pause: Duration,
) -> PathLink {
    loop {
        tokio::select! {
            () = peer.paths.greet_anew.notified() => {
                if let Ok(link) = dial(shared, peer, via).await {
                    return (link, via);
                }
            }
            () = tokio::time::sleep(pause) => {}
        }
        let better = peer.paths.all().into_iter().take_while(|address| *address != via);
        for target in better {
            if let Ok(mut link) = dial(shared, peer, target).await
                && survives_probation(shared, &mut link).await
            {
                return (link, target);
            }
        }
    }
}

/// Whether a new connection survives its probation.
async fn survives_probation(shared: &Shared, link: &mut Link) -> bool {
    let (began, mut byte) = (Instant::now(), [0u8; 1]);
    while began.elapsed() < PROBATION {
        let said = reply(link, &ping(shared)).await.is_ok();
        // The peer never writes on this connection, so a read returns only when it ends.
        if !said || timeout(PING_EVERY, link.bytes.read(&mut byte)).await.is_ok() {
            return false;
        }
    }
    true
}

fn ping(shared: &Shared) -> Frame {
    Frame::Ping { mute: shared.inactive_reason().is_some() }
}

/// Sends queued frames until the connection ends, or a better one is ready.
async fn send_queued(
    shared: &Shared,
    peer: &Peer,
    link: Link,
    mut another: Pin<Box<impl Future<Output = PathLink>>>,
) -> io::Result<Option<PathLink>> {
    let epoch = link.epoch;
    let (mut reader, writer) = tokio::io::split(link.bytes);
    // A frame and the report that follows it share a packet, and so wake the peer once.
    let mut writer = BufWriter::new(writer);
    let mut reported: Option<Instant> = None;
    let mut ping_due = tokio::time::Instant::now() + PING_EVERY;
    let mut said_mute = false;
    let mut byte = [0u8; 1];
    loop {
        let frame = tokio::select! {
            frame = peer.outbox.next() => frame,
            // The peer never writes on this connection, so a read returns only when it ends.
            read = reader.read(&mut byte) => return read.map(|_| None),
            next = &mut another => {
                // Lets the peer read all frames before any arrive over the next connection.
                let _ = timeout(HANDSHAKE_TIMEOUT, writer.shutdown()).await;
                let _ = timeout(HANDSHAKE_TIMEOUT, reader.read(&mut byte)).await;
                return Ok(Some(next));
            }
            () = tokio::time::sleep_until(ping_due) => ping(shared),
            () = peer.has_news.notified() => ping(shared),
        };
        // Only a ping shows whether this node takes part in consensus, so no other frame postpones that news.
        if let Frame::Ping { mute } = frame {
            ping_due = ping_due.max(tokio::time::Instant::now() + PING_EVERY);
            said_mute = mute;
        } else if said_mute == shared.inactive_reason().is_some() {
            // Heartbeats at rest have the interval of pings, and get a head start so that they replace them.
            let head_start = if matches!(frame, Frame::Raft(_)) { TICK } else { Duration::ZERO };
            ping_due = ping_due.max(tokio::time::Instant::now() + PING_EVERY + head_start);
        }
        if shared.epoch_number() != epoch {
            return Err(io::Error::other("this node lives in another epoch now"));
        }
        if let Some(reason) = peer.release_conflict() {
            return Err(io::Error::other(reason));
        }
        let written = write(shared, &mut writer, &frame).await;
        if matches!(frame, Frame::Snapshot(_)) {
            let sent = matches!(written, Ok(true));
            shared.input_reliably(|| Input::SnapshotSent { peer: peer.member.id, sent }).await;
        }
        written?;
        let report = report_due(shared, &mut reported);
        if let Some(report) = &report {
            writer.write_all(&report.encode()).await?;
        }
        writer.flush().await?;
        if report.is_some() {
            peer.report_sent.send_replace(reported);
        }
    }
}

/// Waits until the newest report is written to all reachable peers, so that they know why the links close.
pub(super) async fn flush_report(shared: &Shared) {
    let made = shared.own_report.lock().as_ref().map(|(_, made)| *made);
    let peers = shared.peers();
    // A report follows any frame.
    let notified: Vec<_> = peers
        .values()
        .filter(|peer| made.is_some() && shared.is_reachable(peer) && peer.outbox.push(ping(shared)))
        .collect();
    let written = async {
        for peer in notified {
            // The sender is a field of the peer.
            let _ = peer.report_sent.subscribe().wait_for(|sent| *sent > made).await;
        }
    };
    // A link that is blocked for so long is about to fail.
    let _ = timeout(PING_EVERY, written).await;
}

/// Writes a frame. False if it exceeds the peer's limit: sending it would end the connection.
async fn write(shared: &Shared, writer: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<bool> {
    let bytes = frame.encode();
    let header = bytes.first_chunk().copied().unwrap_or_default();
    if let Err(error) = decode_header(header) {
        record(shared, Severity::Alert, "a message was too long to be sent".to_owned(), &error.to_string());
        return Ok(false);
    }
    writer.write_all(&bytes).await.map(|()| true)
}

/// Our report, if it is new or was not sent for a while.
fn report_due(shared: &Shared, sent: &mut Option<Instant>) -> Option<Frame> {
    let report = shared.own_report.lock();
    let (bytes, made) = report.as_ref()?;
    if sent.is_some_and(|sent| sent > *made && sent.elapsed() < REPORT_EVERY) {
        return None;
    }
    *sent = Some(Instant::now());
    let age_ms = u64::try_from(made.elapsed().as_millis()).unwrap_or(u64::MAX);
    Some(Frame::Report { age_ms, bytes: bytes.clone() })
}
