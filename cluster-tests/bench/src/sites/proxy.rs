//! Starts and reloads a proxy with many sites, each from its own kind of file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use cygnet_lab::many_sites::{Sites, name};
use serde_json::json;

use crate::Contender;
use crate::peers::cygnet;
use crate::process::{Running, find};
use crate::sandbox::FRONT;

/// The servers of each site.
type Servers<'s> = &'s dyn Fn(usize) -> Vec<String>;

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proxy {
    Haproxy,
    Caddy,
    Cygnet,
    CygnetFast,
    CygnetOld,
}

impl Proxy {
    /// The proxies that take part by default.
    pub(super) fn all() -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|proxy| proxy.contender().is_default()).collect()
    }

    /// The same program in the other benchmarks.
    pub(super) const fn contender(self) -> Contender {
        match self {
            Self::Haproxy => Contender::Haproxy,
            Self::Caddy => Contender::Caddy,
            Self::Cygnet => Contender::Cygnet,
            Self::CygnetFast => Contender::CygnetFast,
            Self::CygnetOld => Contender::CygnetOld,
        }
    }

    pub(super) const fn is_cygnet(self) -> bool {
        !matches!(self, Self::Haproxy | Self::Caddy)
    }

    pub(super) fn title(self) -> &'static str {
        self.contender().title()
    }

    pub(super) fn version(self) -> Result<String> {
        self.contender().version()
    }

    pub(super) fn configure(self, folder: &Path, sites: &Sites, servers: Servers<'_>) -> Result<()> {
        let text = match self {
            Self::Haproxy => haproxy(sites, servers),
            Self::Caddy => caddy(sites, servers),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => sites.tables(FRONT.parse()?, servers),
        };
        Ok(fs::write(file(folder), text)?)
    }

    pub(super) fn start(self, folder: &Path) -> Result<Running> {
        let arguments: &[&str] = match self {
            Self::Haproxy => &["-W", "-db", "-f"],
            Self::Caddy => &["run", "--config"],
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => &["run"],
        };
        Running::start(self.command(folder)?.args(arguments).arg(file(folder)), &folder.join("proxy.log"))
    }

    pub(super) fn reload(self, folder: &Path, running: &Running) -> Result<()> {
        match self {
            Self::Haproxy => running.signal("USR2"),
            Self::Caddy => succeed(self.command(folder)?.args(["reload", "--config"]).arg(file(folder))),
            Self::Cygnet | Self::CygnetFast | Self::CygnetOld => running.signal("HUP"),
        }
    }

    /// Replaces Cygnet's process.
    pub(super) fn upgrade(self, folder: &Path) -> Result<()> {
        let socket = folder.join(".local/state/cygnet/cygnet.sock");
        succeed(self.command(folder)?.arg("--api").arg(socket).arg("upgrade"))
    }

    /// The program, with its state in `folder`.
    fn command(self, folder: &Path) -> Result<Command> {
        let mut command = Command::new(match self.contender() {
            Contender::Caddy => find("caddy")?,
            Contender::Haproxy => find("haproxy")?,
            build => cygnet::program(build)?,
        });
        command.env_clear().env("HOME", folder);
        Ok(command)
    }
}

fn file(folder: &Path) -> PathBuf {
    folder.join("sites.conf")
}

fn succeed(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn haproxy(sites: &Sites, servers: Servers<'_>) -> String {
    let mut lines = vec![format!(
        "global\n maxconn 1000\ndefaults\n mode http\n timeout connect 3s\n timeout client 60s\n timeout server 60s\n\
         frontend front\n bind {FRONT} ssl crt {}\n use_backend %[req.hdr(host),lower]\n",
        sites.folder.display()
    )];
    for site in 0..sites.count {
        lines.push(format!("backend {}\n", name(site)));
        lines
            .extend(servers(site).iter().enumerate().map(|(number, at)| format!(" server s{number} {at}\n")));
    }
    lines.concat()
}

/// JSON, which Caddy reads much faster than a Caddyfile.
fn caddy(sites: &Sites, servers: Servers<'_>) -> String {
    let route = |site| {
        let upstreams: Vec<_> = servers(site).iter().map(|at| json!({ "dial": at })).collect();
        let handle = json!([{ "handler": "reverse_proxy", "upstreams": upstreams }]);
        json!({ "match": [{ "host": [name(site)] }], "handle": handle, "terminal": true })
    };
    let routes: Vec<_> = (0..sites.count).map(route).collect();
    let front = json!({
        "listen": [FRONT], "routes": routes, "tls_connection_policies": [{}], "automatic_https": { "disable": true },
    });
    let certificates = json!({ "load_folders": [sites.folder] });
    let tls = json!({ "certificates": certificates, "disable_ocsp_stapling": true });
    json!({ "apps": { "http": { "servers": { "front": front } }, "tls": tls } }).to_string()
}
