//! Finds the routers of different machines that share an election, and settles their differences.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::{Machine, PRIORITY_MAX, Router, Vip};
use crate::draft::names::Names;
use crate::draft::{Table, same_item, same_values};
use crate::report::Notes;

/// The first machine's settings prevail.
pub(super) fn vips(machines: Vec<Machine>, notes: &mut Notes) -> Vec<Vip> {
    let count = machines.len();
    let mut elections: Vec<Vec<Option<Router>>> = Vec::new();
    for (index, machine) in machines.into_iter().enumerate() {
        for router in machine.routers {
            let matches = |other: &Router| {
                other.addresses.iter().any(|address| router.addresses.contains(address))
                    || (other.id == router.id && other.name == router.name)
            };
            let found =
                elections.iter().position(|it| it[index].is_none() && it.iter().flatten().any(matches));
            let position = found.unwrap_or_else(|| {
                elections.push(vec![None; count]);
                elections.len() - 1
            });
            elections[position][index] = Some(router);
        }
    }
    let mut names = Names::default();
    let mut vips: Vec<_> =
        elections.into_iter().filter_map(|routers| vip(routers, &mut names, notes)).collect();
    align_groups(&mut vips, notes);
    for vip in &mut vips {
        if let Some(preferred) = preferred(&vip.routers) {
            vip.table.items.extend(preferred.preemption.items.iter().cloned());
        }
    }
    vips
}

/// The router with the highest priority; among equals the first.
fn preferred(routers: &[Option<Router>]) -> Option<&Router> {
    routers.iter().flatten().min_by_key(|router| Reverse(router.priority.value))
}

fn vip(mut routers: Vec<Option<Router>>, names: &mut Names, notes: &mut Notes) -> Option<Vip> {
    lower_owner(&mut routers, notes);
    let first = routers.iter().flatten().next()?;
    let name = names.unique(&first.name);
    let mut table = Table::new(routers.iter().flatten().map(|router| router.source));
    table.set("name", &name, None).items.extend(first.shared.items.iter().cloned());
    if routers.iter().any(Option::is_none) {
        notes.different(
            first.source,
            "not every node's file has this address, but now every node can hold it",
        );
    }
    let preemption = &preferred(&routers)?.preemption;
    for router in routers.iter().flatten() {
        let keys = first.shared.items.iter().chain(&router.shared.items).map(|(key, _)| key);
        for key in keys.filter(|key| !same_item(first.shared.item(key), router.shared.item(key))) {
            notes.different(
                router.source,
                format!("the nodes' files disagree on `{key}`; the first one counts"),
            );
        }
        if same_values(&router.preemption, preemption) {
            router.preemption.for_each_source(&mut |source| notes.translated(source));
        } else {
            let how = "all nodes now preempt as the one with the highest priority does";
            router.preemption.for_each_source(&mut |source| notes.different(source, how));
        }
    }
    let (addresses, has_virtual_mac) = (first.addresses.clone(), first.shared.get("virtual_mac").is_some());
    Some(Vip { name, addresses, has_virtual_mac, table, routers })
}

/// People write 255 for "highest", but it means that the address is the machine's own. The order of the machines is kept.
fn lower_owner(routers: &mut [Option<Router>], notes: &mut Notes) {
    let has = |routers: &[Option<Router>], priority| {
        routers.iter().flatten().any(|it| it.priority.value == priority)
    };
    let lowest_moved = (2..=u8::MAX).rev().take_while(|priority| has(routers, *priority)).last();
    for router in routers
        .iter_mut()
        .flatten()
        .filter(|it| lowest_moved.is_some_and(|lowest| it.priority.value >= lowest))
    {
        router.priority.value -= 1;
        let how = format!(
            "the priority is lower by one, because {PRIORITY_MAX} is the highest for an address that moves"
        );
        notes.different(router.priority.source.unwrap_or(router.source), how);
    }
}

/// The members of a sync group need the same priority on each node, and the same preemption.
fn align_groups(vips: &mut [Vip], notes: &mut Notes) {
    let group_of = |vip: &Vip| vip.routers.iter().flatten().find_map(|router| router.group.clone());
    let mut names = Names::default();
    let mut leaders: HashMap<String, (String, Vec<Option<Router>>)> = HashMap::new();
    for vip in vips {
        let Some(group) = group_of(vip) else { continue };
        let (name, leaders) = leaders
            .entry(group.value.clone())
            .or_insert_with(|| (names.unique(&group.value), vip.routers.clone()));
        vip.table.set("sync_group", &*name, group.source);
        let preemption = preferred(leaders).map(|leader| leader.preemption.clone()).unwrap_or_default();
        for (router, leader) in vip.routers.iter_mut().zip(leaders.iter()) {
            let (Some(router), Some(leader)) = (router, leader) else { continue };
            if router.priority.value != leader.priority.value
                || !same_values(&router.preemption, &leader.preemption)
            {
                notes.different(
                    router.source,
                    "gets the priority and preemption of the first address in its sync group",
                );
                router.priority = leader.priority.clone();
            }
            router.preemption = preemption.clone();
        }
    }
}
