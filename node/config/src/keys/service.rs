//! The keys of `[[service]]`, `[[service.route]]` and `[[acl]]`.

use std::time::Duration;

use toml::Value;
use toml::de::DeValue;

use super::show::{FOREVER, Show, words};
use super::{InDiff, Key, Scope, Shape, keys, put, table, word};
use crate::limits::{CONNECTIONS_MAX, IDLERS_MAX, QUEUE_MAX, SERVERS_MAX};
use crate::model::{
    Acl, Algorithm, CountedFailures, DEFAULT_IDLE_TIMEOUT, DEFAULT_MAX_FAILS, DEFAULT_UDP_IDLE_TIMEOUT,
    FastClose, Forward, HashOf, LogFormat, Primaries, Route, Service, StickyBy, Transport, WhenNone,
};
use crate::text::problem::Fault;
use crate::values::http_values::list;
use crate::values::{
    address, boolean, client_rate, duration, duration_or_never, inline_acl, integer, log, name, ports,
};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) const SERVICE: &[Key<Service>] = keys! {
    /// The name of the service, used in commands, events, logs and metrics.
    /// Values: a name.
    ///
    ///     name = "web"
    name = name, required: Some("\"web\""), in_diff: InDiff::Never;

    /// The transport protocol that the service balances.
    /// Values: `"tcp"` or `"udp"`.
    ///
    /// With UDP, all datagrams from one client address and port form a flow, and go to the same server (docs/services/udp.md).
    ///
    ///     transport = "udp"
    transport, read: Some(transport), show: |service| service.transport.show(), in_diff: InDiff::First,
        shape: Some(Shape::of::<Transport>());

    /// The addresses on which the service accepts clients.
    /// Values: a list of at most 64 addresses, each with a port or a range of ports, or Unix sockets as `"unix:/PATH"` or `"/PATH"`.
    ///
    /// `0.0.0.0` and `[::]` take the port on all addresses of their family, so no other listener can use that port. Under the packaged
    /// systemd unit, members of the group `cygnet` can connect to a Unix socket; the unit's `UMask` decides this.
    ///
    /// A range looks like `"192.0.2.100:30000-30999"` (docs/services/port-ranges.md). The ranges of all proxied services can have 2048
    /// ports together; kernel forwarding has no such limit.
    ///
    /// A service needs no `listen` if it is the target of a route or rule, or a spare one, or if it has `[service.dsr]`.
    ///
    ///     listen = ["192.0.2.100:80", "unix:/run/cygnet/web.sock"]
    listen, show: |service| service.listen.show(), scope: Scope::NotDsr, in_diff: InDiff::Always,
        default: Some("none; required unless the service has `[service.dsr]` or is the target of a route or rule");

    /// The ports in `listen` that the servers open only while a session needs them, as for FTP transfers.
    /// Values: a list of at most 64 ports and ranges of ports, or `[]` if the servers always listen on all ports.
    /// Applies to: services whose servers have the port `*`.
    ///
    /// A client that finds a data port closed is refused, and that does not count against the server. On all other ports,
    /// the client gets another server (docs/services/port-ranges.md).
    ///
    ///     listen = ["192.0.2.100:21", "192.0.2.100:30000"]
    ///     data_ports = [30000]
    data_ports, read: Some(|service, v| put(&mut service.data_ports, v, |v| ports::data_ports(v).map(Some))),
        show: |service| service.data_ports.as_deref().map(ports::show_data_ports),
        default: Some("the ranges in `listen`"),
        scope: Scope::NotDsr, shape: Some(Shape::OneOrList(&Shape::TEXT_OR_INTEGER));

    /// Selects whether Cygnet proxies the traffic itself, or has the Linux kernel forward the packets.
    /// Values: `"proxy"` or `"kernel"`.
    ///
    /// With `"kernel"`, TCP connections and UDP flows survive the failure of the active node (docs/services/forward.md). The payload passes
    /// unchanged. `config check` refuses the keys that do not apply, and gives the reason.
    ///
    /// - `listen` must have virtual addresses, of the same address families as the servers.
    /// - Servers see the virtual address as the client address. If they are in another network, set `source` to a virtual address in
    ///   that network and in the same `sync_group`.
    /// - With `transparent`, servers see the real client address, and need such a virtual address as their gateway.
    ///
    ///     forward = "kernel"
    forward = word::<Forward>, scope: Scope::NotDsr, in_diff: InDiff::IfNotDefault,
        shape: Some(Shape::of::<Forward>());

    /// The load-balancing algorithm, which selects the server for a client that has no sticky server.
    /// Values: `"round-robin"`, `"least-connections"`, `"priority"`, `"source-hash"`, `"source-port-hash"`, `"path-hash"`,
    /// `"uri-hash"` or `"header-hash"`.
    ///
    /// - `"round-robin"`: the servers in turn.
    /// - `"least-connections"`: the server with the fewest connections relative to its `weight`.
    /// - `"priority"`: the available server with the lowest `priority`; among equals, the one with the fewest connections.
    /// - `"source-hash"`: a hash of the client address. A client gets the same server on all nodes, and keeps it when other servers are
    ///   added or removed.
    /// - `"source-port-hash"`: a hash of the client address and port.
    /// - `"path-hash"`, `"uri-hash"`, `"header-hash"`: a hash of the request's path, of its path and query, or of the header that
    ///   `hash_header` names. They need `balance = "request"`. Requests without that header go to the servers in turn.
    ///
    /// Kernel forwarding supports the two source hashes and `"priority"`. `[service.dsr]` supports only the two source hashes.
    ///
    ///     algorithm = "least-connections"
    algorithm = word::<Algorithm>, in_diff: InDiff::Always, inheritable: true,
        default: Some(r#"`"round-robin"`, or `"source-port-hash"` with kernel forwarding; `"source-hash"` with `[service.dsr]`, and for servers with the port `*` in a service with a range or with data ports"#),
        shape: Some(Shape::of::<Algorithm>());

    /// Enables session persistence: a client that returns within this time after the end of its last connection gets the same server.
    /// Values: 1 s to 30 days, or `"forever"` (until the table of clients is full).
    ///
    ///     sticky = "30m"
    sticky = sticky, scope: Scope::Proxied, in_diff: InDiff::Always, inheritable: true;

    /// Selects how `sticky` identifies a client.
    /// Values: `"address"`, `"mqtt-client"`, `"rdp-user"` or `"tls-name"`.
    ///
    /// - `"address"`: the client's IP address. All clients behind one NAT address get the same server.
    /// - `"mqtt-client"`: the MQTT client identifier.
    /// - `"rdp-user"`: the user name in the RDP cookie (`mstshash`).
    /// - `"tls-name"`: the TLS server name (SNI).
    ///
    /// With an identifier, a client finds its server again from another address, and on every node. Cygnet reads the identifier from the
    /// client's first bytes, also if it terminates TLS. A client that has none is identified by its address. `cygnet clients list` shows
    /// an identifier as an address that begins with `ff`.
    ///
    /// The client has 10 s to send these bytes, so identifiers do not suit protocols in which the server speaks first. Stickiness by TLS
    /// session is not possible: since TLS 1.3, only the server can tell which session a client resumes.
    ///
    ///     sticky = "12h"
    ///     sticky_by = "mqtt-client"
    sticky_by = word::<StickyBy>, scope: Scope::ProxiedTcp, shape: Some(Shape::of::<StickyBy>());

    /// Closes a client's connection if its selected server fails, instead of trying another server.
    /// Values: `true` or `false`.
    ///
    ///     stubborn = true
    stubborn = boolean, scope: Scope::Proxied, inheritable: true;

    /// The access list that decides which clients may use the service.
    /// Values: the name of an `[[acl]]`, or the addresses and networks to permit.
    ///
    /// Denied clients are refused, or sent to the `[service.abuse]` server if there is one. With kernel forwarding, the list cannot have
    /// `country` entries.
    ///
    ///     clients = "customers"
    clients, read: Some(|service, v| put(&mut service.clients, v, inline_acl::reference)),
        show: |service| service.clients.as_deref().map(inline_acl::show), scope: Scope::NotDsr, inheritable: true,
        shape: Some(Shape::TEXTS);

    /// Accepts the PROXY protocol from the load balancers in this access list, to learn the real client address.
    /// Values: the name of an `[[acl]]`, or the addresses and networks to permit.
    ///
    /// Use this if another load balancer, such as a cloud provider's, is in front of Cygnet. Each listed balancer must begin every
    /// connection with a PROXY header of version 1 or 2, before TLS (HAProxy: `send-proxy` or `send-proxy-v2`; nginx:
    /// `proxy_protocol on`). Change both sides together. Any other host is an ordinary client, and is refused if it sends such a header.
    ///
    /// The client address in the header is used for `clients`, `client_rate`, `sticky`, `X-Forwarded-For`, `transparent` and
    /// `proxy_protocol`. A header without a client (`LOCAL`, `UNKNOWN`) leaves the balancer's own address in effect, so `clients` should
    /// permit that address.
    ///
    ///     accept_proxy = "front-balancers"
    accept_proxy, read: Some(|service, v| put(&mut service.accept_proxy, v, inline_acl::reference)),
        show: |service| service.accept_proxy.as_deref().map(inline_acl::show), scope: Scope::ProxiedTcp,
        shape: Some(Shape::TEXTS);

    /// Limits how many new connections one client may open within a period.
    /// Values: `"COUNT/PERIOD"`, with 1 to 10000 connections and a period of 1 s to 1 h.
    ///
    /// Further connections are refused, or sent to the `[service.abuse]` server if there is one. Refused connections do not count, so a
    /// client that keeps retrying still gets its allowed rate. A UDP flow counts as one connection, and an IPv6 /64 as one client.
    ///
    /// The limit covers all nodes together; they exchange their counts within half a second. With kernel forwarding, each node counts
    /// separately, so a client's count can start again when the address moves.
    ///
    /// The rate is estimated from two counters. A client that was idle before can open up to twice as many connections in one period.
    /// Up to 65,536 clients are tracked at a time.
    ///
    ///     client_rate = "100/10s"
    client_rate = client_rate, scope: Scope::NotDsr, inheritable: true;

    /// Limits how many new connections all clients together may open within a period.
    /// Values: as for `client_rate`.
    ///
    /// With `"100/1s"`, a hundred connections pass at once, and then one every 10 ms. A connection that would wait for longer than
    /// `queue_timeout` is refused, in HTTP with status 503. With `spread`, each node can reach the whole rate.
    ///
    /// The limit protects the servers, not the node: a client waits after its TLS handshake.
    /// To limit requests instead of connections, write `total_rate` in a policy.
    ///
    ///     total_rate = "100/1s"
    total_rate = client_rate, scope: Scope::ProxiedTcp;

    /// Counts the connections of all sites and services with this counter against one `total_rate`.
    /// Values: a name.
    ///
    /// They all need the same `total_rate`.
    ///
    ///     total_rate = "100/1s"
    ///     rate_counter = "database"
    rate_counter = name, default: Some("a counter of its own"), scope: Scope::ProxiedTcp;

    /// How long Cygnet waits for a server to accept a connection before it tries the next server.
    /// Values: 1 ms to 1 h.
    ///
    ///     connect_timeout = "1s"
    connect_timeout = |v| duration(v, Duration::from_millis(1)..=HOUR), scope: Scope::Proxied, in_diff: InDiff::Always, inheritable: true;

    /// How long Cygnet keeps retrying servers that refuse a client's connection, if no other server is available.
    /// Values: 0 s to 1 h.
    ///
    /// A client that belongs to a server by `sticky`, a cookie or a hash retries that server for this time before it gets another one.
    /// The same limit applies while a client waits for the result of a pending health check. Clients do not wait for servers that are
    /// known to be down.
    ///
    ///     connect_retry = "5s"
    connect_retry = |v| duration(v, Duration::ZERO..=HOUR), scope: Scope::ProxiedTcp, inheritable: true;

    /// How long a server is avoided after a connection to it has failed.
    /// Values: 0 s to 24 h.
    ///
    /// The server returns earlier if it passes `rise` health checks or its connect check. Its sticky clients still try it.
    /// The rules are the same for UDP and for kernel forwarding (docs/reference/health-checks.md).
    ///
    ///     blacklist = "10s"
    blacklist = |v| duration(v, Duration::ZERO..=24 * HOUR), in_diff: InDiff::Always, inheritable: true;

    /// The number of failed requests or connections in a row after which a passive check takes a server out of the rotation.
    /// Values: 1 to 1000, or 0 for no passive checks.
    ///
    /// It leaves only while another server, or a backup, works. The last one never does (docs/services/health-checks.md).
    ///
    /// If the file has neither this key nor `fail_statuses`, only broken connections and timeouts count. With one of them,
    /// failed connects and statuses count too.
    ///
    ///     max_fails = 3
    max_fails,
        read: Some(|service, v| put(&mut service.max_fails, v, |v| integer(v, 0..=1000_u32, "number of failures"))),
        show: |service| service.max_fails.show().filter(|_| service.counted_failures == CountedFailures::All),
        default: Some(r#"`3` for a site, and with `balance = "request"`; otherwise `0`"#), scope: Scope::ProxiedTcp, inheritable: true;

    /// How long a server stays out of the rotation after `max_fails` failures.
    /// Values: 1 s to 1 h.
    ///
    /// It then gets one request or connection in each such period, and returns when one succeeds.
    ///
    ///     max_fails = 3
    ///     fail_timeout = "30s"
    fail_timeout = |v| duration(v, SECOND..=HOUR), scope: Scope::ProxiedTcp, inheritable: true;

    /// The HTTP statuses that count as failures for `max_fails`.
    /// Values: a list of at most 64 statuses from 400 to 599; with `[]`, every response is a success.
    ///
    /// Only sites and services with `[service.http]` see statuses.
    ///
    ///     max_fails = 3
    ///     fail_statuses = [502, 503]
    fail_statuses, read: Some(|service, v| put(&mut service.fail_statuses, v, statuses)),
        show: |service| service.fail_statuses.show().or_else(|| Some(Value::Array(Vec::new()))),
        default: Some("500, 502, 503 and 504 if the file has `max_fails`; otherwise none"),
        scope: Scope::ProxiedTcp, inheritable: true,
        shape: Some(Shape::OneOrList(&Shape::Integer));

    /// The maximum number of concurrent connections to the service on each node.
    /// Values: 1 to 1000000, or 0 for no limit.
    ///
    /// With `spread`, the serving nodes divide it among themselves (docs/reference/spread.md).
    ///
    /// Each server's own `max` applies as well. Connections to the `[service.abuse]` server do not count. A site, or a service with
    /// `balance = "request"`, counts requests in flight instead of connections.
    ///
    ///     max = 5000
    max = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), scope: Scope::Proxied;

    /// The maximum number of clients that wait in a queue while the connection limit (`max`) is reached.
    /// Values: 0 to 100000; with 0, such clients are refused at once.
    ///
    /// A new client is queued if the service is at its `max`, or if all its servers are at theirs. Whenever a connection ends, the client
    /// that has waited longest is connected. A site, or a service with `balance = "request"`, queues requests instead, and the end of a
    /// request makes room. In other HTTP services the connection must end.
    ///
    /// Two kinds of client pass the queue. A sticky client goes to its server at once, up to that server's `hard` limit. And if a waiting
    /// client may not use the free server, because it waits for its own or because of an `acl`, the next client gets it.
    ///
    /// Each node has its own queue and counts its own connections. `cygnet status`, `cygnet server list` and the metric
    /// `cygnet_service_waiting` show how many clients wait.
    ///
    ///     max = 500
    ///     queue = 1000
    queue = |v| integer(v, 0..=QUEUE_MAX, "number of clients"), scope: Scope::ProxiedTcp, inheritable: true;

    /// The maximum time that a client waits in the `queue`, or for its turn under `total_rate`.
    /// Values: 1 s to 1 h.
    ///
    /// The client is then sent to the emergency server if there is one, or refused. With `[service.http]`, a refused client gets status
    /// 503.
    ///
    ///     queue_timeout = "30s"
    queue_timeout = |v| duration(v, SECOND..=HOUR), scope: Scope::ProxiedTcp, inheritable: true;

    /// Sends a client to a backup server as soon as no regular server can take it, such as when all are at their `max`.
    /// Values: `true` or `false`.
    ///
    /// The same holds for a client whose connects to all regular servers have failed. A client enters the `queue` only when the
    /// backups are full too. A client that is bound to a backup, by `sticky` or a cookie, stays there.
    ///
    ///     overflow = true
    overflow = boolean, scope: Scope::Proxied;

    /// The time over which a returning server's share of new connections ramps up to its full weight.
    /// Values: 1 s to 1 h.
    ///
    /// The ramp starts when a server returns from being down, blacklisted or drained, or is added to a running service. With `"1m"`, the
    /// server has half of its share after 30 s; `cygnet server list` shows the progress, for example `ready 40 %`.
    ///
    /// The server gets more if the other servers are full or unavailable, and its sticky clients return at once. There is no ramp when
    /// Cygnet itself starts, or when another node takes the address over.
    ///
    ///     slow_start = "1m"
    slow_start = |v| duration(v, SECOND..=HOUR), default: Some("none; the server gets its full share at once"), scope: Scope::Proxied, inheritable: true;

    /// Closes a connection or UDP flow after this long without data in either direction.
    /// Values: 1 s to 30 days, or `"never"`.
    ///
    /// Once the server has closed its side of a connection, the timeout is at most one minute. UDP services do not inherit this key from
    /// `[defaults.service]`.
    ///
    ///     idle_timeout = "10m"
    idle_timeout,
        read: Some(|service, v| put(&mut service.idle_timeout, v, |v| duration_or_never(v, SECOND..=MONTH))),
        show: |service| service.idle_timeout.map_or(Some("never".into()), |time| time.show()),
        default: Some(r#"`"1h"` for TCP; `"1m"` for UDP"#),
        scope: Scope::Proxied, in_diff: InDiff::Always, inheritable: true;

    /// Closes both directions of a connection as soon as one side has closed, instead of allowing a half-closed connection.
    /// Values: `"off"`; `"up"` (when the server closes); `"down"` (when the client closes); `"both"` (when either closes).
    ///
    /// Pending data is sent first. With `"off"`, Cygnet passes the FIN on, and the other direction stays open.
    ///
    ///     fast_close = "up"
    fast_close = word::<FastClose>, scope: Scope::ProxiedTcp, inheritable: true,
        shape: Some(Shape::of::<FastClose>());

    /// Enables TCP keepalive on the connections to clients and to servers.
    /// Values: the idle time before the first probe, 10 s to 9 h; `true` for the kernel's times, by default over two hours; or `false`.
    ///
    /// With a time, a connection whose other end has vanished ends after twice that time.
    ///
    ///     keepalive = "10m"
    keepalive, read: Some(keepalive),
        show: |service| service.keepalive_time.show().or_else(|| service.keepalive.show()), scope: Scope::ProxiedTcp, inheritable: true,
        shape: Some(Shape::AnyOf(&[Shape::Text, Shape::Boolean]));

    /// Uses the client's own IP address as the source address of the connection to the server.
    /// Values: `true` or `false`.
    ///
    /// The servers must route their responses back through the active node. In a pair, their gateway should be a virtual address in the
    /// same `sync_group` as the address that clients use.
    ///
    /// For a proxied service, Cygnet installs the rules that deliver the responses to it: the nftables table `cygnet_transparent`, and a
    /// routing rule with priority 199. Rules that you have set for this purpose may stay.
    ///
    ///     transparent = true
    transparent = boolean, scope: Scope::NotDsr;

    /// Lets the servers send their responses directly to the clients, so that only requests pass through the nodes.
    /// Values: `true` or `false`.
    /// Applies to: kernel forwarding.
    ///
    /// Each server must have the service's addresses, and listen on the same port as the service (docs/services/client-addresses.md).
    ///
    ///     forward = "kernel"
    ///     direct_return = true
    direct_return = boolean, scope: Scope::NotDsr;

    /// The source address of this service's connections to its servers.
    /// Values: an IP address.
    ///
    /// For a proxied service, the address must exist on every node, and must not be virtual. With kernel forwarding, it must be a virtual
    /// address in the servers' network, and in the same `sync_group` as the addresses in `listen` (unless all have `mode = "watch"`).
    ///
    ///     source = "10.1.0.1"
    source = address, default: Some("the node's `source`");

    /// Sends every client that `clients` permits a small fixed HTTP response, so that you can test before there are servers.
    /// Values: `true` or `false`.
    ///
    ///     dummy = true
    dummy = boolean, scope: Scope::ProxiedTcp;

    /// The number of idle connections that Cygnet keeps open to the servers, without any client.
    /// Values: 0 to 1000.
    ///
    /// The connections are spread over the servers in turn. Servers that are drained, down or blacklisted get none, and a server that
    /// refuses one is blacklisted. Do not use this with databases: they count connections that never log in, and may block the node.
    ///
    ///     idlers = 10
    idlers = |v| integer(v, 0..=IDLERS_MAX, "number of connections"), scope: Scope::ProxiedTcp;

    /// The minimum number of usable servers; with fewer, `cygnet status` reports `DEGRADED`.
    /// Values: 1 up to the number of servers.
    ///
    /// Servers that are healthy but do not have the `role` that the check requires are not counted as missing. Set `1` if a check
    /// without `role` is meant to pass on only one server.
    ///
    ///     min_usable = 1
    min_usable = |v| integer(v, 1..=SERVERS_MAX as u32, "number of servers"), default: Some("all servers");

    /// Selects what happens to new clients while all servers fail their health check.
    /// Values: `"try"` connects them to the servers anyway; `"refuse"` refuses them.
    ///
    /// The service must have a health check.
    ///
    ///     when_none = "refuse"
    ///     [service.check]
    ///     type = "http"
    when_none = word::<WhenNone>, scope: Scope::NotDsr, shape: Some(Shape::of::<WhenNone>());

    /// Selects whether one server or all of them get clients when several database servers claim to be the primary.
    /// Values: `"one"`, `"one-of-many"` or `"many"`.
    ///
    /// The health check must have `role = "primary"`.
    ///
    /// - `"one"`: clients stay with the current primary, and a second primary raises an alert. A former primary gets no clients until it
    ///   has been a replica. Galera nodes are treated as `"many"`.
    /// - `"one-of-many"`: several primaries are normal, as with Galera, but only one gets clients. They move when it fails or is
    ///   drained, and do not move back.
    /// - `"many"`: all primaries get clients.
    ///
    ///     primaries = "many"
    ///     [service.check]
    ///     type = "postgresql"
    ///     role = "primary"
    primaries = word::<Primaries>, scope: Scope::NotDsr, shape: Some(Shape::of::<Primaries>());

    /// The destination of the access log, which has one line for each connection or, with `[service.http]`, for each request.
    /// Values: `"stdout"`, `"syslog"`, `"syslog:ADDRESS:PORT"`, the absolute path of a file, or `"off"`.
    ///
    /// Under systemd, `"stdout"` goes to the journal. `"syslog"` is the node's syslog daemon, and `"syslog:192.0.2.5:514"` a remote one,
    /// over UDP. A file can be rotated. `"off"` overrides a log that is set in `[defaults.service]`. A service with `direct_return` cannot
    /// have a log. See docs/reference/access-log.md.
    ///
    ///     log = "/var/log/cygnet/web.log"
    log = log, scope: Scope::NotDsr, inheritable: true;

    /// The format of the lines in the access log.
    /// Values: `"json"`, `"haproxy"` or `"combined"`.
    ///
    /// `"haproxy"` is HAProxy's `tcplog` format, or its `httplog` format with `[service.http]`. `"combined"` is the combined log format of
    /// web servers, and needs `[service.http]`.
    ///
    ///     log = "syslog"
    ///     log_format = "haproxy"
    log_format = word::<LogFormat>, scope: Scope::NotDsr, inheritable: true, shape: Some(Shape::of::<LogFormat>());

    /// Checks the health of the service's servers at regular intervals (docs/services/health-checks.md).
    ///
    /// Every node, including a standby, checks every server, including the emergency and abuse servers. Checks use the same source address
    /// as client connections. A node sends no new connections to a server that it finds down, as long as another server passes. Existing
    /// connections continue unless `on_down` closes them.
    ///
    /// Until its first check has finished, a server gets clients, unless the check has a `role`. That first check alone decides whether
    /// the server is up or down.
    ///
    /// The nodes share their results: `cygnet server list` and `cygnet status` show, for example, `down from here, up from lb2`. The
    /// virtual address moves if its active node finds all servers of a service down, and the other node does not.
    ///
    /// A node runs at most 256 checks at a time; further checks wait. A check that fails for a local reason, such as a lack of file
    /// descriptors or ports, does not count.
    ///
    /// Without this table, each node still runs a connect check on the servers of a TCP service every 2 s. Only the server's kernel sees
    /// it, so the application logs nothing. A server that fails two in a row is shown as `down` and counts in the verdict of
    /// `cygnet status`, but still gets clients if no other server is left. A node that reaches no server hands the service's
    /// addresses to a node that does.
    ///
    ///     [service.check]
    ///     type = "http"
    ///     path = "/health"
    ///     expect = "200-299"
    check, table: Some("[service.check]"), show: |service| table(service.check.as_ref());

    /// Turns on direct server return in user space: Cygnet passes Ethernet frames to the servers, which respond directly to the clients.
    /// Applies to: TCP and UDP services over IPv4 and Ethernet.
    ///
    /// Only the MAC addresses of a frame are changed. The service address is on no interface of the nodes. Each server has that address,
    /// but must not announce it by ARP. The table needs either `vip` or `interface`, and the service has no `listen`.
    ///
    /// docs/reference/pen-compatibility.md describes the servers' setup, and how a server is selected. `direct_return` is the alternative in the
    /// kernel.
    ///
    ///     [service.dsr]
    ///     address = "192.0.2.80"
    ///     port = 80
    ///     vip = "www"
    dsr, table: Some("[service.dsr]"), show: |service| table(service.dsr.as_ref());

    /// Makes the service parse HTTP/1, so that it can add headers, refuse malformed requests and log each request (docs/reference/http.md).
    ///
    /// Clients get status 503 if no server is available.
    ///
    ///     [service.http]
    ///     balance = "request"
    http, table: Some("[service.http]"), show: |service| table(service.http.as_ref()), scope: Scope::ProxiedTcp;

    /// Terminates the clients' TLS connections (docs/web/tls.md).
    ///
    /// Certificates and keys are PEM files that must exist on each node, unless the cluster stores them (`certificate = "cluster:NAME"`).
    /// A node that cannot read them refuses the configuration. Changed files are reloaded without dropping connections.
    ///
    ///     [service.tls]
    ///     certificate = "/etc/cygnet/shop.crt"
    ///     key = "/etc/cygnet/shop.key"
    tls, table: Some("[service.tls]"), show: |service| table(service.tls.as_ref()), scope: Scope::ProxiedTcp;

    /// Passes TLS connections to other services by their server name (SNI) or protocol (ALPN), without decrypting them.
    ///
    /// A service can have at most 256 routes, and the first match wins. Clients that match no route go to the service's own servers. If it
    /// has none, they get the TLS alert `unrecognized_name`, or a reset if they do not speak TLS.
    ///
    /// The service's `clients` and `client_rate` apply before a client is routed, and those of the other service afterwards.
    ///
    ///     [[service.route]]
    ///     names = ["mail.example.org", "*.mail.example.org"]
    ///     service = "mail"
    route, table: Some("[[service.route]]"), show: |service| table(service.routes.first()), scope: Scope::ProxiedTcp;

    /// Decides what happens to the requests that meet its conditions (docs/web/rules.md).
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A service can have at most 10000 rules, and the first match wins. A rule matches if all its conditions hold. A condition takes one
    /// value, or a list of up to 1024 of which one must match. Requests that match no rule go to the service's own servers, or get
    /// status 404 if it has none.
    ///
    ///     [[service.rule]]
    ///     path = "/old"
    ///     redirect = "/new{rest}"
    rule, table: Some("[[service.rule]]"), show: |service| table(service.rules.first()), scope: Scope::ProxiedTcp;

    /// Restricts the requests that meet its conditions, or changes their headers (docs/web/policies.md).
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A service can have at most 128 policies. Every one that matches applies, and none changes where a request goes.
    /// A policy takes the conditions of `[[service.rule]]`, from `host` to `usable_below`.
    ///
    ///     [[service.policy]]
    ///     path = "/admin"
    ///     allow_clients = "10.0.0.0/8"
    policy, table: Some("[[service.policy]]"), show: |service| table(service.policies.first()),
        scope: Scope::ProxiedTcp;

    /// The addresses of servers that need no settings of their own; short for `[[service.server]]`.
    /// Values: a list of addresses, as for `service.server.address`.
    ///
    /// Each server is named after its address, such as `10.1.0.11-8080`. `[defaults.server]` applies.
    ///
    ///     servers = ["10.1.0.11:8080", "10.1.0.12:8080"]
    servers;

    /// Defines a backend server of the service.
    ///
    /// A service has 1 to 1024 servers. It needs none if it has `dummy`, a `redirect`, routes or rules.
    ///
    ///     [[service.server]]
    ///     name = "s1"
    ///     address = "10.1.0.11:8080"
    server, table: Some("[[service.server]]"), show: |service| table(service.servers.first());

    /// Defines a fallback server, which gets clients only when no regular server can take them.
    ///
    /// Only `address` is required. The optional keys are `name`, `max`, `check_port`, `proxy_protocol`, `http2` and `tls`, as in
    /// `[[service.server]]`. Clients never become sticky to this server.
    ///
    ///     [service.emergency]
    ///     address = "10.1.0.13:80"
    emergency, table: Some("[service.emergency]"), show: |service| table(service.emergency.as_ref()), scope: Scope::NotDsr;

    /// Defines a server for denied and rate-limited clients, for example to show them an error page.
    ///
    /// A client is sent here if the access list in `clients` denies it, or if it exceeds `client_rate`. Without this table, such clients
    /// are refused.
    ///
    /// Only `address` is required. The optional keys are `name`, `max`, `check_port`, `proxy_protocol`, `http2` and `tls`, as in
    /// `[[service.server]]`.
    ///
    ///     client_rate = "100/10s"
    ///     [service.abuse]
    ///     address = "unix:/run/tarpit.sock"
    abuse, table: Some("[service.abuse]"), show: |service| table(service.abuse.as_ref()), scope: Scope::Proxied;
};

pub(crate) const ROUTE: &[Key<Route>] = keys! {
    /// The TLS server names (SNI) that this route matches.
    /// Values: a list of 1 to 256 host names, or patterns as in `site.names`.
    ///
    /// A route without `names` and `alpn` takes all clients that speak TLS. So a VPN can share port 443, as the service's own server.
    ///
    ///     names = ["mail.example.org", "*.mail.example.org"]
    names, show: |route| route.names.show(), default: Some("any name, or none");

    /// The application protocols (ALPN) of which the client must offer at least one.
    /// Values: a list of at most 16 protocol names, which are case-sensitive.
    ///
    /// A route that also has `names` needs both to match.
    ///
    ///     alpn = ["xmpp-client"]
    alpn, show: |route| route.alpn.show();

    /// The service that receives the connections that match this route.
    /// Values: the name of another TCP service that has no routes of its own.
    ///
    ///     service = "mail"
    service, show: |route| route.service.show(), default: Some("none; required");
};

pub(crate) const ACL: &[Key<Acl>] = keys! {
    /// The name by which services and servers refer to the access list.
    /// Values: a name.
    ///
    ///     name = "office"
    name, default: Some("none; required");

    /// The rules of the access list, which are matched against the client address in order.
    /// Values: a list of 1 to 4096 entries, each `permit` or `deny` followed by an address, a network, a country or `all`.
    ///
    /// Write a network as `10.0.0.0/8`, or with any IPv4 mask as `10.0.0.0 255.0.0.255`. Write a country as `country` and its two-letter
    /// code; this needs `countries` in the node file.
    ///
    /// The first matching entry decides. If none matches, the client gets the opposite of the last entry: a list that ends with `permit`
    /// denies all other clients, and one that ends with `deny` admits them. So end it with `deny all` or `permit all`.
    /// Clients of a Unix socket are always permitted.
    ///
    ///     entries = ["deny 198.51.100.66", "permit 198.51.100.0/24", "permit 2001:db8::/32", "deny all"]
    entries, default: Some("none; required");
};

fn transport(service: &mut Service, value: &DeValue<'_>) -> Result<(), Fault> {
    service.transport = word(value)?;
    // An `idle_timeout` from `[defaults]` is meant for TCP.
    if service.transport == Transport::Udp {
        service.idle_timeout = Some(DEFAULT_UDP_IDLE_TIMEOUT);
    }
    Ok(())
}

/// The default values for this service.
pub(crate) fn default_service(service: &Service) -> Service {
    let mut default = Service::new("");
    let idle_timeout = match service.transport {
        Transport::Tcp => DEFAULT_IDLE_TIMEOUT,
        Transport::Udp => DEFAULT_UDP_IDLE_TIMEOUT,
    };
    default.idle_timeout = Some(idle_timeout);
    if service.has_session_ports() {
        default.algorithm = Algorithm::SourceHash { with_port: false };
    }
    if service.balances_requests() {
        default.max_fails = DEFAULT_MAX_FAILS;
        default.counted_failures = CountedFailures::Broken;
    }
    default
}

pub(super) fn statuses(value: &DeValue<'_>) -> Result<Vec<u16>, Fault> {
    if value.as_array().is_some_and(|all| all.is_empty()) {
        return Ok(Vec::new());
    }
    list(value, 64, |status| integer(status, 400..=599_u16, "status"))
}

fn keepalive(service: &mut Service, value: &DeValue<'_>) -> Result<(), Fault> {
    if value.as_str().is_some_and(|text| text.starts_with(|first: char| first.is_ascii_digit())) {
        service.keepalive_time = Some(duration(value, Service::KEEPALIVE_TIMES)?);
        service.keepalive = true;
    } else {
        service.keepalive_time = None;
        service.keepalive = boolean(value)?;
    }
    Ok(())
}

fn sticky(value: &DeValue<'_>) -> Result<Duration, Fault> {
    if value.as_str() == Some(FOREVER) { Ok(Duration::MAX) } else { duration(value, SECOND..=MONTH) }
}

words! {
    Transport: "tcp" = Self::Tcp, "udp" = Self::Udp;
    Algorithm:
        "round-robin" = Self::RoundRobin,
        "least-connections" = Self::LeastConnections,
        "priority" = Self::Priority,
        "source-hash" = Self::SourceHash { with_port: false },
        "source-port-hash" = Self::SourceHash { with_port: true },
        "path-hash" = Self::RequestHash(HashOf::Path),
        "uri-hash" = Self::RequestHash(HashOf::Uri),
        "header-hash" = Self::RequestHash(HashOf::Header);
    StickyBy:
        "address" = Self::Address,
        "mqtt-client" = Self::MqttClient,
        "rdp-user" = Self::RdpUser,
        "tls-name" = Self::TlsName;
    Forward: "proxy" = Self::Proxy, "kernel" = Self::Kernel;
    LogFormat: "json" = Self::Json, "haproxy" = Self::Haproxy, "combined" = Self::Combined;
    FastClose: "off" = Self::Off, "up" = Self::Up, "down" = Self::Down, "both" = Self::Both;
    Primaries: "one" = Self::One, "one-of-many" = Self::OneOfMany, "many" = Self::Many;
    WhenNone: "try" = Self::Try, "refuse" = Self::Refuse;
}
