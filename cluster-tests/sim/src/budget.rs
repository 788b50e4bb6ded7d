//! Untidiness: harmless effects of faults, such as a repeated alert. It is counted, and each fault has a budget for it.
//!
//! All other rules are about safety, and use [`ensure`] directly.

use std::fmt::Debug;

use cygnet_base::time::Time;

use crate::fault_log::Fault::{
    self, Absences, Authority, Crash, CrashAfterAnnouncement, Disk, NameChange, Network, Pause,
};
use crate::ledger::{Checked, ensure};
use crate::world::World;

/// The faults that keep nodes from hearing of each other's announcements.
pub(crate) const SEPARATIONS: &[Fault] = &[Network, Pause, Disk, Absences, CrashAfterAnnouncement];

/// All faults of the cluster. The orderly restart or upgrade of one node is none.
pub(crate) const DISTURBANCES: &[Fault] = &[Network, Pause, Disk, Absences, Crash];

/// One kind of untidiness. Each of its `faults` may cause it once for each `subject`.
pub struct Budget {
    pub name: &'static str,
    pub subject: &'static str,
    pub faults: &'static [Fault],
}

pub const REPEATED_ANNOUNCEMENT: Budget = Budget {
    name: "an alert or all-clear is repeated",
    subject: "announcement and node",
    faults: SEPARATIONS,
};

pub const REPEATED_HOOK: Budget =
    Budget { name: "a hook is repeated", subject: "event and node", faults: DISTURBANCES };

pub const EXTRA_CERTIFICATE: Budget = Budget {
    name: "an extra certificate is issued",
    subject: "set of names and node, and for each renewal of that node's own certificate",
    faults: &[Network, Pause, Disk, Absences, Crash, Authority],
};

/// A node with a new disk passes through older addresses as it fetches the log.
pub const OLDER_ADDRESSES: Budget =
    Budget { name: "a host name returns to older addresses", subject: "node", faults: &[NameChange, Disk] };

pub const ALL: [Budget; 4] = [REPEATED_ANNOUNCEMENT, REPEATED_HOOK, EXTRA_CERTIFICATE, OLDER_ADDRESSES];

impl Budget {
    /// Counts one case, and charges it to a fault that has had effects at `since` or later. Fails if all have used up
    /// their budget for `subject`.
    pub fn spend(
        &self,
        world: &World,
        subject: impl Debug,
        since: Time,
        what: impl FnOnce() -> String,
    ) -> Checked {
        let item = format!("{}: {subject:?}", self.name);
        world.count(self.name);
        world.note(0, format_args!("untidy: {item}"));
        world.faults.observe(world);
        ensure(world.faults.charge(self.faults, since, &item), || {
            format!("over budget: {}: {}", self.name, what())
        })
    }
}
