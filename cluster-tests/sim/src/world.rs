//! The event loop: one queue, one clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::consensus::core::Core;
use cygnet_ha::consensus::limits::TICK;
use cygnet_ha::vip::Role;
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::wire::Mac;

use crate::daemon::STEP_INTERVAL;
use crate::disk::Disk;
use crate::elections::{ElectionEvent, Elections, TurnOutput};
use crate::fault_log::FaultLog;
use crate::faults::Ending;
use crate::feature::{AnyFeature, ProcessId};
use crate::holders::HolderWatch;
use crate::ledger::{Checked, Ledgers, Violation};
use crate::machine::Machine;
use crate::mutation::Mutation;
use crate::network::{Network, Quality};
use crate::plan::Plan;
use crate::process::{Effects, Input};
use crate::queue::Queue;
use crate::random::Random;
use crate::reports::Flight;
use crate::trace::Trace;
use crate::truth::Troubles;
use crate::turnover::Turnover;
use crate::{Options, features};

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
    DeathNotice { to: u64, notice_hash: NoticeHash },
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
    /// The operator takes the next step of a replacement or a restore.
    Turnover,
    /// A turn of the features of a process.
    Step(ProcessId),
    /// A turn of the features' environments.
    Tick,
    /// A connection writes its node's report.
    SendReport { from: u64, to: u64, life: u64 },
    /// A report reaches the end of its link.
    Report(Flight),
    /// The restart or upgrade that began at this time goes on.
    Advance { node: u64, began: Time },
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
    queue: Queue<Event>,
    pub plan: Plan,
    /// The generator of the current fault, forked from `schedule`.
    pub random: Random,
    pub(crate) schedule: Random,
    /// The generators of the operators' changes, of the reports, and of all other delays and losses.
    pub(crate) load: Random,
    pub(crate) report_random: Random,
    pub(crate) noise: Random,
    pub(crate) features: Vec<Box<dyn AnyFeature>>,
    pub(crate) troubles: Troubles,
    pub(crate) faults: FaultLog,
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
    pub(crate) turnover: Option<Turnover>,
    pub watch: HolderWatch,
    pub changes: u64,
    /// The text of the last change, once it was proposed.
    pub last_change: Option<String>,
}

impl World {
    pub fn new(plan: Plan, options: Options) -> Self {
        let (seed, mutation) = (plan.seed, options.mutation);
        let chosen = features::ALL.iter().filter(|feature| options.includes(feature));
        let features = chosen
            .filter_map(|feature| (feature.create)(&plan, mutation.and_then(Mutation::of_feature)))
            .collect();
        let machines = (1..=plan.nodes).map(|id| Machine::new(id, id <= plan.first, mutation)).collect();
        let mut world = Self {
            now: Time::ZERO,
            queue: Queue::default(),
            network: Network::new(plan.nodes, plan.stream),
            plan,
            random: Random::named(seed, "script"),
            schedule: Random::named(seed, "faults"),
            load: Random::named(seed, "changes"),
            report_random: Random::named(seed, "reports"),
            noise: Random::named(seed, "noise"),
            features,
            troubles: Troubles::default(),
            faults: FaultLog::default(),
            trace: Trace::new(options.trace),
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
            turnover: None,
            watch: HolderWatch::default(),
            changes: 0,
            last_change: None,
        };
        world.trace.note(Time::ZERO, 0, format_args!("{:?}", world.plan));
        world.begin();
        world
    }

    fn begin(&mut self) {
        for node in 1..=self.plan.nodes {
            let at = Time(self.noise.below(2_000_000_000));
            self.at(at, Event::Start { node });
        }
        for (from, to) in self.network.pairs() {
            self.after(TICK, Event::Connect { from, to });
        }
        self.at(self.plan.faults_begin, Event::Fault);
        self.at(Time::ZERO, Event::Tick);
        self.at(Time(500_000_000), Event::Change);
    }

    pub fn at(&mut self, time: Time, event: Event) {
        self.queue.push(time.max(self.now), event);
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
        self.machines.get(usize::try_from(node.checked_sub(1)?).ok()?)?.core()
    }

    pub fn run_for(&mut self, time: Duration) -> Checked {
        self.run_until(self.now + time)
    }

    /// Runs until this time, or until an invariant is broken.
    pub fn run_until(&mut self, end: Time) -> Result<(), Violation> {
        while let Some((time, event)) = self.queue.pop_until(end) {
            self.now = time;
            // Frames and reports, which are most of the events, change no address.
            let may_move = !matches!(
                event,
                Event::Arrive { .. }
                    | Event::Raft { .. }
                    | Event::Release { .. }
                    | Event::SendReport { .. }
                    | Event::Report(_)
            );
            self.happen(event)?;
            if may_move {
                self.check_holders()?;
            }
        }
        self.now = end;
        self.check_holders()
    }

    fn happen(&mut self, event: Event) -> Checked {
        match event {
            Event::Raft { node, life } => self.raft_turn(node, life)?,
            Event::Vip { node, life } => self.vip_turn(node, life)?,
            Event::Step(id) => self.step(id)?,
            Event::Tick => {
                self.after(STEP_INTERVAL, Event::Tick);
                self.track_troubles();
                self.each_feature(AnyFeature::tick)?;
            }
            Event::Release { node, life, effects } => self.release(node, life, effects)?,
            Event::Start { node } => self.start(node)?,
            Event::Advance { node, began } => self.advance(node, began)?,
            Event::Admit { node } => {
                self.machine(node).admitted = true;
                self.mark_trouble();
                self.introduce();
                self.start(node)?;
            }
            Event::Retire { node } => {
                self.machine(node).admitted = false;
                self.mark_trouble();
                self.introduce();
                if self.machine(node).process.is_some() {
                    self.stop(node, false);
                }
            }
            Event::Fault => {
                self.next_fault();
                self.track_troubles();
            }
            Event::End(ending) => {
                self.track_troubles();
                self.end_fault(ending)?;
            }
            Event::Arrive { from, to, life, bytes } => self.arrive(from, to, life, bytes),
            Event::SendReport { from, to, life } => self.send_report(from, to, life),
            Event::Report(flight) => self.receive_report(flight),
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
            Event::DeathNotice { to, notice_hash } => self.on_death_notice(to, notice_hash),
            Event::Guard { node, life } => self.guard(node, life),
            Event::Recover { node } => self.recover(node),
            Event::Turnover => self.continue_turnover(),
            Event::Change => self.next_change(),
            Event::LastChange => self.propose_last_change(),
        }
        Ok(())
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
        let all = machine.elections.iter().chain(machine.predecessor.iter().flat_map(|old| &old.elections));
        let Some(due) = all.filter_map(Elections::next_turn).min() else { return };
        let wanted = machine.clock.when(due, now);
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
        let Some(elections) = &mut machine.elections else { return Ok(()) };
        let output = elections.turn(local, &mut machine.kernel);
        let oldest = elections.oldest_move(local);
        self.check_move(node, oldest)?;
        self.apply_output(node, output)?;
        self.turn_old_elections(node);
        self.wake_vip(node);
        Ok(())
    }

    /// The old process of an upgrade still advertises, and shares the kernel. It has no links.
    fn turn_old_elections(&mut self, node: u64) {
        let (local, machine) = (self.local(node), self.machine(node));
        let Some(old) = &mut machine.predecessor else { return };
        let Some(elections) = &mut old.elections else { return };
        std::mem::swap(&mut old.seen, &mut machine.kernel.seen);
        let output = elections.turn(local, &mut machine.kernel);
        std::mem::swap(&mut old.seen, &mut machine.kernel.seen);
        output.words.iter().for_each(|(to, bytes)| elections.not_sent(local, *to, bytes));
        let (id, mac) = (old.daemon.id, elections.mac());
        self.pass_on(id, output.events, output.has_new_role);
        self.send_packets(node, mac, output.packets);
    }

    /// Gives the rest of a process what its core of the elections has found.
    fn pass_on(&mut self, id: ProcessId, events: Vec<ElectionEvent>, has_new_role: bool) {
        for ElectionEvent { severity, subject, kind, what, why } in events {
            self.note(id.node, format_args!("{subject}: {what}: {why}"));
            if let Some(host) = self.host(id) {
                host.events.record_kind(severity, &subject, kind, what, why);
            }
        }
        if has_new_role {
            self.step_within(id, Duration::ZERO);
        }
    }

    /// Applies the output of the thread of the virtual addresses.
    pub fn apply_output(&mut self, node: u64, output: TurnOutput) -> Result<(), Violation> {
        let now = self.now;
        if output.added {
            self.trace.note(now, node, format_args!("adds the address"));
            self.taken_over(node)?;
        }
        if let Some(wrong) = output.wrong {
            return Err(Violation(format!("node {node} {wrong}")));
        }
        if output.announced {
            self.check_connections(node)?;
            self.watch.learnt = Some(node);
        }
        if output.stirred {
            self.stir();
        }
        if let Some(id) = self.node(node).daemon.as_ref().map(|daemon| daemon.id) {
            self.pass_on(id, output.events, output.has_new_role);
        }
        self.send_messages(node, output.words);
        let role = self.machine(node).elections.as_ref().map(Elections::role);
        if let Some(role) = role {
            let active = role == Role::Active;
            if self.machine(node).active.is_some() != active {
                self.machine(node).active = active.then_some(now);
                self.send_input(node, Input::Active(active));
            }
            self.trace.role(now, node, "the address", role as u64, format_args!("{role:?}"));
        }
        if let Some(mac) = self.node(node).elections.as_ref().map(Elections::mac) {
            self.send_packets(node, mac, output.packets);
        }
        Ok(())
    }

    fn send_packets(&mut self, node: u64, mac: Mac, packets: Vec<Vec<u8>>) {
        let now = self.now;
        for bytes in packets {
            self.trace.mix(node, &[bytes.len() as u64, u64::from(bytes.last().copied().unwrap_or(0))]);
            for to in 1..=self.plan.nodes {
                if to == node || self.segment.cuts.contains(&(node, to)) {
                    continue;
                }
                let quality = self.segment.quality;
                if self.noise.per_mille(quality.lose) {
                    continue;
                }
                for _ in 0..1 + u64::from(self.noise.per_mille(quality.double)) {
                    let delay = quality.delay(&mut self.noise);
                    let last = self.segment.last.entry((node, to)).or_default();
                    *last = (now + delay).max(*last);
                    let delay = last.since(now);
                    self.after(delay, Event::Packet { to, mac, bytes: bytes.clone() });
                }
            }
        }
    }

    fn packet(&mut self, to: u64, mac: Mac, bytes: Vec<u8>) {
        let machine = self.machine(to);
        if !machine.answers() {
            return;
        }
        if let Some(old) = machine.predecessor.as_mut().and_then(|old| old.elections.as_mut()) {
            old.receive(mac, bytes.clone());
        }
        if let Some(elections) = &mut machine.elections {
            elections.receive(mac, bytes);
            self.wake_vip(to);
        }
    }
}
