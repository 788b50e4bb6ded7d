//! Links between pages, and the pages that programs name.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::markdown::{Page, anchor};
use crate::tidy::{files, report, root};

/// The pages and sections below `docs/` that released versions name in messages, help, units and alert rules. When a release
/// names another one, add it.
const RELEASED: &[&str] = &[
    "acme.md",
    "api.md",
    "change-over.md",
    "databases.md",
    "drills.md",
    "forward.md#kernel-requirements",
    "forward.md#limits",
    "forward.md#what-servers-see",
    "health-checks.md",
    "hooks.md",
    "kubernetes.md",
    "logging.md",
    "metrics.md",
    "migrate/change-over.md",
    "moves.md",
    "one-machine.md",
    "operate/hooks.md",
    "operate/logging.md",
    "operate/monitoring.md",
    "operate/upgrade.md",
    "pen-compatibility.md",
    "recovery.md",
    "reference/api.md",
    "reference/drills.md",
    "reference/kernel-forwarding.md",
    "reference/rules.md",
    "reference/tls.md",
    "services/databases.md",
    "services/forward.md",
    "services/health-checks.md",
    "sites.md",
    "start/to-a-pair.md",
    "start/tutorial.md",
    "tls.md#old-clients",
    "upgrade.md",
    "web/acme.md",
];

/// The endings of the files, other than pages, that may name a page.
const SOURCES: &[&str] =
    &[".rs", ".toml", ".sh", ".ts", ".yml", ".yaml", ".service", ".dashboard.json", "Makefile", ".mk"];

fn read(page: &Path) -> Page {
    Page::parse(&fs::read_to_string(page).expect("a readable page"))
}

/// The pages that the installation generates at former paths, by file name.
fn moved_pages() -> BTreeMap<String, Page> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let script = root().join("scripts/package/moved-pages.sh");
    let status = Command::new(script).arg(folder.path()).status().expect("an executable script");
    assert!(status.success(), "moved-pages.sh: {status}");

    let mut pages = BTreeMap::new();
    for entry in fs::read_dir(folder.path()).expect("a readable folder").flatten() {
        pages.insert(entry.file_name().to_string_lossy().into_owned(), read(&entry.path()));
    }
    pages
}

/// Whether a link on the page `from` leads to a file, and to a heading if it has an anchor.
fn resolves(from: &str, link: &str) -> bool {
    let (file, section) = link.split_once('#').unwrap_or((link, ""));
    let mut target = root().join(from);
    if !file.is_empty() {
        target.set_file_name(file);
    }
    target.exists() && (section.is_empty() || read(&target).anchors.iter().any(|anchor| anchor == section))
}

/// The links for each `docs/PAGE.md` and `docs/PAGE.md, "Section"` in a line of source, relative to `docs/`.
fn named_pages(line: &str) -> Vec<String> {
    let mut links = Vec::new();
    for rest in line.replace('\\', "").split("docs/").skip(1) {
        let Some((page, after)) = rest.split_once(".md") else { continue };
        if page.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '/' | '.')) {
            let heading = after.strip_prefix(", \"").and_then(|quoted| quoted.split('"').next());
            links.push(format!("{page}.md#{}", anchor(heading.unwrap_or_default())));
        }
    }
    links
}

#[test]
fn links_in_the_documents_resolve() {
    let mut broken = Vec::new();
    for (path, text) in files(".md") {
        for link in Page::parse(&text).links {
            if !resolves(&path, &link) {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    report("dead links", &broken);
}

#[test]
fn pages_named_in_the_source_exist() {
    let mut count = 0;
    let mut broken = Vec::new();
    for (path, text) in SOURCES.iter().flat_map(|ending| files(ending)) {
        // Fixtures are frozen as they were released.
        if path.contains("/fixtures/") {
            continue;
        }
        for link in text.lines().filter(|line| line.contains("docs/")).flat_map(named_pages) {
            count += 1;
            if !resolves("docs/README.md", &link) {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(count > 100, "pages are named in another way now: {count}");
    report("missing pages or sections", &broken);
}

#[test]
fn pages_named_by_released_versions_exist() {
    let moved = moved_pages();
    for link in RELEASED {
        let (file, section) = link.split_once('#').unwrap_or((link, ""));
        let is_installed = match moved.get(file) {
            Some(page) => section.is_empty() || page.anchors.iter().any(|anchor| anchor == section),
            None => resolves("docs/README.md", link),
        };
        assert!(is_installed, "an installation lacks docs/{link}: see packaging/moved-pages.txt");
    }
}

#[test]
fn moved_pages_link_to_their_successors() {
    let mut broken = Vec::new();
    for (name, page) in moved_pages() {
        assert!(!page.links.is_empty(), "{name} has no successor");
        assert!(!root().join("docs").join(&name).exists(), "the installation would overwrite {name}");
        for link in page.links {
            if !resolves("docs/README.md", &link) {
                broken.push(format!("{name}: {link}"));
            }
        }
    }
    report("dead links in packaging/moved-pages.txt", &broken);
}

#[test]
fn the_index_links_to_each_page() {
    let index = read(&root().join("docs/README.md"));
    let mut missing = Vec::new();
    for (path, _) in files(".md") {
        let Some(page) = path.strip_prefix("docs/") else { continue };
        // The keys have an index of their own.
        let belongs_in_index = page != "README.md" && page.matches('/').count() <= 1;
        if belongs_in_index && !index.links.iter().any(|link| link == page) {
            missing.push(path);
        }
    }
    report("docs/README.md lacks", &missing);
}
