//! The leader's maintenance of the members, and the choice of the leader.

use std::net::SocketAddr;

use cygnet_base::events::Severity;
use cygnet_base::limits::CLIENTS_MAX;
use cygnet_base::time::Time;

use super::{LogStore, Node};
use crate::consensus::core::{Core, CoreError};
use crate::consensus::frame::Frame;
use crate::consensus::limits::MAINTENANCE_INTERVAL;
use crate::state::members::VOTERS_MAX;
use crate::state::{
    AdoptMembers, ClientLimit, Kind, MemberAddresses, MemberId, MemberRecord, Members, Standing, WireMember,
};

impl<S: LogStore, R> Node<S, R> {
    /// Runs the periodic work: rolls back an unconfirmed configuration, moves the member list from the files into the
    /// log, promotes learners, and moves leadership to the node that holds the address.
    pub(super) fn maintain(&mut self, now: Time) {
        if now < self.maintain_not_before {
            return;
        }
        self.maintain_not_before = now + MAINTENANCE_INTERVAL;
        let Some(core) = &self.core else { return };
        if !core.is_leader() {
            if let Some(leader) = core.leader().filter(|_| self.active && core.last() == core.commit()) {
                self.send_best_effort(leader, Frame::Lead);
            }
            return self.propose_profile();
        }
        let due = self.countdown.due(now.ms(), self.context.unix_ms).or_else(|| self.change_of_members(core));
        let crowded = core.state().clients().is_crowded();
        let due = due.or(crowded.then_some(Kind::MoreClients(ClientLimit { limit: CLIENTS_MAX as u64 })));
        if let Some(kind) = due {
            // Refused while another change is on its way; it is due again soon.
            let (sequence, command) = self.command(kind);
            self.submit(sequence, command.encode(), false);
        }
        self.propose_profile();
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

    /// The command for a member that announces other addresses than the log has.
    fn new_addresses(&self, members: &Members) -> Option<Kind> {
        members.iter().find_map(|member| {
            if member.addresses().eq(self.listens_on(member.id).iter().copied()) {
                return None;
            }
            self.announced_addresses(members, member.id).map(Kind::SetAddresses)
        })
    }

    fn listens_on(&self, id: u64) -> &[SocketAddr] {
        if id == self.settings.id {
            return &self.context.listens_on;
        }
        self.context.peers.get(&id).map(|peer| peer.listens_on.as_slice()).unwrap_or_default()
    }

    /// The addresses that a member announces; `None` if the log would refuse them, as it does another member's.
    pub(super) fn announced_addresses(&self, members: &Members, id: u64) -> Option<MemberAddresses> {
        let addresses = self.listens_on(id).iter().map(ToString::to_string).collect();
        let set = MemberAddresses { id, addresses, profile: None };
        members.clone().set_addresses(&set).is_ok().then_some(set)
    }

    /// Lets a node that holds an address lead, unless this node holds one too.
    pub(super) fn on_leadership_request(&mut self, from: u64) {
        if !self.active {
            self.with_core(|core| core.transfer_leadership_to(Some(from)));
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

    /// Applies a change of the members: updates connections, records events, and stops consensus if this node was
    /// removed.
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
        (self.out.members, self.are_members_stored) = (Some(members), false);
        if removed { Err(CoreError::Removed) } else { Ok(()) }
    }

    /// A log that is being fetched passes through past members. The stored ones decide whether it may vote after a restart,
    /// so they stay until the log is complete.
    pub(super) fn store_members(&mut self) {
        if !self.are_members_stored && self.core.as_ref().is_some_and(|core| !core.is_incomplete()) {
            (self.out.stores_members, self.are_members_stored) = (true, true);
        }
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
