//! The known limits: the only page of the manual that a test may cite as an excuse.

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/known-limits.md");

/// Whether the page has a limit with this anchor.
pub(crate) fn is_known_limit(anchor: &str) -> bool {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let mut headings = page.lines().filter_map(|line| line.strip_prefix("### "));
    headings.any(|heading| heading.to_lowercase().replace([',', '\'', '`'], "").replace(' ', "-") == anchor)
}
