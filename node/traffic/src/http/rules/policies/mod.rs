//! The policies of a service: restrictions and header edits that apply whichever rule routes a request.
//!
//! The rule is selected first, and without them. [`matching`] then finds the policies of a request, and this module
//! applies their restrictions. Their header edits are layers of [`Edits`](super::Edits).

mod matching;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{self, ClientRate, HttpFile, Service};
use ipnet::IpNet;

use super::authentication::Authenticator;
use super::conditions::{ClientSet, Matcher};
use super::content::SharedContent;
use super::guards::{self, Owner, RateLimit};
use super::{Denial, PolicySet, Request, Resources};
use crate::access::is_unix;
use crate::clients::Rates;

#[derive(Debug)]
pub(super) struct Policies<T> {
    entries: Box<[Policy<T>]>,
    /// The restrictions and edits of requests that depend on the path or the query, and so see the rewritten target and
    /// the file too. A server would otherwise get a client's copy of a header that a policy sets for its path.
    follow_route: PolicySet,
    /// The restrictions that name their paths. A file that one of them names is restricted under every path.
    name_paths: PolicySet,
    /// The policies with `response_file`, which apply only once that file is found.
    name_file: PolicySet,
    /// Whether a condition or a login depends on the path.
    pub(super) reads_path: bool,
}

#[derive(Debug)]
struct Policy<T> {
    matcher: Matcher,
    denies: bool,
    allowed: Option<ClientSet>,
    rate: Option<RateLimit>,
    /// Whether the rate is for all clients together.
    is_total: bool,
    max_delay: Option<Duration>,
    passwords: Option<SharedContent>,
    authenticator: Option<Authenticator<T>>,
    max_body: Option<u64>,
    response_file: Option<PathBuf>,
}

pub(super) fn names_paths(policy: &model::Policy) -> bool {
    policy.restricts() && policy.when.has_path()
}

/// An exception keeps a request's headers unchanged also after a rewrite, but lifts no restriction of the new path.
fn follows_route(policy: &model::Policy) -> bool {
    let reads_target = |when: &model::Conditions| when.has_path() || !when.query.is_empty();
    if policy.restricts() {
        return policy.selector().conditions().any(reads_target);
    }
    !policy.request_headers.is_empty()
        && reads_target(&policy.when)
        && !policy.unless.iter().any(reads_target)
}

impl<T> Policies<T> {
    /// `None` for a service without policies. `targets` finds the authentication services.
    pub(super) fn new(
        service: &Service,
        targets: impl Fn(&str) -> Option<T>,
        resources: &mut impl Resources,
    ) -> Option<Self> {
        let policies = &service.policies;
        if policies.is_empty() {
            return None;
        }
        let all_that = |fits: fn(&model::Policy) -> bool| -> PolicySet {
            (0..policies.len()).filter(|at| fits(&policies[*at])).collect()
        };
        let entries = policies.iter().enumerate().map(|(position, policy)| Policy {
            matcher: Matcher::new(policy.selector(), resources),
            denies: policy.deny,
            allowed: (!policy.allow_clients.is_empty())
                .then(|| ClientSet::new(&policy.allow_clients, resources)),
            rate: policy
                .rate()
                .map(|rate| RateLimit { rate, counters: resources.policy_rates(position, rate) }),
            is_total: policy.total_rate.is_some(),
            max_delay: policy.max_delay,
            passwords: policy.basic_auth.as_ref().map(|path| resources.file(HttpFile::Passwords, path)),
            authenticator: policy.auth.as_ref().map(|auth| Authenticator {
                settings: Arc::new(auth.clone()),
                service: targets(&auth.service),
            }),
            max_body: policy.max_body.map(|size| size.0),
            response_file: policy.response_file.clone(),
        });
        Some(Self {
            entries: entries.collect(),
            follow_route: all_that(follows_route),
            name_paths: all_that(names_paths),
            name_file: (0..policies.len()).filter(|at| policies[*at].response_file.is_some()).collect(),
            reads_path: policies.iter().any(|policy| policy.selector().has_path() || policy.auth.is_some()),
        })
    }

    fn each(&self, matched: PolicySet) -> impl Iterator<Item = &Policy<T>> {
        matched.positions().map(|position| &self.entries[position])
    }

    /// Applies `deny` and `allow_clients`.
    pub(super) fn admit(&self, matched: PolicySet, request: &Request<'_>) -> Result<(), Denial> {
        for position in matched.positions() {
            let policy = &self.entries[position];
            let is_allowed = match &policy.allowed {
                Some(clients) => clients.contains(request.origin.client)?,
                None => !policy.denies,
            };
            if !is_allowed {
                return Err(request.history.blame_policy(position, Denial::Forbidden));
            }
        }
        Ok(())
    }

    /// Counts the request once against each rate, and holds it back until the last of them permits it.
    pub(super) fn count(&self, matched: PolicySet, request: &Request<'_>, now: Time) -> Result<(), Denial> {
        let Request { history, origin, .. } = request;
        for position in matched.positions() {
            let policy = &self.entries[position];
            let Some(RateLimit { rate, counters }) = &policy.rate else { continue };
            // This finds the policy itself, or another one with the same `rate_counter`.
            let has_counted = |(other, policy): (usize, &Policy<T>)| {
                history.counted.get().contains(other)
                    && policy.rate.as_ref().is_some_and(|it| Arc::ptr_eq(&it.counters, counters))
            };
            if history.counted.get() != PolicySet::default()
                && self.entries.iter().enumerate().any(has_counted)
            {
                continue;
            }
            let client = match origin.client {
                _ if policy.is_total => Rates::EVERYONE,
                client if is_unix(client) => continue,
                client => client.ip(),
            };
            history.counted.set(history.counted.get().with(position));
            let start = match policy.max_delay {
                Some(max_delay) => counters.schedule(client, *rate, max_delay, now),
                None => counters.admit(client, *rate, now).then_some(now),
            };
            let start =
                start.ok_or_else(|| history.blame_policy(position, Denial::TooManyRequests(rate.within)))?;
            history.delayed_until.set(history.delayed_until.get().max(start));
        }
        if history.delay(now).is_zero() { Ok(()) } else { Err(Denial::Delayed) }
    }

    pub(super) fn authenticate(&self, matched: PolicySet, request: &Request<'_>) -> Result<(), Denial> {
        matched.positions().try_for_each(|position| {
            guards::authenticate(self.entries[position].passwords.as_ref(), request)
                .map_err(|denial| request.history.blame_policy(position, denial))
        })
    }

    pub(super) fn passwords(&self, matched: PolicySet) -> impl Iterator<Item = &SharedContent> {
        self.each(matched).filter_map(|policy| policy.passwords.as_ref())
    }

    pub(super) fn authenticators(&self, matched: PolicySet) -> impl Iterator<Item = &Authenticator<T>> {
        self.each(matched).filter_map(|policy| policy.authenticator.as_ref())
    }

    pub(super) fn max_body(&self, matched: PolicySet) -> Option<u64> {
        self.each(matched).filter_map(|policy| policy.max_body).min()
    }

    /// The position of the first matched policy with this `max_body`.
    pub(super) fn with_max_body(&self, matched: PolicySet, max: u64) -> Option<usize> {
        matched.positions().find(|position| self.entries[*position].max_body == Some(max))
    }

    /// The clients in `network` that have reached the `request_rate` of a policy.
    pub(super) fn limited(&self, network: IpNet, now: Time) -> Vec<(Owner, ClientRate, IpAddr)> {
        let mut found = Vec::new();
        for (position, policy) in self.entries.iter().enumerate().filter(|(_, policy)| !policy.is_total) {
            let Some(RateLimit { rate, counters }) = &policy.rate else { continue };
            let clients = match policy.max_delay {
                Some(_) => counters.delayed(network, *rate, now),
                None => counters.exhausted(network, *rate, now),
            };
            found.extend(clients.into_iter().map(|client| (Owner::Policy(position), *rate, client)));
        }
        found
    }
}
