//! Keeps the stored content of single files where a refusal of the whole change would leave a fault in place: at the start
//! of a standalone node, and in a rollback. Blocks on the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_config::Problem;
use cygnet_config::model::{ClusterConfig, SharedFile};
use cygnet_config::shared_files::{rewrite, with_copies};
use cygnet_traffic::plan::{check_shared_trust, replaced_revocations};

use super::{contents, copies};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::types::configuration::ConfigText;

/// Files of a new configuration, each with the stored file that could take its place.
type Substitutes<'c> = BTreeMap<SharedFile<'c>, SharedFile<'c>>;

/// Keeps the revocation lists in use where those of `config` are worse, and returns their names.
pub(crate) fn keep_newer_lists(node: &NodeContext, config: &mut ConfigText) -> ApiResult<Vec<String>> {
    Ok(substitute(node, config, replaced_revocations, check_shared_trust)?.into_keys().collect())
}

fn substitute(
    node: &NodeContext,
    config: &mut ConfigText,
    candidates: for<'c> fn(&'c ClusterConfig, &'c ClusterConfig) -> Substitutes<'c>,
    judge: impl Fn(&ClusterConfig, &ClusterConfig) -> Vec<Problem>,
) -> ApiResult<BTreeMap<String, String>> {
    let state_dir = &node.config.state_dir;
    let replicated = Arc::clone(&node.replicated.borrow());
    let history = &replicated.configuration;
    let mut kept = BTreeMap::new();
    let Some(current) = history.current().filter(|it| !it.files.is_empty() && *it.text != *config.text)
    else {
        return Ok(kept);
    };
    let old = parsed::peek(&current.text).unwrap_or_default();
    // CAs and their lists are judged together, so one substitution can call for another.
    loop {
        let new = parsed::cluster(&config.text, &config.file).map_err(ApiError::invalid)?;
        let mut substitutes = candidates(&new, &old);
        substitutes.retain(|file, _| !kept.contains_key(file.name));
        if substitutes.is_empty() {
            return Ok(kept);
        }
        let files = contents::collect(&new, &config.files.0, history, |files| node.log.open_files(files))?;
        copies::write(state_dir, &new, &files).map_err(|why| ApiError::new(ErrorCode::Refused, why, ""))?;
        if let Err(why) = copies::restore(node, current, &old) {
            tracing::warn!("{why}");
            return Ok(kept);
        }
        let problems =
            judge(&with_copies(Arc::clone(&new), state_dir), &with_copies(Arc::clone(&old), state_dir));
        let mut values = BTreeMap::new();
        for (file, stored) in substitutes {
            if let Some(copy) = file.copy_in(state_dir)
                && let Some(problem) = problems.iter().find(|it| it.unusable_file.as_deref() == Some(&copy))
            {
                kept.insert(file.name.to_owned(), copies::with_names(problem.what.clone(), state_dir, &new));
                values.insert(file.name, SharedFile { digest: stored.digest, ..file }.to_string());
            }
        }
        if values.is_empty() {
            return Ok(kept);
        }
        config.text = rewrite(&config.text, |file| values.get(file.name).cloned());
    }
}
