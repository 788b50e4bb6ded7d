//! Reads the `keepalived.conf` of each node.
//!
//! [`read`] yields the virtual routers, which the pair needs first. [`complete`] translates the rest, once the virtual addresses
//! have their names and the proxy's services are known.

mod addresses;
mod checker;
mod hooks;
mod instance;
mod keywords;
mod lines;
mod script;
mod tree;
mod virtual_server;
mod weights;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use cygnet_config::{MEMBERS_MAX, SERVICES_MAX, VIPS_MAX};

use script::Proxies;
use tree::Statement;

use crate::context::Context;
use crate::draft::{Table, Value, same_values};
use crate::input::{Error, File, Sources};
use crate::pair::{Machine, Pair, Sourced};
use crate::report::{Notes, Severity};

/// The configuration of one node.
pub(crate) struct Configuration {
    root: Statement,
    /// The statements of all `global_defs` as one block.
    globals: Statement,
}

/// Reads the files. One file with `@host` lines stands for all the nodes that it names.
pub(crate) fn read(
    sources: &Sources,
    context: &mut Context,
) -> Result<(Vec<Configuration>, Vec<Machine>), Error> {
    let (mut configurations, mut machines) = (Vec::new(), Vec::new());
    let nodes = nodes(sources, context)?;
    let ids: HashSet<_> = nodes.iter().filter_map(|(_, id)| id.as_deref()).collect();
    for (file, id) in &nodes {
        let expanded = lines::expand(file, id.as_deref(), &sources.environment, context)?;
        let notes = &mut context.notes;
        for (at, host) in &expanded.conditions {
            let directive = notes.directive(at, &format!("@{host}"));
            let verdict = if ids.contains(&**host) { Severity::Translated } else { Severity::NotNeeded };
            notes.remark(directive, verdict, "no node has this name");
        }
        let whole = notes.directive(&file.at(0), "keepalived.conf");
        notes.translated(whole);
        let root = tree::parse(&expanded.lines, whole, notes)?;
        for (keyword, limit) in [("vrrp_instance", VIPS_MAX), ("virtual_server", SERVICES_MAX)] {
            if let Some(surplus) = root.all(keyword).nth(limit) {
                let at = notes.position(surplus.directive);
                return Err(Error::at(
                    at,
                    format!("more than {limit} of `{keyword}`"),
                    "split them over several clusters",
                ));
            }
        }
        let block = root.entries("global_defs", notes).into_iter().cloned().collect();
        let globals = Statement::with_block(whole, block);
        let routers = root.all("vrrp_instance").filter_map(|it| instance::translate(it, &globals, context));
        let mut machine = Machine { name: id.clone(), routers: routers.collect() };
        join_groups(&root, &mut machine, &mut context.notes);
        for router in &mut machine.routers {
            weights::add(&root, router, &mut context.notes);
        }
        machines.push(machine);
        configurations.push(Configuration { root, globals });
    }
    Ok((configurations, machines))
}

/// The file and configuration ID of each node.
fn nodes<'s>(sources: &'s Sources, context: &mut Context) -> Result<Vec<(&'s File, Option<String>)>, Error> {
    let mut nodes = Vec::new();
    let mut taken: Vec<String> = Vec::new();
    for (index, file) in sources.keepalived.iter().enumerate() {
        let mut scratch = Context::new(&sources.root);
        let conditions = lines::expand(file, None, &sources.environment, &mut scratch)?.conditions;
        let mut hosts: Vec<String> = Vec::new();
        for (_, host) in conditions {
            if !hosts.contains(&host) && !taken.contains(&host) && hosts.len() <= MEMBERS_MAX {
                hosts.push(host);
            }
        }
        let own = sources.host.as_ref().map(|host| &host.name).filter(|_| index == 0);
        let given: Vec<_> = sources.members.iter().map(|(name, _)| name.clone()).collect();
        let is_shared = sources.keepalived.len() == 1 && !hosts.is_empty();
        if given.iter().any(|name| hosts.contains(name)) {
            hosts = if is_shared { given } else { given.get(index).cloned().into_iter().collect() };
        } else if let Some(own) = own.filter(|_| !hosts.is_empty()) {
            hosts.retain(|host| host != own);
            hosts.insert(0, own.clone());
        }
        if is_shared {
            // With one name, the other node is the one for which `@^name` holds.
            let unnamed = (hosts.len() == 1).then_some((file, None));
            nodes.extend(hosts.into_iter().map(|host| (file, Some(host))).chain(unnamed));
        } else {
            let host = hosts.into_iter().next();
            if let Some(host) = host.as_ref().filter(|_| sources.members.is_empty()) {
                context.draft.step(format!(
                    "Check that {} is the file of {host}; --member names the nodes.",
                    file.name
                ));
            }
            taken.extend(host.clone());
            nodes.push((file, host));
        }
    }
    if nodes.len() > MEMBERS_MAX {
        let what = format!("keepalived's files describe more than {MEMBERS_MAX} nodes");
        return Err(Error::new(what, "pass one file for each node, and name the nodes with --member"));
    }
    Ok(nodes)
}

fn join_groups(root: &Statement, machine: &mut Machine, notes: &mut Notes) {
    for group in root.all("vrrp_sync_group") {
        let entries = group.entries("group", notes);
        entries.iter().for_each(|entry| notes.translated(entry.directive));
        let names: HashSet<_> = entries.iter().flat_map(|entry| entry.words.words_from(0)).collect();
        notes.not_needed(group.directive, "a group needs two instances");
        let mut members: Vec<_> = machine
            .routers
            .iter_mut()
            .filter(|router| names.contains(&router.name) && router.group.is_none())
            .collect();
        let is_group = members.len() > 1;
        for router in &mut members {
            addresses::track_interfaces(group, router, notes);
            if is_group {
                notes.translated(group.directive);
                router.group =
                    Some(Sourced { value: group.word(1).to_owned(), source: Some(group.directive) });
            }
        }
    }
}

/// Translates scripts, hooks and virtual servers, and gives all remaining statements their verdict.
pub(crate) fn complete(
    configurations: &[Configuration],
    sources: &Sources,
    pair: &mut Pair,
    context: &mut Context,
) {
    let proxies = Proxies(sources);
    // The nodes that have a check, by address.
    let mut checking: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    for (node, Configuration { root, globals }) in configurations.iter().enumerate() {
        let mut owners: BTreeMap<usize, Vec<&Statement>> = BTreeMap::new();
        for owner in root.all("vrrp_instance vrrp_sync_group") {
            let vip = match owner.keyword() {
                "vrrp_instance" => pair.vip_of(node, owner.word(1)),
                _ => {
                    let mut members =
                        owner.all("group").flat_map(|it| &it.block).flat_map(|it| it.words.peek());
                    members.find_map(|member| pair.vip_of(node, member))
                }
            };
            let Some(vip) = vip else {
                if owner.keyword() == "vrrp_sync_group" {
                    owner.judge(Severity::NotNeeded, "the group has no instance", &mut context.notes);
                }
                continue;
            };
            owners.entry(vip).or_default().push(owner);
            for hook in hooks::notify(owner, &pair.vips[vip].name, &proxies, context) {
                pair.add_hook(hook);
            }
        }
        for (vip, owners) in owners {
            if let Some(check) = script::translate(&owners, root, &proxies, context) {
                add_check(&mut pair.vips[vip].table, check, &mut context.notes);
                checking.entry(vip).or_default().insert(node);
            }
        }
        if let Some(hook) = hooks::mail(root, globals, &mut context.notes) {
            pair.add_hook(hook);
        }
    }
    for (vip, _) in checking.into_iter().filter(|(_, nodes)| nodes.len() < configurations.len()) {
        drop_check(&mut pair.vips[vip].table, &mut context.notes);
    }
    virtual_servers(configurations, pair, context);
    for Configuration { root, .. } in configurations {
        for unused in root.all("vrrp_script vrrp_track_process virtual_server_group") {
            if !context.notes.has_verdict(unused.directive) {
                unused.judge(Severity::NotNeeded, "nothing refers to it", &mut context.notes);
            }
        }
        keywords::judge_remaining(root, &mut context.notes);
    }
}

/// All nodes share the check of an address, so one node's script never replaces another's.
fn add_check(vip: &mut Table, check: Table, notes: &mut Notes) {
    match vip.table_mut("check") {
        None => _ = vip.set_table("check", check),
        Some(first) if same_values(first, &check) => {}
        Some(_) => {
            let consequence = "an address has one check for all nodes, which is that of an earlier script";
            check.sources.iter().for_each(|source| notes.lost(*source, consequence));
        }
    }
}

/// Removes a check that only some nodes had. On the others it might never pass.
fn drop_check(vip: &mut Table, notes: &mut Notes) {
    let consequence = "not every node tracks this script, and a check would apply to all, so the address no longer follows it";
    for source in vip.table_mut("check").iter().flat_map(|check| &check.sources) {
        notes.lost(*source, consequence);
    }
    vip.remove("check");
}

fn virtual_servers(configurations: &[Configuration], pair: &Pair, context: &mut Context) {
    let mut services: Vec<Table> = Vec::new();
    for Configuration { root, .. } in configurations {
        for server in root.all("virtual_server") {
            let Some(service) = virtual_server::translate(server, root, &pair.vips, context) else {
                continue;
            };
            let is_same =
                |other: &&Table| ["listen", "transport"].iter().all(|key| other.get(key) == service.get(key));
            match services.iter().find(is_same) {
                None => services.push(service),
                Some(first) if same_values(first, &service) => {}
                Some(_) => context.notes.lost(
                    server.directive,
                    "differs from the first one with this address, which all nodes now use",
                ),
            }
        }
    }
    for mut service in services {
        let name = context
            .draft
            .service_names
            .unique(service.get("name").and_then(Value::as_str).unwrap_or_default());
        service.set("name", name, None);
        context.draft.cluster.push("service", service);
    }
}
