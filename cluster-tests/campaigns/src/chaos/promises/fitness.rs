//! The promise about a node that cannot write its log.

use anyhow::{Result, ensure};

use super::{Class, Promise, Scene, spread};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::Fact;
use crate::chaos::topology::other_balancer;

pub(super) const UNFIT: Promise = Promise {
    name: "unfit-node",
    text: "A node that cannot write its log holds no address and no share while the other node can.",
    class: Class::Liveness,
    check: unfit,
};

fn unfit(scene: &Scene<'_>) -> Result<()> {
    for node in scene.running().filter(|node| scene.timeline.is(Fact::Unwritable(node))) {
        let holds = scene.world.held_addresses().any(|vip| scene.world.network.has(node, vip.address));
        let serves = spread::serving(scene).contains(&node);
        let is_needed = scene.timeline.facts().any(|fact| fact.hinders_takeover(other_balancer(node)));
        ensure!(
            !holds && !serves || scene.excuses(Excuse::LastResort.when(is_needed)),
            "{node} cannot write its log, and still {}",
            if holds { "holds an address" } else { "gets new clients" }
        );
    }
    Ok(())
}
