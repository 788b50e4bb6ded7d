//! Collects the state of services and their servers for `cygnet status`.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_base::names::server_label;
use cygnet_config::model::{DataPath, Idle, Role, Service};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_traffic::health::{Cause, Decision, Health};
use cygnet_traffic::plan::{Admin, Plan, ServicePlan};
use cygnet_traffic::proxy::{ServerStats, ServiceStats};

use super::Servers;
use crate::shared::ability::{Inabilities, vips_of};
use crate::shared::running::Running;
use crate::types::facts::{CHECKS_SHOWN, DirectFacts, DrainedServer, ServiceFacts, TROUBLES_SHOWN, Trouble};
use crate::types::health::{CHECK_THE_SERVER, CheckView, ServerCheck};
use crate::types::servers::AgentView;
use crate::types::trouble_state::TroubleState;
use crate::types::verdict::Evidence;

/// The status of all services, with the problems of their servers.
pub(crate) fn services(servers: &Servers, running: &Running) -> Vec<ServiceFacts> {
    selected(servers, running, servers.inabilities(running), |_| true)
}

/// The status of the `named` services, and of those that may have a problem on this node.
pub(crate) fn suspect_services(
    servers: &Servers,
    running: &Running,
    mut named: HashSet<Arc<str>>,
) -> Vec<ServiceFacts> {
    let inabilities = servers.inabilities(running);
    named.extend(inabilities.keys().map(|service| service.as_str().into()));
    named.extend(running.address_check.missing.iter().map(|(service, _)| service.as_str().into()));
    named.extend(servers.health.not_all_up());
    named.extend(servers.expiry.troubled());
    selected(servers, running, inabilities, |service| {
        named.contains(&service.name)
            // Other nodes and Sentinels may disagree with a check that passes.
            || service.check.is_some()
            || service.direct.is_some()
            || (!running.listen_problems.is_empty() && !running.listen_problems_of(&service.settings).is_empty())
    })
}

fn selected(
    servers: &Servers,
    running: &Running,
    mut inabilities: Inabilities,
    is_wanted: impl Fn(&ServicePlan) -> bool,
) -> Vec<ServiceFacts> {
    let Some(stats) = servers.stats_of(is_wanted) else { return Vec::new() };
    let mut services = Vec::with_capacity(stats.services.len());
    let peers = servers.node.peer_reports();
    let plan = servers.traffic.as_ref().map(|traffic| traffic.workers.plan());
    let (by_name, referrers) = (running.cluster.services_by_name(), running.cluster.referrers());
    let idle = running.cluster.idle_services();
    let mut missing: HashMap<&str, Vec<IpAddr>> = HashMap::new();
    for (service, address) in &running.address_check.missing {
        missing.entry(service).or_default().push(*address);
    }
    for stats in &stats.services {
        let decisions = servers.health.decisions(&stats.name, stats.servers.iter().map(|it| &*it.name));
        let mut service = service_facts(servers, stats, &decisions);
        let obstacle = inabilities.remove(&service.name).map(|inability| inability.why);
        service.unable = obstacle.filter(|why| why.check.stops_service());
        if let Some(planned) = plan.as_ref().and_then(|plan| plan.service(&service.name)) {
            service.evidence = servers.verdicts.evidence(planned);
            service.is_forwarded = planned.settings.data_path() == DataPath::Kernel;
            if planned.has_agents {
                add_failed_by_agents(running, planned, &mut service);
            }
        }
        let configured = by_name.get(service.name.as_str()).copied();
        if let Some(configured) = configured {
            service.listen_problems.splice(..0, running.listen_problems_of(configured));
            service.vips = vips_of(&running.cluster, &referrers, configured);
            service.directories = directories(configured);
            service.leads_to = configured.rule_targets();
            let enough = configured.min_usable.and_then(|enough| usize::try_from(enough).ok());
            service.servers_enough = enough.unwrap_or(service.servers_enough);
        }
        let is_unused = idle.get(&*service.name) == Some(&Idle::Unused);
        if is_unused || (idle.contains_key(&*service.name) && service.servers_drained == service.servers) {
            service.servers_enough = 0;
        }
        let has_role = configured.is_some_and(|configured| configured.role() != Role::Any);
        let is_checked = configured.is_none_or(|configured| configured.check.is_some());
        let with_agents =
            configured.into_iter().flat_map(|it| &it.servers).filter(|it| it.agent_port.is_some());
        let agents: HashMap<&str, AgentView> =
            with_agents.filter_map(|it| Some((it.name.as_str(), servers.agents.view(it)?))).collect();
        for (server, decision) in stats.servers.iter().zip(decisions) {
            let check = is_checked
                .then(|| servers.health.cluster_view(&peers, &service.name, &server.name))
                .flatten();
            if service.troubles.len() < TROUBLES_SHOWN && !server.on_demand && !is_unused {
                service.troubles.extend(server_problem(
                    servers,
                    (&service.name, has_role),
                    server,
                    decision,
                    check.as_ref(),
                ));
            }
            // The plan also drains a server that its agent reports down, which counts as failed.
            let is_drained =
                server.regular && server.drained && !service.servers_failed.contains(&server.name);
            if is_drained && service.servers_usable == 0 {
                let agents_word = agents.get(server.name.as_str()).and_then(|it| it.withdrawn_by.as_deref());
                let is_down = match &check {
                    Some(check) => check.is_down(),
                    None => servers.health.connect_failure(&service.name, &server.name).is_some(),
                };
                service.drained.push(DrainedServer {
                    label: server_label(&server.name, &server.address),
                    is_down,
                    remedy: end_of_drain(running, &service.name, server, agents_word),
                });
            }
            let failing = check.filter(|check| {
                decision.health != Health::OtherRole && (check.is_down() || check.is_down_elsewhere())
            });
            if let Some(check) = failing.filter(|_| service.checks.len() < CHECKS_SHOWN) {
                service.checks.push(ServerCheck { server: server.name.clone(), check });
            }
        }
        if is_checked {
            service.primaries = servers.health.primaries(&service.name);
            service.deposed = servers.health.refused(&service.name);
            service.sentinel_failure = servers.health.sentinel_failure(&service.name);
        }
        service.missing = missing.remove(service.name.as_str()).unwrap_or_default();
        service.certificates = servers.expiry.of(&service.name);
        service.reload_error =
            servers.expiry.reload_error(&service.name).filter(|_| service.unable.is_none());
        service.reload_check = service.reload_error.as_ref().map(|_| {
            let is_of_rule = plan.as_ref().is_some_and(|plan| plan.has_unusable_rule_file(&service.name));
            if is_of_rule { Check::Files } else { Check::Certificate }
        });
        services.push(service);
    }
    if let Some(traffic) = &servers.traffic {
        mark_whole_hosts(&mut services, &traffic.workers.plan());
    }
    services
}

/// How to return a drained server. Its own drain, that of its machine and that of its agent end separately.
fn end_of_drain(running: &Running, service: &str, server: &ServerStats, agents_word: Option<&str>) -> String {
    let state = &running.made_from;
    let machine = server.address.parse::<SocketAddr>().ok().map(|address| address.ip());
    let mut commands = Vec::new();
    if let Some(machine) = machine.filter(|machine| state.machines.get(*machine).is_some()) {
        commands.push(format!("cygnet server ready {machine}"));
    }
    if state.admin(service, &server.name) != Admin::Ready {
        commands.push(format!("cygnet server ready {service} {}", server.name));
    }
    let commands = commands.join(" && ");
    match agents_word {
        None => commands,
        Some(word) if commands.is_empty() => format!("have its agent take back `{word}`"),
        Some(word) => format!("have its agent take back `{word}`, and run: {commands}"),
    }
}

/// A server that its agent reports down is drained in the plan, but it has failed all the same.
fn add_failed_by_agents(running: &Running, plan: &ServicePlan, facts: &mut ServiceFacts) {
    let state = &running.made_from;
    for server in plan.regular().iter().filter(|server| server.admin == Admin::Down) {
        let is_drained = state.admin(&plan.name, &server.name) != Admin::Ready
            || server.address.inet().is_some_and(|address| state.machines.get(address.ip()).is_some());
        if is_drained {
            continue;
        }
        facts.servers_drained = facts.servers_drained.saturating_sub(1);
        facts.servers_failed.push(server.name.to_string());
        if facts.troubles.len() < TROUBLES_SHOWN {
            let address = server.address.to_string();
            facts.troubles.push(Trouble {
                server: server.name.to_string(),
                host: host_of(&address),
                address,
                what: "down, as its agent reports".to_owned(),
                state: TroubleState::Other("down".to_owned()),
                cause: "its agent reports down".to_owned(),
                remedy: "it returns when its agent sends `up`; see why that reports down".to_owned(),
                here: true,
                spare: false,
                failed: false,
                whole_host: false,
            });
        }
    }
}

/// The directories that the rules serve, each once.
fn directories(service: &Service) -> Vec<String> {
    let mut seen = HashSet::new();
    let roots = service.rules.iter().filter_map(|rule| rule.files.as_deref());
    roots.filter(|root| seen.insert(*root)).map(|root| root.display().to_string()).collect()
}

fn service_facts(servers: &Servers, service: &ServiceStats, decisions: &[Decision]) -> ServiceFacts {
    let direct = servers.dsr.facts(&service.name);
    let states: Vec<_> = service.servers.iter().zip(decisions.iter().map(|it| it.health)).collect();
    let regular = || states.iter().filter(|(server, _)| server.regular);
    let failed = |(server, health): &&(&ServerStats, Health)| {
        // A drained server keeps its place on the blacklist, but counts only as drained.
        let is_blacklisted = server.blacklisted_ms.is_some() && !server.drained;
        !server.on_demand && (matches!(health, Health::Down | Health::Starting) || is_blacklisted)
    };
    let usable =
        |(server, health): &&(&ServerStats, Health)| health.is_usable() && server.blacklisted_ms.is_none();
    let untried = |(server, health): &&(&ServerStats, Health)| {
        *health == Health::Unchecked
            && !server.on_demand
            && server.failure.is_some()
            && server.blacklisted_ms.is_none()
    };
    let connections: u64 = service.servers.iter().map(|server| u64::from(server.connections)).sum();
    let listen_problems = Vec::from_iter(direct.as_ref().and_then(|direct| direct.problem.clone()));
    let servers_usable = reachable(regular().filter(usable).count(), direct.as_ref());
    ServiceFacts {
        evidence: Evidence::default(),
        leads_to: Vec::new(),
        name: service.name.clone(),
        listen: service.listen.clone(),
        is_forwarded: false,
        listen_problems,
        connections,
        total: service.accepted,
        waiting: u64::from(service.waiting),
        failed: service.refused,
        unlogged: service.unlogged,
        directories: Vec::new(),
        servers: regular().count(),
        servers_usable,
        servers_drained: regular().filter(|(server, _)| server.drained).count(),
        drained: Vec::new(),
        servers_failed: states.iter().filter(failed).map(|(server, _)| server.name.clone()).collect(),
        direct,
        unable: None,
        servers_enough: regular()
            .filter(|(server, health)| {
                !server.on_demand && !matches!(health, Health::OtherRole | Health::SecondPrimary)
            })
            .count(),
        primaries: Vec::new(),
        deposed: Vec::new(),
        servers_untried: regular().filter(untried).map(|(server, _)| server.name.clone()).collect(),
        sentinel_failure: None,
        vips: Vec::new(),
        missing: Vec::new(),
        troubles: Vec::new(),
        checks: Vec::new(),
        certificates: Vec::new(),
        reload_error: None,
        reload_check: None,
    }
}

/// With direct server return, only servers that have responded to ARP count as usable.
pub(super) fn reachable(usable: usize, direct: Option<&DirectFacts>) -> usize {
    direct.filter(|direct| direct.serving).map_or(usable, |direct| usable.min(direct.reachable))
}

/// The problem of a server; `None` if it has none, or is drained. A second primary is a problem of its service.
fn server_problem(
    servers: &Servers,
    (service, has_role): (&str, bool),
    server: &ServerStats,
    decision: Decision,
    check: Option<&CheckView>,
) -> Option<Trouble> {
    let at_server = || CHECK_THE_SERVER.to_owned();
    let reason = || check.and_then(|check| check.reason.as_deref()).unwrap_or_default();
    let ejection =
        (decision.cause == Cause::Requests).then(|| servers.health.ejection(service, &server.name)).flatten();
    let (here, what, remedy) = match (decision.health, decision.cause) {
        (Health::Drained | Health::OtherRole | Health::SecondPrimary, _) => return None,
        (_, Cause::NoRoute) => {
            let problem = server.source_missing.as_ref()?;
            let (why, remedy) = match server.is_unresolved {
                true => (problem.as_str(), "check the name in DNS, and `cygnet events`"),
                false => cause_and_remedy(problem),
            };
            // The check may know more, such as the interface that is down.
            let found = check.and_then(|check| check.reason.as_ref()).filter(|found| *found != problem);
            let found = found.map(|found| format!(" (its check: {found})")).unwrap_or_default();
            (true, format!("out of reach: {why}{found}"), remedy.to_owned())
        }
        (_, Cause::Blacklist) => {
            let failure = server.failure?;
            match server.blacklisted_ms? {
                0 => (true, format!("on trial until it serves a client: {failure}"), at_server()),
                _ => (true, format!("blacklisted until it is back: {failure}"), at_server()),
            }
        }
        (_, Cause::Requests) => {
            let node = &servers.node.config.name;
            let what = format!("out of the rotation on {node} ({}): {}", server.address, ejection.as_ref()?);
            let remedy = "see the server's log; it returns by itself when a trial request succeeds";
            (true, what, remedy.to_owned())
        }
        (Health::Full, _) => (
            true,
            format!("full: {}", reason()),
            "raise its limit of connections, or lower those of its clients".to_owned(),
        ),
        (Health::Starting, _) => (true, format!("starting: {}", reason()), "wait for it".to_owned()),
        (Health::Down, _) => match check {
            Some(check) if check.is_down() => (true, check.describe(), check.remedy(&server.address)),
            Some(_) => (true, format!("in an unknown role: {}", reason()), "cygnet events".to_owned()),
            None => (true, servers.health.connect_failure(service, &server.name)?.describe(), at_server()),
        },
        (Health::Up | Health::Unchecked, _) => {
            let check = check.filter(|check| check.is_down_elsewhere() && decision.health == Health::Up)?;
            (false, check.describe(), check.remedy(&server.address))
        }
    };
    let failed = decision.health == Health::Full || (has_role && decision.health.is_trouble());
    let without_source = server.source_missing.as_deref().map(|text| cause_and_remedy(text).0.to_owned());
    let cause = ejection.or(without_source).or_else(|| check?.reason.clone());
    let cause = cause.or_else(|| Some(servers.health.connect_failure(service, &server.name)?.why));
    let cause = cause.or_else(|| Some(server.failure?.to_string()));
    Some(Trouble {
        server: server.name.clone(),
        address: server.address.clone(),
        host: host_of(&server.address),
        what,
        state: short_state(&servers.node.config.name, decision, check),
        cause: cause.unwrap_or_default(),
        remedy,
        here,
        spare: !server.regular,
        failed,
        whole_host: false,
    })
}

/// Splits the text about a missing source address, for display.
fn cause_and_remedy(text: &str) -> (&str, &str) {
    text.split_once("; ").unwrap_or((text, "check the addresses and routes of this node"))
}

/// The state of a server that has a problem, for [`Trouble::state`].
fn short_state(node: &str, decision: Decision, check: Option<&CheckView>) -> TroubleState {
    let disagreeing =
        check.and_then(CheckView::dissent).map(|other| if other.up { node } else { &other.node });
    match (decision.health, decision.cause, disagreeing) {
        (_, Cause::NoRoute, _) => TroubleState::Other("out of reach".to_owned()),
        (_, Cause::Blacklist, _) => TroubleState::Other("blacklisted".to_owned()),
        (_, Cause::Requests, _) => TroubleState::Ejected,
        (Health::Full, ..) => TroubleState::Full,
        (Health::Starting, ..) => TroubleState::Starting,
        (_, _, Some(node)) => TroubleState::Other(format!("down from {node} only")),
        (_, _, None) => TroubleState::Other("down".to_owned()),
    }
}

/// Marks the troubles of hosts on which no server is usable. `services` may lack those without a problem.
fn mark_whole_hosts(services: &mut [ServiceFacts], plan: &Plan) {
    let lost: HashSet<(&str, &str)> = services
        .iter()
        .flat_map(|service| service.troubles.iter().map(move |trouble| (service, trouble)))
        .filter(|(_, trouble)| trouble.here)
        .map(|(service, trouble)| (service.name.as_str(), trouble.server.as_str()))
        .collect();
    if lost.is_empty() {
        return;
    }
    // There are far fewer hosts than servers, so only those are formatted.
    let (mut good, mut seen) = (HashSet::new(), HashSet::new());
    for service in &plan.services {
        for server in service.servers.iter().filter(|server| server.admin == Admin::Ready) {
            if !lost.contains(&(&*service.name, &*server.name))
                && server.address.inet().is_none_or(|address| seen.insert(address.ip()))
            {
                good.insert(host_of(&server.address.to_string()));
            }
        }
    }
    for trouble in services.iter_mut().flat_map(|service| &mut service.troubles) {
        trouble.whole_host = !good.contains(&trouble.host);
    }
}

/// The host of a server: the address without the port.
fn host_of(address: &str) -> String {
    address.parse().map_or_else(|_| address.to_owned(), |at: SocketAddr| at.ip().to_string())
}

#[cfg(test)]
mod tests {
    use cygnet_traffic::clients::ClientTable;
    use cygnet_traffic::plan::{Registry, SourceAddress};

    use super::*;
    use crate::tests::fake::facts;

    #[test]
    fn a_host_is_not_down_while_it_serves_a_service_that_the_evaluation_leaves_out() {
        let mut service = facts().services.remove(0);
        let trouble = serde_json::json!({
            "server": "s1", "address": "10.1.0.11:80", "host": "10.1.0.11", "what": "", "remedy": "", "here": true,
        });
        service.troubles = vec![serde_json::from_value(trouble).unwrap()];
        for (other, is_down) in [("10.1.0.11:81", false), ("10.1.0.12:81", true)] {
            let text = format!(
                "[[service]]\nname = '{}'\nlisten = ['192.0.2.1:80']\n\
                 server = [{{ name = 's1', address = '10.1.0.11:80' }}]\n\
                 [[service]]\nname = 'other'\nlisten = ['192.0.2.1:81']\nservers = ['{other}']\n",
                service.name
            );
            let cluster = cygnet_config::parse_cluster(&text, "c").unwrap();
            let source = |_: &_, _: &_| Ok(SourceAddress::Kernel);
            let plan = Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &source);
            mark_whole_hosts(std::slice::from_mut(&mut service), &plan);
            assert_eq!(service.troubles[0].whole_host, is_down, "{other}");
        }
    }
}
