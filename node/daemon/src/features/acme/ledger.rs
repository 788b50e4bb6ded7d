//! The records as this node knows them: those of the replicated log, and its own writes that the log lacks. Pure.
//!
//! Every write is first this node's own, and is kept in the state directory until the log has it. With a quorum that
//! takes milliseconds; the survivor of a pair keeps it until the other node is back.

use std::collections::BTreeMap;

use cygnet_config::model::Authority;
use cygnet_ha::state::{AcmeRecord, AcmeRecords, PutAcme};
use serde::{Deserialize, Serialize};

use super::record::{Account, Record, Renewal, account_id};

/// The file with the writes that the log lacks, in the state directory.
pub const FILE: &str = "acme.json";

/// The writes that the log lacks, by the name of their record. This is the content of the file.
pub type Unshared = BTreeMap<String, Write>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The revision in the log on which the write is based.
    base: u64,
    record: Record,
}

#[derive(Debug, Default)]
pub struct Ledger {
    /// The revision of the log's records as a whole.
    revision: u64,
    /// Each record of the log, and its content if this version can parse it.
    committed: BTreeMap<String, (AcmeRecord, Option<Record>)>,
    unshared: Unshared,
    /// Counts all changes, so that the driver knows when to update the data path.
    generation: u64,
}

impl Ledger {
    /// Takes the current state of the log.
    pub(super) fn follow(&mut self, log: &AcmeRecords) {
        let mut before = std::mem::take(&mut self.committed);
        let parse = |(id, it): (&str, &AcmeRecord)| {
            let unchanged = before.remove_entry(id).filter(|(_, (known, _))| known == it);
            unchanged
                .unwrap_or_else(|| (id.to_owned(), (it.clone(), serde_json::from_slice(&it.content).ok())))
        };
        self.committed = log.iter().map(parse).collect();
        self.revision = log.revision();
        self.rebase();
    }

    /// Takes the writes from the state directory.
    pub(super) fn restore(&mut self, unshared: Unshared) {
        self.unshared = unshared;
        self.rebase();
    }

    /// Merges the own writes with what was committed since, and drops those that add nothing.
    fn rebase(&mut self) {
        self.unshared.retain(|id, write| {
            let Some((AcmeRecord { revision, .. }, committed)) = self.committed.get(id) else {
                write.base = 0;
                return true;
            };
            if let Some(committed) =
                committed.as_ref().filter(|it| *revision != write.base && **it != write.record)
            {
                write.record = Record::merge(committed, &write.record);
            }
            write.base = *revision;
            committed.as_ref() != Some(&write.record)
        });
        self.generation += 1;
    }

    pub(super) fn write(&mut self, id: &str, record: Record) {
        if self.get(id) != Some(&record) {
            self.unshared.insert(id.to_owned(), Write { base: self.revision_of(id), record });
            self.rebase();
        }
    }

    fn get(&self, id: &str) -> Option<&Record> {
        self.unshared.get(id).map(|write| &write.record).or_else(|| self.committed.get(id)?.1.as_ref())
    }

    pub fn renewal(&self, id: &str) -> Option<&Renewal> {
        match self.get(id)? {
            Record::Renewal(renewal) => Some(renewal),
            Record::Account(_) => None,
        }
    }

    /// All renewals with the names of their records, including those that the configuration no longer needs.
    pub fn renewals(&self) -> impl Iterator<Item = (&str, &Renewal)> {
        let only_own = self.unshared.keys().filter(|id| !self.committed.contains_key(*id));
        self.committed.keys().chain(only_own).filter_map(|id| Some((id.as_str(), self.renewal(id)?)))
    }

    /// The account at an authority, unless the authority has lost it.
    pub(super) fn account(&self, authority: &Authority) -> Option<&Account> {
        match self.get(&account_id(authority))? {
            Record::Account(account) if !account.is_gone => Some(account),
            _ => None,
        }
    }

    pub(super) fn unshared(&self) -> &Unshared {
        &self.unshared
    }

    /// The log entry for a record: its own write, or without one its deletion.
    pub(super) fn proposal(&self, id: &str) -> PutAcme {
        debug_assert!(
            self.unshared.get(id).is_none_or(|write| write.base == self.revision_of(id)),
            "a write is merged with the revision that it replaces"
        );
        let content = self.unshared.get(id).and_then(|write| serde_json::to_vec(&write.record).ok());
        PutAcme { name: id.to_owned(), revision: self.revision_of(id), content: content.unwrap_or_default() }
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn revision_of(&self, id: &str) -> u64 {
        self.committed.get(id).map_or(0, |(record, _)| record.revision)
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }
}
