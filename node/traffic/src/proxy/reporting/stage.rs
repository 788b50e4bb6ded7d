//! The types in which the stages of a connection report to it.

use std::borrow::Cow;
use std::os::fd::RawFd;

use crate::http::Filter;

/// The stage of a connection, as shown to operators and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// No server is selected yet.
    New,
    /// All servers are at their limit, and the client waits in the queue.
    Queued,
    /// No server has accepted the connection, and the next attempt follows after a pause.
    Retrying,
    /// The handshake with the client is in progress.
    Handshake,
    /// A connect to the server is in progress.
    Connecting,
    /// The TLS handshake with the server is in progress.
    ServerHandshake,
    /// Bytes go both ways.
    Relaying,
    /// Everything was sent, and the socket stays open until the client has read it.
    Lingering,
    /// The proxy responds by itself, without a server.
    LocalResponse,
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Termination {
    /// Both sides have shut down their direction.
    Finished,
    /// One side has shut down, and the service does not wait for the other.
    Closed,
    /// A side was reset or failed.
    Aborted,
    /// The client is refused with a reset, because an orderly close could be mistaken for an empty response.
    Refused,
    /// The connection was idle for too long.
    TimedOut,
    /// An operator closed the connection, or the worker has reached the deadline for stopping.
    Killed,
}

/// The result of handling an event in a stage that serves the client.
pub(crate) enum Step {
    /// Stay in this stage.
    Continue,
    /// Go on to the last stage, `Closing`.
    Close(Close),
    /// Close the sockets now.
    End(Termination),
}

/// How to close the client's connection without losing the bytes that it has not read yet.
pub(crate) enum Close {
    /// Send this last response, which may be empty, then go on as with `Flush`.
    Respond(Cow<'static, [u8]>),
    /// Write the pending output, then go on as with `Linger`.
    Flush,
    /// Shut down the sending direction, and wait for the client to close.
    Linger,
    /// Reset the connection once the client has acknowledged all bytes, so that it notices a truncated response.
    Reset,
}

/// The state of a connection that depends on its stage.
pub(crate) struct Status<'a> {
    pub(crate) stage: Stage,
    /// The server's position in the service.
    pub(crate) server: Option<u32>,
    pub(crate) server_fd: Option<RawFd>,
    /// Bytes that wait to be written to the server.
    pub(crate) pending_up: usize,
    /// Bytes that wait to be written to the client.
    pub(crate) pending_down: usize,
    /// Whether the server has shut down its direction.
    pub(crate) server_eof: bool,
    /// Whether all output, and the server's end of stream, were passed on to the client.
    pub(crate) output_finished: bool,
    pub(crate) filter: Option<&'a Filter>,
}

impl Status<'_> {
    /// The status of a connection without a server and without pending bytes.
    pub(crate) fn new(stage: Stage) -> Self {
        Self {
            stage,
            server: None,
            server_fd: None,
            pending_up: 0,
            pending_down: 0,
            server_eof: false,
            output_finished: false,
            filter: None,
        }
    }
}
