//! Opens the TCP listeners of the remote API and of the metrics.

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::events::{EventLog, Fault};
use cygnet_netlink::sockets::occupant;
use tokio::net::TcpListener;
use tokio::time::sleep;

const NO_LISTENER: Fault = Fault::warning(
    "node",
    "cannot be served",
    "free the port, or correct the node file and restart; it is retried every second",
);

/// How often to retry an address that cannot be listened on: another process of this node may still use it,
/// or the address does not exist yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Number of failed attempts before a warning. An upgrade frees the address sooner.
const FAILURES_BEFORE_WARNING: u32 = 10;

/// Opens a TCP listener, and retries until that succeeds. `what` names its purpose and `key` its key in the node file,
/// for messages.
pub(crate) async fn listen(events: &EventLog, what: &str, address: SocketAddr, key: &str) -> TcpListener {
    let mut failed = 0;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                events.resolve_for(&NO_LISTENER, what);
                return listener;
            }
            Err(error) if failed == FAILURES_BEFORE_WARNING => {
                let error = occupant::explain(&error, address, false);
                events.raise_for(&NO_LISTENER, what, format!("{key} is {address}: {error}"));
            }
            Err(_) => {}
        }
        failed = (failed + 1).min(FAILURES_BEFORE_WARNING + 1);
        sleep(RETRY_INTERVAL).await;
    }
}
