//! Connections between nodes. Each node opens one to each other and sends on it (`outgoing.rs`); what it receives comes over the
//! connections that the others opened.
//!
//! ```text
//!   we ── Hello ──> peer      release, cluster, node: wrong ones are refused with the reason
//!   we <─ Welcome ─ peer
//!   we ── frames ─> peer      a ping when there is nothing to say
//! ```
//! The links use mutual TLS, unless the node's file says `insecure`. The sender in a hello must match the
//! certificate.

use std::io;
use std::net::{self, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cygnet_base::authority::Who;
use cygnet_base::events::{NODE_REFUSED, Severity};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::{
    Frame, FrameError, HEADER, Hello, REPORT_MAX, decode, decode_first_header, decode_header,
};
use super::join::admit;
use super::keeper;
use super::limits::{
    CONNECTIONS_PER_PEER, HANDSHAKE_TIMEOUT, HEARTBEAT_TICKS, READ_BODY_TIMEOUT, READ_IDLE_TIMEOUT,
    RECONNECT_FIRST, TICK, UNACKNOWLEDGED_TIMEOUT, UNKNOWN_CONNECTIONS_MAX,
};
use super::link::{Bytes, Link, accept};
use super::paths::addresses_of;
use super::shared::{Input, Member, Peer, Report, Shared};
use super::store::Epoch;
use crate::state::members::MEMBERS_MAX;

/// The reason of the one refusal that ends by itself. Other nodes compare this text.
pub(super) const FOLLOWS_RECOVERY: &str = "the cluster was recovered without this node, which follows now";

const SUBJECT: &str = "cluster";

/// Connections that wait to be accepted.
const BACKLOG: i32 = 64;

/// Listens on the node's own address, also if the address is not there yet.
pub(super) fn listen(address: SocketAddr) -> io::Result<net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    cygnet_netlink::sockets::stream::set_freebind(&socket, address, true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Accepts the other nodes until it is dropped.
pub(super) async fn accept_all(shared: Arc<Shared>, listener: TcpListener) {
    let members = Arc::new(Semaphore::new(CONNECTIONS_PER_PEER * MEMBERS_MAX));
    let strangers = Arc::new(Semaphore::new(UNKNOWN_CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, from)) = listener.accept().await else {
            // Out of descriptors, most likely: not a reason to spin.
            tokio::time::sleep(RECONNECT_FIRST).await;
            continue;
        };
        // Members connect from the address that they listen on.
        let known = shared.peers().values().any(|peer| peer.paths.has(from.ip()));
        let room = if known { &members } else { &strangers };
        // At the limit the connection is closed at once; a member reconnects.
        let Ok(place) = Arc::clone(room).try_acquire_owned() else { continue };
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            if let Err(error) = serve(&shared, stream, from).await {
                tracing::debug!(%from, %error, "a connection from another node has ended");
            }
            drop(place);
        });
    }
}

async fn serve(shared: &Arc<Shared>, stream: TcpStream, from: SocketAddr) -> io::Result<()> {
    prepare(&stream)?;
    let mut link = timeout(HANDSHAKE_TIMEOUT, accept(shared.settings.security.as_deref(), stream)).await??;
    let greeting =
        timeout(HANDSHAKE_TIMEOUT, read_frame(&mut link.bytes, decode_first_header, READ_IDLE_TIMEOUT))
            .await??;
    let hello = match greeting {
        Some(Frame::Hello(hello)) => hello,
        Some(Frame::JoinRequest(ask)) => {
            let answer = admit(shared, from, &ask).await;
            return reply(&mut link, &Frame::JoinResponse(Box::new(answer))).await;
        }
        _ => return Err(io::Error::other("it did not begin with a hello")),
    };
    let epoch = shared.epoch();
    // Before the response, so that nodes connected both ways know each other's release.
    let peer = match accept_hello(shared, &hello, link.who.take(), epoch) {
        Ok(peer) => peer,
        Err(refusal) => {
            report_refusal(shared, &hello, from, &refusal);
            return reply(&mut link, &refusal).await;
        }
    };
    shared.refusals.lock().retain(|(source, _)| *source != from.ip());
    peer.paths.set_advertised(addresses_of(&hello));
    reply(&mut link, &Frame::Welcome).await?;
    peer.paths.called.notify_one();
    peer.last.fetch_max(hello.last, Ordering::Relaxed);
    peer.mute.store(false, Ordering::Relaxed);
    shared.mark_seen(&peer);
    shared.input_reliably(|| Input::Connected { peer: hello.node, last: hello.last }).await;
    let mut stream: Box<dyn Bytes> = Box::new(tokio::io::BufReader::new(link.bytes));
    loop {
        let frame = read_frame(&mut stream, decode_header, READ_IDLE_TIMEOUT).await?;
        if shared.epoch_number() != epoch.number {
            return Err(io::Error::other("this node lives in another epoch now"));
        }
        if shared.peer(peer.member.id).is_none_or(|now| !Arc::ptr_eq(&now, &peer)) {
            return Err(io::Error::other("it was removed"));
        }
        shared.mark_seen(&peer);
        if let Some(frame) = frame {
            receive(shared, &peer, frame, epoch.number);
        }
    }
}

pub(super) async fn reply(link: &mut Link, frame: &Frame) -> io::Result<()> {
    let write = async {
        link.bytes.write_all(&frame.encode()).await?;
        link.bytes.flush().await
    };
    timeout(HANDSHAKE_TIMEOUT, write).await?
}

/// Reports a refused node once per reason, because it keeps reconnecting.
fn report_refusal(shared: &Shared, hello: &Hello, from: SocketAddr, refusal: &Frame) {
    let (what, why) = match refusal {
        Frame::Refused(reason) => (
            format!("this node has refused node {:?} of {:?} from {}", hello.name, hello.cluster, from.ip()),
            reason.as_str(),
        ),
        Frame::Removed => {
            let expected = shared.removed_while_connected.lock();
            if expected.contains(&hello.node) {
                return;
            }
            let why = "it was notified of its removal; disable Cygnet there, and clear its state directory";
            (format!("{} was removed and came back", hello.name), why)
        }
        _ => return,
    };
    let mut reported = shared.refusals.lock();
    let known = (from.ip(), why.to_owned());
    if !reported.contains(&known) {
        shared.settings.events.record_kind(Severity::Warning, SUBJECT, NODE_REFUSED, what, why);
        reported.insert(0, known);
        reported.truncate(MEMBERS_MAX);
    }
}

/// Checks a hello. Returns its peer, or the frame that refuses it.
fn accept_hello(
    shared: &Arc<Shared>,
    hello: &Hello,
    proved: Option<Result<Who, String>>,
    epoch: Epoch,
) -> Result<Arc<Peer>, Frame> {
    let settings = &shared.settings;
    let refuse = |reason: String| Err(Frame::Refused(reason));
    if hello.cluster != settings.cluster {
        return refuse(format!("this is the cluster {:?}, not {:?}", settings.cluster, hello.cluster));
    }
    match proved {
        Some(Err(reason)) => return refuse(format!("node {} is not believed: {reason}", hello.node)),
        Some(Ok(who)) if who.id != hello.node || who.cluster != hello.cluster => {
            let named = format!("node {} of {:?}", who.id, who.cluster);
            return refuse(format!(
                "it claims to be node {}, but its certificate is that of {named}",
                hello.node
            ));
        }
        _ => {}
    }
    if hello.is_move_notice {
        // Only a copy of this node can have made a recovery in its name that it does not know.
        if hello.epoch.is_some_and(|theirs| theirs.node == settings.id && theirs.number > epoch.number) {
            shared.input(Input::Removed);
        }
        return refuse("a notice opens no link".to_owned());
    }
    if hello.node == settings.id {
        return refuse(format!("this is node {0} itself; two nodes have the id {0}", settings.id));
    }
    if hello.to != settings.id {
        return refuse(format!(
            "this is node {}, not {}; check the addresses of the members",
            settings.id, hello.to
        ));
    }
    if shared.published.load().members.was_removed(hello.node) {
        return Err(Frame::Removed);
    }
    if hello.is_removal_notice {
        shared.input(Input::Removed);
    }
    if hello.is_removal_notice || shared.view.load().removed {
        let name = shared.own().map(|own| own.name).unwrap_or_default();
        return refuse(format!(
            "{name} was removed from the cluster; `cygnet cluster remove {name}` if it is still listed, then clear its \
             state directory and join it again"
        ));
    }
    let peer = find_or_add_peer(shared, hello, proved.is_some())?;
    peer.release.store(hello.release, Ordering::Relaxed);
    // Before the epoch: it could not follow either.
    if let Some(reason) = peer.release_conflict() {
        return refuse(reason);
    }
    check_epoch(shared, hello, epoch)?;
    Ok(peer)
}

/// Finds the peer, or adds it: a member may have joined while this node was away.
fn find_or_add_peer(shared: &Arc<Shared>, hello: &Hello, proved: bool) -> Result<Arc<Peer>, Frame> {
    if let Some(peer) = shared.peer(hello.node) {
        return Ok(peer);
    }
    let addresses = addresses_of(hello);
    let Some((address, more)) = addresses.split_first().filter(|_| proved && !hello.name.is_empty()) else {
        let reason = format!("node {} is no member here; the lists of members must be the same", hello.node);
        return Err(Frame::Refused(reason));
    };
    let (name, more) = (hello.name.clone(), more.to_vec());
    Ok(shared.add_peer(Member { id: hello.node, name, address: *address, more, witness: false }))
}

/// Nodes of different epochs exchange nothing; the one that is behind follows.
fn check_epoch(shared: &Shared, hello: &Hello, ours: Epoch) -> Result<(), Frame> {
    let theirs = hello.epoch.unwrap_or_default();
    if theirs == ours {
        return Ok(());
    }
    if theirs.number < ours.number {
        return Err(Frame::Behind(ours));
    }
    if theirs.number > ours.number {
        shared.input(Input::Adopt { from: hello.node, epoch: theirs });
        return Err(Frame::Refused(FOLLOWS_RECOVERY.to_owned()));
    }
    let (own, other) = (shared.name_of(ours.node), shared.name_of(theirs.node));
    Err(Frame::Refused(format!(
        "{own} and {other} were recovered apart from each other; decide which of them is right, stop the other, \
         move its raft.redb away and start it again"
    )))
}

fn receive(shared: &Arc<Shared>, peer: &Peer, frame: Frame, epoch: u64) {
    let from = peer.member.id;
    let lock_report = || peer.report.lock();
    let frame = match Input::of(from, epoch, frame) {
        Ok(input) => {
            // A full inbox drops the input; Raft repeats its messages, and nodes their proposals.
            shared.input(input);
            return;
        }
        Err(frame) => frame,
    };
    match frame {
        Frame::PreflightRequest { id, text, files } => serve_preflight(shared, from, id, text, files),
        Frame::PreflightResponse { id, problem } => {
            let asked = shared.asked.lock().remove(&id);
            if let Some(asked) = asked {
                // The caller may have timed out.
                let _ = asked.send(problem);
            }
        }
        Frame::CertificateRequest(key) => keeper::sign_for(shared, peer, &key),
        Frame::CertificateResponse(pem) => keeper::on_certificate(shared, &pem),
        Frame::Ping { mute } => {
            if mute && !peer.mute.swap(mute, Ordering::Relaxed) {
                let what = format!("{} takes no part in the cluster any more", peer.member.name);
                record(shared, Severity::Warning, what, "its log has stopped or hangs; look at its status");
            }
            peer.mute.store(mute, Ordering::Relaxed);
        }
        Frame::Report { age_ms, bytes } if bytes.len() <= REPORT_MAX => {
            let age_when_received = Duration::from_millis(age_ms);
            *lock_report() = Some(Report { bytes, age_when_received, received: Instant::now() });
        }
        Frame::Election(bytes) => {
            // A full queue drops the message: see MESSAGE_QUEUE_MAX.
            let _ = shared.words.try_send((from, bytes));
        }
        Frame::Connections(bytes) => {
            // A full queue drops the frame: see CONNECTIONS_WAITING.
            let _ = shared.connections.try_send((from, bytes));
        }
        _ => {}
    }
}

fn serve_preflight(shared: &Arc<Shared>, from: u64, id: u64, text: String, files: Vec<u8>) {
    let busy = || Some("the node is busy with other checks; try again".to_owned());
    let Ok(permit) = Arc::clone(&shared.preflights).try_acquire_owned() else {
        shared.send(from, Frame::PreflightResponse { id, problem: busy() });
        return;
    };
    let shared = Arc::clone(shared);
    // The check may read files and query the kernel.
    tokio::task::spawn_blocking(move || {
        let mut problem = (shared.preflight)(&text, &super::files::decode(&shared, &files)).err();
        if let Some(problem) = &mut problem {
            problem.truncate(problem.floor_char_boundary(REPORT_MAX));
        }
        shared.send(from, Frame::PreflightResponse { id, problem });
        drop(permit);
    });
}

pub(super) fn record(shared: &Shared, severity: Severity, what: String, why: &str) {
    shared.settings.events.record(severity, SUBJECT, what, why);
}

pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // At rest, the first frame after a failure may be sent one heartbeat later.
    let heartbeat = TICK * HEARTBEAT_TICKS as u32;
    SockRef::from(stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT.saturating_sub(heartbeat)))
}

/// Kind and length of a frame from its header.
pub(super) type DecodeHeader = fn([u8; HEADER]) -> Result<(u8, usize), FrameError>;

/// Reads one frame; `None` if its kind is unknown. Memory grows with the received bytes, not with the length in the
/// header. `header_timeout` is a parameter because a join response waits for commits, and so takes longer than a ping.
pub(super) async fn read_frame(
    stream: &mut Box<dyn Bytes>,
    header_of: DecodeHeader,
    header_timeout: Duration,
) -> io::Result<Option<Frame>> {
    let mut header = [0; HEADER];
    timeout(header_timeout.min(READ_BODY_TIMEOUT), stream.read_exact(&mut header)).await??;
    let (kind, length) = header_of(header).map_err(io::Error::other)?;
    let mut body = Vec::new();
    let mut rest = stream.take(length as u64);
    let read_all = async {
        while body.len() < length {
            if timeout(READ_IDLE_TIMEOUT, rest.read_buf(&mut body)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok::<(), io::Error>(())
    };
    timeout(READ_BODY_TIMEOUT, read_all).await??;
    decode(kind, &body).map_err(io::Error::other)
}
