//! Runs `docs/tutorial.md` command by command, and compares each output and exit status.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::pair::Pair;
use cygnet_lab::peers::cygnet::{LIMIT, program};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::transcript::{Step, matches_page, steps};
use cygnet_lab::{command, enter, wait};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tutorial.md");
/// If set to a file, the actual output is written there and differences are ignored. For updating the page.
const RECORD: &str = "CYGNET_RECORD";
/// When recording, wait this long so that the output shows the settled state.
const SETTLED: Duration = Duration::from_secs(4);
/// Gives a node a name and folders of its own: `/etc/cygnet`, `/var/lib`, `/run/cygnet`.
const HOST: &str = "set -e; d=$1; shift; hostname \"${d##*/}\"; mkdir -p $d/etc/cygnet $d/lib/cygnet $d/run; \
    mount --bind $d/etc/cygnet /etc/cygnet; mount --bind $d/lib /var/lib; mount --bind $d/run /run/cygnet; exec \"$@\"";
/// Mounts private copies of these directories once, for all nodes.
const PLACES: &str = "set -e; cd /run/lab; mkdir -p /run/cygnet etc/cygnet work; \
    mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/lab/etc,workdir=/run/lab/work /etc";

/// The machines of the page.
#[derive(Default)]
struct Hosts {
    units: BTreeMap<String, Process>,
    /// The nodes whose unit starts at boot.
    enabled: BTreeSet<String>,
    off: BTreeSet<String>,
    /// The last one that was printed: the page has `cyg1-...` for it.
    token: String,
    /// How long a query may take to match the page.
    patience: Duration,
}

fn folder(node: &str) -> PathBuf {
    Path::new(enter::FILES).join("hosts").join(node)
}

fn on_host(node: &str, words: &[&str]) -> Command {
    let mut command = in_node(node, "unshare");
    command.args(["--mount", "--uts", "sh", "-c", HOST, "host"]).arg(folder(node)).args(words);
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{}/bin:{path}", enter::FILES)).env("USER", "root").env("COLUMNS", "80");
    command.env_remove("SUDO_USER");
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

impl Hosts {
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

    /// Kills all processes of the host, which after an upgrade differ from the one that was started.
    fn power_off(&mut self, node: &str) -> Result<()> {
        // All at once: a guard must not see its node die.
        let all = processes(node)?;
        command::signal(Signal::Stop, &all)?;
        command::signal(Signal::Kill, &all)?;
        self.off.insert(node.to_owned());
        self.units.remove(node).context("not started").map(drop)
    }

    /// Boots a host that is off, before a command runs on it.
    fn boot(&mut self, node: &str) -> Result<()> {
        if self.off.remove(node) && self.enabled.contains(node) { self.start(node) } else { Ok(()) }
    }

    /// Repeats a command until its output matches the page, because a node may need a moment to learn of the others. Commands
    /// that change something run only once.
    fn command(&mut self, node: &str, line: &str, page: &[String], status: i32) -> Result<Option<String>> {
        self.boot(node)?;
        match line.split_whitespace().collect::<Vec<&str>>()[..] {
            ["poweroff", "-ff"] => return self.power_off(node).map(|()| None),
            ["systemctl", ref words @ ..] => {
                let said = self.systemctl(node, words)?;
                let differs = said.map_or(!page.is_empty(), |said| page != [said]);
                return Ok(differs.then(|| said.unwrap_or_default().to_owned()));
            }
            _ => {}
        }
        let looks = ["status", "vip", "why", "events", "members", "history", "show", "drain status"];
        let looks = looks.iter().any(|word| line.contains(word));
        let typed = line.replace("cyg1-...", &self.token);
        let mut last = String::new();
        let outcome = wait::until(if looks { self.patience } else { Duration::ZERO }, line, || {
            let output = on_host(node, &["sh", "-c", &typed]).output()?;
            let said = said_of(&output);
            if let Some(token) = said.split_whitespace().find(|word| word.starts_with("cyg1-")) {
                self.token = token.to_owned();
            }
            let code = output.status.code().unwrap_or(-1);
            last = format!("{said}{}", if code == 0 { String::new() } else { format!("? {code}\n") });
            let lines: Vec<&str> = said.lines().collect();
            Ok((code == status && matches_page(&lines, page)).then_some(()))
        });
        Ok(outcome.is_err().then_some(last))
    }
}

#[test]
fn the_commands_of_the_tutorial_work_as_documented() -> Result<()> {
    let page = std::fs::read_to_string(PAGE).context(PAGE)?;
    enter::patient(|| {
        let _pair = Pair::build()?;
        command::run("sh", &["-c", PLACES])?;
        let bin = Path::new(enter::FILES).join("bin");
        std::fs::create_dir_all(&bin)?;
        symlink(program()?, bin.join("cygnet"))?;
        let record = std::env::var_os(RECORD);
        let patience = if record.is_some() { SETTLED } else { LIMIT };
        let mut hosts = Hosts { patience, ..Hosts::default() };
        let mut recorded = String::new();
        let mut typed = 0;
        for step in steps(&page)? {
            match step {
                Step::File { node, path, text } => {
                    let file = path.strip_prefix("/etc/").context("files of the page are below /etc")?;
                    let file = folder(&node).join("etc").join(file);
                    std::fs::create_dir_all(file.parent().context("a folder")?)?;
                    std::fs::write(file, text)?;
                }
                Step::Command { node, line, answer, status, at } => {
                    let other = hosts.command(&node, &line, &answer, status).with_context(|| line.clone())?;
                    typed += 1;
                    let page = answer.join("\n");
                    if record.is_some() {
                        let said = other.unwrap_or(page);
                        recorded.push_str(&format!("{node}# {line}\n{said}\n"));
                    } else if let Some(said) = other {
                        bail!(
                            "docs/tutorial.md:{at}: {node}# {line}\nsays\n{said}\nand the page, with {status},\n{page}"
                        );
                    }
                }
            }
        }
        if let Some(file) = record {
            std::fs::write(file, recorded)?;
        }
        ensure!(typed > 0, "the page has no command");
        Ok(())
    })
}
