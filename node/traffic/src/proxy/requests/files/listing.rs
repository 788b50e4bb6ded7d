//! Sends the listing of a directory. The disk examines some entries, the rules select among them, the client takes their
//! rows, and so on.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::lookup::{FileFailure, READ_TIMEOUT, no_response};
use super::scan::Scan;
use crate::http::files::listing::{self, Entry};
use crate::http::rules::{Request, Viewer};
use crate::outcome::Outcome;
use crate::proxy::disk::{STALL_TIMEOUT, Task};
use crate::proxy::io::reactor::Token;
use crate::proxy::limits::capacity::DescriptorPermit;
use crate::proxy::requests::client::ClientFacts;
use crate::proxy::requests::route::for_rules;
use crate::proxy::requests::sink::{Progress, ResponseSink};
use crate::proxy::requests::transaction::{Step, Transaction};
use crate::proxy::worker_local::WorkerLocal;

/// The memory for the names of one worker's listings. It is enough for a million names of 50 bytes.
const NAMES_BYTES_MAX: usize = 96 << 20;
/// A listing of up to this size does not count, so that large ones cannot keep it out.
const ALLOWANCE: usize = 64 << 10;

pub(super) struct Listing {
    root: Arc<Path>,
    work: Work,
    /// `None` until the rules have seen an entry.
    viewer: Option<Viewer>,
    /// The part of the page that the client has not taken yet.
    output: Bytes,
    /// Its share of [`NAMES_BYTES_MAX`].
    charged: usize,
    _permit: DescriptorPermit,
}

/// The result of a step of the disk.
type Stepped = Result<(Box<Scan>, Vec<Entry>), FileFailure>;

enum Work {
    Paused(Box<Scan>),
    Running(Task<Stepped>),
    Done,
}

impl Listing {
    pub(super) fn begin(
        root: Arc<Path>,
        scan: Box<Scan>,
        local: &mut WorkerLocal,
    ) -> Result<Box<Self>, FileFailure> {
        let Some(permit) = local.worker.capacity.acquire_descriptor() else {
            local.disk.discard(&root, scan);
            return Err(FileFailure::File(rustix::io::Errno::MFILE.into()));
        };
        let work = Work::Paused(scan);
        Ok(Box::new(Self { root, work, viewer: None, output: Bytes::new(), charged: 0, _permit: permit }))
    }

    pub(super) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) -> Result<Step, FileFailure> {
        if !self.output.is_empty() {
            let piece = self.output.split_to(sink.capacity().min(self.output.len()));
            if piece.is_empty() {
                return Ok(Step::Yield(Progress::Pending));
            }
            tx.send_own_data(&piece, sink, local);
            return Ok(Step::Yield(Progress::Again));
        }
        match std::mem::replace(&mut self.work, Work::Done) {
            Work::Paused(mut scan) => {
                self.work = Work::Running(local.disk.run_in(&self.root, Token::Exchange(tx.key), |opened| {
                    scan.step(opened).map(|entries| (scan, entries))
                }));
                tx.set_timeout(
                    Some(if tx.responder.has_begun() { READ_TIMEOUT } else { STALL_TIMEOUT }),
                    local,
                );
                Ok(Step::Yield(Progress::Pending))
            }
            Work::Running(task) => {
                let Some(result) = task.take() else {
                    self.work = Work::Running(task);
                    return if tx.signals.has_timed_out {
                        Err(no_response())
                    } else {
                        Ok(Step::Yield(Progress::Pending))
                    };
                };
                tx.set_timeout(None, local);
                let (scan, entries) = result?;
                let has_more = self
                    .charge(&scan, local)
                    .map(|()| !scan.has_all_names || self.write(&scan, &entries, tx, sink, client, local));
                if matches!(has_more, Ok(true)) {
                    self.work = Work::Paused(scan);
                } else {
                    local.disk.discard(&self.root, scan);
                }
                has_more.map(|_| Step::Yield(Progress::Again))
            }
            Work::Done => {
                tx.responder.send_end(b"", sink);
                Ok(Step::End(Progress::Complete))
            }
        }
    }

    fn charge(&mut self, scan: &Scan, local: &mut WorkerLocal) -> Result<(), FileFailure> {
        let others = local.requests.listed - self.charged;
        let own = scan.memory().saturating_sub(ALLOWANCE);
        if others + own > NAMES_BYTES_MAX {
            let cause = "the listings in progress have too many entries; split the directory, or limit its `request_rate`";
            return Err(FileFailure::File(io::Error::other(cause)));
        }
        self.charged = own;
        local.requests.listed = others + own;
        Ok(())
    }

    /// Writes the next part of the page, after the head if it is the first. Returns whether another one follows.
    fn write(
        &mut self,
        scan: &Scan,
        entries: &[Entry],
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        local: &WorkerLocal,
    ) -> bool {
        let is_first = !tx.responder.has_begun();
        if is_first {
            tx.responder.prepare_edited(200, listing::HEADERS, local.worker.clock.unix());
            tx.outcome = Some(Outcome::File);
            if !tx.send_own_head(None, "", sink, local) {
                return false;
            }
        }
        let Some((route, rules)) = tx.route.as_ref().and_then(|it| Some((it, it.site.rules.as_ref()?)))
        else {
            return false;
        };
        let request = Request { origin: route.origin, ..for_rules(tx.request(), client, &tx.history) };
        let viewer = self.viewer.get_or_insert_with(|| rules.viewer(route.matched, &tx.history));
        let listed = scan.listed();
        let mut page = Vec::new();
        if is_first {
            let has_parent = !listed.path.as_os_str().is_empty();
            listing::write_start(request.url().unwrap_or_default().path, has_parent, &mut page);
        }
        for entry in entries {
            if rules.shows(&route.site, (&request, viewer), (listed, entry), local.now) {
                entry.write_row(&mut page);
            }
        }
        if scan.is_done() {
            page.extend_from_slice(listing::END);
        }
        self.output = page.into();
        !scan.is_done()
    }

    pub(super) fn memory(&self) -> usize {
        self.charged + self.output.len()
    }

    pub(super) fn close(self, local: &mut WorkerLocal) {
        local.requests.listed -= self.charged;
        match self.work {
            Work::Paused(scan) => local.disk.discard(&self.root, scan),
            Work::Running(task) => local.disk.cancel(&self.root, task),
            Work::Done => {}
        }
    }
}
