//! One state for each server of a service. The proxy, the kernel's rules, `status`, metrics and events all read its [`Decision`].
//!
//! | state | new clients | sessions |
//! |---|---|---|
//! | up | yes; a backup only while the tiers before it are out, unless the service has `overflow` | stay |
//! | unchecked | yes; with `role` they wait for the check | stay |
//! | full | as a last resort; the primary keeps them | stay |
//! | starting | no | stay |
//! | other role | no | end |
//! | second primary | no | end |
//! | down, also by its agent | no | end with `on_down = "close"`, if the failure is proven and the clients have somewhere else to go |
//! | down by the passive check | one trial in each `fail_timeout`, and as a last resort | stay |
//! | drained | sticky clients only, unless their requests fail | as its checks say |
//!
//! While no server serves, failed ones are a last resort (`when_none = "try"`): the check may be wrong.

mod ejection;
mod fallback;
mod primary;
mod terms;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{Algorithm, DataPath, Primaries, Role, Service, Transport, WhenNone};
use serde::{Deserialize, Serialize};

use ejection::Ejection;
use fallback::Fallback;
pub use fallback::Writers;
pub use primary::Claim;
use primary::Primary;
pub use terms::Terms;

use super::verdict::{CheckHistory, State};
use crate::balance::DECISION_TIMEOUT;
use crate::plan::{self, Admission, Streak};

/// The fewest failed checks in a row that prove a failure, even where `fall` is 1.
const FAILURES_FOR_PROOF: u32 = 2;

/// How long [`Peers::is_returning`] lasts at most. A reconnect takes up to 2 s, and waiting clients must outlast it.
pub const RETURN_TIME: Duration = DECISION_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// The state of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    #[default]
    Up,
    /// No check has ended yet; or the server has none, and no traffic has shown that it works.
    Unchecked,
    /// The server keeps its sessions, but refuses new ones.
    Full,
    /// The server is starting, loading or recovering.
    Starting,
    /// The server is healthy, but has another role than the service needs.
    OtherRole,
    /// The server reports to be a primary, while another primary has the clients, or has deposed it.
    SecondPrimary,
    Down,
    Drained,
}

impl Health {
    pub const ALL: [Self; 8] = [
        Self::Up,
        Self::Unchecked,
        Self::Full,
        Self::Starting,
        Self::OtherRole,
        Self::SecondPrimary,
        Self::Down,
        Self::Drained,
    ];

    /// The name of the state in JSON and in metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Unchecked => "unchecked",
            Self::Full => "full",
            Self::Starting => "starting",
            Self::OtherRole => "other-role",
            Self::SecondPrimary => "second-primary",
            Self::Down => "down",
            Self::Drained => "drained",
        }
    }

    /// Whether the server can serve clients of the service, now or as soon as it is needed.
    #[must_use]
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Up | Self::Unchecked | Self::Full)
    }

    /// Whether something is wrong with the server.
    #[must_use]
    pub fn is_trouble(self) -> bool {
        matches!(self, Self::Full | Self::Starting | Self::SecondPrimary | Self::Down)
    }
}

/// The input that has decided a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// The health check or, without one, the connect test.
    #[default]
    Check,
    /// This node has no address, route or TLS context for the server.
    NoRoute,
    /// A client's connect has failed.
    Blacklist,
    /// Real requests have failed, so the passive check has ejected the server.
    Requests,
    /// The server is a backup, and is not needed.
    Backup,
    /// Another server has the clients of the primary.
    Primary,
    /// The server has lost the writers to another one, and has not been a replica since.
    Deposed,
    Operator,
}

/// The state of a server, and its effect on clients and sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub health: Health,
    pub cause: Cause,
    /// A drain and the blacklist restrict this further: workers must apply these without delay.
    pub admission: Admission,
    pub ends_sessions: bool,
}

/// The settings of a service that the decisions depend on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    role: Role,
    primaries: Primaries,
    /// Whether failed servers are a last resort while no server is up.
    tries_failed: bool,
    has_check: bool,
    closes: bool,
    /// Whether the servers form a failover order, in which a full server must not trigger a failover.
    is_ordered: bool,
    /// Whether backups stay open, because the workers select the tier for each client.
    overflows: bool,
}

impl Rules {
    #[must_use]
    pub fn of(service: &Service) -> Self {
        let role = service.role();
        Self {
            role,
            primaries: service.primaries,
            tries_failed: service.when_none == WhenNone::Try,
            has_check: service.check.is_some(),
            closes: service.check.as_ref().map_or(
                service.data_path() == DataPath::Kernel || service.transport == Transport::Udp,
                |check| check.closes,
            ),
            is_ordered: service.algorithm == Algorithm::Priority,
            overflows: service.overflow,
        }
    }
}

/// The inputs for the decision about one server.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    pub name: &'a Arc<str>,
    /// Identifies the server between nodes and across renames.
    pub address: &'a str,
    pub kind: plan::Role,
    pub tier: u32,
    pub is_drained: bool,
    /// Whether its agent reports a failure, which needs no further proof. The server then counts as drained too.
    pub is_reported_down: bool,
    pub has_route: bool,
    pub is_blacklisted: bool,
    /// Whether a failed server needs a client to show that it is back. Its backups stay open until then.
    pub awaits_trial: bool,
    /// Whether nothing shows that the server works, although nothing has failed.
    pub is_untested: bool,
    /// The result of the passive check.
    pub streak: Streak,
    /// The verdict of the health check or, without one, of the connect test; `None` if the server cannot be tested.
    pub verdict: Option<&'a CheckHistory>,
    /// Whether the last connect test was refused, so that the host is alive and may still serve its sessions.
    pub refuses: bool,
    /// Whether the last check on another live node has passed.
    pub passes_elsewhere: bool,
    /// For a service of readers: the choice of the writers' services.
    pub writers: Writers,
}

/// The connectivity to the other nodes, which decides whether they can confirm this node's results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Another node has been connected since this time, or the cluster has no other node.
    Connected(Time),
    /// This process has just started, and no other node has connected yet.
    Awaited,
    /// The other node's claims are recent, but its checks are unknown: an upgrade has interrupted the link, or one of the
    /// nodes is stuck at an older configuration.
    ClaimsOnly,
    /// No other node is connected, so this one may be cut off.
    Lost,
}

impl Link {
    #[must_use]
    pub fn is_connected(self) -> bool {
        matches!(self, Self::Connected(_))
    }

    /// Whether the other nodes are absent, and no upgrade explains it.
    #[must_use]
    pub fn is_lost(self) -> bool {
        !matches!(self, Self::Connected(_) | Self::ClaimsOnly)
    }
}

/// The moment of a decision.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// By the clock of the checks.
    pub time: Time,
    /// Only dates a new term.
    pub unix_ms: u64,
}

/// The other nodes' inputs to a decision, beside [`Member::passes_elsewhere`].
#[derive(Clone, Debug)]
pub struct Peers<'a> {
    pub link: Link,
    /// An upgrade or a start hides the checks of another node for a moment. They may pass, so no failure is proven.
    pub awaits_checks: bool,
    /// A split has just ended: this node may get another node's clients, and expects that node's report.
    pub is_returning: bool,
    /// The primaries that the other nodes have chosen for this service.
    pub claims: Vec<&'a Claim>,
    /// Whether another node gets the clients of the service.
    pub stands_by: bool,
}

impl Member<'_> {
    fn state(&self) -> State {
        match self.verdict {
            _ if !self.has_route => State::Down,
            Some(verdict) => verdict.state(),
            None if self.is_blacklisted => State::Down,
            None => State::Up,
        }
    }

    /// Whether checks have taken the server out, so that the next tier is needed.
    fn is_out(&self) -> bool {
        self.is_drained || self.state().has_failed() || self.state() == State::OtherRole
    }

    /// Whether this process has found the server in another role, and not in the right one since. The previous process may have
    /// seen a promotion, and sent clients there, after it had passed its states on.
    fn reports_other_role(&self) -> bool {
        let row = self.verdict.map(CheckHistory::row);
        self.state() == State::OtherRole && row.is_some_and(|row| row.count > 0 && !row.found.serves())
    }

    /// Whether the failure lies in the server, and not in one check or in this node's network.
    fn has_provably_failed(&self, all: &[Self], peers: &Peers<'_>) -> bool {
        let Some(verdict) = self.verdict.filter(|verdict| verdict.is_conclusively_down()) else {
            return false;
        };
        let row = verdict.row();
        // The network must have worked during the failed checks. That it works now proves nothing.
        let responded_meanwhile = |other: &CheckHistory| {
            other.responds_since().is_some_and(|since| since <= row.before_last)
                && other.row().last > row.first
        };
        let was_connected = matches!(peers.link, Link::Connected(since) if since <= row.before_last)
            || all.iter().filter_map(|other| other.verdict).any(responded_meanwhile);
        row.count >= FAILURES_FOR_PROOF && !self.passes_elsewhere && !peers.awaits_checks && was_connected
    }
}

/// The state machine of one service. It remembers which primaries have served; all else follows from the inputs.
#[derive(Debug, Default)]
pub struct Pool {
    primary: Primary,
}

impl Pool {
    /// Continues with the primary that an earlier process had chosen.
    #[must_use]
    pub fn resuming(claim: Option<Claim>) -> Self {
        Self { primary: Primary::resuming(claim) }
    }

    /// The name of the primary that has the clients, or had them last.
    #[must_use]
    pub fn chosen(&self) -> Option<&str> {
        self.primary.chosen()
    }

    /// All that the other nodes and the next process need to know.
    #[must_use]
    pub fn claim(&self) -> Option<Claim> {
        self.primary.claim()
    }

    /// Whether a node that is out of contact could choose another primary, as of the last decision.
    #[must_use]
    pub fn may_have_rival(&self) -> bool {
        self.primary.may_have_rival()
    }

    /// The deposed servers that would get the writers otherwise, as of the last decision.
    pub fn refused(&self) -> impl Iterator<Item = &str> {
        self.primary.refused()
    }

    /// The operator's command: gives the writers to one of [`Self::refused`], from the next decision on. Returns whether
    /// `server` is one of them.
    pub fn reinstate(&mut self, server: &str, unix_ms: u64) -> bool {
        self.primary.reinstate(server, unix_ms)
    }

    /// Returns a decision for each member, in their order.
    pub fn decide(
        &mut self,
        rules: Rules,
        members: &[Member<'_>],
        peers: &Peers<'_>,
        now: Now,
    ) -> Vec<Decision> {
        let ours = || members.iter().filter(|member| member.kind != plan::Role::Abuse);
        let regular = ours().filter(|member| member.kind == plan::Role::Regular);
        let mut offered = ours().filter(|member| !member.is_drained).map(Member::state);
        let has_server = offered.any(|state| state.serves() || state == State::Unknown);
        // Readers may use the primary, but writers must never reach a replica.
        let verdicts = || ours().filter(|it| !it.is_drained && it.has_route).filter_map(|it| it.verdict);
        let lacks_replica =
            rules.role == Role::Replica && rules.tries_failed && !verdicts().any(CheckHistory::has_role);
        let may_fall_back = lacks_replica && !verdicts().any(CheckHistory::is_awaited);
        let fallback = Fallback::among(members);
        let ejection = Ejection::among(rules, members);
        let group = Group {
            rules,
            tier: regular
                .filter(|it| !it.is_out() && !it.awaits_trial && !ejection.applies_to(it))
                .map(|it| it.tier)
                .min(),
            has_server,
            falls_back: may_fall_back
                && members.iter().any(|it| it.is_offered_primary() && fallback.admits(it)),
            fallback,
            ejection,
        };
        let mut decisions: Vec<Decision> = members.iter().map(|member| group.admit(member)).collect();
        let is_multi_primary =
            ours().any(|member| member.verdict.is_some_and(CheckHistory::is_multi_primary));
        let are_equal = rules.primaries == Primaries::OneOfMany;
        if rules.role == Role::Primary
            && (are_equal || rules.primaries == Primaries::One && !is_multi_primary)
        {
            self.primary.restrict(are_equal, members, peers, now, &mut decisions);
            debug_assert!(open_servers(members, &decisions) <= 1, "at most one server gets the writers");
        } else {
            self.primary = Primary::default();
        }
        let is_open = |(member, decision): (&Member<'_>, &Decision)| {
            member.kind != plan::Role::Abuse
                && !member.is_drained
                && member.state().serves()
                && decision.admission != Admission::Closed
        };
        let has_alternative =
            !rules.tries_failed || group.falls_back || members.iter().zip(&decisions).any(is_open);
        for (member, decision) in members.iter().zip(&mut decisions) {
            let has_failed =
                || member.is_reported_down || (!member.refuses && member.has_provably_failed(members, peers));
            let may_keep_readers = lacks_replica && member.writers != Writers::SecondPrimary;
            let has_other_role = member.reports_other_role() && !may_keep_readers;
            // Writes to a former primary are lost, so `on_down` has no say in a change of roles.
            decision.ends_sessions |= has_other_role || (rules.closes && has_alternative && has_failed());
            if member.is_reported_down {
                // A client whose session ends must not return through a worker that still has the former plan.
                decision.admission = Admission::Closed;
            }
            if member.is_drained {
                decision.health = Health::Drained;
                if decision.cause != Cause::Requests {
                    decision.cause = Cause::Operator;
                }
            }
        }
        if self.may_have_rival() && (peers.link == Link::Awaited || peers.is_returning) {
            primary::hold_back(members, &mut decisions);
        }
        decisions
    }
}

/// The number of servers that ordinary clients are sent to.
fn open_servers(members: &[Member<'_>], decisions: &[Decision]) -> usize {
    let open = members.iter().zip(decisions).filter(|(_, decision)| decision.admission == Admission::Open);
    open.filter(|(member, _)| {
        member.kind != plan::Role::Abuse && !member.is_drained && member.state().serves()
    })
    .count()
}

/// The service-wide inputs for the admission of a server.
struct Group {
    rules: Rules,
    /// The first tier with a server that is not out.
    tier: Option<u32>,
    /// Whether a server that is not drained serves, or may turn out to.
    has_server: bool,
    /// Whether readers go to the primary, because there is no replica.
    falls_back: bool,
    fallback: Fallback,
    ejection: Ejection,
}

impl Group {
    fn admit(&self, member: &Member<'_>) -> Decision {
        let Self { rules, .. } = self;
        let is_alone = member.kind == plan::Role::Abuse || !(self.has_server || self.falls_back);
        let desperate = |may: bool| if may { Admission::LastResort } else { Admission::Closed };
        // A failed server leaves that state only after `rise` checks, but the first one tells its role.
        let is_replica =
            rules.role == Role::Primary && member.row().is_some_and(|row| row.found == State::OtherRole);
        // Without a check, there is no evidence that the server is meant to be out of service.
        let if_failed = desperate(!rules.has_check || (rules.tries_failed && is_alone && !is_replica));
        let needs_role = rules.role != Role::Any;
        let is_ejected = self.ejection.applies_to(member);
        let (health, admission) = match member.state() {
            // The workers hold its clients back themselves, because they also start its trials.
            _ if is_ejected => (Health::Down, Admission::Open),
            State::Up if member.is_untested => (Health::Unchecked, Admission::Open),
            State::Up => (Health::Up, Admission::Open),
            State::Unknown if needs_role && member.verdict.is_some_and(CheckHistory::is_awaited) => {
                (Health::Unchecked, Admission::Pending)
            }
            // This node cannot run the check, so it will never learn the role.
            State::Unknown if needs_role => (Health::Down, Admission::Closed),
            State::Unknown => (Health::Unchecked, Admission::Open),
            State::Full if needs_role && !member.verdict.is_some_and(CheckHistory::has_role) => {
                (Health::Full, Admission::Closed)
            }
            State::Full if rules.is_ordered => (Health::Full, Admission::Open),
            State::Full => (Health::Full, Admission::LastResort),
            State::OtherRole => {
                (Health::OtherRole, desperate(self.falls_back && self.fallback.admits(member)))
            }
            State::Starting => (Health::Starting, if_failed),
            // The worker ends this blacklisting by itself, with the next client.
            State::Down if member.has_route && member.verdict.is_none() => (Health::Down, Admission::Open),
            State::Down => (Health::Down, if_failed),
        };
        let is_spare = member.kind == plan::Role::Regular && self.tier.is_some_and(|tier| member.tier > tier);
        let cause = match health {
            _ if !member.has_route => Cause::NoRoute,
            _ if is_ejected => Cause::Requests,
            Health::Down if member.verdict.is_none() => Cause::Blacklist,
            Health::Up | Health::Unchecked if member.is_blacklisted => Cause::Blacklist,
            Health::Up | Health::Unchecked if is_spare => Cause::Backup,
            _ => Cause::Check,
        };
        Decision {
            health,
            cause,
            admission: if is_spare && !rules.overflows { Admission::Closed } else { admission },
            ends_sessions: false,
        }
    }
}
