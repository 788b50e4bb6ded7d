//! One machine: its clock, its disk, its kernel, and the process that runs on it or does not.

use std::net::SocketAddr;

use cygnet_ha::consensus::store::Epoch;
use cygnet_ha::time::Time;

use crate::clock::Clock;
use crate::disk::Disk;
use crate::kernel::Kernel;
use crate::members::record;
use crate::mutation::Mutation;
use crate::plan::Plan;
use crate::process::Process;
use crate::station::Station;

/// Why a machine does not turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// Only the process is frozen; the kernel responds, and buffers the input.
    Process,
    /// The whole machine is frozen; its input is lost.
    Machine,
}

/// Readiness and priority, as the operator and the data path want them.
#[derive(Clone, Copy, Debug)]
pub struct Intent {
    pub ready: bool,
    pub priority: Option<u8>,
}

/// One node.
pub struct Machine {
    pub id: u64,
    pub clock: Clock,
    pub disk: Disk,
    pub kernel: Kernel,
    pub wish: Intent,
    /// The number of services whose servers the node cannot reach.
    pub lost: usize,
    /// The link towards servers and other nodes is down, and the kernel reports that.
    pub unplugged: bool,
    pub powered: bool,
    pub paused: Option<Pause>,
    /// Counts the process's restarts, so that events for an old process are dropped.
    pub life: u64,
    pub process: Option<Process>,
    pub station: Option<Station>,
    /// Since when this node holds the address, as reported to its raft thread.
    pub active: Option<Time>,
    /// When the raft thread turns next, and until when the disk keeps it.
    pub raft_due: Time,
    pub busy_until: Time,
    /// When the thread of the virtual addresses turns next.
    pub vip_due: Time,
    /// The last index and the epoch of the log, as sent in a hello.
    pub last: u64,
    pub epoch: Epoch,
    /// The disk was lost, and not all is back yet.
    pub catching_up: bool,
    /// The node has had a log, so an empty disk is a lost one.
    pub had_log: bool,
    /// The machine is a member; otherwise it is a spare.
    pub admitted: bool,
    /// The process's listening address, which sometimes changes at a restart.
    pub address: SocketAddr,
    /// The members when the node joined; empty for an initial member.
    pub known: Vec<u64>,
}

impl Machine {
    pub fn new(id: u64, admitted: bool, mutation: Option<Mutation>) -> Self {
        Self {
            id,
            clock: Clock::default(),
            disk: Disk::new(mutation),
            kernel: Kernel::default(),
            wish: Intent { ready: true, priority: None },
            lost: 0,
            unplugged: false,
            powered: true,
            paused: None,
            life: 0,
            process: None,
            station: None,
            active: None,
            raft_due: Time::ZERO,
            busy_until: Time::ZERO,
            vip_due: Time::ZERO,
            last: 0,
            epoch: Epoch::default(),
            catching_up: false,
            had_log: false,
            admitted,
            address: record(id, false).address,
            known: Vec::new(),
        }
    }

    /// Whether the process runs, and is not frozen.
    pub fn runs(&self) -> bool {
        self.process.is_some() && self.paused.is_none()
    }

    /// Whether the machine is not frozen, and has no address that it should not have.
    pub fn is_undisturbed(&self) -> bool {
        self.paused.is_none() && !self.kernel.stuck && self.kernel.takes.is_zero()
    }

    /// Whether the kernel is up and responds.
    pub fn answers(&self) -> bool {
        self.powered && self.paused != Some(Pause::Machine)
    }

    /// Hosts reach this node under the virtual address.
    pub fn holds(&self) -> bool {
        self.answers() && self.kernel.has(0)
    }

    /// Whether this node could take the address if it had no holder.
    pub fn could_hold(&self, plan: &Plan) -> bool {
        self.runs() && self.wish.ready && !self.kernel.refuses_to_add && plan.witness != Some(self.id)
    }
}
