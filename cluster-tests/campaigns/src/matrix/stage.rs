//! A pair of one contender, lb1 holding the address.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::backend::Backend;
use cygnet_lab::command::Signal;
use cygnet_lab::net::Link;
use cygnet_lab::pair::{BALANCERS, Pair, SERVERS, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, NodeSettings};
use cygnet_lab::peers::keepalived::{Keepalived, Settings, haproxy};
use cygnet_lab::peers::ucarp::{Ucarp, pen};
use cygnet_lab::process::Process;
use cygnet_lab::wait;

use super::Contender;

/// How long a pair may take until one node holds the address: ucarp with its skew needs some five seconds.
const LIMIT: Duration = Duration::from_secs(40);
/// Longer than any contender hesitates after its election.
const STEADY: Duration = Duration::from_secs(2);
/// The priorities, and the skews that mean the same to ucarp.
const PREFERRED: (u8, u8) = (150, 0);
const OTHER: (u8, u8) = (100, 100);
/// The priorities of keepalived with a script of weight 2, which must outweigh their difference.
const CHECKED: (u8, u8) = (101, 100);
/// The priority at which keepalived gives way.
const LOWERED: u8 = 50;

pub(super) struct Stage {
    pub(super) pair: Pair,
    balancers: Vec<Balancer>,
}

/// The processes on one node.
pub(super) enum Balancer {
    Cygnet(Cygnet),
    Keepalived { vrrp: Keepalived, proxy: Process, settings: Settings },
    Ucarp { carp: Ucarp, proxy: Process },
}

impl Stage {
    /// Starts both nodes and waits until lb1 holds the address and the other one takes part.
    pub(super) fn start(contender: Contender, interval: Duration) -> Result<Self> {
        let mut pair = Pair::build()?;
        let balancers = match contender {
            Contender::Cygnet | Contender::Kernel => {
                let interval_ms = u64::try_from(interval.as_millis())?;
                let mut cluster = ClusterSettings { interval_ms, ..ClusterSettings::default() };
                if contender == Contender::Kernel {
                    cluster.forward = Some(servers_in_front(&mut pair)?);
                }
                let nodes = Cygnet::start_all(&NodeSettings::pair(), &cluster)?;
                nodes.into_iter().map(Balancer::Cygnet).collect()
            }
            Contender::Keepalived => start_each(|node, (priority, _)| {
                let settings = Settings { interval, ..Settings::new(priority) };
                let proxy = haproxy(node)?;
                Ok(Balancer::Keepalived { vrrp: Keepalived::start(node, &settings)?, proxy, settings })
            })?,
            Contender::Checked => start_each(|node, (priority, _)| {
                let priority = if priority == PREFERRED.0 { CHECKED.0 } else { CHECKED.1 };
                let proxy = haproxy(node)?;
                let check = Some(proxy.pid());
                let settings = Settings { interval, check, ..Settings::new(priority) };
                Ok(Balancer::Keepalived { vrrp: Keepalived::start(node, &settings)?, proxy, settings })
            })?,
            Contender::Ucarp => start_each(|node, (_, skew)| {
                Ok(Balancer::Ucarp { proxy: pen(node)?, carp: Ucarp::start(node, skew)? })
            })?,
        };
        let stage = Self { pair, balancers };
        wait::until(LIMIT, "lb1 to hold the address", || {
            Ok((stage.pair.lab.holders(VIP)? == ["lb1"]).then_some(()))
        })?;
        let holder = stage.pair.lab.one_holder(VIP, STEADY, LIMIT)?;
        ensure!(holder == "lb1", "{holder} holds the address");
        for balancer in &stage.balancers {
            if let Balancer::Cygnet(node) = balancer {
                let what = format!("{} to take part", node.name);
                node.wait_vip(LIMIT, &what, |vip| {
                    vip.holder.is_some() && (vip.role == "active" || vip.role == "standby")
                })?;
            }
        }
        Ok(stage)
    }

    /// The holder.
    pub(super) fn first(&mut self) -> &mut Balancer {
        &mut self.balancers[0]
    }
}

/// Gives the servers an address in the clients' network too: from there they reach the virtual address, which is their client then.
fn servers_in_front(pair: &mut Pair) -> Result<Vec<SocketAddr>> {
    let mut servers = Vec::new();
    for (number, (node, _)) in (11..).zip(SERVERS) {
        pair.lab.add_link(node, &Link::new("eth1", "front", &format!("192.0.2.{number}/24")))?;
        let address = format!("192.0.2.{number}:8080").parse()?;
        pair.backends.push(Backend::start(node, address)?);
        servers.push(address);
    }
    Ok(servers)
}

fn start_each(start: impl Fn(&str, (u8, u8)) -> Result<Balancer>) -> Result<Vec<Balancer>> {
    BALANCERS.iter().zip([PREFERRED, OTHER]).map(|(node, rank)| start(node, rank)).collect()
}

impl Balancer {
    /// Kills the balancing process alone.
    pub(super) fn kill_process(&mut self) -> Result<()> {
        match self {
            Self::Cygnet(node) => node.kill(),
            // HAProxy also has a worker. A check for the process must not find an unreaped dead one.
            Self::Keepalived { proxy, .. } | Self::Ucarp { proxy, .. } => {
                proxy.signal_all(Signal::Kill)?;
                proxy.wait_end(LIMIT).map(drop)
            }
        }
    }

    /// A signal for all processes of the node at once.
    pub(super) fn signal_all(&self, signal: Signal) -> Result<()> {
        match self {
            Self::Cygnet(node) => node.process.signal_all(signal),
            Self::Keepalived { vrrp, proxy, .. } => vrrp.signal(signal).and(proxy.signal_all(signal)),
            Self::Ucarp { carp, proxy } => carp.signal(signal).and(proxy.signal_all(signal)),
        }
    }

    /// Stops the daemon that holds the address, as an operator would.
    pub(super) fn stop(&mut self) -> Result<()> {
        match self {
            // Cygnet drains connections for a while: its address must be gone at once, its process need not.
            Self::Cygnet(node) => node.signal(Signal::Term),
            Self::Keepalived { vrrp, .. } => vrrp.stop(),
            Self::Ucarp { carp, .. } => carp.stop(),
        }
    }

    /// Moves the address to the other node on purpose.
    pub(super) fn move_address(&self) -> Result<()> {
        match self {
            Self::Cygnet(node) => {
                let output = node.command(&MOVE_EVENT)?;
                let said = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "cygnet {}: {said}", MOVE_EVENT.join(" "));
                Ok(())
            }
            Self::Keepalived { vrrp, settings, .. } => {
                let lowered = Settings { priority: LOWERED, ..settings.clone() };
                vrrp.reconfigure(&lowered).context("keepalived")
            }
            Self::Ucarp { carp, .. } => carp.signal(Signal::User2),
        }
    }
}

/// The command that moves Cygnet's address.
const MOVE_EVENT: [&str; 4] = ["switchover", "--to", "lb2", "--yes"];
