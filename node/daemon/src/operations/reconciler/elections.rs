//! Passes this node's readiness, its peers and the virtual addresses to the elections.

use std::sync::Arc;

use cygnet_base::vip::VipSettings;
use cygnet_ha::vip::driver::Cluster;

use crate::features::cluster::catch_up::CATCHING_UP;
use crate::features::cluster::{fitness, membership};
use crate::features::forward::ForwardState;
use crate::features::node_check::peers;
use crate::features::node_mode::file::Drained;
use crate::features::node_mode::watching;
use crate::shared::context::NodeContext;
use crate::shared::running::Running;
use crate::shared::view::{ClusterView, Presence};

pub(super) struct Elections {
    node: Arc<NodeContext>,
    forward: Arc<ForwardState>,
    /// The nodes that were last passed on.
    neighbours: Option<Cluster>,
    /// The virtual addresses of the running version.
    pub(super) vips: Vec<VipSettings>,
}

impl Elections {
    pub(super) fn new(node: Arc<NodeContext>, forward: Arc<ForwardState>) -> Self {
        Self { node, forward, neighbours: None, vips: Vec::new() }
    }

    /// `watches`: this node is set to coexist.
    pub(super) fn configure(&self, watches: bool) {
        let Some(handle) = &self.node.vips else { return };
        let vips = self.vips.iter().cloned();
        handle.configure(if watches { vips.map(watching::settings).collect() } else { vips.collect() });
    }

    /// Passes changes of the cluster's members to the elections.
    pub(super) fn update_members(&mut self) {
        let Some(vips) = &self.node.vips else { return };
        // None if this node was removed: it holds no addresses then, and needs no peers.
        let Some(cluster) = membership::neighbours(&self.node.log.status()) else { return };
        if self.neighbours.as_ref() != Some(&cluster) {
            vips.set_cluster(cluster.clone());
            self.neighbours = Some(cluster);
        }
    }

    /// Returns whether the readiness, its reason or the backlogs have changed.
    pub(super) fn update_readiness(
        &self,
        running: &mut Running,
        drained: Option<&Drained>,
        caught_up: bool,
    ) -> bool {
        self.node.set_running_version(running.version);
        let view = self.node.view();
        running.drained = drained.is_some() && !view.is_removed;
        let unlisted = why_unlisted(running, &view);
        self.node.events.set_fault(&peers::UNLISTED, unlisted.as_ref());
        let barred = fitness::exclusion(&view).map(str::to_owned).or_else(|| drained.map(Drained::reason));
        let (ready, reason) = match (barred, running.readiness()) {
            (Some(reason), _) => (false, reason),
            (None, (true, _)) if !caught_up => (false, CATCHING_UP.to_owned()),
            // Until the rules are installed, the kernel would reset the clients of a forwarded service.
            (None, (true, _)) if self.forward.is_starting() => {
                (false, "waits for the rules in the kernel".to_owned())
            }
            (None, readiness) => unlisted.map_or(readiness, |why| (false, why)),
        };
        let has_changed = (ready, &reason) != (running.ready, &running.ready_reason);
        if let Some(vips) = &self.node.vips {
            vips.set_one_way_peers(view.one_way_peers());
            if has_changed {
                // A node that watches is in no election, and the clients of an address here are another program's.
                vips.set_ready(ready || running.watches, &reason);
            }
        }
        (running.ready, running.ready_reason) = (ready, reason);
        let before = std::mem::replace(&mut running.backlogs, fitness::backlogs(&view, caught_up));
        has_changed || before != running.backlogs
    }
}

fn why_unlisted(running: &Running, view: &ClusterView) -> Option<String> {
    let present =
        view.balancers().filter(|peer| matches!(peer.presence, Presence::Connected | Presence::Upgrading));
    let reports = present.filter_map(|peer| peer.last_report.as_deref());
    peers::reason_to_yield(&running.cluster.vips, running.address_check.own.as_ref()?, reports)
}
