//! Drafts the node files, with each node's name and address as far as they can be found.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{PRIORITY_MAX, Pair, Router, Sourced, Vip};
use crate::context::Context;
use crate::draft::names::Names;
use crate::draft::{Item, Table, Value};
use crate::input::Sources;

/// The usual port for the traffic between nodes.
const CLUSTER_PORT: u16 = 7300;

/// The draft of a node file.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) table: Table,
}

/// Drafts a file for each machine, and for a second node if only one machine's VRRP or CARP is known. Sets the unicast peers of
/// the virtual addresses, which need the nodes' addresses.
pub(super) fn files(pair: &mut Pair, sources: &Sources, context: &mut Context) -> Vec<Node> {
    let count =
        pair.machine_names.len().max(sources.members.len()).max(if pair.vips.is_empty() { 1 } else { 2 });
    let addresses = own_addresses(pair, count, sources, &context.virtual_addresses);
    for vip in &mut pair.vips {
        set_peers(vip, &addresses, context);
    }
    note_fixed_listeners(context);
    let port = free_port(&context.draft.cluster);
    let mut placeholders = (1..=254).map(|host| IpAddr::from(Ipv4Addr::new(192, 0, 2, host)));
    let (mut nodes, mut unknown) = (Vec::new(), Vec::new());
    for (index, (name, address)) in names(pair, count, sources).into_iter().zip(&addresses).enumerate() {
        let mut table = Table::default();
        table.set("name", &name, None);
        add_routers(&pair.vips, index, &mut table, context);
        table.items.extend(context.draft.node.items.iter().cloned());
        let ip = address.as_ref().map(|it| it.value).or_else(|| {
            unknown.push(format!("{name}/node.toml"));
            placeholders.find(|it| !context.virtual_addresses.contains(it))
        });
        let mut cluster = Table::default();
        cluster.set("name", "cygnet", None);
        let at = SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port);
        cluster.set("address", at, address.as_ref().and_then(|it| it.source));
        table.items.insert(0, ("cluster".to_owned(), Item::Table(cluster)));
        if index >= pair.machine_names.len() && !pair.vips.is_empty() {
            context.draft.step(format!(
                "Check the interface and priority in {name}/node.toml, which are guessed, or import again with the files of both nodes."
            ));
        }
        nodes.push(Node { name, table });
    }
    if !unknown.is_empty() {
        context.draft.step(format!(
            "Replace the example `address` in {} by the node's own, or import again with --member NAME=ADDRESS for each node.",
            unknown.join(" and ")
        ));
    }
    nodes
}

fn names(pair: &Pair, count: usize, sources: &Sources) -> Vec<String> {
    let mut names = Names::default();
    let name = |index: usize| {
        let given = sources.members.get(index).map(|(name, _)| name.clone());
        let host = sources.host.as_ref().filter(|_| index == 0).map(|host| host.name.clone());
        given.or_else(|| pair.machine_names.get(index)?.clone()).or(host)
    };
    let known: Vec<_> = (0..count).map(|index| name(index).map(|name| names.unique(&name))).collect();
    let mut spare =
        (1..).map(|number| format!("lb{number}")).filter(|name| !known.contains(&Some(name.clone())));
    let mut spare_after = |index: usize| {
        let wanted = format!("lb{}", index + 1);
        if known.contains(&Some(wanted.clone())) { spare.next().unwrap_or(wanted) } else { wanted }
    };
    known
        .iter()
        .enumerate()
        .map(|(index, name)| name.clone().unwrap_or_else(|| names.unique(&spare_after(index))))
        .collect()
}

/// Each node's own address: from the command line, from its own file, from this machine, or from the other node's list of peers.
fn own_addresses(
    pair: &Pair,
    count: usize,
    sources: &Sources,
    virtual_addresses: &[IpAddr],
) -> Vec<Option<Sourced<IpAddr>>> {
    let is_usable = |address: &IpAddr| {
        let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
        !is_link_local
            && !address.is_loopback()
            && !address.is_unspecified()
            && !virtual_addresses.contains(address)
    };
    let routers = |index: usize| pair.vips.iter().filter_map(move |vip| vip.routers.get(index)?.as_ref());
    let plain = |value| Sourced { value, source: None };
    let direct = |index: usize| {
        let given = sources.members.get(index).map(|(_, address)| plain(*address));
        let in_file =
            || routers(index).filter_map(|it| it.own_address.clone()).find(|it| is_usable(&it.value));
        let of_host = || {
            let (host, interface) = (
                sources.host.as_ref().filter(|_| index == 0)?,
                routers(0).next().map(|it| &it.interface.value),
            );
            let on_interface =
                host.addresses.iter().filter(|(name, _)| interface.is_none_or(|it| it == name));
            on_interface.map(|(_, address)| *address).filter(is_usable).min_by_key(IpAddr::is_ipv6).map(plain)
        };
        given.or_else(in_file).or_else(of_host)
    };
    let mut addresses: Vec<_> = (0..count).map(direct).collect();
    if count == 2 {
        for index in 0..2 {
            let other = addresses[1 - index].as_ref().map(|it| it.value);
            let peers = routers(1 - index).map(|router| &router.peers).find(|peers| !peers.is_empty());
            let peers: Vec<_> = peers
                .into_iter()
                .flatten()
                .filter(|it| Some(it.value) != other && is_usable(&it.value))
                .collect();
            if let (None, [only]) = (&addresses[index], &peers[..]) {
                addresses[index] = Some((*only).clone());
            }
        }
    }
    addresses
}

/// All nodes share one list, so it has the peers and the source address of each.
fn set_peers(vip: &mut Vip, own_addresses: &[Option<Sourced<IpAddr>>], context: &mut Context) {
    let routers = || vip.routers.iter().flatten();
    let listed: Vec<_> = routers().flat_map(|router| &router.peers).collect();
    let Some(first) = listed.first() else { return };
    let mut peers: Vec<_> =
        listed.iter().copied().chain(routers().flat_map(|it| &it.own_address)).map(|it| it.value).collect();
    peers.sort();
    peers.dedup();
    if peers.len() < own_addresses.len() {
        // Only in the election's own network is a node's address for the cluster the source of its advertisements.
        let known: Vec<_> = own_addresses.iter().flatten().map(|it| it.value).collect();
        if peers.iter().all(|peer| known.contains(peer)) {
            peers = known;
        }
    }
    if let (true, Some(source)) = (peers.len() < own_addresses.len(), first.source) {
        context.notes.different(
            source,
            "`peers` lacks the address of a node, which gets no advertisements until you add it",
        );
        context
            .draft
            .step(format!("Add the address of each node to `peers` of the virtual address {}.", vip.name));
    }
    let sources: Vec<_> = listed.iter().filter_map(|peer| peer.source).collect();
    vip.table.set("peers", peers, sources);
}

/// Adds the interface and priority of the first router at the top, and the deviations of the others as `[vip.NAME]`.
fn add_routers(vips: &[Vip], node: usize, table: &mut Table, context: &mut Context) {
    let mut overrides = Table::default();
    for vip in vips {
        let Some(mut router) = vip.routers.get(node).cloned().flatten().or_else(|| guess(vip)) else {
            continue;
        };
        if !is_interface_name(&router.interface.value) {
            let subject = router.interface.source.unwrap_or(router.source);
            context.notes.different(subject, "the node file needs the name of an interface, and says eth0");
            router.interface = Sourced { value: "eth0".to_owned(), source: None };
        }
        let mut own = Table::default();
        let Router { interface, priority, local, .. } = router;
        for (key, value, source) in [
            ("interface", Value::from(interface.value), interface.source),
            ("priority", priority.value.into(), priority.source),
        ] {
            match table.get(key) {
                None => _ = table.set(key, value, source),
                Some(general) if *general != value => _ = own.set(key, value, source),
                Some(_) => {}
            }
        }
        own.items.extend(local.items);
        if !own.items.is_empty() {
            overrides.set_table(&vip.name, own);
        }
    }
    if !overrides.items.is_empty() {
        table.set_table("vip", overrides);
    }
}

fn is_interface_name(name: &str) -> bool {
    (1..=cygnet_config::INTERFACE_BYTES_MAX).contains(&name.len())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "_.-@".contains(it))
}

/// The router of a node without a file. A known node that looks like the standby keeps that role. The priorities differ by
/// one, so that any weight that keepalived takes off reverses their order.
fn guess(vip: &Vip) -> Option<Router> {
    let mut router = vip.routers.iter().flatten().min_by_key(|router| router.priority.value)?.clone();
    let known = router.priority.value;
    let is_standby = vip.routers.len() == 1 && router.is_standby;
    let value =
        if is_standby { known.saturating_add(1).min(PRIORITY_MAX) } else { known.saturating_sub(1).max(1) };
    router.priority = Sourced { value, source: None };
    Some(router)
}

fn listeners(service: &Table) -> Vec<SocketAddr> {
    let Some(Value::List(all)) = service.get("listen") else { return Vec::new() };
    all.iter().filter_map(|at| at.as_str()?.parse().ok()).collect()
}

/// The services, sites and the page.
fn services(cluster: &Table) -> impl Iterator<Item = &Table> {
    let page = if let Some(Item::Table(page)) = cluster.item("page") { Some(page) } else { None };
    cluster.tables("service").iter().chain(cluster.tables("site")).chain(page)
}

fn free_port(cluster: &Table) -> u16 {
    let taken: Vec<_> = services(cluster).flat_map(listeners).map(|at| at.port()).collect();
    (CLUSTER_PORT..u16::MAX).find(|port| !taken.contains(port)).unwrap_or(CLUSTER_PORT)
}

/// Each machine had its own proxy file, which could name its own address. Now all nodes share one.
fn note_fixed_listeners(context: &mut Context) {
    let Context { draft, notes, virtual_addresses, .. } = context;
    let is_fixed = |ip: IpAddr| !ip.is_unspecified() && !ip.is_loopback() && !virtual_addresses.contains(&ip);
    for service in services(&draft.cluster).filter(|_| !virtual_addresses.is_empty()) {
        let sources = match service.item("listen") {
            Some(Item::Value(_, sources)) if !sources.is_empty() => sources,
            _ => &service.sources,
        };
        let listeners = listeners(service);
        for (index, at) in listeners.iter().enumerate().filter(|(_, at)| is_fixed(at.ip())) {
            let Some(source) = sources.get(if sources.len() == listeners.len() { index } else { 0 }) else {
                continue;
            };
            let how = format!("{} is no virtual address, so only a node that has it serves there", at.ip());
            notes.different(*source, how);
        }
    }
}
