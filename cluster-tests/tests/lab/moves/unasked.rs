//! keepalived or ucarp moves the address, Cygnet watches, and connections go on all the same.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark, runs};
use cygnet_lab::pair::{BALANCERS, CLIENT, SECURE, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, secure};
use cygnet_lab::peers::keepalived::{Keepalived, Settings};
use cygnet_lab::peers::ucarp::Ucarp;
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::wait;
use serde_json::Value;

use super::{drain, in_node, nothing_is_left};

/// Between an address that has moved and the next move: the connections must have found their way.
const QUIET: Duration = Duration::from_millis(500);

/// An action on the keepalived of lb1.
type Act = fn(&mut Option<Keepalived>) -> Result<()>;

/// The operator's actions on keepalived, each with the resulting holder. At first lb2 holds the address, and lb1 runs
/// nothing.
const STEPS: [(&str, Act, &str); 4] = [
    ("lb1 preempts", |lb1| start("lb1", 150).map(|started| *lb1 = Some(started)), "lb1"),
    ("the priority of lb1 falls", |lb1| with(lb1)?.reconfigure(&keepalived(50)), "lb2"),
    ("the priority of lb1 rises", |lb1| with(lb1)?.reconfigure(&keepalived(150)), "lb1"),
    ("keepalived stops on lb1", |lb1| with(lb1)?.stop(), "lb2"),
];

fn with(keepalived: &mut Option<Keepalived>) -> Result<&mut Keepalived> {
    keepalived.as_mut().context("it was started in the first step")
}

/// At an interval of 100 ms, keepalived itself moves the address to and fro on a busy machine.
fn keepalived(priority: u8) -> Settings {
    Settings {
        interval: Duration::from_millis(ClusterSettings::default().interval_ms),
        ..Settings::new(priority)
    }
}

fn start(node: &str, priority: u8) -> Result<Keepalived> {
    Keepalived::start(node, &keepalived(priority))
}

fn watching() -> Result<CygnetPair> {
    CygnetPair::start(&ClusterSettings { mode: "watch", more: secure()?, ..ClusterSettings::default() })
}

/// Sessions that the present holder accepts, half of them over TLS.
fn sessions(count: usize) -> Result<Probe> {
    let settings = probe::Settings {
        sessions: count,
        secure: Some(SECURE),
        // Long enough for two retransmissions of a SYN.
        deadline: Duration::from_secs(4),
        interval: Duration::from_millis(20),
        ..probe::Settings::new(SERVICE)
    };
    Probe::start_warm(CLIENT, &settings)
}

fn all_go_on(what: &str, probes: Vec<Probe>) -> Result<()> {
    // Each probe waits for its last responses.
    let finished = probes.into_iter().map(|probe| std::thread::spawn(move || probe.finish()));
    for report in finished.collect::<Vec<_>>() {
        let report = report.join().map_err(|_| anyhow!("a prober's thread failed"))??;
        print_report(what, &report);
        figure(what, &format!("slowest request {} us", report.latency_us.max));
        let lost = report.sessions.iter().find(|session| session.fate != "up");
        ensure!(lost.is_none(), "{}, the first: {lost:?}", report.fates());
        ensure!(report.failures() == 0, "{} of {}: {:?}", report.failures(), report.requests, report.failed);
    }
    Ok(())
}

/// Checks the rules: a node that may get the address keeps the rule that withholds resets, and the holder has none.
fn nothing_goes_on(node: &str, holds: bool) -> Result<()> {
    wait::until(LIMIT, &format!("{node} to have tidied up"), || {
        let rules = super::ruleset(node)?;
        let chains: Vec<&str> = rules.lines().filter(|line| line.contains("chain ")).collect();
        let loopback = in_node(node, &["ip", "address", "show", "dev", "lo"])?;
        let right = match holds {
            true => rules.is_empty(),
            false => chains.len() == 1 && rules.contains(" rst") && rules.contains(&VIP.to_string()),
        };
        Ok((right && !loopback.contains(&VIP.to_string())).then_some(()))
    })
}

/// Until the connections of the old holder are listed, `connections remaining` must not say that it can be stopped: not even while neither node has
/// the address.
fn never_free_to_stop(all: &CygnetPair, from: &str) -> Result<()> {
    wait::until(LIMIT, &format!("connections to go on through {from}"), || {
        let done = all.node(from)?.command(&["connections", "remaining", "-o", "json"])?;
        ensure!(done.status.code() == Some(3), "{done:?}");
        let said: Value = serde_json::from_slice(&done.stdout)?;
        Ok(said["drains"].get(0).map(drop))
    })
}

#[test]
fn sessions_of_both_nodes_outlive_every_move_by_keepalived() -> Result<()> {
    enter::lab(|| {
        let mut all = watching()?;
        let long = is_benchmark();
        let (rounds, count) = if long { (runs() / STEPS.len(), 100) } else { (1, 20) };
        let (mut lb1, mut lb2) = (None, start("lb2", 100)?);
        all.holder_is("lb2")?;
        all.redundant()?;
        let mut probes = vec![sessions(count)?];
        for (what, act, holder) in (0..rounds).flat_map(|_| STEPS) {
            let since = probe::unix_ms();
            act(&mut lb1).context(what)?;
            never_free_to_stop(&all, if holder == "lb1" { "lb2" } else { "lb1" }).context(what)?;
            all.holder_is(holder).context(what)?;
            for probe in &probes {
                probe.settled(since, QUIET, LIMIT).context(what)?;
            }
            if probes.len() == 1 {
                let left = drain(&all, "lb2")?.context("the sessions go on")?;
                ensure!(left["through"] == "lb1" && left["left"].as_u64() >= Some(count as u64), "{left}");
                let other = all.node("lb1")?.json(&["vip"])?;
                ensure!(other["vips"][0]["moved"]["sends_on"]["to"] == "lb2", "{other}");
                probes.push(sessions(count)?);
            }
        }
        let moves = rounds * STEPS.len();
        all_go_on(&format!("{moves} moves by keepalived with {count} sessions on each node"), probes)?;
        nothing_goes_on("lb1", false)?;
        nothing_goes_on("lb2", true)?;
        if long {
            lb2.stop()?;
            ucarp_moves_it(&all, count)?;
            lb2 = start("lb2", 100)?;
            all.holder_is("lb2")?;
        }
        // The guard deletes the rule of a dead node.
        all.node_mut("lb1")?.kill()?;
        nothing_is_left("lb1")?;
        all.restart("lb1")?;
        all.redundant()?;
        without_the_address_nothing_is_kept(&all)?;
        lb2.stop()
    })
}

/// The configuration drops the address while connections go on.
fn without_the_address_nothing_is_kept(all: &CygnetPair) -> Result<()> {
    let _sessions = sessions(5)?;
    let _lb1 = start("lb1", 150)?;
    all.holder_is("lb1")?;
    ensure!(drain(all, "lb2")?.is_some(), "the sessions go on");
    let text = ClusterSettings::default().text();
    let services = text.find("[[service]]").context("a service")?;
    all.node("lb1")?.apply(&text[services..])?;
    BALANCERS.iter().try_for_each(|node| nothing_is_left(node))?;
    all.node("lb2")?.wait_event("are lost")?;
    all.node("lb2")?.wait_event("not configured any more")
}

/// There and back; the scripts of ucarp add and remove the address.
fn ucarp_moves_it(all: &CygnetPair, count: usize) -> Result<()> {
    let _lb2 = Ucarp::start("lb2", 100)?;
    all.holder_is("lb2")?;
    nothing_goes_on("lb1", false)?;
    let mut probes = vec![sessions(count)?];
    let since = probe::unix_ms();
    let mut lb1 = Ucarp::start("lb1", 0)?;
    all.holder_is("lb1")?;
    probes.push(sessions(count)?);
    lb1.stop()?;
    all.holder_is("lb2")?;
    for probe in &probes {
        probe.settled(since, QUIET, LIMIT)?;
    }
    // Neither has the address for some seconds, in which no new connection is made.
    for probe in probes {
        let report = probe.finish()?;
        print_report("two moves by ucarp", &report);
        ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
    }
    nothing_goes_on("lb1", false)?;
    nothing_goes_on("lb2", true)
}
