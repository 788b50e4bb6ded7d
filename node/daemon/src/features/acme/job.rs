//! The state machine of one renewal: its next step, and the effect of a step's result on its record. Pure.
//!
//! ```text
//! due --> [Register] --> PlaceOrder ==> ReadOrder --+-- pending --> [AddDnsRecords ==>] Validate --+
//!                                          ^        +-- ready ----> Finalize ----------------------+
//!                                          |        +-- valid ----> Download ==> [RemoveDnsRecords]|
//!                                          |        +-- invalid ==> next challenge, or back-off    |
//!                                          +-------------------------------------------------------+
//! ```
//!
//! A double arrow writes the record. The order is written with its key before the authority validates or signs anything,
//! and a [`Job`] holds nothing that another node would need. So a successor begins with `ReadOrder`, and downloads the
//! certificate that its predecessor has requested.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::Authority;

use super::ledger::Ledger;
use super::record::{Account, Chain, Challenge, ChallengeKind, Issued, Order, Refusal, Renewal, Tried};
use super::schedule;
use super::step::{Cause, OrderStatus, Rejection, Scope, Step, StepError, StepResult, Task};
use super::wanted::{Demand, RETRY_AFTER_MAX};

/// How often steps are repeated before an error counts, after 1, 2 and 4 s.
const RETRIES_MAX: u32 = 3;
/// After this many interrupted attempts an order is given up, so that another authority gets its turn.
const INTERRUPTIONS_MAX: u32 = 3;
/// The first and the longest delay between two reads of an order, unless the authority names one.
const POLL_FIRST: Duration = Duration::from_millis(500);
const POLL_MAX: Duration = Duration::from_secs(60);
/// How long an authority may take to validate, or to sign.
const ORDER_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the results of the other names are awaited once one has failed.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(60);
/// The limits of the delay between two ARI queries, and the delay after an error (RFC 9773 section 4.3).
const QUERY_MIN: Duration = Duration::from_secs(60);
const QUERY_MAX: Duration = Duration::from_secs(24 * 3600);
const QUERY_AFTER_ERROR: Duration = Duration::from_secs(6 * 3600);

/// The moment and the configuration of a decision.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) now: Time,
    /// Seconds since 1970.
    pub(super) unix: i64,
    pub(super) demand: &'a Demand,
}

/// This process's progress with one renewal.
#[derive(Debug, Default)]
pub(super) struct Job {
    not_before: Time,
    progress: Progress,
    /// The time of the next ARI query, by identifier.
    queries: BTreeMap<String, Time>,
}

/// The progress with one order, or towards it.
#[derive(Debug, Default)]
struct Progress {
    url: Option<String>,
    /// The status that the next step acts on.
    status: Option<OrderStatus>,
    has_notified: bool,
    waiting_since: Option<Time>,
    retries: u32,
    /// Whether the authority has refused an order with `replaces`.
    omits_replaces: bool,
}

/// A result that concerns more than the renewal's record.
#[derive(Debug)]
pub(super) enum Effect {
    Account(Account),
    Issued { not_after: i64 },
    Failed(String),
    DnsRecordsLeft(String),
}

impl Job {
    /// Updates a record to the configuration, without a request.
    pub(super) fn tidy(renewal: &mut Renewal, ledger: &Ledger, Context { unix, demand, .. }: Context<'_>) {
        let is_ours = |order: &Order| {
            let account = demand.authority(&order.directory).and_then(|authority| ledger.account(authority));
            account.is_some_and(|account| account.url == order.account)
        };
        let is_harmless = |order: &Order| {
            !Authority::is_staging(&order.directory)
                || (demand.has_only_staging(&renewal.names)
                    && schedule::due_for(renewal, demand, order.key_type, false) <= unix)
        };
        if !renewal.order.as_ref().is_none_or(|order| is_ours(order) && is_harmless(order)) {
            renewal.close_order();
        }
        renewal.stale_dns.retain(|directory, _| demand.authority(directory).is_some_and(Authority::has_dns));
        if renewal.order.is_some() {
            return;
        }
        if schedule::due(renewal, demand, false) > unix {
            renewal.failures.clear(unix);
            renewal.certificates.retain(|key_type, _| schedule::key_types(demand).contains(key_type));
        } else if !renewal.failures.tried.is_empty()
            && schedule::next_authority(renewal, demand, unix).is_none()
        {
            schedule::end_attempt(renewal, demand, unix);
        }
    }

    /// The step that is due. `is_alone`: its result cannot be shared with the other nodes.
    pub(super) fn next_step<'d>(
        &mut self,
        renewal: &Renewal,
        ledger: &Ledger,
        is_alone: bool,
        context: Context<'d>,
    ) -> Option<(&'d Authority, Step)> {
        let Context { now, unix, demand } = context;
        let url = renewal.order.as_ref().map(|order| &order.url);
        if self.progress.url.as_ref() != url {
            self.progress = Progress { url: url.cloned(), ..Progress::default() };
        }
        if now < self.not_before {
            return None;
        }
        // First, because a new order may get the same challenge again.
        if let Some(cleanup) = Self::cleanup(renewal, demand) {
            return Some(cleanup);
        }
        if schedule::next_attempt(renewal, demand, is_alone, unix) > unix {
            return self.query(renewal, ledger, context).filter(|_| !is_alone);
        }
        if let Some(order) = &renewal.order {
            return Some((demand.authority(&order.directory)?, self.continue_order(order.clone())));
        }
        let authority = schedule::next_authority(renewal, demand, unix)?;
        if ledger.account(authority).is_none_or(|account| account.email != authority.email) {
            return Some((authority, Step::Register));
        }
        let key_type = schedule::next_key_type(renewal, demand, is_alone, unix)?;
        let has_ari = |it: &&Issued| it.suggested.is_some() && it.directory == authority.directory;
        let former =
            renewal.certificates.get(&key_type).filter(has_ari).filter(|_| !self.progress.omits_replaces);
        Some((
            authority,
            Step::PlaceOrder { key_type, replaces: former.and_then(|it| it.chain.ari_id.clone()) },
        ))
    }

    /// The removal of DNS records that no order needs.
    pub(super) fn cleanup<'d>(renewal: &Renewal, demand: &'d Demand) -> Option<(&'d Authority, Step)> {
        let (directory, challenges) = renewal.stale_dns.first_key_value()?;
        Some((demand.authority(directory)?, Step::RemoveDnsRecords(challenges.clone())))
    }

    fn continue_order(&self, order: Order) -> Step {
        match self.progress.status {
            Some(OrderStatus::Pending(_)) if !order.has_dns_records && !order.dns_challenges().is_empty() => {
                Step::AddDnsRecords(order)
            }
            Some(OrderStatus::Pending(_)) => Step::Validate(order),
            Some(OrderStatus::Ready) => Step::Finalize(order),
            Some(OrderStatus::Valid) => Step::Download(order),
            _ => Step::ReadOrder(order),
        }
    }

    /// The ARI query that is due. Once a renewal is due there is none, because an error would postpone the renewal.
    fn query<'d>(
        &mut self,
        renewal: &Renewal,
        ledger: &Ledger,
        context: Context<'d>,
    ) -> Option<(&'d Authority, Step)> {
        let ids = || renewal.certificates.values().filter_map(|it| Some((it, it.chain.ari_id.as_ref()?)));
        self.queries.retain(|known, _| ids().any(|(_, id)| id == known));
        if renewal.order.is_some() || schedule::due(renewal, context.demand, false) <= context.unix {
            return None;
        }
        let (issued, id) = ids().find(|(_, id)| self.queries.get(*id).is_none_or(|at| *at <= context.now))?;
        let Context { unix, demand, .. } = context;
        let authority = demand.authority(&issued.directory).filter(|it| ledger.account(it).is_some())?;
        let is_blocked = schedule::blocked_until(renewal, demand, authority, unix) > unix;
        (!is_blocked).then(|| (authority, Step::QueryWindow(id.clone())))
    }

    /// Applies the result of a step.
    pub(super) fn finish(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        result: Result<StepResult, StepError>,
        context: Context<'_>,
    ) -> Option<Effect> {
        let open = renewal.order.as_ref().map(|order| &order.url);
        if task.step.order().is_some_and(|order| Some(&order.url) != open) {
            // Another node has finished that order meanwhile.
            return None;
        }
        match (&task.step, result) {
            (Step::QueryWindow(id), result) => self.on_window(renewal, id, result.ok(), context.now),
            (Step::RemoveDnsRecords(_), result) => {
                renewal.stale_dns.remove(&task.authority.directory);
                // The record of a name in a foreign zone can be neither added nor removed.
                let is_unpublished =
                    |name| renewal.failures.tried.iter().any(|it| it.unpublished.contains(name));
                let error = result.err()?;
                let is_expected =
                    matches!(&error.scope, Scope::Names(names) if names.iter().all(is_unpublished));
                return (!is_expected).then_some(Effect::DnsRecordsLeft(error.reason));
            }
            (_, Err(error)) => return self.on_error(renewal, task, error, context),
            (_, Ok(StepResult::Registered(account))) => return Some(Effect::Account(account)),
            (_, Ok(StepResult::Placed { url, key, offers })) => {
                return self.on_placed(renewal, task, (url, key), offers, context);
            }
            (_, Ok(StepResult::Status(status, delay))) => {
                return self.on_status(renewal, task, status, delay, context);
            }
            (_, Ok(StepResult::Downloaded(chain))) => return on_downloaded(renewal, chain, context.unix),
            (Step::AddDnsRecords(_), Ok(_)) => renewal.order.as_mut()?.has_dns_records = true,
            (step, Ok(_)) => {
                self.progress.has_notified |= matches!(step, Step::Validate(_));
                (self.progress.status, self.progress.waiting_since) = (None, None);
                self.not_before = context.now + POLL_FIRST;
            }
        }
        None
    }

    fn on_window(&mut self, renewal: &mut Renewal, id: &str, outcome: Option<StepResult>, now: Time) {
        let (suggested, delay) = match outcome {
            Some(StepResult::Window { start, end, retry_after }) if start < end => {
                (Some(schedule::within_window(id, start, end)), retry_after.clamp(QUERY_MIN, QUERY_MAX))
            }
            _ => (None, QUERY_AFTER_ERROR),
        };
        self.queries.insert(id.to_owned(), now + delay);
        if let Some(issued) =
            renewal.certificates.values_mut().find(|it| it.chain.ari_id.as_deref() == Some(id))
        {
            issued.suggested = suggested;
        }
    }

    fn on_placed(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        (url, key): (String, String),
        offers: Vec<Vec<Challenge>>,
        context: Context<'_>,
    ) -> Option<Effect> {
        let (Step::PlaceOrder { key_type, .. }, Some(account)) = (&task.step, &task.account) else {
            return None;
        };
        if renewal.order.is_some() || schedule::due(renewal, context.demand, false) > context.unix {
            // Another node was faster. An order that is never finalized expires at the authority.
            return None;
        }
        let select = |offered: Vec<Challenge>| {
            let name = &offered.first().ok_or("a challenge that Cygnet knows")?.name;
            let kinds = schedule::challenges(renewal, context.demand, &task.authority, name);
            let selected = kinds.iter().find_map(|kind| offered.iter().find(|it| it.kind == *kind));
            selected
                .cloned()
                .ok_or_else(|| kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(" or "))
        };
        let challenges = match offers.into_iter().map(select).collect() {
            Ok(challenges) => challenges,
            Err(wanted) => {
                let reason = format!("the authority does not offer {wanted}");
                return self.fail(renewal, task, Tried::default(), general(reason), context);
            }
        };
        renewal.order = Some(Order {
            directory: task.authority.directory.clone(),
            account: account.url.clone(),
            url,
            key_type: *key_type,
            key,
            challenges,
            has_dns_records: false,
            interruptions: 0,
        });
        None
    }

    fn on_status(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        status: OrderStatus,
        retry_after: Option<Duration>,
        context: Context<'_>,
    ) -> Option<Effect> {
        let waited = self.progress.waiting_since.map_or(Duration::ZERO, |since| context.now.since(since));
        let has_notified = self.progress.has_notified;
        let stalled = || format!("the order has made no progress for {} min", ORDER_TIMEOUT.as_secs() / 60);
        let rejection = match status {
            OrderStatus::Invalid(rejection) => rejection,
            OrderStatus::Failing(rejection) if !has_notified || waited >= RESULTS_TIMEOUT => rejection,
            // Some authorities never report that a validation has failed.
            OrderStatus::Pending(names) if has_notified && waited >= ORDER_TIMEOUT => {
                Rejection { reason: stalled(), scope: Scope::Names(names) }
            }
            OrderStatus::Processing if waited >= ORDER_TIMEOUT => {
                return self.interrupt(renewal, task, stalled(), context);
            }
            OrderStatus::Pending(_) if !has_notified => {
                self.progress.status = Some(status);
                return None;
            }
            OrderStatus::Ready | OrderStatus::Valid => {
                self.progress.status = Some(status);
                return None;
            }
            OrderStatus::Pending(_) | OrderStatus::Failing(_) | OrderStatus::Processing => {
                self.progress.waiting_since.get_or_insert(context.now);
                self.not_before = context.now + retry_after.unwrap_or(waited / 2).clamp(POLL_FIRST, POLL_MAX);
                return None;
            }
        };
        let order = renewal.order.as_ref()?;
        let tried = failed_challenges(order, &rejection.scope);
        let kind = tried.challenge.or(order.challenges.first().map(|challenge| challenge.kind));
        let prefix = kind.map(|kind| format!("{}: ", kind.name())).unwrap_or_default();
        renewal.close_order();
        self.fail(
            renewal,
            task,
            tried,
            Rejection { reason: prefix + &rejection.reason, ..rejection },
            context,
        )
    }

    fn on_error(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        error: StepError,
        context: Context<'_>,
    ) -> Option<Effect> {
        let StepError { cause, reason, scope, retry_after } = error;
        let has_replaces = matches!(task.step, Step::PlaceOrder { replaces: Some(_), .. });
        self.progress.omits_replaces |= has_replaces && cause == Cause::Refused;
        // Within an order a refusal may come from a request of the predecessor, which the next read shows.
        let may_pass = cause != Cause::Refused || has_replaces || task.step.order().is_some();
        let delay = Duration::from_secs(1 << self.progress.retries);
        if may_pass && self.progress.retries < RETRIES_MAX && retry_after.is_none_or(|it| it <= POLL_MAX) {
            self.progress.retries += 1;
            self.progress.status = None;
            self.not_before = context.now + delay.max(retry_after.unwrap_or_default());
            let gone = task.account.clone().filter(|_| cause == Cause::AccountGone);
            return gone.map(|account| Effect::Account(Account { is_gone: true, ..account }));
        }
        if let Some(retry_after) = retry_after {
            let seconds = i64::try_from(retry_after.as_secs()).unwrap_or(i64::MAX).min(RETRY_AFTER_MAX);
            let (directory, until) = (&task.authority.directory, context.unix + seconds);
            renewal.failures.blocked.insert(directory.clone(), until);
            if scope == Scope::General {
                renewal.failures.blocked_for_all.insert(directory.clone(), until);
            }
        }
        if cause == Cause::Unavailable {
            return self.interrupt(renewal, task, reason, context);
        }
        if task.step.order().is_some() {
            renewal.close_order();
        }
        let tried = match (&task.step, &scope) {
            (Step::AddDnsRecords(_), Scope::Names(names)) => {
                Tried { challenge: Some(ChallengeKind::Dns), unpublished: names.clone(), ..Tried::default() }
            }
            _ => Tried::default(),
        };
        self.fail(renewal, task, tried, Rejection { reason, scope }, context)
    }

    /// Fails without closing the order, for which the authority may have issued a certificate.
    fn interrupt(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        reason: String,
        context: Context<'_>,
    ) -> Option<Effect> {
        if let Some(order) = renewal.order.as_mut().filter(|_| task.step.order().is_some()) {
            order.interruptions += 1;
            if order.interruptions >= INTERRUPTIONS_MAX {
                renewal.close_order();
            }
        }
        self.fail(renewal, task, Tried::default(), general(reason), context)
    }

    /// `tried` has only the challenges that have failed.
    fn fail(
        &mut self,
        renewal: &mut Renewal,
        task: &Task,
        mut tried: Tried,
        Rejection { reason, scope }: Rejection,
        context: Context<'_>,
    ) -> Option<Effect> {
        self.progress = Progress::default();
        let reason = format!("{}: {reason}", task.authority.host());
        let (directory, is_refusal) = (task.authority.directory.clone(), matches!(scope, Scope::Names(_)));
        if let Scope::Names(mut names) = scope {
            // A wildcard has no other challenge. The names beside it do, in an order without it.
            if tried.challenge.is_some() && names.iter().any(|name| schedule::is_wildcard(name)) {
                names.retain(|name| schedule::is_wildcard(name));
                tried.challenge = None;
            }
            let refusal = Refusal { directory: directory.clone(), challenge: tried.challenge, names };
            renewal.failures.note_refusal(refusal);
        }
        let failure = Tried { directory, reason: reason.clone(), is_refusal, ..tried };
        schedule::note_failure(renewal, context.demand, failure, context.unix);
        Some(Effect::Failed(reason))
    }
}

fn general(reason: String) -> Rejection {
    Rejection { reason, scope: Scope::General }
}

/// The challenges that have made an order invalid.
fn failed_challenges(order: &Order, scope: &Scope) -> Tried {
    let names = if let Scope::Names(names) = scope { names.as_slice() } else { &[] };
    let failed = order.challenges.iter().filter(|challenge| names.contains(&challenge.name));
    let (by_dns, served): (Vec<&Challenge>, Vec<_>) = failed.partition(|it| it.kind == ChallengeKind::Dns);
    Tried {
        challenge: served.first().or(by_dns.first()).map(|it| it.kind).or(order.served_challenge()),
        dns_names: by_dns.into_iter().map(|challenge| challenge.name.clone()).collect(),
        ..Tried::default()
    }
}

fn on_downloaded(renewal: &mut Renewal, chain: Chain, unix: i64) -> Option<Effect> {
    let order = renewal.order.clone()?;
    let not_after = chain.not_after;
    let former = renewal.newest();
    // The authority has no challenge for a name that it has validated recently.
    let is_by_dns = |name: &&String| match order.challenges.iter().find(|challenge| challenge.name == **name)
    {
        Some(challenge) => challenge.kind == ChallengeKind::Dns,
        None => former.is_some_and(|former| former.dns_names.contains(name)),
    };
    let issued = Issued {
        challenge: order.served_challenge().or(former.and_then(|former| former.challenge)),
        dns_names: renewal.names.iter().filter(is_by_dns).cloned().collect(),
        directory: order.directory,
        chain,
        key: order.key,
        obtained: unix,
        suggested: None,
        is_requested: false,
    };
    renewal.certificates.insert(order.key_type, issued);
    renewal.close_order();
    renewal.failures.clear(unix);
    Some(Effect::Issued { not_after })
}
