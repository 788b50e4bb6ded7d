//! Parses the text of a change, and checks what its caller may do with it.

use std::time::{Duration, Instant};

use cygnet_config::{lacks_secrets, shortened};

use super::{Change, Origin};
use crate::base::api::ApiResult;
use crate::base::api::roles::Role;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::operations::configuration::guard;
use crate::operations::configuration::routes::ConfigApi;
use crate::shared::parsed;
use crate::types::configuration::{ConfigText, Depth};

/// How long the regular expressions in a reader's text may take to compile. Thousands of usual ones take less.
const READER_REGEX_TIME_MAX: Duration = Duration::from_secs(2);
/// By how much a reader's text may exceed twice the running one. Parsing can take a hundred times the text in memory.
const READER_EXTRA_BYTES_MAX: usize = 256 * 1024;

/// The change to a text that the caller may commit.
pub(crate) async fn admit<A: ConfigApi>(
    api: &A,
    role: Role,
    config: ConfigText,
    origin: Origin,
) -> ApiResult<Change> {
    let change = parse(api, config, origin).await?;
    authorise(api, role, &change)?;
    Ok(change)
}

/// The change to a text that is only tested, and how far the caller may have it tested; or else why only as a text.
pub(crate) async fn admit_for_review<A: ConfigApi>(
    api: &A,
    role: Role,
    config: ConfigText,
    origin: Origin,
) -> ApiResult<(Change, Result<Depth, String>)> {
    if role >= Role::Operator {
        let change = parse(api, config, origin).await?;
        let depth = authorise(api, role, &change).map(|()| Depth::Full).map_err(|refusal| refusal.error);
        return Ok((change, depth));
    }
    limit_reader(&config, api.config(None).await?.text.len())?;
    let change = parse(api, config, origin).await?;
    // A reader must not make the nodes send packets, or read files that do not run yet.
    let depth = match guard::new_resource(&change.old, &change.new) {
        Some(resource) => {
            Err(format!("{resource} is new, and only an operator may have the nodes look at it"))
        }
        None => has_secrets(&change.config).map(|()| Depth::Preflight).map_err(|refusal| refusal.error),
    };
    Ok((change, depth))
}

async fn parse<A: ConfigApi>(api: &A, config: ConfigText, origin: Origin) -> ApiResult<Change> {
    let new =
        parsed::cluster_for(&api.node_config(), &config.text, &config.file).map_err(ApiError::invalid)?;
    let running = api.config(None).await?;
    // A stored text that this program cannot parse counts as empty. So it grants nothing, and nothing is removed from it.
    let old = if origin == Origin::FirstStart { None } else { parsed::peek(&running.text) };
    Ok(Change {
        origin,
        version: running.entry.version,
        is_changed: running.text != config.text,
        is_trial: false,
        config,
        old: old.unwrap_or_default(),
        new,
    })
}

fn authorise<A: ConfigApi>(api: &A, role: Role, change: &Change) -> ApiResult<()> {
    has_secrets(&change.config)?;
    if role == Role::Host {
        return Ok(());
    }
    guard::check_remote_change(&api.node_config(), &change.old, &change.new)
}

fn has_secrets(ConfigText { text, file, .. }: &ConfigText) -> ApiResult<()> {
    if !lacks_secrets(text) {
        return Ok(());
    }
    let error = format!("{file} is a reader's copy, in which secrets are hidden");
    Err(ApiError::new(ErrorCode::Refused, error, "use the original, or `cygnet config show` as an operator"))
}

/// Limits the memory and the time that the text of a reader can take.
fn limit_reader(ConfigText { text, file, .. }: &ConfigText, running_bytes: usize) -> ApiResult<()> {
    let refusal = |what: String| {
        let error = format!("{what}, which is the limit for readers");
        Err(ApiError::new(ErrorCode::Forbidden, error, "check the file as an operator"))
    };
    let file = shortened(file);
    let bytes_max = 2 * running_bytes + READER_EXTRA_BYTES_MAX;
    if text.len() > bytes_max {
        return refusal(format!("{file} has more than {bytes_max} bytes"));
    }
    let began = Instant::now();
    for pattern in cygnet_config::regex_patterns(text) {
        // The parser reports the errors.
        let _ = cygnet_config::compile_regex(&pattern, true);
        if began.elapsed() > READER_REGEX_TIME_MAX {
            let seconds = READER_REGEX_TIME_MAX.as_secs();
            return refusal(format!(
                "the regular expressions of {file} take more than {seconds} s to compile"
            ));
        }
    }
    Ok(())
}
