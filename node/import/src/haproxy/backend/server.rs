//! Translates `server` and `server-template` lines.

use std::collections::HashSet;
use std::net::IpAddr;

use cygnet_config::{CONNECTIONS_MAX, WEIGHT_MAX};

use crate::draft::Table;
use crate::draft::names::Names;
use crate::haproxy::frontend::ServerPort;
use crate::haproxy::frontend::listener::substitute_path;
use crate::haproxy::keywords::{Options, server_options};
use crate::haproxy::read::{Line, Section};
use crate::haproxy::translation::{Setting, Translation};
use crate::haproxy::values::{Address, address, call, chain};
use crate::report::Directive;

pub(super) struct Server<'a> {
    pub(super) line: &'a Line,
    pub(super) options: Options<'a>,
    pub(super) table: Table,
}

/// The position of the address in the line.
pub(super) fn address_position(line: &Line) -> usize {
    if line.is("server-template") { 3 } else { 2 }
}

/// Whether a server's port is the client's, or an offset from it.
pub(crate) fn takes_client_port(backend: &Section) -> bool {
    backend.servers().any(|line| match address(line.word(address_position(line))) {
        Address::Name(name, _) if name.starts_with('_') => false,
        Address::Ip(_, port) | Address::Name(_, port) => port.is_empty() || port.starts_with(['+', '-']),
        _ => false,
    })
}

/// Whether a server's port is an offset from the client's.
pub(crate) fn has_port_offset(backend: &Section) -> bool {
    backend.servers().any(|line| match address(line.word(address_position(line))) {
        Address::Ip(_, port) | Address::Name(_, port) => port.starts_with(['+', '-']),
        _ => false,
    })
}

/// The value of an option that Cygnet has once for all servers, if they agree. One server's value never becomes another's.
pub(super) fn shared<'a>(
    cx: &mut Translation<'_>,
    servers: &[&Server<'a>],
    key: &str,
) -> Option<Setting<&'a str>> {
    let first = servers.iter().find_map(|server| server.options.get(key))?;
    if servers.iter().all(|server| server.options.value(key) == Some(first.0)) {
        return Some(first);
    }
    for server in servers.iter().filter(|server| server.options.has(key)) {
        let consequence =
            format!("`{key}` does not apply: a service has one value, and its servers differ in it");
        cx.notes.lost(server.line.id, consequence);
    }
    None
}

/// `port` is that of the servers which name none.
pub(super) fn read<'a>(
    cx: &mut Translation<'a>,
    backend: &'a Section,
    port: ServerPort,
    is_http: bool,
) -> Vec<Server<'a>> {
    let (mut servers, mut names, mut addresses) = (Vec::new(), Names::default(), HashSet::new());
    let mut defaults = Options::default();
    for line in cx.config.global.all("ssl-default-server-options") {
        defaults = server_options(cx, defaults, line, 1);
    }
    for line in backend.iter() {
        match line.word(0) {
            "default-server" => defaults = server_options(cx, defaults, line, 1),
            "server" | "server-template" => {
                let options = server_options(cx, defaults.clone(), line, address_position(line) + 1);
                // A template stands for all addresses of its name, whatever their number is.
                line.ignore_word(2);
                line.ignore_word(1);
                let Some(address) = endpoint(cx, line, port) else { continue };
                if options.has("disabled") || options.value("weight") == Some("0") {
                    cx.notes.different(
                        line.id,
                        "the server is left out, because it gets no new clients: add it when it is needed",
                    );
                } else if addresses.insert(address.clone()) {
                    let mut server = Server { line, options, table: Table::new([line.id]) };
                    server
                        .table
                        .set("name", names.unique(cx.affinity.name(line)), None)
                        .set("address", address, None);
                    server.add_keys(cx, is_http);
                    servers.push(server);
                } else {
                    cx.notes.different(
                        line.id,
                        "the server is left out, because another one has the same address",
                    );
                }
            }
            _ => {}
        }
    }
    servers
}

fn binds(section: &Section, socket: &str) -> bool {
    section.all("bind").any(|line| line.peek().get(1).is_some_and(|it| it.split(',').any(|it| it == socket)))
}

fn endpoint(cx: &mut Translation<'_>, line: &Line, default: ServerPort) -> Option<String> {
    let port = |text: &str| {
        let number = match (text.as_bytes(), default) {
            ([], ServerPort::Same) => return Some("*".to_owned()),
            ([], ServerPort::Fixed(port)) => port,
            ([b'+' | b'-', ..], ServerPort::Fixed(port)) => port.checked_add_signed(text.parse().ok()?)?,
            ([] | [b'+' | b'-', ..], _) => return None,
            _ => text.parse().ok()?,
        };
        Some(number.to_string())
    };
    let given = line.word(address_position(line));
    let found = match address(given) {
        // The resolver may give HAProxy either address of this name, and Cygnet finds the program at both.
        Address::Ip(_, text) if given.split(':').next() == Some("localhost") => {
            port(text).map(|port| format!("localhost:{port}"))
        }
        Address::Other("abns" | "abnsz") if cx.config.sections.iter().any(|it| binds(it, given)) => {
            Some(format!("unix:{}", substitute_path(given)))
        }
        Address::Ip(ip, _) if ip.is_unspecified() => {
            cx.notes.lost(line.id, "the server is left out: Cygnet needs its address in the file");
            return None;
        }
        Address::Ip(IpAddr::V4(ip), text) => port(text).map(|port| format!("{ip}:{port}")),
        Address::Ip(IpAddr::V6(ip), text) => port(text).map(|port| format!("[{ip}]:{port}")),
        Address::Unix(path) => Some(format!("unix:{path}")),
        Address::Name(name, text) => {
            cx.has_host_names = true;
            cx.notes.different(line.id, "Cygnet follows the name in DNS by its TTL, and refuses a configuration with a name that does not exist");
            if name.starts_with('_') {
                Some(name.to_owned())
            } else {
                port(text).map(|port| format!("{name}:{port}"))
            }
        }
        Address::Other(kind) => {
            cx.notes.lost(line.id, format!("the server is left out: Cygnet cannot connect to `{kind}@`"));
            return None;
        }
    };
    if found.is_none() {
        cx.notes.lost(line.id, "the server is left out, because it has no valid port");
    }
    found
}

impl Server<'_> {
    /// The host and port of the translated address.
    pub(super) fn endpoint(&self) -> Option<(&str, u32)> {
        let (host, port) = self.table.get("address")?.as_str()?.rsplit_once(':')?;
        Some((host, port.parse().ok()?))
    }

    pub(super) fn number(&self, cx: &mut Translation<'_>, key: &str) -> Option<u32> {
        self.options.get(key).and_then(|(text, source)| cx.number(text, source))
    }

    fn add_keys(&mut self, cx: &mut Translation<'_>, is_http: bool) {
        if self.line.is("server-template")
            && matches!(address(self.line.word(3)), Address::Name(_, port) if !port.is_empty())
        {
            self.table.set("resolve", "all", None);
        }
        if let Some(weight) = self.number(cx, "weight").filter(|weight| *weight != 1) {
            self.table.set("weight", weight.min(WEIGHT_MAX.into()), None);
        }
        if let Some(max) = self.number(cx, "maxconn").filter(|max| *max > 0) {
            self.table.set("max", max.min(CONNECTIONS_MAX), None);
        }
        if self.options.has("backup") {
            self.table.set("backup", true, None);
        }
        self.add_proxy_protocol(cx);
        self.add_agent(cx);
        let alpn = self.options.value("alpn").filter(|_| self.options.has("ssl"));
        match self.options.value("proto").or(alpn) {
            Some("h2") if is_http => _ = self.table.set("http2", true, None),
            None | Some("h1" | "http/1.1" | "fcgi") => {}
            Some(_) if is_http => {
                cx.notes.different(self.line.id, "the server gets HTTP/1.1, unless you set `http2`");
            }
            Some(_) => cx
                .notes
                .lost(self.line.id, "the server is offered the protocol that the client has negotiated"),
        }
        if self.options.has("ssl") {
            let tls = self.tls(cx, "sni");
            self.table.set_table("tls", tls);
        }
    }

    fn add_proxy_protocol(&mut self, cx: &mut Translation<'_>) {
        if !self.options.iter().any(|(key, _)| key.starts_with("send-proxy-v2")) {
            if self.options.has("send-proxy") {
                self.table.set("proxy_protocol", "v1", None);
            }
            return;
        }
        let mut has_tls = self.options.iter().any(|(key, _)| key.starts_with("send-proxy-v2-ssl"));
        let lists = self.options.iter().filter(|(key, _)| *key == "proxy-v2-options");
        for field in lists.flat_map(|(_, list)| list.split(',')) {
            match field {
                "ssl" | "cert-cn" | "authority" => has_tls = true,
                _ => cx.notes.lost(self.line.id, format!("the PROXY header lacks `{field}`")),
            }
        }
        if has_tls {
            let how = "the PROXY header always has the server name and a client's common name, and not the protocol from ALPN";
            cx.notes.minor(self.line.id, how);
        }
        self.table.set("proxy_protocol", if has_tls { "v2-tls" } else { "v2" }, None);
    }

    fn add_agent(&mut self, cx: &mut Translation<'_>) {
        if !self.options.has("agent-check") {
            return;
        }
        let id = self.line.id;
        let is_plain = !self.options.has("agent-addr") && !self.options.has("agent-send");
        let Some(port) = self.number(cx, "agent-port").filter(|_| is_plain) else {
            return cx.notes.lost(id, "the agent is not polled: Cygnet needs one at `agent-port` of the server itself, and sends it nothing");
        };
        self.table.set("agent_port", port, None);
        cx.notes.different(id, "the agent is polled every 2 s; its percentage is not rounded to a whole weight, with a hash only 0 % counts, and `maxconn:` has no effect");
    }

    /// The keys of `[service.server.tls]`. `sni` is the option with the name for the handshake.
    pub(super) fn tls(&self, cx: &mut Translation<'_>, sni: &str) -> Table {
        let mut tls = Table::default();
        let id: Directive = self.line.id;
        let sent =
            self.options.value(sni).map(|value| if sni == "sni" { call(value) } else { ("str", value) });
        // HAProxy verifies the name that it has sent, if there is one.
        let name = sent
            .and_then(|(fetch, name)| (fetch == "str").then_some(name))
            .or(self.options.value("verifyhost"));
        let needs_newest = self.options.value("ssl-min-ver") == Some("TLSv1.3")
            || ["no-tlsv12", "force-tlsv13"].iter().any(|flag| self.options.has(flag));
        if needs_newest {
            cx.notes.open(id, "Cygnet also accepts TLS 1.2 from a server");
        }
        name.map(|name| tls.set("name", name, None));
        let follows_host = sni == "sni" && self.options.value(sni).is_some_and(is_requested_host);
        if follows_host {
            tls.set("name_from_host", true, None);
        } else if name.is_none() && sent.is_some() {
            cx.notes
                .lost(id, "the server gets its own name in the handshake (SNI), not one from the request");
        }
        let global = cx.config.global.last("ssl-server-verify").inspect(|line| cx.notes.translated(line.id));
        if self.options.value("verify").or(global.map(|line| line.word(1))) == Some("none") {
            tls.set("insecure", true, None);
        } else {
            if let Some(file) = self.options.value("ca-file").filter(|file| *file != "@system-ca") {
                tls.set("authorities", cx.absolute(file, "ca-base"), None);
            }
            match self.options.value("crl-file") {
                Some(file) if tls.get("authorities").is_some() => {
                    _ = tls.set("revocations", cx.absolute(file, "ca-base"), None);
                }
                Some(_) => cx.notes.open(
                    id,
                    "revoked certificates of servers are accepted, because `revocations` needs a file of CAs",
                ),
                None => {}
            }
            if name.is_none() && sent.is_none() {
                cx.notes.lost(id, "the server is refused unless its certificate is valid for its address, which HAProxy did not verify: name it in `verifyhost`");
            }
        }
        if let Some(file) = self.options.value("crt") {
            tls.set("certificate", cx.absolute(file, "crt-base"), None);
        }
        tls
    }
}

/// Whether a sample expression yields the host that the client has requested, at most without its port.
fn is_requested_host(expression: &str) -> bool {
    let (fetch, converters) = chain(expression);
    ["req.hdr(host)", "hdr(host)", "ssl_fc_sni"].iter().any(|known| known.eq_ignore_ascii_case(fetch))
        && converters.iter().all(|it| ["lower", "host_only", "field(1,:)", "word(1,:)"].contains(it))
}
