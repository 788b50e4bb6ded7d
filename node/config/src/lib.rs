//! Parses and validates the node file and the cluster file into one typed model.
//!
//! [`parse_node`] and [`parse_cluster`] read the two files and report all problems at once. [`check_against_node`] validates
//! them against each other, and [`vip_settings`] derives the input of the elections. [`diff`] compares two configurations,
//! [`removal`] detects a change that removes suspiciously much, and [`to_toml`] prints a model. This crate does no I/O.

mod acl;
mod acme;
mod auth;
mod bounded;
mod check;
mod cluster;
mod combined;
mod defaults;
pub mod diff;
pub mod directory;
mod dsr;
mod encoding;
mod features;
mod foreign_keys;
mod foreign_syntax;
mod forward;
pub mod grow;
mod hex;
mod hook;
pub mod host_patterns;
mod host_values;
mod hostname;
mod http;
mod http_values;
mod ineffective;
mod inline_acl;
mod keys;
mod listeners;
mod locate;
pub mod losses;
mod manual;
mod misplaced;
pub mod model;
mod node;
mod page;
mod patterns;
mod print;
mod problem;
mod programs;
pub mod removal;
mod resolved;
mod roles;
mod rule;
mod rule_servers;
mod schema;
mod secrets;
mod section;
mod server;
mod server_url;
mod service;
mod site;
pub mod size;
mod spread;
mod standalone;
mod sync_group;
mod syntax;
mod template;
mod tls;
mod validate;
mod values;
mod vip;
mod vip_route;

#[cfg(test)]
mod tests;

pub use acme::{ACME_NAMES_MAX, AUTHORITIES_MAX};
pub use auth::settings as auth_settings;
pub use auth::{KEY_FILE_BYTES_MAX, ReadFile};
pub use bounded::TEXT_BYTES_MAX;
pub use check::{CHECK_BYTES_MAX, CHECK_INTERVAL_MAX, CHECK_INTERVAL_MIN, CHECK_PATH_MAX, RISE_FALL_MAX};
pub use cluster::{
    ACL_ENTRIES_MAX, ACLS_MAX, CONNECTIONS_MAX, DIRECT_SERVERS_MAX, IDLERS_MAX, KERNEL_SERVERS_MAX,
    LISTENS_MAX, QUEUE_MAX, ROUTE_NAMES_MAX, ROUTES_MAX, SERVERS_IN_ALL_MAX, SERVERS_MAX, SERVICES_MAX,
    UNPROXIED_SERVICES_MAX, VIPS_MAX, WEIGHT_MAX, parse_cluster,
};
pub use combined::{
    CLUSTER_FILE, NODE_FILE, check_against_node, obstacles, parse_cluster_for, unused_sections, vip_settings,
    virtual_source,
};
pub use encoding::text_of;
pub use features::{
    RELEASE_0_3_LEVEL, SITES_LEVEL, needs_acl_all, needs_captures_or_variables, needs_header_edits,
    needs_host_patterns, needs_keepalive_time_or_named_sentinel, needs_large_limits,
    needs_local_certificates, needs_newer_triggers, needs_one_of_many, needs_sites, needs_url_or_inline_acl,
    needs_vip_defaults, newest_key,
};
pub use forward::could_forward;
pub use hook::HOOKS_MAX;
pub use hostname::{expands_to_many, mistyped_addresses};
pub use http_values::{HEADERS_MAX, LIST_ENTRIES_MAX, LOGGED_HEADERS_MAX, compile_regex, list_entry};
pub use ineffective::ineffective_settings;
pub use locate::{FileKind, file_kind, locate, locate_all};
pub use manual::key_reference;
pub use node::{DEFAULT_API, DEFAULT_PRIORITY, DEFAULT_STATE_DIR, MEMBERS_MAX, WORKERS_MAX, parse_node};
pub use page::{PAGE_USERS_MAX, user_name_problem};
pub use patterns::regex_patterns;
pub use print::to_toml;
pub use problem::{PROBLEMS_MAX, Problem};
pub use programs::Program;
pub use resolved::{AddressLookup, host_names, numbered_name, resolved};
pub use rule::{RULES_MAX, is_narrower};
pub use schema::json_schema;
pub use secrets::{lacks_secrets, without_secrets};
pub use section::shortened;
pub use site::{SITE_NAMES_MAX, needs_default_listen};
pub use spread::{divide_limits, spread_warnings};
pub use standalone::{certain_kind, standalone_node, with_absolute_paths};
pub use tls::{ALPN_BYTES_MAX, ALPN_MAX, LIST_BYTES_MAX};
pub use validate::all_servers;
pub use values::name_problem;
pub use values::{
    HOST_BYTES_MAX, INTERFACE_BYTES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX, SOCKET_PATH_BYTES_MAX,
};
pub use vip::{ADDRESSES_MAX, DEFAULT_INTERVAL, PASSWORD_BYTES_MAX, PREEMPT_DELAY_MAX, protocol_word};
