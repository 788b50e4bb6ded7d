//! Parses `[service.http]`, and validates it against the rest of its service.

use super::keys::{self, CONNECTION_KEYS, HTTP};
use super::model::{Algorithm, Balance, HashOf, Http, Service, StickyBy, Variable};
use super::problem::{Fault, Report};
use super::section::Section;
use super::validate::all_servers;

const BY_REQUEST: &str = "write balance = \"request\" in [service.http]";

/// Reads `[service.http]` or `[site.http]`. A site has these settings even without the table.
pub(super) fn http(service: &Section<'_>, report: &mut Report<'_>, is_site: bool) -> Option<Option<Http>> {
    let Some(section) = service.optional_table(report, "http")? else {
        return Some(is_site.then(Http::of_site));
    };
    let mut http = if is_site { Http::of_site() } else { Http::default() };
    let is_valid = keys::read(HTTP, &section, report, &mut http);
    let has_tls = if is_site { !service.is_false("tls") } else { service.has("tls") };
    let mut refuse = |key, what, remedy| section.fault(report, key, Fault::new(what, remedy));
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

/// Reports the keys of a service that contradict its way of balancing.
pub(super) fn refuse_contradictions(section: &Section<'_>, service: &Service, report: &mut Report<'_>) {
    let mut refuse = |key, what: &str, remedy| section.fault(report, key, Fault::new(what, remedy));
    let Some(http) = service.http.as_ref().filter(|_| service.balances_requests()) else {
        if matches!(service.algorithm, Algorithm::RequestHash(_)) {
            refuse("algorithm", "a hash of the request needs a service that balances by request", BY_REQUEST);
        }
        if !service.rules.is_empty() {
            refuse("rule", "rules need a service that balances by request", BY_REQUEST);
        }
        if let Some(server) = all_servers(service).find(|server| server.http2) {
            let what = format!("`http2` of server {} needs a service that balances by request", server.name);
            refuse("server", &what, BY_REQUEST);
        }
        return;
    };
    if service.idlers > 0 {
        refuse("idlers", "a service that balances by request has a pool of connections instead", "remove it");
    }
    if service.dummy {
        let remedy = "write rule = [{ respond = 200, text = \"It works\" }] instead";
        refuse("dummy", "this is for services that balance by connection", remedy);
    }
    if matches!(service.sticky_by, StickyBy::MqttClient | StickyBy::RdpUser) {
        refuse("sticky_by", "HTTP clients send no such identifier", "remove it; `cookie` identifies them");
    }
    match (service.algorithm == Algorithm::RequestHash(HashOf::Header), &http.hash_header) {
        (true, None) => {
            refuse("algorithm", "no header is named", "add hash_header = \"X-User\" to the table `http`");
        }
        (false, Some(_)) => {
            refuse("http", "`hash_header` has no effect", "write algorithm = \"header-hash\", or remove it");
        }
        _ => {}
    }
    // A service without TLS may be the target of a site that requests certificates.
    let requests_none = service.tls.as_ref().map_or(service.site.is_some(), |tls| !tls.verifies_clients());
    let of_rules = service.rules.iter().flat_map(|rule| &rule.request_headers);
    let mut values = http.request_headers.iter().chain(of_rules).filter_map(|edit| edit.value.as_ref());
    if requests_none && values.any(|value| value.variables().any(Variable::needs_certificate)) {
        let what = "a header is to carry the client's certificate, but clients are not asked for one";
        refuse("tls", what, "add `client_authorities` to the table `tls`");
    }
}
