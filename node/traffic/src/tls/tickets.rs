//! The keys of session tickets: this node's own, and those that the cluster shares.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::secrets::{TICKET_KEY_LIFE, TicketSet};
use cygnet_netlink::tls::ssl::{TicketKey, TicketKeys};
use parking_lot::Mutex;

use super::error::ContextError;

/// How long a key of this node encrypts new tickets; for as long again it decrypts them. The same as for the
/// cluster's keys.
pub const TICKET_ROTATION: Duration = TICKET_KEY_LIFE;

/// The ticket keys of all services of a node. Tickets are encrypted with the cluster's key if there is one,
/// or else with the node's own. Tickets of the other key can still be decrypted.
#[derive(Debug)]
pub struct Tickets {
    keys: Arc<TicketKeys>,
    sources: Mutex<Sources>,
}

#[derive(Debug)]
struct Sources {
    own: TicketKey,
    own_before: Option<TicketKey>,
    shared: TicketSet,
}

impl Tickets {
    /// Starts with a random key of this node.
    ///
    /// # Errors
    /// The library has no random numbers.
    pub fn random() -> Result<Self, ContextError> {
        let keys = Arc::new(TicketKeys::random()?);
        let own = TicketKey::random()?;
        let tickets = Self {
            keys,
            sources: Mutex::new(Sources { own, own_before: None, shared: TicketSet::default() }),
        };
        tickets.sources.lock().install(&tickets.keys);
        Ok(tickets)
    }

    /// The keys that handshakes use.
    #[must_use]
    pub fn keys(&self) -> &Arc<TicketKeys> {
        &self.keys
    }

    /// Replaces the cluster's keys. If none of them is for encryption, the node's own is used.
    pub fn share(&self, shared: &TicketSet) {
        let mut sources = self.sources.lock();
        sources.shared.clone_from(shared);
        sources.install(&self.keys);
    }

    /// Replaces the node's own key; the former one still decrypts its tickets. To be called every
    /// [`TICKET_ROTATION`], even while the cluster's keys are used, so that old keys are forgotten.
    ///
    /// # Errors
    /// The library has no random numbers; the keys stay as they are.
    pub fn rotate_own(&self) -> Result<(), ContextError> {
        let fresh = TicketKey::random()?;
        let mut sources = self.sources.lock();
        sources.own_before = Some(std::mem::replace(&mut sources.own, fresh));
        sources.install(&self.keys);
        Ok(())
    }
}

impl Sources {
    fn install(&self, keys: &TicketKeys) {
        let others = || self.shared.others.iter().cloned();
        match &self.shared.current {
            Some(current) => keys.set(current.clone(), others().chain([self.own.clone()])),
            None => keys.set(self.own.clone(), self.own_before.iter().cloned().chain(others())),
        }
    }
}
