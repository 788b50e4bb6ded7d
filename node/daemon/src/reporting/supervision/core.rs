//! Decides whether an unconfirmed change is kept. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;

/// A service must be down for this long, because a changed virtual address needs an election.
const DOWN_FOR: Duration = Duration::from_secs(5);
/// A single error may be that of a scanner.
const ERRORS_MIN: u64 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Wait,
    Confirm,
    /// With the reason.
    RollBack(String),
}

/// The new services if a working one is gone, because one of them has its clients now.
pub(super) fn successors(
    working: &BTreeSet<String>,
    before: &BTreeSet<String>,
    after: &BTreeSet<String>,
) -> Vec<String> {
    if before.difference(after).any(|gone| working.contains(gone)) {
        after.difference(before).cloned().collect()
    } else {
        Vec::new()
    }
}

/// The services that are new or edited, and those that their rules and routes lead to.
pub(super) fn changed_services(old: &ClusterConfig, new: &ClusterConfig) -> BTreeSet<String> {
    let former = old.services_by_name();
    let mut names = BTreeSet::new();
    for service in new.services.iter().filter(|it| former.get(it.name.as_str()).is_none_or(|old| old != it)) {
        names.insert(service.name.clone());
        names.extend(service.rules.iter().filter_map(|rule| rule.service.clone()));
        names.extend(service.routes.iter().map(|route| route.service.clone()));
    }
    names
}

/// The requests or connections of a server, and how many of them have failed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) total: u64,
    pub(super) errors: u64,
    /// Whether most have failed in the last seconds.
    pub(super) is_failing: bool,
}

/// By the names of the service and the server.
pub(super) type ServerCounts = BTreeMap<(String, String), Counts>;

pub(super) struct Core {
    /// The services that were not down before the change.
    working: BTreeSet<String>,
    end: Time,
    down_since: Option<Time>,
}

impl Core {
    pub(super) fn new(working: BTreeSet<String>, end: Time) -> Self {
        Self { working, end, down_since: None }
    }

    /// `down` has the services that are down or fail their clients now, each with the reason.
    pub(super) fn decide(&mut self, down: &BTreeMap<&str, String>, now: Time) -> Decision {
        let Some((_, why)) = down.iter().find(|(service, _)| self.working.contains(**service)) else {
            self.down_since = None;
            return if now >= self.end { Decision::Confirm } else { Decision::Wait };
        };
        if now.since(*self.down_since.get_or_insert(now)) < DOWN_FOR && now < self.end {
            return Decision::Wait;
        }
        Decision::RollBack(why.clone())
    }

    /// A reason against [`Decision::Confirm`]. On a quiet site, a broken server fails too few clients for the verdict.
    ///
    /// The `changed` services count whatever their state was: a verdict outlasts the rollback of an earlier attempt.
    pub(super) fn broken_server(
        &self,
        changed: &BTreeSet<String>,
        before: &ServerCounts,
        after: &ServerCounts,
    ) -> Option<String> {
        after.iter().find_map(|(names @ (service, server), now)| {
            let then = before.get(names).copied().unwrap_or_default();
            let errors = now.errors.saturating_sub(then.errors);
            // Failed connects count only as errors.
            let total = now.total.saturating_sub(then.total).max(errors);
            let is_broken = errors >= ERRORS_MIN && 2 * errors > total;
            let has_worked = self.working.contains(service) && !then.is_failing;
            (is_broken && (has_worked || changed.contains(service)))
                .then(|| format!("server {server} of {service} has failed {errors} of {total} requests"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_service_is_watched_and_an_added_one_is_not() {
        let names = |list: &str| list.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
        let watched = |after| successors(&names("web"), &names("web broken"), &names(after));
        assert_eq!(watched("www broken"), ["www"]);
        assert!(watched("web new").is_empty());
    }

    #[test]
    fn a_server_that_begins_to_fail_most_of_its_requests_undoes_the_change() {
        let core = Core::new(["web".to_owned()].into(), Time::ZERO);
        let counts = |service: &str, total, errors, is_failing| {
            ServerCounts::from([(
                (service.to_owned(), "s3".to_owned()),
                Counts { total, errors, is_failing },
            )])
        };
        let why = core.broken_server(&BTreeSet::new(), &ServerCounts::new(), &counts("web", 3, 2, false));
        assert_eq!(why.unwrap(), "server s3 of web has failed 2 of 3 requests");
        for (before, after) in [
            (counts("web", 9, 9, false), counts("web", 10, 10, false)),
            (counts("web", 0, 0, false), counts("web", 4, 2, false)),
            (counts("web", 9, 9, true), counts("web", 20, 20, true)),
            (counts("new", 0, 0, false), counts("new", 9, 9, true)),
        ] {
            assert_eq!(core.broken_server(&BTreeSet::new(), &before, &after), None, "{after:?}");
        }
        let site = |rules: &str| {
            let text = format!(
                "[[site]]\nnames = ['web']\ntls = false\nservers = ['10.0.0.1:80']\nrule = [{rules}]"
            );
            cygnet_config::parse_cluster(&text, "c.toml").unwrap()
        };
        assert!(changed_services(&site(""), &site("")).is_empty());
        let changed = changed_services(&site(""), &site("{ path = '/api', servers = ['10.0.0.2:80'] }"));
        for service in ["web", "web-api"] {
            let (before, after) = (counts(service, 9, 9, true), counts(service, 20, 20, true));
            assert!(core.broken_server(&changed, &before, &after).is_some(), "{service}");
        }
    }

    #[test]
    fn only_a_service_that_has_worked_and_stays_down_undoes_the_change() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let down = |service| BTreeMap::from([(service, "status 502".to_owned())]);
        let undone = Decision::RollBack("status 502".to_owned());
        let core = || Core::new(["web".to_owned()].into(), at(60));
        let mut brief = core();
        for (second, service) in [(1, "web"), (5, "web"), (6, "new"), (20, "new"), (21, "web")] {
            assert_eq!(brief.decide(&down(service), at(second)), Decision::Wait);
        }
        assert_eq!(brief.decide(&down("web"), at(26)), undone);
        assert_eq!(core().decide(&down("new"), at(60)), Decision::Confirm);
        assert_eq!(core().decide(&down("web"), at(60)), undone);
    }
}
