//! The program continues from the state directories of a released version: see `ha/fixtures/released/README.md`.
//!
//! A node ignores a file beside the log that it cannot read, so each file is checked by its effect.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::net::{Lab, Link};
use cygnet_lab::page_port::named;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT};
use cygnet_lab::peers::cygnet::{self, LIMIT};
use cygnet_lab::probe::unix_ms;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::{clock, command, enter, inside, wait};

/// The time of day ten seconds after the pair was stopped.
const RESTART_UNIX_S: i64 = 1_798_582_064;
/// The times of the events that waited for the hook.
const WAITING_UNIX_MS: [&str; 3] = ["1798582043619", "1798582049754", "1798582052313"];
/// The kinds of the conditions that were open.
const OPEN: [&str; 2] = ["server-failed", "failing-hook"];
const CERTIFICATE_NOT_AFTER: u64 = 1_956_348_446;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../ha/fixtures/released/9434252").join(name)
}

fn build_network() -> Result<Lab> {
    let mut lab = Lab::new()?;
    lab.add_bridge("front")?;
    for (node, host) in [(BALANCERS[0], 1), (BALANCERS[1], 2), (CLIENT, 50)] {
        lab.add_node(node, &[Link::new(FRONT, "front", &format!("10.77.0.{host}/24"))])?;
    }
    // The configuration names this file. The mount is the lab's own.
    command::run("mount", &["-t", "tmpfs", "released", "/srv"])?;
    fs::create_dir("/srv/pair")?;
    fs::copy(fixture("pebble.crt"), "/srv/pair/pebble.crt")?;
    Ok(lab)
}

/// Starts a node on a copy of its state directory.
fn start(node: &str, host: u8) -> Result<Process> {
    let (state, file) = (cygnet::state_dir(node), cygnet::config_file(node));
    command::run("cp", &[Path::new("-r"), &fixture(node), &state])?;
    command::run("chmod", &[Path::new("-R"), Path::new("go="), &state])?;
    let text = format!(
        "name = \"{node}\"\ninterface = \"{FRONT}\"\npriority = {}\nstate_dir = \"{}\"\napi = \"{}\"\n\
         [cluster]\nname = \"released\"\naddress = \"10.77.0.{host}:7300\"\n",
        200 - 50 * host,
        state.display(),
        cygnet::api(node).display()
    );
    fs::write(&file, text)?;
    let mut command = in_node(node, cygnet::program()?);
    command.args(["run", "--config", &file]).envs(clock::environment(node)?);
    clock::set(node, RESTART_UNIX_S - i64::try_from(unix_ms() / 1000)?)?;
    Process::start(node, command)
}

/// Starts an HTTP server that accepts everything, and returns the text of all its requests.
fn serve(node: &str, address: &str) -> Result<Arc<Mutex<String>>> {
    let listener = inside::call(node, || Ok(TcpListener::bind(address)?))?;
    let received = Arc::<Mutex<String>>::default();
    let record = Arc::clone(&received);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A pause ends a request, so it needs no parser.
            let mut request = Vec::new();
            let _ = stream.set_read_timeout(Some(Duration::from_millis(200)));
            let _ = stream.read_to_end(&mut request);
            record.lock().expect("no thread has panicked").push_str(&String::from_utf8_lossy(&request));
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    });
    Ok(received)
}

/// Requests the site with the stored cookie, and returns the head of the response.
fn visit_site() -> Result<String> {
    let header = fs::read_to_string(fixture("cookie.txt"))?;
    let cookie = header.split([' ', ';']).nth(1).context("no cookie")?;
    let mut curl = in_node(CLIENT, "curl");
    curl.args([
        "--silent",
        "--include",
        "--insecure",
        "--noproxy",
        "*",
        "--max-time",
        "5",
        "--cookie",
        cookie,
    ]);
    curl.args(["--resolve", "www.released.example:8443:10.77.0.100", "https://www.released.example:8443/"]);
    Ok(String::from_utf8(curl.output()?.stdout)?.to_lowercase())
}

#[test]
fn a_pair_of_the_third_release_continues_with_its_hooks_conditions_statistics_and_site() -> Result<()> {
    enter::once(|| {
        let _lab = build_network()?;
        let chat = serve(BALANCERS[0], "10.77.0.1:8080")?;
        serve(CLIENT, "10.77.0.50:8080")?;
        let nodes = [start(BALANCERS[0], 1)?, start(BALANCERS[1], 2)?];

        wait::until(LIMIT, "the events that waited", || {
            let chat = chat.lock().unwrap();
            Ok(WAITING_UNIX_MS.iter().all(|time| chat.contains(time)).then_some(()))
        })
        .with_context(|| format!("the hook got {}", chat.lock().unwrap()))?;
        ensure!(chat.lock().unwrap().contains("Bearer not-a-real-secret"), "the hook lost its secret");

        wait::until(2 * LIMIT, "the all-clears of the open conditions", || {
            let events =
                BALANCERS.map(|node| cygnet::get(node, "/v1/events").unwrap_or_default().to_string());
            Ok(OPEN.iter().all(|kind| events.concat().contains(&format!("{kind}-cleared"))).then_some(()))
        })?;

        for node in BALANCERS {
            let status = cygnet::get(node, "/v1/status")?;
            ensure!(status["config"]["running"] == 5, "{node}: {status}");
            let stats = cygnet::get(node, "/v1/stats")?;
            ensure!(named(&stats["services"], "web")["figures"]["total"] == 40, "{node}: {stats}");
            let certificates = cygnet::get(node, "/v1/certificates")?;
            ensure!(certificates["acme"][0]["not_after"] == CERTIFICATE_NOT_AFTER, "{node}: {certificates}");
        }

        let head =
            wait::until(LIMIT, "the site", || Ok(Some(visit_site()?).filter(|head| head.contains(" 200"))))?;
        ensure!(!head.contains("set-cookie"), "the stored cookie was replaced: {head}");

        for log in nodes.iter().map(Process::log) {
            ensure!(!log.contains("cannot read") && !log.contains("cannot be read"), "{log}");
        }
        Ok(())
    })
}
