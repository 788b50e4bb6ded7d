//! All virtual routers of this node, and what they do together; pure.
//!
//! ```text
//!   adverts, words, the kernel's state, time --> Input --> Station --> Order --> driver, or simulator
//!                                                  ^                     |
//!                                                  +------ answers ------+
//! ```
//!
//! Nothing waits here. A change of the kernel is an [`Order`], and its answer an [`Input`] that comes when it comes. Until then the
//! router that wants the change does nothing of what follows it (`router.rs`), and all others go on.

mod claims;
mod configure;
mod end;
mod groups;
mod handover;
mod left;
mod peers;
mod preferred;
mod router;
#[cfg(test)]
mod tests;
mod transfer;
mod types;
mod unplanned;
mod unreached;
mod unsent;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use handover::{HandOver, HandOverReply, Kept, Moved};
pub use left::Leftover;
pub(crate) use router::Router;
pub(crate) use types::{Change, Ground, Input, Listed, Neighbour, Order, Readiness, RouterId, Rules};

use end::Ending;
use handover::HandOvers;

use super::Role;
use super::fitness::Fitness;
use super::group::Group;
use super::peers::Peers;
use super::peers::message::{PeerMessage, Standing};
use super::peers::rank::Ranking;
use crate::events::Severity;
use crate::time::Time;

/// Maximum time between two updates, because the peers' standings expire without any input.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What all routers of this node have in common.
#[derive(Default)]
struct Node {
    peers: Peers,
    ranking: Ranking,
    handovers: HandOvers,
    fitness: Fitness,
    readiness: Readiness,
    /// Tells this process from others; its guard's last word proves that it has died.
    seal: Vec<u8>,
    /// The kernel says that there is no way to the other nodes.
    cut_off: bool,
    /// Why connections cannot go on after a move; empty: they can.
    why_not_kept: String,
    /// It is being stopped.
    ending: Option<Ending>,
    /// What the process before this one still holds; `None`: there is none.
    succeeds: Option<BTreeSet<String>>,
    /// What is to be done.
    orders: Vec<Order>,
    /// Something is to be shown.
    changed: bool,
    chance: u64,
}

impl Node {
    fn order(&mut self, order: Order) {
        self.orders.push(order);
    }

    fn emit_event(
        &mut self,
        severity: Severity,
        subject: &str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.emit_event_of_kind(severity, subject, "", what, why);
    }

    fn emit_event_of_kind(
        &mut self,
        severity: Severity,
        subject: &str,
        kind: &'static str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.changed = true;
        let (subject, what, why) = (subject.to_owned(), what.into(), why.into());
        self.order(Order::Event { severity, subject, kind, what, why });
    }

    fn send_message(&mut self, to: Option<u64>, message: PeerMessage) {
        self.order(Order::SendMessage { to, message: Box::new(message) });
    }

    /// A random number (splitmix64).
    fn draw(&mut self) -> u64 {
        self.chance = self.chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.chance ^ (self.chance >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// The virtual routers of one process.
#[derive(Default)]
pub(crate) struct Station {
    routers: Vec<Router>,
    groups: BTreeMap<String, Group>,
    node: Node,
    /// Whether there may be other nodes to speak to; the last standing, and when it is to be said again.
    speaks: bool,
    said: Standing,
    next_standing: Time,
    looked: Time,
}

impl Station {
    /// `speaks`: there may be other nodes to speak to. `succeeds`: the routers that the process before this one still holds; `None`: there
    /// is none. `chance` is a random number.
    pub(crate) fn new(speaks: bool, succeeds: Option<BTreeSet<String>>, chance: u64) -> Self {
        let readiness = Readiness { reason: "starting".to_owned(), ..Readiness::default() };
        let node = Node { readiness, succeeds, chance, changed: true, ..Node::default() };
        Self { speaks, node, ..Self::default() }
    }

    /// Something has happened. What is to be done now, in this order.
    pub(crate) fn input(&mut self, now: Time, input: Input) -> Vec<Order> {
        let node = &mut self.node;
        match input {
            Input::Time => self.update(now),
            Input::Configure(settings) => self.configure(now, &settings),
            Input::Ready(readiness) => self.ready(now, readiness),
            Input::Cluster(nodes) => self.meet(now, &nodes),
            Input::Seal(seal) => node.seal = seal,
            Input::Fitness(fitness) => node.fitness = fitness,
            Input::CutOff(cut_off) => node.cut_off = cut_off,
            Input::Keeps { why_not } => node.why_not_kept = why_not,
            // The next holder may have announced the addresses already.
            Input::Announce if !node.handovers.is_empty() || node.ending.is_some() => {}
            Input::Announce => {
                self.routers.iter_mut().for_each(|router| router.reclaim_neighbours(now, node));
            }
            Input::ClockSet => self.next_standing = now,
            Input::Frozen(time) => {
                for router in self.routers.iter_mut().filter(|router| router.holder.is_ours()) {
                    let actions = router.holder.frozen(now, time);
                    router.act(now, actions, node);
                }
            }
            Input::PeerMessage { from, message } => self.on_message(now, from, *message),
            Input::MessageNotSent { to, message } => self.on_message_not_sent(now, to, &message),
            Input::DeathNotice(seal) => self.on_death_notice(now, &seal),
            Input::HandOver { ticket, what } => self.on_hand_over_request(now, ticket, &what),
            Input::NotSent { router, why } => self.not_sent(now, router, &why),
            Input::Settled => {
                node.succeeds = None;
                self.routers.iter_mut().for_each(|router| router.holder.settle_down());
            }
            Input::Stop => self.stop(now),
            Input::Advert { router, source, message } => self.advert(now, router, source, &message),
            Input::Noticed { interface, router, event } => self.noticed(&interface, router, &event),
            of_one => {
                let of = of_one.router();
                if let Some(router) = self.routers.iter_mut().find(|router| Some(router.id) == of) {
                    router.input(now, of_one, node);
                }
            }
        }
        self.take_orders()
    }

    fn take_orders(&mut self) -> Vec<Order> {
        let mut orders = std::mem::take(&mut self.node.orders);
        // The same address may be held on another interface, or by the successor of this holder.
        let is_held = |address| self.routers.iter().any(|router| router.holder.holds(address));
        orders.retain(|order| !matches!(order, Order::Release(address) if is_held(*address)));
        orders
    }

    /// Runs all timers that are due.
    fn update(&mut self, now: Time) {
        self.looked = now;
        self.routers.iter_mut().for_each(|router| router.timeout(now, &mut self.node));
        self.take_part_again(now);
        self.check_reachability(now);
        self.routers.retain(|router| !router.is_over());
        if !self.lets_go() {
            self.poll_groups(now);
            self.routers.iter_mut().for_each(|router| router.poll_transfers(now, &mut self.node));
            self.poll_peers(now);
        }
        self.go_on_ending(now);
    }

    /// When [`Input::Time`] is wanted next.
    pub(crate) fn poll_timeout(&self) -> Time {
        let routers = self.routers.iter().filter_map(Router::poll_timeout);
        let speaks = self.speaks && self.node.succeeds.is_none();
        routers
            .chain(self.group_timeout())
            .chain(speaks.then_some(self.next_standing))
            .chain(self.node.handovers.poll_timeout())
            .fold(self.looked + POLL_INTERVAL, Ord::min)
    }

    /// The interval at which the driver must poll while it waits for input: see [`Station::kept_waiting`].
    pub(crate) fn poll_interval(&self) -> Option<Duration> {
        self.routers.iter().filter_map(|router| router.holder.poll_interval()).min()
    }

    /// This process runs now, and wanted to at `planned`. Whether that was so late that the silence of others may be its own.
    pub(crate) fn kept_waiting(&mut self, now: Time, planned: Time) -> bool {
        let mut late = false;
        for router in &mut self.routers {
            if now.since(planned) > router.holder.settings().interval / 2 {
                router.holder.kept_waiting(now);
                late = true;
            }
        }
        late
    }

    /// Whether there is anything new to be shown since this was asked last.
    pub(crate) fn has_changed(&mut self) -> bool {
        std::mem::take(&mut self.node.changed)
    }

    /// Whether the process before this one still holds what is configured here.
    pub(crate) fn is_to_succeed(&self) -> bool {
        self.node.succeeds.is_some()
    }

    /// All virtual routers, also those that are leaving.
    pub(crate) fn routers(&self) -> &[Router] {
        &self.routers
    }

    /// One of them.
    pub(crate) fn router(&self, id: RouterId) -> Option<&Router> {
        self.routers.iter().find(|router| router.id == id)
    }

    /// A virtual router of this name that is to stay.
    pub(crate) fn named(&self, name: &str) -> Option<&Router> {
        self.routers.iter().find(|router| router.is(name))
    }

    fn named_mut(&mut self, name: &str) -> Option<(&mut Router, &mut Node)> {
        let router = self.routers.iter_mut().find(|router| router.is(name))?;
        Some((router, &mut self.node))
    }

    /// The routers that are to stay.
    fn staying(&self) -> impl Iterator<Item = &Router> {
        self.routers.iter().filter(|router| !router.leaving)
    }

    /// The lowest priority that is configured here.
    fn lowest_priority(&self) -> u8 {
        self.staying().map(|router| router.base_priority).min().unwrap_or(u8::MAX)
    }

    fn holds_any(&self) -> bool {
        self.routers.iter().any(|router| router.holder.role() == Role::Active)
    }
}
