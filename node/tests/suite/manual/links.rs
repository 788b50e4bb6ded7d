//! Links between pages, and the pages that programs name.

use std::fs;
use std::path::Path;

use super::markdown::{Page, anchor};
use crate::tidy::{files, report, root};

/// The endings of the files, other than pages, that may name a page.
const SOURCES: &[&str] =
    &[".rs", ".toml", ".sh", ".ts", ".yml", ".yaml", ".service", ".dashboard.json", "Makefile", ".mk"];

fn read(page: &Path) -> Page {
    Page::parse(&fs::read_to_string(page).expect("a readable page"))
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
