//! An upgrade passes each flow with its socket to the new process.

use std::fs;
use std::process::Command;

use cygnet_lab::enter::FILES;
use cygnet_lab::peers::cygnet::{config_file, program};
use cygnet_lab::peers::write_config;
use cygnet_lab::process::{Process, in_node};

use super::*;
use crate::upgrade::stand_in;

#[test]
fn flows_survive_upgrades_that_change_the_number_of_workers() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let node_file = fs::read_to_string(config_file("lb1"))?;
        ensure!(node_file.contains("workers = 2"), "{node_file}");
        let mut flows = Vec::new();
        for workers in [2, 5, 1] {
            flows.extend(Flow::open(&BOTH_FAMILIES, 10)?);
            fs::write(config_file("lb1"), node_file.replace("workers = 2", &format!("workers = {workers}")))?;
            let event = format!("UDP flows, upgrade to {workers} workers");
            let (upgraded, loss) = traffic::in_flows(&flows, &event, || all.node("lb1")?.json(&["upgrade"]))?;
            server.ensure_sources(&flows, &["lb1"]).context(event)?;
            ensure_upgrade_kept(&upgraded, flows.len())?;
            loss.ensure_small()?;
        }
        // No flow keeps an old process alive.
        wait::until(LIMIT, "the old processes to end", || {
            Ok(all.node("lb1")?.get("/v1/status")?["before"].is_null().then_some(()))
        })?;
        server.ensure_sources(&flows, &["lb1"])
    })
}

fn standalone(args: &[&str]) -> Result<Command> {
    let mut command = in_node("lb1", program()?);
    command.args(args).env("XDG_STATE_HOME", format!("{FILES}/state"));
    Ok(command)
}

#[test]
fn flows_survive_two_upgrades_of_a_standalone_node() -> Result<()> {
    enter::lab(|| {
        let _pair = network()?;
        let server = Server::start(&[PORT])?;
        let text = format!(
            "[[service]]\nname = 'calls'\ntransport = 'udp'\nlisten = ['0.0.0.0:{PORT}', '[::]:{PORT}']\n\
             servers = ['{}:{PORT}']\n",
            back_address(SERVER_NODE)
        );
        let file = write_config("standalone.toml", &text)?.display().to_string();
        let _node = Process::start("standalone", standalone(&["run", &file])?)?;
        wait::until(LIMIT, "the node to serve", || {
            Ok(standalone(&["status", "--check"])?.output()?.status.success().then_some(()))
        })?;
        let services = [format!("192.0.2.1:{PORT}").parse()?, format!("[2001:db8:2::1]:{PORT}").parse()?];
        let flows = Flow::open(&services, 10)?;
        // The flows are silent in between, so the second process passes on flows that it has never used.
        let first = standalone(&["upgrade", "-o", "json"])?.output()?;
        let second = standalone(&["upgrade", "-o", "json"])?.output()?;
        // An old process may still read for a moment.
        std::thread::sleep(SETTLING);
        server.ensure_sources(&flows, &["lb1"])?;
        for output in [first, second] {
            ensure!(output.status.success(), "{}", said_of(&output));
            ensure_upgrade_kept(&serde_json::from_slice(&output.stdout)?, flows.len())?;
        }
        Ok(())
    })
}

#[test]
fn a_failed_upgrade_and_a_dry_run_leave_the_flows_to_the_next_upgrade() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let lb1 = all.node("lb1")?;
        let flows = Flow::open(&BOTH_FAMILIES, 5)?;
        let ((), loss) = traffic::in_flows(&flows, "UDP flows, failed upgrades", || {
            for (end, reason) in [("refuses", "it is Friday"), ("dies", "ended with exit status: 1")] {
                let output = lb1.command(&["upgrade", "--binary", &stand_in(end)?.display().to_string()])?;
                ensure!(output.status.code() == Some(6) && said_of(&output).contains(reason), "{output:?}");
            }
            lb1.json(&["upgrade", "--dry-run"]).map(drop)
        })?;
        server.ensure_sources(&flows, &["lb1"]).context("after the failed upgrades")?;
        loss.ensure_small()?;
        let upgraded = lb1.json(&["upgrade"])?;
        server.ensure_sources(&flows, &["lb1"]).context("after the upgrade")?;
        ensure_upgrade_kept(&upgraded, flows.len())
    })
}

fn upgrade_both_nodes_after_a_move(pair: Pair, path: &str) -> Result<()> {
    let server = Server::start(&[PORT])?;
    let all = start_nodes(pair, &cluster())?;
    let on_lb1 = Flow::open(&BOTH_FAMILIES, 5)?;
    switch_over(&all, "lb1")?;
    let on_lb2 = Flow::open(&BOTH_FAMILIES, 2)?;
    for (node, own_flows) in [("lb1", &on_lb1), ("lb2", &on_lb2)] {
        let event = format!("UDP flows {path}, upgrade of {node} after a move");
        let (upgraded, loss) = traffic::in_flows(&on_lb1, &event, || all.node(node)?.json(&["upgrade"]))?;
        server.ensure_sources(&on_lb1, &["lb1"]).context(event.clone())?;
        server.ensure_sources(&on_lb2, &["lb2"]).context(event)?;
        ensure_upgrade_kept(&upgraded, own_flows.len())?;
        loss.ensure_small()?;
    }
    let (_, shown) = remaining(&all, "lb1", &[])?;
    ensure!(shown["drains"][0]["flows"] == on_lb1.len(), "{shown}");
    close_flows(&all, "lb1")
}

#[test]
fn flows_of_a_former_holder_survive_the_upgrades_of_both_nodes() -> Result<()> {
    enter::lab(|| upgrade_both_nodes_after_a_move(network()?, "without a tunnel"))
}

#[test]
fn tunnelled_flows_survive_the_upgrades_of_both_nodes() -> Result<()> {
    enter::lab(|| upgrade_both_nodes_after_a_move(paths::with_anti_spoofing()?, "in the tunnel"))
}
