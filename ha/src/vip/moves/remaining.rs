//! The events and views of the connections that a move has left on this node.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::{AtDeadline, LeftView, Mode};
use cygnet_netlink::sockets::flows::Flow;

use super::{DrainEvent, OldHolder, Remaining};
use crate::vip::shared::{FlowCounts, Node, Vip};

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

/// `through`: the name of the new holder.
pub(super) fn view(now: Time, remaining: &Remaining<'_>, through: String) -> LeftView {
    let age = remaining.inherited_age + now.since(remaining.since);
    let until_deadline = remaining.drain_policy.deadline.map(|deadline| deadline.saturating_sub(age));
    let counts = FlowCounts::of(remaining.flows);
    LeftView {
        through,
        since_ms: milliseconds(age),
        of: remaining.of,
        left: counts.connections,
        flows: counts.udp,
        deadline_ms: until_deadline.map(milliseconds),
        at_deadline: remaining.drain_policy.at_deadline,
        closed: remaining.closed,
    }
}

/// "3 connections", or "3 connections and 2 UDP flows".
fn describe(FlowCounts { connections, udp }: FlowCounts) -> String {
    match udp {
        0 => format!("{connections} connections"),
        _ => format!("{connections} connections and {udp} UDP flows"),
    }
}

/// Names the cause of an unplanned move.
fn cause(vip: &Vip) -> &'static str {
    match vip.settings().mode {
        Mode::Watch => "another program has moved",
        Mode::Hold => "a better node has taken",
    }
}

/// Reports how many connections remain here, right after a move.
pub(super) fn report_kept(machine: &OldHolder, through: &str, vip: &Vip, node: &mut Node) {
    let kept = FlowCounts::of(machine.flows());
    let what = format!("{} go on here, through {through}, until they end", describe(kept));
    let why = match machine.counts_at_move().udp - kept.udp {
        _ if machine.is_unplanned() => format!("{} the address", cause(vip)),
        0 => "the address was moved on purpose; 0 were broken".to_owned(),
        restarted => format!("the address was moved on purpose; {restarted} UDP flows were broken"),
    };
    vip.emit(node, Severity::Info, what, why);
}

/// Reports why the connections cannot be kept after an unplanned move.
pub(super) fn report_not_kept(why: String, vip: &Vip, node: &mut Node) {
    let what =
        format!("this node's connections break when their clients send next: {} the address", cause(vip));
    vip.emit(node, Severity::Info, what, why);
}

/// Reports the fate of the remaining connections.
pub(super) fn report(event: &DrainEvent, through: &str, vip: &Vip, node: &mut Node) {
    let (severity, what, why) = match event {
        DrainEvent::Overdue(count, AtDeadline::Close) => {
            let what = format!("this node closes {} that still go on here", describe(*count));
            (Severity::Warning, what, "their deadline (drain_deadline) is over".to_owned())
        }
        DrainEvent::Overdue(count, AtDeadline::Keep) => {
            let what = format!("{} still go on here, through {through}", describe(*count));
            (Severity::Warning, what, "their deadline (drain_deadline) is over; they are kept".to_owned())
        }
        DrainEvent::Ended { of, after, closed } => {
            let after = format_seconds(*after);
            let what =
                format!("the last of {} that went on here has ended, {after} after the move", describe(*of));
            (Severity::Info, what, format!("{closed} connections were closed at the deadline"))
        }
        DrainEvent::LeasesEnded(count) => {
            let what =
                format!("{count} UDP flows that went on here are broken, and start again on {through}");
            let why = "their datagrams do not arrive here, or their responses cannot be sent";
            (Severity::Warning, what, why.to_owned())
        }
        DrainEvent::Lost(count, why) => {
            let count =
                if *count == FlowCounts::default() { "connections".to_owned() } else { describe(*count) };
            let what = format!("{count} that went on here, through {through}, are lost");
            (Severity::Warning, what, why.clone())
        }
    };
    vip.emit(node, severity, what, why);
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
