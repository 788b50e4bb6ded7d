//! Translates the servers of `http`.
//!
//! nginx selects a server by address and host, then a location, and then runs its phases. Cygnet runs the first rule that
//! matches. So [`ports`] groups the servers by address, [`locations`] puts the locations of each into an order in which the first
//! match is nginx's, and [`phases`] writes the rules of each location. [`services`] makes services or sites of
//! them, and [`tables`] writes those.

mod conditions;
mod headers;
mod limits;
mod locations;
mod pages;
mod patterns;
mod phases;
mod ports;
mod proxy;
mod rewrite;
mod rules;
mod services;
mod tables;
mod variables;

use super::scope::Scope;
use super::tree::Statement;
use crate::Context;
use crate::Severity::{self, Different, Minor};

/// How every proxied request differs, whatever the directives are.
const DIFFERENCES: [(Severity, &str); 7] = [
    (
        Different,
        "responses are not buffered, keep the server's `Server` header, and `X-Accel-` headers have no effect",
    ),
    (
        Different,
        "a request that times out is retried only if its server has reached `max_fails`, and not at a backup",
    ),
    (
        Different,
        "paths are not normalized: ambiguous ones get status 400 where a rule reads the path, other malformed paths and \
         host names reach the servers, and rules with an error status ignore case",
    ),
    (
        Minor,
        "servers get HTTP/1.1 on kept connections, WebSocket upgrades, and headers with underscores or dots in their names",
    ),
    (Minor, "clients get status 503 instead of 502 while no server accepts connections"),
    (Minor, "a body that is too large gets status 413 only where the request would reach a server"),
    (
        Minor,
        "a redirect to a path stays relative, so the client keeps its port instead of getting that of `listen`",
    ),
];

/// `section` gets the notes that concern all servers.
pub(super) fn translate(section: &Statement, http: &Scope<'_>, context: &mut Context) {
    let mut pools = proxy::Pools::new(http.own());
    let mut frontends = Vec::new();
    for port in ports::ports(http, context) {
        services::add_frontends(&port, &mut frontends, &mut pools, context);
    }
    if !frontends.is_empty() {
        for (severity, how) in DIFFERENCES {
            context.notes.remark(section.directive, severity, how);
        }
    }
    tables::write(frontends, pools.into_services(), context);
}
