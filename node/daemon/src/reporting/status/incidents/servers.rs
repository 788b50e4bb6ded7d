//! The incidents of failed servers. Services that have lost servers on the same machine share an incident.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_ha::vip::ranking::fitness::Check;

use super::{Incident, by_service, is_any, merge_many, shorten, take};
use crate::reporting::status::repairs::{could_promote, hosts, locations, most_frequent, remedy};
use crate::reporting::status::services::lost_servers;
use crate::types::facts::{Facts, ServiceFacts, Trouble};
use crate::types::findings::{Condition, subject};

/// A service that has lost servers, and the conditions that result from that.
struct Loss<'f> {
    service: &'f ServiceFacts,
    servers: Vec<&'f Trouble>,
    conditions: Vec<&'f Condition>,
}

/// Takes the conditions that failed servers cause out of `rest`.
pub(super) fn group<'f>(facts: &'f Facts, rest: &mut Vec<&'f Condition>) -> Vec<Incident> {
    let affected = facts.services.iter().map(|service| (service, lost_servers(service)));
    let affected: Vec<_> = affected.filter(|(_, servers)| !servers.is_empty()).collect();
    let subjects: BTreeSet<String> = affected.iter().map(|(service, _)| subject(&service.name)).collect();
    let without_server = without_server(facts);
    let conditions = take(rest, |condition| {
        subjects.contains(&condition.subject)
            && (is_any(condition, &[Kind::ServerFailed, Kind::NoServer])
                || (is_any(condition, &[Kind::CannotServe])
                    && condition.about().service().is_some_and(|it| without_server.contains(it))))
    });
    let mut conditions = by_service(conditions.into_iter());
    let losses = affected.into_iter().map(|(service, servers)| Loss {
        service,
        servers,
        conditions: conditions.remove(&*service.name).unwrap_or_default(),
    });
    merge_many(by_machines(losses.collect())).iter().filter_map(|losses| incident(facts, losses)).collect()
}

/// The services that some node cannot serve for lack of a server.
fn without_server(facts: &Facts) -> BTreeSet<&str> {
    let here = facts.services.iter().filter_map(|service| Some((&service.name, service.unable.as_ref()?)));
    let reported = facts.members.iter().filter_map(|member| member.current_report()?.unable.as_ref());
    let all = here.chain(reported.flat_map(|unable| &unable.services));
    all.filter(|(_, why)| why.check == Check::Servers).map(|(service, _)| service.as_str()).collect()
}

/// Groups the losses that share a machine, directly or through others.
fn by_machines(losses: Vec<Loss<'_>>) -> Vec<Vec<Loss<'_>>> {
    // A union-find, in which each loss points to a later one of its group.
    let mut later: Vec<usize> = (0..losses.len()).collect();
    let last_of = |later: &mut [usize], mut at: usize| {
        while later[at] != at {
            later[at] = later[later[at]];
            at = later[at];
        }
        at
    };
    let mut latest: HashMap<&str, usize> = HashMap::new();
    for (at, loss) in losses.iter().enumerate() {
        for earlier in loss.servers.iter().filter_map(|server| latest.insert(&server.host, at)) {
            let last = last_of(&mut later, earlier);
            later[last] = at;
        }
    }
    let mut groups: BTreeMap<usize, Vec<Loss<'_>>> = BTreeMap::new();
    for (at, loss) in losses.into_iter().enumerate() {
        groups.entry(last_of(&mut later, at)).or_default().push(loss);
    }
    groups.into_values().collect()
}

fn incident(facts: &Facts, losses: &[Loss<'_>]) -> Option<Incident> {
    let conditions = losses.iter().flat_map(|loss| loss.conditions.iter().copied());
    let (causes, effects): (Vec<_>, Vec<_>) = conditions.partition(|it| is_any(it, &[Kind::ServerFailed]));
    let servers: Vec<&Trouble> = losses.iter().flat_map(|loss| loss.servers.iter().copied()).collect();
    let incident = Incident::new(facts, &causes, &effects)?;
    let mut details = describe_errors(&servers);
    details.extend(describe_effects(&incident, losses));
    let services: Vec<&ServiceFacts> = losses.iter().map(|loss| loss.service).collect();
    Some(Incident {
        title: title(losses, &servers),
        details,
        remedy: remedy(&services, &servers),
        ..incident
    })
}

fn title(losses: &[Loss<'_>], servers: &[&Trouble]) -> String {
    // A server without a health check is only blacklisted, where the others on its machine are down.
    let (state, count) = most_frequent(servers.iter().map(|server| server.state.as_str()));
    let state = if 2 * count > servers.len() { state } else { "failing" };
    let are_machines = servers.iter().all(|server| server.whole_host);
    let location = FirstNames(&locations(servers)).to_string();
    match (losses, servers, &hosts(servers)[..]) {
        ([loss], [one], _) => format!("server {} of {} is {state}", one.label(), loss.service.name),
        ([loss], ..) => format!("{} servers of {} are {state}", servers.len(), loss.service.name),
        (_, _, [_]) if are_machines => format!("all servers on {location} are {state}"),
        (_, _, hosts) if are_machines => format!("all servers on {} machines are {state}", hosts.len()),
        (_, _, [_]) => format!("{} servers on {location} are {state}", servers.len()),
        _ => format!("{} servers are {state}", servers.len()),
    }
}

/// One line for each error, the most frequent first.
fn describe_errors(servers: &[&Trouble]) -> Vec<String> {
    let mut errors: BTreeMap<&str, Vec<&Trouble>> = BTreeMap::new();
    for server in servers {
        errors
            .entry(if server.cause.is_empty() { server.state.as_str() } else { &server.cause })
            .or_default()
            .push(server);
    }
    let mut errors: Vec<_> = errors.into_iter().collect();
    errors.sort_by_key(|(_, servers)| Reverse(servers.len()));
    shorten(
        errors
            .iter()
            .map(|(error, servers)| format!("{}: {error}", FirstNames(&locations(servers))))
            .collect(),
    )
}

fn describe_effects(incident: &Incident, losses: &[Loss<'_>]) -> Vec<String> {
    let mut lines = Vec::new();
    let [are_down, are_degraded] =
        [&incident.services_down, &incident.services_degraded].map(BTreeSet::from_iter);
    let down = losses.iter().filter(|loss| are_down.contains(&loss.service.name));
    let (without_primary, without_server): (Vec<_>, Vec<_>) =
        down.partition(|loss| could_promote(loss.service));
    if !without_primary.is_empty() {
        lines.push(format!("only replicas are left for {}", FirstNames(&names(&without_primary))));
    }
    if !without_server.is_empty() {
        lines.push(format!("no usable server is left for {}", FirstNames(&names(&without_server))));
    }
    let degraded = losses.iter().filter(|loss| are_degraded.contains(&loss.service.name));
    let (one_sided, reduced): (Vec<_>, Vec<_>) =
        degraded.partition(|loss| loss.conditions.iter().any(|it| is_any(it, &[Kind::CannotServe])));
    if !one_sided.is_empty() {
        lines.push(format!("one of the nodes cannot serve {}", FirstNames(&names(&one_sided))));
    }
    match reduced[..] {
        [] => {}
        [Loss { service, .. }] => {
            lines.push(format!(
                "{} runs on {} of {} servers",
                service.name, service.servers_usable, service.servers
            ));
        }
        _ => {
            let more = if lines.is_empty() { "" } else { " more" };
            lines.push(format!(
                "{}{more} services are affected: {}",
                reduced.len(),
                FirstNames(&names(&reduced))
            ));
        }
    }
    lines
}

fn names<'f>(losses: &[&Loss<'f>]) -> Vec<&'f str> {
    losses.iter().map(|loss| loss.service.name.as_str()).collect()
}
