//! Parses and validates the node file.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cygnet_base::limits::{LogLimits, MEMBER_ADDRESSES_MAX};
use toml::de::DeValue;

use super::roles;
use crate::document::locate::FileKind;
use crate::document::section::{Section, UniqueValues, document};
use crate::document::tables;
use crate::keys::{self, CLUSTER, MEMBER, NODE, NODE_VIP, STORAGE, default_node};
use crate::model::{Member, NodeConfig, NodeVip};
use crate::text::bounded;
use crate::text::problem::{Fault, Problem, Report};
use crate::values;

/// Maximum number of voters. Each commit waits for a majority of them.
pub const MEMBERS_MAX: usize = 7;

/// Reads a node file. `file` is its name in messages.
///
/// # Errors
/// Every problem found, in the order of the text.
pub fn parse_node(text: &str, file: &str) -> Result<NodeConfig, Vec<Problem>> {
    if let Some(problem) = bounded::too_large(text, file) {
        return Err(vec![problem]);
    }
    let mut report = Report::new(text, file);
    let config = document(text, &mut report)
        .and_then(|document| node(&Section::root(&document, FileKind::Node), &mut report));
    match config {
        Some(config) if report.is_clean() => Ok(config),
        _ => Err(report.finish()),
    }
}

fn node(root: &Section<'_>, report: &mut Report<'_>) -> Option<NodeConfig> {
    let mut config = default_node();
    let is_valid = tables::read(NODE, root, report, &mut config);
    let (roles, remote) = (roles::roles(root, report), roles::remote(root, report));
    let storage = storage(root, report);
    let per_vip = per_vip(root, report);
    let cluster = cluster(root, report, &config.name);
    let config = NodeConfig {
        per_vip,
        cluster: cluster.name?,
        roles: roles?,
        remote: remote?,
        storage: storage?,
        insecure: cluster.insecure,
        members: cluster.members,
        ..config
    };
    if config.insecure && config.remote.is_some() {
        let what = "a cluster with `insecure` has no certificate authority to issue client certificates";
        root.fault(
            report,
            "remote",
            Fault::new(what, "remove it, or remove `insecure` and create the cluster again"),
        );
    }
    if report.is_clean() && !config.members.iter().any(|member| member.name == config.name) {
        let names: Vec<&str> = config.members.iter().map(|member| member.name.as_str()).collect();
        let remedy = format!("the members are {}: use one of these names, or add a member", names.join(", "));
        root.fault(report, "name", Fault::new(format!("\"{}\" is not a member", config.name), remedy));
    }
    is_valid.then_some(config)
}

/// Reads `[storage]`, whose keys are all optional.
fn storage(root: &Section<'_>, report: &mut Report<'_>) -> Option<LogLimits> {
    let mut limits = LogLimits::default();
    let Some(section) = root.optional_table(report, "storage")? else { return Some(limits) };
    tables::read(STORAGE, &section, report, &mut limits).then_some(limits)
}

fn per_vip(root: &Section<'_>, report: &mut Report<'_>) -> BTreeMap<String, NodeVip> {
    let mut all = BTreeMap::new();
    for (name, section) in root.named_tables(report, "vip") {
        if let Err(fault) = values::name_text(&name) {
            section.fault_here(report, fault);
        }
        if section.has("priority") && section.has("advskew") {
            let what = "`priority` is set too, and both control the same ranking";
            section.fault(report, "advskew", Fault::new(what, "remove one of the two"));
        }
        let mut vip = NodeVip::default();
        if tables::read(NODE_VIP, &section, report, &mut vip) {
            all.insert(name, vip);
        }
    }
    all
}

/// The `[cluster]` section.
#[derive(Default)]
struct Cluster {
    name: Option<String>,
    insecure: bool,
    members: Vec<Member>,
}

fn cluster(root: &Section<'_>, report: &mut Report<'_>, own: &str) -> Cluster {
    let Some(section) = root.table(report, "cluster") else {
        let remedy = "add [cluster] with its name and this node's own address, such as \"10.0.0.1:7300\"";
        root.fault(report, "cluster", Fault::new("missing", remedy));
        return Cluster::default();
    };
    section.refuse_unknown(report, &keys::names(CLUSTER));
    let name = section.required(report, "name", "\"demo\"", values::name);
    let address = section.given(report, "address", addresses).flatten();
    let witness = section.given(report, "witness", values::boolean).flatten().unwrap_or_default();
    let insecure = section.given(report, "insecure", values::boolean).flatten().unwrap_or_default();
    let sections = section.tables(report, "member", "name", MEMBERS_MAX);
    let given = address.is_some();
    if let (Some(address), false) = (address, insecure) {
        if !sections.is_empty() {
            section.fault(report, "member", members_with_address());
        }
        let (address, more) = address;
        let own = Member { id: 1, name: own.to_owned(), address, more, witness, voter: true };
        return Cluster { name, insecure, members: vec![own] };
    }
    if (given || witness) && (insecure || !sections.is_empty()) {
        let key = if given { "address" } else { "witness" };
        let fault = Fault::new(
            "cannot be combined with `insecure` or a list of members",
            "keep it, and remove `insecure` and the list: nodes then join by a token; or write it in the list only",
        );
        section.fault(report, key, fault);
    }
    if sections.is_empty() && !insecure {
        // An invalid address has already been reported.
        if !section.has("address") {
            let remedy =
                "add this node's own address for the other nodes, such as address = \"10.0.0.1:7300\"";
            section.fault(report, "address", Fault::new("missing", remedy));
        }
    } else if sections.is_empty() {
        let fault = Fault::new("no members", "add each node as [[cluster.member]], this one too");
        section.fault(report, "member", fault);
    } else if !insecure {
        section.fault(report, "member", members_without_insecure());
    }
    let members = members(&section, &sections, report);
    Cluster { name, insecure, members }
}

/// Parses one address, or a list with one for each network link. Returns the first and the rest.
fn addresses(value: &DeValue<'_>) -> Result<(SocketAddr, Vec<SocketAddr>), Fault> {
    // Show the cluster port instead of port 80 in the remedies.
    let target = |value| {
        values::target(value)
            .map_err(|fault| Fault::new(fault.what, fault.remedy.replace(":80\"", ":7300\"")))
    };
    let DeValue::Array(elements) = value else { return Ok((target(value)?, Vec::new())) };
    let mut all: Vec<SocketAddr> = Vec::new();
    for element in elements {
        let address = target(element.get_ref())?;
        if all.iter().any(|earlier| earlier.ip() == address.ip()) {
            let what = format!("{} is given twice", address.ip());
            return Err(Fault::new(what, "write one address for each link between the nodes"));
        }
        all.push(address);
    }
    if all.len() > MEMBER_ADDRESSES_MAX {
        let what = format!("{} entries, and {MEMBER_ADDRESSES_MAX} is the limit", all.len());
        return Err(Fault::new(what, "write one address for each link between the nodes"));
    }
    let (first, more) = all.split_first().ok_or_else(|| {
        Fault::new("the list is empty", "write an address with its port, such as \"10.0.0.1:7300\"")
    })?;
    Ok((*first, more.to_vec()))
}

fn members_with_address() -> Fault {
    Fault::new(
        "a list of members cannot be combined with `address`",
        "remove the list: nodes join by `cygnet cluster join`",
    )
}

/// The error for a file that was written before the links were encrypted.
fn members_without_insecure() -> Fault {
    Fault::new(
        "a list of members is only for links without encryption",
        "write this node's own `address` in [cluster] instead, and use `cygnet cluster init` on the first node and \
         `cygnet cluster join` on the others; or add `insecure = true`",
    )
}

fn members(section: &Section<'_>, sections: &[Section<'_>], report: &mut Report<'_>) -> Vec<Member> {
    let mut taken = UniqueValues::default();
    let members: Vec<Member> =
        sections.iter().filter_map(|section| member(section, report, &mut taken)).collect();
    if !members.is_empty() && members.len() == sections.len() && members.iter().all(|member| member.witness) {
        let fault =
            Fault::new("all members are witnesses", "at least one must carry traffic: remove its `witness`");
        section.fault(report, "member", fault);
    }
    members
}

/// Reads one member. `taken` has the IDs, names and addresses of the earlier members.
fn member(section: &Section<'_>, report: &mut Report<'_>, taken: &mut UniqueValues) -> Option<Member> {
    section.refuse_unknown(report, &keys::names(MEMBER));
    let id = section.required(report, "id", "1", |v| values::integer(v, 1..=u64::from(u32::MAX), "id"));
    let name = section.required(report, "name", "\"lb1\"", values::name);
    let addresses = section.required(report, "address", "\"10.0.0.1:7300\"", addresses);
    let witness = section.given(report, "witness", values::boolean);
    let claims = [
        ("id", id.map_or_else(String::new, |id| id.to_string())),
        ("name", name.clone().unwrap_or_default()),
    ];
    let addresses_taken = addresses.iter().flat_map(|(first, more)| std::iter::once(first).chain(more));
    let addresses_taken = addresses_taken.map(|address| ("address", address.to_string()));
    for (key, value) in claims.into_iter().chain(addresses_taken) {
        taken.claim(section, report, key, &value);
    }
    let (address, more) = addresses?;
    Some(Member { id: id?, name: name?, address, more, witness: witness?.unwrap_or_default(), voter: true })
}
