//! The totals of this node: the traffic of its workers, its old processes and its kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use cygnet_traffic::plan::Plan;
use serde::{Deserialize, Serialize};

use crate::features::forward::KernelTally;
use crate::features::servers::Servers;
use crate::types::tally::{Counters, Reading, SERVERS_MAX, Subject, Tally};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    tally: Tally,
    #[serde(default)]
    kernel: KernelMeter,
    /// The cluster, and the services and servers of `plan` that have figures.
    #[serde(skip)]
    subjects: BTreeSet<Subject>,
    #[serde(skip)]
    plan: Weak<Plan>,
}

impl Totals {
    pub(super) fn subjects(&self) -> &BTreeSet<Subject> {
        &self.subjects
    }

    /// Adds the traffic since the last call, and returns the result; `None` on a witness.
    pub(super) fn read(&mut self, servers: &Servers) -> Option<Reading> {
        self.subjects.insert(Subject::CLUSTER);
        let traffic = servers.traffic.as_ref()?;
        let plan = traffic.workers.plan();
        self.tally.merge(&traffic.meter.growth(&plan));
        self.tally.merge(&servers.old.take_growth());
        let forwarded = self.kernel.growth(servers.forward.tally(&plan));
        let of_services = forwarded.iter().filter(|(subject, _)| !subject.is_server());
        let sum = of_services.fold(Counters::default(), |sum, (_, counters)| sum.plus(counters));
        self.tally.add(Subject::CLUSTER, &sum);
        self.tally.merge(&forwarded);

        if !self.plan.ptr_eq(&Arc::downgrade(&plan)) {
            (self.subjects, self.plan) = (subjects(&plan), Arc::downgrade(&plan));
        }
        self.tally.keep(&self.subjects);
        Some(Reading { totals: self.tally.clone(), open: open_connections(servers, &plan), next: None })
    }
}

/// The last reading of the kernel's counters.
#[derive(Debug, Default, Serialize, Deserialize)]
struct KernelMeter {
    /// The counts of this process.
    #[serde(skip)]
    own: Tally,
    /// The counters in the tables. They go on counting during an upgrade, so the new process adds their growth.
    tables: Option<Tally>,
    /// Whether `tables` comes from this process.
    #[serde(skip)]
    has_read_tables: bool,
}

impl KernelMeter {
    fn growth(&mut self, KernelTally { own, current, inherited }: KernelTally) -> Tally {
        let mut growth = own.since(&self.own);
        self.own = own;
        if let Some(current) = current {
            if let Some(counted) = self.tables.replace(current).filter(|_| !self.has_read_tables) {
                growth.merge(&inherited.since(&counted));
            }
            self.has_read_tables = true;
        }
        growth
    }
}

fn subjects(plan: &Plan) -> BTreeSet<Subject> {
    let services = plan.services.iter().map(|service| Subject::service(&service.name));
    let servers = (plan.services.iter()).flat_map(|service| {
        service.servers.iter().map(|server| Subject::server(&service.name, &server.name))
    });
    services.chain(servers.take(SERVERS_MAX)).chain([Subject::CLUSTER]).collect()
}

fn open_connections(servers: &Servers, plan: &Plan) -> BTreeMap<Subject, u64> {
    let (mut open, mut position) = (BTreeMap::new(), 0);
    let mut add = |service: &str, server: &str, connections: u32| {
        if connections > 0 {
            let own = (position < SERVERS_MAX).then(|| Subject::server(service, server));
            for subject in [Subject::CLUSTER, Subject::service(service)].into_iter().chain(own) {
                *open.entry(subject).or_default() += u64::from(connections);
            }
        }
        position += 1;
    };
    // `Servers::stats` costs several times as much, and only adds the kernel and the old processes.
    if servers.old.is_empty() && servers.forward.facts().is_none() {
        for service in &plan.services {
            service.servers.iter().for_each(|it| add(&service.name, &it.name, it.state.connections()));
        }
    } else {
        for service in servers.stats().iter().flat_map(|stats| &stats.services) {
            service.servers.iter().for_each(|it| add(&service.name, &it.name, it.connections));
        }
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The growth at a reading with these connections.
    fn read(meter: &mut KernelMeter, own: u64, current: Option<u64>, inherited: u64) -> u64 {
        let tally = |total| {
            let mut tally = Tally::default();
            tally.add(Subject::service("db"), &Counters::of_events(total, 0));
            tally
        };
        let reading =
            KernelTally { own: tally(own), current: current.map(tally), inherited: tally(inherited) };
        meter.growth(reading).get(&Subject::service("db")).total()
    }

    #[test]
    fn a_new_process_adds_once_what_the_old_one_has_not_read() {
        let mut old = KernelMeter::default();
        assert_eq!(read(&mut old, 100, Some(30), 0), 100);
        let mut new = serde_json::from_value(serde_json::to_value(old).unwrap()).unwrap();
        assert_eq!(read(&mut new, 0, None, 0), 0);
        assert_eq!(read(&mut new, 2, Some(2), 37), 9);
        assert_eq!(read(&mut new, 3, Some(3), 37), 1);
    }

    #[test]
    fn the_tables_of_a_version_that_saves_no_reading_are_not_counted_again() {
        let mut totals: Totals = serde_json::from_str(r#"{"tally":{"db":[30]}}"#).unwrap();
        assert_eq!(read(&mut totals.kernel, 2, Some(2), 37), 2);
    }
}
