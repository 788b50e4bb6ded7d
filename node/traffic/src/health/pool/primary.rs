//! Keeps all clients of a primary service on one server.
//!
//! The current primary keeps the clients until it reports another role, restarts, or has provably failed. Nodes exchange their
//! choice as a [`Claim`], and follow the newest one. That needs no quorum: the survivor of a pair must be able to follow a
//! promotion.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{Cause, Decision, Health, Link, Member, Peers};
use crate::health::verdict::{Row, State, Verdict};
use crate::plan::{Admission, Role};

/// A node's choice of the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub server: String,
    /// When a node with clients found the server to be the only primary, in ms since 1970. It is 0 for a guess among several
    /// primaries and for a standby's choice, so that any better founded claim replaces these.
    pub since_ms: u64,
}

impl Claim {
    /// The sort key of claims, which is the same on all nodes.
    fn rank(&self) -> (u64, Reverse<&str>) {
        (self.since_ms, Reverse(&self.server))
    }

    /// Whether a node that is out of contact may have chosen another server. One that is down from here may be the primary there.
    pub(super) fn is_in_doubt(&self, members: &[Member<'_>], link: Link) -> bool {
        let may_be_primary = |member: &Member<'_>| {
            member.kind != Role::Abuse && **member.name != *self.server && member.state() != State::OtherRole
        };
        !matches!(link, Link::Whole(_)) && members.iter().any(may_be_primary)
    }

    /// Whether another node has a newer claim for a server that this node has not checked since the split. After a restart,
    /// that node reports its stored claim before any result of a check.
    pub(super) fn is_challenged(&self, members: &[Member<'_>], peers: &Peers<'_>) -> bool {
        let election = Election { members, peers };
        let newer =
            peers.claims.iter().filter(|other| other.server != self.server && other.rank() > self.rank());
        newer.filter_map(|other| election.member(other)).any(|member| member.is_recovering(peers.link))
    }
}

/// Makes new clients wait for the decision about the primary.
pub(super) fn hold_back(members: &[Member<'_>], decisions: &mut [Decision]) {
    for (member, decision) in members.iter().zip(decisions) {
        if member.kind != Role::Abuse && decision.admission != Admission::Closed {
            decision.admission = Admission::Pending;
        }
    }
}

/// Updates `claim`, and closes all servers but the claimed one.
pub(super) fn restrict(
    claim: &mut Option<Claim>,
    members: &[Member<'_>],
    peers: &Peers<'_>,
    unix_ms: u64,
    decisions: &mut [Decision],
) {
    let election = Election { members, peers };
    election.follow_peers(claim);
    let may_change = election.is_contested() && peers.link == Link::Awaited;
    if !may_change {
        election.elect(claim, unix_ms);
    }
    let writer = claim.as_ref().and_then(|claim| election.member(claim)).filter(|_| !may_change);
    let fallback = writer.or_else(|| election.only_candidate());
    // Only the holder knows which of several primaries has served. A standby that is not connected to it must not take its
    // address.
    let is_blind = election.is_isolated()
        && !peers.is_reconnecting
        && election.eligible().filter(|member| member.is_primary()).count() > 1;
    for (member, decision) in members.iter().zip(decisions).filter(|(member, _)| member.kind != Role::Abuse) {
        let is = |other: Option<&Member<'_>>| other.is_some_and(|other| other.name == member.name);
        match writer {
            _ if is_blind && member.is_primary() => {
                (decision.health, decision.cause, decision.admission) =
                    (Health::SecondPrimary, Cause::Primary, Admission::Closed);
            }
            Some(_) if is(writer) && member.state().serves() => {
                (decision.admission, decision.cause) =
                    (Admission::Open, decision.cause.admit_even_if_backup());
            }
            // The writer is recovering here and serves on another node, so its clients wait for the next check.
            Some(_) if is(writer) && member.passes_elsewhere && member.is_recovering(peers.link) => {
                decision.admission = Admission::Pending;
            }
            // A check that fails for all servers may be wrong, but writes still go to one server.
            _ if is(fallback) && !member.state().serves() => {}
            Some(writer) if writer.state().serves() => {
                (decision.admission, decision.ends_sessions) = (Admission::Closed, true);
                if member.is_rival_of(writer) {
                    (decision.health, decision.cause) = (Health::SecondPrimary, Cause::Primary);
                } else if member.state().serves() || member.state() == State::Unknown {
                    // The server may be a primary with sessions, and the current writer may be about to be found dead.
                    decision.ends_sessions = false;
                }
            }
            // The election is about to be decided, unless another node still reaches the writer, or might.
            _ if member.is_primary()
                && !writer.is_some_and(|writer| {
                    writer.passes_elsewhere || election.must_not_prefer(member, writer)
                }) =>
            {
                decision.admission = Admission::Pending;
            }
            _ if member.is_primary() => {
                (decision.health, decision.cause, decision.admission) =
                    (Health::SecondPrimary, Cause::Primary, Admission::Closed);
            }
            _ if decision.admission == Admission::Pending => {}
            _ => decision.admission = Admission::Closed,
        }
    }
}

impl Cause {
    /// Admits the primary even if it is a backup server.
    fn admit_even_if_backup(self) -> Self {
        if self == Self::Backup { Self::Check } else { self }
    }
}

impl Member<'_> {
    fn is_primary(&self) -> bool {
        self.has_route && self.verdict.is_some_and(Verdict::has_role)
    }

    /// Whether the server is out only for want of further checks: the last one has passed, or began during a split.
    fn is_recovering(&self, link: Link) -> bool {
        let is_outdated = |row: Row| matches!(link, Link::Whole(since) if row.last < since);
        let row = self.verdict.filter(|_| self.has_route && !self.state().serves()).map(Verdict::row);
        row.is_some_and(|row| row.found.serves() || row.found == State::Down && is_outdated(row))
    }

    /// Whether this server and `writer` were primaries at the same time, rather than one after the other.
    fn is_rival_of(&self, writer: &Self) -> bool {
        let rows = self.verdict.map(Verdict::row).zip(writer.verdict.map(Verdict::row));
        self.is_primary()
            && rows.is_some_and(|(own, theirs)| {
                own.count > 0 && own.found.serves() && theirs.found.serves() && theirs.last > own.first
            })
    }
}

struct Election<'a> {
    members: &'a [Member<'a>],
    peers: &'a Peers<'a>,
}

impl<'a> Election<'a> {
    fn eligible(&self) -> impl Iterator<Item = &'a Member<'a>> {
        self.members.iter().filter(|member| member.kind != Role::Abuse)
    }

    fn member(&self, claim: &Claim) -> Option<&'a Member<'a>> {
        self.eligible().find(|member| **member.name == *claim.server)
    }

    fn is_awaited(member: &Member<'_>) -> bool {
        member.has_route && member.verdict.is_some_and(Verdict::is_awaited)
    }

    /// Whether more than one server is, or may turn out to be, a primary.
    fn is_contested(&self) -> bool {
        self.eligible().filter(|member| member.is_primary() || Self::is_awaited(member)).count() > 1
    }

    /// The only server that does not report another role.
    fn only_candidate(&self) -> Option<&'a Member<'a>> {
        let mut possible = self.eligible().filter(|member| member.state() != State::OtherRole);
        possible.next().filter(|_| possible.next().is_none())
    }

    /// Whether a server has stopped being the primary.
    fn has_resigned(&self, member: &Member<'_>) -> bool {
        match member.verdict.map(Verdict::row) {
            // A promotion that this node has not confirmed yet.
            Some(row) if row.found.serves() => false,
            Some(row) if matches!(row.found, State::OtherRole | State::Starting) => true,
            _ if matches!(member.state(), State::OtherRole | State::Starting) => true,
            _ if !member.has_route => !member.passes_elsewhere,
            _ => member.has_provably_failed(self.members, self.peers.link),
        }
    }

    /// Whether this node is a standby that is connected to no other node.
    fn is_isolated(&self) -> bool {
        self.peers.stands_by && !matches!(self.peers.link, Link::Whole(_))
    }

    /// Whether this node must not prefer `member` to a writer that it has lost. A standby that is not connected to the holder
    /// cannot know whether the writer still serves there, and would take the address to a server that was a second primary all
    /// along.
    fn must_not_prefer(&self, member: &Member<'_>, writer: &Member<'_>) -> bool {
        let Some((lost, own)) = writer.verdict.zip(member.verdict) else { return false };
        // The first failed check of a silent writer ends only with its timeout, which a quick promotion precedes.
        let served_until = lost.last_response().unwrap_or(lost.row().first);
        self.is_isolated() && lost.row().found == State::Down && own.row().first < served_until
    }

    fn follow_peers(&self, claim: &mut Option<Claim>) {
        let holds = |claim: &&Claim| self.member(claim).is_some_and(|member| !self.has_resigned(member));
        let best = self.peers.claims.iter().copied().filter(holds).max_by_key(|claim| claim.rank());
        if let Some(best) = best.filter(|best| claim.as_ref().is_none_or(|own| best.rank() > own.rank())) {
            *claim = Some(best.clone());
        }
    }

    fn elect(&self, claim: &mut Option<Claim>, unix_ms: u64) {
        let candidates = || self.eligible().filter(|member| member.is_primary() && !member.is_drained);
        let is_certain = !self.peers.stands_by && candidates().count() == 1;
        let known = claim.iter().chain(self.peers.claims.iter().copied()).map(|claim| claim.since_ms).max();
        // A clock that is behind must not make the new claim the older one.
        let since_ms = if is_certain { unix_ms.max(known.unwrap_or(0).saturating_add(1)) } else { 0 };
        let incumbent = claim.as_ref().and_then(|claim| self.member(claim));
        if let (Some(claim), Some(incumbent)) = (claim.as_mut(), incumbent)
            && !self.has_resigned(incumbent)
        {
            if claim.since_ms == 0 && incumbent.is_primary() {
                claim.since_ms = since_ms;
            }
            return;
        }
        // In a split both servers fail and return together, and the check of either may come first. So the successor must have passed
        // while the incumbent was failing.
        let follows = |member: &&Member<'_>| {
            let failed = incumbent
                .filter(|incumbent| incumbent.has_route)
                .and_then(|incumbent| incumbent.verdict)
                .map(Verdict::row);
            let rows = failed.filter(|row| row.found == State::Down).zip(member.verdict.map(Verdict::row));
            rows.is_none_or(|(failed, own)| {
                own.found.serves() && own.last > failed.first && failed.last > own.first
            })
        };
        let is_free = |member: &&Member<'_>| {
            !incumbent.is_some_and(|incumbent| self.must_not_prefer(member, incumbent))
        };
        let first = candidates()
            .filter(follows)
            .filter(is_free)
            .min_by_key(|member| (member.kind != Role::Regular, member.tier));
        if let Some(first) = first.filter(|_| !self.eligible().any(Self::is_awaited)) {
            *claim = Some(Claim { server: first.name.to_string(), since_ms });
        }
    }
}
