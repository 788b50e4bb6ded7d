//! Moves, drains, stops and deaths in a row, as a seed has them, under connections of which each node has some: at the end one node holds
//! the address, nothing is left of all the moves in a kernel, and no packet goes round and round between the nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::random::Random;
use cygnet_lab::scenario::{CygnetPair, STEADY};
use serde_json::Value;

use super::{in_node, nothing_is_left, pair, said_of};

/// Seeds, and steps in a row for each: in the long run, and in the short one.
const LONG: (usize, usize) = (30, 10);
const SHORT: (usize, usize) = (1, 3);
/// Allows for advertisements and cluster traffic on the same link; a packet loop causes hundreds of thousands.
const PACKETS_PER_SECOND_MAX: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Switchover,
    Drain,
    Stop,
    /// The node that holds the address.
    Kill,
    /// The other one: connections may go on through it.
    KillOther,
}

impl Step {
    const ALL: [Self; 6] =
        [Self::Switchover, Self::Switchover, Self::Drain, Self::Stop, Self::Kill, Self::KillOther];

    fn make(self, all: &mut CygnetPair, holder: &str, other: &str) -> Result<()> {
        let well = |all: &CygnetPair, words: &[&str]| {
            let done = all.node(holder)?.command(words)?;
            ensure!(done.status.success(), "{words:?}: {}", said_of(&done));
            Ok(())
        };
        match self {
            Self::Switchover => well(all, &["switchover", "--yes"]),
            Self::Drain => {
                well(all, &["node", "drain", "--yes"])?;
                well(all, &["node", "ready"])
            }
            Self::Stop => {
                all.node_mut(holder)?.stop()?;
                all.restart(holder)
            }
            Self::Kill => {
                all.node_mut(holder)?.kill()?;
                all.restart(holder)
            }
            Self::KillOther => {
                all.node_mut(other)?.kill()?;
                all.restart(other)
            }
        }
    }
}

/// The addresses, and the settings that moves depend on.
fn state(node: &str) -> Result<String> {
    let addresses = in_node(node, &["ip", "-o", "-4", "address", "show"])?;
    // The holder of the address may have changed.
    let held = addresses.lines().filter(|line| !line.contains(&VIP.to_string()));
    let settings = ["arp_ignore", "arp_announce", "arp_filter", "rp_filter", "accept_local"];
    let paths = settings.map(|name| format!("/proc/sys/net/ipv4/conf/{FRONT}/{name}"));
    let mut words = vec!["cat"];
    words.extend(paths.iter().map(String::as_str));
    Ok(held.collect::<Vec<_>>().join("\n") + "\n" + &in_node(node, &words)?)
}

/// Packets that the node's front interface has received.
fn received(node: &str) -> Result<u64> {
    let shown: Value =
        serde_json::from_str(&in_node(node, &["ip", "-s", "-j", "link", "show", "dev", FRONT])?)?;
    shown[0]["stats64"]["rx"]["packets"].as_u64().with_context(|| shown.to_string())
}

fn play(all: &mut CygnetPair, count: usize, random: &mut Random) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut probes = Vec::new();
    for _ in 0..count {
        all.redundant()?;
        let holder = all.pair.lab.one_holder(VIP, STEADY, Duration::from_secs(20))?;
        let other = if holder == BALANCERS[0] { BALANCERS[1] } else { BALANCERS[0] };
        // The sessions that the holder accepts now continue through later steps.
        let settings =
            probe::Settings { interval: Duration::from_millis(20), ..probe::Settings::new(SERVICE) };
        probes.push(Probe::start_warm(CLIENT, &settings)?);
        let step = random.one_of(&Step::ALL);
        step.make(all, &holder, other).with_context(|| format!("after {steps:?}: {step:?}"))?;
        steps.push(step);
    }
    all.redundant()?;
    all.pair.lab.one_holder(VIP, STEADY, Duration::from_secs(20))?;
    let reports = probes.into_iter().map(Probe::finish).collect::<Result<Vec<_>>>()?;
    let alone = steps.iter().all(|step| matches!(step, Step::Switchover | Step::Drain));
    let up = reports.iter().flat_map(|report| &report.sessions).filter(|one| one.fate == "up").count();
    ensure!(!alone || up == 5 * count, "{up} of {} are up after {steps:?}", 5 * count);
    Ok(steps)
}

#[test]
fn a_storm_of_moves_stops_and_crashes_leaves_no_rules_and_no_packet_loop() -> Result<()> {
    enter::lab(|| {
        let (seeds, count) = if is_benchmark() { LONG } else { SHORT };
        let mut random = Random::of_environment("a storm of moves");
        let mut all = pair()?;
        let before = [state(BALANCERS[0])?, state(BALANCERS[1])?];
        for seed in 0..seeds {
            let steps = play(&mut all, count, &mut random)?;
            let tidy = BALANCERS.iter().try_for_each(|node| nothing_is_left(node));
            tidy.with_context(|| format!("{steps:?}"))?;
            for (node, before) in BALANCERS.iter().zip(&before) {
                let after = state(node)?;
                ensure!(*before == after, "seed {seed}, {steps:?}: {node} had\n{before}\nand has\n{after}");
                let first = received(node)?;
                // The rate is what counts.
                std::thread::sleep(Duration::from_secs(1));
                let packets = received(node)? - first;
                ensure!(packets < PACKETS_PER_SECOND_MAX, "{steps:?}: {packets} packets a second to {node}");
            }
        }
        figure(
            "a storm of moves",
            &format!("{seeds} times {count} steps: nothing left, no packet round and round"),
        );
        Ok(())
    })
}
