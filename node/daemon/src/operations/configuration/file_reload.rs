//! Has nodes read their changed certificates and other local files at once, for `config apply` and for a reload.
//!
//! Each node also does so every few seconds. But only a command that waits for the result can report an unusable file.

use std::sync::Arc;
use std::time::Duration;

use cygnet_traffic::plan::empty_files;
use tokio::time::timeout;

use super::ConfigManager;
use crate::features::certificates::reload::publish;
use crate::shared::context::Traffic;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::configuration::{FilesReloaded, ReloadFiles};
use crate::types::findings::named;

/// How long the command waits for the disk of a node.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Reloads the files of this node, and on request those of the others.
pub(crate) async fn run(manager: &ConfigManager, request: ReloadFiles) -> FilesReloaded {
    let of_peers = async {
        if !request.all_nodes {
            return Vec::new();
        }
        let body =
            |done| if let PeerResponse::FilesReloaded(unusable) = done { Some(unusable) } else { None };
        manager.peers.broadcast(None, PeerRequest::ReloadFiles, TIMEOUT, body).await
    };
    let (own, of_peers) = tokio::join!(timeout(TIMEOUT, here(manager)), of_peers);
    let mut reloaded = FilesReloaded::default();
    let name = manager.node.config.name.clone();
    match own {
        Ok(unusable) => reloaded.unusable.extend(unusable.map(|what| (name, what))),
        Err(_) => _ = reloaded.unchecked.insert(name, format!("reading them took more than {TIMEOUT:?}")),
    }
    for response in of_peers {
        match response {
            Ok(response) => reloaded.unusable.extend(response.body.map(|what| (response.node, what))),
            Err(silent) => _ = reloaded.unchecked.insert(silent.node, silent.why),
        }
    }
    reloaded
}

/// Describes the files that fail clients on this node, now or after a restart.
///
/// An emptied file is in effect before any change, so no refusal could help. But the command must not report success.
pub(crate) async fn here(manager: &ConfigManager) -> Option<String> {
    let node = Arc::clone(&manager.node);
    let expiry = Arc::clone(&manager.expiry);
    let reload = move |traffic: &Traffic| {
        let reloaded = traffic.registry.refresh_files();
        publish(&node, &expiry, &reloaded);
        let running = Arc::clone(&node.running.borrow().configured);
        (reloaded.unusable, empty_files(&running))
    };
    let (unusable, empty) = Traffic::blocking(manager.traffic.as_ref(), reload).await?;
    let mut faults = Vec::from_iter(
        empty.first().map(|first| format!("{}; {}", first.problem.what, first.problem.remedy)),
    );
    if let Some(why) = unusable.values().next() {
        let services = named(&Vec::from_iter(unusable.keys()));
        faults.push(format!(
            "a file of {services} is unusable: {why}; any former version stays in use, but only until a restart"
        ));
    }
    (!faults.is_empty()).then(|| faults.join("; and "))
}
