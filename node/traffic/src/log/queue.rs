//! Passes records from a worker to the log thread in batches, which return empty for reuse.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use super::record::{ClientText, Record, TextRange};
use crate::plan::ServicePlan;

/// The number of records in a batch.
const BATCH_RECORDS: usize = 512;
/// The capacity of a batch for text from clients, in bytes.
const BATCH_TEXT_BYTES: usize = 96 * 1024;
/// Maximum number of batches of a worker: 8,192 records, in some 4 MiB. They are allocated when they are needed.
const BATCHES_MAX: usize = 16;
/// While this many batches are at the log's thread, only full ones are sent.
const IN_FLIGHT_MAX: usize = 2;

/// The service whose log gets a record, and the service of the record's server. They differ if a rule has sent a request
/// to another service.
type Services<'a> = [&'a Arc<ServicePlan>; 2];

/// Log records, with the services and texts that they refer to.
pub(super) struct Batch {
    /// The worker whose records these are.
    pub(super) worker: usize,
    services: Vec<Arc<ServicePlan>>,
    /// Each with the indices of its [`Services`].
    records: Vec<([usize; 2], Record, TextRange)>,
    text: Vec<u8>,
}

impl Batch {
    fn new(worker: usize) -> Self {
        let (records, text) = (Vec::with_capacity(BATCH_RECORDS), Vec::with_capacity(BATCH_TEXT_BYTES));
        Self { worker, services: Vec::new(), records, text }
    }

    fn can_hold(&self, client_text: &ClientText<'_>) -> bool {
        self.records.len() < BATCH_RECORDS && self.text.len() + client_text.len() <= BATCH_TEXT_BYTES
    }

    fn push(&mut self, services: Services<'_>, record: &Record, client_text: &ClientText<'_>) {
        // A batch holds one reference for each service, not for each record.
        let indices = services.map(|service| {
            let known = self.services.iter().rposition(|known| Arc::ptr_eq(known, service));
            known.unwrap_or_else(|| {
                self.services.push(Arc::clone(service));
                self.services.len() - 1
            })
        });
        let range = client_text.put(&mut self.text);
        self.records.push((indices, *record, range));
    }

    /// The records in their order, each with its services and its text.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Services<'_>, &Record, ClientText<'_>)> {
        self.records.iter().filter_map(|([service, upstream], record, range)| {
            let services = [self.services.get(*service)?, self.services.get(*upstream)?];
            Some((services, record, ClientText::at(&self.text, range)))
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

/// The worker's end of a queue.
pub struct Queue {
    worker: usize,
    batch: Option<Box<Batch>>,
    /// The empty batches.
    #[expect(
        clippy::vec_box,
        reason = "they come from a channel and go into another, where a box is cheaper to move"
    )]
    spare: Vec<Box<Batch>>,
    /// The number of batches that were allocated.
    allocated: usize,
    full: SyncSender<Box<Batch>>,
    back: Receiver<Box<Batch>>,
    writer: Arc<OnceLock<Thread>>,
}

/// The log thread's end of a queue.
pub(super) struct Outlet {
    full: Receiver<Box<Batch>>,
    back: SyncSender<Box<Batch>>,
}

/// Creates the queue for a worker's records. `writer` is set once the log thread has started.
pub(super) fn queue(worker: usize, writer: Arc<OnceLock<Thread>>) -> (Queue, Outlet) {
    let (full, outlet) = sync_channel(BATCHES_MAX);
    let (emptied, back) = sync_channel(BATCHES_MAX);
    let queue = Queue { worker, batch: None, spare: Vec::new(), allocated: 0, full, back, writer };
    (queue, Outlet { full: outlet, back: emptied })
}

impl Queue {
    /// Adds a record, or counts it as lost if the log's thread is that far behind.
    pub fn push(&mut self, service: &Arc<ServicePlan>, record: &Record, client_text: &ClientText<'_>) {
        self.push_routed(service, service, record, client_text);
    }

    /// Like [`Queue::push`], for a request whose server belongs to the service `upstream`.
    pub fn push_routed(
        &mut self,
        service: &Arc<ServicePlan>,
        upstream: &Arc<ServicePlan>,
        record: &Record,
        client_text: &ClientText<'_>,
    ) {
        if self.batch.as_ref().is_some_and(|batch| !batch.can_hold(client_text)) {
            self.send();
        }
        if self.batch.is_none() {
            self.batch = self.next();
        }
        match &mut self.batch {
            Some(batch) => batch.push([service, upstream], record, client_text),
            None => service.state.shard(self.worker).unlogged.add(1),
        }
    }

    /// Whether no line waits for a tick.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.batch.is_none()
    }

    /// Sends the current batch to the log thread. Call this about ten times a second.
    pub fn tick(&mut self) {
        if self.batch.is_none() {
            return;
        }
        self.spare.extend(self.back.try_iter());
        // The count includes the batch in use.
        if self.allocated - self.spare.len() <= IN_FLIGHT_MAX {
            self.send();
        }
    }

    fn next(&mut self) -> Option<Box<Batch>> {
        self.spare.extend(self.back.try_iter());
        self.spare.pop().or_else(|| {
            (self.allocated < BATCHES_MAX).then(|| {
                self.allocated += 1;
                Box::new(Batch::new(self.worker))
            })
        })
    }

    fn send(&mut self) {
        let Some(batch) = self.batch.take() else { return };
        // The channel can hold all batches. Sending fails only if there is no log thread, and then the records are not
        // needed.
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
