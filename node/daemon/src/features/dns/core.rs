//! Decides which names this node looks up, which results it accepts, and when it stores and proposes them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::{EventLog, Severity};
use cygnet_base::names::FirstNames;
use cygnet_base::resolved::ResolvedAddresses;
use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::{ClusterConfig, Dns};
use cygnet_ha::state::names::{ADDRESSES_PER_NAME_MAX, BATCH_NAMES_MAX};
use cygnet_ha::state::{Machines, Names, Servers, SetNames};
use cygnet_traffic::health::Health;

use super::denials::Denials;
use super::failover::Failover;
use super::pending::{self, Pending, Saved};
use super::schedule::{Schedule, Transition};
use super::uses::{self, Uses};
use super::{Found, LookupFailure, OwnAddresses};
use crate::shared::saved_file::SavedFile;
use crate::shared::view::{ClusterView, Peer};
use crate::types::facts::NameFacts;
use crate::types::report::{Phase, UNRESOLVED_REPORTED};

/// How many names are looked up at once.
pub(super) const CONCURRENT_MAX: usize = 32;
/// The shortest time between two lookups of a name, after a reload or a failed connect.
const URGENT_GAP: Duration = Duration::from_millis(500);
/// The longest time between two polls, and the delay before a proposal is repeated.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The inputs of one step of the DNS core.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    pub now: Time,
    pub view: &'a ClusterView,
    /// The running configuration with its host names, and its version.
    pub configured: &'a ClusterConfig,
    pub version: u64,
    pub agreed: Agreed<'a>,
    /// The health of a server from this node, by the names of the service and the server.
    pub health: &'a dyn Fn(&str, &str) -> Health,
    /// Whether a server is not down yet, but a connect to it has failed.
    pub has_just_failed: &'a dyn Fn(&str, &str) -> bool,
    pub events: &'a EventLog,
}

/// The parts of the replicated state that concern host names.
#[derive(Clone, Copy)]
pub struct Agreed<'a> {
    pub names: &'a Names,
    pub servers: &'a Servers,
    pub machines: &'a Machines,
}

#[derive(Debug)]
pub enum Action {
    /// Read the file, pass it to [`Tracker::restore`], and poll again.
    Restore,
    /// Write the file, and pass the result to [`Tracker::on_saved`].
    Save(Saved),
    /// Look these names up, and pass the results to [`Tracker::on_lookups`]. Each has its current addresses.
    LookUp(Vec<(String, ResolvedAddresses)>),
    /// Propose the entry, and pass the result to [`Tracker::on_proposed`].
    Propose(SetNames),
}

/// The host names of one process.
#[derive(Debug, Default)]
pub struct Tracker {
    schedule: Schedule,
    /// The settings with which the names were looked up.
    dns: Dns,
    /// The version of the configuration at the last poll.
    version: u64,
    lookups: usize,
    failovers: BTreeMap<String, Failover>,
    pub(super) denials: Denials,
    /// This node's results that the log lacks.
    pending: Saved,
    /// The names whose pending addresses are from before a long absence. A lookup precedes their proposal.
    outdated: BTreeSet<String>,
    /// The names of the proposal that has no result yet.
    proposing: Vec<String>,
    propose_at: Time,
    file: SavedFile<Saved>,
}

impl Tracker {
    /// Takes the content of the file. `age`: the time since it was written.
    pub fn restore(&mut self, saved: Saved, age: Duration) {
        self.outdated = saved.keys().filter(|_| age >= pending::RECENT).cloned().collect();
        self.file.on_read(saved.clone());
        self.pending = saved;
    }

    /// This node's results that the log lacks.
    #[must_use]
    pub fn pending(&self) -> &Saved {
        &self.pending
    }

    pub fn poll(&mut self, inputs: Inputs<'_>) -> Vec<Action> {
        if inputs.view.phase == Phase::Starting {
            return Vec::new();
        }
        if self.file.take_over() {
            return vec![Action::Restore];
        }
        let names = uses::by_name(inputs.configured);
        self.pending.retain(|name, own| own.is_news(inputs.agreed.names.get(name)));
        self.outdated.retain(|name| self.pending.contains_key(name));
        // A name that is not configured is not looked up, so its addresses would stay outdated.
        self.pending.retain(|name, _| !self.outdated.contains(name) || names.contains_key(name.as_str()));
        self.observe_servers(&names, inputs);
        let (lookups, proposal) = (self.due_lookups(&names, inputs), self.proposal(inputs));
        [self.save(inputs.now), lookups, proposal].into_iter().flatten().collect()
    }

    fn observe_servers(&mut self, names: &BTreeMap<&str, Uses<'_>>, inputs: Inputs<'_>) {
        if inputs.version > 0 {
            self.denials.retain(|name| names.contains_key(name));
        }
        for (name, uses) in names {
            let addresses = self.addresses_of(name, inputs.agreed.names);
            for (service, server, address) in uses.servers(&addresses) {
                if (inputs.health)(service, &server) == Health::Down
                    || (inputs.has_just_failed)(service, &server)
                {
                    self.denials.on_server_failure(name, address);
                }
            }
            self.denials.follow_peer(name, is_resolved_by_peer(name, inputs.view) == Some(true), inputs.now);
        }
    }

    /// Whether a poll may have work although no input has changed.
    #[must_use]
    pub fn is_used(&self, configured: &ClusterConfig) -> bool {
        !self.pending.is_empty() || self.file.has_failed() || !uses::by_name(configured).is_empty()
    }

    fn save(&mut self, now: Time) -> Option<Action> {
        let needs_refresh = !self.pending.is_empty() && self.outdated.is_empty();
        if needs_refresh && now.since(self.file.written()) >= pending::REFRESH_INTERVAL {
            self.file.invalidate();
        }
        self.file.next_write(&self.pending, now).map(Action::Save)
    }

    /// Takes the error of an [`Action::Save`].
    pub fn on_saved(&mut self, error: Option<String>, inputs: Inputs<'_>) {
        if let Some(error) = self.file.on_written(error) {
            let what = format!("{} cannot be written: {error}", pending::FILE);
            inputs.events.record(
                Severity::Warning,
                "names",
                what,
                "new addresses that are not in the log are lost at a restart",
            );
        }
    }

    fn due_lookups(&mut self, names: &BTreeMap<&str, Uses<'_>>, inputs: Inputs<'_>) -> Option<Action> {
        let own: BTreeSet<&str> =
            names.keys().copied().filter(|name| self.resolves(name, inputs.view)).collect();
        self.schedule.want(&own);
        self.failovers.retain(|name, _| own.contains(name.as_str()));
        if self.dns != inputs.configured.dns {
            self.dns.clone_from(&inputs.configured.dns);
            self.schedule.restart();
        }
        let is_new_version = std::mem::replace(&mut self.version, inputs.version) != inputs.version;
        for (name, uses) in names.iter().filter(|(name, _)| own.contains(*name)) {
            let addresses = self.addresses_of(name, inputs.agreed.names);
            // A pool always contains replicas, so another role is not a failure there.
            let is_down =
                |(service, server): (&str, String)| (inputs.health)(service, &server) == Health::Down;
            // Another node may have committed an older result.
            if !self.schedule.confirms(name, &addresses)
                || self.denials.needs_confirmation(name)
                || uses.single_address_servers().any(|server| has_failed(inputs, server))
                || uses.numbered(&addresses).any(is_down)
            {
                self.schedule.expedite(name, Dns::TTL_MIN);
            }
            // Clients retry for a moment, and follow a new address meanwhile.
            if is_new_version
                || uses
                    .single_address_servers()
                    .any(|(service, server)| (inputs.has_just_failed)(service, server))
                || uses
                    .numbered(&addresses)
                    .any(|(service, server)| (inputs.has_just_failed)(service, &server))
            {
                self.schedule.expedite(name, URGENT_GAP);
            }
        }
        let due = self.schedule.due(inputs.now, CONCURRENT_MAX.saturating_sub(self.lookups));
        self.lookups += due.len();
        debug_assert!(self.lookups <= CONCURRENT_MAX, "the lookups in progress are bounded");
        let with_addresses = |name: String| {
            let addresses = self.addresses_of(&name, inputs.agreed.names);
            (name, addresses)
        };
        (!due.is_empty()).then(|| Action::LookUp(due.into_iter().map(with_addresses).collect()))
    }

    /// Whether this node looks a name up.
    fn resolves(&self, name: &str, view: &ClusterView) -> bool {
        view.is_designated()
            || is_resolved_by_peer(name, view) == Some(false)
            || self.denials.is_denied(name)
            || self.outdated.contains(name)
            // Otherwise its condition would end, until the designated node has failed too.
            || self.schedule.is_failing(name)
    }

    /// The addresses of a name on this node; none if it was never resolved.
    #[must_use]
    pub fn addresses_of(&self, name: &str, agreed: &Names) -> ResolvedAddresses {
        pending::addresses_of(&self.pending, name, agreed).cloned().unwrap_or_default()
    }

    /// Takes the results of an [`Action::LookUp`], or some of them.
    pub fn on_lookups(
        &mut self,
        results: Vec<(String, Result<Found, LookupFailure>)>,
        known: &OwnAddresses,
        inputs: Inputs<'_>,
    ) {
        self.lookups = self.lookups.saturating_sub(results.len());
        let (names, mut transitions) = (uses::by_name(inputs.configured), Vec::new());
        for (name, found) in results {
            let Some(uses) = names.get(name.as_str()).filter(|_| self.schedule.contains(&name)) else {
                continue;
            };
            let before = self.addresses_of(&name, inputs.agreed.names);
            if found.as_ref().is_err_and(|failure| !failure.is_temporary()) {
                self.denials.on_denied(&name);
            }
            let result = found.map_err(LookupFailure::reason).and_then(|found| {
                Ok((uses.accept(&found, &before, known, inputs.agreed)?, found.ttl.min(self.dns.max_ttl)))
            });
            if result.is_ok() {
                self.denials.on_confirmed(&name);
            }
            if self.outdated.remove(&name) && result.is_err() && inputs.view.leader.is_some() {
                // The other nodes may have resolved the name in the meantime.
                self.pending.remove(&name);
            }
            let mut resolved = result.as_ref().map_or(&before, |(resolved, _)| resolved).clone();
            record_change(inputs.events, &name, &before, &resolved);
            // Just after a change, a server may still be down by the results of its former address.
            if resolved.first() == before.first() && !self.schedule.is_new(&name) {
                self.fail_over(&name, uses, &mut resolved, inputs);
            }
            if resolved != before {
                let own =
                    Pending::new(resolved.clone(), inputs.agreed.names.get(&name), self.pending.get(&name));
                self.pending.insert(name.clone(), own);
            }
            let transition = self.schedule.record(&name, inputs.now, result.map(|(_, ttl)| (resolved, ttl)));
            transitions.extend(transition.map(|transition| (name, transition)));
        }
        self.record_transitions(inputs.events, &transitions);
    }

    /// Moves the servers that use one address of a name to its next address. The address must have failed for all of
    /// them and on all nodes. A drained server does not count as down, so a drain never moves.
    fn fail_over(
        &mut self,
        name: &str,
        uses: &Uses<'_>,
        resolved: &mut ResolvedAddresses,
        inputs: Inputs<'_>,
    ) {
        let Some(dead) = resolved.first().map(|entry| entry.address) else { return };
        let is_up_elsewhere = |(service, server): (&str, &str)| {
            let reports = inputs.view.peers.iter().filter_map(Peer::report);
            let comparable = reports.filter(|report| report.config_version == inputs.version);
            comparable.filter_map(|report| report.health.as_ref()?.is_up(service, server)).any(|is_up| is_up)
        };
        let is_lost = |server| has_failed(inputs, server) && !is_up_elsewhere(server);
        if uses.single_address_servers().next().is_none() || !uses.single_address_servers().all(is_lost) {
            return;
        }
        let is_drained = |address: IpAddr| inputs.agreed.machines.get(address).is_some();
        let failover = self.failovers.entry(name.to_owned()).or_default();
        let Some(step) = failover.next(inputs.now, resolved, is_drained) else { return };
        resolved.first = step.to;
        if let Some(next) = resolved.first().filter(|_| !step.is_retry) {
            let what = format!("{name} does not serve at {dead}; its servers move to {}", next.address);
            inputs.events.record(
                Severity::Info,
                "names",
                what,
                "resolve = \"all\" uses all its addresses at once",
            );
        }
    }

    fn proposal(&mut self, inputs: Inputs<'_>) -> Option<Action> {
        if inputs.view.leader.is_none() || !self.proposing.is_empty() || inputs.now < self.propose_at {
            return None;
        }
        let confirmed = self.pending.iter().filter(|(name, _)| !self.outdated.contains(*name));
        let confirmed: Vec<_> = confirmed.map(|(name, own)| (name.as_str(), &own.resolved)).collect();
        let batch = batches(&confirmed).next()?;
        self.proposing = batch.answers.iter().map(|resolution| resolution.name.clone()).collect();
        for (name, own) in self.pending.iter_mut().filter(|(name, _)| self.proposing.contains(name)) {
            own.mark_proposed(inputs.agreed.names.get(name));
        }
        Some(Action::Propose(batch))
    }

    /// Takes the result of an [`Action::Propose`].
    pub fn on_proposed(&mut self, is_committed: bool, now: Time) {
        let proposed = std::mem::take(&mut self.proposing);
        if is_committed {
            self.pending.retain(|name, own| !(proposed.contains(name) && own.is_proposed()));
        } else {
            self.propose_at = now + POLL_INTERVAL;
        }
    }

    /// The names that this node cannot look up.
    #[must_use]
    pub fn failing(&self, now: Time) -> Vec<NameFacts> {
        let facts = self.schedule.failing().map(|(name, failing)| NameFacts {
            name: name.to_owned(),
            for_ms: milliseconds(now.since(failing.since)),
            reason: failing.reason.clone(),
            withdrawn: self.denials.is_denied(name) && self.denials.needs_confirmation(name),
        });
        facts.collect()
    }

    /// For the report: the names that this node cannot look up, or whose new addresses it cannot commit.
    #[must_use]
    pub fn unresolved(&self) -> Vec<String> {
        let unshared = self.pending.keys().filter(|name| !self.proposing.contains(name)).map(String::as_str);
        let withdrawn = self.denials.withdrawn().map(|(name, _)| name.as_str());
        let names: BTreeSet<&str> =
            self.schedule.failing().map(|(name, _)| name).chain(unshared).chain(withdrawn).collect();
        names.into_iter().take(UNRESOLVED_REPORTED).map(str::to_owned).collect()
    }

    /// Records events for names that have begun to fail, or have recovered.
    fn record_transitions(&self, events: &EventLog, transitions: &[(String, Transition)]) {
        let of = |wanted: Transition| -> Vec<&str> {
            transitions.iter().filter(|(_, it)| *it == wanted).map(|(name, _)| name.as_str()).collect()
        };
        let (fail, recover) = (of(Transition::Fails), of(Transition::Recovers));
        if let Some((_, failing)) = self.schedule.failing().find(|(name, _)| fail.contains(name)) {
            let what = format!(
                "DNS has no usable answer for {}; working servers keep their addresses",
                FirstNames(&fail)
            );
            events.record_detail("names", what, &*failing.reason);
        }
        if !recover.is_empty() {
            let what = format!("DNS has usable answers again for {}", FirstNames(&recover));
            events.record(Severity::Info, "names", what, "");
        }
    }
}

/// Whether the node that looks the names up reports no failure for this one; `None` if that is no connected peer.
fn is_resolved_by_peer(name: &str, view: &ClusterView) -> Option<bool> {
    let unresolved = &view.peer(view.designated()?)?.report()?.unresolved;
    Some(unresolved.len() < UNRESOLVED_REPORTED && unresolved.iter().all(|other| other != name))
}

/// Whether a server is down from this node, or has another role: the name of a primary follows a promotion.
fn has_failed(inputs: Inputs<'_>, (service, server): (&str, &str)) -> bool {
    matches!((inputs.health)(service, server), Health::Down | Health::OtherRole)
}

/// Divides the addresses of names into log entries of a bounded size.
pub(super) fn batches<'a>(names: &'a [(&'a str, &'a ResolvedAddresses)]) -> impl Iterator<Item = SetNames> {
    let largest = names.iter().map(|(_, resolved)| resolved.numbered.len()).max().unwrap_or(0);
    let size = (ADDRESSES_PER_NAME_MAX / largest.max(1)).clamp(1, BATCH_NAMES_MAX);
    names.chunks(size).map(|some| SetNames::new(some.iter().copied()))
}

/// Records an event if the addresses of a name have changed. A change of weights alone does not count, because some
/// registries change them constantly.
fn record_change(events: &EventLog, name: &str, before: &ResolvedAddresses, now: &ResolvedAddresses) {
    let addresses = |resolved: &ResolvedAddresses| -> Vec<String> {
        let sorted: BTreeSet<IpAddr> = resolved.iter().map(|(_, entry)| entry.address).collect();
        sorted.iter().map(ToString::to_string).collect()
    };
    let (before, now) = (addresses(before), addresses(now));
    let what = match &before[..] {
        _ if before == now => return,
        [] => format!("{name} resolves to {}", FirstNames(&now)),
        _ => format!("{name} resolves to {} now, not {}", FirstNames(&now), FirstNames(&before)),
    };
    events.record(Severity::Info, "names", what, "its servers follow");
}
