//! The state of the peers' elections, and the choice of the node that takes over; pure.
//!
//! This adds two things to VRRP and CARP. A peer whose guard has sent a death notice is dead, and its addresses are
//! gone, so its standby takes over at once. And a node that gives up an address on purpose first has a peer take it,
//! so that the address always has a holder.
//!
//! Both need the cluster link. If that is down, or the other router is not Cygnet, the protocol decides alone.

pub mod message;
pub mod move_message;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::PeerNode;
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::wire::{Mac, Message};

use message::{PeerMessage, PeerStatus, RouterStatus};

use super::election::Reason;
use super::election::carp::priority_of;
use super::role::Role;
use crate::compat;
use crate::vip::holder::Holder;
use crate::vip::ranking::{Comparison, Contact, RANK_LOW, Ranking};

/// Maximum interval between two status messages.
pub const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// The interval while a peer is unreachable: after it connects, it moves no address until it has our status.
pub const STATUS_RETRY: Duration = Duration::from_millis(100);

/// A status older than this is stale: four were missed.
pub const STATUS_MAX_AGE: Duration = Duration::from_secs(2);

/// A node reports a new priority at once over the cluster link. If its last status is older than this, one was
/// missed, and its advert counts instead.
const MISSED_AFTER: Duration = Duration::from_millis(700);

/// A standby takes nothing from a living node before it has stood by for this long: by then it knows what it can
/// serve.
pub const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// A peer's last status, and when it arrived.
#[derive(Clone, Debug, Default)]
struct Known {
    name: String,
    heard: Option<(Time, PeerStatus)>,
    /// The process that has sent the last message, and the number of that message.
    process: u64,
    sequence: u64,
    /// That process has sent its death notice.
    has_died: bool,
}

/// A virtual router that a dead node may have held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphaned {
    /// The name in the configuration.
    pub vip: String,
    /// The source of the dead node's adverts.
    pub source: IpAddr,
    /// The best priority, with its source, among the peers that live and stand by.
    pub rival: Option<(u8, IpAddr)>,
}

/// A peer that reports that it holds an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherHolder {
    /// The peer's name.
    pub name: String,
    /// The peer has received packets since two nodes have the address.
    pub reached: bool,
}

/// The other nodes.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    known: BTreeMap<u64, Known>,
    one_way: BTreeSet<u64>,
}

impl Peers {
    /// Sets the peers, and keeps the status of those that stay.
    pub fn set(&mut self, nodes: &[PeerNode]) {
        self.known.retain(|id, known| nodes.iter().any(|node| node.id == *id && node.name == known.name));
        for node in nodes {
            let fresh = || Known { name: node.name.clone(), ..Known::default() };
            self.known.entry(node.id).or_insert_with(fresh);
        }
    }

    /// Sets the peers whose link works in one direction only. As with silent ones, only adverts can move an address.
    pub fn set_one_way(&mut self, peers: &BTreeSet<u64>) {
        self.one_way.clone_from(peers);
    }

    /// Whether this node is alone.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// All peers.
    #[must_use]
    pub fn nodes(&self) -> Vec<PeerNode> {
        self.known.iter().map(|(id, known)| PeerNode { id: *id, name: known.name.clone() }).collect()
    }

    /// The name of a node.
    #[must_use]
    pub fn name(&self, id: u64) -> String {
        self.known.get(&id).map_or_else(|| format!("node {id}"), |known| known.name.clone())
    }

    /// Counts a peer's message. False if it repeats one, or a later one has overtaken it. Such a message is treated as
    /// lost, so that no other part needs to know about the order.
    pub fn admit(&mut self, from: u64, message: &PeerMessage) -> bool {
        let Some(known) = self.known.get_mut(&from) else { return true };
        if known.process != message.process {
            known.process = message.process;
            known.has_died = false;
        } else if message.sequence <= known.sequence && compat::is_numbered(message) {
            return false;
        }
        known.sequence = message.sequence;
        true
    }

    /// Records a peer's status, and ignores unknown nodes. True for the first message of a peer's process, which
    /// still lacks our status.
    pub fn receive(&mut self, now: Time, from: u64, mut status: PeerStatus) -> bool {
        let Some(known) = self.known.get_mut(&from) else { return false };
        let is_new = known.heard.as_ref().is_none_or(|(_, last)| last.notice_hash != status.notice_hash);
        compat::forget_passing_obstacle(&mut status);
        known.heard = Some((now, status));
        known.has_died &= !is_new;
        is_new
    }

    /// Whether the neighbours may still have a peer's MAC address for a virtual router, judged by its new status: it
    /// has held the address since the last one, or may have while it was silent.
    #[must_use]
    pub fn may_have_held(&self, now: Time, from: u64, vip: &str, status: &PeerStatus) -> bool {
        let (Some(known), Some(new)) = (self.known.get(&from), status.router(vip)) else { return false };
        let last = known.heard.as_ref().filter(|(_, last)| last.notice_hash == status.notice_hash);
        match last.and_then(|(_, last)| last.router(vip)) {
            Some(last) if self.is_fresh(now, from) => {
                !new.active && (last.active || last.takeovers != new.takeovers)
            }
            _ => true,
        }
    }

    /// Whether any peer has sent no status to this process, or has died.
    #[must_use]
    pub fn has_unheard(&self) -> bool {
        self.known.values().any(|known| known.heard.is_none())
    }

    /// Handles a death notice. Returns the node that it identifies, and the virtual routers that it may have held.
    /// The node's status is forgotten, so a replay has no effect.
    pub fn on_death_notice(&mut self, now: Time, notice_hash: &NoticeHash) -> Option<(u64, Vec<Orphaned>)> {
        let is_it =
            |known: &Known| known.heard.as_ref().is_some_and(|(_, status)| status.notice_hash == notice_hash);
        let id = self.known.iter().find(|(_, known)| is_it(known)).map(|(id, _)| *id)?;
        let known = self.known.get_mut(&id)?;
        known.has_died = true;
        let (_, last) = known.heard.take()?;
        let holder_gone = last.vips.into_iter().filter_map(|vip| {
            let source = vip.source.parse().ok()?;
            Some(Orphaned { rival: self.rival(now, &vip.name, id), vip: vip.name, source })
        });
        Some((id, holder_gone.collect()))
    }

    /// Whether the last that was heard of a peer is its death notice.
    #[must_use]
    pub fn has_died(&self, id: u64) -> bool {
        self.known.get(&id).is_some_and(|known| known.has_died)
    }

    /// The best priority, with its source, among the peers that can take a virtual router over from `gone`.
    #[must_use]
    pub fn rival(&self, now: Time, vip: &str, gone: u64) -> Option<(u8, IpAddr)> {
        let others = self.known.iter().filter(|(id, _)| **id != gone);
        others.filter_map(|(_, known)| standby(now, known, vip)).max()
    }

    /// The ready peers with a recent status.
    pub fn ready(&self, now: Time) -> impl Iterator<Item = (u64, &PeerStatus)> {
        let fresh = self.known.keys().filter(move |id| self.is_fresh(now, **id));
        fresh.filter_map(|id| Some((*id, self.status(*id)?))).filter(|(_, status)| status.ready)
    }

    /// A peer's last status, however old.
    #[must_use]
    pub fn status(&self, id: u64) -> Option<&PeerStatus> {
        self.known.get(&id)?.heard.as_ref().map(|(_, status)| status)
    }

    /// Whether any peer has reported a network that drops the packets of a move.
    #[must_use]
    pub fn has_filtered(&self) -> bool {
        self.known
            .keys()
            .filter_map(|id| self.status(*id))
            .flat_map(|status| &status.vips)
            .any(|vip| vip.is_filtered)
    }

    /// `own`: the lowest priority that is configured here.
    #[must_use]
    pub fn contact(&self, now: Time, own: u8, is_cut_off: bool) -> Contact {
        let has_silent = self.known.keys().any(|id| !self.is_fresh(now, *id));
        Contact {
            is_partial: is_cut_off || has_silent || !self.one_way.is_empty() || self.is_empty(),
            is_cut_off,
            lowest: self.lowest(own),
        }
    }

    /// The lowest configured priority that any node has reported.
    fn lowest(&self, own: u8) -> u8 {
        let heard = self.known.values().filter_map(|known| known.heard.as_ref());
        let vips = heard.flat_map(|(_, status)| &status.vips);
        vips.filter_map(|vip| u8::try_from(vip.configured()).ok()).fold(own, u8::min).max(1)
    }

    /// The reason to take over at once on this advert, if any: its priority signals that the sender cannot serve
    /// ([`super::ranking`]), and the cluster link to it fails in either direction. The first standby in the
    /// ranking then takes the address, preempting or not. `own`: as in [`Peers::contact`].
    #[must_use]
    pub fn relieves(
        &self,
        now: Time,
        holder: &Holder,
        (ranking, own): (&Ranking, u8),
        source: IpAddr,
        advert: &Message,
    ) -> Option<Reason> {
        let priority = match advert {
            Message::Vrrp(advert) => advert.priority,
            Message::Carp(advert) => priority_of(advert.advskew),
        };
        let settings = holder.settings();
        // A node that has just started does not know yet what it can serve.
        let settled = holder.role() == Role::Standby && now.since(holder.since()) >= SETTLED_AFTER;
        if !settled
            || settings.priority <= priority
            || !self.cannot_serve(now, &settings.name, source, priority, own)
        {
            return None;
        }
        let mine = holder.source().map(|source| (settings.priority, source));
        let no_worse = ranking.peers.iter().filter(|(_, peer)| ranking.compare(peer) != Comparison::Worse);
        let mut rivals = no_worse.filter_map(|(id, _)| self.known.get(id));
        let is_first = rivals.all(|known| standby(now, known, &settings.name) <= mine);
        is_first.then_some(Reason::Relieves { from: source, priority })
    }

    fn cannot_serve(&self, now: Time, vip: &str, source: IpAddr, priority: u8, own: u8) -> bool {
        if priority >= self.lowest(own).min(RANK_LOW) {
            return false;
        }
        match self.sender(vip, source) {
            Some(id) => self.one_way.contains(&id) || self.age(now, id).is_none_or(|age| age > MISSED_AFTER),
            // The sender can only be a peer that has sent no status since this node started.
            None => self.has_unheard(),
        }
    }

    /// The best peer that can take this virtual router over: a ready standby with a recent status. `to` allows only
    /// that node.
    ///
    /// # Errors
    /// Why there is none, in one line.
    pub fn best_standby(&self, now: Time, vip: &str, to: Option<&str>) -> Result<u64, String> {
        let mut refusals = Vec::new();
        let mut best = None;
        for (id, known) in &self.known {
            if to.is_some_and(|to| to != known.name) {
                continue;
            }
            match can_take(now, known, vip) {
                Ok(priority) => best = best.max(Some((priority, *id))),
                Err(why) => refusals.push(format!("{} {why}", known.name)),
            }
        }
        match (best, to) {
            (Some((_, id)), _) => Ok(id),
            (None, Some(to)) if refusals.is_empty() => Err(format!("{to} is no other node of this cluster")),
            (None, _) if refusals.is_empty() => Err("there is no other node".to_owned()),
            (None, _) => Err(refusals.join("; ")),
        }
    }

    /// Whether a peer stands by, and has not moved this virtual router away on purpose.
    #[must_use]
    pub fn would_preempt(&self, now: Time, id: u64, vip: &str) -> bool {
        self.known.get(&id).is_some_and(|known| standby(now, known, vip).is_some())
            && self.status(id).and_then(|status| status.router(vip)).is_some_and(|router| !router.stands_back)
    }

    /// See [`RouterStatus::has_pending_check`].
    #[must_use]
    pub fn has_pending_check(&self, id: u64, vip: &str) -> bool {
        self.status(id).and_then(|status| status.router(vip)).is_some_and(|router| router.has_pending_check)
    }

    /// A peer that reports holding this virtual router's address, or would hold it without its sync group. Of
    /// several, one that packets reach.
    #[must_use]
    pub fn other_holder(&self, now: Time, vip: &str) -> Option<OtherHolder> {
        let holder = |id: u64| {
            let known = self.known.get(&id)?;
            let status = known.heard.as_ref()?.1.router(vip)?;
            (status.active || status.held_back)
                .then(|| OtherHolder { name: known.name.clone(), reached: status.reached })
        };
        self.peers_with_router(now, vip).filter_map(holder).max_by_key(|other| other.reached)
    }

    /// This virtual router on the peers with a recent status that hold its address.
    pub fn holders<'p>(&'p self, now: Time, vip: &'p str) -> impl Iterator<Item = &'p RouterStatus> + 'p {
        let routers = self.peers_with_router(now, vip).filter_map(move |id| self.status(id)?.router(vip));
        routers.filter(|router| router.active)
    }

    /// See [`PeerStatus::shortfall`].
    #[must_use]
    pub fn shortfall(&self, id: u64) -> Option<u32> {
        Some(self.status(id)?.shortfall)
    }

    /// The name of the peer that has this MAC, according to its last status.
    #[must_use]
    pub fn owner_of(&self, mac: Mac) -> Option<String> {
        let has_it = |(_, status): &(Time, PeerStatus)| status.macs.as_chunks::<6>().0.contains(&mac.0);
        self.known
            .values()
            .find(|known| known.heard.as_ref().is_some_and(has_it))
            .map(|known| known.name.clone())
    }

    /// Whether a node's status is recent.
    #[must_use]
    pub fn is_fresh(&self, now: Time, id: u64) -> bool {
        self.age(now, id).is_some_and(|age| age <= STATUS_MAX_AGE)
    }

    /// Whether no peer has missed its last status, so that none turns stale before two more are due.
    pub(crate) fn are_on_time(&self, now: Time) -> bool {
        self.known.keys().all(|id| self.age(now, *id).is_some_and(|age| age <= MISSED_AFTER))
    }

    /// When the last status arrived from each peer that has this virtual router.
    pub fn last_heard<'p>(&'p self, vip: &'p str) -> impl Iterator<Item = Time> + 'p {
        let statuses = self.known.values().filter_map(|known| known.heard.as_ref());
        statuses.filter(move |(_, status)| status.router(vip).is_some()).map(|(heard, _)| *heard)
    }

    /// The age of a node's last status.
    pub(crate) fn age(&self, now: Time, id: u64) -> Option<Duration> {
        let (heard, _) = self.known.get(&id)?.heard.as_ref()?;
        Some(now.since(*heard))
    }

    /// Whether a node can take an address over so that connections go on.
    ///
    /// # Errors
    /// Why the node cannot.
    pub fn keeps(&self, id: u64) -> Result<(), String> {
        let Some(known) = self.known.get(&id) else { return Err("it is not known".to_owned()) };
        let keeps = known.heard.as_ref().and_then(|(_, status)| status.keeps.as_ref());
        match keeps {
            None => Err(format!("{} has sent no status yet", known.name)),
            Some(keeps) if !keeps.why_not.is_empty() => Err(format!("{}: {}", known.name, keeps.why_not)),
            Some(_) => Ok(()),
        }
    }

    /// The peers with a recent status that lists this virtual router.
    fn peers_with_router<'p>(&'p self, now: Time, vip: &'p str) -> impl Iterator<Item = u64> + 'p {
        let knows = move |status: &PeerStatus| status.router(vip).is_some();
        let fresh = move |id: &u64| self.is_fresh(now, *id);
        let heard = self
            .known
            .iter()
            .filter(move |(_, known)| known.heard.as_ref().is_some_and(|(_, status)| knows(status)));
        heard.map(|(id, _)| *id).filter(fresh)
    }

    /// Whether a node that may have this virtual address could list its connections, should another program move it.
    #[must_use]
    pub fn could_list_connections(&self, now: Time, vip: &str) -> bool {
        self.peers_with_router(now, vip).any(|id| self.keeps(id).is_ok())
    }

    /// Whether a peer only watches this virtual router, so that another daemon there may move its address.
    #[must_use]
    pub fn has_watcher(&self, now: Time, vip: &str) -> bool {
        let watches = |id: u64| Some(self.known.get(&id)?.heard.as_ref()?.1.router(vip)?.watches);
        self.peers_with_router(now, vip).any(|id| watches(id) == Some(true))
    }

    /// The node to which another program has moved a virtual address, or will: the only one that knows it, or the one
    /// whose adverts come from `source`. Before the first advert it is a guess, with the best standby first.
    ///
    /// # Errors
    /// Why no such node can forward packets, in one line.
    pub fn new_holder(&self, now: Time, vip: &str, source: Option<IpAddr>) -> Result<u64, String> {
        let all: Vec<u64> = self.peers_with_router(now, vip).collect();
        let rank = |id: &u64| self.known.get(id).and_then(|known| standby(now, known, vip));
        let new_holder = match (&all[..], source) {
            ([one], _) => Some(*one),
            ([_, _, ..], Some(source)) => {
                Some(self.advertiser(now, vip, source).ok_or("a router outside the cluster advertises it")?)
            }
            _ => all.into_iter().max_by_key(rank),
        };
        let new_holder = new_holder.ok_or_else(|| format!("no other node that knows {vip} is reachable"))?;
        self.keeps(new_holder).map(|()| new_holder)
    }

    /// The peer with a recent status that advertises this virtual router from `source`.
    #[must_use]
    pub fn advertiser(&self, now: Time, vip: &str, source: IpAddr) -> Option<u64> {
        self.peers_with_router(now, vip).find(|id| self.source(*id, vip) == Some(source))
    }

    /// The same, however old the peer's status is.
    #[must_use]
    pub fn sender(&self, vip: &str, source: IpAddr) -> Option<u64> {
        self.known.keys().copied().find(|id| self.source(*id, vip) == Some(source))
    }

    /// The source that a peer reports for its adverts of a virtual router.
    #[must_use]
    pub fn source(&self, id: u64, vip: &str) -> Option<IpAddr> {
        let (_, status) = self.known.get(&id)?.heard.as_ref()?;
        status.router(vip)?.source.parse().ok()
    }

    /// The peer's IPv6 source, if it advertises over both families.
    #[must_use]
    pub fn second_source(&self, id: u64, vip: &str) -> Option<IpAddr> {
        let (_, status) = self.known.get(&id)?.heard.as_ref()?;
        status.router(vip)?.second_source.parse().ok()
    }

    /// Normalises the source of an advert: a node that advertises over both families is identified by its IPv4
    /// source.
    #[must_use]
    pub fn known_as(&self, vip: &str, source: IpAddr) -> IpAddr {
        let is_second = |id: &&u64| source.is_ipv6() && self.second_source(**id, vip) == Some(source);
        self.known.keys().find(is_second).and_then(|id| self.source(*id, vip)).unwrap_or(source)
    }
}

/// The peer's priority, or why it cannot take over.
fn can_take(now: Time, known: &Known, vip: &str) -> Result<u32, String> {
    let Some((heard, status)) = &known.heard else { return Err("has not reported yet".to_owned()) };
    let age = now.since(*heard);
    if age > STATUS_MAX_AGE {
        return Err(format!(
            "was last heard {} ms ago (if it is up, `cygnet node drain --force` here leaves the address to it)",
            age.as_millis()
        ));
    }
    if !status.ready {
        return Err(format!("cannot serve: {}", status.reason));
    }
    match status.router(vip) {
        None => Err(format!("does not know {vip}")),
        Some(vip) if vip.watches => {
            Err("only watches (`cygnet node coexist` here leaves the address to keepalived or ucarp)"
                .to_owned())
        }
        Some(vip) if !vip.standby => Err("does not stand by".to_owned()),
        Some(vip) => Ok(vip.priority),
    }
}

fn standby(now: Time, known: &Known, vip: &str) -> Option<(u8, IpAddr)> {
    let priority = can_take(now, known, vip).ok()?;
    let (_, status) = known.heard.as_ref()?;
    Some((u8::try_from(priority).ok()?, status.router(vip)?.source.parse().ok()?))
}

#[cfg(test)]
mod tests;
