//! Makes HTTP clients reconnect when their address has moved to another node, or this process is about to end.
//!
//! The clients are notified one after the other, so that their handshakes do not reach the new holder all at once. A
//! busy client then leaves with its next response. An idle one is closed only after that time, because a close may
//! cross a request on its way.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use crate::proxy::io::slots::Key;

/// The time over which the notifications are spread.
const SPREAD: Duration = Duration::from_secs(5);
/// The same for a node that stops, which receives the packets of a moved address for only two more seconds, and for an
/// old process that lacks the current servers.
const HURRIED_SPREAD: Duration = Duration::from_millis(500);
/// How long the last client has to send another request.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// By this time after an upgrade, the old process gets no further requests of clients that have sent one before.
pub const RECONNECT_TIME: Duration = SPREAD.saturating_add(GRACE);

/// The idle time of a client's connection, which a notification to reconnect shortens.
#[derive(Default)]
pub(crate) struct IdleTime {
    /// When the last request ended, or the connection began.
    pub(crate) since: Time,
    /// When a client that is to reconnect is closed if it stays idle.
    deadline: Option<Time>,
}

impl IdleTime {
    pub(crate) fn new(now: Time) -> Self {
        Self { since: now, deadline: None }
    }

    /// Records a notification. A later one never extends the time.
    pub(crate) fn leave_by(&mut self, deadline: Time) {
        self.deadline = Some(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.deadline.is_some()
    }

    /// How much longer a client that has had a response may be idle.
    pub(crate) fn left(&self, keep_alive: Duration, now: Time) -> Duration {
        let usual = keep_alive.saturating_sub(now.since(self.since));
        // A close just after a response may cross the next request.
        let leaving = self.deadline.map(|deadline| deadline.max(self.since + GRACE).since(now));
        // No time at all would close the connection at once.
        usual.min(leaving.unwrap_or(Duration::MAX)).max(Duration::from_millis(1))
    }
}

#[derive(Default)]
pub(crate) struct Reconnects {
    /// The virtual addresses that have moved away, and still have connections here.
    moved: Vec<IpAddr>,
    is_hurried: bool,
    is_stopping: bool,
    /// Sorted by time, the next one last.
    due: Vec<Notification>,
}

struct Notification {
    at: Time,
    connection: Key,
    /// When the connection is closed if it stays idle.
    deadline: Time,
}

impl Reconnects {
    /// Replaces the addresses that have moved away, and schedules the clients of the new ones.
    pub(crate) fn set_moved(
        &mut self,
        addresses: Vec<IpAddr>,
        clients: impl Iterator<Item = (Key, impl Fn() -> Option<IpAddr>)>,
        now: Time,
    ) {
        let new: Vec<IpAddr> =
            addresses.iter().copied().filter(|address| !self.moved.contains(address)).collect();
        self.moved = addresses;
        let keys = clients.filter(|(_, local_ip)| is_connected_to(local_ip, &new)).map(|(key, _)| key);
        self.schedule(keys.collect(), self.spread(), now);
    }

    fn spread(&self) -> Duration {
        if self.is_hurried { HURRIED_SPREAD } else { SPREAD }
    }

    /// Shortens the current spread and all later ones. A worker that stops also hurries the `clients` that it has notified.
    pub(crate) fn hurry(&mut self, clients: impl Iterator<Item = Key>, now: Time) {
        self.is_hurried = true;
        let due = std::mem::take(&mut self.due).into_iter().map(|notification| notification.connection);
        self.schedule(if self.is_stopping { clients.collect() } else { due.collect() }, HURRIED_SPREAD, now);
    }

    /// Schedules all clients, early enough for a worker that ends at `deadline`.
    pub(crate) fn stop(&mut self, clients: impl Iterator<Item = Key>, deadline: Time, now: Time) {
        self.is_stopping = true;
        self.schedule(clients.collect(), self.spread().min(deadline.since(now) / 4), now);
    }

    /// Schedules one client, at a time within the spread that its key selects.
    pub(crate) fn add(&mut self, connection: Key, now: Time) {
        const STEPS: u32 = 64;
        let spread = self.spread();
        let at = now + spread / STEPS * (connection.index() as u32 % STEPS);
        let position = self.due.partition_point(|notification| notification.at > at);
        self.due
            .insert(position, Notification { at, connection, deadline: now + spread + GRACE.min(spread) });
    }

    /// Whether a client is to reconnect, now or in its turn.
    pub(crate) fn applies_to(&self, local_ip: impl Fn() -> Option<IpAddr>) -> bool {
        self.is_stopping || is_connected_to(local_ip, &self.moved)
    }

    /// How long a client that has just finished its handshake may be idle, if it is to leave with its first response.
    pub(crate) fn grace_for_new(&self, local_ip: impl Fn() -> Option<IpAddr>) -> Option<Duration> {
        self.applies_to(local_ip).then_some(GRACE)
    }

    /// The next client to notify, and how long it may still be idle.
    pub(crate) fn next_due(&mut self, now: Time) -> Option<(Key, Duration)> {
        let next = self.due.pop_if(|next| next.at <= now)?;
        Some((next.connection, next.deadline.since(now)))
    }

    fn schedule(&mut self, keys: Vec<Key>, spread: Duration, now: Time) {
        let (count, deadline) = (keys.len() as f64, now + spread + GRACE.min(spread));
        let notifications = keys.into_iter().enumerate().map(|(n, connection)| Notification {
            at: now + spread.mul_f64(n as f64 / count),
            connection,
            deadline,
        });
        self.due.extend(notifications);
        self.due.sort_by_key(|notification| std::cmp::Reverse(notification.at));
    }
}

/// `local_ip` costs a system call, so it is called only after a move.
fn is_connected_to(local_ip: impl Fn() -> Option<IpAddr>, addresses: &[IpAddr]) -> bool {
    !addresses.is_empty() && local_ip().is_some_and(|own| addresses.contains(&own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::io::slots::Slots;

    #[test]
    fn a_notification_only_ever_shortens_the_idle_time() {
        let (seconds, mut idle) = (Duration::from_secs, IdleTime::new(Time::ZERO));
        let now = Time::ZERO + seconds(10);
        idle.leave_by(now + seconds(6));
        idle.leave_by(now + seconds(9));
        assert_eq!([12, 120].map(|keep_alive| idle.left(seconds(keep_alive), now)), [seconds(2), seconds(6)]);
        idle.since = now + seconds(30);
        assert_eq!(idle.left(seconds(120), idle.since), GRACE, "after a long response");
    }

    #[test]
    fn a_node_that_stops_notifies_all_clients_within_half_a_second() {
        let (mut slots, mut reconnects) = (Slots::default(), Reconnects::default());
        reconnects.schedule((0..100).map(|_| slots.insert(())).collect(), SPREAD, Time::ZERO);
        reconnects.hurry(std::iter::empty(), Time::ZERO);
        let due = std::iter::from_fn(|| reconnects.next_due(Time::ZERO + HURRIED_SPREAD));
        assert_eq!(due.filter(|(_, grace)| *grace <= HURRIED_SPREAD).count(), 100);
    }
}
