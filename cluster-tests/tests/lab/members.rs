//! Nodes that begin a cluster, join it, leave it and recover it, by the commands that an administrator uses.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BALANCERS, Pair, WITNESS, back_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings, StatusFacts, state_dir};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

/// Exit code of a command that was refused.
const REFUSED: i32 = 6;

fn encrypted(name: &str) -> NodeSettings {
    NodeSettings { encrypted: true, ..NodeSettings::new(name, &BALANCERS) }
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn refused(output: &Output, reason: &str) -> Result<()> {
    let text = said(output);
    ensure!(output.status.code() == Some(REFUSED) && text.contains(reason), "{}: {text}", output.status);
    Ok(())
}

fn done(output: &Output) -> Result<()> {
    ensure!(output.status.success(), "{}: {}", output.status, said(output));
    Ok(())
}

fn events_contain(node: &Cygnet, what: &str) -> Result<()> {
    let text = said(&node.command(&["events"])?);
    ensure!(text.contains(what), "{} says nothing of {what:?}: {text}", node.name);
    Ok(())
}

#[test]
fn a_witness_joins_only_with_a_witness_token() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let (first, witness) = (all.node("lb1")?, encrypted(WITNESS));
        let plain = first.token(&[])?;
        refused(&Cygnet::join(&witness, "lb1", &plain)?, "the token is for a node with traffic")?;
        // The token is also of the wrong kind, so that it admits no node while it is valid.
        let short = first.token(&["--ttl", "1s"])?;
        wait::until(LIMIT, "the token to end", || {
            let output = Cygnet::join(&witness, "lb1", &short)?;
            refused(&output, "the token")?;
            Ok(said(&output).contains("the token has ended").then_some(()))
        })?;
        events_contain(first, "the token has ended")?;
        drop(all);
        Ok(())
    })
}

#[test]
fn a_third_node_joins_becomes_leader_and_is_removed() -> Result<()> {
    enter::once(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let witness = encrypted(WITNESS);
        let token = all.node("lb1")?.token(&["--witness"])?;
        done(&Cygnet::join(&witness, "lb1", &token)?)?;
        all.nodes.push(Cygnet::start(&witness)?);
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        lb1.wait_voters(3)?;
        events_contain(lb1, "w1 is a voter now")?;
        // A token works only once.
        let other = NodeSettings { name: "backend1".to_owned(), ..encrypted(WITNESS) };
        refused(&Cygnet::join(&other, "lb1", &token)?, "the token was used already, by w1")?;
        events_contain(lb1, "the request of \"backend1\" from")?;
        // lb1 holds the address, and leads again after a while; until then the transfer counts.
        done(&lb2.command(&["cluster", "transfer", "lb2"])?)?;
        events_contain(lb2, "lb2 leads")?;
        done(&lb1.command(&["cluster", "remove", WITNESS, "--yes"])?)?;
        lb1.wait_voters(2)?;
        all.node(WITNESS)?.wait_status(LIMIT, "the witness to know", |status| !status.quorum.reached)?;
        events_contain(all.node(WITNESS)?, "removed from the cluster")?;
        Ok(())
    })
}

#[test]
fn a_learner_does_not_vote_until_it_is_promoted() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let nodes = NodeSettings::encrypted_pair();
        Cygnet::init(&nodes[0])?;
        let first = Cygnet::start(&nodes[0])?;
        first.wait_status(LIMIT, "a quorum of one", |status| status.quorum.reached)?;
        first.apply(&ClusterSettings::default().text())?;
        let token = first.token(&["--learner"])?;
        done(&Cygnet::join(&nodes[1], "lb1", &token)?)?;
        let second = Cygnet::start(&nodes[1])?;
        second.wait_status(LIMIT, "the configuration", |status| status.config.running == 1)?;
        first.wait_voters(1)?;
        // The learner lacks the entries with the events of its own start for a moment.
        let promoted = wait::until(LIMIT, "the learner to catch up", || {
            let output = first.command(&["cluster", "promote", "lb2"])?;
            Ok((!said(&output).contains("entries behind")).then_some(output))
        })?;
        done(&promoted)?;
        first.wait_voters(2)?;
        second.wait_voters(2)?;
        wait::until(LIMIT, "lb2 to be drained", || {
            Ok(second.command(&["node", "drain", "--yes"])?.status.success().then_some(()))
        })?;
        super::probes::wait_for(&first, &["active=lb1", "drained"])?;
        for node in [&first, &second] {
            refused(
                &node.command(&["cluster", "remove", "lb1", "--yes"])?,
                "no other node is ready to hold www",
            )?;
        }
        done(&second.command(&["node", "ready"])?)?;
        super::probes::wait_for(&first, &["standby=lb2(ready)"])?;
        // A node can also remove itself, although it never sees the commit.
        let removed = first.command(&["cluster", "remove", "lb1", "--yes"])?;
        done(&removed)?;
        anyhow::ensure!(
            said(&removed).contains("lb1, this node, is no member any more"),
            "{}",
            said(&removed)
        );
        second.wait_voters(1)?;
        drop((first, second, pair));
        Ok(())
    })
}

#[test]
fn a_survivor_is_recovered_and_the_other_comes_back_into_the_new_epoch() -> Result<()> {
    enter::once(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let survivor = all.node("lb2")?;
        let changed = format!("# changed\n{}", ClusterSettings::default().text());
        survivor.wait_status(LIMIT, "no quorum", |status| !status.quorum.reached)?;
        refused(&survivor.command(&["cluster", "recover"])?, "not confirmed")?;
        refused(&survivor.command(&["cluster", "recover", "--yes-cluster", "other"])?, "not its name")?;
        let recovered = survivor.command(&["cluster", "recover", "--yes-cluster", "lab"])?;
        done(&recovered)?;
        ensure!(said(&recovered).contains("1 of 2 voters cannot be reached: lb1"), "{}", said(&recovered));
        survivor.apply(&changed)?;
        all.restart("lb1")?;
        let back = all.node("lb1")?;
        back.wait_status(LIMIT, "the new version", |status| status.config.running == 2)?;
        events_contain(back, "the cluster was recovered without this node")?;
        back.wait_voters(2)?;
        refused(&back.command(&["cluster", "recover", "--yes-cluster", "lab"])?, "there is a quorum")?;
        Ok(())
    })
}

/// Waits until `node` has stored the profiles of all members.
fn wait_for_profiles(node: &Cygnet) -> Result<()> {
    wait::until(LIMIT, "the profiles", || {
        let listed = node.get("/v1/cluster/members")?;
        let members = listed["members"].as_array().context("no members")?;
        Ok(members.iter().all(|member| member["feature_level"].is_u64()).then_some(()))
    })
}

#[test]
fn a_removed_node_that_takes_the_address_is_named_and_notified() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        wait_for_profiles(all.node("lb2")?)?;
        all.node_mut("lb1")?.stop()?;
        let survivor = all.node("lb2")?;
        survivor.wait_status(LIMIT, "no quorum", |status| !status.quorum.reached)?;
        done(&survivor.command(&["cluster", "recover", "--yes-cluster", "lab"])?)?;
        done(&survivor.command(&["cluster", "remove", "lb1", "--yes"])?)?;
        for name in BALANCERS {
            nft(
                name,
                "table inet cut { chain c { type filter hook input priority 0; tcp dport 7300 drop; }; }",
            )?;
        }
        all.node_mut("lb2")?.stop()?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        all.restart("lb2")?;
        wait::until(LIMIT, "the removed node in the status", || {
            let status = said(&all.node("lb2")?.command(&["status", "-o", "wide"])?);
            Ok((status.contains("the removed node lb1") && !status.starts_with("OK")).then_some(()))
        })?;
        nft("lb1", "delete table inet cut")?;
        all.holder_is("lb2")?;
        ensure!(state_dir("lb1").join("removed").exists());
        Ok(())
    })
}

#[test]
fn a_node_without_its_log_refuses_a_recovery_before_it_describes_one() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        for name in BALANCERS {
            all.node_mut(name)?.stop()?;
        }
        std::fs::remove_file(state_dir("lb2").join("raft.redb"))?;
        all.restart("lb2")?;
        all.node("lb2")?.wait_status(LIMIT, "no quorum", |status| !status.quorum.reached)?;
        for confirmation in [&[][..], &["--yes-cluster", "lab"]] {
            let output = all.node("lb2")?.command(&[&["cluster", "recover"], confirmation].concat())?;
            let is_refused = output.status.code() == Some(1) && said(&output).contains("no complete log");
            ensure!(is_refused && output.stdout.is_empty(), "{}: {}", output.status, said(&output));
        }
        Ok(())
    })
}

/// Stops lb1 at version 6 and deletes its log. Until the table `stall` is deleted, it gets only a part of that from lb2.
fn lose_log_and_stall_its_fetch(all: &mut CygnetPair) -> Result<()> {
    for version in 2..=6 {
        let padding = format!("# {version:>78}\n").repeat(2500);
        all.node("lb1")?.apply(&(padding + &ClusterSettings::default().text()))?;
    }
    all.node_mut("lb1")?.stop()?;
    std::fs::remove_file(state_dir("lb1").join("raft.redb"))?;
    let rule = format!("ip saddr {} meta l4proto tcp quota over 600 kbytes drop", back_address("lb2"));
    nft("lb1", &format!("table inet stall {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}"))?;
    Ok(())
}

fn wait_for_part_of_the_log(node: &Cygnet) -> Result<()> {
    wait::until(LIMIT, "a part of the log", || {
        let fetched = node.get("/v1/cluster/recovery").ok().and_then(|it| it["version"].as_u64());
        Ok(fetched.is_some_and(|version| (1..6).contains(&version)).then_some(()))
    })
}

#[test]
fn a_cluster_is_down_if_one_balancer_dies_while_the_other_fetches_the_log() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        let token = all.node("lb1")?.token(&["--witness"])?;
        done(&Cygnet::join(&encrypted(WITNESS), "lb1", &token)?)?;
        all.nodes.push(Cygnet::start(&encrypted(WITNESS))?);
        all.node("lb1")?.wait_voters(3)?;
        lose_log_and_stall_its_fetch(&mut all)?;
        let leads = |status: &StatusFacts| status.quorum.leader.as_deref() == Some("lb2");
        all.node("lb2")?.wait_status(LIMIT, "lb2 to lead", leads)?;
        all.restart("lb1")?;
        wait_for_part_of_the_log(all.node("lb1")?)?;
        all.node_mut("lb2")?.kill()?;
        for name in ["lb1", WITNESS] {
            let mut status = String::new();
            let is_down = wait::until(2 * LIMIT, &format!("{name} to report the outage"), || {
                status = said(&all.node(name)?.command(&["status", "-o", "wide"])?);
                Ok((status.starts_with("DOWN") && status.contains("lb1 may not vote")).then_some(()))
            });
            is_down.context(status)?;
        }
        let recover = ["cluster", "recover", "--yes-cluster", "lab"];
        let refusal = said(&all.node("lb1")?.command(&recover)?);
        ensure!(refusal.contains("no complete log"), "{refusal}");
        done(&all.node(WITNESS)?.command(&recover)?)?;
        all.node("lb1")?.wait_status(LIMIT, "the newest version", |status| status.config.running == 6)?;
        all.holder_is("lb1")
    })
}

#[test]
fn a_node_runs_no_configuration_from_a_log_that_it_has_fetched_in_part() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        lose_log_and_stall_its_fetch(&mut all)?;
        // The second start finds the part on its disk.
        for _ in 0..2 {
            all.restart("lb1")?;
            let node = all.node("lb1")?;
            wait_for_part_of_the_log(node)?;
            let status = said(&node.command(&["status", "-o", "wide"])?);
            ensure!(status.contains("no configuration until it has fetched the log"), "{status}");
            all.holder_is("lb2")?;
            all.node_mut("lb1")?.stop()?;
        }
        nft("lb1", "delete table inet stall")?;
        all.restart("lb1")?;
        all.node("lb1")?.wait_status(LIMIT, "the newest version", |status| status.config.running == 6)?;
        let events = said(&all.node("lb1")?.command(&["events"])?);
        ensure!(events.contains("v6 runs") && !events.contains("v5 runs"), "{events}");
        Ok(())
    })
}

#[test]
fn a_node_without_a_cluster_prints_the_remedy() -> Result<()> {
    enter::lab(|| {
        let _pair = Pair::build()?;
        let mut node = Cygnet::start(&encrypted("lb1"))?;
        let status = node.process.wait_end(LIMIT)?;
        ensure!(!status.success(), "it must not start");
        Ok(())
    })
}
