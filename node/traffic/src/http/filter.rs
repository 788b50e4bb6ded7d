//! The HTTP of one connection: both directions, and the state that they share.

mod answers;

use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::model::Forwarded;

use super::HttpPlan;
use super::awaited::{Awaited, Kind};
use super::body::{Body, Next};
use super::edit::{self, Head, OwnLines};
use super::exchange::Exchanges;
use super::output::Output;
use super::refusal::{Fault, Refusal, bad};
use super::request::{RequestHead, Trailer, hosts_agree};
use super::response::ResponseHead;
use super::section::{Place, Section, is_token};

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
    awaited: Awaited,
    /// How many requests had their head sent on.
    sent: u64,
    /// How many of these have their complete answer.
    answered: u64,
    refusal: Option<Pending>,
    /// Whether an answer has begun since that was last asked.
    has_begun: bool,
    /// For the log; `None` costs nothing.
    pub exchanges: Option<Box<Exchanges>>,
}

/// The part of a direction that is read in lines.
#[derive(Debug)]
pub(super) struct Reading<Facts> {
    pub(super) section: Section,
    head: Facts,
    trailer: Trailer,
}

/// The direction to the server.
#[derive(Debug, PartialEq, Eq)]
enum Up {
    Head,
    Body(Body),
    Trailer,
    /// The answer decides whether the next bytes belong to a tunnel or to another request.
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

/// A refusal that has to wait for the answers to this many requests.
#[derive(Clone, Copy, Debug)]
struct Pending {
    fault: Fault,
    due: u64,
}

impl Filter {
    /// For a client with this address, over TLS or not.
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
            awaited: Awaited::default(),
            sent: 0,
            answered: 0,
            refusal: None,
            has_begun: false,
            exchanges: None,
        }
    }

    /// Takes bytes of the client, and appends what is to be sent to the server to `out`. All of `input` is
    /// handled.
    ///
    /// # Errors
    /// The request is refused, and no answer before it is outstanding. The client is to get
    /// [`Refusal::response`], and both connections are to be closed. What is in `out` need not be sent.
    pub fn request(&mut self, input: &[u8], out: &mut Output) -> Result<(), Refusal> {
        let mut at = 0;
        while at < input.len() {
            let before = out.len();
            let outcome = self.request_part(input, &mut at, out);
            if let Some(exchanges) = &mut self.exchanges {
                exchanges.sends(out.len() - before);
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
            return self.refuse(bad("the request ends within its head"));
        }
        Ok(())
    }

    /// Whether the client's input is still needed. `false`: its last request is refused. It is told so after
    /// the answers before; until then nothing has to be read from it.
    #[must_use]
    pub fn wants_requests(&self) -> bool {
        self.up != Up::Refused
    }

    /// The number of bytes in a request's incomplete head.
    #[must_use]
    pub fn held(&self) -> usize {
        self.request.section.held().len()
    }

    /// Refuses an incomplete head, because there is no room for more of them.
    ///
    /// # Errors
    /// Like [`Self::request`].
    pub fn refuse_head(&mut self) -> Result<(), Refusal> {
        self.refuse(Fault { status: 503, reason: "too many long heads are on their way; try again" })
    }

    /// Whether every request has its complete answer, so that nothing is lost if the server closes now.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.down == Down::Head && self.answered == self.sent && self.response.section.held().is_empty()
    }

    /// Whether also no request is in progress: one may be answered before its body is complete.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.up == Up::Head && self.is_at_rest()
    }

    /// Whether a request was sent on that has not got its complete answer.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.answered < self.sent
    }

    /// Whether an answer is missing, or shorter than it should be.
    #[must_use]
    pub fn lacks_an_answer(&self) -> bool {
        self.is_waiting() && !matches!(self.down, Down::Body(Body::UntilClose))
    }

    /// Whether the next thing to come from the server is the head of an answer.
    #[must_use]
    pub fn awaits_an_answer(&self) -> bool {
        self.down == Down::Head && self.is_waiting()
    }

    /// Whether it is the client's turn to send more of a request's body.
    #[must_use]
    pub fn awaits_a_body(&self) -> bool {
        matches!(self.up, Up::Body(_) | Up::Trailer) && !self.expecting
    }

    /// Whether an answer has begun since this was last asked.
    pub fn has_begun_an_answer(&mut self) -> bool {
        std::mem::take(&mut self.has_begun)
    }

    /// Whether there were requests, and every one has its complete answer.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.sent > 0 && self.is_at_rest()
    }

    fn request_part(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<(), Fault> {
        match &mut self.up {
            Up::Head => self.request_head(input, at, out)?,
            Up::Body(body) => {
                self.expecting = false;
                let (count, next) = body.look(&input[*at..]);
                out.input(*at..*at + count);
                *at += count;
                self.after_request_part(next?);
            }
            Up::Trailer => {
                if self.request.trailer(input, at, out)? {
                    self.after_request_part(Next::End);
                }
            }
            Up::Waiting => return Err(bad("bytes after a request for a tunnel, and before its answer")),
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
            exchanges.begins();
        }
        check_beginning(self.request.section.held(), &input[*at..], strict)?;
        let Some((place, next)) = self.request.section.read(input, *at, &mut self.request.head)? else {
            *at = input.len();
            return Ok(());
        };
        if place == Place::Held {
            *at = next;
        }
        let facts = &self.request.head;
        let meaning = facts.finish()?;
        let mut head = Head::new(input, self.request.section.held(), &place, out);
        if meaning.absolute && !hosts_agree(head.bytes()) {
            return Err(bad("the target and Host name different hosts"));
        }
        // If answers are copied without being read, requests need not be matched with them.
        if self.down != Down::Copy && !self.awaited.push(meaning.kind) {
            return Err(Fault { status: 503, reason: "too many requests without an answer" });
        }
        let from = if strict { facts.leading_bytes() } else { 0 };
        // Answers that are copied without being read cannot be matched either.
        if let (Some(exchanges), true) = (&mut self.exchanges, self.down != Down::Copy) {
            exchanges.asks(&head.bytes()[from..]);
        }
        edit::request(&mut head, from, facts, self.plan.forwarded, &self.own);
        *at = next;
        self.sent += 1;
        self.kind = meaning.kind;
        self.expecting = facts.expects() && meaning.body.is_some();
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
                // If the answer arrived before the end of its request, it did not start a tunnel.
                let answered = self.answered == self.sent;
                self.up = match self.down {
                    _ if !tunnel || answered => Up::Head,
                    Down::Copy => Up::Copy,
                    _ => Up::Waiting,
                };
            }
        }
    }

    /// Refuses the current request: at once, or after the answers to those before it.
    fn refuse(&mut self, fault: Fault) -> Result<(), Refusal> {
        let within = matches!(self.up, Up::Body(_) | Up::Trailer);
        let due = if within { self.sent - 1 } else { self.sent };
        self.up = Up::Refused;
        self.request.section.take();
        if self.answered < due {
            self.refusal = Some(Pending { fault, due });
            return Ok(());
        }
        Err(Refusal::new(fault, self.answered == due && self.down == Down::Head))
    }
}

impl<Facts> Reading<Facts> {
    fn new(head: Facts, strict: bool) -> Self {
        Self { section: Section::default(), head, trailer: Trailer { strict, fields: 0 } }
    }

    /// Drops a head that was sent on; the next one is read into `head`.
    fn begin(&mut self, head: Facts) {
        self.section.take();
        self.head = head;
        self.trailer.fields = 0;
    }

    /// Reads a trailer section and passes it on. Returns whether it is complete.
    fn trailer(&mut self, input: &[u8], at: &mut usize, out: &mut Output) -> Result<bool, Fault> {
        let Some((place, next)) = self.section.read(input, *at, &mut self.trailer)? else {
            *at = input.len();
            return Ok(false);
        };
        match place {
            Place::Input(range) => out.input(range),
            Place::Held => out.insert(self.section.held()),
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
            Some(0x16) if held.is_empty() => Err(bad("TLS where HTTP without TLS is expected")),
            Some(byte) if held.is_empty() && !is_token(&[*byte]) && !matches!(byte, b'\r' | b'\n') => {
                Err(bad("something else than an HTTP request"))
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
    if METHODS.iter().any(fits) { Ok(()) } else { Err(bad("no method that is known")) }
}
