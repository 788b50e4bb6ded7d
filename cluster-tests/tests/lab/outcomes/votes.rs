//! The votes of clients with addresses of their own, and the requests that a node sends itself.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::spawn;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::solo::{self, Solo};
use cygnet_lab::wait;
use socket2::{Domain, Socket, Type};

const LIMIT: Duration = Duration::from_secs(60);
/// Longer than an alarm takes to begin, and than the time between two tests.
const CALM_FOR: Duration = Duration::from_secs(16);
const SITE: &str = "[[service]]\nname = 'shop'\nlisten = ['127.0.0.1:8001']\nhttp.balance = 'request'\nservers = ['127.0.0.1:9000']\n";

/// A web server. `/health` always works, `/broken` never does, and `/missing` does not exist.
#[derive(Default)]
struct Server {
    /// That of all other paths.
    status: AtomicU16,
    heads: Mutex<Vec<String>>,
}

impl Server {
    fn start() -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:9000")?;
        let server = Arc::new(Self { status: AtomicU16::new(200), ..Self::default() });
        let shared = Arc::clone(&server);
        spawn(move || listener.incoming().flatten().for_each(|stream| shared.respond(stream)));
        Ok(server)
    }

    fn respond(&self, mut stream: TcpStream) {
        let mut buffer = [0; 4096];
        // A connect check sends nothing.
        let Ok(length @ 1..) = stream.read(&mut buffer) else { return };
        let head = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let status = match head.split(' ').nth(1) {
            Some("/health") => 200,
            Some("/broken") => 500,
            Some("/missing") => 404,
            _ => self.status.load(Ordering::Relaxed),
        };
        self.heads.lock().expect("no thread has panicked").push(head);
        let _ = write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    }

    /// The requests that no client of [`get`] has sent.
    fn tests(&self) -> Vec<String> {
        let heads = self.heads.lock().expect("no thread has panicked");
        heads.iter().filter(|head| !head.contains("User-Agent: client")).cloned().collect()
    }
}

/// Requests a path once from each of these addresses in 127.0.1.0/24.
fn get(hosts: RangeInclusive<u8>, path: &str) -> Result<()> {
    for host in hosts {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from(([127, 0, 1, host], 0)).into())?;
        socket.connect(&SocketAddr::from(([127, 0, 0, 1], 8001)).into())?;
        socket.set_read_timeout(Some(LIMIT))?;
        let mut stream = TcpStream::from(socket);
        let head =
            format!("GET {path} HTTP/1.1\r\nHost: shop\r\nUser-Agent: client\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        stream.read_to_end(&mut Vec::new())?;
    }
    Ok(())
}

/// Returns both outputs.
fn run(solo: &Solo, args: &[&str]) -> Result<String> {
    let output = solo.command()?.args(args).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Repeats `traffic` until the status has `text`.
fn wait_for(solo: &Solo, text: &str, traffic: impl Fn() -> Result<()>) -> Result<String> {
    let mut last = String::new();
    let found = wait::until(LIMIT, text, || {
        traffic()?;
        last = run(solo, &["status", "-o", "wide"])?;
        Ok(last.contains(text).then_some(()))
    });
    match found {
        Ok(()) => Ok(last),
        Err(error) => Err(error.context(last)),
    }
}

#[test]
fn one_failing_client_raises_nothing_and_a_monitor_hides_no_outage() -> Result<()> {
    enter::lab(|| {
        let server = Server::start()?;
        let solo = Solo::start(&format!("{SITE}http.test = false"))?;
        let with_a_broken_tab = || get(1..=15, "/").and_then(|()| get(16..=16, "/broken"));
        wait_for(&solo, "15 of 16 clients served (status 500: 1)", with_a_broken_tab)?;
        wait::holds_for(CALM_FOR, "the verdict to be OK", || {
            with_a_broken_tab()?;
            Ok(run(&solo, &["status"])?.starts_with("OK"))
        })?;

        server.status.store(500, Ordering::Relaxed);
        let with_a_monitor = || get(1..=15, "/").and_then(|()| get(16..=16, "/health"));
        let status = wait_for(&solo, "15 of the last 16 clients fail: status 500", with_a_monitor)?;
        ensure!(status.starts_with("DOWN"), "{status}");
        ensure!(server.tests().is_empty());
        Ok(())
    })
}

#[test]
fn a_home_page_that_has_never_worked_raises_no_alarm() -> Result<()> {
    enter::lab(|| {
        Server::start()?.status.store(404, Ordering::Relaxed);
        let solo = Solo::start(SITE)?;
        let traffic = || get(1..=3, "/health").and_then(|()| get(4..=4, "/"));
        wait_for(&solo, "GET / has never passed: status 404", traffic)?;
        wait::holds_for(CALM_FOR, "the verdict to be OK", || {
            traffic()?;
            Ok(run(&solo, &["status"])?.starts_with("OK"))
        })
    })
}

#[test]
fn a_node_neither_repeats_nor_stores_the_requests_of_clients() -> Result<()> {
    enter::lab(|| {
        let server = Server::start()?;
        let solo = Solo::start(SITE)?;
        wait_for(&solo, "1 of 1 clients served", || get(1..=1, "/cron/s3cret"))?;
        wait::until(LIMIT, "two further tests", || {
            get(2..=9, "/missing")?;
            Ok((server.tests().len() >= 3).then_some(()))
        })?;
        for head in server.tests() {
            ensure!(head.starts_with("GET / ") && head.contains("cygnet-check"), "{head}");
            ensure!(!head.contains("127.0.1."), "{head}");
        }
        ensure!(run(&solo, &["status"])?.starts_with("OK"));

        let file = solo::state_dir().join("baselines.json");
        let saved = wait::until(LIMIT, "the state file", || Ok(fs::read_to_string(&file).ok()))?;
        ensure!(!saved.contains("cron") && !saved.contains("127.0.1."), "{saved}");
        Ok(())
    })
}

#[test]
fn a_start_tests_a_bounded_number_of_sites_and_idle_ones_get_no_further_test() -> Result<()> {
    const TESTED_SITES_MAX: usize = 32;
    enter::lab(|| {
        let server = Server::start()?;
        let site = |number| {
            format!(
                "[[site]]\nnames = ['s{number}.test']\nlisten = ['127.0.0.1:8001']\ntls = false\nservers = ['127.0.0.1:9000']\n"
            )
        };
        let _solo = Solo::start(&(0..300).map(site).collect::<Vec<_>>().concat())?;
        wait::until(LIMIT, "the tests", || Ok((server.tests().len() >= TESTED_SITES_MAX).then_some(())))?;
        wait::holds_for(CALM_FOR, "no further test", || Ok(server.tests().len() == TESTED_SITES_MAX))
    })
}

#[test]
fn a_ban_or_a_list_that_shuts_out_recent_clients_gets_a_warning() -> Result<()> {
    const WARNING: &str = "service shop: this shuts out 14 of the last 16 clients";
    enter::lab(|| {
        let _server = Server::start()?;
        let solo = Solo::start(SITE)?;
        wait_for(&solo, "16 of 16 clients served", || get(2..=17, "/"))?;

        let diff = |allowed: &str| {
            let path = format!("{FILES}/new.toml");
            fs::write(&path, format!("{SITE}policy = [{{ allow_clients = ['{allowed}'] }}]"))?;
            run(&solo, &["config", "diff", &path])
        };
        let narrow = diff("127.0.1.16/28")?;
        ensure!(narrow.contains(WARNING), "{narrow}");
        ensure!(!diff("127.0.1.0/24")?.contains("shuts out"));

        let tried = run(&solo, &["ban", "add", "127.0.1.0/28", "--dry-run"])?;
        ensure!(tried.contains(WARNING), "{tried}");
        ensure!(!run(&solo, &["ban", "list"])?.contains("127.0.1.0"));
        ensure!(!run(&solo, &["ban", "add", "127.0.1.2"])?.contains("shuts out"));
        wait_for(&solo, "bans: 1 in force, 0 hits", || Ok(()))?;
        // The ban resets the connection.
        let _ = get(2..=2, "/");
        wait_for(&solo, "bans: 1 in force, 1 hits", || Ok(())).map(drop)
    })
}
