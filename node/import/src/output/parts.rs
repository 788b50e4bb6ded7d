//! Prints the cluster file, or divides it into a directory with one file for the services and sites of each source file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use cygnet_config::TEXT_BYTES_MAX;

use super::{render, sharing};
use crate::draft::names::{DEFAULT_SITE, Names};
use crate::draft::{Draft, Item, OutputFile, SERVICES, Table};
use crate::input::Files;
use crate::report::Notes;

const MAIN_FILE: &str = "cluster.toml";
/// The folder that Cygnet reads after the files beside it.
pub const PARTS_DIRECTORY: &str = "conf.d";
const HEADING: &str = "# The services and sites are in conf.d. Apply the whole directory.\n";
/// Joins the files while their paths are edited. No printed value or comment has such a line.
const SEPARATOR: &str = "\n# next file\n";
/// The most that `config apply` adds to each file when it joins them.
const OVERHEAD_BYTES: usize = 128;

/// The files of the cluster's configuration, beginning with `cluster.toml`.
pub(crate) fn print(draft: &mut Draft, files: &Files, notes: &Notes) -> Vec<OutputFile> {
    if draft.is_split {
        let parts = divide(&draft.cluster, notes);
        let texts: Vec<_> = parts.iter().map(|(_, table)| render::readable(table, notes)).collect();
        if texts.iter().map(|text| text.len() + OVERHEAD_BYTES).sum::<usize>() > TEXT_BYTES_MAX {
            draft.step("Keep cluster.toml in one piece: as several files it would exceed the size limit.");
        } else if parts.len() > 1 {
            let joined = sharing::share_files(&format!("{HEADING}\n{}", texts.join(SEPARATOR)), draft, files);
            let pairs = parts.iter().zip(joined.split(SEPARATOR));
            return pairs
                .map(|((path, table), text)| OutputFile::new(path, text, table.has_secret()))
                .collect();
        }
    }
    let text = sharing::share_files(&render::readable(&draft.cluster, notes), draft, files);
    vec![OutputFile::new(MAIN_FILE, text, draft.cluster.has_secret())]
}

/// Each file's path and tables.
fn divide(cluster: &Table, notes: &Notes) -> Vec<(String, Table)> {
    let others = cluster.items.iter().filter(|(key, _)| !SERVICES.contains(&key.as_str()));
    let items: Vec<(String, Item)> = others.cloned().collect();
    let mut main = Table { items, ..Table::default() };
    let mut by_source: BTreeMap<&str, Table> = BTreeMap::new();
    let leading = leading_sites(cluster);
    for kind in SERVICES {
        for service in cluster.tables(kind) {
            let part = match service.sources.first() {
                Some(source) if !leading.contains(service.name()) => {
                    by_source.entry(&notes.position(*source).file).or_default()
                }
                _ => &mut main,
            };
            part.push(kind, service.clone());
        }
    }
    let mut names = Names::default();
    // Cygnet skips a file of this name.
    names.unique("node");
    let mut parts = vec![(MAIN_FILE.to_owned(), main)];
    for (source, table) in by_source {
        let name = Path::new(source).file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let stem = name.strip_suffix(".conf").or(name.strip_suffix(".cfg")).unwrap_or(&name);
        parts.push((format!("{PARTS_DIRECTORY}/{}.toml", names.unique(stem)), table));
    }
    parts
}

/// The sites that must stay the first of their address, because unknown names get their certificate.
fn leading_sites(cluster: &Table) -> HashSet<&str> {
    let mut first = HashMap::new();
    for site in cluster.tables("site") {
        for address in site.texts("listen") {
            let leader = first.entry(address).or_insert(Some(site.name()));
            if site.texts("names").contains(&DEFAULT_SITE) {
                *leader = None;
            }
        }
    }
    first.into_values().flatten().collect()
}
