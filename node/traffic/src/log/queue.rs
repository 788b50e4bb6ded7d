//! The way of records from a worker to the log's thread: batches that go there full and come back empty.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use super::record::{ClientText, Record, TextRange};
use crate::plan::ServicePlan;

/// Records of a batch.
const RECORDS: usize = 512;
/// The capacity of a batch for text from clients, in bytes.
const TEXT: usize = 96 * 1024;
/// The most batches of a worker: 8,192 records, in some 4 MiB. They are allocated when they are needed.
const BATCHES: usize = 16;
/// While this many batches are at the log's thread, only full ones are sent.
const IN_FLIGHT_MAX: usize = 2;

/// Records, with what they refer to.
pub(super) struct Batch {
    /// The worker whose records these are.
    pub(super) worker: usize,
    services: Vec<Arc<ServicePlan>>,
    records: Vec<(usize, Record, TextRange)>,
    text: Vec<u8>,
}

impl Batch {
    fn new(worker: usize) -> Self {
        let (records, text) = (Vec::with_capacity(RECORDS), Vec::with_capacity(TEXT));
        Self { worker, services: Vec::new(), records, text }
    }

    fn has_room(&self, client_text: &ClientText<'_>) -> bool {
        self.records.len() < RECORDS && self.text.len() + client_text.len() <= TEXT
    }

    fn push(&mut self, service: &Arc<ServicePlan>, record: &Record, client_text: &ClientText<'_>) {
        // A batch holds one reference for each service, not for each record.
        let known = self.services.iter().rposition(|known| Arc::ptr_eq(known, service));
        let at = known.unwrap_or_else(|| {
            self.services.push(Arc::clone(service));
            self.services.len() - 1
        });
        let range = client_text.put(&mut self.text);
        self.records.push((at, *record, range));
    }

    /// The records in their order, each with its service and its text.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<ServicePlan>, &Record, ClientText<'_>)> {
        self.records.iter().filter_map(|(service, record, range)| {
            Some((self.services.get(*service)?, record, ClientText::at(&self.text, range)))
        })
    }

    pub(super) fn services(&self) -> &[Arc<ServicePlan>] {
        &self.services
    }

    fn clear(&mut self) {
        self.services.clear();
        self.records.clear();
        self.text.clear();
    }
}

/// The worker's end.
pub struct Queue {
    worker: usize,
    batch: Option<Box<Batch>>,
    /// Empty ones.
    #[expect(
        clippy::vec_box,
        reason = "they come from a channel and go into another, where a box is cheaper to move"
    )]
    spare: Vec<Box<Batch>>,
    /// How many were allocated.
    made: usize,
    full: SyncSender<Box<Batch>>,
    back: Receiver<Box<Batch>>,
    writer: Arc<OnceLock<Thread>>,
}

/// The end of the log's thread.
pub(super) struct Outlet {
    full: Receiver<Box<Batch>>,
    back: SyncSender<Box<Batch>>,
}

/// A way for the records of a worker. `writer` is known once the log's thread has started.
pub(super) fn queue(worker: usize, writer: Arc<OnceLock<Thread>>) -> (Queue, Outlet) {
    let (full, outlet) = sync_channel(BATCHES);
    let (emptied, back) = sync_channel(BATCHES);
    let queue = Queue { worker, batch: None, spare: Vec::new(), made: 0, full, back, writer };
    (queue, Outlet { full: outlet, back: emptied })
}

impl Queue {
    /// Adds a record, or counts it as lost if the log's thread is that far behind.
    pub fn push(&mut self, service: &Arc<ServicePlan>, record: &Record, client_text: &ClientText<'_>) {
        if self.batch.as_ref().is_some_and(|batch| !batch.has_room(client_text)) {
            self.send();
        }
        if self.batch.is_none() {
            self.batch = self.next();
        }
        match &mut self.batch {
            Some(batch) => batch.push(service, record, client_text),
            None => service.state.shard(self.worker).unlogged.add(1),
        }
    }

    /// Sends on what there is. To be called about ten times a second.
    pub fn tick(&mut self) {
        if self.batch.is_none() {
            return;
        }
        self.spare.extend(self.back.try_iter());
        // With the one in use.
        if self.made - self.spare.len() <= IN_FLIGHT_MAX {
            self.send();
        }
    }

    fn next(&mut self) -> Option<Box<Batch>> {
        self.spare.extend(self.back.try_iter());
        self.spare.pop().or_else(|| {
            (self.made < BATCHES).then(|| {
                self.made += 1;
                Box::new(Batch::new(self.worker))
            })
        })
    }

    fn send(&mut self) {
        let Some(batch) = self.batch.take() else { return };
        // The channel has room for all batches. Sending fails only if there is no log thread, and then the
        // records are not needed.
        let _ = self.full.try_send(batch);
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }
}

impl Drop for Queue {
    /// The last records are sent when the worker ends.
    fn drop(&mut self) {
        self.send();
    }
}

impl Outlet {
    pub(super) fn next(&self) -> Option<Box<Batch>> {
        self.full.try_recv().ok()
    }

    pub(super) fn give_back(&self, mut batch: Box<Batch>) {
        batch.clear();
        // The worker may have ended.
        let _ = self.back.try_send(batch);
    }
}
