//! Expressions for named sets of flows.

use std::time::Duration;

use super::rule::{Base, End, FIRST, Rule, WORDS};
use crate::wire::transit::{TCP, UDP};

/// How a packet changes a set (NFT_DYNSET_OP).
#[derive(Clone, Copy)]
pub(crate) enum SetChange {
    Add = 0,
    Update = 1,
    Delete = 2,
}

impl Rule<'_, '_> {
    /// Loads the key of a flow: client address, client port, local address, local port.
    fn key(&mut self) -> &mut Self {
        let (source, length) = self.address_at(End::Source);
        let (destination, _) = self.address_at(End::Destination);
        let port = WORDS + length / 4;
        self.load(Base::Network, source, length, FIRST).load(Base::Transport, 0, 2, port);
        self.load(Base::Network, destination, length, port + 1);
        self.load(Base::Transport, 2, 2, port + 1 + length / 4)
    }

    /// Adds the flow of a TCP segment or UDP datagram to a set, or removes it.
    pub(crate) fn change_set(&mut self, change: SetChange, set: &str) -> &mut Self {
        self.key().expression("dynset", |it| {
            it.text(1, set);
            it.number(3, change as u32);
            it.number(4, FIRST);
        })
    }

    /// Adds the flow of a TCP segment to a set for this time. Fails if the set is full.
    pub(crate) fn add_for(&mut self, set: &str, timeout: Duration) -> &mut Self {
        self.key().expression("dynset", |it| {
            it.text(1, set);
            it.number(3, SetChange::Add as u32);
            it.number(4, FIRST);
            it.bytes(6, &u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).to_be_bytes());
        })
    }

    /// Matches TCP segments whose flow is in the set.
    pub(crate) fn in_set(&mut self, set: &str) -> &mut Self {
        self.protocol(TCP).key().lookup_named(set)
    }

    /// Matches UDP datagrams whose flow is in the set.
    pub(crate) fn udp_in_set(&mut self, set: &str) -> &mut Self {
        self.protocol(UDP).key().lookup_named(set)
    }

    /// Matches UDP datagrams whose flow is not in the set.
    pub(crate) fn udp_not_in_set(&mut self, set: &str) -> &mut Self {
        self.protocol(UDP).key().lookup_named_inverted(set)
    }
}
