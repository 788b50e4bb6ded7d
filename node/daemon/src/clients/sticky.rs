//! Replicates sticky clients to the other nodes. Nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::consensus;
use cygnet_ha::state::ClientFact;
use cygnet_traffic::clients::{ClientEntry, ClientTable};

/// How long changes are gathered while there are some: many connections of one client within this time make
/// one entry.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check while there are none. A node without traffic is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of entries that are taken from the table at once. At 20 ms that is 200,000 a second, more than the
/// workers can make.
const BATCH_MAX: usize = 4096;

/// Runs until it is dropped.
pub(crate) async fn share_clients(clients: Arc<ClientTable>, log: consensus::Handle) {
    loop {
        let changes = clients.changes(BATCH_MAX);
        let wait = if changes.is_empty() { POLL_INTERVAL } else { BATCH_INTERVAL };
        if !changes.is_empty() {
            log.offer_clients(changes.into_iter().map(fact).collect());
        }
        tokio::time::sleep(wait).await;
    }
}

fn fact(entry: ClientEntry) -> ClientFact {
    ClientFact { service: entry.service, client: entry.client, server: entry.server, seen: entry.seen }
}
