//! Parses and validates the servers of a service.

use std::path::PathBuf;

use super::cluster::SERVERS_MAX;
use super::defaults::Defaults;
use super::hostname;
use super::keys::{self, POOL_ONLY, SERVER};
use super::model::{Endpoint, Server, Service};
use super::problem::{Fault, Report};
use super::section::{Section, UniqueValues};
use super::tls;

/// Reads the `[[service.server]]` tables. `optional` says that the service may have none.
pub(super) fn servers(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    (service, defaults): (&Service, &Defaults<'_>),
    optional: bool,
) -> Vec<Server> {
    let sections = section.tables(report, "server", "name", SERVERS_MAX);
    if sections.is_empty() && !optional {
        let fault =
            Fault::new("the service has no servers", "add each as [[service.server]] with name and address");
        section.fault(report, "server", fault);
    }
    let read = |section| Some((section, server(section, report, taken, service, defaults)?));
    let servers: Vec<_> = sections.iter().filter_map(read).collect();
    hostname::refuse_reserved_names(&servers, report);
    servers.into_iter().map(|(_, server)| server).collect()
}

fn server(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    service: &Service,
    defaults: &Defaults<'_>,
) -> Option<Server> {
    let mut server = default_server();
    let kind = (service.transport, service.data_path());
    keys::inherit(SERVER, defaults.server.as_ref(), &mut server, kind);
    let is_valid = keys::read(SERVER, section, report, &mut server);
    taken.claim(section, report, "name", &server.name);
    taken.claim(section, report, "address", &server.address.to_string());
    server.tls = tls::server_tls(section, report)?;
    hostname::complete(section, report, &mut server);
    keys::refuse_unfit(SERVER, section, report, (&server, &default_server()), service);
    if is_valid && server.hard > 0 && (server.max == 0 || server.hard <= server.max) {
        let what = format!("{} is not higher than `max` ({})", server.hard, server.max);
        let remedy = "write a higher limit for sticky clients, or remove it";
        section.fault(report, "hard", Fault::new(what, remedy));
        return None;
    }
    is_valid.then_some(server)
}

/// A server with the default values, and no name or address.
pub(super) fn default_server() -> Server {
    Server::new("", Endpoint::Unix(PathBuf::new()))
}

/// Reads `[service.emergency]` or `[service.abuse]`. The default name is that of the table. The address may be that of a regular
/// server.
pub(super) fn special_server(
    section: &Section<'_>,
    report: &mut Report<'_>,
    key: &str,
    taken: &mut UniqueValues,
    service: &Service,
) -> Option<Option<Server>> {
    let Some(section) = section.optional_table(report, key)? else { return Some(None) };
    let mut server = Server { name: key.to_owned(), ..default_server() };
    let keys = || SERVER.iter().filter(|key| !POOL_ONLY.contains(&key.name));
    section.refuse_unknown(report, &keys::names(keys()));
    let given = keys().filter(|key| key.name != "name" || section.has("name"));
    let is_valid = keys::read_values(given, &section, report, &mut server);
    taken.claim(&section, report, "name", &server.name);
    server.tls = tls::server_tls(&section, report)?;
    hostname::complete(&section, report, &mut server);
    if service.dsr.is_none() {
        keys::refuse_unfit(SERVER, &section, report, (&server, &default_server()), service);
    }
    is_valid.then_some(Some(server))
}
