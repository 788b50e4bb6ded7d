//! The clock, the network, the operator and the upgrades.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write as _};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::core::{Input, Listed, MoveRequest, Order, SavedMove, UdpTraffic};
use cygnet_ha::vip::peers::message::{PeerMessage, WireMove};
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::Message;

use crate::clients::Clients;
use crate::kernel::Kernel;
use crate::process::{ADDRESS, Process, id_of, mac_of, readiness, source_of};
use crate::promises::{Broken, Promises, Told};
use crate::schedule::{DELAY, Fault, NEW, OLD, Operation, Scenario, Strike};

/// The time that a message or a change in the kernel takes.
const LATENCY: Duration = Duration::from_millis(1);

/// The old holder has taken the address by then, and the other node may join the election.
const JOIN: Time = Time(3_700_000_000);
/// The announcements of that takeover are over by then.
const CALM: Time = Time(5_000_000_000);
/// The move begins this long before an advert of the old holder, which so crosses the first one of the new holder.
const BEFORE_ADVERT: Duration = Duration::from_millis(20);
/// The ages of the move at which the sessions end, and the run.
const SESSIONS_END: Duration = Duration::from_secs(8);
const RUN_ENDS: Duration = Duration::from_secs(14);

/// A node that dies in its upgrade is waited for this much longer.
const UPGRADE_SILENCE: Duration = Duration::from_secs(30);

/// The clients send this often while nothing changes.
const CLIENTS_INTERVAL: Duration = Duration::from_millis(500);

/// How long each stage of an upgrade lasts.
const UPGRADE_STAGE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
enum Payload {
    Link(Box<PeerMessage>),
    Advert(Message),
    Announcement,
}

enum Event {
    Arrive {
        from: usize,
        connection: u8,
        payload: Payload,
    },
    /// The kernel of a node executes the order of this process.
    Kernel {
        node: usize,
        life: u8,
        order: Order,
    },
    Input {
        node: usize,
        input: Input,
    },
    Resume(usize),
    Upgrade(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Upgrade {
    /// It waits for a command on its node.
    Requested,
    /// It waits for a move that is under way.
    Announced,
    /// The new program starts.
    Prepares,
    /// From here on the node has no cluster link.
    Opens,
    /// Both processes run.
    Takes,
}

#[derive(Default)]
struct Machine {
    /// During an upgrade the second one is the new process.
    processes: Vec<Process>,
    upgrade: Option<Upgrade>,
    is_ready: bool,
    is_stopping: bool,
    /// While the machine's processes pause: the inputs that wait, each with its process.
    backlog: Option<Vec<(u8, Input)>>,
    /// When its last message on the cluster link arrives.
    link_busy_until: Time,
}

impl Machine {
    fn has_link(&self) -> bool {
        !self.processes.is_empty() && !matches!(self.upgrade, Some(Upgrade::Opens | Upgrade::Takes))
    }

    fn next_timeout(&self) -> Option<Time> {
        self.processes
            .iter()
            .map(|process| process.core.poll_timeout())
            .min()
            .filter(|_| self.backlog.is_none())
    }
}

pub(crate) struct Run {
    pub(crate) steps: usize,
    pub(crate) verdict: Result<&'static str, Broken>,
    pub(crate) trace: String,
}

pub(crate) struct World<'s> {
    scenario: Scenario,
    schedule: &'s [Strike],
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    scheduled: u64,
    machines: [Machine; 2],
    kernels: [Kernel; 2],
    lives: u8,
    /// Counts the connections of the cluster link. An upgrade closes one, with the messages on their way.
    connection: u8,
    clients: Clients,
    /// When the clients send next: at once after a change of a kernel or of their router.
    clients_due: Time,
    promises: Promises,
    /// The start of the operation.
    began: Option<Time>,
    is_command_running: bool,
    steps: usize,
    copies: HashMap<(usize, Vec<u8>), u8>,
    /// The faults of nodes that strike once the present turn is over.
    due_faults: Vec<Fault>,
    broken: Option<Broken>,
    trace: Option<String>,
}

impl<'s> World<'s> {
    pub(crate) fn new(scenario: Scenario, schedule: &'s [Strike], is_traced: bool) -> Self {
        Self {
            scenario,
            schedule,
            now: Time::ZERO,
            events: BTreeMap::new(),
            scheduled: 0,
            machines: Default::default(),
            kernels: Default::default(),
            lives: 0,
            connection: 0,
            clients: Clients::default(),
            clients_due: Time::ZERO,
            promises: Promises::default(),
            began: None,
            is_command_running: false,
            steps: 0,
            copies: HashMap::new(),
            due_faults: Vec::new(),
            broken: None,
            trace: is_traced.then(String::new),
        }
    }

    pub(crate) fn run(mut self) -> Run {
        let verdict = self.play();
        self.note(OLD, format_args!("{verdict:?}"));
        Run { steps: self.steps, verdict, trace: self.trace.unwrap_or_default() }
    }

    fn play(&mut self) -> Result<&'static str, Broken> {
        self.machines[OLD].is_ready = true;
        for node in [OLD, NEW] {
            self.start_process(node);
            self.introduce(node);
        }
        // Nothing happens until then.
        self.now = JOIN - LATENCY * 50;
        self.run_until(JOIN)?;
        if self.scenario.operation != Operation::Preemption {
            self.set_ready(NEW, true);
        }
        self.run_until(CALM)?;
        let advert = self.machines[OLD].processes[0].holder().poll_timeout().unwrap();
        self.run_until(advert - BEFORE_ADVERT)?;
        for flow_of in [Flow::connection, Flow::connection, Flow::udp] {
            self.clients.open(flow_of, &mut self.kernels);
        }
        let began = *self.began.insert(self.now);
        self.begin_operation();
        self.run_until(began + SESSIONS_END)?;
        self.clients.close_all(&mut self.kernels);
        self.run_until(began + RUN_ENDS)?;
        let is_unfinished = self.is_command_running || self.kernels.iter().any(Kernel::has_rules);
        if is_unfinished && self.promises.is_gone.contains(&true) {
            self.run_until(began + RUN_ENDS + UPGRADE_SILENCE)?;
        }
        self.promises.finish(self.scenario.operation, &self.kernels, &self.clients, self.can_any_hold())
    }

    /// A drained node takes no address back.
    fn can_any_hold(&self) -> bool {
        self.machines.iter().any(|machine| machine.is_ready)
    }

    fn begin_operation(&mut self) {
        match self.scenario.operation {
            Operation::Switchover | Operation::Drain => self.switch_over(),
            Operation::SwitchoverDuringUpgrade => {
                self.request_upgrade(NEW);
                self.switch_over();
            }
            Operation::Preemption => self.set_ready(NEW, true),
            Operation::Stop => {
                self.machines[OLD].is_stopping = true;
                self.give_all(OLD, &Input::Stop);
            }
        }
    }

    fn switch_over(&mut self) {
        self.is_command_running = true;
        self.give_all(OLD, &Input::Move { ticket: 1, request: MoveRequest::default() });
    }

    fn set_ready(&mut self, node: usize, is_ready: bool) {
        self.machines[node].is_ready = is_ready;
        self.give_all(node, &readiness(is_ready));
    }

    fn note(&mut self, node: usize, what: fmt::Arguments<'_>) {
        if let Some((trace, began)) = self.trace.as_mut().zip(self.began) {
            writeln!(trace, "{:>6} ms  lb{}  {what}", self.now.since(began).as_millis(), id_of(node))
                .unwrap();
        }
    }

    // The clock.

    fn at(&mut self, time: Time, event: Event) {
        self.scheduled += 1;
        self.events.insert((time, self.scheduled), event);
    }

    fn run_until(&mut self, end: Time) -> Result<(), Broken> {
        loop {
            std::mem::take(&mut self.due_faults).into_iter().for_each(|fault| self.strike(fault));
            self.check()?;
            let timers =
                [OLD, NEW].into_iter().filter_map(|node| Some((self.machines[node].next_timeout()?, node)));
            let (timer, node) = timers.min().unwrap_or((Time(u64::MAX), OLD));
            let event = self.events.first_key_value().map_or(Time(u64::MAX), |((time, _), _)| *time);
            self.now = self.now.max(timer.min(event).min(end));
            if timer.min(event) > end {
                return Ok(());
            }
            if event <= timer {
                let (_, event) = self.events.pop_first().unwrap();
                self.happen(event);
            } else {
                self.give_all(node, &Input::Time);
            }
        }
    }

    fn check(&mut self) -> Result<(), Broken> {
        if let Some(broken) = self.broken {
            return Err(broken);
        }
        if self.began.is_none() || self.promises.has_failed_over || !self.can_any_hold() {
            return Ok(());
        }
        self.promises.check(self.now, self.scenario.operation, &self.kernels)?;
        if self.now < self.clients_due {
            return Ok(());
        }
        self.clients_due = self.now + CLIENTS_INTERVAL;
        let times = (self.now, self.promises.in_contact_since);
        self.clients.check(times, &mut self.kernels, self.machines[OLD].is_stopping.then_some(OLD))
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive { connection, payload: Payload::Link(_), .. } if connection != self.connection => {}
            Event::Arrive { from, payload, .. } => self.arrive(from, payload),
            Event::Kernel { node, life, order } => self.in_kernel(node, life, order),
            Event::Input { node, input } => self.give_all(node, &input),
            Event::Resume(node) => self.resume(node),
            Event::Upgrade(node) => self.advance_upgrade(node),
        }
    }

    // The drivers.

    fn start_process(&mut self, node: usize) {
        self.lives += 1;
        let machine = &mut self.machines[node];
        let process = Process::new(self.now, node, self.lives, self.scenario, machine.processes.first());
        let inputs = process.survey(self.now, self.kernels[node].has_address);
        let is_ready = machine.is_ready;
        machine.processes.push(process);
        inputs.into_iter().chain([readiness(is_ready)]).for_each(|input| self.give(node, self.lives, input));
    }

    fn introduce(&mut self, node: usize) {
        let process = &self.machines[node].processes[0];
        let life = process.life;
        process.introduction().into_iter().for_each(|input| self.give(node, life, input));
    }

    fn give_all(&mut self, node: usize, input: &Input) {
        let lives: Vec<u8> = self.machines[node].processes.iter().map(|process| process.life).collect();
        lives.into_iter().for_each(|life| self.give(node, life, input.clone()));
    }

    /// One turn of a driver: the input, and then the timers.
    fn give(&mut self, node: usize, life: u8, input: Input) {
        if let Some(backlog) = &mut self.machines[node].backlog {
            return backlog.push((life, input));
        }
        if !matches!(input, Input::Time) {
            self.feed(node, life, input);
        }
        self.feed(node, life, Input::Time);
    }

    fn feed(&mut self, node: usize, life: u8, input: Input) {
        let Some(process) = self.machines[node].processes.iter_mut().find(|it| it.life == life) else {
            return;
        };
        let was_active = process.is_active();
        let orders = process.core.input(self.now, input);
        let has_ended = process.core.has_ended(self.now);
        if !was_active && process.is_active() && process.holder().reason().starts_with("no advertisement") {
            self.on_failover();
        }
        orders.into_iter().for_each(|order| self.execute(node, life, order));
        if has_ended {
            self.strike(Fault::Kill(node));
        }
    }

    fn on_failover(&mut self) {
        if self.began.is_none() || self.promises.is_gone.contains(&true) {
            return;
        }
        self.promises.has_failed_over = true;
        if !self.schedule.iter().any(|(_, fault)| matches!(fault, Fault::Pause(..))) {
            self.broken = Some("a failover has taken place although both nodes ran");
        }
    }

    fn execute(&mut self, node: usize, life: u8, order: Order) {
        match order {
            Order::SendMessage { message, .. } if self.machines.iter().all(Machine::has_link) => {
                self.send(node, Payload::Link(message));
            }
            Order::SendMessage { to, message } if !self.machines[node].has_link() => {
                self.feed(node, life, Input::MessageNotSent { to, message });
            }
            Order::SendAdvert { advert, .. } => self.send(node, Payload::Advert(advert)),
            Order::Announce(_) => self.send(node, Payload::Announcement),
            Order::AddAddress { .. }
            | Order::RemoveAddress { .. }
            | Order::Rules { .. }
            | Order::List { .. }
            | Order::Close(_)
            | Order::RequestSnapshot
            | Order::ResetConnections => self.at(self.now + LATENCY, Event::Kernel { node, life, order }),
            Order::Event { what, why, .. } => self.note(node, format_args!("{what}: {why}")),
            Order::Reply { reply, .. } => {
                self.note(node, format_args!("{reply:?}"));
                self.is_command_running = false;
                self.broken = self.broken.or(self.promises.on_reply(&reply, &self.clients).err());
                if self.scenario.operation == Operation::Drain && self.promises.told == Some(Told::Moved) {
                    self.machines[OLD].is_ready = false;
                    self.at(self.now + LATENCY, Event::Input { node, input: readiness(false) });
                }
            }
            _ => {}
        }
    }

    fn in_kernel(&mut self, node: usize, life: u8, order: Order) {
        let Some(process) = self.machines[node].processes.iter().find(|it| it.life == life) else { return };
        let kernel = &mut self.kernels[node];
        if !matches!(order, Order::List { .. } | Order::RequestSnapshot) {
            self.clients_due = self.now;
        }
        let result = match order {
            Order::AddAddress { router, address } => Input::Added {
                router,
                address,
                result: Ok(!std::mem::replace(&mut kernel.has_address, true)),
            },
            Order::RemoveAddress { router, address } => {
                Input::Removed { router, address, result: Ok(std::mem::take(&mut kernel.has_address)) }
            }
            Order::Rules { router, change } => {
                Input::RulesChanged { router, added: Ok(kernel.change(change)), removed: Ok(()) }
            }
            Order::List { router, move_id, .. } => {
                let requests =
                    |flow: &Flow| if self.clients.is_answered(flow) { (self.now.0 >> 20) as u32 } else { 0 };
                let udp = kernel.sockets.iter().filter(|flow| flow.is_udp());
                let udp =
                    udp.map(|flow| (*flow, UdpTraffic { requests: requests(flow), refused_response: None }));
                let list = Ok((kernel.sockets.iter().copied().collect(), 0));
                Input::Listed { router, move_id, listed: Listed { udp: udp.collect(), ..Listed::of(list) } }
            }
            Order::Close(flows) => return kernel.sockets.retain(|flow| !flows.contains(flow)),
            Order::ResetConnections => {
                self.clients.lose(node);
                Input::ConnectionsReset
            }
            _ => process.snapshot(self.now, kernel.has_address),
        };
        self.give(node, life, result);
    }

    // The network.

    /// Counts a message as a step, and returns the faults at that step.
    fn step(&mut self, from: usize, payload: &Payload) -> Vec<Fault> {
        let Some(began) = self.began else { return Vec::new() };
        let content = match payload {
            Payload::Link(message) => PeerMessage { process: 0, sequence: 0, ..(**message).clone() }.encode(),
            Payload::Advert(_) => b"advert".to_vec(),
            Payload::Announcement => Vec::new(),
        };
        // Later copies of a message add nothing new, but the repetitions of an offer and of its advert are a part of the move.
        let is_repeated = match payload {
            Payload::Link(message) => message.take.is_some(),
            Payload::Advert(_) => from == NEW,
            Payload::Announcement => false,
        };
        let copies = self.copies.entry((from, content)).or_default();
        if *copies > u8::from(is_repeated) || self.now >= began + SESSIONS_END {
            return Vec::new();
        }
        *copies += 1;
        let step = self.steps;
        self.steps += 1;
        self.clients.open(Flow::connection, &mut self.kernels);
        let faults: Vec<Fault> =
            self.schedule.iter().filter(|(at, _)| *at == step).map(|(_, fault)| *fault).collect();
        self.note(from, format_args!("step {step}: {payload} {faults:?}"));
        faults
    }

    fn send(&mut self, from: usize, payload: Payload) {
        let mut faults = self.step(from, &payload);
        if matches!(payload, Payload::Announcement) && from == OLD {
            // No node could keep a late announcement from taking the clients, and no switch keeps one for so long.
            faults.retain(|fault| !matches!(fault, Fault::Delay | Fault::Repeat));
        }
        let mut arrival = self.now + LATENCY;
        if faults.contains(&Fault::Delay) {
            arrival = arrival + DELAY;
            self.promises.interrupt_contact(arrival);
        }
        if let Payload::Link(_) = payload {
            arrival = arrival.max(self.machines[from].link_busy_until);
            self.machines[from].link_busy_until = arrival;
        }
        if faults.contains(&Fault::Repeat) {
            self.promises.interrupt_contact(arrival + DELAY);
            self.at(
                arrival + DELAY,
                Event::Arrive { from, connection: self.connection, payload: payload.clone() },
            );
        }
        if !faults.contains(&Fault::Lose) {
            self.at(arrival, Event::Arrive { from, connection: self.connection, payload });
        }
        self.due_faults.extend(faults);
    }

    fn arrive(&mut self, from: usize, payload: Payload) {
        let to = 1 - from;
        if let Payload::Announcement = payload {
            self.clients.learnt = from;
            self.clients_due = self.now;
        }
        let Some(router) = self.machines[to].processes.first().map(Process::router) else { return };
        let input = match payload {
            Payload::Link(message) => Input::PeerMessage { from: id_of(from), message },
            Payload::Advert(message) => Input::Advert { router, source: source_of(from), message },
            Payload::Announcement => Input::Claimed { router, address: ADDRESS, mac: mac_of(from) },
        };
        self.give_all(to, &input);
    }

    // The faults of nodes.

    fn strike(&mut self, fault: Fault) {
        self.clients_due = self.now;
        match fault {
            Fault::Lose | Fault::Delay | Fault::Repeat => {}
            Fault::Pause(node, _) if self.machines[node].backlog.is_some() => {}
            Fault::Pause(node, time) => {
                self.machines[node].backlog = Some(Vec::new());
                self.promises.interrupt_contact(self.now + time);
                self.at(self.now + time, Event::Resume(node));
            }
            Fault::Kill(node) => {
                if let Some(hash) = self.machines[node].processes.first().map(Process::notice_hash) {
                    // The notice follows the last messages.
                    let arrival = self.machines[node].link_busy_until.max(self.now) + LATENCY * 5;
                    self.at(arrival, Event::Input { node: 1 - node, input: Input::DeathNotice(hash) });
                }
                self.strike(Fault::PowerOff(node));
            }
            Fault::PowerOff(node) => {
                self.note(node, format_args!("is gone"));
                self.machines[node] = Machine::default();
                self.kernels[node] = Kernel::default();
                self.promises.is_gone[node] = true;
                self.clients.lose(node);
            }
            Fault::Upgrade(node) => self.request_upgrade(node),
        }
    }

    /// As the driver does, a process reads the frames first, and its timers may run before the messages.
    fn resume(&mut self, node: usize) {
        let backlog = self.machines[node].backlog.take().unwrap_or_default();
        self.note(node, format_args!("runs again"));
        let (frames, others): (Vec<_>, Vec<_>) =
            backlog.into_iter().partition(|(_, input)| matches!(input, Input::Advert { .. }));
        frames.into_iter().for_each(|(life, input)| self.feed(node, life, input));
        self.give_all(node, &Input::Time);
        others.into_iter().for_each(|(life, input)| self.give(node, life, input));
    }

    fn request_upgrade(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if machine.upgrade.is_none() && !machine.is_stopping && !machine.processes.is_empty() {
            machine.upgrade = Some(Upgrade::Requested);
            self.advance_upgrade(node);
        }
    }

    /// Follows `node/daemon/src/operations/upgrade/`.
    fn advance_upgrade(&mut self, node: usize) {
        let machine = &self.machines[node];
        let Some(stage) = machine.upgrade else { return };
        let next = match stage {
            _ if machine.backlog.is_some() => stage,
            Upgrade::Requested if node == OLD && self.is_command_running => stage,
            Upgrade::Requested => {
                self.give_all(node, &Input::Upgrading(true));
                Upgrade::Announced
            }
            Upgrade::Announced if machine.processes[0].view(self.now).is_moving => stage,
            Upgrade::Announced => Upgrade::Prepares,
            Upgrade::Prepares => {
                self.connection += 1;
                Upgrade::Opens
            }
            Upgrade::Opens => {
                self.start_process(node);
                Upgrade::Takes
            }
            Upgrade::Takes => return self.complete_upgrade(node),
        };
        self.machines[node].upgrade = Some(next);
        if next != stage {
            self.note(node, format_args!("upgrade: {next:?}"));
        }
        let time =
            if matches!(next, Upgrade::Requested | Upgrade::Announced) { LATENCY * 5 } else { UPGRADE_STAGE };
        self.at(self.now + time, Event::Upgrade(node));
    }

    fn complete_upgrade(&mut self, node: usize) {
        self.note(node, format_args!("is upgraded"));
        let machine = &mut self.machines[node];
        let old = machine.processes.remove(0);
        let life = machine.processes[0].life;
        machine.upgrade = None;
        let moves = old.core.save_moves(self.now);
        self.kernels[node].open_rules(moves.iter().any(SavedMove::has_rules));
        self.promises.interrupt_contact(self.now);
        self.clients_due = self.now;
        self.feed(node, life, Input::InheritMoves(moves));
        self.feed(node, life, Input::PredecessorEnded);
        self.introduce(node);
        self.execute(node, life, Order::RequestSnapshot);
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = match self {
            Self::Link(message) => message,
            Self::Advert(_) => return f.write_str("advert"),
            Self::Announcement => return f.write_str("announcement"),
        };
        if let Some(status) = &message.status {
            let router = &status.vips[0];
            return write!(
                f,
                "status: active {}, term {:?}, {} moves",
                router.active,
                router.term,
                status.moves.len()
            );
        }
        match message.move_message.as_ref().and_then(WireMove::to_message) {
            Some(message) => write!(f, "{:.40}", format!("{message:?}")),
            None => write!(f, "{:?} {:?} {:?}", message.take, message.refused, message.released),
        }
    }
}
