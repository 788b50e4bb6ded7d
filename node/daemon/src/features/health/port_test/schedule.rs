//! Decides when the port of a failed UDP server is tested, and what a result shows. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_traffic::availability::{Evidence, Failure, Outage, Rules, Trial};
use cygnet_traffic::plan::ServicePlan;

use crate::features::health::connect_test::INTERVAL;

/// Linux sends one ICMP error in this time to each address, for all ports together. A test within it would see none.
const ICMP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of hosts that are tested at once.
const CONCURRENT_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortResult {
    Responded,
    /// The host is alive, and has sent no error.
    Open,
    /// Neither an error nor a sign of life has arrived.
    Unknown,
    Refused,
    /// The host is dead, or this node cannot send the test.
    Failed,
}

/// A test to run.
#[derive(Clone, Debug)]
pub struct PortTest {
    pub address: SocketAddr,
    pub source: IpAddr,
    pub(crate) service: Arc<str>,
    pub(crate) server: Arc<str>,
    /// The outage when the test began. Later evidence makes the result obsolete.
    pub(crate) outage: Outage,
    due: Time,
}

/// The tests of one server so far.
#[derive(Debug, Default)]
pub(crate) struct PortHistory {
    last: Time,
    /// The tests in a row without a refusal, after which clients have failed all the same. A firewall may drop the tests.
    misses: u32,
}

impl PortHistory {
    /// The next test of the server at `position`, if its outage needs one.
    pub(crate) fn next_test(&self, service: &ServicePlan, position: usize) -> Option<PortTest> {
        let server = &service.servers[position];
        let outage = server.state.outage(&service.settings)?;
        if outage.failure == Failure::Silent || outage.trial != Trial::Scheduled {
            return None;
        }
        let interval = INTERVAL.saturating_mul(2_u32.saturating_pow(self.misses_in(outage)));
        Some(PortTest {
            address: server.address.inet()?,
            source: server.source.as_ref().ok()?.address()?,
            service: Arc::clone(&service.name),
            server: Arc::clone(&server.name),
            outage,
            due: self.last.max(outage.last) + interval.min(service.settings.blacklist),
        })
    }

    /// An outage that has begun well after the last test does not contradict it.
    fn misses_in(&self, outage: Outage) -> u32 {
        if outage.last > self.last + outage.length + INTERVAL { 0 } else { self.misses }
    }

    /// Takes the result of a test. `is_one_way`: clients get no responses, so their trial would show no more than the test.
    pub(crate) fn record(
        &mut self,
        result: PortResult,
        outage: Outage,
        is_one_way: bool,
        rules: &Rules,
        now: Time,
    ) -> Option<Evidence> {
        let misses = self.misses_in(outage);
        self.last = now;
        self.misses = match result {
            PortResult::Refused | PortResult::Failed => 0,
            PortResult::Responded | PortResult::Open | PortResult::Unknown => misses.saturating_add(1),
        };
        let has_refused = outage.failure == Failure::Refused;
        match result {
            PortResult::Failed => None,
            // A firewall may refuse only the tests, so they must not postpone the trial by a client for ever.
            PortResult::Refused if has_refused && outage.outlasts_restart(rules) => None,
            PortResult::Refused => Some(Evidence::Failed(Failure::Refused)),
            PortResult::Responded => Some(Evidence::Works),
            PortResult::Open if is_one_way => Some(Evidence::Works),
            PortResult::Open if misses == 0 => Some(Evidence::MayBeBack),
            PortResult::Unknown if misses == 0 && has_refused => Some(Evidence::MayBeBack),
            PortResult::Open | PortResult::Unknown => Some(Evidence::TrialBegan),
        }
    }
}

/// The hosts that get no test now: until the given time, or until the running test ends.
#[derive(Debug, Default)]
pub(crate) struct BusyHosts(BTreeMap<IpAddr, Option<Time>>);

impl BusyHosts {
    /// Selects the tests that begin now, one for each host.
    pub(crate) fn start(&mut self, mut tests: Vec<PortTest>, now: Time) -> Vec<PortTest> {
        self.0.retain(|_, until| until.is_none_or(|until| until > now));
        let running = self.0.values().filter(|until| until.is_none()).count();
        for test in tests.iter().filter(|test| now.since(test.outage.last) < ICMP_INTERVAL) {
            self.0.entry(test.address.ip()).or_insert(Some(test.outage.last + ICMP_INTERVAL));
        }
        tests.sort_by_key(|test| test.due);
        let mut started = Vec::new();
        for test in tests {
            let host = test.address.ip();
            if test.due <= now && running + started.len() < CONCURRENT_MAX && !self.0.contains_key(&host) {
                self.0.insert(host, None);
                started.push(test);
            }
        }
        started
    }

    pub(crate) fn finish(&mut self, test: &PortTest, result: PortResult, now: Time) {
        let until = if result == PortResult::Refused { now + ICMP_INTERVAL } else { now };
        let before = self.0.insert(test.address.ip(), Some(until));
        debug_assert_eq!(before, Some(None), "the host had a running test");
    }
}
