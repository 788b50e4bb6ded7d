//! The election for one virtual address, pure: adverts and the time go in, actions come out.
//!
//! VRRP and CARP have the same three states, and the same additions of ours; this is the machine of both. The
//! differences are in [`vrrp`] and [`carp`]: the timers, the adverts, and the ranking of two routers. The diagrams
//! are there, too.

pub mod carp;
mod cluster;
mod reason;
pub(super) mod settings;
pub mod vrrp;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::wire::Message;

pub use cluster::Preemption;
pub use reason::{Rank, Reason};

use super::role::Role;

/// A timer that is less late than this was delayed by the scheduler, not by a freeze. That happens on a busy machine
/// without real-time scheduling, and may exceed the time that a Backup waits (36 ms at an interval of 10 ms).
pub const STALL_MIN: Duration = Duration::from_millis(200);

/// Minimum time between two responses to foreign claims: the shortest interval of VRRP. A flood of claims causes at
/// most 100 adverts and announcements a second; the response to a claim within the pause is sent at its end.
pub const CLAIM_RESPONSE_SPACING: Duration = Duration::from_millis(10);

/// An action for the driver. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send this advert.
    Send(Message),
    /// Announce the address again (gratuitous ARP): another router has claimed it, or has just released it.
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
    /// Extra time in which a holder that knows that it is worse can move the address.
    grace: Duration,
    preemption: Preemption,
}

impl PreemptTimer {
    /// Handles a worse holder's advert. True while that holder must not be preempted yet.
    fn lasts(&mut self, now: Time, delay: Duration) -> bool {
        if self.preemption != Preemption::Allowed {
            self.end();
            return true;
        }
        now.since(*self.since.get_or_insert(now)) < delay + self.grace
    }

    /// Resets the timer, because the holder has changed or is gone.
    fn end(&mut self) {
        self.since = None;
    }
}

/// A Backup's takeover that waits for consent, because its group moves as one ([`super::sync_group`]).
#[derive(Clone, Debug)]
struct TakeoverRequest {
    reason: Reason,
    /// The timer runs on, so that a freeze is noticed.
    again: Time,
}

/// The settings of an election in the terms of its protocol.
#[derive(Clone, Debug)]
pub enum ProtocolSettings {
    /// VRRP version 2 or 3.
    Vrrp(vrrp::Settings),
    /// CARP.
    Carp(carp::Settings),
}

/// The protocol-specific state.
#[derive(Clone, Debug)]
enum ProtocolState {
    Vrrp(vrrp::Router),
    Carp(carp::Host),
}

/// Evaluates one expression for either protocol.
macro_rules! both {
    ($rules:expr, $its:ident => $what:expr) => {
        match $rules {
            ProtocolState::Vrrp($its) => $what,
            ProtocolState::Carp($its) => $what,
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
    /// The source of the advert that set the timer.
    heard: Option<IpAddr>,
    /// The Active router resigned: the timer runs for the skew only.
    resigned: Option<IpAddr>,
    /// A takeover that waits for the group's consent.
    request: Option<TakeoverRequest>,
    /// VRRP: the last advert that was ignored because its priority is lower than ours.
    lower: Option<(IpAddr, u8)>,
    /// VRRP: after a stall, the router listens until then before it acts; and the number of such extensions since the
    /// timer was set.
    listens: Option<Time>,
    delays: u8,
    /// CARP: that host was our equal, and may have given way to us at the same moment. A BSD gives way to any equal,
    /// and ucarp has another order of addresses.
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
    /// The earliest time for the next response to a claim.
    respond_not_before: Time,
    /// A claim came within the pause, and gets a response when the pause ends.
    response_pending: bool,
    /// The length of a freeze, after which we listen until `advert_due` for a router that has taken over.
    frozen: Option<Duration>,
    /// The router that we are moving the address to.
    new_holder: Option<IpAddr>,
    /// VRRP: the shorter interval from before, and for how many adverts it still counts.
    former: Option<(Duration, u8)>,
    /// CARP: an equal that does not give way to us.
    insists: Option<carp::Insists>,
}

impl Active {
    /// The time from the advert that is due to the next one.
    fn pace(&mut self, interval: Duration) -> Duration {
        let Some((former, left)) = self.former.take() else { return interval };
        self.former = Some((former, left - 1)).filter(|(_, left)| *left > 0);
        former
    }
}

/// One virtual router of this node.
#[derive(Clone, Debug)]
pub struct Election {
    rules: ProtocolState,
    state: State,
    /// We have moved the address away on purpose, or could not keep the address, so its holder is not preempted.
    stands_back: bool,
    preempt_timer: PreemptTimer,
    /// A takeover needs the group's consent.
    needs_consent: bool,
}

impl Election {
    /// An election in the state Initialize.
    #[must_use]
    pub fn new(settings: ProtocolSettings) -> Self {
        let rules = match settings {
            ProtocolSettings::Vrrp(settings) => ProtocolState::Vrrp(vrrp::Router::new(settings)),
            ProtocolSettings::Carp(settings) => ProtocolState::Carp(carp::Host::new(settings)),
        };
        let preempt_timer = PreemptTimer::default();
        Self { rules, state: State::Down, stands_back: false, preempt_timer, needs_consent: false }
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

    /// The length of a freeze after which this Active router silently listens for another that has taken over.
    #[must_use]
    pub fn listens(&self) -> Option<Duration> {
        if let State::Active(active) = &self.state { active.frozen } else { None }
    }

    /// When [`Election::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match &self.state {
            State::Down => None,
            State::Backup(Backup { request: Some(request), .. }) => Some(request.again),
            State::Backup(backup) => {
                Some((backup.set + self.down_timer(backup)).max(backup.listens.unwrap_or_default()))
            }
            State::Active(active) if active.response_pending => {
                Some(active.advert_due.min(active.respond_not_before))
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
        // The router received no adverts while it was out of the election.
        self.preempt_timer.end();
        self.state = State::Backup(Backup::new(now, None));
        vec![Action::BecomeStandby(Reason::Started)]
    }

    /// Joins as Active, because another process of this node is: other routers see one router that advertises without
    /// a gap.
    pub fn start_as_active(&mut self, now: Time) -> Vec<Action> {
        if self.role() == Role::Down { self.become_active(now, Reason::Upgraded) } else { Vec::new() }
    }

    /// Leaves the election; an Active router resigns. The address goes first, then the advert; `why` comes from the
    /// holder.
    pub fn stop(&mut self, why: &str) -> Vec<Action> {
        self.stands_back = false;
        if self.role() == Role::Down {
            return Vec::new();
        }
        let resigns = self.resigns();
        self.state = State::Down;
        std::iter::once(Action::BecomeDown(Reason::Withdrawn(why.to_owned()))).chain(resigns).collect()
    }

    /// The resignation advert of an Active router, for the guard to send if this process is killed.
    #[must_use]
    pub fn resignation(&self) -> Option<Message> {
        let State::Active(_) = self.state else { return None };
        both!(&self.rules, rules => rules.resignation())
    }

    /// Handles another router's valid advert. One of another protocol is ignored.
    pub fn advert(&mut self, now: Time, source: IpAddr, message: &Message) -> Vec<Action> {
        match message {
            Message::Vrrp(advert) => self.vrrp_advert(now, source, advert),
            Message::Carp(advert) => self.carp_advert(now, source, advert),
        }
    }

    /// Runs the timers. Call it at [`Election::poll_timeout`]; an earlier call is harmless.
    pub fn timeout(&mut self, now: Time) -> Vec<Action> {
        let mut actions = self.detect_stall(now);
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

    /// Changes the priority of a running election (1..=255). An Active router advertises at once, so that a better
    /// one need not wait; the timer of a Backup runs on from where it was set, with the new skew, unless it was to
    /// preempt a router that is as good by now.
    pub fn set_priority(&mut self, now: Time, priority: u8) -> Vec<Action> {
        if !both!(&mut self.rules, rules => rules.set_priority(priority)) {
            return Vec::new();
        }
        if let State::Backup(backup) = &mut self.state
            && let Some((source, _)) = backup.lower.filter(|(_, theirs)| *theirs >= priority)
        {
            *backup = Backup::new(now, Some(source));
        }
        self.advertise_now(now)
    }

    /// An Active router advertises at once, unless it was frozen and claims nothing yet.
    pub fn advertise_now(&mut self, now: Time) -> Vec<Action> {
        let next = now + self.interval();
        match &mut self.state {
            State::Active(active) if active.frozen.is_none() => {
                active.advert_due = next;
                self.own_advert().into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Applies the settings that may change while the election runs. Ignores the identifier, which defines
    /// the election, and source and priority, which have their own setters.
    pub fn retune(&mut self, now: Time, new: ProtocolSettings) -> Vec<Action> {
        let mut actions = self.detect_stall(now);
        let other_advert = match new {
            ProtocolSettings::Vrrp(new) => self.retune_vrrp(now, new),
            ProtocolSettings::Carp(new) => self.retune_carp(now, new),
        };
        if other_advert && self.role() == Role::Active && self.listens().is_none() {
            actions.extend(self.own_advert());
        }
        actions
    }

    /// Sets preemption and its delay, which are local to this router.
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
        // A router that was about to preempt follows the current holder instead.
        if patient
            && !self.is_owner()
            && let State::Backup(backup) = &mut self.state
        {
            let request = backup.request.as_ref().map(|request| &request.reason);
            let worse = match request {
                Some(Reason::PreemptsRank { from, .. }) => Some(*from),
                _ => backup.lower.map(|(source, _)| source),
            };
            if worse.is_some() {
                *backup = Backup::new(now, worse);
            }
        }
    }

    /// Sets our own address on the interface.
    pub fn set_source(&mut self, source: IpAddr) {
        both!(&mut self.rules, rules => rules.settings.source = source);
    }

    /// The advertisement interval.
    fn interval(&self) -> Duration {
        both!(&self.rules, rules => rules.interval())
    }

    /// The extra time that a worse router waits.
    fn skew(&self) -> Duration {
        both!(&self.rules, rules => rules.skew())
    }

    /// How long a Backup waits for the next advert.
    fn down_interval(&self) -> Duration {
        both!(&self.rules, rules => rules.down_interval())
    }

    fn down_timer(&self, backup: &Backup) -> Duration {
        match () {
            () if backup.resigned.is_some() => self.skew(),
            () if backup.equal => self.interval() * 3 / 2,
            () => self.down_interval(),
        }
    }

    /// The action that sends our advert; `None` if signing fails.
    fn own_advert(&mut self) -> Option<Action> {
        both!(&mut self.rules, rules => rules.own_advert()).map(Action::Send)
    }

    /// The advert with which an Active router lets go.
    fn resigns(&mut self) -> Option<Action> {
        let State::Active(_) = self.state else { return None };
        both!(&mut self.rules, rules => rules.resigns()).map(Action::Send)
    }

    /// Handles a freeze of this process, during which a Backup may have taken over.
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
                (active.advert_due, active.response_pending, active.frozen) = (next, false, Some(late));
                Vec::new()
            }
        }
    }

    /// Detects a freeze by a timer that is later than a Backup waits. A Backup may have taken over by now, so the old
    /// timers are discarded.
    fn detect_stall(&mut self, now: Time) -> Vec<Action> {
        let Some(due) = self.poll_timeout() else { return Vec::new() };
        let late = now.since(due);
        if late <= self.down_interval().max(STALL_MIN) { Vec::new() } else { self.frozen(now, late) }
    }

    /// An Active router's actions for an advert whose priority does not matter: a resignation, one after a freeze, or that
    /// of the target of a planned move, to which it yields. `None` for any other advert.
    fn handle_regardless_of_priority(
        &mut self,
        now: Time,
        source: IpAddr,
        resigns: bool,
    ) -> Option<Vec<Action>> {
        let State::Active(Active { frozen, new_holder, .. }) = self.state else {
            return Some(Vec::new());
        };
        if resigns {
            return Some(self.respond_to_claim(now, true));
        }
        let Some(late) = frozen else {
            return (new_holder == Some(source)).then(|| self.yield_to_new_holder(now));
        };
        // Another router took the address during the freeze, while our kernel still answered ARP for it. Our
        // resignation makes the new holder announce again.
        let resignation = self.resigns();
        self.state = State::Backup(Backup::new(now, Some(source)));
        Some(std::iter::once(Action::BecomeStandby(Reason::Stalled { late })).chain(resignation).collect())
    }

    /// Responds to a worse router that claims or releases the address: the advert corrects that router, and the
    /// announcement the hosts' caches.
    fn respond_to_claim(&mut self, now: Time, restart: bool) -> Vec<Action> {
        let next = now + self.interval();
        let State::Active(active) = &mut self.state else { return Vec::new() };
        if now < active.respond_not_before {
            active.response_pending = true;
            return Vec::new();
        }
        (active.respond_not_before, active.response_pending) = (now + CLAIM_RESPONSE_SPACING, false);
        if restart {
            active.advert_due = next;
        }
        std::iter::once(Action::Announce).chain(self.own_advert()).collect()
    }

    /// Takes over, or requests the group's consent, because no better router is there.
    fn elected(&mut self, now: Time, reason: Reason) -> Vec<Action> {
        if !self.needs_consent {
            return self.become_active(now, reason);
        }
        let again = now + self.down_interval();
        if let State::Backup(backup) = &mut self.state {
            backup.request = Some(TakeoverRequest { reason, again });
        }
        Vec::new()
    }

    fn become_active(&mut self, now: Time, reason: Reason) -> Vec<Action> {
        self.stands_back = false;
        self.preempt_timer.end();
        self.forget_interval();
        let advert_due = now + self.interval();
        self.state = State::Active(Active { advert_due, respond_not_before: now, ..Active::default() });
        // The holder adds and announces the address before the advert goes out; RFC 9568 has the advert first, but a router that cannot
        // add the address must not have claimed it.
        std::iter::once(Action::BecomeActive(reason)).chain(self.own_advert()).collect()
    }

    /// Sends the advert that is due, or the delayed response to a claim.
    fn advert_timer(&mut self, now: Time) -> Vec<Action> {
        let interval = self.interval();
        let State::Active(active) = &mut self.state else { return Vec::new() };
        let mut announces = active.response_pending && active.respond_not_before <= now;
        if announces {
            (active.respond_not_before, active.response_pending) = (now + CLAIM_RESPONSE_SPACING, false);
        }
        if active.advert_due <= now {
            // From the time that it was due, so that small delays do not add up; unless one is missed altogether.
            let pace = active.pace(interval);
            let steady = active.advert_due + pace;
            active.advert_due = if steady > now { steady } else { now + pace };
            // No router took over during the freeze, but hosts may still have lost our MAC.
            announces |= active.frozen.take().is_some();
        }
        announces.then_some(Action::Announce).into_iter().chain(self.own_advert()).collect()
    }
}
