//! The totals of this node: the traffic of its workers, its old processes and its kernel.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::features::servers::Servers;
use crate::types::tally::{Counters, Reading, Subject, Tally};

/// Maximum number of servers with figures, in the order of the configuration. Their reading fits into a message to
/// another node.
const SERVERS_MAX: usize = 4096;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    tally: Tally,
    /// The kernel's counters at the last reading. They begin anew in each process.
    #[serde(skip)]
    kernel: Tally,
}

impl Totals {
    /// Adds the traffic since the last call. Returns the result and the subjects that exist; `None` on a witness.
    pub(super) fn read(&mut self, servers: &Servers) -> Option<(Reading, BTreeSet<Subject>)> {
        let (traffic, stats) = (servers.traffic.as_ref()?, servers.stats()?);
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

        let (mut open, mut in_all, mut room) = (BTreeMap::new(), 0, SERVERS_MAX);
        for service in &stats.services {
            let connections = service.servers.iter().map(|server| u64::from(server.connections)).sum();
            open.insert(Subject::service(&service.name), connections);
            in_all += connections;
            for server in service.servers.iter().take(room) {
                open.insert(Subject::server(&service.name, &server.name), server.connections.into());
            }
            room = room.saturating_sub(service.servers.len());
        }
        open.insert(Subject::CLUSTER, in_all);
        let subjects: BTreeSet<Subject> = open.keys().cloned().collect();
        open.retain(|_, connections| *connections > 0);
        self.tally.keep(&subjects);
        Some((Reading { totals: self.tally.clone(), open }, subjects))
    }
}
