//! The programs on both nodes: Cygnet, or a peer with keepalived.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::net::Lab;
use cygnet_lab::pair::{BALANCERS, VRID};
use cygnet_lab::peers::cygnet::{Cygnet, NodeSettings};
use cygnet_lab::peers::keepalived::{Keepalived, Settings};
use cygnet_lab::{inside, wait};

use crate::Contender;
use crate::peers::{Setup, cygnet};
use crate::process::Running;
use crate::sandbox::PROXY;

/// How long a pair may take to reach its steady state on a busy machine.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The first node's programs come first. It is the active one.
pub(super) enum Nodes {
    Cygnet(Vec<Cygnet>),
    Peer { proxies: Vec<Running>, keepalived: Vec<Keepalived> },
}

impl Nodes {
    /// Starts both nodes, and waits until the first one serves correctly at the virtual address.
    pub(super) fn start(lab: &Lab, contender: Contender, setup: &Setup) -> Result<Self> {
        if contender.is_peer() { start_peer(lab, contender, setup) } else { start_cygnet(lab, setup) }
    }

    /// The processes whose descendants are all programs of the nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        match self {
            Self::Cygnet(nodes) => nodes.iter().map(|node| node.process.pid()).collect(),
            Self::Peer { proxies, keepalived } => {
                proxies.iter().map(Running::pid).chain(keepalived.iter().map(Keepalived::pid)).collect()
            }
        }
    }
}

/// Whether the first node, and only that one, holds the virtual address.
pub(super) fn is_first_active(lab: &Lab) -> Result<bool> {
    Ok(lab.holders(PROXY.parse()?)? == BALANCERS[..1])
}

fn wait_for_address(lab: &Lab) -> Result<()> {
    wait::until(START_DEADLINE, "the first node to hold the address", || {
        Ok(is_first_active(lab)?.then_some(()))
    })
}

fn start_peer(lab: &Lab, contender: Contender, setup: &Setup) -> Result<Nodes> {
    let address: IpAddr = PROXY.parse()?;
    let standby = Setup { folder: setup.folder.join("standby"), ..setup.clone() };
    fs::create_dir(&standby.folder)?;
    let mut proxies = Vec::new();
    let mut keepalived = Vec::new();
    for (node, setup, priority) in [(BALANCERS[0], setup, 150), (BALANCERS[1], &standby, 100)] {
        lab.sysctl(node, &["net.ipv4.ip_nonlocal_bind=1"])?;
        // The default interval of both keepalived and Cygnet.
        let settings = Settings { interval: Duration::from_secs(1), address, ..Settings::new(priority) };
        keepalived.push(Keepalived::start(node, &settings)?);
        proxies.push(inside::call(node, || contender.spawn(setup))?);
    }
    wait_for_address(lab)?;
    contender.prove(setup, &mut proxies[0])?;
    proxies[1].check().context("the standby")?;
    Ok(Nodes::Peer { proxies, keepalived })
}

fn start_cygnet(lab: &Lab, setup: &Setup) -> Result<Nodes> {
    let settings = NodeSettings::encrypted_pair().map(|node| NodeSettings { workers: setup.workers, ..node });
    let mut nodes = Cygnet::start_encrypted(&settings)?;
    let vip = format!("[[vip]]\nname = \"bench\"\naddress = \"{PROXY}\"\nid = {VRID}\n\n");
    nodes[0].apply(&(vip + &cygnet::services(setup, "")))?;
    wait_for_address(lab)?;
    setup.wait_until_serving(&mut nodes[0].process).with_context(|| nodes[0].process.log())?;
    wait_for_path_tests(&nodes[0])?;
    Ok(Nodes::Cygnet(nodes))
}

/// A node whose path tests are not installed would look cheap.
fn wait_for_path_tests(active: &Cygnet) -> Result<()> {
    let mut status = String::new();
    let verified = wait::until(START_DEADLINE, "the path tests of both nodes", || {
        status = String::from_utf8_lossy(&active.command(&["status", "-o", "wide"])?.stdout).into_owned();
        let line = status.lines().find(|line| line.starts_with("probes: verified"));
        Ok(line.filter(|line| BALANCERS.iter().all(|node| line.contains(node))).map(drop))
    });
    verified.context(status)
}
