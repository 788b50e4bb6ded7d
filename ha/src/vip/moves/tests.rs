//! Tests both sides together, with a clock, a network and kernels that fail at random.

mod unplanned;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{AtDeadline, DrainPolicy};
use proptest::prelude::*;

use super::*;

fn flow(port: u16) -> Flow {
    let at = |last, port| SocketAddr::from(([192, 0, 2, last], port));
    Flow { client: at(9, port), service: at(100, 80) }
}

const VIP: [u8; 4] = [192, 0, 2, 100];

/// Two nodes. The first has the address.
struct Pair {
    now: Time,
    giver: Option<TransferSource>,
    taker: Option<TransferTarget>,
    active: [bool; 2],
    alive: [bool; 2],
    /// Connections that live on each node.
    live: [BTreeSet<Flow>; 2],
    /// The flows that the second node forwards, and those whose clients have reconnected to it.
    forwarded: BTreeSet<Flow>,
    anew: BTreeSet<Flow>,
    to: [VecDeque<TransferMessage>; 2],
    /// Whether each node's kernel refuses changes from now on.
    refuses: [bool; 2],
    asked: bool,
    /// Whether the first node's kernel closes connections on request.
    closes: bool,
    told: Vec<String>,
}

impl Pair {
    fn new(flows: u16) -> Self {
        let mut pair = Self {
            now: Time(1_000_000_000),
            giver: None,
            taker: None,
            active: [true, false],
            alive: [true, true],
            live: [(0..flows).map(|number| flow(1000 + number)).collect(), BTreeSet::new()],
            forwarded: BTreeSet::new(),
            anew: BTreeSet::new(),
            to: [VecDeque::new(), VecDeque::new()],
            refuses: [false; 2],
            asked: false,
            closes: true,
            told: Vec::new(),
        };
        let (giver, given) = TransferSource::begin(pair.now);
        pair.giver = Some(giver);
        pair.given(given);
        pair
    }

    fn wanted(&self, node: usize) -> Wanted {
        match node {
            0 => Wanted::of(self.active[0], self.giver.as_ref(), None),
            _ => Wanted::of(self.active[1], None, self.taker.as_ref()),
        }
    }

    fn given(&mut self, given: Vec<SourceAction>) {
        let mut queue = VecDeque::from(given);
        while let Some(next) = queue.pop_front() {
            match next {
                SourceAction::SendMessage(said) => self.to[1].push_back(said),
                SourceAction::List => {
                    let list = Ok(self.live[0].iter().copied().collect());
                    let now = self.now;
                    queue
                        .extend(self.giver.as_mut().map(|giver| giver.listed(now, list)).unwrap_or_default());
                }
                SourceAction::Ask => self.asked = true,
                SourceAction::Stays(why) => self.told.push(why),
                SourceAction::Report(told) => self.told.push(format!("{told:?}")),
                SourceAction::Drop(flows) => flows.iter().for_each(|flow| _ = self.live[0].remove(flow)),
                SourceAction::Close(flows) => {
                    let live = &mut self.live[0];
                    let closed = flows.iter().filter(|flow| self.closes && live.remove(flow)).count();
                    let (now, list) = (self.now, Ok(live.iter().copied().collect()));
                    self.giver.iter_mut().for_each(|giver| giver.has_closed(closed));
                    queue
                        .extend(self.giver.as_mut().map(|giver| giver.listed(now, list)).unwrap_or_default());
                }
            }
        }
    }

    fn give(&mut self, input: impl FnOnce(&mut TransferSource, Time) -> Vec<SourceAction>) {
        let now = self.now;
        let given = self.giver.as_mut().map(|giver| input(giver, now)).unwrap_or_default();
        self.given(given);
        // The kernel applies the required state; if it refuses, the transfer fails.
        if self.refuses[0] && self.wanted(0).hand != Hand::None {
            let given =
                self.giver.as_mut().map(|giver| giver.failed("the kernel refuses")).unwrap_or_default();
            self.given(given);
        }
    }

    fn take(&mut self, said: TransferMessage) {
        let now = self.now;
        if matches!(said, TransferMessage::Prepare | TransferMessage::Lost) {
            if self.taker.is_some() {
                return;
            }
            let mut taker = if said == TransferMessage::Lost {
                TransferTarget::begin_external(now)
            } else {
                TransferTarget::begin()
            };
            let done = if self.refuses[1] { Err("the kernel refuses".to_owned()) } else { Ok(()) };
            let taking = taker.done(now, 0, done);
            self.taker = Some(taker);
            return self.taking(taking);
        }
        let taking =
            self.taker.as_mut().map(|taker| taker.receive(now, said, &[VIP.into()])).unwrap_or_default();
        self.taking(taking);
    }

    fn taking(&mut self, taking: Vec<TargetAction>) {
        let (now, mut queue) = (self.now, VecDeque::from(taking));
        while let Some(next) = queue.pop_front() {
            match next {
                TargetAction::SendMessage(said) => self.to[0].push_back(said),
                TargetAction::Reconnected if self.anew.is_empty() => {}
                TargetAction::Reconnected => {
                    self.to[0].push_back(TransferMessage::Ended(self.anew.iter().copied().collect()));
                }
                TargetAction::List => {
                    let count = self.live[1].len();
                    self.taker.iter_mut().for_each(|taker| taker.listed(now, Some(count)));
                }
                TargetAction::Change(TransferMessage::Flows { number, add, remove, .. }) => {
                    let done = if self.refuses[1] { Err("the kernel refuses".to_owned()) } else { Ok(()) };
                    if done.is_ok() {
                        self.forwarded.extend(add);
                        remove.iter().for_each(|flow| _ = self.forwarded.remove(flow));
                    }
                    let taker = self.taker.as_mut();
                    queue.extend(taker.map(|taker| taker.done(now, number, done)).unwrap_or_default());
                }
                TargetAction::Change(TransferMessage::Ended(flows)) => {
                    flows.iter().for_each(|flow| _ = self.forwarded.remove(flow));
                }
                TargetAction::Change(_) => panic!("nothing to change"),
            }
        }
    }

    /// The second node takes the address, as in every hand-over, and the first sees that.
    fn moves(&mut self) {
        if !std::mem::take(&mut self.asked) || !self.alive[1] {
            return;
        }
        // With every flow forwarded there is no moment without.
        if self.alive[0] && self.giver.as_ref().is_some_and(TransferSource::is_under_way) {
            assert!(self.live[0].is_subset(&self.forwarded), "{:?} {:?}", self.live[0], self.forwarded);
        }
        self.active = [false, true];
        let now = self.now;
        assert_eq!(self.taker.as_mut().and_then(|taker| taker.active(now, true)), None, "nothing is owed");
        self.give(|giver, now| giver.active(now, false));
    }

    fn deliver(&mut self, to: usize) {
        let Some(said) = self.to[to].pop_front().filter(|_| self.alive[to]) else { return };
        match (to, said) {
            (1, said) => self.take(said),
            (_, TransferMessage::Confirm(number)) => self.give(|giver, now| giver.confirmed(now, number)),
            (_, TransferMessage::Refuse(why)) => self.give(|giver, _| giver.failed(&why)),
            (_, TransferMessage::Ended(flows)) => self.give(|giver, _| giver.reconnected(&flows)),
            _ => panic!("the old holder does not hear that"),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.give(TransferSource::timeout);
        let now = self.now;
        let taking = self.taker.as_mut().map(|taker| taker.timeout(now)).unwrap_or_default();
        self.taking(taking);
    }

    /// Each node sends its list of transfers, after its earlier messages.
    fn statuses(&mut self) {
        while self.to.iter().any(|queue| !queue.is_empty()) {
            (0..2).for_each(|to| self.deliver(to));
        }
        let giver = self.alive[0] && self.giver.as_ref().is_some_and(|giver| !giver.is_over());
        let taker = self.alive[1] && self.taker.as_ref().is_some_and(|taker| !taker.is_over());
        let now = self.now;
        if !giver {
            self.taker.iter_mut().for_each(|taker| taker.forgotten(now));
        }
        if !taker {
            self.give(|giver, _| giver.forgotten("it is not heard"));
        }
    }

    fn dies(&mut self, node: usize) {
        self.alive[node] = false;
        self.live[node].clear();
        self.active[node] = false;
        match node {
            0 => self.giver = None,
            _ => (self.taker = None, self.forwarded.clear()).1,
        }
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Deliver(to) => self.deliver(usize::from(to)),
            Event::Lose(to) => _ = self.to[usize::from(to)].pop_front(),
            Event::Refuse(node) => self.refuses[usize::from(node)] = true,
            Event::Die(node) if self.alive == [true; 2] => self.dies(usize::from(node)),
            Event::Die(_) => {}
            Event::End(port) => _ = self.live[0].remove(&flow(1000 + port)),
            Event::Reconnected(port) => self.begins_anew(flow(1000 + port)),
            Event::Pass(ms) => self.pass(Duration::from_millis(ms.into())),
            Event::PeerStatus => self.statuses(),
            Event::Move => self.moves(),
        }
    }

    /// A client forgets its connection, and reuses its port.
    fn begins_anew(&mut self, flow: Flow) {
        if self.active[1] && self.forwarded.remove(&flow) {
            self.anew.insert(flow);
            self.live[1].insert(flow);
        }
    }

    /// Nothing fails any more; connections end; time goes by.
    fn settles(&mut self) {
        for round in 0..20 {
            (0..50).for_each(|_| (0..2).for_each(|to| self.deliver(to)));
            self.moves();
            self.statuses();
            if round == 10 {
                self.live = [BTreeSet::new(), BTreeSet::new()];
            }
            self.pass(Duration::from_secs(1));
        }
    }
}

#[test]
fn transfer_ends_with_its_last_connection() {
    let mut pair = Pair::new(2500);
    let mut handed = false;
    for _ in 0..200 {
        (0..2).for_each(|to| pair.deliver(to));
        if pair.wanted(0).hand != Hand::None && !std::mem::replace(&mut handed, true) {
            // One that was half open in the first list, and one that has ended.
            pair.live[0].insert(flow(9));
            pair.live[0].remove(&flow(1000));
        }
        pair.pass(Duration::from_millis(5));
        pair.moves();
    }
    assert_eq!((pair.active, pair.told.len()), ([false, true], 0));
    assert_eq!(pair.forwarded, pair.live[0]);
    assert_eq!(pair.wanted(0), Wanted { loopback: true, hand: Hand::Silent, forward: false });
    assert_eq!(pair.wanted(1), Wanted { forward: true, ..Wanted::default() });
    pair.live[0].clear();
    for _ in 0..5 {
        pair.pass(POLL_INTERVAL);
        pair.statuses();
    }
    assert!(pair.forwarded.is_empty());
    assert_eq!((pair.wanted(0), pair.wanted(1)), (Wanted::default(), Wanted::default()));
}

/// Moved, with so many connections left on the old holder.
fn moved(flows: u16, drain_policy: DrainPolicy) -> Pair {
    let mut pair = Pair::new(flows);
    pair.giver.as_mut().expect("it begins").set_drain_policy(drain_policy);
    for _ in 0..200 {
        (0..2).for_each(|to| pair.deliver(to));
        pair.pass(Duration::from_millis(5));
        pair.moves();
    }
    let left = pair.giver.as_ref().and_then(TransferSource::left).expect("it has moved");
    assert_eq!((left.of, left.flows.len(), left.closed), (flows.into(), flows.into(), 0));
    assert_eq!(pair.taker.as_ref().and_then(TransferTarget::sends_on), Some(flows.into()));
    pair
}

fn look(pair: &mut Pair) {
    pair.pass(POLL_INTERVAL);
    pair.statuses();
}

#[test]
fn remaining_connections_are_counted_on_both_nodes_and_their_end_is_reported() {
    let mut pair = moved(1000, DrainPolicy::default());
    for port in 0..990 {
        pair.live[0].remove(&flow(1000 + port));
    }
    look(&mut pair);
    assert_eq!(pair.giver.as_ref().and_then(TransferSource::left).map(|left| left.flows.len()), Some(10));
    assert_eq!(pair.taker.as_ref().and_then(TransferTarget::sends_on), Some(10));
    pair.live[0].clear();
    (0..5).for_each(|_| look(&mut pair));
    assert!(pair.told.len() == 1 && pair.told[0].starts_with("Ended { of: 1000,"), "{:?}", pair.told);
    assert_eq!((pair.wanted(0), pair.wanted(1)), (Wanted::default(), Wanted::default()));
}

#[test]
fn forwarding_lasts_while_the_network_delivers_clients_to_the_old_holder() {
    let mut pair = moved(0, DrainPolicy::default());
    for (gets_clients, hand) in [(true, Hand::Silent), (false, Hand::None)] {
        pair.giver.as_mut().unwrap().set_gets_clients(gets_clients);
        (0..20).for_each(|_| look(&mut pair));
        assert_eq!(pair.wanted(0).hand, hand);
    }
}

#[test]
fn connection_of_a_reconnected_client_is_closed() {
    let mut pair = moved(3, DrainPolicy::default());
    pair.begins_anew(flow(1001));
    look(&mut pair);
    look(&mut pair);
    assert_eq!(pair.live[0], BTreeSet::from([flow(1000), flow(1002)]));
    assert_eq!(pair.giver.as_ref().and_then(TransferSource::left).map(|left| left.flows.len()), Some(2));
    assert_eq!(pair.taker.as_ref().and_then(TransferTarget::sends_on), Some(2));
    // The message is repeated for some seconds, and the old holder may have a new connection with the same port by
    // then.
    pair.live[0].insert(flow(1001));
    (0..3).for_each(|_| look(&mut pair));
    assert!(pair.live[0].contains(&flow(1001)));
    pair.live[0] = BTreeSet::new();
    (0..3).for_each(|_| look(&mut pair));
    assert!(pair.told.len() == 1 && pair.told[0].starts_with("Ended { of: 3,"), "{:?}", pair.told);
    assert_eq!((pair.wanted(0), pair.wanted(1)), (Wanted::default(), Wanted::default()));
}

#[test]
fn deadline_closes_or_keeps_connections_and_is_reported_once() {
    let deadline = Some(Duration::from_secs(10));
    let mut pair =
        moved(7, DrainPolicy { deadline, at_deadline: AtDeadline::Keep, ..DrainPolicy::default() });
    (0..30).for_each(|_| look(&mut pair));
    assert_eq!((pair.live[0].len(), &pair.told[..]), (7, &["Overdue(7, Keep)".to_owned()][..]));
    // The operator changes his mind; and the kernel refuses at first.
    let close = DrainPolicy { deadline, at_deadline: AtDeadline::Close, ..DrainPolicy::default() };
    pair.giver.as_mut().expect("it goes on").set_drain_policy(close);
    pair.closes = false;
    (0..3).for_each(|_| look(&mut pair));
    assert_eq!((pair.live[0].len(), pair.told.len()), (7, 2), "{:?}", pair.told);
    pair.closes = true;
    (0..5).for_each(|_| look(&mut pair));
    assert_eq!(pair.told[1], "Overdue(7, Close)");
    assert!(pair.told[2].contains("of: 7") && pair.told[2].contains("closed: 7"), "{:?}", pair.told);
    assert_eq!((pair.wanted(0), pair.wanted(1)), (Wanted::default(), Wanted::default()));
}

#[test]
fn connections_lost_with_the_new_holder_are_reported() {
    let mut pair = moved(3, DrainPolicy::default());
    pair.dies(1);
    pair.statuses();
    assert_eq!(pair.told, [r#"Lost(3, "it is not heard")"#]);
}

#[test]
fn connections_forwarded_before_a_failure_are_served_until_they_end() {
    let mut pair = Pair::new(3);
    while pair.wanted(0).hand == Hand::None {
        (0..2).for_each(|to| pair.deliver(to));
    }
    pair.live[1].insert(flow(7));
    pair.refuses[0] = true;
    pair.pass(Duration::from_millis(20));
    assert_eq!(pair.told, ["the kernel refuses"]);
    pair.statuses();
    pair.pass(POLL_INTERVAL);
    assert_eq!(pair.wanted(0).hand, Hand::Known);
    assert_eq!(pair.wanted(1), Wanted { loopback: true, ..Wanted::default() });
    pair.live[1].clear();
    for _ in 0..3 {
        pair.pass(POLL_INTERVAL);
        pair.statuses();
    }
    assert_eq!((pair.wanted(0), pair.wanted(1)), (Wanted::default(), Wanted::default()));
    assert_eq!(pair.active, [true, false]);
}

#[test]
fn a_flow_of_another_address_is_refused() {
    let mut taker = TransferTarget::begin();
    let add = vec![Flow { service: SocketAddr::from(([192, 0, 2, 1], 22)), ..flow(1) }];
    let said = TransferMessage::Flows { number: 1, last: true, add, remove: Vec::new() };
    assert!(matches!(
        taker.receive(Time(1), said, &[VIP.into()])[..],
        [TargetAction::SendMessage(TransferMessage::Refuse(_))]
    ));
    assert!(!taker.wanted().forward);
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Deliver(bool),
    Lose(bool),
    Refuse(bool),
    Die(bool),
    End(u16),
    Reconnected(u16),
    Pass(u16),
    PeerStatus,
    Move,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        30 => any::<bool>().prop_map(Event::Deliver),
        1 => any::<bool>().prop_map(Event::Lose),
        1 => any::<bool>().prop_map(Event::Refuse),
        1 => any::<bool>().prop_map(Event::Die),
        2 => (0..2000_u16).prop_map(Event::End),
        2 => (0..2000_u16).prop_map(Event::Reconnected),
        8 => (0..100_u16).prop_map(Event::Pass),
        2 => Just(Event::PeerStatus),
        4 => Just(Event::Move),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn any_failure_leaves_one_holder_and_no_rules(
        flows in 0..2000_u16,
        events in prop::collection::vec(event(), 0..120),
    ) {
        let mut pair = Pair::new(flows);
        for event in events {
            pair.happens(event);
            // While both live, exactly one has the address.
            prop_assert!(pair.alive != [true; 2] || pair.active[0] != pair.active[1]);
        }
        pair.settles();
        prop_assert_eq!(pair.wanted(0), Wanted::default());
        prop_assert_eq!(pair.wanted(1), Wanted::default());
    }
}
