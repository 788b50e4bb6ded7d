//! The stage that responds with a static file or a listing, or finds the script that is to run.

mod listing;
mod lookup;
mod scan;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use self::listing::Listing;
use self::lookup::{Content, Entry, FileFailure, Found, FoundDirectory, READ_TIMEOUT, no_response};
use self::scan::Scan;
use super::client::ClientFacts;
use super::own_response::OwnResponse;
use super::sink::{Progress, ResponseSink};
use super::transaction::{Step, Transaction};
use crate::ending::{By, End, Phase};
use crate::http::Fault;
use crate::http::files::{Script, Selected, Wanted, directory_redirect};
use crate::http::rules::FileRequest;
use crate::outcome::Outcome;
use crate::proxy::disk::{OpenFile, Reader, STALL_TIMEOUT, Spliced, Task};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Token;
use crate::proxy::worker_local::WorkerLocal;

/// How many names of files the rules check for one request. It takes more only while links keep changing.
const NAMES_CHECKED_MAX: usize = 8;

const NOT_FOUND: Fault = Fault { status: 404, reason: "there is no such file" };
const FORBIDDEN: Fault = Fault { status: 403, reason: "the file is not readable" };
const UNAVAILABLE: Fault = Fault { status: 503, reason: "the files are unavailable" };

pub(super) struct Serving {
    root: Arc<Path>,
    has_servers: bool,
    /// See [`FileRequest::permitted`].
    permitted: Option<Vec<PathBuf>>,
    /// The [names](Found::names) of the file that is being sent.
    pub(super) names: Vec<PathBuf>,
    state: State,
}

enum State {
    Opening(Task<Result<Option<Entry>, FileFailure>>),
    /// The directory has taken no job.
    Stalled,
    FromMemory(OwnResponse),
    FromDisk(Reader),
    Listing(Box<Listing>),
}

impl Serving {
    pub(super) fn begin(request: FileRequest, tx: &mut Transaction, local: &mut WorkerLocal) -> Box<Self> {
        let FileRequest { root, wanted, has_servers, permitted } = request;
        let mut state = State::Stalled;
        if local.disk.admits(&root, local.now) {
            let (path, state_dir) = (Arc::clone(&root), local.worker.state_dir);
            state = State::Opening(local.disk.run_in(&root, Token::Exchange(tx.key), move |opened| {
                lookup::find(&path, opened, &wanted, state_dir)
            }));
            tx.set_timeout(Some(STALL_TIMEOUT), local);
        }
        Box::new(Self { root, has_servers, permitted, names: Vec::new(), state })
    }

    pub(super) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Step {
        let result = match &mut self.state {
            State::Opening(task) => match task.take() {
                Some(Ok(Some(Entry::File(found))))
                    if !self.permits(found.names.iter().chain(&found.copy_names)) =>
                {
                    if let Content::Large(file) = found.content {
                        local.disk.discard(&self.root, file);
                    }
                    refer_to_rules(found.names, found.copy_names, tx)
                }
                Some(Ok(Some(Entry::Directory(found)))) if !self.permits(found.place.names().iter()) => {
                    let names = found.place.names();
                    local.disk.discard(&self.root, found);
                    refer_to_rules(names, Vec::new(), tx)
                }
                Some(Ok(Some(Entry::Directory(found)))) => {
                    self.list(found, tx, local).map(|()| self.advance(tx, sink, client, buffers, local))
                }
                Some(Ok(Some(Entry::Script(script)))) => {
                    tx.history.script = Some(script);
                    Ok(Step::Decide)
                }
                Some(Ok(Some(Entry::ScriptDirectory))) => {
                    self.redirect_to_directory(tx, local);
                    Ok(self.advance(tx, sink, client, buffers, local))
                }
                Some(Ok(Some(Entry::File(found)))) => self
                    .respond(found, tx, sink, local)
                    .map(|()| self.advance(tx, sink, client, buffers, local)),
                // The server expects the file, so this node may lack its copy.
                Some(Ok(None)) if tx.responder.download.is_some() => {
                    Err(FileFailure::File(io::Error::new(ErrorKind::NotFound, NOT_FOUND.reason)))
                }
                Some(Ok(None)) => Ok(self.lack(NOT_FOUND, By::LocalResponse, Outcome::NotFound, tx)),
                Some(Err(failure)) => Err(failure),
                None if tx.signals.has_timed_out => Err(no_response()),
                None => Ok(Step::Yield(Progress::Pending)),
            },
            State::Stalled => Err(no_response()),
            State::FromMemory(response) => Ok(response.advance(tx, sink, local)),
            State::FromDisk(reader) => send_block(reader, tx, sink, buffers, local),
            State::Listing(listing) => listing.advance(tx, sink, client, local),
        };
        if tx.responder.is_complete {
            tx.trace.end = Some(End::new(By::LocalResponse, Phase::Request));
        }
        result.unwrap_or_else(|failure| self.fail(&failure, tx, local))
    }

    pub(super) fn close(self, local: &mut WorkerLocal) {
        match self.state {
            State::Opening(task) => local.disk.cancel(&self.root, task),
            State::FromDisk(reader) => reader.close(&mut local.disk),
            State::Listing(listing) => listing.close(local),
            State::Stalled | State::FromMemory(_) => {}
        }
    }

    /// The bytes of the file or the listing that are in memory.
    pub(super) fn memory(&self) -> usize {
        match &self.state {
            State::FromMemory(response) => response.length,
            State::Listing(listing) => listing.memory(),
            State::Opening(_) | State::Stalled | State::FromDisk(_) => 0,
        }
    }

    fn permits<'n>(&self, mut names: impl Iterator<Item = &'n PathBuf>) -> bool {
        self.permitted.as_ref().is_none_or(|permitted| names.all(|name| permitted.contains(name)))
    }

    /// Begins the response with a listing.
    fn list(
        &mut self,
        found: Box<FoundDirectory>,
        tx: &mut Transaction,
        local: &mut WorkerLocal,
    ) -> Result<(), FileFailure> {
        if !tx.request().target().split(|byte| *byte == b'?').next().is_some_and(|path| path.ends_with(b"/"))
        {
            local.disk.discard(&self.root, found);
            self.redirect_to_directory(tx, local);
            return Ok(());
        }
        self.names = found.place.names();
        self.state = State::Listing(Listing::begin(Arc::clone(&self.root), Scan::new(*found), local)?);
        Ok(())
    }

    /// Begins the response that adds a slash to the request's path, as the relative links of an index need it.
    fn redirect_to_directory(&mut self, tx: &mut Transaction, local: &mut WorkerLocal) {
        tx.set_timeout(None, local);
        let request = tx.request();
        let (status, lines) = match directory_redirect(request.target()) {
            Some(location) if matches!(request.method(), b"GET" | b"HEAD") => (301, location),
            Some(location) => (308, location),
            // A rewrite has removed the slash.
            None => (404, Vec::new()),
        };
        tx.responder.prepare_edited(status, &lines, local.worker.clock.unix());
        tx.outcome = Some(Outcome::File);
        self.state = State::FromMemory(OwnResponse::new(Bytes::new(), ""));
    }

    /// Begins the response with a file.
    fn respond(
        &mut self,
        found: Found,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        local: &mut WorkerLocal,
    ) -> Result<(), FileFailure> {
        tx.set_timeout(None, local);
        let (mut lines, now) = (Vec::with_capacity(256), local.worker.clock.unix());
        // Without the slash, the relative links of an index would lead to the directory above.
        let Selected { status, bytes } =
            match found.is_index.then(|| directory_redirect(tx.request().target())).flatten() {
                Some(location) => {
                    lines = location;
                    Selected { status: 301, bytes: 0..0 }
                }
                None => match &tx.responder.download {
                    Some(download) => {
                        download.respond(&found.representation, &tx.outgoing.head, now, &mut lines)
                    }
                    None => found.representation.respond(&tx.outgoing.head, now, &mut lines),
                },
            };
        tx.responder.prepare_edited(status, &lines, now);
        self.names = found.names;
        self.state = match found.content {
            Content::Small(all) => {
                State::FromMemory(OwnResponse::new(all.slice(bytes.start as usize..bytes.end as usize), ""))
            }
            Content::Large(file) => {
                let Some(permit) = local.worker.capacity.acquire_descriptor() else {
                    local.disk.discard(&self.root, file);
                    return Err(FileFailure::File(rustix::io::Errno::MFILE.into()));
                };
                let body = if tx.send_own_head(Some(bytes.end - bytes.start), "", sink, local) {
                    bytes
                } else {
                    0..0
                };
                State::FromDisk(Reader::new(
                    Arc::clone(&self.root),
                    Arc::new(OpenFile::new(file, permit)),
                    body,
                ))
            }
        };
        tx.outcome = Some(Outcome::File);
        Ok(())
    }

    fn fail(&self, failure: &FileFailure, tx: &mut Transaction, local: &WorkerLocal) -> Step {
        let (FileFailure::Root(error) | FileFailure::File(error)) = failure;
        if !self.has_servers || tx.responder.has_begun() {
            let target = tx.responder.download.as_ref().map_or(tx.request().target(), |it| &it.value);
            let path = target.split(|byte| *byte == b'?').next().unwrap_or_default();
            let path = cygnet_config::shortened(&String::from_utf8_lossy(path));
            tx.report(&format!("cannot read the file for {path} in {}: {error}", self.root.display()), local);
        }
        match failure {
            _ if tx.responder.has_begun() => {
                tx.outcome = Some(Outcome::Disk);
                tx.fail(UNAVAILABLE, End::new(By::Exhausted, Phase::Data))
            }
            FileFailure::File(_) if error.kind() == ErrorKind::PermissionDenied => {
                self.lack(FORBIDDEN, By::Proxy, Outcome::Unreadable, tx)
            }
            FileFailure::File(_) if error.kind() == ErrorKind::NotFound => {
                self.lack(NOT_FOUND, By::Proxy, Outcome::NotFound, tx)
            }
            _ => self.lack(UNAVAILABLE, By::Exhausted, Outcome::Disk, tx),
        }
    }

    /// Continues without a file. A broken directory must not take down an application that needs none.
    fn lack(&self, fault: Fault, by: By, outcome: Outcome, tx: &mut Transaction) -> Step {
        tx.history.lacks_file = true;
        if self.has_servers {
            return Step::Decide;
        }
        tx.outcome = Some(outcome);
        tx.fail(fault, End::new(by, Phase::Request))
    }
}

/// Has the rules decide again with the names of a file and its copy. It is closed meanwhile, because a login can take long.
fn refer_to_rules(
    names: Vec<PathBuf>,
    copies: Vec<PathBuf>,
    tx: &mut Transaction,
) -> Result<Step, FileFailure> {
    if tx.history.files.len() + tx.history.copies.len() >= NAMES_CHECKED_MAX {
        return Err(FileFailure::File(io::Error::other("its links keep changing")));
    }
    tx.history.files.extend(names);
    tx.history.copies.extend(copies);
    Ok(Step::Decide)
}

fn send_block(
    reader: &mut Reader,
    tx: &mut Transaction,
    sink: &mut impl ResponseSink,
    buffers: &mut Buffers,
    local: &mut WorkerLocal,
) -> Result<Step, FileFailure> {
    tx.count_spliced(reader.take_sent(), local);
    if !reader.is_done() {
        let (mut limit, was_waiting) = (sink.capacity(), reader.is_waiting());
        if limit == 0 {
            return Ok(Step::Yield(Progress::Pending));
        }
        if let Some(pipe) = sink.pipe() {
            match reader.splice(tx.key, &mut local.pipes, &mut local.disk) {
                Spliced::Filled(filled) => {
                    *pipe = Some(filled);
                    return Ok(Step::Yield(Progress::Again));
                }
                Spliced::Waiting => return wait_for_disk(was_waiting, tx, local),
                Spliced::Unavailable(most) => limit = limit.min(most),
            }
        }
        match reader
            .read(limit, &mut buffers.plain, Token::Exchange(tx.key), &mut local.disk)
            .map_err(FileFailure::File)?
        {
            Some(block) => tx.send_own_data(block, sink, local),
            None => return wait_for_disk(was_waiting, tx, local),
        }
    }
    if !reader.is_done() {
        return Ok(Step::Yield(Progress::Again));
    }
    tx.responder.send_end(b"", sink);
    Ok(Step::End(Progress::Complete))
}

fn wait_for_disk(
    was_waiting: bool,
    tx: &mut Transaction,
    local: &mut WorkerLocal,
) -> Result<Step, FileFailure> {
    if !was_waiting {
        tx.set_timeout(Some(READ_TIMEOUT), local);
    }
    if tx.signals.has_timed_out { Err(no_response()) } else { Ok(Step::Yield(Progress::Pending)) }
}

/// What a directory has for a request.
pub(crate) enum Finding {
    Nothing,
    /// A file, a listing, or a redirect.
    Response,
    Script(Script),
}

/// Looks a request up without responding to it. Blocks on the disk.
pub(crate) fn find_file(root: &Path, wanted: &Wanted) -> io::Result<Finding> {
    match lookup::find(root, &mut None, wanted, None) {
        Ok(None) => Ok(Finding::Nothing),
        Ok(Some(Entry::File(_) | Entry::Directory(_) | Entry::ScriptDirectory)) => Ok(Finding::Response),
        Ok(Some(Entry::Script(found))) => Ok(Finding::Script(found.1)),
        Err(FileFailure::Root(error) | FileFailure::File(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests;
