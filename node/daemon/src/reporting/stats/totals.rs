//! The totals of this node: the traffic of its workers, its old processes and its kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use cygnet_traffic::plan::Plan;
use serde::{Deserialize, Serialize};

use crate::features::servers::Servers;
use crate::types::tally::{Counters, Reading, SERVERS_MAX, Subject, Tally};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    tally: Tally,
    /// The kernel's counters at the last reading. They begin anew in each process.
    #[serde(skip)]
    kernel: Tally,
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
        let kernel = servers.forward.tally(&plan);
        let forwarded = kernel.since(&self.kernel);
        let of_services = forwarded.iter().filter(|(subject, _)| !subject.is_server());
        let sum = of_services.fold(Counters::default(), |sum, (_, counters)| sum.plus(counters));
        self.tally.add(Subject::CLUSTER, &sum);
        self.tally.merge(&forwarded);
        self.kernel = kernel;

        if !self.plan.ptr_eq(&Arc::downgrade(&plan)) {
            (self.subjects, self.plan) = (subjects(&plan), Arc::downgrade(&plan));
        }
        self.tally.keep(&self.subjects);
        Some(Reading { totals: self.tally.clone(), open: open_connections(servers, &plan), next: None })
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
