//! Carries what the kernels of the nodes know of connections from one to the other. `cygnet_ha::connections`
//! decides what is told, and what this node's kernel is to have.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use cygnet_ha::connections::{Connections, Output, Step};
use cygnet_ha::events::Severity;
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_netlink::conntrack::{Counted, Event, Events, Table, usage};
use tokio::sync::{mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::kernel::SUBJECT;
use super::lines::Lines;
use super::state::Task;
use crate::run::node::Node;

/// How often it is looked which nodes can be reached and which addresses are here, beside each change.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// After something has come, it is waited so long for more: each turn costs more than what it is about.
const GATHER: Duration = Duration::from_millis(5);
/// How often the connections of each server are counted: there may be 100,000.
const COUNT: Duration = Duration::from_secs(1);
/// How often the kernel is asked for all connections, at most and at least: its events may be lost, and it only tells of an end two
/// minutes later.
const LIST: Duration = Duration::from_secs(300);
const LIST_FEW: Duration = Duration::from_secs(5);
/// To list so many takes a thousandth of a second.
const LISTED_IN_MS: u64 = 500;
/// ... and again so long after a move. A client that comes at that moment may have got an entry on both nodes, and an event of the
/// one that was replaced is read later than that.
const LIST_AGAIN: Duration = Duration::from_secs(1);
/// After an error of the kernel it is tried again.
const AGAIN: Duration = Duration::from_secs(1);

type Frames = mpsc::Receiver<(u64, Vec<u8>)>;

/// Tells the other nodes of connections as long as there are services that the kernel forwards.
pub(super) async fn tell(node: &Node) {
    let Some(mut frames) = node.log.told_connections() else { return std::future::pending().await };
    let mut tasks = node.forward.changes();
    let mut told = None;
    let mut lines = node.traffic.as_ref().and_then(|traffic| Lines::new(&traffic.workers));
    loop {
        while tasks.borrow_and_update().is_empty() {
            tokio::select! {
                // The sender lives as long as the node.
                _ = tasks.changed() => {}
                // Nobody here has use for it.
                frame = frames.recv() => if frame.is_none() { return std::future::pending().await },
            }
        }
        // Only nodes with traffic have such services.
        let Some(lines) = &mut lines else { return std::future::pending().await };
        let Err(error) = run(node, &mut frames, &mut tasks, lines).await else { continue };
        let why = error.to_string();
        if told.as_ref() != Some(&why) {
            let what = "the other nodes are not told of connections: they would break if this node died";
            node.events.record(Severity::Alert, SUBJECT, what, format!("{why}; tried again every second"));
            told = Some(why);
        }
        sleep(AGAIN).await;
    }
}

/// Runs until no service needs it.
async fn run(
    node: &Node,
    frames: &mut Frames,
    tasks: &mut watch::Receiver<Task>,
    lines: &mut Lines<'_>,
) -> io::Result<()> {
    // Before the first list, so that nothing is missed between the two.
    let (mut events, mut news) = (Events::open()?, Vec::new());
    let mut teller = Teller::new(node)?;
    loop {
        let task =
            Some(tasks.borrow_and_update()).filter(|task| **task != teller.task).map(|task| task.clone());
        if task.as_ref().unwrap_or(&teller.task).is_empty() {
            node.forward.tell_figures(None);
            return Ok(());
        }
        block_in_place(|| teller.turn(task, lines))?;
        let wait = teller.machine.due().since(teller.now()).min(LOOK_AGAIN);
        let mut is_busy = true;
        tokio::select! {
            read = events.read(&mut news) => {
                read?;
                news.drain(..).for_each(|event| lines.take(&event, teller.take(&event)));
            }
            frame = frames.recv() => {
                let Some((from, bytes)) = frame else { return std::future::pending().await };
                let now = teller.now();
                teller.machine.received(now, from, &bytes);
                while let Ok((from, bytes)) = frames.try_recv() {
                    teller.machine.received(now, from, &bytes);
                }
            }
            // The sender lives as long as the node.
            _ = tasks.changed() => {}
            () = sleep(wait) => is_busy = false,
        }
        if is_busy {
            sleep(GATHER).await;
        }
    }
}

struct Teller<'n> {
    node: &'n Node,
    started: Instant,
    machine: Connections,
    table: Table,
    task: Task,
    /// The virtual addresses that are here.
    addresses: BTreeSet<IpAddr>,
    /// When all connections are listed again; `None`: now.
    list: Option<Instant>,
    /// Since the last list the node has got or lost addresses.
    has_moved: bool,
    /// When the connections of each server are counted again.
    counted: Instant,
    /// The new ones since they were last counted.
    begun: BTreeMap<(String, SocketAddr), u64>,
    /// When the last connection began.
    last: Instant,
}

impl<'n> Teller<'n> {
    fn new(node: &'n Node) -> io::Result<Self> {
        Ok(Self {
            node,
            started: Instant::now(),
            machine: Connections::new(RandomState::new().hash_one(0)),
            table: Table::open()?,
            task: Task::default(),
            addresses: BTreeSet::new(),
            list: None,
            has_moved: false,
            counted: Instant::now(),
            begun: BTreeMap::new(),
            last: Instant::now(),
        })
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    /// Returns whether a connection has begun that no node had before.
    fn take(&mut self, event: &Event) -> bool {
        let now = self.now();
        match event {
            Event::Begun(connection) => {
                if let Some(service) = self.task.service(connection)
                    && self.machine.begun(now, connection)
                {
                    *self.begun.entry((service.clone(), connection.server)).or_default() += 1;
                    self.last = Instant::now();
                    return true;
                }
            }
            Event::Ended(Counted { connection, .. }) if self.task.service(connection).is_some() => {
                self.machine.ended(now, connection);
            }
            Event::Lost => self.list = None,
            Event::Ended(_) | Event::Closed { .. } | Event::Unanswered(_) => {}
        }
        false
    }

    /// `task`: the new one, if it has changed.
    fn turn(&mut self, task: Option<Task>, lines: &mut Lines<'_>) -> io::Result<()> {
        // First, as the kernel reports what this node has reset like any other reset.
        let ended = std::mem::take(&mut self.node.forward.known().ended);
        if !ended.is_empty() {
            let now = self.now();
            for (counted, by) in ended {
                self.machine.ended(now, &counted.connection);
                lines.cut(counted, by);
            }
            self.poll()?;
        }
        if let Some(task) = task {
            (self.task, self.list) = (task, None);
            lines.forget_services();
        }
        lines.turn(&mut self.table, &self.task)?;
        let now = self.now();
        self.machine.connected(now, &self.node.log.connected());
        let addresses = held(self.node);
        if addresses != self.addresses {
            self.machine.hold(now, &addresses);
            self.addresses = addresses;
            (self.list, self.has_moved) = (None, true);
        }
        self.poll()?;
        if self.list.is_none_or(|list| Instant::now() >= list) {
            let rare =
                Duration::from_secs(self.machine.figures(now).own / LISTED_IN_MS).clamp(LIST_FEW, LIST);
            let next = if std::mem::take(&mut self.has_moved) { LIST_AGAIN } else { rare };
            // Directly after a change of the rules, a handshake may be on its way.
            let is_settled = self.list.replace(Instant::now() + next).is_some();
            self.machine.list_begins();
            let listed = self.table.list(|connection| self.task.service(connection).is_some())?;
            let now = self.now();
            self.machine.listed(now, &listed);
            lines.listed(&listed, &self.addresses);
            if is_settled {
                self.node.forward.forget_unused(&self.task.former, &listed);
            }
            self.poll()?;
        }
        self.node.forward.tell_last(self.machine.all_know().then_some(self.last));
        self.node.forward.tell_figures(Some(self.machine.figures(self.now())));
        if Instant::now() >= self.counted {
            self.counted = Instant::now() + COUNT;
            self.count();
        }
        Ok(())
    }

    /// Does what the machine asks for.
    fn poll(&mut self) -> io::Result<()> {
        let now = self.now();
        let Output { frames, steps } = self.machine.poll(now);
        for (node, frame) in frames {
            // What is lost shows in the next comparison.
            let _ = self.node.log.tell_connections(node, frame);
        }
        for step in steps {
            match step {
                Step::Insert(connections) => {
                    let done = self.table.insert(&connections)?;
                    self.machine.refused(done.refused as u64);
                }
                Step::Delete(connections) => drop(self.table.delete(&connections)?),
            }
        }
        Ok(())
    }

    /// Counts the connections of each server, for the status.
    fn count(&mut self) {
        let mut connections = BTreeMap::new();
        for ((transport, service, server), count) in self.machine.by_server() {
            if let Some(service) = self.task.service_at(&(transport, service)) {
                *connections.entry((service.clone(), server)).or_default() += count;
            }
        }
        let mut known = self.node.forward.known();
        known.connections = connections;
        known.begun.retain(|(service, _), _| self.task.all().any(|(_, known)| known == service));
        for (server, count) in std::mem::take(&mut self.begun) {
            *known.begun.entry(server).or_default() += count;
        }
        known.usage = usage().ok();
    }
}

/// The virtual addresses that are on this node, or about to be.
pub(crate) fn held(node: &crate::context::NodeContext) -> BTreeSet<IpAddr> {
    let views = node.vips.as_ref().map(VipHandle::views);
    let views = views.map(|views| std::sync::Arc::clone(&views.borrow())).unwrap_or_default();
    let held = views.iter().filter(|view| view.role == Role::Active || view.address_present);
    held.flat_map(|view| &view.addresses).copied().collect()
}
