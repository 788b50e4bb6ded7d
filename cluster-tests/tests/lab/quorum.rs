//! Committed state survives their restart; without a quorum traffic and failover go on, and only changes are refused; a
//! witness makes the pair ordinary.

use std::process::Output;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::clients::Crowd;
use cygnet_lab::enter;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::scenario::{CygnetPair, print_report};

/// Exit code of a command that needs a quorum and has none.
const NO_QUORUM: i32 = 5;
/// A refusal must not make the operator wait for long.
const REFUSAL_LIMIT: Duration = Duration::from_secs(15);

fn remembering() -> ClusterSettings {
    ClusterSettings { sticky: Some("30m"), ..ClusterSettings::default() }
}

fn changed() -> String {
    format!("# changed\n{}", remembering().text().replace("round-robin", "least-connections"))
}

/// Checks that a change is refused in time, with the missing quorum and a remedy in the message.
fn refused(all: &CygnetPair, node: &str) -> Result<()> {
    let start = std::time::Instant::now();
    let Output { status, stdout, stderr } = all.node(node)?.try_apply(&changed())?;
    let said = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    ensure!(status.code() == Some(NO_QUORUM), "{status}: {said}");
    ensure!(said.to_lowercase().contains("quorum"), "no reason: {said}");
    // The remedy: start the missing node.
    let missing = if node == "lb1" { "lb2" } else { "lb1" };
    ensure!(said.contains(missing) || said.contains("start"), "no remedy: {said}");
    ensure!(start.elapsed() < REFUSAL_LIMIT, "refused after {} ms", start.elapsed().as_millis());
    Ok(())
}

#[test]
fn configuration_version_and_clients_survive_the_restart_of_both_nodes() -> Result<()> {
    enter::once(|| {
        let mut all = CygnetPair::start(&remembering())?;
        all.node("lb2")?.apply(&changed())?;
        for name in BALANCERS {
            all.node(name)?.wait_status(LIMIT, "version 2", |status| status.config.running == 2)?;
        }
        let crowd = Crowd { list: true, ..Crowd::new(SERVICE, 200) };
        let before = crowd.run_in(CLIENT)?;
        ensure!(before.succeeded == 200, "{:?}", before.failed);
        for name in BALANCERS {
            all.node(name)?.wait_status(LIMIT, "200 clients", |status| status.soft.clients >= 200)?;
        }
        let history = all.node("lb1")?.json(&["config", "history"])?;
        // One node stops cleanly, and the other is killed.
        all.node_mut("lb2")?.stop()?;
        all.node_mut("lb1")?.kill()?;
        for name in BALANCERS {
            all.restart(name)?;
        }
        all.holder_is("lb1")?;
        for name in BALANCERS {
            let node = all.node(name)?;
            node.wait_status(LIMIT, "version 2 and 200 clients", |status| {
                status.config.running == 2 && status.soft.clients >= 200 && status.quorum.reached
            })?;
            let shown = node.json(&["config", "show"])?;
            ensure!(shown["text"] == changed() && shown["version"] == 2, "{name}: {shown}");
            ensure!(node.json(&["config", "history"])? == history, "{name} has another history");
        }
        let after = crowd.run_in(CLIENT)?;
        ensure!(after.list == before.list, "clients came to other servers: {:?}", after.failed);
        Ok(())
    })
}

#[test]
fn without_a_quorum_traffic_and_failover_go_on_and_changes_are_refused() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&remembering())?;
        let report = all.measure(&mut [&mut |all| {
            all.node_mut("lb2")?.kill()?;
            refused(all, "lb1")
        }])?;
        print_report("quorum, standby dies", &report);
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        all.restart("lb2")?;
        all.node("lb2")?.wait_status(LIMIT, "the quorum", |status| status.quorum.reached)?;
        all.node("lb2")?
            .wait_vip(LIMIT, "the standby", |vip| vip.role == "standby" && vip.holder.is_some())?;

        let report = all.measure(&mut [&mut |all| all.node_mut("lb1")?.kill()])?;
        print_report("quorum, holder dies", &report);
        all.holder_is("lb2")?;
        refused(&all, "lb2")?;
        // The other node of a pair cannot have changed anything.
        all.node("lb2")?.apply(&remembering().text())?;
        all.node("lb2")?.json(&["server", "ready", "backend1"])?;
        all.node("lb2")?.json(&["server", "ready", "web", "backend1"])?;
        let running = all.node("lb2")?.status()?.config.running;
        ensure!(running == 1, "lb2 runs version {running}");
        Ok(())
    })
}

#[test]
fn with_a_witness_a_change_is_taken_while_a_node_is_dead_and_reaches_it_later() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with_witness(&remembering())?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        all.node("lb2")?.apply(&changed())?;
        all.node("lb2")?.wait_status(LIMIT, "version 2", |status| status.config.running == 2)?;
        all.restart("lb1")?;
        all.node("lb1")?.wait_status(LIMIT, "version 2", |status| status.config.running == 2)?;
        all.holder_is("lb1")?;
        ensure!(all.node("lb1")?.json(&["config", "show"])?["text"] == changed());
        Ok(())
    })
}

#[test]
fn a_node_that_is_cut_off_does_not_report_that_there_is_nothing_to_change() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start_with_witness(&remembering())?;
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        lb1.json(&["server", "drain", "backend2"])?;
        all.pair.lab.cut_port("lb1", BACK)?;
        lb2.apply(&changed())?;
        lb2.json(&["server", "ready", "backend2"])?;
        lb2.json(&["server", "drain", "web", "backend1"])?;
        for output in [
            lb1.command(&["server", "drain", "backend2"])?,
            lb1.command(&["server", "ready", "backend1"])?,
            lb1.command(&["server", "ready", "web", "backend1"])?,
            lb1.try_apply(&remembering().text())?,
        ] {
            ensure!(output.status.code() == Some(NO_QUORUM), "{output:?}");
        }
        Ok(())
    })
}

#[test]
fn a_deployment_goes_on_while_a_node_is_dead_and_enters_the_log_when_it_returns() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let only = |server: &str| {
            (0..4).try_for_each(|_| {
                let (served_by, _) = cygnet_lab::probe::ask(CLIENT, SERVICE, None)?;
                ensure!(served_by == server, "{served_by} is drained");
                Ok(())
            })
        };
        all.node_mut("lb2")?.kill()?;
        let lb1 = all.node("lb1")?;
        let done = lb1.command(&["server", "drain", "web", "backend1", "--wait"])?;
        ensure!(
            done.status.success()
                && String::from_utf8_lossy(&done.stdout).contains("until there is a quorum"),
            "{done:?}"
        );
        only("backend2")?;
        lb1.json(&["server", "ready", "web", "backend1", "--wait"])?;
        lb1.json(&["server", "drain", "backend2", "--wait"])?;
        all.node_mut("lb1")?.kill()?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        only("backend1")?;

        all.restart("lb2")?;
        all.node("lb1")?.wait_event("all nodes know now that 10.1.0.12 is drained")?;
        all.redundant()?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        only("backend1")
    })
}

#[test]
fn a_pending_drain_that_the_log_refuses_shows_its_reason_and_blocks_no_other() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node_mut("lb2")?.kill()?;
        all.node("lb1")?.json(&["server", "drain", "web", "backend1"])?;
        all.node_mut("lb1")?.kill()?;
        let file = cygnet_lab::peers::cygnet::state_dir("lb1").join("pending-drains");
        let mut pending: Vec<serde_json::Value> = serde_json::from_slice(&std::fs::read(&file)?)?;
        pending.push(pending[0].clone());
        pending[0]["server"]["server"] = "x".repeat(2000).into();
        std::fs::write(file, serde_json::to_vec(&pending)?)?;
        all.restart("lb1")?;
        all.restart("lb2")?;
        all.node("lb1")?.wait_event("all nodes know now that")?;
        super::probes::wait_for(
            all.node("lb1")?,
            &["DEGRADED ", "the cluster refuses a drain", "is drained: "],
        )
    })
}

#[test]
fn a_restored_node_does_not_repeat_a_drain_that_has_ended() -> Result<()> {
    enter::once(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node_mut("lb2")?.kill()?;
        all.node("lb1")?.json(&["server", "drain", "backend1"])?;
        let state = cygnet_lab::peers::cygnet::state_dir("lb1");
        let backup = std::fs::read(state.join("pending-drains"))?;
        all.restart("lb2")?;
        all.node("lb1")?.wait_event("all nodes know now that")?;
        all.node("lb2")?.json(&["server", "ready", "backend1"])?;
        all.node("lb2")?.json(&["server", "drain", "backend2"])?;

        all.node_mut("lb1")?.stop()?;
        std::fs::write(state.join("pending-drains"), backup)?;
        std::fs::remove_file(state.join("raft.redb"))?;
        all.restart("lb1")?;
        all.node("lb1")?.wait_event("is drained is dropped")?;
        all.redundant()?;
        ensure!(cygnet_lab::probe::ask(CLIENT, SERVICE, None)?.0 == "backend1");
        Ok(())
    })
}
