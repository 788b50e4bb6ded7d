//! The database servers, their faults, and the changes of their roles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_traffic::health::CheckOutcome;

use crate::random::Random;
use crate::world::World;

/// The position of a server in the configuration.
pub type Db = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Primary,
    Replica,
    /// The server recovers, or is a donor.
    Starting,
    /// The server's port is closed.
    Dead,
    /// The server, or its machine, does not respond.
    Silent,
}

#[derive(Clone, Copy, Debug)]
pub enum Change {
    Set(Db, State),
    /// A node does not reach a server.
    Hide(u64, Db),
    RevealAll,
    /// Further changes wait until these nodes have a link again.
    AwaitLink(u64, u64),
}

pub struct Databases {
    /// Each server's state, and since when it has that.
    states: Vec<(State, Time)>,
    /// The server that is the primary once the script has ended.
    pub primary: Db,
    /// All servers are primaries, as with Galera.
    pub are_equal: bool,
    hidden: BTreeSet<(u64, Db)>,
    /// The last time at which a server would not have responded to a node.
    unreached: BTreeMap<(u64, Db), Time>,
    /// The last time at which it would have.
    responded: BTreeMap<(u64, Db), Time>,
    /// The last time at which a single server was hidden from each node.
    singled_out: BTreeMap<u64, Time>,
    /// The coming changes, each with its delay after the one before.
    script: VecDeque<(Duration, Change)>,
    changed: Time,
}

impl Databases {
    pub fn new(count: usize, are_equal: bool) -> Self {
        let state = |db| if db == 0 || are_equal { State::Primary } else { State::Replica };
        let (hidden, unreached, responded, singled_out, script) = Default::default();
        let states = (0..count).map(|db| (state(db), Time::ZERO)).collect();
        Self {
            states,
            primary: 0,
            are_equal,
            hidden,
            unreached,
            responded,
            singled_out,
            script,
            changed: Time::ZERO,
        }
    }

    pub fn all(&self) -> std::ops::Range<Db> {
        0..self.states.len()
    }

    /// Makes these changes at the next tick.
    pub fn schedule(&mut self, changes: &[Change]) {
        self.script.extend(changes.iter().map(|change| (Duration::ZERO, *change)));
    }

    pub fn is_idle(&self) -> bool {
        self.script.is_empty()
    }

    /// The state of a server as a node finds it.
    pub fn seen_from(&self, world: &World, node: u64, db: Db) -> State {
        let is_hidden = world.node(node).lost > 0 || self.hidden.contains(&(node, db));
        if is_hidden { State::Silent } else { self.states[db].0 }
    }

    /// Whether a server has had this state, and has responded to a node, ever since `time`.
    pub fn has_been(&self, state: State, node: u64, db: Db, time: Time) -> bool {
        self.states[db].0 == state && self.states[db].1 <= time && self.has_responded(node, db, time)
    }

    /// Whether a server has been a primary ever since `time`, and a node has lost it only together with all others.
    pub fn has_shared_its_faults(&self, node: u64, db: Db, time: Time) -> bool {
        let (state, since) = self.states[db];
        state == State::Primary
            && since <= time
            && self.singled_out.get(&node).is_none_or(|last| *last < time)
    }

    /// Whether a server was a primary for `time` before the last response of `other` to a node, which has lost that.
    pub fn was_beside(&self, node: u64, db: Db, other: Db, time: Duration) -> bool {
        let responded = self.responded.get(&(node, other)).copied().unwrap_or(Time::ZERO);
        self.states[other].0 == State::Primary
            && self.hidden.contains(&(node, other))
            && self.has_been(State::Primary, node, db, responded - time)
    }

    pub fn has_been_no_replica(&self, db: Db, time: Time) -> bool {
        self.states[db].0 != State::Replica && self.states[db].1 <= time
    }

    pub fn has_responded(&self, node: u64, db: Db, time: Time) -> bool {
        self.unreached.get(&(node, db)).is_none_or(|last| *last < time)
    }

    pub fn outcome(&self, state: State) -> CheckOutcome {
        match state {
            State::Primary if self.are_equal => CheckOutcome::MultiPrimary(Duration::ZERO),
            State::Primary => CheckOutcome::Passed(Duration::ZERO),
            State::Replica => CheckOutcome::OtherRole("it is a replica".to_owned()),
            State::Starting => CheckOutcome::Starting("it recovers".to_owned()),
            State::Dead => CheckOutcome::Refused("connection refused".to_owned()),
            State::Silent => CheckOutcome::Failed("no connection".to_owned()),
        }
    }

    pub fn advance(&mut self, world: &World, random: &mut Random) {
        let has_faults = !world.healed
            && !world.plan.classes.is_empty()
            && world.now > Time::ZERO + Duration::from_secs(4);
        if has_faults && self.script.is_empty() {
            self.draw(world, random);
        }
        while let Some(&(delay, change)) = self.script.front() {
            let is_blocked =
                matches!(change, Change::AwaitLink(one, other) if !world.network.is_whole(one, other));
            if !world.healed && (is_blocked || world.now.since(self.changed) < delay) {
                break;
            }
            self.script.pop_front();
            self.apply(world, change);
        }
        self.singled_out.extend(self.hidden.iter().map(|(node, _)| (*node, world.now)));
        for (node, db) in
            (1..=world.plan.nodes).flat_map(|node| (0..self.states.len()).map(move |db| (node, db)))
        {
            if matches!(self.seen_from(world, node, db), State::Dead | State::Silent) {
                self.unreached.insert((node, db), world.now);
            } else {
                self.responded.insert((node, db), world.now);
            }
        }
    }

    fn apply(&mut self, world: &World, change: Change) {
        world.note(0, format_args!("databases: {change:?}"));
        self.changed = world.now;
        match change {
            Change::Set(db, state) => self.states[db] = (state, world.now),
            Change::Hide(node, db) => self.hidden.extend([(node, db)]),
            Change::RevealAll => self.hidden.clear(),
            Change::AwaitLink(..) => {}
        }
    }

    /// Draws the next episode, if one is due. Each ends with working servers, and with one primary.
    fn draw(&mut self, world: &World, random: &mut Random) {
        use Change::{AwaitLink, Hide, RevealAll, Set};
        use State::{Dead, Primary, Replica, Silent, Starting};
        let nodes: Vec<u64> = world.balancers().map(|machine| machine.id).collect();
        let (near, far) = (*random.pick(&nodes).unwrap_or(&1), *random.pick(&nodes).unwrap_or(&1));
        let is_split = near != far && !world.network.is_whole(near, far);
        if !random.per_mille(if is_split { 300 } else { 20 }) {
            return;
        }
        let count = self.states.len() as u64;
        let old = if self.are_equal { random.below(count) as Db } else { self.primary };
        let new = (old + random.between(1, count - 1) as Db) % self.states.len();
        let down = *random.pick(&[Dead, Silent]).unwrap_or(&Dead);
        // Each change with the bounds of its delay, in ms.
        let (primary, episode) = match random.below(9) {
            _ if is_split && !self.are_equal && random.per_mille(700) => {
                let split = [(0, 0, Hide(near, new)), (0, 0, Hide(far, old)), (0, 2000, Set(new, Primary))];
                let end = [(0, 0, AwaitLink(near, far)), (0, 0, RevealAll), (2000, 8000, Set(old, Replica))];
                (new, [split, end].concat())
            }
            0 => (old, vec![(0, 0, Set(old, down)), (200, 6000, Set(old, Primary))]),
            1 => (old, vec![(0, 0, Hide(near, old)), (500, 8000, RevealAll)]),
            _ if self.are_equal => {
                let state = if random.per_mille(500) { down } else { Starting };
                (
                    old,
                    vec![
                        (0, 0, Set(old, state)),
                        (500, 6000, Set(old, Starting)),
                        (0, 1000, Set(old, Primary)),
                    ],
                )
            }
            // A switchover, in either order.
            2 => (new, vec![(0, 0, Set(old, Replica)), (0, 1500, Set(new, Primary))]),
            3 => (
                new,
                vec![(0, 0, Set(new, Primary)), (0, 4000, Set(old, down)), (1000, 5000, Set(old, Replica))],
            ),
            // A promotion by mistake, perhaps while one node does not reach the primary.
            4 => (old, vec![(0, 0, Set(new, Primary)), (1000, 12_000, Set(new, Replica))]),
            5 => (
                old,
                vec![
                    (0, 0, Set(new, Primary)),
                    (0, 3000, Hide(near, old)),
                    (3000, 8000, RevealAll),
                    (0, 3000, Set(new, Replica)),
                ],
            ),
            // A failover. The old primary returns in its old role, and then its successor may fail too.
            kind => {
                let mut episode = vec![
                    (0, 0, Set(old, down)),
                    (0, 3000, Set(new, Primary)),
                    (1000, 7000, Set(old, Primary)),
                ];
                if kind > 6 {
                    episode.extend([(0, 8000, Set(new, down)), (2000, 8000, Set(new, Primary))]);
                }
                episode.push((1000, 8000, Set(old, Replica)));
                (new, episode)
            }
        };
        self.script.extend(episode.into_iter().map(|(low, high, change)| (random.ms(low, high), change)));
        (self.primary, self.changed) = (primary, world.now);
    }
}
