//! A user with a home directory, who runs the built program; and HTTP servers and clients for that user's site.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use cygnet_netlink::process::daemon::is_root;
use tempfile::TempDir;

use crate::node::{CommandOutput, TEST_TIMEOUT, answer, own_address, signal, until, until_within};

const NOBODY: u32 = 65_534;
/// The last line that a start prints.
const STARTED: &str = "stop with Ctrl-C";

pub(super) struct User {
    home: TempDir,
    /// The user ID that commands switch to.
    id: Option<u32>,
    /// The address of [`User::site`].
    pub(super) listen: SocketAddr,
    child: Option<Child>,
}

impl User {
    /// A user without privileges: `nobody` if the test runs as root.
    pub(super) fn ordinary() -> Self {
        Self::with_id(is_root().then_some(NOBODY))
    }

    /// The user who runs the test.
    pub(super) fn current() -> Self {
        Self::with_id(None)
    }

    fn with_id(id: Option<u32>) -> Self {
        let home = TempDir::new().unwrap();
        chown(home.path(), id, id).unwrap();
        // The build directory may be closed to this user.
        let (built, bin) = (env!("CARGO_BIN_EXE_cygnet"), home.path().join("bin"));
        fs::create_dir(&bin).unwrap();
        fs::set_permissions(&bin, Permissions::from_mode(0o755)).unwrap();
        if fs::hard_link(built, bin.join("cygnet")).is_err() {
            assert!(Command::new("install").arg(built).arg(&bin).status().unwrap().success());
        }
        Self { home, id, listen: format!("{}:8080", own_address()).parse().unwrap(), child: None }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// A file in the node's directory.
    pub(super) fn state(&self, name: &str) -> PathBuf {
        self.path(".local/state/cygnet").join(name)
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, name: &str, text: &str) {
        let draft = self.path("draft");
        fs::write(&draft, text).unwrap();
        chown(&draft, self.id, self.id).unwrap();
        fs::rename(draft, self.path(name)).unwrap();
    }

    /// A file with one site.
    pub(super) fn site(&self, server: SocketAddr) -> String {
        let listen = self.listen;
        format!(
            "[[site]]\nnames = ['localhost']\nlisten = ['{listen}']\ntls = false\nservers = ['{server}']\n"
        )
    }

    /// A command line for this user's shell, in the home directory.
    pub(super) fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        let path = format!("{}:/usr/bin:/bin", self.path("bin").display());
        command.args(["-c", line]).env_clear().env("HOME", self.home.path()).env("PATH", path);
        command.current_dir(self.home.path()).stdin(Stdio::null());
        if let Some(id) = self.id {
            command.uid(id).gid(id);
        }
        command
    }

    pub(super) fn run(&self, line: &str) -> CommandOutput {
        answer(&mut self.shell(line))
    }

    /// Runs a command against the node. It names the socket, so that it cannot reach a node of the machine.
    pub(super) fn cygnet(&self, arguments: &str) -> CommandOutput {
        self.run(&format!("cygnet --api {} {arguments}", self.state("cygnet.sock").display()))
    }

    /// Serves `text` from `site.toml`.
    pub(super) fn serve(&mut self, text: &str) {
        self.write("site.toml", text);
        self.start("cygnet run site.toml");
    }

    /// Starts a command, and waits for the summary that the node prints.
    pub(super) fn start(&mut self, line: &str) {
        self.start_within(TEST_TIMEOUT, line);
    }

    pub(super) fn start_within(&mut self, timeout: Duration, line: &str) {
        let log = File::create(self.path("log")).unwrap();
        let mut command = self.shell(&format!("exec {line}"));
        // A pipe that stays open, for `script`.
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
        until_within(timeout, "the node starts", || {
            assert!(self.is_running(), "{}", self.log());
            self.log().contains(STARTED)
        });
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.child.as_mut().unwrap().try_wait().unwrap().is_none()
    }

    /// Signals the process that [`User::start`] has started.
    pub(super) fn signal(&self, name: &str) {
        signal(name, self.child.as_ref().unwrap().id());
    }

    pub(super) fn end(&mut self, signal: &str) -> ExitStatus {
        self.signal(signal);
        self.ended()
    }

    pub(super) fn ended(&mut self) -> ExitStatus {
        until("the command ends", || !self.is_running());
        self.child.take().unwrap().wait().unwrap()
    }

    /// The process that runs the node.
    pub(super) fn pid(&self) -> u32 {
        fs::read_to_string(self.state("pid")).unwrap().trim().parse().unwrap()
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    /// The name of the server that responds on a new connection.
    pub(super) fn get(&self) -> io::Result<String> {
        Client::connect(self.listen)?.get("/")
    }
}

impl Drop for User {
    /// Kills all processes of this user's copy of the program.
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
        let is_ours = |pid: &u32| {
            fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it == self.path("bin/cygnet"))
        };
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .filter(is_ours)
            .for_each(|pid| signal("KILL", pid));
    }
}

/// Starts an HTTP server that responds with its name.
pub(super) fn server(name: &'static str) -> SocketAddr {
    server_on("127.0.0.1", name)
}

pub(super) fn server_on(ip: &str, name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind((ip, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let serve = move |stream: TcpStream| {
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len());
        for _ in BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty) {
            let _ = (&stream).write_all(response.as_bytes());
        }
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(thread::spawn(move || serve(stream))));
    });
    address
}

/// A keep-alive connection.
pub(super) struct Client(BufReader<TcpStream>);

impl Client {
    pub(super) fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(super) fn get(&mut self, path: &str) -> io::Result<String> {
        self.get_with(path, "Host: localhost")
    }

    /// The body of a response with status 200; any other is an error.
    pub(super) fn get_with(&mut self, path: &str, headers: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
        self.response()
    }

    /// Sends a part of a request.
    pub(super) fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    pub(super) fn response(&mut self) -> io::Result<String> {
        let lines = (&mut self.0).lines().take_while(|line| !matches!(line.as_deref(), Ok("")));
        let head = lines.collect::<io::Result<Vec<_>>>()?;
        if !head.first().is_some_and(|status| status.starts_with("HTTP/1.1 200")) {
            return Err(io::Error::other(head.join("\n")));
        }
        let length = |line: &String| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok();
        let mut body = String::new();
        (&mut self.0).take(head.iter().find_map(length).unwrap()).read_to_string(&mut body)?;
        Ok(body)
    }
}
