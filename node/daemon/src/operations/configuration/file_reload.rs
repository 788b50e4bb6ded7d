//! Has nodes read their changed certificates and other local files at once, for `config apply` and for a reload.
//!
//! Each node also does so every few seconds. But only a command that waits for the result can report an unusable file.

use std::sync::Arc;
use std::time::Duration;

use super::ConfigManager;
use crate::features::certificates::reload::record_reload;
use crate::shared::context::Traffic;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::configuration::{FilesReloaded, ReloadFiles};
use crate::types::findings::named;

/// How long the command waits for the disk of another node.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A node that does not respond is left out. Its status reports an unusable file within seconds.
pub(crate) async fn run(manager: &ConfigManager, request: ReloadFiles) -> FilesReloaded {
    let of_peers = async {
        if !request.all_nodes {
            return Vec::new();
        }
        let body =
            |done| if let PeerResponse::FilesReloaded(unusable) = done { Some(unusable) } else { None };
        manager.peers.broadcast(None, PeerRequest::ReloadFiles, TIMEOUT, body).await
    };
    let (own, of_peers) = tokio::join!(here(manager), of_peers);
    let of_peers = of_peers.into_iter().flatten().map(|response| (response.node, response.body));
    let all = of_peers.chain([(manager.node.config.name.clone(), own)]);
    FilesReloaded { unusable: all.filter_map(|(node, unusable)| Some((node, unusable?))).collect() }
}

/// Describes the files whose new content this node cannot use, if there are any.
pub(crate) async fn here(manager: &ConfigManager) -> Option<String> {
    let node = Arc::clone(&manager.node);
    let reload = move |traffic: &Traffic| {
        let reloaded = traffic.registry.refresh_files();
        record_reload(&node.events, &reloaded);
        reloaded.unusable
    };
    let unusable = Traffic::blocking(manager.traffic.as_ref(), reload).await?;
    let why = unusable.values().next()?;
    Some(format!("a changed file of {} is not in use: {why}", named(&Vec::from_iter(unusable.keys()))))
}
