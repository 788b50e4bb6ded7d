//! Keeps the rules in the kernel that deliver the servers' responses to proxied services with `transparent`.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, DataPath};
use cygnet_ha::events::{Fault, Severity};
use cygnet_netlink::netfilter::transparent::ResponseRules;
use cygnet_netlink::process::privilege::Privilege;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};

const WHAT: &str = "the rules for `transparent` cannot be installed";
const NO_RULES: Fault = Fault::warning("node", WHAT, "load the kernel module nft_socket");

/// A firewall that reloads deletes the rules, and connections stall until the next check.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// `None` until a service needs the rules.
#[derive(Default)]
pub(crate) struct Transparent(Mutex<Option<ResponseRules>>);

impl Transparent {
    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<NodeContext>) {
        let (mut running, mut is_needed) = (node.running.clone(), false);
        loop {
            let servers = servers_of(&running.borrow_and_update().cluster);
            // Connections outlast their service.
            is_needed |= !servers.is_empty();
            loop {
                match is_needed.then(|| block_in_place(|| self.apply(&servers))).and_then(Result::err) {
                    // CAP_NET_RAW is enough for a user who has set the rules by hand.
                    Some(error) if error.kind() == ErrorKind::PermissionDenied => {
                        node.events.record(
                            Severity::Warning,
                            "node",
                            WHAT,
                            Privilege::NetAdmin.explain(&error),
                        );
                        return std::future::pending().await;
                    }
                    error => node.events.set_fault(&NO_RULES, error.filter(|_| !servers.is_empty())),
                }
                match timeout(if is_needed { CHECK_INTERVAL } else { Duration::MAX }, running.changed()).await
                {
                    Ok(Ok(())) => break,
                    Ok(Err(_)) => return std::future::pending().await,
                    Err(_) => {}
                }
            }
        }
    }

    fn apply(&self, servers: &BTreeSet<SocketAddr>) -> io::Result<()> {
        match &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(rules) => rules.apply(servers),
            none => none.insert(ResponseRules::open()?).apply(servers),
        }
    }
}

impl Lifecycle for Transparent {
    const NAME: &'static str = "transparent";
    type HandOver = ();

    fn hand_over(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        let rules = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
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
