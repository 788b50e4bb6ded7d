//! The role of this node for one virtual router, and what follows from it for its addresses; pure.
//!
//! ```text
//!   hold mode:   adverts, time --> election --+
//!                link, source, sockets ------+
//!                readiness, the stop --------+--> role --> add, remove, announce, advertise, events
//!                what the kernel has --------+
//!   watch mode:  link, what the kernel has ---------> role --> events, nothing else
//! ```
//!
//! **Take-over**: add the addresses; if that worked, announce them, then advertise. The RFC has the advert first, but
//! a node that cannot add an address must not claim it, and all three steps take under a millisecond. If one address
//! cannot be added, all are given up, unless no other router would do better (`partial.rs`).
//!
//! **Giving up**: remove the addresses, then resign. The other way round gains nothing (the new holder waits for its
//! skew time anyway) and loses much: a peer with a short skew would add and announce the address while we still
//! answer ARP for it, and hosts would learn the wrong one last.
//!
//! **Ownership**: an address that we added is ours, and so is a /32 that was there when we became Active (adopted,
//! with an event). It is removed when the role ends, to avoid two holders. A /32 that is there while we are not
//! Active is removed only if it carries our mark, which shows that an earlier process left it; otherwise it is
//! reported and left alone ([`Stray`]). The address with a shorter prefix is never touched.

mod adding;
mod grouped;
mod handover;
mod mode;
mod obstacle;
mod partial;
mod retry;
mod retune;
mod slot;
mod stray;
mod succession;
mod types;
mod watched;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings, shown};
use cygnet_netlink::wire::Message;

use adding::Pending;
pub use adding::READD_SPACING;
pub use handover::LINGER_MAX;
use handover::Linger;
use retry::Retry;
pub use retry::{RETRY_FIRST, RETRY_MAX};
use slot::AddressSlot;
pub use stray::Stray;
pub use types::{Action, AdvertInterface, Link, Presence};

use super::election::settings::protocol_settings;
use super::election::{self, Election, Reason};
use super::{Blocker, Role};

/// The address is announced when it is taken or was claimed by another, and again after these pauses: a single frame may be
/// lost, and a switch may still be learning.
pub const ANNOUNCE_AGAIN: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// One virtual router on this node.
#[derive(Clone, Debug)]
pub struct Holder {
    settings: VipSettings,
    election: Election,
    interface: AdvertInterface,
    /// The state of the other interfaces that the router needs.
    other_links: Vec<(String, Link)>,
    /// Why this node cannot serve; `None` if it can.
    unready: Option<String>,
    /// Why the sync group keeps this router out of the election.
    barred: Option<String>,
    /// A takeover waits for the rest of the group.
    holds_back: bool,
    /// Why this holder takes part no more.
    stopped: Option<&'static str>,
    /// The addresses in the order of the settings, followed by the retired ones.
    places: Vec<AddressSlot>,
    /// The kernel has reported the addresses at least once.
    is_surveyed: bool,
    /// The router's addresses that other programs have put on this node.
    found: Vec<Stray>,
    /// The result of the last rehearsal.
    blockers: Vec<Blocker>,
    /// No other router would take the addresses.
    is_last_resort: bool,
    adding: Option<Pending>,
    add_retry: Option<Retry>,
    /// Another node has taken the address; it is removed here when this delay ends.
    linger: Option<Linger>,
    /// The final advert, sent after the address is removed.
    final_advert: Option<Message>,
    readd_not_before: Time,
    /// When to announce, and how many of [`ANNOUNCE_AGAIN`] are done.
    announce: Option<(Time, usize)>,
    role: Role,
    reason: String,
    since: Time,
    /// Another process of this node holds the address until this one does.
    succeeds: bool,
    /// Another process of this node takes part in the election too, and may add the address at any time.
    has_sibling: bool,
}

impl Holder {
    /// A holder that waits for the first kernel snapshot, and for readiness. `salt` is a random number for the
    /// counter of CARP, which must not repeat after a restart.
    #[must_use]
    pub fn new(now: Time, settings: VipSettings, salt: u64) -> Self {
        let mut election = Election::new(protocol_settings(&settings, salt));
        election.require_consent(settings.sync_group.is_some());
        Self {
            places: settings.all_addresses().map(AddressSlot::new).collect(),
            found: Vec::new(),
            settings,
            election,
            interface: AdvertInterface::default(),
            other_links: Vec::new(),
            unready: Some("starting".to_owned()),
            barred: None,
            holds_back: false,
            stopped: None,
            blockers: Vec::new(),
            is_last_resort: false,
            adding: None,
            add_retry: None,
            linger: None,
            final_advert: None,
            readd_not_before: Time::ZERO,
            announce: None,
            is_surveyed: false,
            role: Role::Down,
            reason: "starting".to_owned(),
            since: now,
            succeeds: false,
            has_sibling: false,
        }
    }

    /// The holder's settings, with the current priority.
    #[must_use]
    pub fn settings(&self) -> &VipSettings {
        &self.settings
    }

    /// The role of this node.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// The reason for the current role.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// When the current role began.
    #[must_use]
    pub fn since(&self) -> Time {
        self.since
    }

    /// Our own address on the interface.
    #[must_use]
    pub fn source(&self) -> Option<IpAddr> {
        self.interface.source
    }

    /// Whether all addresses but the [`Holder::unheld`] ones are on the interface, according to the kernel's last
    /// report.
    #[must_use]
    pub fn is_present(&self) -> bool {
        self.needed().all(|place| place.presence.any())
    }

    /// The slots of the addresses that are in the settings.
    fn configured(&self) -> impl Iterator<Item = &AddressSlot> {
        self.places.iter().filter(|place| !place.retired)
    }

    /// The slots of the addresses in the settings, without those that the router goes without.
    fn needed(&self) -> impl Iterator<Item = &AddressSlot> {
        self.configured().filter(|place| place.refused.is_none())
    }

    /// The first few addresses, for a line of text.
    fn shown_addresses(&self) -> String {
        shown(&self.needed().map(|place| place.address).collect::<Vec<_>>())
    }

    /// The interfaces of these addresses, for a line of text.
    fn shown_interfaces(&self, addresses: impl Iterator<Item = IpAddr>) -> String {
        let names: BTreeSet<&str> = addresses.map(|address| self.settings.interface_of(address)).collect();
        Vec::from_iter(names).join(", ")
    }

    /// Whether this holder has added or adopted any address on the interface.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.places.iter().any(|place| place.ours)
    }

    /// Whether this holder has added or adopted this address.
    #[must_use]
    pub fn holds(&self, address: IpAddr) -> bool {
        self.places.iter().any(|place| place.ours && place.address == address)
    }

    /// Passes these addresses to another holder, so that this one does not remove them.
    pub fn cede(&mut self, addresses: &[IpAddr]) {
        for place in self.places.iter_mut().filter(|place| addresses.contains(&place.address)) {
            (place.ours, place.remove_retry) = (false, None);
        }
    }

    /// When [`Holder::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let missing = self.lacks_address().then_some(self.readd_not_before);
        let removals = self.places.iter().filter_map(|place| place.remove_retry);
        let retries = removals.chain(self.add_retry).filter_map(|retry| retry.due);
        let announce = self.announce.map(|(due, _)| due);
        let linger = self.linger.as_ref().map(|linger| linger.until);
        self.election
            .poll_timeout()
            .into_iter()
            .chain(retries)
            .chain(announce)
            .chain(missing)
            .chain(linger)
            .min()
    }

    /// Handles a possible change of the interface, the source or the sockets.
    pub fn interface(&mut self, now: Time, interface: AdvertInterface) -> Vec<Action> {
        if let Some(source) = interface.source {
            self.election.set_source(source);
        }
        if interface.link == Link::Missing {
            let settings = &self.settings;
            let was_on_it =
                |place: &&mut AddressSlot| settings.interface_of(place.address) == settings.interface;
            self.places.iter_mut().filter(was_on_it).for_each(AddressSlot::vanish);
        }
        self.interface = interface;
        self.settle(now)
    }

    /// Sets the state of [`VipSettings::other_interfaces`]. It takes effect with the next [`Holder::interface`].
    pub fn set_other_links(&mut self, links: Vec<(String, Link)>) {
        self.other_links = links;
    }

    /// Handles the kernel's state of each address, in the order of the settings. It must not be older than our last
    /// change.
    pub fn presence_seen(&mut self, now: Time, presences: &[Presence]) -> Vec<Action> {
        self.is_surveyed = true;
        let mut actions = Vec::new();
        for (which, presence) in presences.iter().enumerate().take(self.configured().count()) {
            self.on_presence(which, *presence, &mut actions);
        }
        actions.extend(self.settle(now));
        actions
    }

    fn on_presence(&mut self, which: usize, presence: Presence, actions: &mut Vec<Action>) {
        let Some(place) = self.places.get_mut(which) else { return };
        place.presence = presence;
        place.refused.take_if(|_| presence.shorter.is_some());
        if self.role == Role::Active || self.succeeds || (self.has_sibling && presence.exact) {
            return;
        }
        if self.settings.mode == Mode::Hold && presence.exact && !place.ours {
            let (address, interface) = (place.address, self.settings.interface_of(place.address));
            if presence.marked {
                place.ours = true;
                let what = format!("this node removes {address} from {interface}");
                let why = "an earlier process of Cygnet left it there".to_owned();
                actions.extend([event(Severity::Warning, what, why), place.remove()]);
            }
        }
        if !presence.exact {
            (place.ours, place.remove_retry) = (false, None);
        }
    }

    /// Sets whether this node can serve (listeners up), and why.
    pub fn ready(&mut self, now: Time, ready: bool, why: &str) -> Vec<Action> {
        let was_ready = self.unready.is_none();
        self.unready = if ready { None } else { Some(why.to_owned()) };
        let mut actions = self.settle(now);
        if self.settings.mode == Mode::Watch && self.role == Role::Active && was_ready && !ready {
            let what = "this node holds the address but is not ready".to_owned();
            actions.push(event(Severity::Warning, what, why.to_owned()));
        }
        actions
    }

    /// Leaves the election permanently. `why`: for the operator.
    pub fn stop(&mut self, now: Time, why: &'static str) -> Vec<Action> {
        self.stopped = Some(why);
        self.settle(now)
    }

    /// Handles another router's valid advert.
    pub fn advert(&mut self, now: Time, source: IpAddr, advert: &Message) -> Vec<Action> {
        if self.settings.mode == Mode::Watch {
            return Vec::new();
        }
        let message = self.election.advert(now, source, advert);
        self.follow(now, message)
    }

    /// Has an Active router announce its addresses as after a takeover, with the repetitions.
    pub fn announce_anew(&mut self, now: Time) -> Vec<Action> {
        if self.settings.mode != Mode::Hold || self.role != Role::Active || self.election.listens().is_some()
        {
            return Vec::new();
        }
        self.follow(now, vec![election::Action::Announce])
    }

    /// Changes the priority of the running election.
    pub fn set_priority(&mut self, now: Time, priority: u8) -> Vec<Action> {
        self.settings.priority = priority;
        let message = self.election.set_priority(now, priority);
        self.follow(now, message)
    }

    /// Sets whether this node wants to be replaced by any other, preempting or not. Only CARP can signal that.
    pub fn demote(&mut self, now: Time, demoted: bool) -> Vec<Action> {
        let message = self.election.demote(now, demoted);
        self.follow(now, message)
    }

    /// Handles a stall of this process, during which the guard may have removed the addresses. A peer may hold them
    /// now, so they are added again only after an interval without a claim.
    pub fn frozen(&mut self, now: Time, time: Duration) -> Vec<Action> {
        if self.settings.mode == Mode::Watch || self.role != Role::Active || self.election.listens().is_some()
        {
            return Vec::new();
        }
        let message = self.election.frozen(now, time);
        self.follow(now, message)
    }

    /// The interval at which a standby without adverts must be polled: see [`Holder::kept_waiting`].
    #[must_use]
    pub fn poll_interval(&self) -> Option<Duration> {
        let follows = self.settings.mode == Mode::Hold && self.role == Role::Standby;
        follows.then(|| self.settings.interval * 3 / 2)
    }

    /// Handles a stall of this host of more than half an interval, which may have caused the silence of other
    /// routers.
    pub fn kept_waiting(&mut self, now: Time) {
        self.election.kept_waiting(now);
    }

    /// Runs the timers. Call it at [`Holder::poll_timeout`].
    pub fn timeout(&mut self, now: Time) -> Vec<Action> {
        let listened = self.election.listens();
        let message = self.election.timeout(now);
        let mut actions = Vec::new();
        if let (Some(time), None) = (listened, self.election.listens())
            && self.lacks_address()
        {
            // First the address, then the advert and the announcement, which wait in `adding`.
            actions.extend(self.add_again(now, &frozen_meanwhile(time)));
        }
        actions.extend(self.follow(now, message));
        actions.extend(self.end_linger(now));
        // A node whose add failed is Down; it joins again, and adds when it is elected.
        Retry::begin(&mut self.add_retry, now);
        for place in &mut self.places {
            if Retry::begin(&mut place.remove_retry, now) {
                actions.push(place.remove());
            }
        }
        actions.extend(self.settle(now));
        if let Some((_, done)) = self.announce.filter(|(due, _)| *due <= now) {
            debug_assert_eq!(self.role, Role::Active, "only the holder announces an address");
            self.announce = Some(self.next_announcement(now, done));
            // An address that is being added again is announced once it is there.
            actions.extend((self.adding.is_none() && self.is_present()).then_some(Action::Announce));
        }
        actions
    }

    /// Joins or leaves the election depending on the obstacles, and corrects the addresses in the kernel.
    fn settle(&mut self, now: Time) -> Vec<Action> {
        let obstacle = self.obstacle().or_else(|| self.barred.clone());
        if self.settings.mode == Mode::Watch {
            return self.watched(now, obstacle);
        }
        let message = match obstacle {
            Some(why) if self.election.role() == Role::Down => {
                // Still Down, perhaps for another reason than before.
                self.reason = why;
                Vec::new()
            }
            Some(why) => self.election.stop(&why),
            None => self.join(now),
        };
        let mut actions = self.follow(now, message);
        debug_assert_eq!(self.role, self.election.role(), "the role follows the election");
        if self.lacks_address() && self.readd_not_before <= now {
            actions.extend(
                self.add_again(now, "another program removed it; this node is active and adds it again"),
            );
        }
        actions
    }

    /// Converts the election's actions into the holder's.
    fn follow(&mut self, now: Time, message: Vec<election::Action>) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut claimed = true;
        for action in message {
            match action {
                election::Action::BecomeActive(reason) => self.take_over(now, reason, &mut actions),
                election::Action::BecomeStandby(reason) => {
                    claimed = self.give_up(now, Role::Standby, &reason, &mut actions);
                }
                election::Action::BecomeDown(reason) => {
                    claimed = self.give_up(now, Role::Down, &reason, &mut actions);
                }
                // A missing address is announced after it has been added.
                election::Action::Announce if self.adding.is_some() || !self.is_present() => {}
                election::Action::Announce => {
                    self.announce = Some(self.next_announcement(now, 0));
                    actions.push(Action::Announce);
                }
                // A router that has claimed nothing need not resign.
                election::Action::Send(_) if !claimed => {}
                election::Action::Send(advert) => match &mut self.adding {
                    Some(pending) if self.role == Role::Active => pending.advert = Some(advert),
                    _ => match &mut self.linger {
                        // The final advert is sent after the address is removed.
                        Some(linger) if self.role == Role::Standby => linger.final_advert = Some(advert),
                        _ => actions.push(Action::SendAdvert(advert)),
                    },
                },
            }
        }
        actions
    }

    fn take_over(&mut self, now: Time, reason: Reason, actions: &mut Vec<Action>) {
        debug_assert_eq!(self.settings.mode, Mode::Hold, "a node that watches takes no address");
        debug_assert!(self.stopped.is_none(), "a stopped router takes no address");
        self.enter(now, Role::Active, reason.to_string());
        self.places.iter_mut().filter(|place| !place.retired).for_each(|place| place.remove_retry = None);
        (self.linger, self.final_advert) = (None, None);
        self.readd_not_before = now;
        let missing = self.configured().filter(|place| !place.is_own()).map(|place| place.address);
        let waiting: Vec<IpAddr> = missing.collect();
        actions.extend(waiting.iter().copied().map(Action::AddAddress));
        let holds_back = self.holds_back;
        let pending = Pending { taken_over: Some(reason), waiting, holds_back, ..Pending::default() };
        if pending.is_complete() {
            actions.extend(self.added_all(now, pending));
        } else {
            self.adding = Some(pending);
        }
    }

    /// Gives up the addresses. Returns whether any was claimed.
    fn give_up(&mut self, now: Time, role: Role, reason: &Reason, actions: &mut Vec<Action>) -> bool {
        let claimed = self.adding.take().is_none_or(|pending| pending.taken_over.is_none());
        let held = self.role == Role::Active && claimed;
        self.enter(now, role, reason.to_string());
        self.announce = None;
        self.final_advert = None;
        let lingers = held && self.is_ours() && reason.has_new_holder();
        self.linger = lingers.then(|| self.begin_linger(now, reason));
        if !lingers {
            actions.extend(self.places.iter().filter(|place| place.ours).map(AddressSlot::remove));
        }
        let severity = match role {
            // If no other node takes over, the condition `no-holder` raises the alert.
            Role::Down if self.stopped.is_none() => Severity::Warning,
            _ => reason.severity(),
        };
        let what = match held {
            true => format!("this node gives up {}, and {}", self.shown_addresses(), role.describe()),
            false => format!("this node {}", role.describe()),
        };
        actions.push(event(severity, what, reason.to_string()));
        self.places.iter_mut().for_each(|place| place.refused = None);
        claimed
    }

    fn enter(&mut self, now: Time, role: Role, reason: String) {
        if self.role != role {
            self.since = now;
        }
        (self.role, self.reason) = (role, reason);
    }

    fn next_announcement(&self, now: Time, done: usize) -> (Time, usize) {
        match ANNOUNCE_AGAIN.get(done) {
            Some(pause) => (now + *pause, done + 1),
            None => (now + self.settings.announce_interval, done),
        }
    }
}

fn frozen_meanwhile(time: Duration) -> String {
    let ms = time.as_millis();
    format!(
        "the guard took it away because this process did not run for {ms} ms; no other node claims it, so it is added again"
    )
}

fn event(severity: Severity, what: String, why: String) -> Action {
    Action::Event { severity, what, why }
}

#[cfg(test)]
mod tests;
