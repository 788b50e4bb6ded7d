//! A connection from a client, and the limits against floods.

use std::collections::VecDeque;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use cygnet_ha::time::Time;
use h2::server::{Builder, Connection, Handshake, SendResponse};
use h2::{Reason, RecvStream};

use super::PREFACE;
use super::error::Error;
use super::frames::Frames;
use super::heads::{self, Malformed};
use super::link::{Link, Progress};
use super::pipe::Pipe;
use super::stream::{Chunk, Stream};
use super::wakeups::{Wakeups, lock};

/// The longest decoded head, bytes, as in HTTP/1.1.
const HEAD_MAX: u32 = 128 * 1024;
/// The request data of a stream that may wait for its server, bytes. With the protocol's 64 KiB, an upload over 50 ms
/// would reach only 10 Mbit/s.
const STREAM_WINDOW: u32 = 256 * 1024;
/// Has room for all streams, so that those which wait for a server cannot stall the others (RFC 9113 section 5.2). The
/// owner of the session has to limit the memory.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// The memory that `h2` may use to keep track of small DATA frames, bytes. By default it follows the window.
const SMALL_FRAMES_BUDGET: usize = 512 * 1024;

/// A client may cancel this many requests at once, and then one in each [`CANCEL_INTERVAL`]. A cancelled request no
/// longer counts as concurrent, but may still occupy a server (CVE-2023-44487).
const CANCEL_BURST: u32 = 1000;
const CANCEL_INTERVAL: Duration = Duration::from_millis(30);
/// The further cancellations after which a client that ignores the GOAWAY loses its open streams too.
const CANCEL_GRACE: u32 = 200;
/// The capacity that the list of new requests keeps.
const INCOMING_KEPT: usize = 10;

const TOO_MANY_STREAMS: &str = "the client opens more HTTP/2 streams than `max_streams` allows";
const MALFORMED: &str = "an HTTP/2 request is malformed, or its headers are too long; \
    in a URL, the client has to percent-encode \" < > and `";

/// The head of a request has arrived.
#[derive(Debug)]
pub struct Request {
    pub stream: Stream,
    /// Why the request must be refused, if its text does not show that.
    pub malformed: Option<Malformed>,
}

pub struct ServerSession {
    link: Link,
    state: State,
    /// The requests from the last advance.
    incoming: VecDeque<(http::Request<RecvStream>, SendResponse<Chunk>)>,
    max_streams: u32,
    /// The client's streams that `h2` has passed on, or that are known to be refused.
    seen: u64,
    /// The requests that `h2` has refused, and that the owner has not been notified of.
    refused: u64,
    /// Whether all streams were in use at the last refusal.
    is_full: bool,
    /// The time until which the cancellations so far use up the allowed rate.
    cancels_paid_at: Time,
    /// The number of the incomplete header block, and when it began.
    incomplete_block: Option<(u64, Time)>,
    is_going_away: bool,
    is_flooded: bool,
}

enum State {
    Preface(Box<Handshake<Pipe, Chunk>>),
    Open(Box<Connection<Pipe, Chunk>>),
    Closed,
}

impl ServerSession {
    /// `token` is woken when the session has output.
    #[must_use]
    pub fn new(wakeups: &Wakeups, token: u64, max_streams: u32) -> Self {
        let link = Link::new(Frames::after(PREFACE.len()), wakeups, token);
        let handshake = Builder::new()
            .max_concurrent_streams(max_streams)
            .max_header_list_size(HEAD_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .initial_window_size(STREAM_WINDOW)
            .data_frame_budget(SMALL_FRAMES_BUDGET)
            // A browser that leaves a page may cancel all its requests within one read.
            .max_pending_accept_reset_streams(max_streams as usize)
            .handshake(link.pipe.clone());
        Self {
            link,
            state: State::Preface(Box::new(handshake)),
            incoming: VecDeque::new(),
            max_streams,
            seen: 0,
            refused: 0,
            is_full: false,
            cancels_paid_at: Time::ZERO,
            incomplete_block: None,
            is_going_away: false,
            is_flooded: false,
        }
    }

    /// Takes bytes from the client for the next advance.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.link.receive(bytes);
    }

    /// Whether the earlier input is processed. Passing more only then bounds the memory.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.link.wants_input()
    }

    /// Processes the input, and appends the bytes for the client to `output`. Accept all requests afterwards.
    pub fn advance(&mut self, output: &mut Vec<u8>, now: Time) -> Progress {
        self.limit_cancels(now);
        let Self { link, state, incoming, seen, .. } = self;
        let progress = link.run(output, true, |context| {
            if let State::Preface(handshake) = state {
                let connection = ready!(Pin::new(&mut **handshake).poll(context))?;
                *state = State::Open(Box::new(connection));
            }
            if let State::Open(connection) = state {
                while let Some(request) = ready!(connection.poll_accept(context)) {
                    incoming.push_back(request?);
                    *seen += 1;
                }
            }
            Poll::Ready(Ok(()))
        });
        if matches!(progress, Progress::Closed | Progress::Failed(_)) {
            self.state = State::Closed;
            self.incoming.clear();
        }
        let buffers = self.link.pipe.buffers();
        let (block, opened) = (buffers.frames.incomplete_block(), buffers.frames.opened_streams());
        drop(buffers);
        // `h2` has processed all input, so it has reset or ignored the streams that it has not passed on.
        if progress == Progress::Idle && opened > self.seen {
            self.refused += opened - mem::replace(&mut self.seen, opened);
            self.is_full = self.link.open_streams() + self.incoming.len() >= self.max_streams as usize;
        }
        self.incomplete_block = block.map(|block| {
            self.incomplete_block.filter(|(number, _)| *number == block.number).unwrap_or((block.number, now))
        });
        match progress {
            Progress::Closed if self.is_flooded => {
                Progress::Failed(Error::Protocol(Reason::ENHANCE_YOUR_CALM.into()))
            }
            progress => progress,
        }
    }

    /// Returns the next request, and replaces `head` with its head as HTTP/1.1. Requests that the client has cancelled
    /// already are skipped, so no server sees them.
    pub fn accept(&mut self, head: &mut Vec<u8>) -> Option<Request> {
        while let Some((request, response)) = self.incoming.pop_front() {
            let (parts, body) = request.into_parts();
            let mut stream = Stream::accepted(body, response, &self.link);
            if !stream.is_cancelled() {
                head.clear();
                let malformed = heads::write_request(&parts, stream.has_body(), head).err();
                return Some(Request { stream, malformed });
            }
            if stream.is_violated() {
                (self.refused, self.is_full) = (self.refused + 1, false);
            }
        }
        self.incoming.shrink_to(INCOMING_KEPT);
        None
    }

    /// The reason for the next request that `h2` has refused by itself. It reveals nothing of such a request.
    pub fn next_refusal(&mut self) -> Option<&'static str> {
        self.refused = self.refused.checked_sub(1)?;
        Some(if self.is_full { TOO_MANY_STREAMS } else { MALFORMED })
    }

    /// Asks the client to use another connection for new requests. The session closes after the open ones, and those in
    /// flight, have ended (RFC 9113 section 6.8).
    pub fn go_away(&mut self) {
        if let State::Open(connection) = &mut self.state
            && !mem::replace(&mut self.is_going_away, true)
        {
            connection.graceful_shutdown();
            self.link.wake();
        }
    }

    /// Makes the next advance send a last GOAWAY, and end all streams.
    pub fn close(&mut self) {
        self.shut_down(Reason::NO_ERROR);
    }

    fn shut_down(&mut self, reason: Reason) {
        match &mut self.state {
            State::Open(connection) => connection.abrupt_shutdown(reason),
            state => *state = State::Closed,
        }
        self.link.wake();
    }

    fn limit_cancels(&mut self, now: Time) {
        let cancelled = mem::take(&mut lock(&self.link.shared).cancelled);
        if cancelled == 0 {
            return;
        }
        self.cancels_paid_at = self.cancels_paid_at.max(now) + CANCEL_INTERVAL * cancelled;
        let debt = self.cancels_paid_at.since(now);
        if debt > CANCEL_INTERVAL * (CANCEL_BURST + CANCEL_GRACE) {
            self.is_flooded = true;
            self.shut_down(Reason::ENHANCE_YOUR_CALM);
        } else if debt > CANCEL_INTERVAL * CANCEL_BURST {
            self.go_away();
        }
    }

    /// When the head began that is arriving, and the bytes that it holds.
    #[must_use]
    pub fn incomplete_head(&self) -> Option<(Time, usize)> {
        let (_, since) = self.incomplete_block?;
        Some((since, self.link.pipe.buffers().frames.incomplete_block()?.length))
    }
}
