//! Finds the drains that a change would end or bring back. The drain of a single server is stored under its name and its service's.

use std::collections::{BTreeSet, HashMap};

use cygnet_config::all_servers;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, Service};
use cygnet_ha::state::{Admin, Servers};
use cygnet_traffic::plan::Identities;

use crate::shared::drained_machines::drained_servers;
use crate::shared::replica::Replicated;

/// The names of a service and of one of its servers.
type Drains = BTreeSet<(String, String)>;

/// `resolved` is the running configuration with the addresses of its host names.
pub(super) fn findings(
    before: &ClusterConfig,
    after: &ClusterConfig,
    resolved: &ClusterConfig,
    state: &Replicated,
) -> Vec<Finding> {
    let with_machine = drained_servers(resolved, &state.machines);
    let drains: Drains = state
        .servers
        .iter()
        .filter(|&(service, server, admin)| {
            admin == Admin::Drain && !with_machine.contains_key(&(service, server))
        })
        .map(|(service, server, _)| (service.to_owned(), server.to_owned()))
        .collect();
    let ended = ended_by_renames(before, after, &drains).into_iter();
    let kept = returning(before, after, &state.servers).into_iter();
    ended
        .map(|what| Finding::general(Cause::EndsDrain, what, ""))
        .chain(kept.map(|what| Finding::general(Cause::StillDrained, what, "")))
        .collect()
}

/// One sentence for each drained server that would get clients under a new name.
fn ended_by_renames(before: &ClusterConfig, after: &ClusterConfig, drains: &Drains) -> Vec<String> {
    let renamed = Identities::of(&before.services).update(Identities::of(&after.services));
    let [before, after] = [before, after].map(|config| {
        config.services.iter().map(|service| (service.name.as_str(), service)).collect::<HashMap<_, _>>()
    });
    let ended = |(service, server): &(String, String)| {
        let old = before.get(service.as_str())?;
        let new = after.get(renamed.get(service.as_str()).map_or(service.as_str(), AsRef::as_ref))?;
        let name = new_name(old, new, server)?;
        (!drains.contains(&(new.name.clone(), name.clone()))).then(|| {
            format!(
                "{service}/{server} is drained, and would get clients as {}/{name} (a drain of its machine outlasts a rename)",
                new.name
            )
        })
    };
    drains.iter().filter_map(ended).collect()
}

/// One sentence for each server that the change adds, and that was drained when it left the file. The drain is kept, so
/// that a rollback sends no clients to a server in maintenance.
fn returning(before: &ClusterConfig, after: &ClusterConfig, stored: &Servers) -> Vec<String> {
    let has = |config: &ClusterConfig, service: &str, server: &str| {
        let services = config.services.iter().filter(|known| known.name == service);
        services.flat_map(all_servers).any(|known| known.name == server)
    };
    stored
        .iter()
        .filter(|&(service, server, admin)| {
            admin == Admin::Drain && has(after, service, server) && !has(before, service, server)
        })
        .map(|(service, server, _)| {
            format!("{service}/{server} is still drained, and gets no clients until `cygnet server ready {service} {server}`")
        })
        .collect()
}

/// The name of a server in the new service; `None` if it is removed.
fn new_name(old: &Service, new: &Service, name: &str) -> Option<String> {
    // A machine from DNS has the name of its entry in the file, followed by a number.
    let entries = all_servers(old).filter_map(|entry| Some((entry, name.strip_prefix(&entry.name)?)));
    let (entry, number) = entries.min_by_key(|(_, number)| number.len())?;
    let at_its_address = all_servers(new).filter(|server| server.address == entry.address);
    let next = at_its_address.min_by_key(|server| server.name != entry.name);
    let next = next.or_else(|| all_servers(new).find(|server| server.name == entry.name))?;
    Some(format!("{}{number}", next.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"[[service]]
name = "web"
listen = ["127.0.0.1:80"]
server = [
    { name = "s1", address = "10.1.0.1:80" },
    { name = "s2", address = "10.1.0.2:80" },
    { name = "pool", address = "all.example.org:80", resolve = "all" },
]"#;

    #[test]
    fn only_a_rename_of_a_drained_server_or_its_service_ends_a_drain() {
        let cases = [
            ("s1", "web", "www", Some("www/s1")),
            ("s1", "s1", "one", Some("web/one")),
            ("pool-2", "pool", "farm", Some("web/farm-2")),
            ("s1", "s2", "two", None),
            ("s1", "10.1.0.1", "10.1.0.3", None),
            ("s1", r#"{ name = "s1", address = "10.1.0.1:80" },"#, "", None),
        ];
        for (drained, from, to, new) in cases {
            let [before, after] =
                [FILE, &FILE.replace(from, to)].map(|it| cygnet_config::parse_cluster(it, "c").unwrap());
            let ended = ended_by_renames(&before, &after, &[("web".into(), drained.into())].into());
            assert_eq!(ended.len(), usize::from(new.is_some()), "{from}: {ended:?}");
            assert!(new.is_none_or(|new| ended[0].contains(new)), "{ended:?}");
        }
    }
}
