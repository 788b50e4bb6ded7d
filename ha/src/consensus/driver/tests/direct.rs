//! The driver, stepped by hand: no thread and no connections; only its disk is real.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};

use raft::eraftpb::{Entry, Message, MessageType};
use tokio::sync::mpsc;

use super::silent::members;
use super::{Seen, config, settings};
use crate::consensus::core::{Begin, Core, CoreSettings};
use crate::consensus::driver::Driver;
use crate::consensus::handle::open_core;
use crate::consensus::limits::TICK;
use crate::consensus::node::tests::snapshot_of;
use crate::consensus::shared::{Input, Member, Order, Settings, Shared};
use crate::consensus::store::redb::RedbStore;
use crate::consensus::store::{Epoch, Identity};
use crate::state::{Admin, Command, Kind, SetServer, State};

/// Node 1 of two, not yet connected to the other.
fn driver(dir: &Path) -> (Driver, Seen, Receiver<(usize, Order)>) {
    let member = |id: u64| Member {
        id,
        name: format!("lb{id}"),
        address: ([127, 0, 0, 1], 1).into(),
        more: Vec::new(),
        witness: false,
    };
    let settings = settings("demo", 1, &[member(1), member(2)], dir);
    let store = RedbStore::open(dir, &Identity { cluster: "demo".into(), node: 1 }).unwrap();
    let core = Core::open(CoreSettings::new(1, vec![1, 2], Vec::new()), store).unwrap();
    let (inbox, inputs) = sync_channel(8);
    let shared = Arc::new(Shared::new(
        settings,
        Arc::new(|_, _| Ok(())),
        inbox,
        mpsc::channel(1).0,
        mpsc::channel(1).0,
    ));
    let seen = Seen::default();
    (Driver::new(shared, core, Box::new(seen.clone())), seen, inputs)
}

fn drain(service: &str, server: &str) -> Command {
    let set =
        SetServer { service: service.to_owned(), server: server.to_owned(), state: Admin::Drain as i32 };
    Command::new(Kind::SetServer(set))
}

#[test]
fn snapshot_with_only_a_drain_is_published_despite_the_same_version() {
    let dir = tempfile::tempdir().unwrap();
    let (mut driver, seen, _inputs) = driver(dir.path());
    driver.begin();
    let mut state = State::default();
    state.apply(9, &drain("web", "s1")).unwrap();
    driver.take(Input::Raft { from: 2, message: Box::new(snapshot_of(&state)), epoch: 0 });
    driver.turn();
    assert_eq!(seen.0.lock().drained, 1);
    assert_eq!(driver.shared.published.load().servers.get("web", "s1"), Admin::Drain);
}

#[test]
fn state_directory_files_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let (mut driver, _, _inputs) = driver(dir.path());
    driver.begin();
    // A configuration that the node has to give up.
    let data = Command::new(Kind::PutConfig(config("password"))).encode();
    let entries = vec![Entry { index: 2, term: 2, data, ..Entry::default() }];
    let mut message =
        Message { from: 2, to: 1, term: 2, index: 1, log_term: 1, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    driver.take(Input::Raft { from: 2, message: Box::new(message), epoch: 0 });
    driver.turn();
    driver.take(Input::Adopt { from: 2, epoch: Epoch { number: 1, index: 1, term: 1, node: 2 } });
    driver.turn();
    let mode = |file: fs::DirEntry| {
        (file.file_name().into_string().unwrap(), file.metadata().unwrap().permissions().mode() & 0o777)
    };
    let mut modes: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|file| mode(file.unwrap())).collect();
    modes.sort();
    assert_eq!(modes, [("discarded.toml".to_owned(), 0o600), ("raft.redb".to_owned(), 0o600)]);
}

#[test]
fn learner_does_not_stop_a_pair_member_with_a_lost_log_from_voting() {
    let dir = tempfile::tempdir().unwrap();
    let settings =
        Settings { begin: Begin::Fetch, learners: vec![3], ..settings("demo", 2, &members(3), dir.path()) };
    let mut core = open_core(&settings).ok().unwrap();
    let mut ask = Message { from: 1, to: 2, term: 2, index: 9, log_term: 1, ..Message::default() };
    ask.set_msg_type(MessageType::MsgRequestPreVote);
    core.step(1, ask).expect("nobody else can ask");
}

#[test]
fn restarted_node_uses_new_sequence_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let first = || driver(dir.path()).0.node.settings.first_sequence;
    // No clock and no log in between: only chance keeps a hundred lives apart.
    let numbers: std::collections::BTreeSet<u64> = (0..100).map(|_| first()).collect();
    let nearest = numbers.iter().zip(numbers.iter().skip(1)).map(|(one, next)| next - one).min().unwrap();
    assert!(nearest > 1 << 32, "two lives are only {nearest} changes apart");
}

#[tokio::test]
async fn snapshot_result_reaches_raft_despite_a_full_inbox_and_a_dead_thread_blocks_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (driver, _, inputs) = driver(dir.path());
    while driver.shared.order(Order::SoftWaiting) {}
    let shared = Arc::clone(&driver.shared);
    let told = tokio::spawn(async move {
        shared.input_reliably(|| Input::SnapshotSent { peer: 2, sent: false }).await;
    });
    tokio::time::sleep(TICK).await;
    assert!(!told.is_finished(), "the inbox is full");
    let is_fate = |order: &Order| matches!(order, Order::Take(Input::SnapshotSent { peer: 2, sent: false }));
    let told = async move { told.await.unwrap() };
    let ((), found) = tokio::join!(told, async {
        loop {
            match inputs.try_recv() {
                Ok((_, order)) if is_fate(&order) => break true,
                Ok(_) => {}
                Err(_) => tokio::time::sleep(TICK).await,
            }
        }
    });
    assert!(found);
    drop(inputs);
    driver.shared.ended.store(true, Ordering::Relaxed);
    driver.shared.input_reliably(|| Input::SnapshotSent { peer: 2, sent: false }).await;
}
