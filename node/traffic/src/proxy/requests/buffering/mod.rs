//! The stage that reads a request's whole body before a server is selected: into memory, and beyond that onto the disk.

pub(super) mod response;

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use super::awaited::{Awaited, BODY_TIMED_OUT};
use super::outgoing::Stored;
use super::sink::{Progress, ResponseSink};
use super::transaction::{Step, Transaction};
use crate::ending::{By, End, Phase};
use crate::http::Fault;
use crate::http::message::BodyLength;
use crate::outcome::Outcome;
use crate::proxy::disk::Task;
use crate::proxy::disk::spool::{Spool, SpooledBody};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Token;
use crate::proxy::worker_local::WorkerLocal;

/// The longest body that stays in memory.
const MEMORY_MAX: usize = 256 * 1024;
/// The memory for incomplete bodies over all workers. Beyond it, shorter ones go to the disk too.
const ALL_MEMORY_MAX: usize = 64 * 1024 * 1024;

pub(super) const BODY_TOO_LARGE: Fault = Fault { status: 413, reason: "the request's body is too large" };
const NO_ROOM: Fault = Fault { status: 503, reason: "the request's body cannot be stored; try again later" };

pub(super) struct Buffering {
    store: Store,
    /// The share of the worker's memory that the body takes.
    charged: usize,
    /// Counts the body among the worker's spooled uploads.
    counted: Option<Rc<()>>,
}

enum Store {
    Memory(Vec<u8>),
    /// This many bytes are being written.
    Writing(Task<io::Result<Spool>>, usize),
    Written(Spool),
}

impl Buffering {
    pub(super) fn begin(tx: &mut Transaction, local: &mut WorkerLocal) -> Box<Self> {
        restart_timeout(tx, local);
        Box::new(Self { store: Store::Memory(Vec::new()), charged: 0, counted: None })
    }

    /// The bytes that wait for the disk. The client is not read meanwhile.
    pub(super) fn unwritten(&self) -> usize {
        if let Store::Writing(_, length) = self.store { length } else { 0 }
    }

    /// A complete body is left in `tx`.
    pub(super) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        local: &mut WorkerLocal,
    ) -> Step {
        if let Err(fault) = check_length(tx, local) {
            return tx.fail(fault, End::new(By::Proxy, Phase::Request));
        }
        if std::mem::take(&mut tx.facts.expects_continue) && !tx.outgoing.has_ended() {
            sink.interim(b"HTTP/1.1 100 Continue\r\n");
        }
        if let Err(error) = self.store(tx, local) {
            let fault = report(&error, tx, local);
            return tx.fail(fault, End::new(By::Exhausted, Phase::Request));
        }
        if tx.signals.has_timed_out {
            return tx.fail(BODY_TIMED_OUT, End::new(By::ClientTimeout, Phase::Request));
        }
        if !tx.outgoing.has_ended() || self.unwritten() > 0 {
            return Step::Yield(Progress::Pending);
        }
        let length = tx.outgoing.received();
        tx.history.buffered = Some(length);
        tx.facts.body = if length == 0 { BodyLength::None } else { BodyLength::Known(length) };
        let mut stored = Stored::InMemory;
        if let Store::Memory(body) = &mut self.store {
            tx.outgoing.restart(std::mem::take(body), true);
        } else if let Store::Written(spool) = self.take_store() {
            tx.spooled = Some(Box::new(SpooledBody::new(spool, self.counted.take())));
            tx.outgoing.restart(Vec::new(), false);
            stored = Stored::OnDisk;
        }
        if tx.facts.is_idempotent {
            tx.outgoing.set_stored(stored);
        }
        Step::Decide
    }

    pub(super) fn close(mut self, local: &mut WorkerLocal) {
        self.charge(0, local);
        if !matches!(self.store, Store::Memory(_)) {
            local.disk.discard(&local.worker.spool.directory, self.store);
        }
    }

    /// Stores the data that has arrived, once the last write has ended.
    fn store(&mut self, tx: &mut Transaction, local: &mut WorkerLocal) -> io::Result<()> {
        if let Store::Writing(task, _) = &self.store {
            match task.take() {
                Some(spool) => self.store = Store::Written(spool?),
                None if tx.signals.has_timed_out => return Err(no_response()),
                None => return Ok(()),
            }
            restart_timeout(tx, local);
        }
        if tx.outgoing.unsent_data().is_empty() {
            return Ok(());
        }
        restart_timeout(tx, local);
        let data = tx.outgoing.take_data();
        self.store = match self.take_store() {
            Store::Memory(mut body) => {
                body.extend_from_slice(&data);
                self.keep_or_spill(body, tx, local)?
            }
            Store::Written(spool) => write(move || Ok(spool), data, tx, local),
            writing @ Store::Writing(..) => writing,
        };
        Ok(())
    }

    fn keep_or_spill(
        &mut self,
        body: Vec<u8>,
        tx: &Transaction,
        local: &mut WorkerLocal,
    ) -> io::Result<Store> {
        let expected = expected_length(tx);
        self.charge(body.capacity(), local);
        let has_room = local.requests.buffered <= ALL_MEMORY_MAX / local.worker.count;
        if expected <= MEMORY_MAX as u64 && (has_room || tx.outgoing.has_ended()) {
            return Ok(Store::Memory(body));
        }
        self.charge(0, local);
        let space = Arc::clone(&local.worker.spool);
        if !local.disk.admits(&space.directory, local.now) {
            return Err(no_response());
        }
        let permit = local.worker.capacity.acquire_descriptor().ok_or(rustix::io::Errno::MFILE)?;
        self.counted = Some(Rc::clone(&local.requests.spooled_uploads));
        let create = move || {
            let spool = Spool::create(space, permit)?;
            spool.expect(expected)?;
            Ok(spool)
        };
        Ok(write(create, body, tx, local))
    }

    fn take_store(&mut self) -> Store {
        std::mem::replace(&mut self.store, Store::Memory(Vec::new()))
    }

    fn charge(&mut self, bytes: usize, local: &mut WorkerLocal) {
        local.requests.buffered =
            local.requests.buffered - std::mem::replace(&mut self.charged, bytes) + bytes;
    }
}

/// Passes the next block of a body on the disk to `tx.outgoing`. Returns false if the disk is awaited.
pub(super) fn feed(
    tx: &mut Transaction,
    buffers: &mut Buffers,
    local: &mut WorkerLocal,
) -> Result<bool, Fault> {
    let Some(SpooledBody { reader, .. }) = tx.spooled.as_deref_mut() else { return Ok(false) };
    // A retry begins the body again.
    reader.seek(tx.outgoing.received());
    let limit = local.requests.upload_block();
    match reader.read(limit, &mut buffers.plain, Token::Exchange(tx.key), &mut local.disk) {
        Ok(Some(block)) => tx.outgoing.push(block),
        Ok(None) => return Ok(false),
        Err(error) => return Err(report(&error, tx, local)),
    }
    if reader.is_done() {
        tx.outgoing.push_end(b"");
    }
    Ok(true)
}

/// The declared length of the body, or else its length so far.
fn expected_length(tx: &Transaction) -> u64 {
    if let BodyLength::Known(length) = tx.facts.body { length } else { tx.outgoing.received() }
}

/// Refuses a body that is too large for any buffer. That is the client's fault, and no lack of space.
fn check_length(tx: &Transaction, local: &WorkerLocal) -> Result<(), Fault> {
    let max_body = tx.route.as_ref().and_then(|route| route.max_body);
    let limit = local.worker.spool.body_max(max_body).max(MEMORY_MAX as u64);
    if expected_length(tx) <= limit {
        return Ok(());
    }
    let remedy = if max_body.is_some() { "give state_dir a larger disk" } else { "set `max_body`" };
    let cause =
        format!("its body exceeds the {} MiB that are buffered; to accept more, {remedy}", limit >> 20);
    tx.report(&cause, local);
    Err(BODY_TOO_LARGE)
}

fn write(
    spool: impl FnOnce() -> io::Result<Spool> + Send + 'static,
    data: Vec<u8>,
    tx: &Transaction,
    local: &mut WorkerLocal,
) -> Store {
    let length = data.len();
    Store::Writing(
        local.disk.run(&local.worker.spool.directory, Token::Exchange(tx.key), move || {
            spool().and_then(|mut spool| spool.append(&data, 100).map(|()| spool))
        }),
        length,
    )
}

fn restart_timeout(tx: &mut Transaction, local: &mut WorkerLocal) {
    let timeout = tx.service().and_then(|service| Awaited::RequestBody.timeout(&tx.facts, &service.settings));
    tx.set_timeout(timeout, local);
}

fn no_response() -> io::Error {
    io::Error::other("the disk does not respond")
}

fn report(error: &io::Error, tx: &mut Transaction, local: &WorkerLocal) -> Fault {
    tx.report(
        &format!("its body cannot be buffered in {}: {error}", local.worker.spool.directory.display()),
        local,
    );
    tx.outcome = Some(Outcome::Spool);
    NO_ROOM
}
