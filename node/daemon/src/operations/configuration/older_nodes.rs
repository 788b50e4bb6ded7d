//! Refuses a configuration that a member with an older program could not run.
//!
//! Only the first configuration that needs a feature level is refused, so that a member that is down cannot block later changes.

use cygnet_base::levels::FEATURE_LEVEL;
use cygnet_config::{Requirement, newest_requirement};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;

/// Fails if `text` begins to need a feature level that a member, reachable or not, may lack.
pub(super) async fn check(node: &NodeContext, text: &str) -> ApiResult<()> {
    // The levels come first, because the rest parses whole files.
    if node.log.older_than(FEATURE_LEVEL).is_empty() {
        return Ok(());
    }
    let in_use = newest_requirement(&node.replicated.borrow().text()).map_or(0, |it| it.level);
    let Some(Requirement { level, name, alternative }) =
        newest_requirement(text).filter(|it| it.level > in_use)
    else {
        return Ok(());
    };
    let older = node.older_than(level).await;
    if older.is_empty() {
        return Ok(());
    }
    let alternative = alternative.map(|first| format!("{first}, or ")).unwrap_or_default();
    Err(ApiError::new(
        ErrorCode::Refused,
        format!("{} may be too old for {name}", older.join(", ")),
        format!("{alternative}upgrade all nodes first, and have each connected once"),
    ))
}
