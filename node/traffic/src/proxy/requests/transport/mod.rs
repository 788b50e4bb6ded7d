//! The server's side of an exchange, with one implementation for each protocol.

pub(super) mod any;
pub(super) mod fastcgi;
pub(super) mod http1;
pub(super) mod http2;

use cygnet_base::time::Time;

use super::outgoing::Outgoing;
use super::route::Route;
use super::transaction::Transaction;
use crate::http::message::Part;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::splice::{PipePool, SplicedPart};
use crate::proxy::io::stream::Stream;
use crate::proxy::pool::Pool;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

/// Carries one attempt of an exchange.
pub(super) trait Transport {
    /// Passes on the unsent parts of `request`, if the server has room.
    fn send(
        &mut self,
        request: &mut Outgoing,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Result<(), Broken>;

    /// The bytes that [`Transport::send`] has accepted, and the server has not.
    fn pending(&self) -> usize;

    /// Whether the server's host has acknowledged none of the `sent` bytes of the request.
    fn is_unreachable(&self, sent: u64, local: &mut WorkerLocal) -> bool;

    /// The memory of the response that waits for [`Transport::receive`] outside the kernel, bytes.
    fn unread_memory(&self) -> usize {
        0
    }

    /// Delivers the parts of the response in about `limit` bytes of input. Returns whether there may be more.
    fn receive(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Broken>;

    /// Logs what a script has written to standard error since the last call, and its malformed header lines.
    fn log_script(&mut self, _route: &Route, _position: usize, _now: Time) {}

    /// The TLS of the connection, if it has any.
    fn tls<'a>(&'a self, pool: &'a Pool) -> Option<&'a Session>;

    /// Records an event of the socket, which the pool has directed to the exchange.
    fn on_ready(&mut self, ready: Ready);

    /// Whether the protocol can tell the server that the client has shut its direction down.
    fn can_half_close(&self) -> bool;

    /// Shuts the sending direction down, if the protocol can and the server has the whole request.
    fn half_close(&mut self, buffers: &mut Buffers);

    /// Whether the connection is authenticated for this client (NTLM, Negotiate).
    fn is_pinned(&self) -> bool;

    /// Whether the connection, whose response is complete, stays usable if it gets the rest of the request.
    fn awaits_request(&self) -> bool;

    /// Whether the socket may carry a body as it is, without encryption or frames.
    fn can_splice(&self) -> bool;

    /// Whether the next [`Transport::send`] would take a part of the request's body in a pipe.
    fn takes_spliced(&self) -> bool {
        false
    }

    /// Moves at most `limit` bytes of a body of known length into a pipe, and returns whether they are its last.
    /// After `None`, [`Transport::receive`] finds the data, the end of stream or the error, if there is any.
    fn splice(&mut self, limit: usize, pipes: &mut PipePool) -> Option<(SplicedPart, bool)>;

    /// Ends the attempt after a complete response from the server at `position`.
    fn release(
        self,
        tx: &Transaction,
        route: &Route,
        position: usize,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    );

    /// Ends the attempt so that the server does not take half a request for a whole one.
    fn abort(self, tx: &Transaction, position: usize, local: &mut WorkerLocal);

    /// Takes the connection out of the pool for a tunnel; `None` if other requests share it.
    fn into_stream(self, pool: &mut Pool) -> Option<Stream>;
}

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// The server cannot have processed the request.
    Unprocessed,
    /// The connection ended before the first byte of a response.
    Closed,
    /// The connection ended within a response.
    Truncated,
    /// The response is invalid, for this reason.
    Invalid(&'static str),
    /// The request has no form in the server's version of HTTP, which is not the server's fault.
    Untranslatable,
}

impl Broken {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Unprocessed => "the server did not take the request",
            Self::Closed => "the server closed the connection without a response",
            Self::Truncated => "the server closed the connection within its response",
            Self::Invalid(reason) => reason,
            Self::Untranslatable => "the request's target or headers are not valid in HTTP/2",
        }
    }
}
