//! Nodes that are behind the log, or cannot write it (docs/reference/failover.md, "A node that is the last resort").

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::clients::Crowd;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, Pair, SERVERS, VIP, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings, state_dir};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::{CygnetPair, has_its_role_since};
use cygnet_lab::spread::{Cluster, Load, Mode, NODES, Settings};
use cygnet_lab::{command, enter, wait};
use serde_json::Value;

/// Longer than a node yields after its reason is gone, and than it waits before it preempts.
const WATCHED: Duration = Duration::from_secs(18);
const SHOP: SocketAddr = SocketAddr::new(VIP, 81);

fn mount(node: &str, options: &str) -> Result<()> {
    fs::create_dir_all(state_dir(node))?;
    command::run("mount", &["-t", "tmpfs", "-o", options, node, &state_dir(node).display().to_string()])
        .map(drop)
}

/// Two balancers and a witness, each with a small disk of its own.
fn start() -> Result<CygnetPair> {
    let (pair, members) = (Pair::build()?, [BALANCERS[0], BALANCERS[1], WITNESS]);
    members.iter().try_for_each(|node| mount(node, "size=16m,mode=700"))?;
    CygnetPair::start_on(
        pair,
        &members.map(|name| NodeSettings::new(name, &members)),
        &ClusterSettings::default(),
    )
}

fn with_shop(server: &str) -> String {
    let more = format!("[[service]]\nname = \"shop\"\nlisten = [\"{SHOP}\"]\nservers = [\"{server}\"]\n");
    ClusterSettings { more, ..ClusterSettings::default() }.text()
}

fn has_stopped(node: &Cygnet) -> bool {
    node.get("/v1/status").is_ok_and(|status| status["quorum"]["stopped"].is_string())
}

fn take_free_space(node: &str) -> Result<()> {
    let filled = io::copy(&mut io::repeat(0), &mut File::create(state_dir(node).join("filler"))?);
    ensure!(filled.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull));
    Ok(())
}

/// Fills a disk, and applies ever longer comments through another node until the log's file has no room either.
fn fill_disk(node: &Cygnet, through: &Cygnet) -> Result<()> {
    take_free_space(&node.name)?;
    let mut text = String::from_utf8(through.command(&["config", "show"])?.stdout)?;
    wait::until(LIMIT, "the log to stop", || {
        text += &format!("# {}\n", "x".repeat(100)).repeat(1000);
        through.try_apply(&text)?;
        Ok(has_stopped(node).then_some(()))
    })
}

fn restart_read_only(all: &mut CygnetPair, node: &str) -> Result<()> {
    mount(node, "remount,ro")?;
    all.restart(node)?;
    wait::until(LIMIT, "the log to stop", || Ok(has_stopped(all.node(node)?).then_some(())))
}

fn stays_on(all: &CygnetPair, holder: &str) -> Result<()> {
    wait::holds_for(WATCHED, &format!("{holder} alone to hold the address"), || {
        Ok(all.pair.lab.holders(VIP)? == [holder])
    })
}

fn wait_for_condition(node: &Cygnet, kind: &str, subject: &str) -> Result<Value> {
    wait::until(LIMIT, &format!("{kind} of {subject} on {}", node.name), || {
        let status = node.get("/v1/status")?;
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let has_it = conditions.any(|it| it["kind"] == kind && it["subject"] == subject);
        Ok(has_it.then_some(status))
    })
}

/// Runs a command that must succeed, and print `text`.
fn prints(node: &Cygnet, args: &[&str], text: &str) -> Result<()> {
    let output = node.command(args)?;
    ensure!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(text), "{output:?}");
    Ok(())
}

#[test]
fn a_holder_whose_disk_fills_hands_over_and_can_be_drained() -> Result<()> {
    enter::lab(|| {
        let mut all = start()?;
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        fill_disk(lb1, lb2)?;
        all.holder_is("lb2")?;
        let status = wait_for_condition(lb2, "log-stopped", "node lb1")?;
        let (member, summary) = (&status["members"][0], status["summary"].to_string());
        ensure!(member["unfit"]["cause"] == "log_stopped" && member["presence"] == "connected", "{member}");
        ensure!(summary.contains("standby=lb1(last resort)") && !summary.contains("in sync"), "{summary}");
        ensure!(!lb1.status()?.summary.contains("in sync"));

        prints(lb1, &["node", "drain", "--yes"], "does not survive a restart")?;
        ensure!(lb1.get("/v1/status")?["drained"] == true);

        fs::remove_file(state_dir("lb1").join("filler"))?;
        all.node_mut("lb1")?.stop()?;
        all.restart("lb1")?;
        let lb1 = all.node("lb1")?;
        wait::until(LIMIT, "the stored drain", || {
            Ok(lb1.get("/v1/status").ok().filter(|it| it["drained"] == true))
        })?;
        lb1.json(&["node", "ready"])?;
        all.holder_is("lb1")?;
        all.node("lb2")?.wait_status(LIMIT, "the verdict OK", |status| status.verdict == "OK").map(drop)
    })
}

#[test]
fn a_node_that_cannot_commit_its_bans_and_drains_passes_them_to_one_that_returns() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        mount("lb2", "size=16m,mode=700")?;
        let mut all = CygnetPair::start_on(pair, &NodeSettings::pair(), &ClusterSettings::default())?;
        all.node_mut("lb1")?.stop()?;
        all.holder_is("lb2")?;
        let lb2 = all.node("lb2")?;
        wait::until(LIMIT, "the loss of the quorum", || {
            Ok((lb2.get("/v1/status")?["quorum"]["connected"] == 1).then_some(()))
        })?;
        prints(lb2, &["ban", "add", "198.51.100.7"], "no quorum")?;
        lb2.json(&["server", "drain", "10.1.0.11"])?;
        all.node_mut("lb2")?.stop()?;
        mount("lb2", "remount,ro")?;
        all.restart("lb2")?;

        // The election is the first write to the log.
        all.restart("lb1")?;
        wait::until(LIMIT, "the log to stop", || Ok(has_stopped(all.node("lb2")?).then_some(())))?;
        let lb1 = all.node("lb1")?;
        wait::until(LIMIT, "the ban on lb1", || Ok(prints(lb1, &["ban", "list"], "198.51.100.7").ok()))?;
        wait::until(LIMIT, "the drain on lb1", || Ok(prints(lb1, &["server", "list"], "drain").ok()))
    })
}

#[test]
fn an_upgrade_on_a_full_disk_keeps_the_drain_and_the_alerts_and_a_repair_stores_them() -> Result<()> {
    enter::lab(|| {
        let (mut all, chat) = (start()?, Path::new(enter::FILES).join("chat.log"));
        let script = format!("echo $CYGNET_EVENT_KIND >> {}", chat.display());
        let hook = format!(
            "[[hook]]\nname = \"chat\"\nevents = [\"warning\"]\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n"
        );
        all.node("lb1")?.apply(&ClusterSettings { more: hook, ..ClusterSettings::default() }.text())?;
        fill_disk(all.node("lb1")?, all.node("lb2")?)?;
        all.holder_is("lb2")?;
        prints(all.node("lb1")?, &["node", "drain", "--yes"], "does not survive a restart")?;

        // The node with the full disk is the only one that can announce this loss.
        all.node_mut("lb2")?.kill()?;
        let alerts =
            || fs::read_to_string(&chat).unwrap_or_default().lines().filter(|it| *it == "node-lost").count();
        wait::until(LIMIT, "the alert", || Ok((alerts() == 1).then_some(())))?;
        all.node("lb1")?.json(&["upgrade"])?;
        ensure!(all.node("lb1")?.get("/v1/status")?["drained"] == true);
        wait::holds_for(2 * WATCHED, "one alert", || Ok(alerts() == 1))?;

        fs::remove_file(state_dir("lb1").join("filler"))?;
        wait::until(LIMIT, "the drain on the disk", || {
            Ok(state_dir("lb1").join("drained").exists().then_some(()))
        })
    })
}

#[test]
fn a_node_serves_after_a_crash_although_its_log_cannot_even_be_opened_on_its_full_disk() -> Result<()> {
    enter::lab(|| {
        let mut all = start()?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        // As with copy-on-write, no write succeeds, not even to a page that the file has.
        let [state, upper] = ["lb1", "upper"].map(|name| state_dir(name).display().to_string());
        mount("upper", "size=1m")?;
        ["files", "work"].iter().try_for_each(|name| fs::create_dir(Path::new(&upper).join(name)))?;
        let layers = format!("lowerdir={state},upperdir={upper}/files,workdir={upper}/work");
        command::run("mount", &["-t", "overlay", "overlay", "-o", &layers, &state])?;
        take_free_space("lb1")?;
        all.restart("lb1")?;
        wait_for_condition(all.node("lb2")?, "log-stopped", "node lb1")?;
        all.node_mut("lb2")?.kill()?;
        all.holder_is("lb1")
    })
}

#[test]
fn an_outdated_node_holds_the_address_only_as_the_last_resort() -> Result<()> {
    enter::lab(|| {
        let mut all = start()?;
        all.node_mut("lb1")?.stop()?;
        all.node("lb2")?.apply(&with_shop(SERVERS[0].1))?;
        restart_read_only(&mut all, "lb1")?;
        stays_on(&all, "lb2")?;
        ensure!(Crowd::new(SHOP, 10).run_in(CLIENT)?.succeeded == 10);

        all.node_mut("lb2")?.kill()?;
        all.holder_is("lb1")?;
        all.restart("lb2")?;
        all.holder_is("lb2")
    })
}

/// lb1 misses a recovery and a change, and returns while the firewall of `blocked` lacks the cluster port.
fn return_with_one_way_link(blocked: &str) -> Result<()> {
    let mut all = CygnetPair::start(&ClusterSettings::default())?;
    all.node_mut("lb1")?.stop()?;
    let lb2 = all.node("lb2")?;
    wait::until(LIMIT, "the recovery", || {
        Ok(lb2.json(&["cluster", "recover", "--yes-cluster", "lab"]).ok())
    })?;
    lb2.force_apply(&with_shop(SERVERS[0].1))?;
    let firewall =
        "table inet firewall { chain input { type filter hook input priority 0; tcp dport 7300 drop; }; }";
    ensure!(in_node(blocked, "nft").arg(firewall).status()?.success());
    all.restart("lb1")?;
    stays_on(&all, "lb2")?;
    ensure!(Crowd::new(SHOP, 10).run_in(CLIENT)?.succeeded == 10);

    all.node_mut("lb2")?.kill()?;
    all.holder_is("lb1")
}

#[test]
fn a_closed_port_on_an_outdated_node_does_not_let_it_preempt() -> Result<()> {
    enter::lab(|| return_with_one_way_link("lb1"))
}

#[test]
fn a_closed_port_on_the_holder_does_not_let_an_outdated_node_preempt() -> Result<()> {
    enter::lab(|| return_with_one_way_link("lb2"))
}

#[test]
fn a_new_service_without_a_server_sends_no_address_to_an_outdated_node() -> Result<()> {
    enter::lab(|| {
        let mut all = start()?;
        all.node_mut("lb1")?.stop()?;
        all.node("lb2")?.force_apply(&with_shop("10.1.0.11:9"))?;
        restart_read_only(&mut all, "lb1")?;
        wait_for_condition(all.node("lb2")?, "no-server", "service shop")?;
        stays_on(&all, "lb2")
    })
}

#[test]
fn commands_warn_of_an_unfit_node_and_two_unfit_nodes_leave_the_address_where_it_is() -> Result<()> {
    enter::lab(|| {
        let mut all = start()?;
        all.node_mut("lb1")?.stop()?;
        restart_read_only(&mut all, "lb1")?;
        all.redundant()?;
        let lb2 = all.node("lb2")?;
        wait_for_condition(lb2, "log-stopped", "node lb1")?;
        let warning = "lb1 takes no part in the cluster any more";
        prints(lb2, &["drill", "--yes"], warning)?;
        let planned = lb2.command(&["node", "drain", "--dry-run"])?;
        ensure!(String::from_utf8_lossy(&planned.stdout).contains(warning), "{planned:?}");
        wait::until(LIMIT, "the switchover", || Ok(prints(lb2, &["switchover", "--yes"], warning).ok()))?;
        all.holder_is("lb2")?;

        fill_disk(lb2, lb2)?;
        stays_on(&all, "lb2")?;
        prints(lb2, &["node", "drain", "--yes"], "does not survive a restart")?;
        all.holder_is("lb1")?;
        prints(all.node("lb1")?, &["node", "ready"], "is ready already")
    })
}

#[test]
fn a_witness_that_cannot_vote_is_a_condition_and_moves_nothing() -> Result<()> {
    enter::lab(|| {
        let (all, began) = (start()?, Instant::now());
        fill_disk(all.node(WITNESS)?, all.node("lb1")?)?;
        for node in &all.nodes {
            let status = wait_for_condition(node, "log-stopped", &format!("node {WITNESS}"))?;
            ensure!(status["verdict"] == "DEGRADED", "{status}");
        }
        has_its_role_since("lb1", began)
    })
}

#[test]
fn changes_upgrades_and_a_lost_quorum_make_no_node_unfit() -> Result<()> {
    enter::lab(|| {
        let (all, began) = (CygnetPair::start(&ClusterSettings::default())?, Instant::now());
        while began.elapsed() < Duration::from_secs(8) {
            let more = format!("# {:?}\n", began.elapsed());
            all.node("lb2")?.apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
        }
        has_its_role_since("lb1", began)?;
        all.node("lb2")?.json(&["upgrade"])?;
        let events = all.node("lb2")?.json(&["events", "--cluster"])?.to_string();
        ensure!(!events.contains("is not fit"), "{events}");
        all.pair.lab.cut_port("lb2", BACK)?;
        let lb1 = all.node("lb1")?;
        let status = wait::until(LIMIT, "lb2 to be lost", || {
            Ok(Some(lb1.get("/v1/status")?).filter(|status| status["members"][1]["presence"] == "lost"))
        })?;
        ensure!(status["members"][0]["unfit"].is_null() && status["quorum"]["reached"] == false, "{status}");
        Ok(())
    })
}

#[test]
fn a_node_with_a_full_disk_gets_no_share() -> Result<()> {
    enter::lab(|| {
        mount(NODES[2], "size=16m,mode=700")?;
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let load = Load::start(&cluster)?;
        fill_disk(cluster.node(NODES[2])?, cluster.node(NODES[0])?)?;
        load.wait_until_served_by(&[NODES[0], NODES[1]].into())?;
        ensure!(cluster.node(NODES[0])?.status()?.summary.contains("quorum=2/3"));
        let outcome = load.finish(&NODES)?;
        ensure!(outcome.failures.is_empty(), "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
fn connections_of_a_move_survive_spread_although_their_node_is_on_no_walk() -> Result<()> {
    enter::lab(|| {
        mount(NODES[0], "size=16m,mode=700")?;
        let mut cluster = Cluster::start(Settings { hash: None, ..Settings::new(Mode::Holder) })?;
        let load = Load::start(&cluster)?;
        cluster.node(NODES[0])?.json(&["switchover", "--to", NODES[1], "--yes"])?;
        // The former holder cannot apply the change.
        fill_disk(cluster.node(NODES[0])?, cluster.node(NODES[1])?)?;
        cluster.settings.hash = Some("source-hash");
        wait::until(LIMIT, "the commit", || Ok(cluster.force_apply_on(NODES[1]).ok()))?;
        load.wait_until_served_by(&[NODES[1], NODES[2]].into())?;
        let outcome = load.finish(&NODES)?;
        ensure!(outcome.failures.is_empty(), "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
fn a_holder_that_cannot_begin_its_connects_hands_over_although_no_check_can_fail() -> Result<()> {
    enter::lab(|| {
        let more = "[service.check]\ntype = 'tcp'\n".to_owned();
        let nodes = BALANCERS.map(|name| NodeSettings::new(name, &BALANCERS));
        let settings = ClusterSettings { more, ..ClusterSettings::default() };
        let all = CygnetPair::start_on(Pair::build()?, &nodes, &settings)?;
        let rule = |verb| {
            let words = ["rule", verb, "ipproto", "tcp", "dport", "8080", "prohibit"];
            in_node("lb1", "ip").args(words).status()
        };
        all.holder_is("lb1")?;
        ensure!(rule("add")?.success());
        all.holder_is("lb2")?;
        ensure!(rule("del")?.success());
        all.holder_is("lb1")?;
        Ok(())
    })
}
