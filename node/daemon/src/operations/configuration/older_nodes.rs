//! Refuses a configuration that a member with an older program could not run.
//!
//! Only the first configuration that needs a feature level is refused, so that a member that is down cannot block later changes.

use cygnet_base::levels::{
    DEFAULTS_LEVEL, FEATURE_LEVEL, FILES_LEVEL, LARGE_LEVEL, RELEASE_0_3_LEVEL, RELEASE_0_4_LEVEL,
    SITES_LEVEL,
};
use cygnet_config::{
    needs_acl_all, needs_captures_or_variables, needs_default_listen, needs_encoded_variables,
    needs_header_edits, needs_host_patterns, needs_keepalive_time_or_named_sentinel, needs_large_limits,
    needs_local_certificates, needs_maintenance_rule, needs_newer_triggers, needs_one_of_many,
    needs_port_ranges, needs_sites, needs_tls_true, needs_url_or_inline_acl, needs_vip_defaults, newest_key,
};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;

/// A value or an omission in the cluster file that some released version refuses. A new key only needs its `since`.
struct Feature {
    name: &'static str,
    /// The feature level of the nodes that have it.
    level: u32,
    is_used: fn(&str) -> bool,
    /// How to do without it.
    alternative: Option<&'static str>,
}

/// Sorted by level.
const FEATURES: &[Feature] = &[
    Feature {
        name: "prefix lengths, ACME certificates and other new values",
        level: SITES_LEVEL,
        is_used: needs_sites,
        alternative: None,
    },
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
        name: "primaries = \"one-of-many\"",
        level: DEFAULTS_LEVEL,
        is_used: needs_one_of_many,
        alternative: None,
    },
    // An older holder would order them from a public authority.
    Feature {
        name: "certificates for local names, such as localhost",
        level: DEFAULTS_LEVEL,
        is_used: needs_local_certificates,
        alternative: Some("name a certificate file or a private authority"),
    },
    Feature {
        name: "more than 256 services and sites, or a file of more than 256 KiB",
        level: LARGE_LEVEL,
        is_used: needs_large_limits,
        alternative: None,
    },
    Feature {
        name: "`all` in an access list",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_acl_all,
        alternative: Some("write one entry for 0.0.0.0/0 and one for ::/0"),
    },
    Feature {
        name: "a time in `keepalive`, or a host name in `sentinels`",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_keepalive_time_or_named_sentinel,
        alternative: Some("write keepalive = true, and the Sentinels' addresses"),
    },
    Feature {
        name: "a URL as a server, or networks in place of an access list",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_url_or_inline_acl,
        alternative: Some("write the server's address (with `tls` for HTTPS), and the name of an [[acl]]"),
    },
    Feature {
        name: "a default site, a name with `**.` or `.*`, tls = \"refuse\", or {host} as a TLS name",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_host_patterns,
        alternative: None,
    },
    Feature {
        name: "a header edit with a table, a pattern or `true`",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_header_edits,
        alternative: None,
    },
    Feature {
        name: "captures, new variables, or a `rewrite` of more than a prefix",
        level: RELEASE_0_3_LEVEL,
        is_used: needs_captures_or_variables,
        alternative: None,
    },
    Feature {
        name: "shared files",
        level: FILES_LEVEL,
        is_used: cygnet_config::shared_files::is_used,
        alternative: Some("copy the files to each node and name them without `shared:`"),
    },
    Feature {
        name: "a variable with `:encoded`",
        level: RELEASE_0_4_LEVEL,
        is_used: needs_encoded_variables,
        alternative: None,
    },
    Feature {
        name: "a range of ports, or a server with the port `*`",
        level: RELEASE_0_4_LEVEL,
        is_used: needs_port_ranges,
        alternative: Some("write a service for each port"),
    },
    Feature {
        name: "tls = true",
        level: RELEASE_0_4_LEVEL,
        is_used: needs_tls_true,
        alternative: Some("remove it, because it is the default"),
    },
    Feature {
        name: "a rule for maintenance that hides later rules",
        level: RELEASE_0_4_LEVEL,
        is_used: needs_maintenance_rule,
        alternative: Some("exempt your own address with `unless_clients`"),
    },
];

/// The feature of `text` with the highest level: that level, its name, and how to do without it.
fn newest_feature(text: &str) -> Option<(u32, String, Option<&'static str>)> {
    // Each test parses the text, so the lower levels are only tested if no higher one is used.
    let levels = FEATURES.chunk_by(|one, other| one.level == other.level);
    let value = levels.rev().flatten().find(|feature| (feature.is_used)(text));
    let values = value.map(|feature| (feature.level, feature.name.to_owned(), feature.alternative));
    let key = newest_key(text).map(|(level, key)| (level, format!("the key `{key}`"), None));
    key.into_iter().chain(values).max_by_key(|(level, ..)| *level)
}

/// Fails if `text` begins to need a feature level that a member, reachable or not, may lack.
pub(super) async fn check(node: &NodeContext, text: &str) -> ApiResult<()> {
    // The levels come first, because the rest parses whole files.
    if node.log.older_than(FEATURE_LEVEL).is_empty() {
        return Ok(());
    }
    let in_use = newest_feature(&node.replicated.borrow().text()).map_or(0, |(level, ..)| level);
    let Some((level, name, alternative)) = newest_feature(text).filter(|(level, ..)| *level > in_use) else {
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
