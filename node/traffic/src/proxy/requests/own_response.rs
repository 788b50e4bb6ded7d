//! A response of the proxy itself: an error, or one that a rule asks for.

use bytes::Bytes;

use super::responder::Responder;
use super::route::Route;
use super::sides::{Progress, ResponseSink};
use crate::http::Fault;

/// The part of the body that the client has not got yet.
pub(super) struct OwnResponse(Bytes);

/// The request that the proxy responds to.
#[derive(Clone, Copy)]
pub(super) struct Addressee<'a> {
    pub(super) route: &'a Route,
    pub(super) is_head: bool,
    /// The time for `Date`, in seconds since 1970.
    pub(super) unix: u32,
}

impl OwnResponse {
    /// Sends the head that `responder` has prepared. `reason` is empty unless the response is an error.
    pub(super) fn begin(
        body: Bytes,
        reason: &'static str,
        to: Addressee<'_>,
        responder: &mut Responder,
        sink: &mut impl ResponseSink,
    ) -> Self {
        let has_body = responder.send_own_head(body.len(), reason, to, sink);
        Self(if has_body { body } else { Bytes::new() })
    }

    /// Begins an error response, with the operator's page or else with the reason as a line of text.
    pub(super) fn begin_error(
        fault: Fault,
        to: Addressee<'_>,
        responder: &mut Responder,
        sink: &mut impl ResponseSink,
    ) -> Self {
        let Fault { status, reason } = fault;
        if let Some(page) = to.route.service.page(status).or_else(|| to.route.site.page(status)) {
            responder.prepare_error(status, page.content_type);
            return Self::begin(page.body, reason, to, responder, sink);
        }
        responder.prepare_error(status, "text/plain");
        if !responder.send_own_head(reason.len() + 1, reason, to, sink) {
            return Self(Bytes::new());
        }
        responder.send_data(reason.as_bytes(), sink);
        Self(Bytes::from_static(b"\n"))
    }

    /// Sends as much of the body as the client takes.
    pub(super) fn advance(&mut self, responder: &mut Responder, sink: &mut impl ResponseSink) -> Progress {
        if !self.0.is_empty() {
            let piece = self.0.split_to(sink.capacity().min(self.0.len()));
            if piece.is_empty() {
                return Progress::Pending;
            }
            responder.send_data(&piece, sink);
            if !self.0.is_empty() {
                return Progress::Again;
            }
        }
        responder.send_end(b"", sink);
        Progress::Complete
    }
}
