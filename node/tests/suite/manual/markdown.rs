//! Finds the headings, links and code blocks of a page.

#[derive(Default)]
pub(super) struct Page {
    pub(super) anchors: Vec<String>,
    /// The targets of the links that stay within the repository.
    pub(super) links: Vec<String>,
    pub(super) blocks: Vec<Block>,
}

pub(super) struct Block {
    pub(super) line: usize,
    pub(super) language: String,
    pub(super) text: String,
}

impl Page {
    pub(super) fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut lines = text.lines().map(str::trim_start).zip(1..);
        while let Some((line, number)) = lines.next() {
            if let Some(language) = line.strip_prefix("```") {
                let content = lines.by_ref().take_while(|(line, _)| *line != "```");
                let text = content.map(|(line, _)| format!("{line}\n")).collect();
                page.blocks.push(Block { line: number, language: language.to_owned(), text });
                continue;
            }
            if line.starts_with('#') {
                page.anchors.push(anchor(line.trim_start_matches('#')));
            }
            for target in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                if !target.contains("://") && !target.starts_with("mailto:") {
                    page.links.push(target.to_owned());
                }
            }
        }
        page
    }
}

/// The anchor that GitHub gives a heading.
pub(super) fn anchor(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}

#[test]
fn a_code_block_has_neither_headings_nor_links() {
    let page =
        Page::parse("## A node's `state_dir`\n[a](b#c), [d](https://e)\n  ```toml\n  # [f](g)\n  ```\n");
    assert_eq!(page.anchors, ["a-nodes-state_dir"]);
    assert_eq!(page.links, ["b#c"]);
    assert_eq!(page.blocks[0].text, "# [f](g)\n");
}
