//! Finds the faults of an address that keepalived or ucarp moves: a holder without a serving Cygnet, and a node whose daemon
//! has ended. A holder outside of the cluster is tested in hold mode too.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Fault;
use cygnet_base::vip::Mode;
use cygnet_config::model::{ClusterConfig, Vip};
use cygnet_ha::vip::{Role, VipView};
use cygnet_netlink::sockets::stream::Origin;
use cygnet_traffic::health::probe::syn_probe;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::task;
use crate::features::cluster::former;
use crate::features::node_mode::other_daemon::{self, OtherDaemon};
use crate::features::probes::ports_of;
use crate::shared::context::NodeContext;
use crate::shared::tasks::Tasks;
use crate::shared::view::{ClusterView, Peer, Presence};
use crate::types::facts::{Facts, MemberFacts};
use crate::types::probes::Port;

const DAEMON_GONE: Fault =
    Fault::warning("node", "it cannot take the watched addresses over", "start keepalived or ucarp there");

const INTERVAL: Duration = Duration::from_secs(1);
/// A search for the daemon reads all of /proc. The pause after it is a tenth of the time without a daemon, up to this limit.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of ports of an address that are tested.
const PORTS_MAX: usize = 4;

pub(crate) fn start_tasks(tasks: &mut Tasks, unserved: watch::Sender<Vec<String>>) {
    tasks.spawn(run(tasks.node(), unserved));
}

/// Publishes the names of the addresses whose holder serves no client. Runs until it is dropped.
async fn run(node: Arc<NodeContext>, unserved: watch::Sender<Vec<String>>) {
    let mut daemon = DaemonWatch::default();
    let mut suspects = Vec::new();
    loop {
        node.beat.sleep(INTERVAL).await;
        let cluster = node.running.borrow().cluster.clone();
        let (view, views) = (node.view(), node.vip_views());
        let watches = cluster.vips.iter().any(|vip| vip.mode == Mode::Watch);
        let test = async |vip: &Vip| {
            let state = views.iter().find(|it| it.name == vip.name)?;
            if vip.mode != Mode::Watch && !is_tested_outsider(&node, vip, state, &view) {
                return None;
            }
            is_unserved(&cluster, vip, state, &view).await.then(|| vip.name.clone())
        };
        let mut failed: Vec<String> =
            join_all(cluster.vips.iter().map(test)).await.into_iter().flatten().collect();
        // A single failure may have met a move.
        let before = std::mem::replace(&mut suspects, failed.clone());
        failed.retain(|name| before.contains(name));
        unserved.send_replace(failed);

        let ended = if watches { daemon.ended().await } else { None };
        node.events.set_fault(&DAEMON_GONE, ended.map(|daemon| format!("{daemon} has ended")));
        if cluster.vips.is_empty() {
            drop(cluster);
            node.wait_for_vips().await;
        }
    }
}

/// The value of `NodeReport::lacks_daemon`.
pub(crate) fn lacks_daemon(node: &NodeContext) -> bool {
    node.events.is_open(&DAEMON_GONE)
}

/// Whether another node would take this address if this one gave it up.
#[must_use]
pub fn has_successor(facts: &Facts, vip: &str) -> bool {
    let others = facts.members.iter().filter(|member| !member.here);
    others.filter_map(MemberFacts::current_report).any(|report| {
        report.ready
            && report.roles.get(vip).is_some_and(|role| *role != Role::Down)
            && !report.lacks_daemon
            && !crate::compat::names_fault(report, DAEMON_GONE.what())
    })
}

/// Follows the process of keepalived or ucarp.
#[derive(Default)]
struct DaemonWatch {
    last_seen: Option<OtherDaemon>,
    missing_since: Option<Instant>,
    next_search: Option<Instant>,
}

impl DaemonWatch {
    /// A daemon that was never seen may be hidden from this process.
    async fn ended(&mut self) -> Option<&OtherDaemon> {
        if self.missing_since.is_none() && self.last_seen.as_ref().is_some_and(OtherDaemon::is_running) {
            return None;
        }
        let now = Instant::now();
        if self.next_search.is_none_or(|due| due <= now) {
            if let Some(found) = task::spawn_blocking(other_daemon::find).await.ok()? {
                *self = Self { last_seen: Some(found), ..Self::default() };
                return None;
            }
            let missing_for = self.missing_since.get_or_insert(now).elapsed();
            self.next_search = Some(now + (missing_for / 10).min(SEARCH_PAUSE_MAX));
        }
        self.last_seen.as_ref()
    }
}

/// Whether the holder of an address that this node could hold is known to be no member, and may be tested.
fn is_tested_outsider(node: &NodeContext, vip: &Vip, state: &VipView, view: &ClusterView) -> bool {
    let Some(holder) = state.holder else { return false };
    // Reports have no link-local addresses.
    let is_link_local = matches!(holder, IpAddr::V6(address) if address.is_unicast_link_local());
    let is_stranger = !is_link_local
        && view.balancers().all(|peer| {
            peer.last_report.iter().flat_map(|report| &report.addresses).any(|own| !own.contains(&holder))
        });
    // To respond, keepalived's host may send ARP from the address with its real MAC, which clients would learn.
    state.mode == Mode::Hold && is_stranger && !vip.virtual_mac || former::claimant(node, state).is_some()
}

/// A holder that sends no reports may only be cut off, or run another balancer, so its ports decide.
async fn is_unserved(cluster: &ClusterConfig, vip: &Vip, state: &VipView, view: &ClusterView) -> bool {
    let holds = |peer: &&Peer| {
        peer.last_report.as_ref().is_some_and(|it| it.roles.get(&vip.name) == Some(&Role::Active))
    };
    let reports = |peer: &Peer| matches!(peer.presence, Presence::Connected | Presence::Upgrading);
    let Some(holder) = state.holder.filter(|_| state.role == Role::Standby) else { return false };
    if view.balancers().filter(holds).any(reports) {
        return false;
    }
    let ports: BTreeSet<Port> = cluster.services.iter().flat_map(|service| ports_of(service, vip)).collect();
    let tcp = ports.iter().filter(|port| !port.udp).take(PORTS_MAX);
    let results = join_all(tcp.map(|port| timeout(INTERVAL, syn_probe(port.address, Origin::Kernel)))).await;
    if ports.is_empty() || results.iter().flatten().any(Result::is_ok) {
        return false;
    }
    let is_holder =
        |peer: &&Peer| peer.last_report.iter().flat_map(|it| &it.addresses).any(|own| own.contains(&holder));
    // Silence alone may be a firewall that admits only clients.
    results
        .iter()
        .flatten()
        .any(|result| result.as_ref().is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused))
        || view.balancers().filter(is_holder).any(Peer::has_stopped)
}
