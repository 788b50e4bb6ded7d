//! The body of a request, on its way from a client's stream to its exchange.

use cygnet_base::time::Time;

use super::{ClientStream, Truncated};
use crate::http::Fault;
use crate::http::message::check_trailers;
use crate::http::stream::Body;
use crate::proxy::limits::body_budget::WindowCredit;
use crate::proxy::limits::window_growth::WindowGrowth;
use crate::proxy::requests::handle::ExchangeId;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::worker_local::WorkerLocal;

const STREAM_RESET: Fault = Fault { status: 400, reason: "the request's stream was reset" };

#[derive(Default)]
pub(super) struct Upload {
    /// Whether the exchange has got the end of the body, or has failed.
    pub(super) has_ended: bool,
    /// The length of the data that was passed on last. Its memory is freed when the server has taken all of it.
    piece: usize,
    /// The bytes that the server has not taken, and since when they have not changed.
    backlog: Option<(usize, Time)>,
    growth: WindowGrowth,
    credit: WindowCredit,
}

impl Upload {
    /// Passes the body on, once the server has taken its earlier part. Returns whether the client is awaited.
    pub(super) fn feed(
        &mut self,
        stream: &mut impl ClientStream,
        exchange: ExchangeId,
        data: &mut Vec<u8>,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> bool {
        debug_assert!(!self.has_ended, "nothing follows the end of a body");
        if exchanges.unsent(exchange) > 0 {
            return false;
        }
        data.clear();
        stream.release();
        let next = stream.read_body(data);
        exchanges.send_body(exchange, data);
        self.has_ended = next != Ok(Body::More);
        self.piece = data.len();
        self.backlog = None;
        if self.has_ended {
            self.credit = WindowCredit::default();
        } else if let Some(window) = stream.window()
            && self.growth.on_read(data.len(), window, local.now)
            && self.credit.try_add(window, &local.worker.body_budget)
        {
            stream.double_window();
        }
        match next {
            Ok(Body::More) => return data.is_empty(),
            Ok(Body::End) => exchanges.end_body(exchange, b""),
            Ok(Body::Trailers(lines)) => match check_trailers(&lines) {
                Ok(()) => exchanges.end_body(exchange, &lines),
                Err(fault) => exchanges.fail_request(exchange, fault, local),
            },
            Err(Truncated) => exchanges.fail_request(exchange, STREAM_RESET, local),
        }
        false
    }

    /// Notes the server's progress after an advance. Returns the bytes of memory that the body holds beyond its credit.
    pub(super) fn measure(
        &mut self,
        stream: &impl ClientStream,
        exchange: ExchangeId,
        exchanges: &mut ExchangeTable,
        local: &WorkerLocal,
    ) -> usize {
        let unsent = exchanges.unsent(exchange);
        let unchanged = self.backlog.filter(|(before, _)| *before == unsent);
        self.backlog = (unsent > 0).then(|| unchanged.unwrap_or((unsent, local.now)));
        let waiting = if unsent > 0 { unsent.max(self.piece) + stream.unread_memory() } else { 0 };
        waiting.saturating_sub(self.credit.bytes()) + exchanges.spare(exchange)
    }

    /// Since when no server has taken any of the data that waits.
    pub(super) fn blocked_since(&self) -> Option<Time> {
        self.backlog.map(|(_, since)| since)
    }
}
