//! The calm end of a run: the cluster must come to one leader, one holder and one state, and stay there.

use std::collections::VecDeque;
use std::time::Duration;

use cygnet_ha::consensus::Core;
use cygnet_ha::state::members::VOTERS_MAX;

use crate::feature::AnyFeature;
use crate::ledger::{Checked, Violation, ensure};
use crate::machine::Machine;
use crate::world::{Event, World};

/// After the last fault there are a leader, a holder and equal states within this time: a failed change of the address is
/// tried again after at most 10 s (`vip::holder::RETRY_MAX`), all else takes less.
pub const CONVERGE_WITHIN: Duration = Duration::from_millis(10_500);

/// The least time from the last fault to the end of the run.
const CALM_TIME: Duration = Duration::from_secs(15);

/// The last change is proposed this long before the end, and must be on all nodes by then.
const LAST_CHANGE: Duration = Duration::from_secs(4);

/// The sum of the timeouts of an upgrade or a stop.
const OPERATION_MAX: Duration = Duration::from_secs(40);

/// The time within which a node that has taken the address becomes the leader.
const LEADS_WITHIN: Duration = Duration::from_secs(2);

/// Interval between checks whether the cluster has converged.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Features go on writing, so an entry has this many checks to reach all nodes.
const APPLIED_WITHIN_POLLS: usize = 4;

impl World {
    /// Ends all faults, runs to the end, and checks the promises. Returns the time that the cluster took to converge.
    pub fn finish(&mut self) -> Checked<Duration> {
        self.heal()?;
        self.complete_operations()?;
        let began = self.now;
        let ends = began + self.features.iter().map(|feature| feature.calm_time()).fold(CALM_TIME, Ord::max);
        self.at(ends - LAST_CHANGE, Event::LastChange);
        let (mut converged, mut written) =
            (Duration::ZERO, VecDeque::from([self.written(); APPLIED_WITHIN_POLLS]));
        while self.now < ends {
            self.run_for(POLL_INTERVAL)?;
            self.follow_the_list();
            written.push_back(self.written());
            let written = written.pop_front().unwrap_or_default();
            // Leadership follows the address.
            let moved =
                |machine: &Machine| machine.active.is_some_and(|since| self.now.since(since) < LEADS_WITHIN);
            if let Some(trouble) = self.unsettled(written).filter(|_| !self.machines.iter().any(moved)) {
                converged = self.now.since(began);
                ensure(converged <= CONVERGE_WITHIN, || {
                    format!("{converged:?} after the last fault: {trouble}")
                })?;
            }
        }
        self.check_final_state()?;
        while self.features.iter().any(|feature| feature.needs_more_time(self.now)) {
            self.count("a run goes on after its calm time");
            self.run_for(POLL_INTERVAL)?;
        }
        self.each_feature(AnyFeature::finish)?;
        Ok(converged)
    }

    /// Waits for the restarts and upgrades that were under way when the faults ended.
    fn complete_operations(&mut self) -> Checked {
        let began = self.now;
        while let Some(operation) = self.machines.iter().find_map(|machine| machine.operation.as_ref()) {
            ensure(self.now.since(began) < OPERATION_MAX, || format!("{operation:?} does not end"))?;
            self.run_for(POLL_INTERVAL)?;
        }
        if self.now > began { self.heal() } else { Ok(()) }
    }

    fn check_final_state(&mut self) -> Checked {
        let cores: Vec<_> =
            self.machines.iter().filter(|machine| machine.admitted).filter_map(Machine::core).collect();
        let Some(first) = cores.first() else { return Err(Violation("no node has a voice".to_owned())) };
        for core in &cores {
            let last = core.state().configuration().current().map(|version| version.text.to_string());
            ensure(last == self.last_change, || format!("the last change did not come through: {last:?}"))?;
            let index = core.state().index();
            ensure(index != first.state().index() || core.state() == first.state(), || {
                format!("the states at {index} differ")
            })?;
        }
        // The node that has applied most knows all that was committed.
        let newest = cores.iter().max_by_key(|core| core.state().index()).unwrap_or(first);
        self.ledgers.of(newest).kept(newest.state())
    }

    /// The last entry in the log of any member.
    pub fn written(&self) -> u64 {
        self.members().filter_map(Machine::core).map(Core::last).max().unwrap_or(0)
    }

    /// Why the cluster has not converged yet, if so. All nodes must have applied the entries up to `written`.
    pub fn unsettled(&self, written: u64) -> Option<String> {
        let admitted: Vec<u64> = self.members().map(|machine| machine.id).collect();
        let cores: Vec<_> = admitted.iter().filter_map(|id| Some((*id, self.core(*id)?))).collect();
        if cores.len() < admitted.len() {
            return Some(format!("only {} nodes have a voice", cores.len()));
        }
        let leaders: Vec<_> = cores.iter().filter(|(_, core)| core.is_leader()).collect();
        let &[&(leader, leading)] = &leaders[..] else {
            return Some(format!("there are {} leaders", leaders.len()));
        };
        if let Some((id, core)) = cores.iter().find(|(_, core)| core.leader() != Some(leader)) {
            return Some(format!("node {id} follows {:?}, not {leader}", core.leader()));
        }
        if let Some((id, core)) = cores.iter().find(|(_, core)| core.state().index() < written) {
            return Some(format!(
                "{written} entries were written, node {id} has applied {}",
                core.state().index()
            ));
        }
        // Such a node runs no configuration.
        if let Some((id, _)) = cores.iter().find(|(_, core)| core.is_incomplete()) {
            return Some(format!("the log of node {id} is still incomplete"));
        }
        let members = leading.state().members();
        let voters = members.voters();
        if voters.len() != admitted.len().min(VOTERS_MAX)
            || voters.iter().any(|voter| !admitted.contains(voter))
        {
            return Some(format!("the voters are {voters:?}, not {admitted:?}"));
        }
        let is_lost = |machine: &&Machine| {
            members.get(machine.id).is_some_and(|member| !member.addresses().eq([machine.address]))
        };
        if let Some(lost) = self.machines.iter().find(is_lost) {
            return Some(format!("node {} listens on {}, which the log lacks", lost.id, lost.address));
        }
        let lacks_profile = admitted.iter().find(|id| leading.state().profiles().get(**id).is_none());
        if self.plan.has_turnover()
            && let Some(id) = lacks_profile
        {
            return Some(format!("the log lacks the profile of node {id}"));
        }
        if let Some(waiting) = leading.state().configuration().unconfirmed() {
            return Some(format!("v{} still waits for its confirmation", waiting.version));
        }
        let holders = self.holders();
        // Two nodes may have the address for a moment while it moves.
        let moves = holders.len() == 2 && self.is_moving();
        if holders.len() != 1 && !moves {
            return Some(format!("the holders are {holders:?}"));
        }
        // A member beyond the most voters cannot lead.
        let elsewhere = !holders.contains(&leader) && holders.iter().any(|holder| voters.contains(holder));
        elsewhere.then(|| format!("node {leader} leads, and {holders:?} have the address"))
    }
}
