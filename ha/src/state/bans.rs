//! The networks whose clients all nodes refuse for a time.
//!
//! Writes are ordered by stamps, as in [`super::drain_order`]. A ban that has ended stays as a tombstone, so that an older
//! write which has waited for a quorum cannot bring it back.

use std::collections::BTreeMap;
use std::sync::Arc;

use immutable_chunkmap::map::MapM;
use ipnet::IpNet;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::command::{CommandError, NAME_MAX, within};
use super::drain_order::STAMPS_MAX;

/// Maximum number of bans in force, and of the networks in one entry.
pub const BANS_MAX: usize = 65_536;

/// Maximum number of writes in one entry.
pub const BAN_WRITES_MAX: usize = 1024;

/// The length of the longest network as text.
const NETWORK_BYTES_MAX: usize = 43;

/// The terms of a ban, or its removal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message, Serialize, Deserialize)]
pub struct Ban {
    /// The stamp of the write, ms since 1970.
    #[prost(uint64, tag = "1")]
    pub stamp: u64,
    /// When the ban ends, ms since 1970; 0 for a removal.
    #[prost(uint64, tag = "2")]
    pub until_unix_ms: u64,
    /// The operator or program that has written it.
    #[prost(string, tag = "3")]
    pub author: String,
    /// The author's reason.
    #[prost(string, tag = "4")]
    pub comment: String,
}

/// The same terms for several networks.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct BanWrite {
    /// The terms.
    #[prost(message, required, tag = "1")]
    pub ban: Ban,
    /// The networks with their prefix lengths. A malformed one is skipped, on every node alike.
    #[prost(string, repeated, tag = "2")]
    pub networks: Vec<String>,
}

/// Adds or removes bans, all or none. An entry of the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetBans {
    /// The writes, the oldest first.
    #[prost(message, repeated, tag = "1")]
    pub writes: Vec<BanWrite>,
    /// The proposer's time, ms since 1970. Bans that have ended by then do not count against the limit.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// The writes have waited for a quorum, and have no effect on a network with a newer one.
    #[prost(bool, tag = "3")]
    pub is_deferred: bool,
}

impl SetBans {
    /// The number of networks in all writes.
    #[must_use]
    pub fn networks(&self) -> usize {
        self.writes.iter().map(|write| write.networks.len()).sum()
    }

    pub(super) fn check(&self) -> Result<(), CommandError> {
        within("the batch of bans", self.writes.len(), BAN_WRITES_MAX)?;
        within("the list of networks", self.networks(), BANS_MAX)?;
        for BanWrite { ban, networks } in &self.writes {
            within("the author", ban.author.len(), NAME_MAX)?;
            within("the comment", ban.comment.len(), NAME_MAX)?;
            within("a network", networks.iter().map(String::len).max().unwrap_or(0), NETWORK_BYTES_MAX)?;
        }
        Ok(())
    }
}

/// The last write for each network. Copies share their entries, so a change copies only those near it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bans {
    entries: MapM<IpNet, Arc<Ban>>,
    /// The newest stamp of an evicted tombstone. It stands for all networks without an entry.
    evicted: u64,
}

/// The bans in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireBans {
    #[prost(message, repeated, tag = "1")]
    writes: Vec<BanWrite>,
    #[prost(uint64, tag = "2")]
    evicted: u64,
}

impl Bans {
    /// Whether there has never been a ban.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.entries.len() == 0 && self.evicted == 0
    }

    /// The bans that have not ended at this time, by network.
    pub fn in_force(&self, unix_ms: u64) -> impl Iterator<Item = (IpNet, &Ban)> {
        let entries = self.entries.into_iter().map(|(network, ban)| (*network, &**ban));
        entries.filter(move |(_, ban)| ban.until_unix_ms > unix_ms)
    }

    /// The ban of exactly this network, unless it has ended.
    #[must_use]
    pub fn get(&self, network: IpNet, unix_ms: u64) -> Option<&Ban> {
        self.entries.get(&network).map(Arc::as_ref).filter(|ban| ban.until_unix_ms > unix_ms)
    }

    /// The stamp of the last write for this network.
    #[must_use]
    pub fn last_stamp(&self, network: IpNet) -> u64 {
        self.entries.get(&network).map_or(self.evicted, |ban| ban.stamp)
    }

    /// The highest stamp of all writes.
    #[must_use]
    pub fn newest_stamp(&self) -> u64 {
        self.entries.into_iter().map(|(_, ban)| ban.stamp).fold(self.evicted, u64::max)
    }

    /// Applies a write to the networks that have no newer one.
    pub fn merge(&mut self, write: &BanWrite) {
        self.insert(write.ban.clone(), &write.networks);
    }

    /// Applies an entry of the log.
    ///
    /// # Errors
    /// It would raise the number of bans beyond [`BANS_MAX`]. Nothing is changed.
    pub fn set(&mut self, set: &SetBans) -> Result<(), Refusal> {
        let may_overflow = self.entries.len() + set.networks() > BANS_MAX;
        let before = may_overflow.then(|| self.clone());
        for write in &set.writes {
            let mut ban = write.ban.clone();
            if !set.is_deferred {
                // The log orders this write after all others, whatever the clock of its node.
                ban.stamp = ban.stamp.max(self.newest_stamp().saturating_add(1));
            }
            self.insert(ban, &write.networks);
        }
        if let Some(before) = before {
            let wanted = self.in_force(set.unix_ms).count();
            if wanted > BANS_MAX && wanted > before.in_force(set.unix_ms).count() {
                *self = before;
                return Err(Refusal::TooManyBans { wanted });
            }
        }
        self.evict_tombstones(set.unix_ms);
        Ok(())
    }

    fn insert(&mut self, ban: Ban, networks: &[String]) {
        let ban = Arc::new(ban);
        for network in parse(networks) {
            if ban.stamp > self.last_stamp(network) {
                self.entries.insert_cow(network, Arc::clone(&ban));
            }
        }
    }

    /// Keeps the newest [`STAMPS_MAX`] tombstones at most.
    fn evict_tombstones(&mut self, unix_ms: u64) {
        let ended = self.entries.into_iter().filter(|(_, ban)| ban.until_unix_ms <= unix_ms);
        let mut tombstones: Vec<(u64, IpNet)> = ended.map(|(network, ban)| (ban.stamp, *network)).collect();
        let Some(last) = tombstones.len().checked_sub(STAMPS_MAX + 1) else { return };
        let (evicted, _) = *tombstones.select_nth_unstable(last).1;
        for (_, network) in tombstones.iter().filter(|(stamp, _)| *stamp <= evicted) {
            self.entries.remove_cow(network);
        }
        self.evicted = self.evicted.max(evicted);
    }

    pub(super) fn to_wire(&self) -> WireBans {
        let mut networks: BTreeMap<&Ban, Vec<String>> = BTreeMap::new();
        for (network, ban) in &self.entries {
            networks.entry(ban).or_default().push(network.to_string());
        }
        let writes = networks.into_iter().map(|(ban, networks)| BanWrite { ban: ban.clone(), networks });
        WireBans { writes: writes.collect(), evicted: self.evicted }
    }

    pub(super) fn from_wire(wire: &WireBans) -> Self {
        let mut bans = Self::default();
        wire.writes.iter().for_each(|write| bans.merge(write));
        // Set last, because a long ban may be older than an evicted tombstone.
        bans.evicted = wire.evicted;
        bans
    }
}

fn parse(networks: &[String]) -> impl Iterator<Item = IpNet> {
    networks.iter().filter_map(|text| text.parse().ok()).map(|network: IpNet| network.trunc())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::ops::Range;

    use super::*;
    use crate::state::{Command, EntryEffect, Kind, State};

    const NOW: u64 = 1000;
    const LATER: u64 = 5000;
    const REMOVED: u64 = 0;

    fn network(number: usize) -> String {
        format!("{}/32", Ipv4Addr::from_bits(number.try_into().unwrap()))
    }

    fn direct(numbers: Range<usize>, stamp: u64, until_unix_ms: u64) -> SetBans {
        let ban = Ban { stamp, until_unix_ms, author: "anna".into(), comment: "guesses".into() };
        let write = BanWrite { ban, networks: numbers.map(network).collect() };
        SetBans { writes: vec![write], unix_ms: NOW, is_deferred: false }
    }

    fn deferred(numbers: Range<usize>, stamp: u64, until_unix_ms: u64) -> SetBans {
        SetBans { is_deferred: true, ..direct(numbers, stamp, until_unix_ms) }
    }

    /// Applies an entry, and checks that the state survives a snapshot.
    fn apply(state: &mut State, set: SetBans) -> EntryEffect {
        let entry = Command::new(Kind::SetBans(set)).encode();
        let (_, outcome) = state.apply_bytes(state.index() + 1, &entry).unwrap();
        assert!(State::restore(&state.snapshot()).unwrap() == *state);
        outcome
    }

    fn banned_after<const N: usize>(entries: [SetBans; N]) -> usize {
        let mut state = State::default();
        for set in entries {
            assert_eq!(apply(&mut state, set), EntryEffect::Bans { version: 0 });
        }
        state.bans().in_force(NOW).count()
    }

    #[test]
    fn a_deferred_write_never_replaces_a_newer_one() {
        assert_eq!(banned_after([direct(0..1, 20, REMOVED), deferred(0..3, 10, LATER)]), 2);
        assert_eq!(banned_after([direct(0..1, 20, LATER), deferred(0..1, 10, REMOVED)]), 1);
        assert_eq!(banned_after([direct(0..1, 10, LATER), deferred(0..1, 20, REMOVED)]), 0);
        assert_eq!(banned_after([direct(0..1, 20, NOW), deferred(0..1, 10, LATER)]), 0, "it has expired");
        let repeated = [deferred(0..1, 50, LATER), direct(0..1, 10, REMOVED), deferred(0..1, 50, LATER)];
        assert_eq!(banned_after(repeated), 0, "the clock of the direct write does not matter");
    }

    #[test]
    fn an_evicted_tombstone_still_covers_older_writes() {
        let mut state = State::default();
        apply(&mut state, direct(0..1, 10, LATER));
        apply(&mut state, direct(1..STAMPS_MAX + 2, 20, REMOVED));
        assert_eq!(state.bans().entries.len(), 1);
        apply(&mut state, deferred(1..2, 15, LATER));
        assert_eq!(state.bans().in_force(NOW).count(), 1);
        apply(&mut state, deferred(1..2, 21, LATER));
        assert_eq!(state.bans().in_force(NOW).count(), 2);
    }

    #[test]
    fn a_write_past_the_limit_changes_nothing_until_bans_have_ended() {
        let mut state = State::default();
        apply(&mut state, direct(0..BANS_MAX, 10, LATER));
        let full = Arc::clone(state.bans());
        let one_more = direct(BANS_MAX - 1..BANS_MAX + 1, 20, 2 * LATER);
        let refusal = Refusal::TooManyBans { wanted: BANS_MAX + 1 };
        assert_eq!(apply(&mut state, one_more.clone()), EntryEffect::Refused(refusal));
        assert!(*state.bans() == full);
        assert_eq!(
            apply(&mut state, SetBans { unix_ms: LATER, ..one_more }),
            EntryEffect::Bans { version: 0 }
        );
        assert_eq!(state.bans().entries.len(), 2);
    }
}
