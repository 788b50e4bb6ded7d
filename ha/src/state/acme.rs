//! The state of ACME: accounts, orders and certificates, as records whose content only the daemon reads.
//!
//! A write names the revision that it replaces, so that of two nodes that start the same renewal only one succeeds.
//! Private keys in a record are encrypted by its author (`consensus::encryption`).

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;

use super::Refusal;
use super::command::{CommandError, NAME_MAX, within};

/// Maximum number of records: those of the configuration, and those that are kept for a rollback.
pub const ACME_RECORDS_MAX: usize = 40_000;
/// Maximum size of a record, bytes. Two certificates with their keys and an order for 25 names have some 25 KiB.
pub const ACME_RECORD_BYTES_MAX: usize = 128 * 1024;
/// Maximum size of all records with their names, bytes. A usual record has 4 KiB.
pub const ACME_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The maximum number of records, and of their bytes.
#[derive(Clone, Copy)]
pub(super) struct Capacity(usize, usize);

impl Capacity {
    /// The limits of [`super::Kind::PutSmallAcme`], as stored by 0.5.0 and earlier.
    pub(super) const SMALL: Self = Self(4096, 8 * 1024 * 1024);
    pub(super) const LARGE: Self = Self(ACME_RECORDS_MAX, ACME_BYTES_MAX);

    /// Whether records of these sizes are within the limits.
    fn fits(self, sizes: impl Iterator<Item = usize>) -> bool {
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        count <= self.0 && bytes <= self.1
    }
}

/// Writes or deletes a record. Also the form of a record in a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PutAcme {
    /// The name of the record.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The record's current revision; 0 if it must not exist.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The new content; empty to delete the record.
    #[prost(bytes = "vec", tag = "3")]
    pub content: Vec<u8>,
}

impl PutAcme {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        within("the name of an ACME record", self.name.len(), NAME_MAX)?;
        within("an ACME record", self.content.len(), ACME_RECORD_BYTES_MAX)
    }
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeRecord {
    /// The [`AcmeRecords::revision`] after its last write.
    pub revision: u64,
    /// The daemon's document.
    pub content: Arc<[u8]>,
}

/// All records, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeRecords {
    revision: u64,
    records: BTreeMap<String, AcmeRecord>,
}

/// All records in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireAcme {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, repeated, tag = "2")]
    records: Vec<PutAcme>,
}

impl AcmeRecords {
    /// The number of writes so far; 0 if the cluster has never used ACME.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The records, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &AcmeRecord)> {
        self.records.iter().map(|(name, record)| (name.as_str(), record))
    }

    fn has_room(&self, put: &PutAcme, capacity: Capacity) -> bool {
        let others = self.iter().filter(|(name, _)| *name != put.name);
        let sizes = others.map(|(name, record)| name.len() + record.content.len());
        put.content.is_empty() || capacity.fits(sizes.chain([put.name.len() + put.content.len()]))
    }

    pub(super) fn put(&mut self, put: &PutAcme, capacity: Capacity) -> Result<(), Refusal> {
        if self.records.get(&put.name).map_or(0, |record| record.revision) != put.revision {
            return Err(Refusal::AcmeConflict);
        }
        if put.content.is_empty() {
            self.records.remove(&put.name);
        } else {
            if !self.has_room(put, capacity) {
                return Err(Refusal::AcmeFull);
            }
            let content = put.content.as_slice().into();
            let revision = self.revision.saturating_add(1);
            self.records.insert(put.name.clone(), AcmeRecord { revision, content });
        }
        self.revision = self.revision.saturating_add(1);
        Ok(())
    }

    pub(super) fn to_wire(&self) -> WireAcme {
        let wire = |(name, record): (&str, &AcmeRecord)| PutAcme {
            name: name.to_owned(),
            revision: record.revision,
            content: record.content.to_vec(),
        };
        WireAcme { revision: self.revision, records: self.iter().map(wire).collect() }
    }

    /// `None` if the records could not have come from a log.
    pub(super) fn from_wire(WireAcme { revision, records }: WireAcme) -> Option<Self> {
        let count = records.len();
        let is_valid = |put: &PutAcme| put.check().is_ok() && (1..=revision).contains(&put.revision);
        let sizes = records.iter().map(|put| put.name.len() + put.content.len());
        if revision == 0 || !records.iter().all(is_valid) || !Capacity::LARGE.fits(sizes) {
            return None;
        }
        let entry =
            |PutAcme { name, revision, content }| (name, AcmeRecord { revision, content: content.into() });
        let records: BTreeMap<_, _> = records.into_iter().map(entry).collect();
        (records.len() == count).then_some(Self { revision, records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Command, EntryEffect, Kind, State};

    fn write(state: &mut State, name: &str, revision: u64, content: &[u8]) -> Result<(), Refusal> {
        let put = PutAcme { name: name.to_owned(), revision, content: content.to_vec() };
        match state.apply(state.index() + 1, &Command::new(Kind::PutAcme(put))).unwrap() {
            EntryEffect::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    #[test]
    fn a_write_succeeds_only_on_the_revision_that_it_names() {
        let state = &mut State::default();
        assert_eq!(write(state, "a", 0, b"first"), Ok(()));
        assert_eq!(write(state, "a", 0, b"rival"), Err(Refusal::AcmeConflict));
        assert_eq!(write(state, "a", 1, b""), Ok(()));
        assert_eq!(write(state, "a", 0, b"again"), Ok(()));
        assert_eq!(write(state, "a", 1, b"stale"), Err(Refusal::AcmeConflict));
        let records: Vec<_> = state.acme().iter().map(|(_, it)| (it.revision, it.content.to_vec())).collect();
        assert_eq!(records, [(3, b"again".to_vec())]);
    }

    #[test]
    fn a_full_state_refuses_new_records_and_still_replaces_old_ones() {
        let (state, content) = (&mut State::default(), vec![1; ACME_RECORD_BYTES_MAX]);
        let refusal = (0..2000).find_map(|at| write(state, &at.to_string(), 0, &content).err());
        assert_eq!(refusal, Some(Refusal::AcmeFull));
        assert_eq!(write(state, "0", 1, &content), Ok(()));
    }

    #[test]
    fn a_snapshot_keeps_the_revision_of_deleted_records() {
        let state = &mut State::default();
        write(state, "a", 0, b"first").unwrap();
        assert_eq!(&State::restore(&state.snapshot()).unwrap(), state);
        write(state, "a", 1, b"").unwrap();
        assert_eq!(&State::restore(&state.snapshot()).unwrap(), state);
    }

    #[test]
    fn a_stored_small_write_is_refused_at_the_limit_that_it_had() {
        let mut state = State::default();
        let refused = (1..=70).find(|index| {
            let put =
                PutAcme { name: index.to_string(), revision: 0, content: vec![1; ACME_RECORD_BYTES_MAX] };
            let effect = state.apply(*index, &Command::new(Kind::PutSmallAcme(put))).unwrap();
            matches!(effect, EntryEffect::Refused(Refusal::AcmeFull))
        });
        assert_eq!(refused, Some(64));
    }
}
