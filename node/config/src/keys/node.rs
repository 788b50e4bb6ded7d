//! The keys of the node file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::thread;

use cygnet_base::limits::LogLimits;
use cygnet_base::vip::spread::DEFAULT_WEIGHT;
use ipnet::IpNet;
use toml::Spanned;
use toml::de::DeValue;

use super::show::Show;
use super::{Key, Shape, keys, put};
use crate::limits::{
    HOOKS_MAX, LOG_ENTRIES_MAX, LOG_ENTRIES_MIN, LOG_MIB_MAX, MIB, TRACKED_MAX, WEIGHT_MAX, WORKERS_MAX,
};
use crate::model::{ApiRoles, Member, NodeConfig, NodeVip, Remote, Source};
use crate::text::problem::{Fault, wrong_type};
use crate::values::host_values::certificate_name;
use crate::values::http_values::list;
use crate::values::{
    self, PATH_BYTES_MAX, SOCKET_PATH_BYTES_MAX, integer, interface, listen_inet, name, path,
};

pub(crate) const NODE: &[Key<NodeConfig>] = keys! {
    /// The name of this node, unique within the cluster.
    /// Values: a name.
    ///
    ///     name = "lb1"
    name = name, required: Some("\"lb1\"");

    /// The directory in which the node stores the cluster database and its snapshots.
    /// Values: an absolute path.
    ///
    ///     state_dir = "/srv/cygnet"
    state_dir = |v| path(v, PATH_BYTES_MAX);

    /// The Unix socket of the API, which the `cygnet` commands connect to.
    /// Values: an absolute path of at most 107 bytes.
    ///
    /// The socket has mode 0660. Without `[roles]`, any user who can open it can change the cluster.
    ///
    ///     api = "/run/cygnet/lb1.sock"
    api = |v| path(v, SOCKET_PATH_BYTES_MAX);

    /// The number of threads that proxy traffic.
    /// Values: 1 to 256.
    ///
    ///     workers = 2
    workers, read: Some(|node, v| put(&mut node.workers, v, |v| integer(v, 1..=WORKERS_MAX, "number of workers"))),
        default: Some("the number of CPUs");

    /// The source address of this node's connections to servers.
    /// Values: `"auto"`, an address, or a list of up to 16 addresses.
    ///
    /// Virtual addresses are refused, because a failover would break every connection to the servers.
    ///
    /// `"auto"` uses the address that the kernel would choose for any other program, following `ip rule`, all routing tables and
    /// the `src` of routes. If that is a virtual address, the node uses its own address on the route to the server instead.
    ///
    /// One source address allows about 28,000 concurrent connections to one server. For more, list several addresses. Proxied
    /// connections use those that are present on this node in turn, and skip an address that has no free port. The servers must
    /// accept all of them.
    ///
    /// Before Linux 6.8, and so on Debian 12, a new connection needs about ten times the usual CPU time once half of these ports
    /// are in use. On such a kernel, list one address for every 14,000 connections to a server, or install a newer kernel.
    ///
    /// When the client closes first (PHP to Redis, curl), the source port stays in TIME_WAIT for a minute. The kernel's 28,232 ports then
    /// allow only 470 new connections per second to each server. The Cygnet package removes this limit with `net.ipv4.tcp_tw_reuse = 1`;
    /// on other installations, set it yourself (docs/reference/installation.md). An event reports when ports run out.
    ///
    ///     source = ["10.1.0.1", "10.1.0.2", "10.1.0.3"]
    source, read: Some(|node, v| put(&mut node.source, v, source)), default: Some("`\"auto\"`"),
        shape: Some(Shape::TEXTS);

    /// The network interface on which this node holds virtual addresses.
    /// Values: an interface name.
    ///
    /// Each virtual address needs an interface, from this key or from its `[vip.NAME]` table. A witness needs none. Changing the
    /// interface restarts the election.
    ///
    ///     interface = "eth0"
    interface = interface;

    /// This node's priority in the elections for virtual addresses; the highest priority wins.
    /// Values: 1 to 254.
    ///
    /// Use 10 or more, because a node that cannot serve and has no contact with the other nodes advertises 9 or less. With CARP, the
    /// advskew is 254 minus the priority. `cygnet upgrade` applies a new priority without restarting the election.
    ///
    ///     priority = 150
    priority = priority;

    /// This node's share of the clients of addresses with `spread`, relative to the weights of the other ready nodes.
    /// Values: 1 to 256.
    ///
    /// Give a machine with twice the cores twice the weight. `cygnet upgrade` applies a new weight, and no connection breaks. There is no
    /// weight 0: use `cygnet node drain`.
    ///
    ///     weight = 200
    weight = |v| integer(v, 1..=WEIGHT_MAX, "weight");

    /// The GeoIP database for access lists that have `country` entries.
    /// Values: the absolute path of a file in MaxMind's format.
    ///
    /// The node reloads the file within seconds when it changes.
    ///
    ///     countries = "/usr/share/GeoIP/GeoLite2-Country.mmdb"
    countries = |v| path(v, PATH_BYTES_MAX);

    /// Permits hooks to get the certificates for these names with their private keys (docs/web/acme.md).
    /// Values: a list of up to 16 names, as in the `certificate` of a hook.
    ///
    /// The key also serves for all other names of its certificate. `cygnet upgrade` applies a change.
    ///
    ///     export_certificates = ["mail.example.org"]
    export_certificates = |v| list(v, HOOKS_MAX, certificate_name);

    /// Restricts the API socket to the listed local users and groups.
    ///
    /// With this table, any user can open the socket, and the node checks the user ID that the kernel reports. Users who have neither
    /// role are refused. Root and the user that runs Cygnet are always operators.
    ///
    ///     [roles]
    ///     operators = ["alice", "@netops"]
    ///     readers = ["*"]
    roles, table: Some("[roles]");

    /// Serves the API to other machines, over TLS with client certificates.
    /// Applies to: clusters without `insecure = true`.
    ///
    /// The table needs `operators`, `readers` or both. `cygnet access create NAME` issues a client certificate (docs/reference/api.md).
    ///
    ///     [remote]
    ///     listen = "10.0.0.1:7301"
    ///     operators = ["anna"]
    remote, table: Some("[remote]");

    /// The address on which this node serves Prometheus metrics over plain HTTP.
    /// Values: an address of this node with a port; not a virtual address.
    ///
    /// docs/reference/metrics.md lists the metrics.
    ///
    ///     metrics = "10.0.0.1:9300"
    metrics = listen_inet;

    /// Controls when the Raft log of the cluster database is compacted into a snapshot, and how much of it is kept.
    ///
    /// The database file grows to about twice the sum of the snapshot size, `snapshot_mib` and `tail_mib`.
    ///
    ///     [storage]
    ///     snapshot_entries = 4096
    ///     snapshot_mib = 4
    storage, table: Some("[storage]");

    /// Sets this node's interfaces or priority for the virtual address called NAME.
    ///
    /// You can add the table before the virtual address is in the cluster file, and keep it afterwards. An event reports such an unused
    /// table, and so does `cygnet config check` when it is given both files.
    ///
    ///     [vip.www]
    ///     interface = "eth1"
    ///     priority = 90
    vip, table: Some("[vip.NAME]");

    /// Names the cluster that this node belongs to, and sets how the other nodes reach it.
    ///
    /// This table is required. Before its first start, a node becomes a member with `cygnet cluster init` or `cygnet cluster join`.
    ///
    ///     [cluster]
    ///     name = "demo"
    ///     address = "10.0.0.1:7300"
    cluster, table: Some("[cluster]");
};

pub(crate) const ROLES: &[Key<ApiRoles>] = keys! {
    /// The local users and groups that may run all commands, including those that change the cluster.
    /// Values: a list of at most 64 users (`"alice"`), groups (`"@netops"`), or `"*"` for all users.
    ///
    ///     operators = ["alice", "@netops"]
    operators;

    /// The local users and groups that have read-only access.
    /// Values: a list of at most 64 users (`"alice"`), groups (`"@netops"`), or `"*"` for all users.
    ///
    /// They can run every command that changes nothing, including `config check` and `config diff`.
    ///
    ///     readers = ["@monitoring"]
    readers;
};

pub(crate) const REMOTE: &[Key<Remote>] = keys! {
    /// The address on which this node serves the remote API.
    /// Values: an address of this node with a port; not a virtual address.
    ///
    ///     listen = "10.0.0.1:7301"
    listen, default: Some("none; required");

    /// The names of the client certificates that may change the cluster.
    /// Values: a list of at most 64 names, or `"*"` for every client certificate that this cluster has issued.
    ///
    ///     operators = ["anna", "deploy"]
    operators;

    /// The names of the client certificates that have read-only access.
    /// Values: a list of at most 64 names, or `"*"` for every client certificate that this cluster has issued.
    ///
    ///     readers = ["*"]
    readers;
};

pub(crate) const STORAGE: &[Key<LogLimits>] = keys! {
    /// The number of new log entries after which the node writes a snapshot and truncates the Raft log.
    /// Values: 64 to 1000000.
    ///
    ///     snapshot_entries = 4096
    snapshot_entries = entries;

    /// The growth of the Raft log, in MiB, after which the node writes a snapshot and truncates the Raft log.
    /// Values: 1 to 256.
    ///
    /// If the last snapshot was larger than this, its size is the threshold instead.
    ///
    ///     snapshot_mib = 16
    snapshot_mib, read: Some(|log, v| mib(v).map(|mib| log.snapshot_bytes = mib * MIB)),
        show: |log| (log.snapshot_bytes / MIB).show();

    /// The number of recent log entries that the node keeps when it truncates the Raft log.
    /// Values: 64 to 1000000.
    ///
    /// A node that was briefly offline catches up from these entries, and needs no snapshot.
    ///
    ///     tail_entries = 2048
    tail_entries = entries;

    /// The maximum size, in MiB, of the log entries that the node keeps when it truncates the Raft log.
    /// Values: 1 to 256.
    ///
    ///     tail_mib = 8
    tail_mib, read: Some(|log, v| mib(v).map(|mib| log.tail_bytes = mib * MIB)), show: |log| (log.tail_bytes / MIB).show();
};

pub(crate) const NODE_VIP: &[Key<NodeVip>] = keys! {
    /// The network interface on which this node holds this virtual address.
    /// Values: an interface name.
    ///
    /// Changing the interface restarts the election.
    ///
    ///     interface = "eth1"
    interface = interface, default: Some("the node's `interface`");

    /// Puts single addresses or routes of this virtual address on other interfaces, like keepalived's `dev`.
    /// Values: a table whose keys are addresses without a prefix length, or the `to` of routes, and whose values are interface names.
    ///
    /// Advertisements are sent only on `interface`. The interfaces that are in use here are tracked like those of `track_interfaces`.
    /// You can add an entry before its address is in the cluster file. To change the entry of an address that the node holds, restart
    /// the node.
    ///
    ///     interfaces = { "10.1.0.100" = "eth1", "203.0.113.0/24" = "eth2" }
    interfaces, read: Some(|vip, v| put(&mut vip.interfaces, v, interfaces)), default: Some("none; all are on `interface`"),
        shape: Some(Shape::Map(&Shape::Text));

    /// Further interfaces that must be up for this node to hold this virtual address, like keepalived's `track_interface`.
    /// Values: a list of at most 64 interface names.
    /// Applies to: addresses with `mode = "hold"`.
    ///
    /// While one of them is missing, down or without carrier, the node leaves the election, and `cygnet status` names the interface. If
    /// that happens on all nodes, the address has no active node.
    ///
    ///     track_interfaces = ["eth1"]
    track_interfaces, read: Some(|vip, v| put(&mut vip.track_interfaces, v, track_interfaces));

    /// This node's priority in the election for this virtual address; the highest priority wins.
    /// Values: 1 to 254, or 255 if this node is the VRRP address owner.
    ///
    /// A change to or from 255 restarts the election.
    ///
    ///     priority = 90
    priority = priority_or_owner, default: Some("the node's `priority`");

    /// This node's CARP advskew for this virtual address, as an alternative to `priority`; the lowest advskew wins.
    /// Values: 0 to 254.
    /// Applies to: `protocol = "carp"`.
    ///
    /// The value means the same as on other CARP hosts. CARP's advbase is the `interval` of the virtual address.
    ///
    ///     advskew = 100
    advskew = |v| integer(v, 0..=254, "advskew"), default: Some("254 minus the priority");
};

pub(crate) const CLUSTER: &[Key<NodeConfig>] = keys! {
    /// The name of the cluster, which must be the same on all nodes.
    /// Values: a name.
    ///
    ///     name = "demo"
    name, default: Some("none; required");

    /// The address on which this node listens for the other nodes.
    /// Values: an address of this node with a port, or a list of up to 4; no virtual addresses.
    ///
    /// Open the port in the firewall for both TCP and UDP. The nodes communicate over TCP, and use UDP to report that a node has died.
    ///
    /// If there are several network links between the nodes, list one address for each, so that the cluster survives the loss of a
    /// link (docs/pair/members.md).
    ///
    ///     address = ["10.0.0.1:7300", "192.0.2.1:7300"]
    address, default: Some("none; required unless `insecure` is set"), shape: Some(Shape::TEXTS);

    /// Makes this node a witness: a third member that counts towards the quorum, but carries no traffic.
    /// Values: `true` or `false`.
    ///
    /// A witness needs no `interface`. It joins with a token that was created with `--witness`.
    ///
    ///     witness = true
    witness, default: Some("`false`");

    /// Turns off encryption and authentication between the nodes.
    /// Values: `true` or `false`.
    ///
    /// Any host that can reach the cluster port can then act as a node. Use this only for tests, or on links that are protected by
    /// other means; `cygnet status` warns about it. Nodes do not join with a token. Instead of setting `address`, list them in
    /// `[[cluster.member]]`.
    ///
    ///     insecure = true
    ///     member = [{ id = 1, name = "lb1", address = "10.0.0.1:7300" }]
    insecure, default: Some("`false`");

    /// Lists the initial members of a cluster without encryption, at most 7.
    /// Applies to: clusters with `insecure = true`.
    ///
    /// Use the same list on all nodes, and include the node itself. A node reads the list only when it starts without stored state.
    /// Once the cluster has formed, add and remove members with `cygnet cluster`.
    ///
    ///     [[cluster.member]]
    ///     id = 1
    ///     name = "lb1"
    ///     address = "10.0.0.1:7300"
    member, table: Some("[[cluster.member]]");
};

pub(crate) const MEMBER: &[Key<Member>] = keys! {
    /// The member's numeric ID, which must never be reused for another machine.
    /// Values: 1 to 4294967295.
    ///
    ///     id = 2
    id, default: Some("none; required");

    /// The member's name, as set by `name` in its own node file.
    /// Values: a name.
    ///
    ///     name = "lb2"
    name, default: Some("none; required");

    /// The address on which the member listens for the other nodes.
    /// Values: an address of the member with a port, or a list of up to 4 (one for each network link); no virtual addresses.
    ///
    ///     address = "10.0.0.2:7300"
    address, default: Some("none; required"), shape: Some(Shape::TEXTS);

    /// Marks the member as a witness, which counts towards the quorum but carries no traffic.
    /// Values: `true` or `false`.
    ///
    /// A witness needs no `interface`.
    ///
    ///     witness = true
    witness, default: Some("`false`");
};

fn entries(value: &DeValue<'_>) -> Result<u64, Fault> {
    integer(value, LOG_ENTRIES_MIN..=LOG_ENTRIES_MAX, "number of entries")
}

fn mib(value: &DeValue<'_>) -> Result<u64, Fault> {
    integer(value, 1..=LOG_MIB_MAX, "number of MiB")
}

/// A node with the default values and no name.
pub(crate) fn default_node() -> NodeConfig {
    NodeConfig {
        name: String::new(),
        state_dir: PathBuf::from(DEFAULT_STATE_DIR),
        api: PathBuf::from(DEFAULT_API),
        workers: thread::available_parallelism().map_or(1, |n| n.get().min(WORKERS_MAX)),
        source: Source::Auto,
        interface: None,
        priority: DEFAULT_PRIORITY,
        weight: DEFAULT_WEIGHT,
        per_vip: BTreeMap::new(),
        cluster: String::new(),
        countries: None,
        export_certificates: Vec::new(),
        roles: None,
        remote: None,
        metrics: None,
        storage: LogLimits::default(),
        insecure: false,
        members: Vec::new(),
        standalone: false,
    }
}

/// Default of `state_dir`.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/cygnet";

/// Default of `api`.
pub const DEFAULT_API: &str = "/run/cygnet/cygnet.sock";

/// Default of `priority` (RFC 9568 section 5.2.4).
pub const DEFAULT_PRIORITY: u8 = 100;

/// Maximum number of source addresses of one node.
const SOURCES_MAX: usize = 16;

fn priority(value: &DeValue<'_>) -> Result<u8, Fault> {
    integer(value, 1..=254, "priority").map_err(|fault| {
        let remedy = match integer(value, 255..=255_u8, "priority") {
            Ok(_) => "write 254 for the highest priority; VRRP reserves 255 for a node whose own address is the virtual one",
            Err(_) => "write 1 to 254; higher is preferred (VRRP reserves 0 and 255)",
        };
        Fault::new(fault.what, remedy)
    })
}

/// Parses the priority for one virtual address, where 255 marks its owner (RFC 9568 section 6.1).
fn priority_or_owner(value: &DeValue<'_>) -> Result<u8, Fault> {
    integer(value, 1..=255, "priority").map_err(|fault| {
        let remedy = "write 1 to 254, higher is preferred; or 255 if this node owns the address";
        Fault::new(fault.what, remedy)
    })
}

/// Parses `interfaces`: a table from addresses and route destinations to interface names.
fn interfaces(value: &DeValue<'_>) -> Result<BTreeMap<IpNet, String>, Fault> {
    let remedy = "write interfaces = { \"10.1.0.100\" = \"eth1\" }, with the address in quotes";
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    let mut all = BTreeMap::new();
    for (key, name) in table {
        if name.get_ref().is_table() {
            return Err(Fault::new("a key without quotes ends at its first dot", remedy));
        }
        let text = DeValue::String(key.get_ref().clone());
        let network = values::network(&text).map_err(|fault| match values::address_with_prefix(&text) {
            Ok(address) => Fault::new(
                fault.what,
                format!("write an address without its prefix length: \"{}\"", address.addr()),
            ),
            Err(_) => fault,
        })?;
        let name = interface(name.get_ref())?;
        if name == "lo" {
            let what = "Cygnet keeps the loopback for addresses that are moving";
            return Err(Fault::new(
                what,
                "name another interface; `ip link add NAME type dummy` creates one",
            ));
        }
        if all.insert(network, name).is_some() {
            return Err(Fault::new(format!("{network} is given twice"), "remove one of the two"));
        }
    }
    Ok(all)
}

/// Parses `track_interfaces`: one name, or a list.
fn track_interfaces(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let DeValue::Array(names) = value else { return interface(value).map(|name| vec![name]) };
    if names.len() > TRACKED_MAX {
        let what = format!("{} interfaces, and {TRACKED_MAX} is the limit", names.len());
        return Err(Fault::new(what, "list only those that clients and servers need"));
    }
    names.iter().map(|name| interface(name.get_ref())).collect()
}

/// Parses `source`: `"auto"`, one address, or a list.
fn source(value: &DeValue<'_>) -> Result<Source, Fault> {
    match value {
        DeValue::String(word) if word == "auto" => Ok(Source::Auto),
        DeValue::String(_) => values::address(value)
            .map(|address| Source::Fixed(vec![address]))
            .map_err(|fault| Fault::new(fault.what, format!("{}, or \"auto\"", fault.remedy))),
        DeValue::Array(elements) => sources(elements.iter()).map(Source::Fixed),
        _ => Err(wrong_type("\"auto\", an address or a list of addresses", value, "write source = \"auto\"")),
    }
}

fn sources<'v, 'd: 'v>(
    elements: impl Iterator<Item = &'v Spanned<DeValue<'d>>>,
) -> Result<Vec<IpAddr>, Fault> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for element in elements {
        let address = values::address(element.get_ref())?;
        if addresses.contains(&address) {
            return Err(Fault::new(format!("{address} is given twice"), "remove one of the two"));
        }
        addresses.push(address);
        if addresses.len() > SOURCES_MAX {
            let what = format!("more than {SOURCES_MAX} addresses are given");
            return Err(Fault::new(what, "list fewer; each allows about 28,000 connections to a server"));
        }
    }
    if addresses.is_empty() {
        return Err(Fault::new("the list is empty", "write source = \"auto\""));
    }
    Ok(addresses)
}
