//! Keeps the clients of a service that is left out from reaching another one, by a wildcard address or a wildcard name.

use std::net::SocketAddr;

use super::{SERVICES, add_list, close, is_closed, name_of, note_closed, refusal};
use crate::draft::{Item, same_values};
use crate::{Notes, Table};

/// `planned` are the services and sites that the old proxy had. Returns whether the draft has changed.
pub(crate) fn close_fallbacks(planned: &[Table], cluster: &mut Table, notes: &mut Notes) -> bool {
    let mut has_changed = false;
    for service in planned {
        for address in addresses(service) {
            has_changed |= close_wildcard_address(service, address, cluster, notes);
            has_changed |= refuse_names(service, address, cluster, notes);
        }
    }
    has_changed
}

fn addresses(service: &Table) -> Vec<SocketAddr> {
    service.texts("listen").iter().filter_map(|address| address.parse().ok()).collect()
}

fn keeps_clients_out(service: &Table) -> bool {
    ["clients", "client_rate", "http", "route", "tls"].iter().any(|key| service.item(key).is_some())
}

fn close_wildcard_address(lost: &Table, address: SocketAddr, cluster: &mut Table, notes: &mut Notes) -> bool {
    let is_wildcard = |other: &SocketAddr| {
        other.ip().is_unspecified()
            && *other != address
            && (other.port(), other.is_ipv4()) == (address.port(), address.is_ipv4())
    };
    let has_address = |kind: &&str| cluster.tables(kind).iter().any(|it| addresses(it).contains(&address));
    if !keeps_clients_out(lost) || SERVICES.iter().any(has_address) {
        return false;
    }
    let mut has_changed = false;
    for kind in SERVICES {
        for other in cluster.tables_mut(kind) {
            if name_of(other) == name_of(lost)
                || is_closed(other)
                || !addresses(other).iter().any(is_wildcard)
            {
                continue;
            }
            close(other);
            has_changed = true;
            let cause = format!("a wildcard would get the clients of {address}");
            lost.sources.iter().for_each(|source| note_closed(*source, &name_of(other), &cause, notes));
        }
    }
    if has_changed {
        add_list(cluster);
    }
    has_changed
}

fn refuse_names(lost: &Table, address: SocketAddr, cluster: &mut Table, notes: &mut Notes) -> bool {
    let is_there = |site: &Table| addresses(site).contains(&address);
    let mut orphans = lost.texts("names");
    orphans.retain(|name| {
        !cluster.tables("site").iter().any(|site| is_there(site) && site.texts("names").contains(name))
    });
    let mut has_changed = false;
    for site in cluster.tables_mut("site").iter_mut().filter(|site| is_there(site)) {
        let wildcards = site.texts("names");
        let is_covered = |name: &&str| {
            name.split_once('.')
                .is_some_and(|(_, parent)| wildcards.contains(&format!("*.{parent}").as_str()))
        };
        let covered: Vec<&str> = orphans.iter().copied().filter(is_covered).collect();
        if covered.is_empty() {
            continue;
        }
        let rule = refusal(Table::new(lost.sources.clone()).set("host", covered, None));
        match site.item_mut("rule") {
            Some(Item::Tables(rules)) if rules.iter().any(|known| same_values(known, &rule)) => continue,
            Some(Item::Tables(rules)) => rules.insert(0, rule),
            _ => _ = site.push("rule", rule),
        }
        has_changed = true;
        let message = format!("{} refuses these names, which its wildcard would take", name_of(site));
        lost.sources.iter().for_each(|source| notes.closed(*source, &message));
    }
    has_changed
}
