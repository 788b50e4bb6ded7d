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
use serde_json::Value;

/// The values that the stored pair of a release must still show.
struct Release {
    commit: &'static str,
    /// The time of day ten seconds after the pair was stopped.
    restart_unix_s: i64,
    /// The times of the events that waited for the hook.
    waiting_unix_ms: [&'static str; 3],
    /// The kinds of the conditions that were open.
    open: &'static [&'static str],
    certificate_not_after: u64,
}

const THIRD: Release = Release {
    commit: "9434252",
    restart_unix_s: 1_798_582_064,
    waiting_unix_ms: ["1798582043619", "1798582049754", "1798582052313"],
    open: &["server-failed", "failing-hook"],
    certificate_not_after: 1_956_348_446,
};

const FOURTH: Release = Release {
    commit: "754d506",
    restart_unix_s: 1_798_764_541,
    waiting_unix_ms: ["1798764521212", "1798764526696", "1798764529289"],
    open: &["failing-hook"],
    certificate_not_after: 1_956_530_923,
};

const FIFTH: Release = Release {
    commit: "816c27a",
    restart_unix_s: 1_798_881_355,
    waiting_unix_ms: ["1798881337131", "1798881341486", "1798881343770"],
    open: &["failing-hook"],
    certificate_not_after: 1_956_647_738,
};

const SIXTH: Release = Release {
    commit: "251f8fd",
    restart_unix_s: 1_799_064_954,
    waiting_unix_ms: ["1799064860952", "1799064939272", "1799064943190"],
    open: &["failing-hook"],
    certificate_not_after: 1_956_831_331,
};

/// The values that the stored standalone node of a release must still show.
struct Standalone {
    release: &'static Release,
    /// The time of day ten seconds after the node was stopped.
    restart_unix_s: i64,
    /// The times of the configuration's versions, the newest first.
    versions_unix_ms: [u64; 2],
}

impl Release {
    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../ha/fixtures/released").join(self.commit).join(name)
    }

    /// Copies a state directory, with the permissions that git does not keep.
    fn copy_state(&self, name: &str, to: &Path) -> Result<()> {
        command::run("cp", &[Path::new("-r"), &self.file(name), to])?;
        command::run("chmod", &[Path::new("-R"), Path::new("go="), to]).map(drop)
    }
}

/// The environment of a program whose clock shows this time now.
fn clock_at(node: &str, unix_s: i64) -> Result<Vec<(&'static str, String)>> {
    let environment = clock::environment(node)?;
    clock::set(node, unix_s - i64::try_from(unix_ms() / 1000)?)?;
    Ok(environment)
}

fn build_network(release: &Release) -> Result<Lab> {
    let mut lab = Lab::new()?;
    lab.add_bridge("front")?;
    for (node, host) in [(BALANCERS[0], 1), (BALANCERS[1], 2), (CLIENT, 50)] {
        lab.add_node(node, &[Link::new(FRONT, "front", &format!("10.77.0.{host}/24"))])?;
    }
    // The configuration names this file. The mount is the lab's own.
    command::run("mount", &["-t", "tmpfs", "released", "/srv"])?;
    fs::create_dir("/srv/pair")?;
    fs::copy(release.file("pebble.crt"), "/srv/pair/pebble.crt")?;
    Ok(lab)
}

/// Starts a node on a copy of its state directory.
fn start(release: &Release, node: &str, host: u8) -> Result<Process> {
    let (state, file) = (cygnet::state_dir(node), cygnet::config_file(node));
    release.copy_state(node, &state)?;
    let text = format!(
        "name = \"{node}\"\ninterface = \"{FRONT}\"\npriority = {}\nstate_dir = \"{}\"\napi = \"{}\"\n\
         [cluster]\nname = \"released\"\naddress = \"10.77.0.{host}:7300\"\n",
        200 - 50 * host,
        state.display(),
        cygnet::api(node).display()
    );
    fs::write(&file, text)?;
    let mut command = in_node(node, cygnet::program()?);
    command.args(["run", "--config", &file]).envs(clock_at(node, release.restart_unix_s)?);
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
fn visit_site(release: &Release) -> Result<String> {
    let header = fs::read_to_string(release.file("cookie.txt"))?;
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
    pair_continues(&THIRD)
}

#[test]
fn a_pair_of_the_fourth_release_continues_with_its_hooks_conditions_statistics_and_site() -> Result<()> {
    pair_continues(&FOURTH)
}

#[test]
fn a_pair_of_the_fifth_release_continues_with_its_hooks_conditions_statistics_and_site() -> Result<()> {
    pair_continues(&FIFTH)
}

#[test]
fn a_pair_of_the_sixth_release_continues_with_its_hooks_conditions_statistics_and_site() -> Result<()> {
    pair_continues(&SIXTH)
}

fn pair_continues(release: &Release) -> Result<()> {
    enter::once(|| {
        let _lab = build_network(release)?;
        let chat = serve(BALANCERS[0], "10.77.0.1:8080")?;
        let received = || chat.lock().expect("no thread has panicked").clone();
        serve(CLIENT, "10.77.0.50:8080")?;
        let nodes = [start(release, BALANCERS[0], 1)?, start(release, BALANCERS[1], 2)?];

        wait::until(LIMIT, "the events that waited", || {
            let chat = received();
            Ok(release.waiting_unix_ms.iter().all(|time| chat.contains(time)).then_some(()))
        })
        .with_context(|| format!("the hook got {}", received()))?;
        ensure!(received().contains("Bearer not-a-real-secret"), "the hook lost its secret");

        wait::until(2 * LIMIT, "the all-clears of the open conditions", || {
            let events =
                BALANCERS.map(|node| cygnet::get(node, "/v1/events").unwrap_or_default().to_string());
            Ok(release
                .open
                .iter()
                .all(|kind| events.concat().contains(&format!("{kind}-cleared")))
                .then_some(()))
        })?;

        for node in BALANCERS {
            let status = cygnet::get(node, "/v1/status")?;
            ensure!(status["config"]["running"] == 5, "{node}: {status}");
            let stats = cygnet::get(node, "/v1/stats")?;
            ensure!(named(&stats["services"], "web")["figures"]["total"] == 40, "{node}: {stats}");
            let certificates = cygnet::get(node, "/v1/certificates")?;
            ensure!(
                certificates["acme"][0]["not_after"] == release.certificate_not_after,
                "{node}: {certificates}"
            );
        }

        let head = wait::until(LIMIT, "the site", || {
            Ok(Some(visit_site(release)?).filter(|head| head.contains(" 200")))
        })?;
        ensure!(!head.contains("set-cookie"), "the stored cookie was replaced: {head}");

        for log in nodes.iter().map(Process::log) {
            ensure!(!log.contains("cannot read") && !log.contains("cannot be read"), "{log}");
        }
        Ok(())
    })
}

#[test]
fn a_standalone_node_of_the_fourth_release_continues_with_its_history_drain_and_ca() -> Result<()> {
    standalone_continues(&Standalone {
        release: &FOURTH,
        restart_unix_s: 1_798_764_731,
        versions_unix_ms: [1_798_764_718_100, 1_798_764_713_721],
    })
}

#[test]
fn a_standalone_node_of_the_fifth_release_continues_with_its_history_drain_and_ca() -> Result<()> {
    standalone_continues(&Standalone {
        release: &FIFTH,
        restart_unix_s: 1_798_881_364,
        versions_unix_ms: [1_798_881_351_709, 1_798_881_347_640],
    })
}

#[test]
fn a_standalone_node_of_the_sixth_release_continues_with_its_history_drain_and_ca() -> Result<()> {
    standalone_continues(&Standalone {
        release: &SIXTH,
        restart_unix_s: 1_799_064_980,
        versions_unix_ms: [1_799_064_966_736, 1_799_064_961_926],
    })
}

fn standalone_continues(stored: &Standalone) -> Result<()> {
    const NODE: &str = BALANCERS[0];
    let release = stored.release;
    enter::once(|| {
        let _lab = build_network(release)?;
        let home = Path::new("/srv/home");
        let state = home.join(".local/state/cygnet");
        fs::create_dir_all(&state)?;
        release.copy_state("standalone/node", &state.join("node"))?;
        fs::copy(release.file("standalone/site.toml"), home.join("site.toml"))?;
        serve(NODE, "127.0.0.1:3000")?;
        // The lab finds a node's API under this name.
        std::os::unix::fs::symlink(state.join("cygnet.sock"), cygnet::api(NODE))?;

        let clock = clock_at(NODE, stored.restart_unix_s)?;
        let mut command = in_node(NODE, cygnet::program()?);
        command.args(["run", "site.toml"]).current_dir(home);
        command.env("HOME", home).env_remove("XDG_STATE_HOME").envs(clock.clone());
        let _node = Process::start(NODE, command)?;

        wait::until(2 * LIMIT, "the all-clear of the open condition", || {
            let events = cygnet::get(NODE, "/v1/events").unwrap_or_default();
            Ok(events.to_string().contains("no-server-cleared").then_some(()))
        })?;
        let stats = cygnet::get(NODE, "/v1/stats")?;
        let site = named(&stats["services"], "localhost");
        ensure!(site["figures"]["total"] == 1, "{stats}");
        ensure!(named(&site["servers"], "127.0.0.1-3001")["state"] == "drained", "{stats}");

        let history = cygnet::command_against(NODE, &["config", "history", "-o", "json"])?;
        let history: Value = serde_json::from_slice(&history.stdout)?;
        let versions = history["versions"].as_array().context("no versions")?;
        ensure!(versions.iter().map(|version| &version["unix_ms"]).eq(&stored.versions_unix_ms), "{history}");

        let mut curl = in_node(NODE, "curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "20", "--cacert"]);
        curl.arg(release.file("standalone/node/authority.crt")).arg("https://localhost:8443/hello");
        let response = curl.envs(clock).output()?;
        ensure!(response.stdout == b"hello", "a client that trusts the stored CA got {response:?}");
        Ok(())
    })
}
