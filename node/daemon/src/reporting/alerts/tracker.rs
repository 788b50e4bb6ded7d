//! Decides when this node announces the beginning and the end of a condition, so that the cluster does each once.
//! Pure: the current conditions, the other nodes' marks and `now` go in, [`Announcement`]s come out.
//!
//! | owner | becomes | when | announcement |
//! |---|---|---|---|
//! | none | this node | it has seen the condition for [`BEGIN_AFTER`] | `Began` |
//! | this node | none | no node has seen it for [`END_AFTER`] | `Ended` |
//! | none | a peer | the peer reports that it owns it, or the shared history has its `Began` | |
//! | a peer | none | the peer no longer does, or the history has its `Ended` | |
//! | a peer | this node | the peer is [`Standing::Absent`], unless it is [`View::own_loss`] | |
//! | this node | a peer, or none | the peer reports that it has taken it over, unless that was an earlier one | |
//! | this node | none | the history has a peer's `Ended` that is later than this node's `Began` | |
//! | this node | none | the history has a peer's `Ended`, but this node still sees it | `Ended`, if it is over before it begins anew |
//! | a peer | none | this node had yielded its own alert to that peer, which lets go without an `Ended` | the same |
//!
//! Of several nodes that see a condition, the first announces it ([`View::ahead`]), and owns it from then on. A node
//! that takes a condition over says so until the former owner is back and has let go, so that the end is not announced
//! twice. None of this needs a quorum, because the survivor of a pair has none. Nodes that are not connected both
//! announce: a duplicate is better than silence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_ha::coverage;
use cygnet_ha::events::{ConditionKind, Severity};
use cygnet_ha::time::Time;
use serde::{Deserialize, Serialize};

use super::marks::{self, Key, Mark, Marks};
use crate::shared::view::UPGRADE_TIME;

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
/// A peer's marks may lag behind its announcement for this long. It is less than any condition lasts.
const MARK_DELAY_MAX: Duration = Duration::from_secs(2);
const _: () = assert!(MARK_DELAY_MAX.as_millis() < BEGIN_AFTER.as_millis());
/// After a start, no condition ends for this time: the first health checks may not have failed yet.
const WARM_UP_TIME: Duration = Duration::from_secs(10);
/// The same for host names and failing requests: a lookup at silent name servers fails only after up to 30 s, and
/// requests have to fail for a while.
const LONG_WARM_UP_TIME: Duration = Duration::from_secs(40);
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
        ConditionKind::from_word(&self.kind)?.severity()
    }
}

/// A condition that this node sees now.
#[derive(Clone, Debug)]
pub(super) struct Sighting {
    pub(super) description: Description,
    /// The extra time for which the condition may last before it is announced.
    pub(super) grace: Duration,
}

/// The beginning or the end of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Announcement {
    Began(Description),
    Ended(Description),
}

impl Announcement {
    fn description(&self) -> &Description {
        let (Self::Began(description) | Self::Ended(description)) = self;
        description
    }
}

/// Another balancer's part in the announcing.
pub(super) enum Standing {
    Reports(Marks),
    /// The node restarts or is upgraded, and keeps its conditions meanwhile.
    Expected,
    Absent,
}

impl Standing {
    fn marks(&self) -> Option<&Marks> {
        if let Self::Reports(marks) = self { Some(marks) } else { None }
    }
}

/// The inputs of a step.
pub(super) struct View<'v> {
    pub(super) sightings: Vec<Sighting>,
    /// The other balancers by id.
    pub(super) peers: &'v BTreeMap<u64, Standing>,
    /// Those that announce before this node.
    pub(super) ahead: BTreeSet<u64>,
    /// The announcements that have entered the shared history since the last step, with their nodes. A node may die
    /// after an announcement, before it has sent the mark.
    pub(super) announced: Vec<(u64, Announcement)>,
    /// Whether this node's sightings count, and it may announce.
    pub(super) counts: bool,
    /// The condition that this node is lost, while it has no quorum. It cannot refute that: a silent owner may be alive and
    /// still miss it, and in a split each node would clear the other's alert.
    pub(super) own_loss: Option<Key>,
    /// Finds a condition that this node has never seen in the shared history.
    pub(super) history: &'v dyn Fn(Key) -> Option<Description>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Owner {
    Here,
    Peer(u64),
}

/// The part of a condition's state that outlives the process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// `None` if only the owner's mark is known.
    description: Option<Description>,
    /// `None` if the condition has not begun, or has ended.
    owner: Option<Owner>,
    /// The former owner, until that node knows of the take-over.
    taken_from: Option<u64>,
    /// The peers that have sent no report since this node became the owner, or had taken the condition over before. An end
    /// that one of them has announced may be that of an earlier occurrence.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unaware: BTreeSet<u64>,
    /// This node has given the condition up, and its announcement may be the last word: a peer's end may have come before
    /// it, and a successor may own only an earlier occurrence. Only a later owner's end settles that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    owes_end: bool,
}

#[derive(Debug, Default)]
struct Entry {
    record: Record,
    /// The grace period of the current sighting; `None` if this node does not see the condition now.
    seen: Option<Duration>,
    /// How long this node has seen the condition without an owner.
    lasted: Duration,
    /// When any node last saw the condition.
    last_seen: Time,
    /// The times at which the condition began within [`FLAP_WINDOW`].
    beginnings: Vec<Time>,
    is_flapping: bool,
    /// A peer's announcement that its marks may not show yet.
    announced: Option<PeerAnnouncement>,
    /// The last owner, whose end may reach the history after its mark is gone.
    last_owner: Option<Owner>,
}

#[derive(Clone, Copy, Debug)]
struct PeerAnnouncement {
    peer: u64,
    began: bool,
    received: Time,
}

/// The announced conditions of the cluster, as far as one node knows them.
#[derive(Debug)]
pub(super) struct Tracker {
    id: u64,
    started: Time,
    last_step: Time,
    entries: BTreeMap<Key, Entry>,
}

impl Tracker {
    /// Starts with the records of the previous process.
    pub(super) fn new(id: u64, records: Vec<(Key, Record)>, now: Time) -> Self {
        let entry = |(key, record)| (key, Entry { record, last_seen: now, ..Entry::default() });
        let entries = records.into_iter().map(entry).collect();
        Self { id, started: now, last_step: now, entries }
    }

    /// Takes in the current state, and returns the announcements that are due, alerts first.
    pub(super) fn step(&mut self, view: View<'_>, now: Time) -> Vec<Announcement> {
        let View { sightings, peers, ahead, announced, counts, own_loss, history } = view;
        if peers.values().all(|peer| peer.marks().is_none()) {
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
        self.record_peers(peers);
        // The history of a split arrives at once, and only the last announcement of a condition still holds.
        let announced = announced.into_iter().filter(|(node, _)| peers.contains_key(node));
        let latest: BTreeMap<Key, _> = announced.map(|it| (it.1.description().key(), it)).collect();
        for (peer, announcement) in latest.into_values() {
            self.record_announcement(peer, announcement, now);
        }
        let mut due = Vec::new();
        for (key, entry) in &mut self.entries {
            let mark = |(id, peer): (&u64, &Standing)| {
                Some((*id, peer.marks()?.get(key).copied().unwrap_or_default()))
            };
            let mut marks: BTreeMap<u64, Mark> = peers.iter().filter_map(mark).collect();
            entry.correct_late_mark(&mut marks, now);
            entry.follow_peer_marks(self.id, &marks, now);
            entry.record.taken_from.take_if(|former| !peers.contains_key(former));
            if !counts {
                continue;
            }
            match entry.record.owner {
                None if entry.is_due(&ahead, peers, &marks) => due.push(*key),
                _ if entry.must_end()
                    && entry.is_over(now)
                    && now.since(self.started) >= entry.warm_up_time() =>
                {
                    due.push(*key);
                }
                Some(Owner::Peer(id)) if own_loss == Some(*key) && peers.contains_key(&id) => {}
                Some(Owner::Peer(id)) if matches!(peers.get(&id), None | Some(Standing::Absent)) => {
                    entry.take_over(id, (peers, &marks), || history(*key), now);
                }
                _ => {}
            }
        }
        due.sort_by_cached_key(|key| !self.entries[key].is_alert());
        let due = due.iter().take(ANNOUNCEMENTS_MAX);
        let announcements = due.filter_map(|key| self.entries.get_mut(key)?.announce(peers, now)).collect();
        self.entries.retain(|_, entry| entry.is_needed(now));
        announcements
    }

    /// Keeps conditions of these `kinds` whose end cannot be seen while their subject has the condition `cause`.
    fn prolong(&mut self, sightings: &[Sighting], cause: ConditionKind, kinds: &[ConditionKind], now: Time) {
        for Sighting { description, .. } in sightings.iter().filter(|it| it.description.kind == cause.word())
        {
            for kind in kinds {
                let entry = self.entries.get_mut(&Key::of(kind.word(), &description.subject));
                entry.into_iter().filter(|it| it.record.owner.is_some()).for_each(|it| it.last_seen = now);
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
            let sighting = sightings.remove(key);
            let grace = sighting.as_ref().map(|it| it.grace);
            let was_seen = std::mem::replace(&mut entry.seen, grace).is_some();
            if !counts || entry.record.owner.is_some() || (!was_seen && entry.is_over(now)) {
                entry.lasted = Duration::ZERO;
            } else if was_seen && sighting.is_some() {
                entry.lasted += elapsed;
            }
            let Some(Sighting { description, .. }) = sighting else { continue };
            entry.last_seen = now;
            // The event for the end repeats the text of the beginning.
            if entry.record.owner.is_none() || entry.record.description.is_none() {
                entry.record.description = Some(description);
            }
        }
    }

    /// Notes the conditions that the peers own.
    fn record_peers(&mut self, peers: &BTreeMap<u64, Standing>) {
        for (key, _) in peers.values().filter_map(Standing::marks).flatten().filter(|(_, mark)| mark.owned) {
            self.entries.entry(*key).or_default();
        }
    }

    /// Notes that a peer has announced the beginning or the end of a condition.
    fn record_announcement(&mut self, peer: u64, announcement: Announcement, now: Time) {
        let began = matches!(announcement, Announcement::Began(_));
        let (Announcement::Began(description) | Announcement::Ended(description)) = announcement;
        let entry = self.entries.entry(description.key()).or_default();
        // An owner yields only to a mark: the peer may have let go since, and then no node would announce the end.
        let is_rival = began && entry.record.owner == Some(Owner::Here);
        coverage::mark_if("alerts: an owner reads a rival's alert", || is_rival);
        entry.announced = (!is_rival).then_some(PeerAnnouncement { peer, began, received: now });
        entry.record.owes_end &= began || entry.last_owner != Some(Owner::Peer(peer));
        match entry.record {
            Record { owner: None, taken_from: None, .. } if began => {
                (entry.record.owner, entry.record.description) = (Some(Owner::Peer(peer)), Some(description));
            }
            Record { owner: Some(Owner::Peer(_)), .. } if !began => entry.record.owner = None,
            // The peer has cleared it in this node's absence, so it needs a new alert, now or when it is seen again.
            Record { owner: Some(Owner::Here), .. }
                if !began && (entry.seen.is_some() || !entry.may_be_later()) =>
            {
                coverage::mark_if("alerts: a returning owner reads the all-clear before its checks", || {
                    entry.seen.is_none()
                });
                entry.let_go(None);
            }
            _ => {}
        }
    }

    /// This node's marks for its report, alerts first.
    pub(super) fn marks(&self) -> String {
        let (alerts, others): (Vec<_>, Vec<_>) = self.entries.iter().partition(|(_, entry)| entry.is_alert());
        marks::encode(alerts.into_iter().chain(others).map(|(key, entry)| (*key, entry.mark())))
    }

    /// The state to be stored.
    pub(super) fn records(&self) -> Vec<(Key, Record)> {
        let open = self.entries.iter().filter(|(_, entry)| entry.is_open());
        open.map(|(key, entry)| (*key, entry.record.clone())).collect()
    }

    /// Whether a condition is about to begin or to end, so that the next step should come soon.
    pub(super) fn is_changing(&self) -> bool {
        self.entries.values().any(|it| it.is_end_owed() || it.seen.is_some() != it.record.owner.is_some())
    }
}

impl Entry {
    fn mark(&self) -> Mark {
        let Record { owner, taken_from, .. } = self.record;
        // The count survives a short interruption, so the other nodes must go on waiting for this one.
        let seen = self.seen.is_some() || !self.lasted.is_zero();
        coverage::mark_if("alerts: a condition is interrupted before its alert", || {
            seen && self.seen.is_none()
        });
        Mark { seen, owned: owner == Some(Owner::Here), taken: taken_from.is_some() }
    }

    /// Lets a peer's recent announcement prevail over its mark.
    fn correct_late_mark(&mut self, marks: &mut BTreeMap<u64, Mark>, now: Time) {
        self.announced.take_if(|announced| now.since(announced.received) > MARK_DELAY_MAX);
        if let Some(PeerAnnouncement { peer, began, .. }) = self.announced
            && let Some(mark) = marks.get_mut(&peer)
        {
            mark.owned = began;
        }
    }

    /// Adjusts the ownership to the marks of the peers that report now.
    fn follow_peer_marks(&mut self, here: u64, marks: &BTreeMap<u64, Mark>, now: Time) {
        let own = self.mark();
        // Of two owners, one that has taken over stays, and otherwise the one with the lower id.
        let prevails = |(id, mark): (&u64, &Mark)| match mark.owned {
            true => (mark.taken, here) > (own.taken, *id),
            // A condition that is still seen is announced anew, and any other one needs its own end.
            false => mark.taken && (own.seen || !self.record.unaware.contains(id)),
        };
        let has_let_go = |id: &u64| marks.get(id).is_some_and(|mark| !mark.owned);
        // A node that has just returned still claims what another one has taken over.
        let owners = marks.iter().filter(|(_, mark)| mark.owned);
        coverage::mark_if("alerts: a third node sees a returning owner and its successor", || {
            owners.clone().next().is_some_and(|(_, first)| !first.taken)
                && owners.clone().any(|(_, mark)| mark.taken)
        });
        let other = owners.min_by_key(|(_, mark)| !mark.taken).map(|(id, _)| Owner::Peer(*id));
        match self.record.owner {
            Some(Owner::Here) if !marks.iter().any(prevails) => {}
            Some(Owner::Here) => self.let_go(other),
            Some(Owner::Peer(id)) if other.is_none() && !has_let_go(&id) => {}
            // The former owner has yet to learn that the condition has ended.
            None if own.taken => {}
            _ => self.record.owner = other,
        }
        self.record.taken_from.take_if(|former| has_let_go(former));
        let is_owner = self.record.owner == Some(Owner::Here);
        self.record.unaware.retain(|id| is_owner && marks.get(id).is_none_or(|mark| mark.taken));
        self.record.owes_end &= !is_owner;
        self.last_owner = self.record.owner.or(self.last_owner);
        let awaits_successor = self.record.owes_end && self.record.owner.is_some();
        let is_tracked = self.record.owner.is_some() || self.record.owes_end;
        if awaits_successor || is_tracked && marks.values().any(|mark| mark.seen) {
            self.last_seen = now;
        }
    }

    /// Gives the condition up, because a peer has taken it over or ended it.
    fn let_go(&mut self, successor: Option<Owner>) {
        self.record.owes_end = (successor.is_some() || self.seen.is_some()) && self.may_be_later();
        coverage::mark_if("alerts: an owner yields, and may still owe the all-clear", || {
            self.record.owes_end && successor.is_some()
        });
        (self.record.owner, self.record.taken_from) = (successor, None);
    }

    /// Whether this node's alert may have come after a peer's all-clear.
    fn may_be_later(&self) -> bool {
        !self.beginnings.is_empty() || !self.record.unaware.is_empty()
    }

    fn must_end(&self) -> bool {
        self.record.owner == Some(Owner::Here) || self.is_end_owed()
    }

    fn is_end_owed(&self) -> bool {
        self.record.owes_end && self.record.owner.is_none()
    }

    /// Takes the condition over from a silent owner. Without a description its end cannot be announced, so it stays
    /// with that node for as long as it is a member.
    fn take_over(
        &mut self,
        from: u64,
        (peers, marks): (&BTreeMap<u64, Standing>, &BTreeMap<u64, Mark>),
        describe: impl Fn() -> Option<Description>,
        now: Time,
    ) {
        self.record.description = self.record.description.take().or_else(describe);
        if self.record.description.is_some() {
            (self.record.owner, self.record.taken_from) = (Some(Owner::Here), Some(from));
            self.record.unaware = silent(peers);
            self.record.unaware.extend(marks.iter().filter(|(_, mark)| mark.taken).map(|(id, _)| *id));
            coverage::mark_if("alerts: a take-over follows that of an earlier alert", || {
                marks.values().any(|mark| mark.taken)
            });
            // This node has run the health checks all along, but only now begins to look names up.
            self.last_seen = now + self.warm_up_time().saturating_sub(WARM_UP_TIME);
        } else if !peers.contains_key(&from) {
            self.record.owner = None;
        }
    }

    /// Whether the condition has lasted long enough, and no other node is about to announce it. A node that is `ahead`
    /// goes first, but cannot withhold an alert for longer than an upgrade and the count of its new process take.
    fn is_due(
        &self,
        ahead: &BTreeSet<u64>,
        peers: &BTreeMap<u64, Standing>,
        marks: &BTreeMap<u64, Mark>,
    ) -> bool {
        let goes_first = |id: &u64| {
            matches!(peers.get(id), Some(Standing::Expected)) || marks.get(id).is_some_and(|mark| mark.seen)
        };
        let wait = match ahead.iter().any(goes_first) {
            true => BEGIN_AFTER + UPGRADE_TIME + BEGIN_AFTER,
            false => BEGIN_AFTER,
        };
        !marks.values().any(|mark| mark.taken) && self.seen.is_some_and(|grace| self.lasted >= wait + grace)
    }

    fn is_over(&self, now: Time) -> bool {
        now.since(self.last_seen) >= if self.is_flapping { END_FLAPPING_AFTER } else { END_AFTER }
    }

    fn warm_up_time(&self) -> Duration {
        let kind = self.record.description.as_ref().and_then(|it| ConditionKind::from_word(&it.kind));
        match kind {
            Some(ConditionKind::NameUnresolved | ConditionKind::RequestsFail) => LONG_WARM_UP_TIME,
            _ => WARM_UP_TIME,
        }
    }

    /// Begins the condition, or ends it if it has begun.
    fn announce(&mut self, peers: &BTreeMap<u64, Standing>, now: Time) -> Option<Announcement> {
        let description = self.record.description.clone()?;
        debug_assert!(
            !matches!(self.record.owner, Some(Owner::Peer(_))),
            "a peer's condition is left to that peer"
        );
        coverage::mark_if("alerts: a former owner sends the all-clear", || {
            self.is_end_owed() && self.seen.is_none()
        });
        let owes_end = std::mem::take(&mut self.record.owes_end);
        if self.record.owner.take().is_some() || (owes_end && self.seen.is_none()) {
            debug_assert!(self.seen.is_none(), "no all-clear while this node sees the condition");
            self.is_flapping = false;
            return Some(Announcement::Ended(description));
        }
        debug_assert!(self.seen.is_some(), "no alert unless this node sees the condition");
        self.record.owner = Some(Owner::Here);
        self.record.unaware = silent(peers);
        self.beginnings.push(now);
        self.is_flapping = self.beginnings.len() >= FLAP_THRESHOLD;
        Some(Announcement::Began(description))
    }

    fn is_alert(&self) -> bool {
        self.record.description.as_ref().and_then(Description::severity) == Some(Severity::Alert)
    }

    fn is_open(&self) -> bool {
        self.record.owner.is_some() || self.record.taken_from.is_some() || self.record.owes_end
    }

    /// Forgets old beginnings, and returns whether anything is left to remember.
    fn is_needed(&mut self, now: Time) -> bool {
        self.beginnings.retain(|began| now.since(*began) < FLAP_WINDOW);
        self.is_open() || !self.is_over(now) || !self.beginnings.is_empty() || self.announced.is_some()
    }
}

fn silent(peers: &BTreeMap<u64, Standing>) -> BTreeSet<u64> {
    peers.iter().filter(|(_, peer)| peer.marks().is_none()).map(|(id, _)| *id).collect()
}
