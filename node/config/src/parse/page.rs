//! Parses and validates `[page]`.

use std::net::SocketAddr;

use super::listeners::{Listener, Listeners, Sharing};
use super::references::References;
use super::{acme, tls};
use crate::document::section::Section;
use crate::document::tables;
use crate::keys::PAGE;
use crate::limits::LISTENS_MAX;
use crate::model::{ClusterConfig, Endpoint, Page, TlsListen, Transport};
use crate::text::problem::{Fault, Report};
use crate::values;

/// Reads the table. `cluster` has the rest of the file, and `listeners` the addresses of its services.
pub(crate) fn page(
    root: &Section<'_>,
    report: &mut Report<'_>,
    cluster: &ClusterConfig,
    (named, listeners): (&References, &Listeners),
) -> Option<Page> {
    let section = root.table(report, "page")?;
    let mut page = Page::default();
    tables::read(PAGE, &section, report, &mut page);
    page.listen = listen(&section, report, listeners);
    page.tls = tls(&section, report, cluster);
    if let Some(fault) = page.clients.as_ref().and_then(|list| named.acl(list)) {
        section.fault(report, "clients", fault);
    }
    if section.has("users") == page.public {
        let (key, what, remedy) = match page.public {
            true => ("public", "a public page has no users", "remove one of the two keys"),
            false => (
                "users",
                "missing",
                "add the entry that `cygnet access hash USER` prints, or `public = true` for no password",
            ),
        };
        section.fault(report, key, Fault::new(what, remedy));
    }
    Some(page)
}

fn listen(section: &Section<'_>, report: &mut Report<'_>, taken: &Listeners) -> Vec<SocketAddr> {
    let count = section.list("listen").len();
    if !(1..=LISTENS_MAX).contains(&count) {
        let what = format!("{count} addresses, not 1 to {LISTENS_MAX}");
        section.fault(report, "listen", Fault::new(what, "write listen = [\"0.0.0.0:8404\"]"));
    }
    let mut own = Vec::new();
    section.each(report, "listen", LISTENS_MAX, |value| {
        let address = values::listen_inet(value)?;
        let endpoint = Endpoint::Inet(address);
        let clashes = |other: &&Listener| other.clashes(Transport::Tcp, &endpoint);
        if let Some(other) = taken.clashing(Transport::Tcp, &endpoint).next() {
            let what = format!("{address} overlaps {} of {}", other.address, other.service);
            return Err(Fault::new(what, "give the page a port of its own"));
        }
        if let Some(other) = own.iter().find(clashes) {
            return Err(Fault::new(format!("{address} overlaps {}", other.address), "remove one of the two"));
        }
        own.push(Listener {
            transport: Transport::Tcp,
            address: endpoint,
            service: String::new(),
            sharing: Sharing::None,
        });
        Ok(address)
    })
}

fn tls(section: &Section<'_>, report: &mut Report<'_>, cluster: &ClusterConfig) -> Option<TlsListen> {
    if section.is_false("tls") {
        return None;
    }
    let Some(mut tls) = tls::tls(section, report)? else {
        let remedy = "add `tls = { certificate = \"/etc/cygnet/lb.pem\" }`, or `tls = false` for plain HTTP";
        section.fault(report, "tls", Fault::new("missing", remedy));
        return None;
    };
    if tls.names.is_some() || !tls.alpn.is_empty() {
        let what = "the page has one certificate, and speaks HTTP/1.1";
        section.fault(report, "tls", Fault::new(what, "remove `names` and `alpn`"));
    }
    if let Err(fault) = acme::assign_issuers(&mut tls, &cluster.authorities()) {
        section.fault(report, "tls", fault);
    }
    Some(tls)
}
