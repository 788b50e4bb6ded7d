//! Translates `set_real_ip_from` and `real_ip_header`, where they take the client's address from an HTTP header.

use super::ports::{Port, Server};
use crate::draft::{Table, trusted_proxies};
use crate::nginx::{catalog, values};
use crate::report::Notes;

/// The value of `trusted_proxies`; `None` if the server has none, or Cygnet cannot find the same clients.
pub(super) fn proxies(port: &Port<'_>, server: &Server<'_>) -> Option<Vec<String>> {
    let proxies = server.scope.all(&["set_real_ip_from"]);
    if proxies.is_empty() || port.proxy_protocol.is_some() || header(server) == "proxy_protocol" {
        return None;
    }
    // Cygnet skips trusted addresses in the list. Where nginx stops at the last one, an earlier one must pass no access rule.
    let takes_last = header(server).eq_ignore_ascii_case("x-forwarded-for")
        && server.scope.enabled("real_ip_recursive").is_none();
    // Cygnet finds the client before it selects a rule, and connects only from the address of its peer.
    let has_conflict = server.statements().iter().any(|statement| match &*statement.name {
        "location" => !statement.block.any_of(&["set_real_ip_from", "real_ip_header"]).is_empty(),
        "allow" | "deny" => takes_last && statement.arg(0) != "all",
        "if" => takes_last && statement.args.peek().iter().any(|word| word.contains("remote_addr")),
        "proxy_bind" | "grpc_bind" => statement.has("transparent"),
        _ => false,
    });
    if has_conflict {
        return None;
    }
    proxies.iter().map(|proxy| values::network(proxy.arg(0)).filter(|it| !it.ends_with("/0"))).collect()
}

fn header<'a>(server: &Server<'a>) -> &'a str {
    server.scope.get("real_ip_header").map_or("X-Real-IP", |header| header.arg(0))
}

pub(super) fn add(port: &Port<'_>, server: &Server<'_>, http: &mut Table, notes: &mut Notes) {
    let sources: Vec<_> = server.scope.all(&["set_real_ip_from"]).iter().map(|it| it.directive).collect();
    let Some(networks) = proxies(port, server) else {
        // Another server may translate the same directives, so this one needs a verdict of its own.
        for source in sources {
            match header(server) {
                "proxy_protocol" => notes.not_needed(source, "it counts only where a PROXY header arrives"),
                // `accept_proxy` has reported on these networks.
                _ if port.proxy_protocol.is_some() && server.scope.get("real_ip_header").is_none() => {}
                _ => notes.lost(source, catalog::UNTRUSTED_PROXY),
            }
        }
        return;
    };
    let source = server.scope.get("real_ip_header").map_or(sources[0], |it| it.directive);
    trusted_proxies::add(http, (networks, sources), (header(server), source), notes);
}
