//! Decides when a node joins the elections after its start, and whether it is only their last resort. Pure.
//!
//! An unfit node stays ready: old services are better than none. It yields to the peers that are fitter, which are those
//! with a newer configuration, or with the same one and a log that works. So of two nodes at most one yields, and none
//! if they have the same fault.

#[cfg(test)]
mod tests;

use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use cygnet_ha::time::Time;
use cygnet_ha::vip::fitness::{Handicap, LogState};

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

/// The handicap of an unfit node in the elections. A single balancer has none: no other one could be fitter.
///
/// A new process knows only from the others' reports whether it is outdated. Until then it yields to none, and preempts none.
#[must_use]
pub fn handicap(view: &ClusterView) -> Option<Handicap> {
    let Some(unfit) = view.unfit.as_ref().filter(|_| view.balancers().next().is_some()) else {
        let is_unknown = view.balancers().any(|peer| peer.last_report.is_none() && peer.is_expected());
        return is_unknown
            .then(|| Handicap { why: "it waits for the other nodes".to_owned(), fitter: [].into() });
    };
    let own = standing(view.version, Some(unfit));
    // A peer keeps its standing through a restart or an upgrade.
    let is_fitter = |peer: &&Peer| {
        let report = peer.last_report.as_ref().filter(|_| peer.presence != Presence::Lost);
        report.is_some_and(|it| standing(it.config_version, peer.unfit.as_ref().or(it.unfit.as_ref())) > own)
    };
    let fitter = view.balancers().filter(is_fitter).map(|peer| peer.id).collect();
    let why = match unfit {
        Unfit::Behind { .. } => "its configuration is outdated",
        Unfit::LogStopped { .. } | Unfit::Other => "its log has stopped",
    };
    Some(Handicap { why: why.to_owned(), fitter })
}

#[must_use]
pub fn log_state(view: &ClusterView) -> LogState {
    LogState { version: view.version, has_quorum: view.leader.is_some() }
}

/// Orders the nodes: the running version, and whether the log works.
fn standing(version: u64, unfit: Option<&Unfit>) -> (u64, bool) {
    (version, matches!(unfit, None | Some(Unfit::Behind { .. })))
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
