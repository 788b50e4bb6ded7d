//! The pair of the demo, and the events that happen to it.

use std::fmt;

use anyhow::{Context, Result, ensure};

use super::RECOVERY_TIMEOUT;
use super::servers::{self, CALL_PORT, DATABASE_PORT, WEB_PORT};
use crate::command::Signal;
use crate::net::{Lab, Link};
use crate::pair::{BACK, BALANCERS, CLIENT, FRONT, VIP, VRID, add_balancer};
use crate::peers::cygnet::{self, Cygnet, LIMIT, NodeSettings};
use crate::peers::write_config;
use crate::{page_port, wait};

/// The host name of the site.
pub(super) const SITE: &str = "www.example.test";
/// The time between two advertisements, as in the README.
pub(super) const INTERVAL: &str = "100ms";
const WEB_SERVERS: [(&str, &str); 2] = [("web1", "10.1.0.11"), ("web2", "10.1.0.12")];
const CALL_SERVER: (&str, &str) = ("voice", "10.1.0.13");
/// In the network of the virtual address, to which it responds.
const DATABASE_SERVER: (&str, &str) = ("db", "192.0.2.21");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Change,
    Upgrade,
    Switchover,
    PowerCut,
}

impl Event {
    pub(super) const ALL: [Self; 4] = [Self::Change, Self::Upgrade, Self::Switchover, Self::PowerCut];

    pub(super) fn holder_before(self) -> &'static str {
        if self == Self::PowerCut { "lb2" } else { "lb1" }
    }

    pub(super) fn holder_after(self) -> &'static str {
        if self == Self::Switchover { "lb2" } else { "lb1" }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Change => "Add a web server",
            Self::Upgrade => "Upgrade lb1",
            Self::Switchover => "Switch over to lb2",
            Self::PowerCut => "Cut the power of lb2",
        })
    }
}

pub(super) struct Stage {
    lab: Lab,
    settings: [NodeSettings; 2],
    lb1: Cygnet,
    lb2: Cygnet,
}

impl Stage {
    /// Starts the servers and the pair, with one web server in use and the address on lb1.
    pub(super) fn build() -> Result<Self> {
        let lab = build_network()?;
        for (node, _) in WEB_SERVERS {
            servers::start_web(node)?;
        }
        servers::start_call(CALL_SERVER.0)?;
        servers::start_database(DATABASE_SERVER.0)?;

        let program = cygnet::install(&cygnet::program()?, "cygnet")?;
        let settings = NodeSettings::encrypted_pair()
            .map(|node| NodeSettings { program: Some(program.clone()), ..node });
        let [lb1, lb2] = Cygnet::start_encrypted(&settings)?.try_into().ok().context("a node is missing")?;
        lb1.apply(&cluster_file(&WEB_SERVERS[..1]))?;
        let stage = Self { lab, settings, lb1, lb2 };
        // Without preemption, the node that is ready first keeps the address.
        stage.wait_until_ok()?;
        if stage.lab.holders(VIP)? != ["lb1"] {
            stage.lb2.json(&["switchover", "--to", "lb1", "--yes"])?;
            stage.wait_for_holder("lb1")?;
        }
        Ok(stage)
    }

    pub(super) fn play(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Change => {
                let file = write_config("cluster.toml", &cluster_file(&WEB_SERVERS))?;
                self.lb1.json(&["config", "apply", &file.display().to_string(), "--yes", "--wait"]).map(drop)
            }
            Event::Upgrade => self.lb1.json(&["upgrade"]).map(drop),
            Event::Switchover => self.lb1.json(&["switchover", "--to", "lb2", "--yes"]).map(drop),
            Event::PowerCut => self.cut_power(),
        }
    }

    /// The links go first, so the node can neither resign nor reset its connections.
    fn cut_power(&mut self) -> Result<()> {
        self.lb2.process.signal_all(Signal::Stop)?;
        for interface in [FRONT, BACK] {
            self.lab.cut_port("lb2", interface)?;
        }
        self.lb2.process.signal_all(Signal::Kill)?;
        self.lb2.process.wait_end(LIMIT)?;
        // A machine without power has no kernel either, which would still have the address.
        self.lab.remove_node("lb2")
    }

    pub(super) fn restore_power(&mut self) -> Result<()> {
        add_balancer(&mut self.lab, "lb2")?;
        self.lb2 = Cygnet::start(&self.settings[1])?;
        self.wait_until_ok()
    }

    /// Waits until the pair is healthy, and checks that the address has not moved by itself.
    pub(super) fn wait_until_ready(&self, holder: &str) -> Result<()> {
        self.wait_until_ok()?;
        let holders = self.lab.holders(VIP)?;
        ensure!(
            holders == [holder],
            "the address has left {holder} for {holders:?}, as it does if a node gets no CPU for three times {INTERVAL}"
        );
        Ok(())
    }

    pub(super) fn wait_for_holder(&self, holder: &str) -> Result<()> {
        let what = format!("{holder} to hold the address alone");
        let held =
            wait::until(RECOVERY_TIMEOUT, &what, || Ok((self.lab.holders(VIP)? == [holder]).then_some(())));
        held.with_context(|| status_text(&self.lb1))
    }

    fn wait_until_ok(&self) -> Result<()> {
        for node in [&self.lb1, &self.lb2] {
            let what = format!("{} to report OK", node.name);
            let is_ok = || node.get("/v1/status").is_ok_and(|status| status["verdict"] == "OK");
            wait::until(RECOVERY_TIMEOUT, &what, || Ok(is_ok().then_some(())))
                .with_context(|| status_text(node))?;
        }
        Ok(())
    }
}

/// The output of `cygnet status`, which says why the pair is not as expected.
fn status_text(node: &Cygnet) -> String {
    let text = match node.command(&["status"]) {
        Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        Err(error) => error.to_string(),
    };
    format!("{} says:\n{text}", node.name)
}

fn build_network() -> Result<Lab> {
    let mut lab = Lab::new()?;
    lab.add_bridge("front")?;
    lab.add_bridge("back")?;
    for node in BALANCERS {
        add_balancer(&mut lab, node)?;
    }
    let front = [(CLIENT, "192.0.2.10"), DATABASE_SERVER];
    let back = [WEB_SERVERS[0], WEB_SERVERS[1], CALL_SERVER];
    for (bridge, nodes) in [("front", &front[..]), ("back", &back[..])] {
        for (node, address) in nodes {
            lab.add_node(node, &[Link::new("eth0", bridge, &format!("{address}/24"))])?;
        }
    }
    Ok(lab)
}

fn cluster_file(web_servers: &[(&str, &str)]) -> String {
    let web_servers: Vec<String> =
        web_servers.iter().map(|(_, address)| format!("{address}:{WEB_PORT}")).collect();
    let (_, call_server) = CALL_SERVER;
    let (_, database_server) = DATABASE_SERVER;
    let page_port = page_port::PORT;
    format!(
        r#"[[vip]]
name = "www"
address = "{VIP}"
id = {VRID}
interval = "{INTERVAL}"
preempt = false

[[site]]
names = ["{SITE}"]
servers = {web_servers:?}

[[service]]
name = "call"
transport = "udp"
listen = ["{VIP}:{CALL_PORT}"]
servers = ["{call_server}:{CALL_PORT}"]

[[service]]
name = "database"
listen = ["{VIP}:{DATABASE_PORT}"]
forward = "kernel"
check = {{ type = "tcp" }}
servers = ["{database_server}:{DATABASE_PORT}"]

[page]
listen = ["0.0.0.0:{page_port}"]
tls = false
public = true
"#
    )
}
