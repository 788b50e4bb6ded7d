//! One virtual router of this node: connects its holder with the other parts, and executes the holder's actions.
//!
//! | part | job |
//! |---|---|
//! | `actions` | keeps the holder's actions in order while they wait for the kernel |
//! | `agreement` | agrees with a peer on the next holder |
//! | `reporter` | reports the role to the operator and the peers |
//! | `priority` | lowers the advertised priority of a node with faults |
//! | `preferred` | times the move to a peer with a higher priority |
//! | `claims` | follows the adverts and the ARP claims of other hosts |
//! | `reclaim` | announces the address again after a split |
//! | `conflicts` | probes for other machines with the address |
//! | `reception`, `send_failures` | take the router out of the election if it receives nothing, or cannot send |
//!
//! The connections that outlast a move are in [`crate::vip::moves`].

mod actions;
mod agreement;
mod claims;
mod conflicts;
mod election_view;
mod list;
mod preferred;
mod priority;
mod reception;
mod reclaim;
mod reporter;
mod send_failures;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::wire::{Mac, Message};

use actions::ActionQueue;
use claims::Claims;
pub(crate) use conflicts::PROBE_SPACING;
use conflicts::{Conflicts, Urgency};
pub use election_view::{Sent, WireState};
pub(crate) use list::{Routers, worst_blocker};
pub(crate) use preferred::preemption_grace;
use preferred::{Preferred, RECONNECT_TIME};
use priority::Priority;
pub(crate) use priority::Rank;
use reception::{Participation, Reception};
use reclaim::Reclaim;
use reporter::Reporter;
pub(crate) use send_failures::FAILURES_MAX;
use send_failures::SendFailures;

use super::assignment::Assignment;
use super::election::Reason;
use super::election::vrrp::PRIORITY_RESIGNS;
use super::holder::{Action, Holder, Link};
use super::moves::{self, CONTEST_MAX, KeptConnections};
use super::peers::message::{PeerStatus, RouterStatus};
use super::peers::move_message::WireMove;
use super::peers::{Peers, SETTLED_AFTER};
use super::role::Role;
use super::shared::{Input, InterfaceState, Node, Order, RouterId, SavedMove, SpreadState, Vip};
use super::takeover::{Blocker, TakeoverView};
use super::view::{MovedView, PeerTerms, VipView};

/// After this time an address is announced or removed without the rules of a move, because the kernel may take seconds
/// to apply them.
const RULES_TIMEOUT: Duration = Duration::from_secs(1);

/// A virtual router (RFC 9568 section 1.7), or a virtual host of CARP: the addresses of one `[[vip]]`.
pub struct VirtualRouter {
    vip: Vip,
    actions: ActionQueue,
    /// The role when the last actions had all been executed. A router that failed to add its address never held it.
    completed_role: Role,
    /// The addresses that are registered with the guard.
    guarded: Vec<IpAddr>,
    connections: KeptConnections,
    /// The peers that have reported not to hold the address, and have not advertised it since.
    standing_by: BTreeSet<u64>,
    reporter: Reporter,
    priority: Priority,
    preferred: Preferred,
    claims: Claims,
    reclaim: Reclaim,
    conflicts: Conflicts,
    reception: Reception,
    send_failures: SendFailures,
}

impl VirtualRouter {
    pub(crate) fn new(id: RouterId, holder: Holder, node: &Node) -> Self {
        Self {
            connections: KeptConnections::new(holder.settings().drain_policy),
            vip: Vip::new(id, holder),
            actions: ActionQueue::default(),
            completed_role: Role::Down,
            guarded: Vec::new(),
            standing_by: BTreeSet::new(),
            reporter: Reporter::new(node),
            priority: Priority::default(),
            preferred: Preferred::default(),
            claims: Claims::default(),
            reclaim: Reclaim::default(),
            conflicts: Conflicts::default(),
            reception: Reception::default(),
            send_failures: SendFailures::default(),
        }
    }

    // The holder's actions.

    /// Gives the holder an input, and executes its actions.
    pub(crate) fn feed(
        &mut self,
        now: Time,
        node: &mut Node,
        input: impl FnOnce(&mut Holder) -> Vec<Action>,
    ) {
        let actions = input(&mut self.vip.holder);
        self.act(now, actions, node);
    }

    /// For the holder's inputs that cause no action.
    pub(crate) fn holder_mut(&mut self) -> &mut Holder {
        &mut self.vip.holder
    }

    fn act(&mut self, now: Time, actions: Vec<Action>, node: &mut Node) {
        if !actions.is_empty() {
            node.mark_changed();
        }
        if !self.vip.is_active() {
            // Before an address is removed, so that a crash in between sends no resignation rather than a wrong one.
            node.order(Order::RegisterResignation(self.vip.id));
            self.actions.cancel_takeover();
            self.vip.terms.end_own();
        }
        self.actions.extend(actions);
        self.send_delayed_advert(now, node);
        self.run_actions(now, node);
    }

    fn run_actions(&mut self, now: Time, node: &mut Node) {
        while !self.actions.is_waiting() {
            let Some(action) = self.actions.pop() else { return self.on_actions_done(now, node) };
            if action == Action::Announce {
                self.connections.update(now, &mut self.vip, node);
            }
            // An address is announced only when the neighbours may learn it, and removed only when it is on the loopback.
            if matches!(action, Action::Announce | Action::RemoveAddress(_)) && self.connections.is_changing()
            {
                let timeout = if self.connections.is_contested(now) { CONTEST_MAX } else { RULES_TIMEOUT };
                self.actions.wait_for_rules(action, now + timeout + node.extra_time);
                // The first advert of a takeover waits for its announcement, but only until the holder's next input.
                if self.completed_role == Role::Active {
                    self.send_delayed_advert(now, node);
                }
            } else {
                self.execute(now, action, node);
            }
        }
    }

    fn execute(&mut self, now: Time, action: Action, node: &mut Node) {
        let router = self.vip.id;
        match action {
            Action::AddAddress(address) => {
                self.guarded.push(address);
                self.actions.wait_for_kernel();
                node.order(Order::AddAddress { router, address });
            }
            Action::RemoveAddress(address) => {
                self.actions.wait_for_kernel();
                node.order(Order::RemoveAddress { router, address });
            }
            // Another program has removed the address meanwhile. It is announced when it has been added again.
            Action::Announce if !self.vip.holder.is_present() => {}
            Action::Announce if self.reclaim.delays_announcement() => {}
            Action::Announce if self.leaves_clients_to_peer(now, node) => {}
            Action::Announce => node.order(Order::Announce(router)),
            Action::SendAdvert(advert) => self.send_advert(now, advert, node),
            Action::Event { severity, what, why } => {
                self.reporter.report(severity, what, why, &self.vip, node);
            }
        }
    }

    fn send_delayed_advert(&mut self, now: Time, node: &mut Node) {
        if let Some(advert) = self.actions.take_delayed_advert() {
            self.send_advert(now, advert, node);
        }
    }

    fn send_advert(&mut self, now: Time, advert: Message, node: &mut Node) {
        if self.claims.would_misdirect_switches(now, &self.vip) {
            return;
        }
        if self.vip.is_active() && !resigns(&advert) && self.vip.terms.claim() {
            node.mark_changed();
        }
        // A loser's repeated claim must not direct switches back here. A resignation is recognised by its MAC.
        let claims = self.vip.is_active() || resigns(&advert);
        node.order(Order::SendAdvert { router: self.vip.id, advert, claims });
    }

    /// Resumes the actions that wait for the rules of a move.
    fn resume_after_rules(&mut self, now: Time, node: &mut Node) {
        if let Some(action) = self.actions.end_wait_for_rules(now, self.connections.is_changing()) {
            self.execute(now, action, node);
            self.run_actions(now, node);
        }
    }

    fn on_actions_done(&mut self, now: Time, node: &mut Node) {
        let was_active = self.completed_role == Role::Active;
        self.completed_role = self.vip.role();
        for address in self.guarded.extract_if(.., |address| !self.vip.holder.holds(*address)) {
            node.order(Order::Release(address));
        }
        // After a planned move the old holder stands back.
        let has_lost_election = self.vip.role() == Role::Standby && !self.vip.holder.stands_back();
        if was_active && has_lost_election && !self.vip.is_leaving && !node.is_stopping {
            self.begin_unplanned_move(now, node);
        }
        self.connections.update(now, &mut self.vip, node);
        node.order(Order::RegisterResignation(self.vip.id));
        if was_active {
            self.reporter.notify_release(&self.vip, node);
        }
    }

    /// Announces the address again, if this node holds it.
    pub(crate) fn announce(&mut self, now: Time, node: &mut Node) {
        if self.vip.holds() {
            self.act(now, vec![Action::Announce], node);
        }
    }

    // Inputs from the driver.

    /// Handles an input that concerns this router alone.
    pub(crate) fn input(&mut self, now: Time, input: Input, node: &mut Node) {
        match input {
            Input::Interface { interface, .. } => self.on_interface(now, interface, node),
            Input::Addresses { presences, found, packets, .. } => {
                self.reception.count(now, packets);
                let mut actions = self.vip.holder.found(found);
                actions.extend(self.vip.holder.presence_seen(now, &presences));
                self.act(now, actions, node);
            }
            Input::Added { address, result, .. } => {
                self.update_last_resort(now, &node.peers);
                self.on_kernel_result(now, node, |holder| holder.added(now, address, result));
            }
            Input::Removed { address, result, .. } => {
                self.on_kernel_result(now, node, |holder| holder.removed(now, address, result));
            }
            Input::Sent(_) => self.send_failures.sent(),
            Input::Claimed { address, mac, .. } if !node.own_macs.contains(&mac) => {
                self.claims.on_arp_claim(now, address, mac, &self.vip);
                self.conflicts.on_claim(address, mac, &self.vip, node);
            }
            Input::AddressResponse { address, mac, .. } => {
                self.conflicts.on_claim(address, mac, &self.vip, node);
            }
            Input::RulesChanged { added, removed, .. } => {
                self.connections.on_rules_changed(now, added, &removed, &mut self.vip, node);
                self.resume_after_rules(now, node);
            }
            Input::Listed { move_id: Some(move_id), listed, .. } => {
                self.connections.on_listed(now, move_id, listed, &mut self.vip, node);
            }
            Input::Listed { move_id: None, listed, .. } => {
                moves::on_counted(now, listed, &mut self.vip, node);
            }
            _ => {}
        }
    }

    fn on_kernel_result(
        &mut self,
        now: Time,
        node: &mut Node,
        input: impl FnOnce(&mut Holder) -> Vec<Action>,
    ) {
        node.mark_changed();
        self.actions.on_kernel_result();
        self.feed(now, node, input);
    }

    /// Decides whether a failure to add an address ends the role. Another router gets one chance to do better: a peer
    /// that stands by, or a router outside the cluster, which is silent until then.
    fn update_last_resort(&mut self, now: Time, peers: &Peers) {
        let name = self.vip.name();
        let has_other =
            peers.is_empty() || peers.has_watcher(now, name) || peers.best_standby(now, name, None).is_ok();
        self.vip.holder.set_last_resort(!has_other || self.vip.holder.has_failed_to_add());
    }

    fn on_interface(&mut self, now: Time, interface: InterfaceState, node: &mut Node) {
        let before = &self.vip.interface;
        let has_new_mac = before.adverts.link == Link::Up
            && (before.mac != interface.mac || before.other_macs != interface.other_macs);
        self.vip.holder.set_other_links(interface.other_links.clone());
        self.vip.interface = interface;
        self.update_participation(now, node);
        // RFC 4861 section 7.2.6.
        if has_new_mac && node.may_announce() {
            self.feed(now, node, |holder| holder.announce_anew(now));
        } else if has_new_mac {
            self.reclaim.request();
        }
    }

    /// Passes the state of the interface to the holder. A router that cannot send, or that no packets reach, counts
    /// as having a socket error, and so leaves the election.
    pub(crate) fn update_participation(&mut self, now: Time, node: &mut Node) {
        let mut interface = self.vip.interface.adverts.clone();
        self.reporter.remember_source(interface.source);
        if interface.socket_error.is_none() {
            interface.socket_error = self.send_failures.why().or(self.reception.why()).map(str::to_owned);
        }
        self.feed(now, node, |holder| holder.set_interface(now, interface));
    }

    /// Handles a valid advert. `lowest_priority`: the lowest that is configured on this node.
    pub(crate) fn on_advert(
        &mut self,
        now: Time,
        source: IpAddr,
        advert: &Message,
        lowest_priority: u8,
        node: &mut Node,
    ) {
        let source = node.peers.known_as(self.name(), source);
        if resigns(advert) {
            return self.feed(now, node, |holder| holder.advert(now, source, advert));
        }
        if self.dismisses_advert(now, source, node) {
            return;
        }
        let actions = self.vip.holder.advert(now, source, advert);
        if self.claims.ends_silence(now, &self.vip) {
            self.reclaim.on_split_end(now, &self.vip, node);
        }
        self.claims.on_advert(now, source);
        let peer = node.peers.advertiser(now, self.name(), source);
        if peer.zip(self.connections.presumed_new_holder()).is_some_and(|(peer, presumed)| peer != presumed) {
            self.begin_unplanned_move(now, node);
        }
        if self.reception.on_advert() {
            self.rejoin(now, "advertisements of another node arrive again", node);
        }
        if self.vip.is_active() && self.send_failures.gives_way(now) {
            // The other router has taken over because our adverts do not reach it, so a response would not either.
            return self.update_participation(now, node);
        }
        self.claims.report_rival(now, source, &self.vip, node);
        if peer.is_some() && self.vip.holds() && self.vip.is_settled_holder(now) {
            self.connections.on_claim_of_peer(now, &self.vip, node);
        }
        self.act(now, actions, node);
        self.on_advert_of_new_holder(source, node);
        // Takes over from a node that advertises that it cannot serve, and that the cluster link does not reach.
        let own = (&self.rank().ranking, lowest_priority);
        if let Some(reason) = node.peers.relieves(now, &self.vip.holder, own, source, advert) {
            self.feed(now, node, |holder| holder.holder_gone(now, source, true, reason));
        }
    }

    /// Counts an advert that could not be sent, and returns the number in a row.
    pub(crate) fn on_send_failure(&mut self, why: &str, node: &mut Node) -> u32 {
        let in_a_row = self.send_failures.failed(why);
        if in_a_row == 1 {
            self.vip.emit(node, Severity::Warning, "an advertisement could not be sent", why);
        }
        in_a_row
    }

    /// Leaves the election for a moment, because the adverts cannot be sent.
    pub(crate) fn pause(&mut self, now: Time, node: &mut Node) {
        if self.send_failures.gives_way(now) {
            self.update_participation(now, node);
        }
    }

    /// Whether that pause has just ended.
    pub(crate) fn end_pause(&mut self, now: Time) -> bool {
        self.send_failures.is_over(now)
    }

    /// Handles the result of a rehearsal, and returns whether the worst blocker has changed.
    pub(crate) fn on_rehearsed(&mut self, now: Time, blockers: Vec<Blocker>, node: &mut Node) -> bool {
        let actions = self.vip.holder.rehearsed(blockers);
        if !actions.is_empty() {
            self.act(now, actions, node);
        }
        self.reporter.report_blocker(&self.vip, node)
    }

    pub(crate) fn on_proxy_response(&mut self, mac: Mac) {
        self.conflicts.on_proxy_response(mac);
    }

    // Settings.

    /// Takes over settings with which the election can continue.
    pub(crate) fn reconfigure(&mut self, now: Time, settings: &VipSettings, node: &mut Node) {
        if self.vip.configured_priority != settings.priority {
            self.vip.configured_priority = settings.priority;
            self.vip.holder.allow_preemption();
        }
        self.connections.set_drain_policy(settings.drain_policy);
        if self.settings().mode != settings.mode {
            self.set_mode(now, settings.mode, node);
        }
        let is_renamed = self.name() != settings.name;
        let mut actions = self.vip.holder.retune(now, settings);
        if is_renamed {
            reporter::report_role("the address was renamed", &self.vip, node);
        }
        actions.extend(self.vip.holder.set_priority(now, self.priority.of(settings.priority)));
        if self.settings().sync_group != settings.sync_group {
            actions.extend(self.vip.holder.set_group(now, settings.sync_group.clone()));
        }
        self.act(now, actions, node);
    }

    /// A holder that begins to watch keeps its connections before its address is removed: clients keep sending here until
    /// another router has taken over.
    fn set_mode(&mut self, now: Time, mode: Mode, node: &mut Node) {
        let gives_up = self.vip.is_active() && mode == Mode::Watch;
        let actions = self.vip.holder.set_mode(now, mode);
        self.completed_role = self.vip.role();
        if gives_up && self.vip.role() == Role::Standby {
            self.begin_unplanned_move(now, node);
        }
        self.act(now, actions, node);
    }

    /// Ends the election and the moves, because the router has left the configuration.
    pub(crate) fn leave(&mut self, now: Time, why: &'static str, node: &mut Node) {
        self.vip.is_leaving = true;
        self.feed(now, node, |holder| holder.stop(now, why));
        self.end_moves(now, why, node);
    }

    pub(crate) fn set_assignment(&mut self, assignment: Option<Assignment>) {
        self.vip.assignment = assignment;
    }

    pub(crate) fn set_spread(&mut self, spread: SpreadState) {
        self.vip.spread = spread;
    }

    pub(crate) fn set_rank(&mut self, rank: &Rank) {
        self.priority.set_rank(rank);
    }

    /// Advertises the priority that follows from the rank.
    pub(crate) fn apply_rank(&mut self, now: Time, node: &mut Node) {
        if let Some(actions) = self.priority.apply(now, &mut self.vip, node) {
            self.act(now, actions, node);
        }
    }

    // Peers and moves.

    /// Handles a peer's status, before [`Peers`] has it.
    pub(crate) fn on_peer_status(&mut self, now: Time, from: u64, status: &PeerStatus, node: &mut Node) {
        self.connections.on_peer_status(now, from, status, &mut self.vip, node);
        if let Some(theirs) = status.router(self.name()) {
            self.on_term_of_peer(now, from, theirs, node);
        }
        if node.peers.may_have_held(now, from, self.name(), status) {
            self.reclaim.on_peer_term_ended();
            // That term explains the claim.
            self.claims.forget_arp_claim();
            if !node.peers.is_fresh(now, from) {
                self.reclaim.on_split_end(now, &self.vip, node);
            }
        }
    }

    /// Handles proof that the peer at `source` has released the address. `rival`: the best other standby.
    pub(crate) fn on_holder_gone(
        &mut self,
        now: Time,
        source: IpAddr,
        rival: Option<(u8, IpAddr)>,
        reason: Reason,
        node: &mut Node,
    ) {
        let own = self.vip.holder.source().map(|own| (self.settings().priority, own));
        let at_once = rival.is_none_or(|rival| own > Some(rival));
        self.feed(now, node, |holder| holder.holder_gone(now, source, at_once, reason));
    }

    pub(crate) fn on_move_message(&mut self, now: Time, from: u64, message: &WireMove, node: &mut Node) {
        self.connections.on_message(now, from, message, &mut self.vip, node);
    }

    /// Begins a planned move that keeps the connections.
    pub(crate) fn begin_planned_move(&mut self, now: Time, to: u64, node: &mut Node) {
        self.connections.begin_planned(now, to, &mut self.vip, node);
        if let Some(why) = self.why_udp_restarts(now, to, node) {
            self.connections.restart_udp_flows(now, &why, &mut self.vip, node);
        }
    }

    /// Why all UDP flows start again on that node, even where connections go on; `None`: each stays while it has a lease.
    pub(crate) fn why_udp_restarts(&self, now: Time, to: u64, node: &Node) -> Option<String> {
        let Rank { ranking, damper, .. } = self.rank();
        let serves_more =
            ranking.peers.iter().any(|(id, peer)| *id == to && peer.faults.lost < ranking.own.faults.lost);
        if node.is_stopping {
            Some("this node is being stopped".to_owned())
        } else if self.vip.only_watches() {
            Some("this node has released its ports".to_owned())
        } else if self.vip.holder.has_link_fault() {
            Some("this node has lost its link to the clients".to_owned())
        } else if serves_more && damper.yields(now, true) {
            Some(format!("{} can serve more services", node.peers.name(to)))
        } else {
            None
        }
    }

    /// How old the UDP flows in the result of an [`Order::List`] must be; `None` if it needs none. A flow that has begun
    /// since the move is not the listed one, although it has the same ports.
    pub(crate) fn udp_age_min(&self, now: Time, move_id: Option<u64>) -> Option<Duration> {
        move_id.map_or(Some(Duration::ZERO), |id| self.connections.udp_age_min(now, id))
    }

    fn begin_unplanned_move(&mut self, now: Time, node: &mut Node) {
        let advertiser = self.claims.recent_advertiser(now, &self.vip);
        self.connections.begin_unplanned(now, advertiser, &mut self.vip, node);
    }

    /// Keeps the address, because the peer of a planned move has not taken it.
    pub(crate) fn abort_move(&mut self, now: Time, why: &str, node: &mut Node) {
        self.vip.emit(
            node,
            Severity::Warning,
            format!("{} was not handed over and stays here", self.name()),
            why,
        );
        self.priority.on_move_failed(now);
        self.connections.abort(now, why, &mut self.vip, node);
    }

    pub(crate) fn list_remaining_now(&mut self, now: Time) {
        self.connections.list_remaining_now(now);
    }

    pub(crate) fn end_moves(&mut self, now: Time, why: &str, node: &mut Node) {
        self.connections.end(now, why, &mut self.vip, node);
    }

    /// The peer to which the address must move now. `preferred`: the one that would otherwise preempt this node.
    pub(crate) fn due_move_to(&mut self, now: Time, preferred: Option<u64>, node: &Node) -> Option<u64> {
        let mut delay = self.settings().preempt_delay;
        // A node that has just started is still opening its tunnel.
        if preferred.is_some_and(|peer| node.why_no_path(self.name(), peer).is_some()) {
            delay = delay.max(RECONNECT_TIME);
        }
        self.preferred.is_due(now, preferred, delay)
    }

    /// Saves this router's moves for the new process of an upgrade, if it has any.
    pub(crate) fn save_moves(&self, now: Time) -> Option<SavedMove> {
        let has_yielded = self.vip.holder.stands_back();
        let yielded_priority = has_yielded.then_some(self.vip.configured_priority);
        let saved = SavedMove { yielded_priority, ..self.connections.save(now, &self.vip) };
        (saved.has_rules() || has_yielded).then_some(saved)
    }

    pub(crate) fn inherit_moves(&mut self, now: Time, saved: SavedMove) {
        if saved.yielded_priority == Some(self.vip.configured_priority) && self.vip.role() == Role::Standby {
            self.vip.holder.stand_back();
        }
        self.connections.inherit(now, saved, &self.vip);
    }

    // Timers.

    /// The next deadline, without those of the moves.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let deadlines = [
            self.vip.holder.poll_timeout(),
            self.claims.poll_timeout(),
            self.reclaim.poll_timeout(),
            self.send_failures.poll_timeout(),
            self.actions.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// When the next probe for a conflict is due.
    pub(crate) fn probe_due(&self) -> Option<Time> {
        self.conflicts.due()
    }

    /// Whether all that can happen without an input has a timer: the role has lasted, the adverts are as it expects, and
    /// no move, comparison or delay is under way.
    pub(crate) fn is_at_rest(&self, now: Time) -> bool {
        let advert_age = self.last_advert().map_or(Duration::MAX, |heard| now.since(heard));
        let has_expected_adverts = match self.vip.role() {
            Role::Active => advert_age >= SETTLED_AFTER,
            Role::Standby => advert_age < 2 * self.settings().interval,
            Role::Down => true,
        };
        let has_move = self.connections.move_ids().next().is_some()
            || self.connections.is_contested(now)
            || self.vip.terms.offer().is_some()
            || self.vip.terms.former_holder().is_some()
            || self.vip.holder.lingers();
        now.since(self.vip.holder.since()) >= SETTLED_AFTER
            && has_expected_adverts
            && !has_move
            && self.is_idle()
            && !self.vip.is_leaving
            && !self.vip.is_held_back()
            && self.rank().damper.is_at_rest()
            && !self.preferred.exists()
            && !self.reception.is_comparing()
            && !self.reclaim.is_needed()
    }

    /// The next deadline of the moves.
    pub(crate) fn poll_move_timeout(&self) -> Option<Time> {
        self.connections.poll_timeout().into_iter().chain(self.vip.terms.poll_timeout()).min()
    }

    pub(crate) fn timeout(&mut self, now: Time, node: &mut Node) {
        if self.vip.holder.poll_timeout().is_some_and(|due| due <= now) {
            self.feed(now, node, |holder| holder.timeout(now));
        }
        if self.claims.poll_arp_claim(now, &self.vip, node) {
            self.act(now, vec![Action::Announce], node);
        }
        if self.reclaim.end_delay(now) && node.may_announce() {
            self.announce(now, node);
        }
        self.resume_after_rules(now, node);
    }

    pub(crate) fn poll_moves(&mut self, now: Time, node: &mut Node) {
        self.poll_offer(now, node);
        if let Some(to) = self.connections.udp_forwarder()
            && let Some(why) = self.why_udp_restarts(now, to, node)
        {
            self.connections.restart_udp_flows(now, &why, &mut self.vip, node);
        }
        self.connections.poll(now, &mut self.vip, node);
    }

    pub(crate) fn report_first_role(&mut self, now: Time, node: &mut Node) {
        self.reporter.report_first_role(now, &self.vip, node);
    }

    /// Announces the address if a peer may have held it. `previous`: the time of the last call.
    pub(crate) fn poll_reclaim(&mut self, previous: Time, now: Time, node: &mut Node) {
        if self.reclaim.is_due(previous, now, &self.vip, node) {
            self.announce(now, node);
        }
    }

    /// Compares the traffic that reaches this node and another one that has the address too.
    pub(crate) fn compare_reception(&mut self, now: Time, node: &mut Node) {
        let rival = node.peers.other_holder(now, self.name());
        if rival.is_none() && !self.reception.is_comparing() {
            return;
        }
        let holds = (self.vip.is_active() || self.vip.is_held_back()) && !self.vip.only_watches();
        if rival.is_none() && self.reception.has_outlasted_move(now) {
            self.announce(now, node);
        }
        let was_reached = self.reception.is_reached();
        let change = self.reception.update(now, holds, &self.vip.settings().interface, rival.as_ref());
        if self.reception.is_reached() != was_reached {
            node.mark_changed();
        }
        if self.reception.is_query_due(now) {
            node.order(Order::RequestSnapshot);
        }
        match change {
            Some(Participation::GivesWay(why)) => {
                self.vip.emit(node, Severity::Warning, "this node gives way: no client reaches it", why);
                self.update_participation(now, node);
            }
            Some(Participation::TakesPart(why)) => self.rejoin(now, &why, node),
            None => {}
        }
    }

    fn rejoin(&mut self, now: Time, why: &str, node: &mut Node) {
        self.vip.emit(node, Severity::Info, "this node takes part in the election again", why);
        self.update_participation(now, node);
    }

    /// The most urgent probe for a conflict that is due.
    pub(crate) fn next_probe(&mut self, now: Time, peers: &Peers) -> Option<(Urgency, IpAddr)> {
        self.conflicts.select_addresses(now, self.claims.has_rival(now, &self.vip), &self.vip, peers);
        self.conflicts.next_probe(now)
    }

    pub(crate) fn probe(&mut self, now: Time, address: IpAddr, node: &mut Node) {
        if self.conflicts.probe(now, address, &self.vip, node) {
            // The neighbours may have learnt the MAC of the machine that is gone now.
            self.reclaim.request();
        }
    }

    // Queries.

    /// The router's unique ID.
    pub fn id(&self) -> RouterId {
        self.vip.id
    }

    /// The holder, with the role and its reason.
    pub fn holder(&self) -> &Holder {
        &self.vip.holder
    }

    /// The settings, with the current priority.
    pub fn settings(&self) -> &VipSettings {
        self.vip.settings()
    }

    /// Whether the router is no longer configured, and only waits for its address to be removed.
    pub fn is_leaving(&self) -> bool {
        self.vip.is_leaving
    }

    /// Whether its addresses are on the loopback because of a move, or are local because they are spread.
    pub fn has_loopback(&self) -> bool {
        self.connections.has_loopback() || self.vip.spread == SpreadState::Local
    }

    /// Whether its addresses are on the loopback only for the connections of a move.
    pub fn is_kept_by_move(&self) -> bool {
        self.connections.has_loopback() && self.vip.spread != SpreadState::Local
    }

    pub(crate) fn vip(&self) -> &Vip {
        &self.vip
    }

    pub(crate) fn name(&self) -> &str {
        self.vip.name()
    }

    pub(crate) fn group(&self) -> Option<&str> {
        self.settings().sync_group.as_deref()
    }

    pub(crate) fn rank(&self) -> &Rank {
        self.priority.rank()
    }

    pub(crate) fn connections(&self) -> &KeptConnections {
        &self.connections
    }

    /// Whether all actions that follow the loss of the Active role are done.
    pub(crate) fn has_given_up(&self) -> bool {
        self.completed_role != Role::Active
    }

    /// Whether no action or kernel request is pending.
    pub(crate) fn is_idle(&self) -> bool {
        !self.actions.is_waiting() && self.connections.is_idle()
    }

    /// When another router last advertised the address.
    pub(crate) fn last_advert(&self) -> Option<Time> {
        self.claims.last_advert()
    }

    /// The interfaces of the router that are known to be down.
    pub(crate) fn links_down(&self) -> impl Iterator<Item = &str> {
        let interface = &self.vip.interface;
        let others = interface.other_links.iter().map(|(name, link)| (name.as_str(), *link));
        let links =
            std::iter::once((self.settings().interface.as_str(), interface.adverts.link)).chain(others);
        links.filter(|(_, link)| !matches!(link, Link::Up | Link::Unknown)).map(|(name, _)| name)
    }

    /// Why the router has left the election because no packets reach it.
    pub(crate) fn why_unreached(&self) -> Option<&str> {
        self.reception.why()
    }

    /// The router's part of the status message.
    pub(crate) fn status(&self, node: &Node) -> RouterStatus {
        let vip = &self.vip;
        let faults = self.rank().ranking.own.faults;
        let text = |source: Option<IpAddr>| source.map_or_else(String::new, |source| source.to_string());
        RouterStatus {
            name: vip.name().to_owned(),
            source: text(vip.holder.source()),
            standby: vip.role() == Role::Standby,
            priority: vip.settings().priority.into(),
            second_source: text(vip.interface.second_source),
            stands_back: vip.holder.declines_to_preempt(),
            base: vip.configured_priority.into(),
            active: vip.is_active(),
            reached: self.reception.is_reached(),
            held_back: vip.is_held_back(),
            watches: vip.only_watches(),
            takeovers: self.reporter.takeovers(),
            lost: u32::try_from(faults.lost).unwrap_or(u32::MAX),
            shortfall: faults.shortfall as u32,
            is_filtered: node.readiness.filtered.contains(vip.name()),
            term: Some(vip.terms.reported()),
            has_pending_check: node.fitness.of(vip.name()).pending.is_some(),
        }
    }

    /// The router's view, without its routes, its ranking and its spreading.
    pub(crate) fn view(
        &self,
        now: Time,
        wire: WireState,
        sent: Sent,
        moved: MovedView,
        node: &Node,
    ) -> VipView {
        let peers = &node.peers;
        let takeover = TakeoverView {
            blocker: self.vip.blocker(),
            unheld: self.vip.holder.unheld().take(TakeoverView::LISTED_MAX).collect(),
            conflicts: self.conflicts.view(&self.vip, peers),
        };
        let peer_terms = PeerTerms {
            ended: self.reclaim.peer_terms_ended(),
            is_current: peers.other_holder(now, self.name()).is_some(),
        };
        let election = election_view::view(now, &self.vip.holder, wire, sent, moved);
        VipView {
            takeover,
            peer_terms,
            is_moving: self.is_moving(now, node),
            split_ends: self.reclaim.split_ends(),
            ..election
        }
    }
}

/// Whether the sender lets go of the address.
pub(crate) fn resigns(message: &Message) -> bool {
    match message {
        Message::Vrrp(advert) => advert.priority == PRIORITY_RESIGNS,
        Message::Carp(advert) => advert.is_resignation(),
    }
}
