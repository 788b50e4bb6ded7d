//! Quarantine of sockets between two flows. Without sockets and clock: the caller has both.
//!
//! A socket stays connected to its server and keeps its port, and can serve the next flow to the same server without a
//! system call. If a server responds late, to a client whose flow has ended, the response arrives at the same port, and
//! must not reach another client there. Hence the rules, each of which has a test:
//!
//! - While a socket is in quarantine, no other socket has its port, and everything that arrives is discarded.
//! - It is used again only after nothing arrived for the whole quarantine. An arrival starts a new one.
//! - The quarantine is long ([`QUARANTINE`]), counted from the last datagram of the flow. It is short
//!   ([`QUARANTINE_SETTLED`]) only when sockets are scarce, and only after a flow in which each request had its
//!   response: nothing more is expected then.
//! - If there are too many, the one that has been in quarantine for the longest time is closed.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::udp::Origin;

/// How long a port is unused after the last datagram: as long as a resolver waits for its response (resolv.conf(5)),
/// and hundreds of times the usual response time.
pub(super) const QUARANTINE: Duration = Duration::from_secs(5);
/// The quarantine after exactly one request and one response, when sockets are scarce. Another response could only be a
/// duplicate, and duplicates arrive close together.
pub(super) const QUARANTINE_SETTLED: Duration = Duration::from_millis(50);
/// How long a socket is kept that no flow needs. A server that still sends to it then gets an ICMP error.
pub(super) const KEEP: Duration = Duration::from_secs(10);
/// The most pools, one for each server and source. Sockets of further ones are closed at once.
const POOLS_MAX: usize = 64;

/// A socket's slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketId(pub(super) u32);

/// Sockets with equal peers can replace each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    /// The server.
    pub(super) target: SocketAddr,
    /// The source address of the datagrams.
    pub(super) origin: Origin,
}

/// A socket in quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quarantined {
    pub(super) id: SocketId,
    /// When the socket's flow ended.
    pub(super) since: Time,
    /// Nothing was sent or received later than this.
    pub(super) silent_since: Time,
    /// Whether the flow was one request and one response.
    pub(super) is_settled: bool,
}

#[derive(Debug)]
struct Pool {
    peer: Peer,
    /// Both queues are in the order of entry.
    settled: VecDeque<Quarantined>,
    others: VecDeque<Quarantined>,
}

impl Pool {
    fn queues(&mut self) -> [&mut VecDeque<Quarantined>; 2] {
        [&mut self.settled, &mut self.others]
    }
}

/// All sockets of a worker that are in quarantine.
#[derive(Debug)]
pub(super) struct Quarantine {
    pools: Vec<Pool>,
    count: usize,
    most: usize,
}

impl Quarantine {
    /// `most` is the limit on the number of sockets in quarantine.
    pub(super) fn new(most: usize) -> Self {
        Self { pools: Vec::new(), count: 0, most }
    }

    /// Adds a socket. Returns one to be closed if there are too many.
    pub(super) fn add(&mut self, peer: Peer, entry: Quarantined) -> Option<SocketId> {
        let at = self.pools.iter().position(|pool| pool.peer == peer).unwrap_or(self.pools.len());
        if at == self.pools.len() {
            if at == POOLS_MAX {
                return Some(entry.id);
            }
            self.pools.push(Pool { peer, settled: VecDeque::new(), others: VecDeque::new() });
        }
        let pool = &mut self.pools[at];
        let queue = if entry.is_settled { &mut pool.settled } else { &mut pool.others };
        queue.push_back(entry);
        self.count += 1;
        (self.count > self.most).then(|| self.longest()).flatten()
    }

    /// Takes out a socket whose quarantine is over. The caller has to make sure that nothing is in its queue.
    pub(super) fn take(&mut self, peer: &Peer, now: Time) -> Option<Quarantined> {
        // Half of the sockets are reserved for those that need a long quarantine.
        let is_scarce = self.count * 2 >= self.most;
        let pool = self.pools.iter_mut().find(|pool| pool.peer == *peer)?;
        let short = if is_scarce { QUARANTINE_SETTLED } else { QUARANTINE };
        let is_over = |entry: &mut Quarantined, least| now.since(entry.silent_since) >= least;
        let taken = pool
            .settled
            .pop_front_if(|entry| is_over(entry, short))
            .or_else(|| pool.others.pop_front_if(|entry| is_over(entry, QUARANTINE)))?;
        self.count -= 1;
        Some(taken)
    }

    /// Takes out the socket that was added first.
    pub(super) fn longest(&mut self) -> Option<SocketId> {
        let queues = self.pools.iter_mut().flat_map(Pool::queues);
        let longest = queues.filter(|queue| !queue.is_empty()).min_by_key(|queue| queue[0].since)?;
        let entry = longest.pop_front()?;
        self.count -= 1;
        Some(entry.id)
    }

    /// Takes out a socket that was not needed for too long.
    pub(super) fn unwanted(&mut self, now: Time) -> Option<SocketId> {
        let mut queues = self.pools.iter_mut().flat_map(Pool::queues);
        let is_unwanted = |entry: &mut Quarantined| now.since(entry.since) >= KEEP;
        let unwanted = queues.find_map(|queue| queue.pop_front_if(is_unwanted))?;
        self.count -= 1;
        Some(unwanted.id)
    }

    /// Drops empty pools.
    pub(super) fn tidy(&mut self) {
        self.pools.retain(|pool| !pool.settled.is_empty() || !pool.others.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    fn peer(server: u8) -> Peer {
        Peer { target: SocketAddr::from(([192, 0, 2, server], 53)), origin: Origin::Kernel { v6: false } }
    }

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    fn entry(id: u32, milliseconds: u64, is_settled: bool) -> Quarantined {
        Quarantined { id: SocketId(id), since: at(milliseconds), silent_since: at(milliseconds), is_settled }
    }

    #[test]
    fn a_quarantine_is_short_only_after_a_settled_flow_and_when_sockets_are_scarce() {
        let mut quarantine = Quarantine::new(4);
        assert_eq!(quarantine.add(peer(1), entry(1, 0, true)), None);
        assert_eq!(quarantine.take(&peer(1), at(4_999)), None, "one of four is not scarce");
        assert_eq!(quarantine.add(peer(1), entry(2, 0, false)), None);
        assert_eq!(quarantine.take(&peer(1), at(49)), None);
        assert_eq!(quarantine.take(&peer(2), at(50)), None, "another server");
        assert_eq!(quarantine.take(&peer(1), at(50)), Some(entry(1, 0, true)));
        assert_eq!(quarantine.add(peer(1), entry(3, 0, false)), None);
        assert_eq!(quarantine.take(&peer(1), at(4_999)), None, "an answer is owed");
        assert_eq!(quarantine.take(&peer(1), at(5_000)), Some(entry(2, 0, false)));
    }

    #[test]
    fn the_oldest_of_all_is_closed_when_there_are_too_many() {
        let mut quarantine = Quarantine::new(2);
        assert_eq!(quarantine.add(peer(1), entry(1, 20, true)), None);
        assert_eq!(quarantine.add(peer(2), entry(2, 10, false)), None);
        assert_eq!(quarantine.add(peer(2), entry(3, 30, true)), Some(SocketId(2)));
        assert_eq!(quarantine.longest(), Some(SocketId(1)));
    }

    #[test]
    fn a_socket_that_is_not_needed_is_closed_and_its_pool_dropped() {
        let mut quarantine = Quarantine::new(2);
        quarantine.add(peer(1), entry(1, 0, true));
        assert_eq!(quarantine.unwanted(at(9_999)), None);
        assert_eq!(quarantine.unwanted(at(10_000)), Some(SocketId(1)));
        quarantine.tidy();
        assert!(quarantine.pools.is_empty());
    }

    #[test]
    fn sockets_of_too_many_servers_are_closed_at_once() {
        let mut quarantine = Quarantine::new(1_000);
        for server in 0..POOLS_MAX as u8 {
            assert_eq!(quarantine.add(peer(server), entry(server.into(), 0, true)), None);
        }
        assert_eq!(quarantine.add(peer(255), entry(255, 0, true)), Some(SocketId(255)));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Begin { server: u8, is_settled: bool },
        Take { server: u8 },
        Tick,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (0u8..3, any::<bool>()).prop_map(|(server, is_settled)| Step::Begin { server, is_settled }),
            3 => (0u8..3).prop_map(|server| Step::Take { server }),
            1 => Just(Step::Tick),
        ]
    }

    proptest! {
        /// No socket is used too early, for another server, or twice; and there are never more than allowed.
        #[test]
        fn no_port_is_used_again_too_soon(steps in prop::collection::vec((step(), 0u64..400), 0..200)) {
            const MOST: usize = 8;
            let (mut quarantine, mut now) = (Quarantine::new(MOST), 0);
            let mut model = HashMap::<u32, (u8, u64, bool)>::new();
            for (id, (step, wait)) in (0..).zip(steps) {
                now += wait;
                match step {
                    Step::Begin { server, is_settled } => {
                        model.insert(id, (server, now, is_settled));
                        if let Some(closed) = quarantine.add(peer(server), entry(id, now, is_settled)) {
                            prop_assert!(model.remove(&closed.0).is_some());
                        }
                    }
                    Step::Take { server } => {
                        let was_scarce = model.len() * 2 >= MOST;
                        if let Some(taken) = quarantine.take(&peer(server), at(now)) {
                            let Some((of, since, is_settled)) = model.remove(&taken.id.0) else {
                                return Err(TestCaseError::fail("it is not in quarantine"));
                            };
                            prop_assert_eq!(of, server);
                            let least = if is_settled && was_scarce { 50 } else { 5_000 };
                            prop_assert!(now - since >= least);
                        }
                    }
                    Step::Tick => while let Some(closed) = quarantine.unwanted(at(now)) {
                        prop_assert!(model.remove(&closed.0).is_some_and(|(_, since, _)| now - since >= 10_000));
                    },
                }
                prop_assert_eq!(quarantine.count, model.len());
                prop_assert!(model.len() <= MOST);
            }
        }
    }
}
