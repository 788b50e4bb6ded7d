//! The stop of this process. Each stage ends when its work is done, or at its deadline.
//!
//! | stage | work |
//! |---|---|
//! | `Moving` | peers take the addresses over while this node still holds them |
//! | `Draining` | the connections that continue here end |
//! | `Resetting` | the others are reset while their address is here: a client that only reads would never notice its loss |
//! | `Releasing` | all routers resign, and remove their addresses |
//! | `Ending` | the kernel's last results arrive. The guard removes whatever is left. |

use std::time::Duration;

use cygnet_base::time::Time;

use super::spread::Spreads;
use crate::vip::holder::LINGER_MAX;
use crate::vip::moves::PREPARE_MAX;
use crate::vip::router::{Routers, VirtualRouter};
use crate::vip::shared::{Node, Order, TAKEOVER_TIME};

/// How long a stop waits for addresses that cannot be removed; after that the guard removes them.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

const RESET_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for the change of role.
const STOPPED: &str = "this program is being stopped";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Moving,
    Draining,
    Resetting,
    Releasing,
    Ending,
}

pub(super) struct Stop {
    stage: Stage,
    deadline: Time,
}

impl Stop {
    pub(super) fn begin(now: Time, node: &Node) -> Self {
        // A move ends earlier by itself, unless it waits for an upgrade. Each of its two lists may need that long.
        let timeout = 2 * PREPARE_MAX + TAKEOVER_TIME + LINGER_MAX + 2 * node.extra_time;
        Self { stage: Stage::Moving, deadline: now + timeout }
    }

    /// Whether the routers have left the election.
    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.stage, Stage::Releasing | Stage::Ending)
    }

    pub(super) fn has_ended(&self, now: Time, routers: &Routers) -> bool {
        self.stage == Stage::Ending && (self.deadline <= now || routers.iter().all(VirtualRouter::is_idle))
    }

    pub(super) fn on_connections_reset(
        &mut self,
        now: Time,
        routers: &mut Routers,
        spreads: &mut Spreads,
        node: &mut Node,
    ) {
        if self.stage == Stage::Resetting {
            self.deadline = now;
            self.advance(now, routers, spreads, node);
        }
    }

    /// Passes through all stages that have ended.
    pub(super) fn advance(
        &mut self,
        now: Time,
        routers: &mut Routers,
        spreads: &mut Spreads,
        node: &mut Node,
    ) {
        debug_assert!(node.is_stopping, "the routers know of the stop");
        while self.deadline <= now || !self.has_work(routers, spreads, node) {
            match self.stage {
                Stage::Moving => self.enter(Stage::Draining, now + DRAIN_TIMEOUT),
                Stage::Draining => {
                    self.enter(Stage::Resetting, now + RESET_TIMEOUT);
                    node.order(Order::ResetConnections);
                }
                Stage::Resetting => {
                    self.enter(Stage::Releasing, now + RELEASE_TIMEOUT + node.extra_time);
                    spreads.leave(now);
                    routers
                        .iter_mut()
                        .for_each(|router| router.feed(now, node, |holder| holder.stop(now, STOPPED)));
                }
                Stage::Releasing => {
                    self.enter(Stage::Ending, now + RELEASE_TIMEOUT + node.extra_time);
                    routers.iter_mut().for_each(|router| router.end_moves(now, STOPPED, node));
                }
                Stage::Ending => return,
            }
        }
    }

    fn enter(&mut self, stage: Stage, deadline: Time) {
        *self = Self { stage, deadline };
    }

    fn has_work(&self, routers: &Routers, spreads: &Spreads, node: &Node) -> bool {
        let mut routers = routers.iter();
        match self.stage {
            Stage::Moving => {
                !node.planned_moves.is_empty() || routers.any(|router| router.holder().lingers())
            }
            Stage::Draining => {
                spreads.has_connections_to_finish()
                    || routers.any(|router| {
                        router.connections().remaining_counts().is_some_and(|counts| counts.connections > 0)
                    })
            }
            Stage::Resetting | Stage::Ending => true,
            Stage::Releasing => {
                !spreads.is_empty() || routers.any(|router| router.holder().is_ours() || !router.is_idle())
            }
        }
    }
}
