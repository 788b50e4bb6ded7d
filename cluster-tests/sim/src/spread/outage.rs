//! Faults that silence a node although it lives. A run has one at a time.

use std::time::Duration;

use cygnet_ha::spread::LogState;
use cygnet_ha::vip::core::Input;

use super::{Event, World};

/// The guard removes the addresses of a frozen node after this time.
const LEASE: Duration = Duration::from_secs(2);

/// A holder's wait, the change of the tables, and the SYNs that still walk.
const YIELDS_WITHIN: Duration = Duration::from_secs(6);

/// A fault that must cost no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Two nodes lose their cluster link to each other.
    Link(u64, u64),
    /// A node loses its cluster links to all others.
    AllLinks(u64),
    /// The same, and the others apply a new configuration meanwhile.
    MissedApply(u64),
    /// A node loses the network of its cluster links and its servers.
    Back(u64),
    /// A node's process is frozen, and its kernel runs.
    Process(u64),
    /// A node's whole machine is paused.
    Machine(u64),
}

impl Outage {
    /// The longest duration without a loss, ms: only a paused machine cannot be told from a dead one.
    pub(super) fn longest_ms(self) -> u64 {
        if matches!(self, Self::Machine(_)) { 9000 } else { 15_000 }
    }

    fn cuts(self, one: u64, other: u64) -> bool {
        match self {
            Self::Link(a, b) => [(a, b), (b, a)].contains(&(one, other)),
            Self::AllLinks(node) | Self::MissedApply(node) | Self::Back(node) => [one, other].contains(&node),
            Self::Process(_) | Self::Machine(_) => false,
        }
    }

    fn frozen(self) -> Option<u64> {
        match self {
            Self::Process(node) | Self::Machine(node) => Some(node),
            Self::Link(..) | Self::AllLinks(_) | Self::MissedApply(_) | Self::Back(_) => None,
        }
    }
}

impl World {
    pub(super) fn begin_outage(&mut self, outage: Outage, ms: u64) {
        self.history.push(format!("{} ms: {outage:?} for {ms} ms", self.now.ms()));
        (self.outage, self.last_outage) = (Some((outage, self.now)), Some(self.now));
        if let Some(node) = outage.frozen() {
            self.at(self.now + LEASE, Event::LeaseEnds { node });
        }
        if let Outage::Back(node) = outage {
            self.input(node, self.readiness(node));
        }
        self.follow_apply(outage);
        self.within(ms, ms, Event::Recover);
    }

    fn follow_apply(&mut self, outage: Outage) {
        for node in self.ids().into_iter().filter(|_| matches!(outage, Outage::MissedApply(_))) {
            self.input(node, self.readiness(node));
        }
    }

    pub(super) fn log_state(&self, node: u64) -> LogState {
        match self.outage {
            Some((Outage::MissedApply(cut_off), _)) if cut_off == node => LogState::default(),
            Some((Outage::MissedApply(_), _)) => LogState { version: 1, has_quorum: true },
            _ => LogState { version: 0, has_quorum: true },
        }
    }

    /// Whether a node has reached no server, or has been outdated, for so long that it must get no new client.
    pub(super) fn must_have_yielded(&self, node: u64) -> bool {
        self.outage.is_some_and(|(outage, since)| {
            [Outage::Back(node), Outage::MissedApply(node)].contains(&outage)
                && self.now.since(since) >= YIELDS_WITHIN
        })
    }

    /// The node whose process does not run.
    pub(super) fn frozen(&self) -> Option<u64> {
        self.outage?.0.frozen()
    }

    /// Whether a node's kernel does not run.
    pub(super) fn is_halted(&self, node: u64) -> bool {
        self.outage.is_some_and(|(outage, _)| outage == Outage::Machine(node))
    }

    /// Returns an event unless the outage loses or delays it. A cluster link delivers everything once it is back.
    pub(super) fn pass_outage(&mut self, event: Event) -> Option<Event> {
        let Some((outage, _)) = self.outage else { return Some(event) };
        let is_delayed = match &event {
            Event::Input { node, input: Input::PeerMessage { from, .. }, .. }
                if outage.cuts(*node, *from) =>
            {
                true
            }
            Event::Input { node, input: Input::Advert { .. } | Input::Heartbeat { .. }, .. }
            | Event::Probe { node, .. }
                if self.is_halted(*node) =>
            {
                return None;
            }
            Event::Input { node, .. } | Event::Apply { node, .. } | Event::Wake { node } => {
                outage.frozen() == Some(*node)
            }
            _ => false,
        };
        if !is_delayed {
            return Some(event);
        }
        self.held_back.push(event);
        None
    }

    /// The guard withdraws the route of a frozen process, and the router that of a paused machine. The rules stay.
    pub(super) fn end_lease(&mut self, node: u64) {
        let now = self.now;
        if self.frozen() == Some(node) && self.outage.is_some_and(|(_, since)| now.since(since) >= LEASE) {
            let kernel = &mut self.node(node).kernel;
            let mut layout = kernel.layout.clone();
            layout.iter_mut().for_each(|layout| layout.offers_route = false);
            kernel.apply(now, layout);
        }
    }

    pub(super) fn recover(&mut self) {
        let Some((outage, _)) = self.outage.take() else { return };
        self.last_outage = Some(self.now);
        for event in std::mem::take(&mut self.held_back) {
            self.at(self.now, event);
        }
        if let Outage::Back(node) = outage {
            self.input(node, self.readiness(node));
        }
        self.follow_apply(outage);
        outage.frozen().into_iter().for_each(|node| self.input(node, []));
    }
}
