//! Upgrades in which one of the two processes ends during the take-over.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use cygnet_base::release::RELEASE;
use cygnet_daemon::compat::ProcessFields;
use cygnet_daemon::shared::upgrade_protocol::channel::send_now;
use cygnet_daemon::shared::upgrade_protocol::message::{Decoder, Go, Message, Name, Program, State};

use crate::node::{Node, signal, until};

/// A generous timeout, because the machine may be busy.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn the_other_node_learns_of_a_stop_before_the_link_closes() {
    let [mut lb1, mut lb2] = Node::cluster([("lb1", ""), ("lb2", "")]);
    lb1.spawn();
    for _ in 0..3 {
        lb2.start();
        let report = || {
            let status: serde_json::Value =
                serde_json::from_str(&lb1.cygnet(&["-o", "json", "status"]).out).ok()?;
            Some(status["members"][1]["report"].clone()).filter(|report| !report.is_null())
        };
        until("lb2 runs", || report().is_some_and(|report| report["phase"].is_null()));
        assert!(lb2.terminate().success(), "{}", lb2.log());
        until("the last report", || report().is_some_and(|report| report["phase"] == "stopping"));
    }
}

#[test]
fn a_stop_during_an_upgrade_ends_both_processes_and_allows_a_restart() {
    let mut node = Node::new("");
    node.start();
    // A node reads this file right after opening its log, so the new process hangs here.
    let file = node.path("state").join("drained");
    assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
    let asked = node.question(&["upgrade"]).stderr(Stdio::piped()).spawn().unwrap();
    let pipe = file.clone();
    let other_end = thread::spawn(move || File::options().write(true).open(pipe).unwrap());
    until("the new process has the log", || other_end.is_finished());

    assert!(node.terminate().success(), "{}", node.log());
    assert!(node.processes().is_empty(), "{}", node.log());
    let refused = asked.wait_with_output().unwrap();
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(6) && why.contains("this node is being stopped"), "{refused:?}");
    fs::remove_file(&file).unwrap();
    node.start();
}

#[test]
fn an_invalid_node_file_fails_the_upgrade_and_the_node_continues() {
    let mut node = Node::new("");
    node.start();
    node.write("colour = \"red\"\n");
    let refused = node.cygnet(&["upgrade"]);
    assert!(!refused.ok());
    let line = refused.err.lines().next().unwrap_or_default();
    assert!(line.contains("problems; ") && line.contains("colour: unknown key"), "{}", refused.err);
    assert!(!refused.err.contains("\\n"), "{}", refused.err);
    assert!(node.cygnet(&["status"]).ok());
}

/// The old process of an upgrade, played by a test.
struct Before {
    socket: UnixStream,
    heard: Decoder,
}

impl Before {
    /// Starts the program as a successor, and sends all messages up to `go`.
    fn hands_over(node: &mut Node, go: Go, change: impl FnOnce(&mut Command)) -> Self {
        let mut before = Self::introduces(node, RELEASE, change);
        assert_eq!(before.hear(), Some(Message::Prepared), "{}", node.log());
        before.say(&Message::Go(go));
        before
    }

    /// Starts the program as a successor, and sends the state of a process of this release.
    fn introduces(node: &mut Node, release: u32, change: impl FnOnce(&mut Command)) -> Self {
        let (socket, theirs) = UnixStream::pair().unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        node.spawn_with(|command| {
            command.arg("--successor=second").stdin(Stdio::from(OwnedFd::from(theirs)));
            change(command);
        });
        let mut before = Self { socket, heard: Decoder::default() };
        assert!(matches!(before.hear(), Some(Message::Here { .. })), "{}", node.log());
        let state_dir = node.path("state");
        before.say(&Message::State(Box::new(State {
            program: program(release),
            node: "lb1".into(),
            state_dir,
            ..State::default()
        })));
        before
    }

    fn say(&mut self, word: &Message) {
        self.socket.write_all(&word.encode().unwrap()).unwrap();
    }

    /// The next message; `None` if the process has ended.
    fn hear(&mut self) -> Option<Message> {
        loop {
            if let Some(word) = self.heard.message().unwrap() {
                return Some(word);
            }
            let mut buffer = [0; 1024];
            match self.socket.read(&mut buffer) {
                Ok(0) => return None,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                length => self.heard.feed(&buffer[..length.unwrap()]),
            }
        }
    }
}

fn program(release: u32) -> Program {
    Program { version: "9.9".into(), pid: 7, release: Some(release) }
}

#[test]
fn a_process_two_releases_behind_is_not_taken_over() {
    let mut node = Node::new("");
    let mut before = Before::introduces(&mut node, RELEASE - 2, |_| {});
    let why = "the running 9.9 (pid 7) is more than one release older; upgrade one release at a time, or stop all nodes \
               and start them with the new program";
    assert_eq!(before.hear(), Some(Message::Refused { why: why.into() }));
}

#[test]
fn an_old_process_two_releases_behind_holds_the_upgrade_up() {
    let mut node = Node::new("");
    let mut before = Before::introduces(&mut node, RELEASE - 1, |_| {});
    assert_eq!(before.hear(), Some(Message::Prepared), "{}", node.log());
    let program = program(RELEASE - 2);
    let old = Name::Earlier { program, connections: 1, age_ms: 0, compat: ProcessFields::default() };
    let (socket, _other_end) = UnixStream::pair().unwrap();
    send_now(&before.socket, &Message::Sockets(vec![old]), &[socket.as_fd()]).unwrap();
    before.say(&Message::Go(Go::default()));
    let Some(Message::Refused { why }) = before.hear() else { panic!("{}", node.log()) };
    assert!(why.contains("more than one release older") && why.contains("`kill 7`"), "{why}");
}

#[test]
fn a_command_two_releases_away_is_refused() {
    let mut node = Node::new("");
    node.start();
    let response = |release: u32| {
        let mut socket = UnixStream::connect(node.api()).unwrap();
        write!(socket, "GET /v1/status HTTP/1.0\r\nCygnet-Release: {release}\r\n\r\n").unwrap();
        std::io::read_to_string(socket).unwrap()
    };
    assert!(response(RELEASE + 1).starts_with("HTTP/1.0 200"));
    assert!(response(RELEASE + 2).contains("this command is more than one release newer than the node"));
    assert!(response(RELEASE - 2).contains("this command is more than one release older than the node"));
}

#[test]
fn a_successor_that_exits_before_the_take_over_changes_nothing() {
    let mut node = Node::new("");
    // The address does not exist, so the successor never reports that it holds it.
    let go = Go { held: vec!["www".into()], ..Go::default() };
    let mut before = Before::hands_over(&mut node, go, |_| {});
    until("all its parts run", || node.log().contains("has started"));
    assert!(node.terminate().success(), "{}", node.log());
    assert_eq!(before.hear(), None);
    assert!(node.api().exists(), "the process before listens there");
}

#[test]
fn stopping_the_successor_after_the_take_over_stops_the_whole_node() {
    let mut node = Node::new("");
    let mut before = Before::hands_over(&mut node, Go::default(), |_| {});
    assert_eq!(before.hear(), Some(Message::Took));
    signal("TERM", node.processes()[0]);
    before.say(&Message::Released { connections: 0, unwritten: [].into() });
    assert!(node.ended().success(), "{}", node.log());
    assert!(!node.api().exists(), "nobody listens there any more");
}

#[test]
fn a_successor_survives_its_predecessors_death_unless_a_service_manager_restarts_the_node() {
    let mut node = Node::new("");
    drop(Before::hands_over(&mut node, Go::default(), |_| {}));
    node.decides();
    assert!(node.terminate().success(), "{}", node.log());

    drop(Before::hands_over(&mut node, Go::default(), |command| {
        command.env("NOTIFY_SOCKET", "/nowhere");
    }));
    assert!(node.ended().success(), "{}", node.log());
    node.start();
}
