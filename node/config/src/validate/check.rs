//! Validates a service's health check against its transport and servers.

use crate::document::section::Section;
use crate::limits::SERVERS_MAX;
use crate::model::{CheckKind, Service, Transport};
use crate::parse::check::missing_send;
use crate::text::problem::{Fault, Report};

/// Validates the check against the service's transport and servers.
pub(crate) fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    let Some(check) = &service.check else {
        return refuse_unused_check_ports(section, report);
    };
    let fault = match &check.kind {
        CheckKind::Udp(_) if service.transport == Transport::Tcp => Some(Fault::new(
            "a UDP check does not suit a TCP service",
            "write type = \"tcp\" or type = \"http\"",
        )),
        CheckKind::Udp(exchange) if exchange.send.is_empty() => Some(missing_send()),
        _ => None,
    };
    if let Some(fault) = fault {
        section.fault(report, "check", fault);
    }
    let unix = |server: &&crate::model::Server| server.check_port.is_some() && server.address.is_unix();
    if let Some(server) = service.all_servers().find(unix) {
        let what = format!("server {} is a Unix socket, which has no ports", server.name);
        section.fault(report, "check", Fault::new(what, "remove its `check_port`"));
    }
}

/// Reports `check_port` in a service that has no health check.
fn refuse_unused_check_ports(section: &Section<'_>, report: &mut Report<'_>) {
    // Faults were reported when the tables were first read.
    let mut quiet = Report::new("", "");
    let special_servers = ["emergency", "abuse"].map(|key| section.table(&mut quiet, key));
    let servers = section.tables(&mut quiet, "server", "name", SERVERS_MAX);
    for server in
        servers.into_iter().chain(special_servers.into_iter().flatten()).filter(|one| one.has("check_port"))
    {
        let fault = Fault::new("the service has no health check", "add [service.check], or remove it");
        server.fault(report, "check_port", fault);
    }
}
