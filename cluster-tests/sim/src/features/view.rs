//! The invariants of the view of the cluster, which every simulated process keeps (`crate::daemon`).
//!
//! 1. A node that is gone is lost within its bound.
//! 2. On a whole network, a node is not lost because of an upgrade or a quick restart.
//! 3. A node whose log has stopped is unfit for all that are connected to it.
//! 4. After a calm time, all nodes see each other as connected and fit.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::shared::view::{CONNECT_TIME, Peer, Presence, RESTART_TIME, UPGRADE_TIME};
use cygnet_daemon::types::report::{NodeReport, Phase};
use cygnet_ha::consensus::limits::{PEER_STALE, RECONNECT_MAX, UNACKNOWLEDGED_TIMEOUT};

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::operation::Goal;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The intervals of steps and reports, and clocks that run 2 % off.
const SLACK: Duration = Duration::from_millis(800);

/// The time in which two running processes connect and exchange their reports.
const CONNECTS_WITHIN: Duration = RECONNECT_MAX.saturating_add(SLACK);

/// The time in which a calm cluster elects a leader, and all nodes catch up and report that.
const AGREES_WITHIN: Duration = Duration::from_secs(6);

const HIDE_UPGRADE: &str = "HideUpgrade";
const HIDE_STOPPED_LOG: &str = "HideStoppedLog";

pub struct View {
    mutation: Option<&'static str>,
    /// By node.
    absences: BTreeMap<u64, Absence>,
    /// Since when the log has been stopped, by node and its life.
    stopped: BTreeMap<(u64, u64), Time>,
}

/// The last time in which a node had no links. Short returns do not end it.
#[derive(Clone, Copy)]
struct Absence {
    began: Time,
    last: Time,
    /// It consists of one upgrade.
    is_upgrade: bool,
}

/// What one process has gone through.
#[derive(Default)]
pub struct Observer {
    /// The last step, by the world's clock and by its own.
    stepped: (Time, Time),
    /// Since when the process has had its links, and has run without a pause or a jump of its clock.
    steady_since: Time,
    peers: BTreeMap<u64, Contact>,
}

#[derive(Clone, Copy)]
struct Contact {
    presence: Presence,
    link: Link,
    /// When `link` began.
    since: Time,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Whole,
    /// The peer's frames arrive, but none reach the peer.
    Incoming,
    Silent,
}

impl Feature for View {
    const NAME: &'static str = "view";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(HIDE_UPGRADE, 88), (HIDE_STOPPED_LOG, 2)];

    type Process = Observer;
    type UpgradeData = ();

    fn new(_: &Plan, _: Random, mutation: Option<&'static str>) -> Option<Self> {
        Some(Self { mutation, absences: BTreeMap::new(), stopped: BTreeMap::new() })
    }

    fn start(&mut self, host: &mut Host<'_>, _: Option<()>) -> Option<Observer> {
        let now = host.world.now;
        Some(Observer { stepped: (now, host.now), steady_since: now, peers: BTreeMap::new() })
    }

    fn step(&mut self, observer: &mut Observer, host: &mut Host<'_>) -> Checked {
        let (world, node) = (host.world, host.id.node);
        let (before, local_before) = std::mem::replace(&mut observer.stepped, (world.now, host.now));
        let has_links = world.node(node).has_log(host.id) && world.node(node).has_links();
        if !has_links || world.now.since(before).max(host.now.since(local_before)) > SLACK / 4 {
            observer.steady_since = world.now;
        }
        observer.peers.retain(|id, _| host.view.peer(*id).is_some());
        for peer in &host.view.peers {
            let link = match world.node(peer.id).has_links() && world.network.carries(peer.id, node) {
                true if world.are_linked(node, peer.id) => Link::Whole,
                true => Link::Incoming,
                false => Link::Silent,
            };
            let known = observer.peers.get(&peer.id).copied();
            let since = known.filter(|known| known.link == link).map_or(world.now, |known| known.since);
            observer.peers.insert(peer.id, Contact { presence: peer.presence, link, since });
            let lasted = world.now.since(since.max(observer.steady_since));
            if let Some(known) = known.filter(|known| known.presence != peer.presence) {
                host.note(format_args!("sees {} as {:?}", peer.id, peer.presence));
                self.check_change(observer, host, peer, known.presence)?;
            }
            match link {
                Link::Whole => self.check_unfit(host, peer, lasted)?,
                // Only TCP notices that the other direction is cut.
                Link::Incoming => check_lost(host, peer, lasted.saturating_sub(UNACKNOWLEDGED_TIMEOUT))?,
                Link::Silent => {
                    // Frames may have passed for a moment between two steps.
                    let heard = world.node(node).process.as_ref().and_then(|it| *it.heard.get(&peer.id)?);
                    let silent_for = heard.map_or(lasted, |heard| lasted.min(world.now.since(heard)));
                    check_lost(host, peer, silent_for.saturating_sub(PEER_STALE))?;
                }
            }
        }
        check_agreement(host)
    }

    fn report(&self, _: &Observer, _: &Host<'_>, report: &mut NodeReport) {
        match self.mutation {
            Some(HIDE_UPGRADE) if report.phase == Phase::Upgrading => report.phase = Phase::Running,
            Some(HIDE_STOPPED_LOG) => report.unfit = None,
            _ => {}
        }
    }

    fn upgrade_data(&mut self, _: &mut Observer, _: &mut Host<'_>) {}

    fn tick(&mut self, _: &mut Processes<Observer>, world: &World) -> Checked {
        let now = world.now;
        for machine in &world.machines {
            // A removed node has no part in the log, and is neither fit nor unfit.
            let is_member = machine.daemon.as_ref().is_some_and(|daemon| !daemon.status.removed);
            if is_member && machine.runs() && machine.operation.is_none() && machine.core().is_none() {
                self.stopped.entry((machine.id, machine.life)).or_insert(now);
            } else {
                self.stopped.remove(&(machine.id, machine.life));
            }
            // A node that stops sends no more reports once its features have ended.
            let reports = machine.has_links() && machine.daemon.as_ref().is_some_and(|it| !it.has_ended);
            if !reports {
                let upgrade = machine.operation.as_ref().filter(|it| matches!(it.goal, Goal::Upgrade(_)));
                let earlier =
                    self.absences.get(&machine.id).filter(|it| now.since(it.last) <= CONNECTS_WITHIN);
                let began = earlier.map_or(now, |earlier| earlier.began);
                let is_upgrade = machine.runs()
                    && upgrade.is_some_and(|upgrade| upgrade.began <= began)
                    && earlier.is_none_or(|earlier| earlier.is_upgrade);
                self.absences.insert(machine.id, Absence { began, last: now, is_upgrade });
            }
        }
        Ok(())
    }
}

impl View {
    /// Checks that a node which has just been lost was away for long enough.
    fn check_change(&self, observer: &Observer, host: &Host<'_>, peer: &Peer, before: Presence) -> Checked {
        let world = host.world;
        match (before, peer.presence) {
            (Presence::Restarting, Presence::Connected) => world.count("view: a node returns from a restart"),
            (Presence::Upgrading, Presence::Connected) => world.count("view: a node returns from an upgrade"),
            (_, Presence::Lost) => world.count("view: a node is lost"),
            _ => {}
        }
        let absence = self.absences.get(&peer.id).filter(|it| world.now.since(it.last) <= CONNECTS_WITHIN);
        let away = absence.map_or(Duration::ZERO, |absence| absence.last.since(absence.began));
        let tolerated = match before {
            Presence::Awaited => CONNECT_TIME,
            _ if absence.is_some_and(|absence| absence.is_upgrade) => UPGRADE_TIME,
            _ => RESTART_TIME,
        };
        let watched = UPGRADE_TIME + PEER_STALE + SLACK;
        let is_clear = world.plan.has_fixed_members()
            && world.network_whole_for() > watched
            && observer.steady_since
                <= (world.now - watched).max(world.daemon(host.id).map_or(world.now, |it| it.began));
        ensure(peer.presence != Presence::Lost || !is_clear || away + CONNECTS_WITHIN > tolerated, || {
            format!(
                "node {} has lost {} from {before:?}, which was away for only {away:?}",
                host.id.node, peer.id
            )
        })
    }

    /// `linked_for`: the time for which frames have passed.
    fn check_unfit(&self, host: &Host<'_>, peer: &Peer, linked_for: Duration) -> Checked {
        let Some(since) = self.stopped.get(&(peer.id, host.world.node(peer.id).life)) else { return Ok(()) };
        let lasted = host.world.now.since(*since).min(linked_for).min(host.world.network_whole_for());
        ensure(peer.unfit.is_some() || lasted <= CONNECTS_WITHIN, || {
            format!(
                "node {} takes {} for fit, whose log has been stopped for {lasted:?}",
                host.id.node, peer.id
            )
        })
    }
}

/// `silent_for`: the time since the link must have noticed the silence.
fn check_lost(host: &Host<'_>, peer: &Peer, silent_for: Duration) -> Checked {
    let node = host.id.node;
    let bound = SLACK + if peer.presence == Presence::Upgrading { UPGRADE_TIME } else { RESTART_TIME };
    ensure(peer.presence == Presence::Lost || silent_for <= bound, || {
        format!("node {node} sees {} as {:?} after {silent_for:?} without a link", peer.id, peer.presence)
    })
}

fn check_agreement(host: &Host<'_>) -> Checked {
    let (node, view, world) = (host.id.node, host.view, host.world);
    // A removed node may run on for a while without knowing it.
    let is_member = world.node(node).admitted && (world.healed || world.plan.has_fixed_members());
    if world.calm_for() < AGREES_WITHIN || !is_member {
        return Ok(());
    }
    ensure(view.unfit.is_none(), || format!("node {node} is {:?} in a calm cluster", view.unfit))?;
    for peer in view.peers.iter().filter(|peer| world.node(peer.id).admitted) {
        ensure(peer.presence == Presence::Connected && peer.unfit.is_none(), || {
            format!("node {node} sees {} as {:?}, {:?} in a calm cluster", peer.id, peer.presence, peer.unfit)
        })?;
    }
    Ok(())
}
