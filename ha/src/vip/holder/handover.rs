//! Planned moves between the nodes of a cluster, during which the address always has a holder.
//!
//! ```text
//!   old: Active, asks the new one ............... hears its advert: Standby, keeps the address for [`LINGER_MAX`], removes it
//!   new: Standby, is asked: adds the address, announces it, advertises: Active
//! ```

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER};
use cygnet_netlink::wire::Message;

use super::slot::AddressSlot;
use super::{Action, Holder};
use crate::vip::Role;
use crate::vip::election::{Preemption, Reason};

/// How long the old holder silently keeps the address after the new one has announced it, so that requests in flight
/// can finish. Shorter than the pause before the second announcement ([`super::ANNOUNCE_AGAIN`]), which corrects
/// hosts that got our ARP reply meanwhile.
pub const LINGER_MAX: Duration = Duration::from_millis(80);

/// An address that another has taken, and that is still here.
#[derive(Clone, Debug)]
pub(super) struct Linger {
    pub(super) until: Time,
    /// The loser's repeated claim, sent after the address is removed.
    pub(super) final_advert: Option<Message>,
}

impl Holder {
    /// Whether the address is kept only for requests in flight.
    #[must_use]
    pub fn lingers(&self) -> bool {
        self.linger.is_some()
    }

    /// Yields to the next advert from this address, as if that router were better. `None` cancels that.
    ///
    /// # Errors
    /// Why this router cannot hand over.
    pub fn set_new_holder(&mut self, successor: Option<IpAddr>) -> Result<(), String> {
        if self.settings.mode == Mode::Watch {
            return Err("another daemon moves it; this node only watches".to_owned());
        }
        if self.role != Role::Active {
            return Err("this node does not hold it".to_owned());
        }
        if self.settings.priority == PRIORITY_OWNER && successor.is_some() {
            return Err("this node owns it (priority 255); give it a lower priority".to_owned());
        }
        self.election.set_new_holder(successor);
        Ok(())
    }

    /// Sets the time beyond `preempt_delay` in which a worse holder may hand over before it is preempted.
    pub fn set_grace(&mut self, grace: Duration) {
        self.election.set_grace(grace);
    }

    /// Sets which holders this node may preempt.
    pub fn limit_preemption(&mut self, preemption: Preemption) {
        self.election.limit_preemption(preemption);
    }

    /// Whether this standby leaves the address to a holder of lower priority, for whatever reason.
    #[must_use]
    pub fn declines_to_preempt(&self) -> bool {
        self.stands_back() || self.election.defers_preemption()
    }

    /// Whether this standby has handed the address over on purpose, and leaves it there although it is better: until it holds it again,
    /// its configured priority changes, or it was down.
    #[must_use]
    pub fn stands_back(&self) -> bool {
        self.election.stands_back()
    }

    /// Leaves the address to its holder when this node rejoins the election, because it could not keep it.
    pub fn stand_back(&mut self) {
        self.election.stand_back();
    }

    /// Lets this standby preempt again after a planned move.
    pub fn allow_preemption(&mut self) {
        self.election.allow_preemption();
    }

    /// Takes over from the router at `from`, which holds the address and has requested the move.
    ///
    /// # Errors
    /// Why this router cannot take over.
    pub fn take(&mut self, now: Time, from: IpAddr) -> Result<Vec<Action>, String> {
        match (self.settings.mode, self.role) {
            (Mode::Watch, _) => Err("this node only watches it".to_owned()),
            (Mode::Hold, Role::Active) => Err("this node holds it already".to_owned()),
            (Mode::Hold, Role::Down) => Err(self.reason.clone()),
            (Mode::Hold, Role::Standby) => {
                let message = self.election.take(now, from);
                Ok(self.follow(now, message))
            }
        }
    }

    /// Handles proof that the router at `source` no longer holds the address: a death notice, or its own release
    /// message. `at_once`: there is no better node to take over.
    pub fn holder_gone(&mut self, now: Time, source: IpAddr, at_once: bool, reason: Reason) -> Vec<Action> {
        if self.settings.mode == Mode::Watch {
            return Vec::new();
        }
        let message = self.election.holder_gone(now, source, at_once, reason);
        self.follow(now, message)
    }

    /// The advert that the guard may send after this process has died. Only while we have added and claimed every
    /// address: the node's own addresses would stay, and after a stall the holder is unknown.
    #[must_use]
    pub fn resignation(&self) -> Option<Message> {
        let all_ours = self.needed().all(|place| place.ours && place.presence.any());
        let claims = self.role == Role::Active && self.adding.is_none() && self.election.listens().is_none();
        self.election.resignation().filter(|_| claims && all_ours)
    }

    /// A router that repeats its claim must do so within the interval in which the winner expects it.
    pub(super) fn begin_linger(&self, now: Time, reason: &Reason) -> Linger {
        let time = match reason {
            Reason::HandedOver(_) => LINGER_MAX,
            _ => LINGER_MAX.min(self.settings.interval / 2),
        };
        Linger { until: now + time, final_advert: None }
    }

    /// Removes the lingering addresses when their time is up.
    pub(super) fn end_linger(&mut self, now: Time) -> Vec<Action> {
        let Some(linger) = self.linger.take_if(|linger| linger.until <= now) else { return Vec::new() };
        if self.is_ours() {
            self.final_advert = linger.final_advert;
            return self.places.iter().filter(|place| place.ours).map(AddressSlot::remove).collect();
        }
        // Another program has removed the addresses, so there is no removal to wait for.
        linger.final_advert.map(Action::SendAdvert).into_iter().collect()
    }
}
