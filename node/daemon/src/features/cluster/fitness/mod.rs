//! Decides when a node joins the elections after its start, and whether it is only their last resort. Pure.
//!
//! An unfit node stays ready: old services are better than none. Its backlog counts in the ranking.

#[cfg(test)]
mod tests;

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::spread::LogState;
use cygnet_ha::vip::ranking::Backlog;
use cygnet_ha::vip::ranking::fitness::{Backlogs, CheckState};

use crate::shared::view::{CONNECT_TIME, ClusterView, Peer, Presence};
use crate::types::findings::VIP;
use crate::types::report::Unfit;

/// Whether a node that has just started may stop waiting for the log. Until then it holds no address: by now one may
/// belong to another machine, or have another router id.
///
/// `is_confirmed`: a quorum has confirmed this node's state. `election_delay`: how long the elections listen before they
/// take an address.
#[must_use]
pub fn has_caught_up(now: Time, view: &ClusterView, is_confirmed: bool, election_delay: Duration) -> bool {
    // A node that reaches no other one waits while its elections listen, so that a power cut costs no more time.
    let overlap = if view.peers.iter().any(|peer| peer.has_link) { Duration::ZERO } else { election_delay };
    view.peers.is_empty()
        || (is_confirmed && view.unfit.is_none())
        || now.since(Time::ZERO) >= CONNECT_TIME.saturating_sub(overlap)
}

/// Why this node must hold no address, not even as the last resort.
#[must_use]
pub fn exclusion(view: &ClusterView) -> Option<&'static str> {
    view.is_removed.then_some("this node was removed from the cluster")
}

/// How far each balancer is behind the log.
///
/// A node that cannot know whether it is outdated yields to none, and preempts none.
#[must_use]
pub fn backlogs(view: &ClusterView, has_caught_up: bool) -> Backlogs {
    let log = LogState { version: view.version, has_quorum: view.leader.is_some() };
    // With a backlog, the node would go on yielding for a while after it has caught up.
    if !has_caught_up {
        return Backlogs { state: Some(CheckState::Pending), log, ..Backlogs::default() };
    }
    // A peer keeps its backlog through a restart or an upgrade.
    let peers = view.balancers().filter(|peer| peer.presence != Presence::Lost).filter_map(|peer| {
        let report = peer.last_report.as_ref()?;
        Some((peer.id, report.config_version, peer.unfit.as_ref().or(report.unfit.as_ref())))
    });
    let newest = peers.clone().map(|(_, version, _)| version).fold(view.version, u64::max);
    // A fit node has none while a new version is on its way.
    let backlog = |version: u64, unfit: &Unfit| Backlog {
        versions: newest - version,
        is_stopped: !matches!(unfit, Unfit::Behind { .. }),
    };
    let own = view.unfit.as_ref().filter(|_| view.balancers().next().is_some());
    let peers = peers.filter_map(|(id, version, unfit)| match unfit {
        Some(unfit) => Some((id, backlog(version, unfit))),
        // An unfit node must not yield to an older configuration.
        None => own.map(|_| (id, Backlog { versions: newest - version, is_stopped: false })),
    });
    Backlogs {
        own: own.map(|unfit| backlog(view.version, unfit)).unwrap_or_default(),
        peers: peers.collect(),
        state: own.map(|_| CheckState::Fails).or(may_be_outdated(view).then_some(CheckState::Pending)),
        log,
    }
}

/// Whether another node runs, or is expected to, and this one cannot compare configurations with it: this process has
/// just started, or its links work in one direction only.
fn may_be_outdated(view: &ClusterView) -> bool {
    let awaits_report = view.balancers().any(|peer| peer.last_report.is_none() && peer.is_expected());
    let is_connected = view.peers.iter().any(|peer| peer.presence == Presence::Connected);
    // The survivor of a recovery leads alone.
    let knows_newest = is_connected || view.leader == Some(view.id);
    awaits_report || (!knows_newest && !view.one_way_peers().is_empty())
}

/// The services that a node with a newer configuration cannot serve, and that this node does not even know. They count
/// as lost here too, or an outdated node would seem to serve more.
pub(crate) fn unknown_services<'v>(
    view: &'v ClusterView,
    cluster: &'v ClusterConfig,
) -> impl Iterator<Item = &'v String> {
    let newer =
        view.balancers().filter_map(Peer::report).filter(|report| report.config_version > view.version);
    let is_known = |name: &str| match name.strip_prefix(VIP) {
        Some(vip) => cluster.vips.iter().any(|known| known.name == vip),
        None => cluster.services.iter().any(|known| known.name == name),
    };
    newer
        .flat_map(|report| &report.unable)
        .flat_map(|it| it.services.keys())
        .filter(move |name| !is_known(name))
}
