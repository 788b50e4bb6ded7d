//! The holder's power fails, again and again, under connections of all kinds that the kernel forwards: idle, sending either way, sending much,
//! half-closed; TCP and UDP, IPv4 and IPv6. None may be lost, and every byte is compared.
//!
//! `make crashes` is the long form: 20 crashes for each distance of advertisements, 1,000 connections each.

mod adverse;
mod aftermath;
mod firewall;
mod many;
mod real;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark, median_and_max, runs};
use cygnet_lab::forwarding::Forwarding;
use cygnet_lab::pair::{BACK, BALANCERS, FRONT};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::wait::{holds_for, until};

/// Overrides the number of connections, as in `CYGNET_CONNECTIONS=1000`.
const CONNECTIONS: &str = "CYGNET_CONNECTIONS";
const CONNECTIONS_SHORT: u32 = 200;
/// A connection that sent during the failover gap may be silent for twice the gap until it retransmits, plus this margin.
const SILENCE_MORE: Duration = Duration::from_millis(300);
/// How long both nodes hold the addresses after the last client has connected.
const SPLIT: Duration = Duration::from_secs(2);

fn connections() -> u32 {
    std::env::var(CONNECTIONS).ok().and_then(|value| value.parse().ok()).unwrap_or(CONNECTIONS_SHORT)
}

/// Crashes the holder so often, while the other node returns each time, with new connections for each crash.
fn crashes(interval_ms: u64) -> Result<()> {
    let mut pair = Forwarding::start(interval_ms)?;
    let (mut gaps, mut silences, mut count) = (Vec::new(), Vec::new(), 0);
    for run in 0..runs() {
        let (holder, other) = (BALANCERS[run % 2], BALANCERS[(run + 1) % 2]);
        pair.connect(connections())?;
        pair.told(holder)?;
        let gap = pair.crash(holder)?;
        // A connection whose segment was lost retransmits within the length of the gap.
        std::thread::sleep(gap + SILENCE_MORE);
        let (silence, late) = pair.standing.silence();
        count +=
            pair.finish().with_context(|| format!("crash {run} of {holder}, {gap:?} without address"))?;
        gaps.push(gap.as_secs_f64() * 1e3);
        silences.push(silence.as_secs_f64() * 1e3);
        let most = 2 * gap + SILENCE_MORE + late;
        ensure!(!is_benchmark() || silence <= most, "silent for {silence:?}, at most {most:?}");
        pair.revive(holder)?;
        pair.told(other)?;
    }
    let what = format!("crashes, adverts every {interval_ms} ms");
    let gaps = median_and_max(&gaps, "ms");
    figure(
        &what,
        &format!("none of {count} lost; address away {gaps}; silence {}", median_and_max(&silences, "ms")),
    );
    Ok(())
}

#[test]
fn no_connection_is_lost_when_the_power_of_the_holder_fails() -> Result<()> {
    enter::lab(|| crashes(100))
}

#[test]
fn no_connection_is_lost_in_a_power_failure_with_one_second_advertisements() -> Result<()> {
    enter::lab(|| crashes(1000))
}

/// The first node returns between the two crashes, and has to learn everything from the other one.
#[test]
fn no_connection_is_lost_in_two_crashes_after_a_change_of_the_servers() -> Result<()> {
    enter::lab(|| {
        let mut pair = Forwarding::start(300)?;
        for _ in 0..runs() {
            pair.connect(connections() / 2)?;
            pair.change_servers()?;
            pair.connect(connections() / 2)?;
            for (holder, other) in [("lb1", "lb2"), ("lb2", "lb1")] {
                pair.told(holder)?;
                pair.crash(holder)?;
                pair.revive(holder)?;
                pair.told(other)?;
            }
            pair.finish()?;
            pair.restore_servers()?;
        }
        Ok(())
    })
}

/// Both balancers reach clients and servers, but not each other: both hold the addresses, and announce them.
fn split(pair: &mut Forwarding) -> Result<()> {
    for interface in [FRONT, BACK] {
        pair.all.pair.lab.partition(interface, "lb1", "lb2")?;
    }
    wait_for_holders(pair, 2)?;
    pair.splits();
    Ok(())
}

fn wait_for_holders(pair: &Forwarding, count: usize) -> Result<()> {
    until(LIMIT, &format!("each address to have {count} holders"), || {
        Ok(pair.holders()?.iter().all(|holders| holders.len() == count).then_some(()))
    })
}

#[test]
fn no_connection_is_lost_in_a_split_nor_when_it_heals() -> Result<()> {
    enter::lab(|| {
        let mut pair = Forwarding::start(300)?;
        for _ in 0..runs() {
            pair.connect(connections() / 2)?;
            pair.told("lb1")?;
            split(&mut pair)?;
            pair.connect(connections() / 2)?;
            holds_for(SPLIT, "both hold them", || {
                Ok(pair.holders()?.iter().all(|holders| holders.len() == 2))
            })?;
            pair.all.pair.lab.heal_partitions()?;
            wait_for_holders(&pair, 1)?;
            pair.finish()?;
            pair.move_to("lb1")?;
        }
        Ok(())
    })
}
