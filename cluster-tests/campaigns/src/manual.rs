//! The known limits and the rare cases: the only pages of the manual that a test may cite as an excuse.

const LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/known-limits.md");
const RARE_CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/develop/rare-cases.md");

/// Whether a known limit has this anchor.
pub(crate) fn is_known_limit(anchor: &str) -> bool {
    let page = std::fs::read_to_string(LIMITS).unwrap();
    let mut headings = page.lines().filter_map(|line| line.strip_prefix("### "));
    headings.any(|heading| heading.to_lowercase().replace([',', '\'', '`'], "").replace(' ', "-") == anchor)
}

/// Whether a row of the rare cases has this first cell.
pub(crate) fn is_rare_case(case: &str) -> bool {
    let page = std::fs::read_to_string(RARE_CASES).unwrap();
    page.contains(&format!("\n| {case} |"))
}
