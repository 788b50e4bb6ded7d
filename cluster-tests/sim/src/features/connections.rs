//! The sync of the connections that the kernels forward (`cygnet_ha::connections`). Clients connect through the holder,
//! and the kernels lose some of their events.
//!
//! 1. The sync never deletes an open connection from the kernel of the only holder.
//! 2. In a calm cluster, every node has the holder's connections.
//! 3. A connection that all nodes had survives any faults, unless some lose their power, and all others their process, or pause,
//!    or a node that has restarted takes over from one that it could not reach since (docs/reference/known-limits.md).
//! 4. At the end all kernels have the same connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::types::report::Phase;
use cygnet_ha::connections::{Connections, Output, Step};
use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::conntrack::{Connection, Transport};

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::{ADDRESSES, Plan};
use crate::random::Random;
use crate::world::World;

/// As in the driver: the kernel's table is listed regularly, and soon after a move.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
const LIST_AFTER_MOVE: Duration = Duration::from_secs(1);

/// In a calm cluster a connection is on all nodes after this time, even if its event was lost.
const SYNCED_WITHIN: Duration = Duration::from_secs(8);

/// The time in which all parts of the lists are compared, which repairs lost frames.
const COMPARED_WITHIN: Duration = Duration::from_secs(70);

/// The holder's kernel drops a connection that has ended elsewhere after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// At a takeover, a busy machine delays the driver between its look at the addresses and a dump.
const STALL: Duration = Duration::from_millis(300);

const SKIP_LISTS: &str = "SkipConntrackLists";
const HIDE_ADDRESS: &str = "HideHeldAddress";
const TRUST_LATE_DUMP: &str = "TrustLateDump";

pub struct ConnectionSync {
    random: Random,
    mutation: Option<&'static str>,
    /// Lost kernel events per 1,000.
    lost_events: u64,
    loses_frames: bool,
    /// By node.
    tables: BTreeMap<u64, Table>,
    /// The open connections, by client.
    sessions: BTreeMap<SocketAddr, Session>,
    /// When the others have ended.
    ended: BTreeMap<SocketAddr, Time>,
    clients: u16,
    /// The holder at the last tick.
    holder: Option<u64>,
}

/// The conntrack table of one kernel.
#[derive(Default)]
struct Table {
    /// The machine's boot that the table belongs to.
    boot: u64,
    /// When the node's last process started, or was last paused.
    started: Time,
    /// The nodes from which the process has been cut off ever since it started.
    unreached: BTreeSet<u64>,
    entries: BTreeMap<SocketAddr, Connection>,
    /// The events that wait for the process: true for a new connection, false for its end.
    events: Vec<(bool, Connection)>,
}

struct Session {
    connection: Connection,
    began: Time,
    ends: Time,
    /// The nodes that have had the connection since it was last on all of them; `None`: it never was.
    kept_by: Option<BTreeSet<u64>>,
    /// When it was last on all nodes.
    synced: Time,
}

pub struct Driver {
    machine: Connections,
    held: BTreeSet<IpAddr>,
    next_list: Time,
    stalled_until: Option<Time>,
    /// The frames that arrive before the process is in charge.
    frames: Vec<(u64, Vec<u8>)>,
}

impl Feature for ConnectionSync {
    const NAME: &'static str = "connections";
    const MUTATIONS: &'static [(&'static str, u64)] =
        &[(SKIP_LISTS, 9), (HIDE_ADDRESS, 9), (TRUST_LATE_DUMP, 9)];

    type Process = Driver;
    type UpgradeData = ();

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let takes_part = random.per_mille(300) && plan.has_fixed_members() && !plan.classes.is_empty();
        takes_part.then(|| Self {
            lost_events: random.below(100),
            loses_frames: !plan.stream,
            random,
            mutation,
            tables: BTreeMap::new(),
            sessions: BTreeMap::new(),
            ended: BTreeMap::new(),
            clients: 0,
            holder: None,
        })
    }

    fn calm_time(&self) -> Duration {
        if self.loses_frames { COMPARED_WITHIN } else { IDLE_TIMEOUT + SYNCED_WITHIN * 2 }
    }

    fn start(&mut self, host: &mut Host<'_>, _: Option<()>) -> Option<Driver> {
        let machine = Connections::new(self.random.next());
        if host.is_witness() {
            return None;
        }
        let table = self.table(host.id.node, host.world);
        (table.started, table.unreached) = (host.world.now, host.world.balancers().map(|it| it.id).collect());
        Some(Driver {
            machine,
            held: BTreeSet::new(),
            next_list: Time::ZERO,
            stalled_until: None,
            frames: Vec::new(),
        })
    }

    fn step(&mut self, driver: &mut Driver, host: &mut Host<'_>) -> Checked {
        driver.frames.extend_from_slice(host.connection_frames);
        if host.view.phase == Phase::Starting {
            return Ok(());
        }
        let (now, machine) = (host.now, &mut driver.machine);

        let held = (holds(host) && self.mutation != Some(HIDE_ADDRESS)).then(service).map(|at| at.ip());
        let held: BTreeSet<IpAddr> = held.into_iter().collect();
        let has_moved = held != driver.held;
        if has_moved && !held.is_empty() && driver.next_list > Time::ZERO {
            let until = *driver.stalled_until.get_or_insert(now + STALL);
            if now < until {
                host.wake_at(until);
                return Ok(());
            }
            for _ in 0..=u8::from(self.mutation == Some(TRUST_LATE_DUMP)) {
                // The dump would have deleted the older connections before the takeover.
                self.list(machine, host, host.world.now - STALL)?;
            }
        }
        driver.stalled_until = None;
        machine.hold(now, &held);
        driver.held = held;
        let events = std::mem::take(&mut self.table(host.id.node, host.world).events);
        // A process gets no events from before its first list.
        for (has_begun, connection) in events.iter().filter(|_| driver.next_list > Time::ZERO) {
            match has_begun {
                true => drop(machine.begun(now, connection)),
                false => machine.ended(now, connection),
            }
        }
        driver.frames.drain(..).for_each(|(from, frame)| machine.received(now, from, &frame));
        machine.connected(
            now,
            &host.view.balancers().filter(|peer| peer.has_link).map(|peer| peer.id).collect(),
        );
        self.poll(machine, host, Time::ZERO)?;
        let skips = self.mutation == Some(SKIP_LISTS) && driver.next_list > Time::ZERO;
        if (has_moved || driver.next_list <= now) && !skips {
            driver.next_list = now + if has_moved { LIST_AFTER_MOVE } else { LIST_INTERVAL };
            self.list(machine, host, Time::ZERO)?;
        }
        host.wake_at(machine.due().max(now + Duration::from_millis(1)));
        Ok(())
    }

    fn upgrade_data(&mut self, _: &mut Driver, _: &mut Host<'_>) {}

    fn tick(&mut self, _: &mut Processes<Driver>, world: &World) -> Checked {
        for machine in world.balancers() {
            let table = self.table(machine.id, world);
            if !machine.runs() {
                table.started = world.now;
            }
            table.unreached.retain(|other| !world.network.is_whole(machine.id, *other));
        }
        let Some(holder) = world.watch.learnt.filter(|node| world.node(*node).holds()) else { return Ok(()) };
        let former = self.holder.replace(holder).filter(|former| *former != holder);
        if former.is_some_and(|former| self.tables[&holder].unreached.contains(&former)) {
            world.count("connections: limit: a new process takes over from a node that it has never reached");
            self.sessions.values_mut().for_each(|session| session.kept_by = None);
        }
        self.end_sessions(holder, world);
        if !world.healed && self.random.per_mille(400) {
            self.begin_session(holder, world);
        }
        if world.calm_for() >= SYNCED_WITHIN && !self.loses_frames {
            self.check_sessions(holder, world)
        } else {
            Ok(())
        }
    }

    fn finish(&mut self, _: &mut Processes<Driver>, world: &World) -> Checked {
        let Some(holder) = world.watch.learnt else { return Ok(()) };
        self.check_sessions(holder, world)?;
        for (node, table) in &self.tables {
            let (here, there) = (&table.entries, &self.tables[&holder].entries);
            let differs = |(client, entry): &(&SocketAddr, &Connection)| there.get(client) != Some(entry);
            ensure(here == there, || {
                let example = here.iter().find(differs);
                format!(
                    "node {node} has {} connections, the holder {}; for example {example:?}",
                    here.len(),
                    there.len()
                )
            })?;
        }
        Ok(())
    }
}

fn service() -> SocketAddr {
    SocketAddr::from((ADDRESSES[0], 443))
}

impl ConnectionSync {
    /// A node's table, which a power cut empties.
    fn table(&mut self, node: u64, world: &World) -> &mut Table {
        let (table, boot) = (self.tables.entry(node).or_default(), world.node(node).boots);
        if table.boot != boot {
            *table = Table { boot, ..Table::default() };
            self.sessions
                .values_mut()
                .flat_map(|session| &mut session.kept_by)
                .for_each(|nodes| _ = nodes.remove(&node));
        }
        table
    }

    fn list(&mut self, machine: &mut Connections, host: &mut Host<'_>, since: Time) -> Checked {
        machine.list_begins();
        let entries: Vec<_> = self.table(host.id.node, host.world).entries.values().copied().collect();
        machine.listed(host.now, &entries);
        self.poll(machine, host, since)
    }

    /// Carries out the machine's output. A holder must keep the connections that have begun `since`.
    fn poll(&mut self, machine: &mut Connections, host: &mut Host<'_>, since: Time) -> Checked {
        let (node, Output { frames, steps }) = (host.id.node, machine.poll(host.now));
        frames.into_iter().for_each(|(to, frame)| host.send_connections(to, frame));
        let entries = &mut self.tables.entry(node).or_default().entries;
        for step in steps {
            match step {
                Step::Insert(new) => {
                    new.into_iter().for_each(|it| _ = entries.entry(it.client).or_insert(it));
                }
                Step::Delete(old) => {
                    for client in old.iter().map(|connection| connection.client) {
                        let was_open = entries.remove(&client).is_some()
                            && self.sessions.get(&client).is_some_and(|it| it.began >= since);
                        host.note(format_args!("deletes the connection of {client}, open: {was_open}"));
                        ensure(!was_open || host.world.holders() != [node] || !holds(host), || {
                            format!("the holder, node {node}, deletes the open connection of {client}")
                        })?;
                    }
                }
            }
        }
        Ok(())
    }

    fn notify(&mut self, node: u64, has_begun: bool, connection: Connection) {
        if !self.random.per_mille(self.lost_events) {
            self.tables.entry(node).or_default().events.push((has_begun, connection));
        }
    }

    fn begin_session(&mut self, holder: u64, world: &World) {
        self.clients += 1;
        let client = SocketAddr::from(([198, 51, 100, 7], 1024 + self.clients));
        let server =
            SocketAddr::from(([10, 1, 0, u8::try_from(self.random.between(1, 4)).unwrap_or(1)], 8080));
        let transport = if self.random.per_mille(200) { Transport::Udp } else { Transport::Tcp };
        let source = SocketAddr::new(service().ip(), client.port());
        let connection = Connection { transport, client, service: service(), server, source };
        let ends =
            if self.random.per_mille(300) { Time(u64::MAX) } else { world.now + self.random.ms(100, 30_000) };
        self.sessions.insert(
            client,
            Session { connection, began: world.now, ends, kept_by: None, synced: Time::ZERO },
        );
        self.table(holder, world).entries.insert(client, connection);
        self.notify(holder, true, connection);
    }

    /// Only the holder sees the end of a connection. No more end in the calm time, so that the tables come to rest.
    fn end_sessions(&mut self, holder: u64, world: &World) {
        let now = world.now;
        let due = self.sessions.extract_if(.., |_, session| session.ends <= now && !world.healed);
        self.ended.extend(due.map(|(client, _)| (client, now)));
        let ended = &self.ended;
        let is_over = |client: &SocketAddr, _: &mut Connection| {
            ended.get(client).is_some_and(|at| *at == now || now.since(*at) >= IDLE_TIMEOUT)
        };
        let gone: Vec<_> = self.tables.entry(holder).or_default().entries.extract_if(.., is_over).collect();
        gone.into_iter().for_each(|(_, connection)| self.notify(holder, false, connection));
    }

    fn check_sessions(&mut self, holder: u64, world: &World) -> Checked {
        let has = |node: &u64, session: &Session| {
            self.tables[node].entries.get(&session.connection.client) == Some(&session.connection)
        };
        for (client, session) in &mut self.sessions {
            if !has(&holder, session) {
                let mut kept_by = session.kept_by.take().unwrap_or_default();
                // A new or paused process cannot tell a connection that the holder has lost from one that has ended meanwhile.
                if kept_by.len() < self.tables.len() {
                    kept_by.retain(|node| self.tables[node].started < session.synced);
                }
                ensure(kept_by.is_empty(), || {
                    format!(
                        "the holder, node {holder}, lacks the connection of {client}, which {kept_by:?} had"
                    )
                })?;
            } else if world.now.since(session.began) >= SYNCED_WITHIN {
                let lacking = self.tables.keys().find(|node| !has(node, session));
                ensure(lacking.is_none(), || format!("node {lacking:?} lacks the connection of {client}"))?;
                session.synced = world.now;
                let kept_by = session.kept_by.get_or_insert_with(|| {
                    world.count("connections: a connection is on all nodes");
                    BTreeSet::new()
                });
                if kept_by.len() < self.tables.len() {
                    kept_by.extend(self.tables.keys());
                }
            }
        }
        Ok(())
    }
}

/// Whether the process has the role of the holder. The address itself stays a little longer.
fn holds(host: &Host<'_>) -> bool {
    host.vips.first().is_some_and(|vip| vip.role == Role::Active)
}
