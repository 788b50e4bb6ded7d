//! Schedules the health checks, and keeps the verdict on each server. Without sockets and clock.

mod inherited;
mod standby;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{Check, Endpoint, Role};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

pub use inherited::Inherited;
use inherited::fingerprint;
pub use standby::ActiveReport;

use super::verdict::{CheckHistory, CheckOutcome, Flip, State};

/// Maximum number of checks in progress. Each has a socket, and lasts as long as its timeout if the server is silent:
/// at 1 s, that allows 256 silent servers a second. Further checks wait, the longest overdue first.
pub const PROBES_AT_ONCE: usize = 256;
/// The first checks after a start are spread over this time at most: soon enough for a verdict before clients
/// connect, and without a burst.
const FIRST_CHECK_SPREAD: Duration = Duration::from_millis(500);
/// The longest interval for a server that has just failed, while this node reaches no other node. This node
/// may then be the one that is cut off, and its clients wait for another node to take over.
const ALONE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of extra checks while clients wait for a suspect server.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Each interval is shortened at random by up to a tenth, so that checks do not synchronize, and the
/// detection time keeps its bound.
const JITTER_DIVISOR: u64 = 10;

/// A server that is to be checked.
#[derive(Clone, Debug)]
pub struct CheckedServer {
    pub service: Arc<str>,
    pub server: Arc<str>,
    /// The address that is checked.
    pub address: Endpoint,
    /// The check's type and timing.
    pub check: Arc<Check>,
}

/// A check to run now. Its outcome must always be passed to [`Checks::result`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub service: Arc<str>,
    pub server: Arc<str>,
    serial: u64,
    /// The check is an extra one: its failure does not count towards `fall`.
    is_extra: bool,
}

/// The state of a server that is up by its checks, but has failed a client's connect, or as a primary has refused a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// The blacklisting ends after `rise` checks have passed.
    Blacklisted,
    /// Clients are waiting for a check to pass, so extra checks run.
    Suspect,
}

/// The health of a server, for status and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckStats {
    pub state: State,
    /// How long the server has been in this state.
    pub lasted: Duration,
    /// The reason, if the last check failed or the server is down.
    pub reason: Option<String>,
    /// Checks in a row that passed.
    pub passed_row: u32,
    /// Checks in a row that failed.
    pub failed_row: u32,
    /// The number of consecutive passes after which the server is up.
    pub rise: u32,
    /// The number of consecutive failures after which the server is down.
    pub fall: u32,
    /// Checks that passed, since the node began to check this server.
    pub passed: u64,
    /// Checks that failed.
    pub failed: u64,
    /// Checks that this node could not run.
    pub not_asked: u64,
    /// Changes between up and down.
    pub flips: u64,
    /// How long the last check that passed took.
    pub took: Option<Duration>,
    /// The last check with a result.
    pub last: Option<LastCheck>,
}

/// The last check of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastCheck {
    pub ended: Time,
    pub took: Duration,
    pub has_passed: bool,
}

type Key = (Arc<str>, Arc<str>);

#[derive(Debug)]
struct Target {
    address: Endpoint,
    check: Arc<Check>,
    /// Identifies this target: results of an earlier one with the same name do not count.
    serial: u64,
    verdict: CheckHistory,
    report: ActiveReport,
    /// When the next check is due; `None`: one is in progress.
    due: Option<Time>,
    /// When the latest check began.
    began: Time,
    /// When the next regular check is due, while an extra one comes before it.
    regular_due: Option<Time>,
    /// When the [`Suspicion`] began, and the number of consecutive checks that have started and passed since.
    suspected: Option<(Time, u32)>,
    passed: u64,
    failed: u64,
    not_asked: u64,
    flips: u64,
    took: Option<Duration>,
    last: Option<LastCheck>,
}

/// All checks of a node.
#[derive(Debug)]
pub struct Checks {
    /// Ordered, so that the same seed gives the same schedule.
    targets: BTreeMap<Key, Target>,
    due: BTreeSet<(Time, Key)>,
    in_flight: usize,
    serial: u64,
    random: SplitMix64,
    /// Whether this node has lost contact with all other nodes.
    alone: bool,
    /// When all servers were last returned to the full check rate.
    resumed_at: Option<Time>,
    /// `None` if there was no previous process, or once its states are applied.
    inherited: Option<Inherited>,
}

impl Checks {
    /// `seed` has to differ between nodes, so that they do not check at the same moments.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let (targets, due) = (BTreeMap::new(), BTreeSet::new());
        Self {
            targets,
            due,
            in_flight: 0,
            serial: 0,
            random: SplitMix64::seed_from_u64(seed),
            alone: false,
            resumed_at: None,
            inherited: None,
        }
    }

    /// Continues the checks of the process before this one.
    #[must_use]
    pub fn inheriting(self, inherited: Inherited) -> Self {
        Self { inherited: Some(inherited), ..self }
    }

    /// The fingerprints of all checked servers, for [`Inherited::new`] in the next process.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<u32> {
        self.targets.iter().map(|(key, it)| fingerprint(key, &it.address, it.check.role())).collect()
    }

    /// Replaces the servers to be checked. The state of a server is kept as long as its address and the
    /// wanted role stay the same. Under another name, its verdict is kept if the check is the same too.
    pub fn configure(&mut self, now: Time, wanted: impl IntoIterator<Item = CheckedServer>) {
        let (mut before, mut new) = (std::mem::take(&mut self.targets), Vec::new());
        for CheckedServer { service, server, address, check } in wanted {
            match before.entry((service, server)) {
                Entry::Occupied(old)
                    if old.get().address == address && old.get().check.role() == check.role() =>
                {
                    let (key, mut old) = old.remove_entry();
                    if old.check != check {
                        self.shorten_interval(&key, &mut old, now, check.interval);
                    }
                    self.targets.insert(key, Target { check, ..old });
                }
                entry => new.push((entry.key().clone(), address, check)),
            }
        }
        let mut gone: HashMap<Endpoint, Vec<Target>> = HashMap::new();
        for (key, old) in before {
            // A check in progress counts until its result arrives.
            if let Some(due) = old.due {
                self.due.remove(&(due, key));
            }
            gone.entry(old.address.clone()).or_default().push(old);
        }
        for (key, address, check) in new {
            let renamed = gone.get(&address).into_iter().flatten().find(|old| old.check == check);
            let mut target = self.begin(&key, now, address, check);
            if let Some(old) = renamed {
                target.verdict = old.verdict.clone();
                // Consecutive checks must stay one interval apart.
                if let Some((first, due)) = target.due.zip(old.due) {
                    self.due.remove(&(first, key.clone()));
                    self.due.insert((due, key.clone()));
                    (target.due, target.began, target.report) = (Some(due), old.began, old.report);
                }
            }
            self.targets.insert(key, target);
        }
        // A node applies an empty plan before its first configuration.
        self.inherited.take_if(|_| !self.targets.is_empty());
    }

    fn begin(&mut self, key: &Key, now: Time, address: Endpoint, check: Arc<Check>) -> Target {
        self.serial += 1;
        let due = now + self.random_fraction(FIRST_CHECK_SPREAD.min(check.interval));
        self.due.insert((due, key.clone()));
        let verdict = match self.inherited.as_ref().map(|it| it.state(key, &address, check.role())) {
            None | Some(State::Unknown) => CheckHistory::default(),
            Some(state) => CheckHistory::assumed(now, state),
        };
        Target {
            address,
            check,
            serial: self.serial,
            verdict,
            report: ActiveReport::Nothing,
            due: Some(due),
            began: now,
            regular_due: None,
            suspected: None,
            passed: 0,
            failed: 0,
            not_asked: 0,
            flips: 0,
            took: None,
            last: None,
        }
    }

    /// Records whether this node has lost contact with all other nodes. When that happens, all servers are
    /// checked at once.
    pub fn set_alone(&mut self, now: Time, alone: bool) {
        if alone && !self.alone {
            let mut targets = std::mem::take(&mut self.targets);
            targets
                .iter_mut()
                .for_each(|(key, target)| self.shorten_interval(key, target, now, FIRST_CHECK_SPREAD));
            self.targets = targets;
        }
        self.alone = alone;
    }

    /// Makes a server's next check due now. One that is in progress is followed by the next as usual.
    pub fn hasten(&mut self, now: Time, key: &(Arc<str>, Arc<str>)) {
        let Some(mut target) = self.targets.remove(key) else { return };
        self.schedule_by(key, &mut target, now);
        self.targets.insert(key.clone(), target);
    }

    /// Applies a shorter interval at once, not when the longer one is over.
    fn shorten_interval(&mut self, key: &Key, old: &mut Target, now: Time, interval: Duration) {
        let soonest = now + self.random_fraction(interval);
        self.schedule_by(key, old, soonest);
    }

    fn schedule_by(&mut self, key: &Key, old: &mut Target, soonest: Time) {
        if let Some(due) = old.due.filter(|due| *due > soonest) {
            self.due.remove(&(due, key.clone()));
            self.due.insert((soonest, key.clone()));
            old.due = Some(soonest);
        }
    }

    /// Records whether failed connects have made a server suspect, and returns whether checks since then have
    /// cleared it.
    pub fn update_suspicion(
        &mut self,
        now: Time,
        key: &(Arc<str>, Arc<str>),
        suspicion: Option<Suspicion>,
    ) -> bool {
        let Some(target) = self.targets.get_mut(key) else { return false };
        let Some(suspicion) = suspicion else {
            target.suspected = None;
            return false;
        };
        let (_, passes) = *target.suspected.get_or_insert((now, 0));
        if passes >= if suspicion == Suspicion::Suspect { 1 } else { target.check.rise } {
            target.suspected = None;
            return true;
        }
        let soon = target.began + RECHECK_INTERVAL;
        if let Some(due) = target.due.filter(|due| suspicion == Suspicion::Suspect && *due > soon) {
            (target.regular_due, target.due) = (Some(due), Some(soon));
            self.due.remove(&(due, key.clone()));
            self.due.insert((soon, key.clone()));
        }
        false
    }

    /// Whether a server's next result may change a decision although its state stays the same.
    #[must_use]
    pub fn is_watched(&self, key: &(Arc<str>, Arc<str>)) -> bool {
        self.targets
            .get(key)
            .is_some_and(|target| target.suspected.is_some() || target.check.role() != Role::Any)
    }

    /// The checks that are due, as many as the limit allows.
    pub fn start(&mut self, now: Time) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        while self.in_flight < PROBES_AT_ONCE && self.due.first().is_some_and(|(due, _)| *due <= now) {
            let Some((_, key)) = self.due.pop_first() else { break };
            let Some(target) = self.targets.get_mut(&key) else { continue };
            (target.due, target.began) = (None, now);
            self.in_flight += 1;
            let is_extra = target.regular_due.is_some_and(|due| due > now);
            tickets.push(Ticket { service: key.0, server: key.1, serial: target.serial, is_extra });
        }
        tickets
    }

    /// When [`Checks::start`] will next return a check. `None` means not before a result or a new
    /// configuration.
    #[must_use]
    pub fn next(&self) -> Option<Time> {
        let free_slots = self.in_flight < PROBES_AT_ONCE;
        self.due.first().filter(|_| free_slots).map(|(due, _)| *due)
    }

    /// Records the outcome of a check.
    pub fn result(&mut self, now: Time, ticket: &Ticket, outcome: CheckOutcome) -> Option<Flip> {
        self.in_flight = self.in_flight.saturating_sub(1);
        let key = (Arc::clone(&ticket.service), Arc::clone(&ticket.server));
        let shorter = self.random.next_u64();
        let target = self.targets.get_mut(&key)?;
        if target.serial != ticket.serial || target.due.is_some() {
            return None;
        }
        if let Some((since, passes)) = &mut target.suspected {
            let counts =
                target.began >= *since && (outcome.has_passed() || matches!(outcome, CheckOutcome::Full(_)));
            *passes = if counts { passes.saturating_add(1) } else { 0 };
        }
        if let Some(due) = target.regular_due.take()
            && ticket.is_extra
            && matches!(
                outcome,
                CheckOutcome::Failed(_) | CheckOutcome::Refused(_) | CheckOutcome::Skipped(_)
            )
        {
            target.due = Some(due);
            self.due.insert((due, key));
            return None;
        }
        match &outcome {
            CheckOutcome::Passed(took) | CheckOutcome::MultiPrimary(took) => {
                (target.passed, target.took) = (target.passed + 1, Some(*took));
            }
            CheckOutcome::OtherRole(_) | CheckOutcome::Superseded(_) | CheckOutcome::Full(_) => {
                target.passed += 1;
            }
            CheckOutcome::Failed(_)
            | CheckOutcome::Refused(_)
            | CheckOutcome::NotReady(_)
            | CheckOutcome::Starting(_) => {
                target.failed += 1;
            }
            CheckOutcome::Skipped(_) => target.not_asked += 1,
        }
        target.last = match &outcome {
            CheckOutcome::Skipped(_) => target.last,
            CheckOutcome::Passed(took) | CheckOutcome::MultiPrimary(took) => {
                Some(LastCheck { ended: now, took: *took, has_passed: true })
            }
            _ => {
                let has_passed = matches!(
                    outcome,
                    CheckOutcome::OtherRole(_) | CheckOutcome::Superseded(_) | CheckOutcome::Full(_)
                );
                Some(LastCheck { ended: now, took: now.since(target.began), has_passed })
            }
        };
        let rules = (target.check.rise, target.check.fall);
        let was_resting = target.agrees_with_active();
        let is_first_failure = !target.verdict.state().has_failed()
            && matches!(outcome, CheckOutcome::Failed(_) | CheckOutcome::Refused(_));
        let flip = target.verdict.take((target.began, now), rules, outcome);
        let counts = |flip: &Flip| flip.from != State::Unknown && !(flip.from.serves() && flip.to.serves());
        target.flips += u64::from(flip.as_ref().is_some_and(counts));
        let usual = target.check.interval;
        let interval = match target.verdict.is_uncertain() {
            true if self.alone => target.check.fast_interval.unwrap_or(usual).min(ALONE_INTERVAL),
            true => target.check.fast_interval.unwrap_or(usual),
            false if target.agrees_with_active() => target.check.interval_on_standby(),
            false => usual,
        };
        // A check that took longer than the interval is followed by the next at once: there are never two of
        // one server at a time.
        let due = (target.began + (interval - fraction(interval, shorter) / JITTER_DIVISOR as u32)).max(now);
        target.due = Some(due);
        self.due.insert((due, key));
        if was_resting && is_first_failure {
            self.resume_all(now);
        }
        flip
    }

    /// The state of a server; `None` if it is not checked.
    #[must_use]
    pub fn state(&self, service: &str, server: &str) -> Option<State> {
        self.targets.get(&key_of(service, server)).map(|target| target.verdict.state())
    }

    /// The verdict on a server, by service and name; `None` if it is not checked.
    #[must_use]
    pub fn verdict(&self, key: &(Arc<str>, Arc<str>)) -> Option<&CheckHistory> {
        self.targets.get(key).map(|target| &target.verdict)
    }

    /// The figures of a server; `None` if it is not checked.
    #[must_use]
    pub fn figures(&self, service: &str, server: &str, now: Time) -> Option<CheckStats> {
        let target = self.targets.get(&key_of(service, server))?;
        let row = target.verdict.row();
        let (passed_row, failed_row) = if row.found.has_failed() { (0, row.count) } else { (row.count, 0) };
        Some(CheckStats {
            state: target.verdict.state(),
            lasted: now.since(target.verdict.since()),
            reason: target.verdict.reason().map(ToString::to_string),
            passed_row,
            failed_row,
            rise: target.check.rise,
            fall: target.check.fall,
            passed: target.passed,
            failed: target.failed,
            not_asked: target.not_asked,
            flips: target.flips,
            took: target.took,
            last: target.last,
        })
    }

    /// Servers that are not up, sorted by name, with their states.
    #[must_use]
    pub fn not_up(&self) -> Vec<(Arc<str>, Arc<str>, State)> {
        let all = self.targets.iter().map(|(key, target)| (&key.0, &key.1, target.verdict.state()));
        all.filter(|(.., state)| *state != State::Up)
            .map(|(service, server, state)| (Arc::clone(service), Arc::clone(server), state))
            .collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// A random part of a time.
    fn random_fraction(&mut self, all: Duration) -> Duration {
        fraction(all, self.random.next_u64())
    }
}

fn key_of(service: &str, server: &str) -> Key {
    (Arc::from(service), Arc::from(server))
}

/// `random / 2^64` of a time.
fn fraction(all: Duration, random: u64) -> Duration {
    all.mul_f64(f64::from((random >> 32) as u32) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests;
