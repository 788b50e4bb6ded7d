//! Keeps all clients of a primary service on one server.
//!
//! The current primary keeps the clients until it reports another role, restarts, or has provably failed. A node that gets
//! clients then begins a new term for the successor, which deposes the former primary ([`Terms`]). Nodes exchange their
//! [`Claim`]s, and follow the newest term. That needs no quorum: the survivor of a pair must be able to follow a promotion.

use std::cmp::Reverse;

use cygnet_base::time::Time;
use serde::{Deserialize, Serialize};

use super::terms::Terms;
use super::{Cause, Decision, Health, Link, Member, Now, Peers};
use crate::health::verdict::{CheckHistory, Row, State};
use crate::plan::{Admission, Role};

/// The date of a choice that begins no term: a standby's, which no client has used.
const TENTATIVE: u64 = 0;
/// The date of a first choice among several primaries, so that any better founded term replaces it.
const GUESSED: u64 = 1;

/// A node's choice of the primary, as it stores and reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub server: String,
    /// When the server's term began, in ms since 1970; 0 if the choice begins no term.
    pub since_ms: u64,
    /// The server's address. A claim stored by 0.1.0 has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The terms that the node knows. A claim stored by 0.1.0 has none.
    #[serde(default, skip_serializing_if = "Terms::is_empty")]
    pub terms: Terms,
}

impl Claim {
    /// The addresses of the chosen server, and of those that had a term.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.address.as_deref().into_iter().chain(self.terms.addresses())
    }

    /// The sort key of claims, which is the same on all nodes.
    fn rank(&self) -> (u64, Reverse<&str>) {
        (self.since_ms, Reverse(&self.server))
    }

    fn is_for(&self, member: &Member<'_>) -> bool {
        self.address.as_deref() == Some(member.address)
    }
}

/// The choice of one service's primary.
#[derive(Debug, Default)]
pub(super) struct Primary {
    /// Its `terms` are empty: they are in the next field, because they can be known before there is a choice.
    choice: Option<Claim>,
    terms: Terms,
    /// When this node last learnt of another node's term. Checks that began earlier may be older than that term.
    learnt: Time,
    /// The name and address of each deposed server that would get the writers otherwise.
    refused: Vec<(String, String)>,
    /// Whether a node that is out of contact could choose another server.
    may_have_rival: bool,
}

impl Primary {
    pub(super) fn resuming(mut claim: Option<Claim>) -> Self {
        let terms = claim.as_mut().map(|claim| std::mem::take(&mut claim.terms)).unwrap_or_default();
        Self { choice: claim, terms, ..Self::default() }
    }

    pub(super) fn chosen(&self) -> Option<&str> {
        self.choice.as_ref().map(|choice| choice.server.as_str())
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        Some(Claim { terms: self.terms.clone(), ..self.choice.clone()? })
    }

    pub(super) fn may_have_rival(&self) -> bool {
        self.may_have_rival
    }

    pub(super) fn refused(&self) -> impl Iterator<Item = &str> {
        self.refused.iter().map(|(name, _)| name.as_str())
    }

    pub(super) fn reinstate(&mut self, server: &str, unix_ms: u64) -> bool {
        let Some((_, address)) = self.refused.iter().find(|(name, _)| name == server).cloned() else {
            return false;
        };
        self.refused.clear();
        self.choose(server, &address, self.next_date(unix_ms));
        true
    }

    /// Updates the choice, and closes all servers but the chosen one. `are_equal`: several primaries are normal, and have
    /// the same data.
    pub(super) fn restrict(
        &mut self,
        are_equal: bool,
        members: &[Member<'_>],
        peers: &Peers<'_>,
        now: Now,
        decisions: &mut [Decision],
    ) {
        let mut election = Election { members, peers, are_equal, learnt: self.learnt };
        self.follow_configuration(&election);
        if self.learn_terms(&election) {
            (self.learnt, election.learnt) = (now.time, now.time);
        }
        self.clear_replicas(&election);
        self.follow_peers(&election);
        let may_change = peers.link == Link::Awaited && election.is_contested();
        if !may_change {
            self.elect(&election, now.unix_ms);
            self.clear_replicas(&election);
        }
        let incumbent = self.incumbent(&election);
        self.admit(&election, incumbent.filter(|_| !may_change), decisions);

        let is_vacant = !election.is_isolated()
            && incumbent.is_none_or(|it| election.has_resigned(it) && !it.passes_elsewhere)
            && self.candidates(&election).next().is_none();
        let refused = election.offered().filter(|member| is_vacant && self.is_deposed(member));
        self.refused = refused.map(|member| (member.name.to_string(), member.address.to_owned())).collect();
        // A server that is down from here may be the primary there.
        let may_be_rival = |choice: &Claim| {
            election.eligible().any(|member| !choice.is_for(member) && !election.is_known_replica(member))
        };
        self.may_have_rival = self.choice.as_ref().is_some_and(may_be_rival);
    }

    fn is_deposed(&self, member: &Member<'_>) -> bool {
        self.terms.is_deposed(member.address)
    }

    fn incumbent<'a>(&self, election: &Election<'a>) -> Option<&'a Member<'a>> {
        election.member(self.choice.as_ref()?).filter(|member| !self.is_deposed(member))
    }

    fn candidates<'a>(&self, election: &Election<'a>) -> impl Iterator<Item = &'a Member<'a>> {
        election.offered().filter(|member| !self.is_deposed(member))
    }

    /// A date after all known terms, even if the clock is behind.
    fn next_date(&self, unix_ms: u64) -> u64 {
        let latest = self.terms.latest_ms().max(self.choice.as_ref().map_or(0, |choice| choice.since_ms));
        unix_ms.max(latest.saturating_add(1))
    }

    fn choose(&mut self, server: &str, address: &str, since_ms: u64) {
        let (server, terms) = (server.to_owned(), Terms::default());
        self.choice = Some(Claim { server, since_ms, address: Some(address.to_owned()), terms });
        if since_ms != TENTATIVE {
            self.terms.begin(address, since_ms);
        }
    }

    /// Follows the chosen server to a new name, or else its name to a new address.
    fn follow_configuration(&mut self, election: &Election<'_>) {
        // A host name may lead to a former primary again, and no check sees that server while the name does not.
        self.terms.retain(|address, is_deposed| is_deposed || election.lists(address));
        let Some(choice) = self.choice.clone() else { return };
        let named = || election.eligible().find(|member| **member.name == *choice.server);
        if let Some(member) = election.member(&choice) {
            self.choose(member.name, member.address, choice.since_ms);
        } else if let Some(member) = named().filter(|member| member.has_route) {
            let since_ms = if choice.address.is_none() { choice.since_ms } else { TENTATIVE };
            self.choose(member.name, member.address, since_ms);
        }
    }

    /// Merges the other nodes' terms. Returns whether there is a newer one, which is then the choice.
    fn learn_terms(&mut self, election: &Election<'_>) -> bool {
        let before = self.terms.current().map(|(address, since_ms)| (address.to_owned(), since_ms));
        for claim in &election.peers.claims {
            self.terms.merge(&claim.terms, |address| election.lists(address));
            if let Some(member) = election.member(claim).filter(|_| claim.since_ms != TENTATIVE) {
                self.terms.begin(member.address, claim.since_ms);
            }
        }
        let known = before.as_ref().map(|(address, since_ms)| (address.as_str(), *since_ms));
        let Some((address, since_ms)) = self.terms.current().filter(|current| Some(*current) != known) else {
            return false;
        };
        if let Some(member) = election.eligible().find(|member| member.address == address) {
            self.choose(member.name, member.address, since_ms);
        }
        self.terms.retain(|address, _| election.lists(address));
        true
    }

    fn clear_replicas(&mut self, election: &Election<'_>) {
        for member in election.eligible() {
            let seen = member.verdict.and_then(CheckHistory::seen_as_replica);
            if election.are_equal || seen.is_some_and(|began| began >= self.learnt) {
                self.terms.clear(member.address);
            }
        }
    }

    /// Replaces a tentative choice by a better one of another node.
    fn follow_peers(&mut self, election: &Election<'_>) {
        let claims = election.peers.claims.iter().filter_map(|claim| Some((*claim, election.member(claim)?)));
        let is_latest = |claim: &Claim, member: &Member<'_>| match self.terms.current() {
            Some(current) => current == (member.address, claim.since_ms),
            None => claim.since_ms == TENTATIVE && !self.is_deposed(member),
        };
        let holding =
            claims.filter(|(claim, member)| is_latest(claim, member) && !election.has_resigned(member));
        if let Some((claim, member)) = holding.max_by_key(|(claim, _)| claim.rank())
            && self.choice.as_ref().is_none_or(|own| claim.rank() > own.rank())
        {
            self.choose(member.name, member.address, claim.since_ms);
        }
    }

    fn elect(&mut self, election: &Election<'_>, unix_ms: u64) {
        let incumbent = self.incumbent(election);
        let winner = match incumbent {
            Some(incumbent) if !election.has_resigned(incumbent) => {
                Some(incumbent).filter(|it| it.is_primary())
            }
            _ if election.eligible().any(Member::is_awaited) => None,
            _ => self
                .candidates(election)
                .filter(|member| incumbent.is_none_or(|incumbent| election.may_succeed(member, incumbent)))
                .min_by_key(|member| (member.kind != Role::Regular, member.tier)),
        };
        let Some(winner) = winner else { return };
        let is_only = self.candidates(election).count() == 1;
        let since_ms = match self.terms.current().filter(|(address, _)| *address == winner.address) {
            Some((_, GUESSED)) if is_only && !election.peers.stands_by => self.next_date(unix_ms),
            Some((_, since_ms)) => since_ms,
            None if election.peers.stands_by => TENTATIVE,
            None if !is_only && self.next_date(0) == GUESSED => GUESSED,
            None => {
                self.terms.retain(|address, _| election.lists(address));
                self.next_date(unix_ms)
            }
        };
        self.choose(winner.name, winner.address, since_ms);
    }

    fn admit(&self, election: &Election<'_>, writer: Option<&Member<'_>>, decisions: &mut [Decision]) {
        let fallback = writer.or_else(|| election.only_candidate());
        // Only the holder knows which of several primaries has served. A standby that is not connected to it must not take its
        // address.
        let is_blind = election.is_isolated()
            && election.peers.link.is_lost()
            && !election.are_equal
            && election.eligible().filter(|member| member.is_primary()).count() > 1;
        let all = election.members.iter().zip(decisions);
        for (member, decision) in all.filter(|(member, _)| member.kind != Role::Abuse) {
            let is = |other: Option<&Member<'_>>| other.is_some_and(|other| other.name == member.name);
            let set_aside = |decision: &mut Decision| {
                decision.admission = Admission::Closed;
                (decision.health, decision.cause) = match election.are_equal {
                    true => (decision.health, Cause::Backup),
                    false => (Health::SecondPrimary, Cause::Primary),
                };
            };
            match writer {
                _ if self.is_deposed(member) => {
                    (decision.admission, decision.ends_sessions) = (Admission::Closed, true);
                    if member.is_primary() {
                        decision.health = Health::SecondPrimary;
                    }
                    if member.has_route {
                        decision.cause = Cause::Deposed;
                    }
                }
                _ if is_blind && member.is_primary() => set_aside(decision),
                Some(_) if is(writer) && member.state().serves() => {
                    (decision.admission, decision.cause) =
                        (Admission::Open, decision.cause.admit_even_if_backup());
                }
                Some(_) if is(writer) && election.is_recovering(member) => {
                    decision.admission = Admission::Pending;
                }
                // A check that fails for all servers may be wrong, but writes still go to one server.
                _ if is(fallback) && !member.state().serves() => {}
                Some(writer) if writer.state().serves() => {
                    (decision.admission, decision.ends_sessions) = (Admission::Closed, true);
                    if member.is_rival_of(writer) || election.are_equal && member.is_primary() {
                        set_aside(decision);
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
                _ if member.is_primary() => set_aside(decision),
                _ if decision.admission == Admission::Pending => {}
                _ => decision.admission = Admission::Closed,
            }
        }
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

impl Cause {
    /// Admits the primary even if it is a backup server.
    fn admit_even_if_backup(self) -> Self {
        if self == Self::Backup { Self::Check } else { self }
    }
}

impl Member<'_> {
    fn is_primary(&self) -> bool {
        self.has_route && self.verdict.is_some_and(CheckHistory::has_role)
    }

    fn is_awaited(&self) -> bool {
        self.has_route && self.verdict.is_some_and(CheckHistory::is_awaited)
    }

    /// The latest streak of checks, if this node can reach the server.
    pub(super) fn row(&self) -> Option<Row> {
        self.verdict.filter(|_| self.has_route).map(CheckHistory::row)
    }

    /// Whether this server and `writer` were primaries at the same time, rather than one after the other.
    fn is_rival_of(&self, writer: &Self) -> bool {
        self.is_primary()
            && self.row().zip(writer.row()).is_some_and(|(own, theirs)| {
                own.count > 0 && own.found.serves() && theirs.found.serves() && theirs.last > own.first
            })
    }
}

/// The inputs of one decision.
struct Election<'a> {
    members: &'a [Member<'a>],
    peers: &'a Peers<'a>,
    are_equal: bool,
    learnt: Time,
}

impl<'a> Election<'a> {
    fn eligible(&self) -> impl Iterator<Item = &'a Member<'a>> + use<'a> {
        self.members.iter().filter(|member| member.kind != Role::Abuse)
    }

    /// The servers that report to be primaries, and are not drained.
    fn offered(&self) -> impl Iterator<Item = &'a Member<'a>> + use<'a> {
        self.eligible().filter(|member| member.is_primary() && !member.is_drained)
    }

    fn lists(&self, address: &str) -> bool {
        self.eligible().any(|member| member.address == address)
    }

    fn member(&self, claim: &Claim) -> Option<&'a Member<'a>> {
        let at_address = self.eligible().filter(|member| claim.is_for(member));
        at_address.min_by_key(|member| **member.name != *claim.server)
    }

    /// Whether more than one server is, or may turn out to be, a primary.
    fn is_contested(&self) -> bool {
        self.eligible().filter(|member| member.is_primary() || member.is_awaited()).count() > 1
    }

    /// Whether the last check has confirmed a replica. Its state alone lags behind a split by `fall` checks, and an upgrade
    /// restarts their count.
    fn is_known_replica(&self, member: &Member<'_>) -> bool {
        let Some(row) = member.verdict.map(CheckHistory::row) else { return false };
        let is_inherited_in_split = row.count == 0 && self.peers.link.is_lost();
        member.state() == State::OtherRole && row.found == State::OtherRole && !is_inherited_in_split
    }

    /// The only server that does not report another role.
    fn only_candidate(&self) -> Option<&'a Member<'a>> {
        let mut possible = self.eligible().filter(|member| member.state() != State::OtherRole);
        possible.next().filter(|_| possible.next().is_none())
    }

    /// Whether a server has stopped being the primary.
    fn has_resigned(&self, member: &Member<'_>) -> bool {
        match member.row() {
            _ if self.are_equal && member.is_drained => true,
            None => !member.passes_elsewhere,
            // A promotion that this node has not confirmed yet.
            Some(row) if row.found.serves() || row.last < self.learnt => false,
            Some(row) if matches!(row.found, State::OtherRole | State::Starting) => true,
            _ if matches!(member.state(), State::OtherRole | State::Starting) => true,
            _ => member.has_provably_failed(self.members, self.peers),
        }
    }

    /// Whether another node uses the writer, which is out here only for want of further checks: the last one has passed, or
    /// is older than the news of that node.
    fn is_recovering(&self, writer: &Member<'_>) -> bool {
        let Some((row, verdict)) = writer.row().zip(writer.verdict) else { return false };
        let is_from_split = matches!(self.peers.link, Link::Connected(since) if row.last < since);
        let is_outdated = row.last < self.learnt || row.found == State::Down && is_from_split;
        verdict.state() != State::Unknown
            && (writer.passes_elsewhere || verdict.since() < self.learnt)
            && (row.found.serves() || is_outdated)
    }

    /// Whether this node is a standby that is connected to no other node.
    fn is_isolated(&self) -> bool {
        self.peers.stands_by && !self.peers.link.is_connected()
    }

    fn may_succeed(&self, member: &Member<'_>, incumbent: &Member<'_>) -> bool {
        // In a split both servers fail and return together, and the check of either may come first. So the successor must have passed
        // while the incumbent was failing.
        let rows = incumbent.row().filter(|row| row.found == State::Down).zip(member.row());
        let overlaps = |(failed, own): (Row, Row)| {
            own.found.serves() && own.last > failed.first && failed.last > own.first
        };
        rows.is_none_or(overlaps) && !self.must_not_prefer(member, incumbent)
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
}
