//! Which node renews a certificate. Pure.

use std::sync::Arc;

use cygnet_base::events::EventLog;
use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::vip::{Role, VipView};

use super::wanted::Wanted;
use crate::shared::view::{ClusterView, Peer};
use crate::types::report::Phase;

/// The inputs of one step of the ACME core.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    pub now: Time,
    /// Seconds since 1970.
    pub unix: i64,
    pub view: &'a ClusterView,
    pub vips: &'a [VipView],
    /// The running configuration, and whether it is the newest one that this node's log has.
    pub cluster: &'a Arc<ClusterConfig>,
    pub is_current: bool,
    /// Whether a challenge can reach this node: it is no witness, and does not only watch.
    pub listens: bool,
    pub events: &'a EventLog,
}

impl Inputs<'_> {
    /// Whether this process acts for a node that may renew.
    pub(super) fn is_ready(&self) -> bool {
        self.listens && self.view.phase != Phase::Starting && !self.view.is_removed
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.view.leader.is_some()
    }

    pub(super) fn holds(&self, vip: &str) -> bool {
        self.vips.iter().any(|view| view.name == vip && view.role == Role::Active)
    }

    /// Whether another node with traffic is connected and fit.
    pub(super) fn has_fit_peer(&self) -> bool {
        self.view.balancers().any(Peer::is_fit)
    }

    /// Whether this node makes an attempt that the usual node leaves to a standby: the fit one with the lowest id does.
    pub(super) fn is_delegate(&self, wanted: &Wanted) -> bool {
        let is_holder = |peer: &&Peer| {
            let role = peer.report().zip(wanted.vip.as_ref()).and_then(|(report, vip)| report.roles.get(vip));
            role == Some(&Role::Active)
        };
        let usual = self.view.balancers().find(is_holder).map(|peer| peer.id).or(self.view.designated());
        let precedes = |peer: &Peer| peer.is_fit() && peer.id < self.view.id && Some(peer.id) != usual;
        self.view.unfit.is_none() && !self.renews(wanted) && !self.view.balancers().any(precedes)
    }

    /// Whether this node usually renews a certificate: the holder of its address does, because the authority connects
    /// to that node. If it has no address, or no member holds it, the designated node does.
    pub(super) fn renews(&self, wanted: &Wanted) -> bool {
        let Some(vip) = &wanted.vip else { return self.view.is_designated() };
        let is_standby =
            |peer: &Peer| peer.report().is_some_and(|it| it.roles.get(vip) != Some(&Role::Active));
        // A node without a log is designated for itself, but needs no certificate for an address that it does not hold.
        let yields = self.view.unfit.is_some() && self.has_fit_peer();
        self.holds(vip) || (self.view.is_designated() && !yields && self.view.balancers().all(is_standby))
    }
}
