//! Judges the servers of a UDP service by their real traffic, from periodic samples of their counters. Pure.
//!
//! Silence alone proves nothing: syslog has no responses, and a VPN ignores strangers. So only new flows count, only while
//! the server sends nothing at all, and only where most new flows get a response.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::availability::{RESPONSE_TIMEOUT, ServerFailure};

/// A server is silent if this many new flows have waited for the timeout, while another server has responded to one.
const SILENT_FLOWS_MIN: u64 = 3;
/// The timeout of a slow service, as a multiple of its mean response time.
const RESPONSE_TIME_FACTOR: u32 = 4;
/// Without another server to compare with, it takes this many flows, spread over this time.
const LONE_FLOWS_MIN: u64 = 20;
const LONE_SILENCE_MIN: Duration = Duration::from_secs(10);
/// Flows that are further apart than this do not add up.
const FLOW_GAP_MAX: Duration = Duration::from_secs(30);
/// The time in which an ICMP error arrives. The kernel gives ARP up after 3 s.
const ERROR_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of flows beyond which the older ones count half.
const HISTORY_FLOWS_MAX: u64 = 1000;

/// The counters of a server, and its state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub flows: u64,
    /// The flows that have got a response, and the sum of their times to it.
    pub responded: u64,
    pub response_us: u64,
    /// These grow with the traffic to the server, and from it.
    pub sent: u64,
    pub received: u64,
    /// ICMP errors.
    pub errors: u64,
    /// The cause of the current outage.
    pub failure: Option<ServerFailure>,
    pub is_on_trial: bool,
}

/// News about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Repeated for as long as the server gets datagrams and does not respond.
    Silent,
    /// A silent server has responded, or a server of a one-way service takes datagrams without an error.
    Works,
}

/// The recent traffic of one server.
#[derive(Debug, Default)]
pub struct Traffic {
    last: Sample,
    /// The flows outside of outages, and those of them with a response.
    usual_flows: u64,
    usual_responses: u64,
    /// When a new flow last got a response.
    responded_at: Time,
    wait: Option<Wait>,
    is_silent: bool,
    /// When the first datagram after the last error was sent.
    accepts_since: Option<Time>,
    is_confirmed: bool,
}

/// The datagrams since the server's last one.
#[derive(Debug, Default)]
struct Wait {
    flows: u64,
    first_sent: Time,
    last_sent: Time,
    /// The start of the timeout.
    since: Option<Time>,
}

/// Takes a sample of each server, and returns the findings in the same order.
pub fn judge(servers: &mut [(&mut Traffic, Sample)], now: Time) -> Vec<Option<Finding>> {
    let has_responses = servers.iter().any(|(server, _)| server.usually_responds());
    let mut findings = Vec::with_capacity(servers.len());
    for (server, sample) in servers.iter_mut() {
        findings.push(server.record(*sample, has_responses, now).then_some(Finding::Works));
    }
    let responding = || servers.iter().map(|(server, _)| server).filter(|server| server.usually_responds());
    let Some(responded_at) = responding().map(|server| server.responded_at).max() else { return findings };
    let timeout = responding().map(|server| server.timeout()).fold(RESPONSE_TIMEOUT, Duration::max);
    for ((server, _), finding) in servers.iter_mut().zip(&mut findings) {
        if server.take_timeout(responded_at, timeout, now) {
            *finding = Some(Finding::Silent);
        }
    }
    findings
}

impl Traffic {
    /// Whether traffic has shown that the server works, since its last failure.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Whether the server has ever sent a datagram, so that the protocol is not one-way.
    #[must_use]
    pub fn has_responded(&self) -> bool {
        self.last.received > 0
    }

    fn usually_responds(&self) -> bool {
        self.usual_responses >= SILENT_FLOWS_MIN && self.usual_responses * 4 >= self.usual_flows * 3
    }

    fn timeout(&self) -> Duration {
        Duration::from_micros(self.last.response_us / self.last.responded.max(1)) * RESPONSE_TIME_FACTOR
    }

    /// Returns whether the sample shows anew that the server works.
    fn record(&mut self, sample: Sample, has_responses: bool, now: Time) -> bool {
        let last = std::mem::replace(&mut self.last, sample);
        let flows = sample.flows.saturating_sub(last.flows);
        let has_silent_outage = sample.failure == Some(ServerFailure::Silent);
        // Linux sends one ICMP error a second, so further refused flows would pass for silence, or for one-way traffic.
        let may_refuse = sample.failure.is_some() && !has_silent_outage && !sample.is_on_trial;
        if sample.errors != last.errors || may_refuse {
            self.wait = None;
            self.accepts_since = None;
            self.is_silent = false;
            self.is_confirmed = false;
            return false;
        }
        if sample.received != last.received {
            self.record_responses(flows, sample.responded.saturating_sub(last.responded), now);
            self.is_confirmed = true;
            return std::mem::take(&mut self.is_silent);
        }
        self.wait.take_if(|wait| now.since(wait.last_sent) > FLOW_GAP_MAX);
        if sample.sent != last.sent {
            self.accepts_since.get_or_insert(now);
            let wait = self.wait.get_or_insert(Wait { first_sent: now, ..Wait::default() });
            wait.flows += flows;
            wait.last_sent = now;
            if wait.flows >= SILENT_FLOWS_MIN || self.is_silent || (sample.is_on_trial && wait.flows > 0) {
                wait.since.get_or_insert(now);
            }
        }
        let accepts = self.accepts_since.is_some_and(|since| now.since(since) >= ERROR_TIMEOUT);
        let is_known_to_work = self.is_confirmed && sample.failure.is_none();
        if has_responses || has_silent_outage || !accepts || is_known_to_work {
            return false;
        }
        self.is_silent = false;
        self.is_confirmed = true;
        true
    }

    fn record_responses(&mut self, flows: u64, responded: u64, now: Time) {
        let waiting = self.wait.take().map_or(0, |wait| wait.flows);
        if responded > 0 {
            self.responded_at = now;
        }
        if self.is_silent {
            return;
        }
        self.usual_flows += waiting + flows;
        self.usual_responses += responded;
        if self.usual_flows > HISTORY_FLOWS_MAX {
            self.usual_flows /= 2;
            self.usual_responses /= 2;
        }
    }

    /// Whether the wait has timed out. `responded_at`: when any server last responded to a new flow.
    fn take_timeout(&mut self, responded_at: Time, timeout: Duration, now: Time) -> bool {
        let Some(wait) = &mut self.wait else { return false };
        let Some(since) = wait.since.filter(|since| now.since(*since) >= timeout) else { return false };
        let is_long =
            wait.flows >= LONE_FLOWS_MIN && wait.last_sent.since(wait.first_sent) >= LONE_SILENCE_MIN;
        if responded_at < since && !is_long {
            return false;
        }
        wait.since = None;
        self.is_silent = true;
        self.is_confirmed = false;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs two servers, a step each second. A letter for each server: a new flow that is `r`esponded to, `s`ilently taken
    /// or refused with an `e`rror; a datagram of an old flow `t`o the server; or nothing. Returns the first one's findings.
    fn findings(script: &str) -> Vec<(usize, Finding)> {
        let mut servers: [(Traffic, Sample); 2] = Default::default();
        let mut found = Vec::new();
        for (second, letters) in script.split_whitespace().enumerate() {
            let mut sampled = Vec::new();
            for ((traffic, sample), letter) in servers.iter_mut().zip(letters.chars()) {
                sample.flows += u64::from("rse".contains(letter));
                sample.sent += u64::from(letter != '-');
                sample.responded += u64::from(letter == 'r');
                sample.received = sample.responded;
                sample.errors += u64::from(letter == 'e');
                sampled.push((traffic, *sample));
            }
            let now = Time::ZERO + Duration::from_secs(second as u64);
            found.extend(judge(&mut sampled, now)[0].map(|finding| (second, finding)));
        }
        found
    }

    #[test]
    fn a_server_is_silent_beside_one_that_responds_and_one_failed_trial_confirms_it() {
        let found = findings("rr rr rr sr sr sr -r -r sr -r rr");
        assert_eq!(found, [(6, Finding::Silent), (9, Finding::Silent), (10, Finding::Works)]);
    }

    #[test]
    fn servers_that_all_fall_silent_need_more_evidence() {
        assert_eq!(findings(&format!("rr rr rr {}", "ss ".repeat(20))), [(22, Finding::Silent)]);
    }

    #[test]
    fn one_way_traffic_and_ignored_strangers_are_no_silence() {
        for script in ["ss ".repeat(99), "ss sr ".repeat(99), format!("rr rr rr {}", "tr ".repeat(99))] {
            assert!(findings(&script).iter().all(|(_, finding)| *finding == Finding::Works), "{script}");
        }
    }

    #[test]
    fn a_one_way_server_works_once_a_datagram_has_had_no_error() {
        assert_eq!(findings("e- -- -- -- -- -- s- s- e- s- -- -- -- --"), [(13, Finding::Works)]);
    }
}
