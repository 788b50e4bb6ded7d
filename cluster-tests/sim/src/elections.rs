//! The virtual addresses on one node: the production core of the elections with its watcher, and a simulated driver. The kernel is
//! in `kernel.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{PeerNode, VipSettings};
use cygnet_ha::vip::core::{
    self, Input, MoveRequest, Order, Readiness, RouterId, Sent, VirtualRouter, WireState,
};
use cygnet_ha::vip::election::vrrp::PRIORITY_RESIGNS;
use cygnet_ha::vip::holder::Holder;
use cygnet_ha::vip::peers::message::PeerMessage;
use cygnet_ha::vip::ranking::fitness::{AddressFitness, Backlogs, CheckResult, Fitness};
use cygnet_ha::vip::watch::{WatchSettings, Watcher};
use cygnet_ha::vip::{Role, VipView};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::sockets::advert::group_of;
use cygnet_netlink::wire::{Mac, Message, ip};

use crate::digest;
use crate::kernel::{self, Kernel, Lane};
use crate::machine::Intent;
use crate::mutation::Mutation;
use crate::takeover::Setup;

/// IP protocol number of VRRP and CARP (RFC 9568 section 5.1.1.4).
const PROTOCOL: u8 = 112;

/// Maximum packets, and messages, queued while the process does not run; more are dropped.
const RECEIVE_QUEUE_MAX: usize = 256;

/// A thread that turns this often without any event is spinning.
const SPINS_MAX: u32 = 500;

/// The guard's lease as the driver computes it: this many intervals, and at least [`LEASE_MIN`].
const LEASE_INTERVALS: u32 = 4;
const LEASE_MIN: Duration = Duration::from_millis(200);

/// The elections of one process.
pub struct Elections {
    core: core::VipCore,
    settings: Vec<VipSettings>,
    salt: u64,
    watcher: Watcher,
    own: IpAddr,
    mac: Mac,
    /// The setup that the core knows.
    setup: Option<Setup>,
    heard: VecDeque<(Mac, Vec<u8>)>,
    words: VecDeque<(u64, Vec<u8>)>,
    /// The orders between two turns.
    orders: VecDeque<Order>,
    /// The pending kernel requests for addresses, and for rules.
    addresses: Lane,
    rules: Lane,
    /// When the lease was last renewed, by the node's clock.
    told: Time,
    /// Turns in one moment.
    spins: u32,
    /// Whether no fault keeps the node from serving, and what the features allow.
    is_able: bool,
    allowed: Readiness,
    delays_reclaim: bool,
    /// The results of the node's checks: those of its services, for each address, and that of its configuration.
    results: Vec<(&'static str, Vec<CheckResult>)>,
    backlogs: Backlogs,
    /// The adverts of each router.
    sent: Vec<Sent>,
    /// The roles after the last turn.
    roles: Vec<Role>,
    /// The thread has ended after a stop.
    has_ended: bool,
    mutation: Option<Mutation>,
}

/// The output of one turn.
#[derive(Debug, Default)]
pub struct TurnOutput {
    /// IP packets for all hosts on the segment.
    pub packets: Vec<Vec<u8>>,
    /// The address was announced to the hosts.
    pub announced: bool,
    /// The address was added.
    pub added: bool,
    /// Election messages for one peer, or for all.
    pub words: Vec<(Option<u64>, Vec<u8>)>,
    /// The node has another rank now, or wants to hand over: the address may move.
    pub stirred: bool,
    /// Describes an action that came in the wrong order.
    pub wrong: Option<String>,
    pub has_new_role: bool,
    pub events: Vec<ElectionEvent>,
}

/// An event for the operator.
#[derive(Debug)]
pub struct ElectionEvent {
    pub severity: Severity,
    pub subject: String,
    pub kind: &'static str,
    pub what: String,
    pub why: String,
}

/// The own address of a node.
pub fn own_address(node: u64) -> IpAddr {
    IpAddr::from([192, 0, 2, u8::try_from(node).unwrap_or(u8::MAX)])
}

impl Elections {
    /// `succeeds`: the routers whose addresses the old process of an upgrade holds.
    pub fn new(
        local: Time,
        node: u64,
        settings: Vec<VipSettings>,
        succeeds: Option<BTreeSet<String>>,
        salt: u64,
        mutation: Option<Mutation>,
    ) -> Self {
        let own = own_address(node);
        let mut settings = settings;
        if mutation == Some(Mutation::StayBehind) {
            settings.iter_mut().for_each(|settings| settings.sync_group = None);
        }
        Self {
            core: core::VipCore::new(true, succeeds, salt),
            sent: vec![Sent { source: Some(own), ..Sent::default() }; settings.len()],
            watcher: Watcher::new(vec![own], settings.iter().map(WatchSettings::of).collect()),
            settings,
            salt,
            own,
            mac: Mac([2, 0, 0, 0, 0, u8::try_from(node).unwrap_or(u8::MAX)]),
            setup: None,
            heard: VecDeque::new(),
            words: VecDeque::new(),
            orders: VecDeque::new(),
            addresses: Lane::default(),
            rules: Lane::default(),
            told: local,
            spins: 0,
            is_able: false,
            allowed: Readiness { ready: true, ..Readiness::default() },
            delays_reclaim: false,
            results: Vec::new(),
            backlogs: Backlogs::default(),
            roles: Vec::new(),
            has_ended: false,
            mutation,
        }
    }

    /// Feeds a new process its configuration, the state of the interface, and its addresses.
    pub fn begin(&mut self, local: Time, kernel: &mut Kernel, wish: Intent) -> TurnOutput {
        let mut output = TurnOutput::default();
        if !self.core.has_predecessor() {
            kernel.meets_another(self.notice_hash());
            self.input(local, Input::NoticeHash(self.notice_hash().to_vec()));
        }
        if let Some(priority) = wish.priority {
            self.settings.iter_mut().for_each(|settings| settings.priority = priority);
        }
        self.input(local, Input::CanKeepConnections { why_not: String::new() });
        self.input(local, Input::Configure(self.settings.clone()));
        self.survey(local, kernel.setup);
        self.update(local, kernel);
        self.ready(local, wish.ready);
        self.carry_out(local, kernel, &mut output);
        output
    }

    /// Feeds the state of the interface and the result of the rehearsal, if they have changed.
    fn survey(&mut self, local: Time, setup: Setup) {
        if self.setup.replace(setup) != Some(setup) {
            let inputs = setup.inputs(self.core.routers(), self.own, self.mac);
            inputs.into_iter().for_each(|input| self.input(local, input));
        }
    }

    /// Identifies the death notice of this process.
    fn notice_hash(&self) -> NoticeHash {
        let mut notice_hash = NoticeHash::default();
        notice_hash
            .iter_mut()
            .zip(self.salt.to_be_bytes())
            .for_each(|(notice_hash, salt)| *notice_hash = salt);
        notice_hash
    }

    /// The input with which the new process of an upgrade continues this one's moves.
    pub fn cede(&self, local: Time) -> Input {
        Input::InheritMoves(self.core.save_moves(local))
    }

    /// Handles the end of the old process of an upgrade.
    pub fn settle(&mut self, local: Time, kernel: &mut Kernel) {
        (kernel.death_notice, kernel.seen) = (self.notice_hash(), None);
        self.input(local, Input::PredecessorEnded);
        self.input(local, Input::NoticeHash(self.notice_hash().to_vec()));
    }

    /// The views that the driver publishes.
    pub fn views(&self, local: Time) -> Vec<VipView> {
        let view = |(at, (router, sent))| {
            self.core.view(local, router, WireState::of(local, &self.watcher, at), sent, Vec::new())
        };
        self.core.routers().iter().zip(self.sent.iter().copied()).enumerate().map(view).collect()
    }

    /// Whether a stop is complete.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The index of a virtual router in the plan, which never changes.
    fn which(&self, router: RouterId) -> usize {
        self.core.routers().iter().position(|known| known.id() == router).unwrap_or(0)
    }

    fn ids(&self) -> Vec<RouterId> {
        self.core.routers().iter().map(VirtualRouter::id).collect()
    }

    /// Feeds an input; its orders are executed in the next turn.
    pub fn input(&mut self, local: Time, input: Input) {
        let orders = self.core.input(local, input);
        orders.iter().for_each(|order| digest::add_order(local, order));
        self.orders.extend(orders);
    }

    /// Sets whether a fault keeps the node from serving.
    pub fn ready(&mut self, local: Time, is_able: bool) {
        self.is_able = is_able;
        self.input(local, Input::Ready(self.readiness()));
    }

    /// Sets the readiness and the backlogs that a feature has found. True if they are new.
    pub fn set_readiness(&mut self, local: Time, (allowed, backlogs): (Readiness, Backlogs)) -> bool {
        let is_new = self.allowed != allowed || self.backlogs != backlogs;
        if is_new {
            self.allowed = allowed;
            self.backlogs = backlogs;
            self.input(local, Input::Fitness(self.fitness()));
            self.input(local, Input::Ready(self.readiness()));
        }
        is_new
    }

    pub fn delay_reclaim(&mut self, local: Time, is_delayed: bool) -> bool {
        let is_new = std::mem::replace(&mut self.delays_reclaim, is_delayed) != is_delayed;
        if is_new {
            self.input(local, Input::Ready(self.readiness()));
        }
        is_new
    }

    /// Whether the features let the node hold addresses.
    pub fn is_allowed(&self) -> bool {
        self.allowed.ready
    }

    pub fn readiness(&self) -> Readiness {
        match self.is_able {
            true => Readiness { delays_reclaim: self.delays_reclaim, ..self.allowed.clone() },
            false => Readiness { reason: "a listener is gone".to_owned(), ..Readiness::default() },
        }
    }

    pub fn set_priority(&mut self, local: Time, priority: u8) {
        self.settings.iter_mut().for_each(|settings| settings.priority = priority);
        self.input(local, Input::Configure(self.settings.clone()));
    }

    /// Sets the peers that can hold addresses.
    pub fn meet(&mut self, local: Time, others: impl Iterator<Item = u64>) {
        if self.core.has_predecessor() {
            // The old process still represents the node.
            return;
        }
        let nodes = others.map(|id| PeerNode { id, name: format!("lb{id}") }).collect();
        self.input(local, Input::Cluster(nodes));
    }

    /// Feeds the results of the node's checks, and whether the cluster link is down.
    pub fn notice(&mut self, local: Time, results: Vec<(&'static str, Vec<CheckResult>)>, cut_off: bool) {
        self.results = results;
        self.input(local, Input::Fitness(self.fitness()));
        self.input(local, Input::CutOff(cut_off));
    }

    fn fitness(&self) -> Fitness {
        let of_log = self.backlogs.result();
        let all = of_log.iter().chain(self.results.iter().flat_map(|(_, results)| results));
        let mut fitness = Fitness::new(&Vec::from_iter(all.cloned()));
        for (vip, results) in &self.results {
            fitness.by_vip.insert((*vip).to_owned(), AddressFitness::of(of_log.iter().chain(results)));
        }
        fitness.backlogs = self.backlogs.clone();
        fitness
    }

    /// The kernel refuses the next adverts of the first address, until its router gives way.
    pub fn fail_adverts(&mut self, local: Time) {
        for _ in 0..3 {
            self.input(local, Input::NotSent { router: self.ids()[0], why: "not permitted".to_owned() });
        }
    }

    /// Hands the first address, and its sync group, over to another node.
    pub fn switch_over(&mut self, local: Time, request: MoveRequest) {
        let vips = self.settings.first().map(|settings| settings.name.clone()).into_iter().collect();
        self.input(local, Input::Move { ticket: 0, request: MoveRequest { vips, ..request } });
    }

    /// For how long connections have gone on after a move that is over since then.
    pub fn oldest_move(&self, local: Time) -> Duration {
        let age = |router: &VirtualRouter| {
            let moved = self.core.moved(local, router, Vec::new());
            let left = moved.left.map(|left| left.since_ms);
            left.into_iter().chain(moved.sends_on.map(|sends_on| sends_on.since_ms)).max()
        };
        Duration::from_millis(self.core.routers().iter().filter_map(age).max().unwrap_or_default())
    }

    /// Queues a packet at the socket.
    pub fn receive(&mut self, mac: Mac, packet: Vec<u8>) {
        if self.heard.len() < RECEIVE_QUEUE_MAX {
            self.heard.push_back((mac, packet));
        }
    }

    /// Queues an election message.
    pub fn receive_message(&mut self, from: u64, bytes: Vec<u8>) {
        if self.words.len() < RECEIVE_QUEUE_MAX {
            self.words.push_back((from, bytes));
        }
    }

    /// Handles an election message that could not be queued.
    pub fn not_sent(&mut self, local: Time, to: Option<u64>, bytes: &[u8]) {
        if let Some(message) = PeerMessage::decode(bytes) {
            self.input(local, Input::MessageNotSent { to, message: Box::new(message) });
        }
    }

    /// Handles the death notice of another process.
    pub fn on_death_notice(&mut self, local: Time, notice_hash: NoticeHash) {
        self.input(local, Input::DeathNotice(notice_hash));
    }

    /// When the next turn is due, by the node's clock; `None` once the thread has ended.
    pub fn next_turn(&self) -> Option<Time> {
        let is_waiting = !self.heard.is_empty() || !self.words.is_empty() || !self.orders.is_empty();
        (!self.has_ended).then(|| if is_waiting { Time::ZERO } else { self.due() })
    }

    pub fn mac(&self) -> Mac {
        self.mac
    }

    /// The first virtual router, by which the runs are judged.
    pub fn holder(&self) -> Option<&Holder> {
        self.core.routers().first().map(VirtualRouter::holder)
    }

    pub fn role(&self) -> Role {
        self.holder().map_or(Role::Down, Holder::role)
    }

    /// The length of the guard's lease.
    fn lease(&self) -> Duration {
        let interval = self.settings.first().map(|settings| settings.interval).unwrap_or_default();
        (interval * LEASE_INTERVALS).max(LEASE_MIN)
    }

    /// When the guard removes the address without a renewal, by the node's clock.
    pub fn lease_ends(&self) -> Time {
        self.told + self.lease()
    }

    /// When the next timer is due. The lease is renewed four times while it runs.
    fn due(&self) -> Time {
        let lease = self.told + self.lease() / 4;
        if self.is_asleep() {
            return lease;
        }
        let due = lease.min(self.core.poll_timeout());
        let results = self.addresses.due().into_iter().chain(self.rules.due());
        results.chain(self.early()).fold(due, Ord::min)
    }

    /// Whether no timer acts.
    fn is_asleep(&self) -> bool {
        self.mutation == Some(Mutation::NeverTakeOver) && self.role() == Role::Standby
    }

    /// When a Standby that takes over too early does so.
    fn early(&self) -> Option<Time> {
        let is_early = self.mutation == Some(Mutation::TakeOverEarly) && self.role() == Role::Standby;
        let due = self.holder()?.poll_timeout().filter(|_| is_early)?;
        Some(self.told.max(due - due.since(self.told) * 9 / 10))
    }

    /// One turn, in the order of the driver: the freeze, the kernel's results, the received packets, then the timers.
    pub fn turn(&mut self, local: Time, kernel: &mut Kernel) -> TurnOutput {
        let mut output = TurnOutput::default();
        if self.has_ended {
            return output;
        }
        let priority = self.holder().map(|holder| holder.settings().priority);
        let silent = local.since(self.told);
        if silent >= self.lease() && self.holder().is_some_and(Holder::is_ours) {
            self.input(local, Input::Frozen(silent));
        }
        self.survey(local, kernel.setup);
        self.feed_results(local, kernel);
        self.carry_out(local, kernel, &mut output);
        if self.addresses.is_idle() && self.mutation != Some(Mutation::IgnoreKernel) && kernel.is_news() {
            self.update(local, kernel);
        }
        while let Some((mac, packet)) = self.heard.pop_front() {
            self.on_packet(local, mac, &packet);
            self.carry_out(local, kernel, &mut output);
        }
        while let Some((from, bytes)) = self.words.pop_front() {
            if let Some(message) = PeerMessage::decode(&bytes) {
                self.input(local, Input::PeerMessage { from, message: Box::new(message) });
                self.carry_out(local, kernel, &mut output);
            }
        }
        let early = self.early().filter(|early| *early <= local).and_then(|_| self.holder()?.poll_timeout());
        if !self.is_asleep() {
            self.input(early.map_or(local, |due| due.max(local)), Input::Time);
        }
        self.watcher.timeout(local);
        self.carry_out(local, kernel, &mut output);
        self.spins = if self.told == local { self.spins + 1 } else { 0 };
        if self.spins > SPINS_MAX {
            output.wrong = Some("wants to be asked again and again".to_owned());
        }
        self.told = local;
        self.has_ended = self.core.has_ended(local);
        let roles = self.core.routers().iter().map(|router| router.holder().role());
        if !roles.clone().eq(self.roles.iter().copied()) {
            (output.has_new_role, self.roles) = (true, roles.collect());
        }
        output.stirred |= self.holder().map(|holder| holder.settings().priority) != priority;
        output
    }

    fn on_packet(&mut self, local: Time, mac: Mac, packet: &[u8]) {
        let Some(valid) = self.watcher.packet(local, mac, packet).valid else { return };
        let Some(router) = self.core.routers().get(valid.router) else { return };
        let is_active = router.holder().role() == Role::Active;
        if !is_active || self.mutation != Some(Mutation::IgnoreBetter) {
            let (router, source, message) = (router.id(), valid.source, valid.message);
            self.input(local, Input::Advert { router, source, message });
        }
    }

    /// Feeds the kernel's results to the core of the elections.
    fn feed_results(&mut self, local: Time, kernel: &mut Kernel) {
        let mut results = self.addresses.results(local, kernel, self.mutation);
        results.extend(self.rules.results(local, kernel, self.mutation));
        results.into_iter().for_each(|result| self.input(local, result));
    }

    /// Reads the kernel's addresses.
    fn update(&mut self, local: Time, kernel: &mut Kernel) {
        let presences = kernel.presence();
        for (router, presence) in self.ids().into_iter().zip(presences) {
            let (presences, found, packets) = (vec![presence], Vec::new(), kernel.received);
            self.input(local, Input::Addresses { router, presences, found, packets });
        }
    }

    fn carry_out(&mut self, local: Time, kernel: &mut Kernel, output: &mut TurnOutput) {
        while let Some(order) = self.orders.pop_front() {
            match order {
                Order::AddAddress { router, .. } | Order::RemoveAddress { router, .. } => {
                    output.added |=
                        matches!(order, Order::AddAddress { .. }) && !kernel.has(self.which(router));
                    self.addresses.ask(local, order, self.which(router), kernel, self.mutation);
                    self.feed_results(local, kernel);
                }
                Order::Rules { router, .. } => {
                    self.rules.ask(local, order, self.which(router), kernel, self.mutation);
                    self.feed_results(local, kernel);
                }
                Order::List { router, move_id, close } => {
                    let of = (router, self.which(router));
                    let list = kernel::list(kernel, of, (move_id, close.is_some()), local, self.mutation);
                    self.input(local, list);
                }
                Order::Announce(router) => {
                    let which = self.which(router);
                    output.announced |= which == 0;
                    if !kernel.has(which) && !kernel.is_news() {
                        output.wrong = Some("announces an address that it has not".to_owned());
                    }
                }
                Order::SendAdvert { router, advert, .. } => {
                    output.packets.extend(self.packet(&advert));
                    let which = self.which(router);
                    self.sent[which] =
                        Sent { count: self.sent[which].count + 1, last: Some(local), ..self.sent[which] };
                    self.input(local, Input::Sent(router));
                }
                Order::Event { severity, subject, kind, what, why } => {
                    output.events.push(ElectionEvent { severity, subject, kind, what, why });
                }
                Order::ProbeAddress { router, address, .. } => {
                    kernel
                        .setup
                        .response(router, address)
                        .into_iter()
                        .for_each(|input| self.input(local, input));
                }
                Order::ResetConnections => self.input(local, Input::ConnectionsReset),
                Order::RequestSnapshot => self.update(local, kernel),
                Order::SendMessage { to, mut message } => {
                    output.stirred |= message.take.is_some();
                    let twice = self.mutation == Some(Mutation::GiveTwice) && message.take.is_some();
                    if let Some(take) = message.take.as_mut().filter(|_| twice) {
                        // Otherwise only the prepared node would accept it.
                        take.move_id = None;
                    }
                    output.words.push((to.filter(|_| !twice), message.encode()));
                }
                _ => {}
            }
        }
    }

    fn packet(&self, message: &Message) -> Option<Vec<u8>> {
        let (source, destination) = (self.own, group_of(self.own));
        let payload = match message {
            Message::Vrrp(advert) => {
                let mut advert = advert.clone();
                if self.mutation == Some(Mutation::KeepRank) && advert.priority != PRIORITY_RESIGNS {
                    advert.priority = self.settings.first()?.priority;
                }
                advert.emit(source, destination)
            }
            Message::Carp(advert) => advert.emit().to_vec(),
        };
        let packet =
            ip::Packet { source, destination, hop_limit: 255, protocol: PROTOCOL, payload: &payload };
        let mut bytes = vec![0; packet.buffer_len()];
        packet.emit(0xc0, &mut bytes).ok()?;
        Some(bytes)
    }
}
