//! The record of a run: which facts were true when. Actions write it, and promises read it.

use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::Result;
use cygnet_lab::enter;
use cygnet_lab::pair::{BACK, WITNESS};
use cygnet_lab::probe::unix_ms;

use super::topology::{DATABASES, Name, REACTION, SLACK};
use super::world::lock;

/// The time since the start of the run.
pub(super) type Time = Duration;

/// A state of the world. A fault is recorded from before its injection until after its repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fact {
    /// The node's program does not run.
    NodeDown(Name),
    /// The node is down because it was stopped in order.
    Stopped(Name),
    NodeDrained(Name),
    /// The drained node has also released its ports.
    Coexisting(Name),
    Upgrading(Name),
    /// An upgrade has succeeded. The span is that of its command.
    Upgraded(Name),
    /// The node of a mixed pair still runs the previous release.
    Older(Name),
    /// The node's state directory is full or read-only.
    DiskFault(Name),
    /// The node runs, and certainly cannot write its log.
    Unwritable(Name),
    /// Both nodes serve the public address, for the whole run.
    Spread,
    /// The node's kernel has a virtual address.
    Holds(Name),
    /// No packet passes this interface of the node.
    Cut(Name, Name),
    /// The balancers cannot reach each other.
    Split,
    /// A firewall on the node drops all forwarded packets.
    Firewalled(Name),
    /// The node's nftables ruleset is being replaced, with Cygnet's tables missing or outdated in the new one.
    Reloading(Name),
    /// The node cannot reach the machine, or the clients.
    Unreachable(Name, Name),
    Dead(Name),
    Frozen(Name),
    /// The server responds late, but within the timeout of a check.
    Slow(Name),
    /// The server passes its checks, and responds with 500 to the site's requests.
    Failing(Name),
    /// The database refuses new connections.
    Full(Name),
    /// The database that is meant to get the writes.
    Primary(Name),
    /// The database reports the primary role beside [`Fact::Primary`].
    SecondPrimary(Name),
    /// A split between two sites has ended, and this former primary does not know yet that it has a successor.
    Rejoined(Name),
    /// This former primary runs in its old role, after its successor has served.
    Deposed(Name),
    /// The nodes refuse the writers, because the only primary has lost them before.
    WritersRefused,
    /// A drain of the machine may be in effect: from the start of `drain` to the success of `ready`.
    Draining(Name),
    /// A drain is in effect, in one service or in all: from the success of `drain` to the start of `ready`.
    Drained(Name, Option<Name>),
    /// As [`Fact::Draining`], for `drain --move`.
    Evicting(Name),
    /// The machine is not in DNS.
    Unlisted(Name),
    NameServerDown,
    /// A configuration runs whose checks no web server passes.
    Misconfigured,
    /// Services may have other names: from the start of that `apply` to the success of the one that restores them.
    Renamed,
    /// This variant is the committed configuration: from the success of its `apply` to the start of the next change.
    Committed(Name),
    /// The span of a `certificate renew`. One that has failed may take effect all the same.
    RenewCommand {
        succeeded: bool,
    },
    /// A ban may be in effect: from the start of `ban add` to the success of `ban remove`.
    Banning,
    /// A ban is in effect: from the success of `ban add` to the start of `ban remove`.
    Banned,
    /// The address hook exits with an error.
    CloudDown,
    /// The chat's hook exits with an error on this node.
    ChatDown(Name),
    /// A process waited for a CPU for so long that checks or advertisements may have timed out.
    Starved,
}

impl Fact {
    /// Whether the balancers may be out of contact, with each other or with a whole network.
    pub(super) fn separates_nodes(self) -> bool {
        match self {
            Self::NodeDown(node) => node != WITNESS,
            _ => matches!(self, Self::Cut(..) | Self::Split | Self::Starved),
        }
    }

    /// Whether this is a reason for a verdict other than OK.
    pub(super) fn may_degrade(self) -> bool {
        use Fact::{
            Banned, Banning, Committed, Holds, NameServerDown, Older, Primary, Renamed, Slow, Spread,
            Unlisted,
        };
        !matches!(
            self,
            Banned
                | Banning
                | Committed(_)
                | Holds(_)
                | Primary(_)
                | Older(_)
                | Slow(_)
                | Renamed
                | Spread
                | Unlisted(_)
                | NameServerDown
        )
    }

    /// Whether a change in the log may be kept from reaching a node.
    pub(super) fn delays_replication(self) -> bool {
        match self {
            Self::DiskFault(node) => node != WITNESS,
            _ => self.separates_nodes() || matches!(self, Self::Upgrading(_)),
        }
    }

    /// Whether `node` may be unable to take the addresses of the other balancer.
    pub(super) fn hinders_takeover(self, node: Name) -> bool {
        match self {
            Self::DiskFault(name)
            | Self::NodeDrained(name)
            | Self::Upgrading(name)
            | Self::Firewalled(name)
            | Self::Unreachable(name, _) => name == node,
            _ => self.separates_nodes(),
        }
    }

    /// Whether packets between clients and `machine` may be lost.
    pub(super) fn drops_packets_of(self, machine: Name) -> bool {
        match self {
            Self::Unreachable(_, name) => name == machine,
            Self::Firewalled(_) | Self::Reloading(_) => true,
            _ => self.separates_nodes(),
        }
    }

    /// Whether a node may find that `machine` fails its checks.
    pub(super) fn fails_checks_of(self, machine: Name) -> bool {
        match self {
            Self::Dead(name)
            | Self::Frozen(name)
            | Self::Full(name)
            | Self::Failing(name)
            | Self::Unreachable(_, name) => name == machine,
            Self::Cut(_, interface) => interface == BACK,
            Self::Misconfigured => !DATABASES.contains(&machine),
            _ => self == Self::Starved,
        }
    }
}

/// A fact with the time in which it was true.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub fact: Fact,
    pub from: Time,
    /// `Time::MAX` while the fact is true.
    pub until: Time,
}

/// Prints a time as the journal does.
pub(super) struct At(pub Time);

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}s", self.0.as_secs_f64())
    }
}

#[derive(Debug)]
pub(super) struct History {
    start: Instant,
    start_unix_ms: u64,
    spans: Mutex<Vec<Span>>,
    journal: Mutex<File>,
}

impl History {
    pub(super) fn new() -> Result<Self> {
        let journal = Mutex::new(File::create(Path::new(enter::FILES).join("logs/journal.log"))?);
        Ok(Self { start: Instant::now(), start_unix_ms: unix_ms(), spans: Mutex::default(), journal })
    }

    pub(super) fn now(&self) -> Time {
        self.start.elapsed()
    }

    /// Converts a node's Unix time to the time since the start of the run.
    pub(super) fn time_of(&self, unix_ms: u64) -> Time {
        Duration::from_millis(unix_ms.saturating_sub(self.start_unix_ms))
    }

    /// Writes a line to the journal, with the time of day that the logs of the nodes use.
    pub(super) fn log(&self, line: impl fmt::Display) {
        let clock = humantime::format_rfc3339_millis(std::time::SystemTime::now());
        let line = format!("{clock} {:>8} {line}\n", At(self.now()).to_string());
        // The journal only explains a result, and a full disk must not change that result.
        let _ = lock(&self.journal).write_all(line.as_bytes());
    }

    /// Records whether `fact` is true from now on.
    pub(super) fn set(&self, fact: Fact, is_true: bool) {
        let mut spans = lock(&self.spans);
        match spans.iter_mut().find(|span| span.fact == fact && span.until == Time::MAX) {
            None if is_true => spans.push(Span { fact, from: self.now(), until: Time::MAX }),
            Some(span) if !is_true => span.until = self.now(),
            _ => return,
        }
        self.log(format_args!("{} {fact:?}", if is_true { '+' } else { '-' }));
    }

    /// Records `fact` as true until the result is dropped.
    #[must_use]
    pub(super) fn during(&self, fact: Fact) -> During<'_> {
        self.set(fact, true);
        During { history: self, fact }
    }

    /// Records a fact that was noticed only at its end.
    pub(super) fn since(&self, from: Time, fact: Fact) {
        lock(&self.spans).push(Span { fact, from, until: self.now() });
        self.log(format_args!("{fact:?} since {}", At(from)));
    }

    /// Removes the spans of `fact` that have ended before `time`.
    pub(super) fn forget(&self, fact: Fact, time: Time) {
        lock(&self.spans).retain(|span| span.fact != fact || span.until >= time);
    }

    pub(super) fn timeline(&self) -> Timeline {
        Timeline { spans: lock(&self.spans).clone(), now: self.now() }
    }
}

/// Ends a fact when it is dropped.
pub(super) struct During<'a> {
    history: &'a History,
    fact: Fact,
}

impl Drop for During<'_> {
    fn drop(&mut self) {
        self.history.set(self.fact, false);
    }
}

/// The history up to one moment.
#[derive(Debug)]
pub(super) struct Timeline {
    pub spans: Vec<Span>,
    pub now: Time,
}

impl Timeline {
    /// The spans that overlap the time from `from` to `until`, or ended at most `grace` before it.
    pub(super) fn around(
        &self,
        from: Time,
        until: Time,
        grace: Duration,
    ) -> impl Iterator<Item = &Span> + Clone {
        self.spans.iter().filter(move |span| span.from <= until && span.until.saturating_add(grace) >= from)
    }

    /// The facts that are true now.
    pub(super) fn facts(&self) -> impl Iterator<Item = Fact> {
        self.spans.iter().filter(|span| span.until == Time::MAX).map(|span| span.fact)
    }

    pub(super) fn is(&self, fact: Fact) -> bool {
        self.facts().any(|current| current == fact)
    }

    /// Whether the node may have lacked its own nftables rules, or had outdated ones, between `from` and `until`.
    /// A node repairs them at once, or when it is started again.
    pub(super) fn had_foreign_rules(&self, node: Name, from: Time, until: Time) -> bool {
        let mut reloads = self.spans.iter().filter(|span| span.fact == Fact::Reloading(node));
        reloads.any(|reload| {
            let delays = self.spans.iter().filter(|span| {
                [Fact::NodeDown(node), Fact::Upgrading(node), Fact::Starved].contains(&span.fact)
            });
            let repaired = delays.fold(reload.until.saturating_add(SLACK), |repaired, delay| {
                if delay.from <= repaired {
                    repaired.max(delay.until.saturating_add(SLACK))
                } else {
                    repaired
                }
            });
            reload.from <= until && from <= repaired
        })
    }

    /// Whether the run has `spread`.
    pub(super) fn is_spread(&self) -> bool {
        self.spans.iter().any(|span| span.fact == Fact::Spread)
    }

    /// The time by which both nodes know of a change that was committed at `committed`.
    pub(super) fn known_by(&self, committed: Time) -> Time {
        // Spans are in the order of their start, so one pass follows a chain of faults.
        let faults = self.spans.iter().filter(|span| span.fact.delays_replication());
        faults.fold(committed.saturating_add(SLACK), |known, fault| match fault.from <= known {
            true => known.max(fault.until.saturating_add(REACTION)),
            false => known,
        })
    }

    /// The node that has held the addresses alone for all the time from `from` to `until`.
    pub(super) fn steady_holder(&self, from: Time, until: Time) -> Option<Name> {
        let mut holds =
            self.around(from, until, Duration::ZERO).filter(|span| matches!(span.fact, Fact::Holds(_)));
        match (holds.next()?, holds.next()) {
            (span @ Span { fact: Fact::Holds(node), .. }, None)
                if span.from <= from && span.until >= until =>
            {
                Some(node)
            }
            _ => None,
        }
    }

    /// The time from the start of `fault` until a node took the addresses, if `fault` is the death of their only holder.
    pub(super) fn vacancy_after(&self, fault: &Span) -> Duration {
        match fault.fact {
            Fact::NodeDown(node) if self.steady_holder(fault.from, fault.from) == Some(node) => {
                let holds = self.spans.iter().filter(|span| matches!(span.fact, Fact::Holds(_)));
                let taken = holds.map(|span| span.from).filter(|from| *from > fault.from).min();
                taken.unwrap_or(self.now).saturating_sub(fault.from)
            }
            _ => Duration::ZERO,
        }
    }

    /// The total time of starvation since `since`.
    pub(super) fn starved(&self, since: Time) -> Duration {
        let spans = self.around(since, self.now, Duration::ZERO).filter(|span| span.fact == Fact::Starved);
        spans.map(|span| span.until - span.from).sum()
    }

    /// The total time of starvation in the last `period`.
    pub(super) fn starved_within(&self, period: Duration) -> Duration {
        self.starved(self.now.saturating_sub(period))
    }

    /// The database that is meant to get the writes now.
    pub(super) fn primary(&self) -> Name {
        DATABASES[usize::from(self.is(Fact::Primary(DATABASES[1])))]
    }
}

#[cfg(test)]
impl Timeline {
    /// A timeline of facts with their first and last second.
    pub(super) fn of(spans: &[(Fact, u64, u64)]) -> Self {
        let span =
            |&(fact, from, until)| Span { fact, from: Time::from_secs(from), until: Time::from_secs(until) };
        Self { spans: spans.iter().map(span).collect(), now: Time::from_secs(1_000) }
    }
}
