//! Suggests the right table for a key that was written into the wrong one.

use super::foreign_keys;
use super::locate::FileKind;
use crate::keys::{
    ACL, ACME, AUTH, AUTH_KEY, CHECK, CLUSTER, CONDITIONS, DNS, DSR, HOOK, HTTP, Key, LOCAL_CHECK, MEMBER,
    NODE, NODE_VIP, NOT_IN_SITES, PAGE, POLICY, REMOTE, ROLES, ROUTE, RULE, SERVER, SERVER_TLS, SERVICE,
    SITE, STORAGE, TABLES, TLS, VIP, VIP_ROUTE, names,
};
use crate::text::problem::did_you_mean;

/// A key that more tables have, such as `name`, is no sign of the table that was meant.
const SUGGESTED_MAX: usize = 3;

/// A table of one of the two files.
struct Table {
    file: FileKind,
    /// The header line; empty for the top level.
    header: String,
    keys: Vec<&'static str>,
}

/// How a table is related to the one in which a key was found; the likeliest place comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// It encloses that table. In TOML, a key below the header of an inner table belongs to the inner one.
    Outer,
    Inner,
    /// It has the same name in the other file.
    Namesake,
    SameFile,
    OtherFile,
}

/// The remedy for an unknown `key` in the table with the dotted `path` and the `known` keys.
pub(crate) fn remedy(key: &str, (file, path): (FileKind, &str), known: &[&str]) -> String {
    if file == FileKind::Node && path.is_empty() && TABLES.contains(&key) {
        return "it belongs in the cluster file".to_owned();
    }
    if let Some(remedy) = foreign_keys::remedy(key, file, path) {
        return remedy;
    }
    let tables = tables(path.starts_with("site"));
    let with_key = || tables.iter().filter(|table| table.keys.contains(&key));
    let related = || with_key().filter_map(|table| Some((table.relation(file, path)?, table)));
    let closest = related().map(|(relation, _)| relation).min();
    let places: Vec<&Table> =
        related().filter(|(it, _)| Some(*it) == closest).map(|(_, table)| table).collect();
    // The emergency server has a subset of the server keys; do not suggest `[[service.server]]` for the others.
    let is_subset = with_key().any(|table| known.iter().all(|known| table.keys.contains(known)));
    let headers = || places.iter().map(|table| table.header.as_str()).collect::<Vec<_>>().join(" or ");
    let list = || format!("known here: {}", known.join(", "));
    match (closest, did_you_mean(key, known), places.last()) {
        (Some(Relation::Outer), _, Some(outer)) if !is_subset => match outer.header.as_str() {
            "" => "it belongs at the top of the file: move it above the first table".to_owned(),
            header => format!("it belongs in {header}: move it up, directly below that line"),
        },
        (_, Some(meant), _) => format!("did you mean `{meant}`?"),
        (_, _, None) => list(),
        _ if is_subset => list(),
        (_, _, Some(place)) if place.file != file && file == FileKind::Cluster => {
            "it belongs in the node file".to_owned()
        }
        _ if places.len() > SUGGESTED_MAX => list(),
        (_, _, Some(place)) if place.file != file => {
            format!("it belongs in {} of the cluster file", headers())
        }
        _ => format!("it belongs in {}", headers()),
    }
}

impl Table {
    /// `None` for the table at `path` itself, and for `[defaults]` seen from elsewhere.
    fn relation(&self, file: FileKind, path: &str) -> Option<Relation> {
        let own = self.header.trim_matches(['[', ']']).trim_end_matches(".NAME");
        let encloses = |outer: &str, inner: &str| {
            outer.is_empty() || inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('.'))
        };
        match self.file == file {
            true if own == path => None,
            _ if own.starts_with("defaults") && !(self.file == file && path.starts_with("defaults")) => None,
            true if encloses(own, path) => Some(Relation::Outer),
            true if !path.is_empty() && encloses(path, own) => Some(Relation::Inner),
            true => Some(Relation::SameFile),
            false if own == path => Some(Relation::Namesake),
            false => Some(Relation::OtherFile),
        }
    }
}

/// All tables, outer ones first. Those that services and sites share are named for a site if `is_in_site`.
fn tables(is_in_site: bool) -> Vec<Table> {
    let node = [
        ("", names(NODE)),
        ("[cluster]", names(CLUSTER)),
        ("[[cluster.member]]", names(MEMBER)),
        ("[vip.NAME]", names(NODE_VIP)),
        ("[roles]", names(ROLES)),
        ("[remote]", names(REMOTE)),
        ("[storage]", names(STORAGE)),
    ];
    let of_sites = names(SERVICE.iter().filter(|key| !NOT_IN_SITES.contains(&key.name)));
    let cluster = [
        ("[[vip]]", names(VIP)),
        ("[[vip.routes]]", names(VIP_ROUTE)),
        ("[vip.auth]", names(AUTH)),
        ("[[vip.auth.keys]]", names(AUTH_KEY)),
        (
            "[vip.check]",
            [names(LOCAL_CHECK), names(CHECK.iter().filter(|key| key.name != "on_down"))].concat(),
        ),
        ("[[service]]", names(SERVICE)),
        ("[[service.route]]", names(ROUTE)),
        ("[service.dsr]", names(DSR)),
        ("[[site]]", [names(SITE), of_sites].concat()),
        ("[defaults.service]", inheritable(SERVICE)),
        ("[defaults.site]", inheritable(SITE)),
        ("[defaults.http]", inheritable(HTTP)),
        ("[defaults.server]", inheritable(SERVER)),
        ("[defaults.check]", inheritable(CHECK)),
        ("[[acme]]", names(ACME)),
        ("[[acl]]", names(ACL)),
        ("[dns]", names(DNS)),
        ("[page]", names(PAGE)),
        ("[[hook]]", names(HOOK)),
    ];
    let shared = [
        ("[[service.server]]", names(SERVER)),
        ("[service.server.tls]", names(SERVER_TLS)),
        ("[service.check]", names(CHECK)),
        ("[service.tls]", names(TLS)),
        ("[service.http]", names(HTTP)),
        ("[[service.rule]]", [names(CONDITIONS), names(RULE)].concat()),
        ("[[service.policy]]", [names(CONDITIONS), names(POLICY)].concat()),
    ];
    let table = |file, header: &str, keys| Table { file, header: header.to_owned(), keys };
    let owner = if is_in_site { "site" } else { "service" };
    let node = node.map(|(header, keys)| table(FileKind::Node, header, keys));
    let cluster = cluster.map(|(header, keys)| table(FileKind::Cluster, header, keys));
    let shared =
        shared.map(|(header, keys)| table(FileKind::Cluster, &header.replace("service", owner), keys));
    node.into_iter().chain(cluster).chain(shared).collect()
}

fn inheritable<M>(keys: &[Key<M>]) -> Vec<&'static str> {
    names(keys.iter().filter(|key| key.inheritable))
}
