//! Leads a request to its site, and has the site's rules decide on it.

use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_config::model::{Service, TlsListen};

use super::admission::{Coverage, coverage_of, leads_elsewhere};
use crate::access::bans::BanList;
use crate::access::may_pass;
use crate::http::rules::{
    self, Denial, LocalResponse, Matched, Origin, Request, Rules, Scratch, Target, path,
};
use crate::outcome::Outcome;
use crate::plan::model::ServicePlan;
use crate::tls::ClientPolicy;

/// The path of ACME's http-01 challenges (RFC 8555 section 8.3). Servers may obtain certificates of their own.
const ACME_CHALLENGES: &[u8] = b"/.well-known/acme-challenge/";

pub type Action<'a> = rules::Action<'a, Arc<ServicePlan>>;
pub type Forward<'a> = rules::Forward<'a, Arc<ServicePlan>>;

/// What happens to a request.
#[derive(Debug)]
pub struct Decision<'a> {
    /// The site of the request's host. Without one, the service or port that the client has connected to.
    pub site: &'a Arc<ServicePlan>,
    pub matched: Matched,
    pub origin: Origin,
    pub action: Action<'a>,
}

/// Like [`dispatch`], for a connection that has passed the TLS routes of `front`.
pub fn dispatch_routed<'a>(
    front: &ServicePlan,
    entry: &'a Arc<ServicePlan>,
    request: &Request<'_>,
    bans: &BanList,
    scratch: &'a mut Scratch,
    now: Time,
) -> Decision<'a> {
    // The access list may have changed since the handshake. A service's own list is applied with its rules.
    if !Arc::ptr_eq(&front.state, &entry.state) && !may_pass(front.clients.as_ref(), request.origin.client) {
        return refuse(entry, Denial::ClientDenied, request, scratch);
    }
    if request.url().is_some_and(|url| leads_elsewhere(front, entry, url.name())) {
        return refuse(entry, Denial::OtherRoute, request, scratch);
    }
    dispatch(entry, request, bans, scratch, now)
}

/// Decides on a request. `entry` is the service or the port of sites that the client has connected to.
pub fn dispatch<'a>(
    entry: &'a Arc<ServicePlan>,
    request: &Request<'_>,
    bans: &BanList,
    scratch: &'a mut Scratch,
    now: Time,
) -> Decision<'a> {
    let Some(url) = request.url().filter(|_| request.method != b"CONNECT") else {
        let denial = if request.method == b"CONNECT" { Denial::Connect } else { Denial::InvalidTarget };
        return refuse(entry, denial, request, scratch);
    };
    if let Some(body) = entry.challenges.key_authorization(url.path).filter(|_| request.method == b"GET") {
        let response = LocalResponse {
            status: 200,
            headers: b"Content-Type: text/plain\r\n",
            needs_date: true,
            body,
            reason: "",
            outcome: Outcome::LocalResponse,
        };
        return Decision {
            site: entry,
            matched: Matched::default(),
            origin: request.origin,
            action: Action::Respond(response),
        };
    }
    let (site, redirect) = match entry.sites.as_ref().map(|sites| sites.host(url.name())) {
        None => (entry, None),
        Some(None) => {
            entry.state.unknown_hosts.record(url.name(), now);
            return refuse(entry, Denial::UnknownHost, request, scratch);
        }
        // Browsers reuse a connection for all names of its certificate, so the handshake may have been another site's.
        Some(Some(found)) if request.tls.is_some_and(|tls| tls.verification.policy != found.policy) => {
            return refuse(&found.site, Denial::OtherHandshake, request, scratch);
        }
        Some(Some(found)) => {
            let is_challenge = is_acme_challenge(url.path) && found.policy == ClientPolicy::default();
            (&found.site, found.redirect.as_ref().filter(|_| !is_challenge))
        }
    };
    let origin = match site.rules.as_ref().map_or(Ok(request.origin), |rules| rules.origin(request)) {
        Ok(origin) => origin,
        Err(denial) => return refuse(site, denial, request, scratch),
    };
    let request = &Request { origin, ..*request };
    // Any other client was checked when it connected.
    if origin.is_proxied && bans.refuses(origin.client.ip()) {
        return refuse(site, Denial::Banned, request, scratch);
    }
    // A client that uses HTTPS with the proxy in front would be redirected forever.
    let verifies_clients = || site.settings.tls.as_ref().is_some_and(TlsListen::verifies_clients);
    let redirect = redirect.filter(|_| !origin.is_https || verifies_clients());
    if redirect.is_none() && !site.covers(request) {
        return refuse(site, Denial::OtherHandshake, request, scratch);
    }
    let (matched, action) = match (&site.rules, redirect) {
        (Some(rules), None) => rules.decide(site, (request, url), scratch, now),
        (Some(rules), Some(location)) => {
            (Matched::default(), Action::Respond(rules.redirect(location, (request, url), scratch)))
        }
        (None, _) => return refuse(site, Denial::NoRule, request, scratch),
    };
    Decision { site, matched, origin, action }
}

/// Whether every server takes the path for that of a challenge, and none for a way out of that folder.
fn is_acme_challenge(path: &[u8]) -> bool {
    path.starts_with(ACME_CHALLENGES) && path::is_plain(&path[ACME_CHALLENGES.len() - 1..])
}

fn refuse<'a>(
    site: &'a Arc<ServicePlan>,
    denial: Denial,
    request: &Request<'_>,
    scratch: &'a mut Scratch,
) -> Decision<'a> {
    let response = match &site.rules {
        Some(rules) => rules.refuse(denial, request, scratch),
        None => LocalResponse::from(denial),
    };
    Decision { site, matched: Matched::default(), origin: request.origin, action: Action::Respond(response) }
}

impl Target for Arc<ServicePlan> {
    fn settings(&self) -> &Service {
        &self.settings
    }

    fn rules(&self) -> Option<&Rules<Self>> {
        self.rules.as_ref()
    }

    fn covers(&self, request: &Request<'_>) -> bool {
        coverage_of(self, request) != Coverage::Uncovered
    }

    fn usable_servers(&self, now: Time) -> usize {
        let servers = self.regular().iter();
        servers.filter(|server| server.source.is_ok() && !server.is_away(now, &self.settings)).count()
    }
}

#[cfg(test)]
mod tests;
