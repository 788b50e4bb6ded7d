//! Tests the ways between the nodes of a spread address: the hop to this node, and the walk away from it. Pure.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::target::{Hops, ProbeFate, Target, Test, neutral, segment, sibling};

const INTERVAL: Duration = Duration::from_secs(2);
/// The failed rounds in a row after which a way is blocked.
const WALK_ROUNDS: u32 = 2;
const HOP_ROUNDS: u32 = 3;
/// The rounds in a row in which nothing arrives, after which the hop is reported as lost.
const LOST_ROUNDS: u32 = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct Relay {
    due: Time,
    failed_walks: u32,
    failed_hops: u32,
    lost_hops: u32,
    failed_segments: u32,
}

impl Relay {
    /// Forgets the results of ways that are no longer in use.
    pub(super) fn configure(&mut self, target: &Target) {
        if !target.walks {
            self.failed_walks = 0;
        }
        if target.hops == Hops::None {
            self.failed_hops = 0;
            self.failed_segments = 0;
        }
        if target.hops == Hops::None || !target.serves {
            self.lost_hops = 0;
        }
    }

    /// A real client has arrived, which outranks the probes.
    pub(super) fn on_request(&mut self) {
        self.lost_hops = 0;
    }

    /// A real client has completed a handshake, so its later segments pass.
    pub(super) fn on_ack(&mut self) {
        self.failed_segments = 0;
    }

    pub(super) fn due(
        &self,
        now: Time,
        target: &Target,
        clients: &[IpAddr],
        sender_holds: bool,
    ) -> Vec<Test> {
        if now < self.due || !target.walks {
            return Vec::new();
        }
        let mut tests = vec![Test::Walk(clients.first().copied())];
        let sender_hops = target.hops == Hops::FromAll || (target.hops == Hops::FromHolder && sender_holds);
        if let (true, Some(&newest), Some(&oldest)) = (sender_hops, clients.first(), clients.last()) {
            // Three of each, so that packet loss does not look like a filter.
            let pair = |client| [Test::Hop(None), Test::Hop(Some(client))];
            tests.extend([newest, oldest, sibling(newest)].into_iter().flat_map(pair));
            tests.extend([newest, oldest, neutral(target.port)].map(|source| segment(target.port, source)));
        }
        tests
    }

    pub(super) fn record(&mut self, now: Time, results: &[(Test, ProbeFate)]) {
        let (mut controls_arrive, mut clients_arrive) = (None, false);
        let mut segments_arrive = false;
        for &(test, outcome) in results {
            let has_passed = outcome == ProbeFate::Passed;
            match test {
                Test::Walk(_) => {
                    self.due = now + INTERVAL;
                    self.failed_walks = match outcome {
                        ProbeFate::Passed => 0,
                        ProbeFate::Stopped(_) => self.failed_walks.saturating_add(1),
                        ProbeFate::Lost => self.failed_walks,
                    };
                }
                Test::Hop(None) => controls_arrive = Some(controls_arrive.unwrap_or(true) && has_passed),
                Test::Hop(Some(_)) => clients_arrive |= has_passed,
                Test::Segment(_) => segments_arrive |= has_passed,
                Test::Peer | Test::Client(_) | Test::Size { .. } | Test::Mac { .. } | Test::Source { .. } => {
                }
            }
        }
        let mut hops = results.iter().filter(|(test, _)| matches!(test, Test::Hop(_))).peekable();
        if hops.peek().is_some() {
            let is_lost = hops.all(|(_, outcome)| *outcome == ProbeFate::Lost);
            self.lost_hops = if is_lost { self.lost_hops.saturating_add(1) } else { 0 };
        }
        if segments_arrive {
            self.failed_segments = 0;
        } else if clients_arrive && controls_arrive == Some(true) {
            self.failed_segments = self.failed_segments.saturating_add(1);
        }
        if clients_arrive {
            self.failed_hops = 0;
        } else if controls_arrive == Some(true) {
            self.failed_hops = self.failed_hops.saturating_add(1);
        }
    }

    pub(super) fn is_walk_blocked(&self) -> bool {
        self.failed_walks >= WALK_ROUNDS
    }

    pub(super) fn is_hop_blocked(&self) -> bool {
        self.failed_hops >= HOP_ROUNDS || self.failed_segments >= HOP_ROUNDS
    }

    /// Whether not even the controls arrive. The fault may be the sender's, so it moves nothing.
    pub(super) fn is_hop_lost(&self) -> bool {
        self.lost_hops >= LOST_ROUNDS
    }
}
