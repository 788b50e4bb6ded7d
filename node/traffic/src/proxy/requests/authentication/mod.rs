//! The stage in which an authentication service decides on a request. The client's body waits meanwhile.
//!
//! The subrequest is forwarded like any other, with retries and pooled connections, under the key of its exchange.

use std::sync::Arc;

use cygnet_config::model::Auth;

use super::client::ClientFacts;
use super::forwarding::Forwarding;
use super::outcome;
use super::route::{Criteria, Route};
use super::sink::{ClientReuse, Progress, ResponseHead, ResponseSink};
use super::transaction::{Memory, Step, Transaction};
use crate::ending::{By, End, Phase};
use crate::http::message::ParsedRequest;
use crate::http::rules::AuthResponse;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::worker_local::WorkerLocal;

/// The largest body of a response, such as a login form.
const BODY_MAX: usize = 256 * 1024;

pub(super) struct Authentication {
    /// The subrequest.
    pub(super) tx: Transaction,
    pub(super) forwarding: Forwarding,
    settings: Arc<Auth>,
    response: Collected,
}

#[derive(Default)]
struct Collected {
    status: u16,
    lines: Vec<u8>,
    body: Vec<u8>,
}

impl Authentication {
    /// The outgoing head of `protected` is that of the subrequest.
    pub(super) fn begin(
        route: Route,
        settings: Arc<Auth>,
        protected: &Transaction,
        client: &impl ClientFacts,
        local: &mut WorkerLocal,
    ) -> Box<Self> {
        let tx = Transaction::new(protected.key, protected.owner, Memory::default(), local.now);
        let mut stage = Box::new(Self {
            tx,
            forwarding: Forwarding::default(),
            settings,
            response: Collected::default(),
        });
        let Self { tx, forwarding, .. } = &mut *stage;
        tx.timeout_max = route.http().and_then(|http| http.subrequest_timeout);
        tx.route = Some(route);
        tx.is_subrequest = true;
        match ParsedRequest::parse(&protected.outgoing.head) {
            Ok(ParsedRequest { head, facts }) => {
                (tx.head, tx.outgoing.head, tx.facts) = (head.to_vec(), head.to_vec(), facts);
                tx.outgoing.begin(facts.body);
                forwarding.begin(tx, Criteria::default(), client, local);
            }
            // The added lines have made the head too long.
            Err(fault) => forwarding.fail(tx, fault, End::new(By::Proxy, Phase::Request), local),
        }
        stage
    }

    /// Ends the subrequest of a client that has left.
    pub(super) fn abandon(&mut self, end: End, client: &impl ClientFacts, local: &WorkerLocal) {
        self.tx.trace.end.get_or_insert(end);
        self.forwarding.observe_departure(&mut self.tx, client, local);
        outcome::record(&mut self.tx, client, local);
    }

    pub(super) fn advance(
        &mut self,
        protected: &mut Transaction,
        client: &impl ClientFacts,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) -> Step {
        let step = self.forwarding.advance(&mut self.tx, &mut self.response, client, buffers, local);
        if !matches!(step, Step::Yield(_)) {
            outcome::record(&mut self.tx, client, local);
        }
        let failure = match step {
            _ if self.response.body.len() > BODY_MAX => {
                format!("its response has more than {} KiB", BODY_MAX / 1024)
            }
            step @ Step::Yield(_) => return step,
            Step::End(Progress::Complete) if self.response.status >= 500 => {
                format!("it responds with status {}", self.response.status)
            }
            Step::End(Progress::Complete) => {
                let Collected { status, lines, body } = std::mem::take(&mut self.response);
                let response =
                    AuthResponse { settings: Arc::clone(&self.settings), status, lines, body: body.into() };
                if self.tx.responder.reuse == ClientReuse::Needed
                    && protected.responder.reuse == ClientReuse::Allowed
                {
                    protected.responder.reuse = ClientReuse::Needed;
                }
                response.write_cookies(&mut protected.responder.auth_cookies);
                protected.history.auth.push(response);
                return Step::Decide;
            }
            Step::Fail(fault) => fault.reason.to_owned(),
            // The client has left, or is to retry with the process that has taken over.
            step @ (Step::End(_) | Step::Decide | Step::Download) => {
                protected.trace.end = self.tx.trace.end;
                return step;
            }
        };
        protected.report(&format!("authentication service {}: {failure}", self.settings.service), local);
        protected.history.auth.push(AuthResponse::failed(Arc::clone(&self.settings)));
        Step::Decide
    }
}

impl ResponseSink for Collected {
    fn capacity(&self) -> usize {
        BODY_MAX
    }

    fn interim(&mut self, _: &[u8]) {}

    fn head(&mut self, head: &ResponseHead<'_>) {
        let status_line = memchr::memchr(b'\n', head.lines).map_or(0, |end| end + 1);
        (self.status, self.lines) = (head.status, head.lines[status_line..].to_vec());
    }

    fn data(&mut self, data: &[u8]) {
        self.body.extend_from_slice(data);
    }

    fn end(&mut self, _: &[u8]) {}
}
