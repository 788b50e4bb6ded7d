//! A node that does not fit the configuration shows on all nodes, and leaves the address to one that does.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BALANCERS, Pair, VIP, back_address, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

use super::probes::{is_refused, wait_for};

/// The usual configuration, with further keys in its `[[vip]]`.
fn with_vip(keys: &str) -> String {
    ClusterSettings::default().text().replacen("[[vip]]\n", &format!("[[vip]]\n{keys}"), 1)
}

#[test]
fn a_node_that_starts_without_the_program_of_a_hook_shows_on_the_other_and_gets_no_address() -> Result<()> {
    enter::once(|| {
        let program = format!("{}/notify", enter::FILES);
        symlink("/bin/true", &program)?;
        let hook = format!(
            "[[hook]]\nname = 'notify'\nevents = ['active']\nlatest_only = true\ncommand = ['{program}']\n"
        );
        let mut all = CygnetPair::start(&ClusterSettings { more: hook, ..ClusterSettings::default() })?;
        all.node_mut("lb2")?.stop()?;
        fs::remove_file(&program)?;
        all.restart("lb2")?;
        wait_for(all.node("lb1")?, &["DEGRADED ", "lb2: it lacks", "hook[notify].command"])?;
        wait_for(all.node("lb1")?, &["lb2 cannot serve vip www"])?;
        is_refused(all.node("lb1")?, &["switchover", "--yes"], "hook notify cannot run")?;
        symlink("/bin/true", &program)?;
        wait_for(all.node("lb1")?, &["OK "])
    })
}

#[test]
fn a_node_that_the_peers_lack_is_only_the_last_resort() -> Result<()> {
    enter::once(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node("lb1")?
            .force_apply(&with_vip(&format!("peers = ['{}', '192.0.2.77']\n", front_address("lb1"))))?;
        wait_for(all.node("lb1")?, &["DEGRADED ", "`peers` of vip www lacks"])?;
        all.holder_is("lb1")?;
        wait::holds_for(Duration::from_secs(4), "one holder", || Ok(all.pair.lab.holders(VIP)? == ["lb1"]))?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")
    })
}

#[test]
fn an_address_follows_the_command_of_its_check() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let missing = with_vip("check.command = ['/nonexistent/check']\n");
        let output = all.node("lb1")?.try_apply(&missing)?;
        ensure!(
            !output.status.success() && format!("{output:?}").contains("/nonexistent/check"),
            "{output:?}"
        );

        let script = format!("ip address | grep -qF {}/ || ! echo it is dead >&2", front_address("lb2"));
        let check = format!("check = {{ command = ['/bin/sh', '-c', '{script}'], interval = '1s' }}\n");
        let output = all.node("lb2")?.try_apply(&with_vip(&check))?;
        let note = "from lb1, the new check of vip www fails";
        ensure!(output.status.success() && format!("{output:?}").contains(note), "{output:?}");
        all.holder_is("lb2")?;
        wait_for(all.node("lb2")?, &["lb1 cannot serve vip www", "exit status 1: it is dead"])
    })
}

#[test]
fn a_join_warns_of_peers_that_lack_the_machine() -> Result<()> {
    enter::once(|| {
        let _pair = Pair::build()?;
        let nodes = NodeSettings::encrypted_pair();
        let token = Cygnet::init(&nodes[0])?;
        let first = Cygnet::start(&nodes[0])?;
        first.wait_status(LIMIT, "a quorum of one", |status| status.quorum.reached)?;
        first.apply(&with_vip("peers = ['192.0.2.77']\n"))?;
        let output = Cygnet::join(&nodes[1], "lb1", &token)?;
        ensure!(output.status.success() && format!("{output:?}").contains("vip[www].peers"), "{output:?}");
        Ok(())
    })
}

#[test]
fn apply_names_the_right_peers_for_those_of_another_interface() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let apply = |peers: [String; 2], code| -> Result<String> {
            let output = all.node("lb1")?.try_apply(&with_vip(&format!("peers = {peers:?}\n")))?;
            ensure!(output.status.code() == Some(code), "{output:?}");
            Ok(format!("{output:?}"))
        };
        let output = apply(BALANCERS.map(|node| front_address(node).to_string()), 0)?;
        ensure!(!output.contains("note"), "{output}");
        let output = apply(BALANCERS.map(|node| back_address(node).to_string()), 6)?;
        for node in BALANCERS {
            let remedy = format!("write {} instead of {}", front_address(node), back_address(node));
            ensure!(output.contains(&remedy), "{output}");
        }
        Ok(())
    })
}

#[test]
fn a_route_over_the_cluster_link_is_announced_and_can_be_rolled_back() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let node = all.node("lb1")?;
        let apply = |to: &str| -> Result<String> {
            let output =
                node.try_apply(&with_vip(&format!("routes = [{{ to = '{to}', via = '192.0.2.10' }}]\n")))?;
            ensure!(output.status.success(), "{output:?}");
            Ok(format!("{output:?}"))
        };
        let output = apply("0.0.0.0/0")?;
        ensure!(!output.contains("warning"), "{output}");
        let output = apply("10.1.0.0/24")?;
        for expected in ["while lb1 holds", "while lb2 holds", "to other members", "to servers (10.1.0.11"] {
            ensure!(output.contains(expected), "{output}");
        }
        let wait_for_route = |is_there: bool| {
            wait::until(LIMIT, "the route to change", || {
                let routes = all.pair.lab.ip("lb1", "route show proto 199")?;
                Ok((routes.contains("10.1.0.") == is_there).then_some(()))
            })
        };
        wait_for_route(true)?;
        node.json(&["config", "rollback", "--yes"])?;
        wait_for_route(false)?;
        let again = node.command(&["config", "rollback", "--dry-run"])?;
        ensure!(format!("{again:?}").contains("to servers"), "{again:?}");
        wait_for(node, &["OK "])
    })
}
