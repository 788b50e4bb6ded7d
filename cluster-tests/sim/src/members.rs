//! Nodes that join and nodes that are removed, while all else goes on.
//!
//! Machines beyond the first voters are spares. An operator admits one, and starts it once that is confirmed; it
//! fetches the log, and the leader promotes it when it has caught up. A removed node is stopped a while later.

use std::time::Duration;

use cygnet_ha::consensus::core::{Begin, Core};
use cygnet_ha::state::{
    AddMember, CreateToken, Kind, MemberId, MemberRecord, Members, Standing, State, Token, WireMember,
};

use crate::clock::unix_ms;
use crate::process::{Process, Requester, Response, change};
use crate::world::{Event, World};

/// With fewer voters than this, only every fifth removal is tried: a cluster of one tests little.
const VOTERS_FEW: usize = 3;

pub fn name(id: u64) -> String {
    // Each turn needs the names, and formatting is slow.
    String::from_iter(['l', 'b', char::from(b'0' + u8::try_from(id % 10).unwrap_or(0))])
}

pub fn record(id: u64, witness: bool) -> MemberRecord {
    let address = ([10, 0, 0, u8::try_from(id).unwrap_or(0)], 7300).into();
    MemberRecord {
        id,
        name: name(id),
        address,
        witness,
        standing: Standing::Voter,
        key: Vec::new(),
        more: Vec::new(),
    }
}

/// How node `id` begins its log in a cluster of `first` voters whose members change.
pub fn begin(id: u64, first: u64, nodes: u64, witness: Option<u64>) -> Begin {
    if id > first {
        return Begin::Fetch;
    }
    let token = |id| Token { id, hash: vec![7; 32], expires_unix_ms: u64::MAX, ..Token::default() };
    let tokens: Vec<CreateToken> =
        (first + 1..=nodes).map(|id| CreateToken { token: Some(token(id)), unix_ms: 0 }).collect();
    let members = (1..=first).map(|id| record(id, witness == Some(id)));
    State::begin(members, &tokens).map_or(Begin::Voters, |state| Begin::State(Box::new(state)))
}

impl World {
    /// A random node that runs, and the members as far as it knows.
    fn asked(&mut self) -> Option<(u64, Members)> {
        let node = self.random.between(1, self.plan.nodes);
        let core = self.core(node)?;
        Some((node, core.state().members().clone()))
    }

    /// The operator lets the next machine in.
    pub fn invite(&mut self) {
        let Some((node, members)) = self.asked() else { return };
        self.invite_through(node, members.next_id());
    }

    pub(crate) fn invite_through(&mut self, node: u64, id: u64) {
        if id <= self.plan.nodes {
            let member = Some(WireMember::from(&record(id, false)));
            let add = AddMember { member, token: id, unix_ms: unix_ms(self.now) };
            self.send_input(node, change(Kind::AddMember(add)));
        }
    }

    /// The operator removes a member.
    pub fn expel(&mut self) {
        let Some((node, members)) = self.asked() else { return };
        let all: Vec<u64> = members.iter().map(|member| member.id).collect();
        let few = members.voters().len() < VOTERS_FEW;
        if few && !self.random.per_mille(200) {
            return;
        }
        // Nodes that are down are removed more often, and learn of it when they return.
        let down: Vec<u64> = all.iter().copied().filter(|id| !self.machine(*id).runs()).collect();
        let among = if !down.is_empty() && self.random.per_mille(500) { down } else { all };
        if let Some(id) = self.random.pick(&among).copied() {
            self.send_input(node, change(Kind::RemoveMember(MemberId { id })));
        }
    }

    /// Handles the result of a membership change: the operator starts or stops the machine.
    pub fn go_to_the_machine(&mut self, asked: u64, answer: &Response) {
        let (Requester::Change(kind), Ok(_)) = (&answer.to, &answer.result) else { return };
        let pause = Duration::from_millis(self.random.below(3000));
        match &**kind {
            Kind::AddMember(add) => {
                let node = add.member.as_ref().map_or(0, |member| member.id);
                let members = self.core(asked).map(|core| core.state().members().clone());
                self.machine(node).identity = members.unwrap_or_default();
                self.after(pause, Event::Admit { node });
            }
            // The node gets time to learn of its removal.
            Kind::RemoveMember(MemberId { id }) if !self.plan.has_turnover() => {
                self.after(pause * 5, Event::Retire { node: *id });
            }
            _ => {}
        }
    }

    /// Whether node `by` knows that `node` was removed.
    pub fn is_expelled(&self, node: u64, by: u64) -> bool {
        self.node(by)
            .process
            .as_ref()
            .and_then(Process::state)
            .is_some_and(|state| state.members().was_removed(node))
    }

    /// When all is well again, the operator compares the machines with the list of the leader: a command may have
    /// succeeded without a response.
    pub fn follow_the_list(&mut self) {
        let leader = self.machines.iter().find(|machine| self.core(machine.id).is_some_and(Core::is_leader));
        let Some(core) = leader.and_then(|machine| self.core(machine.id)) else { return };
        let members = core.state().members().clone();
        if members.is_empty() {
            return;
        }
        for node in 1..=self.plan.nodes {
            match (members.get(node).is_some(), self.machine(node).admitted) {
                (true, false) => self.after(Duration::ZERO, Event::Admit { node }),
                (false, true) => self.after(Duration::ZERO, Event::Retire { node }),
                _ => {}
            }
        }
    }
}
