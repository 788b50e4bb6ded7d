//! Decides which connections of the kernel get a line in the log, and when: each gets one, on the node on which it ends. Pure.
//!
//! The kernel may report the same end three times (closed, reset, forgotten), and it also forgets the copies that a standby has.
//! So only connections in the ledger get a line, and each is removed when it is logged.

use std::collections::HashMap;
use std::net::SocketAddr;

use cygnet_base::time::Time;
use cygnet_ha::connections::CONNECTIONS_MAX;
use cygnet_netlink::netfilter::conntrack::{Connection, Counted, Transport};
use cygnet_traffic::ending::{By, End, Phase};

/// Transport, client and service. These stay the same when a client gets another server.
type Key = (Transport, SocketAddr, SocketAddr);

fn key(connection: &Connection) -> Key {
    (connection.transport, connection.client, connection.service)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// The connection has ended, and its line waits for the kernel's counters.
    Closed(End),
    /// This node has reset the connection, and has logged it. Further segments from its client are no new attempt.
    Cut,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    seen: Time,
    taken_over: bool,
    state: State,
    /// The number of consecutive lists of the kernel that lacked the connection.
    missed: u8,
}

/// The contents of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) counted: Counted,
    pub(super) end: End,
    /// When this node first saw the connection, for kernels without timestamps.
    pub(super) seen: Option<Time>,
    pub(super) taken_over: bool,
}

/// The connections through this node that have not been logged yet.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    entries: HashMap<Key, Entry>,
}

impl Ledger {
    /// Adds a connection. Returns false if the ledger is full.
    pub(super) fn begun(&mut self, now: Time, connection: &Connection, taken_over: bool) -> bool {
        let new = Entry { seen: now, taken_over, state: State::Open, missed: 0 };
        let is_full = self.entries.len() >= CONNECTIONS_MAX;
        match self.entries.get_mut(&key(connection)) {
            Some(entry) if entry.state == State::Cut => *entry = new,
            Some(entry) => entry.missed = 0,
            None if is_full => return false,
            None => _ = self.entries.insert(key(connection), new),
        }
        true
    }

    /// Marks a connection as closed. Returns whether its counters must be read and passed to [`Ledger::counted`].
    pub(super) fn closed(&mut self, connection: &Connection, reset: bool) -> bool {
        let open = self.entries.get_mut(&key(connection)).filter(|entry| entry.state == State::Open);
        open.map(|entry| entry.state = State::Closed(if reset { End::RESET } else { End::NORMAL })).is_some()
    }

    pub(super) fn counted(&mut self, counted: Counted) -> Option<Line> {
        // The client may have a new connection from the same port by now.
        let is_closed = matches!(self.entries.get(&key(&counted.connection))?.state, State::Closed(_));
        if is_closed { self.forgotten(counted) } else { None }
    }

    /// Handles the removal of an entry from the kernel's table.
    pub(super) fn forgotten(&mut self, counted: Counted) -> Option<Line> {
        let entry = self.entries.remove(&key(&counted.connection))?;
        let end = match (entry.state, counted.connection.transport) {
            (State::Cut, _) => return None,
            (State::Closed(end), _) => end,
            (State::Open, Transport::Udp) => End::NORMAL,
            (State::Open, Transport::Tcp) => End::new(By::ClientTimeout, Phase::Data),
        };
        Some(entry.line(counted, end))
    }

    /// Handles the removal of an entry that has seen no reply, which is normal for many UDP flows.
    pub(super) fn unreplied(&self, counted: Counted) -> Option<Line> {
        let end = match counted.connection.transport {
            Transport::Udp => End::NORMAL,
            Transport::Tcp if self.entries.contains_key(&key(&counted.connection)) => return None,
            Transport::Tcp => End::new(By::Server, Phase::Connect),
        };
        Some(Line { counted, end, seen: None, taken_over: false })
    }

    /// Handles a connection that this node has reset.
    pub(super) fn cut(&mut self, counted: Counted, by: By) -> Option<Line> {
        let entry =
            self.entries.get_mut(&key(&counted.connection)).filter(|entry| entry.state != State::Cut)?;
        (entry.state, entry.missed) = (State::Cut, 0);
        Some(entry.line(counted, End::new(by, Phase::Data)))
    }

    /// Compares the ledger with the kernel's full list. Returns the service of each connection whose end was missed.
    /// `is_here`: whether this node logs that service now. `is_gained`: whether it has just got its address from another node.
    pub(super) fn listed(
        &mut self,
        now: Time,
        connections: &[Connection],
        is_here: impl Fn(Transport, SocketAddr) -> bool,
        is_gained: impl Fn(SocketAddr) -> bool,
    ) -> Vec<(Transport, SocketAddr)> {
        self.entries.values_mut().for_each(|entry| entry.missed += 1);
        for connection in
            connections.iter().filter(|connection| is_here(connection.transport, connection.service))
        {
            // A connection that this node is resetting may still be listed.
            if self.entries.get(&key(connection)).is_none_or(|entry| entry.state != State::Cut) {
                self.begun(now, connection, is_gained(connection.service));
            }
        }
        let mut lost = Vec::new();
        self.entries.retain(|(transport, _, service), entry| {
            // When a connection is first missing from the list, the event for its end may still be unread.
            let (is_here, is_gone) = (is_here(*transport, *service), entry.missed > 1);
            lost.extend((is_here && is_gone && entry.state != State::Cut).then_some((*transport, *service)));
            is_here && !is_gone
        });
        lost
    }
}

impl Entry {
    fn line(&self, counted: Counted, end: End) -> Line {
        Line { counted, end, seen: Some(self.seen), taken_over: self.taken_over }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_one() -> (Ledger, Counted) {
        let [client, service, server, source] =
            [1, 2, 3, 4].map(|port| SocketAddr::from(([192, 0, 2, 1], port)));
        let connection = Connection { transport: Transport::Tcp, client, service, server, source };
        let mut ledger = Ledger::default();
        assert!(ledger.begun(Time(1), &connection, false));
        (ledger, Counted { connection, bytes: Some([1, 2]), begun: None })
    }

    #[test]
    fn an_end_that_is_reported_three_times_gets_one_line() {
        let (mut ledger, one) = with_one();
        assert!(ledger.closed(&one.connection, false) && !ledger.closed(&one.connection, true));
        assert_eq!(ledger.counted(one).map(|line| line.end), Some(End::NORMAL));
        assert_eq!(ledger.forgotten(one), None);
    }

    #[test]
    fn a_port_that_is_used_again_at_once_does_not_end_the_new_connection() {
        let (mut ledger, one) = with_one();
        ledger.closed(&one.connection, true);
        assert_eq!(ledger.forgotten(one).map(|line| line.end), Some(End::RESET));
        ledger.begun(Time(2), &one.connection, false);
        assert_eq!(ledger.counted(one), None);
    }

    #[test]
    fn the_last_segments_of_a_client_that_was_cut_off_are_no_failed_attempt() {
        let (mut ledger, one) = with_one();
        assert_eq!(ledger.cut(one, By::ServerDown).map(|line| line.end.by), Some(By::ServerDown));
        assert_eq!(ledger.unreplied(one), None);
        assert!((0..2).all(|_| ledger.listed(Time(2), &[], |_, _| true, |_| false).is_empty()));
        assert_eq!(ledger.unreplied(one).map(|line| line.end.phase), Some(Phase::Connect));
    }

    #[test]
    fn a_missed_end_counts_as_a_lost_line_and_a_move_does_not() {
        for (is_here, expected) in [(true, [0, 1, 0]), (false, [0; 3])] {
            let (mut ledger, one) = with_one();
            assert_eq!(
                [(); 3].map(|()| ledger.listed(Time(2), &[], |_, _| is_here, |_| false).len()),
                expected
            );
            assert_eq!(ledger.forgotten(one), None);
        }
    }
}
