//! Moves a server that is down to the next address of its host name.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_base::time::Time;

/// The time between two moves once all addresses were tried: each move is an entry in the log.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// After this time without a move, the next move belongs to a new outage.
const OUTAGE_ENDS_AFTER: Duration = Duration::from_secs(120);

/// The failover state of one host name.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Number of moves in the current outage.
    moves: usize,
    last: Time,
}

/// A failover to another address.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Move {
    /// The index of the next address.
    pub(super) to: usize,
    /// Whether all addresses have already been tried in this outage.
    pub(super) is_retry: bool,
}

impl Failover {
    /// The next step while the address in use is down; `None`: there is no other address, or it is too early.
    pub(super) fn next(
        &mut self,
        now: Time,
        resolved: &ResolvedAddresses,
        is_drained: impl Fn(IpAddr) -> bool,
    ) -> Option<Move> {
        if now.since(self.last) >= OUTAGE_ENDS_AFTER {
            self.moves = 0;
        }
        let is_retry = self.moves >= resolved.iter().count();
        if is_retry && now.since(self.last) < RETRY_AFTER {
            return None;
        }
        let others =
            resolved.iter().filter(|(number, entry)| *number != resolved.first && !is_drained(entry.address));
        let to = others.map(|(number, _)| number).min_by_key(|number| *number < resolved.first)?;
        (self.moves, self.last) = (self.moves.saturating_add(1), now);
        Some(Move { to, is_retry })
    }
}

#[cfg(test)]
mod tests {
    use cygnet_base::resolved::ResolvedAddress;

    use super::*;

    fn numbered_addresses(count: u8) -> ResolvedAddresses {
        let response: Vec<ResolvedAddress> =
            (0..count).map(|host| IpAddr::from([10, 0, 0, host]).into()).collect();
        ResolvedAddresses::default().renewed(&response, |_| false)
    }

    #[test]
    fn all_addresses_are_tried_in_turn_and_then_more_slowly() {
        let (mut failover, mut resolved) = (Failover::default(), numbered_addresses(3));
        let moves = [0, 5, 10, 15, 40, 45, 200].map(|seconds| {
            let step = failover.next(Time::ZERO + Duration::from_secs(seconds), &resolved, |_| false)?;
            resolved.first = step.to;
            Some((step.to, step.is_retry))
        });
        let (first, retry) = (|to| Some((to, false)), |to| Some((to, true)));
        assert_eq!(moves, [first(1), first(2), first(0), None, retry(1), None, first(2)]);
    }

    #[test]
    fn failover_skips_drained_machines() {
        let next = |count| {
            Failover::default().next(Time::ZERO, &numbered_addresses(count), |address| {
                address == IpAddr::from([10, 0, 0, 1])
            })
        };
        assert_eq!([next(1), next(2), next(3)], [None, None, Some(Move { to: 2, is_retry: false })]);
    }
}
