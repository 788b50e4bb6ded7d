//! The tests of a change that need a running node, from the cheapest to the most costly.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cygnet_config::finding::{Cause, Finding, Kind, worsened};
use cygnet_config::model::{ClusterConfig, SharedFile};
use cygnet_config::removal::other_authority;
use cygnet_config::shared_files::{used, with_copies, with_paths};
use cygnet_config::{PROBLEMS_MAX, interruptions};
use cygnet_ha::state::FileContents;
use cygnet_traffic::plan::served_secrets;

use super::{Change, Examined, Origin, on_nodes};
use crate::base::api::ApiResult;
use crate::base::costly::aside;
use crate::base::task;
use crate::features::dns;
use crate::operations::configuration::preflight::{self, check_change, with_real_file};
use crate::operations::configuration::shared_files::warnings::no_longer_shared;
use crate::operations::configuration::shared_files::{access, contents};
use crate::operations::configuration::{ConfigManager, addresses_in_use, drains, lint, lockouts};
use crate::types::configuration::{ConfigText, Depth, PeerCheck};

pub(crate) async fn examine(manager: &ConfigManager, change: &Change, depth: Depth) -> ApiResult<Examined> {
    let mut findings = of_state(manager, change);
    if depth == Depth::Text {
        return Ok(Examined { findings, peers: Vec::new() });
    }
    // A text that runs is never refused, unless the preflight is all that the caller wants.
    let needs_preflight = change.is_changed || depth == Depth::Preflight;
    let peers = if needs_preflight { preflight(manager, change).await? } else { Vec::new() };
    // The other tests read the files that the text names, and send its passwords. The preflight may have forbidden that.
    if peers.iter().any(|peer| peer.objection.is_some()) {
        return Ok(Examined { findings, peers });
    }
    findings.extend(aside(|| of_files(manager, change)));
    if depth == Depth::Full {
        findings.extend(aside(|| of_sources(manager, change)));
        if change.old != change.new {
            findings.extend(aside(|| lockouts::findings(manager, change)));
            let (in_use, on_nodes) =
                tokio::join!(in_use(manager, change), on_nodes::everywhere(manager, change));
            findings.extend(in_use);
            findings.extend(on_nodes);
        }
    }
    Ok(Examined { findings, peers })
}

/// What the change means for the state of the cluster: its elections, certificates and drains.
fn of_state(manager: &ConfigManager, Change { old, new, .. }: &Change) -> Vec<Finding> {
    let node = &manager.node;
    let mut findings = Vec::from_iter(other_authority(old, new, &manager.acme.issuers()));
    let replicated = Arc::clone(&node.replicated.borrow());
    let running = Arc::clone(&node.running.borrow());
    findings.extend(drains::findings(old, new, &running.cluster, &replicated));
    let interruptions = interruptions::warnings(&node.config, old, new);
    findings
        .extend(interruptions.into_iter().map(|what| Finding::general(Cause::InterruptsAddress, what, "")));
    if !node.log.encrypts_files() {
        let unencrypted = contents::unencrypted_passwords(old, new);
        findings
            .extend(unencrypted.into_iter().map(|what| Finding::general(Cause::UnencryptedHashes, what, "")));
    }
    if !node.config.standalone {
        findings
            .extend(no_longer_shared(old, new).map(|what| Finding::general(Cause::NoLongerShared, what, "")));
    }
    findings
}

/// What the files alone prove. Blocks on them.
fn of_files(manager: &ConfigManager, change: &Change) -> Vec<Finding> {
    let state_dir = &manager.node.config.state_dir;
    let old = with_copies(Arc::clone(&change.old), state_dir);
    let new = with_copies(Arc::clone(&change.new), state_dir);
    let mut findings = lint::findings(&new);
    if !findings.is_empty() {
        findings = worsened(findings, &lint::findings(&old));
    }
    findings.extend(cygnet_traffic::plan::emptied_lists(&new, &old));
    findings.extend(served_sources(change));
    findings.sort_by_key(|finding| Reverse(finding.kind));
    findings.truncate(PROBLEMS_MAX);
    // A remedy can be a line to paste, which must not name the node's copy of a shared file.
    for file in used(&change.new) {
        let Some(copy) = file.copy_in(state_dir) else { continue };
        for Finding { problem, .. } in &mut findings {
            problem.remedy =
                problem.remedy.replace(&*copy.to_string_lossy(), &file.without_digest().to_string());
        }
    }
    // A stored version has run, and cannot be corrected. So the way back must stay open.
    if change.origin == Origin::Rollback {
        findings.iter_mut().for_each(|finding| finding.kind = finding.kind.min(Kind::Harm));
    }
    findings
}

/// The nodes' copies of shared files are out of reach, but a rule may serve the directory from which they were read.
fn served_sources(change: &Change) -> Vec<Finding> {
    let sources = &change.config.sources;
    let is_remote = matches!(change.origin, Origin::Command { remote: Some(_) });
    let locate = |file: SharedFile<'_>| match sources.get(file.name) {
        Some(source) if !is_remote => Some(PathBuf::from(&source.path)),
        _ => Some(PathBuf::from(file.name)).filter(|path| path.is_absolute()),
    };
    if used(&change.new).is_empty() {
        return Vec::new();
    }
    let mut served = served_secrets(&with_paths(&change.new, locate));
    if served.is_empty() {
        return served;
    }
    // Local files have their findings already.
    let of_local_files = served_secrets(&change.new);
    served.retain(|finding| !of_local_files.contains(finding));
    worsened(served, &served_secrets(&with_paths(&change.old, locate)))
}

/// What the change undoes of earlier ones. Blocks on the disk.
fn of_sources(manager: &ConfigManager, change: &Change) -> Vec<Finding> {
    let Change { config, old, new, .. } = change;
    let mut findings = access::findings(&manager.node, old, new, &config.files, change.is_trial);
    if let Origin::Command { remote } = &change.origin {
        findings.extend(manager.bases.review(remote.as_deref(), config));
    }
    findings
}

/// A node that coexists takes no address.
async fn in_use(manager: &ConfigManager, change: &Change) -> Vec<Finding> {
    if manager.node.running.borrow().watches {
        return Vec::new();
    }
    addresses_in_use::findings(&manager.node.config, &change.old, &change.new).await
}

/// Has every node check whether it could run the text. This node is listed only if it objects.
async fn preflight(manager: &ConfigManager, change: &Change) -> ApiResult<Vec<PeerCheck>> {
    let ConfigText { text, file, files, .. } = &change.config;
    let node = &manager.node;
    let running = match change.origin {
        // Nothing runs yet, but only what the edit has added may stop it.
        Origin::Start => with_copies(Arc::clone(&change.old), &node.config.state_dir),
        _ => Arc::clone(&node.running.borrow().configured),
    };
    let of_names = dns::objection(&manager.names, text, &running).await;
    let files = manager.file_contents(&change.new, files)?;
    let sealed = node.log.seal_files(&files)?;
    let (results, own) =
        tokio::join!(node.log.preflight(text, sealed), own_objection(manager, change, running, files));
    let mut results: HashMap<_, _> = results.into_iter().collect();
    results.extend(own.or(of_names).map(|objection| (node.config.name.clone(), Err(objection))));

    let status = node.log.status();
    // Without a quorum, that is the reason to name.
    let older = if status.quorum { node.log.older_members() } else { Vec::new() };
    let mut checks = Vec::new();
    for name in status.members.into_iter().map(|member| member.name) {
        let result = results.remove(&name);
        let is_here = name == node.config.name;
        if is_here && result.is_none() {
            continue;
        }
        let check = PeerCheck {
            reached: result.is_some(),
            objection: result.and_then(Result::err).map(|objection| with_real_file(&objection, file, text)),
            is_older: older.contains(&name),
            node: name,
        };
        checks.insert(if is_here { 0 } else { checks.len() }, check);
    }
    Ok(checks)
}

async fn own_objection(
    manager: &ConfigManager,
    change: &Change,
    running: Arc<ClusterConfig>,
    files: FileContents,
) -> Option<String> {
    let node = Arc::clone(&manager.node.config);
    let kept = Arc::clone(&manager.kept);
    let text = change.config.text.clone();
    let inputs = preflight::Inputs {
        elsewhere: addresses_elsewhere(manager),
        is_first_start: change.origin == Origin::FirstStart,
    };
    let checked = task::spawn_blocking(move || check_change(&node, &running, &kept, &text, &files, &inputs));
    checked.await.unwrap_or_else(|error| Err(error.to_string())).err()
}

/// The real addresses of all other nodes that carry traffic; `None` if one of them has not reported them.
fn addresses_elsewhere(ConfigManager { node, .. }: &ConfigManager) -> Option<Vec<IpAddr>> {
    let members = node.log.status().members;
    let others = members.iter().filter(|member| member.name != node.config.name && !member.witness);
    let addresses: Option<Vec<_>> =
        others.map(|member| node.report_of(member.id)?.addresses.clone()).collect();
    Some(addresses?.concat())
}
