//! Translates the servers of `http`.
//!
//! nginx selects a server by address and host, then a location, and then runs its phases. Cygnet runs the first rule that
//! matches. So [`ports`] groups the servers by address, [`locations`] puts the locations of each into an order in which the first
//! match is nginx's, and [`phases`] writes the rules of each location. [`services`] makes sites of
//! them, [`policies`] takes out what they repeat, and [`tables`] writes those.

mod auth;
mod branches;
mod conditions;
mod dependent;
mod downloads;
mod fastcgi;
mod headers;
mod limits;
mod locations;
mod maps;
pub(super) mod missing_files;
mod missing_host;
mod pages;
mod patterns;
mod phases;
mod policies;
mod ports;
mod proxy;
mod real_ip;
mod responses;
mod rewrite;
mod rules;
mod search;
mod services;
mod survey;
mod tables;
mod variables;

use super::scope::Scope;
use crate::context::Context;

/// What differs for every server stands in `docs/reference/import-nginx.md`, and gets no note.
pub(super) fn translate(http: &Scope<'_>, context: &mut Context) {
    let mut pools = proxy::Pools::new(http.own());
    let mut survey = survey::Survey::default();
    let mut frontends = Vec::new();
    for port in ports::ports(http, context) {
        services::add_frontends(&port, &mut frontends, &mut pools, &mut survey, context);
    }
    tables::write(frontends, pools.into_services(), context);
}
