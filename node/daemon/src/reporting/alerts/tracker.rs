//! Decides when this node announces the beginning and the end of a condition, so that the cluster does each once.
//! Pure: the current conditions, the other nodes' marks and `now` go in, [`Announcement`]s come out.
//!
//! If what the connected nodes see differs from the condition's [`Counter`], the first of them announces that, and the others wait
//! for it. This needs no quorum, because the survivor of a pair has none. Nodes that are not connected both announce: a
//! duplicate is better than silence.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::{ConditionKind, SERVER_DOWN, Severity};
use cygnet_base::time::Time;
use serde::{Deserialize, Serialize};

use super::counter::Counter;
use super::marks::{self, Key, Mark, Marks, PeerMark, Standing};
use crate::shared::view::UPGRADE_TIME;
use crate::types::report::ConditionsReport;

/// A condition begins when it has existed this long: longer than a switchover or a change of the configuration takes,
/// and than a mark needs to reach the other nodes. Short interruptions do not restart the count.
const BEGIN_AFTER: Duration = Duration::from_secs(3);
/// A condition ends when no node has seen it this long.
const END_AFTER: Duration = Duration::from_secs(3);
/// A condition is flapping if it has begun this often within [`FLAP_WINDOW`].
const FLAP_THRESHOLD: usize = 4;
/// The period in which the beginnings of a condition are counted.
const FLAP_WINDOW: Duration = Duration::from_secs(120);
/// A flapping condition ends when no node has seen it this long.
const END_FLAPPING_AFTER: Duration = Duration::from_secs(60);
/// After a start, no condition ends for this time: the first health checks may not have failed yet.
const WARM_UP_TIME: Duration = Duration::from_secs(10);
/// The same for host names and failing requests: a lookup at silent name servers fails only after up to 30 s, and
/// requests have to fail for a while.
const LONG_WARM_UP_TIME: Duration = Duration::from_secs(40);
/// The counter of a closed condition is dropped when all nodes have been connected for this long.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of announcements in one step. The rest follows later, so that the queues of hooks keep up.
const ANNOUNCEMENTS_MAX: usize = 64;

/// The texts of the events about a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub kind: String,
    pub subject: String,
    pub what: String,
    pub remedy: String,
}

impl Description {
    pub(super) fn key(&self) -> Key {
        Key::of(&self.kind, &self.subject)
    }

    /// `None`: conditions of this kind are not announced.
    pub(super) fn severity(&self) -> Option<Severity> {
        if self.kind == SERVER_DOWN {
            Some(Severity::Warning)
        } else {
            ConditionKind::from_word(&self.kind)?.severity()
        }
    }
}

/// A condition that this node sees now.
#[derive(Clone, Debug)]
pub(super) struct Sighting {
    pub(super) description: Description,
    /// The extra time for which the condition may last before it is announced.
    pub(super) grace: Duration,
    /// It follows from another condition, so it does not begin. One that is open stays so.
    pub(super) is_inhibited: bool,
}

/// The beginning or the end of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Announcement {
    Began(Description),
    Ended(Description),
}

/// Another balancer.
pub(super) struct Announcer {
    pub(super) id: u64,
    pub(super) standing: Standing,
    /// It announces before this node.
    pub(super) is_ahead: bool,
    /// The marks in its last report, however old.
    pub(super) marks: Option<Marks>,
}

/// The inputs of a step.
pub(super) struct View<'v> {
    pub(super) sightings: Vec<Sighting>,
    pub(super) peers: Vec<Announcer>,
    /// The announcements that have entered the shared history since the last step. A node may die after an announcement,
    /// before it has sent its counter.
    pub(super) announced: Vec<Announcement>,
    /// Whether this node's sightings count, and it may announce.
    pub(super) counts: bool,
    /// The condition that this node is lost, while it has no quorum. It cannot refute that: in a split each node would
    /// clear the other's alert.
    pub(super) own_loss: Option<Key>,
    /// Describes a condition that this node has never seen.
    pub(super) history: &'v dyn Fn(Key) -> Option<Description>,
}

/// The part of a condition's state that outlives the process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// `None` if only a peer's mark is known.
    description: Option<Description>,
    #[serde(flatten)]
    counter: Counter,
}

#[derive(Debug, Default)]
struct Entry {
    record: Record,
    mark: Mark,
    /// The grace period of the current sighting; `None` if this node does not see the condition now.
    seen: Option<Duration>,
    /// How long this node has seen the condition while it was closed.
    lasted: Duration,
    unseen_for: Duration,
    /// When any node last saw the condition, or this one could not tell.
    last_seen: Time,
    /// When a peer may last have needed the counter.
    last_needed: Time,
    /// The times at which the condition began within [`FLAP_WINDOW`].
    beginnings: Vec<Time>,
    is_flapping: bool,
    /// It was open when this process started.
    is_inherited: bool,
    /// It has neither begun nor ended since this process has read its record.
    is_restored: bool,
    /// Since when the shared history contradicts the counter.
    contradicted: Option<Time>,
}

/// The announced conditions of the cluster, as far as one node knows them.
#[derive(Debug)]
pub(super) struct Tracker {
    started: Time,
    /// Since when this process has had the report of a peer, or has needed none.
    in_contact_since: Option<Time>,
    last_step: Time,
    entries: BTreeMap<Key, Entry>,
    /// The last marks of each peer. A process that starts has none in its first reports.
    marks: BTreeMap<u64, Marks>,
}

impl Tracker {
    /// Starts with the records of the previous process.
    pub(super) fn new(records: Vec<(Key, Record)>, now: Time) -> Self {
        let entry = |(key, mut record): (Key, Record)| {
            record.counter.migrate();
            let is_inherited = record.counter.is_open();
            let mark = Mark { seen: is_inherited, ..record.counter.mark() };
            let entry = Entry {
                record,
                mark,
                is_inherited,
                is_restored: true,
                last_seen: now,
                last_needed: now,
                ..Entry::default()
            };
            (key, entry)
        };
        let entries = records.into_iter().map(entry).collect();
        Self { started: now, in_contact_since: None, last_step: now, entries, marks: BTreeMap::new() }
    }

    /// Takes in the current state, and returns the announcements that are due, alerts first.
    pub(super) fn step(&mut self, view: View<'_>, now: Time) -> Vec<Announcement> {
        let View { sightings, mut peers, announced, counts, own_loss, history } = view;
        if peers.iter().all(|peer| peer.standing != Standing::Reports) {
            // Without a peer's report, this node only assumes that the holder can serve.
            self.prolong(
                &sightings,
                ConditionKind::CannotServe,
                &[ConditionKind::NoServer, ConditionKind::ServiceDown],
                now,
            );
        }
        self.prolong(&sightings, ConditionKind::NodeLost, &[ConditionKind::LogStopped], now);
        self.record_sightings(sightings, counts, now);
        self.record_marks(&mut peers);
        if peers.is_empty() || peers.iter().any(|peer| peer.standing == Standing::Reports) {
            self.in_contact_since.get_or_insert(now);
        }
        announced.into_iter().for_each(|announcement| self.record_history(announcement, now));
        let mut due = Vec::new();
        for (key, entry) in &mut self.entries {
            let mark = |&Announcer { id, standing, is_ahead, .. }: &Announcer| {
                let marks = self.marks.get(&id);
                let mark = marks.and_then(|it| it.get(key)).copied().unwrap_or_default();
                PeerMark { id, standing, is_ahead, has_marks: marks.is_some(), mark }
            };
            let marks: Vec<PeerMark> = peers.iter().map(mark).collect();
            entry.merge(&marks, now);
            entry.record.description = entry.record.description.take().or_else(|| history(*key));
            // A node learns that it cannot serve by a comparison with the others.
            let compares = entry.kind() == Some(ConditionKind::CannotServe);
            let warm_up_start = if compares { self.in_contact_since.unwrap_or(now) } else { self.started };
            let is_warm = now.since(warm_up_start) + END_AFTER > entry.warm_up_time();
            entry.is_inherited &= !is_warm;
            entry.observe(&marks, counts && is_warm && own_loss != Some(*key), now);
            due.extend(entry.due(&marks, now).filter(|_| counts).map(|begins| (*key, begins, marks)));
        }
        due.sort_by_cached_key(|(key, ..)| !self.entries[key].is_alert());
        let due = due.iter().take(ANNOUNCEMENTS_MAX);
        let announcements = due
            .filter_map(|(key, begins, peers)| self.entries.get_mut(key)?.announce(*begins, peers, now))
            .collect();
        self.entries.retain(|_, entry| entry.is_needed(now));
        announcements
    }

    /// Keeps conditions of these `kinds` whose end cannot be seen while their subject has the condition `cause`.
    fn prolong(&mut self, sightings: &[Sighting], cause: ConditionKind, kinds: &[ConditionKind], now: Time) {
        for Sighting { description, .. } in sightings.iter().filter(|it| it.description.kind == cause.word())
        {
            for kind in kinds {
                let entry = self.entries.get_mut(&Key::of(kind.word(), &description.subject));
                entry.into_iter().filter(|it| it.is_open()).for_each(|it| it.last_seen = now);
            }
        }
    }

    /// Records the conditions that this node sees. Their duration only grows if `counts` is true.
    fn record_sightings(&mut self, sightings: Vec<Sighting>, counts: bool, now: Time) {
        let elapsed = now.since(std::mem::replace(&mut self.last_step, now));
        let mut sightings: BTreeMap<Key, Sighting> =
            sightings.into_iter().map(|sighting| (sighting.description.key(), sighting)).collect();
        for key in sightings.keys() {
            self.entries.entry(*key).or_default();
        }
        for (key, entry) in &mut self.entries {
            let sighting = sightings.remove(key).filter(|it| !it.is_inhibited || entry.is_open());
            let grace = sighting.as_ref().map(|it| it.grace);
            let was_seen = std::mem::replace(&mut entry.seen, grace).is_some();
            entry.unseen_for = if sighting.is_some() { Duration::ZERO } else { entry.unseen_for + elapsed };
            if !counts || entry.is_open() || entry.unseen_for >= END_AFTER {
                entry.lasted = Duration::ZERO;
            } else if was_seen && sighting.is_some() {
                entry.lasted += elapsed;
            }
            let Some(Sighting { description, .. }) = sighting else { continue };
            entry.last_seen = now;
            // The event for the end repeats the text of the beginning.
            if !entry.is_open() || entry.record.counter.is_in_doubt || entry.record.description.is_none() {
                entry.record.description = Some(description);
            }
        }
    }

    fn record_marks(&mut self, peers: &mut [Announcer]) {
        self.marks.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        self.marks.extend(peers.iter_mut().filter_map(|peer| Some((peer.id, peer.marks.take()?))));
        // A closed counter is not taken up, or it would never expire.
        for (key, _) in self.marks.values().flatten().filter(|(_, it)| it.count % 2 == 1) {
            self.entries.entry(*key).or_default();
        }
    }

    fn record_history(&mut self, announcement: Announcement, now: Time) {
        let began = matches!(announcement, Announcement::Began(_));
        let (Announcement::Began(description) | Announcement::Ended(description)) = announcement;
        let entry = self.entries.entry(description.key()).or_default();
        entry.contradicted = (began != entry.is_open()).then_some(now);
        if began {
            entry.record.description = Some(description);
        }
    }

    /// This node's marks for its report: open alerts first, and closed counters last.
    pub(super) fn marks(&self) -> ConditionsReport {
        let mut entries = Vec::from_iter(&self.entries);
        entries.sort_by_cached_key(|(_, it)| (!it.is_open() && !it.mark.seen, !it.is_alert()));
        marks::encode(entries.into_iter().map(|(key, entry)| (*key, entry.mark)))
    }

    /// The state to be stored.
    pub(super) fn records(&self) -> Vec<(Key, Record)> {
        let counted = self.entries.iter().filter(|(_, entry)| entry.record.counter != Counter::default());
        counted.map(|(key, entry)| (*key, entry.record.clone())).collect()
    }

    /// Whether a condition is about to begin or to end, so that the next step should come soon.
    pub(super) fn is_changing(&self) -> bool {
        self.entries.values().any(|it| it.record.counter.is_in_doubt || it.seen.is_some() != it.is_open())
    }
}

impl Entry {
    /// Brings the counter up to date with the peers.
    fn merge(&mut self, peers: &[PeerMark], now: Time) {
        let was_open = self.is_open();
        self.record.counter.merge(peers, self.is_restored);
        if self.is_open() != was_open {
            self.on_change(now);
        }
        let is_contradicted = self.contradicted.take_if(|since| now.since(*since) >= BEGIN_AFTER).is_some();
        coverage::mark_if("alerts: the history contradicts the counter", || is_contradicted);
        // No node can send the all-clear, so the next sighting needs an alert of its own.
        let is_orphan = was_open
            && self.is_open()
            && self.record.description.is_none()
            && peers.iter().all(|peer| peer.has_marks && !peer.mark.seen && !peer.mark.will_end);
        self.record.counter.is_in_doubt |= is_contradicted || is_orphan;
    }

    /// Takes in what the peers see, and updates this node's mark.
    fn observe(&mut self, peers: &[PeerMark], may_end: bool, now: Time) {
        let Record { description, counter } = &self.record;
        let present = || peers.iter().filter(|peer| peer.standing != Standing::Absent);
        let is_complete = peers.iter().all(|peer| peer.standing == Standing::Reports);
        let needs_end = counter.is_open() || counter.is_in_doubt;
        // The count survives a short interruption, so the other nodes must go on waiting for this one.
        let is_interrupted = self.seen.is_none() && !self.lasted.is_zero();
        coverage::mark_if("alerts: a condition is interrupted before its alert", || is_interrupted);
        self.mark = Mark {
            seen: self.seen.is_some() || is_interrupted || self.is_inherited,
            relayed: needs_end && present().any(|peer| peer.mark.seen),
            will_end: needs_end && may_end && description.is_some(),
            ..counter.mark()
        };
        let is_seen_beyond =
            !is_complete && peers.iter().any(|it| it.standing == Standing::Reports && it.mark.relayed);
        // A node that cannot serve is not repaired by its absence.
        let may_last_elsewhere = self.kind() == Some(ConditionKind::CannotServe)
            && self.is_open()
            && peers.iter().any(|peer| peer.standing == Standing::Absent && peer.mark.seen);
        if present().any(|peer| peer.standing == Standing::Expected && peer.mark.seen) {
            // This node has run the health checks all along, but only now begins to look names up.
            self.last_seen = now + self.warm_up_time().saturating_sub(WARM_UP_TIME);
        } else if self.mark.relayed || is_seen_beyond || may_last_elsewhere || !self.mark.will_end {
            self.last_seen = self.last_seen.max(now);
        }
        if needs_end || self.mark.seen || self.contradicted.is_some() || (!is_complete && self.mark.count > 0)
        {
            self.last_needed = now;
        }
    }

    /// Whether this node must announce a beginning now, or an end.
    fn due(&self, peers: &[PeerMark], now: Time) -> Option<bool> {
        let ahead = |standing| peers.iter().filter(move |peer| peer.is_ahead && peer.standing == standing);
        let quiet_time = if self.is_flapping { END_FLAPPING_AFTER } else { END_AFTER };
        if self.mark.will_end && now.since(self.last_seen) >= quiet_time {
            // The node that has sent the alert goes first, because its local hooks expect the all-clear.
            let mut able =
                peers.iter().filter(|peer| peer.standing == Standing::Reports && peer.mark.will_end);
            let goes_first = |peer: &PeerMark| {
                if peer.mark.announced == self.mark.announced { peer.is_ahead } else { peer.mark.announced }
            };
            return (!able.any(goes_first)).then_some(false);
        }
        if self.is_open() {
            return (self.record.counter.is_in_doubt && self.seen.is_some()).then_some(true);
        }
        // A node that is ahead cannot withhold an alert for longer than an upgrade and the count of its new process take.
        let wait = match ahead(Standing::Expected).next().is_some()
            || ahead(Standing::Reports).any(|it| it.mark.seen)
        {
            true => BEGIN_AFTER + UPGRADE_TIME + BEGIN_AFTER,
            false => BEGIN_AFTER,
        };
        let is_settled = self.contradicted.is_none();
        (is_settled && self.lasted >= wait + self.seen?).then_some(true)
    }

    fn announce(&mut self, begins: bool, peers: &[PeerMark], now: Time) -> Option<Announcement> {
        debug_assert_eq!(begins, self.seen.is_some(), "an announcement agrees with what this node sees");
        let description = self.record.description.clone()?;
        self.record.counter.advance(begins, peers);
        self.record.counter.announced = true;
        self.mark = Mark { seen: begins, ..self.record.counter.mark() };
        self.on_change(now);
        Some(if begins { Announcement::Began(description) } else { Announcement::Ended(description) })
    }

    fn on_change(&mut self, now: Time) {
        self.contradicted = None;
        self.is_inherited = false;
        self.is_restored = false;
        self.last_seen = now;
        self.beginnings.extend(self.is_open().then_some(now));
        self.is_flapping = self.is_open() && self.beginnings.len() >= FLAP_THRESHOLD;
    }

    fn kind(&self) -> Option<ConditionKind> {
        ConditionKind::from_word(&self.record.description.as_ref()?.kind)
    }

    fn warm_up_time(&self) -> Duration {
        match self.kind() {
            Some(ConditionKind::NameUnresolved | ConditionKind::RequestsFail) => LONG_WARM_UP_TIME,
            _ => WARM_UP_TIME,
        }
    }

    fn is_alert(&self) -> bool {
        self.record.description.as_ref().and_then(Description::severity) == Some(Severity::Alert)
    }

    fn is_open(&self) -> bool {
        self.record.counter.is_open()
    }

    /// Forgets old beginnings, and returns whether anything is left to remember.
    fn is_needed(&mut self, now: Time) -> bool {
        self.beginnings.retain(|began| now.since(*began) < FLAP_WINDOW);
        now.since(self.last_needed) < FORGET_AFTER || !self.beginnings.is_empty()
    }
}
