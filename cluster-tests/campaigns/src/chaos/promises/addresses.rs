//! Promises about the virtual addresses.

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::BALANCERS;

use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::Fact;
use crate::chaos::topology::{Name, Vip};
use crate::chaos::world::hooks;

pub(super) const ONE_HOLDER: Promise = Promise {
    name: "one-holder",
    text: "One node holds each address.",
    class: Class::Liveness,
    check: one_holder,
};

pub(super) const ADDRESS_HOOK: Promise = Promise {
    name: "address-hook",
    text: "The last run of the address hook names the holder.",
    class: Class::Liveness,
    check: address_hook,
};

pub(super) const LOCAL_HOOK: Promise = Promise {
    name: "local-hook",
    text: "The last run of a node's local hook has the node's role, also after a stop.",
    class: Class::Liveness,
    check: local_hook,
};

fn holders(scene: &Scene<'_>, vip: &Vip) -> Vec<Name> {
    BALANCERS.into_iter().filter(|node| scene.world.network.has(node, vip.address)).collect()
}

fn public_holders(scene: &Scene<'_>) -> Vec<Name> {
    scene.world.held_addresses().next().map(|vip| holders(scene, vip)).unwrap_or_default()
}

fn one_holder(scene: &Scene<'_>) -> Result<()> {
    for vip in scene.world.held_addresses() {
        let mut holders = holders(scene, vip);
        // A node behind a cut may hold the address too: it cannot know better, and no host sees it.
        holders.retain(|node| {
            !scene.excuses(Excuse::HolderBehindCut.when(scene.timeline.is(Fact::Cut(node, vip.interface))))
        });
        ensure!(holders.len() == 1, "{} is on {holders:?}", vip.address);
        ensure!(
            !scene.timeline.is(Fact::NodeDown(holders[0])),
            "{} is on the dead {}",
            vip.address,
            holders[0]
        );
    }
    Ok(())
}

fn address_hook(scene: &Scene<'_>) -> Result<()> {
    let [holder] = public_holders(scene)[..] else { return Ok(()) };
    let runs = hooks::cloud()?;
    let last = runs.last().context("the hook has never run")?;
    ensure!(
        last.node == holder || scene.excuses(Excuse::HookFails.when(scene.timeline.is(Fact::CloudDown))),
        "{holder} holds the address, but the last run was for {}: {}",
        last.node,
        last.text
    );
    Ok(())
}

fn local_hook(scene: &Scene<'_>) -> Result<()> {
    let (runs, holders) = (hooks::local()?, public_holders(scene));
    for node in BALANCERS {
        let last = runs.iter().rfind(|run| run.node == node).map_or("missing", |run| &run.kind);
        if scene.timeline.is(Fact::Stopped(node)) {
            ensure!(last == "down", "{node} was stopped, and its last run is {last}");
        } else if !scene.timeline.is(Fact::NodeDown(node)) {
            let is_right = (last == "active") == holders.contains(&node);
            ensure!(is_right, "the address is on {holders:?}, and the last run on {node} is {last}");
        }
    }
    Ok(())
}
