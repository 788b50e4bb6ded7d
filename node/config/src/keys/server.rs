//! The keys of `[[service.server]]`, `[service.emergency]` and `[service.abuse]`.

use std::path::PathBuf;

use toml::de::DeValue;

use super::show::words;
use super::{InDiff, Key, Scope, Shape, Show, keys, put, table, word};
use crate::limits::{CONNECTIONS_MAX, SERVERS_MAX, WEIGHT_MAX};
use crate::model::{Endpoint, Resolve, Server};
use crate::text::problem::Fault;
use crate::values::{boolean, inline_acl, integer, name, server_url};

words! {
    Resolve: "first" = Resolve::First, "all" = Resolve::All;
}

pub(crate) const SERVER: &[Key<Server>] = keys! {
    /// The name of the server, unique within its service.
    /// Values: a name.
    ///
    ///     name = "s1"
    name = name, required: Some("\"s1\""), in_diff: InDiff::Never,
        default: Some(r#"`"emergency"` in `[service.emergency]`; `"abuse"` in `[service.abuse]`; otherwise required"#);

    /// The address at which Cygnet connects to the server.
    /// Values: an address with a port, a host name with a port, an SRV name without a port, a Unix socket, or a URL without a path; not a virtual address.
    ///
    /// A host name looks like `"db1.example.org:5432"`, and an SRV name like `"_postgresql._tcp.example.org"`. docs/services/names.md
    /// describes how names are resolved.
    ///
    /// A URL begins with `http://` or `https://`, and its port defaults to 80 or 443. `https://` implies an empty `tls` table, so the
    /// server's certificate is verified. It needs a site, or a service with `http` or `tls`.
    ///
    /// The port `*`, as in `"10.1.0.11:*"`, stands for the port that the client has used (docs/services/port-ranges.md).
    ///
    ///     address = "10.1.0.11:8080"
    address, read: Some(|server, v| put(&mut server.address, v, server_url::address)),
        show: |server| server.shown_address().show(), required: Some("\"10.1.0.11:8080\""), in_diff: InDiff::Always;

    /// Selects whether a host name with several addresses yields one server, or one server for each address.
    /// Values: `"first"` or `"all"`.
    /// Applies to: servers with a host name.
    ///
    /// With `"all"`, the servers are called `NAME-1`, `NAME-2` and so on. An SRV name always yields one server for each record.
    ///
    ///     address = "app.example.org:8080"
    ///     resolve = "all"
    resolve = word::<Resolve>, shape: Some(Shape::of::<Resolve>());

    /// The server's share of new connections, relative to the weights of the other servers.
    /// Values: 1 to 256.
    ///
    /// There is no weight 0: use `cygnet server drain` to keep new clients off a server. Sticky clients still reach a drained server until
    /// their entries expire. To keep them off too, stop the server or remove it from the file.
    ///
    ///     weight = 2
    weight,
        read: Some(|server, v| put(&mut server.weight, v, weight)),
        show: |server| server.weight.show().filter(|_| server.weight > 0),
        in_diff: InDiff::Always, inheritable: true;

    /// The server's rank with `algorithm = "priority"`; the server with the lowest value is used first.
    /// Values: a 32-bit integer, which may be negative.
    ///
    ///     priority = 1
    priority = |v| integer(v, i32::MIN..=i32::MAX, "priority"), scope: Scope::NotDsr;

    /// Makes this a backup server, which gets clients only while all regular servers are down or drained.
    /// Values: `true` or `false`; or 1 to 1024, its place in the order of the backups.
    ///
    /// `true` is the same as 1. A server with `backup = 2` gets clients only while those with 1 are down or drained too.
    /// Backups with the same number share the clients.
    ///
    /// Without a health check, a TCP server counts as down when it accepts no connections.
    ///
    ///     backup = true
    backup,
        read: Some(|server, v| put(&mut server.tier, v, tier)),
        show: |server| if server.tier > 1 { server.tier.show() } else { (server.tier > 0).show() },
        scope: Scope::NotDsr, shape: Some(Shape::AnyOf(&[Shape::Boolean, Shape::Integer]));

    /// The maximum number of concurrent connections from each node to this server.
    /// Values: 1 to 1000000, or 0 for no limit.
    ///
    /// With `spread`, the serving nodes divide it among themselves (docs/reference/spread.md).
    ///
    /// A connection stops counting when the server has closed it, even if the client is still connected. A site, or a service with
    /// `balance = "request"`, counts requests in flight instead. Other HTTP services also count idle keep-alive connections.
    ///
    ///     max = 100
    max = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), scope: Scope::Proxied, in_diff: InDiff::Always, inheritable: true;

    /// A higher connection limit for sticky clients, so that they can still reach their server when it is at `max`.
    /// Values: more than `max`, up to 1000000; or 0 to apply `max` to them too.
    ///
    ///     max = 100
    ///     hard = 120
    hard = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), scope: Scope::Proxied;

    /// The access list that decides which clients may be sent to this server.
    /// Values: the name of an `[[acl]]`, or the addresses and networks to permit.
    ///
    ///     acl = "customers"
    acl, read: Some(|server, v| put(&mut server.acl, v, inline_acl::reference)),
        show: |server| server.acl.as_deref().map(inline_acl::show), scope: Scope::Proxied, inheritable: true,
        shape: Some(Shape::TEXTS);

    /// The port to which health checks connect, if it differs from the port for clients.
    /// Values: 1 to 65535.
    /// Applies to: services with `[service.check]`.
    ///
    ///     check_port = 8081
    check_port = |v| integer(v, 1..=u16::MAX, "port"), default: Some("the port in `address`");

    /// The TCP port on the server's machine at which an agent reports the server's weight or drain (docs/operate/servers.md).
    /// Values: 1 to 65535.
    ///
    /// Every 2 s, each node connects and reads one line, such as `50%`, `drain` or `ready`. HAProxy's `agent-check` has the same protocol.
    ///
    ///     agent_port = 9999
    agent_port = |v| integer(v, 1..=u16::MAX, "port"), scope: Scope::ProxiedTcp, inheritable: true;

    /// Declares that the server is usually absent, like `certbot --standalone`, which listens only while it renews.
    /// Values: `true` or `false`.
    ///
    /// Its absence then changes no verdict, raises no alert and moves no address. It gets no connect checks.
    ///
    ///     on_demand = true
    on_demand = boolean, scope: Scope::ProxiedTcp;

    /// Sends the client's address to the server in a PROXY protocol header at the start of each connection.
    /// Values: `true` or `"v2"` (version 2), `"v2-tls"` (version 2 with the facts of TLS), `"v1"` (the text version, for older servers), or `false`.
    ///
    /// The header comes before TLS and all other data, so it also works with TLS passthrough, mail and HTTP/2. It has the client's address
    /// and the address that the client connected to. A client of a Unix socket appears to come from the node itself.
    ///
    /// If Cygnet terminates the client's TLS, `"v2-tls"` tells the server so. The header then has the version of TLS, the server name
    /// (SNI), and the common name of a verified client certificate.
    ///
    /// The server must expect the header (nginx `listen ... proxy_protocol`, HAProxy `accept-proxy`, Postfix, Dovecot, Apache
    /// mod_remoteip), and should trust it only from the nodes. Change both sides together, one server at a time.
    ///
    /// Health checks send the header too, unless they use another port (`check_port`) or are plain `tcp` checks that send nothing. The key
    /// cannot be combined with `dummy` or `idlers`.
    ///
    ///     proxy_protocol = true
    proxy_protocol,
        read: Some(super::proxy_protocol::version), show: super::proxy_protocol::show, default: Some("`false`"),
        scope: Scope::ProxiedTcp, inheritable: true,
        shape: Some(Shape::AnyOf(&[Shape::Boolean, Shape::Keyword(|| vec!["v1", "v2", "v2-tls"])]));

    /// Sends requests to the server over HTTP/2, which gRPC needs.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// With TLS, HTTP/2 is negotiated by ALPN. Without TLS, the server must accept it at once (prior knowledge).
    ///
    ///     http2 = true
    http2 = boolean, scope: Scope::ProxiedTcp;

    /// Encrypts the connections to the server with TLS.
    ///
    /// The table may be empty. Its keys are also those of `[service.emergency.tls]`, `[service.abuse.tls]`, `[service.check.tls]`,
    /// `[vip.check.tls]` and `[hook.tls]`.
    ///
    ///     [service.server.tls]
    ///     name = "shop.internal"
    ///     authorities = "/etc/cygnet/internal-ca.crt"
    tls, table: Some("[service.server.tls]"), show: |server| table(server.tls.as_ref()), scope: Scope::ProxiedTcp;
};

/// Keys that control the selection among several servers, and so do not apply to the emergency and abuse servers.
pub(crate) const POOL_ONLY: [&str; 7] =
    ["resolve", "weight", "priority", "backup", "hard", "acl", "agent_port"];

fn weight(value: &DeValue<'_>) -> Result<u16, Fault> {
    integer(value, 1..=WEIGHT_MAX, "weight").map_err(|fault| {
        let drain = "to take a server out of service: `cygnet server drain SERVICE SERVER`";
        Fault::new(fault.what, format!("{}; {drain}", fault.remedy))
    })
}

fn tier(value: &DeValue<'_>) -> Result<u32, Fault> {
    if value.is_integer() {
        return integer(value, 1..=SERVERS_MAX as u32, "place in the order");
    }
    boolean(value).map(u32::from)
}

/// A server with the default values, and no name or address.
pub(crate) fn default_server() -> Server {
    Server::new("", Endpoint::Unix(PathBuf::new()))
}
