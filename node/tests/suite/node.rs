//! A node to test: the built program with its files in a directory of its own.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// A generous timeout, because the machine may be busy.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Polls until a condition holds.
pub(crate) fn until(what: &str, condition: impl FnMut() -> bool) {
    until_within(TEST_TIMEOUT, what, condition);
}

pub(crate) fn until_within(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < timeout, "never came: {what}");
        back_off(start);
    }
}

/// Sleeps between two polls, and longer as the wait goes on: many conditions start the program.
fn back_off(start: Instant) {
    thread::sleep((start.elapsed() / 2).clamp(Duration::from_millis(5), Duration::from_millis(100)));
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandOutput {
    pub(crate) fn ok(&self) -> bool {
        self.code == Some(0)
    }
}

/// Servers that send their name to each client.
pub(crate) struct Servers(Vec<(&'static str, SocketAddr)>);

impl Servers {
    pub(crate) fn start<const N: usize>(names: [&'static str; N]) -> Self {
        Self(names.into_iter().map(|name| (name, tell(name))).collect())
    }
}

fn tell(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            // A client that has gone is not an error.
            let _ = stream.and_then(|mut stream| stream.write_all(name.as_bytes()));
        }
    });
    address
}

/// A member of a cluster, which is stopped on drop.
pub(crate) struct Node {
    directory: TempDir,
    name: &'static str,
    /// An address in 127/8, so that concurrent tests do not collide.
    address: String,
    /// The part of the node's file that is the same on all of them.
    members: String,
    child: Option<Child>,
}

impl Node {
    /// A node, the only member of its cluster, with these lines in its file. It does not run yet.
    pub(crate) fn new(lines: &str) -> Self {
        let [node] = Self::cluster([("lb1", lines)]);
        node
    }

    /// The members of a cluster, by name and lines of their files. A member called `witness` is a witness. None runs
    /// yet.
    pub(crate) fn cluster<const N: usize>(wanted: [(&'static str, &str); N]) -> [Self; N] {
        let mut members = String::new();
        let addressed = wanted.map(|(name, lines)| (name, lines, own_address()));
        for (id, (name, _, address)) in (1..).zip(&addressed) {
            let witness = *name == "witness";
            members += &format!(
                "[[cluster.member]]\nid = {id}\nname = {name:?}\naddress = \"{address}:7300\"\nwitness = {witness}\n"
            );
        }
        addressed.map(|(name, lines, address)| {
            let directory = TempDir::new().unwrap();
            let node = Self { directory, name, address, members: members.clone(), child: None };
            node.write(lines);
            node
        })
    }

    /// Writes the node's file anew.
    pub(crate) fn write(&self, lines: &str) {
        let (name, api, state, members) = (self.name, self.api(), self.path("state"), &self.members);
        let text = format!(
            "name = {name:?}\nworkers = 2\napi = {api:?}\nstate_dir = {state:?}\n{lines}\n\
             [cluster]\nname = \"demo\"\ninsecure = true\n{members}"
        );
        fs::write(self.path("node.toml"), text).unwrap();
    }

    /// A file of this name in the directory of the node.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn api(&self) -> PathBuf {
        self.path("api.sock")
    }

    /// Where the service of [`Node::service`] listens.
    pub(crate) fn listen(&self) -> SocketAddr {
        format!("{}:8080", self.address).parse().unwrap()
    }

    /// A cluster file with the service `web`.
    pub(crate) fn service(&self, servers: &Servers) -> String {
        let mut text = format!("[[service]]\nname = \"web\"\nlisten = [\"{}\"]\n", self.listen());
        for (name, address) in &servers.0 {
            text += &format!("[[service.server]]\nname = \"{name}\"\naddress = \"{address}\"\n");
        }
        text
    }

    fn program() -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cygnet"));
        command
            .stdin(Stdio::null())
            .env_remove("CYGNET_API")
            .env_remove("CYGNET_LOG")
            .env_remove("NOTIFY_SOCKET");
        command
    }

    /// Starts the node.
    pub(crate) fn spawn(&mut self) {
        self.spawn_with(|_| {});
    }

    /// Starts the node in another way.
    pub(crate) fn spawn_with(&mut self, change: impl FnOnce(&mut Command)) {
        assert!(self.child.is_none(), "it runs");
        let log = File::options().create(true).append(true).open(self.path("log")).unwrap();
        let mut node = Self::program();
        node.args(["run", "--config"]).arg(self.path("node.toml")).stderr(log);
        change(&mut node);
        self.child = Some(node.spawn().unwrap());
    }

    /// Starts the node, and waits until it has a quorum.
    pub(crate) fn start(&mut self) {
        self.spawn();
        self.decides();
    }

    /// Waits until the node has a quorum.
    pub(crate) fn decides(&self) {
        let start = Instant::now();
        while !self.cygnet(&["-o", "json", "status"]).out.replace(' ', "").contains("\"reached\":true") {
            assert!(start.elapsed() < TEST_TIMEOUT, "it does not start: {}", self.log());
            back_off(start);
        }
    }

    /// Runs the program with the same file, and waits for its end.
    pub(crate) fn second(&self) -> CommandOutput {
        let mut command = Self::program();
        command.args(["run", "--config"]).arg(self.path("node.toml"));
        answer(&mut command)
    }

    /// Runs a `cygnet` command against the node.
    pub(crate) fn cygnet(&self, arguments: &[&str]) -> CommandOutput {
        answer(&mut self.question(arguments))
    }

    /// The command that [`Node::cygnet`] runs.
    pub(crate) fn question(&self, arguments: &[&str]) -> Command {
        let mut command = Self::program();
        command.arg("--api").arg(self.api()).args(arguments);
        command
    }

    pub(crate) fn try_apply(&self, text: &str) -> CommandOutput {
        let file = self.path("cluster.toml");
        fs::write(&file, text).unwrap();
        self.cygnet(&["config", "apply", "--yes", file.to_str().unwrap()])
    }

    pub(crate) fn force_apply(&self, text: &str) {
        let file = self.path("cluster.toml");
        fs::write(&file, text).unwrap();
        let applied = self.cygnet(&["config", "apply", "--yes", "--force", "--wait", file.to_str().unwrap()]);
        assert!(applied.ok(), "{applied:?}");
    }

    pub(crate) fn apply(&self, text: &str) {
        let applied = self.try_apply(text);
        assert!(applied.ok(), "{applied:?} {}", self.log());
    }

    /// The name of the server that responds on a new connection.
    pub(crate) fn ask(&self) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.listen())?;
        stream.set_read_timeout(Some(TEST_TIMEOUT))?;
        let mut name = String::new();
        stream.read_to_string(&mut name)?;
        Ok(name)
    }

    /// The names of the servers that respond on `count` connections, sorted and without duplicates.
    pub(crate) fn answers(&self, count: usize) -> Vec<String> {
        let mut names: Vec<String> = (0..count).map(|_| self.ask().unwrap()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Sends SIGTERM, and returns the exit status.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        signal("TERM", self.child.as_ref().expect("it runs").id());
        self.ended()
    }

    /// All processes with this node's file, including predecessors and successors.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let file = self.path("node.toml").into_os_string().into_encoded_bytes();
        let is_ours = |pid: &u32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            words.split(|byte| *byte == 0).any(|word| word == file)
        };
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_ours).collect()
    }

    /// Waits for the node to exit, and returns the exit status.
    pub(crate) fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it runs");
        let mut ended = None;
        until("the node ends", || {
            ended = child.try_wait().unwrap();
            ended.is_some()
        });
        ended.expect("it has ended")
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// The node's log output.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        for left in self.processes() {
            signal("KILL", left);
        }
    }
}

/// Sends a signal to a process that may have ended.
pub(crate) fn signal(name: &str, pid: u32) {
    Command::new("kill").args([&format!("-{name}"), &pid.to_string()]).output().unwrap();
}

pub(crate) fn own_address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{}", 128 | (high & 0x3f), NEXT.fetch_add(1, Ordering::Relaxed))
}

pub(crate) fn answer(command: &mut Command) -> CommandOutput {
    let output = command.output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}
