//! The event loop: one queue, one clock, one random generator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_ha::consensus::core::{Begin, Core};
use cygnet_ha::consensus::limits::TICK;
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use cygnet_netlink::guard::Seal;
use cygnet_netlink::wire::Mac;

use crate::disk::Disk;
use crate::faults::Ending;
use crate::kernel::Kernel;
use crate::ledger::{Ledgers, Violation};
use crate::machine::{Machine, Pause};
use crate::mutation::Mutation;
use crate::network::{Network, Quality};
use crate::plan::Plan;
use crate::process::{Effects, Input, Process};
use crate::random::Random;
use crate::station::{Station, TurnOutput};
use crate::trace::Trace;

/// A process that was killed leaves its address to its guard for this long.
const GUARD_REACTS: Duration = Duration::from_millis(5);

/// A scheduled event.
pub enum Event {
    /// The raft thread of this life turns.
    Raft { node: u64, life: u64 },
    /// A turn of a node's `vip` thread.
    Vip { node: u64, life: u64 },
    /// A turn's writes are on the disk, so its effects may be executed.
    Release { node: u64, life: u64, effects: Effects },
    /// A frame reaches the end of its link.
    Arrive { from: u64, to: u64, life: u64, bytes: Vec<u8> },
    /// A node tries to connect.
    Connect { from: u64, to: u64 },
    /// A connection over a path that is cut is given up.
    GiveUp { from: u64, to: u64, life: u64 },
    /// Something for the raft thread of this life.
    Input { node: u64, life: u64, input: Input },
    /// A packet on the segment reaches a node.
    Packet { to: u64, mac: Mac, bytes: Vec<u8> },
    /// A peer's election message.
    PeerMessage { from: u64, to: u64, bytes: Vec<u8> },
    /// The death notice of a process's guard.
    DeathNotice { to: u64, seal: Seal },
    /// The guard of this life acts.
    Guard { node: u64, life: u64 },
    /// A process is started, unless it runs or the machine has no power.
    Start { node: u64 },
    /// The operator starts a machine that has joined.
    Admit { node: u64 },
    /// The operator permanently stops a machine that was removed.
    Retire { node: u64 },
    /// The operator makes a node the only voter.
    Recover { node: u64 },
    /// The next fault.
    Fault,
    /// A fault ends.
    End(Ending),
    /// The next change or client record.
    Change,
    /// The last change, when all is well again.
    LastChange,
}

/// The segment with the virtual address.
pub struct Segment {
    pub quality: Quality,
    pub cuts: BTreeSet<(u64, u64)>,
    /// Clients do not reach these nodes.
    pub dead_ends: BTreeSet<u64>,
    /// When the last packet from one node arrives at another: a switch keeps their order.
    last: BTreeMap<(u64, u64), Time>,
}

/// A whole cluster.
pub struct World {
    pub now: Time,
    queue: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    pub plan: Plan,
    pub random: Random,
    pub trace: Trace,
    pub ledgers: Ledgers,
    pub machines: Vec<Machine>,
    pub network: Network,
    pub segment: Segment,
    pub mutation: Option<Mutation>,
    /// Faults have stopped.
    pub healed: bool,
    /// A node was made the only voter.
    pub recovered: bool,
    pub watch: crate::holders::HolderWatch,
    pub changes: u64,
    /// The text of the last change, once it was proposed.
    pub last_change: Option<String>,
}

impl World {
    pub fn new(seed: u64, mutation: Option<Mutation>, keep_text: bool) -> Self {
        let mut random = Random::new(seed);
        let plan = Plan::draw(seed, &mut random);
        let machines = (1..=plan.nodes).map(|id| Machine::new(id, id <= plan.first, mutation)).collect();
        let mut world = Self {
            now: Time::ZERO,
            queue: BTreeMap::new(),
            sequence: 0,
            network: Network::new(plan.nodes, plan.stream),
            plan,
            random,
            trace: Trace::new(keep_text),
            ledgers: Ledgers::default(),
            machines,
            segment: Segment {
                quality: Quality::GOOD,
                cuts: BTreeSet::new(),
                dead_ends: BTreeSet::new(),
                last: BTreeMap::new(),
            },
            mutation,
            healed: false,
            recovered: false,
            watch: crate::holders::HolderWatch::default(),
            changes: 0,
            last_change: None,
        };
        world.trace.note(Time::ZERO, 0, format_args!("{:?}", world.plan));
        world.begin();
        world
    }

    fn begin(&mut self) {
        for node in 1..=self.plan.nodes {
            let at = Time(self.random.below(2_000_000_000));
            self.at(at, Event::Start { node });
        }
        for (from, to) in self.network.pairs() {
            self.after(TICK, Event::Connect { from, to });
        }
        self.at(Time(1_500_000_000), Event::Fault);
        self.at(Time(500_000_000), Event::Change);
    }

    pub fn at(&mut self, time: Time, event: Event) {
        self.sequence += 1;
        self.queue.insert((time.max(self.now), self.sequence), event);
    }

    pub fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now + delay, event);
    }

    pub fn machine(&mut self, node: u64) -> &mut Machine {
        let at = usize::try_from(node - 1).unwrap_or(0).min(self.machines.len() - 1);
        &mut self.machines[at]
    }

    /// The core of a node that takes part.
    pub fn core(&self, node: u64) -> Option<&Core<Disk>> {
        let machine = self.machines.get(usize::try_from(node.checked_sub(1)?).ok()?)?;
        machine.process.as_ref()?.core()
    }

    /// Runs until this time, or until an invariant is broken.
    pub fn run_until(&mut self, end: Time) -> Result<(), Violation> {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((time, _), event) = entry.remove_entry();
            self.now = time;
            self.happen(event)?;
            self.check_holders()?;
        }
        self.now = end;
        self.check_holders()
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Raft { node, life } => self.raft_turn(node, life),
            Event::Vip { node, life } => self.vip_turn(node, life),
            Event::Release { node, life, effects } => self.release(node, life, effects),
            Event::Start { node } => self.start(node),
            Event::Admit { node } => {
                self.machine(node).admitted = true;
                self.introduce();
                self.start(node)
            }
            Event::Fault => self.next_fault(),
            Event::End(ending) => self.end_fault(ending),
            event => {
                self.happen_safely(event);
                Ok(())
            }
        }
    }

    /// Events that cannot break an invariant by themselves.
    fn happen_safely(&mut self, event: Event) {
        match event {
            Event::Arrive { from, to, life, bytes } => self.arrive(from, to, life, bytes),
            Event::Connect { from, to } => self.connect(from, to),
            Event::GiveUp { from, to, life } => {
                let whole = self.network.is_whole(from, to) && self.machine(to).answers();
                let current = self.network.link(from, to).is_some_and(|link| link.open && link.life == life);
                if current && !whole {
                    self.disconnect(from, to);
                }
            }
            Event::Input { node, life, input } => self.input(node, life, input),
            Event::Packet { to, mac, bytes } => self.packet(to, mac, bytes),
            Event::PeerMessage { from, to, bytes } => self.on_message(from, to, bytes),
            Event::DeathNotice { to, seal } => self.on_death_notice(to, seal),
            Event::Guard { node, life } => self.guard(node, life),
            Event::Retire { node } => {
                self.machine(node).admitted = false;
                self.introduce();
                if self.machine(node).process.is_some() {
                    self.stop(node, false);
                }
            }
            Event::Recover { node } => self.recover(node),
            Event::Change => self.next_change(),
            Event::LastChange => self.propose_last_change(),
            // The caller has dealt with the others.
            Event::Raft { .. }
            | Event::Vip { .. }
            | Event::Release { .. }
            | Event::Start { .. }
            | Event::Admit { .. }
            | Event::Fault
            | Event::End(_) => {}
        }
    }

    /// Starts the process of a node.
    pub fn start(&mut self, node: u64) -> Result<(), Violation> {
        let (now, mutation) = (self.now, self.mutation);
        let (mut settings, vips) = (self.plan.core(node), self.plan.vips(node));
        if self.machine(node).had_log {
            settings.begin = Begin::Fetch;
        }
        let (sequence, salt) = (self.random.next(), self.random.next());
        let (listed, moves) = (self.listed(node), self.random.per_mille(100));
        let machine = self.machine(node);
        if !machine.known.is_empty() {
            settings.voters.clone_from(&machine.known);
        }
        if !machine.admitted || !machine.powered || machine.process.is_some() || machine.paused.is_some() {
            return Ok(());
        }
        let local = machine.clock.at(now);
        machine.disk.begin(now);
        let disk = machine.disk.clone();
        let process = match Process::start(settings, disk, local, sequence, listed, mutation) {
            Ok(process) => process,
            Err(error) => return self.did_not_start(node, &error),
        };
        machine.life += 1;
        machine.active = None;
        if moves {
            let life = u8::try_from(machine.life % 256).unwrap_or(0);
            machine.address.set_ip([10, 1, life, u8::try_from(node).unwrap_or(0)].into());
        }
        let mut wish = machine.wish;
        machine.station = (!vips.is_empty()).then(|| Station::new(local, node, vips, salt, mutation));
        (machine.raft_due, machine.vip_due) = (Time::ZERO, Time::ZERO);
        machine.busy_until = machine.disk.busy_until();
        let mut said = TurnOutput::default();
        if let Some(station) = &mut machine.station {
            said = station.begin(local, &mut machine.kernel, wish.ready);
            if let Some(priority) = wish.priority.take() {
                station.set_priority(local, priority);
            }
        }
        machine.process = Some(process);
        self.trace.note(now, node, format_args!("starts"));
        self.disturb();
        self.introduce();
        self.notice_later(node, false);
        self.apply_output(node, said)?;
        self.wake_raft(node);
        self.wake_vip(node);
        for (from, to) in self.network.pairs() {
            if from == node {
                self.after(TICK, Event::Connect { from, to });
            } else if to == node {
                // The kernel resets the connections of an earlier process.
                self.disconnect(from, to);
            }
        }
        self.check_start(node)
    }

    fn did_not_start(&mut self, node: u64, error: &str) -> Result<(), Violation> {
        self.trace.note(self.now, node, format_args!("does not start: {error}"));
        if error.contains("Full") || error.contains("Fail") {
            // The operator frees disk space, and tries again.
            let pause = Duration::from_millis(self.random.between(500, 3000));
            self.after(pause, Event::Start { node });
            return Ok(());
        }
        Err(Violation(format!("node {node} does not start: {error}")))
    }

    /// Ends the process; its pending writes may be lost.
    pub fn stop(&mut self, node: u64, power: bool) {
        let (now, mutation) = (self.now, self.mutation);
        let mut random = self.random.clone();
        let machine = self.machine(node);
        if power {
            machine.powered = false;
            machine.kernel = Kernel::default();
            machine.disk.lose_power(now, &mut random);
        } else {
            machine.disk.lose_process(now, &mut random);
        }
        machine.process = None;
        machine.station = None;
        let life = machine.life;
        self.random = random;
        self.trace.note(now, node, format_args!("{}", if power { "loses power" } else { "is killed" }));
        if !power && mutation != Some(Mutation::NoGuard) {
            self.after(GUARD_REACTS, Event::Guard { node, life });
        }
        self.disturb();
        for (from, to) in self.network.pairs() {
            if from == node {
                if let Some(link) = self.network.link(from, to) {
                    link.close();
                }
            } else if to == node && !power && self.network.is_whole(from, to) {
                self.disconnect(from, to);
            } else if to == node {
                self.give_up_later(from, to);
            }
        }
    }

    fn guard(&mut self, node: u64, life: u64) {
        let now = self.now;
        let machine = self.machine(node);
        let ended = machine.process.is_none() && machine.life == life;
        let lapsed = machine.paused == Some(Pause::Process)
            && machine.life == life
            && machine.station.as_ref().is_some_and(|station| station.lease_ends() <= machine.clock.at(now));
        if ended || lapsed {
            let (held, seal) = (machine.kernel.has(0), machine.kernel.last_word);
            machine.kernel.clear(ended);
            if ended {
                self.send_death_notice(node, seal);
            }
            if !held {
                return;
            }
            self.trace.note(now, node, format_args!("the guard takes the address away"));
        }
    }

    pub fn wake_raft(&mut self, node: u64) {
        let now = self.now;
        let machine = self.machine(node);
        if !machine.runs() {
            return;
        }
        let Some(process) = &machine.process else { return };
        let timer = machine.clock.when(process.due(), now);
        let wanted = if process.has_inputs() { now } else { timer };
        let due = wanted.max(machine.busy_until).max(now);
        if machine.raft_due < now || machine.raft_due == Time::ZERO || due < machine.raft_due {
            machine.raft_due = due;
            let life = machine.life;
            self.at(due, Event::Raft { node, life });
        }
    }

    pub fn wake_vip(&mut self, node: u64) {
        let now = self.now;
        let machine = self.machine(node);
        if !machine.runs() {
            return;
        }
        let Some(station) = &machine.station else { return };
        let wanted = if station.waiting() > 0 { now } else { machine.clock.when(station.due(), now) };
        if machine.vip_due < now || machine.vip_due == Time::ZERO || wanted < machine.vip_due {
            machine.vip_due = wanted;
            let life = machine.life;
            self.at(wanted, Event::Vip { node, life });
        }
    }

    fn vip_turn(&mut self, node: u64, life: u64) -> Result<(), Violation> {
        let now = self.now;
        let is_reached = !self.segment.dead_ends.contains(&node);
        let machine = self.machine(node);
        machine.kernel.received += u64::from(is_reached && machine.holds());
        if machine.life != life || machine.vip_due != now || !machine.runs() {
            return Ok(());
        }
        machine.vip_due = Time::ZERO;
        let local = machine.clock.at(now);
        let Some(station) = &mut machine.station else { return Ok(()) };
        let said = station.turn(local, &mut machine.kernel);
        let oldest = station.oldest_move(local);
        self.check_move(node, oldest)?;
        self.apply_output(node, said)?;
        self.wake_vip(node);
        Ok(())
    }

    /// Applies the output of the thread of the virtual addresses.
    pub fn apply_output(&mut self, node: u64, said: TurnOutput) -> Result<(), Violation> {
        let now = self.now;
        if said.added {
            self.trace.note(now, node, format_args!("adds the address"));
            self.taken_over(node)?;
        }
        if let Some(wrong) = said.wrong {
            return Err(Violation(format!("node {node} {wrong}")));
        }
        if said.announced {
            self.check_connections(node)?;
            self.watch.learnt = Some(node);
        }
        if said.stirred {
            self.stir();
        }
        self.send_messages(node, said.words);
        let role = self.machine(node).station.as_ref().map(Station::role);
        if let Some(role) = role {
            let active = role == Role::Active;
            if self.machine(node).active.is_some() != active {
                self.machine(node).active = active.then_some(now);
                self.send_input(node, Input::Active(active));
            }
            self.trace.role(now, node + 100, format_args!("{role:?}"));
        }
        let Some(mac) = self.machine(node).station.as_ref().map(Station::mac) else { return Ok(()) };
        for bytes in said.packets {
            self.trace.mix(node, &[bytes.len() as u64, u64::from(bytes.last().copied().unwrap_or(0))]);
            for to in 1..=self.plan.nodes {
                if to == node || self.segment.cuts.contains(&(node, to)) {
                    continue;
                }
                let quality = self.segment.quality;
                if self.random.per_mille(quality.lose) {
                    continue;
                }
                for _ in 0..1 + u64::from(self.random.per_mille(quality.double)) {
                    let delay = quality.delay(&mut self.random);
                    let last = self.segment.last.entry((node, to)).or_default();
                    *last = (now + delay).max(*last);
                    let delay = last.since(now);
                    self.after(delay, Event::Packet { to, mac, bytes: bytes.clone() });
                }
            }
        }
        Ok(())
    }

    fn packet(&mut self, to: u64, mac: Mac, bytes: Vec<u8>) {
        let machine = self.machine(to);
        if !machine.answers() {
            return;
        }
        if let Some(station) = &mut machine.station {
            station.receive(mac, bytes);
            self.wake_vip(to);
        }
    }
}
