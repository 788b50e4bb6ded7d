//! The steps of docs/migrate/change-over.md under load: from HAProxy with keepalived or ucarp to Cygnet, and back.

mod imported;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, SERVICE, VIP, add_balancer};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::peers::keepalived::{Keepalived, Settings, haproxy};
use cygnet_lab::peers::ucarp::Ucarp;
use cygnet_lab::probe::{self, Probe, unix_ms};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::{STEADY, print_report};
use cygnet_lab::wait::until;

/// The long-lived connections of each prober.
const SESSIONS: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Daemon {
    Keepalived,
    Ucarp,
}

impl Daemon {
    /// The cluster file with the same election.
    fn cluster(self) -> String {
        let protocol = match self {
            Self::Keepalived => "\"vrrp2\"",
            Self::Ucarp => "\"carp\"\npassword = \"cygnet\"",
        };
        ClusterSettings { interval_ms: 1000, ..ClusterSettings::default() }
            .text()
            .replace("\"vrrp3\"", protocol)
    }
}

/// A machine of the old pair. HAProxy listens on `*:80`.
struct OldMachine {
    name: &'static str,
    daemon: Daemon,
    haproxy: Process,
    keepalived: Option<Keepalived>,
    ucarp: Option<Ucarp>,
}

impl OldMachine {
    fn start(name: &'static str, daemon: Daemon) -> Result<Self> {
        let mut machine = Self { name, daemon, haproxy: haproxy(name)?, keepalived: None, ucarp: None };
        machine.start_daemon()?;
        Ok(machine)
    }

    /// Starts lb1, and lb2 when lb1 has the address.
    fn start_pair(pair: &Pair, daemon: Daemon) -> Result<[Self; 2]> {
        let holder = Self::start("lb1", daemon)?;
        wait_for_holder(pair, "lb1")?;
        Ok([holder, Self::start("lb2", daemon)?])
    }

    /// keepalived has its usual settings: VRRPv2 every second, a /24, and a weight for a living HAProxy.
    fn start_daemon(&mut self) -> Result<()> {
        let (priority, advskew) = if self.name == "lb1" { (150, 106) } else { (100, 156) };
        let (interval, check) = (Duration::from_secs(1), Some(self.haproxy.pid()));
        let settings = Settings { version: 2, interval, prefix: 24, check, ..Settings::new(priority) };
        match self.daemon {
            Daemon::Keepalived => self.keepalived = Some(Keepalived::start(self.name, &settings)?),
            Daemon::Ucarp => self.ucarp = Some(Ucarp::start(self.name, advskew)?),
        }
        Ok(())
    }

    fn stop_daemon(&mut self) -> Result<()> {
        self.keepalived.take().iter_mut().try_for_each(Keepalived::stop)?;
        self.ucarp.take().iter_mut().try_for_each(Ucarp::stop)
    }

    fn stop(mut self) -> Result<()> {
        self.stop_daemon()?;
        self.haproxy.stop(LIMIT).map(drop)
    }
}

/// New connections every 20 ms, and sessions that the present holder accepts.
fn start_load() -> Result<Probe> {
    // A SYN that arrives at the moment of a move is retransmitted.
    let (deadline, interval) = (Duration::from_secs(8), Duration::from_millis(20));
    Probe::start_warm(
        CLIENT,
        &probe::Settings { sessions: SESSIONS, deadline, interval, ..probe::Settings::new(SERVICE) },
    )
}

fn ensure_nothing_failed(what: &str, load: Probe) -> Result<()> {
    load.settled(unix_ms(), STEADY, LIMIT)?;
    let report = load.finish()?;
    print_report(what, &report);
    figure(what, &format!("slowest request {} us", report.latency_us.max));
    ensure!(report.failures() == 0, "{what}: {:?} of {} failed", report.failed, report.requests);
    ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{what}: {}", report.fates());
    Ok(())
}

fn wait_for_holder(pair: &Pair, node: &str) -> Result<()> {
    until(LIMIT, &format!("{node} to hold the address"), || {
        Ok((pair.lab.one_holder(VIP, STEADY, LIMIT)? == node).then_some(()))
    })
}

/// Makes a node ready, and waits until it follows the holder.
fn make_standby(node: &Cygnet) -> Result<()> {
    node.json(&["node", "ready"])?;
    until(LIMIT, "a standby that receives the holder's advertisements", || {
        let vip = &node.get("/v1/vips")?["vips"][0];
        Ok((vip["mode"] == "hold" && vip["role"] == "standby" && vip["holder"].is_string()).then_some(()))
    })
}

fn wait_until_watching(node: &Cygnet, role: &str) -> Result<()> {
    node.wait_vip(LIMIT, "the node to follow the old pair", |vip| vip.role == role && vip.holder.is_some())?;
    let listeners = in_node(&node.name, "ss").arg("-Htlnp").arg("sport = :80").output()?.stdout;
    let listeners = String::from_utf8_lossy(&listeners);
    ensure!(!listeners.contains("cygnet"), "{} listens: {listeners}", node.name);
    Ok(())
}

/// Waits until the sessions of a prober go on through `node`, which has lost the address.
fn wait_until_kept(node: &Cygnet) -> Result<()> {
    until(LIMIT, &format!("sessions to go on through {}", node.name), || {
        Ok((node.get("/v1/drain")?["drains"][0]["left"].as_u64() >= Some(SESSIONS as u64)).then_some(()))
    })
}

fn ensure_refused(output: &std::process::Output, text: &str) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && error.contains(text), "expected \"{text}\": {output:?}");
    Ok(())
}

fn change_over_on_the_same_machines(daemon: Daemon) -> Result<()> {
    let pair = Pair::build()?;
    let [mut old1, old2] = OldMachine::start_pair(&pair, daemon)?;
    let through_haproxy = start_load()?;

    let nodes = Cygnet::start_encrypted(&NodeSettings::encrypted_pair())?;
    let [lb1, lb2] = [&nodes[0], &nodes[1]];
    for node in &nodes {
        ensure_refused(&node.try_apply(&daemon.cluster())?, "cygnet node coexist")?;
        node.json(&["node", "coexist"])?;
    }
    lb1.apply(&daemon.cluster())?;
    wait_until_watching(lb1, "active")?;
    wait_until_watching(lb2, "standby")?;
    ensure_refused(&lb2.command(&["node", "ready"])?, "runs on lb2")?;

    let take_over = |old1: &mut OldMachine, old2: OldMachine| {
        old2.stop()?;
        make_standby(lb2)?;
        ensure!(pair.lab.holders(VIP)? == ["lb1"], "a standby takes nothing");
        old1.stop_daemon()?;
        wait_for_holder(&pair, "lb2")?;
        wait_until_kept(lb1)
    };
    take_over(&mut old1, old2).context("over")?;
    let through_cygnet = start_load()?;

    old1.start_daemon()?;
    lb2.json(&["node", "coexist", "--yes"])?;
    wait_for_holder(&pair, "lb1")?;
    wait_until_watching(lb2, "standby")?;
    wait_until_kept(lb2)?;

    take_over(&mut old1, OldMachine::start("lb2", daemon)?).context("over again")?;
    ensure_nothing_failed("over, back and over, sessions through HAProxy", through_haproxy)?;
    until(LIMIT, "HAProxy's connections to end", || {
        Ok(lb1.command(&["connections", "remaining"])?.status.success().then_some(()))
    })?;
    old1.stop()?;
    lb1.json(&["node", "ready"])?;
    wait_for_holder(&pair, "lb1")?;
    lb1.wait_status(LIMIT, "the verdict OK", |status| status.verdict == "OK")?;
    ensure_nothing_failed("back, over and to the end, sessions through Cygnet", through_cygnet)
}

#[test]
fn haproxy_with_keepalived_changes_over_and_back_on_the_same_machines() -> Result<()> {
    enter::lab(|| change_over_on_the_same_machines(Daemon::Keepalived))
}

#[test]
fn haproxy_with_ucarp_changes_over_and_back_on_the_same_machines() -> Result<()> {
    enter::lab(|| change_over_on_the_same_machines(Daemon::Ucarp))
}

#[test]
fn haproxy_with_keepalived_changes_over_and_back_to_new_machines() -> Result<()> {
    enter::lab(|| {
        let mut pair = Pair::build()?;
        ["new1", "new2"].iter().try_for_each(|node| add_balancer(&mut pair.lab, node))?;
        let [mut old1, mut old2] = OldMachine::start_pair(&pair, Daemon::Keepalived)?;
        let through_haproxy = start_load()?;

        let settings =
            |(name, priority)| NodeSettings { priority, encrypted: true, ..NodeSettings::new(name, &[]) };
        let nodes = Cygnet::start_encrypted(&[("new1", 150), ("lb1", 150), ("new2", 100)].map(settings))?;
        let [new1, lb1, new2] = [&nodes[0], &nodes[1], &nodes[2]];
        nodes.iter().try_for_each(|node| node.json(&["node", "coexist"]).map(drop))?;
        new1.apply(&Daemon::Keepalived.cluster())?;
        wait_until_watching(lb1, "active")?;

        old2.stop_daemon()?;
        make_standby(new1)?;
        make_standby(new2)?;
        old1.stop_daemon()?;
        wait_for_holder(&pair, "new1")?;
        wait_until_kept(lb1)?;
        let through_cygnet = start_load()?;

        old1.start_daemon()?;
        new2.json(&["node", "coexist", "--yes"])?;
        new1.json(&["node", "coexist", "--yes"])?;
        wait_for_holder(&pair, "lb1")?;
        wait_until_kept(new1)?;
        ensure_nothing_failed("new machines, sessions through HAProxy", through_haproxy)?;
        ensure_nothing_failed("new machines, sessions through Cygnet", through_cygnet)
    })
}

#[test]
fn an_address_that_no_other_router_takes_comes_back_and_watching_outlasts_a_restart() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let settings = NodeSettings::encrypted_pair();
        let mut nodes = Cygnet::start_encrypted(&settings)?;
        nodes[1].json(&["node", "coexist"])?;
        nodes[0].apply(&ClusterSettings::default().text())?;
        wait_for_holder(&pair, BALANCERS[0])?;
        nodes[1].stop()?;
        nodes[1] = Cygnet::start(&settings[1])?;
        wait_until_watching(&nodes[1], "standby")?;
        until(LIMIT, "the nodes to meet again", || {
            let output = nodes[0].command(&["switchover", "--dry-run"])?;
            Ok(String::from_utf8_lossy(&output.stdout).contains("lb2 only watches").then_some(()))
        })?;

        let load = start_load()?;
        ensure_refused(&nodes[0].command(&["node", "coexist", "--yes"])?, "no other router has taken www")?;
        wait_for_holder(&pair, BALANCERS[0])?;
        ensure_nothing_failed("no other router", load)
    })
}
