//! The address moves on purpose, there and back, and no connection breaks: established ones go on through the node that they were
//! made to, new ones are handed to the new holder before the address moves. Afterwards no rules are left in any kernel, even
//! after failures. CI makes a few moves, `make matrix` fifty.

mod agreement;
mod both;
mod bytes;
mod flushed;
mod healed;
mod local_clients;
mod many;
mod many_addresses;
mod real;
pub(crate) mod session;
pub(crate) mod six;
mod slow;
mod storm;
mod unasked;

use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark, runs};
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, SECURE, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings, secure};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::{command, wait};
use serde_json::Value;

/// Sessions beside the churn.
const SESSIONS: usize = 200;
/// After a move, the former holder keeps the address on its interface for up to this long. What works only for that
/// reason fails afterwards.
pub(crate) const SETTLING: Duration = Duration::from_secs(3);
/// No new connection may take longer, us. On a machine that does other work the scheduler alone costs as much.
const SLOWEST_US: u64 = 200_000;

fn pair() -> Result<CygnetPair> {
    pair_on(Pair::build()?, secure()?)
}

/// `more`: further services, whose servers run already.
fn pair_on(pair: Pair, more: String) -> Result<CygnetPair> {
    // Without preemption, the address stays where it was moved to.
    let cluster = ClusterSettings { preempt: false, more, ..ClusterSettings::default() };
    CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster)
}

pub(crate) fn in_node(node: &str, words: &[&str]) -> Result<String> {
    let mut all = vec![format!("--net=/run/netns/{node}"), "--".to_owned()];
    all.extend(words.iter().map(|word| (*word).to_owned()));
    command::run("nsenter", &all)
}

/// The node's ruleset without the tables of the probes, which are always there.
fn ruleset(node: &str) -> Result<String> {
    let all = in_node(node, &["nft", "list", "ruleset"])?;
    Ok(all.split_inclusive("\n}\n").filter(|table| !table.contains(" cygnet_probe_")).collect())
}

/// No table, and no address on the loopback. A tunnel outlasts the move, with the one chain that protects its port.
pub(crate) fn nothing_is_left(node: &str) -> Result<()> {
    wait::until(LIMIT, &format!("{node} to have tidied up"), || {
        let rules = ruleset(node)?;
        let loopback = in_node(node, &["ip", "address", "show", "dev", "lo"])?;
        let ours = ["192.0.2.", "10.9.", "2001:db8:"].iter().any(|front| loopback.contains(front));
        let is_tunnel = rules.matches("chain ").count() == 1 && rules.contains("udp dport 7301");
        Ok(((rules.is_empty() || is_tunnel) && !ours).then_some(()))
    })
    .with_context(what_is_left)
}

/// The rules of both nodes and all connections, because one node's leftovers often wait for the other node or for a
/// client.
fn what_is_left() -> String {
    let shown = |node: &str, words: &[&str]| {
        let shown = in_node(node, words).unwrap_or_else(|error| format!("{error:#}"));
        format!("{node}: {}:\n{shown}\n", words.join(" "))
    };
    let rules = BALANCERS.iter().map(|node| shown(node, &["nft", "list", "ruleset"]));
    let connections = [BALANCERS[0], BALANCERS[1], CLIENT]
        .map(|node| shown(node, &["ss", "-Htano", "exclude", "time-wait"]));
    rules.chain(connections).collect()
}

/// The output of `connections remaining` for the address; `None` if no connection is left.
fn drain(all: &CygnetPair, node: &str) -> Result<Option<Value>> {
    let done = all.node(node)?.command(&["connections", "remaining", "-o", "json"])?;
    let said: Value = serde_json::from_slice(&done.stdout)?;
    let drain = said["drains"].get(0).cloned();
    let left = drain.as_ref().is_some_and(|drain| drain["left"] != 0);
    let active = said["active"].as_array().context("a list")?;
    let over = !left && active.is_empty();
    ensure!(done.status.code() == Some(if over { 0 } else { 3 }), "{done:?}");
    Ok(drain)
}

/// The complete output of a command.
pub(crate) fn said_of(done: &Output) -> String {
    String::from_utf8_lossy(&done.stdout).into_owned() + &String::from_utf8_lossy(&done.stderr)
}

fn switch(all: &CygnetPair, from: &str, to: &str) -> Result<()> {
    let done = all.node(from)?.command(&["switchover", "--to", to, "--yes"])?;
    let said = said_of(&done);
    println!("{said}");
    ensure!(done.status.success(), "{said}");
    ensure!(said.contains("0 were broken"), "{said}");
    Ok(())
}

#[test]
fn planned_moves_there_and_back_lose_no_connection_and_fail_no_new_one() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let moves = if is_benchmark() { 50 } else { 2 * runs() };
        let settings = probe::Settings {
            secure: Some(SECURE),
            deadline: Duration::from_secs(5),
            ..probe::Settings::crowded(SERVICE, SESSIONS)
        };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        for run in 0..moves {
            let (from, to) = (BALANCERS[run % 2], BALANCERS[(run + 1) % 2]);
            all.redundant()?;
            let dry = all.node(from)?.command(&["switchover", "--to", to, "--dry-run"])?;
            let said = String::from_utf8_lossy(&dry.stdout).into_owned();
            ensure!(dry.status.code() == Some(3) && said.contains("0 will break"), "{dry:?}");
            let since = probe::unix_ms();
            switch(&all, from, to)?;
            all.holder_is(to)?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
        }
        let report = probe.finish()?;
        let what = format!("{moves} planned moves with {SESSIONS} sessions, half of them TLS");
        print_report(&what, &report);
        figure(&what, &format!("slowest request {} us", report.latency_us.max));
        ensure!(
            report.failures() == 0,
            "{} of {} failed: {:?}",
            report.failures(),
            report.requests,
            report.failed
        );
        ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
        ensure!(
            !is_benchmark() || report.latency_us.max <= SLOWEST_US,
            "the slowest request took {} us",
            report.latency_us.max
        );
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn moves_in_the_middle_of_drains_keep_the_connections_that_both_nodes_have_accepted() -> Result<()> {
    enter::lab(|| {
        // Each node has been the old and the new holder, and the old one again while the connections of both moves go on.
        let moves = if is_benchmark() { 10 } else { 4 };
        let all = pair()?;
        let settings = probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(SERVICE) };
        let mut probes = Vec::new();
        for run in 0..moves {
            let (from, to) = (BALANCERS[run % 2], BALANCERS[(run + 1) % 2]);
            if run < 2 {
                // Accepted by the node that holds the address now.
                probes.push(Probe::start_warm(CLIENT, &settings)?);
            }
            all.redundant()?;
            switch(&all, from, to)?;
            all.holder_is(to)?;
            let left = drain(&all, from)?.context("the sessions go on")?;
            ensure!(
                left["through"] == to && left["left"].as_u64() >= Some(settings.sessions as u64),
                "{left}"
            );
            let connections = left["connections"].as_array().context("a list")?;
            let named = |one: &Value| {
                one["service"] == "web"
                    && one["server"].as_str().is_some_and(|server| server.starts_with("backend"))
                    && one["idle_ms"].is_u64()
            };
            ensure!(connections.iter().filter(|one| named(one)).count() >= settings.sessions, "{left}");
            let other = all.node(to)?.json(&["vip"])?;
            let sends_on = &other["vips"][0]["moved"]["sends_on"];
            ensure!(sends_on["to"] == from && sends_on["connections"].as_u64() >= Some(1), "{other}");
            let rule = other["vips"][0]["moved"]["rules"][0].as_str().with_context(|| other.to_string())?;
            in_node(to, &["nft", &format!("list chain {rule}")])?;
        }
        let since = probe::unix_ms();
        for probe in probes {
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
            let report = probe.finish()?;
            print_report(&format!("{moves} moves, each in the middle of a drain"), &report);
            ensure!(
                report.failures() == 0 && report.fates() == "up 5",
                "{:?} {}",
                report.failed,
                report.fates()
            );
        }
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn connections_that_are_left_at_the_deadline_are_closed_and_the_drain_ends() -> Result<()> {
    enter::lab(|| {
        let cluster = ClusterSettings {
            preempt: false,
            vip_lines: "drain_deadline = \"2s\"\n",
            ..ClusterSettings::default()
        };
        let all = CygnetPair::start(&cluster)?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        switch(&all, "lb1", "lb2")?;
        let left = drain(&all, "lb1")?.context("the sessions go on")?;
        ensure!(left["deadline_ms"].as_u64().is_some_and(|ms| ms <= 2000), "{left}");
        wait::until(LIMIT, "the drain to end", || Ok(drain(&all, "lb1")?.is_none().then_some(())))?;
        let since = probe::unix_ms();
        probe.settled(since, Duration::from_secs(1), LIMIT)?;
        let report = probe.finish()?;
        print_report("sessions closed at their deadline", &report);
        ensure!(report.failures() == 0, "no other connection is touched: {:?}", report.failed);
        let closed = report.sessions.iter().all(|session| ["reset", "eof"].contains(&session.fate.as_str()));
        ensure!(closed, "{}", report.fates());
        all.node("lb1")?.wait_event("closes 5 connections")?;
        all.node("lb1")?.wait_event("5 connections were closed")?;
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn a_move_that_the_kernel_refuses_leaves_the_address_where_it_is_and_breaks_nothing() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let since = probe::unix_ms();
        for node in BALANCERS {
            // Another program's table with the same name.
            in_node(node, &["nft", "add table ip cygnet; add chain ip cygnet foreign"])?;
            let refused = all.node("lb1")?.command(&["switchover", "--to", "lb2", "--yes"])?;
            let said = String::from_utf8_lossy(&refused.stdout).into_owned();
            ensure!(refused.status.code() == Some(6) && said.contains("stays"), "{refused:?}");
            let refused = all.node("lb1")?.command(&["node", "drain", "--yes"])?;
            let said = said_of(&refused);
            ensure!(refused.status.code() == Some(6) && said.contains("cannot hand over www"), "{said}");
            in_node(node, &["nft", "delete table ip cygnet"])?;
            all.holder_is("lb1")?;
            BALANCERS.iter().try_for_each(|node| nothing_is_left(node))?;
        }
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("refused moves", &report);
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        Ok(())
    })
}

#[test]
fn a_new_holder_that_is_frozen_leaves_the_address_where_it_is_and_breaks_nothing() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let settings = probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(SERVICE) };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        let since = probe::unix_ms();
        // lb2 has just reported that it is a standby.
        all.signal("lb2", Signal::Stop)?;
        let done = all.node("lb1")?.command(&["switchover", "--to", "lb2", "--yes"])?;
        let said = said_of(&done);
        ensure!(done.status.code() == Some(6) && said.contains("was not prepared"), "{said}");
        all.signal("lb2", Signal::Continue)?;
        all.holder_is("lb1")?;
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("the new holder is frozen in a move", &report);
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        all.redundant()?;
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn a_dying_new_holder_returns_the_connections_and_a_dying_old_one_leaves_no_rule() -> Result<()> {
    enter::lab(|| {
        let mut all = pair()?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        switch(&all, "lb1", "lb2")?;
        all.holder_is("lb2")?;
        let since = probe::unix_ms();
        all.node_mut("lb2")?.kill()?;
        all.holder_is("lb1")?;
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("the new holder is killed after a move", &report);
        ensure!(report.fates() == "up 5", "the sessions live on lb1: {}", report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))?;
        all.restart("lb2")?;
        all.redundant()?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        switch(&all, "lb1", "lb2")?;
        all.node_mut("lb1")?.kill()?;
        wait::until(LIMIT, "the rules to go", || Ok(ruleset("lb2")?.is_empty().then_some(())))?;
        // Without the rules, each session is reset at its next line.
        let since = probe::unix_ms();
        probe.settled(since, Duration::from_secs(2), LIMIT)?;
        let report = probe.finish()?;
        print_report("the old holder is killed after a move", &report);
        let told = report.sessions.iter().all(|session| ["reset", "eof"].contains(&session.fate.as_str()));
        ensure!(told, "{}", report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn a_preferred_node_that_comes_back_is_handed_the_address_and_sessions_go_on() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings { interval_ms: 1000, ..ClusterSettings::default() })?;
        let drained = all.node("lb1")?.command(&["node", "drain", "--yes"])?;
        ensure!(drained.status.success(), "{drained:?}");
        all.holder_is("lb2")?;
        // Accepted by lb2, which is to lose the address.
        let settings = probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(SERVICE) };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        let since = probe::unix_ms();
        let ready = all.node("lb1")?.command(&["node", "ready"])?;
        ensure!(ready.status.success(), "{ready:?}");
        all.holder_is("lb1")?;
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("a preferred node comes back, advertisements every 1 s", &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}
