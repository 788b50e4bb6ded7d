//! The direction from the server to the client.

use super::{Down, Filter, Up};
use crate::http::body::{Body, Next};
use crate::http::edit::{self, Head};
use crate::http::output::Output;
use crate::http::refusal::{Fault, Refusal, bad_response};
use crate::http::response::{Meaning, ResponseHead, could_begin, status_class};
use crate::http::section::Location;

/// Why a response is not passed on.
enum Stop {
    /// The response is invalid.
    Fault(Fault),
    /// An earlier request was refused, and this is its turn.
    Refusal(Refusal),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        // Any error here is the server's.
        Self::Fault(Fault { status: 502, ..fault })
    }
}

impl Filter {
    /// Processes bytes from the server, and appends the bytes for the client to `out`. All of `input` is handled.
    ///
    /// # Errors
    /// The server's response is invalid, or it is the turn of a request that was refused. The client is to get
    /// the content of `out`, then [`Refusal::response`], and both connections are to be closed.
    pub fn response(&mut self, input: &[u8], out: &mut Output) -> Result<(), Refusal> {
        let mut at = 0;
        while at < input.len() {
            match self.response_part(input, &mut at, out) {
                Ok(()) => {}
                Err(Stop::Refusal(refusal)) => return Err(refusal),
                Err(Stop::Fault(fault)) if self.plan.strict => return Err(self.refuse_response(fault)),
                Err(Stop::Fault(_)) => self.copy_responses(),
            }
        }
        Ok(())
    }

    /// Handles the end of the server's input.
    ///
    /// # Errors
    /// Like [`Self::response`].
    pub fn response_end(&mut self, out: &mut Output) -> Result<(), Refusal> {
        let held = self.response.section.take();
        if !self.plan.strict || self.down == Down::Copy {
            out.insert(&held);
        } else if self.down == Down::Head && !held.is_empty() {
            return Err(self.refuse_response(bad_response("the server's response ends within its headers")));
        }
        // Such a body ends with the connection. Any other is cut off, which the client notices.
        if self.down == Down::Body(Body::UntilClose) {
            self.complete_response()?;
        }
        match self.refusal {
            Some(pending) => Err(Refusal::new(pending.fault, self.down == Down::Head)),
            None => self.missing_response().map_or(Ok(()), Err),
        }
    }

    /// Returns the error response for a client whose server has closed without responding. Only the first
    /// request of a connection gets it: a client retries by itself when a reused connection is closed before
    /// the response (RFC 9112 section 9.3.1).
    pub fn missing_response(&mut self) -> Option<Refusal> {
        let is_first = self.sent > 0 && self.completed == 0 && self.down == Down::Head;
        let fault = bad_response("the server closed the connection without a response");
        (self.plan.strict && is_first).then(|| self.refuse_response(fault))
    }

    /// Counts the bytes that were added to the output since it had the length `before`.
    fn count_response_bytes(&mut self, before: usize, out: &Output) {
        if let Some(exchanges) = &mut self.exchanges {
            exchanges.on_response_bytes(out.len() - before);
        }
    }

    fn response_part(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<(), Stop> {
        let before = out.len();
        match &mut self.down {
            Down::Head => self.response_head(input, at, out)?,
            Down::Body(body) => {
                let (count, next) = body.scan(&input[*at..]);
                out.input(*at..*at + count);
                *at += count;
                self.count_response_bytes(before, out);
                match next? {
                    Next::More => {}
                    Next::Trailer => self.down = Down::Trailer,
                    Next::End => self.complete_response().map_err(Stop::Refusal)?,
                }
            }
            Down::Trailer => {
                let is_complete = self.response.trailer(input, at, out)?;
                self.count_response_bytes(before, out);
                if is_complete {
                    self.complete_response().map_err(Stop::Refusal)?;
                }
            }
            Down::Copy => {
                out.insert(&self.response.section.take());
                out.input(*at..input.len());
                *at = input.len();
                self.count_response_bytes(before, out);
            }
        }
        Ok(())
    }

    fn response_head(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<(), Stop> {
        let Some(kind) = self.pending.next() else {
            return Err(bad_response("the server sends a response without a request").into());
        };
        let section = &mut self.response.section;
        if section.held().is_empty() && !could_begin(&input[*at..]) {
            return Err(bad_response("the server's response is not HTTP/1").into());
        }
        let Some((location, next)) = section.read(input, *at, &mut self.response.head)? else {
            *at = input.len();
            return Ok(());
        };
        if location == Location::Held {
            *at = next;
        }
        let parsed = &self.response.head;
        let meaning = parsed.finish(kind)?;
        if meaning == Meaning::Tunnel {
            if let Some(pending) = self.refusal {
                return Err(Stop::Refusal(Refusal::new(pending.fault, true)));
            }
            if self.up != Up::Waiting {
                return Err(bad_response("the server starts a tunnel before the request is complete").into());
            }
        }
        let hsts: &[u8] =
            if self.https && parsed.status >= 200 && !parsed.hsts { &self.plan.hsts } else { b"" };
        let before = out.len();
        let mut head = Head::new(input, section.held(), &location, out);
        edit::response(&mut head, parsed.drops_length(), hsts);
        *at = next;
        if meaning != Meaning::Interim {
            self.response_started = true;
            self.statuses[status_class(parsed.status)] += 1;
            self.last_status = Some(parsed.status);
        }
        if let Some(exchanges) = &mut self.exchanges {
            if meaning != Meaning::Interim {
                exchanges.on_response_head(parsed.status);
            }
            exchanges.on_response_bytes(out.len() - before);
        }
        if parsed.status == 100 {
            self.expecting = false;
        }
        self.response.begin(ResponseHead::default());
        match meaning {
            Meaning::Interim => {}
            Meaning::Tunnel => (self.up, self.down) = (Up::Copy, Down::Copy),
            Meaning::Body(body) => self.down = Down::Body(body),
            Meaning::Complete => self.complete_response().map_err(Stop::Refusal)?,
        }
        Ok(())
    }

    fn complete_response(&mut self) -> Result<(), Refusal> {
        self.pending.pop();
        self.completed += 1;
        if let Some(exchanges) = &mut self.exchanges {
            exchanges.on_response_end();
        }
        self.down = Down::Head;
        if self.up == Up::Waiting && self.completed == self.sent {
            self.up = Up::Head;
        }
        if let Some(pending) = self.refusal.filter(|pending| pending.due == self.completed) {
            return Err(Refusal::new(pending.fault, true));
        }
        if self.expecting && self.completed == self.sent && self.plan.strict {
            // The client may omit the body now, or send it, so its next bytes are ambiguous, and the server
            // may read them differently (RFC 9110 section 10.1.1).
            let reason =
                "the server responded without 100 Continue, so the client's next bytes are ambiguous";
            return Err(Refusal::new(Fault { status: 400, reason }, false));
        }
        Ok(())
    }

    fn refuse_response(&mut self, fault: Fault) -> Refusal {
        self.response.section.take();
        // An unsolicited response needs no error, and a client that has got a part of a response cannot get
        // another one.
        Refusal::new(fault, self.down == Down::Head && self.pending.next().is_some())
    }

    /// Copies the remaining responses without parsing them. Requests are still parsed, up to the first
    /// CONNECT or Upgrade.
    fn copy_responses(&mut self) {
        self.down = Down::Copy;
        if self.up == Up::Waiting {
            self.up = Up::Copy;
        }
    }
}
