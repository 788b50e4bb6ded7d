//! Traces a line of a joined text back to the file of a directory that it comes from.

pub(crate) const MARKER: &str = "# file: ";

/// The name and the number of lines of each file in a joined text. Any other text has none.
pub fn files(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let mut lines = text.lines();
    std::iter::from_fn(move || {
        let (name, count) = lines.next()?.strip_prefix(MARKER)?.rsplit_once(", lines: ")?;
        let count = count.parse().ok()?;
        // Skips the file and the empty line after it.
        lines.nth(count)?;
        Some((name, count))
    })
}

/// The real file and line of a `line` in `text`, which was read from `file`. A problem of a whole directory has line 0.
#[must_use]
pub fn origin(file: &str, text: &str, line: usize) -> (String, usize) {
    if !file.ends_with('/') {
        return (file.to_owned(), line);
    }
    let mut marker = 1;
    for (name, count) in files(text) {
        if (marker + 1..=marker + count).contains(&line) {
            return (format!("{file}{name}"), line - marker);
        }
        marker += count + 2;
    }
    (file.to_owned(), 0)
}
