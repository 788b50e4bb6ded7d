//! A node is drained, stays drained across a restart, and returns. `cygnet why` explains each move, also on the survivor of a
//! dead node.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{may_fail, runs};
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, STEADY, print_report};
use cygnet_lab::wait::{holds_for, until};
use serde_json::Value;

fn last_move(all: &CygnetPair, node: &str) -> Result<Value> {
    let told = all.node(node)?.json(&["why", "www"])?;
    let last = told.pointer("/stories/0/last_move").filter(|last| !last.is_null());
    last.cloned().with_context(|| format!("{node} tells no move: {told}"))
}

#[test]
fn a_drained_node_yields_and_stays_drained_across_a_restart_until_set_ready() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let refused = all.node("lb1")?.command(&["node", "drain"])?;
        ensure!(refused.status.code() == Some(6), "without --yes: {refused:?}");
        all.holder_is("lb1")?;
        let may_be_stopped = |all: &CygnetPair| -> Result<bool> {
            Ok(all.node("lb1")?.command(&["connections", "remaining"])?.status.success())
        };
        ensure!(!may_be_stopped(&all)?, "lb1 has the address");
        let drained = all.node("lb1")?.command(&["node", "drain", "--yes", "--comment", "new disk"])?;
        ensure!(drained.status.success(), "{}", String::from_utf8_lossy(&drained.stderr));
        all.holder_is("lb2")?;
        ensure!(may_be_stopped(&all)?, "nothing is left on lb1");
        all.node_mut("lb1")?.stop()?;
        all.restart("lb1")?;
        all.node("lb1")?.wait_vip(LIMIT, "lb1 to say why it stays away", |vip| {
            vip.role == "down" && vip.reason.contains("drained by") && vip.reason.contains("new disk")
        })?;
        all.holder_is("lb2")?;
        // No node is left to take the address.
        let refused = all.node("lb2")?.command(&["node", "drain", "--yes"])?;
        ensure!(refused.status.code() == Some(6), "without a standby: {refused:?}");
        let ready = all.node("lb1")?.command(&["node", "ready"])?;
        ensure!(ready.status.success(), "{}", String::from_utf8_lossy(&ready.stderr));
        all.holder_is("lb1")?;
        // Both nodes know the author of the drain, although lb1 was restarted in between.
        for node in BALANCERS {
            until(LIMIT, &format!("{node} to know both commands"), || {
                let shown = all.node(node)?.json(&["events", "--cluster", "--kind", "command"])?;
                let done = |event: &&Value| {
                    let what = event["what"].as_str().unwrap_or_default();
                    event["node"] == "lb1" && what.starts_with("cygnet node ") && what.ends_with(": done")
                };
                let commands: Vec<&Value> =
                    shown["events"].as_array().into_iter().flatten().filter(done).collect();
                let [drain, ready] = &commands[..] else { return Ok(None) };
                let named =
                    drain["what"] == "cygnet node drain: done" && ready["what"] == "cygnet node ready: done";
                let by = drain["why"].as_str().is_some_and(|why| why.ends_with("(user 0): new disk"));
                Ok((named && by).then_some(()))
            })?;
        }
        Ok(())
    })
}

#[test]
fn a_lone_node_whose_adverts_are_dropped_keeps_its_address_until_the_other_one_returns() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node_mut("lb2")?.kill()?;
        until(LIMIT, "lb1 to know that it is alone", || {
            let events = all.node("lb1")?.command(&["events"])?;
            Ok(String::from_utf8_lossy(&events.stdout).contains("lb2 has died").then_some(()))
        })?;
        all.pair.lab.drop_adverts("lb1", FRONT)?;
        // A yielding node would give way after three advertisements.
        holds_for(2 * STEADY, "lb1 holds the address", || Ok(all.pair.lab.holders(VIP)? == ["lb1"]))?;
        all.restart("lb2")?;
        all.holder_is("lb2")?;
        all.redundant()?;
        all.holder_is("lb2")
    })
}

#[test]
fn why_explains_a_failover_and_its_cost() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let carries =
            |node: &Value| node["name"] == "lb1" && node["report"]["connections"].as_u64() > Some(4);
        until(LIMIT, "lb2 to know of the sessions on lb1", || {
            let nodes = all.node("lb2")?.json(&["node", "list"])?;
            Ok(nodes["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(carries)).then_some(()))
        })?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        drop(probe);
        let last = last_move(&all, "lb2")?;
        ensure!(last["to"] == "lb2" && last["from"] == "lb1", "{last}");
        ensure!(last["cost"].as_str().is_some_and(|cost| cost.starts_with("lb1 had ")), "{last}");
        ensure!(last["why"].as_str().is_some_and(|why| !why.is_empty()), "{last}");
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        // Both nodes now report the same.
        for node in ["lb1", "lb2"] {
            until(LIMIT, &format!("{node} to have heard of the move back"), || {
                let last = last_move(&all, node)?;
                Ok((last["to"] == "lb1" && last["from"] == "lb2").then_some(()))
            })?;
        }
        Ok(())
    })
}

#[test]
fn both_nodes_report_a_duplicate_address() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        // This host has the address but does not advertise, as if a killed daemon had left it behind.
        all.pair.lab.add_address("watch", FRONT, VIP, 32)?;
        let named = |node: &str| -> Result<bool> {
            let shown = all.node(node)?.json(&["events"])?;
            let events = shown["events"].as_array().into_iter().flatten();
            Ok(events.into_iter().any(|event| event["kind"] == "other-answers"))
        };
        until(LIMIT, "both nodes to name it", || {
            // The host's ARP requests from the address reveal it to their targets.
            all.pair.lab.ip("watch", "neigh flush all")?;
            let asked = probe::ask("watch", SocketAddr::from(([192, 0, 2, 10], 9)), Some(VIP));
            ensure!(asked.is_err(), "nobody listens there");
            Ok((named("lb1")? && named("lb2")?).then_some(()))
        })?;
        ensure!(all.pair.lab.holders(VIP)?.contains(&"lb1".to_owned()), "lb1 gave the address up");
        Ok(())
    })
}

#[test]
fn a_switchover_fails_no_request_and_the_address_stays_also_where_the_other_node_is_preferred() -> Result<()>
{
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let order = BALANCERS;
        for run in 0..runs() {
            let (from, to) = (order[run % 2], order[(run + 1) % 2]);
            all.redundant()?;
            let dry = all.node(from)?.command(&["switchover", "--to", to, "--dry-run"])?;
            ensure!(dry.status.code() == Some(3), "{dry:?}");
            let report = all.measure(&mut [&mut |all| {
                let done = all.node(from)?.command(&["switchover", "--to", to, "--yes"])?;
                ensure!(done.status.success(), "{done:?}");
                all.holder_is(to)?;
                // The preferred node would have it back at once.
                let holder = all.pair.lab.one_holder(VIP, Duration::from_secs(1), LIMIT)?;
                ensure!(holder == to, "{holder} has it again");
                Ok(())
            }])?;
            print_report("switchover", &report);
            ensure!(
                report.failures() <= may_fail(1),
                "{} of {} requests failed: {:?}",
                report.failures(),
                report.requests,
                report.failed
            );
        }
        Ok(())
    })
}
