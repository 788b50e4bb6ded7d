//! Judges the evidence about a port, for the elections, the other nodes and the status. Pure.

use cygnet_base::time::Time;
use cygnet_ha::vip::ranking::fitness::{CheckState, Elsewhere, compare};
use cygnet_netlink::netfilter::probes::Selection;

use super::{Path, probes_of};
use crate::features::probes::target::{Access, Hops, ProbeFate, Target};
use crate::shared::view::ClusterView;
use crate::types::probes::{ClientTest, Dropped, ProbeReport, Stage, Stall};

/// A port that clients do not reach through this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    pub at: Dropped,
    /// Another node does better on the same test, so the clients should go there.
    pub is_worse: bool,
}

/// The evidence of whether a port works.
pub(crate) enum Proof {
    /// It was open at this time.
    Open(Time),
    /// Probes stop on this node.
    Dropped(Dropped),
    /// Nothing, for this reason.
    Unknown(&'static str),
    /// No probe has had a result yet.
    Pending,
}

impl Path {
    fn dropped_at(&self, stage: Stage) -> Dropped {
        let Target { vip, port, access, .. } = &self.target;
        Dropped { vip: vip.clone(), port: *port, stage, tunnel: *access == Access::Tunnel }
    }

    /// A node that serves is worse only while a better one is ready. Any other stays so until it passes, or it would take
    /// the address as soon as the cluster's link fails.
    pub(crate) fn closed(&self) -> Option<Closed> {
        if self.relay.is_hop_blocked() {
            let is_worse = self.target.hops == Hops::FromHolder;
            return Some(Closed { at: self.dropped_at(Stage::Switch), is_worse });
        }
        if self.virtual_mac.fails() {
            return Some(Closed { at: self.dropped_at(Stage::VirtualMac), is_worse: false });
        }
        if self.has_failed_takeover() {
            return Some(Closed { at: self.dropped_at(Stage::Handshake), is_worse: true });
        }
        // Those who arrive may be scanners, while the clients use another interface.
        let victims_count = !self.served.clients.is_empty() || self.target.selection == Selection::None;
        let failure =
            self.certain_failure().filter(|it| it.better.is_some() || (it.has_victims && victims_count))?;
        // No probe proves as much as served clients do, so they are not moved for an idle port, or to a node in doubt.
        let is_worth_it =
            !self.usage.are_others_in_use || (failure.has_victims && self.comparison.is_better_verified);
        let is_worse = failure.better.is_some()
            && (!self.target.serves || (self.comparison.is_better_ready && is_worth_it));
        // A port that serves the clients from the router is not closed on purpose to those from the tunnel.
        let is_half_open = self.target.access == Access::Tunnel && !self.served.clients.is_empty();
        let has_lost_clients = is_half_open || self.demand.clients_fail() || self.demand.stall().is_some();
        (is_worse || has_lost_clients || !self.usage.is_secondary)
            .then(|| Closed { at: self.dropped_at(failure.stage), is_worse })
    }

    /// The state of the port for the record of a node that stands by; `None` if it has passed, or if no probe can tell.
    pub(crate) fn state(&self, view: &ClusterView) -> Option<CheckState> {
        if self.target.serves || matches!(self.target.access, Access::None(_)) {
            return None;
        }
        let port = self.target.port;
        let mut reports = view.balancers().filter_map(probes_of).filter(|report| report.sends).peekable();
        // A firewall may admit the other node, but no client.
        let lacks_client_test = !self.has_tried_client && !self.served.clients.is_empty();
        let drops_client = self.client_stop.is_some_and(|stage| self.target.can_test(stage));
        let elsewhere = match (&self.failure, self.proof()) {
            (Some(failure), _) if failure.better.is_some() => Elsewhere::Passes,
            (Some(failure), _)
                if failure.is_certain && !self.comparison.is_pending && reports.peek().is_some() =>
            {
                Elsewhere::Fails
            }
            _ if self.certain_failure().is_some() || self.is_testing() || lacks_client_test => {
                Elsewhere::Unknown
            }
            (_, proof) if matches!(proof, Proof::Dropped(_)) || drops_client => {
                let is_open = |report: &ProbeReport| {
                    let ports = &report.unverified_ports;
                    report.verified_ms.is_some() || (!ports.is_empty() && !ports.contains(&port))
                };
                Elsewhere::of(reports.map(is_open))
            }
            _ => return None,
        };
        Some(compare(CheckState::Pending, elsewhere))
    }

    /// Whether tests that are under way may still find the port closed.
    pub(crate) fn is_testing(&self) -> bool {
        match &self.failure {
            Some(failure) if failure.is_certain => failure.better.is_none() && self.comparison.is_pending,
            Some(failure) => !failure.is_repeated,
            None => matches!(self.proof(), Proof::Pending) || self.peer.is_retrying(),
        }
    }

    /// The test that the other nodes should repeat.
    pub(crate) fn failing_test(&self) -> Option<ClientTest> {
        Some(ClientTest { port: self.target.port, client: self.certain_failure()?.client })
    }

    /// The tests of other nodes that have passed here.
    pub(crate) fn passed_tests(&self) -> impl Iterator<Item = ClientTest> {
        let passed = self.failure.is_none().then(|| self.retests.passed());
        passed.into_iter().flatten().map(|client| ClientTest { port: self.target.port, client })
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        let unrouted = self.demand.unrouted_stall();
        let responds = if unrouted.is_some() { false } else { self.total_stall()? };
        let Target { service, port, last_port, selection, is_spread, .. } = &self.target;
        let may_be_refused =
            matches!(selection, Selection::ByClient | Selection::ByRate) && self.demand.may_be_refused();
        let is_total = !is_spread
            && !self.target.is_redirect
            && self.total_stall().is_some_and(|responds| responds || !may_be_refused);
        Some(Stall {
            service: service.clone(),
            port: *port,
            last_port: *last_port,
            responds,
            unrouted,
            is_total,
        })
    }

    /// If no client has succeeded for long: whether this node responds to them.
    pub(super) fn total_stall(&self) -> Option<bool> {
        // The ACKs of a port that another program translates are not sampled. A probe that it sends to a server is lost.
        let is_translated =
            matches!(self.peer.last, Some(ProbeFate::Stopped(Stage::Translation) | ProbeFate::Lost));
        self.demand.stall().filter(|responds| self.target.may_stall && !(*responds && is_translated))
    }

    pub(crate) fn proof(&self) -> Proof {
        let is_missing = self.peer.are_missing(self.probed, self.proven);
        let (stage, is_certain) = match (&self.failure, self.peer.last, self.proven) {
            _ if self.relay.is_hop_blocked() => (Stage::Switch, true),
            _ if self.virtual_mac.fails() => (Stage::VirtualMac, true),
            _ if self.has_failed_takeover() => (Stage::Handshake, true),
            (Some(failure), ..) if failure.is_repeated => (failure.stage, failure.is_certain),
            _ if self.demand.unrouted_stall().is_some() => {
                return Proof::Unknown("it has no route to some clients");
            }
            _ if self.client_stop.is_some() => {
                return Proof::Unknown("it drops a client that another node has served");
            }
            (_, Some(ProbeFate::Stopped(stage)), _) if is_missing => (stage, false),
            _ if is_missing => return Proof::Unknown("probes from the other nodes do not arrive"),
            (_, _, Some(time)) => return Proof::Open(time),
            _ => {
                return match self.target.access {
                    Access::None(reason) => Proof::Unknown(reason),
                    Access::Link | Access::Tunnel => Proof::Pending,
                };
            }
        };
        match stage {
            _ if is_certain || self.target.can_test(stage) => Proof::Dropped(self.dropped_at(stage)),
            _ if self.target.serves => Proof::Unknown("probes take another way than its clients"),
            Stage::Input => Proof::Unknown("its firewall can be tested only while it has the address"),
            _ => Proof::Unknown("its routes can be tested only while it has the address"),
        }
    }
}
