//! Refuses a configuration that a member with an older program could not run.
//!
//! Only the first configuration with a feature is refused, so that a member that is down cannot block later changes.

use cygnet_config::{
    needs_database_keys, needs_default_listen, needs_local_certificates, needs_newer_triggers, needs_sites,
    needs_spread, needs_vip_defaults,
};
use cygnet_ha::state::{ACME_LEVEL, DEFAULTS_LEVEL, SPREAD_LEVEL};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;

/// A feature of the cluster file that some released version lacks.
struct Feature {
    name: &'static str,
    /// The feature level of the nodes that have it.
    level: u32,
    is_used: fn(&str) -> bool,
    /// How to do without it.
    alternative: Option<&'static str>,
}

const FEATURES: [Feature; 7] = [
    Feature {
        name: "[[site]], [page], rules, `servers`, prefix lengths, routes and other new keys or values",
        // Sites came together with ACME.
        level: ACME_LEVEL,
        is_used: needs_sites,
        alternative: None,
    },
    // An older holder would reset the connections of all other nodes.
    Feature { name: "`spread` and `routed`", level: SPREAD_LEVEL, is_used: needs_spread, alternative: None },
    Feature {
        name: "a [[site]] without `listen` and [[vip]]",
        level: DEFAULTS_LEVEL,
        is_used: needs_default_listen,
        alternative: Some("write `listen` in each site"),
    },
    Feature {
        name: "a [[vip]] without `protocol` or `mode`",
        level: DEFAULTS_LEVEL,
        is_used: needs_vip_defaults,
        alternative: Some(
            "write both in each [[vip]] (the defaults are protocol = \"vrrp3\" and mode = \"hold\")",
        ),
    },
    Feature {
        name: "a hook for a kind of condition that is new",
        level: DEFAULTS_LEVEL,
        is_used: needs_newer_triggers,
        alternative: Some("select it with \"warning\" in `events`"),
    },
    Feature {
        name: "`sentinels` and primaries = \"one-of-many\"",
        level: DEFAULTS_LEVEL,
        is_used: needs_database_keys,
        alternative: None,
    },
    // An older holder would order them from a public authority.
    Feature {
        name: "certificates for local names, such as localhost",
        level: DEFAULTS_LEVEL,
        is_used: needs_local_certificates,
        alternative: Some("name a certificate file or a private authority"),
    },
];

/// Fails if `text` begins to use a feature that a member, reachable or not, may lack.
pub(super) async fn check(node: &NodeContext, text: &str) -> ApiResult<()> {
    for Feature { name, level, is_used, alternative } in FEATURES {
        // The levels come first, because `is_used` parses a whole file.
        if node.log.older_than(level).is_empty()
            || !is_used(text)
            || is_used(&node.replicated.borrow().text())
        {
            continue;
        }
        let older = node.older_than(level).await;
        if !older.is_empty() {
            let alternative = alternative.map(|first| format!("{first}, or ")).unwrap_or_default();
            return Err(ApiError::new(
                ErrorCode::Refused,
                format!("{} may be too old for {name}", older.join(", ")),
                format!("{alternative}upgrade all nodes first, and have each connected once"),
            ));
        }
    }
    Ok(())
}
