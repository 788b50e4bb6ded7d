//! Keeps a rollback from undoing a revocation. Blocks on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cygnet_config::model::SharedFile;
use cygnet_config::shared_files::{rewrite, with_copies};
use cygnet_traffic::plan::{check_shared_trust, replaced_revocations};

use super::{contents, copies};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::types::configuration::ConfigText;

/// Keeps the revocation lists in use where those of `config` are worse, and returns their names.
pub(crate) fn keep_newer_lists(node: &NodeContext, config: &mut ConfigText) -> ApiResult<Vec<String>> {
    let state_dir = &node.config.state_dir;
    let replicated = Arc::clone(&node.replicated.borrow());
    let history = &replicated.configuration;
    let Some(current) = history.current().filter(|it| !it.files.is_empty() && *it.text != *config.text)
    else {
        return Ok(Vec::new());
    };
    let old = parsed::peek(&current.text).unwrap_or_default();
    let mut kept = BTreeSet::new();
    // CAs and their lists are judged together, so one substitution can call for another.
    loop {
        let new = parsed::cluster(&config.text, &config.file).map_err(ApiError::invalid)?;
        let mut substitutes = replaced_revocations(&new, &old);
        substitutes.retain(|file, _| !kept.contains(file.name));
        if substitutes.is_empty() {
            break;
        }
        let files = contents::collect(&new, &config.files.0, history, |files| node.log.open_files(files))?;
        copies::write(state_dir, &new, &files).map_err(|why| ApiError::new(ErrorCode::Refused, why, ""))?;
        if let Err(why) = copies::restore(node, current, &old) {
            tracing::warn!("{why}");
            break;
        }
        let problems = check_shared_trust(
            &with_copies(Arc::clone(&new), state_dir),
            &with_copies(Arc::clone(&old), state_dir),
        );
        let mut values = BTreeMap::new();
        for (file, stored) in substitutes {
            if let Some(copy) = file.copy_in(state_dir)
                && problems.iter().any(|it| it.unusable_file.as_deref() == Some(&copy))
            {
                kept.insert(file.name.to_owned());
                values.insert(file.name, SharedFile { digest: stored.digest, ..file }.to_string());
            }
        }
        if values.is_empty() {
            break;
        }
        config.text = rewrite(&config.text, |file| values.get(file.name).cloned());
    }
    Ok(kept.into_iter().collect())
}
