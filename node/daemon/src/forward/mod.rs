//! Services that the kernel forwards, on this node. Both nodes of a pair have the same rules at all times, whoever
//! holds the addresses, and each kernel knows the connections of the other ([`telling`]). So connections go on when
//! a node dies.
//!
//! This module carries out: `rules.rs` decides what the kernel is to do, `cygnet_ha::connections` what the nodes
//! tell each other. When this process ends, the rules stay, and packets go on.

mod ends;
mod kernel;
mod ledger;
mod lines;
mod refusals;
mod rules;
mod state;
pub mod status;
mod telling;
#[cfg(test)]
mod tests;
mod unanswered;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::run::node::Node;
use kernel::Rules;
pub(crate) use lines::number;
#[cfg(test)]
pub(crate) use state::FAREWELL;
pub(crate) use state::ForwardState;
pub(crate) use telling::held;

/// How another firewall lets the forwarded packets through.
pub(crate) const PERMIT: &str = "accept `ct status dnat` in its forward chain; with Docker: \
    iptables -I DOCKER-USER -m conntrack --ctstate DNAT -j ACCEPT (docs/forward.md)";

/// How often it is checked who serves and whether the rules are still there, beside each change.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Servers that go down together are handled together: as long as the health of further ones changes within the first time, up to the
/// second. Those who are connected do not wait for it (`ends.rs`), and new clients try again after a second.
const GATHER: Duration = Duration::from_millis(150);
const GATHERED: Duration = Duration::from_millis(600);

/// Starts what keeps the kernel's rules as they should be, tells the other nodes of connections, and ends dead ones. None of
/// these tasks waits for another.
pub(crate) fn serve(tasks: &mut JoinSet<()>, node: &Arc<Node>) {
    let rules = Arc::clone(node);
    tasks.spawn(async move {
        // While an older process of this node is there, it does this work.
        rules.forward.begins().await;
        keep_rules(&rules).await;
    });
    let teller = Arc::clone(node);
    tasks.spawn(async move {
        teller.forward.begins().await;
        telling::tell(&teller).await;
    });
    let ends = Arc::clone(node);
    tasks.spawn(async move {
        ends.forward.begins().await;
        match &ends.traffic {
            Some(traffic) => ends::watch(&ends, traffic).await,
            None => std::future::pending().await,
        }
    });
}

async fn keep_rules(node: &Node) {
    let Some(traffic) = &node.traffic else { return std::future::pending().await };
    let (mut running, mut health) = (node.running.clone(), node.health.changes());
    let mut tick = interval(LOOK_AGAIN);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut rules = Rules::default();
    loop {
        rules.turn(node, traffic).await;
        tokio::select! {
            new = running.changed() => {
                if new.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            // The sender lives as long as the node.
            _ = health.changed() => {
                let start = Instant::now();
                while timeout(GATHER, health.changed()).await.is_ok() && start.elapsed() < GATHERED {}
            }
            _ = tick.tick() => {}
        }
    }
}
