//! Finds the changes that need `--force`: those that remove so much that the file may be wrong or truncated, those that
//! reset open connections, and those with a side effect on sites that the difference does not show.

use std::collections::{BTreeSet, HashMap};

use cygnet_base::names::FirstNames;

use crate::finding::{Cause, Finding};
use crate::model::{Authority, ClusterConfig, Endpoint, Server, Service, Vip};

/// The share of the virtual addresses, services or servers that one change may remove, in percent. Half allows retiring the old
/// servers after the new ones were added. A truncated file, or one for another cluster, removes more.
pub const REMOVED_PERCENT_MAX: usize = 50;

/// The number of objects of each kind that may always be removed. With only one or two, a share means nothing.
pub const REMOVED_ALWAYS: usize = 1;

/// An excessive removal of one kind of object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The kind, in the plural.
    pub kind: &'static str,
    /// The number of removed objects.
    pub removed: usize,
    /// The number of objects before the change.
    pub of: usize,
}

impl std::fmt::Display for Removal {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} of {} {}", self.removed, self.of, self.kind)
    }
}

/// The identities of all objects of one kind.
type Identities = BTreeSet<String>;

/// The kinds of object of which a change removes more than is allowed without `--force`. Services are identified by name, so
/// a rename counts as a removal. Servers are identified by machine, and virtual addresses by either.
#[must_use]
pub fn excessive(before: &ClusterConfig, after: &ClusterConfig) -> Vec<Removal> {
    if is_empty(before) {
        return Vec::new();
    }
    let vips = |config: &ClusterConfig| -> Identities {
        let successor = |vip: &Vip| after.vips.iter().find(|it| it.all_addresses().eq(vip.all_addresses()));
        config.vips.iter().map(|vip| successor(vip).unwrap_or(vip).name.clone()).collect()
    };
    let services = |config: &ClusterConfig| -> Identities {
        config
            .services
            .iter()
            .filter(|service| service.parent.is_none())
            .map(|service| service.name.clone())
            .collect()
    };
    let kinds = [
        ("virtual addresses", vips(before), vips(after)),
        ("services", services(before), services(after)),
        ("servers", servers(before, after), servers(after, after)),
    ];
    if is_empty(after) {
        let all = kinds.into_iter().filter(|(_, before, _)| !before.is_empty());
        return all
            .map(|(kind, before, _)| Removal { kind, removed: before.len(), of: before.len() })
            .collect();
    }
    let [vips, services, servers] = kinds;
    // A truncated file has no new server. One that has is a replacement, often in an outage, and the trial judges it.
    let (_, had, has) = &servers;
    let is_replacement = !has.is_subset(had);
    let counted = [vips, services].into_iter().chain((!is_replacement).then_some(servers));
    counted.filter_map(|(kind, before, after)| too_much(kind, &before, &after)).collect()
}

/// The services whose open connections a change resets, because it turns direct server return on or off. Direct return
/// tracks no connections, so it cannot tell those of the other mode from its own.
#[must_use]
pub fn resets(before: &ClusterConfig, after: &ClusterConfig) -> Vec<String> {
    let mode = |service: &Service| (service.direct_return, service.dsr.is_some());
    let is_direct = |service: &&Service| service.direct_return || service.dsr.is_some();
    let direct: Vec<&Service> = before.services.iter().filter(is_direct).collect();
    let is_reset = |new: &&Service| {
        let shares_address = |old: &Service| {
            let ranges =
                |service: &Service| Vec::from_iter(service.listen.iter().filter_map(Endpoint::range));
            let kept = ranges(new);
            old.transport == new.transport
                && ranges(old).iter().any(|at| kept.iter().any(|it| it.overlaps(*at)))
        };
        let differs = |old: &Service| mode(old) != mode(new) && (old.name == new.name || shares_address(old));
        match is_direct(new) {
            true => before.services.iter().any(differs),
            false => direct.iter().copied().any(differs),
        }
    };
    after.services.iter().filter(is_reset).map(|service| service.name.clone()).collect()
}

/// The valid ACME certificates of a cluster: pairs of a service and the directory of the issuer.
pub type Issuers = BTreeSet<(String, String)>;

/// Another authority may replace the certificates that clients trust by ones that they do not.
#[must_use]
pub fn other_authority(before: &ClusterConfig, after: &ClusterConfig, issuers: &Issuers) -> Option<Finding> {
    // A staging authority is not used beside another one.
    let first = |config: &ClusterConfig| {
        config.authorities().iter().min_by_key(|it| Authority::is_staging(&it.directory)).cloned()
    };
    let (old, new) = (first(before)?, first(after)?);
    if old.directory == new.directory || Authority::is_staging(&old.directory) {
        return None;
    }
    let had: HashMap<_, _> = before.tls_listeners().collect();
    let has: HashMap<_, _> = after.tls_listeners().map(|(_, tls)| (&tls.certificate, tls)).collect();
    let successor = |service: &str| has.get(&had.get(service)?.certificate).copied();
    let replaced = issuers.iter().filter(|(_, issuer)| *issuer != new.directory);
    let replaced: Vec<_> =
        replaced.filter_map(|(service, issuer)| Some((issuer, successor(service)?, service))).collect();
    let (issuer, tls, _) = replaced.first()?;
    let mut services: Vec<&str> =
        replaced.iter().filter(|it| it.0 == *issuer).map(|it| it.2.as_str()).collect();
    services.dedup();
    let issuer = Authority { directory: (*issuer).clone(), ..Authority::default() };
    if Authority::is_staging(&new.directory) && !tls.ordered_names().is_empty() {
        let (issuer, services) = (issuer.host(), FirstNames(&services));
        let what = format!("the certificates that {issuer} has issued for {services} would not be renewed");
        return Some(Finding::general(Cause::OtherAuthority, what, ""));
    }
    let new = if tls.ordered_names().is_empty() { "the cluster's own authority" } else { new.host() };
    let what = format!(
        "{new} would replace the certificates that {} has issued for {}",
        issuer.host(),
        FirstNames(&services)
    );
    Some(Finding::general(Cause::OtherAuthority, what, ""))
}

/// A site is named after the first of its `names`, so a new first name makes it another site.
#[must_use]
pub fn renamed_sites<'c>(before: &'c ClusterConfig, after: &'c ClusterConfig) -> Vec<Finding> {
    let (had, has) = (before.services_by_name(), after.services_by_name());
    let hosts = |service: &'c Service| service.site.iter().flat_map(|site| &site.names);
    let by_host: HashMap<&String, &Service> =
        after.services.iter().rev().flat_map(|new| hosts(new).map(move |host| (host, new))).collect();
    let gone = before.services.iter().filter(|old| !has.contains_key(old.name.as_str()));
    gone.filter_map(|old| {
        let new = hosts(old).find_map(|host| by_host.get(host)).filter(|new| !had.contains_key(&*new.name))?;
        let what = format!(
            "site {old} would be renamed to {new}, which ends its drains and cookies (name = \"{old}\" keeps them)",
            old = old.name,
            new = new.name
        );
        Some(Finding::general(Cause::RenamesSite, what, "").about(&old.name))
    }).collect()
}

/// The identities of the servers: their machines, each with a number for every port, so that another port is no removal. A server
/// that has or had a host name is matched by its name and service instead.
fn servers(config: &ClusterConfig, after: &ClusterConfig) -> Identities {
    let all = after.services.iter().flat_map(|it| it.servers.iter().map(move |server| (&it.name, server)));
    let successors: HashMap<_, _> = all.map(|(service, server)| ((service, &server.name), server)).collect();
    let identity = |service: &Service, server: &Server| {
        let successor = successors.get(&(&service.name, &server.name)).copied();
        let is_named = |server: &Server| server.address.named().is_some();
        let successor = successor.filter(|successor| is_named(successor) || is_named(server));
        successor.unwrap_or(server).address.clone()
    };
    let addresses: BTreeSet<Endpoint> = config
        .services
        .iter()
        .flat_map(|service| service.servers.iter().map(move |server| identity(service, server)))
        .collect();
    let mut ports: HashMap<String, usize> = HashMap::new();
    let numbered = |address: Endpoint| {
        let machine = match address {
            Endpoint::Inet(at) => at.ip().to_string(),
            Endpoint::Named(host) => host.name,
            Endpoint::Range(_) | Endpoint::Unix(_) => address.to_string(),
        };
        let count = ports.entry(machine.clone()).or_default();
        *count += 1;
        format!("{machine} {count}")
    };
    addresses.into_iter().map(numbered).collect()
}

/// Whether a file defines nothing, as when an editor ran out of disk space while saving it.
fn is_empty(config: &ClusterConfig) -> bool {
    config.vips.is_empty() && config.services.is_empty()
}

fn too_much(kind: &'static str, before: &Identities, after: &Identities) -> Option<Removal> {
    let (removed, of) = (before.difference(after).count(), before.len());
    let much = removed > REMOVED_ALWAYS && removed * 100 > of * REMOVED_PERCENT_MAX;
    much.then_some(Removal { kind, removed, of })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::HostName;
    use crate::model::LETS_ENCRYPT_STAGING;
    use crate::parse_cluster;

    /// A configuration with this many services, each with this many servers.
    fn config(services: usize, servers: usize) -> ClusterConfig {
        let mut text = String::new();
        for service in 0..services {
            let port = 8000 + service;
            text.push_str(&format!("[[service]]\nname = \"w{service}\"\nlisten = [\"10.0.0.1:{port}\"]\n"));
            for server in 0..servers {
                let last = server + 1;
                text.push_str(&format!(
                    "[[service.server]]\nname = \"s{server}\"\naddress = \"10.1.{service}.{last}:80\"\n"
                ));
            }
        }
        parse_cluster(&text, "c.toml").unwrap()
    }

    fn messages(before: &ClusterConfig, after: &ClusterConfig) -> Vec<String> {
        excessive(before, after).iter().map(ToString::to_string).collect()
    }

    fn side_effects(before: &ClusterConfig, after: &ClusterConfig, issuers: &Issuers) -> Vec<String> {
        let all = other_authority(before, after, issuers).into_iter().chain(renamed_sites(before, after));
        all.map(|finding| finding.to_string()).collect()
    }

    #[test]
    fn removing_one_object_or_up_to_half_of_a_kind_is_allowed() {
        assert!(messages(&config(4, 4), &config(2, 4)).is_empty());
        assert!(messages(&config(1, 4), &config(1, 2)).is_empty());
        assert!(messages(&config(2, 1), &config(1, 1)).is_empty(), "the only one was meant");
        assert!(messages(&config(2, 1), &config(9, 9)).is_empty(), "what comes is no matter");
    }

    #[test]
    fn larger_removals_are_reported_with_counts_for_each_kind() {
        assert_eq!(messages(&config(4, 2), &config(1, 2)), ["3 of 4 services", "6 of 8 servers"]);
        assert_eq!(messages(&config(1, 3), &config(1, 1)), ["2 of 3 servers"]);
    }

    #[test]
    fn turning_direct_return_on_or_off_resets_connections_also_under_a_new_name() {
        let (proxied, mut direct) = (config(2, 1), config(2, 1));
        direct.services[1].direct_return = true;
        assert_eq!([resets(&proxied, &direct), resets(&direct, &proxied)], [["w1"], ["w1"]]);
        direct.services[1].name = "renamed".to_owned();
        assert_eq!(resets(&proxied, &direct), ["renamed"]);
        assert!(resets(&direct, &direct).is_empty() && resets(&config(1, 1), &direct).is_empty());
    }

    fn site(keys: &str, directory: &str) -> ClusterConfig {
        let acme = format!("[[acme]]\ndirectory = '{directory}'");
        let text = format!("[[site]]\nlisten = ['10.0.0.1:443']\nservers = ['10.1.0.1:80']\n{keys}\n{acme}");
        parse_cluster(&text, "c.toml").unwrap()
    }

    #[test]
    fn another_authority_for_certificates_in_use_is_a_side_effect_unless_it_follows_a_trial() {
        let of = |directory| site("names = ['a.test']", directory);
        let by = |directory: &str| Issuers::from([("a.test".to_owned(), directory.to_owned())]);
        let (one, other) = ("https://ca.test/", "https://other.test/");
        let effect = "would replace the certificates that ca.test has issued for a.test";
        assert_eq!(side_effects(&of(one), &of(other), &by(one)), [format!("other.test {effect}")]);
        let trial = of(LETS_ENCRYPT_STAGING);
        assert_eq!(
            side_effects(&of(one), &trial, &by(one)),
            [format!("the cluster's own authority {effect}")]
        );
        assert!(side_effects(&trial, &of(one), &by(LETS_ENCRYPT_STAGING)).is_empty());
        assert!(side_effects(&of(one), &of(other), &Issuers::new()).is_empty(), "nothing was issued");
        assert!(
            side_effects(&of(one), &of(other), &by(other)).is_empty(),
            "the second authority has issued it"
        );
    }

    #[test]
    fn a_new_first_name_of_a_site_is_a_side_effect_unless_the_site_keeps_its_name() {
        let effects = |keys| {
            side_effects(
                &site("names = ['a.test']", "https://a/"),
                &site(keys, "https://a/"),
                &Issuers::new(),
            )
        };
        assert!(
            effects("names = ['b.test', 'a.test']")[0].starts_with("site a.test would be renamed to b.test")
        );
        for keys in [
            "names = ['a.test', 'b.test']",
            "names = ['b.test', 'a.test']\nname = 'a.test'",
            "names = ['b.test']",
        ] {
            assert_eq!(effects(keys), [""; 0], "{keys}");
        }
    }

    #[test]
    fn a_renamed_virtual_address_does_not_count_as_removed() {
        let vips = |name: &str, network: u8| {
            let vip =
                |id| format!("[[vip]]\nname = '{name}{id}'\nid = {id}\naddress = '10.0.{network}.{id}'\n");
            parse_cluster(&(vip(1) + &vip(2)), "c.toml").unwrap()
        };
        assert!(
            messages(&vips("a", 0), &vips("b", 0)).is_empty()
                && messages(&vips("a", 0), &vips("a", 1)).is_empty()
        );
        assert_eq!(messages(&vips("a", 0), &vips("b", 1)), ["2 of 2 virtual addresses"]);
    }

    #[test]
    fn an_empty_file_removes_everything_and_must_be_forced() {
        assert_eq!(messages(&config(1, 1), &ClusterConfig::default()), ["1 of 1 services", "1 of 1 servers"]);
        assert!(messages(&ClusterConfig::default(), &ClusterConfig::default()).is_empty());
    }

    #[test]
    fn a_server_that_gets_a_host_name_does_not_count_as_removed() {
        let (addresses, mut names) = (config(1, 4), config(1, 4));
        for (server, name) in names.services[0].servers.iter_mut().zip(["a", "b", "c", "d"]) {
            server.address = Endpoint::Named(HostName { name: name.to_owned(), port: Some(80) });
        }
        assert!(messages(&addresses, &names).is_empty() && messages(&names, &addresses).is_empty());
        names.services[0].servers.truncate(1);
        assert_eq!(messages(&addresses, &names), ["3 of 4 servers"]);
    }

    #[test]
    fn another_port_is_no_removal_but_fewer_ports_are() {
        let with = |servers: &str| {
            parse_cluster(&format!("[[site]]\nnames = ['a.test']\nservers = [{servers}]"), "c").unwrap()
        };
        assert!(
            messages(&with("'10.0.0.1:1', '10.0.0.2:1'"), &with("'10.0.0.1:2', '10.0.0.2:2'")).is_empty()
        );
        let three = with("'10.0.0.1:1', '10.0.0.1:2', '10.0.0.1:3'");
        assert_eq!(messages(&three, &with("'10.0.0.1:1'")), ["2 of 3 servers"]);
    }

    #[test]
    fn a_server_that_moves_to_another_service_does_not_count_as_removed() {
        let mut after = config(1, 3);
        after.services[0].name = "other".to_owned();
        after.services[0].servers.iter_mut().for_each(|server| server.name.push('x'));
        assert!(messages(&config(1, 3), &after).is_empty());
    }
}
