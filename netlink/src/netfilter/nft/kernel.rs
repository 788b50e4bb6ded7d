//! The connection to nf_tables, for the tables of one name.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::list::{list_tables, tables, text};
use super::message::{Family, request};
use super::{Batch, Table};
use crate::base::dump::{self, REQUEST_DUMP, attribute, messages};
use crate::netfilter::nfnetlink::{ACK, HEADER, Netfilter, REQUEST};

/// NFT_MSG_GETCHAIN.
pub(super) const GET_CHAIN: u16 = 4;

#[derive(Debug)]
pub(crate) struct Kernel {
    netfilter: Netfilter,
    table: Table,
    /// Counts the transactions that were applied.
    commits: Cell<u32>,
}

/// The kernel's response to a transaction.
#[derive(Debug, Default)]
pub(crate) struct BatchResult {
    /// The transaction was applied.
    done: bool,
    /// The sequence number and the error of the first message that the kernel refused.
    pub(crate) refused: Option<(u32, i32)>,
}

impl Kernel {
    pub(crate) fn connect(table: Table) -> io::Result<Self> {
        Ok(Self::over(Netfilter::connect()?, table))
    }

    pub(crate) fn over(netfilter: Netfilter, table: Table) -> Self {
        Self { netfilter, table, commits: Cell::new(0) }
    }

    pub(crate) fn table(&self) -> Table {
        self.table
    }

    pub(super) fn commits(&self) -> u32 {
        self.commits.get()
    }

    /// The families that have our table.
    pub(crate) fn marked(&self) -> io::Result<Vec<Family>> {
        Ok(self.list_handles()?.into_keys().collect())
    }

    /// The handle of our table in each family that has one.
    pub(crate) fn list_handles(&self) -> io::Result<BTreeMap<Family, u64>> {
        let mut ours = BTreeMap::new();
        self.list(&list_tables(), |answers| {
            tables(answers, &mut |table| {
                if (table.name, table.comment) == (self.table.name, self.table.mark) {
                    ours.extend(Family::of(table.family).map(|family| (family, table.handle)));
                }
            })
        })?;
        Ok(ours)
    }

    /// Whether there is a table that no part of this program has made.
    pub(crate) fn has_foreign_tables(&self) -> io::Result<bool> {
        let mut found = false;
        self.list(&list_tables(), |answers| {
            tables(answers, &mut |table| found |= !table.comment.starts_with("made by Cygnet"))
        })?;
        Ok(found)
    }

    /// Whether our table of this family has this chain.
    pub(crate) fn has_chain(&self, family: Family, name: &str) -> io::Result<bool> {
        let wanted = request(GET_CHAIN, REQUEST | ACK, family as u8, |it| {
            it.text(1, self.table.name);
            it.text(3, name);
        });
        match self.list(&wanted, |answers| messages(answers, &mut |_, _| {})) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// The names of the chains in our table of this family.
    pub(crate) fn chains(&self, family: Family) -> io::Result<BTreeSet<String>> {
        const NFTA_CHAIN_TABLE: u16 = 1;
        const NFTA_CHAIN_NAME: u16 = 3;
        let mut names = BTreeSet::new();
        self.list(&request(GET_CHAIN, REQUEST_DUMP, family as u8, |_| {}), |responses| {
            messages(responses, &mut |_, body| {
                let attributes = body.get(HEADER - dump::HEADER..).unwrap_or_default();
                if attribute(attributes, NFTA_CHAIN_TABLE).and_then(text) == Some(self.table.name) {
                    names.extend(attribute(attributes, NFTA_CHAIN_NAME).and_then(text).map(str::to_owned));
                }
            })
        })?;
        Ok(names)
    }

    /// Requests a list. `each` reads a datagram of it, and returns true at its end.
    pub(crate) fn list(&self, request: &[u8], each: impl FnMut(&[u8]) -> io::Result<bool>) -> io::Result<()> {
        self.netfilter.list(request, each)
    }

    /// Applies a finished [`Batch`].
    pub(crate) fn apply(&self, batch: &(Vec<u8>, u32)) -> io::Result<()> {
        let answer = self.exchange(batch)?;
        match answer.refused {
            Some((_, libc::EEXIST)) => {
                let name = self.table.name;
                let what = format!("there is a table or chain named {name} that another program has made");
                Err(io::Error::new(io::ErrorKind::AlreadyExists, what))
            }
            Some((_, code)) => Err(io::Error::from_raw_os_error(code)),
            None if answer.done => {
                self.commits.set(self.commits.get().wrapping_add(1));
                Ok(())
            }
            None => Err(io::Error::other("no response from nf_tables")),
        }
    }

    /// Sends a batch and reads the responses.
    pub(crate) fn exchange(&self, (bytes, awaited): &(Vec<u8>, u32)) -> io::Result<BatchResult> {
        let mut all = BatchResult::default();
        self.netfilter.request(bytes, |sequence, code| {
            if code != 0 && all.refused.is_none() {
                all.refused = Some((sequence, code));
            }
            all.done |= sequence == *awaited;
        })?;
        Ok(all)
    }

    /// Deletes our tables of these families. Missing tables are no error.
    pub(crate) fn delete(&self, families: impl IntoIterator<Item = Family>) -> io::Result<()> {
        for family in families {
            let mut batch = Batch::new(self.table);
            super::objects::delete_table(&mut batch, family);
            match self.apply(&batch.finish()) {
                Err(error) if error.raw_os_error() != Some(libc::ENOENT) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
