//! The incidents of failed servers. Services that have lost servers on the same machine share an incident.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_ha::vip::ranking::fitness::Check;

use super::{Incident, SEPARATE_MAX, by_service, is_any, merge_many, shorten, take};
use crate::reporting::status::services::lost_servers;
use crate::types::facts::{Facts, ServiceFacts, Trouble};
use crate::types::findings::{Condition, subject};
use crate::types::health::CHECK_THE_SERVER;

/// A service that has lost servers, and the conditions that result from that.
struct Loss<'f> {
    service: &'f ServiceFacts,
    servers: Vec<&'f Trouble>,
    conditions: Vec<&'f Condition>,
}

impl Loss<'_> {
    /// Whether the service has lost its primary, and has a server that responds in another role.
    fn could_promote(&self) -> bool {
        let ServiceFacts { primaries, servers, servers_usable, servers_drained, servers_failed, .. } =
            self.service;
        !primaries.is_empty()
            && self.service.deposed.is_empty()
            && *servers_usable == 0
            && *servers > servers_drained + servers_failed.len()
    }

    /// Whether the service has a primary, which a former one must not rival.
    fn has_primary(&self) -> bool {
        !self.service.primaries.is_empty() && self.service.servers_usable > 0
    }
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
    Some(Incident { title: title(losses, &servers), details, remedy: remedy(losses, &servers), ..incident })
}

/// The machines of the servers, in the order of their first appearance.
fn hosts<'f>(servers: &[&'f Trouble]) -> Vec<&'f str> {
    let mut seen = BTreeSet::new();
    servers.iter().map(|server| server.host.as_str()).filter(|host| seen.insert(*host)).collect()
}

/// The addresses of the servers. A machine that has lost all of its several ports is named once, without them.
fn locations<'f>(servers: &[&'f Trouble]) -> Vec<&'f str> {
    let mut addresses: HashMap<&str, BTreeSet<&str>> = HashMap::new();
    for server in servers {
        addresses.entry(&server.host).or_default().insert(&server.address);
    }
    let mut seen = BTreeSet::new();
    let mut locations = Vec::new();
    for server in servers {
        let is_machine = server.whole_host && addresses[server.host.as_str()].len() > 1;
        let location = if is_machine || server.address.is_empty() { &server.host } else { &server.address };
        if seen.insert(location) {
            locations.push(location.as_str());
        }
    }
    locations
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
    let (without_primary, without_server): (Vec<_>, Vec<_>) = down.partition(|loss| loss.could_promote());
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

/// The most frequent text, and its count.
fn most_frequent<'t>(texts: impl Iterator<Item = &'t str>) -> (&'t str, usize) {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    texts.for_each(|text| *counts.entry(text).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).unwrap_or_default()
}

/// The remedy of most servers.
fn remedy(losses: &[Loss<'_>], servers: &[&Trouble]) -> String {
    let (remedy, _) = most_frequent(servers.iter().map(|server| server.remedy.as_str()));
    let hosts = hosts(servers);
    let noun = if servers.len() == 1 { "server" } else { "servers" };
    match remedy {
        CHECK_THE_SERVER if hosts.len() > SEPARATE_MAX => {
            "look for what they share: a switch, a rack, a deployment; `cygnet server list --failed` lists them".to_owned()
        }
        CHECK_THE_SERVER => {
            let repair = format!("start or repair the {noun} on {}", FirstNames(&locations(servers)));
            if let Some(Loss { service, .. }) = losses.iter().find(|loss| loss.could_promote()) {
                format!("{repair}, or promote a replica of {}, but not both", service.name)
            } else if let Some(Loss { service, .. }) = losses.iter().find(|loss| loss.has_primary()) {
                format!("{repair}, but only as a replica: {} is the primary of {}", service.primaries[0], service.name)
            } else {
                format!("{repair}; clients return automatically")
            }
        }
        other => other.to_owned(),
    }
}
