//! The promises about writers. They are checked after each round of a process's decisions.
//!
//! 1. At most one server gets writers, and sessions to the others end.
//! 2. No write goes to a server that has long been a replica.
//! 3. No write goes to a deposed primary through a node that could know of its successor.
//! 4. A server that was seen as a replica is not deposed.
//! 5. A primary is not replaced while this node, or one that it is connected to, reaches it.
//! 6. Only a node with clients, or the operator, begins a term.
//! 7. After a start, and after the first sign of the end of a split, writers wait for the other node's choice.
//! 8. A healthy primary is never closed, and its writers wait for a bounded time.
//! 9. A standby without links offers none of several primaries, unless only its upgrade has interrupted them. One that is
//!    connected offers the holder's, whatever their configurations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::health::saved::{Claims, Saved};
use cygnet_daemon::shared::view::{CONNECT_TIME, Peer, Presence};
use cygnet_daemon::types::report::Phase;
use cygnet_traffic::health::RETURN_TIME;
use cygnet_traffic::plan::Admission;

use super::databases::{Databases, Db, State};
use super::{Process, choice};
use crate::host::Host;
use crate::ledger::{Checked, ensure};

/// The time in which a process finds the state of a server: a standby's interval, a timeout, and `rise` checks.
const REACTION: Duration = Duration::from_secs(4);
/// The time in which a node has the knowledge of one that it is connected to.
const EXCHANGE: Duration = Duration::from_millis(1500);
/// A longer time between two rounds is a pause of the process, or a jump of its clock.
const PAUSE: Duration = Duration::from_millis(600);

/// A server, and the date of its term.
type Term = (Db, u64);

#[derive(Default)]
pub(super) struct Promises {
    /// When each term began.
    terms: BTreeMap<Term, Time>,
    /// The deposed servers.
    losses: BTreeMap<Db, Loss>,
    /// When each server was last seen as a replica.
    seen_as_replica: BTreeMap<Db, Time>,
    nodes: BTreeMap<u64, Node>,
}

struct Loss {
    /// The date of the term that has ended.
    since_ms: u64,
    /// The nodes that know of it, and since when.
    known_to: BTreeMap<u64, Time>,
}

/// The state of a node that outlasts its processes.
#[derive(Default)]
struct Node {
    /// The last claims of the process in charge.
    claims: Claims,
    is_connected: bool,
    /// The last term in which the node has seen writes.
    written: Option<Term>,
    /// When the last split ended, by the node's clock.
    split_end_ms: Option<u64>,
    /// Since when the writers of a healthy primary have been waiting.
    waits_since: Option<Time>,
}

/// The history of one process.
pub(super) struct Watch {
    /// The servers to which the process has sessions.
    pub(super) sessions: BTreeSet<Db>,
    /// The last round, by the world's clock and by the process's.
    checked: (Time, Time),
    /// Since when the process has run without a pause, and since when all nodes have been fit too.
    steady_since: Time,
    fit_since: Time,
    choice: Option<(Term, Time)>,
    open: Option<(Db, Time)>,
    /// When the process last saw each server as a replica, while it knew of all terms.
    replicas: BTreeMap<Db, Time>,
    /// After an upgrade: whether the old process was connected to all nodes.
    was_connected: Option<bool>,
    /// The last round in which the process had clients, or another node that was not lost.
    connected: Time,
    /// The process has had a report of another node, which may have been removed since, or has been the only balancer.
    has_met_peer: bool,
}

impl Watch {
    fn new(host: &Host<'_>, was_connected: Option<bool>) -> Self {
        let (now, (sessions, replicas)) = (host.world.now, Default::default());
        Self {
            sessions,
            checked: (now, host.now),
            steady_since: now,
            fit_since: now,
            choice: None,
            open: None,
            replicas,
            was_connected,
            connected: now,
            has_met_peer: false,
        }
    }
}

/// Whether reports of a peer have arrived for at least `time`.
fn is_connected_for(host: &Host<'_>, peer: &Peer, time: Duration) -> bool {
    peer.presence == Presence::Connected && !peer.is_overdue() && host.now.since(peer.since) >= time
}

/// The term in a peer's last report.
fn reported(peer: &Peer) -> Option<Term> {
    choice(&peer.last_report.as_ref()?.health.as_ref()?.primaries)
}

impl Promises {
    pub(super) fn on_start(&mut self, host: &Host<'_>, saved: &Saved) -> Watch {
        let id = host.id.node;
        let node = self.nodes.entry(id).or_default();
        if saved.upgrade_data.is_none() {
            (node.split_end_ms, node.waits_since) = (None, None);
        }
        if *saved.upgrade_data.as_ref().and_then(|it| it.claims.as_ref()).unwrap_or(&saved.stored)
            != node.claims
        {
            host.world.count("primary: limit: a node starts without its last claims");
            node.written = None;
            self.losses.values_mut().for_each(|loss| loss.known_to.retain(|node, _| *node != id));
        }
        Watch::new(host, saved.upgrade_data.as_ref().map(|_| node.is_connected))
    }

    pub(super) fn on_replica_seen(&mut self, watch: &mut Watch, host: &Host<'_>, db: Db) {
        let now = host.world.now;
        self.seen_as_replica.insert(db, now);
        self.losses.remove(&db);
        let has_successor = watch
            .choice
            .is_some_and(|((chosen, date), since)| chosen != db && date > 0 && now.since(since) > EXCHANGE);
        let knows_all = host.view.balancers().all(|peer| is_connected_for(host, peer, EXCHANGE))
            && host.world.plan.has_fixed_members()
            && now.since(watch.steady_since) > EXCHANGE
            && now.since(watch.checked.0) < PAUSE;
        if has_successor && knows_all {
            watch.replicas.insert(db, now);
        }
    }

    pub(super) fn on_split_end(&mut self, host: &Host<'_>) {
        if host.view.balancers().all(Peer::is_overdue) && host.view.phase == Phase::Running {
            host.world.count("primary: a split ends");
            self.nodes.entry(host.id.node).or_default().split_end_ms = Some(host.unix_ms);
        }
    }

    pub(super) fn on_command(&mut self, watch: &mut Watch, host: &Host<'_>, term: Option<Term>) {
        let Some(term) = term else { return };
        self.terms.insert(term, host.world.now);
        self.losses.remove(&term.0);
        watch.choice = Some((term, host.world.now));
    }

    pub(super) fn check(
        &mut self,
        databases: &Databases,
        process: &mut Process,
        host: &Host<'_>,
        has_clients: bool,
    ) -> Checked {
        let (now, id, watch) = (host.world.now, host.id.node, &mut process.watch);
        let (before, local_before) = std::mem::replace(&mut watch.checked, (now, host.now));
        if now.since(before).max(host.now.since(local_before)) > PAUSE {
            watch.steady_since = now;
            self.nodes.entry(id).or_default().waits_since = None;
        }
        if host.view.unfit.is_some() || host.view.peers.iter().any(|peer| peer.unfit.is_some()) {
            watch.fit_since = now;
        }
        watch.has_met_peer |= host.view.balancers().any(|peer| peer.presence == Presence::Connected)
            || host.view.balancers().next().is_none();
        if has_clients
            || host
                .view
                .balancers()
                .any(|peer| !matches!(peer.presence, Presence::Lost | Presence::Restarting))
            || host.view.balancers().next().is_none()
        {
            watch.connected = now;
        }
        self.check_choice(databases, process, host, has_clients)?;
        self.spread_knowledge(process, host);
        self.check_refusals(process, host)?;
        let open =
            process.admissions.iter().filter(|(it, _)| matches!(it, Admission::Open | Admission::LastResort));
        ensure(open.count() <= 1, || format!("node {id} admits writers to several servers"))?;
        let writer = process.writer();
        let watch = &mut process.watch;
        watch.open = writer.map(|db| watch.open.filter(|(open, _)| *open == db).unwrap_or((db, now)));
        if !has_clients {
            self.nodes.entry(id).or_default().waits_since = None;
            return check_standby(databases, process, host);
        }
        self.check_availability(databases, process, host)?;
        let acknowledges =
            |db: &Db| matches!(databases.seen_from(host.world, id, *db), State::Primary | State::Replica);
        writer.filter(acknowledges).map_or(Ok(()), |db| self.check_write(databases, process, host, db))
    }

    fn check_choice(
        &mut self,
        databases: &Databases,
        process: &mut Process,
        host: &Host<'_>,
        has_clients: bool,
    ) -> Checked {
        let (now, id, watch) = (host.world.now, host.id.node, &mut process.watch);
        let Some(term) = choice(&process.claims) else { return Ok(()) };
        let before = watch.choice.map(|(before, _)| before);
        if before == Some(term) {
            return Ok(());
        }
        watch.choice = Some((term, now));
        if self.terms.contains_key(&term) {
            return Ok(());
        }
        if term.1 > 0 {
            ensure(has_clients, || format!("node {id} begins a term for server {} as a standby", term.0))?;
            self.terms.insert(term, now);
        }
        let Some((old, began)) =
            before.and_then(|old| Some((old.0, *self.terms.get(&old)?))).filter(|(old, _)| *old != term.0)
        else {
            return Ok(());
        };
        host.world.count("primary: a node replaces its primary");
        let (lately, is_steady) = (now - REACTION, watch.steady_since <= now - REACTION);
        let is_flawless = databases.has_been(State::Primary, id, old, began - PAUSE / 2)
            && databases.has_responded(id, old, began - REACTION);
        ensure(!(is_flawless || is_steady && databases.has_been(State::Primary, id, old, lately)), || {
            format!("node {id} replaces the healthy primary {old} by {}", term.0)
        })?;
        let is_watched = watch.steady_since <= now - REACTION * 2;
        ensure(!is_watched || !databases.has_shared_its_faults(id, old, now - REACTION * 2), || {
            format!("node {id} replaces the primary {old}, which it has lost only together with {}", term.0)
        })?;
        ensure(
            !is_watched
                || watch.connected == now
                || databases.are_equal
                || !databases.was_beside(id, term.0, old, REACTION),
            || format!("node {id}, a standby without links, prefers the second primary {} to {old}", term.0),
        )?;
        let reaches = |peer: &&Peer| {
            // A restart can be too quick for the view.
            is_connected_for(host, peer, REACTION)
                && host.world.in_charge(peer.id).is_some_and(|daemon| daemon.began <= lately)
                && databases.has_been(State::Primary, peer.id, old, lately - PAUSE * 5)
        };
        let other = host.view.balancers().find(reaches).filter(|_| is_steady && watch.fit_since <= lately);
        ensure(other.is_none(), || {
            format!("node {id} replaces the primary {old}, which node {:?} reaches", other.map(|it| it.id))
        })
    }

    /// Tracks which nodes know of which deposed servers.
    fn spread_knowledge(&mut self, process: &Process, host: &Host<'_>) {
        let (now, id) = (host.world.now, host.id.node);
        if let Some((db, date)) = choice(&process.claims)
            && self
                .losses
                .get(&db)
                .is_some_and(|loss| !loss.known_to.contains_key(&id) && date > loss.since_ms)
        {
            host.world.count("primary: limit: a node that has missed a failover begins a newer term");
            self.losses.remove(&db);
        }
        if !is_in_charge(host) {
            return;
        }
        let node = self.nodes.entry(id).or_default();
        node.is_connected = host.view.unfit.is_none()
            && host
                .view
                .balancers()
                .all(|peer| is_connected_for(host, peer, EXCHANGE) && peer.unfit.is_none());
        if node.claims != process.claims {
            node.claims.clone_from(&process.claims);
        }
        for peer in host.view.balancers().filter(|peer| peer.presence == Presence::Connected) {
            node.split_end_ms = None;
            let made = host.world.now - peer.report_age - EXCHANGE;
            let is_current =
                host.world.network_whole_for() > EXCHANGE * 2 && process.watch.steady_since <= made;
            for loss in
                self.losses.values_mut().filter(|_| is_current && is_connected_for(host, peer, EXCHANGE))
            {
                if loss.known_to.get(&peer.id).is_some_and(|since| *since <= made) {
                    loss.known_to.entry(id).or_insert(now);
                }
            }
        }
    }

    fn check_refusals(&self, process: &Process, host: &Host<'_>) -> Checked {
        for (db, _) in process.admissions.iter().enumerate().filter(|(_, (_, is_refused))| *is_refused) {
            let served = self.terms.iter().filter(|((of, _), _)| *of == db).map(|(_, began)| *began).max();
            let seen = process.watch.replicas.get(&db);
            ensure(served.is_some_and(|served| seen.is_none_or(|seen| *seen - EXCHANGE < served)), || {
                format!(
                    "node {} refuses server {db}, which has not had the writers since it was a replica",
                    host.id.node
                )
            })?;
        }
        Ok(())
    }

    fn check_availability(&mut self, databases: &Databases, process: &Process, host: &Host<'_>) -> Checked {
        let (now, id, watch) = (host.world.now, host.id.node, &process.watch);
        let node = self.nodes.entry(id).or_default();
        let is_healthy = |db: &Db| databases.has_been(State::Primary, id, *db, now - REACTION);
        let Some(db) = watch.choice.map(|((db, _), _)| db).filter(is_healthy) else {
            node.waits_since = None;
            return Ok(());
        };
        let (admission, _) = process.admissions[db];
        let is_new = host.world.daemon(host.id).is_some_and(|daemon| daemon.began == watch.steady_since);
        let is_current = watch.steady_since <= now - REACTION
            || is_new && databases.has_been(State::Primary, id, db, now - REACTION * 8);
        ensure(admission != Admission::Closed || !is_current, || {
            format!("node {id} refuses the writers of the healthy primary {db}")
        })?;
        // A process that has closed its links for an upgrade has given an awaited node no chance to connect.
        let is_prolonged = !host.world.node(id).has_log(host.id)
            && host.view.balancers().any(|peer| peer.presence == Presence::Awaited);
        let waits = admission == Admission::Pending && !is_prolonged;
        node.waits_since = waits.then(|| node.waits_since.unwrap_or(now));
        let waited = node.waits_since.map_or(Duration::ZERO, |since| now.since(since));
        // A split can end just before a new process has stopped awaiting its peers.
        ensure(waited <= CONNECT_TIME + RETURN_TIME + PAUSE, || {
            format!("writers have waited at node {id} for {waited:?}")
        })
    }

    fn check_write(
        &mut self,
        databases: &Databases,
        process: &mut Process,
        host: &Host<'_>,
        db: Db,
    ) -> Checked {
        let (now, id, watch) = (host.world.now, host.id.node, &mut process.watch);
        let is_steady = watch.steady_since <= now - REACTION;
        ensure(!is_steady || !databases.has_been(State::Replica, id, db, now - REACTION), || {
            format!("node {id} writes to the replica {db}")
        })?;
        watch.sessions.insert(db);
        let is_settled = is_steady
            && watch.open.is_some_and(|(_, since)| now.since(since) > REACTION)
            && databases.has_responded(id, db, now - REACTION);
        ensure(!is_settled || watch.sessions.len() == 1, || {
            format!("node {id} has sessions to the servers {:?}", watch.sessions)
        })?;
        let node = self.nodes.entry(id).or_default();
        let is_early = node
            .split_end_ms
            .is_some_and(|ms| Duration::from_millis(host.unix_ms.saturating_sub(ms)) < RETURN_TIME - PAUSE);
        // No report comes after a removal.
        let is_early = is_early && host.view.balancers().next().is_some();
        let is_early = is_early || watch.was_connected.is_none() && !watch.has_met_peer && awaits_all(host);
        let has_rival = databases
            .all()
            .any(|other| other != db && databases.has_been_no_replica(other, now - REACTION * 2));
        ensure(!is_early || !has_rival || !is_in_charge(host), || {
            format!("node {id} writes to server {db} just after its start, or the end of a split")
        })?;
        if databases.are_equal || !is_in_charge(host) {
            return Ok(());
        }
        if let Some(loss) = self.losses.get(&db) {
            ensure(!loss.known_to.contains_key(&id), || {
                format!("node {id} writes to the deposed primary {db}")
            })?;
            host.world.count(
                "primary: limit: a write to a deposed primary, through a node that has missed the failover",
            );
        }
        let term = watch.choice.map(|(term, _)| term);
        if let Some(old) = std::mem::replace(&mut node.written, term).filter(|old| old.0 != db)
            && self
                .terms
                .get(&old)
                .is_some_and(|began| self.seen_as_replica.get(&old.0).is_none_or(|seen| seen < began))
            && !self.terms.keys().any(|other| other.0 == old.0 && other.1 > old.1)
        {
            host.world.count("primary: a primary is deposed");
            let loss =
                self.losses.entry(old.0).or_insert(Loss { since_ms: old.1, known_to: BTreeMap::new() });
            loss.known_to.entry(id).or_insert(now);
        }
        Ok(())
    }
}

/// Whether the knowledge of this process is its node's. During an upgrade, either process may still be discarded.
fn is_in_charge(host: &Host<'_>) -> bool {
    host.view.phase != Phase::Starting && host.world.node(host.id.node).has_log(host.id)
}

fn awaits_all(host: &Host<'_>) -> bool {
    host.view.balancers().next().is_some()
        && host.view.balancers().all(|peer| peer.presence == Presence::Awaited)
}

fn check_standby(databases: &Databases, process: &Process, host: &Host<'_>) -> Checked {
    let (lately, id, watch) = (host.world.now - REACTION, host.id.node, &process.watch);
    let is_healthy = |db: &Db| databases.has_been(State::Primary, id, *db, lately);
    let is_blind =
        watch.connected.max(watch.steady_since) <= lately && databases.all().filter(is_healthy).count() > 1;
    ensure(!is_blind || databases.are_equal || process.writer().is_none(), || {
        format!("node {id}, a standby without links, offers one of several primaries")
    })?;
    let is_lasting = |db: &Db| databases.has_been(State::Primary, id, *db, lately - REACTION * 2);
    let chosen = watch.choice.map(|((db, _), _)| db).filter(is_lasting);
    let is_closed = chosen.is_some_and(|db| process.admissions[db].0 == Admission::Closed);
    ensure(!is_closed || watch.was_connected != Some(true) || !awaits_all(host), || {
        format!("node {id} closes its healthy primary because of its upgrade")
    })?;
    let term =
        watch.choice.filter(|(_, since)| watch.steady_since.max(*since) <= lately).map(|(term, _)| term);
    let uses_it =
        |peer: &Peer| is_connected_for(host, peer, REACTION) && term.is_some() && reported(peer) == term;
    ensure(!is_closed || !host.view.balancers().any(uses_it), || {
        format!("node {id}, a connected standby, closes the healthy primary of the other node")
    })
}
