//! `[[service]]`, its routes, and access lists.

use std::time::Duration;

use toml::de::DeValue;

use super::show::{FOREVER, Show, words};
use super::{Fits, Key, Told, keys, put, table, word};
use crate::cluster::{
    CONNECTIONS_MAX, DEFAULT_IDLE_TIMEOUT, DEFAULT_UDP_IDLE_TIMEOUT, IDLERS_MAX, QUEUE_MAX, SERVERS_MAX,
};
use crate::model::{
    Acl, Algorithm, FastClose, Forward, LogFormat, Primaries, Route, Service, StickyBy, Transport, WhenNone,
};
use crate::problem::Fault;
use crate::values::{address, boolean, client_rate, duration, duration_or_never, integer, log, name};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) const SERVICE: &[Key<Service>] = keys! {
    /// Its name.
    name = name, required: Some("\"web\""), told: Told::Never;

    /// `"tcp"`, or `"udp"` for datagrams: those of one client address and port stay with one server.
    transport, read: Some(transport), show: |service| service.transport.show(), told: Told::First;

    /// Where clients connect, at most 64 addresses with their ports, or Unix sockets as `"unix:/run/cygnet/web.sock"` or
    /// just the path (under the unit that comes with Cygnet the group `cygnet` may connect: its `UMask`). `0.0.0.0` and
    /// `[::]` take the whole port of their family, and share it with nothing. Only a service that others route to may do
    /// without, or one with direct server return.
    listen, show: |service| service.listen.show(), default: Some("required"), fits: Fits::Passing, told: Told::Always;

    /// Who leads clients to the servers: `"proxy"`, this program; `"kernel"`, the kernels of the nodes by rules that Cygnet gives
    /// them: connections, and flows of datagrams, go on when the active node dies. Bytes then pass unchanged. See below.
    forward = word::<Forward>, fits: Fits::Passing, told: Told::Set;

    /// For a client without a remembered server: `"round-robin"`; `"least-connections"` (per weight); `"priority"`, the
    /// server with the lowest `priority` that can serve, equals by least connections; `"source-hash"`, by the client's
    /// address, so that a client has the same server on all nodes and keeps it when others come or go;
    /// `"source-port-hash"`, by its address and port.
    algorithm = word::<Algorithm>, told: Told::Always, common: true;

    /// How long a client's server is remembered after its last connection, 1 s to 30 days, or `"forever"` (as long as there
    /// is room). Without it, clients are not remembered.
    sticky = sticky, fits: Fits::Proxied, told: Told::Always, common: true;

    /// By what clients are remembered: `"address"`; `"mqtt-client"`, the client identifier of MQTT; `"rdp-user"`, the user in the
    /// cookie of RDP (`mstshash`); `"tls-name"`, the name for which they ask in TLS. Who has none is remembered by the address.
    /// See below.
    sticky_by = word::<StickyBy>, fits: Fits::Tcp;

    /// A client whose server fails is closed, not sent to another one.
    stubborn = boolean, fits: Fits::Proxied, common: true;

    /// The access list that clients must pass. Those whom it denies are refused, or go to the `abuse` server.
    clients = name, fits: Fits::Passing, common: true;

    /// The access list of the balancers in front of this one. They begin each connection with a header of the PROXY protocol,
    /// version 1 or 2, and the client that it names counts everywhere. See below.
    accept_proxy = name, fits: Fits::Tcp;

    /// How many connections one client may make, as `"100/10s"`: 1 to 10000 connections within 1 s to 1 h. Further ones are
    /// refused, or go to the `abuse` server. See below.
    client_rate = client_rate, fits: Fits::Passing, common: true;

    /// A server that has not accepted by then is passed over, 1 ms to 1 h.
    connect_timeout = |v| duration(v, Duration::from_millis(1)..=HOUR), fits: Fits::Proxied, told: Told::Always, common: true;

    /// How long a client that has no other server retries those that refuse the connect, or waits for a pending health check, 0 s
    /// to 1 h. Servers that are known to be down are not waited for.
    connect_retry = |v| duration(v, Duration::ZERO..=HOUR), fits: Fits::Tcp, common: true;

    /// How long a server is avoided after a failed connect, 0 s to 24 h. `rise` health checks that pass end this earlier.
    blacklist = |v| duration(v, Duration::ZERO..=24 * HOUR), told: Told::Always, common: true;

    /// Connections at once through one node, up to 1000000; 0: no limit but those of the servers. Those of the `abuse` server do
    /// not count.
    max = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), fits: Fits::Proxied;

    /// So many clients may wait when all servers are at their `max`, or the service at its own, up to 100000. 0: they are
    /// refused at once. See below.
    /// With HTTP, they wait for the end of a connection, not of a request.
    queue = |v| integer(v, 0..=QUEUE_MAX, "number of clients"), fits: Fits::Tcp, common: true;

    /// For so long a client may wait, 1 s to 1 h. Then it is refused; with `[service.http]` it gets the status 503.
    queue_timeout = |v| duration(v, SECOND..=HOUR), fits: Fits::Tcp, common: true;

    /// For so long a server that returns gets less than its share of new connections, and more from moment to moment, 1 s to
    /// 1 h. See below.
    slow_start = |v| duration(v, SECOND..=HOUR), default: Some("none: its share at once"), fits: Fits::Proxied, common: true;

    /// A connection without a byte either way for so long is closed, 1 s to 30 days, or `"never"`. The default is `"1m"` for
    /// datagrams. Where the server has hung up, one minute is enough.
    idle_timeout,
        read: Some(|service, v| put(&mut service.idle_timeout, v, |v| duration_or_never(v, SECOND..=MONTH))),
        show: |service| service.idle_timeout.map_or(Some("never".into()), |time| time.show()),
        fits: Fits::Proxied, told: Told::Always, common: true;

    /// Whose end of stream closes the connection at once when nothing waits to be sent: the server's (`"up"`), the client's
    /// (`"down"`), either's (`"both"`). Otherwise an end is passed on, and the other direction goes on.
    fast_close = word::<FastClose>, fits: Fits::Tcp, common: true;

    /// TCP keepalive towards clients and servers.
    keepalive = boolean, fits: Fits::Tcp, common: true;

    /// Connections to servers start from the client's own address. The servers must route their answers back through this
    /// node. Without `forward = "kernel"`, each node needs rules that bring them to Cygnet, which does not make them: see below.
    transparent = boolean, fits: Fits::Passing;

    /// Servers answer clients themselves, and only requests pass through the nodes. Needs `forward = "kernel"`, and the service's
    /// addresses on each server: see docs/forward.md.
    direct_return = boolean, fits: Fits::Passing;

    /// The address that connections to servers start from; never a virtual one. Every node must have it. Only with `forward =
    /// "kernel"` a virtual one, of the servers' network: see below.
    source = address, default: Some("the node's");

    /// No server is asked: each client gets the same small HTTP answer, to try a balancer before there are servers.
    dummy = boolean, fits: Fits::Tcp;

    /// So many connections to the servers are kept open without a client, in turn, up to 1000. Servers that are drained,
    /// down or blacklisted get none; one that refuses is blacklisted. Not for databases: they count connections without a
    /// login, and lock the balancer out.
    idlers = |v| integer(v, 0..=IDLERS_MAX, "number of connections"), fits: Fits::Tcp;

    /// How many usable servers are enough. With fewer `cygnet status` says `DEGRADED`. Healthy servers in another `role` are not
    /// missed. Where a check without `role` lets only one server pass, write `1`.
    min_usable = |v| integer(v, 1..=SERVERS_MAX as u32, "number of servers"), default: Some("all servers");

    /// What happens to new clients while every server fails its health check. `"try"`: the servers are tried all the same.
    /// `"refuse"`: clients are refused. Needs `[service.check]`.
    when_none = word::<WhenNone>, fits: Fits::Passing;

    /// With `role = "primary"` in the check. `"one"`: clients stay with the primary that has served, and a second one raises an alert.
    /// `"many"`: all primaries get clients. Nodes of Galera always count as many.
    primaries = word::<Primaries>, fits: Fits::Passing;

    /// A line for each connection, or for each request of a service with `[service.http]`: `"stdout"` (the journal, under
    /// systemd); `"syslog"`, the syslog daemon of the node; `"syslog:192.0.2.5:514"`, one elsewhere, by UDP; or a file, such as
    /// `"/var/log/cygnet/web.log"`, which may be rotated. `"off"`: no lines, where `[defaults.service]` says otherwise. See
    /// docs/logging.md.
    log = log, fits: Fits::Passing, common: true;

    /// How these lines look: `"json"`; `"haproxy"`, as HAProxy's `tcplog`, or as its `httplog` with `[service.http]`;
    /// `"combined"`, as those of web servers, only with `[service.http]`.
    log_format = word::<LogFormat>, fits: Fits::Passing, common: true;

    /// What the servers are asked, to know whether they are well.
    check, table: Some("[service.check]"), show: |service| table(service.check.as_ref());

    /// Direct server return: frames are passed on, and servers answer clients themselves.
    dsr, table: Some("[service.dsr]"), show: |service| table(service.dsr.as_ref());

    /// HTTP/1 is understood, and headers are added. Clients get a status (503) where no server takes them.
    http, table: Some("[service.http]"), show: |service| table(service.http.as_ref()), fits: Fits::Tcp;

    /// TLS from clients ends here.
    tls, table: Some("[service.tls]"), show: |service| table(service.tls.as_ref()), fits: Fits::Tcp;

    /// TLS passes through to other services, by name. Without a server of its own, a client that asks for any other name gets
    /// the TLS alert `unrecognized_name`, and one that speaks no TLS a reset.
    route, table: Some("[[service.route]]"), show: |service| table(service.routes.first()), fits: Fits::Tcp;

    /// Its servers.
    server, table: Some("[[service.server]]"), show: |service| table(service.servers.first()), default: Some("required");

    /// A server for when no other can serve. Nobody is remembered with it.
    emergency, table: Some("[service.emergency]"), show: |service| table(service.emergency.as_ref()), fits: Fits::Passing;

    /// A server for those whom `clients` denies, and who come more often than `client_rate` allows.
    abuse, table: Some("[service.abuse]"), show: |service| table(service.abuse.as_ref()), fits: Fits::Proxied;
};

pub(crate) const ROUTE: &[Key<Route>] = keys! {
    /// 1 to 256 names.
    names, show: |route| route.names.show(), default: Some("required");

    /// The service that gets them.
    service, show: |route| route.service.show(), default: Some("required");
};

pub(crate) const ACL: &[Key<Acl>] = keys! {
    /// Its name.
    name, default: Some("required");

    /// 1 to 4096 entries: `permit` or `deny`, and an address, a network as `10.0.0.0/8` or with any mask as `10.0.0.0
    /// 255.0.0.255`, or `country` and its two letters.
    entries, default: Some("required");
};

fn transport(service: &mut Service, value: &DeValue<'_>) -> Result<(), Fault> {
    service.transport = word(value)?;
    // `[defaults]` may have said another one, for connections.
    if service.transport == Transport::Udp {
        service.idle_timeout = usual(service.transport).idle_timeout;
    }
    Ok(())
}

/// A service of this transport with the defaults of the file.
pub(crate) fn usual(transport: Transport) -> Service {
    let idle_timeout = match transport {
        Transport::Tcp => DEFAULT_IDLE_TIMEOUT,
        Transport::Udp => DEFAULT_UDP_IDLE_TIMEOUT,
    };
    Service { idle_timeout: Some(idle_timeout), ..Service::new("") }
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
        "source-port-hash" = Self::SourceHash { with_port: true };
    StickyBy:
        "address" = Self::Address,
        "mqtt-client" = Self::MqttClient,
        "rdp-user" = Self::RdpUser,
        "tls-name" = Self::TlsName;
    Forward: "proxy" = Self::Proxy, "kernel" = Self::Kernel;
    LogFormat: "json" = Self::Json, "haproxy" = Self::Haproxy, "combined" = Self::Combined;
    FastClose: "off" = Self::Off, "up" = Self::Up, "down" = Self::Down, "both" = Self::Both;
    Primaries: "one" = Self::One, "many" = Self::Many;
    WhenNone: "try" = Self::Try, "refuse" = Self::Refuse;
}
