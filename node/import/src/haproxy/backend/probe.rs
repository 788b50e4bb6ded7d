//! Decides how the check of a service connects. HAProxy sets TLS and the PROXY header of a check for each server.

use super::server::Server;
use crate::draft::{Table, Value};
use crate::haproxy::read::Line;
use crate::haproxy::translation::Translation;

/// A check's own settings for its connection, from a `connect` rule.
#[derive(Default)]
pub(super) struct Connect<'a> {
    /// Whether the options of the server do not apply, as in a rule without `default`.
    ignores_server: bool,
    has_tls: bool,
    has_proxy_header: bool,
    pub(super) port: Option<&'a str>,
    name: Option<&'a str>,
}

impl<'a> Connect<'a> {
    pub(super) fn of(cx: &mut Translation<'_>, line: &'a Line) -> Self {
        if line.has("addr") || line.has("via-socks4") {
            cx.notes.lost(line.id, "the check connects to the server itself");
        }
        line.ignore(&["linger"]);
        line.ignore_value("comment");
        cx.notes.translated(line.id);
        Self {
            ignores_server: !line.has("default"),
            has_tls: line.has("ssl"),
            has_proxy_header: line.has("send-proxy"),
            port: line.value("port"),
            name: line.value("sni"),
        }
    }

    /// Whether the check connects as the traffic does, which one with a port or address of its own does not.
    fn follows_traffic(&self, server: &Server<'_>) -> bool {
        !self.ignores_server && !server.options.has("port") && !server.options.has("addr")
    }

    fn uses_tls(&self, server: &Server<'_>) -> bool {
        let options = &server.options;
        self.has_tls
            || (!self.ignores_server && options.has("check-ssl"))
            || (self.follows_traffic(server) && options.has("ssl") && !options.has("no-check-ssl"))
    }

    pub(super) fn sends_proxy_header(&self, server: &Server<'_>) -> bool {
        self.has_proxy_header
            || (!self.ignores_server && server.options.has("check-send-proxy"))
            || (self.follows_traffic(server) && server.table.get("proxy_protocol").is_some())
    }

    /// `[service.check.tls]` for this server; `None` if a check over TLS does the same without it.
    fn settings(&self, cx: &mut Translation<'_>, server: &Server<'_>, check: &Table) -> Option<Table> {
        let is_plain = matches!(kind(check), "tcp" | "http");
        let name = self.name.or(server.options.value("check-sni"));
        if server.options.has("ssl") && name.is_none() && is_plain {
            return None;
        }
        let mut tls = server.tls(cx, "check-sni");
        name.map(|name| tls.set("name", name, None));
        // Without a table, a check over TLS accepts any certificate.
        let is_default =
            tls.items.len() == 1 && tls.get("insecure").is_some() && check.get("password").is_none();
        (!is_default || !is_plain).then_some(tls)
    }
}

fn kind(check: &Table) -> &str {
    check.get("type").and_then(Value::as_str).unwrap_or_default()
}

/// Whether the check only finds out that the port is open.
pub(super) fn only_connects(check: &Table) -> bool {
    kind(check) == "tcp" && check.get("steps").is_none() && check.get("expect").is_none()
}

/// Sets the TLS on which all checked servers agree, and reports each server whose own check differs from the result.
pub(super) fn add_tls(
    cx: &mut Translation<'_>,
    servers: &[&Server<'_>],
    connect: &Connect<'_>,
    check: &mut Table,
) {
    let settings: Vec<_> = servers
        .iter()
        .map(|server| connect.uses_tls(server).then(|| connect.settings(cx, server, check)))
        .collect();
    if let Some(Some(shared)) = settings.first().filter(|first| settings.iter().all(|it| it == *first)) {
        match kind(check) {
            "tcp" => _ = check.set("type", "tls", None),
            "http" => _ = check.set("type", "https", None),
            _ => {}
        }
        if let Some(tls) = shared {
            check.set_table("tls", tls.clone());
        }
        return;
    }
    for (server, own) in servers.iter().zip(settings) {
        // An `http` check uses the TLS of each server's traffic, and no other check uses any.
        let gets_tls = kind(check) == "http" && server.options.has("ssl");
        match (own, gets_tls) {
            (None, false) | (Some(None), true) => {}
            (None, true) => cx
                .notes
                .lost(server.line.id, "the check uses TLS like the traffic, so it fails if its port has none"),
            (Some(_), false) if only_connects(check) => cx.notes.lost(
                server.line.id,
                "the check makes no TLS handshake, because that of another server has none",
            ),
            (Some(_), _) => cx.notes.lost(
                server.line.id,
                "a service has one check, and the servers differ in its TLS: this server's does not apply, so it may be marked down",
            ),
        }
    }
}
