//! The role of this node for one virtual router, and what follows from it for its addresses; pure.
//!
//! ```text
//!   hold mode:   adverts, time --> election -+
//!                link, source, sockets ------+
//!                readiness, the stop --------+--> role --> add, remove, announce, advertise, events
//!                what the kernel has --------+
//!   watch mode:  link, what the kernel has ---------> role --> events, nothing else
//! ```
//!
//! **A takeover** adds the addresses; if that worked, it announces them, and then advertises. The RFC has the advert first, but
//! a node that cannot add an address must not claim it. The three steps usually take under a millisecond.
//! In a move, the announcement also waits for the rules that keep the connections (`router/actions.rs`).
//!
//! **Giving up** removes the addresses, and then resigns. The other way round gains nothing (the new holder waits for its
//! skew time anyway) and loses much: a peer with a short skew would add and announce the address while we still
//! reply to ARP for it, and hosts would learn the wrong one last.
//!
//! **A planned move** has a holder all the time, and so has **an upgrade**, in which the two processes of one node send the same
//! adverts for a moment:
//!
//! ```text
//!   old holder:  Active, requests the takeover ...... receives the advert: Standby, lingers, removes the address
//!   new holder:  Standby: adds the address, announces it, advertises: Active
//!
//!   old process: Active, advertises ................. ends without a resignation, and leaves the address where it is
//!   new process: Down: begins as Active, adopts the address, announces it, advertises
//! ```
//!
//! | part | state |
//! |---|---|
//! | `obstacles` | what keeps the router out of the election |
//! | `addresses`, `stray` | what the kernel has of each address, and who has put it there |
//! | `adding` | the addresses that are being added |
//! | `announcements` | when to announce them again |
//! | `release` | the addresses that another router has taken |

mod adding;
mod addresses;
mod announcements;
mod obstacles;
mod release;
mod retry;
mod stray;
mod types;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER, VipSettings, shown};
use cygnet_netlink::wire::Message;

use adding::Adding;
use addresses::{Addresses, Ownership, shown_interfaces};
pub use announcements::ANNOUNCE_AGAIN;
use announcements::Announcements;
use obstacles::{Obstacles, STARTING};
pub use release::LINGER_MAX;
use release::Release;
use retry::Retry;
pub use retry::{RETRY_FIRST, RETRY_MAX};
pub use stray::Stray;
use stray::Unmarked;
pub use types::{Action, AdvertInterface, Link, Presence};

use super::election::settings::protocol_settings;
use super::election::{self, Election, Preemption, Reason};
use super::role::Role;
use super::takeover::Blocker;

/// Minimum interval for restoring an address, in case another daemon keeps removing it.
pub const READD_SPACING: Duration = Duration::from_secs(1);

/// Why a planned move cannot begin on a node that is not active.
pub const NOT_HELD: &str = "this node does not hold it";

/// The other process of this node during an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OtherProcess {
    None,
    /// It takes part in the election too, and may add the addresses at any time.
    Runs,
    /// It holds the addresses until this one does.
    Holds,
}

/// Holds the addresses of one virtual router while its election says so.
#[derive(Clone, Debug)]
pub struct Holder {
    settings: VipSettings,
    election: Election,
    role: Role,
    reason: String,
    since: Time,
    obstacles: Obstacles,
    addresses: Addresses,
    unmarked: Unmarked,
    adding: Option<Adding>,
    /// Set from a failure to add an address to the next success.
    add_retry: Option<Retry>,
    /// No other router would take the addresses.
    is_last_resort: bool,
    readd_not_before: Time,
    announcements: Option<Announcements>,
    release: Release,
    other_process: OtherProcess,
}

impl Holder {
    /// A holder that waits for the first kernel snapshot, and for readiness. `salt` is a random number for the
    /// counter of CARP, which must not repeat after a restart.
    #[must_use]
    pub fn new(now: Time, settings: VipSettings, salt: u64) -> Self {
        let mut election = Election::new(protocol_settings(&settings, salt));
        election.require_consent(settings.sync_group.is_some());
        Self {
            election,
            role: Role::Down,
            reason: STARTING.to_owned(),
            since: now,
            obstacles: Obstacles::new(),
            addresses: Addresses::new(&settings),
            unmarked: Unmarked::default(),
            adding: None,
            add_retry: None,
            is_last_resort: false,
            readd_not_before: Time::ZERO,
            announcements: None,
            release: Release::None,
            other_process: OtherProcess::None,
            settings,
        }
    }

    // Following the election.

    /// Handles another router's valid advert.
    pub fn advert(&mut self, now: Time, source: IpAddr, advert: &Message) -> Vec<Action> {
        if self.settings.mode == Mode::Watch {
            return Vec::new();
        }
        self.feed(now, |election| election.advert(now, source, advert))
    }

    /// When [`Holder::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let deadlines = [
            self.election.poll_timeout(),
            self.addresses.poll_timeout(),
            self.add_retry.and_then(Retry::due),
            self.announcements.map(Announcements::due),
            self.lacks_address().then_some(self.readd_not_before),
            self.release.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Runs the timers. Call it at [`Holder::poll_timeout`].
    pub fn timeout(&mut self, now: Time) -> Vec<Action> {
        let freeze = self.election.listens();
        let elected = self.election.timeout(now);
        let mut actions = Vec::new();
        if let Some(freeze) = freeze
            && self.lacks_address()
        {
            // First the address, then the advert and the announcement, which wait in `adding`.
            let why = format!(
                "the guard took it away because this process did not run for {} ms; no other node claims it, so it is added again",
                freeze.as_millis()
            );
            actions.extend(self.add_again(now, &why));
        }
        actions.extend(self.follow(now, elected));
        actions.extend(self.release.timeout(now, &self.addresses));
        // A node whose add failed is Down; it joins again, and adds when it is elected.
        Retry::begin(&mut self.add_retry, now);
        actions.extend(self.addresses.due_removals(now));
        actions.extend(self.reconcile(now));
        if self.announcements.as_mut().is_some_and(|it| it.poll(now, self.settings.announce_interval)) {
            debug_assert_eq!(self.role, Role::Active, "only the holder announces an address");
            actions.extend(self.can_announce().then_some(Action::Announce));
        }
        actions
    }

    /// Gives the election an input, and follows its actions.
    fn feed(&mut self, now: Time, input: impl FnOnce(&mut Election) -> Vec<election::Action>) -> Vec<Action> {
        let elected = input(&mut self.election);
        self.follow(now, elected)
    }

    fn follow(&mut self, now: Time, elected: Vec<election::Action>) -> Vec<Action> {
        self.follow_with(now, elected, false)
    }

    /// Converts the election's actions into the holder's. `waits_for_group`: a takeover waits for [`Holder::claim`].
    fn follow_with(
        &mut self,
        now: Time,
        elected: Vec<election::Action>,
        waits_for_group: bool,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        // A router that has claimed nothing need not resign.
        let mut may_advertise = true;
        for action in elected {
            match action {
                election::Action::BecomeActive(reason) => {
                    actions.extend(self.take_over(now, reason, waits_for_group));
                }
                election::Action::BecomeStandby(reason) => {
                    may_advertise = !self.is_taking_over();
                    actions.extend(self.give_up(now, Role::Standby, &reason));
                }
                election::Action::BecomeDown(reason) => {
                    may_advertise = !self.is_taking_over();
                    actions.extend(self.give_up(now, Role::Down, &reason));
                }
                election::Action::Announce if self.can_announce() => {
                    self.announcements = Some(Announcements::begin(now));
                    actions.push(Action::Announce);
                }
                election::Action::Send(advert) if may_advertise => actions.extend(self.send_or_delay(advert)),
                election::Action::Announce | election::Action::Send(_) => {}
            }
        }
        actions
    }

    /// An advert waits until the addresses are added, and a final one until they are removed.
    fn send_or_delay(&mut self, advert: Message) -> Option<Action> {
        match (self.role, &mut self.adding, &mut self.release) {
            (Role::Active, Some(adding), _) => adding.delay_advert(advert),
            (Role::Standby, _, Release::Lingering { final_advert, .. }) => *final_advert = Some(advert),
            _ => return Some(Action::SendAdvert(advert)),
        }
        None
    }

    fn take_over(&mut self, now: Time, reason: Reason, waits_for_group: bool) -> Vec<Action> {
        debug_assert_eq!(self.settings.mode, Mode::Hold, "a node that watches takes no address");
        debug_assert!(self.obstacles.stopped.is_none(), "a stopped router takes no address");
        self.enter(now, Role::Active, reason.to_string());
        self.release = Release::None;
        self.readd_not_before = now;
        let adding = Adding::for_takeover(reason, self.addresses.begin_takeover(), waits_for_group);
        let mut actions = adding.additions();
        actions.extend(self.continue_adding(now, adding));
        actions
    }

    fn give_up(&mut self, now: Time, role: Role, reason: &Reason) -> Vec<Action> {
        let has_held = self.role == Role::Active && !self.is_taking_over();
        self.adding = None;
        self.announcements = None;
        self.enter(now, role, reason.to_string());
        let mut actions = Vec::new();
        if has_held && self.is_ours() && reason.has_new_holder() {
            self.release = Release::linger(now, reason, self.settings.interval);
        } else {
            self.release = Release::None;
            actions.extend(self.addresses.removals());
        }
        let severity = match role {
            // If no other node takes over, the condition `no-holder` raises the alert.
            Role::Down if self.obstacles.stopped.is_none() => Severity::Warning,
            _ => reason.severity(),
        };
        let what = if has_held {
            format!("this node gives up {}, and {}", self.addresses.shown(), role.describe())
        } else {
            format!("this node {}", role.describe())
        };
        actions.push(Action::event(severity, what, reason.to_string()));
        self.addresses.forget_refusals();
        actions
    }

    fn enter(&mut self, now: Time, role: Role, reason: String) {
        if self.role != role {
            self.since = now;
        }
        self.role = role;
        self.reason = reason;
    }

    /// Joins or leaves the election depending on the obstacles, and restores the addresses that the kernel has lost.
    fn reconcile(&mut self, now: Time) -> Vec<Action> {
        let obstacle = self.obstacle().or_else(|| self.obstacles.barred.clone());
        if self.settings.mode == Mode::Watch {
            return self.follow_other_daemon(now, obstacle);
        }
        let elected = match obstacle {
            Some(why) if self.election.role() == Role::Down => {
                // Still Down, perhaps for another reason than before.
                self.reason = why;
                Vec::new()
            }
            Some(why) => self.election.stop(&why),
            None if self.other_process == OtherProcess::Holds => {
                self.other_process = OtherProcess::Runs;
                self.election.start_as_active(now)
            }
            None => self.election.start(now),
        };
        let mut actions = self.follow(now, elected);
        debug_assert_eq!(self.role, self.election.role(), "the role follows the election");
        if self.lacks_address() && self.readd_not_before <= now {
            actions.extend(
                self.add_again(now, "another program removed it; this node is active and adds it again"),
            );
        }
        actions
    }

    /// Watch mode: the role is what the kernel shows.
    fn follow_other_daemon(&mut self, now: Time, obstacle: Option<String>) -> Vec<Action> {
        let interface = self.unmarked.interfaces(&self.settings);
        // An address of ours is from before a change of the mode, and about to be removed.
        let here = self.addresses.foreign();
        let (role, why) = match obstacle {
            Some(why) => (Role::Down, why),
            None if here.is_empty() => {
                (Role::Standby, format!("{} is not on {interface}", self.addresses.shown()))
            }
            None => (Role::Active, format!("{} is on {interface}", shown(&here))),
        };
        let has_changed = role != self.role;
        self.enter(now, role, why);
        if !has_changed {
            return Vec::new();
        }
        let severity = if role == Role::Down { Severity::Warning } else { Severity::Info };
        let event = Action::event(severity, format!("this node {}", role.describe()), &self.reason);
        std::iter::once(event).chain(self.report_unready_watcher()).collect()
    }

    fn report_unready_watcher(&self) -> Option<Action> {
        let why = self
            .obstacles
            .unready
            .as_ref()
            .filter(|_| self.settings.mode == Mode::Watch && self.role == Role::Active)?;
        Some(Action::event(Severity::Warning, "this node holds the address but is not ready", why))
    }

    // The kernel's results.

    /// Handles the result of [`Action::AddAddress`]: whether the address was new.
    pub fn added(&mut self, now: Time, address: IpAddr, result: Result<bool, String>) -> Vec<Action> {
        if !self.addresses.knows(address) {
            return Vec::new();
        }
        if let Ok(is_new) = result {
            self.addresses.on_added(address, is_new);
        }
        let mut actions = Vec::new();
        if self.addresses.is_unwanted(address, self.role == Role::Active) {
            actions.push(Action::RemoveAddress(address));
        }
        let Some(mut adding) = self.adding.take().filter(|_| self.role == Role::Active) else {
            return actions;
        };
        match result {
            Ok(is_new) => adding.on_added(address, is_new),
            Err(error)
                if adding.may_go_without(address, self.is_last_resort, &self.addresses, &self.settings) =>
            {
                adding.go_without(address, error, &mut self.addresses);
            }
            Err(error) => return self.on_add_failed(now, address, &error, &adding),
        }
        actions.extend(self.continue_adding(now, adding));
        actions
    }

    fn continue_adding(&mut self, now: Time, adding: Adding) -> Vec<Action> {
        if adding.is_complete() {
            return self.complete_adding(now, adding);
        }
        self.adding = Some(adding);
        Vec::new()
    }

    fn complete_adding(&mut self, now: Time, adding: Adding) -> Vec<Action> {
        self.add_retry = None;
        self.announcements = Some(Announcements::begin(now));
        adding.complete(&self.addresses, &self.settings)
    }

    /// A node that cannot add the address must not stay Active: it would be a black hole.
    fn on_add_failed(&mut self, now: Time, address: IpAddr, error: &str, adding: &Adding) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.add_retry.is_none() {
            let what = format!("this node cannot add {address} to {}", self.settings.interface_of(address));
            actions.push(Action::event(Severity::Alert, what, error));
        }
        self.add_retry = Some(Retry::after(now, self.add_retry));
        actions
            .extend(self.feed(now, |election| election.stop(&format!("{address} cannot be added: {error}"))));
        if adding.is_takeover() {
            actions.retain(|action| !matches!(action, Action::SendAdvert(_)));
        }
        actions
    }

    /// Adds the addresses that are gone although this node is Active.
    fn add_again(&mut self, now: Time, why: &str) -> Vec<Action> {
        self.readd_not_before = now + READD_SPACING;
        let gone: Vec<IpAddr> = self.addresses.missing().collect();
        let what = format!(
            "{} was gone from {}",
            shown(&gone),
            shown_interfaces(&self.settings, gone.iter().copied())
        );
        let mut actions = vec![Action::event(Severity::Warning, what, why)];
        actions.extend(self.adding.insert(Adding::again(gone)).additions());
        actions
    }

    /// Handles the result of [`Action::RemoveAddress`].
    pub fn removed(&mut self, now: Time, address: IpAddr, result: Result<bool, String>) -> Vec<Action> {
        if !self.addresses.knows(address) {
            return Vec::new();
        }
        let Err(error) = result else {
            self.addresses.on_removed(address);
            return if self.is_ours() {
                Vec::new()
            } else {
                self.release.end_removal().into_iter().collect()
            };
        };
        // The final advert must not be sent while the address is still here.
        self.release.end_removal();
        // The removal may have taken so long that the address is wanted again, by this holder or by another one.
        if self.addresses.is_unwanted(address, self.role == Role::Active)
            && self.addresses.retry_removal(now, address)
        {
            let what = format!("this node cannot remove {address}: two nodes may hold it");
            return vec![Action::event(Severity::Alert, what, error)];
        }
        Vec::new()
    }

    /// Sets the addresses on this node that lack this program's mark, and reports new ones. Call it before
    /// [`Holder::presence_seen`], with the same snapshot.
    pub fn found(&mut self, found: Vec<Stray>) -> Vec<Action> {
        let before = self.unmarked.replace(found);
        if self.is_inheriting() {
            return Vec::new();
        }
        self.strays()
            .iter()
            .filter(|stray| !before.contains(stray))
            .map(|new| stray::report(new, self.role))
            .collect()
    }

    /// Handles the kernel's state of each address, in the order of the settings. It must not be older than our last
    /// change.
    pub fn presence_seen(&mut self, now: Time, presences: &[Presence]) -> Vec<Action> {
        let ownership = match (self.role, self.other_process) {
            (Role::Active, _) | (_, OtherProcess::Holds) => Ownership::Active,
            (_, OtherProcess::Runs) => Ownership::Shared,
            (_, OtherProcess::None) => Ownership::Sole,
        };
        let mut actions = self.addresses.on_snapshot(presences, ownership, &self.settings);
        actions.extend(self.reconcile(now));
        actions
    }

    /// Handles the result of a rehearsal. An Active router tries again to add the addresses that it lacks, unless the
    /// rehearsal says that this is futile.
    pub fn rehearsed(&mut self, blockers: Vec<Blocker>) -> Vec<Action> {
        self.addresses.set_blockers(blockers);
        let unheld: Vec<IpAddr> =
            self.unheld().filter(|address| !self.addresses.is_blocked(*address)).collect();
        if unheld.is_empty() || !self.is_claiming() {
            return Vec::new();
        }
        self.adding.insert(Adding::again(unheld)).additions()
    }

    /// Sets whether no other router can be expected to take the addresses if this one gives them up.
    pub fn set_last_resort(&mut self, is_last_resort: bool) {
        self.is_last_resort = is_last_resort;
    }

    // The state of the node.

    /// Handles a possible change of the interface, the source or the sockets.
    pub fn set_interface(&mut self, now: Time, interface: AdvertInterface) -> Vec<Action> {
        if let Some(source) = interface.source {
            self.election.set_source(source);
        }
        if interface.link == Link::Missing {
            self.addresses.on_interface_missing(&self.settings);
        }
        self.obstacles.interface = interface;
        self.reconcile(now)
    }

    /// Sets the state of [`VipSettings::other_interfaces`]. It takes effect with the next [`Holder::set_interface`].
    pub fn set_other_links(&mut self, links: Vec<(String, Link)>) {
        self.obstacles.other_links = links;
    }

    /// Sets whether this node can serve (listeners up), and why.
    pub fn ready(&mut self, now: Time, ready: bool, why: &str) -> Vec<Action> {
        let was_ready = self.obstacles.unready.is_none();
        self.obstacles.unready = (!ready).then(|| why.to_owned());
        let mut actions = self.reconcile(now);
        actions.extend(self.report_unready_watcher().filter(|_| was_ready));
        actions
    }

    /// Leaves the election permanently. `why`: for the operator.
    pub fn stop(&mut self, now: Time, why: &'static str) -> Vec<Action> {
        self.obstacles.stopped = Some(why);
        self.reconcile(now)
    }

    /// Has an Active router announce its addresses as after a takeover, with the repetitions.
    pub fn announce_anew(&mut self, now: Time) -> Vec<Action> {
        if !self.advertises() {
            return Vec::new();
        }
        self.follow(now, vec![election::Action::Announce])
    }

    /// Handles a stall of this process, during which the guard may have removed the addresses. A peer may hold them
    /// now, so they are added again only after an interval without a claim.
    pub fn frozen(&mut self, now: Time, time: Duration) -> Vec<Action> {
        if !self.advertises() {
            return Vec::new();
        }
        self.feed(now, |election| election.frozen(now, time))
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

    // Settings.

    /// Takes over all that [`VipSettings::can_change_to`] allows, but priority, mode and group. The role stays as it is.
    pub fn retune(&mut self, now: Time, new: &VipSettings) -> Vec<Action> {
        let changed = self.settings.adopt_keys(new);
        if changed.is_empty() {
            return Vec::new();
        }
        let what = format!("the election continues with another {}", changed.join(", "));
        let mut actions = vec![Action::event(Severity::Info, what, "the configuration has changed")];
        let holds = self.settings.mode == Mode::Hold && self.role == Role::Active;
        let (to_add, to_remove) = self.addresses.reconfigure(&self.settings, holds, self.adding.is_some());
        if !to_add.is_empty() {
            self.adding.get_or_insert_default().add_newly_configured(&to_add);
        }
        actions.extend(to_add.into_iter().map(Action::AddAddress));
        actions.extend(to_remove.into_iter().map(Action::RemoveAddress));
        if self.settings.mode == Mode::Watch {
            return actions;
        }
        if let Some(announcements) = &mut self.announcements {
            announcements.limit(now, self.settings.announce_interval);
        }
        // A running election ignores the initial counter.
        let settings = protocol_settings(&self.settings, 0);
        actions.extend(self.feed(now, |election| election.retune(now, settings)));
        actions
    }

    /// Changes the mode. An Active router that begins to watch removes its addresses and resigns.
    pub fn set_mode(&mut self, now: Time, mode: Mode) -> Vec<Action> {
        let elected = match mode {
            Mode::Watch => self
                .election
                .stop("this node only watches from now on")
                .into_iter()
                .map(down_to_standby)
                .collect(),
            // The election has missed the changes of settings while this router only watched.
            Mode::Hold => self.election.retune(now, protocol_settings(&self.settings, 0)),
        };
        self.settings.mode = mode;
        let mut actions = self.follow(now, elected);
        if mode == Mode::Hold {
            self.enter(now, self.election.role(), self.reason.clone());
        }
        actions.extend(self.reconcile(now));
        actions
    }

    /// Changes the priority of the running election.
    pub fn set_priority(&mut self, now: Time, priority: u8) -> Vec<Action> {
        self.settings.priority = priority;
        self.feed(now, |election| election.set_priority(now, priority))
    }

    /// Sets whether this node wants to be replaced by any other, preempting or not. Only CARP can signal that.
    pub fn demote(&mut self, now: Time, demoted: bool) -> Vec<Action> {
        self.feed(now, |election| election.demote(now, demoted))
    }

    /// Passes these addresses to another holder, so that this one does not remove them.
    pub fn cede(&mut self, addresses: &[IpAddr]) {
        self.addresses.cede(addresses);
    }

    // Moves between the nodes of a cluster.

    /// Yields to the next advert from this address, as if that router were better. `None` cancels that.
    ///
    /// # Errors
    /// Why the address cannot move away from here.
    pub fn set_new_holder(&mut self, source: Option<IpAddr>) -> Result<(), String> {
        if self.settings.mode == Mode::Watch {
            return Err("another daemon moves it; this node only watches".to_owned());
        }
        if self.role != Role::Active {
            return Err(NOT_HELD.to_owned());
        }
        if self.settings.priority == PRIORITY_OWNER && source.is_some() {
            return Err("this node owns it (priority 255); give it a lower priority".to_owned());
        }
        self.election.set_new_holder(source);
        Ok(())
    }

    /// Yields to the router of [`Holder::set_new_holder`], which has confirmed that it holds the address.
    pub fn yield_to_new_holder(&mut self, now: Time) -> Vec<Action> {
        self.feed(now, |election| election.yield_to_new_holder(now))
    }

    /// Has an Active router send an advert out of turn.
    pub fn advertise_now(&mut self, now: Time) -> Vec<Action> {
        self.feed(now, |election| election.advertise_now(now))
    }

    /// Takes over from the router at `from`, which holds the address and has requested the move.
    ///
    /// # Errors
    /// Why this router cannot take over.
    pub fn take(&mut self, now: Time, from: IpAddr) -> Result<Vec<Action>, String> {
        match (self.settings.mode, self.role) {
            (Mode::Watch, _) => Err("this node only watches it".to_owned()),
            (Mode::Hold, Role::Active) => Err("this node holds it already".to_owned()),
            (Mode::Hold, Role::Down) => Err(self.reason.clone()),
            (Mode::Hold, Role::Standby) => Ok(self.feed(now, |election| election.take(now, from))),
        }
    }

    /// Handles proof that the router at `source` no longer holds the address: a death notice, or its own release
    /// message. `at_once`: there is no better node to take over.
    pub fn holder_gone(&mut self, now: Time, source: IpAddr, at_once: bool, reason: Reason) -> Vec<Action> {
        if self.settings.mode == Mode::Watch {
            return Vec::new();
        }
        self.feed(now, |election| election.holder_gone(now, source, at_once, reason))
    }

    /// Sets the time beyond `preempt_delay` in which a worse holder may move the address here before it is preempted.
    pub fn set_grace(&mut self, grace: Duration) {
        self.election.set_grace(grace);
    }

    /// Sets which holders this node may preempt.
    pub fn limit_preemption(&mut self, preemption: Preemption) {
        self.election.limit_preemption(preemption);
    }

    /// Leaves the address to its holder although this node may be better: until it holds the address again, its configured
    /// priority changes, or it was down. The old holder of a planned move does that by itself.
    pub fn stand_back(&mut self) {
        self.election.stand_back();
    }

    /// Ends [`Holder::stand_back`].
    pub fn allow_preemption(&mut self) {
        self.election.allow_preemption();
    }

    /// Whether this is a standby that stands back.
    #[must_use]
    pub fn stands_back(&self) -> bool {
        self.election.stands_back()
    }

    /// Whether this standby leaves the address to a holder of lower priority, for whatever reason.
    #[must_use]
    pub fn declines_to_preempt(&self) -> bool {
        self.stands_back() || self.election.is_preemption_limited()
    }

    // A member of a sync group needs consent to take over, claims nothing before all members have their addresses, and
    // gives way with the others.

    /// Sets or clears the router's sync group.
    pub fn set_group(&mut self, now: Time, group: Option<String>) -> Vec<Action> {
        self.election.require_consent(group.is_some());
        self.settings.sync_group = group;
        self.bar(now, None)
    }

    /// Keeps this router out of the election because another member cannot take part; `None` lifts the bar.
    pub fn bar(&mut self, now: Time, why: Option<String>) -> Vec<Action> {
        if self.obstacles.barred == why {
            return Vec::new();
        }
        self.obstacles.barred = why;
        self.reconcile(now)
    }

    /// Whether an interface that the router needs is known not to work, or to lack an address of this node.
    #[must_use]
    pub fn has_link_fault(&self) -> bool {
        self.obstacles.has_link_fault(self.addresses.is_surveyed())
    }

    /// Why the sync group keeps this router out of the election.
    #[must_use]
    pub fn barred(&self) -> Option<&str> {
        self.obstacles.barred.as_deref()
    }

    /// The reason for a takeover that waits for the group's consent.
    #[must_use]
    pub fn takeover_request(&self) -> Option<&Reason> {
        self.election.takeover_request()
    }

    /// Allows a requested takeover. The holder adds its addresses, and then waits for [`Holder::claim`].
    pub fn consent(&mut self, now: Time) -> Vec<Action> {
        let elected = self.election.consent(now);
        self.follow_with(now, elected, true)
    }

    /// Whether its addresses are there, and it waits for [`Holder::claim`].
    #[must_use]
    pub fn waits_to_claim(&self) -> bool {
        self.role == Role::Active && self.adding.as_ref().is_some_and(Adding::waits_only_for_group)
    }

    /// Announces and advertises, once all members have their addresses.
    pub fn claim(&mut self, now: Time) -> Vec<Action> {
        let waits = self.waits_to_claim();
        self.adding.take_if(|_| waits).map(|adding| self.complete_adding(now, adding)).unwrap_or_default()
    }

    /// Gives way although no better router has advertised.
    pub fn step_down(&mut self, now: Time, why: &str) -> Vec<Action> {
        self.feed(now, |election| election.step_down(now, why))
    }

    // An upgrade.

    /// Leaves the addresses that this holder has not added to the other process, until [`Holder::end_upgrade`].
    pub fn begin_upgrade(&mut self) {
        if self.other_process == OtherProcess::None {
            self.other_process = OtherProcess::Runs;
        }
    }

    /// Makes this holder begin as Active once it can serve, because the predecessor process holds the addresses.
    pub fn inherit(&mut self) {
        if self.settings.mode == Mode::Hold && self.role == Role::Down {
            self.other_process = OtherProcess::Holds;
        }
    }

    /// Whether this holder has yet to take the addresses over from the predecessor process.
    #[must_use]
    pub fn is_inheriting(&self) -> bool {
        self.other_process == OtherProcess::Holds
    }

    /// Handles the end of the other process. From now on an address that we have not added counts as stale.
    pub fn end_upgrade(&mut self) {
        self.other_process = OtherProcess::None;
    }

    // Queries.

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
        self.obstacles.interface.source
    }

    /// The first reason against taking part in the election, its sync group aside.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        let waits_to_retry =
            self.settings.mode == Mode::Hold && self.add_retry.and_then(Retry::due).is_some();
        self.obstacles.first(&self.settings, self.addresses.is_surveyed()).or_else(|| {
            waits_to_retry.then(|| {
                let interfaces = shown_interfaces(&self.settings, self.settings.all_addresses());
                format!("{} could not be added to {interfaces}; it is tried again", self.addresses.shown())
            })
        })
    }

    /// Whether all addresses but the [`Holder::unheld`] ones are on the interface, according to the kernel's last
    /// report.
    #[must_use]
    pub fn is_present(&self) -> bool {
        self.addresses.are_present()
    }

    /// Whether this holder has added or adopted any address on the interface.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.addresses.is_any_ours()
    }

    /// Whether this holder has added or adopted this address.
    #[must_use]
    pub fn holds(&self, address: IpAddr) -> bool {
        self.addresses.holds(address)
    }

    /// Whether the addresses are kept only for requests in flight.
    #[must_use]
    pub fn lingers(&self) -> bool {
        matches!(self.release, Release::Lingering { .. })
    }

    /// Whether all other addresses have been added, and only this one is pending.
    #[must_use]
    pub fn is_last_to_add(&self, address: IpAddr) -> bool {
        self.adding.as_ref().is_some_and(|adding| adding.is_last(address))
    }

    /// The addresses that this router lacks although it is Active, because the kernel has refused them.
    pub fn unheld(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.unheld()
    }

    /// The worst reason why this router cannot set everything up.
    #[must_use]
    pub fn blocker(&self) -> Option<Blocker> {
        self.addresses.worst_blocker(&self.settings)
    }

    /// Whether the last rehearsal has failed.
    #[must_use]
    pub fn has_failed_rehearsal(&self) -> bool {
        self.addresses.has_blockers()
    }

    /// Whether the last attempt to add an address has failed.
    #[must_use]
    pub fn has_failed_to_add(&self) -> bool {
        self.add_retry.is_some()
    }

    /// Whether the kernel has refused an address, or would. A blocked IPv4 address may only lack its ARP responses.
    #[must_use]
    pub fn cannot_add(&self, address: IpAddr) -> bool {
        self.addresses.is_unheld(address) || (address.is_ipv6() && self.addresses.is_blocked(address))
    }

    /// The addresses that are on this node without this program, which does not remove them.
    #[must_use]
    pub fn strays(&self) -> Vec<Stray> {
        self.unmarked.strays(&self.settings, &self.addresses)
    }

    /// The advert that the guard may send after this process has died. Only while we have added and claimed every
    /// address: the node's own addresses would stay, and after a stall the holder is unknown.
    #[must_use]
    pub fn resignation(&self) -> Option<Message> {
        self.election.resignation().filter(|_| self.is_claiming() && self.addresses.are_all_ours())
    }

    /// Whether the election is Active, and does not wait in silence after a stall.
    #[must_use]
    pub fn advertises(&self) -> bool {
        self.settings.mode == Mode::Hold && self.role == Role::Active && self.election.listens().is_none()
    }

    /// The same, and no advert waits for an address.
    fn is_claiming(&self) -> bool {
        self.advertises() && self.adding.is_none()
    }

    fn is_taking_over(&self) -> bool {
        self.adding.as_ref().is_some_and(Adding::is_takeover)
    }

    fn lacks_address(&self) -> bool {
        self.is_claiming() && !self.is_present()
    }

    /// An address that is missing is announced after it has been added.
    fn can_announce(&self) -> bool {
        self.adding.is_none() && self.is_present()
    }
}

/// A router that watches without having the address is a standby, although its election is down.
fn down_to_standby(action: election::Action) -> election::Action {
    match action {
        election::Action::BecomeDown(reason) => election::Action::BecomeStandby(reason),
        other => other,
    }
}

#[cfg(test)]
mod tests;
