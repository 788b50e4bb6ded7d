//! The effect of services on the verdict: services that are unavailable here or elsewhere, and servers that
//! are missing. One line per cause.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::tls::{LOCAL_CERTIFICATE_PREFIX, Stage};

use super::{listeners, repairs};
use crate::base::age::age;
use crate::features::certificates::expiry::renewal;
use crate::types::acme::is_acme;
use crate::types::facts::{
    CertificateFacts, DrainedServer, Facts, MemberFacts, ServiceFacts, Trouble, own_unable,
};
use crate::types::findings::{Findings, Reason, VIP, Verdict, degraded, down, named, node, note, subject};
use crate::types::health::is_on_the_node;
use crate::types::obstacle::Obstacle;
use crate::types::report::NodeReport;
use crate::types::trouble_state::TroubleState;

/// Two certificates whose expiry differs by no more than this are considered the same one, seconds.
const SAME_EXPIRY_S: u64 = 60;

/// Adds all problems of the services.
pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    check_unserved(facts, found);
    for service in &facts.services {
        check_primaries(service, found);
        check_sentinels(service, found);
        note_untried(service, found);
        listeners::reasons(facts, service, found);
        check_certificates(service, found);
    }
    check_local_programs(facts, found);
    check_partly_served(facts, found);
    check_servers(facts, found);
    for member in comparable_peers(facts) {
        check_peer_services(facts, member, found);
        check_peer_certificates(facts, member, found);
        check_peer_files(facts, member, found);
    }
}

/// The kind of condition when a node cannot serve a service. `is_down`: no other node serves it either.
fn inability_kind(why: &Obstacle, is_down: bool) -> Kind {
    match is_down {
        true if why.check == Check::Servers => Kind::NoServer,
        true => Kind::ServiceDown,
        false => Kind::CannotServe,
    }
}

/// The other nodes with traffic whose latest report is about the configuration that runs here.
fn comparable_peers(facts: &Facts) -> impl Iterator<Item = &MemberFacts> {
    facts
        .members
        .iter()
        .filter(|member| !member.here && !member.witness && report_of(facts, member).is_some())
}

fn report_of<'f>(facts: &Facts, member: &'f MemberFacts) -> Option<&'f NodeReport> {
    let report = member.current_report()?;
    (report.config_version == facts.config.running).then_some(report)
}

/// Another node that holds the virtual addresses of a service and can serve it, according to its report.
fn served_by<'f>(facts: &'f Facts, service: &ServiceFacts) -> Option<&'f str> {
    let is_held_here =
        facts.vips.iter().any(|vip| vip.role == Role::Active && service.vips.contains(&vip.name));
    if is_held_here {
        return None;
    }
    let serves = |member: &&MemberFacts| {
        let report = report_of(facts, member);
        report.is_some_and(|report| holds_any(report, &service.vips) && can_serve(report, &service.name))
    };
    let reported = comparable_peers(facts).find(serves).map(|member| member.name.as_str());
    reported.or_else(|| is_held_by_unreachable_peer(facts, service).then_some("another node"))
}

/// Whether the only thing known about the other nodes is that one of them advertises an address of the service.
fn is_held_by_unreachable_peer(facts: &Facts, service: &ServiceFacts) -> bool {
    let is_advertised = |vip: &&VipView| vip.role != Role::Active && vip.holder.is_some();
    comparable_peers(facts).next().is_none()
        && facts.vips.iter().filter(is_advertised).any(|vip| service.vips.contains(&vip.name))
}

fn holds_any(report: &NodeReport, vips: &[String]) -> bool {
    vips.iter().any(|vip| report.roles.get(vip) == Some(&Role::Active))
}

/// Whether a node reports that it can serve a service. Without a report, it counts as unable.
fn can_serve(report: &NodeReport, service: &str) -> bool {
    report.unable.as_ref().is_some_and(|unable| {
        unable.more == 0 && unable.services.get(service).is_none_or(|why| !why.check.stops_service())
    })
}

/// Whether a node lacks servers that fail their health checks on another node too, but serve its clients.
fn is_served_despite_checks(facts: &Facts, service: &str, why: &Obstacle) -> bool {
    let mut unable = facts.members.iter().filter_map(|member| report_of(facts, member)?.unable.as_ref());
    why.check == Check::Servers
        && unable.any(|it| it.services.get(service).is_some_and(|other| other.check == Check::HealthChecks))
}

/// The failed checks of all nodes that leave some clients served. If most of them fail, their votes say so.
fn check_partly_served(facts: &Facts, found: &mut Findings) {
    for member in &facts.members {
        let Some(unable) = report_of(facts, member).and_then(|report| report.unable.as_ref()) else {
            continue;
        };
        let mut causes: BTreeMap<&Obstacle, Vec<&str>> = BTreeMap::new();
        for (name, why) in unable.services.iter().filter(|(_, why)| !why.check.stops_service()) {
            causes.entry(why).or_default().push(name);
        }
        let node = &member.name;
        for (why, names) in causes {
            let (kind, remedy) = match why.check {
                Check::HealthChecks => {
                    (Kind::ServerFailed, "add servers, or raise the `timeout` of the check".to_owned())
                }
                Check::Uploads => (Kind::CannotServe, format!("free space on that disk of {node}")),
                _ => (
                    Kind::CannotServe,
                    format!("`ss -s` on {node} shows what uses them; or widen ip_local_port_range"),
                ),
            };
            let reason = |names: &[&str]| match kind {
                Kind::ServerFailed => degraded(format!("{}: {why}", named(names)), &remedy),
                _ => degraded(
                    format!("{node} cannot serve all clients of {}: {why}", FirstNames(names)),
                    &remedy,
                ),
            };
            found.add_line(reason(&names));
            names.iter().for_each(|name| found.add_grouped(kind, &subject(name), reason(&[name])));
        }
    }
}

/// Services that this node cannot serve. They are unavailable unless another node holds their addresses and
/// serves them.
fn check_unserved(facts: &Facts, found: &mut Findings) {
    let mut causes: BTreeMap<(&Obstacle, Option<&str>), Vec<&ServiceFacts>> = BTreeMap::new();
    for service in &facts.services {
        if let Some(why) = &service.unable {
            if is_served_despite_checks(facts, &service.name, why) {
                continue;
            }
            causes.entry((why, served_by(facts, service))).or_default().push(service);
        } else {
            // The service is available at its other addresses.
            for problem in &service.listen_problems {
                let what = format!("service {}: {problem}", service.name);
                match served_by(facts, service) {
                    Some(other) => found.add(
                        Kind::CannotServe,
                        &subject(&service.name),
                        degraded(format!("{what}; {other} serves it"), "cygnet events"),
                    ),
                    None => {
                        found.add(Kind::ServiceDown, &subject(&service.name), down(what, "cygnet events"));
                    }
                }
            }
        }
    }
    for ((why, other), services) in causes {
        let is_down = other.is_none();
        found.add_line(cannot_serve(facts, &services, why, is_down));
        for service in services {
            let reason = cannot_serve(facts, &[service], why, is_down);
            found.add_grouped(inability_kind(why, is_down), &subject(&service.name), reason);
        }
    }
}

/// Describes services that this node cannot serve for the same reason.
fn cannot_serve(facts: &Facts, services: &[&ServiceFacts], why: &Obstacle, is_down: bool) -> Reason {
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    let lacks_role = |it: &&ServiceFacts| {
        it.servers_drained == 0
            && it.servers_failed.is_empty()
            && it.troubles.is_empty()
            && it.primaries.len() < 2
    };
    let has_no_server = why.check == Check::Servers;
    let lacks_role = has_no_server && services.iter().all(lacks_role);
    let is_undecided = has_no_server && services.iter().all(|service| withholds_primaries(service));
    let has_deposed = has_no_server && services.iter().all(|service| !service.deposed.is_empty());
    let troubles =
        services.iter().flat_map(|service| &service.troubles).filter(|it| has_no_server && it.here);
    let troubles: Vec<&Trouble> = troubles.collect();
    let also_drained = match services {
        [one] if one.servers_drained > 0 => format!("; {}", describe_drained(one)),
        _ => String::new(),
    };
    let counts = match (services, &troubles[..]) {
        _ if has_deposed => " (the only primary is deposed)".to_owned(),
        _ if lacks_role => " (none has the required role)".to_owned(),
        _ if is_undecided => " (several are primaries, and the one in use is not known here)".to_owned(),
        (_, [one]) => format!(": server {} is {}{also_drained}", one.label(), one.what),
        (_, [first, more @ ..]) => {
            format!(": server {} is {}; {} more failed{also_drained}", first.label(), first.what, more.len())
        }
        ([one], []) if has_no_server => {
            format!(" ({}, {} failed)", describe_drained(one), one.servers_failed.len())
        }
        _ => String::new(),
    };
    let repair = remedy_for_servers(services, &troubles);
    let remedy = match why.check {
        _ if has_deposed => "cygnet server list",
        _ if lacks_role => "promote or demote one; `cygnet server list` shows their roles",
        _ if is_undecided => "restore the link to the other nodes, or stop or demote the wrong primary",
        // Its text ends with the remedy.
        Check::Path => "",
        _ if !has_no_server => "cygnet events",
        _ => &repair,
    };
    match is_down {
        true => down(format!("{}: {why}{counts}", named(&names)), remedy),
        // Worded like the reports of other nodes.
        false => {
            degraded(format!("{} cannot serve {}: {why}{counts}", facts.node, FirstNames(&names)), remedy)
        }
    }
}

/// The next step for services whose servers have failed or are drained.
fn remedy_for_servers(services: &[&ServiceFacts], troubles: &[&Trouble]) -> String {
    let is_all_drained = services.iter().all(|service| service.servers_failed.is_empty());
    let repair = match troubles {
        [] => "cygnet server list --failed".to_owned(),
        _ => repairs::remedy(services, troubles),
    };
    let Some((DrainedServer { label, is_down, remedy }, restored)) = best_to_return(services) else {
        return repair;
    };
    let is_enough = restored == services.len();
    match (is_down, is_all_drained) {
        (false, true) if is_enough => format!("return {label}: {remedy}"),
        (false, true) => format!("return a server of each service, and begin with {label}: {remedy}"),
        (false, false) if is_enough => format!("{repair}; or return the drained {label}: {remedy}"),
        (false, false) => {
            format!("{repair}; or return the drained {label} for some of these services: {remedy}")
        }
        (true, true) => format!("start or repair {label}, and then return it: {remedy}"),
        (true, false) => repair,
    }
}

/// The first drained server whose remedy restores the most services, and their number. One command can return a whole machine.
fn best_to_return<'a>(services: &[&'a ServiceFacts]) -> Option<(&'a DrainedServer, usize)> {
    let mut restored: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for service in services {
        for server in service.drained.iter().filter(|server| !server.is_down) {
            restored.entry(&server.remedy).or_default().insert(&service.name);
        }
    }
    services
        .iter()
        .flat_map(|service| &service.drained)
        .map(|server| (server, restored.get(server.remedy.as_str()).map_or(0, BTreeSet::len)))
        .min_by_key(|(server, count)| (server.is_down, Reverse(*count)))
}

/// Counts the drained servers, and names those that would not serve after the end of their drain.
fn describe_drained(service: &ServiceFacts) -> String {
    let dead = service.drained.iter().filter(|server| server.is_down);
    let dead: Vec<&str> = dead.map(|server| server.label.as_str()).collect();
    match dead[..] {
        [] => format!("{} drained", service.servers_drained),
        _ => format!("{} drained (down as well: {})", service.servers_drained, FirstNames(&dead)),
    }
}

/// Whether this node uses none of several working primaries, as a standby does without contact to the holder.
fn withholds_primaries(service: &ServiceFacts) -> bool {
    service.primaries.len() > 1
        && service.servers_usable == 0
        && service.servers_drained == 0
        && service.servers_failed.is_empty()
}

/// Reports several primaries in a service that may have only one. Writes that bypass the balancer make their data
/// diverge.
fn check_primaries(service: &ServiceFacts, found: &mut Findings) {
    if let [deposed, ..] = &service.deposed[..] {
        let subject = subject(&service.name);
        let what = format!(
            "{subject}: writers are refused, because {deposed} is a former primary, and lacks the later writes"
        );
        let remedy = format!(
            "start the last primary, or promote its replica; to go on without these writes: cygnet server ready {} {deposed}",
            service.name
        );
        return found.add(Kind::DeposedPrimary, &subject, down(what, remedy));
    }
    let [serving, others @ ..] = &service.primaries[..] else { return };
    if others.is_empty() {
        return;
    }
    let (subject, all) = (subject(&service.name), FirstNames(&service.primaries));
    if service.servers_failed.contains(serving) {
        let what =
            format!("{subject}: several primaries ({all}); {serving} fails here, but may serve another node");
        let remedy = "see on the holder which one has the clients, before you stop or demote one";
        return found.add(Kind::TwoPrimaries, &subject, degraded(what, remedy));
    }
    let what = match withholds_primaries(service) {
        true => format!("{subject}: several primaries ({all})"),
        false => format!("{subject}: several primaries ({all}); clients stay with {serving}"),
    };
    let remedy = format!("stop or demote the wrong one; `cygnet why {}` shows their history", service.name);
    found.add(Kind::TwoPrimaries, &subject, degraded(what, remedy));
}

/// Without its Sentinels, a service keeps the writers on a former primary until that is demoted.
fn check_sentinels(service: &ServiceFacts, found: &mut Findings) {
    let Some(why) = &service.sentinel_failure else { return };
    let subject = subject(&service.name);
    let what = format!("{subject}: no Sentinel confirms the primary ({why}), so a failover may lose writes");
    found.add(
        Kind::ServerFailed,
        &subject,
        degraded(what, "check the Sentinels, and `sentinels` and `master_name` of the check"),
    );
}

/// Steady UDP senders stay with the other servers, so it can remain unknown whether a server has returned.
fn note_untried(service: &ServiceFacts, found: &mut Findings) {
    if !service.servers_untried.is_empty() {
        let what = format!(
            "{}: {} failed, and may still be down: no new flow has shown otherwise",
            subject(&service.name),
            FirstNames(&service.servers_untried)
        );
        found.add_line(note(what, "give the service a health check"));
    }
}

fn check_certificates(service: &ServiceFacts, found: &mut Findings) {
    if let Some(why) = &service.reload_error {
        let what = format!(
            "service {}: a file cannot be used, and its former version, if any, stays in use: {why}",
            service.name
        );
        found.add(
            Kind::CertificateUnusable,
            &subject(&service.name),
            degraded(what, "correct it before this node is restarted or upgraded"),
        );
    }
    for certificate in &service.certificates {
        let (verdict, text) = match certificate.stage {
            Stage::Good => continue,
            // There is still time to renew, so this does not change the verdict.
            Stage::Soon => (Verdict::Ok, format!("ends in {}", time_left(certificate))),
            Stage::Urgent => (Verdict::Degraded, format!("ends in {}", time_left(certificate))),
            Stage::Ended => (Verdict::Down, "has ended: it is refused".to_owned()),
        };
        let what = format!("service {}: the certificate {} {text}", service.name, certificate.file);
        let remedy = renewal(&certificate.file);
        let reason = Reason { verdict, what, remedy };
        if certificate.stage == Stage::Ended {
            found.add_grouped(Kind::ServiceDown, &subject(&service.name), reason.clone());
        }
        found.add(Kind::CertificateExpiry, &subject(&service.name), reason);
    }
}

fn time_left(certificate: &CertificateFacts) -> String {
    age(u64::try_from(certificate.left_s).unwrap_or(0) * 1000)
}

/// Virtual addresses whose program fails its health check on this node. It matters most where the address is.
fn check_local_programs(facts: &Facts, found: &mut Findings) {
    for (name, why) in own_unable(facts).into_iter().flat_map(|unable| &unable.services) {
        let Some(vip) = name.strip_prefix(VIP) else { continue };
        let is_held = facts.vips.iter().any(|view| view.name == vip && view.role == Role::Active);
        let what = format!("{} should not hold {name}: {why}", facts.node);
        let reason = if is_held { down } else { degraded };
        found.add(
            inability_kind(why, is_held),
            name,
            reason(what, format!("check that program on {}", facts.node)),
        );
    }
}

pub(super) fn lost_server(service: &ServiceFacts, trouble: &Trouble) -> Reason {
    let server = if trouble.spare { "spare server" } else { "server" };
    let what = format!("service {}: {server} {} is {}", service.name, trouble.label(), trouble.what);
    degraded(what, repairs::remedy(&[service], &[trouble]))
}

/// The problems of a service's servers that affect the verdict.
pub(super) fn lost_servers(service: &ServiceFacts) -> Vec<&Trouble> {
    let lacks = service.unable.is_some() || service.servers_usable < service.servers_enough;
    // If all servers are up from here, one that is down from another node only matters if all are needed.
    let wants_all = service.servers_enough >= service.servers;
    let counts = |trouble: &&Trouble| {
        trouble.spare || trouble.failed || if trouble.here { lacks } else { lacks || wants_all }
    };
    service.troubles.iter().filter(counts).collect()
}

/// Missing servers of services that have fewer usable servers than needed.
fn check_servers(facts: &Facts, found: &mut Findings) {
    for service in &facts.services {
        if let [first, more @ ..] = &lost_servers(service)[..] {
            let more = if more.is_empty() { String::new() } else { format!("; {} more failed", more.len()) };
            let mut reason = lost_server(service, first);
            reason.what += &more;
            found.add_grouped(Kind::ServerFailed, &subject(&service.name), reason);
        }
    }
    add_server_lines(facts, &|_| true, found);
}

/// The lines about the missing servers of some services, grouped by machine.
pub(super) fn add_server_lines(
    facts: &Facts,
    is_wanted: &dyn Fn(&&ServiceFacts) -> bool,
    found: &mut Findings,
) {
    let mut hosts: BTreeMap<(&str, bool), Vec<(&ServiceFacts, &Trouble)>> = BTreeMap::new();
    for service in facts.services.iter().filter(is_wanted) {
        for trouble in lost_servers(service) {
            hosts.entry((&trouble.host, trouble.here)).or_default().push((service, trouble));
        }
    }
    let all = |service: &ServiceFacts| service.servers > 0 && service.has_no_server();
    let whole = facts.services.iter().filter(|service| service.servers > 0).all(all);
    let is_remote = hosts.values().flatten().all(|(_, trouble)| !is_on_the_node(&trouble.address));
    if whole && is_remote && hosts.len() > 2 {
        let first = hosts.values().next().and_then(|lost| lost.first());
        let why =
            first.map_or_else(String::new, |(_, trouble)| format!(": {} is {}", trouble.host, trouble.what));
        let what = format!("none of {} machines can be used from here{why}", hosts.len());
        return found.add_line(degraded(what, "check the network path from this node to the servers"));
    }
    for ((host, here), lost) in hosts {
        let mut names: Vec<&str> = lost.iter().map(|(service, _)| service.name.as_str()).collect();
        names.dedup();
        let (service, trouble) = lost[0];
        if names.len() == 1 {
            for (_, trouble) in &lost {
                found.add_line(lost_server(service, trouble));
            }
            continue;
        }
        let whole = lost.iter().all(|(_, trouble)| trouble.whole_host);
        // One process that several services use is named with its port.
        let is_one_process =
            !trouble.address.is_empty() && lost.iter().all(|(_, it)| it.address == trouble.address);
        let host = if is_one_process { trouble.address.as_str() } else { host };
        let what = match (whole, here) {
            (true, true) => {
                // A machine that reports to be full or starting is not down.
                let mut states = lost.iter().map(|(_, trouble)| &trouble.state);
                let alive = states.find(|state| matches!(state, TroubleState::Full | TroubleState::Starting));
                let state = alive.map_or("down", TroubleState::as_str);
                format!(
                    "all servers on {host} are {state}: {} services ({})",
                    names.len(),
                    FirstNames(&names)
                )
            }
            (false, true) => {
                format!("{host}: {} services lose a server there ({})", names.len(), FirstNames(&names))
            }
            (_, false) => {
                format!("{host} is {}: {} services ({})", trouble.what, names.len(), FirstNames(&names))
            }
        };
        let cause =
            if here && !trouble.cause.is_empty() { format!(": {}", trouble.cause) } else { String::new() };
        let (services, servers): (Vec<_>, Vec<_>) = lost.into_iter().unzip();
        found.add_line(degraded(what + &cause, repairs::remedy(&services, &servers)));
    }
}

/// Services that another node cannot serve, but this one can.
fn check_peer_services(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    let Some(report) = report_of(facts, member) else { return };
    let Some(unable) = &report.unable else { return };
    let here = |name: &str| facts.services.iter().find(|service| service.name == name);
    let mut causes: BTreeMap<(bool, &Obstacle), Vec<&str>> = BTreeMap::new();
    for (name, why) in unable.stopped().filter(|(name, why)| !is_served_despite_checks(facts, name, why)) {
        let holds = match here(name) {
            // The service is already listed for this node.
            Some(service) if service.unable.is_some() => continue,
            Some(service) => holds_any(report, &service.vips),
            None => match name.strip_prefix(VIP) {
                Some(vip) => report.roles.get(vip) == Some(&Role::Active),
                None => report.roles.values().any(|role| *role == Role::Active),
            },
        };
        causes.entry((holds, why)).or_default().push(name);
    }
    let remedy = format!("cygnet status on {}", member.name);
    for ((holds, why), names) in causes {
        let remedy = if why.check == Check::Path { "" } else { &remedy };
        let reason = |names: &[&str]| {
            let what = format!("{} cannot serve {}: {why}", member.name, FirstNames(names));
            if holds { down(what, remedy) } else { degraded(what, remedy) }
        };
        found.add_line(reason(&names));
        for name in names {
            found.add_grouped(inability_kind(why, holds), &subject(name), reason(&[name]));
        }
    }
    if unable.more > 0 {
        let what = format!("{} cannot serve {} services in all", member.name, unable.count());
        found.add(Kind::CannotServe, &node(&member.name), degraded(what, remedy));
    }
}

/// Certificates that differ between the nodes, so that clients see another one when the address moves.
/// Nothing is broken, so this does not change the verdict.
fn check_peer_certificates(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    let Some(report) = report_of(facts, member) else { return };
    for service in &facts.services {
        let Some(here) = service.certificates.first() else { continue };
        let Some(there) = report.certificates.get(&service.name) else { continue };
        // The nodes get a renewed certificate a moment apart, and a failure to share it is a condition of its own.
        // Each node has its own local certificate.
        if is_acme(&here.file) || here.file.starts_with(LOCAL_CERTIFICATE_PREFIX) {
            continue;
        }
        if here.not_after.abs_diff(*there) <= SAME_EXPIRY_S {
            continue;
        }
        let left_s = there.saturating_sub(here.not_after).saturating_add(here.left_s);
        let ends = match u64::try_from(left_s) {
            Ok(left) => format!("ends in {}", age(left.saturating_mul(1000))),
            Err(_) => "has ended".to_owned(),
        };
        let what = format!("{} has another certificate for service {} ({ends})", member.name, service.name);
        let remedy =
            "give both nodes the new one, or keep it in the cluster: cygnet certificate add".to_owned();
        found.add(Kind::CertificatesDiffer, &subject(&service.name), note(what, remedy));
    }
}

/// Static files that differ between the nodes. That is normal during a deployment, so it does not change the verdict.
fn check_peer_files(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    let own = facts.members.iter().find(|member| member.here).and_then(|own| own.report.as_ref());
    let Some((own, other)) = own.zip(report_of(facts, member)) else { return };
    let differing = own
        .index_digests
        .iter()
        .filter(|(service, here)| other.index_digests.get(*service).is_some_and(|there| there != *here));
    let services: Vec<&str> = differing.map(|(service, _)| service.as_str()).collect();
    if !services.is_empty() {
        let what = format!("{} has another index.html for {}", member.name, FirstNames(&services));
        found.add_line(note(what, "deploy the same files to all nodes; Cygnet does not copy them"));
    }
}

/// Lists the services that each node cannot serve, this node first. Each has its name, and a line that says so.
pub(crate) fn unable(facts: &Facts) -> Vec<(String, String)> {
    let line = |node: &str, service: &str, why: &str| {
        (service.to_owned(), format!("{node} cannot serve {service}: {why}"))
    };
    let here = facts.services.iter().flat_map(|service| {
        // A service that is available as a whole may still lack some of its addresses.
        let whole = service.unable.iter().map(Obstacle::as_str);
        let part = service.listen_problems.iter().filter(|_| service.unable.is_none());
        whole.chain(part.map(String::as_str)).map(|why| line(&facts.node, &service.name, why))
    });
    let there = comparable_peers(facts).flat_map(|member| {
        let unable = report_of(facts, member).and_then(|report| report.unable.as_ref());
        let services = unable.into_iter().flat_map(|unable| &unable.services);
        services.map(|(service, why)| line(&member.name, service, why.as_str()))
    });
    here.chain(there).collect()
}
