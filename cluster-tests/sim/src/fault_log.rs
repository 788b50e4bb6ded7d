//! The faults of a run by their effect, whether a seed or a script has caused them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::shared::view::Presence;

use crate::machine::Machine;
use crate::operation::Goal;
use crate::world::World;

/// The time in which nodes that are connected again share what they know. A fault has effects for this long after its end.
const AFTERMATH: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Links between the nodes are cut or lossy.
    Network,
    /// A node is frozen, or its clock jumps.
    Pause,
    /// A disk is slow, fails or was lost, or a log has stopped. Each restart that loses unwritten files is a further fault.
    Disk,
    /// A node is killed, loses its power, or is away until it counts as lost.
    Crash,
    /// A node is killed just after an announcement, of which no other may have heard. Only its return brings that news.
    CrashAfterAnnouncement,
    /// Several nodes are away together or in turn, even if in order.
    Absences,
    /// The ACME authority is out of reach, or fails validations.
    Authority,
    /// A host name changes its addresses, so lookups that overlap disagree.
    NameChange,
}

struct Occurrence {
    fault: Fault,
    /// 0 is no particular node.
    node: u64,
    ended: Option<Time>,
    /// The untidiness that was charged to it.
    charges: BTreeSet<String>,
}

impl Occurrence {
    fn matches(&self, faults: &[Fault], since: Time) -> bool {
        faults.contains(&self.fault) && self.ended.is_none_or(|ended| ended + AFTERMATH >= since)
    }
}

/// Features write to it through a shared reference to the world.
#[derive(Default)]
pub struct FaultLog {
    occurrences: RefCell<Vec<Occurrence>>,
    /// The last time at which each node was away, after its first start.
    away: RefCell<BTreeMap<u64, Time>>,
}

impl FaultLog {
    /// Adds a fault, even if one of its kind goes on. [`FaultLog::set`] ends them together.
    pub(crate) fn begin(&self, fault: Fault, node: u64) {
        self.occurrences.borrow_mut().push(Occurrence { fault, node, ended: None, charges: BTreeSet::new() });
    }

    /// Adds a fault that is over at once.
    pub(crate) fn strike(&self, fault: Fault, node: u64, now: Time) {
        self.occurrences.borrow_mut().push(Occurrence {
            fault,
            node,
            ended: Some(now),
            charges: BTreeSet::new(),
        });
    }

    /// Records whether a fault goes on now.
    pub(crate) fn set(&self, fault: Fault, node: u64, is_active: bool, now: Time) {
        let mut is_known = false;
        for known in self.occurrences.borrow_mut().iter_mut() {
            if known.fault == fault && known.node == node && known.ended.is_none() {
                is_known = true;
                if !is_active {
                    known.ended = Some(now);
                }
            }
        }
        if is_active && !is_known {
            self.begin(fault, node);
        }
    }

    /// Whether one of these faults has had effects at `since`, or later.
    pub(crate) fn has(&self, faults: &[Fault], since: Time) -> bool {
        self.occurrences.borrow().iter().any(|it| it.matches(faults, since))
    }

    /// Charges `item` to the oldest such fault that has not paid for it yet. False if there is none.
    pub(crate) fn charge(&self, faults: &[Fault], since: Time, item: &str) -> bool {
        let mut occurrences = self.occurrences.borrow_mut();
        occurrences.iter_mut().any(|it| it.matches(faults, since) && it.charges.insert(item.to_owned()))
    }

    /// Records the faults that go on now. Call it before a judgement: one may have struck since the last tick.
    pub(crate) fn observe(&self, world: &World) {
        let now = world.now;
        let mut away = self.away.borrow_mut();
        self.set(Fault::Network, 0, !world.network.is_good(), now);
        for machine in world.members() {
            let node = machine.id;
            let is_away = machine.life > 0 && (!machine.has_links() || world.in_charge(node).is_none());
            if is_away {
                away.insert(node, now);
            }
            self.set(Fault::Pause, node, machine.paused.is_some(), now);
            self.set(Fault::Disk, node, has_disk_fault(machine), now);
            // A killed node's fault lasts until it runs again. One that stops in order has none until it is lost.
            if is_away && is_lost(world, node) {
                self.set(Fault::Crash, node, true, now);
            } else if !is_away {
                self.set(Fault::Crash, node, false, now);
                self.set(Fault::CrashAfterAnnouncement, node, false, now);
            }
        }
        let absences = away.values().filter(|last| now.since(**last) < AFTERMATH).count();
        self.set(Fault::Absences, 0, absences > 1, now);
    }
}

fn has_disk_fault(machine: &Machine) -> bool {
    let is_upgrading = machine.operation.as_ref().is_some_and(|it| matches!(it.goal, Goal::Upgrade(_)));
    let has_stopped_log = machine.has_links() && machine.core().is_none() && !is_upgrading;
    has_stopped_log || machine.catching_up || !machine.disk.is_good()
}

/// Whether any process counts this node as lost.
fn is_lost(world: &World, node: u64) -> bool {
    let mut daemons = world.members().filter_map(|other| world.in_charge(other.id));
    daemons.any(|daemon| daemon.view.peer(node).is_some_and(|peer| peer.presence == Presence::Lost))
}
