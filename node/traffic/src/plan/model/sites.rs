//! The ports that sites share.
//!
//! Each such port has a [`ServicePlan`] of its own, without servers, which its connections belong to. It has the settings
//! that apply before a request names its host, and the table that leads from there to the site.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_config::host_patterns::{HostMap, HostPattern};
use cygnet_config::model::{Endpoint, Http, Piece, Service, Template, Variable};

use super::ServicePlan;
use crate::plan::files::tls::Ready;
use crate::tls::{ClientPolicy, ServerContext};

const HTTPS_PORT: u16 = 443;

/// The sites of one port by their host names.
#[derive(Debug)]
pub struct Sites(HostMap<Named>);

#[derive(Debug)]
enum Named {
    Site(SiteEntry),
    /// A site by a pattern for any number of labels.
    CatchAll(SiteEntry),
    Refused,
}

impl Sites {
    /// The site that gets the requests for a host.
    #[must_use]
    pub fn host(&self, name: &[u8]) -> Option<&SiteEntry> {
        match self.0.host(name)? {
            Named::Site(entry) => Some(entry),
            // A redirect needs a host.
            Named::CatchAll(entry) if name.is_empty() => entry.redirect.is_none().then_some(entry),
            Named::CatchAll(entry) => is_unambiguous(name).then_some(entry),
            Named::Refused => None,
        }
    }
}

/// Whether all servers read a host alike. One that two sites share could take `admin.test..` or `admin.test,x` for the host of
/// the other site, whose guards the request has not passed.
fn is_unambiguous(host: &[u8]) -> bool {
    let is_label = |label: &[u8]| {
        !label.is_empty() && label.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
    };
    host.split(|byte| *byte == b'.').all(is_label)
        || str::from_utf8(host).is_ok_and(|host| host.parse::<IpAddr>().is_ok())
}

/// A site on one port.
#[derive(Clone, Debug)]
pub struct SiteEntry {
    pub(crate) site: Arc<ServicePlan>,
    /// How the site verifies clients.
    pub(in crate::plan) policy: ClientPolicy,
    /// The site's own URL, if this port only redirects to it.
    pub(in crate::plan) redirect: Option<Template>,
}

/// A listening address, with its sites in the order of the configuration. There is at least one.
pub(in crate::plan) struct Port {
    address: Endpoint,
    entries: Vec<SiteEntry>,
    /// The sites with `tls = "refuse"`, which are not among the entries.
    refusing: Vec<SiteEntry>,
}

/// The ports of the sites among `services`.
pub(in crate::plan) fn ports(services: &[Arc<ServicePlan>]) -> Vec<Port> {
    let mut ports: BTreeMap<&Endpoint, Vec<SiteEntry>> = BTreeMap::new();
    for site in services.iter().filter(|service| service.settings.site.is_some()) {
        let settings = &site.settings;
        let policy = settings.tls.as_ref().map(ClientPolicy::of).unwrap_or_default();
        for address in settings.listeners() {
            let redirect = (!settings.listen.contains(address)).then(|| https_url(settings));
            ports.entry(address).or_default().push(SiteEntry { site: Arc::clone(site), policy, redirect });
        }
    }
    let ports = ports.into_iter().map(|(address, all)| {
        let (refusing, entries) = all.into_iter().partition(|entry| entry.site.settings.refuses_tls());
        Port { address: address.clone(), entries, refusing }
    });
    ports.filter(|port| !port.entries.is_empty()).collect()
}

/// The URL of a request on the site's port for TLS.
fn https_url(site: &Service) -> Template {
    let ports = || site.listen.iter().filter_map(Endpoint::inet).map(|address| address.port());
    let port = ports().next().filter(|_| ports().all(|port| port != HTTPS_PORT));
    Template(vec![
        Piece::Text("https://".to_owned()),
        Piece::Variable(Variable::Host),
        Piece::Text(port.map(|port| format!(":{port}")).unwrap_or_default()),
        Piece::Variable(Variable::Uri),
    ])
}

impl SiteEntry {
    fn names(&self) -> impl Iterator<Item = &str> {
        self.site.settings.site.iter().flat_map(|site| &site.names).map(String::as_str)
    }
}

impl Port {
    /// The settings of the port: the name, log and pages of its first site, and the most generous limits of all.
    pub(in crate::plan) fn settings(&self) -> Service {
        let sites = || self.entries.iter().map(|entry| &entry.site.settings);
        let all_http = || sites().filter_map(|site| site.http.as_ref());
        let first = &self.entries[0].site.settings;
        let first_http = first.http.clone().unwrap_or_default();
        let http = Http {
            head_timeout: longest(all_http().map(|http| http.head_timeout)),
            keep_alive: all_http().map(|http| http.keep_alive).max().unwrap_or_default(),
            max_streams: all_http().map(|http| http.max_streams).max().unwrap_or(first_http.max_streams),
            pages: first_http.pages,
            log_request_headers: first_http.log_request_headers,
            log_response_headers: first_http.log_response_headers,
            ..Http::of_site()
        };
        Service {
            listen: vec![self.address.clone()],
            accept_proxy: first.accept_proxy.clone(),
            idle_timeout: longest(sites().map(|site| site.idle_timeout)),
            keepalive: sites().any(|site| site.keepalive),
            keepalive_time: sites().filter_map(|site| site.keepalive_time).min(),
            log: first.log.clone(),
            log_format: first.log_format,
            http: Some(http),
            ..Service::new(&first.name)
        }
    }

    /// The TLS of the port, which selects a site's by the server name. A site without a certificate keeps no other from serving.
    pub(in crate::plan) fn tls(&self) -> Option<Ready<ServerContext>> {
        let all = || self.entries.iter().filter(|entry| entry.redirect.is_none());
        let ready = || all().filter_map(|entry| Some((entry, entry.site.tls.as_ref()?.as_ref().ok()?)));
        // Clients send no server name for an IP address (RFC 6066 section 3).
        let by_address = ready().find(|(entry, _)| entry.names().any(|name| name.parse::<IpAddr>().is_ok()));
        let Some((_, default)) = by_address.or_else(|| ready().next()) else {
            return all().find_map(|entry| entry.site.tls.clone());
        };
        let named =
            ready().flat_map(|(entry, context)| entry.names().map(move |name| (name, Some(context.clone()))));
        let unnamed = by_address.map(|(_, context)| ("", Some(context.clone())));
        let refused = self.refused_names().map(|name| (name, None));
        Some(Ok(default.with_sites(HostMap::new(named.chain(unnamed).chain(refused)))))
    }

    fn refused_names(&self) -> impl Iterator<Item = &str> {
        self.refusing.iter().flat_map(SiteEntry::names)
    }

    pub(in crate::plan) fn may_listen(&self) -> bool {
        self.entries.iter().any(|entry| entry.site.may_listen)
    }

    pub(in crate::plan) fn sites(&self) -> Sites {
        let mut all: Vec<_> = self.refused_names().map(|name| (name, Named::Refused)).collect();
        for entry in &self.entries {
            all.extend(entry.names().map(|name| match HostPattern::of(name) {
                HostPattern::Exact(_) | HostPattern::Child(_) => (name, Named::Site(entry.clone())),
                _ => (name, Named::CatchAll(entry.clone())),
            }));
        }
        Sites(HostMap::new(all))
    }
}

/// The longest of several timeouts, where `None` is no timeout.
fn longest<T: Ord>(timeouts: impl Iterator<Item = Option<T>>) -> Option<T> {
    timeouts.collect::<Option<Vec<T>>>()?.into_iter().max()
}
