//! Leaves one condition of an incident to be announced, so that it has one alert and one all-clear. Pure.
//!
//! | condition | is covered by | until |
//! |---|---|---|
//! | the same fault of several services, begun together | that of the first service, which names them and lasts as long | it ends |
//! | a lesser fault of a service | its outage | [`AFTERMATH`] after that has ended |
//!
//! Nothing else is joined, because an alert must never hide an outage that has another cause.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;

use super::marks::{self, Key};
use crate::features::verdict::judge::{MEMORY, MINUTE};
use crate::types::facts::ServiceFacts;
use crate::types::findings::Condition;
use crate::types::report::ConditionsReport;

/// The checks of different services find one fault within this time.
const TOGETHER: Duration = Duration::from_secs(10);
/// The votes of an outage call for a warning for up to this long after it.
const AFTERMATH: Duration = MEMORY.saturating_add(MINUTE);

/// The kinds that one machine or link causes in many services.
const SHARED: [Kind; 3] = [Kind::NoServer, Kind::CannotServe, Kind::ServerFailed];

/// The kinds whose announcement covers this one for the same subject.
fn outages_behind(kind: Kind) -> &'static [Kind] {
    match kind {
        Kind::ServerFailed => &[Kind::NoServer, Kind::CannotServe],
        Kind::ServerErrors => &[Kind::NoServer, Kind::RequestsFail, Kind::ServiceDown],
        Kind::CannotServe => &[Kind::NoServer],
        Kind::ClientsStalled => &[Kind::ServiceDown],
        _ => &[],
    }
}

#[derive(Default)]
pub(super) struct Incidents {
    /// When this node first saw each present condition.
    began: BTreeMap<Key, Time>,
    /// The condition of another service that has covered a present one in the last step.
    covered: BTreeMap<Key, Condition>,
    /// For a present condition, when its announced outage was last seen.
    after_outage: BTreeMap<Key, Time>,
}

fn key(condition: &Condition) -> Key {
    Key::of(&condition.kind, &condition.subject)
}

impl Incidents {
    /// The conditions to announce. One that is open in `marks` stays, because leaving it out would announce its end. So does one
    /// that `is_wanted` by a hook that names its kind or its subject.
    pub(super) fn reduce(
        &mut self,
        now: Time,
        mut conditions: Vec<Condition>,
        services: &[ServiceFacts],
        is_wanted: impl Fn(&Condition) -> bool,
        marks: &ConditionsReport,
    ) -> Vec<Condition> {
        let marks = marks::decode(marks).unwrap_or_default();
        let is_open = |key: Key| marks.get(&key).is_some_and(|mark| mark.count % 2 == 1);
        let began = |it: &Condition| (key(it), self.began.get(&key(it)).copied().unwrap_or(now));
        self.began = conditions.iter().map(began).collect();
        self.after_outage.retain(|key, _| self.began.contains_key(key));
        // The choice is open until the alert is sent.
        self.covered.retain(|member, first| self.began.contains_key(member) && is_open(key(first)));
        let stays = |it: &Condition| is_open(key(it)) || is_wanted(it);
        conditions.retain(|it| stays(it) || !self.follows_outage(now, it, is_open));
        let hosts = services.iter().filter(|service| !service.troubles.is_empty());
        let hosts = hosts.map(|it| (&*it.name, it.troubles.iter().map(|it| &*it.host).collect())).collect();
        for kind in SHARED {
            let is_member = |it: &mut Condition| it.kind == kind.word() && it.about().service().is_some();
            let members = conditions.extract_if(.., is_member).collect();
            conditions.extend(self.join(members, &hosts, is_open, stays));
        }
        conditions
    }

    fn follows_outage(&mut self, now: Time, condition: &Condition, is_open: impl Fn(Key) -> bool) -> bool {
        let kinds = Kind::from_word(&condition.kind).map_or(&[][..], outages_behind);
        let mut outages = kinds.iter().map(|kind| Key::of(kind.word(), &condition.subject));
        if outages.clone().any(|outage| is_open(outage) || self.covered.contains_key(&outage)) {
            self.after_outage.insert(key(condition), now);
        }
        outages.any(|outage| self.began.contains_key(&outage))
            || self.after_outage.get(&key(condition)).is_some_and(|last| now.since(*last) < AFTERMATH)
    }

    /// Joins conditions of one kind. `hosts` has the machines on which each service has lost servers.
    fn join(
        &mut self,
        mut members: Vec<Condition>,
        hosts: &HashMap<&str, BTreeSet<&str>>,
        is_open: impl Fn(Key) -> bool,
        stays: impl Fn(&Condition) -> bool,
    ) -> Vec<Condition> {
        // All nodes must choose the same one.
        members.sort_by_cached_key(|it| (!is_open(key(it)), it.subject.clone()));
        let hosts_of = |it: &Condition| hosts.get(it.about().service()?);
        let mut firsts: Vec<(Condition, Vec<String>)> = Vec::new();
        for member in members {
            let covers = |first: &Condition| {
                let times = self.began.get(&key(first)).zip(self.began.get(&key(&member)));
                // An alert that is already sent cannot name it.
                let shares_host = || {
                    hosts_of(first).zip(hosts_of(&member)).is_some_and(|(one, other)| !one.is_disjoint(other))
                };
                times.is_some_and(|(one, other)| one.since(*other).max(other.since(*one)) <= TOGETHER)
                    && (!is_open(key(first)) || shares_host())
            };
            let known = self.covered.get(&key(&member));
            let first =
                known.or_else(|| firsts.iter().map(|(first, _)| first).find(|first| covers(first))).cloned();
            let Some(first) = first.filter(|_| !stays(&member)) else {
                firsts.push((member, Vec::new()));
                continue;
            };
            let name = member.about().service().unwrap_or_default().to_owned();
            match firsts.iter_mut().find(|(it, _)| it.subject == first.subject) {
                Some((_, others)) => others.push(name),
                // Its own service has recovered.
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
}

#[cfg(test)]
mod tests {
    use super::marks::Mark;
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::facts::Trouble;
    use crate::types::findings::down;

    /// Takes and returns conditions as `KIND SERVICE`. The services `a` and `b` have lost the same machine.
    fn reduce(incidents: &mut Incidents, second: u64, present: &[&str], open: &[&str]) -> Vec<String> {
        let condition = |text: &&str| {
            let (kind, name) = text.split_once(' ').unwrap();
            Condition { kind: kind.into(), subject: format!("service {name}"), reason: down(*text, "") }
        };
        let service = |(name, host): (&str, &str)| ServiceFacts {
            name: name.into(),
            troubles: vec![Trouble { host: host.into(), ..Trouble::default() }],
            ..facts().services.remove(0)
        };
        let services = [("a", "s1"), ("b", "s1"), ("c", "s2")].map(service);
        let marks =
            marks::encode(open.iter().map(|it| (key(&condition(it)), Mark { count: 1, ..Mark::default() })));
        let now = Time::ZERO + Duration::from_secs(second);
        let is_wanted = |it: &Condition| it.subject == "service hooked";
        let all =
            incidents.reduce(now, present.iter().map(condition).collect(), &services, is_wanted, &marks);
        all.into_iter().map(|it| it.reason.what).collect()
    }

    #[test]
    fn an_outage_of_several_services_is_one_condition_until_the_last_has_recovered() {
        let incidents = &mut Incidents::default();
        let all = ["no-server c", "no-server b", "no-server a", "server-failed a", "server-failed b"];
        assert_eq!(reduce(incidents, 0, &all, &[]), ["no-server a; also affected: b, c"]);
        assert_eq!(reduce(incidents, 4, &all, &["no-server a"]).len(), 1);
        let rest = ["no-server c", "server-failed a", "server-failed b"];
        assert_eq!(reduce(incidents, 60, &rest, &["no-server a"]), ["no-server a; also affected: c"]);
        assert_eq!(reduce(incidents, 70, &["server-failed b"], &[]), [""; 0]);
        assert_eq!(
            reduce(incidents, 500, &["server-failed b"], &[]),
            ["server-failed b"],
            "it has not recovered"
        );
    }

    #[test]
    fn another_outage_has_its_own_alert() {
        let open = ["no-server a"];
        let incidents = &mut Incidents::default();
        reduce(incidents, 0, &open, &[]);
        assert_eq!(reduce(incidents, 5, &["no-server a", "no-server c"], &open).len(), 2, "another machine");
        assert_eq!(reduce(incidents, 60, &["no-server a", "no-server b"], &open).len(), 2, "much later");
        assert_eq!(reduce(&mut Incidents::default(), 0, &["no-server a", "no-server hooked"], &[]).len(), 2);
    }

    #[test]
    fn an_outage_that_was_too_short_for_an_alert_hides_nothing_afterwards() {
        let incidents = &mut Incidents::default();
        assert_eq!(reduce(incidents, 0, &["no-server a", "server-failed a"], &[]), ["no-server a"]);
        assert_eq!(reduce(incidents, 1, &["server-failed a"], &[]), ["server-failed a"]);
    }
}
