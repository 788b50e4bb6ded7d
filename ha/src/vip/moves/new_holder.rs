//! The new holder's side of a move.
//!
//! ```text
//!   Prepared --this node has the address--> Taken --the old holder has ended its side--> Ended
//!       |                                                                                  ^
//!       +--abort or failure--> Aborted --the connections that came here have ended---------+
//! ```
//! An unplanned move that fails ends at once, because no connection came here before the address.

use std::net::IpAddr;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows::Flow;

use super::{POLL_INTERVAL, TAKE_MAX};
use crate::vip::peers::move_message::MoveMessage;
use crate::vip::shared::{FlowCounts, MoveRules, SavedNewHolder};

/// One before new connections go to the new holder, and one after.
const LISTS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Receives the old holder's flows, with the virtual address on `lo`.
    Prepared,
    /// This node has or had the address, and forwards the old holder's flows.
    Taken,
    /// The move was cancelled. This node still serves the new connections that the old holder had already sent to it.
    Aborted,
    Ended,
}

/// An action for the new holder's driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewHolderAction {
    /// Send a message to the old holder.
    SendMessage(MoveMessage),
    /// Change the forwarded flows; then [`NewHolder::done`].
    Change(MoveMessage),
    /// List the connections of the address on this node, and call [`NewHolder::listed`].
    List,
    /// Tell the old holder which of its clients have reconnected here, and which of its UDP flows have had a datagram.
    ReportActivity,
}

/// The new holder's part of one move.
#[derive(Clone, Debug)]
pub struct NewHolder {
    step: Step,
    /// The number of the last accepted message.
    number: u64,
    next_poll: Option<Time>,
    /// The old holder's flows that have not ended.
    flows: FlowCounts,
    /// Another program has moved the address, or will.
    is_unplanned: bool,
    /// The message that ends a list, and the number of lists since the address came.
    ends_list: Option<u64>,
    lists: usize,
    /// The message to confirm once this node has the address.
    due_confirmation: Option<u64>,
    /// This node has the address.
    is_active: bool,
}

impl NewHolder {
    /// Begins a planned move. Call [`NewHolder::done`] when the kernel has the required state.
    #[must_use]
    pub fn begin() -> Self {
        Self {
            step: Step::Prepared,
            number: 0,
            next_poll: None,
            flows: FlowCounts::default(),
            is_unplanned: false,
            ends_list: None,
            lists: 0,
            due_confirmation: None,
            is_active: false,
        }
    }

    /// Begins a move for an address that another program moves, or has moved, to this node.
    #[must_use]
    pub fn begin_unplanned(now: Time) -> Self {
        Self { is_unplanned: true, next_poll: Some(now + TAKE_MAX), ..Self::begin() }
    }

    /// The state for the next process; `None` while the move is under way, and after the end.
    #[must_use]
    pub fn save(&self) -> Option<SavedNewHolder> {
        let is_aborted = match self.step {
            Step::Taken => false,
            Step::Aborted => true,
            Step::Prepared | Step::Ended => return None,
        };
        Some(SavedNewHolder {
            is_aborted,
            is_external: self.is_unplanned,
            flows: self.flows.connections,
            udp_flows: self.flows.udp,
        })
    }

    /// Continues the move of the previous process.
    #[must_use]
    pub fn restore(now: Time, saved: &SavedNewHolder) -> Self {
        Self {
            step: if saved.is_aborted { Step::Aborted } else { Step::Taken },
            next_poll: Some(now + POLL_INTERVAL),
            flows: FlowCounts { connections: saved.flows, udp: saved.udp_flows },
            is_unplanned: saved.is_external,
            lists: LISTS,
            ..Self::begin()
        }
    }

    /// The required state of the kernel.
    #[must_use]
    pub fn wanted(&self) -> MoveRules {
        MoveRules {
            // In an unplanned move no packet is sent here before the address arrives.
            loopback: !self.is_unplanned && matches!(self.step, Step::Prepared | Step::Aborted),
            forward: matches!(self.step, Step::Prepared | Step::Taken),
            ..MoveRules::default()
        }
    }

    /// The connections and UDP flows that this node forwards to the old holder, once it has the address.
    #[must_use]
    pub fn forwarded_counts(&self) -> Option<FlowCounts> {
        (self.step == Step::Taken).then_some(self.flows)
    }

    /// Whether the old holder has listed every connection that it had when the address came here.
    #[must_use]
    pub fn knows_all(&self) -> bool {
        self.is_unplanned && self.step == Step::Taken && self.lists >= LISTS
    }

    /// Whether another program moves the address.
    #[must_use]
    pub fn is_unplanned(&self) -> bool {
        self.is_unplanned
    }

    /// Whether the target accepts flows in its current step.
    fn accepts_flows(&self) -> bool {
        self.step == Step::Prepared || (self.is_unplanned && self.step == Step::Taken)
    }

    /// Whether this node waits for the address.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.step == Step::Prepared
    }

    /// Whether the move has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// When [`NewHolder::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.next_poll
            .filter(|_| self.step != Step::Ended && (self.step != Step::Prepared || self.is_unplanned))
    }

    /// Runs the timers.
    pub fn timeout(&mut self, now: Time) -> Vec<NewHolderAction> {
        if self.poll_timeout().is_none_or(|due| due > now) {
            return Vec::new();
        }
        self.next_poll = None;
        if self.step == Step::Taken {
            self.next_poll = Some(now + POLL_INTERVAL);
            return vec![NewHolderAction::ReportActivity];
        }
        if self.is_unplanned {
            // The address went to another node, or back.
            self.step = Step::Ended;
            return Vec::new();
        }
        vec![NewHolderAction::List]
    }

    /// Handles the count of the address's connections on this node.
    pub fn listed(&mut self, now: Time, count: Option<usize>) {
        if self.step != Step::Aborted {
            return;
        }
        self.next_poll = Some(now + POLL_INTERVAL);
        if count == Some(0) {
            self.step = Step::Ended;
        }
    }

    /// Handles a message of the old holder. Flows that are not for the virtual router's `addresses` are refused.
    pub fn receive(&mut self, now: Time, message: MoveMessage, addresses: &[IpAddr]) -> Vec<NewHolderAction> {
        let accepts_flows = self.accepts_flows();
        match (message, self.step) {
            // A repetition, or one after a lost message. The old holder will ask where to resume.
            (MoveMessage::Flows { number, .. }, _) if number != self.number + 1 => Vec::new(),
            (MoveMessage::Flows { add, remove, .. }, _)
                if accepts_flows
                    && add.iter().chain(&remove).any(|flow| !addresses.contains(&flow.service.ip())) =>
            {
                self.fail(now, "it names a connection of another address")
            }
            (MoveMessage::Flows { number, last, add, remove }, _) if accepts_flows => {
                self.number = number;
                self.ends_list = self.ends_list.or(last.then_some(number));
                self.count(&add, &remove);
                vec![NewHolderAction::Change(MoveMessage::Flows { number, last, add, remove })]
            }
            (MoveMessage::Ended(flows), Step::Taken | Step::Prepared) => {
                self.count(&[], &flows);
                vec![NewHolderAction::Change(MoveMessage::Ended(flows))]
            }
            // The old holder may have missed that this node took the address, and have won it back.
            (MoveMessage::Abort, Step::Prepared | Step::Taken) if !self.is_active => {
                self.abort(now);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// The response to a repeated first message. Call it only while the kernel has no change pending.
    #[must_use]
    pub fn resume(&self) -> Option<MoveMessage> {
        (self.accepts_flows() && self.due_confirmation.is_none()).then_some(MoveMessage::Resume(self.number))
    }

    /// Ends the forwarding of UDP flows, and returns their number.
    pub fn release_udp_flows(&mut self) -> usize {
        std::mem::take(&mut self.flows.udp)
    }

    fn count(&mut self, added: &[Flow], removed: &[Flow]) {
        let added = FlowCounts::of(added);
        let removed = FlowCounts::of(removed);
        self.flows.connections =
            (self.flows.connections + added.connections).saturating_sub(removed.connections);
        self.flows.udp = (self.flows.udp + added.udp).saturating_sub(removed.udp);
    }

    /// Handles the kernel's result for the message with this number.
    pub fn done(&mut self, now: Time, number: u64, done: Result<(), String>) -> Vec<NewHolderAction> {
        if !self.accepts_flows() {
            return Vec::new();
        }
        if let Err(why) = done {
            return self.fail(now, &why);
        }
        if self.ends_list.take_if(|ends| *ends == number).is_some() {
            self.lists += 1;
            if self.is_unplanned && self.step == Step::Prepared {
                // Until then the old holder serves the clients that still reach it.
                self.due_confirmation = Some(number);
                return Vec::new();
            }
        }
        vec![NewHolderAction::SendMessage(MoveMessage::Confirm(number))]
    }

    fn fail(&mut self, now: Time, why: &str) -> Vec<NewHolderAction> {
        self.abort(now);
        vec![NewHolderAction::SendMessage(MoveMessage::Refuse(why.to_owned()))]
    }

    fn abort(&mut self, now: Time) {
        // After an unplanned move nothing was forwarded before the address came.
        self.step = if self.is_unplanned { Step::Ended } else { Step::Aborted };
        self.next_poll = Some(now);
    }

    /// Sets whether this node has the address. Returns the message that is due then.
    pub fn active(&mut self, now: Time, active: bool) -> Option<MoveMessage> {
        self.is_active = active;
        match (self.step, active) {
            (Step::Prepared, true) => {
                (self.step, self.next_poll) = (Step::Taken, Some(now + POLL_INTERVAL));
            }
            // The forwarded connections are served on the link's address now.
            (Step::Aborted, true) => self.step = Step::Ended,
            // When the address returns, there will be other connections.
            (Step::Taken, false) => self.lists = 0,
            _ => {}
        }
        self.due_confirmation.take_if(|_| active).map(MoveMessage::Confirm)
    }

    /// Handles an old holder that no longer lists this move, or is gone.
    pub fn forgotten(&mut self, now: Time) {
        match self.step {
            Step::Prepared => self.abort(now),
            Step::Taken => self.step = Step::Ended,
            Step::Aborted | Step::Ended => {}
        }
    }
}
