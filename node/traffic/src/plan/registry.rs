//! Builds plans from the configuration, and keeps the state that outlives them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use cygnet_config::all_servers;
use cygnet_config::model::{Acl, ClusterConfig, DataPath, Endpoint, ProxyVersion, Server, Service};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::files::lists::Lists;
use super::files::roots::Roots;
use super::files::rule_state::{self, RuleState};
use super::files::tls::{Fault, Files, Refreshed};
use super::model::renames::Identities;
use super::model::routes::Routes;
use super::model::schedule::Schedule;
use super::model::server_group::ReadyServers;
use super::model::sites::{self, Port};
use super::model::{Admin, DirectPlan, ListenAt, Plan, ServerPlan, ServicePlan, SourceAddress, Sticky};
use super::state::queue::Queue;
use super::state::server::ServerState;
use super::state::service::ServiceState;
use crate::access::geo::Countries;
use crate::clients::ClientTable;
use crate::file_digests::FileDigests;
use crate::hash::hash_of_name;
use crate::http::HttpPlan;
use crate::http::message::cookie;
use crate::http::rules::{Rules, ServerGroup};
use crate::observer::Observer;
use crate::tls::{ContextError, KeptCertificates, Lifetime, Tickets};

/// Returns the source address of this node's connections to a server.
pub type SourceOf<'a> = dyn Fn(&Service, &Server) -> Result<SourceAddress, String> + 'a;
/// Returns the state that the operator has set for a server (service, server).
pub type AdminOf<'a> = dyn Fn(&str, &str) -> Admin + 'a;

/// A server as its service name, its own name, its address and its state.
pub(in crate::plan) type ServerInUse = (Arc<str>, Arc<str>, Endpoint, Arc<ServerState>);

/// Builds plans, and keeps the state that must outlive them.
#[derive(Debug)]
pub struct Registry {
    shards: usize,
    generation: AtomicU64,
    observer: Option<Arc<dyn Observer>>,
    /// Locked while a plan is built, which may take seconds.
    kept: Mutex<Kept>,
    countries: ArcSwapOption<Countries>,
    failures: Arc<Notify>,
    file_changes: Arc<AtomicU64>,
}

/// Service, name and address. A slot of Pen keeps its state at any address, and has none here.
type ServerKey = (Arc<str>, Arc<str>, Option<Endpoint>);

#[derive(Debug, Default)]
struct Kept {
    services: HashMap<Arc<str>, Arc<ServiceState>>,
    servers: HashMap<ServerKey, Arc<ServerState>>,
    identities: Identities,
    /// All addresses from which connections to servers may start.
    sources: Vec<IpAddr>,
    cookie_key: cookie::Key,
    files: Files,
    rules: RuleState,
    roots: Roots,
    /// The state of all ports that sites share. Their requests count for the sites.
    ports: Option<Arc<ServiceState>>,
    /// The errors in loading files for the plan in progress.
    faults: Vec<Fault>,
    /// The services of the last plan that had no faults, and what all of them were built from.
    built: HashMap<Arc<str>, Arc<ServicePlan>>,
    common: Common,
}

/// The inputs that all services of a plan have in common.
#[derive(Debug, Default)]
struct Common {
    acls: Vec<Acl>,
    countries: Option<Arc<Countries>>,
    sources: Vec<IpAddr>,
    cookie_key: cookie::Key,
}

impl PartialEq for Common {
    fn eq(&self, other: &Self) -> bool {
        (&self.acls, &self.sources, &self.cookie_key) == (&other.acls, &other.sources, &other.cookie_key)
            && self.countries.as_ref().map(Arc::as_ptr) == other.countries.as_ref().map(Arc::as_ptr)
    }
}

/// The inputs of a plan beside the configuration.
struct Inputs<'a> {
    clients: &'a ClientTable,
    lists: Lists<'a>,
    admin: &'a AdminOf<'a>,
    source: &'a SourceOf<'a>,
}

impl Registry {
    /// `workers` is the number of threads that count; each gets its own cache lines.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        let shards = workers.max(1);
        Self {
            shards,
            generation: AtomicU64::new(0),
            observer: None,
            kept: Mutex::default(),
            countries: ArcSwapOption::empty(),
            failures: Arc::default(),
            file_changes: Arc::default(),
        }
    }

    /// The generation of the last plan, which the workers may not have yet.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Completes when a worker has blacklisted a server, suspects one, or has lifted a blacklisting. For one task only.
    pub async fn standing_changed(&self) {
        self.failures.notified().await;
    }

    /// Adds an observer of the traffic of all plans.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Shares the keys of session tickets with a caller that may change them.
    #[must_use]
    pub fn sealing_with(self, tickets: Arc<Tickets>) -> Self {
        self.kept.lock().files.tickets = Some(tickets);
        self
    }

    /// Adds the certificates that the cluster stores.
    #[must_use]
    pub fn with_certificates(self, kept: Arc<KeptCertificates>) -> Self {
        self.kept.lock().files.kept = kept;
        self
    }

    /// Sets the country database for the access lists of further plans. Without one, entries with countries
    /// match no client.
    pub fn use_countries(&self, countries: Option<Arc<Countries>>) {
        self.countries.store(countries);
    }

    /// Sets the addresses from which connections to servers may start in further plans. A server whose source is
    /// one of them gets connections from all of its family, in turn.
    pub fn use_sources(&self, sources: &[IpAddr]) {
        self.kept.lock().sources = sources.to_vec();
    }

    /// Sets the cluster's secret for the cookies of further plans.
    pub fn use_cookie_key(&self, key: cookie::Key) {
        self.kept.lock().cookie_key = key;
    }

    /// Takes the [`Plan::former_rule_files`] of the old process of an upgrade, before the first plan.
    pub fn inherit_rule_files(&self, contents: BTreeMap<String, Vec<u8>>) {
        self.kept.lock().rules.inherited = contents;
    }

    /// The country database in use.
    #[must_use]
    pub fn countries(&self) -> Option<Arc<Countries>> {
        self.countries.load_full()
    }

    /// The servers that have connections, including those that the plan has dropped. Blocks while a plan is being
    /// built.
    #[must_use]
    pub fn servers_in_use(&self) -> Vec<ServerInUse> {
        let kept = self.kept.lock();
        let in_use = kept.servers.iter().filter(|(_, state)| state.connections() > 0);
        let entry = |((service, name, address), state): (&ServerKey, &Arc<ServerState>)| {
            Some((Arc::clone(service), Arc::clone(name), address.clone()?, Arc::clone(state)))
        };
        in_use.filter_map(entry).collect()
    }

    /// Reads certificates, OCSP responses and the files of rules that have changed; they are used at once. To be
    /// called every few seconds on a slow thread, because it blocks on files.
    #[must_use]
    pub fn refresh_files(&self) -> Refreshed {
        let contexts = self.kept.lock().files.contexts();
        self.refresh_rule_files(contexts.refresh())
    }

    /// The part of [`Self::refresh_files`] that reads no TLS file. Adds its results to `found`.
    #[must_use]
    pub fn refresh_rule_files(&self, mut found: Refreshed) -> Refreshed {
        let readers = self.kept.lock().rules.readers();
        rule_state::refresh(&readers, &mut found);
        let roots = self.kept.lock().roots.clone();
        roots.refresh();
        crate::tls::forget_parsed();
        if found.changed > 0 || !found.rule_files.is_empty() {
            self.record_file_change();
        }
        found
    }

    /// Has the open connections reviewed, because a file that admits clients was read again.
    pub fn record_file_change(&self) {
        self.file_changes.fetch_add(1, Ordering::Release);
    }

    /// The digests of the pages, lists, password files, CAs and revocation lists in use. Reads no file.
    #[must_use]
    pub fn file_digests(&self) -> FileDigests {
        let mut digests = FileDigests::default();
        let kept = self.kept.lock();
        kept.files.add_digests(&mut digests);
        kept.rules.add_digests(&mut digests);
        digests
    }

    /// The certificates towards clients and servers, by service and file, with their lifetimes.
    #[must_use]
    pub fn certificates(&self) -> Vec<(String, PathBuf, Lifetime)> {
        let contexts = self.kept.lock().files.contexts();
        contexts.certificates()
    }

    /// Replaces this node's own key of session tickets; the former one still decrypts its tickets. To be
    /// called every [`TICKET_ROTATION`](crate::tls::TICKET_ROTATION).
    ///
    /// # Errors
    /// The library has no random numbers; the keys stay as they are.
    pub fn rotate_tickets(&self) -> Result<(), ContextError> {
        self.kept.lock().files.rotate_tickets()
    }

    /// Builds the plan of `config`. A server keeps its connections, counters, blacklisting and limits if its address is
    /// the same as before, also if it or its service has another name (for a slot of Pen: the name is enough). They are
    /// dropped when a plan lacks the server and its last connection has ended.
    ///
    /// Reads the files of new TLS settings. Files that cannot be loaded are listed in the plan's faults. A service then
    /// keeps its previous files or, if it has none, does not listen.
    pub fn plan(
        &self,
        config: &ClusterConfig,
        clients: &ClientTable,
        admin: &AdminOf<'_>,
        source: &SourceOf<'_>,
    ) -> Plan {
        let mut kept = self.kept.lock();
        let (countries, sources) = (self.countries(), kept.sources.clone());
        let lists = Lists::new(&config.acls, countries.as_ref());
        let common = Common { acls: config.acls.clone(), countries, sources, cookie_key: kept.cookie_key };
        if kept.common != common {
            (kept.common, kept.built) = (common, HashMap::new());
        }
        let inputs = Inputs { clients, lists, admin, source };
        kept.follow_names(config);
        let Kept { rules, faults, .. } = &mut *kept;
        rules.load(config, faults);
        kept.roots = kept.roots.updated(config);
        kept.files.load_new(config);
        let services = self.services(&mut kept, config, &inputs);
        let ports: Vec<_> =
            sites::ports(&services).iter().map(|port| self.port(&mut kept, port, &inputs)).collect();
        kept.forget_the_unused();
        kept.files.forget_all_but(config);
        kept.files.set_served_names(config);
        let listeners: BTreeMap<_, _> = services
            .iter()
            .filter(|service| service.settings.site.is_none())
            .chain(&ports)
            .filter(|service| service.may_listen && service.settings.data_path() != DataPath::Kernel)
            .flat_map(|service| {
                service.addresses().flat_map(ListenAt::expand).map(|at| (at, Arc::clone(service)))
            })
            .collect();
        let with_http3 = services.iter().filter(|service| service.settings.has_http3());
        let quic_listeners = with_http3
            .flat_map(|service| service.settings.listen.iter().filter_map(Endpoint::inet))
            .filter_map(|at| Some((at, Arc::clone(listeners.get(&ListenAt::tcp(at))?))))
            .collect();
        let faults = std::mem::take(&mut kept.faults);
        let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
        let ticks = |it: &&Arc<ServicePlan>| it.settings.idlers > 0 || it.settings.slow_start.is_some();
        Plan {
            generation,
            by_name: services.iter().map(|service| Arc::clone(&service.name)).zip(0..).collect(),
            by_serial: services.iter().map(|service| service.state.serial).zip(0..).collect(),
            ticking: services.iter().filter(ticks).cloned().collect(),
            services,
            ports,
            listeners,
            quic_listeners,
            is_passive: false,
            faults,
            rule_files: kept.rules.readers(),
            roots: kept.roots.clone(),
            request_limits: kept.rules.limits.clone(),
            file_changes: Arc::clone(&self.file_changes),
        }
    }

    /// The targets of routes and rules are built before the services that lead to them. The configuration makes sure
    /// that a rule leads to a service without rules or routes, and a route to one without routes.
    ///
    /// An unchanged service is shared with the last plan. A connection keeps all sites of its port alive, so each
    /// change would otherwise cost a copy of them until its last client has left.
    fn services(
        &self,
        kept: &mut Kept,
        config: &ClusterConfig,
        inputs: &Inputs<'_>,
    ) -> Vec<Arc<ServicePlan>> {
        let mut in_order: Vec<&Service> = config.services.iter().collect();
        let has_guards = |service: &Service| !service.policies.is_empty() || service.auths().next().is_some();
        in_order.sort_by_key(|service| {
            (!service.routes.is_empty(), !service.rules.is_empty(), has_guards(service))
        });
        let mut made: HashMap<&str, Arc<ServicePlan>> = HashMap::new();
        let before = std::mem::take(&mut kept.built);
        for service in in_order {
            let is_shared = |name| before.get(name).map(Arc::as_ptr) == made.get(name).map(Arc::as_ptr);
            let unchanged = before.get(service.name.as_str()).filter(|old| {
                kept.is_unchanged(old, service, inputs)
                    && service.targets().chain(service.counted_services()).all(is_shared)
            });
            let faults = kept.faults.len();
            let plan = unchanged.cloned().unwrap_or_else(|| {
                Arc::new(self.service(kept, service, &|name| made.get(name).cloned(), inputs))
            });
            if service.client_rate.is_some() {
                plan.state.prepare_rates(config.services.len());
            }
            if kept.faults.len() == faults {
                kept.built.insert(Arc::clone(&plan.name), Arc::clone(&plan));
            }
            made.insert(&service.name, plan);
        }
        config.services.iter().filter_map(|service| made.get(service.name.as_str()).cloned()).collect()
    }

    fn port(&self, kept: &mut Kept, port: &Port, inputs: &Inputs<'_>) -> Arc<ServicePlan> {
        let plan = self.service(kept, &port.settings(), &|_| None, inputs);
        let state = Arc::clone(kept.ports.get_or_insert_with(|| ServiceState::new(self.shards)));
        Arc::new(ServicePlan {
            sites: Some(port.sites()),
            tls: port.tls(),
            may_listen: port.may_listen(),
            state,
            ..plan
        })
    }

    /// `targets` finds the services that routes and rules name.
    fn service(
        &self,
        kept: &mut Kept,
        service: &Service,
        targets: &dyn Fn(&str) -> Option<Arc<ServicePlan>>,
        inputs: &Inputs<'_>,
    ) -> ServicePlan {
        let name: Arc<str> = Arc::from(service.name.as_str());
        let is_new = !kept.services.contains_key(&name);
        let state = kept.services.entry(Arc::clone(&name)).or_insert_with(|| ServiceState::new(self.shards));
        let state = Arc::clone(state);
        let queue = state.queue();
        let Kept { files, faults, .. } = kept;
        let tls = files.of_service(service, faults);
        let check_tls = files.of_check(service, faults);
        let regular = service.servers.len();
        let emergency = service.emergency.as_ref().map(|_| regular);
        let abuse = service.abuse.as_ref().map(|_| regular + usize::from(emergency.is_some()));
        let name_of = (&name, queue, !is_new && service.slow_start.is_some());
        let servers: Vec<_> =
            all_servers(service).map(|server| self.server(kept, name_of, service, server, inputs)).collect();
        let settings = Arc::new(service.clone());
        let counted = |name: Option<&str>| -> Option<Box<dyn ServerGroup>> {
            Some(Box::new(match name {
                Some(name) => ReadyServers::of(&*targets(name)?),
                None => ReadyServers::new(state.serial, &servers[..regular]),
            }))
        };
        let rules = service.http.as_ref().filter(|_| service.balances_requests()).map(|http| {
            Rules::new(service, http, targets, &mut kept.rules.resources(service, &inputs.lists, &counted))
        });
        ServicePlan {
            settings,
            id: inputs.clients.name(&name),
            sticky: service.sticky.map(Sticky::from),
            clients: inputs.lists.named(service.clients.as_ref()),
            total_rate: kept.rules.total_rate(service),
            fronts: inputs.lists.named(service.accept_proxy.as_ref()),
            check: service.check.clone().map(Arc::from),
            check_tls,
            direct: service.dsr.as_ref().map(|settings| DirectPlan {
                settings: settings.clone(),
                tarpit: inputs.lists.named(settings.tarpit.as_ref()),
            }),
            http: service.http.as_ref().map(|http| Arc::new(HttpPlan::new(http))),
            challenges: Arc::clone(&kept.files.kept.acme.http_challenges),
            may_listen: !matches!(tls, Some(Err(_))),
            tls,
            observer: self.observer.clone(),
            has_same_port: service.has_same_port(),
            sends_tls_facts: all_servers(service).any(|server| server.proxy_version == ProxyVersion::V2Tls),
            has_agents: service.servers.iter().any(|server| server.agent_port.is_some()),
            is_logged: service.log.is_some(),
            routes: (!service.routes.is_empty()).then(|| Routes::new(&service.routes, targets)),
            rules,
            sites: None,
            schedule: Schedule::new(servers[..regular].iter().map(|server| server.settings.weight)),
            name,
            servers,
            regular,
            emergency,
            abuse,
            state,
        }
    }

    fn server(
        &self,
        kept: &mut Kept,
        (name, queue, starts_slowly): (&Arc<str>, &Arc<Queue>, bool),
        service: &Service,
        server: &Server,
        inputs: &Inputs<'_>,
    ) -> ServerPlan {
        let key = key(name, server, service.quirks.numbered_servers);
        let state = kept
            .servers
            .entry(key)
            .or_insert_with(|| ServerState::new(queue, &self.failures, self.shards, starts_slowly));
        let tls = kept.files.of_server(service, server, &mut kept.faults);
        // A server whose TLS is not available counts as one without a source, so that it gets no clients.
        let source = match &tls {
            Some(Err(reason)) => Err(Arc::clone(reason)),
            _ => (inputs.source)(service, server).map_err(Arc::from),
        };
        ServerPlan {
            settings: server.clone(),
            name: Arc::from(server.name.as_str()),
            id: inputs.clients.name(&server.name),
            address: server.address.clone(),
            acl: inputs.lists.named(server.acl.as_ref()),
            hash: hash_of_name(&server.name),
            cookie: cookie::Token::new(&kept.cookie_key, service.cookie_scope(), &server.name),
            admin: (inputs.admin)(&service.name, &server.name),
            sources: match (&source, service.source) {
                (Ok(first), None) => sources_with(*first, &kept.sources),
                _ => Box::default(),
            },
            source,
            tls,
            state: Arc::clone(state),
        }
    }
}

/// All addresses from which connections may start, if `first` is one of several of its family.
fn sources_with(first: SourceAddress, all: &[IpAddr]) -> Box<[IpAddr]> {
    let Some(first) = first.address().filter(|first| all.contains(first)) else {
        return Box::default();
    };
    let alike: Vec<IpAddr> = all.iter().copied().filter(|other| other.is_ipv4() == first.is_ipv4()).collect();
    if alike.len() > 1 { alike.into() } else { Box::default() }
}

fn key(service: &str, server: &Server, numbered: bool) -> ServerKey {
    (Arc::from(service), Arc::from(server.name.as_str()), (!numbered).then(|| server.address.clone()))
}

impl Kept {
    /// Whether a new plan of `service` would equal `old`, apart from its targets.
    fn is_unchanged(&self, old: &ServicePlan, service: &Service, inputs: &Inputs<'_>) -> bool {
        let is_same = |server: &ServerPlan| {
            server.id == inputs.clients.name(&server.name)
                && server.admin == (inputs.admin)(&service.name, &server.name)
                && server.source == (inputs.source)(service, &server.settings).map_err(Arc::from)
        };
        *old.settings == *service
            && old.id == inputs.clients.name(&service.name)
            && self.services.get(&old.name).is_some_and(|state| Arc::ptr_eq(state, &old.state))
            && old.servers.iter().all(is_same)
    }

    /// Moves the state of renamed services and servers to their new names, so that their connections still
    /// count and can be closed.
    fn follow_names(&mut self, config: &ClusterConfig) {
        let renamed = self.identities.update(Identities::of(&config.services));
        // All are removed before any is inserted, because two services may have exchanged their names.
        let services: Vec<_> = renamed
            .iter()
            .filter_map(|(old, new)| Some((Arc::clone(new), self.services.remove(old)?)))
            .collect();
        self.services.extend(services);
        let servers: Vec<_> = self.servers.extract_if(|key, _| renamed.contains_key(&key.0)).collect();
        for ((service, name, address), state) in servers {
            self.servers.insert((Arc::clone(&renamed[&service]), name, address), state);
        }
        let keys = config.services.iter().flat_map(|service| {
            all_servers(service).map(|server| key(&service.name, server, service.quirks.numbered_servers))
        });
        let keys: Vec<ServerKey> = keys.collect();
        let wanted: HashSet<&ServerKey> = keys.iter().collect();
        // The servers whose names have left the configuration, by service and address.
        let former = self.servers.keys().filter(|key| !wanted.contains(key));
        let mut former: HashMap<(Arc<str>, Endpoint), ServerKey> =
            former.filter_map(|key| Some(((Arc::clone(&key.0), key.2.clone()?), key.clone()))).collect();
        for key in &keys {
            if !self.servers.contains_key(key)
                && let Some(old) = key.2.clone().and_then(|at| former.remove(&(Arc::clone(&key.0), at)))
                && let Some(state) = self.servers.remove(&old)
            {
                self.servers.insert(key.clone(), state);
            }
        }
    }

    /// Drops state that neither a plan nor a connection uses.
    fn forget_the_unused(&mut self) {
        self.servers.retain(|_, state| Arc::strong_count(state) > 1);
        self.services.retain(|_, state| Arc::strong_count(state) > 1);
    }

    /// The number of servers and services with state.
    #[cfg(test)]
    pub(in crate::plan) fn len(&self) -> usize {
        self.servers.len() + self.services.len()
    }
}

#[cfg(test)]
impl Registry {
    /// The number of servers and services with state.
    pub(in crate::plan) fn kept(&self) -> usize {
        self.kept.lock().len()
    }
}
