//! The connections that go on in a node that has no buckets left: their number, and their deadline.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::{AtDeadline, DrainPolicy, LeftView};
use cygnet_netlink::sockets::flows::Flow;

use super::Action;

/// The time from the loss of the buckets until the last connection has ended.
#[derive(Clone, Debug)]
pub(super) struct Drain {
    since: Time,
    /// The remaining connections, and the number beyond the list's limit; `None` until they are listed.
    left: Option<(Vec<Flow>, usize)>,
    /// The number at the first listing.
    of: usize,
    closed: usize,
    is_overdue: bool,
}

impl Drain {
    pub(super) fn begin(now: Time) -> Self {
        Self { since: now, left: None, of: 0, closed: 0, is_overdue: false }
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    /// The number of remaining connections; `None` until they are listed.
    pub(super) fn count(&self) -> Option<usize> {
        self.left.as_ref().map(|(flows, beyond)| flows.len() + beyond)
    }

    pub(super) fn flows(&self) -> &[Flow] {
        self.left.as_ref().map_or(&[], |(flows, _)| flows)
    }

    /// Records a listing, before which `closed` connections were closed. Returns an event at the drain's start and end.
    pub(super) fn record(&mut self, flows: Vec<Flow>, beyond: usize, closed: usize) -> Option<Action> {
        let (before, count) = (self.count(), flows.len() + beyond);
        (self.left, self.of, self.closed) = (Some((flows, beyond)), self.of.max(count), self.closed + closed);
        let (what, why) = match (before, count) {
            (None, 1..) => (
                format!("{count} connections go on here until they end"),
                "this node has no share of the clients any more".to_owned(),
            ),
            (Some(1..), 0) => (
                format!("the last of {} connections that went on here has ended", self.of),
                format!("{} were closed at the deadline", self.closed),
            ),
            _ => return None,
        };
        Some(Action::Event { severity: Severity::Info, what, why })
    }

    /// Applies the deadline. Returns the connections to close, and an event when it has just passed.
    pub(super) fn enforce(&mut self, now: Time, policy: DrainPolicy) -> (Vec<Flow>, Option<Action>) {
        let is_overdue = policy.deadline.is_some_and(|deadline| now.since(self.since) >= deadline);
        let Some(count @ 1..) = self.count().filter(|_| is_overdue) else { return (Vec::new(), None) };
        let (close, what) = match policy.at_deadline {
            AtDeadline::Close => {
                (self.flows().to_vec(), format!("this node closes {count} connections that still go on here"))
            }
            AtDeadline::Keep => (Vec::new(), format!("{count} connections still go on here, and are kept")),
        };
        let why = "their deadline (drain_deadline) is over".to_owned();
        let is_news = !std::mem::replace(&mut self.is_overdue, true);
        (close, is_news.then_some(Action::Event { severity: Severity::Warning, what, why }))
    }

    /// The view of the remaining connections, if there are any.
    pub(super) fn view(&self, now: Time, policy: DrainPolicy) -> Option<LeftView> {
        let until = |deadline: Duration| milliseconds((self.since + deadline).since(now));
        Some(LeftView {
            through: "the other nodes".to_owned(),
            since_ms: milliseconds(now.since(self.since)),
            of: self.of,
            left: self.count().filter(|count| *count > 0)?,
            flows: 0,
            deadline_ms: policy.deadline.map(until),
            at_deadline: policy.at_deadline,
            closed: self.closed,
        })
    }
}
