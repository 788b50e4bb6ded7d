//! `[[service.server]]`, `[service.emergency]` and `[service.abuse]`.

use toml::de::DeValue;

use super::show::words;
use super::{Fits, Key, Show, Told, keys, put, table, word};
use crate::cluster::{CONNECTIONS_MAX, WEIGHT_MAX};
use crate::model::{Resolve, Server};
use crate::problem::Fault;
use crate::values::{boolean, integer, name, server};

words! {
    Resolve: "first" = Resolve::First, "all" = Resolve::All;
}

pub(crate) const SERVER: &[Key<Server>] = keys! {
    /// Its name, unique within the service.
    name = name, required: Some("\"s1\""), told: Told::Never;

    /// Its address and port, or a Unix socket; not a virtual address. Or a host name with the port, `"db1.example.org:5432"`, or
    /// the name of SRV records without one, `"_postgresql._tcp.example.org"` (docs/names.md).
    address = server, required: Some("\"10.1.0.11:8080\""), told: Told::Always;

    /// Of a host name: `"first"`, one server at one of its addresses; `"all"`, a server at each, called `NAME-1`, `NAME-2` and so on. SRV
    /// records are always all.
    resolve = word::<Resolve>;

    /// Its share of the connections, 1 to 256. To take it out of service, use `cygnet server drain`: it gets no new clients.
    /// With `sticky`, those that it had still come to it until they are forgotten; if nobody may come any more, stop it, or
    /// remove it from the file.
    weight,
        read: Some(|server, v| put(&mut server.weight, v, weight)),
        show: |server| server.weight.show().filter(|_| server.weight > 0),
        told: Told::Always, common: true;

    /// The lower the earlier, with `algorithm = "priority"`.
    priority = |v| integer(v, i32::MIN..=i32::MAX, "priority"), fits: Fits::Passing;

    /// The server gets clients only while health checks or drains have taken out all servers that are no backups. Without a health
    /// check, TCP servers are out when they accept no connection.
    backup,
        read: Some(|server, v| put(&mut server.tier, v, |v| boolean(v).map(u32::from))),
        show: |server| (server.tier > 0).show(), fits: Fits::Passing;

    /// Connections at once, up to 1000000; 0: no limit. A connection whose server has hung up does not count any more, though
    /// its client may still be there.
    /// With HTTP, idle keep-alive connections count too.
    max = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), fits: Fits::Proxied, told: Told::Always, common: true;

    /// The limit for clients that are remembered with this server, more than `max`.
    hard = |v| integer(v, 0..=CONNECTIONS_MAX, "limit"), fits: Fits::Proxied;

    /// The access list that clients of this server must pass.
    acl = name, fits: Fits::Proxied, common: true;

    /// The port that the health check asks.
    check_port = |v| integer(v, 1..=u16::MAX, "port"), default: Some("that of `address`");

    /// The server is told who its client is, by a header of the PROXY protocol: `true` or `"v2"`, version 2; `"v1"`, version 1.
    /// See below.
    proxy_protocol,
        read: Some(super::proxy::version), show: super::proxy::show, default: Some("`false`"),
        fits: Fits::Tcp, common: true;

    /// TLS towards the server.
    tls, table: Some("[service.server.tls]"), show: |server| table(server.tls.as_ref()), fits: Fits::Tcp;
};

/// Keys that mean a choice between servers, which there is none of where one stands alone.
pub(crate) const OF_MANY: [&str; 6] = ["resolve", "weight", "priority", "backup", "hard", "acl"];

fn weight(value: &DeValue<'_>) -> Result<u16, Fault> {
    integer(value, 1..=WEIGHT_MAX, "weight").map_err(|fault| {
        let drain = "to take a server out of service: `cygnet server drain SERVICE SERVER`";
        Fault::new(fault.what, format!("{}; {drain}", fault.remedy))
    })
}
