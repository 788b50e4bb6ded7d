//! Decides which renewals this node advances, and when it writes to the log. Pure: the driver passes the time, the
//! state of the cluster and the results of steps, and carries out the actions.
//!
//! A step waits until the previous write is committed, and until the other nodes have it. So every node can respond to
//! a challenge before the authority is notified, and a successor knows each order that may yield a certificate.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;
use cygnet_config::model::{Authority, ClusterConfig, LETS_ENCRYPT};
use cygnet_config::shortened;
use cygnet_ha::state::{AcmeRecords, PutAcme};

use super::duty::Inputs;
use super::job::{Context, Effect, Job};
use super::ledger::{FILE, Ledger, Unshared};
use super::pace::Pace;
use super::record::{Record, Renewal, account_id};
use super::schedule;
use super::step::{Cause, Step, StepError, StepResult, Task};
use super::wanted::{Demand, Wanted};
use crate::base::age::age;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::saved_file::SavedFile;
use crate::shared::view::{Peer, Presence};
use crate::types::acme::{AcmeCertificate, AcmeReport};
use crate::types::report::Phase;

/// The interval between polls while an order is in progress, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Both intervals grow by their length for so many certificates, because a poll visits all.
const CERTIFICATES_PER_INTERVAL: usize = 2500;
/// Maximum number of steps that run at once, and of orders in progress.
const CONCURRENT_MAX: usize = 4;
/// How long a node waits for a holder of the address, without which the authority cannot reach it.
const VACANCY_DELAY: Duration = Duration::from_secs(30);
/// How long a node has been without a quorum before it acts alone: longer than the election of a leader.
const ALONE_DELAY: Duration = Duration::from_secs(3);
/// How long a step waits for a node that lags behind. It may be cut off from the leader, or too old to report that it
/// is unfit.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a write is proposed again.
const PROPOSE_DELAY: Duration = Duration::from_secs(1);
/// After this many errors of a write, the node continues as if it had no quorum.
const PROPOSE_ERRORS_MAX: u32 = 3;

#[derive(Debug)]
pub enum Action {
    /// Read the file, pass it to [`Renewer::restore`], and poll again.
    Restore,
    /// Write the file before the next action, and pass the result to [`Renewer::on_saved`].
    Save(Unshared),
    /// Start a step, and pass its result to [`Renewer::finish`].
    Run(Box<Task>),
    /// Propose a write, follow the log, and pass the result to [`Renewer::on_proposed`] before any other call. Then
    /// poll again.
    Propose(PutAcme),
}

/// The certificates of one process.
#[derive(Debug, Default)]
pub struct Renewer {
    ledger: Ledger,
    file: SavedFile<Unshared>,
    /// The configuration from which `demand` was made.
    cluster: Arc<ClusterConfig>,
    demand: Arc<Demand>,
    /// The renewals that this node is responsible for.
    own: BTreeMap<String, Own>,
    running: BTreeMap<String, Task>,
    /// The writes that the log has not accepted.
    rejected: BTreeMap<String, Rejected>,
    alone_since: Option<Time>,
    /// `None` while this node orders nothing.
    pace: Option<Pace>,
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
    /// Takes the content of the file.
    pub fn restore(&mut self, saved: Unshared) {
        self.file.on_read(saved.clone());
        self.ledger.restore(saved);
    }

    /// Takes the current state of the log.
    pub fn follow(&mut self, log: &AcmeRecords) {
        self.ledger.follow(log);
    }

    /// The records, whose certificates and challenges the data path needs.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub fn poll(&mut self, inputs: Inputs<'_>) -> Vec<Action> {
        if !Arc::ptr_eq(inputs.cluster, &self.cluster) {
            (self.demand, self.cluster) = (Arc::new(Demand::of(inputs.cluster)), Arc::clone(inputs.cluster));
        }
        Arc::make_mut(&mut self.demand).follow(&self.ledger, inputs.unix);
        if inputs.view.phase == Phase::Starting {
            return Vec::new();
        }
        if self.file.take_over() {
            return vec![Action::Restore];
        }
        let (now, demand) = (inputs.now, Arc::clone(&self.demand));
        let context = Context { now, unix: inputs.unix, demand: &demand };
        self.alone_since = (!inputs.has_quorum()).then(|| self.alone_since.unwrap_or(now));
        if !inputs.has_quorum() {
            self.rejected.clear();
        }
        let own: Vec<&Wanted> =
            demand.certificates.iter().filter(|wanted| self.is_responsible(wanted, inputs)).collect();
        let ids: BTreeSet<&String> = own.iter().map(|wanted| &wanted.id).collect();
        self.own.retain(|id, _| ids.contains(id));
        self.pace.take_if(|_| ids.is_empty());
        let open = self.open_orders(context);
        let mut actions: Vec<Action> =
            own.into_iter().filter_map(|wanted| self.advance(wanted, &open, inputs, context)).collect();
        if inputs.is_ready() && inputs.has_quorum() {
            if inputs.view.is_designated() && inputs.is_current {
                actions.extend(self.retire_unused(context));
            }
            let unshared = self.ledger.unshared().keys().find(|id| self.may_propose(id, now));
            actions.extend(unshared.map(|id| Action::Propose(self.ledger.proposal(id))));
        }
        self.file
            .next_write(self.ledger.unshared(), now)
            .map(Action::Save)
            .into_iter()
            .chain(actions)
            .collect()
    }

    /// Takes the error of an [`Action::Save`].
    pub fn on_saved(&mut self, error: Option<String>, inputs: Inputs<'_>) {
        if let Some(error) = self.file.on_written(error) {
            let so = "a certificate that was renewed without a quorum is lost at a restart";
            inputs.events.record(Severity::Warning, "node", format!("{FILE} cannot be written: {error}"), so);
        }
    }

    /// Whether another node than the usual one makes the current attempt. Every node responds to its challenges.
    fn is_delegated(&self, wanted: &Wanted, inputs: Inputs<'_>) -> bool {
        inputs.has_quorum()
            && inputs.has_fit_peer()
            && self.ledger.renewal(&wanted.id).is_some_and(|renewal| renewal.failures.is_delegated)
    }

    /// A process that stops or hands over begins no step, because it may not see the result.
    fn is_responsible(&self, wanted: &Wanted, inputs: Inputs<'_>) -> bool {
        let is_own = match self.is_delegated(wanted, inputs) {
            true => inputs.is_delegate(wanted),
            false => inputs.renews(wanted),
        };
        is_own && inputs.is_ready() && inputs.view.phase == Phase::Running
    }

    /// Whether a step has to wait for another node: for its challenges, or because the node was alone, and may have a
    /// certificate that it is about to propose.
    fn waits_for(&self, peer: &Peer, id: &str) -> bool {
        let is_in_sync = |acme: AcmeReport| {
            (self.ledger.revision_of(id)..=self.ledger.revision()).contains(&acme.revision)
                && !acme.has_unshared
        };
        match peer.presence {
            // The first report after its return is on its way.
            Presence::Lost => peer.has_link,
            _ => peer.unfit.is_none() && !peer.last_report.as_ref().is_some_and(|it| is_in_sync(it.acme)),
        }
    }

    fn advance(
        &mut self,
        wanted: &Wanted,
        open: &[Vec<String>],
        inputs: Inputs<'_>,
        context: Context<'_>,
    ) -> Option<Action> {
        let (id, now) = (&wanted.id, context.now);
        let new = || Own { job: Job::default(), since: now, waiting_since: None };
        let is_vacant =
            wanted.vip.as_ref().is_some_and(|vip| !inputs.holds(vip)) && !self.is_delegated(wanted, inputs);
        let since = self.own.entry(id.clone()).or_insert_with(new).since;
        if (is_vacant && now.since(since) < VACANCY_DELAY) || self.running.contains_key(id) {
            return None;
        }
        let mut renewal = self.renewal(id, &wanted.names);
        Job::tidy(&mut renewal, &self.ledger, context);
        if self.ledger.renewal(id).is_some_and(|known| *known != renewal) {
            self.ledger.write(id, Record::Renewal(Box::new(renewal.clone())));
        }
        let is_alone = self.is_alone(id, now);
        if !is_alone && (!inputs.has_quorum() || self.ledger.unshared().contains_key(id)) {
            return None;
        }
        let has_lagging_peer = !is_alone && inputs.view.balancers().any(|peer| self.waits_for(peer, id));
        let own = self.own.get_mut(id)?;
        let step = own.job.next_step(&renewal, &self.ledger, is_alone, context);
        let is_lagging = step.is_some() && has_lagging_peer;
        own.waiting_since = is_lagging.then(|| own.waiting_since.unwrap_or(now));
        if own.waiting_since.is_some_and(|since| now.since(since) < PEER_TIMEOUT) {
            return None;
        }
        debug_assert!(
            is_alone || !self.ledger.unshared().contains_key(id),
            "with a quorum, a step follows the commit of the last one"
        );
        let (authority, step) = step?;
        if matches!(step, Step::PlaceOrder { .. }) && !self.has_room_for_order(&renewal, open) {
            return None;
        }
        let is_paced = matches!(step, Step::PlaceOrder { .. })
            && authority.directory == LETS_ENCRYPT
            && renewal.certificates.is_empty();
        let pace = || self.pace.unwrap_or_else(|| Pace::of(&self.ledger, context.unix));
        let mut pace = is_paced.then(pace);
        let must_wait = pace.as_mut().is_some_and(|pace| pace.next_order(context.unix) > context.unix);
        let action = if must_wait { None } else { self.start(id, renewal.names, authority, step) };
        pace.iter_mut().filter(|_| action.is_some()).for_each(|pace| pace.count_order(context.unix));
        self.pace = pace.or(self.pace);
        action
    }

    /// The names of the orders that are in progress, up to the number that may be.
    fn open_orders(&self, Context { unix, demand, .. }: Context<'_>) -> Vec<Vec<String>> {
        let is_active = |it: &&Renewal| it.order.is_some() && schedule::retry_time(it, demand, unix) <= unix;
        let open = self.ledger.renewals().map(|(_, it)| it).filter(is_active);
        open.take(CONCURRENT_MAX).map(|it| it.names.clone()).collect()
    }

    /// Whether few orders are in progress, and none for one of these names: a name has one tls-alpn-01 response.
    fn has_room_for_order(&self, renewal: &Renewal, open: &[Vec<String>]) -> bool {
        let placing = self.running.values().filter(|task| matches!(task.step, Step::PlaceOrder { .. }));
        let active: Vec<&Vec<String>> = open.iter().chain(placing.map(|task| &task.names)).collect();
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
        debug_assert!(!self.running.contains_key(id), "a certificate has one step at a time");
        self.running.insert(id.to_owned(), task.clone());
        Some(Action::Run(Box::new(task)))
    }

    /// Closes the order of a certificate that the configuration no longer needs. The certificate stays for a rollback,
    /// until it expires.
    fn retire_unused(&mut self, context: Context<'_>) -> Option<Action> {
        let Context { now, unix, demand } = context;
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
        Job::tidy(&mut renewal, &self.ledger, context);
        self.ledger.write(&id, Record::Renewal(Box::new(renewal.clone())));
        let (authority, step) = Job::cleanup(&renewal, demand)?;
        self.start(&id, renewal.names, authority, step)
    }

    /// Takes the result of an [`Action::Run`].
    pub fn finish(&mut self, id: &str, result: Result<StepResult, StepError>, inputs: Inputs<'_>) {
        let Some(task) = self.running.remove(id) else { return };
        let demand = Arc::clone(&self.demand);
        let context = Context { now: inputs.now, unix: inputs.unix, demand: &demand };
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
        let Some(effect) = effect else { return };
        let (names, host) = (FirstNames(&task.names), task.authority.host());
        let (severity, what, why) = match effect {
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
        inputs.events.record(severity, &subject, what, why);
    }

    /// Takes the result of an [`Action::Propose`], after the ledger has followed the log.
    pub fn on_proposed(&mut self, put: &PutAcme, result: Result<(), String>, now: Time) {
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

    /// Renews the certificates of a service or a name on an operator's command, and returns them.
    ///
    /// # Errors
    /// There is none, or this node can neither renew it nor pass the request on.
    pub fn request(&mut self, name: &str, inputs: Inputs<'_>) -> Result<Vec<AcmeCertificate>, ApiError> {
        let is_meant = |wanted: &&Wanted| {
            wanted.services.iter().chain(&wanted.names).any(|it| it.eq_ignore_ascii_case(name))
        };
        let demand = Arc::clone(&self.demand);
        let meant: Vec<&Wanted> = demand.certificates.iter().filter(is_meant).collect();
        if meant.is_empty() {
            let is_local = |(names, users): (Vec<String>, Vec<&str>)| {
                names.iter().map(String::as_str).chain(users).any(|it| it.eq_ignore_ascii_case(name))
            };
            let name = shortened(name);
            let error = match self.cluster.local_certificates().into_iter().any(is_local) {
                true => format!("{name} has a local certificate, which each node renews by itself"),
                false => format!("no ACME certificate belongs to \"{name}\""),
            };
            return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet certificate list`"));
        }
        if !inputs.is_ready() || !(inputs.has_quorum() || meant.iter().all(|wanted| inputs.renews(wanted))) {
            let error = "this node neither renews the certificate, nor can pass the request on";
            return Err(ApiError::new(
                ErrorCode::Refused,
                error,
                "run the command on the holder of its address",
            ));
        }
        meant.iter().for_each(|wanted| self.make_due(wanted));
        Ok(meant.iter().map(|wanted| self.describe(wanted, inputs.now, inputs.unix)).collect())
    }

    /// Makes a certificate due now, and ends its back-off. A `Retry-After` still holds.
    fn make_due(&mut self, wanted: &Wanted) {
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

    /// The state of each certificate, for the status and the list.
    #[must_use]
    pub fn certificates(&self, now: Time, unix: i64) -> Vec<AcmeCertificate> {
        self.demand.certificates.iter().map(|wanted| self.describe(wanted, now, unix)).collect()
    }

    fn describe(&self, wanted: &Wanted, now: Time, unix: i64) -> AcmeCertificate {
        let demand = &*self.demand;
        let new = || Cow::Owned(Renewal { names: wanted.names.clone(), ..Renewal::default() });
        let renewal = self.ledger.renewal(&wanted.id).map_or_else(new, Cow::Borrowed);
        let issued =
            schedule::key_types(demand).iter().filter_map(|key_type| renewal.certificates.get(key_type));
        let first = issued.min_by_key(|issued| issued.chain.not_after);
        let is_alone = self.is_alone(&wanted.id, now);
        let paced = self.pace.filter(|_| renewal.certificates.is_empty() && renewal.order.is_none());
        let earliest = paced.map_or(unix, |mut pace| pace.next_order(unix).max(unix));
        let next_attempt = schedule::next_attempt(&renewal, demand, is_alone, unix).max(earliest);
        let failures = &renewal.failures;
        AcmeCertificate {
            names: wanted.names.clone(),
            services: wanted.services.clone(),
            directory: first.map(|issued| issued.directory.clone()),
            not_after: first.map(|issued| issued.chain.not_after),
            left_s: first.map(|issued| issued.chain.not_after - unix),
            next_attempt,
            next_attempt_in_s: next_attempt - unix,
            waits_for_quorum: next_attempt > earliest
                && schedule::next_attempt(&renewal, demand, false, unix) <= unix,
            failed_attempts: failures.attempts,
            error: (failures.attempts > 0).then(|| failures.reason.clone()),
            replication_error: self.replication_error(&wanted.id).map(str::to_owned),
            lacks_authority: first.is_some_and(|it| {
                it.chain.not_after >= unix && schedule::lacks_authority(&renewal, demand, it)
            }),
        }
    }

    #[must_use]
    pub fn report(&self) -> AcmeReport {
        let (revision, has_unshared) = (self.ledger.revision(), !self.ledger.unshared().is_empty());
        AcmeReport { revision, has_unshared, knows_refusals: crate::compat::knows_refusals(revision) }
    }

    /// The time until the next poll; `None` if only a new input needs one.
    #[must_use]
    pub fn poll_interval(&self) -> Option<Duration> {
        let is_busy = self.own.iter().any(|(id, own)| {
            own.waiting_since.is_some()
                || self.ledger.renewal(id).map_or(self.pace.is_none(), |renewal| renewal.order.is_some())
        });
        let is_used = !self.demand.certificates.is_empty() || !self.report().is_empty();
        let factor = 1 + (self.demand.certificates.len() / CERTIFICATES_PER_INTERVAL) as u32;
        is_used.then_some(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL } * factor)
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
