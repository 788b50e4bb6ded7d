//! The validated configuration that the rest of the program works with. The parser creates only valid values, so their users
//! need not check them again.

mod acl;
mod acme;
mod check;
mod dsr;
mod edit;
mod fastcgi;
mod forward;
mod hook;
mod hostname;
mod http;
mod idle;
pub(crate) mod local_names;
mod log;
mod node;
mod page;
mod policy;
mod quirks;
mod rate;
mod rule;
mod secret;
mod server;
mod service;
mod shared_file;
mod site;
mod template;
mod tls;
mod vip;

use std::collections::{BTreeMap, HashMap};

pub use acl::{Acl, AclEntry, AclMatch};
pub use acme::{
    ACME_CERTIFICATE, Authority, ExternalAccount, KeyType, LETS_ENCRYPT, LETS_ENCRYPT_STAGING, Rfc2136,
    TsigAlgorithm,
};
pub use check::{
    Check, CheckKind, DEFAULT_CHECK_INTERVAL, DEFAULT_CHECK_TIMEOUT, DEFAULT_FALL, DEFAULT_RISE,
    FastCgiCheck, HttpCheck, HttpMethod, HttpVersion, PatroniCheck, ProtocolCheck, Role, STATUS_RANGES_MAX,
    SendExpect, ServerProtocol, Statuses, StatusesError,
};
pub use cygnet_netlink::wire::PortRange;
pub use dsr::{Direct, DsrBinding};
pub use edit::{Change, HeaderEdit};
pub use fastcgi::{FallbackQuery, FallbackScript, FastCgi, ScriptPattern};
pub use forward::{DataPath, Forward};
pub use hook::{CERTIFICATE_EVENT, DEFAULT_HOOK_TIMEOUT, DEFAULT_RETRY_FOR, HOOK, Hook, HookKind, Trigger};
pub use hostname::{AddressFamily, Dns, HostName, Resolve, host_names};
pub use http::{
    Auth, Balance, ByteSize, Compress, Forwarded, Http, HttpFile, Redirect, Retry, SameSite, SiteTest,
};
pub use idle::Idle;
pub use log::{LogFormat, LogTo};
pub use node::{ApiRoles, Grantee, Member, NodeConfig, NodeVip, Remote, Source};
pub use page::Page;
pub use policy::Policy;
pub use quirks::Quirks;
pub use rate::ClientRate;
pub use rule::{
    BasicAuth, Clients, Conditions, Fallback, HeaderCondition, HeaderTest, LIST_FILE, ListOf, Listed, Rule,
    RuleAuth, Selector, TryFile, UsableBelow,
};
pub use secret::SecretSource;
pub use server::{Endpoint, ProxyVersion, Server};
pub use service::{
    Algorithm, CountedFailures, DEFAULT_BLACKLIST, DEFAULT_CONNECT_TIMEOUT, DEFAULT_IDLE_TIMEOUT,
    DEFAULT_KEEPALIVE_TIME, DEFAULT_MAX_FAILS, DEFAULT_QUEUE_TIMEOUT, DEFAULT_UDP_IDLE_TIMEOUT, FastClose,
    HashOf, PenRules, Primaries, Service, StickyBy, Transport, WhenNone, all_servers,
};
pub use shared_file::SharedFile;
pub use site::Site;
pub use template::{Lookup, Piece, Template, Variable};
pub use tls::{CLUSTER_CERTIFICATE, Certificate, Route, TlsConnect, TlsListen, TlsVersion};
pub use vip::{KeySource, LocalCheck, Vip, VipAuth, VipKey};

/// The cluster file: one TOML text that is replicated through the log to all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The virtual addresses; names, addresses and (protocol, id) are unique.
    pub vips: Vec<Vip>,
    /// The services, the sites, then the services for the `servers` of rules. Names are unique, and only sites share listening addresses.
    pub services: Vec<Service>,
    /// The access lists; names are unique.
    pub acls: Vec<Acl>,
    /// How the host names of servers are looked up.
    pub dns: Dns,
    /// The hooks; names are unique.
    pub hooks: Vec<Hook>,
    /// The certificate authorities as written; see [`Self::authorities`].
    pub acme: Vec<Authority>,
    /// The port of the status page.
    pub page: Option<Page>,
}

/// The services whose routes or rules lead to a service, by the name of that one.
#[derive(Debug)]
pub struct Referrers<'c>(HashMap<&'c str, Vec<&'c Service>>);

impl<'c> Referrers<'c> {
    /// The services that lead directly to this one.
    #[must_use]
    pub fn of(&self, name: &str) -> &[&'c Service] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }
}

impl ClusterConfig {
    /// An index of the services and sites, for callers that look up many.
    #[must_use]
    pub fn services_by_name(&self) -> HashMap<&str, &Service> {
        self.services.iter().map(|service| (service.name.as_str(), service)).collect()
    }

    /// An index of the routes and rules, by their targets.
    #[must_use]
    pub fn referrers(&self) -> Referrers<'_> {
        let mut all: HashMap<&str, Vec<&Service>> = HashMap::new();
        for service in &self.services {
            service.targets().for_each(|target| all.entry(target).or_default().push(service));
        }
        Referrers(all)
    }

    /// The settings for TLS with clients, each with the name of its service or [`Page::NAME`].
    pub fn tls_listeners(&self) -> impl Iterator<Item = (&str, &TlsListen)> {
        let services = self.services.iter().map(|service| (service.name.as_str(), &service.tls));
        let all = services.chain(self.page.iter().map(|page| (Page::NAME, &page.tls)));
        all.filter_map(|(user, tls)| Some((user, tls.as_ref()?)))
    }

    /// The health checks, each with the name of its service or virtual address.
    pub fn checks(&self) -> impl Iterator<Item = (&str, &Check)> {
        let of_services =
            self.services.iter().filter_map(|it| Some((it.name.as_str(), it.check.as_deref()?)));
        let of_vips =
            self.vips.iter().filter_map(|vip| Some((vip.name.as_str(), &vip.check.as_ref()?.check)));
        of_services.chain(of_vips)
    }

    /// The cluster-stored certificates and passwords that this configuration refers to, each with the names of its users.
    #[must_use]
    pub fn stored_secrets(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut named: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (user, tls) in self.tls_listeners() {
            if let Certificate::Cluster(name) = &tls.certificate {
                named.entry(name).or_default().push(user);
            }
        }
        let of_checks =
            self.checks().flat_map(|(of, check)| check.passwords().map(move |(_, source)| (of, source)));
        let of_hooks = self.hooks.iter().filter_map(|hook| Some((hook.name.as_str(), hook.secret.as_ref()?)));
        let of_authorities = self.acme.iter().flat_map(|it| it.secrets().map(|source| (it.host(), source)));
        for (of, source) in of_checks.chain(of_hooks).chain(of_authorities) {
            if let SecretSource::Cluster(name) = source {
                named.entry(name).or_default().push(of);
            }
        }
        named
    }
}
