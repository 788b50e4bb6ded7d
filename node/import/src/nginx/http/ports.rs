//! Groups the servers by the addresses on which they listen.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::rc::Rc;

use cygnet_config::model::Endpoint;

use crate::context::Context;
use crate::nginx::scope::Scope;
use crate::nginx::tree::{Block, Statement};
use crate::nginx::{catalog, listen, values};
use crate::report::{Directive, Notes};

#[derive(Clone, Debug)]
pub(super) struct Server<'a> {
    pub(super) statement: &'a Statement,
    pub(super) scope: Scope<'a>,
    /// The names that no earlier server on the port has.
    pub(super) names: Vec<String>,
    /// Regular expressions for the `Host` of its other requests, which no name of Cygnet matches.
    pub(super) other_hosts: Vec<String>,
    /// The settings in `http`.
    inherited: Rc<[&'a Statement]>,
}

impl Server<'_> {
    /// The directives that can keep requests from the locations.
    pub(super) fn gates(&self) -> Vec<Directive> {
        self.statements().into_iter().filter(|it| catalog::is_gate(it)).map(|gate| gate.directive).collect()
    }

    /// Whether a directive keeps some clients or paths out, as opposed to redirecting them.
    pub(super) fn restricts_access(&self) -> bool {
        self.statements().into_iter().any(|statement| match (&*statement.name, statement.args.peek()) {
            ("return", [status, ..]) => status.starts_with('4'),
            ("if" | "rewrite" | "return", _) => false,
            ("internal", _) => true,
            _ => catalog::is_gate(statement),
        })
    }

    /// All statements that apply to the server.
    pub(super) fn statements(&self) -> Vec<&Statement> {
        let mut statements = self.inherited.to_vec();
        self.statement.block.walk(&mut |statement| statements.push(statement));
        statements
    }

    /// Whether a regular expression on the path decides how a request is handled.
    pub(super) fn has_path_regex(&self) -> bool {
        let mut found = false;
        self.statement.block.walk(&mut |statement: &Statement| {
            found |= match (&*statement.name, statement.args.peek()) {
                ("location", [first, ..]) => first.starts_with('~'),
                ("rewrite", [pattern, ..]) => pattern.contains(['$', '.']),
                ("if", words) => words.iter().any(|word| word.ends_with("$uri")),
                _ => false,
            };
        });
        found
    }

    /// The empty name is also that of a server without `server_name`.
    fn has_empty_name(&self) -> bool {
        let block = &self.statement.block;
        block.get("server_name").is_none()
            || block.named("server_name").any(|names| names.args.peek().iter().any(String::is_empty))
    }
}

/// Addresses that have the same servers and options.
#[derive(Clone, Debug, Default)]
pub(super) struct Port<'a> {
    pub(super) addresses: Vec<Endpoint>,
    /// The default server is the first.
    pub(super) servers: Vec<Server<'a>>,
    pub(super) is_tls: bool,
    pub(super) has_http2: bool,
    pub(super) proxy_protocol: Option<Directive>,
    pub(super) listens: Vec<Directive>,
}

impl Port<'_> {
    /// The port number; `None` for a Unix socket.
    pub(super) fn number(&self) -> Option<u16> {
        self.addresses.first()?.inet().map(|address| address.port())
    }

    /// The server that gets the requests without `Host`, unless it is the default one.
    pub(super) fn server_without_host(&self) -> Option<Directive> {
        let named = self.servers.iter().filter(|server| server.has_empty_name());
        let first = named.map(|server| server.statement.directive).min()?;
        (first != self.servers[0].statement.directive).then_some(first)
    }

    fn is_like(&self, other: &Self) -> bool {
        let options =
            |port: &Self| (port.number(), port.is_tls, port.has_http2, port.proxy_protocol.is_some());
        let servers =
            |port: &Self| port.servers.iter().map(|it| std::ptr::from_ref(it.statement)).collect::<Vec<_>>();
        options(self) == options(other) && servers(self) == servers(other)
    }
}

pub(super) fn ports<'a>(http: &Scope<'a>, context: &mut Context) -> Vec<Port<'a>> {
    let mut ports: Vec<Port<'a>> = Vec::new();
    for mut port in by_address(http, context) {
        match ports.iter_mut().find(|known| known.is_like(&port)) {
            Some(known) => {
                known.addresses.append(&mut port.addresses);
                known.listens.append(&mut port.listens);
            }
            None => ports.push(port),
        }
    }
    separate_wildcards(&mut ports, context);
    for port in &mut ports {
        assign_names(port, &mut context.notes);
    }
    ports
}

fn by_address<'a>(http: &Scope<'a>, context: &mut Context) -> Vec<Port<'a>> {
    let (mut ports, mut indexes) = (Vec::<Port<'a>>::new(), HashMap::new());
    let statements = http.blocks().flat_map(Block::statements);
    let inherited: Rc<[_]> =
        statements.filter(|it| it.block.statements().is_empty() || catalog::is_gate(it)).collect();
    for statement in http.own().named("server") {
        let mut listeners = Vec::new();
        for listen in statement.block.named("listen") {
            listeners.extend(
                listen::addresses(listen, context).into_iter().map(|address| (address, Some(listen))),
            );
        }
        if statement.block.get("listen").is_none() {
            listeners.push((listen::default_address(context), None));
        } else if listeners.is_empty() {
            context.notes.broken(statement.directive, "the server has no address left, and is left out");
        }
        for (quic, port) in listen::quic(statement) {
            quic.args.ignore(&["default_server", "default", "ssl"]);
            if listeners.iter().all(|(address, _)| address.inet().map(|at| at.port()) != port) {
                context.notes.lost(
                    quic.directive,
                    "Cygnet serves HTTP/3 only on a port that the server also has over TCP",
                );
            }
        }
        let scope = http.enter(statement);
        for (address, listen) in listeners {
            let index = *indexes.entry(address.clone()).or_insert_with(|| {
                ports.push(Port { addresses: vec![address], ..Port::default() });
                ports.len() - 1
            });
            let (port, has) = (&mut ports[index], |flag| listen.is_some_and(|listen| listen.has(flag)));
            let mut is_on =
                |name| scope.enabled(name).inspect(|on| context.notes.translated(on.directive)).is_some();
            port.is_tls |= has("ssl") || is_on("ssl");
            port.has_http2 |= has("http2") || is_on("http2");
            let directive = listen.map(|listen| listen.directive);
            port.proxy_protocol = port.proxy_protocol.or(directive.filter(|_| has("proxy_protocol")));
            port.listens.extend(directive);
            let position = if has("default_server") || has("default") { 0 } else { port.servers.len() };
            port.servers.insert(
                position,
                Server {
                    statement,
                    scope: scope.clone(),
                    names: Vec::new(),
                    other_hosts: Vec::new(),
                    inherited: Rc::clone(&inherited),
                },
            );
        }
    }
    ports
}

/// nginx prefers an address to the wildcard of its port, and Cygnet cannot listen on both.
fn separate_wildcards(ports: &mut Vec<Port<'_>>, context: &mut Context) {
    let takes = |wildcard: &SocketAddr, address: &SocketAddr| {
        wildcard.ip().is_unspecified()
            && wildcard != address
            && (wildcard.port(), wildcard.is_ipv4()) == (address.port(), address.is_ipv4())
    };
    let inet = |port: &Port<'_>| port.addresses.iter().filter_map(Endpoint::inet).collect::<Vec<_>>();
    for port in ports.iter_mut() {
        let own = inet(port);
        port.addresses
            .retain(|it| !it.inet().is_some_and(|address| own.iter().any(|own| takes(own, &address))));
    }
    let all: Vec<_> = ports.iter().flat_map(inet).collect();
    let (local, public): (Vec<SocketAddr>, Vec<_>) =
        all.iter().partition(|address| address.ip().is_loopback());
    let is_split = |wildcard: &SocketAddr| public.iter().any(|address| takes(wildcard, address));
    for port in ports.iter_mut() {
        for address in inet(port) {
            let message = if is_split(&address) {
                let others = context.virtual_addresses.iter().map(|ip| SocketAddr::new(*ip, address.port()));
                port.addresses
                    .extend(others.filter(|it| takes(&address, it) && !all.contains(it)).map(Endpoint::from));
                "other servers have an address of this port, so the wildcard stands for the remaining virtual addresses"
            } else if local.contains(&address) && all.iter().any(|it| takes(it, &address) && !is_split(it)) {
                for server in port.servers.iter().filter(|server| !server.gates().is_empty()) {
                    let consequence = "its local clients reach the servers on the wildcard address, without its restrictions";
                    context.notes.open(server.statement.directive, consequence);
                }
                "the servers on the wildcard address of this port get the local clients"
            } else {
                continue;
            };
            port.addresses.retain(|known| known.inet() != Some(address));
            port.listens.iter().for_each(|listen| context.notes.lost(*listen, message));
        }
    }
    ports.retain(|port| !port.addresses.is_empty());
}

fn assign_names(port: &mut Port<'_>, notes: &mut Notes) {
    let mut taken = HashSet::new();
    // Of two servers with one name, the earlier one gets it, even if the later one is the default.
    let mut servers: Vec<_> = port.servers.iter_mut().enumerate().collect();
    servers.sort_by_key(|(_, server)| server.statement.directive);
    for (position, server) in servers {
        for statement in server.statement.block.named("server_name") {
            notes.translated(statement.directive);
            for given in statement.args.words_from(0).iter().filter(|name| !matches!(name.as_str(), "" | "_"))
            {
                let names = values::host_names(given);
                if position > 0 && names.is_empty() {
                    if let Some(regex) = other_hosts(given) {
                        notes.closed(statement.directive, "only host names and wildcards select a site, so the hosts of other patterns get status 421");
                        server.other_hosts.push(regex);
                    } else {
                        notes.lost(statement.directive, "only host names and wildcards select a site");
                    }
                }
                server.names.extend(names.into_iter().filter(|name| taken.insert(name.clone())));
            }
        }
    }
}

/// A regular expression for at least the values of `Host` that a wildcard or pattern in `server_name` matches.
fn other_hosts(name: &str) -> Option<String> {
    let pattern = if let Some(pattern) = name.strip_prefix('~') {
        pattern.to_owned()
    } else if let Some(domain) = name.strip_prefix("*.").or(name.strip_prefix('.')) {
        format!(r"\.{}$", regex::escape(domain))
    } else if let Some(start) = name.strip_suffix('*') {
        format!("^{}", regex::escape(start))
    } else {
        name.starts_with('$').then(String::new)?
    };
    Some(super::rewrite::host_regex(&pattern).unwrap_or_else(|| "(?i)".to_owned()))
}
