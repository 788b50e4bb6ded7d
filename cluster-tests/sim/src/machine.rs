//! One machine: its clock, its disk, its kernel, and the process that runs on it or does not.

use std::net::SocketAddr;

use cygnet_base::time::Time;
use cygnet_ha::consensus::Core;
use cygnet_ha::consensus::store::Epoch;
use cygnet_ha::state::Members;
use cygnet_ha::vip::ranking::fitness::CheckResult;

use crate::clock::Clock;
use crate::daemon::Daemon;
use crate::directory::Directory;
use crate::disk::Disk;
use crate::elections::Elections;
use crate::feature::ProcessId;
use crate::kernel::{Kernel, Seen};
use crate::members::record;
use crate::mutation::Mutation;
use crate::operation::{Goal, Operation, Stage};
use crate::plan::Plan;
use crate::process::Process;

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

/// The old process of an upgrade, while the new one has the log.
pub struct Predecessor {
    pub process: Process,
    pub elections: Option<Elections>,
    pub daemon: Daemon,
    pub seen: Seen,
}

/// One node.
pub struct Machine {
    pub id: u64,
    pub clock: Clock,
    pub disk: Disk,
    pub directory: Directory,
    /// The disk stays full or read-only until then.
    pub disk_fails_until: Time,
    pub kernel: Kernel,
    /// Counts the power cuts, each of which empties the kernel.
    pub boots: u64,
    pub wish: Intent,
    /// The number of services whose servers the node cannot reach.
    pub lost: usize,
    /// The same for the second address, if that is independent.
    pub lost_mail: usize,
    /// Further checks that have not passed. Only scenarios set them.
    pub results: Vec<CheckResult>,
    /// The link towards servers and other nodes is down, and the kernel reports that.
    pub unplugged: bool,
    pub powered: bool,
    pub paused: Option<Pause>,
    /// Counts the process's restarts, so that events for an old process are dropped.
    pub life: u64,
    pub process: Option<Process>,
    pub elections: Option<Elections>,
    pub daemon: Option<Daemon>,
    pub predecessor: Option<Predecessor>,
    pub operation: Option<Operation>,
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
    /// The members in the node's identity file. Empty for an initial member until it has stored some.
    pub identity: Members,
    /// The state directory has the marker of a removed node.
    pub has_stored_removal: bool,
}

impl Machine {
    pub fn new(id: u64, admitted: bool, mutation: Option<Mutation>) -> Self {
        let disk = Disk::new(mutation);
        Self {
            id,
            clock: Clock::default(),
            directory: Directory::on(disk.clone()),
            disk,
            disk_fails_until: Time::ZERO,
            boots: 0,
            kernel: Kernel::default(),
            wish: Intent { ready: true, priority: None },
            lost: 0,
            lost_mail: 0,
            results: Vec::new(),
            unplugged: false,
            powered: true,
            paused: None,
            life: 0,
            process: None,
            elections: None,
            daemon: None,
            predecessor: None,
            operation: None,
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
            identity: Members::default(),
            has_stored_removal: false,
        }
    }

    /// Whether the process runs, and is not frozen.
    pub fn runs(&self) -> bool {
        self.process.is_some() && self.paused.is_none()
    }

    /// The core of the log, if the node takes part.
    pub fn core(&self) -> Option<&Core<Disk>> {
        self.process.as_ref()?.core()
    }

    /// The processes, the older one first.
    pub fn daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.predecessor.iter().map(|old| &old.daemon).chain(&self.daemon)
    }

    /// The log, the core of the elections and the rest of one process.
    pub fn parts(&self, id: ProcessId) -> Option<(&Process, Option<&Elections>, &Daemon)> {
        if let Some(old) = self.predecessor.as_ref().filter(|old| old.daemon.id == id) {
            return Some((&old.process, old.elections.as_ref(), &old.daemon));
        }
        Some((
            self.process.as_ref()?,
            self.elections.as_ref(),
            self.daemon.as_ref().filter(|it| it.id == id)?,
        ))
    }

    pub fn parts_mut(
        &mut self,
        id: ProcessId,
    ) -> Option<(&mut Process, Option<&mut Elections>, &mut Daemon)> {
        if let Some(old) = self.predecessor.as_mut().filter(|old| old.daemon.id == id) {
            return Some((&mut old.process, old.elections.as_mut(), &mut old.daemon));
        }
        Some((
            self.process.as_mut()?,
            self.elections.as_mut(),
            self.daemon.as_mut().filter(|it| it.id == id)?,
        ))
    }

    fn is_log_closed(&self) -> bool {
        self.operation.as_ref().is_some_and(|operation| operation.stage == Stage::Opens)
    }

    /// Whether this process has the log and the links, and has not given them up for an upgrade.
    pub fn has_log(&self, id: ProcessId) -> bool {
        self.daemon.as_ref().is_some_and(|daemon| daemon.id == id) && !self.is_log_closed()
    }

    /// Whether a running process connects to the other nodes.
    pub fn has_links(&self) -> bool {
        self.runs() && !self.is_log_closed()
    }

    pub fn is_stopping(&self) -> bool {
        self.operation.as_ref().is_some_and(|operation| matches!(operation.goal, Goal::Restart(_)))
    }

    /// Whether the node runs without any fault or operation.
    pub fn is_well(&self) -> bool {
        let serves = self.wish.ready
            && self.lost == 0
            && !self.kernel.refuses_to_add
            && !self.kernel.refuses_to_remove;
        self.core().is_some()
            && self.operation.is_none()
            && self.is_undisturbed()
            && self.disk.is_good()
            && serves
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
        let is_ready = self.wish.ready
            && self.elections.as_ref().is_some_and(Elections::is_allowed)
            && !self.is_stopping();
        self.runs() && is_ready && !self.kernel.refuses_to_add && plan.witness != Some(self.id)
    }
}
