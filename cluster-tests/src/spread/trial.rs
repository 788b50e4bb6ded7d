//! One change or fault under load.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{Cluster, Load, LoadTotals, NODES};
use crate::random::Random;

/// How long a split lasts after the nodes have noticed it: until they have taken each other off their walks.
pub(super) const SPLIT: Duration = Duration::from_secs(3);
/// The number of changes of [`Event::Changes`].
const CHANGES: usize = 20;

/// A change or a fault in a cluster of three nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Event {
    /// A fourth node joins.
    Add,
    /// The second node is drained.
    Drain,
    /// Each node is upgraded in turn.
    Upgrade,
    /// Random nodes are drained and made ready, 20 times in a row.
    Changes,
    /// The second node loses its power.
    PowerCut,
    /// The holder loses its power.
    HolderPowerCut,
    /// The holder's program is killed.
    Kill,
    /// The third node is separated from the others for a while.
    Split,
}

impl Event {
    /// Makes the event happen, and waits until the right nodes serve.
    ///
    /// # Errors
    /// If a command fails, or the cluster does not recover.
    pub fn play(self, cluster: &mut Cluster, load: &Load) -> Result<()> {
        let holder = cluster.ready.first().copied().unwrap_or(NODES[0]);
        match self {
            Self::Add => cluster.add(NODES[3])?,
            Self::Drain => cluster.set_ready(NODES[1], false)?,
            Self::Upgrade => cluster.running().into_iter().try_for_each(|node| cluster.upgrade(node))?,
            Self::Changes => change_at_random(cluster)?,
            Self::PowerCut => cluster.cut_power(NODES[1])?,
            Self::HolderPowerCut => cluster.cut_power(holder)?,
            Self::Kill => cluster.kill(holder)?,
            Self::Split => cluster.split(NODES[2])?,
        }
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())
    }
}

fn change_at_random(cluster: &mut Cluster) -> Result<()> {
    let mut random = Random::of_environment("spread, random changes");
    for _ in 0..CHANGES {
        let mut nodes = cluster.running();
        nodes.retain(|node| cluster.ready.len() > 1 || !cluster.ready.contains(node));
        let node = random.one_of(&nodes);
        cluster.set_ready(node, !cluster.ready.contains(node))?;
        // Some changes overlap the one before, and others follow it.
        std::thread::sleep(Duration::from_millis(random.below(600)));
    }
    Ok(())
}

/// Plays the events in turn under one load, and returns what the clients saw.
///
/// # Errors
/// As [`Event::play`].
pub fn measure(cluster: &mut Cluster, events: &[Event]) -> Result<LoadTotals> {
    let load = Load::start(cluster)?;
    events.iter().try_for_each(|event| event.play(cluster, &load))?;
    load.finish(&cluster.running())
}
