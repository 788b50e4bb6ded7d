//! Debian's ufw and firewalld with their defaults, and then with the commands of docs/start/firewalls.md (`make firewalls`).

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_campaigns::settings::{Layout, Rig};
use cygnet_lab::pair::BALANCERS;
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::Process;
use cygnet_lab::spread::{self, Cluster, Event, Mode, NODES};
use cygnet_lab::{command, enter, wait};

const ON_NODE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/campaigns/firewalls/on-node.sh");
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/start/firewalls.md");
/// Longer than the nodes take to report a closed port.
const STEADY: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
enum Firewall {
    Ufw,
    Firewalld,
}

/// The blocks of commands in a firewall's section of the manual.
struct Commands {
    cluster: String,
    services: String,
    routed: String,
}

impl Firewall {
    fn commands(self) -> Result<Commands> {
        let heading = match self {
            Self::Ufw => "\n### ufw\n",
            Self::Firewalld => "\n### firewalld\n",
        };
        let page = std::fs::read_to_string(MANUAL)?;
        let (_, section) = page.split_once(heading).context("no such section")?;
        let mut blocks = section.split("```").skip(1).step_by(2).map(|block| {
            block.lines().filter_map(|line| line.strip_prefix("# ")).collect::<Vec<_>>().join("\n")
        });
        let mut next = || blocks.next().context("a block of commands is missing");
        Ok(Commands { cluster: next()?, services: next()?, routed: next()? })
    }

    /// Turns the firewall on, and returns its daemons.
    fn enable(self, node: &str) -> Result<Vec<Process>> {
        if let Self::Ufw = self {
            return run(node, "ufw --force enable").map(|()| Vec::new());
        }
        let start = |name: &str, line: &str, is_ready: &str| -> Result<Process> {
            let mut command = Command::new(ON_NODE);
            command.args([node, line]);
            let process = Process::start(&format!("{name}-{node}"), command)?;
            wait::until(3 * LIMIT, name, || Ok(run(node, is_ready).ok()))?;
            Ok(process)
        };
        // The first command creates the node's files.
        run(node, "true")?;
        Ok(vec![
            start("dbus", "exec dbus-daemon --config-file=bus.conf", "test -S bus")?,
            start(
                "firewalld",
                "exec firewalld --nofork --nopid --log-target console",
                "sleep 1; firewall-cmd --state",
            )?,
        ])
    }
}

fn run(node: &str, lines: &str) -> Result<()> {
    command::run(ON_NODE, &[node, lines]).map(drop)
}

fn run_on_both(lines: &str) -> Result<()> {
    BALANCERS.into_iter().try_for_each(|node| run(node, lines))
}

fn is_reported_and_then_works(firewall: Firewall, layout: Layout) -> Result<()> {
    enter::lab(|| {
        let (commands, mut rig) = (firewall.commands()?, Rig::build(layout)?);
        rig.start_cygnet()?;
        rig.settle(Duration::ZERO)?;
        let _daemons = [firewall.enable(BALANCERS[0])?, firewall.enable(BALANCERS[1])?];
        rig.wait_for_condition(&["firewall"])?;
        run_on_both(&commands.cluster)?;
        rig.wait_for_condition(&["firewall", ":80"])?;
        run_on_both(&commands.services)?;
        rig.settle(STEADY)?;
        ensure!(rig.serves_without(BALANCERS[0])?, "clients fail after a takeover");
        Ok(())
    })
}

/// Three nodes in different subnets, behind BIRD. A drain makes the packets of its connections walk through the tunnel.
fn passes_the_tunnel(firewall: Firewall) -> Result<()> {
    enter::lab(|| {
        let Commands { cluster, services, routed } = firewall.commands()?;
        let mut nodes = Cluster::start(spread::Settings::new(Mode::Tunnel))?;
        let mut daemons = Vec::new();
        for node in &NODES[..3] {
            daemons.push(firewall.enable(node)?);
            [&cluster, &services, &routed].into_iter().try_for_each(|lines| run(node, lines))?;
        }
        nodes.settle()?;
        let first = nodes.node(NODES[0])?;
        first.wait_status(3 * LIMIT, "the verdict OK", |status| status.verdict == "OK")?;
        wait::holds_for(STEADY, "the verdict is OK", || {
            std::thread::sleep(Duration::from_secs(1));
            Ok(first.get("/v1/status")?["verdict"] == "OK")
        })?;
        let outcome = spread::measure(&mut nodes, &[Event::Drain])?;
        ensure!(outcome.failures.is_empty(), "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
#[ignore = "make firewalls"]
fn ufw_on_a_pair() -> Result<()> {
    is_reported_and_then_works(Firewall::Ufw, Layout::Plain)
}

#[test]
#[ignore = "make firewalls"]
fn ufw_with_shares() -> Result<()> {
    is_reported_and_then_works(Firewall::Ufw, Layout::Spread)
}

#[test]
#[ignore = "make firewalls"]
fn ufw_with_the_tunnel() -> Result<()> {
    passes_the_tunnel(Firewall::Ufw)
}

#[test]
#[ignore = "make firewalls"]
fn firewalld_on_a_pair() -> Result<()> {
    is_reported_and_then_works(Firewall::Firewalld, Layout::Plain)
}

#[test]
#[ignore = "make firewalls"]
fn firewalld_with_shares() -> Result<()> {
    is_reported_and_then_works(Firewall::Firewalld, Layout::Spread)
}

#[test]
#[ignore = "make firewalls"]
fn firewalld_with_the_tunnel() -> Result<()> {
    passes_the_tunnel(Firewall::Firewalld)
}
