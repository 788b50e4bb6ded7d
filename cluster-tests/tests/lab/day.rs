//! Runs pages of the manual and the transcripts in `day/` command by command, and compares each output and exit status.
//!
//! After a change of wording, `CYGNET_RECORD=1 cargo nextest run -p cygnet-cluster-tests day::` updates the files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::net::{Lab, Link, nft};
use cygnet_lab::pair::{BACK, BALANCERS, FRONT, Pair, SERVERS, VIP, WITNESS};
use cygnet_lab::pebble::Pebble;
use cygnet_lab::peers::cygnet::{LIMIT, program};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::transcript::{Step, abridge, matches_page, steps};
use cygnet_lab::{command, enter, inside, wait};

const TUTORIAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/start/tutorial.md");
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/deploy.md");
const TRANSCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/day");
/// If set, output that differs from the page is written into the page.
const RECORD: &str = "CYGNET_RECORD";
/// The words of commands that change nothing.
const QUERIES: [&str; 7] = ["status", "vip", "why", "members", "history", "list", "remaining"];
/// Gives a node a name and folders of its own: `/etc/cygnet`, `/var/lib`, `/run/cygnet`.
const HOST: &str = "set -e; d=$1; shift; hostname \"${d##*/}\"; mkdir -p $d/etc/cygnet $d/lib/cygnet $d/run; \
    mount --bind $d/etc/cygnet /etc/cygnet; mount --bind $d/lib /var/lib; mount --bind $d/run /run/cygnet; \
    cd $d; exec \"$@\"";
/// Mounts a private copy of `/etc` once, for all nodes. `hosts` is copied first, so that it is writable without root.
const PLACES: &str = "set -e; cd /run/lab; mkdir -p /run/cygnet etc/cygnet work; cat /etc/hosts >etc/hosts; \
    mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/lab/etc,workdir=/run/lab/work /etc";

/// The machines of the page.
struct Hosts {
    lab: Lab,
    units: BTreeMap<String, Process>,
    /// The nodes whose unit starts at boot.
    enabled: BTreeSet<String>,
    off: BTreeSet<String>,
    /// The `export` command of each node's shell.
    exports: BTreeMap<String, String>,
    /// The last one that was printed: the page has `cyg1-...` for it.
    token: String,
}

fn folder(node: &str) -> PathBuf {
    Path::new(enter::FILES).join("hosts").join(node)
}

fn on_host(node: &str, words: &[&str]) -> Command {
    let mut command = in_node(node, "unshare");
    command.args(["--mount", "--uts", "sh", "-c", HOST, "host"]).arg(folder(node)).args(words);
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{}/bin:{path}", enter::FILES)).env("USER", "root").env("COLUMNS", "80");
    // The commands would find a `cygnet run FILE` in the real home directory.
    command.env("HOME", folder(node));
    command.env("no_proxy", "*").env_remove("SUDO_USER");
    command
}

/// The processes in the network namespace of a node.
fn processes(node: &str) -> Result<Vec<u32>> {
    let network = std::fs::metadata(Path::new("/run/netns").join(node))?.ino();
    let is_there = |pid: &u32| {
        std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|of_process| of_process.ino() == network)
    };
    let all = std::fs::read_dir("/proc")?.flatten();
    Ok(all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_there).collect())
}

fn said_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn interfaces(node: &str) -> &'static [&'static str] {
    if node == WITNESS { &[BACK] } else { &[FRONT, BACK] }
}

impl Hosts {
    fn new(lab: Lab) -> Self {
        Self {
            lab,
            units: BTreeMap::new(),
            enabled: BTreeSet::new(),
            off: BTreeSet::new(),
            exports: BTreeMap::new(),
            token: String::new(),
        }
    }

    /// `start` returns when the node responds, as with `Type=notify`.
    fn start(&mut self, node: &str) -> Result<()> {
        ensure!(self.enabled.contains(node), "{node} would stay down after its next boot: enable the unit");
        let unit = Process::start(&format!("cygnet-{node}"), on_host(node, &["cygnet", "run"]))?;
        self.units.insert(node.to_owned(), unit);
        wait::until(LIMIT, &format!("{node} to answer"), || {
            let status = on_host(node, &["cygnet", "status"]).output()?;
            Ok((!status.stdout.is_empty()).then_some(()))
        })
    }

    /// Emulates the systemctl commands of the page, and returns their output.
    fn systemctl(&mut self, node: &str, words: &[&str]) -> Result<Option<&'static str>> {
        match words {
            ["enable", "--now", _] => {
                self.enabled.insert(node.to_owned());
                self.start(node).map(|()| None)
            }
            ["start", _] => self.start(node).map(|()| None),
            ["stop", _] => self.units.remove(node).context("not started")?.stop(LIMIT).map(|_| None),
            ["is-active", _] => Ok(Some(if self.units.contains_key(node) { "active" } else { "inactive" })),
            other => bail!("systemctl {other:?}: not in this lab"),
        }
    }

    /// Cuts the host off, and kills all its processes, which after an upgrade differ from the one that was started.
    fn power_off(&mut self, node: &str) -> Result<()> {
        // All at once: a guard must not see its node die.
        let all = processes(node)?;
        command::signal(Signal::Stop, &all)?;
        for interface in interfaces(node) {
            self.lab.cut_port(node, interface)?;
        }
        command::signal(Signal::Kill, &all)?;
        if self.lab.holders(VIP)?.iter().any(|holder| holder == node) {
            self.lab.remove_address(node, FRONT, VIP, 32)?;
        }
        self.off.insert(node.to_owned());
        self.units.remove(node).context("not started").map(drop)
    }

    /// Boots a host that is off, before a command runs on it. One that has lost its folder is a new machine.
    fn boot(&mut self, node: &str) -> Result<()> {
        if !self.off.remove(node) {
            return Ok(());
        }
        for interface in interfaces(node) {
            self.lab.heal_port(node, interface)?;
        }
        if !folder(node).exists() {
            self.enabled.remove(node);
        }
        if self.enabled.contains(node) { self.start(node) } else { Ok(()) }
    }

    /// Types a command, and returns its output if that differs from the page. Another exit status is an error.
    ///
    /// A query is repeated until it matches, because a node may need a moment to learn of the others. So is a request, which
    /// may go to either server, but none may fail. Commands that change something run only once.
    fn command(&mut self, node: &str, line: &str, page: &[String], status: i32) -> Result<Option<String>> {
        self.boot(node)?;
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["poweroff", "-ff"] => return self.power_off(node).map(|()| None),
            ["reboot"] => {
                self.systemctl(node, &["stop", "cygnet"])?;
                return self.start(node).map(|()| None);
            }
            ["export", ..] => {
                self.exports.insert(node.to_owned(), format!("{line}\n"));
                return Ok(None);
            }
            ["systemctl", ref words @ ..] => {
                let said = self.systemctl(node, words)?;
                let differs = said.map_or(!page.is_empty(), |said| page != [said]);
                return Ok(differs.then(|| said.unwrap_or_default().to_owned()));
            }
            _ => {}
        }
        let is_request = words.first() == Some(&"curl");
        let repeats = is_request || words.iter().any(|word| QUERIES.contains(word));
        let typed =
            self.exports.get(node).cloned().unwrap_or_default() + &line.replace("cyg1-...", &self.token);
        let (mut said, mut code) = (String::new(), None);
        let outcome = wait::until(if repeats { LIMIT } else { Duration::ZERO }, line, || {
            let output = on_host(node, &["sh", "-c", &typed]).output()?;
            (said, code) = (said_of(&output), output.status.code());
            ensure!(!is_request || code == Some(status), "the request failed");
            let lines: Vec<&str> = said.lines().collect();
            Ok((code == Some(status) && matches_page(&lines, page)).then_some(()))
        });
        ensure!(code == Some(status), "exits with {code:?} instead of {status}:\n{said}");
        if let Some(token) = said.split_whitespace().find(|word| word.starts_with("cyg1-")) {
            token.clone_into(&mut self.token);
        }
        Ok(outcome.is_err().then_some(said))
    }
}

fn write_file(node: &str, path: &str, text: &str, append: bool) -> Result<()> {
    ensure!(
        path.starts_with("/etc/") || !path.starts_with('/'),
        "files of the page are below /etc, or relative"
    );
    let file = folder(node).join(path.trim_start_matches('/'));
    std::fs::create_dir_all(file.parent().context("a folder")?)?;
    let before = if append { std::fs::read_to_string(&file)? } else { String::new() };
    Ok(std::fs::write(file, before + text)?)
}

fn transcript(name: &str) -> String {
    format!("{TRANSCRIPTS}/{name}.md")
}

/// Performs the steps of the pages at `paths` on the machines of `lab`.
fn follow(paths: &[&str], lab: Lab) -> Result<()> {
    command::run("sh", &["-c", PLACES])?;
    let bin = Path::new(enter::FILES).join("bin");
    std::fs::create_dir_all(&bin)?;
    symlink(program()?, bin.join("cygnet"))?;
    let mut hosts = Hosts::new(lab);
    paths.iter().try_for_each(|path| follow_page(path, &mut hosts))
}

fn follow_page(path: &str, hosts: &mut Hosts) -> Result<()> {
    let page = std::fs::read_to_string(path).with_context(|| path.to_owned())?;
    let records = std::env::var_os(RECORD).is_some();
    let mut edits = Vec::new();
    for step in steps(&page)? {
        match step {
            Step::File { node, path, text, append } => {
                // At 100 ms, a pause of the machine would be a failover that the page does not show.
                let text = text.replace("interval = \"100ms\"", "interval = \"300ms\"");
                write_file(&node, &path, &text, append)?;
            }
            Step::Command { node, line, answer, status, at } => {
                let place = format!("{path}:{at}: {node}# {line}");
                let other = hosts.command(&node, &line, &answer, status).with_context(|| place.clone())?;
                let Some(said) = other else { continue };
                ensure!(records, "{place}\nprints\n{said}\nand the page has\n{}", answer.join("\n"));
                edits.push((at..at + answer.len(), abridge(&said.lines().collect::<Vec<_>>(), &answer)));
            }
        }
    }
    ensure!(!hosts.enabled.is_empty(), "the page starts no node");
    if records {
        let mut lines: Vec<String> = page.lines().map(str::to_owned).collect();
        for (old, new) in edits.into_iter().rev() {
            lines.splice(old, new);
        }
        std::fs::write(path, lines.join("\n") + "\n")?;
    }
    Ok(())
}

/// Starts a web server in `node` that responds to each request with `name` and `status`. `/health` always gets 200.
fn start_web_server(node: &str, address: &str, name: &'static str, status: &'static str) -> Result<()> {
    let listener = inside::call(node, || Ok(TcpListener::bind(address)?))?;
    let rest = format!("Content-Length: {}\r\nConnection: close\r\n\r\n{name}\n", name.len() + 1);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let rest = rest.clone();
            std::thread::spawn(move || {
                let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let status = if lines.next()?.starts_with("GET /health ") { "200 OK" } else { status };
                lines.find(String::is_empty)?;
                stream.write_all(format!("HTTP/1.1 {status}\r\n{rest}").as_bytes()).ok()
            });
        }
    });
    Ok(())
}

/// A ruleset that lets in only what the tutorial's table of ports lists.
fn firewall(page: &str) -> String {
    let cells = page.lines().filter_map(|row| row.strip_prefix("| ")?.split(" |").next());
    let rules = cells.filter_map(|cell| match cell.split_once(' ')? {
        ("TCP", ports) => Some(format!("tcp dport {{ {ports} }} accept")),
        ("UDP", ports) => Some(format!("udp dport {{ {ports} }} accept")),
        ("IP", protocol) => Some(format!("ip {protocol} accept")),
        _ => None,
    });
    format!(
        "table inet host {{ chain input {{
            type filter hook input priority filter; policy drop;
            iifname lo accept
            ct state established,related accept
            {}
        }}
        }}",
        rules.collect::<Vec<_>>().join("\n")
    )
}

#[test]
fn the_commands_of_the_tutorial_work_as_documented() -> Result<()> {
    let ruleset = firewall(&std::fs::read_to_string(TUTORIAL).context(TUTORIAL)?);
    enter::lab(|| {
        let Pair { lab, backends } = Pair::build()?;
        // Web servers take their ports.
        drop(backends);
        for ((node, address), name) in SERVERS.into_iter().zip(["web1", "web2"]) {
            start_web_server(node, address, name, "200 OK")?;
        }
        for node in BALANCERS {
            nft(node, &ruleset)?;
        }
        follow(&[TUTORIAL], lab)
    })
}

#[test]
fn three_nodes_are_changed_drained_upgraded_lost_and_recovered() -> Result<()> {
    enter::lab(|| {
        let Pair { lab, backends: _backends } = Pair::build()?;
        follow(&[&transcript("three_nodes")], lab)
    })
}

#[test]
fn the_commands_of_the_guide_to_deployments_work_as_documented() -> Result<()> {
    enter::lab(|| {
        let Pair { mut lab, backends: _backends } = Pair::build()?;
        lab.add_node(
            "ci",
            &[Link::new(FRONT, "front", "192.0.2.20/24"), Link::new(BACK, "back", "10.1.0.20/24")],
        )?;
        for (node, ip) in [("backend1", "10.1.0.11"), ("backend2", "10.1.0.12")] {
            start_web_server(node, &format!("{ip}:8001"), "blue", "200 OK")?;
            start_web_server(node, &format!("{ip}:8002"), "green", "200 OK")?;
        }
        start_web_server("backend2", "10.1.0.12:8003", "canary", "500 Internal Server Error")?;
        follow(&[&transcript("before_deploy"), DEPLOY, &transcript("after_deploy")], lab)
    })
}

#[test]
fn a_lost_pair_is_restored_from_one_file_and_orders_no_certificate_again() -> Result<()> {
    enter::lab(|| {
        let Pair { lab, backends: _backends } = Pair::build()?;
        let pebble = Pebble::start(Duration::from_secs(90 * 86_400), false)?;
        std::fs::write(Path::new(enter::FILES).join("public-root.crt"), pebble.root().to_pem()?)?;
        follow(&[&transcript("lost_pair")], lab)?;
        ensure!(pebble.issued() == 1, "{} certificates were issued", pebble.issued());
        Ok(())
    })
}

#[test]
fn a_stored_backup_of_each_format_is_restored() -> Result<()> {
    enter::lab(|| {
        let Pair { lab, backends: _backends } = Pair::build()?;
        command::run("cp", &["-r", &format!("{TRANSCRIPTS}/backups"), enter::FILES])?;
        follow(&[&transcript("stored_backups")], lab)
    })
}
