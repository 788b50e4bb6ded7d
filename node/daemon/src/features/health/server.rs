//! The evidence about one server beside its health check: its connect test, and its real UDP traffic. Pure.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{Service, Transport};
use cygnet_traffic::availability;
use cygnet_traffic::health::datagrams::{Sample, Traffic};
use cygnet_traffic::health::{CheckHistory, Decision, State};
use cygnet_traffic::plan::{ServerState, ServicePlan};

use super::connect_test::TestTarget;
use super::inherited::Reported;
use super::port_test::schedule::PortHistory;

/// The flows that the kernel has forwarded to a server.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForwardedFlows {
    pub begun: u64,
    pub responded: u64,
    /// Samples of the server's ICMP errors, and of its datagrams while it is blacklisted.
    pub refusals: u64,
    pub datagrams: u64,
}

impl ForwardedFlows {
    pub(super) fn add(&mut self, more: Self) {
        self.begun += more.begun;
        self.responded += more.responded;
        self.refusals += more.refusals;
        self.datagrams += more.datagrams;
    }
}

#[derive(Default)]
pub(super) struct Server {
    /// The verdict of the connect test, for a server without a health check.
    pub(super) test: Option<CheckHistory>,
    /// Whether its last failure was a refusal.
    pub(super) refuses: bool,
    /// The target of the connect test; `None` if the server gets no test.
    pub(super) tested: Option<TestTarget>,
    pub(super) decision: Decision,
    /// Why the passive check has taken the server out of the rotation, while it is out.
    pub(super) ejection: Option<String>,
    /// Allocated at its first use, because it is half of this struct, and TCP servers never need it.
    pub(super) udp: Option<Box<UdpEvidence>>,
    pub(super) port_tests: PortHistory,
    pub(super) reported: Reported,
}

/// The real traffic of a UDP server.
#[derive(Default)]
pub(super) struct UdpEvidence {
    pub(super) datagrams: Traffic,
    pub(super) forwarded: ForwardedFlows,
}

impl UdpEvidence {
    /// The counters of the proxy and of the kernel.
    pub(super) fn sample(&self, state: &ServerState, service: &Service, worker_time: Time) -> Sample {
        let ForwardedFlows { begun, responded, refusals, datagrams } = self.forwarded;
        Sample {
            flows: state.sum(|shard| &shard.connected) + begun,
            responded: state.sum(|shard| &shard.first_bytes) + responded,
            response_us: state.sum(|shard| &shard.first_byte_us),
            sent: state.sum(|shard| &shard.to_server) + begun,
            received: state.sum(|shard| &shard.to_client) + responded + datagrams,
            errors: state.sum(|shard| &shard.failed) + refusals,
            failure: state.outage(service).map(|outage| outage.failure),
            is_on_trial: state.availability(service, worker_time) == availability::State::OnTrial,
        }
    }
}

impl Server {
    /// Whether nothing shows that the server works. That a UDP server's host is alive says nothing about its port.
    pub(super) fn is_untested(&self, service: &ServicePlan) -> bool {
        let settings = &service.settings;
        if settings.check.is_some() || settings.dsr.is_some() {
            return false;
        }
        let is_confirmed = self.udp.as_ref().is_some_and(|udp| udp.datagrams.is_confirmed());
        settings.transport == Transport::Udp && !is_confirmed
    }

    /// Whether a blacklisting alone takes the server down, so that a backup steps in. A lost packet can fail a TCP connect,
    /// but not one to a Unix socket, and the test of a host cannot confirm a failure of its port.
    pub(super) fn is_down_when_blacklisted(&self) -> bool {
        matches!(self.tested, Some(TestTarget::Host(_) | TestTarget::Socket(_)))
    }

    /// Whether this is a UDP server without a health check, whose host is dead.
    pub(super) fn has_dead_host(&self) -> bool {
        matches!(self.tested, Some(TestTarget::Host(_)))
            && self.test.as_ref().is_some_and(|test| test.state() == State::Down)
    }

    /// Whether this node tests the UDP port after a refusal. A standby leaves that to the active node.
    pub(super) fn gets_port_tests(&self) -> bool {
        matches!(self.tested, Some(TestTarget::Host(_)))
            && !self.has_dead_host()
            && !self.reported.has_failure()
    }

    /// Whether a test that began less than `age` ago has found the server listening.
    pub(super) fn has_listened_within(&self, age: Duration, now: Time) -> bool {
        let Some(row) = self.test.as_ref().map(CheckHistory::row) else { return false };
        let has_passed = row.found == State::Up && row.count > 0;
        has_passed && now.since(row.last) < age && !matches!(self.tested, Some(TestTarget::Host(_)))
    }
}
