//! Joins the votes of all nodes into the recent clients of a service. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use cygnet_base::time::{Time, milliseconds};
use cygnet_traffic::plan::client_id;

use super::judge::{CLIENTS, MEMORY, is_quarter};
use crate::base::age::age;
use crate::types::verdict::{Evidence, FailingClients, ServiceVotes, Voter};

/// Older votes are shown with their age, because clients that no longer reach the node have none.
const FRESH_MS: u64 = 10_000;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The last votes that the other nodes have sent, by service and node, with the time of their arrival.
#[derive(Debug, Default)]
pub(super) struct PeerVotes(BTreeMap<String, BTreeMap<String, (Time, ServiceVotes)>>);

impl PeerVotes {
    pub(super) fn insert(&mut self, node: &str, votes: ServiceVotes, now: Time) {
        self.0.entry(votes.service.clone()).or_default().insert(node.to_owned(), (now, votes));
    }

    pub(super) fn retain(&mut self, is_service: impl Fn(&str) -> bool) {
        self.0.retain(|service, _| is_service(service));
    }

    /// Adds the other nodes' votes to this node's. Of each client the newest vote remains, and the newest comes first.
    pub(super) fn join(&self, mut all: ServiceVotes, now: Time) -> ServiceVotes {
        for (arrived, votes) in self.0.get(&all.service).into_iter().flat_map(BTreeMap::values) {
            let passed_ms = milliseconds(now.since(*arrived));
            let aged =
                |voter: &Voter| Voter { age_ms: voter.age_ms.saturating_add(passed_ms), ..voter.clone() };
            all.voters.extend(votes.voters.iter().map(aged).filter(|it| it.age_ms <= milliseconds(MEMORY)));
            let idle_ms = votes.idle_ms.map(|idle_ms| idle_ms.saturating_add(passed_ms));
            if idle_ms.is_some_and(|theirs| all.idle_ms.is_none_or(|own| theirs < own)) {
                all.idle_ms = idle_ms;
                all.has_expired = votes.has_expired;
            }
        }
        all.voters.sort_by_key(|voter| voter.age_ms);
        let mut seen = HashSet::new();
        all.voters.retain(|voter| seen.insert(client_id(voter.client)));
        all.voters.truncate(CLIENTS);
        all
    }
}

/// `uptime_ms` stands in for the time of the last client if there was none.
pub(super) fn describe(votes: ServiceVotes, uptime_ms: u64, unix_ms: u64) -> Evidence {
    let causes = count_causes(votes.voters.iter().filter(|voter| voter.fails));
    let clients = votes.voters.len();
    let served = votes.voters.iter().filter(|voter| !voter.fails).count();
    let summary = if let Some(newest_ms) = votes.voters.iter().map(|voter| voter.age_ms).min() {
        let has_no_vote = votes.idle_ms.is_some_and(|idle_ms| idle_ms < FRESH_MS);
        match (newest_ms < FRESH_MS, has_no_vote) {
            (true, _) => format!("{served} of {clients} clients served"),
            (false, true) => {
                format!("no vote for {}; before that, {served} of {clients} served", age(newest_ms))
            }
            (false, false) => {
                format!("no client for {}; before that, {served} of {clients} served", age(newest_ms))
            }
        }
    } else if votes.idle_ms.is_some_and(|idle_ms| idle_ms <= milliseconds(MEMORY)) {
        "no recent client counts for the verdict".to_owned()
    } else {
        let since = moment(votes.idle_ms.unwrap_or(uptime_ms), unix_ms);
        let doubt = if votes.has_expired { "; the last ones failed" } else { "" };
        format!("no client since {since}{doubt}")
    };
    Evidence { summary, clients, served, causes, test: votes.test }
}

/// The commonest comes first.
fn count_causes<'v>(voters: impl Iterator<Item = &'v Voter>) -> Vec<FailingClients> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for cause in voters.filter_map(|voter| voter.failure.as_deref()) {
        *counts.entry(cause).or_default() += 1;
    }
    let causes =
        counts.into_iter().map(|(cause, clients)| FailingClients { cause: cause.to_owned(), clients });
    let mut causes: Vec<FailingClients> = causes.collect();
    causes.sort_by_key(|it| Reverse(it.clients));
    causes
}

/// `03:12` in UTC, or the date if that is a day ago.
fn moment(ago_ms: u64, unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.saturating_sub(ago_ms));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    let (date, clock) = text.split_once('T').unwrap_or_default();
    if ago_ms < DAY_MS { clock.chars().take("03:12".len()).collect() } else { date.to_owned() }
}

/// The warning for a change that would refuse a quarter of the recent clients, who are served now.
pub(super) fn lockout(service: &str, voters: &[Voter], shuts_out: impl Fn(IpAddr) -> bool) -> Option<String> {
    let count = voters.iter().filter(|voter| !voter.fails && shuts_out(voter.client)).count();
    is_quarter(count, voters.len())
        .then(|| format!("service {service}: this shuts out {count} of the last {} clients", voters.len()))
}

/// Describes the clients of a drill if a quarter have failed on `node`. `before` are the voters at its start.
pub(super) fn drill_losses(
    node: &str,
    votes: &ServiceVotes,
    within_ms: u64,
    before: &[Voter],
) -> Option<String> {
    let failed_before = |voter: &Voter| {
        before
            .iter()
            .any(|known| known.failure.is_some() && client_id(known.client) == client_id(voter.client))
    };
    let visitors = || votes.voters.iter().filter(|voter| voter.age_ms <= within_ms && !failed_before(voter));
    let causes = count_causes(visitors());
    let failed: usize = causes.iter().map(|it| it.clients).sum();
    let clients = visitors().count();
    let cause = &causes.first()?.cause;
    is_quarter(failed, clients).then(|| {
        format!("service {}: {failed} of {clients} clients failed on {node}: {cause}", votes.service)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-04, 03:20 UTC.
    const UNIX_MS: u64 = 1_799_032_800_000;

    fn voter(host: u8, age_s: u64, failure: Option<&str>) -> Voter {
        Voter {
            client: [192, 0, 2, host].into(),
            age_ms: age_s * 1000,
            failure: failure.map(str::to_owned),
            fails: failure.is_some(),
            is_regular: true,
        }
    }

    fn votes(voters: Vec<Voter>, idle_s: Option<u64>) -> ServiceVotes {
        let idle_ms = idle_s.map(|seconds| seconds * 1000);
        ServiceVotes { service: "web".into(), voters, idle_ms, ..ServiceVotes::default() }
    }

    fn summary(votes: ServiceVotes) -> String {
        describe(votes, 3 * DAY_MS, UNIX_MS).with_causes()
    }

    #[test]
    fn the_summary_has_the_clients_or_the_time_of_the_last_one() {
        let failing = [(1, None), (2, Some("banned")), (3, Some("status 500")), (4, Some("status 500"))];
        let voters = failing.map(|(host, failure)| voter(host, 1, failure)).into();
        assert_eq!(summary(votes(voters, Some(1))), "1 of 4 clients served (status 500: 2, banned: 1)");
        let old = |idle_s| summary(votes(vec![voter(1, 45, None), voter(2, 50, None)], Some(idle_s)));
        assert_eq!(old(45), "no client for 45s; before that, 2 of 2 served");
        assert_eq!(old(1), "no vote for 45s; before that, 2 of 2 served");
        assert_eq!(summary(votes(Vec::new(), Some(9))), "no recent client counts for the verdict");
        assert_eq!(summary(votes(Vec::new(), Some(480))), "no client since 03:12");
        assert_eq!(summary(votes(Vec::new(), None)), "no client since 2027-01-01");
        let expired = ServiceVotes { has_expired: true, ..votes(Vec::new(), Some(3900)) };
        assert_eq!(summary(expired), "no client since 02:15; the last ones failed");
    }

    #[test]
    fn the_newest_vote_of_any_node_counts_until_it_is_too_old() {
        let mut peers = PeerVotes::default();
        peers.insert("lb2", votes(vec![voter(1, 0, None), voter(2, 0, None)], Some(0)), Time::ZERO);
        let own = votes(vec![voter(1, 20, Some("timeout"))], Some(20));
        assert_eq!(summary(peers.join(own, Time::ZERO)), "2 of 2 clients served");
        let later = Time::ZERO + Duration::from_secs(480);
        assert_eq!(summary(peers.join(votes(Vec::new(), None), later)), "no client since 03:12");
    }

    #[test]
    fn a_change_gets_a_warning_if_it_shuts_out_a_quarter_who_are_served() {
        let mut voters: Vec<Voter> = (1..=15).map(|host| voter(host, 1, None)).collect();
        voters.push(voter(16, 1, Some("banned")));
        let from = |first: u8| lockout("web", &voters, |client| client >= IpAddr::from([192, 0, 2, first]));
        assert_eq!(from(2).unwrap(), "service web: this shuts out 14 of the last 16 clients");
        assert!(from(12).is_some() && from(13).is_none());
    }

    #[test]
    fn a_drill_counts_neither_older_clients_nor_those_that_failed_before() {
        let failed = Some("status 502");
        let there = votes(vec![voter(1, 1, failed), voter(2, 1, None), voter(3, 90, failed)], Some(1));
        let losses = drill_losses("lb2", &there, 3000, &[voter(1, 1, None)]);
        assert_eq!(losses.unwrap(), "service web: 1 of 2 clients failed on lb2: status 502");
        assert_eq!(drill_losses("lb2", &there, 3000, &[voter(1, 1, failed)]), None);
    }
}
