//! The invariants of the log: events are recorded as they happen, and compared with later ones.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::events::Severity;
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::consensus::core::{AppliedEntry, Core};
use cygnet_ha::state::chronicle::HISTORY_EVENTS_MAX;
use cygnet_ha::state::{EntryEffect, Kind, State};

use crate::disk::Disk;
use crate::mutation::REPEAT;
use crate::process::{Requester, Response};

/// How many repetitions of a warning a node shares before it damps them.
const REPETITIONS_SHARED: u32 = 5;

/// The description of a broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

impl Violation {
    /// Names the feature whose invariant it is.
    pub(crate) fn of(self, feature: &str) -> Self {
        Self(format!("{feature}: {}", self.0))
    }
}

/// The result of a check.
pub type Checked<T = ()> = Result<T, Violation>;

/// Unless `truth` holds, a violation.
pub fn ensure(truth: bool, what: impl FnOnce() -> String) -> Checked {
    if truth { Ok(()) } else { Err(Violation(what())) }
}

/// States are compared whenever two nodes rest at such an index.
const COMPARE_EVERY: u64 = 16;

/// The ledger of each epoch, by its number.
#[derive(Default)]
pub struct Ledgers {
    lives: BTreeMap<u64, Ledger>,
    pub answers: u64,
    /// The number of completed reads by operators.
    pub looks: u64,
    /// The texts of changes that were reported to an operator as not made.
    denied: BTreeSet<String>,
}

impl Ledgers {
    /// The ledger of a node's epoch.
    pub fn of(&mut self, core: &Core<Disk>) -> &mut Ledger {
        self.lives.entry(core.epoch().number).or_default()
    }

    pub fn started(&mut self, node: u64, core: &Core<Disk>) -> Checked {
        self.of(core).started(node, core)
    }

    /// The number of the newest epoch.
    pub fn newest(&self) -> u64 {
        self.lives.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Records that the node's disk was replaced, so that it may start empty.
    pub fn wiped(&mut self, node: u64) {
        for life in self.lives.values_mut() {
            life.nodes.insert(node, Seen::default());
        }
    }

    /// Checks the entries that a node has applied in a turn.
    pub fn turned(
        &mut self,
        node: u64,
        core: &Core<Disk>,
        applied: Vec<AppliedEntry>,
        restored: bool,
    ) -> Checked {
        let number = core.epoch().number;
        if number > 0 && !self.lives.contains_key(&number) {
            let before = self.lives.get(&(number - 1)).map(|before| before.survived_by(core)).transpose()?;
            self.lives.insert(number, before.unwrap_or_default());
        }
        let current = core.state().configuration().current().map(|current| &*current.text);
        ensure(current.is_none_or(|text| !self.denied.contains(text)), || {
            format!("{current:?} was made; its operator was told that it would not be")
        })?;
        let life = self.of(core);
        life.applied(node, applied)?;
        life.turned(node, core, restored)
    }

    /// Checks the result of an operator's change or read. `stream`: frames are not duplicated, so that a node knows
    /// the fate of its changes.
    pub fn answered(
        &mut self,
        node: u64,
        core: Option<&Core<Disk>>,
        answer: &Response,
        stream: bool,
    ) -> Checked {
        let Some(core) = core else { return Ok(()) };
        match (&answer.to, &answer.result) {
            (Requester::Change(kind), result) => {
                self.answers += 1;
                if let (Kind::PutConfig(put), Err(error)) = (&**kind, result)
                    && stream
                    && is_final(error)
                {
                    self.denied.insert(put.text.clone());
                }
                result.as_ref().map_or(Ok(()), |made| self.of(core).promised(node, kind, made.version))
            }
            (Requester::Read { floor, epoch }, Ok(known)) if *epoch == core.epoch().number => {
                self.looks += 1;
                self.of(core).looked(node, *floor, known.version)
            }
            _ => Ok(()),
        }
    }

    /// The newest version that any operator has seen in this epoch, anywhere.
    pub fn seen(&self, epoch: u64) -> u64 {
        self.lives.get(&epoch).map_or(0, |life| life.seen)
    }
}

/// Nothing will come of the change.
fn is_final(error: &ProposeError) -> bool {
    match error {
        ProposeError::NoQuorum { undecided, .. } | ProposeError::Timeout { undecided, .. } => !undecided,
        ProposeError::Busy | ProposeError::Invalid(_) => true,
        _ => false,
    }
}

/// The record of all nodes in one epoch.
#[derive(Default)]
pub struct Ledger {
    leaders: BTreeMap<u64, u64>,
    /// The entry that was first applied at each index.
    applied: BTreeMap<u64, AppliedEntry>,
    /// Where a change was made: once.
    made: BTreeMap<(u64, u64), u64>,
    /// The first state that was seen at each index.
    states: BTreeMap<u64, State>,
    /// The index at which each node was last compared.
    compared: BTreeMap<u64, u64>,
    /// The last entry that any node in a term knew to be committed, by term.
    committed: BTreeMap<u64, u64>,
    /// The changes that were confirmed to operators: version and text.
    promised: BTreeMap<u64, String>,
    nodes: BTreeMap<u64, Seen>,
    /// The newest version that any operator has seen, anywhere.
    seen: u64,
}

#[derive(Clone, Copy, Default)]
struct Seen {
    term: u64,
    commit: u64,
    version: u64,
    /// The newest key of session tickets.
    key: u64,
    leads: bool,
    /// The version of the last change that was confirmed to an operator of this node.
    told: u64,
}

impl Ledger {
    /// Starts the ledger of a recovery. The survivor's log counts from now on, and must have every entry that it knew
    /// to be committed.
    fn survived_by(&self, core: &Core<Disk>) -> Result<Self, Violation> {
        let node = core.epoch().node;
        let seen = self.nodes.get(&node).copied().unwrap_or_default();
        let history: BTreeMap<u64, String> =
            core.state().configuration().history().map(|one| (one.version, one.text.to_string())).collect();
        for (version, text) in history.iter().filter(|(version, _)| **version <= seen.version) {
            ensure(self.promised.get(version).is_none_or(|promised| promised == text), || {
                format!("node {node} alone has {text:?} as version {version}, which was promised otherwise")
            })?;
        }
        let made = self.made.iter().filter(|(_, index)| **index <= seen.commit);
        let made = made.map(|(change, index)| (*change, *index)).collect();
        Ok(Self { made, promised: history, nodes: [(node, seen)].into(), ..Self::default() })
    }

    /// The last entry that any node knew to be committed.
    pub fn committed(&self) -> u64 {
        self.committed_until(u64::MAX)
    }

    /// The last entry that was committed in this term or before.
    fn committed_until(&self, term: u64) -> u64 {
        self.committed.range(..=term).map(|(_, index)| *index).max().unwrap_or(0)
    }

    fn started(&mut self, node: u64, core: &Core<Disk>) -> Checked {
        let seen = self.nodes.entry(node).or_default();
        let version = core.state().version();
        ensure(version >= seen.told, || {
            format!("node {node} came back at version {version}; its operator was told of {}", seen.told)
        })?;
        let key = core.state().tickets().newest();
        *seen =
            Seen { term: core.term(), commit: core.commit(), version, key, leads: false, told: seen.told };
        Ok(())
    }

    fn applied(&mut self, node: u64, entries: Vec<AppliedEntry>) -> Checked {
        for entry in entries {
            let index = entry.index;
            let made = matches!(
                entry.outcome,
                EntryEffect::Config { .. } | EntryEffect::Returned { .. } | EntryEffect::Server { .. }
            );
            if let Some(origin) = entry.origin.filter(|_| made) {
                let change = (origin.node, origin.sequence & !REPEAT);
                let made = *self.made.entry(change).or_insert(index);
                ensure(made == index, || {
                    format!("change {change:?} was made at {made} and again at {index}")
                })?;
            }
            let known = self.applied.entry(index).or_insert_with(|| entry.clone());
            ensure(*known == entry, || {
                format!("node {node} applied {entry:?}, where another had applied {known:?}")
            })?;
        }
        Ok(())
    }

    fn turned(&mut self, node: u64, core: &Core<Disk>, restored: bool) -> Checked {
        let seen = self.nodes.entry(node).or_default();
        let (term, commit, version) = (core.term(), core.commit(), core.state().version());
        ensure(term >= seen.term, || format!("the term of node {node} went from {} to {term}", seen.term))?;
        ensure(commit >= seen.commit, || {
            format!("the commit index of node {node} went from {} to {commit}", seen.commit)
        })?;
        ensure(version >= seen.version, || {
            format!("the version of node {node} went from {} to {version}", seen.version)
        })?;
        // No disk comes back from a backup here, so no log may contradict another one.
        let contradictions = core.contradictions();
        ensure(contradictions.is_empty(), || format!("node {node} knows of {contradictions:?}"))?;
        let key = core.state().tickets().newest();
        ensure(key >= seen.key, || {
            format!("the newest ticket key of node {node} went from {} to {key}", seen.key)
        })?;
        let began = core.is_leader() && !seen.leads;
        *seen = Seen { term, commit, version, key, leads: core.is_leader(), told: seen.told };
        if core.is_leader() {
            let leader = *self.leaders.entry(term).or_insert(node);
            ensure(leader == node, || format!("nodes {leader} and {node} lead in term {term}"))?;
        }
        if began {
            // A node that was frozen may learn of its election when others are two terms further.
            let (last, committed) = (core.last(), self.committed_until(term));
            ensure(last >= committed, || {
                format!("node {node} leads with a log up to {last}; {committed} was committed")
            })?;
        }
        let known = self.committed.entry(term).or_default();
        *known = commit.max(*known);
        self.compare(node, core.state(), restored)
    }

    fn compare(&mut self, node: u64, state: &State, restored: bool) -> Checked {
        let index = state.index();
        let is_new = self.compared.insert(node, index) != Some(index);
        let is_due = is_new && index.is_multiple_of(COMPARE_EVERY);
        if !restored && !is_due {
            return Ok(());
        }
        let Some(known) = self.states.get(&index) else {
            self.states.insert(index, state.clone());
            return Ok(());
        };
        ensure(known == state, || format!("the state of node {node} at {index} is not that of the others"))
    }

    /// Checks a change that was confirmed to an operator as this version.
    fn promised(&mut self, node: u64, kind: &Kind, version: u64) -> Checked {
        self.seen = self.seen.max(version);
        if let Some(seen) = self.nodes.get_mut(&node) {
            seen.told = seen.told.max(version);
        }
        let Kind::PutConfig(put) = kind else { return Ok(()) };
        let known = self.promised.entry(version).or_insert_with(|| put.text.clone());
        ensure(*known == put.text, || {
            format!("version {version} was promised for {known:?} and for {:?}", put.text)
        })
    }

    /// Checks an operator's read: it must not be older than any version seen before it began.
    fn looked(&mut self, node: u64, floor: u64, version: u64) -> Checked {
        self.seen = self.seen.max(version);
        ensure(version >= floor, || {
            format!("an operator of node {node} asked when version {floor} had been seen, and saw {version}")
        })
    }

    /// Checks at the end that the state has every confirmed change.
    pub fn kept(&self, state: &State) -> Checked {
        let index = state.index();
        let committed = self.committed();
        ensure(index >= committed, || format!("the log ends at {index}; {committed} had been committed"))?;
        if let Some((promised, _)) = self.promised.last_key_value() {
            let version = state.version();
            ensure(version >= *promised, || {
                format!("version {promised} was promised; {version} is the last")
            })?;
        }
        let mut told: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        let mut warnings: BTreeMap<(u64, u64), u32> = BTreeMap::new();
        let mut last_lives: BTreeMap<u64, u64> = BTreeMap::new();
        // A full history has evicted events.
        let is_complete = state.chronicle().after(0).count() < HISTORY_EVENTS_MAX;
        for known in state.chronicle().after(0).filter(|_| is_complete) {
            let (life, sequence) = ((known.node, known.life), known.event.sequence);
            let before = told.insert(life, sequence).unwrap_or(0);
            // The repetitions of a warning stay on their node, after the first ones.
            let warned = warnings.entry(life).or_default();
            let may_be_damped = *warned >= REPETITIONS_SHARED && before < sequence;
            // The state knows only how far it has the events of a member's last process, which may have withdrawn.
            let has_resumed = last_lives.insert(known.node, known.life) != Some(known.life);
            let may_repeat = sequence <= before && (has_resumed || state.members().was_removed(known.node));
            *warned += u32::from(known.event.severity != Severity::Info);
            ensure(before + 1 == sequence || may_be_damped || may_repeat, || {
                format!("event {sequence} of {life:?} follows event {before}: {known:?}")
            })?;
        }
        for version in state.configuration().history() {
            let text = &*version.text;
            let promised = self.promised.get(&version.version).is_none_or(|promised| promised == text);
            ensure(promised, || format!("version {} is not the one that was promised", version.version))?;
        }
        Ok(())
    }
}
