//! The members as the leader tends them, and who leads.

use super::{LogStore, Node};
use crate::consensus::core::{Core, CoreError};
use crate::consensus::frame::Frame;
use crate::consensus::limits::TEND_EVERY;
use crate::events::Severity;
use crate::state::members::VOTERS_MAX;
use crate::state::{
    AdoptMembers, CLIENTS_MAX, ClientRoom, Kind, MemberAddresses, MemberId, MemberRecord, Members, Standing,
    WireMember,
};
use crate::time::Time;

impl<S: LogStore, R> Node<S, R> {
    /// What is due every now and then: a configuration that nobody confirmed gives way, the list in the files moves into the
    /// log, learners become voters, leadership goes to the node that holds the address.
    pub(super) fn tend(&mut self, now: Time) {
        if now < self.tend_not_before {
            return;
        }
        self.tend_not_before = now + TEND_EVERY;
        let Some(core) = &self.core else { return };
        if !core.is_leader() {
            if let Some(leader) = core.leader().filter(|_| self.active && core.last() == core.commit()) {
                self.send_best_effort(leader, Frame::Lead);
            }
            return;
        }
        let due = self.countdown.due(now.ms(), self.around.unix_ms).or_else(|| self.change_of_members(core));
        let crowded = core.state().clients().is_crowded();
        let due = due.or(crowded.then_some(Kind::MoreClients(ClientRoom { limit: CLIENTS_MAX as u64 })));
        if let Some(kind) = due.filter(|kind| kind.level() <= self.level()) {
            // Refused while another change is on its way; it is due again soon.
            let (sequence, command) = self.command(kind);
            self.hand_in(sequence, command.encode(), false);
        }
    }

    fn change_of_members(&self, core: &Core<S>) -> Option<Kind> {
        let members = core.state().members();
        if members.is_empty() {
            let members = self.settings.listed.iter().map(WireMember::from).collect();
            return Some(Kind::AdoptMembers(AdoptMembers { members }));
        }
        let joining = |member: &&MemberRecord| member.standing == Standing::Joining;
        let ready = members.iter().filter(joining).find(|member| core.has_caught_up(member.id));
        let ready = ready.filter(|_| members.voters().len() < VOTERS_MAX);
        let promoted = ready.map(|member| Kind::PromoteMember(MemberId { id: member.id }));
        promoted.or_else(|| self.new_addresses(members))
    }

    /// A member listens elsewhere than the log says: by its own word.
    fn new_addresses(&self, members: &Members) -> Option<Kind> {
        // Nobody has to find a node that is alone, and one of an older version may still join it.
        members.iter().nth(1)?;
        members.iter().find_map(|member| {
            let peer = self.around.peers.get(&member.id);
            let said = peer.map_or(&self.around.listens_on, |peer| &peer.listens_on);
            let set =
                MemberAddresses { id: member.id, addresses: said.iter().map(ToString::to_string).collect() };
            // One that another member has is refused, and would be for ever.
            let new = !said.is_empty() && !member.addresses().eq(said.iter().copied());
            (new && members.clone().set_addresses(&set).is_ok()).then_some(Kind::SetAddresses(set))
        })
    }

    /// Lets a node that holds an address lead, unless this node holds one too.
    pub(super) fn on_leadership_request(&mut self, from: u64) {
        if !self.active {
            self.with_core(|core| core.hand_over_to(Some(from)));
        }
    }

    pub(super) fn transfer(&mut self, to: u64) {
        let Some(core) = &mut self.core else { return };
        if core.is_leader() {
            core.transfer_leader(to);
        } else if let Some(leader) = core.leader() {
            self.send_best_effort(leader, Frame::Transfer { to });
        }
    }

    /// The members may be others than before: connections, events, and the end of this node's part if it is gone.
    pub(super) fn follow_members(&mut self) -> Result<(), CoreError> {
        let Some(core) = self.core.as_ref().filter(|core| !core.is_waiting()) else { return Ok(()) };
        let members = core.state().members().clone();
        if members.is_empty() || members == self.members {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.members, members.clone());
        if !before.is_empty() {
            self.report_members(&before, &members);
        }
        let removed = members.was_removed(self.settings.id);
        self.out.members = Some(members);
        if removed { Err(CoreError::Removed) } else { Ok(()) }
    }

    fn report_members(&mut self, before: &Members, after: &Members) {
        for member in after.iter() {
            let standing = before.get(member.id).map(|old| old.standing);
            let (what, why) = match (standing, member.standing) {
                (None, _) => ("has joined", "it votes when it has caught up"),
                (Some(Standing::Joining | Standing::Learner), Standing::Voter) => {
                    ("is a voter now", "it has caught up")
                }
                _ => continue,
            };
            self.emit_event(Severity::Info, format!("{} {what}", member.name), why);
        }
        for gone in before.iter().filter(|old| after.get(old.id).is_none()) {
            self.emit_event(Severity::Info, format!("{} was removed from the cluster", gone.name), "");
        }
    }
}
