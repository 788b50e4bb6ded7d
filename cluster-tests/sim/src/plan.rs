//! The plan that a seed determines in advance: the size of the cluster, its settings, and its faults.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::limits::LogLimits;
use cygnet_base::time::Time;
use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_ha::consensus::core::{Begin, CoreSettings};
use cygnet_ha::state::members::VOTERS_MAX;

use crate::members;
use crate::random::Random;

/// The kinds of fault. A run meets about half of them: where all happen at once, little happens in between, and the rare
/// meeting of two is never seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// The process is killed, and started again.
    Kill,
    /// The machine loses its power.
    Power,
    /// The process does not run for a while.
    Freeze,
    /// The whole machine does not.
    FreezeMachine,
    /// Links between logs are cut, one way or both, of one node or between two.
    Cut,
    /// A cut on the segment with the virtual address.
    CutSegment,
    /// Both networks at the same time.
    CutAll,
    /// Loss, doubles and delay between logs.
    Loss,
    /// Packet loss on the segment.
    LossSegment,
    /// Each write takes long.
    SlowDisk,
    /// One write fails.
    BrokenWrite,
    /// All writes fail for a while.
    FullDisk,
    /// The disk of a node is lost while all others agree.
    LostDisk,
    /// A clock jumps ahead.
    Jump,
    /// A clock runs at another speed.
    Skew,
    /// The kernel refuses to add or to remove the address.
    Kernel,
    /// Another program removes the address.
    Meddle,
    /// The node cannot serve for a while, or has another priority.
    Readiness,
    /// A node, or all, do not reach the servers of some services.
    Servers,
    /// The network with the servers and the links between logs is cut off for a node.
    Back,
    /// The kernel takes its time for each change of addresses and rules.
    SlowKernel,
    /// The operator moves the address.
    Switchover,
    /// The operator moves the leadership.
    Transfer,
    /// Many changes and client records at once.
    Burst,
    /// A node is stopped in order, and started again.
    Restart,
    /// A new process takes the node over, or fails to.
    Upgrade,
    /// The disk is full or read-only for long.
    DeadDisk,
    /// A node joins.
    Join,
    /// A node is removed.
    Leave,
    /// All nodes but one are gone for a while, and the operator recovers the cluster without them.
    Recover,
    /// A machine is lost, and the operator replaces it. Later it boots again.
    Replace,
    /// All machines are lost. The operator restores one at a new address, and replaces the others.
    Restore,
}

impl Class {
    /// The faults that leave the members unchanged: see `Plan::draw_members`.
    pub const USUAL: [Self; 27] = [
        Self::Kill,
        Self::Power,
        Self::Freeze,
        Self::FreezeMachine,
        Self::Cut,
        Self::CutSegment,
        Self::CutAll,
        Self::Loss,
        Self::LossSegment,
        Self::SlowDisk,
        Self::BrokenWrite,
        Self::FullDisk,
        Self::LostDisk,
        Self::Jump,
        Self::Skew,
        Self::Kernel,
        Self::Meddle,
        Self::Readiness,
        Self::Servers,
        Self::Back,
        Self::SlowKernel,
        Self::Switchover,
        Self::Transfer,
        Self::Burst,
        Self::Restart,
        Self::Upgrade,
        Self::DeadDisk,
    ];
}

/// All that a seed determines in advance.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Machines.
    pub nodes: u64,
    /// The number of nodes that begin as voters; the others may join.
    pub first: u64,
    pub witness: Option<u64>,
    /// The connections between logs are streams; otherwise frames are lost, doubled and overtaken one by one.
    pub stream: bool,
    pub classes: Vec<Class>,
    /// Faults are few and may last long, with calm phases between them.
    pub is_quiet: bool,
    /// The time of the first fault, and the time at which all faults end.
    pub faults_begin: Time,
    pub faults_end: Time,
    /// The mean time between two faults.
    pub fault_gap: Duration,
    /// The mean time between two changes.
    pub change_gap: Duration,
    pub snapshot_entries: u64,
    pub tail_entries: u64,
    pub protocol: Protocol,
    pub interval: Duration,
    pub preempt: bool,
    /// There are two virtual addresses, which move as one.
    pub grouped: bool,
    /// There is a second address with services of its own.
    pub is_independent: bool,
    pub priorities: Vec<u8>,
    pub seed: u64,
}

/// Machines that may join, at most.
const SPARES_MAX: u64 = 3;

/// The virtual addresses, each of a router of its own. Runs are judged by the first.
pub const ADDRESSES: [[u8; 4]; 2] = [[192, 0, 2, 100], [192, 0, 2, 101]];

impl Plan {
    pub fn draw(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let nodes = [2, 2, 3, 3, 3, 4, 5][usize::try_from(random.below(7)).unwrap_or(0)];
        let protocol = match random.below(8) {
            0 => Protocol::Carp,
            1 => Protocol::Vrrp2,
            _ => Protocol::Vrrp3,
        };
        let interval = match protocol {
            Protocol::Vrrp3 => Duration::from_millis([50, 100, 100, 300, 1000][random.below(5) as usize]),
            Protocol::Vrrp2 | Protocol::Carp => Duration::from_secs(1),
        };
        let mut classes: Vec<Class> = Class::USUAL.into_iter().filter(|_| random.per_mille(450)).collect();
        if classes.is_empty() {
            classes.push(Class::Kill);
        }
        let equal = random.per_mille(200);
        let top = u8::try_from(random.between(100, 254)).unwrap_or(100);
        let priorities = (0..nodes).map(|_| match equal {
            true => top,
            false => u8::try_from(random.between(1, 254)).unwrap_or(1),
        });
        let mut plan = Self {
            nodes,
            first: nodes,
            priorities: priorities.collect(),
            witness: (nodes > 2 && random.per_mille(400)).then_some(nodes),
            stream: random.per_mille(700),
            classes,
            is_quiet: false,
            faults_begin: Time::ZERO + Duration::from_millis(1500),
            faults_end: Time::ZERO + Duration::from_secs(45),
            fault_gap: Duration::from_millis(random.between(500, 4000)),
            change_gap: Duration::from_millis(random.between(40, 400)),
            snapshot_entries: random.between(8, 120),
            tail_entries: random.between(2, 40),
            protocol,
            interval,
            preempt: random.per_mille(700),
            grouped: false,
            is_independent: false,
            seed,
        };
        plan.grouped = random.per_mille(400);
        // Not drawn, so that the other seeds keep their runs.
        plan.is_independent = !plan.grouped && seed % 8 == 6;
        match random.below(100) {
            // Not drawn, so that the other seeds keep their runs.
            _ if matches!(seed % 25, 11 | 21) => plan.draw_turnover(random),
            0..10 => {
                // Only operators act, so their moves must lose nothing.
                plan.classes = vec![Class::Switchover, Class::Switchover, Class::Transfer, Class::Burst];
                plan.classes.extend(random.per_mille(500).then_some(Class::Upgrade));
                plan.fault_gap = Duration::from_secs(8);
            }
            10..45 => plan.make_quiet(random),
            _ => plan.draw_members(random),
        }
        plan
    }

    /// A cluster without faults, for a scripted test. The first node is the preferred one, and the last one the witness.
    pub fn calm(seed: u64, nodes: u64, has_witness: bool) -> Self {
        Self {
            nodes,
            first: nodes,
            witness: has_witness.then_some(nodes),
            stream: true,
            classes: Vec::new(),
            is_quiet: true,
            change_gap: Duration::from_secs(3),
            protocol: Protocol::Vrrp3,
            interval: Duration::from_millis(100),
            preempt: true,
            priorities: (0..).map(|rank| 150 - 10 * rank).take(usize::try_from(nodes).unwrap_or(0)).collect(),
            ..Self::draw(seed)
        }
    }

    /// Many promises, such as an alert that is sent once, hold only where faults do not crowd each other.
    fn make_quiet(&mut self, random: &mut Random) {
        let common = [
            Class::Restart,
            Class::Upgrade,
            Class::Kill,
            Class::Power,
            Class::CutAll,
            Class::Cut,
            Class::DeadDisk,
        ];
        self.classes.retain(|_| random.per_mille(200));
        self.classes.extend(common.into_iter().filter(|_| random.per_mille(500)));
        (self.is_quiet, self.stream) = (true, true);
        self.faults_begin = Time::ZERO + random.ms(8000, 20_000);
        self.faults_end = Time::ZERO + Duration::from_secs(90);
        (self.fault_gap, self.change_gap) = (random.ms(6000, 20_000), random.ms(2000, 15_000));
    }

    /// Whether no node joins or leaves, and the cluster is not recovered.
    pub fn has_fixed_members(&self) -> bool {
        !self.has_turnover()
            && !self.classes.iter().any(|class| matches!(class, Class::Join | Class::Leave | Class::Recover))
    }

    /// Whether machines are replaced: see [`crate::turnover`].
    pub fn has_turnover(&self) -> bool {
        self.classes.iter().any(|class| matches!(class, Class::Replace | Class::Restore))
    }

    fn draw_turnover(&mut self, random: &mut Random) {
        // As in `draw_members`, no disk is lost while the members change.
        self.classes.retain(|class| *class != Class::LostDisk && random.per_mille(500));
        let class = if random.per_mille(500) { Class::Replace } else { Class::Restore };
        // Often enough to begin early in the run.
        self.classes.extend([class; 3]);
        self.nodes += 1;
        self.priorities.push(u8::try_from(random.between(1, 254)).unwrap_or(1));
    }

    /// In a third of these runs the members change. A node whose disk is lost is removed there, and another one
    /// joins: it could not know its earlier votes.
    fn draw_members(&mut self, random: &mut Random) {
        if !random.per_mille(333) {
            // In a third of the others a cluster is recovered.
            self.classes.extend(random.per_mille(333).then_some(Class::Recover));
            return;
        }
        self.classes.retain(|class| *class != Class::LostDisk);
        // Twice: members change often in these runs.
        self.classes.extend([Class::Join, Class::Join, Class::Leave]);
        self.nodes = (self.nodes + random.between(1, SPARES_MAX)).min(VOTERS_MAX as u64 + 1);
        while self.priorities.len() < usize::try_from(self.nodes).unwrap_or(0) {
            self.priorities.push(u8::try_from(random.between(1, 254)).unwrap_or(1));
        }
    }

    pub fn core(&self, node: u64) -> CoreSettings {
        let begin = match self.classes.contains(&Class::Join) || self.has_turnover() {
            true => members::begin(node, self.first, self.nodes, self.witness),
            false => Begin::Voters,
        };
        CoreSettings {
            begin,
            limits: LogLimits {
                snapshot_entries: self.snapshot_entries,
                tail_entries: self.tail_entries,
                ..LogLimits::default()
            },
            seed: Some(self.seed),
            ..CoreSettings::new(node, (1..=self.first).collect(), self.witness.into_iter().collect())
        }
    }

    /// The configured priority of a node.
    pub fn priority(&self, node: u64) -> u8 {
        self.priorities.get(usize::try_from(node - 1).unwrap_or(0)).copied().unwrap_or(100)
    }

    /// The virtual routers of a node. A witness has none.
    pub fn vips(&self, node: u64) -> Vec<VipSettings> {
        let of = |(number, address): (u8, [u8; 4])| VipSettings {
            priority: self.priority(node),
            interval: self.interval,
            preempt: self.preempt,
            password: (self.protocol == Protocol::Carp).then(|| "simulated".to_owned()),
            sync_group: self.grouped.then(|| "edge".to_owned()),
            ..VipSettings::new(
                ["www", "mail"][usize::from(number)],
                "eth0",
                self.protocol,
                51 + number,
                vec![IpAddr::from(address)],
            )
        };
        let count = match (self.witness == Some(node), self.grouped) {
            (true, _) => 0,
            (false, grouped) => 1 + usize::from(grouped || self.is_independent),
        };
        (0..).zip(ADDRESSES).take(count).map(of).collect()
    }
}
