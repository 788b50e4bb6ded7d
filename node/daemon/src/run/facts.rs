//! Collects the facts that `status` shows.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_config::model::{Role, Way};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::consensus::{self, MemberStatus};
use cygnet_ha::events::Event;
pub(crate) use cygnet_ha::time::milliseconds as millis;
use cygnet_traffic::clients::{CLIENTS_MAX, ClientTable};
use cygnet_traffic::health::{Cause, Decision, Health};
use cygnet_traffic::proxy::{ServerStats, ServiceStats, Stats};

use super::node::Node;
use crate::clients::report::Learnt;
use crate::clients::traffic_sync;
use crate::health::reach;
use crate::health::types::{CheckView, Elsewhere, ServerCheck};
use crate::reconciler::running::Running;
use crate::status::ability::{Inabilities, Unable, vips_of};
use crate::status::{
    CHECKS_SHOWN, ConfigFacts, Facts, MOVES_REPORTED, MemberFacts, NO_ADDRESS, NodeReport, QuorumFacts,
    ServiceFacts, SoftFacts, TROUBLES_SHOWN, Trouble, UNRESOLVED_REPORTED, age,
};
use crate::{certificates, conditions, events, machines};

/// The most services whose certificates are in a report. With names of 63 bytes that is some 2.5 KiB.
const CERTIFICATES_REPORTED: usize = 32;

/// Everything that this node knows at this moment.
pub(crate) fn facts(node: &Node) -> Facts {
    let running = node.running.borrow().clone();
    let status = node.log.status();
    Facts {
        node: node.config.name.clone(),
        cluster: node.config.cluster.clone(),
        program: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: millis(node.started.elapsed()),
        ready: running.ready,
        ready_reason: running.ready_reason.clone(),
        config: ConfigFacts {
            running: running.version,
            committed: node.replicated.borrow().version(),
            problem: running.problem.clone(),
            confirmation: status.confirmation,
        },
        quorum: quorum(&status),
        insecure: !status.secure,
        tickets: node.traffic.as_ref().map(|_| status.tickets.clone()),
        contradictions: status.contradictions.clone(),
        unusable: status.unusable.clone(),
        members: members(node, &status),
        vips: node.vips.as_ref().map_or_else(Vec::new, |vips| vips.views().borrow().to_vec()),
        services: services(node, &running),
        far_vips: running.address_check.far.clone(),
        countries_problem: countries_problem(node),
        names: node.names.failing(),
        failing_hooks: node.hooks.failing(),
        machines: machines::facts(&running),
        remembered: events::newest(node, &status, MOVES_REPORTED, is_move),
        soft: soft(node, &status),
        forward: node.forward.facts(),
        before: node.upgrade.old.views(),
        faults: conditions::traffic_faults(node),
    }
}

/// This node's report to the others.
pub(crate) fn report(node: &Node) -> NodeReport {
    let running = Arc::clone(&node.running.borrow());
    let roles = node.vips.as_ref().map_or_else(BTreeMap::new, |vips| {
        vips.views().borrow().iter().map(|view| (view.name.clone(), view.role)).collect()
    });
    let holds = traffic_sync::holds(roles.values());
    let stats = node.stats();
    let inabilities = stats.as_ref().map(|_| reach::unable(node, &running));
    let services = match (&stats, &inabilities) {
        (Some(stats), Some(inabilities)) => own_services(node, &running, stats, inabilities),
        _ => Vec::new(),
    };
    let ends = |service: &ServiceFacts| {
        let certificates = node.certificates.of(&service.name);
        Some((service.name.clone(), certificates.first()?.not_after))
    };
    // Those that the kernel forwards do not end with this node.
    let is_proxied = |service: &&ServiceFacts| {
        let configured = running.cluster.services.iter().find(|configured| configured.name == service.name);
        configured.is_none_or(|service| service.way() != Way::Kernel)
    };
    NodeReport {
        ready: running.ready,
        ready_reason: running.ready_reason.clone(),
        config_version: running.version,
        // That of the committed version, which runs unless there is a problem.
        config_digest: if running.problem.is_none() { running.digest } else { 0 },
        roles,
        connections: services.iter().filter(is_proxied).map(|service| service.connections).sum(),
        servers_usable: services.iter().map(|service| service.servers_usable as u64).sum(),
        unix_ms: unix_ms(),
        health: node.health.report(),
        unresolved: node
            .names
            .failing()
            .into_iter()
            .map(|failing| failing.name)
            .take(UNRESOLVED_REPORTED)
            .collect(),
        hooks: node.hooks.report(),
        failing_hooks: node.hooks.failing(),
        unable: inabilities.as_ref().map(Unable::of),
        addresses: running.address_check.own.clone(),
        certificates: services.iter().filter_map(ends).take(CERTIFICATES_REPORTED).collect(),
        learnt: node
            .traffic
            .as_ref()
            .map_or_else(Learnt::default, |traffic| traffic_sync::told(traffic, holds)),
        conditions: node.conditions.report(),
        moves: node.events.newest(MOVES_REPORTED, is_move),
        request_level: crate::peer::LEVEL,
    }
}

/// Whether an event is about a virtual address, and machine-readable.
fn is_move(event: &Event) -> bool {
    !event.kind.is_empty() && event.subject.starts_with("vip ")
}

fn quorum(status: &consensus::Status) -> QuorumFacts {
    let leader = status.leader.and_then(|id| status.members.iter().find(|member| member.id == id));
    let voters = status.members.iter().filter(|member| member.voter).count();
    QuorumFacts {
        reached: status.quorum,
        connected: status.reachable,
        voters,
        needed: status.needed,
        leader: leader.map(|member| member.name.clone()),
        term: status.term,
        stopped: status.stopped.clone(),
    }
}

fn members(node: &Node, status: &consensus::Status) -> Vec<MemberFacts> {
    let reports: HashMap<u64, (Vec<u8>, u64)> =
        node.log.reports().into_iter().map(|(id, bytes, age_ms)| (id, (bytes, age_ms))).collect();
    let member = |member: &MemberStatus| {
        let here = member.name == node.config.name;
        let heard = reports.get(&member.id);
        let told = heard.and_then(|(bytes, _)| NodeReport::decode(bytes));
        MemberFacts {
            id: member.id,
            name: member.name.clone(),
            address: member.address,
            witness: member.witness,
            here,
            connected: here || member.connected,
            via: member.via.filter(|via| *via != member.address),
            heard_age_ms: member.last_heard_ms.filter(|_| !here),
            report_age_ms: heard.map(|(_, age_ms)| *age_ms).filter(|_| !here),
            report: if here { Some(report(node)) } else { told },
            refusal: member.refusal.clone(),
        }
    };
    status.members.iter().map(member).collect()
}

/// The services, without the other nodes' view of their servers.
fn own_services(
    node: &Node,
    running: &Running,
    stats: &Stats,
    inabilities: &Inabilities,
) -> Vec<ServiceFacts> {
    let facts = |service: &ServiceStats| ServiceFacts {
        unable: inabilities.get(&service.name).map(|inability| inability.why.clone()),
        ..service_facts(node, service, running)
    };
    stats.services.iter().map(facts).collect()
}

fn services(node: &Node, running: &Running) -> Vec<ServiceFacts> {
    let Some(stats) = node.stats() else { return Vec::new() };
    let mut services = own_services(node, running, &stats, &reach::unable(node, running));
    let others = others(node);
    for (service, stats) in services.iter_mut().zip(&stats.services) {
        let configured = running.cluster.services.iter().find(|known| known.name == service.name);
        if let Some(configured) = configured {
            service.vips = vips_of(&running.cluster, configured);
            let enough = configured.min_usable.and_then(|enough| usize::try_from(enough).ok());
            service.servers_enough = enough.unwrap_or(service.servers_enough);
        }
        let has_role = configured.is_some_and(|configured| configured.role() != Role::Any);
        for server in &stats.servers {
            let decision = node.health.decision(&service.name, &server.name);
            let check = check_view(node, &others, &service.name, &server.name);
            if service.troubles.len() < TROUBLES_SHOWN {
                service.troubles.extend(trouble(
                    node,
                    (&service.name, has_role),
                    server,
                    decision,
                    check.as_ref(),
                ));
            }
            let failing = check.filter(|check| {
                decision.health != Health::OtherRole && (check.is_down() || check.is_down_elsewhere())
            });
            if let Some(check) = failing.filter(|_| service.checks.len() < CHECKS_SHOWN) {
                service.checks.push(ServerCheck { server: server.name.clone(), check });
            }
        }
        service.primaries = node.health.primaries(&service.name);
        let missing = running.address_check.missing.iter().filter(|(name, _)| *name == service.name);
        service.missing = missing.map(|(_, address)| *address).collect();
        service.certificates = node.certificates.of(&service.name);
        service.spoilt = node.certificates.spoilt(&service.name).filter(|_| service.unable.is_none());
    }
    mark_whole_hosts(&mut services, &stats);
    services
}

/// The host of a server: the address without the port.
fn host(server: &ServerStats) -> String {
    server.address.parse().map_or_else(|_| server.address.clone(), |at: SocketAddr| at.ip().to_string())
}

/// The problem of a server; `None` if it has none, or is drained. A second primary is a problem of its service.
fn trouble(
    node: &Node,
    (service, has_role): (&str, bool),
    server: &ServerStats,
    decision: Decision,
    check: Option<&CheckView>,
) -> Option<Trouble> {
    let at_server = || "look at the server".to_owned();
    let reason = || check.and_then(|check| check.reason.as_deref()).unwrap_or_default();
    let (here, what, remedy) = match (decision.health, decision.cause) {
        (Health::Drained | Health::OtherRole | Health::SecondPrimary, _) => return None,
        (_, Cause::NoRoute) => {
            let problem = server.source_missing.as_ref()?;
            let remedy = match problem.ends_with(NO_ADDRESS) {
                true => "look at the name in DNS, and at `cygnet events`",
                false => "look at the addresses and routes of this node",
            };
            (true, format!("out of reach: {problem}"), remedy.to_owned())
        }
        (_, Cause::Blacklist) => (
            true,
            format!("left alone after a failed connection, for {} more", age(server.blacklisted_ms?)),
            at_server(),
        ),
        (Health::Full, _) => (
            true,
            format!("full: {}", reason()),
            "raise its limit of connections, or lower those of its clients".to_owned(),
        ),
        (Health::Starting, _) => (true, format!("starting: {}", reason()), "wait for it".to_owned()),
        (Health::Down, _) => match check {
            Some(check) if check.is_down() => (true, check.describe(), check.remedy()),
            Some(_) => (true, format!("in an unknown role: {}", reason()), "cygnet events".to_owned()),
            None => (true, node.health.silence(service, &server.name)?.describe(), at_server()),
        },
        (Health::Up | Health::Unchecked, _) => {
            let check = check.filter(|check| check.is_down_elsewhere() && decision.health == Health::Up)?;
            (false, check.describe(), check.remedy())
        }
    };
    let failed = decision.health == Health::Full || (has_role && decision.health.is_trouble());
    Some(Trouble {
        server: server.name.clone(),
        host: host(server),
        what,
        remedy,
        here,
        spare: !server.regular,
        failed,
        whole_host: false,
    })
}

/// Marks the troubles of hosts on which no server is usable.
fn mark_whole_hosts(services: &mut [ServiceFacts], stats: &Stats) {
    let lost: HashSet<(String, String)> = services
        .iter()
        .flat_map(|service| service.troubles.iter().map(move |trouble| (service, trouble)))
        .filter(|(_, trouble)| trouble.here)
        .map(|(service, trouble)| (service.name.clone(), trouble.server.clone()))
        .collect();
    if lost.is_empty() {
        return;
    }
    let servers = stats.services.iter().flat_map(|service| {
        service.servers.iter().filter(|server| !server.drained).map(move |server| (service, server))
    });
    let good =
        servers.filter(|(service, server)| !lost.contains(&(service.name.clone(), server.name.clone())));
    let good: HashSet<String> = good.map(|(_, server)| host(server)).collect();
    for trouble in services.iter_mut().flat_map(|service| &mut service.troubles) {
        trouble.whole_host = !good.contains(&trouble.host);
    }
}

/// The last reports of the connected nodes that run the same configuration as this one, with their names and
/// ages in ms.
pub(crate) fn others(node: &Node) -> Vec<(String, u64, NodeReport)> {
    let version = node.running.borrow().version;
    let status = node.log.status();
    let told = node.log.reports().into_iter().filter_map(|(id, bytes, age_ms)| {
        let member = status.members.iter().find(|member| member.id == id && member.connected)?;
        let report = NodeReport::decode(&bytes)?;
        (report.config_version == version).then(|| (member.name.clone(), age_ms, report))
    });
    told.collect()
}

/// The own addresses of all other nodes that carry traffic, from their last reports; `None` if one of them
/// has not reported them.
pub(super) fn addresses_elsewhere(node: &Node) -> Option<Vec<IpAddr>> {
    let reports: HashMap<u64, Vec<u8>> =
        node.log.reports().into_iter().map(|(id, bytes, _)| (id, bytes)).collect();
    let status = node.log.status();
    let others = status.members.iter().filter(|member| member.name != node.config.name && !member.witness);
    let told = others.map(|member| NodeReport::decode(reports.get(&member.id)?)?.addresses);
    Some(told.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

/// The results of all nodes' health checks for a server; `None` if it has no check.
pub(crate) fn check_view(
    node: &Node,
    others: &[(String, u64, NodeReport)],
    service: &str,
    server: &str,
) -> Option<CheckView> {
    let mut view = node.health.view(service, server)?;
    view.elsewhere = others
        .iter()
        .filter_map(|(name, age_ms, report)| {
            let up = report.health.as_ref()?.says(service, server)?;
            Some(Elsewhere { node: name.clone(), up, age_ms: *age_ms })
        })
        .collect();
    Some(view)
}

fn service_facts(node: &Node, service: &ServiceStats, running: &Running) -> ServiceFacts {
    let direct = node.direct.facts(&service.name);
    let states: Vec<_> = service
        .servers
        .iter()
        .map(|server| (server, node.health.decision(&service.name, &server.name).health))
        .collect();
    let regular = || states.iter().filter(|(server, _)| server.regular);
    let failed = |(server, health): &&(&ServerStats, Health)| {
        matches!(health, Health::Down | Health::Starting) || server.blacklisted_ms.is_some()
    };
    let usable =
        |(server, health): &&(&ServerStats, Health)| health.is_usable() && server.blacklisted_ms.is_none();
    let connections: u64 = service.servers.iter().map(|server| u64::from(server.connections)).sum();
    let mut listen_problems = running.listen_problems_of(&service.name);
    listen_problems.extend(direct.as_ref().and_then(|direct| direct.problem.clone()));
    // The usable servers, limited to those that have answered in ARP.
    let well = regular().filter(usable).count();
    let servers_usable =
        direct.as_ref().filter(|direct| direct.serving).map_or(well, |direct| well.min(direct.reachable));
    ServiceFacts {
        name: service.name.clone(),
        listen: service.listen.clone(),
        listen_problems,
        connections,
        total: service.accepted,
        waiting: u64::from(service.waiting),
        failed: service.refused,
        unlogged: service.unlogged,
        servers: regular().count(),
        servers_usable,
        servers_drained: regular().filter(|(server, _)| server.drained).count(),
        servers_failed: states.iter().filter(failed).map(|(server, _)| server.name.clone()).collect(),
        direct,
        unable: None,
        servers_enough: regular()
            .filter(|(_, health)| !matches!(health, Health::OtherRole | Health::SecondPrimary))
            .count(),
        primaries: Vec::new(),
        vips: Vec::new(),
        missing: Vec::new(),
        troubles: Vec::new(),
        checks: Vec::new(),
        certificates: Vec::new(),
        spoilt: None,
    }
}

fn countries_problem(node: &Node) -> Option<String> {
    let countries = node.traffic.as_ref()?.registry.countries()?;
    certificates::reload::problem_of(&countries).map(|(what, _)| what)
}

fn soft(node: &Node, status: &consensus::Status) -> SoftFacts {
    let of =
        |figure: fn(&ClientTable) -> u64| node.traffic.as_ref().map_or(0, |traffic| figure(&traffic.clients));
    SoftFacts {
        clients: of(ClientTable::len),
        evicted: of(ClientTable::evicted),
        busy: of(ClientTable::contended),
        clients_max: CLIENTS_MAX as u64,
        queued: status.soft.waiting,
        queued_max: consensus::soft::SOFT_MAX as u64,
        dropped: status.soft.dropped,
    }
}
