//! The raft thread of one node: the production node, with its inputs and effects in a simulated cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_ha::consensus::core::{AppliedEntry, Core, CoreSettings};
use cygnet_ha::consensus::limits::INBOX_INPUTS;
use cygnet_ha::consensus::node::{self, Node, NodeContext, NodeSettings, Outgoing};
use cygnet_ha::consensus::store::Epoch;
use cygnet_ha::consensus::{Committed, CoreView, TicketTimes};
use cygnet_ha::state::chronicle::BATCH_EVENTS_MAX;
use cygnet_ha::state::{Kind, MemberRecord, Members, State};

use crate::clock::unix_ms;
use crate::disk::Disk;
use crate::host::Ticket;
use crate::mutation::Mutation;

/// As in the driver.
const INPUTS_PER_TURN: usize = 256;

/// Maximum queued client records, and those in one entry. Less than in production, so that the bounds are met.
pub const RECORDS_WAITING: usize = 64;
const BATCH: usize = 16;

/// Keys of session tickets live for seconds, not hours, so that many come and go in a run. ms.
const TICKET_TIMES: TicketTimes = TicketTimes { life: 6000, before: 1500, settled: 300, late: 2000 };

/// The extra delay before a follower generates a ticket key.
const FOLLOWER_DELAY: Duration = Duration::from_secs(1);

/// An operator who waits for a response.
#[derive(Clone, Debug)]
pub enum Requester {
    /// He wants this change.
    Change(Box<Kind>),
    /// A read that began when this version had been seen in this epoch.
    Read { floor: u64, epoch: u64 },
    /// He makes the node the only voter.
    Recover,
    /// Not an operator, but a feature of the daemon.
    Feature(Ticket),
}

pub type Input = node::Input<Requester>;
pub type Response = node::Response<Requester>;

/// An operator's request for a change.
pub fn change(kind: Kind) -> Input {
    let kind = Box::new(kind);
    Input::Propose { reply: Requester::Change(kind.clone()), kind }
}

/// The effects of a turn, executed when its writes are on the disk.
#[derive(Default)]
pub struct Effects {
    pub epoch: Option<Epoch>,
    /// The members to store in the identity file.
    pub identity: Option<Members>,
    pub frames: Vec<Outgoing<Requester>>,
    pub answers: Vec<Response>,
}

/// One run of a node's process.
pub struct Process {
    settings: CoreSettings,
    node: Node<Disk, Requester>,
    /// The entries applied since the last query.
    pub applied: Vec<AppliedEntry>,
    pub restored: bool,
    /// The other members, with the time of their last frame.
    pub heard: BTreeMap<u64, Option<Time>>,
    inbox: VecDeque<Input>,
    /// The events of this process.
    events: EventLog,
    /// The time of day for the next event.
    unix_ms: Arc<AtomicU64>,
    /// The time of the last turn.
    pub turned: Time,
    /// When the node last got its context.
    updated: Option<Time>,
    mutation: Option<Mutation>,
    /// Proposals that were sent to a leader once.
    sent: BTreeSet<u64>,
    /// Readers who do not wait: see [`Mutation::ReadHere`].
    hasty: Vec<Requester>,
}

impl Process {
    /// Starts the process; `local` is the node's clock, and `drawn` a random number.
    pub fn start(
        settings: CoreSettings,
        disk: Disk,
        local: Time,
        drawn: u64,
        listed: Vec<MemberRecord>,
        is_removed: bool,
        mutation: Option<Mutation>,
    ) -> Result<Self, String> {
        let id = settings.id;
        // Terms count one by one, so that candidates meet in the same one: the rules for that are to be tried too.
        let core_settings = CoreSettings { term_steps: 1, ..settings };
        let core = Core::open(core_settings.clone(), disk).map_err(|error| error.to_string())?;
        let heard = listed.iter().filter(|member| member.id != id).map(|member| (member.id, None)).collect();
        let settings = NodeSettings {
            is_removed,
            records_max: RECORDS_WAITING,
            batch_records: BATCH,
            ticket_times: TICKET_TIMES,
            follower_delay: FOLLOWER_DELAY,
            ..NodeSettings::new(id, listed, drawn >> 1, drawn)
        };
        let mut node = Node::new(settings, core, local);
        node.update(NodeContext { unix_ms: unix_ms(local), ..NodeContext::default() });
        node.begin(local);
        let unix_ms = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&unix_ms);
        Ok(Self {
            settings: core_settings,
            node,
            applied: Vec::new(),
            restored: false,
            heard,
            inbox: VecDeque::new(),
            events: EventLog::new(drawn, move || clock.load(Ordering::Relaxed)),
            unix_ms,
            turned: local,
            updated: None,
            mutation,
            sent: BTreeSet::new(),
            hasty: Vec::new(),
        })
    }

    /// The core; `None` if the node has left consensus.
    pub fn core(&self) -> Option<&Core<Disk>> {
        self.node.core.as_ref()
    }

    /// The replicated state, also without a core.
    pub fn state(&self) -> Option<&State> {
        self.node.state()
    }

    /// The event log, with its clock set to `local`.
    pub fn events(&self, local: Time) -> &EventLog {
        self.unix_ms.store(unix_ms(local), Ordering::Relaxed);
        &self.events
    }

    pub fn view(&mut self, local: Time) -> Arc<CoreView> {
        self.node.view(local)
    }

    /// Closes the log; the effects refuse the pending requests.
    pub fn suspend(&mut self, local: Time) -> Effects {
        self.node.suspend(local);
        self.step(local)
    }

    /// Opens the log again after an upgrade that has failed.
    pub fn resume(&mut self, disk: Disk, is_removed: bool, local: Time) {
        match Core::open(self.settings.clone(), disk) {
            Ok(core) => self.node.resume(core, local),
            Err(error) => self.node.stopped = Some(error.to_string()),
        }
        if is_removed {
            self.node.take(Input::Removed, local);
        }
        self.node.take(Input::Active(false), local);
        self.turned = local;
    }

    pub fn is_removed(&self) -> bool {
        self.node.is_removed()
    }

    /// Why the node has no core.
    pub fn stopped(&self) -> Option<&str> {
        self.node.stopped.as_deref()
    }

    pub fn has_room(&self) -> bool {
        self.inbox.len() < INBOX_INPUTS
    }

    /// Queues an input; false if the inbox is full.
    pub fn input(&mut self, input: Input) -> bool {
        let room = self.has_room();
        if room {
            self.inbox.push_back(input);
        }
        room
    }

    /// Passes an input to the node at once.
    pub fn take(&mut self, input: Input, local: Time) {
        match (self.mutation, input) {
            (Some(Mutation::ReadHere), Input::Read { reply }) => self.hasty.push(reply),
            (None, input) => self.node.take(input, local),
            (Some(mutation), mut input) => {
                if mutation.spoil_input(&mut input, self.node.core.as_ref()) {
                    self.node.take(input, local);
                }
            }
        }
    }

    /// When the next turn is due, by the node's clock.
    pub fn due(&self) -> Time {
        self.node.due()
    }

    /// Whether the node's context is younger than `age`.
    pub fn has_context_within(&self, age: Duration, local: Time) -> bool {
        self.updated.is_some_and(|updated| local.since(updated) < age)
    }

    pub fn has_inputs(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// The numbers of pending inputs, changes and client records.
    pub fn waiting(&self) -> (usize, usize, u64) {
        let (changes, records) = self.node.waiting();
        (self.inbox.len(), changes, records)
    }

    /// One turn, as the driver does it. Without a `context`, the last one holds.
    pub fn turn(&mut self, local: Time, context: Option<NodeContext>) -> Effects {
        if let Some(context) = context {
            self.node.update(context);
            self.updated = Some(local);
        }
        for _ in 0..INPUTS_PER_TURN {
            let Some(input) = self.inbox.pop_front() else { break };
            self.take(input, local);
        }
        self.step(local)
    }

    fn step(&mut self, local: Time) -> Effects {
        self.turned = local;
        let mut all = Effects::default();
        loop {
            let effects = self.node.turn(local);
            self.restored |= effects.restored;
            self.applied.extend(effects.applied);
            all.epoch = effects.epoch.or(all.epoch);
            all.frames.extend(effects.frames);
            all.answers.extend(effects.answers);
            if effects.stores_members {
                all.identity = self.state().map(|state| state.members().clone());
            }
            if let Some(members) = effects.members {
                let heard = |id| (id, self.heard.get(&id).copied().flatten());
                let others = members.iter().map(|member| member.id).filter(|id| *id != self.settings.id);
                self.heard = others.map(heard).collect();
            }
            for told in effects.events {
                self.events(local).record(told.severity, told.subject, told.what, told.why);
            }
            if let Some(after) = effects.events_after {
                self.take(Input::Events(self.events.next_shared(after, BATCH_EVENTS_MAX)), local);
            }
            if let Some(after) = effects.generate_key_after {
                self.take(Input::TicketKey { after, encrypted: vec![0] }, local);
            }
            if !effects.again {
                break;
            }
        }
        if let Some(core) = &self.node.core {
            let result = Ok(Committed { version: core.state().version(), index: core.state().index() });
            let hasty = self.hasty.drain(..).map(|to| Response { to, result: result.clone() });
            all.answers.extend(hasty);
        }
        if let Some(mutation) = self.mutation {
            mutation.spoil_effects(&mut all, &mut self.sent, self.node.core.as_ref());
        }
        all
    }
}
