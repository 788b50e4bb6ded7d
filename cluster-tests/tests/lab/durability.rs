//! Acknowledged writes are never lost: nodes are killed with -9 while configurations are written, and afterwards every
//! node has every acknowledged version with the same text.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, runs};
use cygnet_lab::pair::{BALANCERS, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, command_against};
use cygnet_lab::random::Random;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait;
use serde_json::Value;

/// Nodes that die in one run of [`runs`].
const KILLS_PER_RUN: usize = 4;
/// The maximum time from a round's first acknowledgement to the kill, which often hits the middle of a write.
const PAUSE_MAX_MS: u64 = 400;
/// Maximum number of changes between two reads of the histories, which keep 32 versions.
const WRITES_MOST: usize = 24;

/// The texts that were acknowledged, by version.
type Acknowledged = Mutex<BTreeMap<u64, String>>;

fn text(number: usize) -> String {
    // A different length each time: the pages of the log are written in many ways.
    let padding = "x".repeat(number * 997 % 20_000);
    format!("# change {number} {padding}\n{}", ClusterSettings::default().text())
}

/// Applies one change after the other on any balancer that accepts it, and records the acknowledged ones.
fn write_until(done: &AtomicBool, number: &AtomicUsize, promised: &Acknowledged) -> Result<()> {
    let mut newest = 0;
    let mut written = 0;
    while !done.load(Ordering::Relaxed) && written < WRITES_MOST {
        let number = number.fetch_add(1, Ordering::Relaxed);
        let text = text(number);
        let file = Path::new(enter::FILES).join("written.toml");
        std::fs::write(&file, &text)?;
        let (node, file) = (BALANCERS[number % BALANCERS.len()], file.display().to_string());
        let output = command_against(node, &["config", "apply", &file, "--yes", "-o", "json"])?;
        if !output.status.success() {
            // The node is dead, or there is no leader at the moment. Nothing was promised.
            continue;
        }
        let said: Value = serde_json::from_slice(&output.stdout)?;
        let version = said["version"].as_u64().with_context(|| said.to_string())?;
        ensure!(version > newest, "version {version} was given after {newest}");
        newest = version;
        written += 1;
        let earlier = lock(promised).insert(version, text);
        ensure!(earlier.is_none(), "version {version} was given twice");
    }
    Ok(())
}

fn lock(promised: &Acknowledged) -> MutexGuard<'_, BTreeMap<u64, String>> {
    promised.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Selects one node, or sometimes all, so that only the disks have the state.
fn victims(random: &mut Random) -> Vec<&'static str> {
    let all = [BALANCERS[0], BALANCERS[1], WITNESS];
    if random.below(4) == 0 { all.to_vec() } else { vec![random.one_of(&all)] }
}

/// Kills some nodes in the middle of writes and starts them again. Gives the texts that were acknowledged.
fn kill_during_writes(
    all: &mut CygnetPair,
    random: &mut Random,
    number: &AtomicUsize,
) -> Result<BTreeMap<u64, String>> {
    let promised = Acknowledged::default();
    let done = AtomicBool::new(false);
    let victims = victims(random);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(&done, number, &promised));
        let outcome = (|| {
            wait::until(LIMIT, "an acknowledged change", || Ok((!lock(&promised).is_empty()).then_some(())))?;
            std::thread::sleep(Duration::from_millis(random.below(PAUSE_MAX_MS)));
            for name in &victims {
                all.node_mut(name)?.kill()?;
            }
            // The others, if there are any, may go on to take changes that the dead one does not see.
            std::thread::sleep(Duration::from_millis(random.below(PAUSE_MAX_MS)));
            victims.iter().try_for_each(|name| all.restart(name))
        })();
        done.store(true, Ordering::Relaxed);
        let written = writer.join();
        outcome?;
        written.map_err(|_| anyhow!("the writer panicked"))?
    })?;
    Ok(promised.into_inner().unwrap_or_else(PoisonError::into_inner))
}

/// Waits until all nodes run `newest` or a later version, and checks that they have every acknowledged text.
fn all_have(all: &CygnetPair, promised: &BTreeMap<u64, String>, newest: u64) -> Result<()> {
    for node in &all.nodes {
        node.wait_status(LIMIT, &format!("version {newest}"), |status| {
            status.quorum.reached && status.config.running >= newest
        })?;
        for (version, text) in promised {
            let shown = node.json(&["config", "show", "--version", &version.to_string()])?;
            ensure!(shown["version"] == *version, "{} lost version {version}: {shown}", node.name);
            ensure!(shown["text"] == **text, "{} has another text as version {version}", node.name);
        }
    }
    // A change without a response may still be committed, on one node after the other.
    wait::until(LIMIT, "the same history everywhere", || {
        let histories: Vec<Value> =
            all.nodes.iter().map(|node| node.json(&["config", "history"])).collect::<Result<_>>()?;
        Ok(histories.windows(2).all(|pair| pair[0] == pair[1]).then_some(()))
    })
}

#[test]
fn no_acknowledged_version_is_lost_when_nodes_are_killed_during_writes() -> Result<()> {
    enter::once(|| {
        let mut random = Random::of_environment("durability");
        let mut all = CygnetPair::start_with_witness(&ClusterSettings::default())?;
        let number = AtomicUsize::new(0);
        let (mut newest, mut acknowledged) = (1, 0);
        let kills = KILLS_PER_RUN * runs();
        for round in 0..kills {
            let promised = kill_during_writes(&mut all, &mut random, &number)?;
            if let Some((first, _)) = promised.first_key_value() {
                ensure!(*first > newest, "round {round}: version {first} was given after {newest}");
            }
            newest = promised.last_key_value().map_or(newest, |(version, _)| *version);
            acknowledged += promised.len();
            all_have(&all, &promised, newest).with_context(|| format!("round {round}"))?;
        }
        figure(
            "durability",
            &format!("{acknowledged} changes acknowledged, {kills} times killed, none lost"),
        );
        Ok(())
    })
}
