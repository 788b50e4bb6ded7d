//! Tests a TCP server as soon as a forwarded connection to it has ended without a handshake.
//!
//! That end alone proves nothing, because any client can cause it.

use std::io;
use std::time::Duration;

use cygnet_netlink::sockets::stream::Origin;
use cygnet_traffic::health::probe::syn_probe;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::Upstream;
use crate::features::forward::Handles;
use crate::features::health::port_test::REFUSAL_TIMEOUT;

/// The pause between two rounds, which limits the tests that clients can cause.
const PAUSE: Duration = Duration::from_millis(100);
const CONCURRENT_MAX: usize = 128;

/// Runs until this future is dropped.
pub(crate) async fn run(handles: Handles) {
    let Handles { traffic, state, .. } = &handles;
    loop {
        state.has_unreplied.notified().await;
        let servers = std::mem::take(&mut state.shared.lock().unreplied);
        let plan = traffic.workers.plan();
        let mut tests = Vec::new();
        for (service, address) in servers {
            let upstream = Upstream::find(&plan, &service, address);
            // Without an alternative, a blacklisting would make the servers that are down a last resort.
            if let Some(upstream) = upstream.filter(|it| it.has_alternative()) {
                tests.push(test(&handles, upstream));
            }
        }
        stream::iter(tests).buffer_unordered(CONCURRENT_MAX).count().await;
        sleep(PAUSE).await;
    }
}

/// Silent servers are left to the checks.
async fn test(Handles { node, traffic, state, .. }: &Handles, upstream: Upstream<'_>) {
    let Ok(source) = upstream.server.source else { return };
    let origin = source.address().map_or(Origin::Kernel, Origin::Address);
    if let Ok(Err(error)) = timeout(REFUSAL_TIMEOUT, syn_probe(upstream.address, origin)).await
        && error.kind() == io::ErrorKind::ConnectionRefused
    {
        upstream.report_refusal(&node.events, traffic.workers.now());
        state.has_blacklisted.notify_one();
    }
}
