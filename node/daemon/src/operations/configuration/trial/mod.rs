//! Tries the servers that a change concerns once from this node, before the change is committed.
//!
//! The servers of the running version are tried right afterwards if that matters. That distinguishes a wrong edit from
//! an outage, whatever the age of this node's last results, and also at a start, which has none.

mod diversions;
pub(super) mod findings;
mod programs;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::{
    Check, ClusterConfig, DataPath, Endpoint, Idle, Role, Server, Service, Source, Transport,
};
use cygnet_config::shared_files::with_copies;
use cygnet_ha::state;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::health::CheckOutcome;
use cygnet_traffic::health::probe::{Target, probe};
use cygnet_traffic::plan::{Admin, Plan, Registry, ServicePlan, SourceAddress};
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::ConfigManager;
use super::preflight::read_network;
use crate::base::secrets::passwords;
use crate::base::task;
use crate::features::health::connect_test::{TestResult, TestTarget};
use crate::features::health::open_logins::clients_resemble_check;
use crate::features::health::target::target;
use crate::shared::drained_machines::drained_servers;
use crate::shared::network::sources::{NetworkView, source_towards, virtual_addresses};
use crate::types::configuration::TrialFinding;
use findings::{Servers, Standing, Tried};

/// The time limit for all checks of a node together.
pub(super) const TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of concurrent checks.
const CONCURRENT_MAX: usize = 128;
/// Maximum number of findings of a node, so that they fit into a response.
const FINDINGS_MAX: usize = 1024;

/// # Errors
/// This node's routes cannot be read.
pub(super) async fn run(
    manager: &ConfigManager,
    old: Arc<ClusterConfig>,
    new: Arc<ClusterConfig>,
) -> Result<Vec<TrialFinding>, String> {
    let [old, new] = [old, new].map(|cluster| with_copies(cluster, &manager.node.config.state_dir));
    let vips = programs::changed(&new, &old);
    let own = manager.clone();
    let prepared =
        task::spawn_blocking(move || (prepare(&own, &old, &new), diverted(&own, &old, &new))).await;
    let (services, diversions) = prepared.map_err(|error| error.to_string())?;
    let limits =
        Limits { deadline: Instant::now() + TIMEOUT, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) };
    let of_services = join_all(services?.into_iter().map(|service| service.run(&limits)));
    let of_diversions = join_all(diversions?.into_iter().map(|diversion| diversion.run(&limits)));
    let (mut all, of_services, of_diversions) =
        tokio::join!(programs::run(manager, vips), of_services, of_diversions);
    all.extend(of_diversions.into_iter().flatten());
    all.extend(of_services.into_iter().flatten());
    all.sort_by_key(|finding| !finding.is_harmful);
    all.truncate(FINDINGS_MAX);
    Ok(all)
}

#[derive(Clone)]
struct Limits {
    deadline: Instant,
    permits: Arc<Semaphore>,
}

/// A service that the change concerns. Its servers are grouped as in [`Servers`].
struct ServiceTrial {
    new: Arc<Service>,
    has_same_check: bool,
    added: Vec<Candidate>,
    kept: Vec<Candidate>,
    former: Vec<Candidate>,
}

impl ServiceTrial {
    async fn run(self, limits: &Limits) -> Vec<TrialFinding> {
        let check = self.new.check.as_deref();
        let mut servers = Servers {
            has_check: check.is_some(),
            has_same_check: self.has_same_check,
            has_one_primary: check.is_some_and(|check| check.role() == Role::Primary),
            added: try_all(self.added, limits).await,
            ..Servers::default()
        };
        if servers.may_be_worse(!self.former.is_empty()) {
            (servers.kept, servers.former) =
                tokio::join!(try_all(self.kept, limits), try_all(self.former, limits));
        }
        servers.findings(&self.new.name)
    }
}

/// Some clients of `service` go to the servers of another service than before.
struct Diversion {
    service: String,
    added: Vec<Candidate>,
    former: Vec<Candidate>,
}

impl Diversion {
    async fn run(self, limits: &Limits) -> Option<TrialFinding> {
        let mut servers = Servers { added: try_all(self.added, limits).await, ..Servers::default() };
        if servers.may_be_worse(!self.former.is_empty()) {
            servers.former = try_all(self.former, limits).await;
        }
        servers.finding_of_diversion(&self.service)
    }
}

async fn try_all(candidates: Vec<Candidate>, limits: &Limits) -> Vec<Tried> {
    let tasks: tokio::task::JoinSet<_> = candidates.into_iter().map(|it| it.run(limits.clone())).collect();
    let mut tried = tasks.join_all().await;
    tried.sort_by(|one, other| one.name.cmp(&other.name));
    tried
}

/// A server of the new or of the running version.
struct Candidate {
    name: String,
    settings: Server,
    standing: Standing,
    /// Whether the server could take a client for the check.
    resembles_clients: bool,
    test: Test,
}

enum Test {
    Check(Box<Target>),
    /// For a service without a check.
    Connect(TestTarget),
    Impossible(String),
}

impl Candidate {
    async fn run(self, limits: Limits) -> Tried {
        let _permit = limits.permits.acquire().await;
        let late = |_| CheckOutcome::Skipped(format!("the trial ends after {} s", TIMEOUT.as_secs()));
        let outcome = timeout_at(limits.deadline, self.test.run()).await.unwrap_or_else(late);
        let is_open = matches!(&self.test, Test::Check(target) if target.memory.has_open_login());
        Tried {
            name: self.name,
            address: self.settings.address,
            standing: self.standing,
            outcome,
            has_open_login: is_open && self.resembles_clients,
        }
    }
}

impl Test {
    async fn run(&self) -> CheckOutcome {
        match self {
            Self::Check(target) => probe(target).await,
            Self::Connect(target) => match target.test().await {
                // The test ends before a lost packet is repeated.
                TestResult::Failed(_) | TestResult::RefusedAt(_) => target.test().await.into(),
                result => result.into(),
            },
            Self::Impossible(why) => CheckOutcome::Skipped(why.clone()),
        }
    }
}

/// The running services, by their names and by their listeners with their host names.
struct Predecessors<'r> {
    by_name: HashMap<&'r str, &'r Service>,
    by_listener: HashMap<Listener<'r>, &'r Service>,
}

type Listener<'s> = (Transport, &'s Endpoint, Option<&'s String>);

/// Each listener of a service by itself, and with each host name if it is a site.
fn listeners(service: &Service) -> impl Iterator<Item = Listener<'_>> {
    let hosts = || service.site.iter().flat_map(|site| &site.names).map(Some).chain([None]);
    service.listen.iter().flat_map(move |at| hosts().map(move |host| (service.transport, at, host)))
}

impl<'r> Predecessors<'r> {
    fn of(running: &'r ClusterConfig) -> Self {
        let all = running.services.iter().rev().flat_map(|it| listeners(it).map(move |at| (at, it)));
        Self { by_name: running.services_by_name(), by_listener: all.collect() }
    }

    /// The running version of a service: by its name, or after a rename by its listeners.
    fn get(&self, service: &'r Service) -> Option<&'r Service> {
        let renamed = |at: Listener<'r>| {
            self.by_listener
                .get(&at)
                .filter(|old| at.2.is_some() || old.site.is_none() || service.site.is_none())
        };
        self.by_name.get(service.name.as_str()).or_else(|| listeners(service).find_map(renamed)).copied()
    }
}

/// Whether two versions of a service check their servers in the same way.
fn has_same_check(old: &Service, new: &Service) -> bool {
    let request = |check: &Check| {
        (check.kind.clone(), check.steps.clone(), check.password.clone(), check.tls.clone(), check.timeout)
    };
    old.check.as_deref().map(request) == new.check.as_deref().map(request)
        && old.source == new.source
        && (new.check.is_none() || clients_resemble_check(old) == clients_resemble_check(new))
}

/// What decides how a server is reached, and when it gets clients.
fn reach(server: &Server) -> impl PartialEq {
    let Server { address, tier, check_port, proxy_protocol, proxy_version, http2, tls, .. } = server;
    (address, tier, check_port, proxy_protocol, proxy_version, http2, tls)
}

fn needs_trial(old: Option<&Service>, new: &Service) -> bool {
    match old {
        _ if new.servers.is_empty() => old.is_some_and(|old| diversions::strands_clients(old, new)),
        None => new.check.is_some(),
        Some(old) => !has_same_check(old, new) || all_servers(old).map(reach).ne(all_servers(new).map(reach)),
    }
}

/// The services to try. Blocks on files and on the kernel.
fn prepare(
    manager: &ConfigManager,
    old: &ClusterConfig,
    new: &ClusterConfig,
) -> Result<Vec<ServiceTrial>, String> {
    let predecessors = Predecessors::of(old);
    // The servers of a spare colour may be off. They are tried when a rule or route leads clients to them.
    let idle = new.idle_services();
    let used = new.services.iter().filter(|service| idle.get(&*service.name) != Some(&Idle::Unused));
    let changed: Vec<&Service> =
        used.filter(|service| needs_trial(predecessors.get(service), service)).collect();
    if changed.is_empty() {
        return Ok(Vec::new());
    }
    let olds: HashMap<&str, &Service> = changed
        .iter()
        .filter_map(|service| Some((service.name.as_str(), predecessors.get(service)?)))
        .collect();
    // Several new services can have one predecessor.
    let distinct: HashMap<&str, &Service> = olds.values().map(|old| (old.name.as_str(), *old)).collect();
    let old_plan = plan(manager, old, distinct.into_values())?;
    let new_plan = plan(manager, new, changed.into_iter())?;

    let mut trials = Vec::new();
    for service in &new_plan.services {
        let before = olds.get(&*service.name).and_then(|old| old_plan.service(&old.name));
        let has_same_check = before.is_some_and(|before| has_same_check(&before.settings, &service.settings));
        let mut former = before.map(|before| replaced_by(service, manager, before)).unwrap_or_default();
        let mut added = Vec::new();
        let mut kept = Vec::new();
        for server in candidates(manager, service) {
            let is_same = |old: &Candidate| {
                has_same_check
                    && old.standing == server.standing
                    && reach(&old.settings) == reach(&server.settings)
            };
            match former.iter().position(is_same) {
                Some(position) => {
                    former.swap_remove(position);
                    kept.push(server);
                }
                None => added.push(server),
            }
        }
        trials.push(ServiceTrial { new: Arc::clone(&service.settings), has_same_check, added, kept, former });
    }
    Ok(trials)
}

/// The diversions to try. Blocks on files and on the kernel.
fn diverted(
    manager: &ConfigManager,
    old: &ClusterConfig,
    new: &ClusterConfig,
) -> Result<Vec<Diversion>, String> {
    let predecessors = Predecessors::of(old);
    let mut names = BTreeSet::new();
    for service in &new.services {
        let found = predecessors.get(service).map(|before| diversions::between(before, service));
        names.extend(found.into_iter().flatten().map(|(from, to)| (service.name.as_str(), from, to)));
    }
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let left: BTreeSet<&str> = names.iter().map(|(_, from, _)| *from).collect();
    let entered: BTreeSet<&str> = names.iter().map(|(_, _, to)| *to).collect();
    let old_plan = plan(manager, old, old.services.iter().filter(|it| left.contains(it.name.as_str())))?;
    let new_plan = plan(manager, new, new.services.iter().filter(|it| entered.contains(it.name.as_str())))?;
    let mut diversions = Vec::new();
    for (service, from, to) in names {
        let Some((from, to)) = old_plan.service(from).zip(new_plan.service(to)) else { continue };
        // A service without servers responds by itself, or passes its clients on.
        if !to.servers.is_empty() {
            let added = candidates(manager, to);
            let former = replaced_by(to, manager, from);
            diversions.push(Diversion { service: service.to_owned(), added, former });
        }
    }
    Ok(diversions)
}

/// The servers of `before` whose trial says whether `service` is worse.
fn replaced_by(service: &ServicePlan, manager: &ConfigManager, before: &ServicePlan) -> Vec<Candidate> {
    let mut former = candidates(manager, before);
    // A host that responds does not prove that its program would pass a check.
    if service.check.is_some() {
        former.retain(|server| !matches!(server.test, Test::Connect(TestTarget::Host(_))));
    }
    former
}

fn candidates(manager: &ConfigManager, service: &ServicePlan) -> Vec<Candidate> {
    let kept = manager.kept.watch().borrow().clone();
    let place = service.check.as_ref().and_then(|check| check.password.as_ref());
    let password = place.map(|place| passwords::read(place, &kept)).transpose();
    let resembles_clients = clients_resemble_check(&service.settings);
    let mut candidates = Vec::new();
    for (position, server) in service.servers.iter().enumerate() {
        let test = match (&service.check, &password) {
            _ if server.address.named().is_some() => {
                Test::Impossible("its host name has no address on this node yet".to_owned())
            }
            (Some(check), Ok(password)) => Test::Check(Box::new(Target {
                password: password.clone(),
                ..target(service, position, check)
            })),
            (Some(_), Err(why)) => Test::Impossible(why.clone()),
            (None, _) => TestTarget::of(service, position)
                .map_or_else(|| Test::Impossible("it has no test".to_owned()), Test::Connect),
        };
        let standing = if server.admin != Admin::Ready || service.abuse == Some(position) {
            Standing::Idle
        } else if server.settings.tier > 0 || service.emergency == Some(position) {
            Standing::Backup
        } else {
            Standing::Regular
        };
        let settings = server.settings.clone();
        candidates.push(Candidate {
            name: server.name.to_string(),
            settings,
            standing,
            resembles_clients,
            test,
        });
    }
    candidates
}

/// A plan of some `services` of a configuration, which only serves the trial. It shares no state with the running one.
fn plan<'c>(
    manager: &ConfigManager,
    whole: &ClusterConfig,
    services: impl Iterator<Item = &'c Service>,
) -> Result<Plan, String> {
    let part = ClusterConfig {
        vips: whole.vips.clone(),
        acls: whole.acls.clone(),
        // Without their TLS towards clients, so that no certificate is loaded.
        services: services.map(|service| Service { tls: None, ..service.clone() }).collect(),
        ..ClusterConfig::default()
    };
    let replicated = Arc::clone(&manager.node.replicated.borrow());
    let config = &manager.names.resolved_for_trial(&part, &replicated.names);
    let network = NetworkView::from(read_network()?);
    let known_virtual = virtual_addresses(config, &manager.node.known_virtual(), &network);
    let source = |service: &Service, server: &Server| {
        let Endpoint::Inet(address) = server.address else { return Ok(SourceAddress::Kernel) };
        let own = service
            .source
            .filter(|_| service.data_path() != DataPath::Kernel)
            .map(|own| Source::Fixed(vec![own]));
        source_towards(
            address.ip(),
            own.as_ref().unwrap_or(&manager.node.config.source),
            &network,
            &known_virtual,
        )
        .map(SourceAddress::Fixed)
    };
    let with_machine = drained_servers(config, &replicated.machines);
    let admin = |service: &str, server: &str| {
        let is_drained = replicated.servers.get(service, server) == state::Admin::Drain
            || with_machine.contains_key(&(service, server));
        if is_drained { Admin::Drain } else { Admin::Ready }
    };
    let registry = Registry::new(1).with_certificates(Arc::clone(&manager.kept));
    Ok(registry.plan(config, &ClientTable::new(64), &admin, &source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_tried_when_its_check_or_the_way_to_its_servers_changes() {
        let service = |keys: &str, server: &str| {
            let text = format!(
                "[[service]]\nname = 'db'\nlisten = ['10.0.0.1:5432']\n{keys}\nserver = [{{ name = 's1', {server} }}]"
            );
            cygnet_config::parse_cluster(&text, "c.toml").unwrap().services.remove(0)
        };
        let running = service("", "address = '10.1.0.11:5432'");
        for (keys, server, is_tried) in [
            ("max = 7", "address = '10.1.0.11:5432', weight = 2", false),
            ("check = { type = 'tcp' }", "address = '10.1.0.11:5432'", true),
            ("", "address = '10.1.0.11:5423'", true),
            ("", "address = '10.1.0.12:5432'", true),
        ] {
            assert_eq!(needs_trial(Some(&running), &service(keys, server)), is_tried, "{keys} {server}");
        }
    }
}
