//! The raft threads of the nodes, and the connections between them.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::release::RELEASE;
use cygnet_base::time::{Time, milliseconds};
use cygnet_ha::consensus::frame::{self, Frame, HEADER};
use cygnet_ha::consensus::limits::{CONNECTIONS_WAITING, INBOX_INPUTS, PEER_STALE, PENDING_MAX, TICK};
use cygnet_ha::consensus::node::{NodeContext, Outgoing, Peer};
use cygnet_ha::consensus::{Inactive, MemberStatus, Status, TicketStatus};
use cygnet_ha::state::MemberRecord;

use crate::clock::unix_ms;
use crate::digest;
use crate::disk::{Health, is_simulated_fault};
use crate::faults::Ending;
use crate::feature::ProcessId;
use crate::ledger::{Violation, ensure};
use crate::machine::Pause;
use crate::members::{name, record};
use crate::mutation::Mutation;
use crate::network::Sent;
use crate::process::{Effects, Input, RECORDS_WAITING, Requester};
use crate::world::{Event, World};

/// The turns of one exchange of messages share their context, which is costly to collect.
const BURST: Duration = Duration::from_millis(5);

impl World {
    /// The members as the file of a node lists them.
    pub fn listed(&mut self, node: u64) -> Vec<MemberRecord> {
        let (first, witness) = (self.plan.first, self.plan.witness);
        let stored: Vec<u64> = self.node(node).identity.iter().map(|member| member.id).collect();
        let all = if stored.is_empty() { (1..=first).collect() } else { stored };
        all.into_iter().map(|id| record(id, witness == Some(id))).collect()
    }

    pub fn check_start(&mut self, node: u64) -> Result<(), Violation> {
        let process = self.machine(node).process.as_ref();
        let Some(epoch) = process.and_then(|process| Some(process.core()?.epoch())) else { return Ok(()) };
        self.machine(node).epoch = epoch;
        let machine = self.machines.iter().find(|machine| machine.id == node);
        let core = machine.and_then(|machine| machine.process.as_ref()?.core());
        core.map_or(Ok(()), |core| self.ledgers.started(node, core))
    }

    /// Notes the peers whose frames reach a node now. Pings are not simulated one by one.
    fn hear(&mut self, node: u64) {
        let Some(process) = &mut self.machine(node).process else { return };
        let mut heard = std::mem::take(&mut process.heard);
        for (id, at) in &mut heard {
            if self.network.carries(*id, node) && self.node(*id).runs() {
                *at = Some(self.now);
            }
        }
        if let Some(process) = &mut self.machine(node).process {
            process.heard = heard;
        }
    }

    /// Whether a node can send to a peer, and has received from it lately.
    fn is_reachable(&self, node: u64, peer: u64, heard: Option<Time>) -> bool {
        self.network.is_open(node, peer) && self.is_recent(heard)
    }

    fn is_recent(&self, heard: Option<Time>) -> bool {
        heard.is_some_and(|at| self.now.since(at) < PEER_STALE)
    }

    /// A node's view of its peers: which are reachable, and which take part.
    fn node_context(&mut self, node: u64, local: Time) -> NodeContext {
        self.hear(node);
        let Some(process) = &self.node(node).process else { return NodeContext::default() };
        let mut peers = BTreeMap::new();
        for (&id, &at) in &process.heard {
            let takes_part = self.is_reachable(node, id, at) && self.core(id).is_some();
            let listens_on = at.map(|_| self.node(id).address).into_iter().collect();
            peers.insert(id, Peer { name: name(id), takes_part, listens_on });
        }
        let listens_on = vec![self.node(node).address];
        // Profiles add entries to the log, which would change the runs of the seeds that tests pin.
        let own = self.plan.has_turnover().then(|| vec![self.node(node).address.ip()]);
        NodeContext {
            host_addresses: own,
            unix_ms: unix_ms(local),
            release: RELEASE,
            listens_on,
            wants_tickets: !self.healed,
            peers,
        }
    }

    /// The status of a process's log, as `Handle::status` gives it.
    pub(crate) fn status(&mut self, id: ProcessId) -> Option<Status> {
        let is_old = self.node(id.node).predecessor.as_ref().is_some_and(|old| old.daemon.id == id);
        self.log_status(id.node, is_old)
    }

    /// `is_old`: of the predecessor, which has no links.
    pub(crate) fn log_status(&mut self, node: u64, is_old: bool) -> Option<Status> {
        self.hear(node);
        let (local, machine) = (self.local(node), self.machine(node));
        let process =
            if is_old { &mut machine.predecessor.as_mut()?.process } else { machine.process.as_mut()? };
        let view = process.view(local);
        let machine = self.node(node);
        let process =
            if is_old { &machine.predecessor.as_ref()?.process } else { machine.process.as_ref()? };
        let listed = process.state()?.members();
        let member = |(id, heard): (u64, Option<Time>)| MemberStatus {
            id,
            name: name(id),
            address: self.node(id).address,
            more: Vec::new(),
            via: None,
            witness: self.plan.witness == Some(id),
            voter: view.voters.contains(&id),
            standing: listed.get(id).map(|member| member.standing),
            connected: id == node || !is_old && self.is_reachable(node, id, heard),
            has_contact: id == node || !is_old && (self.network.is_open(node, id) || self.is_recent(heard)),
            has_stopped_log: false,
            last_heard_ms: heard.map(|at| milliseconds(self.now.since(at))),
            matched: view.matched.get(&id).copied(),
            dropped: 0,
            refusal: None,
            one_way: None,
        };
        let heard = process.heard.iter().map(|(id, at)| (*id, *at)).chain([(node, Some(self.now))]);
        let mut members: Vec<MemberStatus> = heard.map(member).collect();
        members.sort_by_key(|member| member.id);
        let voters = members.iter().filter(|member| member.voter || view.voters.is_empty());
        let stopped = view.inactive_reason(node, local.since(process.turned));
        let takes_part = |member: &&MemberStatus| match member.id == node {
            true => stopped.is_none(),
            false => member.connected && self.core(member.id).is_some(),
        };
        Some(Status {
            id: node,
            role: view.role,
            term: view.term,
            leader: view.leader,
            commit: view.commit,
            applied: view.applied,
            version: process.state()?.version(),
            confirmation: None,
            tickets: TicketStatus::default(),
            quorum: view.leader.is_some() && stopped.is_none(),
            reachable: voters.clone().filter(takes_part).count(),
            needed: voters.count() / 2 + 1,
            stopped: stopped.as_ref().map(Inactive::to_string),
            is_suspended: view.is_suspended,
            is_stalled: matches!(stopped, Some(Inactive::Stalled(_))),
            clients: view.clients,
            soft: view.soft,
            rejected: view.rejected,
            epoch: machine.epoch.number,
            secure: true,
            fetching: view.fetching,
            removed: view.removed,
            members,
            contradictions: view.contradictions.clone(),
            unusable: view.unusable.clone(),
        })
    }

    pub fn raft_turn(&mut self, node: u64, life: u64) -> Result<(), Violation> {
        let now = self.now;
        let machine = self.machine(node);
        if machine.life != life || machine.raft_due != now || !machine.runs() {
            return Ok(());
        }
        machine.raft_due = Time::ZERO;
        let local = machine.clock.at(now);
        machine.disk.begin(now);
        let is_in_burst =
            machine.process.as_ref().is_some_and(|process| process.has_context_within(BURST, local));
        let context = (!is_in_burst).then(|| self.node_context(node, local));
        let machine = self.machine(node);
        let Some(process) = &mut machine.process else { return Ok(()) };
        let took_part = process.core().is_some();
        let effects = process.turn(local, context);
        machine.has_stored_removal |= process.is_removed() && machine.disk.health() != Health::ReadOnly;
        let stopped = process.stopped().filter(|_| took_part).map(str::to_owned);
        // A real turn applies entries only after its writes have returned. Here the rules and features see them at once.
        if !process.applied.is_empty() {
            machine.disk.complete_turn();
        }
        let busy = machine.disk.busy_until();
        machine.busy_until = busy;
        if let Some(reason) = stopped {
            self.lose_voice(node, &reason)?;
        }
        self.check_log(node)?;
        if busy > now {
            self.at(busy, Event::Release { node, life, effects });
        } else {
            self.release(node, life, effects)?;
        }
        self.wake_raft(node);
        Ok(())
    }

    /// The node takes no part any more; the process lives on, and the operator starts it anew, unless it was removed.
    pub(crate) fn lose_voice(&mut self, node: u64, reason: &str) -> Result<(), Violation> {
        if reason.contains("removed from the cluster") {
            self.trace.note(self.now, node, format_args!("learns that it was removed"));
            return Ok(());
        }
        self.trace.note(self.now, node, format_args!("takes no part any more: {reason}"));
        ensure(is_simulated_fault(reason), || format!("node {node} takes no part any more: {reason}"))?;
        let pause = self.ms(200, 4000);
        let life = self.machine(node).life;
        self.after(pause, Event::End(Ending::Restart { node, life }));
        Ok(())
    }

    fn check_log(&mut self, node: u64) -> Result<(), Violation> {
        let plan_bound = self.plan.snapshot_entries + self.plan.tail_entries;
        let now = self.now;
        let machine = self.machines.get_mut(usize::try_from(node - 1).unwrap_or(0));
        let Some(process) = machine.and_then(|machine| machine.process.as_mut()) else { return Ok(()) };
        let applied = std::mem::take(&mut process.applied);
        let restored = std::mem::take(&mut process.restored);
        let (inputs, pending, records) = process.waiting();
        if inputs > INBOX_INPUTS || pending > PENDING_MAX || records > RECORDS_WAITING as u64 + 16 {
            return Err(Violation(format!(
                "node {node}: {inputs} inputs, {pending} changes, {records} facts wait"
            )));
        }
        for entry in &applied {
            self.trace.note(now, node, format_args!("applies {} {:?}", entry.index, entry.outcome));
        }
        let Some(core) = process.core() else { return Ok(()) };
        let last = core.last();
        if !core.is_waiting() {
            let kept = core.state().index() - core.truncated().index;
            ensure(kept <= plan_bound, || {
                format!("node {node} keeps {kept} applied entries; {plan_bound} are allowed")
            })?;
            self.ledgers.turned(node, core, applied, restored)?;
        }
        let (role, term, commit) = (core.role(), core.term(), core.commit());
        self.trace.mix(node, &[u64::from(core.is_leader()), term, commit, last]);
        self.trace.role(
            now,
            node,
            "the log",
            term << 8 | role as u64,
            format_args!("{role:?} in term {term}"),
        );
        // In a new epoch the only voter must not lose its disk before there is another one.
        let is_newest = core.epoch().number >= self.ledgers.newest() && core.voters().contains(&node);
        let complete = is_newest && commit >= self.ledgers.of(core).committed() && !core.is_incomplete();
        let machine = self.machine(node);
        machine.last = last;
        machine.catching_up &= !complete;
        Ok(())
    }

    pub fn release(&mut self, node: u64, life: u64, effects: Effects) -> Result<(), Violation> {
        if self.machine(node).life != life || self.machine(node).process.is_none() {
            return Ok(());
        }
        if let Some(members) = effects.identity.filter(|members| members.get(node).is_some()) {
            self.machine(node).identity = members;
        }
        if let Some(epoch) = effects.epoch {
            self.trace.note(self.now, node, format_args!("lives in epoch {} now", epoch.number));
            self.machine(node).epoch = epoch;
            for (from, to) in self.network.pairs().into_iter().filter(|pair| pair.0 == node || pair.1 == node)
            {
                self.disconnect(from, to);
            }
        }
        for answer in &effects.answers {
            match (&answer.to, &answer.result) {
                (Requester::Read { .. }, Ok(known)) => {
                    self.trace.note(self.now, node, format_args!("shows version {}", known.version));
                }
                (Requester::Feature(ticket), result) => {
                    if let Some(id) = self.node(node).daemon.as_ref().map(|daemon| daemon.id) {
                        self.deliver_result(id, *ticket, result.clone());
                    }
                }
                (_, result) => self.trace.note(self.now, node, format_args!("answers {result:?}")),
            }
            let machine = self.machines.iter().find(|machine| machine.id == node);
            let core = machine.and_then(|machine| machine.process.as_ref()?.core());
            self.ledgers.answered(node, core, answer, self.plan.stream)?;
            self.go_to_the_machine(node, answer);
        }
        let now = self.now;
        for Outgoing { to, frame, if_lost } in effects.frames {
            let machine = self.machine(node);
            let local = machine.clock.at(now);
            if self.network.send(node, to, frame) {
                self.pump(node, to);
            } else if let (Some(process), Some(lost)) = (&mut self.machine(node).process, if_lost) {
                process.take(lost, local);
            }
            ensure(!self.network.is_overfull(node, to), || {
                format!("too much waits between {node} and {to}")
            })?;
        }
        Ok(())
    }

    pub fn pump(&mut self, from: u64, to: u64) {
        let pumped = self.network.pump(from, to, self.now, &mut self.noise);
        let life = self.network.link(from, to).map_or(0, |link| link.life);
        self.fly(from, to, life, pumped.sent);
        if pumped.snapshot {
            self.trace.note(self.now, from, format_args!("sends a snapshot to {to}"));
            self.send_input(from, Input::SnapshotSent { peer: to, sent: true });
        }
    }

    pub fn fly(&mut self, from: u64, to: u64, life: u64, sent: Vec<Sent>) {
        for Sent { due, bytes } in sent {
            self.at(due, Event::Arrive { from, to, life, bytes });
        }
    }

    /// Sends an input to the raft thread of a node's current process.
    pub fn send_input(&mut self, node: u64, input: Input) {
        let life = self.machine(node).life;
        self.input(node, life, input);
    }

    pub fn input(&mut self, node: u64, life: u64, input: Input) {
        let machine = self.machine(node);
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else { return };
        // Raft waits for these, so the connections repeat them until the inbox accepts them.
        let surely = matches!(input, Input::Connected { .. } | Input::SnapshotSent { .. });
        if surely && !process.has_room() {
            self.after(TICK, Event::Input { node, life, input });
            return;
        }
        process.input(input);
        self.wake_raft(node);
    }

    pub fn arrive(&mut self, from: u64, to: u64, life: u64, bytes: Vec<u8>) {
        if self.machine(to).paused == Some(Pause::Machine) && self.network.is_stream() {
            // TCP retransmits the frame.
            self.after(TICK, Event::Arrive { from, to, life, bytes });
            return;
        }
        let arrived = self.network.arrive(from, to, life, bytes);
        self.pump(from, to);
        let Some(bytes) = arrived.filter(|_| self.machine(to).answers()) else { return };
        let Some(frame) = decode(&bytes) else { return };
        if self.is_expelled(from, to) {
            // The sender connects again, and learns of its removal.
            return self.disconnect(from, to);
        }
        self.trace.mix(to, &[from, bytes.len() as u64]);
        digest::add(format_args!("frame {from} {to} {}", bytes.len()));
        let epoch = self.machine(to).epoch.number;
        match (Input::of(from, epoch, frame), &mut self.machine(to).daemon) {
            (Ok(input), _) => self.send_input(to, input),
            (Err(Frame::Connections(frame)), Some(daemon))
                if daemon.connection_frames.len() < CONNECTIONS_WAITING =>
            {
                daemon.connection_frames.push((from, frame));
                let id = daemon.id;
                self.step_within(id, Duration::ZERO);
            }
            (Err(_), _) => {}
        }
    }

    /// Whether two nodes are in the same epoch. Otherwise they exchange nothing, and the one that is behind follows.
    fn live_alike(&mut self, from: u64, to: u64) -> bool {
        let (ours, theirs) = (self.machine(from).epoch, self.machine(to).epoch);
        if ours.number < theirs.number {
            self.send_input(from, Input::Adopt { from: to, epoch: theirs });
        } else if ours.number > theirs.number {
            self.send_input(to, Input::Adopt { from, epoch: ours });
        }
        ours == theirs || self.mutation == Some(Mutation::IgnoreEpoch)
    }

    pub fn connect(&mut self, from: u64, to: u64) {
        let ready =
            self.node(from).has_links() && self.node(to).has_links() && self.network.is_whole(from, to);
        let last = self.machine(from).last;
        let Some(link) = self.network.link(from, to) else { return };
        if link.open {
            return;
        }
        let ready = ready && !link.is_blocked;
        let pause = link.next_pause();
        if ready && self.is_expelled(from, to) {
            self.trace.note(self.now, from, format_args!("is told by {to} that it was removed"));
            return self.send_input(from, Input::Removed);
        }
        if !ready || !self.live_alike(from, to) {
            if self.machine(from).process.is_some() {
                self.after(pause, Event::Connect { from, to });
            }
            return;
        }
        let Some(link) = self.network.link(from, to) else { return };
        link.connect();
        self.trace.note(self.now, from, format_args!("is connected to {to}"));
        if let Some(process) = &mut self.machine(to).process {
            process.heard.entry(from).or_default();
        }
        self.send_input(to, Input::Connected { peer: from, last });
        self.queue_report(from, to);
        if !self.network.is_open(to, from) {
            // A node that is called calls back at once.
            self.after(Duration::from_millis(1), Event::Connect { from: to, to: from });
        }
    }

    /// The connection from `from` to `to` ends.
    pub fn disconnect(&mut self, from: u64, to: u64) {
        let Some(link) = self.network.link(from, to).filter(|link| link.open) else { return };
        let snapshot_lost = link.close();
        let pause = link.next_pause();
        self.trace.note(self.now, from, format_args!("has lost {to}"));
        if snapshot_lost {
            self.send_input(from, Input::SnapshotSent { peer: to, sent: false });
        }
        self.send_input(from, Input::Unreachable { peer: to });
        self.after(pause, Event::Connect { from, to });
    }

    /// An operator reads the configuration.
    pub fn read(&mut self, node: u64) -> Input {
        let epoch = self.machine(node).epoch.number;
        Input::Read { reply: Requester::Read { floor: self.ledgers.seen(epoch), epoch } }
    }
}

fn decode(bytes: &[u8]) -> Option<Frame> {
    let (kind, _) = frame::decode_header(*bytes.first_chunk()?).ok()?;
    frame::decode(kind, bytes.get(HEADER..)?).ok()?
}
