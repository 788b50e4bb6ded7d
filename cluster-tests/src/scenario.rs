//! A pair of Cygnet nodes under a prober, with which most scenarios begin.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command::Signal;
use crate::figures::figure;
use crate::pair::{BALANCERS, CLIENT, Pair, SERVICE, VIP, WITNESS};
use crate::peers::cygnet::{self, ADVERT_INTERVAL_MS, ClusterSettings, Cygnet, LIMIT, NodeSettings};
use crate::probe::{self, Probe, Report, unix_ms};
use crate::process::{Process, in_node};
use crate::wait;

/// An address that stays on one node for this long has settled: a preempting node would act within four
/// advertisements.
pub const STEADY: Duration = Duration::from_millis(4 * ADVERT_INTERVAL_MS);
/// After a fault the service must have worked for this long before a measurement ends: whatever the fault breaks
/// shows itself by then (three advertisements, or the prober's deadline).
const QUIET: Duration = STEADY;

/// The topology with Cygnet on the balancers (and the witness, if it is a member).
#[derive(Debug)]
pub struct CygnetPair {
    /// Nodes, links, servers.
    pub pair: Pair,
    /// The Cygnet nodes, in the order of their settings.
    pub nodes: Vec<Cygnet>,
    /// The settings of each node.
    pub settings: Vec<NodeSettings>,
}

impl CygnetPair {
    /// Starts two voters with `cluster` and waits until lb1 holds the address and serves.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn start(cluster: &ClusterSettings) -> Result<Self> {
        Self::start_with(&NodeSettings::pair(), cluster)
    }

    /// Two voters and the witness.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn start_with_witness(cluster: &ClusterSettings) -> Result<Self> {
        let members = [BALANCERS[0], BALANCERS[1], WITNESS];
        Self::start_with(&members.map(|name| NodeSettings::new(name, &members)), cluster)
    }

    /// Starts nodes with these settings, the first one being preferred.
    ///
    /// # Errors
    /// If the first node does not come to hold the address.
    pub fn start_with(settings: &[NodeSettings], cluster: &ClusterSettings) -> Result<Self> {
        Self::start_on(Pair::build()?, settings, cluster)
    }

    /// Starts the pair in an existing lab, so that a scenario can start its own servers first. A node that has missed
    /// a server takes no address until it has checked it again, which may be two seconds later.
    ///
    /// # Errors
    /// As [`CygnetPair::start_with`].
    pub fn start_on(pair: Pair, settings: &[NodeSettings], cluster: &ClusterSettings) -> Result<Self> {
        let nodes = Cygnet::start_all(settings, cluster)?;
        let all = Self { pair, nodes, settings: settings.to_vec() };
        if cluster.mode == "hold" {
            let preferred = &all.settings[0].name;
            if !cluster.preempt {
                all.move_to(preferred)?;
            }
            all.holder_is(preferred)?;
            all.redundant()?;
            all.moved_off()?;
        }
        Ok(all)
    }

    /// Waits until nothing is left of the first move: the node that was up first may have had the address.
    fn moved_off(&self) -> Result<()> {
        wait::until(LIMIT, &format!("{VIP} to be on no loopback"), || {
            for node in self.nodes.iter().filter(|node| node.name != WITNESS) {
                let shown =
                    in_node(&node.name, "ip").args(["-o", "address", "show", "dev", "lo"]).output()?;
                if String::from_utf8_lossy(&shown.stdout).contains(&VIP.to_string()) {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
    }

    /// Moves the address to `node` as planned if another one has it. Of two that start together without preemption the
    /// first to time out holds it, and that is the preferred one by a few milliseconds of skew only.
    fn move_to(&self, node: &str) -> Result<()> {
        self.redundant()?;
        let holder = self.pair.lab.one_holder(VIP, STEADY, LIMIT)?;
        if holder == node {
            return Ok(());
        }
        wait::until(LIMIT, &format!("{holder} to hand {VIP} to {node}"), || {
            let done = self.node(&holder)?.command(&["switchover", "--to", node, "--yes"])?;
            Ok(done.status.success().then_some(()))
        })
    }

    /// A node by its name.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn node(&self, name: &str) -> Result<&Cygnet> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("no node {name}"))
    }

    /// A node by its name, to be killed.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn node_mut(&mut self, name: &str) -> Result<&mut Cygnet> {
        self.nodes.iter_mut().find(|node| node.name == name).with_context(|| format!("no node {name}"))
    }

    /// Restarts a node that has ended, with its old settings and state.
    ///
    /// # Errors
    /// If the program does not start.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        let at = self
            .settings
            .iter()
            .position(|node| node.name == name)
            .with_context(|| format!("no node {name}"))?;
        self.nodes[at] = Cygnet::start(&self.settings[at])?;
        Ok(())
    }

    /// Waits until exactly one node's kernel has the address, steadily, and checks that it is `node`.
    ///
    /// # Errors
    /// If another node holds the address, or not exactly one does.
    pub fn holder_is(&self, node: &str) -> Result<()> {
        // The address may be on another node for a while before a preferred one takes it.
        let outcome = wait::until(LIMIT, &format!("{node} to hold {VIP}"), || {
            Ok((self.pair.lab.holders(VIP)? == [node]).then_some(()))
        });
        outcome.with_context(|| format!("holders: {:?}", self.pair.lab.holders(VIP)))?;
        let holder = self.pair.lab.one_holder(VIP, STEADY, LIMIT)?;
        ensure!(holder == node, "{holder} holds the address, not {node}");
        Ok(())
    }

    /// Waits until each balancer holds the address or stands by and receives the holder's adverts, so that either may
    /// fail.
    ///
    /// # Errors
    /// If one does not come so far.
    pub fn redundant(&self) -> Result<()> {
        for node in self.nodes.iter().filter(|node| node.name != WITNESS) {
            let what = format!("{} to take part", node.name);
            node.wait_vip(LIMIT, &what, |vip| {
                vip.holder.is_some() && (vip.role == "active" || vip.role == "standby")
            })?;
        }
        Ok(())
    }

    /// Runs `faults` one after the other under a prober; after each the service must work again.
    ///
    /// # Errors
    /// If the service does not come back, or a fault cannot be made.
    pub fn measure(&mut self, faults: &mut [Fault<'_>]) -> Result<Report> {
        self.measure_with(&probe::Settings::new(SERVICE), faults)
    }

    /// Like `measure`, with other settings of the prober.
    ///
    /// # Errors
    /// As [`CygnetPair::measure`].
    pub fn measure_with(&mut self, settings: &probe::Settings, faults: &mut [Fault<'_>]) -> Result<Report> {
        let probe = Probe::start_warm(CLIENT, settings)?;
        for fault in faults {
            let since = unix_ms();
            fault(self)?;
            probe.settled(since, QUIET, LIMIT)?;
        }
        probe.finish()
    }

    /// Freezes a node or lets it go on.
    ///
    /// # Errors
    /// If the process has ended.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        self.node(name)?.signal(signal)
    }
}

/// A fault, or its repair.
pub type Fault<'a> = &'a mut dyn FnMut(&mut CygnetPair) -> Result<()>;

/// The first virtual address as a node's API shows it.
///
/// # Errors
/// If the node does not respond, or has none.
pub fn shown(node: &str) -> Result<Value> {
    let shown = cygnet::get(node, "/v1/vips")?;
    shown["vips"].get(0).cloned().with_context(|| shown.to_string())
}

/// Checks that the node has had its role since `then`.
///
/// # Errors
/// If the role is newer.
pub fn has_its_role_since(node: &str, then: Instant) -> Result<()> {
    /// A view is made every 100 ms, with the ages of that moment, so only a fresh one is accurate.
    const JUST_MADE: Duration = Duration::from_millis(10);
    wait::until(LIMIT, &format!("{node} to have had its role for all that time"), || {
        // Computed before the query, because the response takes a while.
        let stood = then.elapsed();
        let age = Duration::from_millis(shown(node)?["role_age_ms"].as_u64().context("no age")?);
        Ok((age + JUST_MADE >= stood).then_some(()))
    })
}

/// Records the changes of a node's addresses.
pub struct AddressMonitor {
    process: Process,
    at_start: String,
}

impl AddressMonitor {
    /// One line for each address that was added or deleted. The kernel also reports each renewal of a lifetime.
    #[must_use]
    pub fn log(&self) -> String {
        let name = |line: &str| line.split_whitespace().skip(1).take(3).collect::<Vec<_>>().join(" ");
        let mut present: BTreeSet<String> = self.at_start.lines().map(name).collect();
        let is_change = |line: &&str| match line.strip_prefix("Deleted ") {
            Some(deleted) => {
                present.remove(&name(deleted));
                true
            }
            None => present.insert(name(line)),
        };
        self.process.log().lines().filter(is_change).collect::<Vec<_>>().join("\n")
    }
}

/// Begins to record the changes of a node's addresses.
///
/// # Errors
/// If `ip` does not start.
pub fn address_monitor(node: &str) -> Result<AddressMonitor> {
    let at_start = String::from_utf8(in_node(node, "ip").args(["-oneline", "address"]).output()?.stdout)?;
    let mut monitor = in_node(node, "ip");
    monitor.args(["-oneline", "monitor", "address"]);
    Ok(AddressMonitor { process: Process::start(&format!("addresses-{node}"), monitor)?, at_start })
}

/// Prints a prober's report.
pub fn print_report(what: &str, report: &Report) {
    let value = format!(
        "longest gap {:.0} ms (prober late by {:.1} ms in it), {} of {} requests failed {:?}, sessions: {}",
        report.longest_gap_ms,
        report.late_in_gap_ms,
        report.failures(),
        report.requests,
        report.failed,
        report.fates()
    );
    figure(what, &value);
}
