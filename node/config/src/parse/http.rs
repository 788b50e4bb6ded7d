//! Parses `[service.http]` and `[site.http]`.

use super::defaults::Defaults;
use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{self, CONNECTION_KEYS, HTTP, UPSTREAM_KEYS, Words};
use crate::model::{Balance, Http};
use crate::text::problem::{Fault, Report};
use crate::values;

pub(crate) const BY_REQUEST: &str = "write balance = \"request\" in [service.http]";

/// Reads `[service.http]` or `[site.http]`. A site has these settings even without the table.
pub(crate) fn http(
    service: &Section<'_>,
    report: &mut Report<'_>,
    is_site: bool,
    defaults: &Defaults<'_>,
) -> Option<Option<Http>> {
    let has_tls = if is_site { !service.is_false("tls") } else { service.has("tls") };
    let has_clients = is_site || has_tls || service.has("listen");
    let inherit = |http| inherit(http, defaults, has_clients, has_tls);
    let Some(section) = service.optional_table(report, "http")? else {
        return Some(is_site.then(|| inherit(Http::of_site())));
    };
    // Faults are reported when the table is read.
    let balance = section.given(&mut Report::new("", ""), "balance", |v| values::choice(v, Balance::WORDS));
    let of_service = if has_clients { Http::with_clients() } else { Http::default() };
    let mut http = match balance.flatten() {
        _ if is_site => inherit(Http::of_site()),
        Some(Balance::Request) => inherit(of_service),
        _ => of_service,
    };
    let is_valid = tables::read(HTTP, &section, report, &mut http);
    let mut refuse = |key, what, remedy| section.fault(report, key, Fault::new(what, remedy));
    if is_valid && http.trusted_proxies.is_empty() {
        http.client_header = None;
        http.scheme_header = None;
        for key in ["client_header", "scheme_header"].into_iter().filter(|key| section.has(key)) {
            refuse(key, "this has no effect without `trusted_proxies`", "add that key, or remove this one");
        }
    }
    if http.hsts.is_some() && !has_tls {
        refuse(
            "hsts",
            "clients ignore this header unless it comes over TLS",
            "add [service.tls], or remove it",
        );
    }
    match http.balance {
        Balance::Connection if is_site => {
            refuse("balance", "a site always balances by request", "remove it, or write a [[service]]");
        }
        Balance::Connection => {
            if http.redirect.is_some() && has_tls {
                let what = "this service already uses TLS, so the redirect would loop";
                refuse("redirect", what, "remove it, or [service.tls]");
            }
            let needs_requests = |key: &&str| is_valid && section.has(key) && !CONNECTION_KEYS.contains(key);
            for key in keys::names(HTTP).into_iter().filter(needs_requests) {
                refuse(key, "this needs a service that balances by request", BY_REQUEST);
            }
        }
        Balance::Request => {
            if http.lenient {
                let what = "malformed requests must not pass over connections that clients share";
                refuse("lenient", what, "remove it, or balance by connection");
            }
            if http.redirect.is_some() {
                let remedy = "write rule = [{ redirect = \"https://{host}{uri}\" }] instead";
                refuse("redirect", "this is for services that balance by connection", remedy);
            }
        }
    }
    is_valid.then_some(Some(http))
}

/// Applies `[defaults.http]`. A service that only rules lead to takes only the keys for its servers: the others would
/// override those of the rule's site, or apply twice.
fn inherit(mut http: Http, defaults: &Defaults<'_>, has_clients: bool, has_tls: bool) -> Http {
    if let Some(defaults) = &defaults.http {
        let keys =
            HTTP.iter().filter(|key| key.inheritable && (has_clients || UPSTREAM_KEYS.contains(&key.name)));
        // Faults were reported when the table was first read.
        tables::read_values(keys, defaults, &mut Report::new("", ""), &mut http);
        http.hsts.take_if(|_| !has_tls);
    }
    http
}
