//! Makes the drafts valid, each by itself and against each other, and prints them.

mod certificates;
mod first_match;
mod hashed_names;
mod inner_hops;
mod mistakes;
mod old_defaults;
pub(crate) mod outcome;
pub(crate) mod summary;

use cygnet_config::model::ClusterConfig;
use cygnet_config::{
    CLUSTER_FILE, NODE_FILE, Problem, SERVERS_IN_ALL_MAX, SERVICES_MAX, check_against_node, locate_all,
    mistyped_addresses, parse_cluster, parse_node,
};

use outcome::ImportResult;

use crate::context::Context;
use crate::draft::{Draft, Item, OutputFile, Table};
use crate::input::Error;
use crate::input::files::hidden_by_unit;
use crate::output::render::{self, Itemized};
use crate::output::{defaults, parts};
use crate::pair::Node;
use crate::protection;
use crate::prune::{Parsed, prune};

pub(crate) fn finish(context: Context, mut nodes: Vec<Node>) -> Result<ImportResult, Error> {
    let Context { files, mut notes, mut draft, .. } = context;
    files.excess.clone().map_or(Ok(()), Err)?;
    check_limits(&draft.cluster)?;
    for node in &mut nodes {
        prune(&mut node.table, &mut notes, |text| parse_node(text, NODE_FILE).err().unwrap_or_default())?;
    }
    let node_texts: Vec<_> = nodes.iter().map(|node| Itemized::of(&node.table).text).collect();
    old_defaults::write(&mut draft.cluster);
    draft.counters.share(&mut draft.cluster, &mut notes);
    inner_hops::resolve(&mut draft.cluster);
    hashed_names::align(&mut draft.cluster);
    protection::close_lost_gates(&mut draft.cluster, &mut notes);
    protection::keep_letter_case(&mut draft.cluster, &mut notes);
    let planned = [draft.cluster.tables("service"), draft.cluster.tables("site"), &draft.left_out].concat();
    loop {
        prune(&mut draft.cluster, &mut notes, |cluster| cluster_problems(cluster, &node_texts))?;
        if !protection::close_fallbacks(&planned, &mut draft.cluster, &mut notes) {
            break;
        }
    }
    let mut parsed = Parsed::of(&draft.cluster)?;
    for node in &mut nodes {
        prune(&mut node.table, &mut notes, |node| node_problems(&parsed.model, node, NODE_FILE, node))?;
        node.table.for_each_source(&mut |directive| notes.translated(directive));
    }
    draft.cluster.for_each_source(&mut |directive| notes.translated(directive));
    if first_match::keep(&mut draft.cluster, &parsed.model) {
        parsed = Parsed::of(&draft.cluster)?;
    }
    mistakes::check(&mut draft.cluster, parsed, &files, &mut notes)?;
    certificates::check(&mut draft, &files, &mut notes);
    add_socket_steps(&mut draft);
    let sites = summary::summarize(&planned, &draft.cluster, &notes);
    defaults::extract(&mut draft.cluster);

    let print = |path: &str, table: &Table| {
        OutputFile::new(path, render::readable(table, &notes), table.has_secret())
    };
    let mut files = parts::print(&mut draft, &files, &notes);
    files.extend(nodes.iter().map(|node| print(&format!("{}/node.toml", node.name), &node.table)));
    files.append(&mut draft.files);
    let (virtual_addresses, services) = (draft.cluster.tables("vip").len(), draft.cluster.services().count());
    Ok(ImportResult { files, virtual_addresses, services, sites, notes: notes.finish(), steps: draft.steps })
}

/// Adds a step for each socket of a server that a node could not reach under its systemd unit.
fn add_socket_steps(draft: &mut Draft) {
    let mut addresses = Vec::new();
    for service in draft.cluster.services() {
        let lists = service.tables("rule").iter().chain([service]).flat_map(|table| table.texts("servers"));
        addresses.extend(lists.chain(service.tables("server").iter().flat_map(|it| it.texts("address"))));
        if let Some(Item::Table(emergency)) = service.item("emergency") {
            addresses.extend(emergency.texts("address"));
        }
    }
    let step = |address: &str| {
        let path = address.strip_prefix("unix:")?;
        let hidden = hidden_by_unit(path)?;
        Some(format!(
            "Move the socket {path} below /run, and correct its path: the systemd unit hides {hidden}."
        ))
    };
    for step in addresses.into_iter().filter_map(step).collect::<Vec<_>>() {
        draft.step(step);
    }
}

/// Refuses a draft that no pruning would bring within the limits of a cluster.
fn check_limits(cluster: &Table) -> Result<(), Error> {
    let servers = cluster.services().map(|it| it.tables("server").len() + it.texts("servers").len()).sum();
    let limits = [
        (cluster.services().count(), "services and sites", SERVICES_MAX),
        (servers, "servers", SERVERS_IN_ALL_MAX),
    ];
    let Some((count, what, limit)) = limits.into_iter().find(|(count, _, limit)| count > limit) else {
        return Ok(());
    };
    let what = format!("the files need {count} {what}, and a cluster has at most {limit}");
    Err(Error::new(what, "split them over several clusters"))
}

/// The problems that `config check` would find in the cluster file.
fn cluster_problems(text: &str, node_texts: &[String]) -> Vec<Problem> {
    let cluster = match parse_cluster(text, CLUSTER_FILE) {
        Ok(cluster) => cluster,
        Err(problems) => return problems,
    };
    let mut problems = mistyped_addresses(&cluster, text, CLUSTER_FILE);
    for node_text in node_texts {
        problems.extend(node_problems(&cluster, node_text, CLUSTER_FILE, text));
    }
    problems
}

/// The problems that a node has with the cluster, as far as they lie in `file`, which has this `text`.
fn node_problems(cluster: &ClusterConfig, node_text: &str, file: &str, text: &str) -> Vec<Problem> {
    let mut found =
        parse_node(node_text, NODE_FILE).map_or_else(|it| it, |node| check_against_node(&node, cluster));
    found.retain(|problem| problem.file == file);
    locate_all(&mut found, file, file, text);
    found
}
