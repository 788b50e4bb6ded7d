//! Keeps the clients of a service that is left out from reaching another one, by a wildcard address or a wildcard name.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;

use cygnet_config::host_patterns;
use cygnet_config::model::PortRange;

use super::{SERVICES, add_list, close, is_closed, note_closed, refusal};
use crate::draft::names::precedence;
use crate::draft::{Item, Table, Value, same_values};
use crate::report::Notes;

/// The services and sites of the draft, by their listening addresses.
#[derive(Default)]
struct Listeners {
    addresses: HashSet<SocketAddr>,
    /// The kind and index of the open services on a wildcard address, by its port and whether it is IPv4.
    wildcards: HashMap<(u16, bool), Vec<(&'static str, usize)>>,
    /// The index of the site that has a name.
    sites: HashMap<(SocketAddr, String), usize>,
    /// The names with a wildcard, each with the index of its site.
    patterns: HashMap<SocketAddr, Vec<(String, usize)>>,
}

impl Listeners {
    fn of(cluster: &Table) -> Self {
        let mut all = Self::default();
        for kind in SERVICES {
            for (index, service) in cluster.tables(kind).iter().enumerate() {
                for address in addresses(service) {
                    all.addresses.insert(address);
                    if address.ip().is_unspecified() && !is_closed(service) {
                        all.wildcards
                            .entry((address.port(), address.is_ipv4()))
                            .or_default()
                            .push((kind, index));
                    }
                    for name in service.texts("names") {
                        all.sites.insert((address, name.to_owned()), index);
                        if name.contains('*') {
                            all.patterns.entry(address).or_default().push((name.to_owned(), index));
                        }
                    }
                }
            }
        }
        all
    }
}

/// `planned` are the services and sites that the old proxy had. Returns whether the draft has changed.
pub(crate) fn close_fallbacks(planned: &[Table], cluster: &mut Table, notes: &mut Notes) -> bool {
    let (mut listeners, mut has_changed) = (Listeners::of(cluster), false);
    for service in planned {
        for address in addresses(service) {
            has_changed |= close_wildcard_address(service, address, &mut listeners, cluster, notes);
            has_changed |= refuse_names(service, address, &listeners, cluster, notes);
        }
    }
    has_changed
}

fn addresses(service: &Table) -> Vec<SocketAddr> {
    service
        .texts("listen")
        .iter()
        .filter_map(|address| address.parse().ok())
        .flat_map(PortRange::addresses)
        .collect()
}

fn keeps_clients_out(service: &Table) -> bool {
    ["clients", "client_rate", "http", "route", "tls"].iter().any(|key| service.item(key).is_some())
}

fn close_wildcard_address(
    lost: &Table,
    address: SocketAddr,
    listeners: &mut Listeners,
    cluster: &mut Table,
    notes: &mut Notes,
) -> bool {
    if !keeps_clients_out(lost) || listeners.addresses.contains(&address) {
        return false;
    }
    let Some(wildcards) = listeners.wildcards.get_mut(&(address.port(), address.is_ipv4())) else {
        return false;
    };
    let mut has_changed = false;
    wildcards.retain(|(kind, index)| {
        let other = &mut cluster.tables_mut(kind)[*index];
        if other.name() != lost.name() && !is_closed(other) {
            close(other);
            has_changed = true;
            let cause = format!("a wildcard would get the clients of {address}");
            lost.sources.iter().for_each(|source| note_closed(*source, other.name(), &cause, notes));
        }
        !is_closed(other)
    });
    if has_changed {
        add_list(cluster);
    }
    has_changed
}

fn refuse_names(
    lost: &Table,
    address: SocketAddr,
    listeners: &Listeners,
    cluster: &mut Table,
    notes: &mut Notes,
) -> bool {
    let site_of = |name: String| listeners.sites.get(&(address, name)).copied();
    let mut by_site = BTreeMap::<_, Vec<_>>::new();
    for orphan in lost.texts("names").into_iter().filter(|name| site_of((*name).to_owned()).is_none()) {
        for (pattern, index) in listeners.patterns.get(&address).into_iter().flatten() {
            if precedence(pattern) > precedence(orphan) && host_patterns::overlap(pattern, orphan) {
                by_site.entry(*index).or_default().push(orphan);
            }
        }
    }
    let mut has_changed = false;
    for (index, covered) in by_site {
        let site = &mut cluster.tables_mut("site")[index];
        let mut own = site.texts("names");
        own.retain(|name| {
            !name.contains('*') && covered.iter().any(|orphan| host_patterns::includes(orphan, name))
        });
        let mut rule = refusal(Table::new(lost.sources.clone()).set("host", covered, None));
        if !own.is_empty() {
            rule.set("unless", Value::map([("host", own)]), None);
        }
        match site.item_mut("rule") {
            Some(Item::Tables(rules)) if rules.iter().any(|known| same_values(known, &rule)) => continue,
            Some(Item::Tables(rules)) => rules.insert(0, rule),
            _ => _ = site.push("rule", rule),
        }
        has_changed = true;
        let message = format!("{} refuses these names, which its wildcard would take", site.name());
        lost.sources.iter().for_each(|source| notes.closed(*source, &message));
    }
    has_changed
}
