//! The promise about the nodes that serve a spread address.

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BALANCERS, back_address};

use super::{Class, Promise, Scene};
use crate::chaos::history::Fact;
use crate::chaos::topology::Name;
use crate::chaos::world::clients::Sender;

/// A node with half of the buckets misses so many new clients once in a billion times.
const SAMPLE: usize = 30;

pub(super) const SHARED: Promise = Promise {
    name: "spread",
    text: "With `spread`, both nodes get new clients while nothing is broken, and a drained node gets none.",
    class: Class::Liveness,
    check: shared,
};

fn shared(scene: &Scene<'_>) -> Result<()> {
    let mut faults = scene.timeline.facts().filter(|fact| fact.may_degrade());
    let drained = match (scene.timeline.is_spread(), faults.next(), faults.next()) {
        (true, None, _) => None,
        (true, Some(Fact::NodeDrained(node)), None) if !scene.timeline.is(Fact::Holds(node)) => Some(node),
        _ => return Ok(()),
    };
    let serving = serving(scene);
    let expected: Vec<Name> = BALANCERS.into_iter().filter(|node| Some(*node) != drained).collect();
    ensure!(
        serving == expected,
        "the last {SAMPLE} new clients went to {serving:?}, instead of {expected:?}"
    );
    Ok(())
}

/// The nodes whose proxies have had the latest new clients.
pub(super) fn serving(scene: &Scene<'_>) -> Vec<Name> {
    let requests = scene.traffic.requests.iter().rev();
    let new = requests.filter(|request| request.sender == Sender::New && !request.service.kernel);
    let peers: Vec<_> =
        new.filter_map(|request| Some(request.outcome.as_ref().ok()?.peer.ip())).take(SAMPLE).collect();
    BALANCERS.into_iter().filter(|node| peers.contains(&back_address(node))).collect()
}
