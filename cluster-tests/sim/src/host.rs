//! What a feature sees of its process, and what it can do there.

use std::collections::BTreeMap;
use std::fmt::Arguments;

use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_daemon::shared::view::ClusterView;
use cygnet_ha::consensus::{Committed, ProposeError, Status};
use cygnet_ha::state::{Kind, State};
use cygnet_ha::vip::VipView;
use cygnet_ha::vip::core::Readiness;
use cygnet_ha::vip::ranking::fitness::Backlogs;

use crate::daemon::Daemon;
use crate::directory::Directory;
use crate::feature::ProcessId;
use crate::process::{Input, Requester};
use crate::world::World;

/// Identifies a request to the log within its process.
pub type Ticket = u64;

/// The results of requests to the log.
pub type Results = BTreeMap<Ticket, Result<Committed, ProposeError>>;

/// One process at one moment.
pub struct Host<'w> {
    pub id: ProcessId,
    /// The time since the start of this process, by the machine's clock.
    pub now: Time,
    /// The time of day by the machine's clock, ms since 1970.
    pub unix_ms: u64,
    /// The other nodes with their reports, and the phase of this process.
    pub view: &'w ClusterView,
    /// The status of the log.
    pub status: &'w Status,
    /// The replicated state; the last one if the log has stopped.
    pub state: &'w State,
    /// Empty on a witness.
    pub vips: &'w [VipView],
    /// The events of this process, which the log replicates.
    pub events: &'w EventLog,
    pub directory: &'w Directory,
    /// The frames of the connection sync that have arrived since the last step, with their senders.
    pub connection_frames: &'w [(u64, Vec<u8>)],
    /// The truth. It is for the feature's environment and invariants; a core must not see it.
    pub world: &'w World,
    pub(crate) daemon: &'w Daemon,
    pub(crate) output: Output,
}

/// What a feature has done during one call.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) requests: Vec<(Ticket, Input)>,
    pub(crate) connection_frames: Vec<(u64, Vec<u8>)>,
    pub(crate) readiness: Option<(Readiness, Backlogs)>,
    pub(crate) delays_reclaim: Option<bool>,
    pub(crate) wakes: Option<Time>,
    pub(crate) publishes: bool,
}

impl Host<'_> {
    pub fn is_witness(&self) -> bool {
        self.world.plan.witness == Some(self.id.node)
    }

    /// Proposes a command to the log.
    pub fn propose(&mut self, kind: Kind) -> Ticket {
        self.request(|reply| Input::Propose { kind: Box::new(kind), reply })
    }

    /// Requests a read that a quorum confirms, as `Handle::agreed` does.
    pub fn read(&mut self) -> Ticket {
        self.request(|reply| Input::Read { reply })
    }

    fn request(&mut self, input: impl FnOnce(Requester) -> Input) -> Ticket {
        let ticket = self.daemon.next_ticket();
        self.output.requests.push((ticket, input(Requester::Feature(ticket))));
        ticket
    }

    /// The result of a request. It is there for one step only.
    pub fn result(&self, ticket: Ticket) -> Option<Result<Committed, ProposeError>> {
        self.daemon.results.get(&ticket).cloned()
    }

    /// Sends a frame of the connection sync. It is dropped if it cannot be queued.
    pub fn send_connections(&mut self, to: u64, frame: Vec<u8>) {
        self.output.connection_frames.push((to, frame));
    }

    /// Sets whether the node may hold addresses. A fault of the class `Readiness` overrides it.
    pub fn set_readiness(&mut self, readiness: (Readiness, Backlogs)) {
        self.output.readiness = Some(readiness);
    }

    /// As `VipHandle::delay_reclaim`.
    pub fn delay_reclaim(&mut self, is_delayed: bool) {
        self.output.delays_reclaim = Some(is_delayed);
    }

    /// Requests a step at this time of [`Host::now`]. It holds until the feature's next step.
    pub fn wake_at(&mut self, time: Time) {
        self.output.wakes = Some(self.output.wakes.map_or(time, |wakes| wakes.min(time)));
    }

    /// Publishes the node's report after this step, rather than at the next interval.
    pub fn publish_report(&mut self) {
        self.output.publishes = true;
    }

    /// Writes a line of the trace. It is formatted only if the trace is shown.
    pub fn note(&self, what: Arguments<'_>) {
        self.world.note(self.id.node, what);
    }
}
