//! The counts of rate limits that other processes have reported. Pure.
//!
//! Each count belongs to the process that has made it, so none is added twice. The counts of a process that no longer
//! reports are relayed until they end, so a node that has restarted gets its own back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_traffic::clients::Usage;

/// Maximum number of stored counts. The smallest are dropped first.
const COUNTS_MAX: usize = 1024;

/// A client's count of one limit in one process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CountKey {
    pub(super) process: String,
    pub(super) limit: String,
    pub(super) client: IpAddr,
}

#[derive(Clone, Copy, Debug)]
struct Count {
    count: u16,
    end: Time,
}

impl Count {
    fn usage(self, now: Time) -> Usage {
        Usage { count: self.count, remaining: self.end.since(now) }
    }
}

#[derive(Debug)]
pub(super) struct RemoteCounts {
    own_process: String,
    /// The other processes that send reports.
    reporting: BTreeSet<String>,
    counts: BTreeMap<CountKey, Count>,
}

impl RemoteCounts {
    pub(super) fn new(own_process: String) -> Self {
        Self { own_process, reporting: BTreeSet::new(), counts: BTreeMap::new() }
    }

    /// Merges the current reports: each has the id of its process, and counts of any process.
    pub(super) fn update(&mut self, reports: Vec<(String, Vec<(CountKey, Usage)>)>, now: Time) {
        self.reporting = reports.iter().map(|(reporter, _)| reporter.clone()).collect();
        self.counts.retain(|_, count| count.end > now);
        for (reporter, counts) in reports {
            for (key, usage) in counts {
                let count = Count { count: usage.count, end: now + usage.remaining };
                if key.process == self.own_process || usage.remaining == Duration::ZERO {
                    continue;
                }
                if key.process == reporter {
                    self.counts.insert(key, count);
                } else {
                    // Each relay adds its delay to the end, so a relayed count replaces none.
                    self.counts.entry(key).or_insert(count);
                }
            }
        }
        if self.counts.len() > COUNTS_MAX {
            let mut counts = Vec::from_iter(std::mem::take(&mut self.counts));
            counts.sort_by_key(|(_, count)| Reverse((count.count, count.end)));
            self.counts = counts.into_iter().take(COUNTS_MAX).collect();
        }
    }

    /// The usage in all other processes, by limit and client.
    pub(super) fn sums(&self, now: Time) -> BTreeMap<(&str, IpAddr), Usage> {
        let mut sums: BTreeMap<_, Usage> = BTreeMap::new();
        for (key, count) in &self.counts {
            let sum = sums.entry((key.limit.as_str(), key.client)).or_default();
            sum.count = sum.count.saturating_add(count.count);
            sum.remaining += count.end.since(now);
        }
        sums
    }

    /// The largest counts of the processes that no longer report.
    pub(super) fn to_relay(&self, now: Time, most: usize) -> Vec<(CountKey, Usage)> {
        let silent = self.counts.iter().filter(|(key, _)| !self.reporting.contains(&key.process));
        let mut counts: Vec<_> = silent.filter(|(_, count)| count.end > now).collect();
        counts.sort_by_key(|(_, count)| Reverse(count.count));
        counts.into_iter().take(most).map(|(key, count)| (key.clone(), count.usage(now))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn counted(process: u64, count: u16, seconds: u64) -> (CountKey, Usage) {
        let key = CountKey { process: process.to_string(), limit: "login".to_owned(), client: CLIENT };
        (key, Usage { count, remaining: Duration::from_secs(seconds) })
    }

    fn sum(counts: &RemoteCounts, now: Time) -> u16 {
        counts.sums(now).get(&("login", CLIENT)).map_or(0, |usage| usage.count)
    }

    #[test]
    fn a_restarted_node_gets_its_counts_back_once_from_any_number_of_nodes() {
        let mut reports = Vec::new();
        for survivor in [2, 3] {
            let mut counts = RemoteCounts::new(survivor.to_string());
            counts.update(vec![(1.to_string(), vec![counted(1, 4, 60)])], at(0));
            assert_eq!(counts.to_relay(at(0), 9), []);
            counts.update(vec![(11.to_string(), vec![counted(11, 1, 60)])], at(10));
            assert_eq!(sum(&counts, at(10)), 5);
            reports.push((survivor.to_string(), counts.to_relay(at(10), 9)));
        }
        let mut restarted = RemoteCounts::new(11.to_string());
        restarted.update(reports, at(0));
        assert_eq!(sum(&restarted, at(0)), 4);
        restarted.update(Vec::new(), at(50));
        assert_eq!(sum(&restarted, at(50)), 0);
    }

    #[test]
    fn a_process_that_was_only_cut_off_ignores_its_own_counts_and_corrects_the_others() {
        let mut first = RemoteCounts::new(1.to_string());
        first.update(vec![(2.to_string(), vec![counted(1, 4, 60)])], at(0));
        assert_eq!(sum(&first, at(0)), 0);
        let mut third = RemoteCounts::new(3.to_string());
        third.update(
            vec![(1.to_string(), vec![counted(1, 2, 60)]), (2.to_string(), vec![counted(1, 4, 60)])],
            at(0),
        );
        assert_eq!(sum(&third, at(0)), 2);
    }

    #[test]
    fn a_flood_of_clients_displaces_no_busier_one() {
        let mut counts = RemoteCounts::new(2.to_string());
        let one_request = |number: u32| {
            let (key, usage) = counted(1, 1, 60);
            (CountKey { client: IpAddr::from(number.to_be_bytes()), ..key }, usage)
        };
        let flood = (0..2 * COUNTS_MAX as u32).map(one_request).chain([counted(1, 4, 5)]).collect();
        counts.update(vec![(1.to_string(), flood)], at(0));
        assert_eq!((counts.counts.len(), sum(&counts, at(0))), (COUNTS_MAX, 4));
    }
}
