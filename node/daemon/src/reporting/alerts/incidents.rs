//! Leaves one condition of an incident to be announced, so that it has one alert and one all-clear. Pure.
//!
//! | condition | is covered by | until |
//! |---|---|---|
//! | the same fault of several services or servers, begun together | the first one, which names them and lasts as long | it ends |
//! | a lesser fault of a service, or a dead server | the outage of the service | a minute after that has ended, or [`AFTERMATH`] for votes |
//! | a warning that begins together with the loss or the fault of a node | that alert | the same |
//! | a node that is lost together with all servers of a service | the outage, which names it | it ends |
//!
//! Nothing else is joined, because an alert must never hide an outage that has another cause.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use cygnet_base::events::{ConditionKind as Kind, SERVER_DOWN};
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;

use super::dead_servers::{self, DeadServer};
use super::marks::{Key, Marks};
use crate::features::verdict::judge::{MEMORY, MINUTE};
use crate::types::facts::Facts;
use crate::types::findings::{Condition, Subject, subject};

/// The checks of different services find one fault within this time.
const TOGETHER: Duration = Duration::from_secs(10);
/// The votes of an outage call for a warning for up to this long after it.
const AFTERMATH: Duration = MEMORY.saturating_add(MINUTE);

/// The kinds that one machine or link causes in many services.
const SHARED: [&str; 5] = [
    Kind::NoServer.word(),
    Kind::CannotServe.word(),
    Kind::CannotConnect.word(),
    Kind::ServerFailed.word(),
    SERVER_DOWN,
];

/// The kinds whose announcement covers this one for the same service.
fn outages_behind(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::ServerFailed => &[Kind::NoServer, Kind::CannotServe],
        Kind::ServerErrors => &[Kind::NoServer, Kind::RequestsFail, Kind::ServiceDown, Kind::CannotConnect],
        Kind::RequestsFail => &[Kind::CannotConnect],
        Kind::CannotServe => &[Kind::NoServer, Kind::ServiceDown, Kind::CannotConnect],
        Kind::ClientsStalled => &[Kind::ServiceDown],
        _ => &[],
    }
}

/// The kinds whose announcement for any node covers this one, if both have begun together.
fn node_faults_behind(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::CannotServe => &[Kind::NodeLost, Kind::NodeFault],
        Kind::ConnectionsUnsynced => &[Kind::NodeLost],
        _ => &[],
    }
}

/// The inputs at one moment.
pub(super) struct Step<'s> {
    pub(super) now: Time,
    pub(super) facts: &'s Facts,
    pub(super) marks: Marks,
    /// Whether a hook names the kind or the subject of a condition.
    pub(super) is_wanted: &'s dyn Fn(&Condition) -> bool,
}

impl Step<'_> {
    fn is_open(&self, key: Key) -> bool {
        self.marks.get(&key).is_some_and(|mark| mark.count % 2 == 1)
    }

    /// Whether nothing may cover a condition. Leaving out an open one would announce its end.
    fn stays(&self, condition: &Condition) -> bool {
        self.is_open(key(condition)) || (self.is_wanted)(condition)
    }

    /// Whether a health check on this node contradicts the state of its server.
    fn has_wavering_server(&self) -> bool {
        let own = self.facts.members.iter().find(|member| member.here);
        let health = own.and_then(|own| own.report.as_ref()?.health.as_ref());
        health.is_some_and(|health| health.wavering.as_ref().is_none_or(|all| !all.is_empty()))
    }
}

#[derive(Default)]
pub(super) struct Incidents {
    /// When this node first saw each present condition.
    began: BTreeMap<Key, Time>,
    /// The condition that has named a present one in the last step.
    covered: BTreeMap<Key, Condition>,
    /// For a present condition, when its announced cause was last seen.
    after_cause: BTreeMap<Key, Time>,
}

fn key(condition: &Condition) -> Key {
    Key::of(&condition.kind, &condition.subject)
}

/// The name of the subject.
fn name(condition: &Condition) -> &str {
    let (Subject::Service(name)
    | Subject::Vip(name)
    | Subject::Node(name)
    | Subject::Machine(name)
    | Subject::Other(name)) = condition.about();
    name
}

impl Incidents {
    /// The conditions to announce, and the subjects of the lost nodes that are not to be. `sum_up` replaces crowds.
    pub(super) fn reduce(
        &mut self,
        step: &Step<'_>,
        conditions: Vec<Condition>,
        sum_up: impl FnOnce(Vec<Condition>) -> Vec<Condition>,
    ) -> (Vec<Condition>, Vec<String>) {
        let mut dead = dead_servers::find(&step.facts.services);
        dead.retain(|server| !server.is_rising || step.is_open(key(&server.condition)));
        let present = conditions.iter().chain(dead.iter().map(|server| &server.condition)).map(key);
        self.began = present.map(|key| (key, self.began.get(&key).copied().unwrap_or(step.now))).collect();
        self.after_cause.retain(|key, _| self.began.contains_key(key));
        // The choice is open until the alert is sent.
        self.covered.retain(|member, first| self.began.contains_key(member) && step.is_open(key(first)));

        let mut conditions = sum_up(self.without_effects(step, conditions, &dead));
        let services = step.facts.services.iter().filter(|service| !service.troubles.is_empty());
        let services = services.map(|it| (&*it.name, it.troubles.iter().map(|it| &*it.host).collect()));
        let hosts = services.chain(dead.iter().map(|it| (name(&it.condition), [it.host].into()))).collect();
        for kind in SHARED {
            let is_member = |it: &mut Condition| {
                it.kind == kind && (kind == SERVER_DOWN || it.about().service().is_some())
            };
            let members = conditions.extract_if(.., is_member).collect();
            conditions.extend(self.join(step, members, &hosts));
        }
        let covered_losses = self.cover_losses(step, &mut conditions);
        (conditions, covered_losses)
    }

    fn without_effects(
        &mut self,
        step: &Step<'_>,
        mut conditions: Vec<Condition>,
        dead: &[DeadServer<'_>],
    ) -> Vec<Condition> {
        let of_nodes = conditions.iter().filter(|it| matches!(it.about(), Subject::Node(_)));
        let of_nodes: Vec<(Kind, Key)> =
            of_nodes.filter_map(|it| Some((Kind::from_word(&it.kind)?, key(it)))).collect();
        let with_other_fault = step.facts.services.iter().filter(|it| dead_servers::has_other_fault(it));
        let with_other_fault: BTreeSet<&str> =
            with_other_fault.map(|service| service.name.as_str()).collect();
        conditions.retain(|condition| {
            let Some(kind) = Kind::from_word(&condition.kind).filter(|_| !step.stays(condition)) else {
                return true;
            };
            if kind == Kind::ServerFailed && !with_other_fault.contains(name(condition)) {
                return false;
            }
            let outages =
                outages_behind(kind).iter().map(|outage| Key::of(outage.word(), &condition.subject));
            let faults = of_nodes.iter().filter(|(fault, of_node)| {
                node_faults_behind(kind).contains(fault) && self.are_together(*of_node, key(condition))
            });
            let causes: Vec<Key> = outages.chain(faults.map(|(_, key)| *key)).collect();
            let is_of_votes = matches!(kind, Kind::ServerErrors | Kind::RequestsFail | Kind::ClientsStalled);
            !self.follows(step, key(condition), &causes, if is_of_votes { AFTERMATH } else { MINUTE })
        });
        for DeadServer { condition, services, .. } in dead {
            let outages = outages_behind(Kind::ServerFailed).iter().flat_map(|outage| {
                services.iter().map(|service| Key::of(outage.word(), &subject(&service.name)))
            });
            if step.stays(condition) || !self.follows(step, key(condition), &Vec::from_iter(outages), MINUTE)
            {
                conditions.push(condition.clone());
            }
        }
        conditions
    }

    /// Whether one of the causes is present, or was still announced within `aftermath`.
    fn follows(&mut self, step: &Step<'_>, effect: Key, causes: &[Key], aftermath: Duration) -> bool {
        // One that has lasted is announced too, in the summary of a crowd or by the alert that has named it.
        let is_announced = |cause: &Key| {
            step.is_open(*cause) || self.covered.contains_key(cause) || self.age(step, *cause) > TOGETHER
        };
        if causes.iter().any(is_announced) {
            self.after_cause.insert(effect, step.now);
        }
        causes.iter().any(|cause| self.began.contains_key(cause))
            || self.after_cause.get(&effect).is_some_and(|last| step.now.since(*last) < aftermath)
    }

    fn age(&self, step: &Step<'_>, key: Key) -> Duration {
        self.began.get(&key).map_or(Duration::ZERO, |began| step.now.since(*began))
    }

    fn are_together(&self, one: Key, other: Key) -> bool {
        let times = self.began.get(&one).zip(self.began.get(&other));
        times.is_some_and(|(one, other)| one.since(*other).max(other.since(*one)) <= TOGETHER)
    }

    /// Joins conditions of one kind. `hosts` has the machines on which each subject has lost servers.
    fn join(
        &mut self,
        step: &Step<'_>,
        mut members: Vec<Condition>,
        hosts: &HashMap<&str, BTreeSet<&str>>,
    ) -> Vec<Condition> {
        // All nodes must choose the same one.
        members.sort_by_cached_key(|it| (!step.is_open(key(it)), it.subject.clone()));
        let mut firsts: Vec<(Condition, Vec<String>)> = Vec::new();
        for member in members {
            let covers = |first: &Condition| {
                // An alert that is already sent cannot name it.
                let shares_host = || {
                    hosts
                        .get(name(first))
                        .zip(hosts.get(name(&member)))
                        .is_some_and(|(one, other)| !one.is_disjoint(other))
                };
                self.are_together(key(first), key(&member)) && (!step.is_open(key(first)) || shares_host())
            };
            let known = self.covered.get(&key(&member));
            let first =
                known.or_else(|| firsts.iter().map(|(first, _)| first).find(|first| covers(first))).cloned();
            let Some(first) = first.filter(|_| !step.stays(&member)) else {
                firsts.push((member, Vec::new()));
                continue;
            };
            let name = name(&member).to_owned();
            match firsts.iter_mut().find(|(it, _)| it.subject == first.subject) {
                Some((_, others)) => others.push(name),
                // Its own subject has recovered.
                None => firsts.push((first.clone(), vec![name])),
            }
            self.covered.insert(key(&member), first);
        }
        let describe = |(mut first, others): (Condition, Vec<String>)| {
            if !others.is_empty() {
                first.reason.what += &format!("; also affected: {}", FirstNames(&others));
            }
            first
        };
        firsts.into_iter().map(describe).collect()
    }

    /// A switch often carries both the servers and the cluster link. The outage is the worse news, so its alert names the node.
    /// Returns the subjects of these nodes.
    fn cover_losses(&mut self, step: &Step<'_>, conditions: &mut [Condition]) -> Vec<String> {
        let losses = conditions.iter().filter(|it| it.kind == Kind::NodeLost.word() && !step.stays(it));
        let mut losses: Vec<Condition> = losses.cloned().collect();
        losses.retain(|loss| {
            if self.covered.contains_key(&key(loss)) {
                return true;
            }
            let is_new_outage =
                |it: &&mut Condition| it.kind == Kind::NoServer.word() && !step.is_open(key(it));
            let Some(outage) = conditions.iter_mut().find(is_new_outage) else {
                // Health checks take longer to find a dead switch than the link does.
                return step.has_wavering_server() && self.age(step, key(loss)) < TOGETHER;
            };
            outage.reason.what += &format!("; {} is not connected either", name(loss));
            self.covered.insert(key(loss), outage.clone());
            true
        });
        losses.into_iter().map(|loss| loss.subject).collect()
    }
}

#[cfg(test)]
mod tests;
