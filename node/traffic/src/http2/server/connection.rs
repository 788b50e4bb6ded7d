//! The effect of each frame from a client (RFC 9113 sections 5 and 6). Errors are the codes of connection errors.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use cygnet_base::time::Time;
use h2::Reason;

use super::StreamError;
use super::buffer::BufferPool;
use super::inbound::{Inbound, STREAM_WINDOW};
use super::incoming::{Incoming, Request};
use super::output::Output;
use super::stream::ServerStream;
use super::streams::Streams;
use crate::http2::OUTPUT_MAX;
use crate::http2::floods::Floods;
use crate::http2::frame::{self, ACK, END_STREAM, Frame, Header, MAX_31_BITS, PING, SETTINGS};
use crate::http2::head::HEAD_MAX;

/// Never closes, so that streams which wait for a server cannot stall the others (section 5.2). The owner of the session
/// has to limit the memory.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// The payload of the PING that follows the first GOAWAY.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";
/// How long that PING is awaited. Later streams are above the second GOAWAY, so their client can retry them safely.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

const TOO_MANY_STREAMS: StreamError = StreamError {
    code: Reason::REFUSED_STREAM,
    reason: "the client opens more HTTP/2 streams than `max_streams` allows",
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// The first GOAWAY is sent. Requests may be in flight until the PING after it returns.
    GoingAway {
        deadline: Time,
    },
    /// The second GOAWAY has named the last stream.
    Draining,
    Closed(Reason),
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) phase: Phase,
    pub(super) streams: Streams,
    pub(super) incoming: Incoming,
    /// The reasons for the streams that were reset before the owner saw them.
    pub(super) refusals: VecDeque<&'static str>,
    floods: Floods,
    max_streams: usize,
    /// The highest stream that the client has opened, and the highest that a server may see.
    highest_opened: u32,
    highest_admitted: u32,
    /// The part of the connection's window that the client has used.
    received: u32,
}

impl Connection {
    pub(super) fn new(pool: &BufferPool, max_streams: u32) -> Self {
        let mut streams = Streams::new(pool);
        streams.shared.output.settings([
            (frame::MAX_CONCURRENT_STREAMS, max_streams),
            (frame::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (frame::MAX_HEADER_LIST_SIZE, HEAD_MAX as u32),
        ]);
        streams.shared.output.window_update(0, CONNECTION_WINDOW - frame::INITIAL_WINDOW);
        Self {
            phase: Phase::Open,
            streams,
            incoming: Incoming::new(pool),
            refusals: VecDeque::new(),
            floods: Floods::new(),
            max_streams: max_streams as usize,
            highest_opened: 0,
            highest_admitted: 0,
            received: 0,
        }
    }

    pub(super) fn output(&mut self) -> &mut Output {
        &mut self.streams.shared.output
    }

    /// Whether another frame may be processed. Only the output that this input has caused counts, or a busy download
    /// would keep all new requests waiting.
    pub(super) fn has_room(&self, output_before: usize) -> bool {
        self.streams.shared.output.bytes().len() - output_before < OUTPUT_MAX && !self.incoming.is_full()
    }

    pub(super) fn go_away(&mut self, now: Time) {
        if self.phase == Phase::Open {
            self.phase = Phase::GoingAway { deadline: now + SHUTDOWN_GRACE };
            self.output().go_away(MAX_31_BITS, Reason::NO_ERROR);
            self.output().frame(PING, 0, 0, &SHUTDOWN_PING);
        }
    }

    fn drain(&mut self) {
        self.phase = Phase::Draining;
        self.streams.shared.output.go_away(self.highest_admitted, Reason::NO_ERROR);
    }

    pub(super) fn close(&mut self, reason: Reason) {
        if !matches!(self.phase, Phase::Closed(_)) {
            self.phase = Phase::Closed(reason);
            self.streams.shared.output.go_away(self.highest_admitted, reason);
            self.streams.abort_all();
        }
    }

    /// [`Frame::Headers`] has a complete block.
    pub(super) fn on_frame(&mut self, header: Header, frame: Frame<'_>, now: Time) -> Result<(), Reason> {
        if matches!(self.phase, Phase::GoingAway { deadline } if now >= deadline) {
            self.drain();
        }
        let id = header.stream;
        let outcome = match frame {
            Frame::Headers(block) if id > self.highest_opened && id % 2 == 1 => {
                self.on_head(header, block)?
            }
            Frame::Headers(block) => self.on_trailer(header, block)?,
            Frame::Data(data) => self.on_data(header, data)?,
            Frame::WindowUpdate(increment) if id == 0 => {
                return self.streams.shared.window.on_update(increment);
            }
            Frame::WindowUpdate(increment) => {
                let updated =
                    self.find(id)?.map_or(Ok(()), |stream| stream.state.window.on_update(increment));
                updated.map_err(|code| StreamError { code, reason: "an HTTP/2 WINDOW_UPDATE is invalid" })
            }
            Frame::Reset => return self.on_reset(id, now),
            Frame::Settings(settings) => return self.on_settings(settings),
            Frame::Ping(payload) => {
                self.on_ping(header, payload);
                Ok(())
            }
            Frame::Continuation(_) => return Err(Reason::PROTOCOL_ERROR),
            Frame::Ignored => Ok(()),
        };
        outcome.or_else(|error| self.fail_stream(id, error, now))
    }

    /// `None` for a closed stream, and an error for an idle one.
    fn find(&mut self, id: u32) -> Result<Option<ServerStream<'_>>, Reason> {
        if id > self.highest_opened || id.is_multiple_of(2) {
            return Err(Reason::PROTOCOL_ERROR);
        }
        Ok(self.streams.find(id))
    }

    fn on_head(&mut self, header: Header, block: &[u8]) -> Result<Result<(), StreamError>, Reason> {
        let (id, has_body) = (header.stream, !header.has(END_STREAM));
        self.highest_opened = id;
        // Each block changes the table, also that of a stream which is not served.
        let error = match self.incoming.decode_head(block, has_body)? {
            _ if self.phase == Phase::Draining => {
                self.streams.shared.highest_reset = id;
                return Ok(Ok(()));
            }
            Err(malformed) => malformed.into(),
            Ok(_) if self.streams.open_count() >= self.max_streams => TOO_MANY_STREAMS,
            Ok(head) => {
                let slot = self.streams.open(id, Inbound::new(has_body, head.content_length));
                self.incoming.push(Request { slot, fault: head.fault });
                self.highest_admitted = id;
                return Ok(Ok(()));
            }
        };
        self.refusals.push_back(error.reason);
        Ok(Err(error))
    }

    fn on_trailer(&mut self, header: Header, block: &[u8]) -> Result<Result<(), StreamError>, Reason> {
        let lines = self.incoming.decode_trailer(block)?;
        if let Some(mut stream) = self.find(header.stream)? {
            Ok(stream.on_trailer(header, lines))
        } else if header.stream <= self.streams.shared.highest_reset {
            Ok(Ok(()))
        } else if header.stream == self.highest_opened {
            Err(Reason::STREAM_CLOSED)
        } else {
            // The stream may never have been open (section 5.1.1).
            Err(Reason::PROTOCOL_ERROR)
        }
    }

    fn on_data(&mut self, header: Header, data: &[u8]) -> Result<Result<(), StreamError>, Reason> {
        self.floods.count_data(data.is_empty() && !header.has(END_STREAM), self.streams.open_count())?;
        self.received += header.length as u32;
        if self.received >= CONNECTION_WINDOW / 2 {
            self.streams.shared.output.window_update(0, mem::take(&mut self.received));
        }
        let may_be_late = header.stream <= self.streams.shared.highest_reset;
        Ok(match self.find(header.stream)? {
            Some(mut stream) => stream.on_data(header, data),
            None if may_be_late => Ok(()),
            None => Err(StreamError::CLOSED),
        })
    }

    fn on_reset(&mut self, id: u32, now: Time) -> Result<(), Reason> {
        let Some(mut stream) = self.find(id)? else { return Ok(()) };
        let is_cancellation = stream.is_responding();
        stream.abort();
        if is_cancellation { self.count_reset(now) } else { Ok(()) }
    }

    fn on_settings(&mut self, settings: &[[u8; 6]]) -> Result<(), Reason> {
        let mut initial_window = None;
        for &[high, low, value @ ..] in settings {
            match (u16::from_be_bytes([high, low]), u32::from_be_bytes(value)) {
                (frame::HEADER_TABLE_SIZE, size) => self.output().encoder.limit_table(size as usize),
                (frame::INITIAL_WINDOW_SIZE, size @ ..=MAX_31_BITS) => initial_window = Some(size),
                (frame::INITIAL_WINDOW_SIZE, _) => return Err(Reason::FLOW_CONTROL_ERROR),
                (frame::ENABLE_PUSH, 2..) | (frame::MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err(Reason::PROTOCOL_ERROR);
                }
                _ => {}
            }
        }
        // Once for the frame, because it visits every stream.
        if let Some(size) = initial_window {
            self.streams.set_initial_window(size)?;
        }
        self.output().frame(SETTINGS, ACK, 0, b"");
        Ok(())
    }

    fn on_ping(&mut self, header: Header, payload: [u8; 8]) {
        if !header.has(ACK) {
            self.output().frame(PING, ACK, 0, &payload);
        } else if matches!(self.phase, Phase::GoingAway { .. }) && payload == SHUTDOWN_PING {
            self.drain();
        }
    }

    fn fail_stream(&mut self, id: u32, error: StreamError, now: Time) -> Result<(), Reason> {
        match self.streams.find(id) {
            Some(mut stream) => {
                stream.send_reset(error.code);
                if self.incoming.contains(stream.slot) {
                    self.refusals.push_back(error.reason);
                }
            }
            None => self.streams.shared.write_reset(id, error.code),
        }
        self.count_reset(now)
    }

    fn count_reset(&mut self, now: Time) -> Result<(), Reason> {
        if self.floods.count_reset(now)? {
            self.go_away(now);
        }
        Ok(())
    }
}
