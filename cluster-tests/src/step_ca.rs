//! A second certificate authority for ACME in the node `watch`: step-ca's code, as the ACME server of Debian's Caddy.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::json;

use crate::pair::{CLIENT, VIP};
use crate::pebble::{HOST, NODE};
use crate::peers::cygnet::LIMIT;
use crate::process::{Process, in_node};
use crate::{command, enter, wait};

const PORT: u16 = 14100;

/// The running authority.
#[derive(Debug)]
pub struct StepCa {
    _process: Process,
}

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

fn root() -> PathBuf {
    file("step-ca/pki/authorities/local/root.crt")
}

fn directory() -> String {
    format!("https://{HOST}:{PORT}/acme/local/directory")
}

/// Whether curl gets a response to its last argument, with a certificate of this authority.
fn responds(node: &str, arguments: &[&str]) -> Result<bool> {
    let mut curl = in_node(node, "curl");
    curl.args(["-qs", "-m", "3", "--noproxy", "*", "--cacert"]).arg(root()).args(arguments);
    Ok(curl.output()?.status.success())
}

impl StepCa {
    /// Starts an authority that finds these names at these addresses. They replace the lab's `/etc/hosts`.
    ///
    /// # Errors
    /// If Caddy is not installed, or does not respond.
    pub fn start(names: &[(&str, IpAddr)]) -> Result<Self> {
        let lines: Vec<String> = names.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        std::fs::write(file("hosts"), format!("127.0.0.1 localhost\n{}", lines.concat()))?;
        command::run("mount", &["--bind", &file("hosts").display().to_string(), "/etc/hosts"])?;
        let server = json!({
            "listen": [format!("{HOST}:{PORT}")], "protocols": ["h1"], "automatic_https": { "disable": true },
            "tls_connection_policies": [{}], "routes": [{ "handle": [{ "handler": "acme_server" }] }],
        });
        let config = json!({
            "admin": { "disabled": true },
            "storage": { "module": "file_system", "root": file("step-ca") },
            "apps": {
                "pki": { "certificate_authorities": { "local": { "install_trust": false } } },
                "tls": {
                    "certificates": { "automate": [HOST] },
                    "automation": { "policies": [{ "issuers": [{ "module": "internal" }] }] },
                },
                "http": { "servers": { "acme": server } },
            },
        });
        std::fs::write(file("caddy.json"), config.to_string())?;
        let mut caddy = in_node(NODE, "caddy");
        caddy.args(["run", "--config"]).arg(file("caddy.json"));
        caddy.envs(["XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, file("step-ca"))));
        caddy.env("NO_PROXY", "*");
        let process = Process::start("step-ca", caddy)?;
        wait::until(3 * LIMIT, "step-ca", || Ok(responds(NODE, &[&directory()])?.then_some(())))?;
        Ok(Self { _process: process })
    }

    /// The table for the cluster file.
    #[must_use]
    pub fn table(&self) -> String {
        format!(
            "[[acme]]\ndirectory = {:?}\ntls.authorities = {:?}\n",
            directory(),
            root().display().to_string()
        )
    }

    /// Whether a client that trusts only this authority gets a response from the site with this name.
    ///
    /// # Errors
    /// If curl cannot be run.
    pub fn is_trusted(&self, name: &str) -> Result<bool> {
        responds(CLIENT, &["--resolve", &format!("{name}:443:{VIP}"), &format!("https://{name}/")])
    }
}
