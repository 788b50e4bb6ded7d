//! A name server in a node: BIND, with one zone that scenarios write anew.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command::Signal;
use crate::process::{Process, in_node};
use crate::{command, enter, wait};

/// The domain of the zone.
pub const DOMAIN: &str = "lab.test";
/// How long a start, or a new zone, may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(20);

/// The server of [`DOMAIN`].
#[derive(Debug)]
pub struct NameServer {
    node: String,
    address: String,
    process: Process,
    serial: u32,
}

impl NameServer {
    /// Starts the server at `address` of a node. `records`: lines of the zone.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn start(node: &str, address: &str, records: &str) -> Result<Self> {
        write_zone(1, records)?;
        let folder = folder();
        let text = format!(
            "options {{ directory \"{0}\"; pid-file none; session-keyfile none; listen-on {{ {address}; }}; listen-on-v6 {{ none; }}; \
             recursion no; dnssec-validation no; max-records-per-type 0; }};\ncontrols {{ }};\nzone \".\" {{ type primary; file \"{0}/root\"; }};\nzone \"{DOMAIN}\" {{ type primary; file \"{0}/zone\"; }};\n",
            folder.display()
        );
        fs::write(folder.join("named.conf"), text)?;
        // The server is its own root, so that it queries no other.
        fs::write(folder.join("root"), format!("$TTL 1\n. SOA . . 1 60 60 60 1\n. NS .\n. A {address}\n"))?;
        let process = run(node)?;
        let server = Self { node: node.to_owned(), address: address.to_owned(), process, serial: 1 };
        server.wait_for_zone()?;
        Ok(server)
    }

    /// Other records from now on.
    ///
    /// # Errors
    /// If the server does not load the records.
    pub fn set_records(&mut self, records: &str) -> Result<()> {
        self.serial += 1;
        write_zone(self.serial, records)?;
        self.wait_for_zone()
    }

    /// Kills the server.
    ///
    /// # Errors
    /// If it has ended before.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// Restarts the server after [`NameServer::kill`], with these records.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn start_again(&mut self, records: &str) -> Result<()> {
        self.serial += 1;
        write_zone(self.serial, records)?;
        self.process = run(&self.node)?;
        self.wait_for_zone()
    }

    /// Waits until the server has the newest zone.
    fn wait_for_zone(&self) -> Result<()> {
        let at = format!("@{}", self.address);
        let net = format!("--net=/run/netns/{}", self.node);
        let args = [&net, "--", "dig", "+short", "+time=1", "+tries=1", &at, DOMAIN, "SOA"];
        wait::until(LIMIT, "the name server to have its zone", || {
            let said = command::run("nsenter", &args).unwrap_or_default();
            let is_new = said.contains(&format!(" {} ", self.serial));
            // Before the server responds, the signal would end it.
            if !is_new && !said.trim().is_empty() {
                self.process.signal(Signal::Hangup)?;
            }
            Ok(is_new.then_some(()))
        })
        .with_context(|| self.process.log())
    }
}

fn folder() -> PathBuf {
    Path::new(enter::FILES).join("named")
}

fn write_zone(serial: u32, records: &str) -> Result<()> {
    fs::create_dir_all(folder())?;
    let head =
        format!("$TTL 1\n@ SOA ns.{DOMAIN}. root.{DOMAIN}. {serial} 60 60 60 1\n@ NS ns\nns A 10.1.0.3\n");
    Ok(fs::write(folder().join("zone"), head + records + "\n")?)
}

fn run(node: &str) -> Result<Process> {
    let mut command = in_node(node, "named");
    command.args(["-g", "-c"]).arg(folder().join("named.conf"));
    Process::start("named", command)
}
