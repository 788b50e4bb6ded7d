//! Decides when the port of a failed UDP server is tested, and what a result shows. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{DataPath, Service};
use cygnet_traffic::availability::{Evidence, Outage, Rules, ServerFailure, Trial};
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
    /// The host is alive, so one that does not respond to its own test is behind a firewall.
    Refused {
        host_responds: bool,
    },
    /// The host is dead or at its ICMP limit, or this node cannot send the test.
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
    /// Bound clients wait for this first test, whose refusal ends the restart time.
    is_urgent: bool,
}

/// The tests of one server so far.
#[derive(Debug, Default)]
pub(crate) struct PortHistory {
    last: Time,
    /// The tests in a row without a refusal, after which clients have failed all the same. A firewall may drop the tests.
    misses: u32,
    last_result: Option<PortResult>,
    /// Whether the host responds to its test while it is alive; `None`: unknown.
    host_responds: Option<bool>,
}

impl PortHistory {
    /// The next test of the server at `position`, if its outage needs one.
    pub(crate) fn next_test(&self, service: &ServicePlan, position: usize) -> Option<PortTest> {
        let server = &service.servers[position];
        let outage = server.state.outage(&service.settings)?;
        let is_open = match outage.trial {
            Trial::Scheduled => false,
            Trial::Due => true,
            Trial::Running => self.last_result == Some(PortResult::Open),
        };
        if outage.failure == ServerFailure::Silent || is_open {
            return None;
        }
        let interval = INTERVAL.saturating_mul(2_u32.saturating_pow(self.misses_in(outage)));
        let is_first = self.last + outage.length <= outage.last;
        let is_urgent = is_first && !outage.outlasts_restart(&Rules::of(&service.settings));
        let delay = if is_urgent { interval.saturating_sub(outage.length) } else { interval };
        Some(PortTest {
            is_urgent,
            address: server.address.inet()?,
            source: server.source.as_ref().ok()?.address()?,
            service: Arc::clone(&service.name),
            server: Arc::clone(&server.name),
            outage,
            due: self.last.max(outage.last) + delay.min(service.settings.blacklist),
        })
    }

    /// Whether the last test could not tell an open port from a dead host.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.last_result == Some(PortResult::Unknown) && self.host_responds != Some(true)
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
        service: &Service,
        now: Time,
    ) -> Option<Evidence> {
        let misses = self.misses_in(outage);
        self.last = now;
        self.last_result = Some(result);
        match result {
            PortResult::Refused { host_responds } => self.host_responds = Some(host_responds),
            PortResult::Open => self.host_responds = Some(true),
            _ => {}
        }
        let is_host_dead = result == PortResult::Unknown && self.host_responds == Some(true);
        self.misses = match result {
            _ if is_host_dead => 0,
            PortResult::Refused { .. } | PortResult::Failed => 0,
            PortResult::Responded | PortResult::Open | PortResult::Unknown => misses.saturating_add(1),
        };
        let has_refused = outage.failure == ServerFailure::Refused;
        let is_known = has_refused && outage.outlasts_restart(&Rules::of(service));
        match result {
            _ if is_host_dead => Some(Evidence::Failed(ServerFailure::Unreachable)),
            PortResult::Failed => None,
            // A firewall may refuse only the tests, so they must not postpone the trial by a client for ever.
            PortResult::Refused { .. } if is_known && !shares_source_with_clients(service) => None,
            PortResult::Refused { .. } => Some(Evidence::Failed(ServerFailure::Refused)),
            PortResult::Responded => Some(Evidence::Works),
            PortResult::Open if is_one_way => Some(Evidence::Works),
            PortResult::Open if misses == 0 => Some(Evidence::MayBeBack),
            PortResult::Unknown if misses == 0 && self.host_responds == Some(false) => {
                Some(Evidence::MayBeBack)
            }
            // A dead host would pass the trial by a one-way flow.
            PortResult::Unknown if is_one_way => None,
            PortResult::Open | PortResult::Unknown => Some(Evidence::TrialBegan),
        }
    }
}

/// Whether the test has the source address of the clients' flows, so that firewalls and ICMP limits treat both alike.
pub(crate) fn shares_source_with_clients(service: &Service) -> bool {
    service.data_path() == DataPath::Proxy && !service.transparent
}

/// For each host, the age of the latest ICMP error that a client or a health check may have got from it.
pub(crate) type RecentErrors = BTreeMap<IpAddr, Duration>;

/// Keeps the tests within the ICMP limit of each host.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    /// The start of the running test.
    running: BTreeMap<IpAddr, Time>,
    /// The time of the last refused test, within [`INTERVAL`].
    refused: BTreeMap<IpAddr, Time>,
}

impl Hosts {
    /// Selects the tests that begin now, one for each host. They leave half of its errors to clients and checks.
    pub(crate) fn start(
        &mut self,
        mut tests: Vec<PortTest>,
        errors: &RecentErrors,
        now: Time,
    ) -> Vec<PortTest> {
        self.refused.retain(|host, time| now.since(*time) < INTERVAL || self.running.contains_key(host));
        tests.sort_by_key(|test| (!test.is_urgent, test.due));
        let mut started = Vec::new();
        for test in tests {
            let host = test.address.ip();
            let is_free = self.running.len() < CONCURRENT_MAX && !self.running.contains_key(&host);
            let is_quiet = !self.refused.contains_key(&host)
                && errors.get(&host).is_none_or(|age| *age >= ICMP_INTERVAL);
            if test.due <= now && is_free && (is_quiet || test.is_urgent) {
                self.running.insert(host, now);
                started.push(test);
            }
        }
        started
    }

    /// Ends a test, and returns its result as far as it can be trusted.
    pub(crate) fn finish(
        &mut self,
        test: &PortTest,
        result: PortResult,
        errors: &RecentErrors,
        now: Time,
    ) -> PortResult {
        let host = test.address.ip();
        let began = self.running.remove(&host);
        debug_assert!(began.is_some(), "the host had a running test");
        let window = ICMP_INTERVAL + now.since(began.unwrap_or(now));
        let may_be_limited = errors.get(&host).is_some_and(|age| *age < window)
            || self.refused.get(&host).is_some_and(|time| now.since(*time) < window);
        match result {
            PortResult::Open | PortResult::Unknown if may_be_limited => return PortResult::Failed,
            PortResult::Refused { .. } => _ = self.refused.insert(host, now),
            _ => {}
        }
        result
    }
}
