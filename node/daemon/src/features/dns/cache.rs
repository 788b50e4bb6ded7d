//! Resolves host names for health checks: those of Redis Sentinels, and those that they report.
//!
//! These are no servers, so the nodes need not agree on them. A check waits only for the first lookup of a name, and the
//! last addresses stay while DNS fails.

use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_config::model::Dns;
use cygnet_ha::state::names::NAMES_MAX;
use cygnet_traffic::health::probe::{HostLookup, Lookup};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::LookupFailure;
use super::driver::{LOOKUP_TIMEOUT, build_resolver};
use crate::base::task;
use crate::shared::context::NodeContext;

/// A name that no check has needed for this long is forgotten, such as that of a former primary.
const UNUSED_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Cache {
    node: Arc<NodeContext>,
    names: Mutex<HashMap<String, Entry>>,
}

struct Entry {
    next_lookup: Instant,
    result: watch::Sender<Option<Lookup>>,
}

impl Cache {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self { node, names: Mutex::default() }
    }

    /// Starts a lookup if one is due. `None` if there are too many names.
    fn subscribe(&self, name: &str) -> Option<watch::Receiver<Option<Lookup>>> {
        let now = Instant::now();
        let mut names = self.names.lock();
        names.retain(|_, entry| now < entry.next_lookup + UNUSED_MAX);
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            return None;
        }
        let new = || Entry { next_lookup: now, result: watch::Sender::new(None) };
        let entry = names.entry(name.to_owned()).or_insert_with(new);
        if entry.next_lookup <= now {
            entry.next_lookup = now + Dns::TTL_MIN;
            task::spawn(look_up(Arc::clone(&self.node), name.to_owned(), entry.result.clone()));
        }
        Some(entry.result.subscribe())
    }
}

async fn look_up(node: Arc<NodeContext>, name: String, result: watch::Sender<Option<Lookup>>) {
    let cluster = Arc::clone(&node.running.borrow().configured);
    let resolver = build_resolver(&node, &cluster).await;
    let found = resolver.resolve(&name, &ResolvedAddresses::default(), LOOKUP_TIMEOUT).await;
    let found = found.map(|found| found.resolved.iter().map(|entry| entry.address).collect());
    result.send_modify(|known| {
        if found.is_ok() || !matches!(known, Some(Ok(_))) {
            *known = Some(found.map_err(LookupFailure::reason));
        }
    });
}

impl HostLookup for Cache {
    fn addresses(&self, name: &str) -> Pin<Box<dyn Future<Output = Lookup> + Send>> {
        let result = self.subscribe(name);
        Box::pin(async move {
            let mut result = result.ok_or_else(|| format!("checks use more than {NAMES_MAX} host names"))?;
            let known = result.wait_for(Option::is_some).await.ok().and_then(|known| known.clone());
            known.ok_or("the lookup was cancelled")?
        })
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Cache").finish_non_exhaustive()
    }
}
