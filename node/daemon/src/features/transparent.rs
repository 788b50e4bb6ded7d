//! Keeps the rules in the kernel that deliver the servers' responses to proxied services with `transparent`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::{Fault, Severity};
use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, DataPath};
use cygnet_netlink::netfilter::forward::RulesetChanges;
use cygnet_netlink::netfilter::transparent::ResponseRules;
use cygnet_netlink::network::kernel::{Changes, Kernel};
use cygnet_netlink::process::privilege::Privilege;
use parking_lot::Mutex;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;

const WHAT: &str = "the rules for `transparent` cannot be installed";
const NO_RULES: Fault = Fault::warning("node", WHAT, "load the kernel module nft_socket");

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Routes or rules that change all the time must not keep the task busy.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// `None` until a service needs the rules.
#[derive(Default)]
pub(crate) struct Transparent(Mutex<Option<ResponseRules>>);

impl Transparent {
    /// Runs until it is dropped.
    async fn run(self: Arc<Self>, node: Arc<NodeContext>) {
        let mut running = node.running.clone();
        // From then on the rules stay, because connections outlast their service.
        let mut is_running = running.wait_for(|it| !servers_of(&it.cluster).is_empty()).await.is_ok();
        let mut changes = None;
        while is_running {
            let servers = servers_of(&running.borrow_and_update().cluster);
            let error = tokio::select! {
                changed = running.changed() => {
                    is_running = changed.is_ok();
                    continue;
                }
                Err(error) = self.maintain(&node, &servers, &mut changes) => error,
            };
            // CAP_NET_RAW is enough for a user who has set the rules by hand.
            if error.kind() == ErrorKind::PermissionDenied {
                node.events.record(Severity::Warning, "node", WHAT, Privilege::NetAdmin.explain(&error));
                break;
            }
            node.events.set_fault(&NO_RULES, (!servers.is_empty()).then_some(error));
            changes = None;
            sleep(RETRY_DELAY).await;
        }
        std::future::pending::<()>().await;
    }

    /// Installs the rules, and restores them when a firewall or a network manager has deleted them.
    async fn maintain(
        &self,
        node: &NodeContext,
        servers: &BTreeSet<SocketAddr>,
        changes: &mut Option<(RulesetChanges, Changes)>,
    ) -> io::Result<Infallible> {
        let (firewall, routing) = match changes {
            Some(both) => both,
            None => changes.insert((RulesetChanges::open()?, Kernel::watch()?)),
        };
        loop {
            block_in_place(|| self.apply(servers))?;
            node.events.resolve(&NO_RULES);
            sleep(CHECK_INTERVAL_MIN).await;
            tokio::select! {
                changed = firewall.changed() => changed?,
                changed = routing.changed() => changed?,
            }
        }
    }

    fn apply(&self, servers: &BTreeSet<SocketAddr>) -> io::Result<()> {
        match &mut *self.0.lock() {
            Some(rules) => rules.apply(servers),
            none => none.insert(ResponseRules::open()?).apply(servers),
        }
    }
}

impl Lifecycle for Transparent {
    const NAME: &'static str = "transparent";
    type UpgradeData = ();

    fn upgrade_data(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        let rules = self.0.lock().take();
        if let Some(rules) = rules.filter(|_| end == End::Stop)
            && let Err(error) = block_in_place(|| rules.remove())
        {
            tracing::warn!(%error, "cannot remove the rules for `transparent`");
        }
    }
}

fn servers_of(cluster: &ClusterConfig) -> BTreeSet<SocketAddr> {
    let services = cluster.services.iter().filter(|it| it.transparent && it.data_path() != DataPath::Kernel);
    services.flat_map(all_servers).filter_map(|server| server.address.inet()).collect()
}

pub(crate) fn start_tasks(tasks: &mut Tasks, transparent: Arc<Transparent>) {
    tasks.spawn_in_charge(transparent.run(tasks.node()));
}
