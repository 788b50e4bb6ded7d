//! Orders the drains of each server and machine, so that one that has waited for a quorum never replaces a newer one.
//!
//! Each write has a stamp from a hybrid clock: the time, or more than the last stamp that its node knew. So clocks only
//! decide between writes that were made without knowledge of each other.

use std::collections::BTreeMap;

use prost::Message;

use super::command::{CommandError, NAME_MAX, SetServer, within};
use super::machines::SetMachine;

/// The number of servers and machines whose last stamp is kept.
pub const STAMPS_MAX: usize = 8192;

/// A drain or its end, with its stamp. An entry of the log.
#[derive(Clone, PartialEq, Message)]
pub struct SetDrain {
    /// The change.
    #[prost(oneof = "DrainChange", tags = "1, 2")]
    pub change: Option<DrainChange>,
    /// The stamp, ms since 1970.
    #[prost(uint64, tag = "3")]
    pub stamp: u64,
    /// The change has waited for a quorum, and has no effect unless it is the newest.
    #[prost(bool, tag = "4")]
    pub is_deferred: bool,
}

/// A change of one server or machine.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum DrainChange {
    /// A server of one service.
    #[prost(message, tag = "1")]
    Server(SetServer),
    /// A machine in all services.
    #[prost(message, tag = "2")]
    Machine(SetMachine),
}

impl DrainChange {
    /// Checks the limits of the log.
    ///
    /// # Errors
    /// A text is too long.
    pub fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Server(set) => {
                within("the service name", set.service.len(), NAME_MAX)?;
                within("the server name", set.server.len(), NAME_MAX)
            }
            Self::Machine(set) => set.check(),
        }
    }

    /// Identifies the server or machine. A digest keeps long names out of snapshots.
    fn key(&self) -> u64 {
        let name = match self {
            Self::Server(set) => format!("{}\0{}", set.service, set.server),
            Self::Machine(set) => set.address().to_string(),
        };
        openssl::sha::sha256(name.as_bytes()).first_chunk().map_or(0, |first| u64::from_le_bytes(*first))
    }
}

/// The stamp of the last write for each server and machine, also for those that are ready again. A part of snapshots.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DrainStamps {
    #[prost(btree_map = "fixed64, uint64", tag = "1")]
    stamps: BTreeMap<u64, u64>,
    /// The newest stamp that was evicted. It stands for all that have none.
    #[prost(uint64, optional, tag = "2")]
    evicted: Option<u64>,
}

impl DrainStamps {
    pub(super) fn is_empty(&self) -> bool {
        self.stamps.is_empty()
    }

    /// The stamp of the last write for the same server or machine.
    #[must_use]
    pub fn last(&self, change: &DrainChange) -> Option<u64> {
        self.stamps.get(&change.key()).copied().or(self.evicted)
    }

    /// Whether this write or a newer one is committed.
    #[must_use]
    pub fn covers(&self, change: &DrainChange, stamp: u64) -> bool {
        self.last(change).is_some_and(|last| last >= stamp)
    }

    pub(super) fn record(&mut self, change: &DrainChange, stamp: u64) {
        let next = self.last(change).map_or(0, |last| last.saturating_add(1));
        self.stamps.insert(change.key(), stamp.max(next));
        if self.stamps.len() > STAMPS_MAX
            && let Some((&oldest, _)) = self.stamps.iter().min_by_key(|(_, stamp)| **stamp)
        {
            self.evicted = self.evicted.max(self.stamps.remove(&oldest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Admin, Command, DrainedMachine, Kind, State};

    fn server(name: &str, admin: Admin) -> DrainChange {
        DrainChange::Server(SetServer { service: "web".into(), server: name.into(), state: admin as i32 })
    }

    fn direct(change: &DrainChange, stamp: u64) -> SetDrain {
        SetDrain { change: Some(change.clone()), stamp, is_deferred: false }
    }

    fn deferred(change: &DrainChange, stamp: u64) -> SetDrain {
        SetDrain { is_deferred: true, ..direct(change, stamp) }
    }

    /// Applies the entries, with a snapshot after each.
    fn has_drain_after(entries: &[SetDrain]) -> bool {
        let mut state = State::default();
        for entry in entries {
            state
                .apply_bytes(state.index() + 1, &Command::new(Kind::SetDrain(entry.clone())).encode())
                .unwrap();
            state = State::restore(&state.snapshot()).unwrap();
        }
        state.servers().iter().next().is_some() || !state.machines().is_empty()
    }

    #[test]
    fn a_deferred_write_never_replaces_a_newer_one() {
        let address = "10.1.0.11".parse().unwrap();
        let machine = [SetMachine::drain(address, DrainedMachine::default()), SetMachine::ready(address)];
        let single = [server("s1", Admin::Drain), server("s1", Admin::Ready)];
        for [drain, ready] in [single, machine.map(DrainChange::Machine)] {
            let restored = [deferred(&drain, 50), direct(&ready, 10), deferred(&drain, 50)];
            assert!(!has_drain_after(&restored), "the clock of the direct write does not matter");
            assert!(has_drain_after(&[deferred(&drain, 20), deferred(&ready, 10)]));
            assert!(has_drain_after(&[deferred(&ready, 10), deferred(&drain, 20)]));
            assert!(has_drain_after(&[direct(&server("s2", Admin::Ready), 90), deferred(&drain, 20)]));
        }
    }

    #[test]
    fn an_evicted_stamp_still_covers_older_writes() {
        let mut stamps = DrainStamps::default();
        for number in 0..=STAMPS_MAX as u64 {
            stamps.record(&server(&number.to_string(), Admin::Ready), 100 + number);
        }
        assert_eq!(stamps.stamps.len(), STAMPS_MAX);
        assert!(stamps.covers(&server("0", Admin::Drain), 100));
        assert!(!stamps.covers(&server("0", Admin::Drain), 101));
    }
}
