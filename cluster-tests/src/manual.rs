//! For tests that cite the manual.

/// Whether `PAGE#ANCHOR` is a section below `docs/`.
pub(crate) fn has_section(link: &str) -> bool {
    let anchor = |heading: &str| {
        heading.trim_start_matches(['#', ' ']).to_lowercase().replace(',', "").replace(' ', "-")
    };
    let (page, section) = link.split_once('#').unwrap();
    let text = std::fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    text.lines().any(|line| line.starts_with('#') && anchor(line) == section)
}
