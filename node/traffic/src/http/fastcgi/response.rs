//! Reads a script's response, and gives it the form of an HTTP response (RFC 3875 section 6).

use super::head::{self, DroppedLines};
use super::record::{self, Output};
use super::stderr::Stderr;
use crate::http::message::{BodyLength, ParsedResponse, Part, RequestFacts};
use crate::http::response::RESPONSE_HEAD_MAX;

/// The values of `protocolStatus` (FastCGI section 5.5).
const REQUEST_COMPLETE: u8 = 0;
const OVERLOADED: u8 = 2;

/// Why a request has no complete response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The server has rejected the request without running it.
    Overloaded,
    Invalid(&'static str),
}

/// Reads the response to one request, in any number of pieces.
#[derive(Debug)]
pub struct ResponseReader {
    records: record::Reader,
    state: State,
    request: RequestFacts,
    stderr: Stderr,
    dropped: Option<DroppedLines>,
}

#[derive(Debug)]
enum State {
    /// The header lines so far.
    Head(Vec<u8>),
    /// The bytes that remain of the `Content-Length`. Without one, only `END_REQUEST` shows that the body is complete.
    Body(Option<u64>),
    /// The response is complete, but the script may still run.
    Complete,
    /// No further record follows the complete response.
    Ended,
}

impl ResponseReader {
    #[must_use]
    pub fn new(request: RequestFacts) -> Self {
        Self {
            records: record::Reader::default(),
            state: State::Head(Vec::new()),
            request,
            stderr: Stderr::default(),
            dropped: None,
        }
    }

    /// Delivers the parts in `input`. `date` is the current time, in seconds since 1970.
    ///
    /// # Errors
    /// The response cannot become complete.
    pub fn read(
        &mut self,
        mut input: &[u8],
        date: u32,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<(), Failure> {
        loop {
            match self.records.next(&mut input) {
                Ok(None) => return Ok(()),
                Ok(Some(Output::Stdout(bytes))) => self.read_stdout(bytes, date, deliver)?,
                Ok(Some(Output::Stderr(bytes))) => self.stderr.push(bytes),
                Ok(Some(Output::End { protocol_status })) => return self.end(protocol_status, deliver),
                Err(_) if self.is_complete() => {
                    self.state = State::Ended;
                    return Ok(());
                }
                Err(reason) => return Err(Failure::Invalid(reason)),
            }
        }
    }

    /// Reads what follows a complete response, of which only standard error is kept.
    pub fn read_rest(&mut self, input: &[u8]) {
        let result = self.read(input, 0, &mut |_| {});
        debug_assert!(result.is_ok(), "a complete response cannot fail");
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        matches!(self.state, State::Complete | State::Ended)
    }

    /// Whether the script has ended too, after a complete response.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Treats the response as complete, because nobody waits for it any more.
    pub fn abandon(&mut self) {
        if !self.is_complete() {
            self.state = State::Complete;
        }
    }

    /// What has arrived of the beginning of standard error since the last call.
    pub fn take_stderr(&mut self) -> Vec<u8> {
        self.stderr.take_beginning()
    }

    /// The end of a longer standard error. Call it once, after the last read.
    pub fn take_stderr_end(&mut self) -> Vec<u8> {
        self.stderr.take_end()
    }

    pub fn take_dropped_lines(&mut self) -> Option<DroppedLines> {
        self.dropped.take()
    }

    /// The memory of an incomplete head, bytes.
    #[must_use]
    pub fn held(&self) -> usize {
        if let State::Head(held) = &self.state { held.capacity() } else { 0 }
    }

    fn read_stdout(
        &mut self,
        mut bytes: &[u8],
        date: u32,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<(), Failure> {
        if let State::Head(held) = &mut self.state {
            if !hold_head(held, &mut bytes)? {
                return Ok(());
            }
            let head = head::to_http(held, date, &mut self.dropped).map_err(Failure::Invalid)?;
            self.deliver_head(&head, deliver)?;
        }
        match self.state {
            State::Body(None) if !bytes.is_empty() => deliver(Part::Data(bytes)),
            // Any more is dropped, as other web servers do: many scripts print a newline after the file that they send.
            State::Body(Some(rest)) if !bytes.is_empty() => {
                let data = &bytes[..rest.min(bytes.len() as u64) as usize];
                deliver(Part::Data(data));
                match rest - data.len() as u64 {
                    0 => self.complete(deliver),
                    rest => self.state = State::Body(Some(rest)),
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn deliver_head(&mut self, head: &[u8], deliver: &mut dyn FnMut(Part<'_>)) -> Result<(), Failure> {
        let response =
            ParsedResponse::parse(head, &self.request).map_err(|fault| Failure::Invalid(fault.reason))?;
        deliver(Part::Head(response));
        match response.facts.body {
            BodyLength::None => self.complete(deliver),
            BodyLength::Known(length) => self.state = State::Body(Some(length)),
            BodyLength::Unknown => self.state = State::Body(None),
        }
        Ok(())
    }

    fn end(&mut self, protocol_status: u8, deliver: &mut dyn FnMut(Part<'_>)) -> Result<(), Failure> {
        let reason = match (&self.state, protocol_status) {
            (State::Complete | State::Ended, _) => {
                self.state = State::Ended;
                return Ok(());
            }
            (State::Body(None), REQUEST_COMPLETE) => {
                self.complete(deliver);
                self.state = State::Ended;
                return Ok(());
            }
            (State::Head(held), OVERLOADED) if held.is_empty() => return Err(Failure::Overloaded),
            (State::Head(_), REQUEST_COMPLETE) => "the script has ended before the end of its headers",
            (State::Body(Some(_)), REQUEST_COMPLETE) => "the script has sent less than its Content-Length",
            _ => "the server has rejected the FastCGI request",
        };
        Err(Failure::Invalid(reason))
    }

    fn complete(&mut self, deliver: &mut dyn FnMut(Part<'_>)) {
        self.state = State::Complete;
        deliver(Part::End(b""));
    }
}

/// Moves the bytes of the head from `input` to `held`. Returns whether the head is complete.
fn hold_head(held: &mut Vec<u8>, input: &mut &[u8]) -> Result<bool, Failure> {
    while !input.is_empty() {
        let (line, rest) = input.split_at(memchr::memchr(b'\n', input).map_or(input.len(), |end| end + 1));
        if held.len() + line.len() > RESPONSE_HEAD_MAX {
            return Err(Failure::Invalid("the server's response headers are too long"));
        }
        held.extend_from_slice(line);
        *input = rest;
        if matches!(held[..], [b'\n'] | [b'\r', b'\n'] | [.., b'\n', b'\n'] | [.., b'\n', b'\r', b'\n']) {
            return Ok(true);
        }
    }
    Ok(false)
}
