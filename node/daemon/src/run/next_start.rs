//! Predicts whether this node would start with its files as they are now. Only the node knows what its user may read.

use std::path::Path;
use std::sync::Arc;

use cygnet_config::model::{ClusterConfig, Service, TlsConnect};
use cygnet_config::shared_files::with_copies;
use cygnet_config::{Problem, all_servers};

use super::layout::Layout;
use super::read_node;
use super::standalone::Reloader;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::task;
use crate::features::certificates::reload::record_reload;
use crate::features::cluster::identity;
use crate::shared::context::{NodeContext, Traffic};

/// Fails with [`ErrorCode::Invalid`] if the next start would fail, or the node would lack a file after it.
pub(super) async fn check(
    layout: Layout,
    reloader: &Reloader,
    traffic: Option<Arc<Traffic>>,
) -> Result<(), ApiError> {
    let node = Arc::clone(&reloader.configuration.node);
    let next = if layout.is_standalone {
        with_copies(reloader.rehearse_own_files().await?, &node.config.state_dir)
    } else {
        // A member starts with the stored configuration.
        Arc::clone(&node.running.borrow().configured)
    };
    let source = reloader.file.path().to_owned();
    let checked = task::spawn_blocking(move || {
        check_node_file(&layout)?;
        traffic.map_or(Ok(()), |traffic| check_files_in_use(&node, &traffic, &next, &source))
    });
    checked.await.map_err(|error| ApiError::new(ErrorCode::Error, error.to_string(), ""))?
}

/// A standalone node starts as a member as soon as it has a node file.
fn check_node_file(layout: &Layout) -> Result<(), ApiError> {
    if layout.is_standalone && layout.node_file.symlink_metadata().is_err() {
        return Ok(());
    }
    let Err(error) = read_node(&layout.node_file).and_then(identity::complete) else { return Ok(()) };
    let mut remedy = String::new();
    if layout.is_standalone {
        remedy = format!(
            "rename {}, unless this node is to become a member of a cluster",
            layout.node_file.display()
        );
    }
    let what = format!("the next start would fail: {error:#}").replace('\n', "; ");
    Err(ApiError::new(ErrorCode::Invalid, what, remedy))
}

/// A reload keeps the former version of a file that has become unusable, and a start has none.
fn check_files_in_use(
    node: &NodeContext,
    traffic: &Traffic,
    next: &ClusterConfig,
    source: &Path,
) -> Result<(), ApiError> {
    let reloaded = traffic.registry.refresh_files();
    record_reload(&node.events, &reloaded);
    let running = Arc::clone(&node.running.borrow());
    let mut unusable = reloaded.unusable;
    // A TLS file that was never loaded has no former version to refresh.
    for fault in running.faults.iter().filter(|fault| !fault.kept) {
        unusable.entry(fault.service.to_string()).or_insert_with(|| fault.text.clone());
    }
    let before = running.configured.services_by_name();
    let mut problems = Vec::new();
    for service in &next.services {
        if let Some(why) = unusable.get(&service.name)
            && before.get(service.name.as_str()).is_some_and(|before| keeps_files(before, service))
        {
            problems.push(Problem::new(
                &source.display().to_string(),
                format!("service[{}]", service.name),
                why.as_str(),
                "",
            ));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let remedy = "correct these files before a restart, which loses their former versions".to_owned();
    Err(ApiError { remedy, ..ApiError::invalid(problems) })
}

/// Whether a service still names all its files. Otherwise the edit may have removed the unusable one.
fn keeps_files(before: &Service, after: &Service) -> bool {
    before.tls == after.tls
        && before.loaded_files().all(|(_, _, path)| after.loaded_files().any(|(_, _, kept)| kept == path))
        && towards_servers(before).all(|tls| towards_servers(after).any(|kept| kept == tls))
}

fn towards_servers(service: &Service) -> impl Iterator<Item = &TlsConnect> {
    let of_check = service.check.iter().flat_map(|check| &check.tls);
    all_servers(service).filter_map(|server| server.tls.as_deref()).chain(of_check)
}
