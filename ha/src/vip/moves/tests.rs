//! Tests both sides together, with a clock, a network and kernels that fail at random.

mod udp;
mod unplanned;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{AtDeadline, DrainPolicy};
use cygnet_netlink::sockets::flows::Flow;
use proptest::prelude::*;

use super::*;
use crate::vip::peers::move_message::MoveMessage;
use crate::vip::shared::{FlowCounts, NewConnections};

fn flow(port: u16) -> Flow {
    let at = |last, port| SocketAddr::from(([192, 0, 2, last], port));
    Flow::connection(at(9, port), at(100, 80))
}

fn connections(connections: usize) -> FlowCounts {
    FlowCounts { connections, udp: 0 }
}

const VIP: [u8; 4] = [192, 0, 2, 100];

/// Two nodes. The first has the address.
struct Pair {
    now: Time,
    old_holder: Option<OldHolder>,
    new_holder: Option<NewHolder>,
    active: [bool; 2],
    alive: [bool; 2],
    /// Connections that live on each node.
    live: [BTreeSet<Flow>; 2],
    /// The flows that the second node forwards, and those whose clients have reconnected to it.
    forwarded: BTreeSet<Flow>,
    anew: BTreeSet<Flow>,
    to: [VecDeque<MoveMessage>; 2],
    /// Whether each node's kernel refuses changes from now on.
    refuses: [bool; 2],
    asked: bool,
    /// Whether the first node's kernel closes connections on request.
    closes: bool,
    event: Vec<String>,
}

impl Pair {
    fn new(flows: u16) -> Self {
        let mut pair = Self {
            now: Time(1_000_000_000),
            old_holder: None,
            new_holder: None,
            active: [true, false],
            alive: [true, true],
            live: [(0..flows).map(|number| flow(1000 + number)).collect(), BTreeSet::new()],
            forwarded: BTreeSet::new(),
            anew: BTreeSet::new(),
            to: [VecDeque::new(), VecDeque::new()],
            refuses: [false; 2],
            asked: false,
            closes: true,
            event: Vec::new(),
        };
        let (old_holder, actions) = OldHolder::begin(pair.now);
        pair.old_holder = Some(old_holder);
        pair.actions(actions);
        pair
    }

    fn wanted(&self, node: usize) -> MoveRules {
        match node {
            0 => required_rules(self.active[0], self.old_holder.as_ref(), None),
            _ => required_rules(self.active[1], None, self.new_holder.as_ref()),
        }
    }

    fn actions(&mut self, actions: Vec<OldHolderAction>) {
        let mut queue = VecDeque::from(actions);
        while let Some(next) = queue.pop_front() {
            match next {
                OldHolderAction::SendMessage(message) => self.to[1].push_back(message),
                OldHolderAction::List => {
                    let list = Ok(self.live[0].iter().copied().collect());
                    let now = self.now;
                    queue.extend(
                        self.old_holder
                            .as_mut()
                            .map(|old_holder| old_holder.listed(now, list))
                            .unwrap_or_default(),
                    );
                }
                OldHolderAction::RequestTakeover => self.asked = true,
                OldHolderAction::Stays(why) => self.event.push(why),
                OldHolderAction::Report(event) => self.event.push(format!("{event:?}")),
                OldHolderAction::Drop(flows) => flows.iter().for_each(|flow| _ = self.live[0].remove(flow)),
                OldHolderAction::Close(flows) => {
                    let live = &mut self.live[0];
                    let closed = flows.iter().filter(|flow| self.closes && live.remove(flow)).count();
                    let (now, list) = (self.now, Ok(live.iter().copied().collect()));
                    self.old_holder.iter_mut().for_each(|old_holder| old_holder.has_closed(closed));
                    queue.extend(
                        self.old_holder
                            .as_mut()
                            .map(|old_holder| old_holder.listed(now, list))
                            .unwrap_or_default(),
                    );
                }
            }
        }
    }

    fn give(&mut self, input: impl FnOnce(&mut OldHolder, Time) -> Vec<OldHolderAction>) {
        let now = self.now;
        let actions = self.old_holder.as_mut().map(|old_holder| input(old_holder, now)).unwrap_or_default();
        self.actions(actions);
        // The kernel applies the required state; if it refuses, the move fails.
        if self.refuses[0] && self.wanted(0).new_connections != NewConnections::Served {
            let actions = self
                .old_holder
                .as_mut()
                .map(|old_holder| old_holder.failed("the kernel refuses"))
                .unwrap_or_default();
            self.actions(actions);
        }
    }

    fn take(&mut self, message: MoveMessage) {
        let now = self.now;
        if matches!(message, MoveMessage::Prepare | MoveMessage::Lost) {
            if let Some(new_holder) = &self.new_holder {
                self.to[0].extend(new_holder.resume());
                return;
            }
            let mut new_holder = if message == MoveMessage::Lost {
                NewHolder::begin_unplanned(now)
            } else {
                NewHolder::begin()
            };
            let done = if self.refuses[1] { Err("the kernel refuses".to_owned()) } else { Ok(()) };
            let taking = new_holder.done(now, 0, done);
            self.new_holder = Some(new_holder);
            return self.taking(taking);
        }
        let taking = self
            .new_holder
            .as_mut()
            .map(|new_holder| new_holder.receive(now, message, &[VIP.into()]))
            .unwrap_or_default();
        self.taking(taking);
    }

    fn taking(&mut self, taking: Vec<NewHolderAction>) {
        let (now, mut queue) = (self.now, VecDeque::from(taking));
        while let Some(next) = queue.pop_front() {
            match next {
                NewHolderAction::SendMessage(message) => self.to[0].push_back(message),
                NewHolderAction::ReportActivity if self.anew.is_empty() => {}
                NewHolderAction::ReportActivity => {
                    self.to[0].push_back(MoveMessage::Ended(self.anew.iter().copied().collect()));
                }
                NewHolderAction::List => {
                    let count = self.live[1].len();
                    self.new_holder.iter_mut().for_each(|new_holder| new_holder.listed(now, Some(count)));
                }
                NewHolderAction::Change(MoveMessage::Flows { number, add, remove, .. }) => {
                    let done = if self.refuses[1] { Err("the kernel refuses".to_owned()) } else { Ok(()) };
                    if done.is_ok() {
                        self.forwarded.extend(add);
                        remove.iter().for_each(|flow| _ = self.forwarded.remove(flow));
                    }
                    let new_holder = self.new_holder.as_mut();
                    queue.extend(
                        new_holder.map(|new_holder| new_holder.done(now, number, done)).unwrap_or_default(),
                    );
                }
                NewHolderAction::Change(MoveMessage::Ended(flows)) => {
                    flows.iter().for_each(|flow| _ = self.forwarded.remove(flow));
                }
                NewHolderAction::Change(_) => panic!("nothing to change"),
            }
        }
    }

    /// The second node takes the address, as in every planned move, and the first sees that.
    fn moves(&mut self) {
        if !std::mem::take(&mut self.asked) || !self.alive[1] {
            return;
        }
        // With every flow forwarded there is no moment without.
        if self.alive[0] && self.old_holder.as_ref().is_some_and(OldHolder::is_under_way) {
            assert!(self.live[0].is_subset(&self.forwarded), "{:?} {:?}", self.live[0], self.forwarded);
        }
        self.active = [false, true];
        let now = self.now;
        assert_eq!(
            self.new_holder.as_mut().and_then(|new_holder| new_holder.active(now, true)),
            None,
            "nothing is owed"
        );
        self.give(|old_holder, now| old_holder.active(now, false));
    }

    fn deliver(&mut self, to: usize) {
        let Some(message) = self.to[to].pop_front().filter(|_| self.alive[to]) else { return };
        match (to, message) {
            (1, message) => self.take(message),
            (_, MoveMessage::Confirm(number)) => {
                self.give(|old_holder, now| old_holder.confirmed(now, number));
            }
            (_, MoveMessage::Resume(number)) => self.give(|old_holder, now| old_holder.resume(now, number)),
            (_, MoveMessage::Refuse(why)) => self.give(|old_holder, _| old_holder.failed(&why)),
            (_, MoveMessage::Ended(flows)) => self.give(|old_holder, _| old_holder.reconnected(&flows)),
            _ => panic!("the old holder does not hear that"),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.give(OldHolder::timeout);
        let now = self.now;
        let taking = self.new_holder.as_mut().map(|new_holder| new_holder.timeout(now)).unwrap_or_default();
        self.taking(taking);
    }

    /// Each node sends its list of moves, after its earlier messages.
    fn statuses(&mut self) {
        while self.to.iter().any(|queue| !queue.is_empty()) {
            (0..2).for_each(|to| self.deliver(to));
        }
        let old_holder =
            self.alive[0] && self.old_holder.as_ref().is_some_and(|old_holder| !old_holder.is_over());
        let new_holder =
            self.alive[1] && self.new_holder.as_ref().is_some_and(|new_holder| !new_holder.is_over());
        let now = self.now;
        if !old_holder {
            self.new_holder.iter_mut().for_each(|new_holder| new_holder.forgotten(now));
        }
        if !new_holder {
            self.give(|old_holder, _| old_holder.forgotten("it is not heard"));
        }
    }

    fn dies(&mut self, node: usize) {
        self.alive[node] = false;
        self.live[node].clear();
        self.active[node] = false;
        match node {
            0 => self.old_holder = None,
            _ => (self.new_holder = None, self.forwarded.clear()).1,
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
        if pair.wanted(0).new_connections != NewConnections::Served && !std::mem::replace(&mut handed, true) {
            // One that was half open in the first list, and one that has ended.
            pair.live[0].insert(flow(9));
            pair.live[0].remove(&flow(1000));
        }
        pair.pass(Duration::from_millis(5));
        pair.moves();
    }
    assert_eq!((pair.active, pair.event.len()), ([false, true], 0));
    assert_eq!(pair.forwarded, pair.live[0]);
    assert_eq!(
        pair.wanted(0),
        MoveRules {
            loopback: true,
            new_connections: NewConnections::ForwardedWithoutSynAck,
            redirect_local_clients: true,
            ..MoveRules::default()
        }
    );
    assert_eq!(pair.wanted(1), MoveRules { forward: true, ..MoveRules::default() });
    pair.live[0].clear();
    for _ in 0..5 {
        pair.pass(POLL_INTERVAL);
        pair.statuses();
    }
    assert!(pair.forwarded.is_empty());
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

/// Moved, with so many connections left on the old holder.
fn moved(flows: u16, drain_policy: DrainPolicy) -> Pair {
    let mut pair = Pair::new(flows);
    pair.old_holder.as_mut().expect("it begins").set_drain_policy(drain_policy);
    for _ in 0..200 {
        (0..2).for_each(|to| pair.deliver(to));
        pair.pass(Duration::from_millis(5));
        pair.moves();
    }
    let left = pair.old_holder.as_ref().and_then(OldHolder::left).expect("it has moved");
    assert_eq!((left.of, left.flows.len(), left.closed), (flows.into(), flows.into(), 0));
    assert_eq!(
        pair.new_holder.as_ref().and_then(NewHolder::forwarded_counts),
        Some(connections(flows.into()))
    );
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
    assert_eq!(pair.old_holder.as_ref().and_then(OldHolder::left).map(|left| left.flows.len()), Some(10));
    assert_eq!(pair.new_holder.as_ref().and_then(NewHolder::forwarded_counts), Some(connections(10)));
    pair.live[0].clear();
    (0..5).for_each(|_| look(&mut pair));
    assert!(
        pair.event.len() == 1 && pair.event[0].starts_with("Ended { of: FlowCounts { connections: 1000,"),
        "{:?}",
        pair.event
    );
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn forwarding_lasts_while_the_network_delivers_clients_to_the_old_holder() {
    let mut pair = moved(0, DrainPolicy::default());
    for (clients, new_connections) in [
        (ClientsArrive::Here, NewConnections::ForwardedWithoutSynAck),
        (ClientsArrive::AtNewHolder, NewConnections::Served),
    ] {
        pair.old_holder.as_mut().unwrap().set_clients(clients);
        (0..20).for_each(|_| look(&mut pair));
        assert_eq!(pair.wanted(0).new_connections, new_connections);
    }
}

#[test]
fn a_long_list_has_no_deadline_while_the_new_holder_confirms_its_parts() {
    let mut pair = Pair::new(20_000);
    while !pair.asked {
        assert_eq!(pair.event, Vec::<String>::new());
        [1, 0].into_iter().for_each(|to| pair.deliver(to));
        // A busy kernel responds to no repeated request.
        pair.pass(PREPARE_MAX / 3);
        pair.to[1].retain(|message| *message != MoveMessage::Prepare);
    }
    assert_eq!(pair.forwarded.len(), 20_000);
}

#[test]
fn local_clients_are_sent_to_the_new_holder_only_while_it_has_the_address() {
    let mut pair = moved(1, DrainPolicy::default());
    for clients in [ClientsArrive::AtNewHolder, ClientsArrive::Elsewhere, ClientsArrive::AtNewHolder] {
        pair.old_holder.as_mut().unwrap().set_clients(clients);
        assert_eq!(pair.wanted(0).redirect_local_clients, clients == ClientsArrive::AtNewHolder);
    }
}

#[test]
fn connection_of_a_reconnected_client_is_closed() {
    let mut pair = moved(3, DrainPolicy::default());
    pair.begins_anew(flow(1001));
    look(&mut pair);
    look(&mut pair);
    assert_eq!(pair.live[0], BTreeSet::from([flow(1000), flow(1002)]));
    assert_eq!(pair.old_holder.as_ref().and_then(OldHolder::left).map(|left| left.flows.len()), Some(2));
    assert_eq!(pair.new_holder.as_ref().and_then(NewHolder::forwarded_counts), Some(connections(2)));
    // The message is repeated for some seconds, and the old holder may have a new connection with the same port by
    // then.
    pair.live[0].insert(flow(1001));
    (0..3).for_each(|_| look(&mut pair));
    assert!(pair.live[0].contains(&flow(1001)));
    pair.live[0] = BTreeSet::new();
    (0..3).for_each(|_| look(&mut pair));
    assert!(
        pair.event.len() == 1 && pair.event[0].starts_with("Ended { of: FlowCounts { connections: 3,"),
        "{:?}",
        pair.event
    );
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn deadline_closes_or_keeps_connections_and_is_reported_once() {
    let deadline = Some(Duration::from_secs(10));
    let mut pair =
        moved(7, DrainPolicy { deadline, at_deadline: AtDeadline::Keep, ..DrainPolicy::default() });
    (0..30).for_each(|_| look(&mut pair));
    assert_eq!(
        (pair.live[0].len(), &pair.event[..]),
        (7, &["Overdue(FlowCounts { connections: 7, udp: 0 }, Keep)".to_owned()][..])
    );
    // The operator changes his mind; and the kernel refuses at first.
    let close = DrainPolicy { deadline, at_deadline: AtDeadline::Close, ..DrainPolicy::default() };
    pair.old_holder.as_mut().expect("it goes on").set_drain_policy(close);
    pair.closes = false;
    (0..3).for_each(|_| look(&mut pair));
    assert_eq!((pair.live[0].len(), pair.event.len()), (7, 2), "{:?}", pair.event);
    pair.closes = true;
    (0..5).for_each(|_| look(&mut pair));
    assert_eq!(pair.event[1], "Overdue(FlowCounts { connections: 7, udp: 0 }, Close)");
    assert!(
        pair.event[2].contains("connections: 7") && pair.event[2].contains("closed: 7"),
        "{:?}",
        pair.event
    );
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn connections_lost_with_the_new_holder_are_reported() {
    let mut pair = moved(3, DrainPolicy::default());
    pair.dies(1);
    pair.statuses();
    assert_eq!(pair.event, [r#"Lost(FlowCounts { connections: 3, udp: 0 }, "it is not heard")"#]);
}

#[test]
fn connections_forwarded_before_a_failure_are_served_until_they_end() {
    let mut pair = Pair::new(3);
    while pair.wanted(0).new_connections == NewConnections::Served {
        (0..2).for_each(|to| pair.deliver(to));
    }
    pair.live[1].insert(flow(7));
    pair.refuses[0] = true;
    pair.pass(Duration::from_millis(20));
    assert_eq!(pair.event, ["the kernel refuses"]);
    pair.statuses();
    pair.pass(POLL_INTERVAL);
    assert_eq!(pair.wanted(0).new_connections, NewConnections::KnownForwarded);
    assert_eq!(pair.wanted(1), MoveRules { loopback: true, ..MoveRules::default() });
    pair.live[1].clear();
    for _ in 0..3 {
        pair.pass(POLL_INTERVAL);
        pair.statuses();
    }
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
    assert_eq!(pair.active, [true, false]);
}

#[test]
fn a_flow_of_another_address_is_refused() {
    let mut new_holder = NewHolder::begin();
    let add = vec![Flow { service: SocketAddr::from(([192, 0, 2, 1], 22)), ..flow(1) }];
    let message = MoveMessage::Flows { number: 1, last: true, add, remove: Vec::new() };
    assert!(matches!(
        new_holder.receive(Time(1), message, &[VIP.into()])[..],
        [NewHolderAction::SendMessage(MoveMessage::Refuse(_))]
    ));
    assert!(!new_holder.wanted().forward);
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
        prop_assert_eq!(pair.wanted(0), MoveRules::default());
        prop_assert_eq!(pair.wanted(1), MoveRules::default());
    }
}
