//! Faults: their start, their duration, and their end.

use std::time::Duration;

use cygnet_ha::consensus::limits::UNACKNOWLEDGED_TIMEOUT;
use cygnet_ha::vip::holder::{READD_SPACING, RETRY_MAX};

use crate::disk::{Health, USUAL_LATENCY};
use crate::elections::Elections;
use crate::fault_log::Fault;
use crate::ledger::Violation;
use crate::machine::{Intent, Pause};
use crate::mutation::Mutation;
use crate::network::Quality;
use crate::plan::Class;
use crate::process::Input;
use crate::world::{Event, World};

/// How a fault ends.
#[derive(Clone, Debug)]
pub enum Ending {
    /// The machine has power again; the process is started.
    Power { node: u64 },
    /// A frozen node resumes.
    Thaw { node: u64, life: u64 },
    /// These directions between logs carry again.
    Join { pairs: Vec<(u64, u64)> },
    /// These pairs are connected on the segment again.
    JoinSegment { pairs: Vec<(u64, u64)> },
    /// The links between logs are good again.
    Quality,
    /// The segment is.
    SegmentQuality,
    /// The disk is quick, and takes writes.
    Disk { node: u64 },
    /// The clock runs at its usual speed.
    Rate { node: u64 },
    /// The kernel works again.
    Kernel { node: u64 },
    /// The node can serve, with its usual priority.
    Ready { node: u64 },
    /// Nodes reach all servers again.
    Servers { nodes: Vec<u64> },
    /// A node is on the backend network again.
    Back { node: u64, pairs: Vec<(u64, u64)> },
    /// A node notices which services it has lost.
    Notice { node: u64 },
    /// A node that stood still receives the inputs that it has missed.
    Told { node: u64 },
    /// The operator restarts a process that has left consensus.
    Restart { node: u64, life: u64 },
}

impl World {
    pub fn ms(&mut self, low: u64, high: u64) -> Duration {
        self.random.ms(low, high)
    }

    /// The duration of an outage, from `low` to `high` ms. In a quiet run it may be four times as long.
    fn outage(&mut self, low: u64, high: u64) -> Duration {
        let stretch = if self.plan.is_quiet && self.random.per_mille(600) { 4 } else { 1 };
        self.ms(low, high) * stretch
    }

    fn any_node(&mut self) -> u64 {
        self.random.between(1, self.plan.nodes)
    }

    pub fn next_fault(&mut self) {
        if self.healed {
            return;
        }
        // How much a fault draws depends on the state of the cluster, and must not change the faults that follow.
        self.random = self.schedule.fork();
        let mean = u64::try_from(self.plan.fault_gap.as_millis()).unwrap_or(1000);
        let gap = self.ms(mean / 10, mean * 2);
        self.after(gap, Event::Fault);
        let Some(class) = self.random.pick(&self.plan.classes).copied() else { return };
        let node = self.any_node();
        self.mark_trouble();
        self.trace.note(self.now, node, format_args!("fault: {class:?}"));
        match class {
            Class::Kill | Class::Power => self.stop_for_a_while(node, class == Class::Power),
            Class::Freeze => self.freeze(node, Pause::Process),
            Class::FreezeMachine => self.freeze(node, Pause::Machine),
            Class::Cut | Class::CutSegment | Class::CutAll => self.cut(node, class),
            Class::Loss | Class::LossSegment => self.worsen(class == Class::LossSegment),
            Class::SlowDisk | Class::BrokenWrite | Class::FullDisk => self.spoil_disk(node, class),
            Class::DeadDisk => self.fail_disk_for_long(node),
            Class::Restart => {
                let pause =
                    if self.random.per_mille(600) { self.ms(50, 1500) } else { self.outage(1500, 8000) };
                self.restart(node, pause);
            }
            Class::Upgrade => {
                let upgrade = self.draw_upgrade();
                self.upgrade(node, upgrade);
            }
            Class::LostDisk => self.lose_disk(node),
            Class::Jump | Class::Skew => self.spoil_clock(node, class == Class::Jump),
            Class::Kernel | Class::Meddle => self.spoil_kernel(node, class == Class::Meddle),
            Class::SlowKernel => self.slow_kernel(node),
            Class::Switchover => self.switch_over(),
            Class::Readiness => self.spoil_readiness(node),
            Class::Servers => self.lose_servers(node),
            Class::Back => self.unplug(node),
            Class::Transfer => {
                let to = self.any_node();
                self.send_input(node, Input::Transfer { to });
            }
            Class::Burst => self.burst(node),
            Class::Join => self.invite(),
            Class::Leave => self.expel(),
            Class::Recover => self.lose_all_but(node),
            Class::Replace => self.replace(node),
            Class::Restore => self.restore(node),
        }
    }

    fn stop_for_a_while(&mut self, node: u64, power: bool) {
        if self.machine(node).process.is_none() {
            return;
        }
        self.stop(node, power);
        let pause = self.outage(5, 6000);
        let ending = if power { Event::End(Ending::Power { node }) } else { Event::Start { node } };
        self.after(pause, ending);
    }

    fn freeze(&mut self, node: u64, pause: Pause) {
        let most = if self.random.per_mille(500) { 400 } else { 5000 };
        let time = self.outage(10, most);
        self.freeze_for(node, pause, time);
    }

    pub fn freeze_for(&mut self, node: u64, pause: Pause, time: Duration) {
        let now = self.now;
        let machine = self.machine(node);
        if !machine.runs() {
            return;
        }
        machine.paused = Some(pause);
        let life = machine.life;
        let lease = machine.elections.as_ref().map(Elections::lease_ends);
        let lapses = lease.map(|lease| machine.clock.when(lease, now));
        self.after(time, Event::End(Ending::Thaw { node, life }));
        if let Some(lapses) =
            lapses.filter(|_| pause == Pause::Process && self.mutation != Some(Mutation::NoGuard))
        {
            self.at(lapses, Event::Guard { node, life });
        }
        self.disturb();
    }

    fn thaw(&mut self, node: u64, life: u64) {
        let (now, guarded) = (self.now, self.mutation != Some(Mutation::NoGuard));
        let machine = self.machine(node);
        if machine.life != life || machine.paused.is_none() {
            return;
        }
        machine.paused = None;
        let local = machine.clock.at(now);
        let lapsed = machine.elections.as_ref().is_some_and(|elections| elections.lease_ends() <= local);
        if lapsed && guarded && machine.process.is_some() {
            machine.kernel.clear(false);
        }
        self.disturb();
        self.wake_all(node);
        if self.machine(node).process.is_none() {
            self.after(Duration::from_millis(100), Event::Start { node });
        } else {
            // Not before it has noticed that it stood still.
            self.after(Duration::from_millis(1), Event::End(Ending::Told { node }));
        }
    }

    /// Picks the links to cut: one direction, a pair, one node from all, or the cluster in two.
    fn directions(&mut self, node: u64) -> Vec<(u64, u64)> {
        let pairs = self.network.pairs();
        let other = 1 + (node + self.random.below(self.plan.nodes - 1)) % self.plan.nodes;
        let half = self.random.next();
        let side = |node: u64| half >> node & 1;
        let kind = self.random.below(5);
        let is_cut = |(from, to): &(u64, u64)| match kind {
            0 => (*from, *to) == (node, other),
            1 => (*from, *to) == (node, other) || (*from, *to) == (other, node),
            2 => *from == node || *to == node,
            3 => *from == node,
            _ => side(*from) != side(*to),
        };
        pairs.into_iter().filter(is_cut).collect()
    }

    fn cut(&mut self, node: u64, class: Class) {
        let pairs = self.directions(node);
        let most = if self.random.per_mille(500) { 1000 } else { 8000 };
        let time = self.outage(20, most);
        self.trace.note(self.now, node, format_args!("cut for {time:?}: {pairs:?}"));
        if class != Class::CutSegment {
            self.part(&pairs);
            self.after(time, Event::End(Ending::Join { pairs: pairs.clone() }));
        }
        if class != Class::Cut {
            self.segment.cuts.extend(&pairs);
            self.after(time, Event::End(Ending::JoinSegment { pairs }));
        }
    }

    /// These directions between logs carry nothing any more.
    pub fn part(&mut self, pairs: &[(u64, u64)]) {
        if !pairs.is_empty() {
            self.faults.begin(Fault::Network, 0);
        }
        self.change_views();
        for &(from, to) in pairs {
            if let Some(link) = self.network.link(from, to) {
                link.cut = true;
            }
            self.give_up_later(from, to);
            self.give_up_later(to, from);
        }
    }

    /// Closes a node's cluster port for good. Its own connections to the others still work.
    pub fn block_port(&mut self, node: u64) {
        self.faults.begin(Fault::Network, 0);
        self.change_views();
        for from in 1..=self.plan.nodes {
            let Some(link) = self.network.link(from, node) else { continue };
            link.is_blocked = true;
            self.disconnect(from, node);
        }
    }

    /// A connection whose data is not acknowledged ends after a while.
    pub fn give_up_later(&mut self, from: u64, to: u64) {
        let life = self.network.link(from, to).map_or(0, |link| link.life);
        self.after(UNACKNOWLEDGED_TIMEOUT, Event::GiveUp { from, to, life });
    }

    pub fn join(&mut self, pairs: &[(u64, u64)]) {
        self.change_views();
        for &(from, to) in pairs {
            let Some(link) = self.network.link(from, to) else { continue };
            link.cut = false;
            let life = link.life;
            let again = self.network.resume(from, to, self.now, &mut self.noise);
            self.fly(from, to, life, again);
        }
    }

    fn worsen(&mut self, segment: bool) {
        let slow = self.random.per_mille(500);
        let quality = Quality {
            lose: self.random.between(10, 500),
            double: self.random.below(100),
            fastest: Duration::from_micros(100),
            slowest: if slow { self.ms(2, 300) } else { Duration::from_millis(2) },
        };
        let time = self.ms(200, 6000);
        if segment {
            self.segment.quality = quality;
            self.after(time, Event::End(Ending::SegmentQuality));
            return;
        }
        for (from, to) in self.network.pairs() {
            if let Some(link) = self.network.link(from, to) {
                link.quality = quality;
            }
        }
        self.faults.begin(Fault::Network, 0);
        self.after(time, Event::End(Ending::Quality));
    }

    fn spoil_disk(&mut self, node: u64, class: Class) {
        let latency = self.ms(5, 500);
        let time = self.ms(300, 5000);
        let kept = self.random.per_mille(500);
        if self.now < self.node(node).disk_fails_until {
            return;
        }
        let disk = self.machine(node).disk.clone();
        match class {
            Class::SlowDisk => disk.set_latency(latency),
            Class::FullDisk => disk.set_health(Health::Full),
            _ if kept => disk.set_health(Health::KeepButFail),
            _ => disk.set_health(Health::FailOnce),
        }
        self.after(time, Event::End(Ending::Disk { node }));
    }

    /// The disk is full or read-only for long, and the machine may boot meanwhile.
    fn fail_disk_for_long(&mut self, node: u64) {
        let health = if self.random.per_mille(500) { Health::Full } else { Health::ReadOnly };
        let time = self.ms(8000, 40_000);
        self.fail_disk(node, health, time);
        if self.random.per_mille(400) {
            self.stop_for_a_while(node, true);
        }
    }

    /// Makes all writes of a node fail for this long. The operator restarts the node only afterwards.
    pub fn fail_disk(&mut self, node: u64, health: Health, time: Duration) {
        let until = self.now + time;
        let machine = self.machine(node);
        machine.disk_fails_until = machine.disk_fails_until.max(until);
        machine.disk.set_health(health);
        self.at(until, Event::End(Ending::Disk { node }));
    }

    /// The operator moves the file away, whatever the others do, but not while another node fetches its own anew.
    fn lose_disk(&mut self, node: u64) {
        let another = self.machines.iter().any(|machine| machine.id != node && machine.catching_up);
        if another || self.machine(node).process.is_none() {
            return;
        }
        self.trace.note(self.now, node, format_args!("its disk is lost"));
        self.stop(node, false);
        let machine = self.machine(node);
        machine.disk.wipe();
        machine.directory.wipe();
        machine.last = 0;
        (machine.catching_up, machine.had_log) = (true, true);
        self.ledgers.wiped(node);
        let pause = self.ms(50, 2000);
        self.after(pause, Event::Start { node });
    }

    fn spoil_clock(&mut self, node: u64, jump: bool) {
        let by = self.ms(10, 5000);
        let ppm = i64::try_from(self.random.below(40_000)).unwrap_or(0) - 20_000;
        let time = self.ms(1000, 10_000);
        if jump {
            return self.jump_clock(node, by);
        }
        let now = self.now;
        self.machine(node).clock.set_rate(now, ppm);
        self.after(time, Event::End(Ending::Rate { node }));
        self.clock_changed(node);
    }

    pub fn jump_clock(&mut self, node: u64, by: Duration) {
        let now = self.now;
        self.machine(node).clock.jump(now, by);
        self.faults.strike(Fault::Pause, node, now);
        self.clock_changed(node);
    }

    /// Timers are due at other moments now.
    fn clock_changed(&mut self, node: u64) {
        self.disturb();
        self.wake_all(node);
    }

    fn spoil_kernel(&mut self, node: u64, meddle: bool) {
        let time = self.ms(100, 4000);
        let add = self.random.per_mille(500);
        let kernel = &mut self.machine(node).kernel;
        if meddle {
            kernel.clear(false);
            // If another program keeps removing the address, it is restored only once in this time.
            self.disturb_for(READD_SPACING);
            return self.wake_vip(node);
        }
        kernel.refuses_to_add |= add;
        kernel.refuses_to_remove |= !add;
        self.disturb_for(time + RETRY_MAX);
        self.after(time, Event::End(Ending::Kernel { node }));
    }

    fn spoil_readiness(&mut self, node: u64) {
        let time = self.ms(100, 4000);
        let priority = u8::try_from(self.random.between(1, 254)).unwrap_or(1);
        let wish = match self.random.below(2) {
            0 => Intent { ready: false, priority: None },
            _ => Intent { ready: true, priority: Some(priority) },
        };
        self.after(time, Event::End(Ending::Ready { node }));
        self.want(node, wish);
    }

    fn want(&mut self, node: u64, wish: Intent) {
        self.disturb();
        self.machine(node).wish = wish;
        self.apply_wish(node);
    }

    /// Gives a node's core of the elections its readiness and its priority.
    pub(crate) fn apply_wish(&mut self, node: u64) {
        let (local, usual) = (self.local(node), self.plan.priority(node));
        let machine = self.machine(node);
        if let Some(elections) = machine.elections.as_mut().filter(|_| machine.paused.is_none()) {
            elections.set_priority(local, machine.wish.priority.unwrap_or(usual));
            elections.ready(local, machine.wish.ready);
        }
        self.wake_vip(node);
    }

    pub fn end_fault(&mut self, ending: Ending) -> Result<(), Violation> {
        self.trace.note(self.now, 0, format_args!("over: {ending:?}"));
        match ending {
            Ending::Power { node } => {
                self.machine(node).powered = true;
                return self.start(node);
            }
            Ending::Thaw { node, life } => self.thaw(node, life),
            Ending::Join { pairs } => self.join(&pairs),
            Ending::JoinSegment { pairs } => {
                self.segment.cuts.retain(|pair| !pairs.contains(pair));
                self.disturb();
            }
            Ending::Quality => {
                for (from, to) in self.network.pairs() {
                    if let Some(link) = self.network.link(from, to) {
                        link.quality = Quality::GOOD;
                    }
                }
            }
            Ending::SegmentQuality => {
                // Packets still in flight belong to the fault.
                self.disturb_for(self.segment.quality.slowest);
                self.segment.quality = Quality::GOOD;
            }
            Ending::Disk { node } if self.now < self.node(node).disk_fails_until => {}
            Ending::Disk { node } => {
                let disk = &self.machine(node).disk;
                disk.set_health(Health::Good);
                disk.set_latency(USUAL_LATENCY);
            }
            Ending::Rate { node } => {
                let now = self.now;
                self.machine(node).clock.set_rate(now, 0);
                self.clock_changed(node);
            }
            Ending::Kernel { node } => self.repair_kernel(node),
            Ending::Told { node } => {
                let wish = self.machine(node).wish;
                self.want(node, wish);
            }
            Ending::Servers { nodes } => self.find_servers(&nodes),
            Ending::Back { node, pairs } => self.plug_in(node, &pairs),
            Ending::Notice { node } => self.notice(node),
            Ending::Ready { node } => {
                self.want(node, Intent { ready: true, priority: None });
            }
            Ending::Restart { node, life } => {
                let machine = self.node(node);
                let voiceless = machine.process.is_some() && machine.core().is_none();
                let can_restart =
                    machine.runs() && machine.operation.is_none() && self.now >= machine.disk_fails_until;
                if machine.life == life && voiceless && can_restart {
                    self.stop(node, false);
                    return self.start(node);
                }
                if voiceless && machine.life == life {
                    self.after(Duration::from_millis(500), Event::End(Ending::Restart { node, life }));
                }
            }
        }
        Ok(())
    }

    fn repair_kernel(&mut self, node: u64) {
        let kernel = &mut self.machine(node).kernel;
        kernel.refuses_to_add = false;
        kernel.refuses_to_remove = false;
        kernel.takes = Duration::ZERO;
        self.disturb_for(RETRY_MAX);
        self.wake_vip(node);
    }

    /// All faults end at once.
    pub fn heal(&mut self) -> Result<(), Violation> {
        self.healed = true;
        self.mark_trouble();
        self.trace.note(self.now, 0, format_args!("all faults are over"));
        self.end_fault(Ending::Quality)?;
        self.end_fault(Ending::SegmentQuality)?;
        self.segment.cuts.clear();
        let pairs = self.network.pairs();
        self.join(&pairs);
        let nodes: Vec<u64> = (1..=self.plan.nodes).collect();
        nodes.iter().for_each(|node| self.machine(*node).unplugged = false);
        self.find_servers(&nodes);
        for node in 1..=self.plan.nodes {
            self.machine(node).disk_fails_until = self.now;
            self.end_fault(Ending::Disk { node })?;
            self.end_fault(Ending::Rate { node })?;
            self.repair_kernel(node);
            let machine = self.machine(node);
            let life = machine.life;
            machine.powered = true;
            self.thaw(node, life);
            self.end_fault(Ending::Restart { node, life })?;
            self.start(node)?;
            self.want(node, Intent { ready: true, priority: None });
        }
        Ok(())
    }
}
