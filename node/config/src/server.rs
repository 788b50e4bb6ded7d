//! Parses and validates the servers of a service.

use std::path::PathBuf;

use super::cluster::SERVERS_MAX;
use super::defaults::Defaults;
use super::hosts;
use super::keys::{self, OF_MANY, SERVER};
use super::model::{Endpoint, Server, Service};
use super::problem::{Fault, Report};
use super::section::{Section, Taken};
use super::secure;

/// Reads the `[[service.server]]` tables. `optional` says that the service may have none.
pub(super) fn servers(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut Taken,
    (service, defaults): (&Service, &Defaults<'_>),
    dummy: bool,
) -> Vec<Server> {
    let sections = section.tables(report, "server", "name", SERVERS_MAX);
    if sections.is_empty() && !dummy {
        let fault =
            Fault::new("the service has no servers", "add each as [[service.server]] with name and address");
        section.fault(report, "server", fault);
    }
    let read = |section| Some((section, server(section, report, taken, service, defaults)?));
    let servers: Vec<_> = sections.iter().filter_map(read).collect();
    hosts::refuse_taken(&servers, report);
    servers.into_iter().map(|(_, server)| server).collect()
}

fn server(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut Taken,
    service: &Service,
    defaults: &Defaults<'_>,
) -> Option<Server> {
    let mut server = unnamed();
    let kind = (service.transport, service.way());
    keys::inherit(SERVER, defaults.server.as_ref(), &mut server, kind);
    let is_whole = keys::read(SERVER, section, report, &mut server);
    taken.claim(section, report, "name", &server.name);
    taken.claim(section, report, "address", &server.address.to_string());
    server.tls = secure::towards_server(section, report)?;
    hosts::complete(section, report, &mut server);
    keys::refuse_unfit(SERVER, section, report, (&server, &unnamed()), service);
    if is_whole && server.hard > 0 && (server.max == 0 || server.hard <= server.max) {
        let what = format!("{} is not higher than `max` ({})", server.hard, server.max);
        let remedy = "write a higher limit for sticky clients, or remove it";
        section.fault(report, "hard", Fault::new(what, remedy));
        return None;
    }
    is_whole.then_some(server)
}

/// A server with the default values, and no name or address.
pub(super) fn unnamed() -> Server {
    Server::new("", Endpoint::Unix(PathBuf::new()))
}

/// Reads `[service.emergency]` or `[service.abuse]`. The default name is that of the table. The address may be that of a regular
/// server.
pub(super) fn spare(
    section: &Section<'_>,
    report: &mut Report<'_>,
    key: &str,
    taken: &mut Taken,
    service: &Service,
) -> Option<Option<Server>> {
    let Some(section) = section.optional_table(report, key)? else { return Some(None) };
    let mut server = Server { name: key.to_owned(), ..unnamed() };
    let keys = || SERVER.iter().filter(|key| !OF_MANY.contains(&key.name));
    section.refuse_unknown(report, &keys::names(keys()));
    let given = keys().filter(|key| key.name != "name" || section.has("name"));
    let is_whole = keys::read_values(given, &section, report, &mut server);
    taken.claim(&section, report, "name", &server.name);
    server.tls = secure::towards_server(&section, report)?;
    hosts::complete(&section, report, &mut server);
    if service.dsr.is_none() {
        keys::refuse_unfit(SERVER, &section, report, (&server, &unnamed()), service);
    }
    is_whole.then_some(Some(server))
}
