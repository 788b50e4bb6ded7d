//! Groups the conditions by their cause. A dead node is one incident, although it also costs the quorum and the standby
//! of each address. Every condition belongs to exactly one incident. Pure.

mod servers;
#[cfg(test)]
mod tests;
mod title;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use cygnet_base::events::ConditionKind as Kind;
use serde::{Deserialize, Serialize};

use crate::types::facts::{Facts, ServiceFacts};
use crate::types::findings::{Condition, Verdict};

/// More incidents of one kind than this probably have a common cause, and become one.
const SEPARATE_MAX: usize = 3;
/// Maximum number of conditions or errors that an incident spells out.
const DETAILS_MAX: usize = 3;

/// The conditions that have one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// The worst verdict of the conditions.
    pub verdict: Verdict,
    /// The kind of the condition that causes the others.
    pub kind: String,
    /// The subjects of the conditions of that kind.
    pub subjects: Vec<String>,
    /// The cause, as a clause: `node lb2 is unreachable`.
    pub title: String,
    /// The errors and the consequences.
    pub details: Vec<String>,
    /// The next step; may be empty.
    pub remedy: String,
    /// The services that are unavailable because of the incident.
    pub services_down: Vec<String>,
    /// The services that are affected, but still available.
    pub services_degraded: Vec<String>,
}

/// The incidents, the worst first.
pub(super) fn group(facts: &Facts, conditions: &[Condition]) -> Vec<Incident> {
    let mut rest: Vec<&Condition> = conditions.iter().collect();
    let mut incidents = Vec::new();
    incidents.extend(unready_node(facts, &mut rest));
    incidents.extend(lost_nodes(facts, &mut rest));
    incidents.extend(stopped_logs(facts, &mut rest));
    incidents.extend(outages(facts, &mut rest));
    incidents.extend(servers::group(facts, &mut rest));
    incidents.extend(group_by_kind(facts, rest));
    incidents.sort_by_key(|it| Reverse((it.verdict, it.services_down.len(), it.fails_requests())));
    incidents
}

/// The states of nodes and the failures of clients, and the conditions that follow from them and are no worse.
pub(super) fn causes_and_effects<'c>(
    facts: &Facts,
    conditions: &'c [Condition],
) -> (Vec<&'c Condition>, Vec<&'c Condition>) {
    let mut rest: Vec<&Condition> = conditions.iter().collect();
    let (mut all_causes, mut all_effects) = (Vec::new(), Vec::new());
    for take_incident in [unready_node, lost_nodes, stopped_logs, outages] {
        let mut members = rest.clone();
        let Some(incident) = take_incident(facts, &mut rest) else { continue };
        let others: HashSet<(&str, &str)> = rest.iter().map(|it| (&*it.kind, &*it.subject)).collect();
        members.retain(|it| !others.contains(&(&*it.kind, &*it.subject)));
        let (causes, effects): (Vec<&Condition>, Vec<_>) =
            members.into_iter().partition(|it| it.kind == incident.kind);
        let worst = causes.iter().map(|cause| cause.reason.verdict).fold(Verdict::Ok, Verdict::max);
        all_effects.extend(effects.into_iter().filter(|effect| effect.reason.verdict <= worst));
        all_causes.extend(causes);
    }
    (all_causes, all_effects)
}

impl Incident {
    /// Whether clients get errors from servers that count as up.
    #[must_use]
    pub fn fails_requests(&self) -> bool {
        self.kind == Kind::ServerErrors.word()
            || (self.kind == Kind::RequestsFail.word() && self.verdict > Verdict::Ok)
    }

    /// `causes` have one kind. Without them there is no incident.
    fn new(facts: &Facts, causes: &[&Condition], effects: &[&Condition]) -> Option<Self> {
        let all = || causes.iter().chain(effects).copied();
        let first = causes.first()?;
        let subjects: Vec<String> = causes.iter().map(|cause| cause.subject.clone()).collect();
        let texts: BTreeSet<&String> = causes.iter().map(|cause| &cause.reason.what).collect();
        let is_repeated = |effect: &Condition| texts.contains(&effect.reason.what);
        let mut details = describe(causes.iter().copied());
        // The title names a single subject already.
        if let [only] = &mut details[..]
            && let Some(rest) = only.strip_prefix(&format!("{}: ", first.subject))
        {
            *only = rest.to_owned();
        }
        details.extend(describe(effects.iter().copied().filter(|effect| !is_repeated(effect))));
        let of_services = by_service(all());
        let of_vips: Vec<&Condition> = all().filter(|it| it.about().vip().is_some()).collect();
        let with_verdict = |verdict: Verdict| {
            let services = facts.services.iter().filter(|service| {
                let own = of_services.get(&*service.name).into_iter().flatten();
                verdict_of(service, own.chain(&of_vips).copied()) == verdict
            });
            services.map(|service| service.name.clone()).collect()
        };
        Some(Self {
            verdict: all().map(|condition| condition.reason.verdict).fold(Verdict::Ok, Verdict::max),
            kind: first.kind.clone(),
            title: title::compose(&first.kind, &subjects),
            subjects,
            details,
            remedy: first.reason.remedy.clone(),
            services_down: with_verdict(Verdict::Down),
            services_degraded: with_verdict(Verdict::Degraded),
        })
    }
}

/// The conditions about services, by their names.
fn by_service<'c>(conditions: impl Iterator<Item = &'c Condition>) -> HashMap<&'c str, Vec<&'c Condition>> {
    let mut all: HashMap<&str, Vec<&Condition>> = HashMap::new();
    for (name, condition) in conditions.filter_map(|it| Some((it.about().service()?, it))) {
        all.entry(name).or_default().push(condition);
    }
    all
}

fn subjects<'c>(conditions: impl IntoIterator<Item = &'c Condition>) -> BTreeSet<&'c String> {
    conditions.into_iter().map(|condition| &condition.subject).collect()
}

/// The texts of the first conditions, and the number of the others.
fn describe<'c>(conditions: impl Iterator<Item = &'c Condition>) -> Vec<String> {
    shorten(conditions.map(|condition| condition.reason.what.clone()).collect())
}

fn shorten(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > DETAILS_MAX + 1 {
        let more = lines.split_off(DETAILS_MAX).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

/// The effect of conditions on a service: of its own, and of those that make its virtual addresses unreliable.
fn verdict_of<'c>(service: &ServiceFacts, conditions: impl Iterator<Item = &'c Condition>) -> Verdict {
    let (mut verdict, mut lost_vips) = (Verdict::Ok, BTreeSet::new());
    for condition in conditions {
        match condition.subject.split_once(' ') {
            Some(("service", name)) if name == service.name => {
                verdict = verdict.max(condition.reason.verdict);
            }
            Some(("vip", name))
                if condition.reason.verdict == Verdict::Down
                    && service.vips.iter().any(|vip| vip == name) =>
            {
                verdict = verdict.max(Verdict::Degraded);
                // With two holders, some clients are still served.
                if !is_any(condition, &[Kind::TwoHolders, Kind::AddressConflict]) {
                    lost_vips.insert(name);
                }
            }
            _ => {}
        }
    }
    if !lost_vips.is_empty() && lost_vips.len() == service.vips.len() { Verdict::Down } else { verdict }
}

fn is_any(condition: &Condition, kinds: &[Kind]) -> bool {
    kinds.iter().any(|kind| condition.kind == kind.word())
}

/// Removes the matching conditions from `rest`, and returns them.
fn take<'c>(rest: &mut Vec<&'c Condition>, matches: impl Fn(&Condition) -> bool) -> Vec<&'c Condition> {
    rest.extract_if(.., |condition| matches(condition)).collect()
}

/// This node may not hold addresses, so they lack their standby or their holder. A missing configuration causes that too.
fn unready_node(facts: &Facts, rest: &mut Vec<&Condition>) -> Option<Incident> {
    let mut causes = take(rest, |condition| is_any(condition, &[Kind::NotReady]));
    if causes.is_empty() {
        causes = take(rest, |condition| is_any(condition, &[Kind::CannotHold]));
    }
    causes.first()?;
    let follow = [Kind::CannotHold, Kind::NoHolder, Kind::NoStandby, Kind::VipDown];
    let mut effects = take(rest, |condition| is_any(condition, &follow));
    let no_config = take(rest, |condition| is_any(condition, &[Kind::NoConfig]));
    if !no_config.is_empty() {
        effects.extend(std::mem::replace(&mut causes, no_config));
    }
    let mut incident = Incident::new(facts, &causes, &effects)?;
    let unheld = effects.iter().filter(|effect| is_any(effect, &[Kind::NoHolder]));
    let unheld: Vec<String> = unheld.map(|effect| effect.subject.clone()).collect();
    if !unheld.is_empty() {
        incident.title = format!("{}: {}", title::compose(Kind::NoHolder.word(), &unheld), incident.title);
    }
    Some(incident)
}

/// Unreachable members, with the quorum and the standby that went with them.
fn lost_nodes(facts: &Facts, rest: &mut Vec<&Condition>) -> Option<Incident> {
    let causes = take(rest, |condition| is_any(condition, &[Kind::NodeLost]));
    causes.first()?;
    let lacks_voters = facts.quorum.stopped.is_none() && facts.quorum.connected < facts.quorum.needed;
    let lacks_balancer = facts.members.iter().any(|member| !member.is_present() && !member.witness);
    let effects = take(rest, |condition| {
        (lacks_voters && is_any(condition, &[Kind::NoQuorum, Kind::TicketKeyOld]))
            || (lacks_balancer && is_any(condition, &[Kind::NoStandby, Kind::ConnectionsUnsynced]))
    });
    Incident::new(facts, &causes, &effects)
}

/// Members whose log has stopped, with the versions that they miss and the quorum that went with them.
fn stopped_logs(facts: &Facts, rest: &mut Vec<&Condition>) -> Option<Incident> {
    let causes = take(rest, |condition| is_any(condition, &[Kind::LogStopped]));
    causes.first()?;
    let is_stopped = |condition: &Condition| causes.iter().any(|cause| cause.subject == condition.subject);
    let effects = take(rest, |condition| {
        is_any(condition, &[Kind::NoQuorum, Kind::TicketKeyOld])
            || (is_any(condition, &[Kind::ConfigBehind]) && is_stopped(condition))
    });
    Incident::new(facts, &causes, &effects)
}

/// Services whose clients fail, with the errors of their servers.
fn outages(facts: &Facts, rest: &mut Vec<&Condition>) -> Option<Incident> {
    let causes = take(rest, |it| is_any(it, &[Kind::RequestsFail]));
    let failing = subjects(causes.iter().copied());
    let effects = take(rest, |it| is_any(it, &[Kind::ServerErrors]) && failing.contains(&it.subject));
    Incident::new(facts, &causes, &effects)
}

/// Conditions with the same kind and remedy have the same cause.
fn group_by_kind(facts: &Facts, mut rest: Vec<&Condition>) -> Vec<Incident> {
    // A certificate that takes its service down also causes `service-down`.
    let is_fatal_certificate = |condition: &Condition| {
        is_any(condition, &[Kind::CertificateMissing])
            || (condition.reason.verdict == Verdict::Down
                && is_any(condition, &[Kind::CertificateExpiry, Kind::RenewalFailed]))
    };
    let without_certificate: BTreeSet<&str> =
        rest.iter().copied().filter(|it| is_fatal_certificate(it)).map(|it| it.subject.as_str()).collect();
    let mut outages = take(&mut rest, |condition| {
        is_any(condition, &[Kind::ServiceDown]) && without_certificate.contains(condition.subject.as_str())
    });

    let mut kinds: BTreeMap<_, BTreeMap<&str, Vec<&Condition>>> = BTreeMap::new();
    for condition in rest {
        let noun = condition.subject.split(' ').next();
        let remedies = kinds.entry((&condition.kind, condition.reason.verdict, noun)).or_default();
        remedies.entry(&condition.reason.remedy).or_default().push(condition);
    }
    let groups = kinds.into_values().flat_map(|remedies| merge_many(remedies.into_values().collect()));
    let incident = |causes: Vec<&Condition>| {
        let fatal = subjects(causes.iter().copied().filter(|cause| is_fatal_certificate(cause)));
        let effects = take(&mut outages, |outage| fatal.contains(&outage.subject));
        Incident::new(facts, &causes, &effects)
    };
    groups.filter_map(incident).collect()
}

/// Joins the groups if there are more than [`SEPARATE_MAX`].
fn merge_many<T>(groups: Vec<Vec<T>>) -> Vec<Vec<T>> {
    if groups.len() > SEPARATE_MAX { vec![groups.into_iter().flatten().collect()] } else { groups }
}
