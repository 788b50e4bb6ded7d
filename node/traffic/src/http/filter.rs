//! The HTTP of one connection: both directions, and the state that they share.

mod responses;

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::Forwarded;

use super::HttpPlan;
use super::body::{Body, Next};
use super::edit::{self, Head, OwnLines};
use super::exchange::Exchanges;
use super::output::Output;
use super::pending::{Kind, PendingRequests};
use super::refusal::{Fault, Refusal, bad};
use super::request::{RequestHead, Trailer, hosts_agree};
use super::response::ResponseHead;
use super::rules::host_in;
use super::section::{Location, Section, is_token};

/// The methods with which a request may begin in lenient mode. Anything else is another protocol, whose first
/// bytes must not wait for the end of a head. Each has its space.
const METHODS: &[&str] = &[
    "GET ",
    "POST ",
    "HEAD ",
    "PUT ",
    "DELETE ",
    "OPTIONS ",
    "PATCH ",
    "CONNECT ",
    "TRACE ",
    "PROPFIND ",
    "PROPPATCH ",
    "MKCOL ",
    "COPY ",
    "MOVE ",
    "LOCK ",
    "UNLOCK ",
    "REPORT ",
    "SEARCH ",
    "PURGE ",
];
/// The length of the longest, and of what may precede it, bytes.
const BEGINNING_MAX: usize = 24;

/// The hosts that a connection may request.
pub trait Hosts: std::fmt::Debug + Send {
    fn contains(&self, host: &[u8]) -> bool;
}

/// The HTTP of one connection. It holds at most one head or trailer of each direction, and only while that
/// arrives in pieces.
#[derive(Debug)]
pub struct Filter {
    plan: Arc<HttpPlan>,
    https: bool,
    own: OwnLines,
    up: Up,
    pub(super) request: Reading<RequestHead>,
    down: Down,
    response: Reading<ResponseHead>,
    /// The kind of the current request.
    kind: Kind,
    /// Whether the client waits for 100 (Continue), and has sent nothing of the body.
    expecting: bool,
    pending: PendingRequests,
    /// How many requests had their head sent on.
    sent: u64,
    /// How many of these have their complete response.
    completed: u64,
    refusal: Option<Pending>,
    /// Whether a response has begun since the last call of [`Self::take_response_started`].
    response_started: bool,
    /// The final responses since the last call of [`Self::take_statuses`], by the first digit of their status.
    statuses: [u32; 5],
    /// The status of the latest of these responses.
    last_status: Option<u16>,
    /// The requests to be logged, or `None` if the service has no log.
    pub exchanges: Option<Box<Exchanges>>,
    /// `None` allows all hosts, and so does a lenient filter.
    pub hosts: Option<Box<dyn Hosts>>,
}

/// The part of a direction that is read in lines.
#[derive(Debug)]
pub(super) struct Reading<Parsed> {
    pub(super) section: Section,
    head: Parsed,
    trailer: Trailer,
}

/// The direction to the server.
#[derive(Debug, PartialEq, Eq)]
enum Up {
    Head,
    Body(Body),
    Trailer,
    /// The response decides whether the next bytes belong to a tunnel or to another request.
    Waiting,
    Copy,
    Refused,
}

/// The direction to the client.
#[derive(Debug, PartialEq, Eq)]
enum Down {
    Head,
    Body(Body),
    Trailer,
    Copy,
}

/// A refusal that has to wait for the responses to this many requests.
#[derive(Clone, Copy, Debug)]
struct Pending {
    fault: Fault,
    due: u64,
}

impl Filter {
    /// A filter for the client with this address.
    #[must_use]
    pub fn new(plan: &Arc<HttpPlan>, client: IpAddr, https: bool) -> Self {
        let own = match plan.forwarded {
            Forwarded::Keep => OwnLines::default(),
            _ => OwnLines::new(client.to_canonical(), https),
        };
        let strict = plan.strict;
        Self {
            plan: Arc::clone(plan),
            https,
            own,
            up: Up::Head,
            request: Reading::new(RequestHead::new(strict), strict),
            down: Down::Head,
            response: Reading::new(ResponseHead::default(), false),
            kind: Kind::Plain,
            expecting: false,
            pending: PendingRequests::default(),
            sent: 0,
            completed: 0,
            refusal: None,
            response_started: false,
            statuses: [0; 5],
            last_status: None,
            exchanges: None,
            hosts: None,
        }
    }

    /// Processes bytes from the client, and appends the bytes for the server to `out`. All of `input` is handled.
    ///
    /// # Errors
    /// The request is refused, and no response before it is outstanding. The client is to get [`Refusal::response`],
    /// and both connections are to be closed. The contents of `out` need not be sent.
    pub fn request(&mut self, input: &[u8], out: &mut Output) -> Result<(), Refusal> {
        let mut at = 0;
        while at < input.len() {
            let before = out.len();
            let outcome = self.request_part(input, &mut at, out);
            if let Some(exchanges) = &mut self.exchanges {
                exchanges.on_request_bytes(out.len() - before);
            }
            if let Err(fault) = outcome {
                if self.plan.strict {
                    return self.refuse(fault);
                }
                (self.up, self.down) = (Up::Copy, Down::Copy);
            }
        }
        Ok(())
    }

    /// Handles the end of the client's input.
    ///
    /// # Errors
    /// Like [`Self::request`], if the input ended within a head.
    pub fn request_end(&mut self, out: &mut Output) -> Result<(), Refusal> {
        let held = self.request.section.take();
        if !self.plan.strict || self.up == Up::Copy {
            out.insert(&held);
        } else if self.up == Up::Head && held.iter().any(|byte| !matches!(byte, b'\r' | b'\n')) {
            return self.refuse(bad("the request ends within its headers"));
        }
        Ok(())
    }

    /// Whether the client's input is still needed. Returns false after a refused request, whose error
    /// response follows the responses to the earlier requests.
    #[must_use]
    pub fn wants_requests(&self) -> bool {
        self.up != Up::Refused
    }

    /// The number of bytes in a request's incomplete head.
    #[must_use]
    pub fn held(&self) -> usize {
        self.request.section.held().len()
    }

    /// The number of the request whose head is incomplete, if the client has no reason to delay it: all earlier requests
    /// have their responses.
    #[must_use]
    pub fn awaited_head(&self) -> Option<u64> {
        (self.plan.strict && self.request.section.has_text() && self.is_idle()).then_some(self.sent)
    }

    /// Refuses an incomplete head.
    ///
    /// # Errors
    /// Like [`Self::request`].
    pub fn refuse_head(&mut self, fault: Fault) -> Result<(), Refusal> {
        self.refuse(fault)
    }

    /// Whether every request has its complete response, so that nothing is lost if the server closes now.
    #[must_use]
    pub fn has_no_open_request(&self) -> bool {
        self.down == Down::Head && self.completed == self.sent && self.response.section.held().is_empty()
    }

    /// Whether all responses are complete, and no request is in progress. A response may be complete before
    /// its request's body is.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.up == Up::Head && self.has_no_open_request()
    }

    /// Whether a request was sent on that has not got its complete response.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.completed < self.sent
    }

    /// Whether a response is missing, or shorter than it should be.
    #[must_use]
    pub fn has_incomplete_response(&self) -> bool {
        self.is_waiting() && !matches!(self.down, Down::Body(Body::UntilClose))
    }

    /// Whether the next bytes from the server are the head of a response.
    #[must_use]
    pub fn awaits_response(&self) -> bool {
        self.down == Down::Head && self.is_waiting()
    }

    /// Whether it is the client's turn to send more of a request's body.
    #[must_use]
    pub fn awaits_request_body(&self) -> bool {
        matches!(self.up, Up::Body(_) | Up::Trailer) && !self.expecting
    }

    /// Whether a response has begun since the last call.
    pub fn take_response_started(&mut self) -> bool {
        std::mem::take(&mut self.response_started)
    }

    /// The number of responses since the last call, from 1xx to 5xx.
    pub fn take_statuses(&mut self) -> [u32; 5] {
        std::mem::take(&mut self.statuses)
    }

    /// The status of the latest final response, if there was one since the last call.
    pub fn take_last_status(&mut self) -> Option<u16> {
        self.last_status.take()
    }

    /// Whether there were requests, and every one has its complete response.
    #[must_use]
    pub fn has_completed_all(&self) -> bool {
        self.sent > 0 && self.has_no_open_request()
    }

    fn request_part(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<(), Fault> {
        match &mut self.up {
            Up::Head => self.request_head(input, at, out)?,
            Up::Body(body) => {
                self.expecting = false;
                let (count, next) = body.scan(&input[*at..]);
                out.input(*at..*at + count);
                *at += count;
                self.after_request_part(next?);
            }
            Up::Trailer => {
                if self.request.trailer(input, at, out)? {
                    self.after_request_part(Next::End);
                }
            }
            Up::Waiting => return Err(bad("data after a CONNECT or Upgrade request, before its response")),
            Up::Copy => {
                out.insert(&self.request.section.take());
                out.input(*at..input.len());
                *at = input.len();
            }
            Up::Refused => *at = input.len(),
        }
        Ok(())
    }

    fn request_head(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<(), Fault> {
        let strict = self.plan.strict;
        if let Some(exchanges) = &mut self.exchanges {
            exchanges.on_request_start();
        }
        check_beginning(self.request.section.held(), &input[*at..], strict)?;
        let Some((location, next)) = self.request.section.read(input, *at, &mut self.request.head)? else {
            *at = input.len();
            return Ok(());
        };
        if location == Location::Held {
            *at = next;
        }
        let parsed = &self.request.head;
        let meaning = parsed.finish()?;
        let mut head = Head::new(input, self.request.section.held(), &location, out);
        if meaning.absolute && !hosts_agree(head.bytes()) {
            return Err(bad("the request target and the Host header do not match"));
        }
        if strict && self.hosts.as_ref().is_some_and(|hosts| !hosts.contains(host_in(head.bytes()))) {
            return Err(Fault {
                status: 421,
                reason: "the handshake was for another host; use a new connection",
            });
        }
        // If responses are copied without being parsed, requests need not be matched with them.
        if self.down != Down::Copy && !self.pending.push(meaning.kind) {
            return Err(Fault { status: 503, reason: "too many pipelined requests" });
        }
        let from = if strict { parsed.leading_bytes() } else { 0 };
        // Responses that are copied without being read cannot be matched either.
        if let (Some(exchanges), true) = (&mut self.exchanges, self.down != Down::Copy) {
            exchanges.on_request_head(&head.bytes()[from..]);
        }
        edit::request(&mut head, from, parsed, self.plan.forwarded, &self.own);
        *at = next;
        self.sent += 1;
        self.kind = meaning.kind;
        self.expecting = parsed.expects() && meaning.body.is_some();
        self.request.begin(RequestHead::new(strict));
        match meaning.body {
            Some(body) => self.up = Up::Body(body),
            None => self.after_request_part(Next::End),
        }
        Ok(())
    }

    fn after_request_part(&mut self, next: Next) {
        match next {
            Next::More => {}
            Next::Trailer => self.up = Up::Trailer,
            Next::End => {
                let tunnel = matches!(self.kind, Kind::Connect | Kind::Upgrade);
                // If the response arrived before the end of its request, it did not start a tunnel.
                let completed = self.completed == self.sent;
                self.up = match self.down {
                    _ if !tunnel || completed => Up::Head,
                    Down::Copy => Up::Copy,
                    _ => Up::Waiting,
                };
            }
        }
    }

    /// Refuses the current request: at once, or after the responses to those before it.
    fn refuse(&mut self, fault: Fault) -> Result<(), Refusal> {
        let within = matches!(self.up, Up::Body(_) | Up::Trailer);
        let due = if within { self.sent - 1 } else { self.sent };
        self.up = Up::Refused;
        self.request.section.take();
        if self.completed < due {
            self.refusal = Some(Pending { fault, due });
            return Ok(());
        }
        Err(Refusal::new(fault, self.completed == due && self.down == Down::Head))
    }
}

impl<Parsed> Reading<Parsed> {
    fn new(head: Parsed, strict: bool) -> Self {
        Self { section: Section::default(), head, trailer: Trailer { strict, fields: 0 } }
    }

    /// Drops a head that was sent on; the next one is read into `head`.
    fn begin(&mut self, head: Parsed) {
        self.section.take();
        self.head = head;
        self.trailer.fields = 0;
    }

    /// Reads a trailer section and passes it on. Returns whether it is complete.
    fn trailer(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<bool, Fault> {
        let Some((location, next)) = self.section.read(input, *at, &mut self.trailer)? else {
            *at = input.len();
            return Ok(false);
        };
        match location {
            Location::Input(range) => out.input(range),
            Location::Held => out.insert(self.section.held()),
        }
        self.section.take();
        *at = next;
        Ok(true)
    }
}

/// Checks the first bytes of a request: those that are held, and the new ones.
pub(super) fn check_beginning(held: &[u8], more: &[u8], strict: bool) -> Result<(), Fault> {
    if strict {
        return match more.first() {
            Some(0x16) if held.is_empty() => Err(bad("TLS on a port that expects plain HTTP")),
            Some(byte) if held.is_empty() && !is_token(&[*byte]) && !matches!(byte, b'\r' | b'\n') => {
                Err(bad("not an HTTP request"))
            }
            _ => Ok(()),
        };
    }
    if held.len() >= BEGINNING_MAX {
        return Ok(());
    }
    let beginning = || held.iter().chain(more).skip_while(|byte| matches!(byte, b'\r' | b'\n'));
    let fits = |method: &&str| {
        beginning().zip(method.bytes()).all(|(byte, wanted)| byte.to_ascii_uppercase() == wanted)
    };
    if METHODS.iter().any(fits) { Ok(()) } else { Err(bad("unknown method")) }
}
