//! The limits of the two files that several layers need.

use std::time::Duration;

/// Maximum number of virtual addresses: the number of IDs that VRRP or CARP has.
pub const VIPS_MAX: usize = 255;
/// Maximum number of services and sites together.
pub const SERVICES_MAX: usize = 20_000;
/// Maximum number of services with kernel forwarding or direct server return. Each has rules in the kernel, or a thread.
pub const UNPROXIED_SERVICES_MAX: usize = 256;
/// Maximum number of servers of all services together.
pub const SERVERS_IN_ALL_MAX: usize = 100_000;
/// Maximum number of listening addresses of one service.
pub const LISTENS_MAX: usize = 64;
/// Maximum number of port ranges of all services together.
pub const RANGES_MAX: usize = 1024;
/// Maximum number of ports in the ranges of all proxied services together. Each port costs every worker a socket.
pub const PROXIED_RANGE_PORTS_MAX: usize = 2048;
/// Maximum number of servers of one service. Selecting a server may scan all of them.
pub const SERVERS_MAX: usize = 1024;
/// Maximum number of servers with direct server return, which selects by one byte of a hash.
pub const DIRECT_SERVERS_MAX: usize = 256;
/// Maximum number of servers with kernel forwarding, which ranks all servers for each bucket of its table.
pub const KERNEL_SERVERS_MAX: usize = 256;
/// Largest weight of a server.
pub const WEIGHT_MAX: u16 = 256;
/// Maximum value of a connection limit.
pub const CONNECTIONS_MAX: u32 = 1_000_000;
/// Maximum number of access lists.
pub const ACLS_MAX: usize = 256;
/// Maximum number of entries in an access list. Each client is matched against them in turn.
pub const ACL_ENTRIES_MAX: usize = 4096;
/// Maximum number of routes of one service.
pub const ROUTES_MAX: usize = 256;
/// Maximum number of names in one route.
pub const ROUTE_NAMES_MAX: usize = 256;
/// Maximum value of `idlers`.
pub const IDLERS_MAX: u32 = 1000;
/// Maximum value of `queue`.
pub const QUEUE_MAX: u32 = 100_000;
/// Maximum number of names in one certificate, as in the short-lived profiles of Let's Encrypt.
pub const ACME_NAMES_MAX: usize = 25;
/// Minimum check interval. Shorter ones only add load.
pub const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum check interval. Results that are older are useless.
pub const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Maximum value of `rise` and `fall`.
pub const RISE_FALL_MAX: u32 = 100;
/// Maximum length of `send` and `expect` in bytes, so that each fits into one datagram on any network.
pub const CHECK_BYTES_MAX: usize = 512;
/// Longest `path` in bytes.
pub const CHECK_PATH_MAX: usize = 1024;
/// Maximum number of hooks. Each node reports its progress for every hook to the other nodes.
pub const HOOKS_MAX: usize = 16;
/// Maximum number of arguments of a command, including the program.
pub(crate) const ARGUMENTS_MAX: usize = 64;
/// Longest argument, in bytes.
pub(crate) const ARGUMENT_BYTES_MAX: usize = 1024;
/// Longest URL, in bytes.
pub(crate) const URL_BYTES_MAX: usize = 2048;
/// Maximum number of subjects in `about`.
pub(crate) const ABOUT_MAX: usize = 256;
/// Maximum value of a hook's `timeout`.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Maximum value of `retry_for`.
pub(crate) const RETRY_FOR_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of workers. A higher value is most likely a typo.
pub const WORKERS_MAX: usize = 256;
/// Minimum of the entry counts in `[storage]`. With fewer, a busy node would write snapshots all the time.
pub(crate) const LOG_ENTRIES_MIN: u64 = 64;
/// Maximum of the entry counts. Each entry takes about 200 bytes of memory besides its content.
pub(crate) const LOG_ENTRIES_MAX: u64 = 1_000_000;
/// Maximum of the sizes in `[storage]`, in MiB. The log is also held in memory.
pub(crate) const LOG_MIB_MAX: u64 = 256;

pub(crate) const MIB: u64 = 1024 * 1024;
/// Maximum number of users of the page.
pub const PAGE_USERS_MAX: usize = 64;
/// Maximum number of names of a site. With a certificate by ACME, [`ACME_NAMES_MAX`] applies.
pub const SITE_NAMES_MAX: usize = 1000;
/// Maximum length of a cipher list or an HSTS value, in bytes.
pub const LIST_BYTES_MAX: usize = 4096;
/// Maximum value of `preempt_delay` (keepalived's limit).
pub const PREEMPT_DELAY_MAX: Duration = Duration::from_secs(1000);
/// Maximum value of `drain_deadline`.
pub(crate) const DRAIN_DEADLINE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum number of tracked interfaces of one virtual address.
pub(crate) const TRACKED_MAX: usize = 64;

/// The remedy for a file with too many tables `[[key]]`.
pub(crate) fn remedy_for_too_many(key: &str) -> &'static str {
    match key {
        "vip" => "list the addresses that can move together in `addresses` of one [[vip]]",
        "acl" => "join lists, or write the networks of a single service into its `clients`",
        "hook" => "join the hooks that do the same, with a list in `events`",
        "rule" | "policy" => {
            "join those with the same effect, since a condition takes a list, or divide the hosts among several sites"
        }
        "route" => "join the routes to the same service, since `names` takes a list",
        "routes" => "summarise them into larger networks",
        "server" => "divide them among several services",
        "service" | "site" | "member" => "split them over several clusters",
        _ => "remove those that are no longer needed",
    }
}
