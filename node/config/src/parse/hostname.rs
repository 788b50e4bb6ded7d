//! Parses and validates the host names of servers, and `[dns]`.

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::DNS;
use crate::model::{Dns, Resolve, Server};
use crate::text::problem::{Fault, Report};

/// `[dns]`.
pub(crate) fn dns(root: &Section<'_>, report: &mut Report<'_>) -> Dns {
    let mut dns = Dns::default();
    if let Some(section) = root.table(report, "dns") {
        tables::read(DNS, &section, report, &mut dns);
    }
    dns
}

/// Uses the server's host name as its default TLS name, and reports `resolve = "all"` without a host name.
pub(crate) fn complete(section: &Section<'_>, report: &mut Report<'_>, server: &mut Server) {
    default_tls_name(server);
    if server.address.named().is_none() && server.resolve == Resolve::All {
        let fault = Fault::new("there is no host name to look up", "remove it, or write one in `address`");
        section.fault(report, "resolve", fault);
    }
}

pub(crate) fn default_tls_name(server: &mut Server) {
    if let (Some(host), Some(tls)) = (server.address.named(), &mut server.tls) {
        tls.name.get_or_insert_with(|| host.certificate_name().to_owned());
    }
}

/// Reports server names that collide with the numbered names (`NAME-1`, `NAME-2`) of an expanding host name.
pub(crate) fn refuse_reserved_names(servers: &[(&Section<'_>, Server)], report: &mut Report<'_>) {
    for expanding in servers.iter().map(|(_, server)| server).filter(|server| expands_to_many(server)) {
        let is_reserved = |name: &str| {
            let number = name.strip_prefix(expanding.name.as_str()).and_then(|rest| rest.strip_prefix('-'));
            number.is_some_and(|number| !number.is_empty() && number.chars().all(|c| c.is_ascii_digit()))
        };
        for (section, other) in servers.iter().filter(|(_, other)| is_reserved(&other.name)) {
            let what =
                format!("this name is reserved for the numbered addresses of server {}", expanding.name);
            section.fault(
                report,
                "name",
                Fault::new(what, format!("choose another name than {}", other.name)),
            );
        }
    }
}

/// Whether the entry expands to one server for each address of its host name.
#[must_use]
pub fn expands_to_many(server: &Server) -> bool {
    let is_service = || server.address.named().is_some_and(|host| host.port.is_none());
    server.resolve == Resolve::All || is_service()
}
