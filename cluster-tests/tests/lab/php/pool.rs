//! Runs php-fpm.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cygnet_lab::command::Signal;
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::{enter, wait};

use super::SOCKET;

pub(super) struct Pool(Process);

impl Pool {
    pub(super) fn on_socket(workers: usize) -> Result<Self> {
        Self::start("php", Command::new(program()?), SOCKET, workers)
    }

    /// A pool of one worker on the loopback.
    pub(super) fn on_port(port: u16) -> Result<Self> {
        Self::start("php-tcp", Command::new(program()?), &format!("127.0.0.1:{port}"), 1)
    }

    pub(super) fn in_node(node: &str, listen: &str, workers: usize) -> Result<Self> {
        Self::start(&format!("php-{node}"), in_node(node, program()?), listen, workers)
    }

    /// The pool runs files with any extension, so that only Cygnet protects them.
    fn start(name: &str, mut command: Command, listen: &str, workers: usize) -> Result<Self> {
        let file = Path::new(enter::FILES).join(format!("{name}.conf"));
        let text = format!(
            "[global]\nerror_log = {}/logs/{name}.log\nprocess_control_timeout = 10s\n\
             [www]\nlisten = {listen}\npm = static\npm.max_children = {workers}\nping.path = /ping\n\
             security.limit_extensions =\nenv[POOL] = {name}\n\
             php_admin_flag[log_errors] = on\nphp_admin_flag[display_errors] = off\n",
            enter::FILES
        );
        std::fs::write(&file, text)?;
        command.args(["--nodaemonize", "--allow-to-run-as-root", "-n", "--fpm-config"]).arg(file);
        let pool = Self(Process::start(name, command)?);
        pool.await_start(1)?;
        Ok(pool)
    }

    /// Reloads as `systemctl reload` does, and waits for the new workers.
    pub(super) fn reload(&self) -> Result<()> {
        let before = self.starts();
        self.0.signal(Signal::User2)?;
        self.await_start(before + 1)
    }

    fn starts(&self) -> usize {
        self.0.log().matches("ready to handle connections").count()
    }

    fn await_start(&self, count: usize) -> Result<()> {
        wait::until(LIMIT, "php-fpm to be ready", || Ok((self.starts() >= count).then_some(())))
    }
}

impl Drop for Pool {
    /// Freezes the master first, so that it replaces none of the workers that are killed.
    fn drop(&mut self) {
        let _ = self.0.signal(Signal::Stop);
    }
}

/// Debian's name for the program has its version.
fn program() -> Result<PathBuf> {
    let programs = std::fs::read_dir("/usr/sbin")?.flatten();
    let found = programs.filter(|entry| entry.file_name().to_string_lossy().starts_with("php-fpm"));
    found.map(|entry| entry.path()).max().context("php-fpm is missing: run scripts/deps.sh lab")
}
