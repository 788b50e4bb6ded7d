//! Promises about the nodes as hosts: Cygnet changes no more than it needs, and can undo it.

use anyhow::{Result, bail, ensure};

use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::At;

pub(super) const NO_ROUTER: Promise = Promise {
    name: "no-router",
    text: "No node routed foreign traffic between its networks.",
    class: Class::Safety,
    check: no_router,
};

pub(in crate::chaos) const RESTORED: Promise = Promise {
    name: "hosts-restored",
    text: "After a stop and `cygnet forward clean`, the hosts' rules, sysctls and addresses are as before.",
    class: Class::Final,
    check: restored,
};

fn no_router(scene: &Scene<'_>) -> Result<()> {
    let timeline = &scene.timeline;
    let mut leaks = scene.world.transit.leaks();
    leaks.retain(|leak| {
        let excuse = Excuse::Flush.when(timeline.had_foreign_rules(leak.node, leak.at, leak.at));
        leak.at <= timeline.now && !scene.excuses(excuse)
    });
    let Some(first) = leaks.first() else { return Ok(()) };
    bail!(
        "{} datagrams were routed; the first by {} from {} at {}",
        leaks.len(),
        first.node,
        first.source,
        At(first.at)
    )
}

fn restored(scene: &Scene<'_>) -> Result<()> {
    for node in &scene.world.nodes.members {
        let clean = scene.world.nodes.clean(node)?;
        ensure!(
            clean.status.success(),
            "`forward clean` on {node}: {}",
            String::from_utf8_lossy(&clean.stderr)
        );
        let changes = scene.world.network.changes_since_boot(node)?;
        ensure!(changes.is_empty(), "{node} has changed:\n{:.2000}", changes.join("\n"));
    }
    Ok(())
}
