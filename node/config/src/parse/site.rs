//! Parses `[[site]]`: a service that balances by request, and shares its ports with other sites.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use toml::de::DeTable;

use super::defaults::Defaults;
use super::listeners::{Listener, Listeners, Sharing};
use super::{service, tls};
use crate::document::section::{Section, UniqueValues};
use crate::keys::{self, NOT_IN_SITES, SERVICE, SITE};
use crate::model::{Certificate, DataPath, Endpoint, Service, Site, TlsListen, Transport, Vip};
use crate::text::bounded;
use crate::text::problem::{Fault, Report};
use crate::values::host_patterns::HostPattern;
use crate::values::{self, host_values};

/// Maximum number of names of a site: what public authorities put into one certificate, under all their profiles.
pub const SITE_NAMES_MAX: usize = 25;

/// The value of `tls` with which a site refuses handshakes.
pub(crate) const REFUSE: &str = "refuse";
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
    keys::inherit(SITE, defaults.site.as_ref(), &mut site, (Transport::Tcp, DataPath::Proxy));
    // Without requests, a site must not depend on the files and logs of the other defaults.
    let defaults = if site.refuses_tls { &Defaults::default() } else { defaults };
    let shared = || SERVICE.iter().filter(|key| !NOT_IN_SITES.contains(&key.name) && key.name != "name");
    let mut known = keys::names(SITE);
    known.extend(keys::names(shared()).into_iter().filter(|name| SITE.iter().all(|own| own.name != *name)));
    section.refuse_unknown(report, &known);
    keys::inherit(SERVICE, defaults.service.as_ref(), &mut service, (Transport::Tcp, DataPath::Proxy));
    let is_valid = keys::read_values(SITE, section, report, &mut site)
        & keys::read_values(shared(), section, report, &mut service);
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
    service::complete(section, report, service, tls, defaults).filter(|_| is_valid && name.is_some())
}

/// The name of a site in commands, if it has no `name`: its first host name, without the characters that a shell or URL
/// would interpret.
pub(crate) fn default_name(host: &str) -> String {
    if HostPattern::of(host) == HostPattern::Any {
        return "default".to_owned();
    }
    let name = host.replace('*', "_").replace(':', "-");
    if name.starts_with('-') { format!("0{name}") } else { name }
}

/// Whether a site has no `listen` in a file without virtual addresses, which older nodes refuse.
#[must_use]
pub fn needs_default_listen(text: &str) -> bool {
    let Some(document) = bounded::parse(text) else { return false };
    let tables = |key: &str| document.get(key).and_then(|all| all.get_ref().as_array()).into_iter().flatten();
    tables("vip").next().is_none() && tables("site").any(|site| site.get_ref().get("listen").is_none())
}

/// The default name of the site in this table.
pub(crate) fn default_name_in(table: &DeTable<'_>) -> Option<String> {
    let names = table.get("names")?.get_ref();
    let first = names.as_array().and_then(|all| all.first()).map_or(names, |first| first.get_ref());
    host_values::host(first.as_str()?).ok().map(|host| default_name(&host))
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

/// Reports the addresses on which all sites refuse TLS. `sections` are those of `services`.
pub(crate) fn refuse_closed_ports(services: &[Service], sections: &[&Section<'_>], report: &mut Report<'_>) {
    // An invalid site may be the one that serves.
    if !report.is_clean() || !services.iter().any(Service::refuses_tls) {
        return;
    }
    let served: HashSet<&Endpoint> =
        services.iter().filter(|it| it.tls.is_some()).flat_map(|it| &it.listen).collect();
    for (site, section) in services.iter().zip(sections).filter(|(site, _)| site.refuses_tls()) {
        if let Some(address) = site.listen.iter().find(|address| !served.contains(address)) {
            let what = format!("no site serves {address}, so all its clients would be refused");
            section.fault(
                report,
                "listen",
                Fault::new(what, "write the `listen` of the sites that have certificates"),
            );
        }
    }
}

/// The sites that were read so far, by their listening addresses.
#[derive(Default)]
pub(crate) struct SharedPorts<'c>(HashMap<&'c Endpoint, SharedPort<'c>>);

struct SharedPort<'c> {
    first: &'c Service,
    by_host: HashMap<&'c str, &'c Service>,
}

impl<'c> SharedPorts<'c> {
    /// Adds a site. Reports what it must not have in common with the earlier ones on its ports, and what it must.
    pub(crate) fn add(&mut self, section: &Section<'_>, service: &'c Service, report: &mut Report<'_>) {
        let Some(site) = &service.site else { return };
        let mut conflict = None;
        for address in service.listeners() {
            let new = || SharedPort { first: service, by_host: HashMap::new() };
            let SharedPort { first, by_host } = self.0.entry(address).or_insert_with(new);
            for name in &site.names {
                let other = *by_host.entry(name).or_insert(service);
                if conflict.is_none() && !std::ptr::eq(other, service) {
                    let what = format!("site {} has the name {name} on {address} already", other.name);
                    conflict = Some(("names", Fault::new(what, "remove it from one of the two")));
                }
            }
            if conflict.is_none() && service.accept_proxy != first.accept_proxy {
                let what = format!(
                    "site {} on {address} has another value, and the PROXY header comes before any host name",
                    first.name
                );
                conflict = Some(("accept_proxy", Fault::new(what, "write the same in both")));
            }
        }
        conflict.into_iter().for_each(|(key, fault)| section.fault(report, key, fault));
    }
}
