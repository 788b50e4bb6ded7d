//! Stores the rest of a response whose client is slower than its server, so that the server is free sooner.
//!
//! ```text
//! server --> block --> file --> client
//!              +-------------->    while the file has nothing unread
//! ```
//!
//! It fails no response for lack of room: the server then waits for the client, as it would without it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::ending::{By, End, Phase};
use crate::http::Fault;
use crate::http::buffering::is_stream;
use crate::outcome::Outcome;
use crate::proxy::disk::spool::Spool;
use crate::proxy::disk::{Reader, Task};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Token;
use crate::proxy::requests::route::Route;
use crate::proxy::requests::sink::{Progress, ResponseHead, ResponseSink};
use crate::proxy::requests::transaction::{Step, Transaction};
use crate::proxy::worker_local::WorkerLocal;

/// The most of one response that is stored, as in nginx.
const FILE_MAX: u64 = 1 << 30;
/// Responses leave the rest of the spool's space to uploads, which would be refused without it.
const SPACE_PERCENT: u64 = 50;
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

const UNREADABLE: Fault = Fault { status: 503, reason: "the stored response cannot be read" };

#[derive(Default)]
pub(in crate::proxy::requests) struct ResponseBuffer {
    inlet: Inlet,
    /// `None` before the first write, and during each.
    spool: Option<Spool>,
    writing: Option<Task<Written>>,
    /// The length of the block that is being written.
    in_flight: usize,
    /// `None` until the file has data.
    reader: Option<Reader>,
    stored: u64,
    /// Nothing more is written.
    is_full: bool,
    /// Set when the server sends no more. How the exchange ends once the client has all that was stored.
    ending: Option<Ending>,
}

#[derive(Clone, Copy)]
enum Ending {
    Complete(End),
    Truncated(Fault),
}

/// The result of a write. The block returns, in case it has failed.
struct Written {
    spool: Option<Spool>,
    block: Vec<u8>,
    result: io::Result<()>,
}

/// Takes the server's data, one block at a time.
#[derive(Default)]
pub(in crate::proxy::requests) struct Inlet {
    block: Vec<u8>,
    capacity: usize,
    trailers: Vec<u8>,
}

impl ResponseSink for Inlet {
    fn capacity(&self) -> usize {
        self.capacity
    }

    /// Buffering begins after the final head.
    fn interim(&mut self, _: &[u8]) {}

    fn head(&mut self, _: &ResponseHead<'_>) {}

    fn data(&mut self, data: &[u8]) {
        self.block.extend_from_slice(data);
    }

    fn end(&mut self, trailers: &[u8]) {
        self.trailers = trailers.to_vec();
    }
}

impl ResponseBuffer {
    /// Whether the rest of the response is to be stored, now that its client takes no more.
    pub(in crate::proxy::requests) fn suits(tx: &Transaction) -> bool {
        let is_wanted = tx.route.as_ref().is_some_and(Route::buffers_responses);
        is_wanted && tx.responder.head().is_some_and(|head| !is_stream(head))
    }

    /// Lets the forwarding fill a block, and passes the oldest data to the client.
    pub(in crate::proxy::requests) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        forward: impl FnOnce(&mut Transaction, &mut Inlet, &mut Buffers, &mut WorkerLocal) -> Step,
    ) -> Step {
        self.collect_write(tx, local);
        let awaits_disk = self.writing.is_some() || self.reader.as_ref().is_some_and(Reader::is_waiting);
        if awaits_disk && tx.signals.has_timed_out && sink.capacity() > 0 {
            return fail(&io::Error::other("the disk does not respond"), tx, local);
        }
        let mut has_more = false;
        if self.ending.is_none() {
            let has_room = self.writing.is_none() && self.inlet.block.is_empty();
            self.inlet.capacity = if has_room { local.responses.piece() } else { 0 };
            match forward(tx, &mut self.inlet, buffers, local) {
                Step::Yield(progress) => has_more = progress == Progress::Again,
                // The client may still leave, which then is the end.
                Step::End(Progress::Complete) => {
                    self.ending = Some(Ending::Complete(tx.trace.end.take().unwrap_or(End::NORMAL)));
                }
                Step::Fail(fault) => self.ending = Some(Ending::Truncated(fault)),
                step => return step,
            }
        }
        match self.send(tx, sink, buffers, local) {
            Ok(has_sent) => has_more |= has_sent,
            Err(error) => return fail(&error, tx, local),
        }
        self.write(tx, local);
        match self.ending {
            None => {}
            Some(_) if self.undelivered() > 0 => tx.set_timeout(Some(DISK_TIMEOUT), local),
            Some(Ending::Complete(end)) => {
                sink.end(&self.inlet.trailers);
                tx.trace.end = Some(end);
                return Step::End(Progress::Complete);
            }
            Some(Ending::Truncated(fault)) => return Step::Fail(fault),
        }
        Step::Yield(if has_more { Progress::Again } else { Progress::Pending })
    }

    pub(in crate::proxy::requests) fn memory(&self) -> usize {
        self.inlet.block.capacity() + self.in_flight
    }

    /// Frees the file, and corrects the bytes for the log.
    pub(in crate::proxy::requests) fn close(self, tx: &mut Transaction, local: &mut WorkerLocal) {
        tx.responder.bytes = tx.responder.bytes.saturating_sub(self.undelivered());
        let directory = &local.worker.spool.directory;
        if let Some(reader) = self.reader {
            reader.close(&mut local.disk);
        }
        match (self.writing, self.spool) {
            (Some(task), _) => local.disk.cancel(directory, task),
            (None, Some(spool)) => local.disk.discard(directory, spool),
            (None, None) => {}
        }
    }

    fn undelivered(&self) -> u64 {
        self.reader.as_ref().map_or(0, Reader::left) + (self.in_flight + self.inlet.block.len()) as u64
    }

    /// Returns whether the client has got data.
    fn send(
        &mut self,
        tx: &Transaction,
        sink: &mut impl ResponseSink,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> io::Result<bool> {
        let limit = sink.capacity();
        match self.reader.as_mut().filter(|reader| !reader.is_done()) {
            _ if limit == 0 => Ok(false),
            Some(reader) => {
                let block =
                    reader.read(limit, &mut buffers.plain, Token::Exchange(tx.key), &mut local.disk)?;
                Ok(block.map(|block| sink.data(block)).is_some())
            }
            None if self.writing.is_some() || self.inlet.block.is_empty() => Ok(false),
            None => {
                sink.data(&std::mem::take(&mut self.inlet.block));
                Ok(true)
            }
        }
    }

    fn write(&mut self, tx: &Transaction, local: &mut WorkerLocal) {
        let space = Arc::clone(&local.worker.spool);
        if self.inlet.block.is_empty() || self.is_full || !local.disk.admits(&space.directory, local.now) {
            return;
        }
        let (spool, directory) = (self.spool.take(), Arc::clone(&space.directory));
        let permit = spool.is_none().then(|| local.worker.capacity.acquire_descriptor()).flatten();
        let block = std::mem::take(&mut self.inlet.block);
        self.in_flight = block.len();
        self.writing = Some(local.disk.run(&directory, Token::Exchange(tx.key), move || {
            let create = || Spool::create(space, permit.ok_or(rustix::io::Errno::MFILE)?);
            match spool.map_or_else(create, Ok) {
                Ok(mut spool) => {
                    Written { result: spool.append(&block, SPACE_PERCENT), spool: Some(spool), block }
                }
                Err(error) => Written { spool: None, block, result: Err(error) },
            }
        }));
    }

    fn collect_write(&mut self, tx: &Transaction, local: &WorkerLocal) {
        let Some(Written { spool, block, result }) = self.writing.as_ref().and_then(Task::take) else {
            return;
        };
        let directory = &local.worker.spool.directory;
        (self.writing, self.in_flight, self.spool) = (None, 0, spool);
        if let Err(error) = result {
            let why = format!("its response cannot be buffered in {}: {error}", directory.display());
            tx.report_as("keeps its server waiting", &why, local);
            (self.inlet.block, self.is_full) = (block, true);
        } else if let Some(spool) = &self.spool {
            let reader = self
                .reader
                .get_or_insert_with(|| Reader::new(Arc::clone(directory), Arc::clone(&spool.open), 0..0));
            reader.extend(block.len() as u64);
            self.stored += block.len() as u64;
            self.is_full = self.stored >= FILE_MAX;
        }
    }
}

fn fail(error: &io::Error, tx: &mut Transaction, local: &WorkerLocal) -> Step {
    tx.report(
        &format!("its response cannot be read from {}: {error}", local.worker.spool.directory.display()),
        local,
    );
    tx.outcome = Some(Outcome::Spool);
    tx.fail(UNREADABLE, End::new(By::Exhausted, Phase::Data))
}
