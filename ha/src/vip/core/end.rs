//! Shutdown: hands the addresses over, lets remaining connections finish, resets the others, and releases the rest.

use std::time::Duration;

use cygnet_base::time::Time;

use super::handover::{MoveRequest, TAKEOVER_TIMEOUT};
use super::types::Order;
use super::{Router, VipCore};
use crate::vip::election::Preemption;
use crate::vip::holder::LINGER_MAX;
use crate::vip::moves::PREPARE_MAX;

/// How long a shutdown waits for addresses that cannot be removed; after that the guard removes them.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for connections that continue here after a move.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for the resets.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for the change of role at shutdown.
const STOPPED: &str = "this program is being stopped";

/// The stage of the shutdown, with its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// A peer that can takes over while this node still holds the address.
    HandsOver(Time),
    /// Connections that go on here may end.
    Drains(Time),
    /// The other connections are reset while their address is here. A client that only reads would never notice its loss.
    Resets(Time),
    /// Resigns everywhere, and waits briefly for addresses that cannot be removed.
    LetsGo(Time),
    /// Waits for the kernel's last results. The guard removes whatever is left.
    Ended(Time),
}

impl VipCore {
    /// Begins the shutdown.
    pub(super) fn stop(&mut self, now: Time) {
        let until = now + PREPARE_MAX + TAKEOVER_TIMEOUT + LINGER_MAX;
        self.node.ending = Some(Ending::HandsOver(until));
        self.routers.iter_mut().for_each(|router| router.holder.limit_preemption(Preemption::Never));
        self.hand_over(now, &MoveRequest::default(), None);
    }

    /// Whether the shutdown has begun to release the addresses.
    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.node.ending, Some(Ending::LetsGo(_) | Ending::Ended(_)))
    }

    /// Whether all is done after [`super::Input::Stop`].
    pub fn has_ended(&self, now: Time) -> bool {
        let is_idle = || self.routers.iter().all(Router::is_idle);
        matches!(self.node.ending, Some(Ending::Ended(until)) if until <= now || is_idle())
    }

    pub(super) fn on_connections_reset(&mut self, now: Time) {
        if let Some(Ending::Resets(until)) = &mut self.node.ending {
            *until = now;
            self.advance_shutdown(now);
        }
    }

    pub(super) fn advance_shutdown(&mut self, now: Time) {
        let Some(ending) = self.node.ending else { return };
        let moves =
            !self.node.handovers.is_empty() || self.routers.iter().any(|router| router.holder.lingers());
        if matches!(ending, Ending::HandsOver(until) if !moves || until <= now) {
            self.node.ending = Some(Ending::Drains(now + DRAIN_TIMEOUT));
        }
        let drains = self.routers.iter().any(|router| router.transfers.kept().is_some_and(|kept| kept > 0))
            || self.spreads.has_connections_to_finish();
        if matches!(self.node.ending, Some(Ending::Drains(until)) if !drains || until <= now) {
            self.node.ending = Some(Ending::Resets(now + RESET_TIMEOUT));
            self.node.order(Order::ResetConnections);
        }
        if matches!(self.node.ending, Some(Ending::Resets(until)) if until <= now) {
            self.node.ending = Some(Ending::LetsGo(now + STOP_TIMEOUT));
            self.spreads.leave(now);
            for router in &mut self.routers {
                let actions = router.holder.stop(now, STOPPED);
                router.act(now, actions, &mut self.node);
            }
        }
        let holds = self.routers.iter().any(|router| router.holder.is_ours() || !router.is_idle())
            || !self.spreads.is_empty();
        if matches!(self.node.ending, Some(Ending::LetsGo(until)) if !holds || until <= now) {
            self.node.ending = Some(Ending::Ended(now + STOP_TIMEOUT));
            for router in &mut self.routers {
                router.end_transfer(now, STOPPED, &mut self.node);
            }
        }
    }
}
