//! The program continues from the state directories of a released version: see `ha/fixtures/released/README.md`.
//!
//! A node ignores a file beside the log that it cannot read, so each file is checked by its effect.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use cygnet_lab::net::{Lab, Link};
use cygnet_lab::page_port::named;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT};
use cygnet_lab::peers::cygnet::{self, Cygnet, LIMIT};
use cygnet_lab::probe::unix_ms;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::{clock, command, enter, inside, wait};
use serde_json::{Value, json};

/// A check of something that the stored pairs of only some releases have.
type Check = fn(&Release) -> Result<()>;

/// The values that the stored pair of a release must still show.
struct Release {
    commit: &'static str,
    /// The time of day ten seconds after the pair was stopped.
    restart_unix_s: i64,
    /// The times of the events that waited for the hook.
    waiting_unix_ms: &'static [&'static str],
    /// The kinds of the conditions that were open.
    open: &'static [&'static str],
    /// The end of the site's ACME certificate, if there is a site.
    certificate_not_after: Option<u64>,
    checks: &'static [Check],
}

const FIRST: Release = Release {
    commit: "3b59fad",
    restart_unix_s: 1_797_915_468,
    waiting_unix_ms: &[],
    open: &[],
    certificate_not_after: None,
    checks: &[],
};

const SECOND: Release = Release {
    commit: "c129c41",
    restart_unix_s: 1_798_273_054,
    waiting_unix_ms: &["1798273029048", "1798273029184", "1798273032645", "1798273040128", "1798273043941"],
    open: &[],
    certificate_not_after: None,
    checks: &[has_machine_and_name],
};

const THIRD: Release = Release {
    commit: "9434252",
    restart_unix_s: 1_798_582_064,
    waiting_unix_ms: &["1798582043619", "1798582049754", "1798582052313"],
    open: &["server-failed", "failing-hook"],
    certificate_not_after: Some(1_956_348_446),
    checks: &[has_machine_and_name, has_statistics, has_site],
};

const FOURTH: Release = Release {
    commit: "754d506",
    restart_unix_s: 1_798_764_541,
    waiting_unix_ms: &["1798764521212", "1798764526696", "1798764529289"],
    open: &["failing-hook"],
    certificate_not_after: Some(1_956_530_923),
    checks: &[has_machine_and_name, has_statistics, has_site],
};

const FIFTH: Release = Release {
    commit: "816c27a",
    restart_unix_s: 1_798_881_355,
    waiting_unix_ms: &["1798881337131", "1798881341486", "1798881343770"],
    open: &["failing-hook"],
    certificate_not_after: Some(1_956_647_738),
    checks: &[has_machine_and_name, has_statistics, has_site],
};

const SIXTH: Release = Release {
    commit: "251f8fd",
    restart_unix_s: 1_799_064_954,
    waiting_unix_ms: &["1799064860952", "1799064939272", "1799064943190"],
    open: &["failing-hook"],
    certificate_not_after: Some(1_956_831_331),
    checks: &[has_machine_and_name, has_statistics, has_site, has_bans, has_shared_passwords],
};

const SEVENTH: Release = Release {
    commit: "3d69b17",
    restart_unix_s: 1_799_175_018,
    waiting_unix_ms: &["1799175000176", "1799175004332", "1799175004720", "1799175006954"],
    open: &["failing-hook"],
    certificate_not_after: Some(1_956_941_401),
    checks: &[has_machine_and_name, has_statistics, has_site, has_bans, has_shared_passwords],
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

    /// A response that the release itself gave about its pair.
    fn response(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.file(name))?)?)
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
    // The mount is the lab's own.
    command::run("mount", &["-t", "tmpfs", "released", "/srv"])?;
    if release.certificate_not_after.is_some() {
        // The configuration names this file.
        fs::create_dir("/srv/pair")?;
        fs::copy(release.file("pebble.crt"), "/srv/pair/pebble.crt")?;
    }
    Ok(lab)
}

/// Starts a node on a copy of its state directory.
fn start(release: &Release, node: &str, host: u8) -> Result<Cygnet> {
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
    Ok(Cygnet { name: node.to_owned(), process: Process::start(node, command)? })
}

/// Starts an HTTP server that accepts everything, and returns the text of all its requests.
fn serve(node: &str, address: &str) -> Result<Arc<Mutex<String>>> {
    let listener = inside::call(node, || Ok(TcpListener::bind(address)?))?;
    let received = Arc::<Mutex<String>>::default();
    let record = Arc::clone(&received);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A health check closes its connection without a request.
            let Ok(request) = read_request(&stream) else { continue };
            record.lock().expect("no thread has panicked").push_str(&request);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    });
    Ok(received)
}

/// Reads the head of a request, and the body that its `Content-Length` announces.
fn read_request(stream: &TcpStream) -> Result<String> {
    stream.set_read_timeout(Some(LIMIT))?;
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut request)? > 0, "the connection has ended");
    }
    let head = request.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
    reader.take(length.parse()?).read_to_string(&mut request)?;
    Ok(request)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// These fields of each entry of a list. A later program may add others.
fn columns(entries: &Value, fields: &[&str]) -> Value {
    let row = |entry: &Value| fields.iter().map(|field| entry[field].clone()).collect::<Value>();
    list(entries).iter().map(row).collect()
}

fn server(node: &str, service: &str, name: &str) -> Result<Value> {
    let shown = cygnet::get(node, &format!("/v1/servers?service={service}"))?;
    Ok(named(&shown["servers"], name).clone())
}

fn text_of_version(node: &Cygnet, version: u64) -> Result<String> {
    let shown = node.json(&["config", "show", "--version", &version.to_string()])?;
    Ok(shown["text"].as_str().context("no text")?.to_owned())
}

/// Requests a path of the site until the response has this status, and returns the response in lower case.
fn visit_site(path: &str, options: &[&str], status: u16) -> Result<String> {
    let mut last = String::new();
    let outcome = wait::until(LIMIT, &format!("{status} for {path} with {options:?}"), || {
        let mut curl = in_node(CLIENT, "curl");
        curl.args(["--silent", "--include", "--insecure", "--noproxy", "*", "--max-time", "5"]).args(options);
        curl.args(["--resolve", "www.released.example:8443:10.77.0.100"]);
        curl.arg(format!("https://www.released.example:8443{path}"));
        last = String::from_utf8(curl.output()?.stdout)?.to_lowercase();
        Ok((last.split(' ').nth(1) == Some(&status.to_string())).then(|| last.clone()))
    });
    outcome.context(last)
}

#[test]
fn a_pair_of_the_first_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&FIRST)
}

#[test]
fn a_pair_of_the_second_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&SECOND)
}

#[test]
fn a_pair_of_the_third_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&THIRD)
}

#[test]
fn a_pair_of_the_fourth_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&FOURTH)
}

#[test]
fn a_pair_of_the_fifth_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&FIFTH)
}

#[test]
fn a_pair_of_the_sixth_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&SIXTH)
}

#[test]
fn a_pair_of_the_seventh_release_has_all_its_data_and_rolls_back() -> Result<()> {
    pair_continues(&SEVENTH)
}

fn pair_continues(release: &Release) -> Result<()> {
    enter::once(|| {
        let _lab = build_network(release)?;
        let chat = serve(BALANCERS[0], "10.77.0.1:8080")?;
        serve(CLIENT, "10.77.0.50:8080")?;
        let nodes = [start(release, BALANCERS[0], 1)?, start(release, BALANCERS[1], 2)?];
        for node in &nodes {
            node.wait_status(LIMIT, "the stored version and a quorum", |status| {
                status.config.running == 5 && status.quorum.reached
            })?;
        }

        delivers_waiting_events(release, &chat)?;
        clears_open_conditions(release)?;
        for node in &nodes {
            has_history(release, node)?;
            has_cluster_data(release, node)?;
        }
        for check in release.checks {
            check(release)?;
        }
        rolls_back(&nodes)?;

        for log in nodes.iter().map(|node| node.process.log()) {
            ensure!(!log.contains("cannot read") && !log.contains("cannot be read"), "{log}");
        }
        Ok(())
    })
}

fn delivers_waiting_events(release: &Release, chat: &Mutex<String>) -> Result<()> {
    let received = || chat.lock().expect("no thread has panicked").clone();
    for time in release.waiting_unix_ms {
        wait::until(LIMIT, &format!("the event of {time}"), || Ok(received().contains(time).then_some(())))
            .with_context(|| format!("the hook got {}", received()))?;
        ensure!(received().contains("Bearer not-a-real-secret"), "the hook lost its secret");
    }
    Ok(())
}

fn clears_open_conditions(release: &Release) -> Result<()> {
    wait::until(2 * LIMIT, "the all-clears of the open conditions", || {
        let events = BALANCERS.map(|node| cygnet::get(node, "/v1/events").unwrap_or_default().to_string());
        Ok(release.open.iter().all(|kind| events.concat().contains(&format!("{kind}-cleared"))).then_some(()))
    })
}

/// The node parses each version to count its `change`.
fn has_history(release: &Release, node: &Cygnet) -> Result<()> {
    const FIELDS: &[&str] = &["version", "author", "unix_ms", "comment", "change", "files"];
    let stored = columns(&release.response("history.json")?["versions"], FIELDS);
    let shown = columns(&node.json(&["config", "history"])?["versions"], FIELDS);
    ensure!(shown == stored, "{} shows {shown} instead of {stored}", node.name);

    for version in 1..=4 {
        let text = text_of_version(node, version)?;
        let head = format!("# version {version} of a configuration, with a comment and an umlaut: Grüße\n");
        ensure!(text.starts_with(&head) && text.contains(&format!("weight = {version}\n")), "{text}");
    }
    ensure!(text_of_version(node, 5)? == fs::read_to_string(release.file("cluster.toml"))?);
    Ok(())
}

/// Checks what each release keeps in the log beside the configuration.
fn has_cluster_data(release: &Release, node: &Cygnet) -> Result<()> {
    const FIELDS: &[&str] = &["client", "service", "server"];
    let stored = columns(&release.response("clients.json")?["clients"], FIELDS);
    let shown = columns(&node.json(&["clients", "list"])?["clients"], FIELDS);
    ensure!(shown == stored, "{} remembers {shown} instead of {stored}", node.name);

    let members = columns(&node.get("/v1/cluster/members")?["members"], &["name", "voter"]);
    ensure!(members == json!([["lb1", true], ["lb2", true]]), "{members}");

    let certificates = node.get("/v1/certificates")?;
    let shop = named(&certificates["certificates"], "shop");
    ensure!(shop["content"]["names"] == json!(["shop.example"]), "{certificates}");

    let drained = server(&node.name, "web", "s2")?;
    ensure!(drained["admin"] == "drain", "{drained}");

    let events = node.get("/v1/cluster/events")?;
    let first = &events["events"][0];
    let is_stored = first["unix_ms"].as_i64().is_some_and(|time| time / 1000 < release.restart_unix_s - 10);
    ensure!(first["number"] == 1 && is_stored, "{first}");
    Ok(())
}

/// The lab has no name server, so the host's address is the stored one.
fn has_machine_and_name(_: &Release) -> Result<()> {
    for node in BALANCERS {
        let drained = server(node, "db", "db2")?;
        ensure!(drained["admin"] == "drain" && drained["machine"]["comment"] == "new disk", "{drained}");
        let resolved = server(node, "named", "n1")?;
        ensure!(resolved["address"] == "10.77.0.50:8080", "{resolved}");
    }
    Ok(())
}

fn has_statistics(_: &Release) -> Result<()> {
    for node in BALANCERS {
        let stats = cygnet::get(node, "/v1/stats")?;
        ensure!(named(&stats["services"], "web")["figures"]["total"] == 40, "{node}: {stats}");
    }
    Ok(())
}

fn has_site(release: &Release) -> Result<()> {
    for node in BALANCERS {
        let certificates = cygnet::get(node, "/v1/certificates")?;
        let not_after = certificates["acme"][0]["not_after"].as_u64();
        ensure!(not_after == release.certificate_not_after, "{node}: {certificates}");
    }
    let header = fs::read_to_string(release.file("cookie.txt"))?;
    let cookie = header.split([' ', ';']).nth(1).context("no cookie")?;
    let response = visit_site("/", &["--cookie", cookie], 200)?;
    ensure!(!response.contains("set-cookie"), "the stored cookie was replaced: {response}");
    Ok(())
}

fn has_bans(_: &Release) -> Result<()> {
    let stored = json!([["198.51.100.7/32", "guessed passwords"], ["2001:db8::/48", "guessed passwords"]]);
    for node in BALANCERS {
        let shown = columns(&cygnet::get(node, "/v1/bans")?["bans"], &["network", "comment"]);
        ensure!(shown == stored, "{node}: {shown}");
    }
    Ok(())
}

/// Version N of the configuration has its own version of the password file, with the users 1 to N.
fn has_shared_passwords(_: &Release) -> Result<()> {
    visit_site("/private", &["--user", "user2:not-a-real-password"], 200)?;
    visit_site("/private", &["--user", "user4:not-a-real-password"], 401)?;
    // It lets the users 3 and 4 back in.
    let output = cygnet::command_against(BALANCERS[1], &["config", "rollback", "4", "--yes", "--force"])?;
    ensure!(output.status.success(), "{output:?}");
    visit_site("/private", &["--user", "user4:not-a-real-password"], 200).map(drop)
}

/// In version N of the configuration, the server s1 has the weight N.
fn rolls_back(nodes: &[Cygnet; 2]) -> Result<()> {
    nodes[0].json(&["config", "rollback", "3", "--yes"])?;
    for node in nodes {
        wait::until(LIMIT, &format!("version 3 to run again on {}", node.name), || {
            Ok((server(&node.name, "web", "s1")?["weight"] == 3).then_some(()))
        })?;
        ensure!(node.json(&["config", "show"])?["text"] == text_of_version(node, 3)?);
    }
    Ok(())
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

#[test]
fn a_standalone_node_of_the_seventh_release_continues_with_its_history_drain_and_ca() -> Result<()> {
    standalone_continues(&Standalone {
        release: &SEVENTH,
        restart_unix_s: 1_799_175_027,
        versions_unix_ms: [1_799_175_014_028, 1_799_175_009_125],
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
        let node = Cygnet { name: NODE.to_owned(), process: Process::start(NODE, command)? };

        wait::until(2 * LIMIT, "the all-clear of the open condition", || {
            let events = cygnet::get(NODE, "/v1/events").unwrap_or_default();
            Ok(events.to_string().contains("no-server-cleared").then_some(()))
        })?;
        let stats = cygnet::get(NODE, "/v1/stats")?;
        let site = named(&stats["services"], "localhost");
        ensure!(site["figures"]["total"] == 1, "{stats}");
        ensure!(named(&site["servers"], "127.0.0.1-3001")["state"] == "drained", "{stats}");

        let history = node.json(&["config", "history"])?;
        let times = list(&history["versions"]).iter().map(|version| &version["unix_ms"]);
        ensure!(times.eq(&stored.versions_unix_ms), "{history}");

        let mut curl = in_node(NODE, "curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "20", "--cacert"]);
        curl.arg(release.file("standalone/node/authority.crt")).arg("https://localhost:8443/hello");
        let response = curl.envs(clock).output()?;
        ensure!(response.stdout == b"hello", "a client that trusts the stored CA got {response:?}");

        let first = text_of_version(&node, 1)?;
        ensure!(first.contains("[[site]]") && first != text_of_version(&node, 2)?, "{first}");
        node.json(&["config", "rollback", "1", "--yes"])?;
        node.wait_status(LIMIT, "the rollback to run", |status| status.config.running == 3)?;
        ensure!(node.json(&["config", "show"])?["text"] == first);
        Ok(())
    })
}
