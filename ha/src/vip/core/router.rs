//! One virtual router of this node: its holder, and the ordering of the holder's actions.
//!
//! Actions after a change in the kernel wait for its result: an address is announced only once it is added, and
//! resigned from only once it is removed. An announcement also waits for the rules of a move.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::wire::Message;

use super::Node;
use super::claims::Claims;
use super::conflicts::Conflicts;
use super::preferred::Preferred;
use super::ranker::Rank;
use super::transfer::Transfers;
use super::types::{Input, InterfaceState, Order, RouterId};
use super::unreached::Reception;
use super::unsent::SendFailures;
use crate::vip::election::vrrp::PRIORITY_RESIGNS;
use crate::vip::holder::{Action, Holder, Link};
use crate::vip::moves::CONTEST_MAX;
use crate::vip::peers::message::{PeerMessage, RouterStatus};
use crate::vip::{Assignment, Role};

/// After this time an address is announced or removed without the rules of a move, because the kernel may take seconds
/// to apply them.
const RULES_TIMEOUT: Duration = Duration::from_secs(1);

/// A router that has not joined the election by then reports the role `down`. Local hooks need a role after each start.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The event that the next action waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waits {
    Nothing,
    /// An address to be added or removed.
    Kernel,
    /// The rules of a move; until then at the most.
    Rules(Time),
}

/// One virtual router.
pub struct Router {
    pub(super) id: RouterId,
    pub(super) holder: Holder,
    /// The subject of the router's events.
    pub(super) subject: String,
    /// Not configured any more; kept until its address is gone.
    pub(super) leaving: bool,
    /// The priority that is configured.
    pub(super) base_priority: u8,
    pub(super) rank: Rank,
    /// Set if a hook assigns the address.
    pub(super) assignment: Option<Assignment>,
    /// The node holds or held the address while it served less than another. A planned move is then no operator's choice,
    /// and the address may return.
    pub(super) held_unfit: bool,
    /// The node yields, and holds the address because a planned move has failed.
    pub(super) has_failed_to_yield: bool,
    pub(super) interface: InterfaceState,
    /// The router's last source address.
    spoke_from: Option<IpAddr>,
    pub(super) unsent: SendFailures,
    pub(super) reception: Reception,
    /// The neighbours may have a peer's MAC address. The announcement waits for the end of a planned move, which may fail.
    pub(super) must_reclaim: bool,
    /// See [`crate::vip::PeerTerms::ended`].
    pub(super) peer_terms_ended: u32,
    pub(super) claims: Claims,
    pub(super) conflicts: Conflicts,
    /// The text of the last event about a rehearsal, while it fails.
    pub(super) reported_blocker: Option<String>,
    pub(super) preferred: Preferred,
    pub(super) transfers: Transfers,
    /// Set while the address is spread or routed: whether this node has it. Its moves need no move.
    pub(super) spread: Option<bool>,
    /// The last reported role, and the role when the last actions finished.
    reported_role: Role,
    acted_as: Role,
    /// See [`RouterStatus::takeovers`].
    takeovers: u32,
    /// No role has been reported yet, by this process or an earlier one that it succeeds.
    pub(super) is_unreported: bool,
    /// The addresses that are registered with the guard.
    guarded: Vec<IpAddr>,
    actions: VecDeque<Action>,
    waits: Waits,
    /// The rules for the next action are there, or come too late.
    waited: bool,
}

impl Router {
    pub(super) fn new(id: RouterId, holder: Holder) -> Self {
        let settings = holder.settings();
        Self {
            id,
            subject: format!("vip {}", settings.name),
            leaving: false,
            base_priority: settings.priority,
            rank: Rank::default(),
            assignment: None,
            held_unfit: false,
            has_failed_to_yield: false,
            interface: InterfaceState::default(),
            spoke_from: None,
            unsent: SendFailures::default(),
            reception: Reception::default(),
            must_reclaim: false,
            peer_terms_ended: 0,
            claims: Claims::default(),
            conflicts: Conflicts::default(),
            reported_blocker: None,
            preferred: Preferred::default(),
            transfers: Transfers::new(settings.drain_policy),
            spread: None,
            reported_role: Role::Down,
            acted_as: Role::Down,
            takeovers: 0,
            is_unreported: false,
            guarded: Vec::new(),
            actions: VecDeque::new(),
            waits: Waits::Nothing,
            waited: false,
            holder,
        }
    }

    /// The router's unique ID.
    pub fn id(&self) -> RouterId {
        self.id
    }

    /// The holder, with the role and its reason.
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    /// The settings, with the current priority.
    pub fn settings(&self) -> &VipSettings {
        self.holder.settings()
    }

    /// Whether the router is no longer configured, and only waits for its address to be removed.
    pub fn is_leaving(&self) -> bool {
        self.leaving
    }

    /// Whether the router has this name, and is still configured.
    pub(super) fn is(&self, name: &str) -> bool {
        !self.leaving && self.settings().name == name
    }

    pub(super) fn name(&self) -> &str {
        &self.settings().name
    }

    /// Whether the router has removed all that it can from the kernel.
    pub(super) fn is_over(&self) -> bool {
        self.leaving && self.is_idle() && !self.holder.is_ours()
    }

    /// Whether all actions that follow the loss of the Active role are done.
    pub(super) fn has_given_up(&self) -> bool {
        self.acted_as != Role::Active
    }

    /// Whether no action or kernel request is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.waits == Waits::Nothing && self.transfers.is_idle()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let own = self.holder.poll_timeout().into_iter().chain(self.claims.poll_timeout());
        let waits = if let Waits::Rules(until) = self.waits { Some(until) } else { None };
        own.chain(self.unsent.poll_timeout()).chain(waits).min()
    }

    /// Handles an input for this router.
    pub(super) fn input(&mut self, now: Time, input: Input, node: &mut Node) {
        match input {
            Input::Interface { interface, .. } => {
                self.holder.set_other_links(interface.other_links.clone());
                let before = std::mem::replace(&mut self.interface, interface);
                self.update_ground(now, node);
                self.announce_new_macs(now, &before, node);
            }
            Input::Addresses { presences, found, packets, .. } => {
                self.reception.count(now, packets);
                let mut actions = self.holder.found(found);
                actions.extend(self.holder.presence_seen(now, &presences));
                self.act(now, actions, node);
            }
            Input::Added { address, answer, .. } => {
                self.update_last_resort(now, node);
                let actions = self.holder.added(now, address, answer);
                self.on_kernel_result(now, actions, node);
            }
            Input::Removed { address, answer, .. } => {
                let actions = self.holder.removed(now, address, answer);
                self.on_kernel_result(now, actions, node);
            }
            Input::Sent(_) => self.unsent.sent(),
            Input::Claimed { address, mac, .. } if !node.own_macs.contains(&mac) => {
                self.claimed(now, address, mac);
                self.on_address_claim(address, mac, node);
            }
            Input::AddressResponse { address, mac, .. } => self.on_address_claim(address, mac, node),
            Input::RulesChanged { done, undone, .. } => self.on_rules_changed(now, done, undone, node),
            Input::Listed { transfer, listed, .. } => self.listed(now, transfer, listed, node),
            _ => {}
        }
    }

    /// Passes the state of the interface to the holder. A router that cannot send, or that no packets reach, counts
    /// as having a socket error.
    pub(super) fn update_ground(&mut self, now: Time, node: &mut Node) {
        let mut interface = self.interface.election.clone();
        self.spoke_from = interface.source.or(self.spoke_from);
        let mute = self.unsent.why().or(self.reception.why());
        interface.socket_error = interface.socket_error.or_else(|| mute.map(str::to_owned));
        let actions = self.holder.interface(now, interface);
        self.act(now, actions, node);
    }

    /// Announces the addresses if an interface has another MAC than `before` (RFC 4861 section 7.2.6). During a
    /// planned move that waits for its end.
    fn announce_new_macs(&mut self, now: Time, before: &InterfaceState, node: &mut Node) {
        let is_same = before.mac == self.interface.mac && before.other_macs == self.interface.other_macs;
        if is_same || before.election.link != Link::Up {
            return;
        }
        if node.may_announce() {
            let actions = self.holder.announce_anew(now);
            self.act(now, actions, node);
        } else {
            self.must_reclaim = true;
        }
    }

    /// Changes the mode. The moves go on, and a holder begins one before its address is removed: clients keep
    /// sending here until another router has taken over.
    pub(super) fn set_mode(&mut self, now: Time, mode: Mode, node: &mut Node) {
        let held = self.holder.role() == Role::Active && mode == Mode::Watch;
        let actions = self.holder.set_mode(now, mode);
        self.acted_as = self.holder.role();
        if held && self.holder.role() == Role::Standby {
            self.lost(now, node);
        }
        self.act(now, actions, node);
    }

    pub(super) fn timeout(&mut self, now: Time, node: &mut Node) {
        if self.holder.poll_timeout().is_some_and(|due| due <= now) {
            let actions = self.holder.timeout(now);
            self.act(now, actions, node);
        }
        self.respond_to_claim(now, node);
        self.reclaim_when_due(now, node);
        self.on_rules_ready(now, node);
    }

    /// Executes the holder's actions in order.
    pub(super) fn act(&mut self, now: Time, actions: Vec<Action>, node: &mut Node) {
        node.changed |= !actions.is_empty();
        if self.holder.role() != Role::Active {
            // Before an address is removed, so that a crash in between sends no resignation rather than a wrong one.
            node.order(Order::RegisterResignation(self.id));
            // A pending announcement is no longer wanted.
            if self.waits_to_announce() {
                self.waits = Waits::Nothing;
            }
            self.actions.retain(|action| !matches!(action, Action::AddAddress(_) | Action::Announce));
        }
        // Of the adverts that wait the last one counts, and one announcement is enough.
        if actions.iter().any(|action| matches!(action, Action::SendAdvert(_))) {
            self.actions.retain(|action| !matches!(action, Action::SendAdvert(_)));
        }
        let announces = self.actions.contains(&Action::Announce);
        self.actions.extend(actions.into_iter().filter(|action| !announces || *action != Action::Announce));
        if self.waits_to_announce() {
            self.advertise(now, node);
        }
        self.run_pending_actions(now, node);
    }

    fn waits_to_announce(&self) -> bool {
        matches!((self.waits, self.actions.front()), (Waits::Rules(_), Some(Action::Announce)))
    }

    /// An advert that waits for the rules with an announcement is sent all the same: silence would cost the address.
    fn advertise(&mut self, now: Time, node: &mut Node) {
        let is_advert = |action: &Action| matches!(action, Action::SendAdvert(_));
        if let Some(at) = self.actions.iter().position(is_advert)
            && let Some(Action::SendAdvert(advert)) = self.actions.remove(at)
        {
            self.send(now, advert, node);
        }
    }

    /// Handles the result of a change in the kernel.
    fn on_kernel_result(&mut self, now: Time, actions: Vec<Action>, node: &mut Node) {
        node.changed = true;
        self.waits = Waits::Nothing;
        self.act(now, actions, node);
    }

    /// Resumes the actions that wait for rules.
    pub(super) fn on_rules_ready(&mut self, now: Time, node: &mut Node) {
        let Waits::Rules(until) = self.waits else { return };
        if until <= now || !self.transfers.is_changing() {
            (self.waits, self.waited) = (Waits::Nothing, true);
            self.run_pending_actions(now, node);
        }
    }

    /// Whether the next action must wait for a pending change of the rules: an address is announced only when
    /// neighbours may learn it, and removed only when it is on the loopback.
    fn needs_rules(&mut self, now: Time, action: &Action, node: &mut Node) -> bool {
        if std::mem::take(&mut self.waited) {
            return false;
        }
        match action {
            Action::Announce => self.follow(now, node),
            Action::RemoveAddress(_) => {}
            _ => return false,
        }
        self.transfers.is_changing()
    }

    fn run_pending_actions(&mut self, now: Time, node: &mut Node) {
        while self.waits == Waits::Nothing {
            let Some(action) = self.actions.pop_front() else { return self.finish_actions(now, node) };
            if self.needs_rules(now, &action, node) {
                self.actions.push_front(action);
                let timeout = if self.is_contested(now) { CONTEST_MAX } else { RULES_TIMEOUT };
                self.waits = Waits::Rules(now + timeout);
                if self.waits_to_announce() && self.acted_as == Role::Active {
                    // This is no takeover.
                    self.advertise(now, node);
                }
                return;
            }
            let router = self.id;
            match action {
                Action::AddAddress(address) => {
                    self.guarded.push(address);
                    self.waits = Waits::Kernel;
                    node.order(Order::AddAddress { router, address });
                }
                Action::RemoveAddress(address) => {
                    self.waits = Waits::Kernel;
                    node.order(Order::RemoveAddress { router, address });
                }
                // Another program may have removed the address meanwhile. It is announced when it has been added
                // again.
                Action::Announce if !self.holder.is_present() => {}
                Action::Announce if self.claims.delays_announcement() => {}
                Action::Announce => node.order(Order::Announce(router)),
                Action::SendAdvert(advert) => self.send(now, advert, node),
                Action::Event { severity, what, why } => self.report_role(severity, what, why, node),
            }
        }
    }

    fn send(&mut self, now: Time, advert: Message, node: &mut Node) {
        if self.would_misdirect_switches(now) {
            return;
        }
        // A loser's repeated claim must not direct switches back here. A resignation is recognised by its MAC.
        let claims = self.holder.role() == Role::Active || resigns(&advert);
        node.order(Order::SendAdvert { router: self.id, advert, claims });
    }

    /// Reports the role of a router that stays down after its start, such as that of a node that is drained, or is
    /// stopped again at once.
    pub(super) fn report_initial_role(&mut self, now: Time, node: &mut Node) {
        self.is_unreported &= self.holder.role() == Role::Down && !self.leaving;
        if self.is_unreported && (now.since(self.holder.since()) >= START_TIMEOUT || node.ending.is_some()) {
            self.is_unreported = false;
            let (what, why) =
                (format!("this node {}", Role::Down.describe()), self.holder.reason().to_owned());
            node.emit_event_of_kind(Severity::Info, &self.subject, Role::Down.word(), what, why);
        }
    }

    /// Reports the role under a new name, whose hooks have not run yet.
    pub(super) fn follow_name(&mut self, node: &mut Node) {
        self.subject = format!("vip {}", self.name());
        let role = self.holder.role();
        let what = format!("this node {}", role.describe());
        node.emit_event_of_kind(Severity::Info, &self.subject, role.word(), what, "the address was renamed");
    }

    fn report_role(&mut self, severity: Severity, what: String, why: String, node: &mut Node) {
        let role = self.holder.role();
        // The predecessor process held the address, so this is no move between nodes.
        let is_inherited =
            role == Role::Active && self.reported_role == Role::Down && node.inherits(self.name());
        let has_changed = std::mem::replace(&mut self.reported_role, role) != role;
        self.takeovers = self.takeovers.wrapping_add((has_changed && role == Role::Active).into());
        let is_news = has_changed && !is_inherited;
        node.emit_event_of_kind(severity, &self.subject, if is_news { role.word() } else { "" }, what, why);
    }

    /// Runs after the last pending action. Compares the role with the last one sent to the peers, and ignores those
    /// in between: a router that failed to add its address never held it.
    fn finish_actions(&mut self, now: Time, node: &mut Node) {
        let was = std::mem::replace(&mut self.acted_as, self.holder.role());
        let gone = |address: &IpAddr| !self.holder.holds(*address);
        let (gone, guarded): (Vec<IpAddr>, Vec<IpAddr>) =
            std::mem::take(&mut self.guarded).into_iter().partition(gone);
        self.guarded = guarded;
        gone.into_iter().for_each(|address| node.order(Order::Release(address)));
        if was == Role::Active && self.was_lost_unplanned(node) {
            self.lost(now, node);
        }
        self.follow(now, node);
        node.order(Order::RegisterResignation(self.id));
        self.notify_release(was, node);
    }

    /// Notifies the peers of an address that this node, or the daemon that it watches, has released, so that they
    /// need not wait.
    fn notify_release(&self, was: Role, node: &mut Node) {
        let released = match self.settings().mode {
            Mode::Hold => Role::Down,
            Mode::Watch => Role::Standby,
        };
        if was != Role::Active || self.holder.role() != released || self.holder.is_ours() {
            return;
        }
        if let Some(source) = self.spoke_from {
            node.send_message(None, PeerMessage::released(self.name(), &source.to_string()));
        }
    }

    /// The router's part of the status message.
    pub(super) fn status(&self, node: &Node) -> RouterStatus {
        let faults = self.rank.ranking.own.faults;
        let text = |source: Option<IpAddr>| source.map_or_else(String::new, |source| source.to_string());
        RouterStatus {
            name: self.name().to_owned(),
            source: text(self.holder.source()),
            standby: self.holder.role() == Role::Standby,
            priority: self.settings().priority.into(),
            second_source: text(self.interface.second_source),
            stands_back: self.holder.declines_to_preempt(),
            base: self.base_priority.into(),
            active: self.holder.role() == Role::Active,
            reached: self.reception.is_reached(),
            held_back: self.is_held_back(),
            watches: self.settings().mode == Mode::Watch,
            takeovers: self.takeovers,
            lost: Some(u32::try_from(faults.lost).unwrap_or(u32::MAX)),
            shortfall: faults.shortfall as u32,
            is_filtered: node.readiness.filtered.contains(self.name()),
        }
    }

    /// Requests a peer to take the address, and gives way to it then.
    ///
    /// # Errors
    /// Why this router cannot hand over.
    pub(super) fn request_takeover(&mut self, now: Time, to: u64, node: &mut Node) -> Result<(), String> {
        let source = node.peers.source(to, self.name()).ok_or("the other node has no address there")?;
        self.holder.set_new_holder(Some(source))?;
        node.handovers.of(self.name()).for_each(|one| one.is_asked(now));
        let own = self.holder.source().map_or_else(String::new, |own| own.to_string());
        node.send_message(Some(to), PeerMessage::take(self.name(), &own));
        Ok(())
    }
}

/// Whether the sender lets go of the address.
pub(super) fn resigns(message: &Message) -> bool {
    match message {
        Message::Vrrp(advert) => advert.priority == PRIORITY_RESIGNS,
        Message::Carp(advert) => advert.is_resignation(),
    }
}
