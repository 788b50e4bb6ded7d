//! Keeps the steering rules in the kernel.
//!
//! Reloading a firewall usually deletes the rules of all programs first (`nft flush ruleset`), including
//! ours. So each part remembers its contents, and is installed again if its table is missing.
//!
//! A ruleset that was saved during a move and is loaded later brings a stale copy of our tables. Its rules would drop the
//! responses to new clients, so such a copy is deleted. It has another handle than our table.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::{fmt, io};

use super::part::{Part, delete_chains, delete_sets};
use super::{FLOWS_MAX, Flow, OURS, Steer, batches};
use crate::netfilter::nft::objects::{delete_table, new_table};
use crate::netfilter::nft::{Batch, Family, MessageType};

/// A part that is in the kernel.
pub(super) struct Installed {
    /// Writes the messages that create its sets, chains and rules.
    rules: Box<dyn Fn(&mut Batch) + Send>,
    /// The flows in its set; only used by [`Part::Keep`].
    pub(super) flows: BTreeSet<Flow>,
}

impl Installed {
    /// A part of the previous process. It cannot be restored until it is installed again.
    pub(super) fn inherited() -> Self {
        Self { rules: Box::new(|_| {}), flows: BTreeSet::new() }
    }
}

/// The fate of the sets of a part that is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sets {
    Kept,
    Emptied,
}

impl fmt::Debug for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Installed").field("flows", &self.flows.len()).finish_non_exhaustive()
    }
}

impl Steer {
    /// Whether the kernel has exactly the tables that this process has created. Takes some microseconds, also while the kernel changes the rules
    /// of other programs.
    ///
    /// # Errors
    /// The kernel's.
    pub fn is_complete(&self) -> io::Result<bool> {
        Ok(self.find_wrong()?.is_empty())
    }

    /// Undoes what another program has done to our tables, and returns whether there was anything. A change that
    /// fails calls this.
    ///
    /// # Errors
    /// The kernel's, or that a table of our name now belongs to another program.
    pub fn restore(&mut self) -> io::Result<bool> {
        let wrong = self.find_wrong()?;
        for &family in &wrong {
            self.kernel.delete(self.kernel.marked()?.into_iter().filter(|marked| *marked == family))?;
            if self.has_any(family, None) {
                let mut batch = Batch::new(OURS);
                new_table(&mut batch, family);
                self.kernel.apply(&batch.finish())?;
                if let Err(error) = self.reinstall(family).and_then(|()| self.record_handle(family)) {
                    // A table with only some of its parts would count as complete.
                    self.kernel.delete([family])?;
                    return Err(error);
                }
            }
            self.restored = true;
        }
        Ok(!wrong.is_empty())
    }

    /// Whether tables were restored since the last call.
    pub fn was_restored(&mut self) -> bool {
        std::mem::take(&mut self.restored)
    }

    /// The families whose table is missing, or is a stale copy.
    fn find_wrong(&self) -> io::Result<BTreeSet<Family>> {
        let found = self.kernel.list_handles()?;
        let needed = self.parts.keys().map(|(part, address)| part.family(*address));
        let is_ours = |family: &Family| {
            self.has_any(*family, None)
                && found.get(family).is_some_and(|it| self.handles.get(family) == Some(it))
        };
        Ok(needed.chain(found.keys().copied()).filter(|family| !is_ours(family)).collect())
    }

    fn record_handle(&mut self, family: Family) -> io::Result<()> {
        self.handles.extend(self.kernel.list_handles()?.remove_entry(&family));
        Ok(())
    }

    /// Installs all parts of a family in an empty table.
    fn reinstall(&self, family: Family) -> io::Result<()> {
        let parts = self.parts.iter().filter(|((part, address), _)| part.family(*address) == family);
        for ((part, address), installed) in parts {
            let mut batch = Batch::new(OURS);
            (installed.rules)(&mut batch);
            self.kernel.apply(&batch.finish())?;
            if installed.flows.is_empty() {
                continue;
            }
            // Clients may have begun some of these flows anew with this host, which only the deleted set
            // knew.
            let (own, _) = crate::sockets::flows::of(&[*address], FLOWS_MAX)?;
            let others = installed.flows.iter().filter(|flow| own.binary_search(flow).is_err());
            let others: Vec<Flow> = others.copied().collect();
            for batch in batches(&[(MessageType::NewElements, &part.name(*address))], *address, &others) {
                self.kernel.apply(&batch.finish())?;
            }
        }
        Ok(())
    }

    /// Installs a part, and replaces the chains of an earlier one.
    pub(super) fn install(
        &mut self,
        part: Part,
        address: IpAddr,
        rules: impl Fn(&mut Batch) + Send + 'static,
    ) -> io::Result<()> {
        self.install_with(part, address, Sets::Kept, rules)
    }

    pub(super) fn install_with(
        &mut self,
        part: Part,
        address: IpAddr,
        sets: Sets,
        rules: impl Fn(&mut Batch) + Send + 'static,
    ) -> io::Result<()> {
        let (family, mut batch) = (part.family(address), Batch::new(OURS));
        let is_first = !self.has_any(family, None);
        if is_first {
            // If another program has a table of our name, the batch fails: such a table must neither be
            // shared nor deleted.
            new_table(&mut batch, family);
        }
        if self.parts.contains_key(&(part, address)) {
            delete_chains(&mut batch, part, address);
            if sets == Sets::Emptied {
                delete_sets(&mut batch, part, address);
            }
        }
        rules(&mut batch);
        self.commit(batch)?;
        let flows = match self.parts.remove(&(part, address)) {
            Some(earlier) if sets == Sets::Kept => earlier.flows,
            _ => BTreeSet::new(),
        };
        self.parts.insert((part, address), Installed { rules: Box::new(rules), flows });
        if is_first { self.record_handle(family) } else { Ok(()) }
    }

    /// Removes a part, and the table with the last one.
    pub(super) fn remove(&mut self, part: Part, address: IpAddr) -> io::Result<()> {
        if !self.parts.contains_key(&(part, address)) {
            return Ok(());
        }
        let (family, mut batch) = (part.family(address), Batch::new(OURS));
        delete_chains(&mut batch, part, address);
        delete_sets(&mut batch, part, address);
        if !self.has_any(family, Some((part, address))) {
            delete_table(&mut batch, family);
        }
        self.commit(batch)?;
        self.parts.remove(&(part, address));
        Ok(())
    }

    /// Whether there is a part of this family other than `but`.
    pub(super) fn has_any(&self, family: Family, but: Option<(Part, IpAddr)>) -> bool {
        self.parts.keys().any(|key| key.0.family(key.1) == family && Some(*key) != but)
    }

    /// Deletes our tunnel and our tables, including those of another process.
    ///
    /// # Errors
    /// The kernel refuses. Having nothing to remove is no error.
    pub fn clear(&mut self) -> io::Result<()> {
        self.tunnel = None;
        self.mirrored.clear();
        super::tunnel::close()?;
        // Tables that this process has created are ours even if the kernel stores no comments.
        let made = std::mem::take(&mut self.parts);
        let made = made.into_keys().map(|(part, address)| part.family(address));
        let ours: BTreeSet<Family> = made.chain(self.kernel.marked()?).collect();
        self.kernel.delete(ours)
    }

    /// Sends a batch.
    pub(super) fn commit(&mut self, batch: Batch) -> io::Result<()> {
        let batch = batch.finish();
        self.retry_restored(|it| it.kernel.apply(&batch))
    }

    /// Runs `act` once more if it failed because another program had deleted or replaced our table.
    pub(super) fn retry_restored<T>(&mut self, act: impl Fn(&Self) -> io::Result<T>) -> io::Result<T> {
        match act(self) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists)
                    && self.restore()? =>
            {
                act(self)
            }
            done => done,
        }
    }
}
