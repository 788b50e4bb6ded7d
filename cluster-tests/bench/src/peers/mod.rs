//! The contenders, each configured as an expert would for this load.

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

use super::process::{Alive, Running, find};
use super::request::Request;
use super::sandbox::{FRONT, PROXY, SERVERS};
use super::site::features::Feature;
use super::workload::{Protocol, Workload};
use super::{echo, origin, site};

/// A program to measure.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contender {
    /// HAProxy.
    Haproxy,
    /// nginx.
    Nginx,
    /// Caddy, only for HTTP/3.
    Caddy,
    /// Pen.
    Pen,
    /// Cygnet with the system's OpenSSL.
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
    /// The folder of one node's files.
    pub(super) folder: PathBuf,
    /// The folder of the servers' files, which both nodes can read.
    pub(super) shared: PathBuf,
    /// With TLS: the certificate that clients must get.
    pub(super) identity: Option<Identity>,
    /// The proxy's threads or processes that carry traffic.
    pub(super) workers: usize,
    /// The address from which the proxy gets its requests.
    pub(super) client: &'static str,
    /// Whether the proxy can be reloaded, and serves metrics at [`METRICS`](super::sandbox::METRICS).
    pub(super) is_operated: bool,
    /// The command under which HAProxy or Cygnet runs, such as valgrind; usually empty.
    pub(super) launcher: Vec<String>,
}

impl Setup {
    /// Makes the certificate, where one is needed.
    pub(super) fn prepare(workload: Workload, folder: &Path) -> Result<Self> {
        let identity = workload.key().map(|key| Identity::make(key, folder)).transpose()?;
        Ok(Self { workload, identity, ..Self::plain(folder) })
    }

    /// A setup for plain connections.
    pub(super) fn plain(folder: &Path) -> Self {
        Self {
            workload: Workload::Connection,
            folder: folder.to_path_buf(),
            shared: folder.to_path_buf(),
            identity: None,
            workers: 2,
            // On loopback, a client's address is the one that it connects to.
            client: PROXY,
            is_operated: false,
            launcher: Vec::new(),
        }
    }

    /// Waits until correct data comes through the proxy.
    pub(super) fn wait_until_serving(&self, proxy: &mut dyn Alive) -> Result<()> {
        match self.workload.protocol() {
            _ if self.workload.is_site() => site::proof::wait_until_serving(proxy, self),
            Protocol::Udp => echo::wait_until_serving(proxy),
            _ => origin::wait_until_serving(proxy, FRONT, self.identity.as_ref()),
        }
    }

    /// The request that the load repeats. For a site it has the proxy's cookie, so the proxy must serve already.
    pub(super) fn request(&self) -> Result<Request> {
        let path = self.workload.document().path;
        if self.workload.is_site() { site::returning_visitor(self, path) } else { Ok(Request::bare(path)) }
    }

    /// The file by which a proxy verifies a server with TLS, which has the proxy's own certificate.
    pub(super) fn authority(&self) -> String {
        self.identity
            .as_ref()
            .map(|identity| identity.certificate_file.display().to_string())
            .unwrap_or_default()
    }

    /// The file of the access log, if the load has one.
    pub(super) fn access_log(&self) -> Option<PathBuf> {
        (self.workload == Workload::SiteLog).then(|| self.folder.join("access.log"))
    }

    /// The file for the proxy's own messages.
    pub(super) fn proxy_log(&self) -> PathBuf {
        self.folder.join("proxy.log")
    }

    /// Ports are counted for each server, so the loads that use them up have only one.
    fn servers(&self) -> &'static [&'static str] {
        match self.workload {
            Workload::ConnectionOpenPorts | Workload::ConnectionTimeWait => &SERVERS[..1],
            _ => &SERVERS,
        }
    }

    /// A line for each server, from its number and its address.
    fn numbered(&self, line: impl Fn(usize, &str) -> String) -> String {
        (1..).zip(self.servers()).map(|(number, address)| line(number, address)).collect()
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
    /// Every contender, in the order of the tables.
    pub(super) fn every() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Those that take part by default.
    pub(super) fn all() -> Vec<Self> {
        Self::every().filter(|contender| contender.is_default()).collect()
    }

    /// Whether the contender takes part by default. Another build of Cygnet does if its variable is set.
    pub(super) fn is_default(self) -> bool {
        self.is_peer() || self == Self::Cygnet || std::env::var_os(cygnet::variable(self)).is_some()
    }

    /// Whether the contender takes part in a load: HAProxy balances no UDP, Pen no requests, and the TLS library is
    /// irrelevant without TLS. Only nginx and Cygnet have all features of a site.
    pub(super) fn serves(self, workload: Workload) -> bool {
        match self {
            Self::Haproxy => {
                workload.protocol() != Protocol::Udp && workload.feature().is_none_or(Feature::is_in_haproxy)
            }
            Self::Caddy => workload.is_http3(),
            // nginx cannot check its servers, so its rest is not comparable. And among many idle connections to it, quinn
            // closes some with CONNECTION_ID_LIMIT_ERROR.
            Self::Nginx => !matches!(workload, Workload::Rest | Workload::SiteIdleH3),
            Self::Pen => !workload.is_site(),
            Self::CygnetFast => workload.key().is_some(),
            Self::Cygnet | Self::CygnetOld => true,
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

    /// The bare number of the program's release, such as `0.4.0`, or else its name.
    pub(super) fn release(self) -> String {
        let version = self.version().unwrap_or_else(|_| self.title().to_owned());
        version.split(['+', ' ']).next().unwrap_or_default().to_owned()
    }

    /// Prints the program's line at the head of a report.
    pub(super) fn print_version(self) -> Result<()> {
        println!("{:14} {}", self.title(), self.version()?);
        Ok(())
    }

    /// Starts the contender between `FRONT` and `SERVERS`, and waits until correct data comes through.
    pub(super) fn start(self, setup: &Setup) -> Result<Running> {
        let mut proxy = self.spawn(setup)?;
        self.prove(setup, &mut proxy)?;
        Ok(proxy)
    }

    /// Starts the contender's program in the network namespace of the calling thread.
    pub(super) fn spawn(self, setup: &Setup) -> Result<Running> {
        let log = setup.proxy_log();
        let started = match self {
            Self::Haproxy => haproxy::start(setup, &log),
            Self::Nginx => nginx::start(setup, &log),
            Self::Caddy => caddy::start(setup, &log),
            Self::Pen => pen::start(setup, &log),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => cygnet::start(self, setup, &log),
        };
        started.with_context(|| self.log_tail(&log))
    }

    /// Waits until correct data comes through the proxy. An error has the end of its log.
    pub(super) fn prove(self, setup: &Setup, proxy: &mut Running) -> Result<()> {
        setup.wait_until_serving(proxy).with_context(|| self.log_tail(&setup.proxy_log()))
    }

    /// The file with the configuration of the proxy's services.
    pub(super) fn configuration(self, setup: &Setup) -> PathBuf {
        setup.folder.join(format!("{}.conf", self.name()))
    }

    fn log_tail(self, log: &Path) -> String {
        format!("{} does not serve; its last words: {}", self.title(), last_lines(log))
    }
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
