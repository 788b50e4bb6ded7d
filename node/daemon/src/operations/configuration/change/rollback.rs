//! Chooses the text of a rollback. From there on, it is a change like any other.

use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Cause, Finding};

use super::{Order, Origin, admit, carry_out, review, same_version};
use crate::base::api::ApiResult;
use crate::base::api::roles::Role;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::operations::configuration::routes::ConfigApi;
use crate::types::configuration::{ConfigDiff, ConfigText, Depth, RollBack, RolledBack};

/// `depth` is that of a dry run.
pub(crate) async fn roll_back<A: ConfigApi>(
    api: &A,
    role: Role,
    request: RollBack,
    depth: Depth,
) -> ApiResult<RolledBack> {
    let RollBack { version, author, comment, if_version, confirm_within_ms, force, dry_run } = request;
    let confirmation = api.facts().config.confirmation;
    let running = api.config(None).await?.entry.version;
    same_version(if_version, running)?;
    let waiting = confirmation.filter(|waiting| waiting.version == running);
    let back_to = match version.or(waiting.map(|waiting| waiting.back_to)) {
        Some(version) => version,
        None => version_before(api, running).await?,
    };
    if back_to == running {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("v{back_to} is running"),
            "name an earlier version",
        ));
    }
    let comment = if comment.is_empty() { format!("back to v{back_to}") } else { comment };
    let config = ConfigText::new(api.config(Some(back_to)).await?.text, format!("v{back_to}"));

    if waiting.is_some_and(|waiting| waiting.back_to == back_to) {
        // The end of a trial is urgent, and would happen anyway. So nothing delays or stops it.
        let change = admit(api, role, config, Origin::EndOfTrial).await?;
        let difference = review(api, &change, Depth::Text).await?.difference;
        let applied = if dry_run { None } else { Some(api.return_config(running, &author, &comment).await?) };
        return Ok(RolledBack { back_to, text: None, difference, applied });
    }

    // The role comes first, because the lists are read.
    let mut config = admit(api, role, config, Origin::Rollback).await?.config;
    let kept_lists = api.keep_newer_lists(&mut config)?;
    let text = (!kept_lists.is_empty()).then(|| config.text.clone());
    let mut change = admit(api, role, config, Origin::Rollback).await?;
    let (mut difference, applied) = if dry_run {
        change.is_trial = confirm_within_ms.is_some();
        (review(api, &change, depth).await?.difference, None)
    } else {
        let order = Order { author, comment, if_version: Some(running), confirm_within_ms, force };
        let (difference, applied) = carry_out(api, change, order).await?;
        (difference, Some(applied))
    };
    if !kept_lists.is_empty() {
        difference.add(vec![describe_kept_lists(&kept_lists, back_to, &difference)]);
    }
    Ok(RolledBack { back_to, text, difference, applied })
}

fn describe_kept_lists(names: &[String], back_to: u64, difference: &ConfigDiff) -> Finding {
    let kept =
        format!("the newer revocation list {} stays in place of that of v{back_to}", FirstNames(names));
    if !difference.changes.is_empty() {
        return Finding::general(Cause::KeepsRevocations, kept, "");
    }
    let remedy = "to go back further, name a version from `cygnet config history`";
    Finding::general(Cause::KeepsRevocations, format!("{kept}, and nothing else differs"), remedy)
}

async fn version_before<A: ConfigApi>(api: &A, version: u64) -> ApiResult<u64> {
    let versions = api.history().await?;
    let older = versions.iter().map(|kept| kept.entry.version).find(|kept| *kept < version);
    older.ok_or_else(|| {
        ApiError::new(ErrorCode::NotFound, "no earlier version is kept", "see `cygnet config history`")
    })
}
