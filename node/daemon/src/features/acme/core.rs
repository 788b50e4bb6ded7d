//! Decides which renewals this node advances, and when it writes to the log. Pure: the driver passes the time, the
//! state of the cluster and the results of steps, and carries out the actions.
//!
//! A step waits until the previous write is committed, and until the other nodes have it. So every node can respond to
//! a challenge before the authority is notified, and a successor knows each order that may yield a certificate.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_config::model::Authority;
use cygnet_ha::events::Severity;
use cygnet_ha::names::FirstNames;
use cygnet_ha::state::PutAcme;
use cygnet_ha::time::Time;

use super::job::{Context, Effect, Job};
use super::ledger::Ledger;
use super::record::{Record, Renewal, account_id};
use super::schedule;
use super::step::{Cause, Outcome, Step, StepError, Task};
use super::wanted::{Duty, Wanted};
use crate::base::age::age;
use crate::types::acme::{AcmeCertificate, AcmeReport};

/// Maximum number of steps that run at once, and of orders in progress.
const CONCURRENT_MAX: usize = 4;
/// How long a node has been responsible before it acts, so that a move has ended.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// The same for an address without a holder, which the authority cannot reach yet: its election may be in progress.
const VACANCY_DELAY: Duration = Duration::from_secs(30);
/// How long a node has been without a quorum before it acts alone: longer than the election of a leader.
const ALONE_DELAY: Duration = Duration::from_secs(3);
/// How long a step waits for a connected node that lags behind.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a write is proposed again.
const PROPOSE_DELAY: Duration = Duration::from_secs(1);
/// After this many errors of a write, the node continues as if it had no quorum.
const PROPOSE_ERRORS_MAX: u32 = 3;

/// The cluster as this node sees it.
pub(super) struct View<'a> {
    pub(super) context: Context<'a>,
    pub(super) duty: &'a Duty,
    pub(super) has_quorum: bool,
    /// The reports of the connected nodes with traffic; `None` if one is missing or old.
    pub(super) peers: Option<&'a [AcmeReport]>,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Start a step, and pass its result to [`Renewer::finish`].
    Run(Box<Task>),
    /// Propose a write, and pass the result to [`Renewer::on_proposed`] before any other call.
    Propose(PutAcme),
}

/// An event for the history.
#[derive(Debug)]
pub(super) struct Notice {
    pub(super) severity: Severity,
    pub(super) subject: String,
    pub(super) what: String,
    pub(super) why: String,
}

#[derive(Debug, Default)]
pub(super) struct Renewer {
    pub(super) ledger: Ledger,
    /// The renewals that this node is responsible for.
    own: BTreeMap<String, Own>,
    running: BTreeMap<String, Task>,
    /// The writes that the log has not accepted.
    rejected: BTreeMap<String, Rejected>,
    alone_since: Option<Time>,
}

#[derive(Debug)]
struct Own {
    job: Job,
    since: Time,
    /// Since when a step has been waiting for another node.
    waiting_since: Option<Time>,
}

#[derive(Debug, Default)]
struct Rejected {
    errors: u32,
    reason: String,
    retry_at: Time,
}

impl Renewer {
    pub(super) fn poll(&mut self, view: &View<'_>) -> Vec<Action> {
        let Context { now, demand, .. } = view.context;
        self.alone_since = (!view.has_quorum).then(|| self.alone_since.unwrap_or(now));
        if !view.has_quorum {
            self.rejected.clear();
        }
        let own: Vec<&Wanted> =
            demand.certificates.iter().filter(|wanted| self.is_responsible(wanted, view)).collect();
        self.own.retain(|id, _| own.iter().any(|wanted| wanted.id == *id));
        let mut actions: Vec<Action> =
            own.into_iter().filter_map(|wanted| self.advance(wanted, view)).collect();
        if view.duty.is_ready && view.has_quorum {
            if view.duty.is_first && view.duty.is_current {
                actions.extend(self.retire_unused(view));
            }
            let unshared = self.ledger.unshared().keys().find(|id| self.may_propose(id, now));
            actions.extend(unshared.map(|id| Action::Propose(self.ledger.proposal(id))));
        }
        actions
    }

    /// Whether another node than the usual one makes the current attempt. Every node responds to its challenges.
    fn is_delegated(&self, wanted: &Wanted, view: &View<'_>) -> bool {
        let has_peer = view.has_quorum && view.peers.is_some_and(|peers| !peers.is_empty());
        has_peer && self.ledger.renewal(&wanted.id).is_some_and(|renewal| renewal.failures.is_delegated)
    }

    fn is_responsible(&self, wanted: &Wanted, view: &View<'_>) -> bool {
        view.duty.is_ready && view.duty.renews(wanted) != self.is_delegated(wanted, view)
    }

    fn advance(&mut self, wanted: &Wanted, view: &View<'_>) -> Option<Action> {
        let (id, context, now) = (&wanted.id, view.context, view.context.now);
        let new = || Own { job: Job::default(), since: now, waiting_since: None };
        let is_vacant = wanted.vip.as_ref().is_some_and(|vip| !view.duty.held.contains(vip));
        let delay =
            if is_vacant && !self.is_delegated(wanted, view) { VACANCY_DELAY } else { TAKEOVER_DELAY };
        if now.since(self.own.entry(id.clone()).or_insert_with(new).since) < delay
            || self.running.contains_key(id)
        {
            return None;
        }
        let mut renewal = self.renewal(id, &wanted.names);
        Job::tidy(&mut renewal, &self.ledger, context);
        if self.ledger.renewal(id).is_some_and(|known| *known != renewal) {
            self.ledger.write(id, Record::Renewal(Box::new(renewal.clone())));
        }
        let is_alone = self.is_alone(id, now);
        if !is_alone && (!view.has_quorum || self.ledger.unshared().contains_key(id)) {
            return None;
        }
        let own = self.own.get_mut(id)?;
        let step = own.job.next_step(&renewal, &self.ledger, is_alone, context);
        // A node that was alone may have a certificate that it is about to propose.
        let is_in_sync =
            |peer: &AcmeReport| peer.revision >= self.ledger.revision_of(id) && !peer.has_unshared;
        let is_lagging =
            step.is_some() && !is_alone && !view.peers.is_some_and(|peers| peers.iter().all(is_in_sync));
        own.waiting_since = is_lagging.then(|| own.waiting_since.unwrap_or(now));
        if own.waiting_since.is_some_and(|since| now.since(since) < PEER_TIMEOUT) {
            return None;
        }
        let (authority, step) = step?;
        if matches!(step, Step::PlaceOrder { .. }) && !self.has_room_for_order(&renewal, context) {
            return None;
        }
        self.start(id, renewal.names, authority, step)
    }

    /// Whether few orders are in progress, and none for one of these names: a name has one tls-alpn-01 response.
    fn has_room_for_order(&self, renewal: &Renewal, Context { unix, demand, .. }: Context<'_>) -> bool {
        let is_active = |it: &&Renewal| it.order.is_some() && schedule::retry_time(it, demand, unix) <= unix;
        let open = self.ledger.renewals().map(|(_, it)| it).filter(is_active).map(|it| &it.names);
        let placing = self.running.values().filter(|task| matches!(task.step, Step::PlaceOrder { .. }));
        let active: Vec<&Vec<String>> = open.chain(placing.map(|task| &task.names)).collect();
        active.len() < CONCURRENT_MAX
            && !active.iter().copied().flatten().any(|name| renewal.names.contains(name))
    }

    fn start(&mut self, id: &str, names: Vec<String>, authority: &Authority, step: Step) -> Option<Action> {
        if self.running.len() >= CONCURRENT_MAX
            || self.running.values().any(|it| it.step.conflicts_with(&step))
        {
            return None;
        }
        let (authority, account) = (authority.clone(), self.ledger.account(authority).cloned());
        let task = Task { id: id.to_owned(), names, authority, account, step };
        self.running.insert(id.to_owned(), task.clone());
        Some(Action::Run(Box::new(task)))
    }

    /// Closes the order of a certificate that the configuration no longer needs. The certificate stays for a rollback,
    /// until it expires.
    fn retire_unused(&mut self, view: &View<'_>) -> Option<Action> {
        let Context { now, unix, demand } = view.context;
        let is_expired = |it: &Renewal| it.certificates.values().all(|issued| issued.chain.not_after < unix);
        // The back-off outlives a rollback too.
        let is_obsolete = |it: &Renewal| is_expired(it) && schedule::retry_time(it, demand, unix) <= unix;
        let (id, renewal) = self.ledger.renewals().find(|(id, it)| {
            let is_busy = self.running.contains_key(*id) || self.ledger.unshared().contains_key(*id);
            let has_work = it.order.is_some() || !it.stale_dns.is_empty() || is_obsolete(it);
            has_work && !is_busy && demand.wanted(id).is_none() && self.may_propose(id, now)
        })?;
        let (id, mut renewal) = (id.to_owned(), renewal.clone());
        if renewal.order.is_none() && renewal.stale_dns.is_empty() {
            return Some(Action::Propose(self.ledger.proposal(&id)));
        }
        renewal.close_order();
        Job::tidy(&mut renewal, &self.ledger, view.context);
        self.ledger.write(&id, Record::Renewal(Box::new(renewal.clone())));
        let (authority, step) = Job::cleanup(&renewal, demand)?;
        self.start(&id, renewal.names, authority, step)
    }

    /// Takes the result of an [`Action::Run`].
    pub(super) fn finish(
        &mut self,
        id: &str,
        result: Result<Outcome, StepError>,
        context: Context<'_>,
    ) -> Option<Notice> {
        let task = self.running.remove(id)?;
        let mut renewal = self.renewal(id, &task.names);
        let mut former = Job::default();
        let job = self.own.get_mut(id).map_or(&mut former, |own| &mut own.job);
        let is_unreachable = result.as_ref().is_err_and(|error| error.cause == Cause::Unavailable);
        let attempts = renewal.failures.attempts;
        let effect = job.finish(&mut renewal, &task, result, context);
        if renewal.failures.attempts > attempts {
            renewal.failures.is_delegated = is_unreachable && !renewal.failures.is_delegated;
        }
        if renewal != self.renewal(id, &task.names) {
            self.ledger.write(id, Record::Renewal(Box::new(renewal)));
        }
        let (names, host) = (FirstNames(&task.names), task.authority.host());
        let (severity, what, why) = match effect? {
            Effect::Account(account) => {
                let what = match (account.is_gone, &task.account) {
                    (true, _) => format!("{host} no longer knows the ACME account"),
                    (false, Some(_)) => format!("the contact of the ACME account at {host} was updated"),
                    (false, None) => {
                        format!(
                            "this node has created an ACME account at {host}, and accepted its terms of service"
                        )
                    }
                };
                let why = account.url.clone();
                self.ledger.write(&account_id(&task.authority), Record::Account(account));
                (Severity::Info, what, why)
            }
            Effect::Issued { not_after } => {
                let left = age((not_after - context.unix).max(0).cast_unsigned() * 1000);
                (
                    Severity::Info,
                    format!("a certificate for {names} was issued by {host}"),
                    format!("it expires in {left}"),
                )
            }
            // The condition raises the alert, once the whole attempt has failed.
            Effect::Failed(reason) => (Severity::Info, format!("an order for {names} has failed"), reason),
            Effect::DnsRecordsLeft(reason) => (
                Severity::Warning,
                format!("the _acme-challenge records of {names} were not removed"),
                reason,
            ),
        };
        let service = context.demand.wanted(id).and_then(|wanted| wanted.services.first());
        let subject = service.map_or_else(|| "cluster".to_owned(), |name| format!("service {name}"));
        Some(Notice { severity, subject, what, why })
    }

    /// Takes the result of an [`Action::Propose`], after the ledger has followed the log.
    pub(super) fn on_proposed(&mut self, put: &PutAcme, result: Result<(), String>, now: Time) {
        match result {
            // If another node's write came first, the ledger has merged the two, and the next proposal succeeds.
            Err(reason) if self.ledger.revision_of(&put.name) == put.revision => {
                let rejected = self.rejected.entry(put.name.clone()).or_default();
                let errors = rejected.errors.saturating_add(1);
                let retry_at = now + PROPOSE_DELAY * if errors < PROPOSE_ERRORS_MAX { 1 } else { 10 };
                *rejected = Rejected { errors, reason, retry_at };
            }
            _ => _ = self.rejected.remove(&put.name),
        }
    }

    /// Makes a certificate due now, and ends its back-off. A `Retry-After` still holds.
    pub(super) fn request(&mut self, wanted: &Wanted) {
        let mut renewal = self.renewal(&wanted.id, &wanted.names);
        if wanted.is_fallback && renewal.failures.attempts == 0 {
            return;
        }
        if renewal.failures.attempts == 0 && renewal.order.is_none() {
            renewal.certificates.values_mut().for_each(|issued| issued.is_requested = true);
        } else if let Some(first) =
            renewal.certificates.values_mut().min_by_key(|issued| issued.chain.not_after)
        {
            // Only what has failed is repeated, but also by a node that is alone.
            first.is_requested = true;
        }
        (renewal.failures.retry_at, renewal.failures.is_requested) = (0, true);
        self.ledger.write(&wanted.id, Record::Renewal(Box::new(renewal)));
    }

    /// The state of a certificate, for the status and the list.
    pub(super) fn describe(
        &self,
        wanted: &Wanted,
        Context { now, unix, demand }: Context<'_>,
    ) -> AcmeCertificate {
        let renewal = self.renewal(&wanted.id, &wanted.names);
        let issued =
            schedule::key_types(demand).iter().filter_map(|key_type| renewal.certificates.get(key_type));
        let first = issued.min_by_key(|issued| issued.chain.not_after);
        let is_alone = self.is_alone(&wanted.id, now);
        let next_attempt = schedule::next_attempt(&renewal, demand, is_alone, unix).max(unix);
        let failures = &renewal.failures;
        AcmeCertificate {
            names: wanted.names.clone(),
            services: wanted.services.clone(),
            directory: first.map(|issued| issued.directory.clone()),
            not_after: first.map(|issued| issued.chain.not_after),
            left_s: first.map(|issued| issued.chain.not_after - unix),
            next_attempt,
            next_attempt_in_s: next_attempt - unix,
            waits_for_quorum: next_attempt > unix
                && schedule::next_attempt(&renewal, demand, false, unix) <= unix,
            failed_attempts: failures.attempts,
            error: (failures.attempts > 0).then(|| failures.reason.clone()),
            replication_error: self.replication_error(&wanted.id).map(str::to_owned),
        }
    }

    pub(super) fn report(&self) -> AcmeReport {
        AcmeReport { revision: self.ledger.revision(), has_unshared: !self.ledger.unshared().is_empty() }
    }

    /// Whether an order is in progress, so that the next poll should come soon.
    pub(super) fn is_busy(&self) -> bool {
        self.own.iter().any(|(id, own)| {
            own.waiting_since.is_some()
                || self.ledger.renewal(id).is_none_or(|renewal| renewal.order.is_some())
        })
    }

    fn renewal(&self, id: &str, names: &[String]) -> Renewal {
        self.ledger
            .renewal(id)
            .cloned()
            .unwrap_or_else(|| Renewal { names: names.to_vec(), ..Renewal::default() })
    }

    fn is_alone(&self, id: &str, now: Time) -> bool {
        self.alone_since.is_some_and(|since| now.since(since) >= ALONE_DELAY)
            || self.replication_error(id).is_some()
    }

    /// Why the log does not accept a write although there is a quorum.
    fn replication_error(&self, id: &str) -> Option<&str> {
        let rejected = self.rejected.get(id).filter(|_| self.ledger.unshared().contains_key(id))?;
        (rejected.errors >= PROPOSE_ERRORS_MAX).then_some(&rejected.reason)
    }

    fn may_propose(&self, id: &str, now: Time) -> bool {
        self.rejected.get(id).is_none_or(|rejected| now >= rejected.retry_at)
    }
}
