//! Brings the old holder's lists of flows to the new holder: in numbered messages, of which a few are in flight.
//!
//! While a confirmation is missing, the old holder repeats its first message. The response names the last message that
//! has arrived, and the others are sent again.

use std::collections::VecDeque;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows::Flow;

use super::{MESSAGES_IN_FLIGHT, PREPARE_RETRY};
use crate::vip::peers::move_message::{FLOWS_PER_MESSAGE, MoveMessage};

#[derive(Clone, Debug)]
pub(super) struct Transfer {
    /// The number of the last confirmed message; 0 is the first message, which has no flows.
    confirmed: Option<u64>,
    /// The messages after that one, in order.
    unconfirmed: VecDeque<MoveMessage>,
    /// How many of them have been sent.
    in_flight: usize,
    /// The start, or the last new confirmation.
    progress: Time,
    /// When to repeat the first message.
    repeat_at: Time,
}

impl Transfer {
    /// Call it with the first message.
    pub(super) fn begin(now: Time) -> Self {
        Self {
            confirmed: None,
            unconfirmed: VecDeque::new(),
            in_flight: 0,
            progress: now,
            repeat_at: now + PREPARE_RETRY,
        }
    }

    /// The number of the last message that was queued.
    fn last_number(&self) -> u64 {
        self.confirmed.unwrap_or(0) + self.unconfirmed.len() as u64
    }

    /// Queues the difference between two lists.
    pub(super) fn queue(&mut self, add: &[Flow], remove: &[Flow]) {
        let adds = add.chunks(FLOWS_PER_MESSAGE).map(|some| (false, some.to_vec(), Vec::new()));
        let removes = remove.chunks(FLOWS_PER_MESSAGE).map(|some| (false, Vec::new(), some.to_vec()));
        for (last, add, remove) in removes.chain(adds).chain([(true, Vec::new(), Vec::new())]) {
            let number = self.last_number() + 1;
            self.unconfirmed.push_back(MoveMessage::Flows { number, last, add, remove });
        }
    }

    /// The queued messages that fit into the window.
    pub(super) fn send(&mut self, now: Time) -> Vec<MoveMessage> {
        if self.confirmed.is_none() {
            return Vec::new();
        }
        let window = self.unconfirmed.len().min(MESSAGES_IN_FLIGHT);
        let messages = self.unconfirmed.range(self.in_flight..window).cloned().collect();
        self.in_flight = window;
        self.repeat_at = now + PREPARE_RETRY;
        messages
    }

    /// Handles the confirmation of all messages up to this number. False if it is outdated, or names an unsent message.
    pub(super) fn confirm(&mut self, now: Time, number: u64) -> bool {
        let count = number.checked_sub(self.confirmed.unwrap_or(0)).and_then(|it| usize::try_from(it).ok());
        let Some(count) = count.filter(|count| *count <= self.in_flight) else { return false };
        if self.confirmed.replace(number) != Some(number) {
            self.progress = now;
        }
        self.unconfirmed.drain(..count);
        self.in_flight -= count;
        true
    }

    /// Has the messages in flight sent again.
    pub(super) fn rewind(&mut self) {
        self.in_flight = 0;
    }

    /// Whether the new holder has responded at all.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.confirmed.is_some()
    }

    pub(super) fn has_list(&self) -> bool {
        self.last_number() > 0
    }

    /// Whether the new holder has all lists so far.
    pub(super) fn is_complete(&self) -> bool {
        self.has_list() && self.unconfirmed.is_empty()
    }

    pub(super) fn progress(&self) -> Time {
        self.progress
    }

    /// Lets the wait until then count for nothing.
    pub(super) fn excuse(&mut self, until: Time) {
        self.progress = self.progress.max(until);
    }

    /// When to repeat the first message, while a confirmation is missing.
    pub(super) fn repeat_at(&self) -> Option<Time> {
        (self.confirmed.is_none() || self.in_flight > 0).then_some(self.repeat_at)
    }

    /// Whether the first message is to be repeated now.
    pub(super) fn repeats(&mut self, now: Time) -> bool {
        let is_due = self.repeat_at().is_some_and(|due| due <= now);
        if is_due {
            self.repeat_at = now + PREPARE_RETRY;
        }
        is_due
    }
}
