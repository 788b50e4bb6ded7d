//! Feature levels. A node uses a feature only once every member has announced its level.

/// The newest kind of command, or of request between nodes, that this version supports. Announced to the peers on
/// every connection.
///
/// 1: configuration, drained servers, sticky clients. 2: members and tokens in the log. 3: a configuration that returns
/// unless it is confirmed. 4: keys of session tickets. 5: the event history. 6: reads that a quorum confirms.
/// 7: certificates with their keys. 8: more sticky clients.
/// 9: several addresses of a member, and other ones than it has joined with ([`ADDRESSES_LEVEL`]).
/// 10: host names of servers, and their addresses ([`NAMES_LEVEL`]).
/// 11: machines that are drained in all services ([`MACHINES_LEVEL`]).
/// 12: fair eviction from the history of events ([`HISTORY_LEVEL`]); more than 128 addresses of a host name ([`LARGE_POOLS_LEVEL`]).
/// 13: the records of ACME ([`ACME_LEVEL`]).
/// 14: addresses with `spread` or `routed`.
/// 15: cluster files that rely on new defaults, on local certificates, or on new keys for databases ([`DEFAULTS_LEVEL`]).
/// 16: thousands of services, and their certificates ([`LARGE_LEVEL`]).
/// 17: the keys and values of the cluster file that came with version 0.3.0.
/// 18: those that came with version 0.4.0.
/// 19: those that came with version 0.5.0.
pub const FEATURE_LEVEL: u32 = 19;

/// From this level on a cluster file may have more than 256 services, and the log takes a long text and more records of ACME.
pub const LARGE_LEVEL: u32 = 16;

/// From this level on a `[[vip]]` needs no `protocol` and no `mode`, and local names get local certificates.
pub const DEFAULTS_LEVEL: u32 = 15;

/// From this level on the log has the accounts, orders and certificates of ACME.
pub const ACME_LEVEL: u32 = 13;

/// Events in an entry of this level evict those of the most frequent kind from a full history, instead of the oldest.
pub const HISTORY_LEVEL: u32 = 12;

/// From this level on the log has a member's current addresses.
pub const ADDRESSES_LEVEL: u32 = 9;

/// From this level on a server may have a host name, and the log has its addresses.
pub const NAMES_LEVEL: u32 = 10;

/// From this level on a machine can be drained in all services at once.
pub const MACHINES_LEVEL: u32 = 11;

/// From this level on a host name may have more than 128 addresses.
pub const LARGE_POOLS_LEVEL: u32 = 12;

/// From this level on the log has bans.
pub const BANS_LEVEL: u32 = 18;

/// From this level on a configuration may have files.
pub const FILES_LEVEL: u32 = 18;

/// From this level on a node proposes its own profile.
pub const PROFILES_LEVEL: u32 = 18;

/// From this level on the log orders the drains of servers.
pub const DRAIN_ORDER_LEVEL: u32 = 18;

/// A node with this feature level has everything up to level 14, such as sites and `spread`: 12 to 14 were released together.
pub const SITES_LEVEL: u32 = 12;

/// The feature level of the keys and values that came with version 0.3.0.
pub const RELEASE_0_3_LEVEL: u32 = 17;

/// The same for version 0.4.0.
pub const RELEASE_0_4_LEVEL: u32 = 18;

/// The same for version 0.5.0.
pub const RELEASE_0_5_LEVEL: u32 = 19;
