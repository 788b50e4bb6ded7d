//! Moves that keep connections ([`crate::vip::transfer`]): the machines' wishes become orders, and what follows is told to them.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::steer::{FLOWS_MAX, Flow};
use cygnet_netlink::wire::Mac;

use super::types::{Change, Listed, Order, Rules};
use super::unplanned::Resets;
use super::{Node, Router};
use crate::time::Time;
use crate::vip::Role;
use crate::vip::peers::STANDING_FRESH;
use crate::vip::peers::word::{Standing, Transfer, Word};
use crate::vip::transfer::{
    FLOWS_IN_WORD, Given, Giver, Hand, Patience, Said, Taker, Taking, WORDS_ON_THE_WAY, Wanted,
};

/// What the kernel refused to undo is undone again after this time.
pub(super) const AGAIN: Duration = Duration::from_secs(1);

/// Maximum pending rule changes for one virtual router; further messages of the peer are dropped. The peer has at most
/// this many in flight.
const ASKED_MAX: usize = 2 * WORDS_ON_THE_WAY;

/// One part of a transfer, with what only this node knows of it.
pub(super) struct Part<M> {
    id: u64,
    /// The other node.
    pub(super) peer: u64,
    /// When it began: a node that has just come back may say how it is a little later.
    pub(super) since: Time,
    /// ... on the link, once it has said so.
    neighbour: Option<(IpAddr, Mac)>,
    pub(super) machine: M,
}

/// A rule change that the kernel has not confirmed yet.
enum Asked {
    /// `taker`: what is sent on goes to the old holder of this transfer.
    Wanted {
        wanted: Wanted,
        taker: Option<u64>,
    },
    Flows {
        transfer: u64,
        number: Option<u64>,
    },
    Anew {
        transfer: u64,
    },
    Resets {
        withhold: bool,
    },
}

/// The transfers of one virtual router.
#[derive(Default)]
pub(super) struct Transfers {
    pub(super) giver: Option<Part<Giver>>,
    pub(super) taker: Option<Part<Taker>>,
    /// What the kernel has.
    applied: Wanted,
    /// Not all of it may be there: the kernel has refused a change, or not answered yet.
    unsure: bool,
    /// Something could not be undone; it is tried again then.
    again: Option<Time>,
    /// The kernel's answers come in this order.
    asked: VecDeque<Asked>,
    /// The new holder's part is not prepared yet.
    prepares: bool,
    /// To be said when the kernel has followed.
    owed: Option<(u64, u64, Said)>,
    /// The other node is to be asked to take the address then.
    asks: bool,
    patience: Patience,
    /// That connections cannot be closed was told.
    pub(super) close_failed: bool,
    pub(super) resets: Resets,
}

impl Transfers {
    pub(super) fn new(patience: Patience) -> Self {
        Self { patience, ..Self::default() }
    }

    /// Sets a new policy, which also applies to the connections that remain here.
    pub(super) fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
        self.giver.iter_mut().for_each(|part| part.machine.set_patience(patience));
    }

    /// The transfers that this node takes part in.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        let giver = self.giver.as_ref().filter(|part| !part.machine.is_over()).map(|part| part.id);
        let taker = self.taker.as_ref().filter(|part| !part.machine.is_over()).map(|part| part.id);
        giver.into_iter().chain(taker)
    }

    /// The address has moved, and so many connections go on here.
    pub(super) fn kept(&self) -> Option<usize> {
        self.giver.as_ref().filter(|part| part.machine.keeps()).map(|part| part.machine.flows())
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        // It goes on when the kernel has followed: nobody connects here any more when the connections are listed again.
        let giver = self.giver.as_ref().filter(|_| !self.is_applying());
        let giver = giver.and_then(|part| part.machine.poll_timeout());
        let taker = self.taker.as_ref().and_then(|part| part.machine.poll_timeout());
        giver.into_iter().chain(taker).chain(self.again).chain(self.resets.poll_timeout()).min()
    }

    /// The kernel has answered to everything.
    pub(super) fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// The kernel is at a change that decides what neighbours may learn.
    pub(super) fn is_changing(&self) -> bool {
        self.asked.iter().any(|asked| matches!(asked, Asked::Wanted { .. } | Asked::Resets { .. }))
    }

    fn is_applying(&self) -> bool {
        self.asked.iter().any(|asked| matches!(asked, Asked::Wanted { .. }))
    }

    /// The addresses are on the loopback, or may be.
    pub(super) fn has_loopback(&self) -> bool {
        let asked = |asked: &Asked| matches!(asked, Asked::Wanted { wanted, .. } if wanted.loopback);
        self.applied.loopback || self.asked.iter().any(asked)
    }
}

impl Router {
    /// Whether its addresses are on the loopback because of a move.
    pub(crate) fn has_loopback(&self) -> bool {
        self.transfers.has_loopback()
    }

    /// Begins to move the address so that its connections go on.
    pub(super) fn begin_transfer(&mut self, now: Time, to: u64, unasked: bool, node: &mut Node) {
        let (mut machine, given) = if unasked { Giver::begin_unasked(now) } else { Giver::begin(now) };
        machine.set_patience(self.transfers.patience);
        self.transfers.close_failed = false;
        let part = Part { id: node.draw() | 1, peer: to, since: now, neighbour: None, machine };
        self.transfers.giver = Some(part);
        self.given(now, given, node);
    }

    /// Carries out the actions of the transfer's source.
    fn given(&mut self, now: Time, given: Vec<Given>, node: &mut Node) {
        self.do_given(now, given, node);
        self.follow(now, node);
    }

    fn do_given(&mut self, now: Time, given: Vec<Given>, node: &mut Node) {
        let mut queue = VecDeque::from(given);
        while let Some(next) = queue.pop_front() {
            let Some(part) = &self.transfers.giver else { return };
            let (transfer, peer, router) = (part.id, part.peer, self.id);
            match next {
                Given::Say(said) => self.say_of_transfer(peer, transfer, &said, node),
                Given::List => node.order(Order::List { router, transfer, close: None }),
                Given::Ask if self.transfers.is_applying() => self.transfers.asks = true,
                Given::Ask => {
                    if let Err(why) = self.ask_to_take(now, peer, node) {
                        queue.extend(self.giver(|giver| giver.failed(&why)));
                    }
                }
                Given::Stays(why) => node.handovers.of(self.name()).for_each(|one| one.is_refused(&why)),
                Given::Close(flows) => node.order(Order::List { router, transfer, close: Some(flows) }),
                Given::Drop(flows) => node.order(Order::Close(flows)),
                Given::Tell(told) => self.tell_left(&told, node),
            }
        }
    }

    /// The address was not taken, and why.
    pub(super) fn stays(&mut self, now: Time, why: &str, node: &mut Node) {
        let given = self.giver(|giver| giver.failed(why));
        self.given(now, given, node);
    }

    fn giver(&mut self, input: impl FnOnce(&mut Giver) -> Vec<Given>) -> Vec<Given> {
        self.transfers.giver.as_mut().map(|part| input(&mut part.machine)).unwrap_or_default()
    }

    fn taker(&mut self, input: impl FnOnce(&mut Taker) -> Vec<Taking>) -> Vec<Taking> {
        self.transfers.taker.as_mut().map(|part| input(&mut part.machine)).unwrap_or_default()
    }

    fn say_of_transfer(&self, to: u64, id: u64, said: &Said, node: &mut Node) {
        let any = if self.settings().is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        let own = (self.holder.source().unwrap_or(any), self.ground.mac);
        node.say(Some(to), Word::transfer(Transfer::of(self.name(), id, own, said)));
    }

    /// A list is there.
    pub(super) fn listed(
        &mut self,
        now: Time,
        transfer: u64,
        Listed { list, closed }: Listed,
        node: &mut Node,
    ) {
        if transfer == 0 {
            return self.counted(now, list.map(|(list, beyond)| list.len() + beyond), node);
        }
        let list = list.and_then(|(list, beyond)| match beyond {
            0 => Ok(list),
            _ => Err(format!("{beyond} more than {FLOWS_MAX}")),
        });
        if self.transfers.giver.as_ref().is_some_and(|part| part.id == transfer) {
            self.closed(closed, node);
            let given = self.giver(|giver| giver.listed(now, list));
            self.given(now, given, node);
        } else if let Some(part) = self.transfers.taker.as_mut().filter(|part| part.id == transfer) {
            part.machine.listed(now, list.ok().map(|list| list.len()));
            self.follow(now, node);
        }
    }

    /// Handles a peer's message about a transfer.
    pub(super) fn hear_of_transfer(&mut self, now: Time, from: u64, word: &Transfer, node: &mut Node) {
        let Some(said) = word.said() else { return };
        if matches!(said, Said::Prepare | Said::Lost) {
            return self.prepare(now, from, word, said == Said::Lost, node);
        }
        let is_it = |id, peer| id == word.id && peer == from;
        if let Some(part) = self.transfers.giver.as_mut().filter(|part| is_it(part.id, part.peer)) {
            let given = match said {
                Said::Confirm(number) => {
                    part.neighbour = part.neighbour.or_else(|| word.own());
                    part.machine.confirmed(now, number)
                }
                Said::Refuse(why) => part.machine.failed(&format!("{}: {why}", node.peers.name(from))),
                Said::Ended(flows) => part.machine.begun_anew(&flows),
                _ => return,
            };
            self.given(now, given, node);
        } else if self.transfers.taker.as_ref().is_some_and(|part| is_it(part.id, part.peer))
            && self.transfers.asked.len() < ASKED_MAX
        {
            let addresses = self.settings().addresses.clone();
            let taking = self.taker(|taker| taker.hear(now, said, &addresses));
            self.taking(now, taking, node);
        }
    }

    /// The holder is about to move an address here; or another program has taken it from there, and it may be here already.
    fn prepare(&mut self, now: Time, from: u64, word: &Transfer, unasked: bool, node: &mut Node) {
        if let Some(part) = &self.transfers.taker
            && (part.id, part.peer) == (word.id, from)
        {
            // Said again. The answer is under way.
            return;
        }
        let fits = match self.holder.role() {
            Role::Standby => true,
            Role::Active => unasked,
            Role::Down => false,
        };
        let keeps = node.why_not_kept.is_empty();
        let Some(neighbour) = word.own().filter(|_| fits && node.ending.is_none() && keeps) else {
            let why = if keeps { "it does not stand by".to_owned() } else { node.why_not_kept.clone() };
            return self.say_of_transfer(from, word.id, &Said::Refuse(why), node);
        };
        // What an earlier move the other way has left must not send back what comes from there.
        if let Some(part) = &mut self.transfers.giver {
            part.machine.stop_handing();
        }
        let machine = if unasked { Taker::begin_unasked(now) } else { Taker::begin() };
        let neighbour = Some(neighbour);
        self.transfers.taker = Some(Part { id: word.id, peer: from, since: now, neighbour, machine });
        // Before the flows of an earlier move are forgotten.
        self.look_after_resets(now, node);
        // What will be named is sent on, none so far. That is confirmed when it is so.
        (self.transfers.prepares, self.transfers.applied.forward) = (true, false);
        self.follow(now, node);
    }

    /// Does what the new holder's part says.
    fn taking(&mut self, now: Time, taking: Vec<Taking>, node: &mut Node) {
        for next in taking {
            let Some(part) = &self.transfers.taker else { return };
            let (transfer, peer, router) = (part.id, part.peer, self.id);
            // The address has moved already: better one of ours that goes astray than all of the other node.
            let own = Some(part.machine.is_unasked());
            match next {
                Taking::Say(said) => self.say_of_transfer(peer, transfer, &said, node),
                Taking::List => node.order(Order::List { router, transfer, close: None }),
                Taking::Anew
                    if self.transfers.asked.iter().any(|asked| matches!(asked, Asked::Anew { .. })) => {}
                Taking::Anew => self.change(Asked::Anew { transfer }, Change::Anew, node),
                Taking::Change(Said::Flows { number, last, add, remove }) => {
                    let change = Change::Flows { add, remove, own: own.filter(|_| last) };
                    self.change(Asked::Flows { transfer, number: Some(number) }, change, node);
                }
                Taking::Change(Said::Ended(remove)) => {
                    let change = Change::Flows { add: Vec::new(), remove, own: None };
                    self.change(Asked::Flows { transfer, number: None }, change, node);
                }
                Taking::Change(_) => {}
            }
        }
        self.follow(now, node);
    }

    fn change(&mut self, asked: Asked, change: Change, node: &mut Node) {
        self.transfers.asked.push_back(asked);
        node.order(Order::Rules { router: self.id, change });
    }

    pub(super) fn change_resets(&mut self, withhold: bool, node: &mut Node) {
        self.change(Asked::Resets { withhold }, Change::Resets { withhold }, node);
    }

    /// Tells the machines whether the address is here, and has the kernel follow.
    pub(super) fn follow(&mut self, now: Time, node: &mut Node) {
        let transfers = &mut self.transfers;
        if transfers.giver.is_none() && transfers.taker.is_none() && transfers.applied == Wanted::default() {
            return;
        }
        let active = self.holder.role() == Role::Active;
        if let Some(part) = &mut transfers.taker
            && let Some(said) = part.machine.active(now, active)
        {
            transfers.owed = Some((part.peer, part.id, said));
        }
        let kept_before = transfers.kept().is_some();
        let given = self.giver(|giver| giver.active(now, active));
        if let Some(count) = self.transfers.kept().filter(|_| !kept_before) {
            self.tell_kept(count, node);
        }
        self.do_given(now, given, node);
        self.apply(now, node);
    }

    /// What the kernel is to have.
    fn wanted(&self) -> Wanted {
        let Transfers { giver, taker, .. } = &self.transfers;
        let (giver, taker) = (giver.as_ref().map(|it| &it.machine), taker.as_ref().map(|it| &it.machine));
        Wanted::of(self.holder.role() == Role::Active, giver, taker)
    }

    /// Has the kernel make what is wanted, unless it is still at the change before: its answer leads here again.
    fn apply(&mut self, now: Time, node: &mut Node) {
        let wanted = self.wanted();
        let Transfers { giver, taker, applied, unsure, .. } = &self.transfers;
        if self.transfers.is_applying() {
            return;
        }
        if wanted == *applied && !unsure {
            return self.followed(now, node);
        }
        let neighbour = |peer, known: Option<(IpAddr, Mac)>| {
            known.map(|(address, mac)| (address, mac, node.peers.second_source(peer, self.name())))
        };
        let change = Change::Wanted(Rules {
            before: *applied,
            unsure: *unsure,
            wanted,
            own: self.holder.source(),
            giver: taker.as_ref().and_then(|part| neighbour(part.peer, part.neighbour)),
            taker: giver.as_ref().and_then(|part| neighbour(part.peer, part.neighbour)),
        });
        let taker = taker.as_ref().map(|part| part.id);
        self.change(Asked::Wanted { wanted, taker }, change, node);
    }

    /// The kernel has all that is wanted: what was owed is said, and what is over is forgotten.
    fn followed(&mut self, now: Time, node: &mut Node) {
        if let Some((peer, id, said)) = self.transfers.owed.take() {
            self.say_of_transfer(peer, id, &said, node);
        }
        if std::mem::take(&mut self.transfers.asks) {
            self.do_given(now, vec![Given::Ask], node);
        }
        let transfers = &mut self.transfers;
        transfers.giver.take_if(|part| part.machine.is_over());
        transfers.taker.take_if(|part| part.machine.is_over() && !transfers.applied.forward);
    }

    /// The kernel has answered to the oldest change of the rules.
    pub(super) fn ruled(
        &mut self,
        now: Time,
        done: Result<Vec<Flow>, String>,
        undone: Result<(), String>,
        node: &mut Node,
    ) {
        let Some(asked) = self.transfers.asked.pop_front() else { return };
        let is_it = |part: &Part<Taker>, transfer| part.id == transfer;
        match asked {
            Asked::Wanted { wanted, taker } => {
                self.applied(wanted, taker, done.is_ok() && undone.is_ok());
                self.go_on_following(now, wanted, done.map(drop), undone, node);
            }
            Asked::Resets { withhold } => self.resets_changed(now, withhold, done.map(drop), node),
            Asked::Anew { transfer } => {
                let part = self.transfers.taker.as_ref().filter(|part| is_it(part, transfer));
                if let Some(peer) = part.map(|part| part.peer) {
                    for some in done.unwrap_or_default().chunks(FLOWS_IN_WORD) {
                        self.say_of_transfer(peer, transfer, &Said::Ended(some.to_vec()), node);
                    }
                }
            }
            Asked::Flows { transfer, number } => {
                if let Some(number) = number
                    && self.transfers.taker.as_ref().is_some_and(|part| is_it(part, transfer))
                {
                    let taking = self.taker(|taker| taker.done(now, number, done.map(drop)));
                    self.taking(now, taking, node);
                }
            }
        }
        self.has_rules(now, node);
    }

    /// The kernel has made what was wanted then, or has not.
    fn applied(&mut self, wanted: Wanted, taker: Option<u64>, is_whole: bool) {
        let Transfers { applied: before, taker: part, .. } = &self.transfers;
        let mut applied = match is_whole {
            true => wanted,
            // Any of it may be there; what is not is no error when it is taken away.
            false => Wanted {
                loopback: wanted.loopback || before.loopback,
                hand: if wanted.hand == Hand::None { before.hand } else { wanted.hand },
                forward: wanted.forward || before.forward,
            },
        };
        // It is to be sent on to another node by now.
        applied.forward &= part.as_ref().is_none_or(|part| Some(part.id) == taker);
        self.transfers.applied = applied;
    }

    /// Tells the machines what has become of the change, and goes on to the next one.
    fn go_on_following(
        &mut self,
        now: Time,
        wanted: Wanted,
        done: Result<(), String>,
        undone: Result<(), String>,
        node: &mut Node,
    ) {
        node.changed = true;
        self.transfers.again = undone.err().map(|_| now + AGAIN);
        self.transfers.unsure = done.is_err();
        if let Err(why) = &done {
            let given = self.giver(|giver| giver.failed(why));
            self.do_given(now, given, node);
        }
        if self.transfers.prepares && (self.transfers.applied.forward || done.is_err()) {
            self.transfers.prepares = false;
            let taking = self.taker(|taker| taker.done(now, 0, done));
            return self.taking(now, taking, node);
        }
        match self.transfers.again.is_some() || self.transfers.unsure {
            // The same would be refused again: at the next change, or later.
            true if self.wanted() == wanted => self.followed(now, node),
            _ => self.follow(now, node),
        }
    }

    /// A node has said how it is: what it does not take part in any more ends here too.
    pub(super) fn compare_transfers(&mut self, now: Time, from: u64, standing: &Standing, node: &mut Node) {
        let is_gone = |id, peer| peer == from && !standing.transfers.contains(&id);
        self.forget(now, "it does not take part any more", is_gone, node);
    }

    /// Runs the transfers' timers, and ends the transfers with lost peers.
    pub(super) fn look_after_transfers(&mut self, now: Time, node: &mut Node) {
        self.look_after_resets(now, node);
        let due = self.transfers.poll_timeout().is_some_and(|due| due <= now);
        self.transfers.again.take_if(|again| *again <= now);
        let giver = self.transfers.giver.iter().map(|part| (part.peer, part.since));
        let taker = self.transfers.taker.iter().map(|part| (part.peer, part.since));
        let is_gone = |(peer, since): &(u64, Time)| {
            !node.peers.is_fresh(now, *peer) && now.since(*since) > STANDING_FRESH
        };
        let lost: Vec<u64> = giver.chain(taker).filter(is_gone).map(|(peer, _)| peer).collect();
        if !lost.is_empty() {
            self.forget(now, "it is no longer reachable", |_, peer| lost.contains(&peer), node);
        }
        if due {
            if !self.transfers.is_applying() {
                let given = self.giver(|giver| giver.timeout(now));
                self.do_given(now, given, node);
            }
            let taking = self.taker(|taker| taker.timeout(now));
            self.taking(now, taking, node);
        }
    }

    fn forget(&mut self, now: Time, why: &str, is_it: impl Fn(u64, u64) -> bool, node: &mut Node) {
        let taker = self.transfers.taker.as_mut().filter(|part| is_it(part.id, part.peer));
        let gives = self.transfers.giver.as_ref().is_some_and(|part| {
            // Until it has confirmed it cannot name it.
            is_it(part.id, part.peer) && (part.neighbour.is_some() || !part.machine.is_under_way())
        });
        if taker.is_none() && !gives {
            return;
        }
        if let Some(part) = taker {
            part.machine.forgotten(now);
        }
        let given = if gives { self.giver(|giver| giver.forgotten(why)) } else { Vec::new() };
        self.given(now, given, node);
    }

    /// Nothing is kept for this virtual router any more. What stays in the kernel is the guard's.
    pub(super) fn end_transfer(&mut self, now: Time, why: &str, node: &mut Node) {
        for told in self.giver(|giver| giver.forgotten(why)) {
            if let Given::Tell(told) = told {
                self.tell_left(&told, node);
            }
        }
        (self.transfers.giver, self.transfers.taker) = (None, None);
        self.follow(now, node);
        self.look_after_resets(now, node);
    }
}
