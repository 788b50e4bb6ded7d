//! Compares the generated parts of the manual with their source. With `CYGNET_RECORD=1` (`make manual`), it writes them.
//!
//! A generated part stands between a line `<!-- generated: NAME -->` and the next line `<!-- end -->`.

use std::path::Path;

const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";

/// `page` is a path below `docs/`, and `generate` returns the Markdown for the name of a part.
pub(crate) fn assert_current(page: &str, generate: impl Fn(&str) -> String) {
    let folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let path = folders.map(|folder| folder.join("docs").join(page)).find(|path| path.exists()).expect(page);
    let stored = std::fs::read_to_string(&path).expect(page);
    assert!(stored.contains(BEGIN), "{page} has no generated part");

    let to_docs = "../".repeat(page.matches('/').count());
    let mut current = String::new();
    let mut rest = stored.as_str();
    while let Some((before, marked)) = rest.split_once(BEGIN) {
        let (name, after) = marked.split_once(" -->").expect("a closed marker");
        let part = link_pages(generate(name).trim_end(), &to_docs);
        current += &format!("{before}{BEGIN}{name} -->\n\n{part}\n\n{END}");
        rest = after.split_once(END).expect("an end marker").1;
    }
    current += rest;

    if std::env::var_os("CYGNET_RECORD").is_some() {
        std::fs::write(&path, current).expect(page);
    } else {
        assert!(stored == current, "docs/{page} differs from the source: run `make manual`");
    }
}

/// Turns each `docs/PAGE.md` into a link. `scripts/package/man.sh` turns it back for the terminal.
fn link_pages(text: &str, to_docs: &str) -> String {
    let mut parts = text.split("docs/");
    let mut linked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        linked += &match part.split_once(".md") {
            Some((page, rest)) if !page.contains(char::is_whitespace) => {
                format!("[{page}.md]({to_docs}{page}.md){rest}")
            }
            _ => format!("docs/{part}"),
        };
    }
    linked
}
