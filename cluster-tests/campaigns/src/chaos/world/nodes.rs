//! The Cygnet nodes: their processes and their commands.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::{self, Signal};
use cygnet_lab::pair::{BALANCERS, WITNESS, back_address};
use cygnet_lab::peers::cygnet::{self, Cygnet, LIMIT, NodeSettings, PEER_PORT};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait;
use serde_json::Value;

use super::{disks, file, lock};
use crate::chaos::history::{Fact, History};
use crate::chaos::run::Programs;
use crate::chaos::topology::{INSIDE, Mode, Name, PUBLIC, TRACKED};

pub(in crate::chaos) struct Nodes {
    pub members: Vec<Name>,
    pub programs: Programs,
    mode: Mode,
    history: Arc<History>,
    /// The first process of each node. After an upgrade the node runs in another one.
    /// All that were started, because an earlier one may live on as the old process of an upgrade.
    processes: Mutex<Vec<Process>>,
}

impl Nodes {
    pub(super) fn start_all(
        witness: bool,
        programs: &Programs,
        mode: Mode,
        history: Arc<History>,
    ) -> Result<Self> {
        let members = BALANCERS.into_iter().chain(witness.then_some(WITNESS)).collect();
        let older =
            programs.older.as_deref().map(|older| cygnet::install(older, "cygnet-older")).transpose()?;
        let programs = Programs { current: cygnet::install(&programs.current, "cygnet")?, older };
        let nodes = Self { members, programs, mode, history, processes: Mutex::default() };
        nodes.members.iter().copied().try_for_each(disks::create)?;
        nodes.form_cluster()?;
        Ok(nodes)
    }

    /// Begins the cluster on the first node, and lets the others join it.
    fn form_cluster(&self) -> Result<()> {
        let first = BALANCERS[0];
        let address = format!("{}:{PEER_PORT}", back_address(first));
        for (voters, node) in (1..).zip(&self.members) {
            let mut command = in_node(node, self.program(node));
            if *node == first {
                command.args(["cluster", "init"]);
            } else {
                let mut create = self.cli(first, &["token", "create"]);
                let created = json(create.args((*node == WITNESS).then_some("--witness")))?;
                command.args([
                    "cluster",
                    "join",
                    &address,
                    "--token",
                    created["token"].as_str().context("no token")?,
                ]);
            }
            json(command.args(["--config", &self.write_files(node)?]))?;
            self.start(node)?;
            wait::until(LIMIT, &format!("{node} to vote"), || {
                let list = json(&mut self.cli(first, &["cluster", "members"])).unwrap_or_default();
                let members = list["members"].as_array().into_iter().flatten();
                let has_quorum = self.status(first)?["quorum"]["reached"] == true;
                Ok((has_quorum && members.filter(|member| member["voter"] == true).count() == voters)
                    .then_some(()))
            })?;
        }
        Ok(())
    }

    /// Writes the node's file, and returns its path.
    fn write_files(&self, node: Name) -> Result<String> {
        let mut settings = NodeSettings { encrypted: true, ..NodeSettings::new(node, &self.members) };
        if node != WITNESS {
            settings.more = format!("[vip.{}]\ninterface = \"{}\"\n", INSIDE.name, INSIDE.interface);
            if self.mode.has_routes() {
                settings.more += &format!("[vip.{}]\ntrack_interfaces = [\"{TRACKED}\"]\n", PUBLIC.name);
            }
        }
        Cygnet::write_files(&settings)
    }

    /// Starts a node, and waits for its API.
    pub(in crate::chaos) fn start(&self, node: Name) -> Result<()> {
        let mut command = in_node(node, self.program(node));
        command.args(["run", "--config", &self.write_files(node)?]);
        lock(&self.processes).push(Process::start(node, command)?);
        wait::until(LIMIT, &format!("{node} to start"), || Ok(self.status(node).ok().map(drop)))
    }

    fn program(&self, node: Name) -> &Path {
        let older = self.programs.older.as_ref();
        older.filter(|_| self.history.timeline().is(Fact::Older(node))).unwrap_or(&self.programs.current)
    }

    /// Sends `signal` to all processes on the node.
    pub(in crate::chaos) fn signal_all(&self, node: Name, signal: Signal) -> Result<()> {
        send(signal, &pids(node)?);
        Ok(())
    }

    /// Kills the program, with the old processes of upgrades. Its guards clean up and end by themselves.
    pub(in crate::chaos) fn kill(&self, node: Name) -> Result<()> {
        send(Signal::Kill, &daemons(node)?);
        self.wait_for_exit(node)
    }

    /// Kills the newest process alone. The old processes of upgrades keep their connections.
    pub(in crate::chaos) fn crash(&self, node: Name) -> Result<()> {
        let newest = daemons(node)?.into_iter().max().context("the node does not run")?;
        send(Signal::Kill, &[newest]);
        wait::until(LIMIT, &format!("{node} to die"), || Ok((!pids(node)?.contains(&newest)).then_some(())))
    }

    /// Stops the program as a service manager does: the signal goes to the newest process.
    pub(in crate::chaos) fn stop(&self, node: Name) -> Result<()> {
        send(Signal::Term, daemons(node)?.iter().max().copied().as_slice());
        self.wait_for_exit(node)
    }

    pub(in crate::chaos) fn wait_for_exit(&self, node: Name) -> Result<()> {
        wait::until(LIMIT, &format!("the processes of {node} to end"), || {
            Ok(pids(node)?.is_empty().then_some(()))
        })
    }

    /// Runs a command against a node, and writes its result to the journal. A refusal is a valid result.
    pub(in crate::chaos) fn command(&self, node: Name, args: &[&str]) -> Result<Output> {
        let output = self.cli(node, args).output()?;
        let text =
            String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr });
        let text = text.lines().collect::<Vec<_>>().join(" | ");
        self.history.log(format_args!("{node}# cygnet {}: {}: {text:.400}", args.join(" "), output.status));
        Ok(output)
    }

    /// The command line of `cygnet` for a node. It runs outside the node, so it outlives a power failure.
    pub(in crate::chaos) fn cli(&self, node: Name, args: &[&str]) -> Command {
        let mut command = Command::new(self.program(node));
        command.arg("--api").arg(cygnet::api(node)).args(args).stdin(Stdio::null());
        command
    }

    /// Runs `cygnet forward clean` on a node that is stopped.
    pub(in crate::chaos) fn clean(&self, node: Name) -> Result<Output> {
        let mut command = in_node(node, &self.programs.current);
        Ok(command.args(["forward", "clean", "--config", &cygnet::config_file(node)]).output()?)
    }

    pub(in crate::chaos) fn apply(&self, node: Name, text: &str) -> Result<Output> {
        self.command(node, &["config", "apply", &cluster_file(text)?.display().to_string(), "--yes"])
    }

    pub(in crate::chaos) fn apply_until_committed(&self, text: &str) -> Result<()> {
        let mut refusal = String::new();
        let outcome = wait::until(LIMIT, "the configuration to be committed", || {
            let output = self.apply(BALANCERS[0], text)?;
            refusal = String::from_utf8_lossy(&output.stderr).into_owned();
            Ok(output.status.success().then_some(()))
        });
        outcome.context(refusal)
    }

    pub(in crate::chaos) fn status(&self, node: Name) -> Result<Value> {
        cygnet::get(node, "/v1/status").with_context(|| format!("no status from {node}"))
    }

    /// The servers of all services as a node lists them.
    pub(in crate::chaos) fn servers(&self, node: Name) -> Result<Vec<ListedServer>> {
        let mut list = cygnet::get(node, "/v1/servers").with_context(|| format!("no servers from {node}"))?;
        Ok(serde_json::from_value(list["servers"].take())?)
    }

    /// Writes the state of the nodes beside the logs, as far as they respond.
    pub(in crate::chaos) fn save_status(&self, label: &str) {
        for node in BALANCERS {
            let responses =
                ["/v1/status", "/v1/servers", "/v1/hooks"].map(|path| cygnet::get(node, path).ok());
            let json = serde_json::to_string_pretty(&responses).unwrap_or_default();
            let _ = fs::write(file(&format!("logs/{label}.{node}.json")), json);
        }
    }
}

#[derive(Debug, serde::Deserialize)]
pub(in crate::chaos) struct ListedServer {
    pub service: String,
    pub name: String,
    #[serde(default)]
    pub deposed: bool,
    address: String,
}

impl ListedServer {
    pub(in crate::chaos) fn machine(&self) -> Option<Name> {
        crate::chaos::topology::machine_at(self.address.parse::<std::net::SocketAddr>().ok()?.ip())
    }
}

/// Runs a command of `cygnet` that must succeed, and returns its output.
fn json(command: &mut Command) -> Result<Value> {
    let Output { status, stdout, stderr } = command.args(["-o", "json"]).output()?;
    ensure!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&[&stdout[..], &stderr].concat()));
    Ok(serde_json::from_slice(&stdout)?)
}

/// Writes a file of its own for each command, because commands overlap.
fn cluster_file(text: &str) -> Result<PathBuf> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let path = file(&format!("cluster-{}.toml", NUMBER.fetch_add(1, Ordering::Relaxed)));
    fs::write(&path, text)?;
    Ok(path)
}

/// The processes in the node's network namespace, without its routing daemon.
fn pids(node: Name) -> Result<Vec<u32>> {
    let all = command::run("ip", &["netns", "pids", node])?;
    let is_bird =
        |pid: &&str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "bird\n");
    all.lines().filter(|pid| !is_bird(pid)).map(|pid| Ok(pid.parse()?)).collect()
}

/// The processes of `cygnet run` on the node.
fn daemons(node: Name) -> Result<Vec<u32>> {
    let is_daemon = |pid: &u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').nth(1) == Some("run")
    };
    Ok(pids(node)?.into_iter().filter(is_daemon).collect())
}

fn send(signal: Signal, pids: &[u32]) {
    // A hook or an old process may have ended since it was listed. The others get the signal all the same.
    let _ = command::signal(signal, pids);
}
