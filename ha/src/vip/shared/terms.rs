//! The terms of one address, as this node knows them. [`crate::vip::moves`] has the protocol.
//!
//! A term is the time in which one node holds the address. Each has a higher number than all that its holder has heard of.
//! The numbers need no quorum and no disk: a new process learns them from its peers' statuses.

use std::time::Duration;

use cygnet_base::time::Time;

/// An offer is repeated at this interval, until the new holder's advert has arrived.
const OFFER_INTERVAL: Duration = Duration::from_millis(100);

/// This node's own term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Tenure {
    #[default]
    None,
    /// A peer has offered this term, and the kernel is adding the address.
    Accepted(u64),
    /// The address has been advertised in this term.
    Claimed(u64),
}

/// A term that this node has offered to a peer. It cannot be withdrawn, because the peer may have accepted it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    pub(crate) to: u64,
    pub(crate) term: u64,
    /// The move for which the peer is prepared, if connections are kept.
    pub(crate) move_id: Option<u64>,
    pub(crate) made: Time,
    repeat_at: Time,
    /// This node's own term has ended since.
    pub(crate) has_given_way: bool,
}

/// The peer that has offered this node its term, until it reports the end of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FormerHolder {
    pub(crate) peer: u64,
    pub(crate) since: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Terms {
    /// No offer of this term or an older one is accepted.
    newest: u64,
    tenure: Tenure,
    offer: Option<Offer>,
    former_holder: Option<FormerHolder>,
}

impl Terms {
    /// The number of the next term.
    pub(crate) fn next(&self) -> u64 {
        self.newest.saturating_add(1)
    }

    /// Records a term that a peer has named. Returns whether it is news.
    pub(crate) fn learn(&mut self, term: u64) -> bool {
        let is_new = term > self.newest;
        self.newest = self.newest.max(term);
        is_new
    }

    /// The term in which this node has advertised the address, while it holds it.
    pub(crate) fn own(&self) -> Option<u64> {
        if let Tenure::Claimed(term) = self.tenure { Some(term) } else { None }
    }

    /// See [`crate::vip::peers::message::RouterStatus::term`].
    pub(crate) fn reported(&self) -> u64 {
        match self.tenure {
            Tenure::None => self.newest,
            // The status is the response to the offer, and the kernel may still refuse the address.
            Tenure::Accepted(term) => term - 1,
            Tenure::Claimed(term) => term,
        }
    }

    // As the new holder.

    pub(crate) fn accept(&mut self, now: Time, term: u64, from: u64) {
        debug_assert!(term > 0 && term == self.newest, "only a new term is accepted");
        self.tenure = Tenure::Accepted(term);
        self.former_holder = Some(FormerHolder { peer: from, since: now });
    }

    /// Call it with each advert of the holder. Returns whether a term begins with it.
    pub(crate) fn claim(&mut self) -> bool {
        match self.tenure {
            Tenure::None => self.begin_next(),
            Tenure::Accepted(term) => self.tenure = Tenure::Claimed(term),
            Tenure::Claimed(_) => return false,
        }
        true
    }

    fn begin_next(&mut self) {
        self.newest = self.next();
        self.tenure = Tenure::Claimed(self.newest);
    }

    pub(crate) fn former_holder(&self) -> Option<FormerHolder> {
        self.former_holder
    }

    pub(crate) fn forget_former_holder(&mut self) {
        self.former_holder = None;
    }

    // As the old holder.

    /// Call it when this node does not hold the address.
    pub(crate) fn end_own(&mut self) {
        self.tenure = Tenure::None;
        self.former_holder = None;
        if let Some(offer) = &mut self.offer {
            offer.has_given_way = true;
        }
    }

    pub(crate) fn make_offer(&mut self, now: Time, to: u64, move_id: Option<u64>) -> Offer {
        self.newest = self.next();
        let repeat_at = now + OFFER_INTERVAL;
        *self.offer.insert(Offer {
            to,
            term: self.newest,
            move_id,
            made: now,
            repeat_at,
            has_given_way: false,
        })
    }

    pub(crate) fn offer(&self) -> Option<Offer> {
        self.offer
    }

    /// The offer, if it is to be sent again now.
    pub(crate) fn due_offer(&mut self, now: Time) -> Option<Offer> {
        let offer = self.offer.as_mut().filter(|offer| offer.repeat_at <= now)?;
        offer.repeat_at = now + OFFER_INTERVAL;
        Some(*offer)
    }

    /// A holder goes on in a term that is newer than the offered one.
    pub(crate) fn end_offer(&mut self) {
        if self.offer.take().is_some() && self.own().is_some() {
            self.begin_next();
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.offer.map(|offer| offer.repeat_at)
    }
}
