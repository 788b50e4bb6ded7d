//! The contenders, each configured as an expert would for this load on two cores, without logs.

mod caddy;
pub(super) mod cygnet;
pub(super) mod haproxy;
mod nginx;
mod pen;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use cygnet_lab::identity::Identity;
use cygnet_lab::peers::{nginx_stream_module, version};
use serde::{Deserialize, Serialize};

use super::process::{Running, find};
use super::sandbox::{FRONT, SERVERS};
use super::workload::{Front, Workload};
use super::{echo, origin, site};

/// A program to measure.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contender {
    /// HAProxy, two threads.
    Haproxy,
    /// nginx, two worker processes.
    Nginx,
    /// Caddy, two threads; only for HTTP/3.
    Caddy,
    /// Pen, two processes.
    Pen,
    /// Cygnet, two workers, the system's OpenSSL.
    Cygnet,
    /// Cygnet built with AWS-LC (`CYGNET_FAST_BIN`).
    CygnetFast,
    /// An older Cygnet (`CYGNET_OLD_BIN`).
    CygnetOld,
}

/// The workload of a measurement, and the folder of its files.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) workload: Workload,
    pub(super) folder: PathBuf,
    /// With TLS: the certificate that clients must get.
    pub(super) identity: Option<Identity>,
    /// The proxy's threads or processes that carry traffic.
    pub(super) workers: usize,
    /// Whether the proxy can be reloaded, and serves metrics at [`METRICS`](super::sandbox::METRICS).
    pub(super) is_operated: bool,
    /// The command under which HAProxy or Cygnet runs, such as valgrind; usually empty.
    pub(super) launcher: Vec<String>,
}

impl Setup {
    /// Makes the certificate, where one is needed.
    pub(super) fn prepare(workload: Workload, folder: &Path) -> Result<Self> {
        let identity = match workload.front() {
            Front::Tls(key) => Some(Identity::make(key, folder)?),
            Front::Tcp | Front::Udp => None,
        };
        Ok(Self { workload, identity, ..Self::plain(folder) })
    }

    /// A setup for plain connections.
    pub(super) fn plain(folder: &Path) -> Self {
        let (workload, folder) = (Workload::Connection, folder.to_path_buf());
        Self { workload, folder, identity: None, workers: 2, is_operated: false, launcher: Vec::new() }
    }

    /// The command that runs `program`, under the launcher if there is one.
    fn command(&self, program: &Path) -> Command {
        let Some((launcher, options)) = self.launcher.split_first() else { return Command::new(program) };
        let mut command = Command::new(launcher);
        command.args(options).arg(program);
        command
    }
}

impl Contender {
    /// All contenders, in the order in which they take turns.
    pub(super) fn all() -> Vec<Self> {
        Self::value_variants().iter().copied().filter(|contender| contender.is_default()).collect()
    }

    /// Whether the contender takes part by default. Another build of Cygnet does if its variable is set.
    pub(super) fn is_default(self) -> bool {
        self.is_peer() || self == Self::Cygnet || std::env::var_os(cygnet::variable(self)).is_some()
    }

    /// Whether the contender takes part in a load: HAProxy balances no UDP, Pen no requests, and the TLS library is
    /// irrelevant without TLS. Only nginx and the current Cygnet have all features of a site.
    pub(super) fn serves(self, workload: Workload) -> bool {
        match (self, workload.front()) {
            (Self::Haproxy, front) => front != Front::Udp && workload.feature().is_none(),
            (Self::Caddy, _) => workload.is_http3(),
            // Among so many connections to nginx, quinn closes some with CONNECTION_ID_LIMIT_ERROR.
            (Self::Nginx, _) => workload != Workload::SiteIdleH3,
            (Self::Pen, _) => !workload.is_site(),
            (Self::CygnetFast, front) => matches!(front, Front::Tls(_)),
            (Self::CygnetOld, _) => workload.feature().is_none() && !workload.is_http3(),
            _ => true,
        }
    }

    pub(super) const fn is_peer(self) -> bool {
        !matches!(self, Self::Cygnet | Self::CygnetFast | Self::CygnetOld)
    }

    /// The contender's common name.
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Haproxy => "HAProxy",
            Self::Nginx => "nginx",
            Self::Caddy => "Caddy",
            Self::Pen => "Pen",
            Self::Cygnet => "Cygnet",
            Self::CygnetFast => "Cygnet/AWS-LC",
            Self::CygnetOld => "Cygnet/old",
        }
    }

    /// The name on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Checks that the program is installed, before anything is measured.
    pub(super) fn check_installed(self) -> Result<()> {
        match self {
            Self::Haproxy => find("haproxy").map(drop),
            Self::Caddy => find("caddy").map(drop),
            Self::Pen => find("pen").map(drop),
            Self::Nginx if !Path::new(&nginx_stream_module()).exists() => {
                bail!("{} is not there: make bench-deps", nginx_stream_module())
            }
            Self::Nginx => find("nginx").map(drop),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => cygnet::program(self).map(drop),
        }
    }

    /// The versions of the program and of its OpenSSL.
    pub(super) fn version(self) -> Result<String> {
        Ok(match self {
            Self::Haproxy => version::of_program(&find("haproxy")?, "-v"),
            Self::Nginx => version::of_program(&find("nginx")?, "-v"),
            Self::Caddy => version::of_program(&find("caddy")?, "version"),
            // Pen has no option that prints its version.
            Self::Pen => version::with_openssl(version::of_package("pen"), &find("pen")?, "--help"),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => {
                version::of_program(&cygnet::program(self)?, "--version")
            }
        })
    }

    /// Prints the program's line at the head of a report.
    pub(super) fn print_version(self) -> Result<()> {
        println!("{:14} {}", self.title(), self.version()?);
        Ok(())
    }

    /// Starts the contender between `FRONT` and `SERVERS`, and waits until correct data comes through.
    pub(super) fn start(self, setup: &Setup) -> Result<Running> {
        let log = setup.folder.join("proxy.log");
        let started = match self {
            Self::Haproxy => haproxy::start(setup, &log),
            Self::Nginx => nginx::start(setup, &log),
            Self::Caddy => caddy::start(setup, &log),
            Self::Pen => pen::start(setup, &log),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => cygnet::start(self, setup, &log),
        };
        self.served(setup, started.with_context(|| self.log_tail(&log))?, &log)
    }

    /// Returns the proxy as soon as correct data comes through it.
    pub(super) fn served(self, setup: &Setup, mut proxy: Running, log: &Path) -> Result<Running> {
        let serving = match setup.workload.front() {
            _ if setup.workload.is_site() => site::proof::wait_until_serving(&mut proxy, setup),
            Front::Udp => echo::wait_until_serving(&mut proxy),
            Front::Tcp | Front::Tls(_) => {
                origin::wait_until_serving(&mut proxy, FRONT, setup.identity.as_ref())
            }
        };
        serving.with_context(|| self.log_tail(log))?;
        Ok(proxy)
    }

    /// The file with the configuration of the proxy's services.
    pub(super) fn configuration(self, setup: &Setup) -> PathBuf {
        setup.folder.join(format!("{}.conf", self.name()))
    }

    fn log_tail(self, log: &Path) -> String {
        format!("{} does not serve; its last words: {}", self.title(), last_lines(log))
    }
}

fn numbered(line: impl Fn(usize, &str) -> String) -> String {
    SERVERS.iter().enumerate().map(|(index, address)| line(index + 1, address)).collect()
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// The end of a log, in one line.
fn last_lines(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().rev().take(3).collect();
    if lines.is_empty() { "none".to_owned() } else { lines.into_iter().rev().collect::<Vec<_>>().join(" | ") }
}
