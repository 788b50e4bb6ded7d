//! A response of the proxy itself whose body is in memory: an error, that of a rule, or a small file.

use bytes::Bytes;

use super::responder::Responder;
use super::route::Route;
use super::sink::{Progress, ResponseSink};
use super::transaction::{Step, Transaction};
use crate::http::Fault;
use crate::proxy::worker_local::WorkerLocal;

pub(super) struct OwnResponse {
    /// The part that the client has not got yet.
    body: Bytes,
    /// The length of the whole body, whose memory is freed only at its end.
    pub(super) length: usize,
    /// Empty unless the response is an error.
    reason: &'static str,
}

impl OwnResponse {
    /// The responder has prepared the head.
    pub(super) fn new(body: Bytes, reason: &'static str) -> Self {
        Self { length: body.len(), body, reason }
    }

    /// An error response, with the operator's page or else with the reason as a line of text.
    pub(super) fn error(fault: Fault, route: &Route, responder: &mut Responder, local: &WorkerLocal) -> Self {
        let Fault { status, reason } = fault;
        let (content_type, body) = match route.service.page(status).or_else(|| route.site.page(status)) {
            Some(page) => (page.content_type, page.body),
            None => ("text/plain", format!("{reason}\n").into()),
        };
        responder.prepare_edited(
            status,
            format!("Content-Type: {content_type}\r\n").as_bytes(),
            local.worker.clock.unix(),
        );
        Self { length: body.len(), body, reason }
    }

    /// Sends as much as the client takes.
    pub(super) fn advance(
        &mut self,
        tx: &mut Transaction,
        sink: &mut impl ResponseSink,
        local: &WorkerLocal,
    ) -> Step {
        if !tx.responder.has_begun()
            && !tx.send_own_head(Some(self.body.len() as u64), self.reason, sink, local)
        {
            self.body.clear();
        }
        if !self.body.is_empty() {
            let piece = self.body.split_to(sink.capacity().min(self.body.len()));
            if piece.is_empty() {
                return Step::Yield(Progress::Pending);
            }
            tx.send_own_data(&piece, sink, local);
            if !self.body.is_empty() {
                return Step::Yield(Progress::Again);
            }
        }
        tx.responder.send_end(b"", sink);
        Step::End(Progress::Complete)
    }
}
