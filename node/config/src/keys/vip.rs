//! The keys of `[[vip]]`, its routes, `[vip.auth]` and `[vip.check]`.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::vip::auth::AuthMode;
use cygnet_base::vip::spread::SpreadHash;
use cygnet_base::vip::{
    AtDeadline, DEFAULT_ANNOUNCE_INTERVAL, DEFAULT_INTERVAL, DrainPolicy, MIN_TTL, Mode, Protocol,
    VirtualRoute,
};
use cygnet_netlink::wire::vrrp::ChecksumForm;
use ipnet::IpNet;
use toml::Value;
use toml::de::DeValue;

use super::hook::{arguments, command_like};
use super::shape::keywords;
use super::show::{Show, words};
use super::{InDiff, Key, Mask, Shape, keys, put, table, word};
use crate::limits::{DRAIN_DEADLINE_MAX, PREEMPT_DELAY_MAX};
use crate::model::{CheckKind, Endpoint, LocalCheck, Transport, Vip, VipAuth, VipKey};
use crate::text::problem::Fault;
use crate::values::{address, boolean, duration, integer, name, network, server};

pub(crate) const VIP: &[Key<Vip>] = keys! {
    /// The name of the virtual address, used in commands, events and the node file.
    /// Values: a name.
    ///
    ///     name = "www"
    name = name, required: Some("\"www\""), in_diff: InDiff::Never;

    /// The virtual IP address, which moves between the nodes.
    /// Values: an IPv4 or IPv6 address, optionally with a prefix length; not a node's own address.
    ///
    /// The active node adds it to its interface as /32 or /128. With a prefix length (`"198.51.100.100/24"`), it also adds a route to
    /// that network, unless it has an address of its own there (docs/reference/addresses.md).
    ///
    ///     address = "192.0.2.100"
    address,
        show: |vip| if let [one] = &vip.written(&vip.addresses)[..] { one.show() } else { None },
        required: Some("\"192.0.2.100\""), default: Some("none; required unless `addresses` is set"),
        in_diff: InDiff::Never;

    /// Several virtual IP addresses that share one election and move together, as an alternative to `address`.
    /// Values: a list of 1 to 255 addresses of one family, each as in `address`; CARP allows both families.
    ///
    /// The addresses are advertised in this order, and all routers in the election should have the same list
    /// (docs/reference/addresses.md). In keepalived, an IPv6 list begins with a link-local address. An IPv6 list must fit into one
    /// advertisement: 90 addresses with an MTU of 1500. You can change the list under load: the addresses that remain keep their
    /// connections.
    ///
    /// With VRRP, the other family goes into `unadvertised`, or into a separate `[[vip]]`. With CARP, one vhid can have both, as on
    /// OpenBSD and FreeBSD:
    ///
    /// - The signature covers all addresses, and advertisements are sent over both families. The interface therefore needs an IPv4
    ///   address and a link-local IPv6 address.
    /// - Cygnet considers the active node alive while it receives advertisements over either family. OpenBSD and FreeBSD take over as soon as
    ///   one family is silent.
    /// - At equal priority, the node with the lower IPv4 address wins.
    /// - ucarp supports only a single IPv4 address.
    ///
    ///     addresses = ["192.0.2.100", "192.0.2.101"]
    addresses,
        show: |vip| if vip.addresses.len() > 1 { vip.written(&vip.addresses).show() } else { None },
        in_diff: InDiff::Never;

    /// Further addresses that move with the others but are in no advertisement, like keepalived's `virtual_ipaddress_excluded`.
    /// Values: a list of at most 512 addresses of either family, each as in `address`.
    ///
    /// Use it for the other family, for more addresses than an advertisement carries, and for addresses that other routers in the
    /// election do not list. You can change the list while the other addresses stay where they are.
    ///
    ///     unadvertised = ["192.0.2.101", "2001:db8::100/64"]
    unadvertised, show: |vip| vip.written(&vip.unadvertised).show();

    /// Lists at most 256 routes that move with the addresses, like keepalived's `virtual_routes`.
    /// Values: a list of tables.
    /// Applies to: addresses with `mode = "hold"`.
    ///
    /// The active node adds them with the addresses, and restores a route that another program removes. If the kernel refuses one, the node
    /// keeps the addresses, and `cygnet status` names the route and the reason (docs/reference/addresses.md).
    ///
    ///     routes = [{ to = "203.0.113.0/24", via = "192.0.2.254" }]
    routes, show: |vip| vip.routes.show(), shape: Some(Shape::List(&Shape::Table("vip.routes")));

    /// The protocol that elects the active node of the address.
    /// Values: `"vrrp3"`, `"vrrp2"` or `"carp"`.
    ///
    /// A node that can serve fewer of the address's services than another node hands it over (see `cygnet events`). With CARP it also raises
    /// its advskew above the other node's, which FreeBSD (`net.inet.carp.demotion`) and ucarp compare. As a standby, or after a failed
    /// hand-over, it advertises a demotion counter of 1, which OpenBSD compares first. A demoted active node is replaced even without
    /// preemption.
    ///
    ///     protocol = "vrrp3"
    protocol = word::<Protocol>, in_diff: InDiff::Always, restarts: true, shape: Some(Shape::of::<Protocol>());

    /// The virtual router ID (VRRP) or the vhid (CARP).
    /// Values: 1 to 255, unique for each interface, protocol and address family.
    ///
    /// Two virtual addresses may have the same ID if every node has them on different interfaces.
    ///
    ///     id = 51
    id = |v| integer(v, 1..=255, "identifier (VRID or vhid)"), required: Some("51"), in_diff: InDiff::Always, restarts: true;

    /// Selects whether Cygnet or another daemon, such as keepalived, moves the address.
    /// Values: `"hold"` or `"watch"`.
    ///
    /// - `"hold"`: Cygnet takes part in the election, and adds and removes the address.
    /// - `"watch"`: Cygnet only follows the election. It never changes the address, on any interface of the node. Connections still
    ///   survive when the other daemon moves it (docs/reference/moves.md).
    ///
    ///     mode = "hold"
    mode = word::<Mode>, in_diff: InDiff::Always, shape: Some(Shape::of::<Mode>());

    /// The time between two advertisements of the active node.
    /// Values: 10 ms to 40.95 s in steps of 10 ms (`vrrp3`); whole seconds from 1 s to 255 s (`vrrp2`) or to 254 s (`carp`).
    ///
    /// When you change the interval of a running address:
    ///
    /// - `vrrp3` advertises a longer interval at the old rate first, until no router can have missed it.
    /// - `vrrp2` discards advertisements that have another interval. Routers outside the cluster must be changed within three intervals.
    /// - `carp` restarts the election, because the interval is part of a host's rank.
    ///
    ///     interval = "200ms"
    interval, show: |vip| vip.interval.show(), in_diff: InDiff::Always;

    /// The interval at which the active node repeats its gratuitous ARP and neighbour advertisements, like keepalived's `garp_master_refresh`.
    /// Values: 1 s to 1 h.
    /// Applies to: addresses with `mode = "hold"`.
    ///
    /// A new active node also announces the addresses at once, after 100 ms, and a second later.
    ///
    ///     announce_interval = "10s"
    announce_interval = |v| duration(v, Duration::from_secs(1)..=Duration::from_secs(3600));

    /// Lets a node take the address from a working active node that has a lower priority.
    /// Values: `true` or `false`.
    ///
    /// A node does not preempt after it gave up the address because it could not send advertisements. Move the address back with
    /// `cygnet switchover`, or restart the node.
    ///
    ///     preempt = false
    preempt = boolean, in_diff: InDiff::Always;

    /// How long a node waits before it takes the address from an active node that has a lower priority.
    /// Values: 0 s to 1000 s.
    /// Applies to: addresses with `preempt = true`.
    ///
    /// The delay runs while the node receives advertisements from the active node and from no router with a higher priority. It starts
    /// again after this node was offline. An active node in the same cluster then has up to 6 s to hand the address over.
    ///
    ///     preempt_delay = "30s"
    preempt_delay = |v| duration(v, Duration::ZERO..=PREEMPT_DELAY_MAX);

    /// How long existing connections and UDP flows may continue through the former active node after the address has moved.
    /// Values: 1 s to 30 days.
    ///
    /// `at_deadline` sets what happens then. A change also affects connections that are already draining.
    ///
    ///     drain_deadline = "1h"
    drain_deadline,
        read: Some(|vip, v| {
            put(&mut vip.drain_policy.deadline, v, |v| duration(v, Duration::from_secs(1)..=DRAIN_DEADLINE_MAX))
        }),
        show: |vip| vip.drain_policy.deadline.show(), default: Some("none; connections continue until they end");

    /// Selects what happens to connections that still pass through the former active node when `drain_deadline` expires.
    /// Values: `"close"` resets them; `"keep"` reports them once and lets them continue.
    ///
    ///     drain_deadline = "1h"
    ///     at_deadline = "keep"
    at_deadline,
        read: Some(|vip, v| put(&mut vip.drain_policy.at_deadline, v, word::<AtDeadline>)),
        show: |vip| vip.drain_policy.deadline.and(vip.drain_policy.at_deadline.show()),
        default: Some("`\"close\"`"), in_diff: InDiff::IfPresent, shape: Some(Shape::of::<AtDeadline>());

    /// The shared password that authenticates CARP or VRRPv2 advertisements.
    /// Values: at most 19 bytes (`carp`), or at most 8 bytes (`vrrp2`).
    /// Applies to: `protocol = "carp"` and `protocol = "vrrp2"`.
    ///
    /// CARP requires a password in `mode = "hold"`. VRRPv2 sends it in plain text, as keepalived does.
    ///
    /// Advertisements with another password are discarded. After a change, routers outside the cluster must get the new password within
    /// three intervals.
    ///
    ///     protocol = "carp"
    ///     password = "secret"
    password, show: |vip| vip.password.show(), in_diff: InDiff::Always, mask: Some(Mask::Whole);

    /// Signs advertisements with a shared key, compatibly with `auth_hmac` of keepalived 2.4.
    /// Applies to: VRRP addresses without `password`.
    ///
    /// Without this table, Cygnet signs nothing, and accepts signed advertisements like unsigned ones. docs/reference/addresses.md covers
    /// clocks, key rotation and other VRRP implementations.
    ///
    ///     [vip.auth]
    ///     keys = [{ id = 1, file = "/etc/cygnet/vrrp-1.key" }]
    auth, table: Some("[vip.auth]"), show: |vip| table(vip.auth.as_ref());

    /// Selects whether the checksum of outgoing advertisements includes the IPv4 pseudo-header.
    /// Values: `"pseudo-header"` (as keepalived) or `"message"` (without it, as in RFC 9568 section 5.2.8).
    /// Applies to: `protocol = "vrrp3"` over IPv4.
    ///
    /// Cygnet always accepts both forms in the advertisements that it receives.
    ///
    ///     checksum = "message"
    checksum = word::<ChecksumForm>, default: Some(r#"the form of the last advertisement received; initially `"pseudo-header"`"#),
        shape: Some(Shape::of::<ChecksumForm>());

    /// Sends advertisements by unicast to these routers, for networks without multicast.
    /// Values: a list of 1 to 16 addresses, of the same family as the virtual address.
    ///
    /// This corresponds to keepalived's `unicast_peer`, and for CARP to `peer` of FreeBSD 14. ucarp supports only multicast.
    /// Advertisements from other senders are ignored, and reported as `not-a-peer`.
    ///
    /// All nodes can use the same list. A node that finds its own address in the list uses it as the source address (keepalived's
    /// `unicast_src_ip`). Otherwise it uses the same source as for multicast or, towards global IPv6 peers, the oldest global address of
    /// the interface. If the interface has several, put the right one into the list.
    ///
    ///     peers = ["192.0.2.1", "192.0.2.2"]
    peers, show: |vip| vip.peers.show(), default: Some("none; advertisements are sent by multicast");

    /// The lowest TTL or hop limit that is accepted in a unicast advertisement.
    /// Values: 1 to 255.
    /// Applies to: addresses with `peers`.
    ///
    /// Cygnet sends with TTL 255, so `255` allows no router between the peers, and `254` allows one. Advertisements with a lower TTL are
    /// discarded, and reported as `peer-ttl`. By default the TTL is not checked, as in keepalived. Multicast always requires 255.
    ///
    ///     peers = ["192.0.2.1", "192.0.2.2"]
    ///     min_ttl = 255
    min_ttl = |v| integer(v, MIN_TTL..=u8::MAX, "TTL");

    /// Makes all virtual addresses with the same group name fail over together, like keepalived's `vrrp_sync_group`.
    /// Values: a name.
    /// Applies to: addresses with `mode = "hold"`.
    ///
    /// A group needs at least two members. They must have the same `preempt` and `preempt_delay`, and on each node the same priority, at
    /// most 254. Their interfaces, protocols, families and intervals may differ; a takeover waits for the longest interval.
    ///
    /// - A node that loses one member releases all of them at once, and `cygnet why` names that member. The cause can be a link that is
    ///   down, a router with a higher priority, or an address that cannot be added.
    /// - A node takes the group over only if it would take over every member. It advertises none before all addresses are on their
    ///   interfaces. A node that cannot hold one member therefore holds none, and does not disturb the other nodes.
    /// - `switchover`, `node drain` and a clean stop move the whole group.
    /// - All other routers that use these IDs must have the same group. If another router holds just one member, no node takes the
    ///   rest, and an event reports this.
    ///
    ///     sync_group = "edge"
    sync_group = name;

    /// Gives the address a virtual MAC address that moves with it, like keepalived's `use_vmac`.
    /// Values: `true` or `false`.
    /// Applies to: addresses of one family with `mode = "hold"`.
    ///
    /// The active node creates a macvlan interface with the MAC `00:00:5e:00:01:ID`, or `00:00:5e:00:02:ID` for IPv6 (RFC 9568 section
    /// 7.3). docs/reference/addresses.md explains where this helps, and where it does harm. Addresses on other interfaces, and
    /// unadvertised ones of the other family, have the MAC of their interface.
    ///
    ///     virtual_mac = true
    virtual_mac = boolean, restarts: true;

    /// Lets all ready nodes serve the address at once, and selects how clients are divided among them.
    /// Values: `"source-hash"` or `"source-port-hash"`.
    /// Applies to: at most 64 addresses with `mode = "hold"` and without `virtual_mac`.
    ///
    /// - `"source-hash"` keeps each client address on one node, so `sticky` and `client_rate` work as with one node.
    /// - `"source-port-hash"` divides single connections. Use it if the clients are few, or behind NAT.
    ///
    /// The active node's kernel sends each packet to its node, which responds directly. You can add and remove the key under load. Services
    /// with `forward = "kernel"` stay with the active node, and `transparent` ones are refused (docs/pair/spread.md).
    ///
    ///     spread = "source-hash"
    spread = word::<SpreadHash>, shape: Some(Shape::of::<SpreadHash>());

    /// Leaves the announcement of the address to a routing daemon, such as BIRD or FRR, instead of ARP or neighbour discovery.
    /// Values: `true` or `false`.
    /// Applies to: at most 64 addresses with `mode = "hold"` and without `virtual_mac`.
    ///
    /// A node that serves puts the address on the interface `cygnet0`, from which the daemon takes it. With `spread` all ready nodes do,
    /// and without it only the active node. Nodes in different subnets need `peers`, and reach each other through a VXLAN tunnel on UDP
    /// port 7301 (docs/pair/routed.md).
    ///
    ///     routed = true
    routed = boolean, restarts: true;

    /// Lets the nodes test each other on the path of the clients, for each port on the address.
    /// Values: `true` or `false`.
    /// Applies to: addresses with `mode = "hold"`.
    ///
    /// A node whose firewall or routes would drop the clients of a port cannot serve its services, and hands the address to a node that
    /// passes the same test (docs/pair/path-tests.md). Switch the path tests off if a hook opens the firewall only after a takeover. That
    /// also ends the search for other machines that have the address (docs/reference/path-tests.md).
    ///
    ///     probes = false
    probes = boolean;

    /// Checks a program that runs on the nodes themselves, such as a name server, and moves the address to a node where it works.
    ///
    /// The table has either `address` or `command`. With `address`, it takes all keys of `[service.check]` except `on_down`.
    ///
    /// A node on which the check fails is treated like a node that cannot serve a service. It hands this address and its
    /// `sync_group` to a node that can serve more, and does not get them back while the check fails and that node is available.
    /// If the check fails on all nodes, the address stays where it is.
    /// `cygnet status` names the failing program, and `cygnet switchover` refuses to move addresses to such a node.
    ///
    ///     [vip.check]
    ///     type = "dns"
    ///     transport = "udp"
    ///     address = "127.0.0.1:53"
    check, table: Some("[vip.check]"), show: |vip| table(vip.check.as_ref());
};

pub(crate) const VIP_ROUTE: &[Key<VirtualRoute>] = keys! {
    /// The destination of the route.
    /// Values: a network or a single address; `"0.0.0.0/0"` and `"::/0"` are the default routes.
    ///
    ///     to = "203.0.113.0/24"
    to = network, required: Some("\"203.0.113.0/24\"");

    /// The gateway of the route.
    /// Values: an address in a network of the nodes, or in that of a virtual address with a prefix length.
    ///
    /// The gateway selects the interface. A route without a gateway, or with a link-local one, is on the interface of the virtual address.
    /// `interfaces` in the node file overrides both.
    ///
    ///     via = "192.0.2.254"
    via = address, default: Some("none; the destination is on the link");

    /// The source address that other programs on the active node use over this route, like `src` of `ip route`.
    /// Values: a virtual address, or an address that every node has.
    ///
    /// Cygnet's own connections to servers never start from a virtual address.
    ///
    ///     source = "192.0.2.100"
    source = address, default: Some("the kernel's choice");

    /// The metric of the route; among routes to one destination, the lowest wins.
    /// Values: 0 to 4294967295.
    ///
    /// An IPv4 route takes precedence over an existing one with the same metric. IPv6 needs a metric that no other route to that
    /// destination has.
    ///
    ///     metric = 100
    metric = |v| integer(v, 0..=u32::MAX, "metric"), default: Some("`0`, which means 1023 for IPv6");

    /// The routing table into which the route goes.
    /// Values: 1 to 4294967295, except 255.
    ///
    /// Add the `ip rule` that selects the table to the network settings of every node. A rule has no effect while its table is empty.
    ///
    ///     table = 100
    table = routing_table, default: Some("`254`, the main table");
};

fn routing_table(value: &DeValue<'_>) -> Result<u32, Fault> {
    /// RT_TABLE_LOCAL.
    const LOCAL: u32 = 255;
    match integer(value, 1..=u32::MAX, "table")? {
        LOCAL => {
            Err(Fault::new("table 255 is the kernel's table of local addresses", "write another number"))
        }
        table => Ok(table),
    }
}

impl Show for VirtualRoute {
    fn show(&self) -> Option<Value> {
        let default = default_route();
        let is_set = |key: &&Key<Self>| key.required.is_some() || (key.show)(self) != (key.show)(&default);
        let entries =
            VIP_ROUTE.iter().filter(is_set).filter_map(|key| Some((key.name.to_owned(), (key.show)(self)?)));
        Some(Value::Table(entries.collect()))
    }
}

pub(crate) const LOCAL_CHECK: &[Key<LocalCheck>] = keys! {
    /// The local address on which the checked program listens on each node.
    /// Values: a loopback address with a port, or a Unix socket as `"unix:/PATH"`.
    ///
    ///     address = "127.0.0.1:53"
    address, read: Some(|local, v| put(&mut local.address, v, local_address)), in_diff: InDiff::IfPresent,
        show: |local| if local.check.command().is_some() { None } else { local.address.show() },
        default: Some("none; required unless `command` is set");

    /// A program with its arguments, which each node runs as the check, and which must exit with 0.
    /// Values: a list of at most 64 strings, of which the first is the absolute path of the program.
    ///
    /// It runs like the command of a hook: without a shell, as the node's user, and in the unit's sandbox. It must exist on each node,
    /// and can only be set on a node itself. After `timeout` it is killed, and the check fails. `config diff` hides the arguments.
    /// The status shows the last line of a failed command, unless the page is public.
    /// The only other keys of such a check are `interval`, `fast_interval`, `timeout`, `rise` and `fall`.
    ///
    ///     command = ["/usr/bin/pgrep", "-x", "named"]
    command, read: Some(|local, v| put(&mut local.check.kind, v, check_command)),
        show: |local| arguments(local.check.command()?), in_diff: InDiff::IfPresent, default: Some("none"),
        mask: Some(Mask::Arguments), shape: Some(Shape::List(&Shape::Text));

    /// The transport protocol over which the local program is checked.
    /// Values: `"tcp"` or `"udp"`.
    ///
    ///     type = "dns"
    ///     transport = "udp"
    transport = word::<Transport>, shape: Some(Shape::of::<Transport>());
};

fn check_command(value: &DeValue<'_>) -> Result<CheckKind, Fault> {
    command_like(value, "write command = [\"/etc/cygnet/check.sh\", \"ARGUMENT\"]").map(CheckKind::Command)
}

/// Parses a loopback address or a Unix socket. With any other address, all nodes would check the same program.
fn local_address(value: &DeValue<'_>) -> Result<Endpoint, Fault> {
    let address = server(value)?;
    let is_own = match &address {
        Endpoint::Inet(at) => at.ip().is_loopback(),
        Endpoint::Unix(_) => true,
        Endpoint::Range(_) | Endpoint::Named(_) => false,
    };
    if is_own {
        return Ok(address);
    }
    let what =
        format!("{address} is not a loopback address, so the nodes would not each check their own program");
    Err(Fault::new(what, "have the program listen on 127.0.0.1 too, and write \"127.0.0.1:PORT\""))
}

pub(crate) const AUTH: &[Key<VipAuth>] = keys! {
    /// Lists the 1 to 8 keys with which advertisements may be signed.
    ///
    /// All routers in the election need the same keys. Each key has an `id`, and either `file` or `key`.
    ///
    ///     keys = [{ id = 1, file = "/etc/cygnet/vrrp-1.key" }]
    keys, default: Some("none; required"), shape: Some(Shape::List(&Shape::Table("vip.auth.keys")));

    /// The ID of the key with which outgoing advertisements are signed.
    /// Values: the `id` of one of the `keys`.
    ///
    ///     send = 2
    ///     keys = [
    ///         { id = 1, file = "/etc/cygnet/vrrp-1.key" },
    ///         { id = 2, file = "/etc/cygnet/vrrp-2.key" },
    ///     ]
    send, default: Some("the only key; required if there are several");

    /// Selects how advertisements without a valid signature are treated.
    /// Values: `"enforce"`, `"permissive"` or `"receive-only"`.
    ///
    /// - `"enforce"`: they are discarded.
    /// - `"permissive"`: they are accepted and reported.
    /// - `"receive-only"`: they are accepted and reported, and this node does not sign its own. Use this during a migration, while some
    ///   routers discard signed advertisements.
    ///
    ///     mode = "permissive"
    mode, default: Some("`\"enforce\"`"), shape: Some(Shape::of::<AuthMode>());

    /// Selects how replayed advertisements are detected.
    /// Values: `"time"` or `"monotonic"`.
    ///
    /// - `"time"`: the timestamp of an advertisement must be within `time_window` of this node's clock, and later than the previous one
    ///   from the same sender. The nodes need NTP.
    /// - `"monotonic"`: the timestamp only has to be later than the previous one from the same sender.
    ///
    ///     anti_replay = "monotonic"
    anti_replay, default: Some("`\"time\"`"), shape: Some(Shape::Keyword(|| keywords(&ANTI_REPLAY)));

    /// The maximum difference between the timestamp of a signed advertisement and this node's clock.
    /// Values: whole seconds from 1 s to 300 s.
    /// Applies to: `anti_replay = "time"`.
    ///
    /// Two routers whose clocks differ by more than this discard each other's advertisements (docs/reference/addresses.md).
    ///
    ///     time_window = "10s"
    time_window, default: Some("three times `interval`, at least 5 s");
};

pub(crate) const AUTH_KEY: &[Key<VipKey>] = keys! {
    /// The ID of the signing key, which is sent unencrypted in each advertisement.
    /// Values: 1 to 255.
    ///
    ///     keys = [{ id = 7, file = "/etc/cygnet/vrrp-7.key" }]
    id, default: Some("none; required");

    /// The file that holds the secret of the signing key.
    /// Values: an absolute path.
    ///
    /// The file contains 32 to 64 bytes, as text or as `hex:` followed by hexadecimal digits. It must exist on each node, and must not be
    /// world-readable. The node reads it when a configuration is applied.
    ///
    ///     keys = [{ id = 1, file = "/etc/cygnet/vrrp-1.key" }]
    file, default: Some("none; required unless `key` is set");

    /// The secret of the signing key, written into the cluster file as an alternative to `file`.
    /// Values: 32 to 64 bytes, as text or as `hex:` followed by hexadecimal digits.
    ///
    /// The secret is then also in the cluster database and in backups.
    ///
    ///     keys = [{ id = 1, key = "replace-this-with-32-random-bytes" }]
    key, default: Some("none; required unless `file` is set"), mask: Some(Mask::SigningKey);
};

/// A virtual address with the default values and no addresses.
pub(crate) fn default_vip() -> Vip {
    Vip {
        name: String::new(),
        addresses: Vec::new(),
        unadvertised: Vec::new(),
        prefixes: BTreeMap::new(),
        routes: Vec::new(),
        announce_interval: DEFAULT_ANNOUNCE_INTERVAL,
        protocol: Protocol::Vrrp3,
        id: 0,
        mode: Mode::Hold,
        interval: DEFAULT_INTERVAL,
        preempt: true,
        preempt_delay: Duration::ZERO,
        drain_policy: DrainPolicy::default(),
        password: None,
        auth: None,
        checksum: None,
        peers: Vec::new(),
        min_ttl: MIN_TTL,
        sync_group: None,
        virtual_mac: false,
        spread: None,
        routed: false,
        probes: true,
        check: None,
    }
}

words! {
    Protocol: "vrrp3" = Self::Vrrp3, "vrrp2" = Self::Vrrp2, "carp" = Self::Carp;
    Mode: "hold" = Self::Hold, "watch" = Self::Watch;
    ChecksumForm: "pseudo-header" = Self::PseudoHeader, "message" = Self::Message;
    AuthMode: "enforce" = Self::Enforce, "permissive" = Self::Permissive, "receive-only" = Self::ReceiveOnly;
    SpreadHash: "source-hash" = Self::Source, "source-port-hash" = Self::SourcePort;
    AtDeadline: "close" = Self::Close, "keep" = Self::Keep;
}

/// A route with the default values.
pub(crate) fn default_route() -> VirtualRoute {
    VirtualRoute::new(IpNet::default())
}

/// The values of `anti_replay`, and whether each compares timestamps with the clock.
pub(crate) const ANTI_REPLAY: [(&str, bool); 2] = [("time", true), ("monotonic", false)];
