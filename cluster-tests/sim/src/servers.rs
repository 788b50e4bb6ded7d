//! Simulates which node reaches which servers, and the status messages about that. Checks that the address is where
//! clients are served.

use std::time::Duration;

use cygnet_ha::vip::ranking::RANK_LOW;
use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState, Subject};
use cygnet_netlink::guard::NoticeHash;

use crate::faults::Ending;
use crate::ledger::{Violation, ensure};
use crate::machine::Machine;
use crate::world::{Event, World};

/// Services of the cluster.
pub const SERVICES: u64 = 3;

/// A node notices lost services within this many ms, by health checks or failed connections.
const NOTICE_MS: u64 = 2500;

/// The time to notice when the kernel reports that the link is down, ms.
const NOTICE_AT_ONCE_MS: u64 = 100;

/// Latency of an election message.
const MESSAGE_LATENCY: Duration = Duration::from_micros(300);

/// After this long without a change, the address is on a node that serves as much as any. That takes [`NOTICE_MS`], 2
/// s until a peer's status is stale, 3 s until a holder yields or 5 s until a standby is settled, and some intervals.
const SERVED_WITHIN: Duration = Duration::from_secs(12);

/// The result of a service whose servers a node does not reach.
#[must_use]
pub fn without_servers(service: String) -> CheckResult {
    CheckResult { subject: Subject::Service(service), check: Check::Servers, state: CheckState::Fails }
}

impl World {
    /// A node, or each, does not reach the servers of some services.
    pub fn lose_servers(&mut self, node: u64) {
        let all = self.random.per_mille(300);
        let lost = usize::try_from(self.random.between(1, SERVICES)).unwrap_or(1);
        let nodes: Vec<u64> = if all { (1..=self.plan.nodes).collect() } else { vec![node] };
        let time = self.ms(1000, 25_000);
        self.trace.note(self.now, node, format_args!("{nodes:?} lose {lost} services for {time:?}"));
        let is_of_mail = self.plan.is_independent && self.random.per_mille(500);
        for node in &nodes {
            let machine = self.machine(*node);
            *(if is_of_mail { &mut machine.lost_mail } else { &mut machine.lost }) = lost;
            self.notice_later(*node, false);
        }
        self.change_views();
        self.after(time, Event::End(Ending::Servers { nodes }));
    }

    pub fn find_servers(&mut self, nodes: &[u64]) {
        for node in nodes {
            let machine = self.machine(*node);
            // A node that is still unplugged reaches no server.
            if !machine.unplugged {
                (machine.lost, machine.lost_mail) = (0, 0);
            }
            self.notice_later(*node, false);
        }
        self.change_views();
    }

    /// The cable towards the servers and the other nodes: as in the picture of the README.
    pub fn unplug(&mut self, node: u64) {
        let time = self.ms(1000, 25_000);
        let seen = self.random.per_mille(500);
        self.trace.note(
            self.now,
            node,
            format_args!("is unplugged for {time:?}, seen by its kernel: {seen}"),
        );
        let pairs = self.cut_back(node, seen);
        self.after(time, Event::End(Ending::Back { node, pairs }));
    }

    pub fn cut_back(&mut self, node: u64, seen: bool) -> Vec<(u64, u64)> {
        let involves_node = |(from, to): &(u64, u64)| *from == node || *to == node;
        let pairs: Vec<(u64, u64)> = self.network.pairs().into_iter().filter(involves_node).collect();
        self.part(&pairs);
        let machine = self.machine(node);
        (machine.lost, machine.unplugged) = (usize::try_from(SERVICES).unwrap_or(1), seen);
        machine.lost_mail = machine.lost;
        self.notice_later(node, seen);
        pairs
    }

    pub fn plug_in(&mut self, node: u64, pairs: &[(u64, u64)]) {
        self.join(pairs);
        self.machine(node).unplugged = false;
        self.find_servers(&[node]);
    }

    pub fn notice_later(&mut self, node: u64, at_once: bool) {
        let time = self.ms(0, if at_once { NOTICE_AT_ONCE_MS } else { NOTICE_MS });
        self.after(time, Event::End(Ending::Notice { node }));
    }

    /// A node finds out which services it has lost.
    pub fn notice(&mut self, node: u64) {
        let (now, is_independent) = (self.now, self.plan.is_independent);
        let machine = self.machine(node);
        if machine.paused.is_some() {
            return self.notice_later(node, false);
        }
        let (lost, unplugged, local) = (machine.lost, machine.unplugged, machine.clock.at(now));
        if let Some(elections) = &mut machine.elections {
            let lost = (0..lost).map(|it| without_servers(format!("s{it}")));
            let www: Vec<_> = lost.chain(machine.results.iter().cloned()).collect();
            let mut results = vec![("www", www)];
            if is_independent {
                let mail = (0..machine.lost_mail).map(|it| without_servers(format!("m{it}")));
                results.push(("mail", mail.collect()));
            }
            elections.notice(local, results, unplugged);
        }
        // The node may not have turned since its clock was changed.
        self.wake_vip(node);
    }

    /// Gives each node its list of peers.
    pub fn introduce(&mut self) {
        let witness = self.plan.witness;
        let is_node = |machine: &&Machine| machine.admitted && witness != Some(machine.id);
        let nodes: Vec<u64> = self.machines.iter().filter(is_node).map(|machine| machine.id).collect();
        for machine in &mut self.machines {
            let local = machine.clock.at(self.now);
            if let Some(elections) = &mut machine.elections {
                elections.meet(local, nodes.iter().copied().filter(|node| *node != machine.id));
            }
        }
        self.change_views();
    }

    /// Sends election messages over the same links as the log's frames. Senders repeat lost ones.
    pub fn send_messages(&mut self, from: u64, words: Vec<(Option<u64>, Vec<u8>)>) {
        let Some(process) = self.node(from).process.as_ref().filter(|_| !words.is_empty()) else { return };
        let peers: Vec<u64> = process.heard.keys().copied().collect();
        for (only, bytes) in words {
            let mut is_queued = true;
            for &to in peers.iter().filter(|to| only.is_none_or(|only| only == **to)) {
                is_queued &= self.network.is_open(from, to);
                if self.network.is_open(from, to) && self.network.is_whole(from, to) {
                    self.after(MESSAGE_LATENCY, Event::PeerMessage { from, to, bytes: bytes.clone() });
                }
            }
            let local = self.local(from);
            if let Some(elections) = self.machine(from).elections.as_mut().filter(|_| !is_queued) {
                elections.not_sent(local, only, &bytes);
            }
        }
    }

    /// Sends the guard's death notice to the other nodes.
    pub fn send_death_notice(&mut self, from: u64, notice_hash: NoticeHash) {
        for to in (1..=self.plan.nodes).filter(|to| *to != from) {
            if self.network.is_whole(from, to) {
                self.after(MESSAGE_LATENCY, Event::DeathNotice { to, notice_hash });
            }
        }
    }

    pub fn on_death_notice(&mut self, to: u64, notice_hash: NoticeHash) {
        let now = self.now;
        let machine = self.machine(to);
        let local = machine.clock.at(now);
        if let Some(elections) = machine.elections.as_mut().filter(|_| machine.paused.is_none()) {
            elections.on_death_notice(local, notice_hash);
            self.wake_vip(to);
        }
    }

    pub fn on_message(&mut self, from: u64, to: u64, bytes: Vec<u8>) {
        let machine = self.machine(to);
        if let Some(elections) = machine.elections.as_mut().filter(|_| machine.powered) {
            elections.receive_message(from, bytes);
            self.wake_vip(to);
        }
    }

    /// Checks that the address does not stay on a node that serves less than another, while they receive each other's
    /// advertisements.
    pub fn check_service(&mut self) -> Result<(), Violation> {
        let now = self.now;
        let able = self.machines.iter().filter(|machine| machine.could_hold(&self.plan));
        let priority = |machine: &Machine| machine.wish.priority.unwrap_or(self.plan.priority(machine.id));
        // A node that cannot serve advertises less than `RANK_LOW`, so the manual advises at least that.
        let able = able.filter(|machine| priority(machine) >= RANK_LOW);
        let is_on_worse = |lost: fn(&Machine) -> usize, holds: fn(&&Machine) -> bool| {
            let holder = self.machines.iter().filter(holds).map(lost).min();
            holder.zip(able.clone().map(lost).min()).is_some_and(|(holder, least)| holder > least)
        };
        let worse = is_on_worse(|it| it.lost, |it| it.holds())
            || self.plan.is_independent
                && is_on_worse(|it| it.lost_mail, |it| it.answers() && it.kernel.has(1));
        let since = worse.then(|| self.watch.worse.unwrap_or(now));
        self.watch.worse = since;
        let lasted = since.map_or(Duration::ZERO, |since| now.since(since.max(self.watch.views_changed())));
        ensure(lasted <= SERVED_WITHIN + self.plan.interval * 6, || {
            let lost: Vec<_> =
                self.machines.iter().map(|machine| (machine.lost, machine.lost_mail)).collect();
            format!(
                "nodes {:?} have held the address for {lasted:?}; lost services: {lost:?}",
                self.holders()
            )
        })
    }
}
