//! The settings of a standalone node (`cygnet run FILE`), which has no node file.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml::de::DeValue;
use toml::{Spanned, Value};

use crate::document::locate::{FileKind, is_node_file, kind_of};
use crate::keys::default_node;
use crate::load::cluster;
use crate::model::{LIST_FILE, Member, NodeConfig};
use crate::text::bounded;
use crate::text::problem::Report;

/// The name of a new standalone node's cluster. A pair that grows from it keeps the name, because its secrets are bound to it.
const CLUSTER: &str = "cygnet";

/// The only member of a cluster of its own. Its port is 0, so it accepts no peers.
#[must_use]
pub fn standalone_node(name: String, state_dir: PathBuf, api: PathBuf) -> NodeConfig {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let own = Member { id: 1, name: name.clone(), address, more: Vec::new(), witness: false, voter: true };
    let cluster = CLUSTER.to_owned();
    NodeConfig { name, state_dir, api, cluster, members: vec![own], standalone: true, ..default_node() }
}

/// The kind of a file, if its tables leave no doubt.
#[must_use]
pub fn certain_kind(text: &str) -> Option<FileKind> {
    let document = bounded::parse(text)?;
    if is_node_file(&document) {
        return Some(FileKind::Node);
    }
    let has_tables = ["vip", "service", "site"].iter().any(|key| document.get(*key).is_some());
    (has_tables && kind_of(&document) == FileKind::Cluster).then_some(FileKind::Cluster)
}

/// Rewrites the relative paths of a cluster file to start at `directory`. Everything else stays, and so do the line
/// numbers. The parser decides which values are paths, so this needs no list of keys.
#[must_use]
pub fn with_absolute_paths(text: &str, directory: &Path) -> String {
    let mut text = text.to_owned();
    // Each round resolves a path, and may reveal further ones: a list only reports its first problem.
    while let Some(resolved) = resolve_reported(&text, directory) {
        text = resolved;
    }
    text
}

/// Resolves the paths that the parser reports as relative; `None` if there is none.
fn resolve_reported(text: &str, directory: &Path) -> Option<String> {
    if bounded::too_large(text, "").is_some() {
        return None;
    }
    let faults = Report::relative_paths(text, |report| drop(cluster::read(text, report)));
    faults.first()?;
    let document = bounded::parse(text)?;
    let mut values = Vec::new();
    document.values().for_each(|value| strings(value, &mut values));
    values.sort_by_key(|value| value.span().start);
    let candidates: Vec<_> = values.iter().filter_map(|value| Candidate::of(value, directory)).collect();
    let reported = |(start, path): &(usize, String)| {
        let first = candidates.partition_point(|candidate| candidate.span.start < *start);
        (first..candidates.len()).find(|at| candidates[*at].path == *path)
    };
    let mut found: Vec<usize> = faults.iter().filter_map(reported).collect();
    found.sort_unstable();
    found.dedup();
    let (mut resolved, mut copied) = (String::new(), 0);
    for Candidate { span, absolute, .. } in found.iter().map(|at| &candidates[*at]) {
        resolved.extend([&text[copied..span.start], absolute]);
        copied = span.end;
    }
    resolved.push_str(&text[copied..]);
    (!found.is_empty()).then_some(resolved)
}

/// A string that may be a relative path.
struct Candidate {
    span: std::ops::Range<usize>,
    /// The string without its prefix.
    path: String,
    /// The replacement, as TOML.
    absolute: String,
}

impl Candidate {
    fn of(value: &Spanned<DeValue<'_>>, directory: &Path) -> Option<Self> {
        let given = value.get_ref().as_str()?;
        let prefix = [LIST_FILE, "unix:"].into_iter().find(|prefix| given.starts_with(prefix)).unwrap_or("");
        let path = &given[prefix.len()..];
        // Only a shell expands `~`.
        if path.is_empty() || path.starts_with(['/', '~']) {
            return None;
        }
        let absolute: PathBuf = directory.join(path).components().collect();
        let absolute = absolute.to_str().filter(|path| path.starts_with('/'))?;
        let absolute = Value::String(format!("{prefix}{absolute}")).to_string();
        Some(Self { span: value.span(), path: path.to_owned(), absolute })
    }
}

fn strings<'v, 'd>(value: &'v Spanned<DeValue<'d>>, found: &mut Vec<&'v Spanned<DeValue<'d>>>) {
    match value.get_ref() {
        DeValue::String(_) => found.push(value),
        DeValue::Array(all) => all.iter().for_each(|one| strings(one, found)),
        DeValue::Table(all) => all.values().for_each(|one| strings(one, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Problem, parse_cluster, parse_cluster_for};

    /// `@` marks the start of each path.
    const PATHS: &str = r#"
        [defaults.service]
        log = "@logs/all.log"
        [[site]]
        names = ["a.pem"] # "a.pem"
        servers = ["unix:@a.sock", "unix:@b.sock"]
        tls = { certificate = "@a.pem", key = "@a.pem" }
        rule = [{ clients = ["file:@one.list", "file:@two.list"], respond = 403 }]
        [[service]]
        name = "redis"
        listen = ["unix:@../front.sock"]
        servers = ["10.0.0.1:6379"]
        log = "@redis.log"
        [[hook]]
        name = "notify"
        events = ["active"]
        command = ["@notify.sh", "notify.sh"]
    "#;

    #[test]
    fn relative_paths_start_at_the_directory_and_other_strings_stay() {
        let resolved = with_absolute_paths(&PATHS.replace('@', ""), Path::new("/srv/my site"));
        assert_eq!(resolved, PATHS.replace('@', "/srv/my site/"));
        parse_cluster(&resolved, "c").unwrap();
        assert_eq!(with_absolute_paths(&PATHS.replace('@', "./"), Path::new("/srv/my site")), resolved);
        let quoted = with_absolute_paths(&PATHS.replace('@', ""), Path::new("/a\"b'\\"));
        parse_cluster(&quoted, "c").unwrap();
    }

    #[test]
    fn what_cannot_be_resolved_is_left_to_the_parser() {
        for text in [PATHS.replace('@', "~/"), PATHS.replace('@', "/"), "[[site".to_owned()] {
            assert_eq!(with_absolute_paths(&text, Path::new("/srv")), text);
        }
        let with_zero = with_absolute_paths(&PATHS.replace('@', "\\u0000"), Path::new("/srv"));
        assert!(parse_cluster(&with_zero, "c").is_err());
    }

    #[test]
    fn a_virtual_address_needs_a_node_file() {
        let node = standalone_node("laptop".into(), "/s".into(), "/a".into());
        let text = include_str!("../../../../examples/pair/cluster.toml");
        let problems = parse_cluster_for(&node, text, "c").unwrap_err();
        let [Problem { key, what, line: 1.., .. }] = &problems[..] else { panic!("{problems:?}") };
        assert_eq!((&**key, &**what), ("vip[www]", "a virtual address needs a node file"));
    }
}
