//! The election for one virtual address, pure: adverts and the time go in, actions come out.
//!
//! VRRP and CARP have the same three states, and the same additions of ours; this is the machine of both. What differs is in [`vrrp`] and
//! [`carp`]: the timers, what is advertised, and which of two is the better one. The diagrams are there, too.

pub mod carp;
mod cluster;
mod reason;
pub mod vrrp;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::wire::Message;

pub use reason::{Rank, Reason};

use super::Role;
use crate::time::Time;

/// Who finds its timer less late than this was not frozen but waits for a CPU: a busy machine without real-time scheduling
/// keeps a thread waiting that long now and then, and with short intervals the time that a Backup waits (36 ms at 10 ms) is
/// less.
pub const STALL_MIN: Duration = Duration::from_millis(200);

/// Minimum time between two responses to foreign claims: the shortest interval of VRRP. A flood of claims causes at
/// most 100 adverts and announcements a second; the response to a claim within the pause is sent at its end.
pub const CLAIM_RESPONSE_SPACING: Duration = Duration::from_millis(10);

/// Whoever hands over to us advertises until it hears us: for so long, or an interval if that is less, its adverts may have crossed
/// ours. Its elections may be late by some tens of milliseconds on a busy machine, hardly by more.
pub const CROSSING_MAX: Duration = Duration::from_millis(200);

/// The router that has handed over to us, and until when its adverts count as stale.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Predecessor {
    from: IpAddr,
    until: Time,
}

impl Predecessor {
    fn new(now: Time, from: IpAddr, interval: Duration) -> Self {
        Self { from, until: now + interval.min(CROSSING_MAX) }
    }

    /// Whether an advert is no claim: it was on its way when we took over.
    fn is_from_before(self, now: Time, source: IpAddr) -> bool {
        source == self.from && now < self.until
    }
}

/// What the driver is to do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send this advert.
    Send(Message),
    /// Announce the address again (gratuitous ARP): somebody else claimed it, or has just let go of it.
    Announce,
    /// Hold the address from now on, and announce it.
    BecomeActive(Reason),
    /// Do not hold the address. Also said when a Backup restarts its timer after it was frozen.
    BecomeStandby(Reason),
    /// Take no part.
    BecomeDown(Reason),
}

/// Measures how long only a worse holder has advertised. It is preempted after a delay (keepalived's preempt_delay), so
/// that a node that has just come back does not take the address before it has settled.
#[derive(Clone, Copy, Debug, Default)]
struct PreemptTimer {
    since: Option<Time>,
    /// So much longer: the holder knows that it is worse, and hands over by itself.
    grace: Duration,
    /// No holder is preempted, because its connections would break.
    is_deferred: bool,
}

impl PreemptTimer {
    /// A worse holder is heard: whether it is still to be left alone.
    fn lasts(&mut self, now: Time, delay: Duration) -> bool {
        if self.is_deferred {
            self.end();
            return true;
        }
        now.since(*self.since.get_or_insert(now)) < delay + self.grace
    }

    /// Another one is heard, or none.
    fn end(&mut self) {
        self.since = None;
    }
}

/// A Backup's takeover that waits for consent, because its group moves as one ([`crate::vip::group`]).
#[derive(Clone, Debug)]
struct TakeoverRequest {
    reason: Reason,
    /// The timer runs on, so that a freeze is noticed.
    again: Time,
}

/// The settings of an election in the terms of its protocol.
#[derive(Clone, Debug)]
pub enum Spoken {
    /// Of version 2 or 3.
    Vrrp(vrrp::Settings),
    /// Of CARP.
    Carp(carp::Settings),
}

/// What only one of the protocols has.
#[derive(Clone, Debug)]
enum Rules {
    Vrrp(vrrp::Router),
    Carp(carp::Host),
}

/// The same of either protocol.
macro_rules! both {
    ($rules:expr, $its:ident => $what:expr) => {
        match $rules {
            Rules::Vrrp($its) => $what,
            Rules::Carp($its) => $what,
        }
    };
}

/// The state, with the timer that runs in it. VRRP calls the first Initialize, CARP calls the last Master.
#[derive(Clone, Debug)]
enum State {
    Down,
    Backup(Backup),
    Active(Active),
}

#[derive(Clone, Debug, Default)]
struct Backup {
    /// When the timer was set.
    set: Time,
    /// Whose advert set it.
    heard: Option<IpAddr>,
    /// The Active router resigned: the timer runs for the skew only.
    resigned: Option<IpAddr>,
    /// It would take over, but has to ask.
    wish: Option<TakeoverRequest>,
    /// VRRP: the last advert that was ignored because its priority is lower than ours.
    lower: Option<(IpAddr, u8)>,
    /// VRRP: it was kept waiting, and listens until then before it acts; so often since the timer was set.
    listens: Option<Time>,
    delays: u8,
    /// CARP: that host was our equal, and may have given way to us at the same moment. A BSD does so whoever the other is, and ucarp has
    /// another order of addresses.
    equal: bool,
}

impl Backup {
    fn new(set: Time, heard: Option<IpAddr>) -> Self {
        Self { set, heard, ..Self::default() }
    }
}

#[derive(Clone, Debug, Default)]
struct Active {
    advert_due: Time,
    /// Before this time no claim is answered.
    answer_not_before: Time,
    /// A claim came within the pause; it is answered when the pause is over.
    answer_owed: bool,
    /// We were frozen, by so much, and listen until `advert_due` whether somebody has taken over.
    frozen: Option<Duration>,
    /// Whom we have asked to take over.
    successor: Option<IpAddr>,
    /// Who has asked us.
    giver: Option<Predecessor>,
    /// VRRP: the shorter interval from before, and for how many adverts it still counts.
    former: Option<(Duration, u8)>,
    /// CARP: an equal that does not give way to us.
    insists: Option<carp::Insists>,
}

impl Active {
    /// Until the advert after the one that is due.
    fn pace(&mut self, interval: Duration) -> Duration {
        let Some((former, left)) = self.former.take() else { return interval };
        self.former = Some((former, left - 1)).filter(|(_, left)| *left > 0);
        former
    }
}

/// One virtual router of this node.
#[derive(Clone, Debug)]
pub struct Speaker {
    rules: Rules,
    state: State,
    /// We have handed over on purpose, or could not keep it: who has it now is not preempted.
    stands_back: bool,
    preempt_timer: PreemptTimer,
    /// It does not take over before it is told to.
    asks: bool,
}

impl Speaker {
    /// One that takes no part yet.
    #[must_use]
    pub fn new(settings: Spoken) -> Self {
        let rules = match settings {
            Spoken::Vrrp(settings) => Rules::Vrrp(vrrp::Router::new(settings)),
            Spoken::Carp(settings) => Rules::Carp(carp::Host::new(settings)),
        };
        let preempt_timer = PreemptTimer::default();
        Self { rules, state: State::Down, stands_back: false, preempt_timer, asks: false }
    }

    /// The role, in this program's terms.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.state {
            State::Down => Role::Down,
            State::Backup(_) => Role::Standby,
            State::Active(_) => Role::Active,
        }
    }

    /// Active, but silent: it was frozen, for so long, and listens whether somebody has taken over.
    #[must_use]
    pub fn listens(&self) -> Option<Duration> {
        if let State::Active(active) = &self.state { active.frozen } else { None }
    }

    /// When [`Speaker::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match &self.state {
            State::Down => None,
            State::Backup(Backup { wish: Some(wish), .. }) => Some(wish.again),
            State::Backup(backup) => {
                Some((backup.set + self.wait(backup)).max(backup.listens.unwrap_or_default()))
            }
            State::Active(active) if active.answer_owed => {
                Some(active.advert_due.min(active.answer_not_before))
            }
            State::Active(active) => Some(active.advert_due),
        }
    }

    /// Joins the election. Does nothing when it has joined.
    pub fn start(&mut self, now: Time) -> Vec<Action> {
        if self.role() != Role::Down {
            return Vec::new();
        }
        if self.is_owner() {
            return self.become_active(now, Reason::Owner);
        }
        self.forget_interval();
        // Whoever was away has heard nobody meanwhile.
        self.preempt_timer.end();
        self.state = State::Backup(Backup::new(now, None));
        vec![Action::BecomeStandby(Reason::Started)]
    }

    /// Joins as Active, because another process of this node is: to the others it is one router that advertises all the while.
    pub fn succeed(&mut self, now: Time) -> Vec<Action> {
        if self.role() == Role::Down { self.become_active(now, Reason::Succeeds) } else { Vec::new() }
    }

    /// Leaves the election; who is Active resigns. The address goes first, then the advert; `why` comes from the holder.
    pub fn stop(&mut self, why: &str) -> Vec<Action> {
        self.stands_back = false;
        if self.role() == Role::Down {
            return Vec::new();
        }
        let resigns = self.resigns();
        self.state = State::Down;
        std::iter::once(Action::BecomeDown(Reason::Withdrawn(why.to_owned()))).chain(resigns).collect()
    }

    /// What it would say if it ended now, if it holds the address: for somebody who says it should this process be killed.
    #[must_use]
    pub fn resignation(&self) -> Option<Message> {
        let State::Active(_) = self.state else { return None };
        both!(&self.rules, rules => rules.resignation())
    }

    /// A valid advert from another router; one of another protocol is nobody's.
    pub fn advert(&mut self, now: Time, source: IpAddr, message: &Message) -> Vec<Action> {
        match message {
            Message::Vrrp(advert) => self.vrrp_advert(now, source, advert),
            Message::Carp(advert) => self.carp_advert(now, source, advert),
        }
    }

    /// The time that [`Speaker::poll_timeout`] named has come. Harmless if it has not.
    pub fn timeout(&mut self, now: Time) -> Vec<Action> {
        let mut actions = self.notice_a_stall(now);
        if self.poll_timeout().is_none_or(|due| now < due) {
            return actions;
        }
        let State::Backup(backup) = &self.state else {
            actions.extend(self.advert_timer(now));
            return actions;
        };
        let reason = match (backup.resigned, backup.lower) {
            (Some(source), _) => Reason::Resigned(source),
            (None, Some((from, priority))) => Reason::Preempts { from, priority },
            (None, None) => Reason::Silence { last: backup.heard, waited: now.since(backup.set) },
        };
        if !self.is_late(now) || !self.kept_waiting(now) {
            actions.extend(self.elected(now, reason));
        }
        actions
    }

    /// Changes the priority of a running election (1..=255). An Active router tells at once, so that a better one need not wait; the
    /// timer of a Backup runs on from where it was set, with the new skew, unless it was to preempt a router that is as good by now.
    pub fn set_priority(&mut self, now: Time, priority: u8) -> Vec<Action> {
        if !both!(&mut self.rules, rules => rules.set_priority(priority)) {
            return Vec::new();
        }
        self.stands_back = false;
        if let State::Backup(backup) = &mut self.state
            && let Some((source, _)) = backup.lower.filter(|(_, theirs)| *theirs >= priority)
        {
            *backup = Backup::new(now, Some(source));
        }
        self.advertise_rank(now)
    }

    /// An Active router advertises at once, unless it was frozen and claims nothing yet.
    fn advertise_rank(&mut self, now: Time) -> Vec<Action> {
        let next = now + self.interval();
        match &mut self.state {
            State::Active(active) if active.frozen.is_none() => {
                active.advert_due = next;
                self.own_advert().into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Takes over what of these settings may change while the election runs. Identifier and addresses are those of another election;
    /// source and priority have functions of their own: these count for nothing here.
    pub fn retune(&mut self, now: Time, new: Spoken) -> Vec<Action> {
        let mut actions = self.notice_a_stall(now);
        let other_advert = match new {
            Spoken::Vrrp(new) => self.retune_vrrp(now, new),
            Spoken::Carp(new) => self.retune_carp(now, new),
        };
        if other_advert && self.role() == Role::Active && self.listens().is_none() {
            actions.extend(self.own_advert());
        }
        actions
    }

    /// Preemption and its delay are this router's own: nobody else knows of them.
    fn set_preemption(&mut self, now: Time, preempt: bool, delay: Duration) {
        let (before, delay_before) = both!(&mut self.rules, rules => {
            let settings = &mut rules.settings;
            (
                std::mem::replace(&mut settings.preempt, preempt),
                std::mem::replace(&mut settings.preempt_delay, delay),
            )
        });
        if !preempt {
            self.preempt_timer.end();
        }
        let patient = (before && !preempt) || delay > delay_before;
        // Whoever is about to preempt goes on as a Backup of the one that it would have preempted.
        if patient
            && !self.is_owner()
            && let State::Backup(backup) = &mut self.state
        {
            let wish = backup.wish.as_ref().map(|wish| &wish.reason);
            let worse = match wish {
                Some(Reason::PreemptsRank { from, .. }) => Some(*from),
                _ => backup.lower.map(|(source, _)| source),
            };
            if worse.is_some() {
                *backup = Backup::new(now, worse);
            }
        }
    }

    /// Our own address on the interface has changed.
    pub fn set_source(&mut self, source: IpAddr) {
        both!(&mut self.rules, rules => rules.settings.source = source);
    }

    /// Between two adverts.
    fn interval(&self) -> Duration {
        both!(&self.rules, rules => rules.interval())
    }

    /// What a router that is not as good waits longer.
    fn skew(&self) -> Duration {
        both!(&self.rules, rules => rules.skew())
    }

    /// How long a Backup waits for the next advert.
    fn down_interval(&self) -> Duration {
        both!(&self.rules, rules => rules.down_interval())
    }

    fn wait(&self, backup: &Backup) -> Duration {
        match () {
            () if backup.resigned.is_some() => self.skew(),
            () if backup.equal => self.interval() * 3 / 2,
            () => self.down_interval(),
        }
    }

    /// Not if it cannot be signed.
    fn own_advert(&mut self) -> Option<Action> {
        both!(&mut self.rules, rules => rules.own_advert()).map(Action::Send)
    }

    /// The advert with which an Active router lets go.
    fn resigns(&mut self) -> Option<Action> {
        let State::Active(_) = self.state else { return None };
        both!(&mut self.rules, rules => rules.resigns()).map(Action::Send)
    }

    /// This process did not run, for so long: whoever was Backup may have taken over.
    pub fn frozen(&mut self, now: Time, late: Duration) -> Vec<Action> {
        let next = now + self.interval();
        match &mut self.state {
            State::Down => Vec::new(),
            State::Backup(backup) => {
                *backup = Backup::new(now, None);
                self.preempt_timer.end();
                vec![Action::BecomeStandby(Reason::Stalled { late })]
            }
            State::Active(active) => {
                (active.advert_due, active.answer_owed, active.frozen) = (next, false, Some(late));
                Vec::new()
            }
        }
    }

    /// A timer that is overdue by more than a Backup waits says that we did not run. Whoever was Backup may have taken over by now, so
    /// the old timers are worth nothing.
    fn notice_a_stall(&mut self, now: Time) -> Vec<Action> {
        let Some(due) = self.poll_timeout() else { return Vec::new() };
        let late = now.since(due);
        if late <= self.down_interval().max(STALL_MIN) { Vec::new() } else { self.frozen(now, late) }
    }

    /// What an Active router does because of an advert that is no claim. `None`: it is one.
    fn unless_claim(&mut self, now: Time, source: IpAddr, resigns: bool) -> Option<Vec<Action>> {
        let State::Active(Active { frozen, giver, successor, .. }) = self.state else {
            return Some(Vec::new());
        };
        if resigns {
            return Some(self.respond_to_claim(now, true));
        }
        if frozen.is_none() && giver.is_some_and(|giver| giver.is_from_before(now, source)) {
            return Some(Vec::new());
        }
        let (reason, last_word) = match frozen {
            // Somebody holds the address since then. Our kernel answered ARP for it all the while: the new holder announces again when it
            // hears that we resign.
            Some(late) => (Reason::Stalled { late }, self.resigns()),
            None if successor == Some(source) => {
                self.stands_back = true;
                (Reason::HandedOver(source), None)
            }
            None => return None,
        };
        self.state = State::Backup(Backup::new(now, Some(source)));
        Some(std::iter::once(Action::BecomeStandby(reason)).chain(last_word).collect())
    }

    /// Responds to a worse router that claims or releases the address: the advert corrects that router, and the
    /// announcement the hosts' caches.
    fn respond_to_claim(&mut self, now: Time, restart: bool) -> Vec<Action> {
        let next = now + self.interval();
        let State::Active(active) = &mut self.state else { return Vec::new() };
        if now < active.answer_not_before {
            active.answer_owed = true;
            return Vec::new();
        }
        (active.answer_not_before, active.answer_owed) = (now + CLAIM_RESPONSE_SPACING, false);
        if restart {
            active.advert_due = next;
        }
        std::iter::once(Action::Announce).chain(self.own_advert()).collect()
    }

    /// Nobody better is there: takes over, or asks for leave.
    fn elected(&mut self, now: Time, reason: Reason) -> Vec<Action> {
        if !self.asks {
            return self.become_active(now, reason);
        }
        let again = now + self.down_interval();
        if let State::Backup(backup) = &mut self.state {
            backup.wish = Some(TakeoverRequest { reason, again });
        }
        Vec::new()
    }

    fn become_active(&mut self, now: Time, reason: Reason) -> Vec<Action> {
        self.stands_back = false;
        self.preempt_timer.end();
        self.forget_interval();
        let advert_due = now + self.interval();
        self.state = State::Active(Active { advert_due, answer_not_before: now, ..Active::default() });
        // The holder adds and announces the address before the advert goes out; RFC 9568 has the advert first, but a router that cannot
        // add the address must not have claimed it.
        std::iter::once(Action::BecomeActive(reason)).chain(self.own_advert()).collect()
    }

    /// An advert is due, or the answer that is owed.
    fn advert_timer(&mut self, now: Time) -> Vec<Action> {
        let interval = self.interval();
        let State::Active(active) = &mut self.state else { return Vec::new() };
        let mut announces = active.answer_owed && active.answer_not_before <= now;
        if announces {
            (active.answer_not_before, active.answer_owed) = (now + CLAIM_RESPONSE_SPACING, false);
        }
        if active.advert_due <= now {
            // From the time that it was due, so that small delays do not add up; unless one is missed altogether.
            let pace = active.pace(interval);
            let steady = active.advert_due + pace;
            active.advert_due = if steady > now { steady } else { now + pace };
            // Nobody took over while we were frozen; hosts may have lost us all the same.
            announces |= active.frozen.take().is_some();
        }
        announces.then_some(Action::Announce).into_iter().chain(self.own_advert()).collect()
    }
}
