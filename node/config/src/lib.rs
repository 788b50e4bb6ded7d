//! Parses and validates the node file and the cluster file into one typed model.
//!
//! [`parse_node`] and [`parse_cluster`] read the two files and report all problems at once. [`check_against_node`] validates
//! them against each other, and [`vip_settings`] derives the input of the elections. [`diff`] compares two configurations,
//! [`removal`] detects a change that removes suspiciously much, and [`to_toml`] prints a model. This crate does no I/O.

mod change;
pub mod compat;
mod document;
mod edit;
pub mod finding;
mod keys;
mod limits;
mod lint;
mod load;
pub mod model;
mod parse;
mod reference;
pub mod shared_files;
pub mod size;
mod text;
mod validate;
mod values;

#[cfg(test)]
mod tests;

pub use change::{diff, interruptions, losses, removal};
pub use document::directory;
pub use document::locate::{FileKind, file_kind, locate, locate_all};
pub use edit::grow;
pub use edit::print::to_toml;
pub use edit::resolved::{AddressLookup, numbered_name, resolved};
pub use edit::secrets::{lacks_secrets, without_secrets};
pub use edit::standalone::{certain_kind, standalone_node, with_absolute_paths};
pub use keys::{DEFAULT_API, DEFAULT_PRIORITY, DEFAULT_STATE_DIR, conditions_line, policy_line};
pub use limits::{
    ACL_ENTRIES_MAX, ACLS_MAX, ACME_NAMES_MAX, CHECK_BYTES_MAX, CHECK_INTERVAL_MAX, CHECK_INTERVAL_MIN,
    CHECK_PATH_MAX, CONNECTIONS_MAX, DIRECT_SERVERS_MAX, HOOKS_MAX, IDLERS_MAX, KERNEL_SERVERS_MAX,
    LIST_BYTES_MAX, LISTENS_MAX, PAGE_USERS_MAX, PREEMPT_DELAY_MAX, PROXIED_RANGE_PORTS_MAX, QUEUE_MAX,
    RANGES_MAX, RISE_FALL_MAX, ROUTE_NAMES_MAX, ROUTES_MAX, SERVERS_IN_ALL_MAX, SERVERS_MAX, SERVICES_MAX,
    SITE_NAMES_MAX, UNPROXIED_SERVICES_MAX, VIPS_MAX, WEIGHT_MAX, WORKERS_MAX,
};
pub use lint::kernel::could_forward;
pub use lint::mistyped_addresses::mistyped_addresses;
pub use lint::{Place, findings};
pub use load::cluster::{parse_cluster, parse_cluster_for};
pub use model::{all_servers, host_names};
pub use parse::acme::AUTHORITIES_MAX;
pub use parse::auth::{KEY_FILE_BYTES_MAX, ReadFile, settings as auth_settings};
pub use parse::hostname::expands_to_many;
pub use parse::node::{MEMBERS_MAX, parse_node};
pub use parse::policy::POLICIES_MAX;
pub use parse::rule::{RULES_MAX, is_narrower};
pub use parse::tls::{ALPN_BYTES_MAX, ALPN_MAX};
pub use parse::vip::{ADDRESSES_MAX, DEFAULT_INTERVAL, PASSWORD_BYTES_MAX, protocol_word};
pub use reference::manual::key_reference;
pub use reference::schema::json_schema;
pub use text::bounded::TEXT_BYTES_MAX;
pub use text::encoding::{NotText, entries_of, lines_of, lossy_text_of, text_of};
pub use text::problem::{CLUSTER_FILE, NODE_FILE, PROBLEMS_MAX, Problem, shortened};
pub use text::programs::Program;
pub use validate::combined::{check_against_node, obstacles, unused_sections, vip_settings, virtual_source};
pub use validate::spread::divide_limits;
pub use values::http_values::{HEADERS_MAX, LIST_ENTRIES_MAX, LOGGED_HEADERS_MAX, list_entry};
pub use values::path_index::PathIndex;
pub use values::patterns::regex_patterns;
pub use values::regexes::{check_regex, compile_regex};
pub use values::static_files::{DOT_FILES_MAX, DOWNLOADS_MAX, LINK_TARGETS_MAX, TRY_FILES_MAX};
pub use values::{
    HOST_BYTES_MAX, INTERFACE_BYTES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX, SOCKET_PATH_BYTES_MAX,
    host_patterns, literals, name_problem, user_name_problem,
};
