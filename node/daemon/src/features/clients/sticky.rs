//! Replicates sticky clients to the other nodes. Nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::consensus;
use cygnet_ha::state::ClientRecord;
use cygnet_traffic::clients::{ClientEntry, ClientTable};

/// How long changes are batched. Many connections of one client within this time yield one log entry.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of entries that are taken from the table at once. At 20 ms that is 200,000 a second, more than the
/// workers can create.
const BATCH_MAX: usize = 4096;

/// Replicates changes of the client table to the other nodes. Runs until it is dropped.
pub(crate) async fn share_clients(clients: Arc<ClientTable>, log: consensus::Handle) {
    loop {
        clients.changed().await;
        let changes = clients.changes(BATCH_MAX);
        if !changes.is_empty() {
            log.offer_clients(changes.into_iter().map(to_log_entry).collect());
        }
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

fn to_log_entry(entry: ClientEntry) -> ClientRecord {
    ClientRecord { service: entry.service, client: entry.client, server: entry.server, seen: entry.seen }
}
