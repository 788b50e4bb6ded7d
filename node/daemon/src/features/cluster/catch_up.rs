//! Waits for the log after a start, until [`has_caught_up`] lets the node join the elections.

use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::NodeConfig;
use tokio::sync::watch;
use tokio::time::sleep;

use super::fitness::has_caught_up;
use crate::shared::context::NodeContext;
use crate::shared::running::Running;

/// How often the decision is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many advertisements an election misses before it takes an address.
const SILENT_INTERVALS: u32 = 3;
/// A router with this priority takes its address at once (RFC 9568 section 6.4.1).
const OWNER_PRIORITY: u8 = 255;

/// The readiness reason of a node that is catching up.
pub(crate) const CATCHING_UP: &str = "waits for what the nodes have agreed on meanwhile";

/// Sets `caught_up` when the log is up to date, or is no longer waited for. Runs until it is dropped.
pub(crate) async fn wait(node: Arc<NodeContext>, caught_up: watch::Sender<bool>) {
    if !*caught_up.borrow() {
        catch_up(&node).await;
        caught_up.send_replace(true);
    }
    std::future::pending::<()>().await;
}

async fn catch_up(node: &NodeContext) {
    let confirmed = async {
        while node.log.agreed().await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let (mut confirmed, mut is_confirmed) = (std::pin::pin!(confirmed), false);
    loop {
        let delay = election_delay(&node.config, &node.running.borrow());
        if has_caught_up(node.now(), &node.view(), is_confirmed, delay) {
            return;
        }
        tokio::select! {
            () = &mut confirmed, if !is_confirmed => is_confirmed = true,
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// How long the elections listen before one of them takes an address.
fn election_delay(config: &NodeConfig, running: &Running) -> Duration {
    let owns = |name: &str| config.per_vip.get(name).is_some_and(|vip| vip.priority == Some(OWNER_PRIORITY));
    let vips = running.cluster.vips.iter();
    let each = vips.map(|vip| if owns(&vip.name) { Duration::ZERO } else { vip.interval * SILENT_INTERVALS });
    each.min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use cygnet_config::{parse_cluster, parse_node};

    use super::*;
    use crate::tests::fake::NODE;

    #[test]
    fn the_election_delay_follows_the_interval_and_is_zero_for_an_owner() {
        let vip = |interval: &str| {
            format!(
                "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n\
                 interval = \"{interval}\"\n"
            )
        };
        let listened = |node: &str, interval: &str| {
            let cluster = Arc::new(parse_cluster(&vip(interval), "c").unwrap());
            let running = Running { cluster, ..Running::default() };
            election_delay(&parse_node(node, "n").unwrap(), &running)
        };
        assert_eq!(listened(NODE, "1s"), Duration::from_secs(3));
        assert_eq!(listened(NODE, "100ms"), Duration::from_millis(300));
        let owner = format!("{NODE}\n[vip.www]\npriority = 255\n");
        assert_eq!(listened(&owner, "1s"), Duration::ZERO);
    }
}
