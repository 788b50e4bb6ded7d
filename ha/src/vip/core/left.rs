//! The connections that a move has left on this node: their events, their view, and their closing at the deadline.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::{AtDeadline, LeftView};
use cygnet_netlink::sockets::flows::Flow;

use super::unplanned::move_cause;
use super::{Node, Router, VipCore};
use crate::vip::moves::{DrainEvent, NewHolder, Remaining};
use crate::vip::{MovedView, SendsOnView};

/// The connections of one virtual address that go on here although it has moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingConnections {
    /// The name in the configuration.
    pub vip: String,
    /// How many, where, since when.
    pub view: LeftView,
    /// The first connections in order, up to the requested limit.
    pub flows: Vec<Flow>,
}

impl Router {
    /// Reports the result of closing the remaining connections.
    pub(super) fn closed(&mut self, closed: Option<Result<usize, String>>, node: &mut Node) {
        match closed {
            Some(Ok(count)) => {
                self.transfers.giver.iter_mut().for_each(|part| part.machine.has_closed(count));
            }
            Some(Err(why)) if !std::mem::replace(&mut self.transfers.close_failed, true) => {
                let what =
                    "connections that go on here cannot be closed at their deadline; retrying every second";
                node.emit_event(Severity::Warning, &self.subject, what, why);
            }
            _ => {}
        }
    }

    /// Reports how many connections remain here, right after a move.
    pub(super) fn report_kept(&self, count: usize, node: &mut Node) {
        let what = format!("{count} connections go on here, through {}, until they end", self.through(node));
        let is_unplanned = self.transfers.giver.as_ref().is_some_and(|part| part.machine.is_unplanned());
        let why = match is_unplanned {
            true => format!("{} the address", move_cause(self.settings().mode)),
            false => "the address was moved on purpose; 0 were broken".to_owned(),
        };
        node.emit_event(Severity::Info, &self.subject, what, why);
    }

    /// Reports the fate of the remaining connections.
    pub(super) fn report_left(&self, told: &DrainEvent, node: &mut Node) {
        let (severity, what, why) = match told {
            DrainEvent::Overdue(count, AtDeadline::Close) => {
                let what = format!("this node closes {count} connections that still go on here");
                (Severity::Warning, what, "their deadline (drain_deadline) is over".to_owned())
            }
            DrainEvent::Overdue(count, AtDeadline::Keep) => {
                let what = format!("{count} connections still go on here, through {}", self.through(node));
                (Severity::Warning, what, "their deadline (drain_deadline) is over; they are kept".to_owned())
            }
            DrainEvent::Ended { of, after, closed } => {
                let after = format_seconds(*after);
                let what = format!(
                    "the last of {of} connections that went on here has ended, {after} after the move"
                );
                (Severity::Info, what, format!("{closed} were closed at the deadline"))
            }
            DrainEvent::Lost(count, why) => {
                let count = if *count == 0 { String::new() } else { format!("{count} ") };
                let what =
                    format!("{count}connections that went on here, through {}, are lost", self.through(node));
                (Severity::Warning, what, why.clone())
            }
        };
        node.emit_event(severity, &self.subject, what, why);
    }

    /// The node that has the address.
    fn through(&self, node: &Node) -> String {
        self.transfers.giver.as_ref().map(|part| node.peers.name(part.peer)).unwrap_or_default()
    }

    fn left(&self) -> Option<Remaining<'_>> {
        self.transfers.giver.as_ref()?.machine.left()
    }

    fn left_view(&self, now: Time, left: &Remaining<'_>, node: &Node) -> LeftView {
        let age = left.inherited_age + now.since(left.since);
        let until = left.drain_policy.deadline.map(|deadline| deadline.saturating_sub(age));
        LeftView {
            through: self.through(node),
            since_ms: milliseconds(age),
            of: left.of,
            left: left.flows.len(),
            deadline_ms: until.map(milliseconds),
            at_deadline: left.drain_policy.at_deadline,
            closed: left.closed,
        }
    }
}

impl VipCore {
    /// The view of a router's remaining connections. `rules`: its chains in nf_tables.
    pub fn moved(&self, now: Time, router: &Router, rules: Vec<String>) -> MovedView {
        let transfers = &router.transfers;
        let drained = self.spreads.machine(router.name()).and_then(|machine| Some(machine.left(now)?.0));
        if transfers.giver.is_none() && transfers.taker.is_none() {
            return MovedView { left: drained, ..MovedView::default() };
        }
        let sends_on = transfers.taker.as_ref().and_then(|part| {
            let connections = NewHolder::forwarded_count(&part.machine)?;
            let since_ms = milliseconds(part.age(now));
            Some(SendsOnView { to: self.node.peers.name(part.peer), connections, since_ms })
        });
        let giver = transfers.giver.as_ref().map(|part| &part.machine);
        MovedView {
            under_way: giver.is_some_and(|giver| giver.is_unplanned() && giver.is_under_way()),
            left: router.left().map(|left| router.left_view(now, &left, &self.node)).or(drained),
            sends_on,
            rules,
        }
    }

    /// Lists the remaining connections of all addresses, at most `limit`.
    pub fn remaining_connections(&self, now: Time, limit: usize) -> Vec<RemainingConnections> {
        let mut room = limit;
        let mut of = |router: &Router| {
            let left = router.left()?;
            let flows: Vec<Flow> = left.flows.iter().take(room).copied().collect();
            room -= flows.len();
            let view = router.left_view(now, &left, &self.node);
            Some(RemainingConnections { vip: router.name().to_owned(), view, flows })
        };
        let mut all: Vec<RemainingConnections> = self.routers.iter().filter_map(&mut of).collect();
        for mut drained in self.spreads.remaining_connections(now) {
            drained.flows.truncate(room);
            room -= drained.flows.len();
            all.push(drained);
        }
        all
    }
}

/// Formats a duration in whole seconds.
fn format_seconds(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        _ => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}
