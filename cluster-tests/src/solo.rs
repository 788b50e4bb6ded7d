//! One Cygnet node on the loopback interface of the lab, without a virtual address: where bytes, memory and reloads matter
//! and elections do not.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::peers::cygnet::{LIMIT, program};
use crate::process::Process;
use crate::{enter, wait};

/// How many files the node may have open, if the lab may raise its limit. Two for each connection.
const FILES_MAX: u32 = 65_536;

/// A running node. Dropping it kills it.
#[derive(Debug)]
pub struct Solo {
    /// The process.
    pub process: Process,
    api: PathBuf,
}

impl Solo {
    /// Starts a node with two workers, and waits until it runs this cluster file.
    ///
    /// # Errors
    /// If the node does not start.
    pub fn start(cluster: &str) -> Result<Self> {
        Self::start_with_files(cluster, FILES_MAX)
    }

    /// Like `start`, with these source addresses for connections to servers.
    ///
    /// # Errors
    /// If the node does not start.
    pub fn start_from(cluster: &str, sources: &[&str]) -> Result<Self> {
        Self::start_with(cluster, FILES_MAX, sources, &[])
    }

    /// Like `start`, with this limit of open files, from which the node derives its own limits.
    ///
    /// # Errors
    /// If the node does not start.
    pub fn start_with_files(cluster: &str, files_max: u32) -> Result<Self> {
        Self::start_with(cluster, files_max, &["127.0.0.1"], &[])
    }

    /// Like `start`, without root's right to read every file.
    ///
    /// # Errors
    /// If the node does not start.
    pub fn start_bound_by_modes(cluster: &str) -> Result<Self> {
        let dropped = "-dac_override,-dac_read_search";
        let setpriv = ["setpriv", "--bounding-set", dropped, "--inh-caps", dropped];
        Self::start_with(cluster, FILES_MAX, &["127.0.0.1"], &setpriv)
    }

    fn start_with(cluster: &str, files_max: u32, sources: &[&str], wrapper: &[&str]) -> Result<Self> {
        let folder = Path::new(enter::FILES);
        let (file, state, api) = (folder.join("solo.toml"), state_dir(), folder.join("solo.sock"));
        let text = format!(
            "name = \"solo\"\nstate_dir = {state:?}\napi = {api:?}\nworkers = 2\nsource = {sources:?}\n[cluster]\nname = \"solo\"\ninsecure = true\n\
             [[cluster.member]]\nid = 1\nname = \"solo\"\naddress = \"127.0.0.1:7300\"\n"
        );
        std::fs::write(&file, text)?;
        let mut command = Command::new("sh");
        // A limit that may not be raised stays; the node says how many connections fit.
        command.args(["-c", &format!("ulimit -n {files_max} 2>/dev/null; exec \"$@\""), "sh"]);
        command.args(wrapper).arg(program()?).args(["run", "--config"]).arg(&file);
        let solo = Self { process: Process::start("solo", command)?, api };
        let mut last = String::new();
        let applied = wait::until(LIMIT, "the configuration to be committed", || {
            let output = solo.apply_once(cluster)?;
            last = String::from_utf8_lossy(&output.stderr).into_owned();
            Ok(output.status.success().then_some(()))
        });
        applied.context(last)?;
        Ok(solo)
    }

    /// Applies a cluster file.
    ///
    /// # Errors
    /// If the configuration is refused.
    pub fn apply(&self, cluster: &str) -> Result<()> {
        let output = self.apply_once(cluster)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn apply_once(&self, cluster: &str) -> Result<Output> {
        let file = Path::new(enter::FILES).join("solo-cluster.toml");
        std::fs::write(&file, cluster)?;
        let mut command = self.command()?;
        command.args(["config", "apply"]).arg(&file).arg("--yes");
        command.output().context("cannot run cygnet")
    }

    /// Runs a command with `-o json`, and returns its output.
    ///
    /// # Errors
    /// If it does not end with 0 or does not print JSON.
    pub fn json(&self, args: &[&str]) -> Result<Value> {
        let output = self.command()?.args(args).args(["-o", "json"]).output().context("cannot run cygnet")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The program, with this node's API.
    ///
    /// # Errors
    /// If the program is not built.
    pub fn command(&self) -> Result<Command> {
        let mut command = Command::new(program()?);
        command.arg("--api").arg(&self.api);
        Ok(command)
    }

    /// The node's anonymous memory, bytes. Its share of the program's pages would grow whenever another test's node ends.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn memory(&self) -> Result<u64> {
        let path = format!("/proc/{}/smaps_rollup", self.process.pid());
        let text = std::fs::read_to_string(&path).with_context(|| path.clone())?;
        let line =
            text.lines().find_map(|line| line.strip_prefix("Anonymous:")).with_context(|| path.clone())?;
        let kilobytes: u64 = line.split_whitespace().next().unwrap_or_default().parse()?;
        Ok(kilobytes * 1024)
    }
}

/// The node's state directory.
#[must_use]
pub fn state_dir() -> PathBuf {
    Path::new(enter::FILES).join("solo-state")
}

/// A service of a cluster file: its keys, then its servers.
#[must_use]
pub fn service(keys: &str, servers: &[String]) -> String {
    let mut text = format!("[[service]]\nname = \"web\"\nalgorithm = \"round-robin\"\n{keys}\n");
    for (number, address) in servers.iter().enumerate() {
        text.push_str(&format!("[[service.server]]\nname = \"s{number}\"\naddress = {address:?}\n"));
    }
    text
}
