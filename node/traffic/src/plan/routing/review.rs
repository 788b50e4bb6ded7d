//! Decides whether a plan would still admit the client of an open connection, flow or request
//! (`docs/reference/config-apply.md`).
//!
//! Only a refusal of the client counts. A removed service, another route or a limit ends nothing.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cygnet_base::time::Time;
use cygnet_config::model::TlsListen;
use serde::{Deserialize, Serialize};

use crate::access::may_pass;
use crate::http::message::ParsedRequest;
use crate::http::rules::{Action, FileRequest, History, Origin, Request, Scratch, host_in};
use crate::plan::model::{Plan, Role, ServicePlan};
use crate::tls::{ClientFacts, PeerChain, Session};

/// What has let a connection or a request in. An old process passes it on as JSON: add fields, and change none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Admitted {
    pub(crate) peer: SocketAddr,
    /// The sender of the PROXY protocol header that has named `peer`.
    pub(crate) proxy: Option<SocketAddr>,
    /// The service whose TLS route the client has taken.
    pub(crate) front: Option<String>,
    /// The site or service that the client has addressed.
    pub(crate) entry: Option<String>,
    pub(crate) tls: Option<Handshake>,
    pub(crate) target: Option<Target>,
    /// The head, if this is a request.
    pub(crate) request: Option<Vec<u8>>,
    /// The names of the request's file or script, with its own path last. They need not be UTF-8.
    #[serde(default)]
    pub(crate) found: Vec<OsString>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Handshake {
    /// Empty if the client has sent none.
    pub(crate) server_name: String,
    pub(crate) chain: Option<PeerChain>,
}

/// The service whose access lists were applied when a server was selected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Target {
    service: String,
    server: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Review {
    Admitted,
    /// With the reason.
    Refused(String),
    /// A password is being hashed, so the review has to be repeated.
    Undecided,
}

/// Changes whenever a review may have another result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessVersion {
    generation: u64,
    files: u64,
}

impl Target {
    /// `service` may be of an older plan. `None` if it is gone, or if the client has the server for refused clients.
    pub(crate) fn of(service: &ServicePlan, position: Option<usize>, plan: &Plan) -> Option<Self> {
        if position.is_some_and(|position| service.role(position) == Role::Abuse) {
            return None;
        }
        let current = plan.version_of(service)?;
        let former = position.and_then(|position| service.servers.get(position));
        let server = former.and_then(|former| current.servers.iter().find(|server| server.is(former)));
        Some(Self { service: current.name.to_string(), server: server.map(|server| server.name.to_string()) })
    }
}

impl Admitted {
    /// Gives the services their `current` names, and forgets those that have none.
    pub fn rename(&mut self, current: impl Fn(&str) -> Option<String>) {
        self.front = self.front.as_deref().and_then(&current);
        self.entry = self.entry.as_deref().and_then(&current);
        let target = self.target.take();
        self.target = target.and_then(|target| Some(Target { service: current(&target.service)?, ..target }));
    }

    #[must_use]
    pub fn review(&self, plan: &Plan, scratch: &mut Scratch, now: Time) -> Review {
        let front = self.front.as_deref().and_then(|name| plan.service(name));
        let entry = self.entry.as_deref().and_then(|name| plan.service(name));
        let target = self.target.as_ref().and_then(|target| plan.service(&target.service));
        if let Some((proxy, listener)) = self.proxy.zip(front.or(entry))
            && !may_pass(listener.fronts.as_ref(), proxy)
        {
            return Review::Refused(format!("`accept_proxy` no longer permits its proxy {}", proxy.ip()));
        }
        if front.is_some_and(|front| front.refuses(self.peer, None)) {
            return denied();
        }
        if let Some(reason) = entry.into_iter().chain(target).find_map(|it| self.certificate_refusal(it)) {
            return Review::Refused(format!("its certificate is no longer accepted: {reason}"));
        }
        let (origin, review) = match (entry, &self.request) {
            (Some(site), Some(head)) => self.review_request(site, head, scratch, now),
            (None, Some(_)) => return Review::Admitted,
            (_, None) => (self.peer, Review::Admitted),
        };
        let server = self.target.as_ref().and_then(|target| target.server.as_deref());
        let refuses = |service: &Arc<ServicePlan>| {
            service.refuses(origin, service.servers.iter().position(|it| Some(&*it.name) == server))
        };
        if target.is_some_and(refuses) { denied() } else { review }
    }

    fn certificate_refusal(&self, service: &ServicePlan) -> Option<&'static str> {
        let (tls, context) = (self.tls.as_ref()?, service.tls.as_ref()?.as_ref().ok()?);
        if !service.verifies_clients() {
            return None;
        }
        let name = self.request.as_deref().map_or(tls.server_name.as_bytes(), host_in);
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        context.refusal(name.trim_end_matches('.'), tls.chain.as_ref())
    }

    /// Has the rules decide again. Also returns the client, whom a trusted proxy may have named.
    fn review_request(
        &self,
        site: &Arc<ServicePlan>,
        head: &[u8],
        scratch: &mut Scratch,
        now: Time,
    ) -> (SocketAddr, Review) {
        let (Some(rules), Ok(parsed)) = (&site.rules, ParsedRequest::parse(head)) else {
            return (self.peer, Review::Admitted);
        };
        let history = History::uncounted();
        let mut request = Request {
            method: parsed.method(),
            target: parsed.target(),
            host: parsed.host(),
            fields: parsed.lines(),
            content_length: None,
            origin: Origin::direct(self.peer, self.tls.is_some()),
            tls: self.tls.as_ref().map(|_| ClientFacts::default()),
            history: &history,
        };
        let (Some(url), Ok(origin)) = (request.url(), rules.origin(&request)) else {
            return (self.peer, Review::Admitted);
        };
        request.origin = origin;
        let after_lookup = match rules.decide(site, (&request, url), scratch, now).1 {
            Action::Serve(file, _) => self.history_after_lookup(&file),
            action => return (origin.client, review_of(&action)),
        };
        let Some(history) = &after_lookup else { return (origin.client, Review::Admitted) };
        let request = Request { history, ..request };
        (origin.client, review_of(&rules.decide(site, (&request, url), scratch, now).1))
    }

    /// The request's history if the lookup of `file` had found the same again. `None` if it has another route now.
    fn history_after_lookup(&self, file: &FileRequest) -> Option<History> {
        let (path, other_names) = self.found.split_last()?;
        let candidate = file.wanted.candidates.iter().find(|candidate| candidate.path == *path)?;
        let mut history = History::uncounted();
        match candidate.script(&file.root) {
            Some(mut script) => {
                script.other_names = other_names.iter().map(PathBuf::from).collect();
                history.script = Some(Box::new((Arc::clone(&file.wanted.directory), script)));
            }
            None => history.files = self.found.iter().map(PathBuf::from).collect(),
        }
        Some(history)
    }
}

fn review_of<T>(action: &Action<'_, T>) -> Review {
    match action {
        Action::Respond(response) if matches!(response.status, 401 | 403) => {
            Review::Refused(format!("its request would now get status {}", response.status))
        }
        Action::Wait(_) => Review::Undecided,
        _ => Review::Admitted,
    }
}

fn denied() -> Review {
    Review::Refused(DENIED.to_owned())
}

/// The reason for a client that [`ServicePlan::refuses`].
pub(crate) const DENIED: &str = "an access list no longer permits it";

impl ServicePlan {
    /// Whether the access lists refuse a client that has the server at this position.
    #[must_use]
    pub fn refuses(&self, client: SocketAddr, position: Option<usize>) -> bool {
        let has_abuse_server = position.is_some() && position == self.abuse;
        let of_server = position.and_then(|position| self.servers.get(position)?.acl.as_ref());
        let is_permitted = may_pass(self.clients.as_ref(), client) && may_pass(of_server, client);
        !(is_permitted || has_abuse_server || self.settings.quirks.keeps_refused_clients)
    }

    fn verifies_clients(&self) -> bool {
        self.settings.tls.as_ref().is_some_and(TlsListen::verifies_clients)
    }
}

impl Plan {
    #[must_use]
    pub fn access_version(&self) -> AccessVersion {
        AccessVersion { generation: self.generation, files: self.file_changes.load(Ordering::Acquire) }
    }

    /// Why the certificate in a `session` with the server at `position` is not accepted any more. `service` may be of an older
    /// plan.
    pub(crate) fn server_refusal(
        &self,
        service: &ServicePlan,
        position: usize,
        session: &Session,
    ) -> Option<&'static str> {
        let former = service.servers.get(position)?;
        let server = self.version_of(service)?.servers.iter().find(|server| server.is(former))?;
        server.tls.as_ref()?.as_ref().ok()?.refusal(session.server_chain()?)
    }

    /// Whether a review can end anything.
    #[must_use]
    pub fn needs_reviews(&self) -> bool {
        let mut services = self.services.iter().filter(|it| !it.settings.quirks.keeps_refused_clients);
        services.any(|service| {
            let has_list = service.clients.is_some() || service.fronts.is_some();
            let of_server = service.servers.iter().any(|it| it.acl.is_some() || it.tls.is_some());
            has_list || of_server || service.verifies_clients() || service.balances_requests()
        })
    }
}
