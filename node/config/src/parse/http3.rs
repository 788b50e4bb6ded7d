//! Decides which services and sites serve HTTP/3.

use super::listeners::Listeners;
use crate::document::section::Section;
use crate::model::{Endpoint, Service, TlsVersion, Transport};
use crate::text::problem::{Fault, Report};

/// Switches HTTP/3 on where it is wanted and possible. An obstacle is a fault only if the service itself has the key.
pub(crate) fn enable(
    services: &mut [Service],
    sections: &[&Section<'_>],
    listeners: &Listeners,
    report: &mut Report<'_>,
) {
    for (service, section) in services.iter_mut().zip(sections) {
        if !service.http.as_ref().is_some_and(|http| http.http3) {
            continue;
        }
        match (obstacle(service, listeners), &mut service.tls) {
            (None, Some(tls)) => tls.quic = true,
            (None, None) => {}
            (Some(fault), _) => {
                // Faults were reported when the table was first read.
                let http = section.table(&mut Report::new("", ""), "http");
                if let Some(http) = http.filter(|http| http.has("http3")) {
                    http.fault(report, "http3", fault);
                }
            }
        }
    }
}

fn obstacle(service: &Service, listeners: &Listeners) -> Option<Fault> {
    let refuse = |what: &str| Some(Fault::new(what, "remove one of the two"));
    let Some(tls) = &service.tls else {
        return Some(Fault::new("HTTP/3 needs TLS", "add a certificate, or remove this key"));
    };
    if tls.newest.is_some_and(|newest| newest < TlsVersion::Tls13) {
        return refuse("HTTP/3 needs TLS 1.3, which `newest` excludes");
    }
    if tls.ciphersuites.as_ref().is_some_and(|suites| suites.split(':').all(|suite| suite.contains("_CCM_")))
    {
        return refuse("HTTP/3 needs a suite with GCM or ChaCha20, which `ciphersuites` lacks");
    }
    if service.transparent {
        return refuse("HTTP/3 does not work with `transparent`");
    }
    if service.accept_proxy.is_some() {
        return refuse("QUIC has no PROXY protocol header, which `accept_proxy` requires");
    }
    if !service.routes.is_empty() {
        return refuse("a client of HTTP/3 cannot follow a `route`");
    }
    if service.listen.iter().any(|at| matches!(at, Endpoint::Range(_))) {
        return refuse("HTTP/3 does not work on a range of ports");
    }
    let mut ports = service.listen.iter().filter(|at| at.inet().is_some()).peekable();
    if ports.peek().is_none() {
        let remedy = "move this key to the site or service that clients connect to";
        return Some(Fault::new("HTTP/3 needs an IP address in `listen`", remedy));
    }
    ports.find_map(|at| {
        let other = listeners.clashing(Transport::Udp, at).next()?;
        refuse(&format!("HTTP/3 needs UDP on {at}, where service {} listens", other.service))
    })
}
