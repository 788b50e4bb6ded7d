//! Parses `[[site]]`: a service that balances by request, and shares its ports with other sites.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::defaults::Defaults;
use super::listeners::{Listener, Listeners, Sharing};
use super::{service, tls};
use crate::document::section::{Section, UniqueValues};
use crate::document::tables;
use crate::keys::{self, NOT_IN_SITES, REFUSE, SERVICE, SITE};
use crate::limits::ACME_NAMES_MAX;
use crate::model::{Certificate, CheckKind, DataPath, Endpoint, Service, Site, TlsListen, Transport, Vip};
use crate::text::problem::{Fault, Report};
use crate::values;
use crate::values::host_patterns::HostPattern;
use crate::values::host_values::default_name;

/// The keys that have an effect in such a site.
const KEYS_WITH_REFUSE: [&str; 6] = ["names", "name", "listen", "all_addresses", "accept_proxy", "tls"];

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// The addresses of a site without `listen`, in a file without virtual addresses.
const ALL_ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// Reads one site. References to other tables are validated later. `vips` is `None` if one of them is invalid.
pub(crate) fn site(
    section: &Section<'_>,
    report: &mut Report<'_>,
    taken: &mut UniqueValues,
    listeners: &mut Listeners,
    (defaults, vips): (&Defaults<'_>, Option<&[Vip]>),
) -> Option<Service> {
    let mut service = Service::new("");
    let mut site = Site { refuses_tls: section.text("tls") == Some(REFUSE), ..Site::default() };
    tables::inherit(SITE, defaults.site.as_ref(), &mut site, (Transport::Tcp, DataPath::Proxy));
    // Without requests, a site must not depend on the files and logs of the other defaults.
    let defaults = if site.refuses_tls { &Defaults::default() } else { defaults };
    let shared = || SERVICE.iter().filter(|key| !NOT_IN_SITES.contains(&key.name) && key.name != "name");
    let mut known = keys::names(SITE);
    known.extend(keys::names(shared()).into_iter().filter(|name| SITE.iter().all(|own| own.name != *name)));
    section.refuse_unknown(report, &known);
    tables::inherit(SERVICE, defaults.service.as_ref(), &mut service, (Transport::Tcp, DataPath::Proxy));
    let is_valid = tables::read_values(SITE, section, report, &mut site)
        & tables::read_values(shared(), section, report, &mut service);
    let name = name(section, report, &site);
    service.name = name.clone().unwrap_or_default();
    taken.claim(section, report, "name", &service.name);
    if site.refuses_tls {
        for key in known.iter().filter(|key| !KEYS_WITH_REFUSE.contains(key) && !section.list(key).is_empty())
        {
            section.fault(report, key, Fault::new("a site that refuses TLS gets no requests", "remove it"));
        }
    }
    let tls = tls(section, report, &site);
    let vips = if site.all_addresses { Some(&[][..]) } else { vips };
    service.site = Some(site);
    listen(section, report, &mut service, listeners, vips);
    let mut service = service::complete(section, report, service, tls, defaults)?;
    let host = host_of_checks(&service);
    if let Some(CheckKind::Http(http)) = service.check.as_mut().map(|check| &mut check.kind) {
        http.site_host = host;
    }
    (is_valid && name.is_some()).then_some(service)
}

/// A `Host` that the servers of a site get from its clients. There is none if the site replaces that header.
fn host_of_checks(site: &Service) -> Option<String> {
    let of_site = site.http.iter().flat_map(|http| &http.request_headers);
    let of_policies = site.policies.iter().flat_map(|policy| &policy.request_headers);
    // The `servers` of rules get the check only if the site has none.
    let rules = site.rules.iter().filter(|_| site.servers.is_empty());
    let mut edits = of_site.chain(of_policies).chain(rules.flat_map(|rule| &rule.request_headers));
    if edits.any(|edit| edit.name.eq_ignore_ascii_case("host")) {
        return None;
    }
    let mut names = site.site.iter().flat_map(|site| &site.names);
    let name = names.find(|name| matches!(HostPattern::of(name), HostPattern::Exact(_)))?;
    Some(if name.contains(':') { format!("[{name}]") } else { name.clone() })
}

fn name(section: &Section<'_>, report: &mut Report<'_>, site: &Site) -> Option<String> {
    let default = site.names.first().map(|host| default_name(host));
    let given = section.given(report, "name", |value| match value.as_str() {
        // The default of a wildcard begins with `_`, which other names must not.
        Some(name) if default.as_deref() == Some(name) => Ok(name.to_owned()),
        _ => values::name(value),
    })?;
    let name = given.or(default)?;
    if name.len() > values::NAME_BYTES_MAX {
        let what = "the first host name is too long to be the site's name in commands";
        section.fault(report, "name", Fault::new(what, "add a short one: name = \"shop\""));
        return None;
    }
    Some(name)
}

/// Reads `[site.tls]`, unless the site has no certificate.
fn tls(section: &Section<'_>, report: &mut Report<'_>, site: &Site) -> Option<Option<TlsListen>> {
    if section.is_false("tls") || site.refuses_tls {
        return Some(None);
    }
    let tls = tls::site_tls(section, report, &site.names)?;
    if let Certificate::Acme(names) = &tls.certificate
        && let Some(pattern) = names.iter().find(|name| !HostPattern::of(name).fits_certificate())
    {
        let what = format!("no CA issues a certificate for \"{pattern}\"");
        let remedy =
            "write tls = { certificate = \"/etc/cygnet/www.pem\" }, tls = false, or tls = \"refuse\"";
        section.fault(report, "names", Fault::new(what, remedy));
        return None;
    }
    if let Certificate::Acme(names) = &tls.certificate
        && names.len() > ACME_NAMES_MAX
    {
        let what = format!("{} names, and a certificate by ACME takes at most {ACME_NAMES_MAX}", names.len());
        let remedy =
            "divide the names among several sites, or write tls = { certificate = \"/etc/cygnet/www.pem\" }";
        section.fault(report, "names", Fault::new(what, remedy));
        return None;
    }
    if tls.names.is_some() {
        let what = "a site has one certificate, and no directory `names`";
        section.fault(report, "tls", Fault::new(what, "write a [[site]] for each certificate"));
    }
    Some(Some(tls))
}

/// Reads `listen` and `redirect_listen`, or derives them from the virtual addresses, if there are any.
fn listen(
    section: &Section<'_>,
    report: &mut Report<'_>,
    service: &mut Service,
    listeners: &mut Listeners,
    vips: Option<&[Vip]>,
) {
    let has_tls = !section.is_false("tls");
    let mut read = |key, sharing, default: Vec<SocketAddr>, remedy: &str| {
        if section.has(key) {
            return service::listens(section, report, (key, sharing), service, listeners);
        }
        let mut claim = |address: &Endpoint| {
            let claimed = listeners.claim(Listener::new(service, address.clone(), sharing));
            let amended = |fault: Fault| Fault::new(fault.what, format!("{}; or {remedy}", fault.remedy));
            claimed.map_err(|fault| section.fault(report, key, amended(fault))).is_ok()
        };
        default.into_iter().map(Endpoint::Inet).filter(|address| claim(address)).collect()
    };
    let (sharing, port) = if has_tls { (Sharing::Https, HTTPS_PORT) } else { (Sharing::Http, HTTP_PORT) };
    let is_reachable = |address: &IpAddr| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
    let addresses = vips.into_iter().flatten().flat_map(Vip::all_addresses).filter(is_reachable);
    let addresses = addresses.chain(ALL_ADDRESSES.into_iter().filter(|_| vips.is_some_and(<[_]>::is_empty)));
    let default: Vec<_> = addresses.map(|address| SocketAddr::new(address, port)).collect();
    let has_none = if section.has("listen") { section.list("listen").is_empty() } else { default.is_empty() };
    let listen = read("listen", sharing, default, "name the addresses of this site with `listen`");
    let redirects = has_tls && !service.refuses_tls();
    let standard = listen.iter().filter_map(Endpoint::inet).filter(|at| redirects && at.port() == HTTPS_PORT);
    let default = standard.map(|at| SocketAddr::new(at.ip(), HTTP_PORT)).collect();
    let remedy = "write redirect_listen = [] in this site, which then has no redirect from HTTP";
    let redirect_listen = read("redirect_listen", Sharing::Http, default, remedy);
    if has_none && vips.is_some() {
        let remedy = "write listen = [\"192.0.2.100:443\"]";
        section.fault(report, "listen", Fault::new("the site has no listening address", remedy));
    }
    if !redirect_listen.is_empty() && !has_tls {
        let what = "a site without TLS has nothing to redirect to";
        section.fault(report, "redirect_listen", Fault::new(what, "move the addresses to `listen`"));
    }
    service.listen = listen;
    if let Some(site) = &mut service.site {
        site.redirect_listen = redirect_listen;
    }
}
