//! A raft thread that has failed or hangs: the node and its peers detect it, and no caller waits for ever.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::{Seen, config, own_address, settings, wait};
use crate::consensus::frame::{Frame, HEADER, decode, decode_header};
use crate::consensus::limits::{NO_QUORUM_WAIT, REPLY_TIMEOUT, STOP_TIMEOUT};
use crate::consensus::{Applied, Handle, Member, ProposeError, Settings};
use crate::state::{ClientRecord, State};

pub(super) fn members(count: u64) -> Vec<Member> {
    (1..=count)
        .map(|id| Member {
            id,
            name: format!("lb{id}"),
            address: own_address(),
            more: Vec::new(),
            witness: false,
        })
        .collect()
}

pub(super) fn start(settings: Settings, applied: impl Applied + 'static) -> Handle {
    Handle::start(settings, Box::new(applied), Arc::new(|_, _| Ok(()))).unwrap()
}

pub(super) fn alone(dir: &Path) -> Settings {
    settings("demo", 1, &members(1), dir)
}

/// The rest of the program has a bug.
struct Broken;

impl Applied for Broken {
    fn config(&mut self, _state: &State) {
        panic!("a bug in the plan");
    }
    fn servers(&mut self, _state: &State) {}
    fn clients(&mut self, _records: &[ClientRecord]) {}
    fn restored(&mut self, _state: &State) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_thread_panic_stops_consensus_and_shows_in_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let settings = alone(dir.path());
    let handle = start(settings.clone(), Broken);
    wait("a leader", || handle.status().quorum).await;
    let error = handle.put_config(config("one")).await.unwrap_err();
    assert!(matches!(&error, ProposeError::Stopped(why) if why.contains("a bug in the plan")), "{error}");
    let error = handle.put_config(config("two")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Stopped(_)), "and it goes on to say so");
    let status = handle.status();
    assert!(status.stopped.is_some() && !status.is_stalled && !status.quorum);
    assert!(settings.events.after(0).iter().any(|event| event.why.contains("a bug in the plan")));
    handle.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connected_peer_with_a_failed_raft_thread_counts_as_missing() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let members = members(2);
    let broken = start(settings("demo", 1, &members, one.path()), Broken);
    let whole = start(settings("demo", 2, &members, two.path()), Seen::default());
    wait("a leader", || whole.status().quorum).await;
    // Node 1 does not survive this change; node 2 may or may not learn of the commit.
    let _ = whole.put_config(config("one")).await;
    wait("node 1 to be given up", || broken.status().stopped.is_some()).await;
    wait("node 2 to know", || whole.status().reachable == 1).await;
    assert!(whole.status().members[0].connected, "the connection stands");
    let start = Instant::now();
    let error = whole.put_config(config("two")).await.unwrap_err();
    assert!(matches!(&error, ProposeError::NoQuorum { missing, .. } if missing == &["lb1"]), "{error}");
    assert!(start.elapsed() < NO_QUORUM_WAIT + Duration::from_secs(2), "{:?}", start.elapsed());
    broken.stop().await;
    whole.stop().await;
}

/// Hangs like a write to a dying disk, until the other end of the channel is dropped.
struct Hanging(Mutex<Receiver<()>>);

impl Applied for Hanging {
    fn config(&mut self, _state: &State) {
        let _ = self.0.lock().recv();
    }
    fn servers(&mut self, _state: &State) {}
    fn clients(&mut self, _records: &[ClientRecord]) {}
    fn restored(&mut self, _state: &State) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_raft_thread_is_reported_and_blocks_neither_changes_nor_stop() {
    let dir = tempfile::tempdir().unwrap();
    let (release, hold) = sync_channel(0);
    let handle = start(alone(dir.path()), Hanging(Mutex::new(hold)));
    wait("a leader", || handle.status().quorum).await;
    let asked = tokio::time::timeout(2 * REPLY_TIMEOUT, handle.put_config(config("one"))).await;
    let error = asked.expect("an answer in time").unwrap_err();
    assert!(matches!(error, ProposeError::Timeout { undecided: true, .. }), "{error}");
    let status = handle.status();
    assert!(status.stopped.as_ref().is_some_and(|why| why.contains("stuck")) && !status.quorum, "{status:?}");
    assert!(status.is_stalled, "{status:?}");
    tokio::time::timeout(2 * STOP_TIMEOUT, handle.stop()).await.expect("an end in time");
    drop(release);
}

/// Blocks the restore of the state until the other end of the channel is dropped.
struct Restoring(Mutex<Receiver<()>>);

impl Applied for Restoring {
    fn config(&mut self, _state: &State) {}
    fn servers(&mut self, _state: &State) {}
    fn clients(&mut self, _records: &[ClientRecord]) {}
    fn restored(&mut self, _state: &State) {
        let _ = self.0.lock().recv();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello_has_the_last_index_while_the_state_is_still_loading() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members(2));
    let peer = TcpListener::bind(members[1].address).await.unwrap();
    let (release, hold) = sync_channel(0);
    let handle = start(settings("demo", 1, &members, dir.path()), Restoring(Mutex::new(hold)));
    let (mut stream, _) = peer.accept().await.unwrap();
    let mut header = [0; HEADER];
    stream.read_exact(&mut header).await.unwrap();
    let (kind, length) = decode_header(header).unwrap();
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.unwrap();
    let Ok(Some(Frame::Hello(hello))) = decode(kind, &body) else { panic!("kind {kind}") };
    assert_eq!(hello.last, 1, "or the leader would send all of it again");
    drop(release);
    handle.stop().await;
}
