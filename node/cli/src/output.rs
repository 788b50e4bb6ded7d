//! Output for people and for programs: tables, JSON, colours.
//!
//! `textwrap` measures and folds text by its width on a terminal. The columns are padded here, because the crates for tables have
//! no place for a note between two rows, and bring their own handling of colours and of the terminal.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use clap::ValueEnum;
use cygnet_base::events::Severity;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode, Reply};
use serde::Serialize;
use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Tables for people
    #[default]
    Table,
    /// Tables with more columns
    Wide,
    /// JSON with a stable schema, for errors too
    Json,
}

/// The width at which lines are folded. Every terminal is at least this wide.
const WIDTH: usize = 80;

/// A terminal gets a list of up to this many items in full, and of a longer one only the first [`ITEMS_SHOWN`].
const ITEMS_MAX: usize = 200;
const ITEMS_SHOWN: usize = 20;

/// Colours by their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Colour {
    Good,
    Warning,
    Bad,
}

impl Colour {
    fn code(self) -> &'static str {
        match self {
            Self::Good => "32",
            Self::Warning => "33",
            Self::Bad => "31",
        }
    }
}

/// The output of a command. When its reader has gone, the command either ignores that and completes its task,
/// or ends.
pub(super) struct Stdout<'w> {
    pub(super) to: &'w mut dyn Write,
    pub(super) end_with_reader: bool,
}

impl Stdout<'_> {
    /// Returns `all` instead of an error if the reader has gone and the command shall continue.
    fn ignore_broken_pipe<T>(&self, written: io::Result<T>, all: T) -> io::Result<T> {
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.end_with_reader => Ok(all),
            written => written,
        }
    }
}

impl Write for Stdout<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes);
        self.ignore_broken_pipe(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.to.flush();
        self.ignore_broken_pipe(flushed, ())
    }
}

/// The output of a command, with its format.
pub(super) struct Screen<'s> {
    pub(super) format: Format,
    pub(super) colour: bool,
    /// Whether to fold long lines. Output for another program has each reason in one line, so that it can be
    /// searched.
    pub(super) folds: bool,
    pub(super) out: &'s mut dyn Write,
    pub(super) err: &'s mut dyn Write,
}

impl Screen<'_> {
    pub(super) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    pub(super) fn json<T: Serialize>(&mut self, body: &T) -> io::Result<()> {
        writeln!(self.out, "{}", printable_json(&serde_json::to_string_pretty(&Reply::new(body))?))
    }

    /// Writes the body if the format is JSON, and returns whether it has.
    pub(super) fn write_if_json<T: Serialize>(&mut self, body: &T) -> io::Result<bool> {
        if self.is_json() {
            self.json(body)?;
        }
        Ok(self.is_json())
    }

    /// Writes the body as JSON, or else one line of text.
    pub(super) fn json_or_line<T: Serialize>(&mut self, body: &T, line: &str) -> io::Result<()> {
        if self.is_json() { self.json(body) } else { self.line(line) }
    }

    /// Writes one JSON object of a stream, on its own line. `kind` names its type.
    pub(super) fn object<T: Serialize>(&mut self, kind: &'static str, body: &T) -> io::Result<()> {
        #[derive(Serialize)]
        struct Line<'l, T> {
            kind: &'static str,
            #[serde(flatten)]
            body: &'l T,
        }
        writeln!(self.out, "{}", printable_json(&serde_json::to_string(&Reply::new(Line { kind, body }))?))
    }

    pub(super) fn is_wide(&self) -> bool {
        self.format == Format::Wide
    }

    /// Whether long lists are cut to a screen. A pipe or a file gets every row, so that it can be searched.
    pub(super) fn shortens(&self) -> bool {
        self.folds && self.format == Format::Table
    }

    /// How many of `count` items to show.
    pub(super) fn room_for(&self, count: usize) -> usize {
        if self.shortens() && count > ITEMS_MAX { ITEMS_SHOWN } else { count }
    }

    /// Writes the number of items that [`Self::room_for`] leaves out, if there are any.
    pub(super) fn print_rest(&mut self, count: usize) -> io::Result<()> {
        match count - self.room_for(count) {
            0 => Ok(()),
            more => self.line(&format!("and {more} more: -o wide")),
        }
    }

    /// Writes a line for each item that there is room for.
    pub(super) fn list(&mut self, prefix: &str, items: &[impl std::fmt::Display]) -> io::Result<()> {
        for item in &items[..self.room_for(items.len())] {
            self.line(&format!("{prefix}{item}"))?;
        }
        self.print_rest(items.len())
    }

    /// Writes a text with its remedy after `head`, which is `indent` characters wide. The following lines are
    /// indented by that width. `-o wide` writes everything in one line.
    pub(super) fn print_advice(
        &mut self,
        head: &str,
        indent: usize,
        what: &str,
        remedy: &str,
    ) -> io::Result<()> {
        let whole = if remedy.is_empty() { what.to_owned() } else { format!("{what}; {remedy}") };
        let whole = printable(&whole);
        let available = WIDTH.saturating_sub(indent);
        if self.is_wide() || !self.folds || display_width(&whole) <= available {
            return writeln!(self.out, "{head}{whole}");
        }
        let lines = wrap_text(&printable(what), available)
            .into_iter()
            .chain(wrap_text(&printable(remedy), available));
        for (at, line) in lines.enumerate() {
            let before = if at == 0 { head.to_owned() } else { " ".repeat(indent) };
            writeln!(self.out, "{before}{line}")?;
        }
        Ok(())
    }

    pub(super) fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{}", printable(text))
    }

    pub(super) fn paint(&self, text: &str, colour: Option<Colour>) -> String {
        match colour {
            Some(colour) if self.colour => format!("\x1b[{}m{}\x1b[0m", colour.code(), printable(text)),
            _ => printable(text),
        }
    }

    /// The label of a severity, padded to a common width.
    pub(super) fn severity(&self, severity: Severity) -> String {
        let (word, colour) = match severity {
            Severity::Info => ("info   ", None),
            Severity::Warning => ("warning", Some(Colour::Warning)),
            Severity::Alert => ("alert  ", Some(Colour::Bad)),
        };
        self.paint(word, colour)
    }

    /// Writes a table: columns are two spaces apart, without borders.
    pub(super) fn table(&mut self, table: &Table) -> io::Result<()> {
        let shown: Vec<usize> = (0..table.columns.len())
            .filter(|&at| !table.columns[at].wide || self.format == Format::Wide)
            .collect();
        let width = |at: usize| {
            let cells = table
                .rows
                .iter()
                .filter_map(|row| row.get(at))
                .map(|cell| display_width(&printable(&cell.text)));
            cells.chain([display_width(table.columns[at].head)]).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..table.columns.len()).map(width).collect();
        let head: Vec<Cell> = table.columns.iter().map(|column| Cell::from(column.head)).collect();
        for (at, row) in std::iter::once(&head).chain(&table.rows).enumerate() {
            let mut line = String::new();
            for &at in &shown {
                let Some(Cell { text, colour }) = row.get(at) else { continue };
                let padding = " ".repeat(widths[at].saturating_sub(display_width(&printable(text))));
                let painted = self.paint(text, *colour);
                let (before, after) =
                    if table.columns[at].right { (padding, String::new()) } else { (String::new(), padding) };
                line.push_str(&format!("{before}{painted}{after}  "));
            }
            writeln!(self.out, "{}", line.trim_end())?;
            let is_wide = self.is_wide();
            for (_, note) in table.notes.iter().filter(|(row, _)| row + 1 == at && !is_wide) {
                let width = if self.folds { WIDTH - 2 } else { usize::MAX };
                for line in wrap_text(&printable(note), width) {
                    writeln!(self.out, "  {line}")?;
                }
            }
        }
        Ok(())
    }

    /// Writes an error: JSON to the normal output, text to the error output.
    pub(super) fn failure(&mut self, error: &ApiError) -> io::Result<()> {
        if self.is_json() {
            return self.json(error);
        }
        writeln!(self.err, "error: {}", printable(&error.error))?;
        for problem in &error.problems {
            writeln!(self.err, "  {}", printable(&problem.to_string()))?;
        }
        if error.remedy.is_empty() { Ok(()) } else { writeln!(self.err, "  {}", printable(&error.remedy)) }
    }
}

/// Escapes control characters and bidirectional overrides, because text from others (comments, reasons, names) must not
/// control the terminal.
pub(super) fn printable(text: &str) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let escape = |c: char| if is_control(c) { c.escape_default().to_string() } else { c.to_string() };
    if text.contains(is_control) { text.chars().map(escape).collect() } else { text.to_owned() }
}

/// Escapes DEL and the C1 controls, which JSON permits in strings and terminals obey.
pub(super) fn printable_json(json: &str) -> String {
    ('\u{7f}'..='\u{9f}')
        .filter(|c| json.contains(*c))
        .fold(json.to_owned(), |json, c| json.replace(c, &format!("\\u{:04x}", u32::from(c))))
}

/// Folds a text into lines of at most `width` cells, unless a single word is longer. A line that is at
/// least half full ends after a clause if the next clause fits into one line, so that clauses can be read and
/// searched as a whole.
pub(super) fn wrap_text(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let options = Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation);
    for mut clause in split_clauses(text) {
        let available = lines.last().map_or(0, |line| width.saturating_sub(display_width(line) + 1));
        let begins_line = (available + 1..=width).contains(&display_width(&clause)) && available <= width / 2;
        if let Some(line) = lines.pop_if(|_| !begins_line) {
            clause = format!("{line} {clause}");
        }
        lines.extend(textwrap::wrap(&clause, &options).into_iter().map(String::from));
    }
    lines
}

/// Splits a text after each comma, semicolon and colon.
fn split_clauses(text: &str) -> Vec<String> {
    let mut clauses: Vec<String> = Vec::new();
    for word in text.split(' ').filter(|word| !word.is_empty()) {
        match clauses.last_mut() {
            Some(clause) if !clause.ends_with([',', ';', ':']) => {
                clause.push(' ');
                clause.push_str(word);
            }
            _ => clauses.push(word.to_owned()),
        }
    }
    clauses
}

pub(super) struct Column {
    pub(super) head: &'static str,
    pub(super) right: bool,
    pub(super) wide: bool,
}

pub(super) struct Cell {
    pub(super) text: String,
    pub(super) colour: Option<Colour>,
}

impl Cell {
    pub(super) fn coloured(text: impl ToString, colour: Colour) -> Self {
        Self { text: text.to_string(), colour: Some(colour) }
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(text: T) -> Self {
        Self { text: text.to_string(), colour: None }
    }
}

/// The title of a column, and the function that returns its cell for an item.
pub(super) type ColumnSpec<'s, T> = (&'static str, &'s dyn Fn(&T) -> Cell);

pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Vec<Cell>>,
    /// Texts to print below rows, with the positions of the rows.
    notes: Vec<(usize, String)>,
}

impl Table {
    /// Creates a table. `heads` are the column titles, in capitals and with units. A prefix sets the layout:
    /// `>` aligns the column to the right (for numbers), `+` shows it only with `-o wide`, and `+>` does
    /// both.
    pub(super) fn new(heads: &[&'static str]) -> Self {
        let column = |head: &&'static str| {
            let (head, wide) = head.strip_prefix('+').map_or((*head, false), |head| (head, true));
            let (head, right) = head.strip_prefix('>').map_or((head, false), |head| (head, true));
            Column { head, right, wide }
        };
        Self { columns: heads.iter().map(column).collect(), rows: Vec::new(), notes: Vec::new() }
    }

    /// Creates a table with a row for each item. Titles as in [`Table::new`].
    pub(super) fn of<'i, T: 'i>(
        items: impl IntoIterator<Item = &'i T>,
        columns: &[ColumnSpec<'_, T>],
    ) -> Self {
        let mut table = Self::new(&columns.iter().map(|(title, _)| *title).collect::<Vec<_>>());
        for item in items {
            table.row(columns.iter().map(|(_, cell)| cell(item)).collect());
        }
        table
    }

    pub(super) fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// Adds a text below the last row. `-o wide` has a column for it instead.
    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.notes.push((self.rows.len().saturating_sub(1), text.into()));
    }
}

/// The values, separated by spaces, or a dash if there are none.
pub(super) fn all_or_dash<T: ToString>(values: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    if texts.is_empty() { "-".to_owned() } else { texts.join(" ") }
}

/// A cell with the rival holders of an address.
pub(super) fn rivals(rivals: &[IpAddr]) -> Cell {
    if rivals.is_empty() { Cell::from("-") } else { Cell::coloured(all_or_dash(rivals), Colour::Bad) }
}

/// The value, or a dash if there is none.
pub(super) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Creates a file with mode 0600, so that no other user can ever read it. Fails if the file exists.
pub(super) fn write_private(file: &Path, text: &[u8]) -> Result<(), ApiError> {
    let open = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    open.and_then(|mut open| open.write_all(text)).map_err(|error| {
        let error = format!("cannot write {}: {error}", file.display());
        ApiError::new(ErrorCode::Error, error, "name another --file")
    })
}

/// Formats a time in UTC.
pub(super) fn moment(unix_ms: u64) -> String {
    /// The end of the year 9999, beyond which the format is not defined.
    const PRINTABLE_MAX_MS: u64 = 253_402_300_799_000;
    let since = std::time::Duration::from_millis(unix_ms.min(PRINTABLE_MAX_MS));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_as_wide_as_its_text_is_on_a_terminal() {
        let mut table = Table::new(&["BY", ">N"]);
        table.row(vec!["東京".into(), 1.into()]);
        table.row(vec!["Zoe\u{308}".into(), 22.into()]);
        let mut out = Vec::new();
        let mut screen =
            Screen { format: Format::Table, colour: false, folds: true, out: &mut out, err: &mut io::sink() };
        screen.table(&table).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "BY     N\n東京   1\nZoe\u{308}   22\n");
    }

    #[test]
    fn a_long_text_is_broken_between_its_clauses_and_a_long_clause_between_its_words() {
        let text = "web s1: down from here, up from lb2: HTTP 503 instead of 200-399, for 12s, 3 of 3 failed";
        let lines = [
            "web s1: down from here, up from lb2:",
            "HTTP 503 instead of 200-399, for 12s,",
            "3 of 3 failed",
        ];
        assert_eq!(wrap_text(text, 40), lines);
        assert_eq!(wrap_text("one two three four", 9), ["one two", "three", "four"]);
        assert_eq!(wrap_text("note: one two three", 14), ["note: one two", "three"], "no line of one word");
        assert_eq!(wrap_text("/a/path/without/an/end", 5), ["/a/path/without/an/end"]);
        assert_eq!(
            wrap_text("東京 大阪 a-b-c", 8),
            ["東京", "大阪", "a-b-c"],
            "a wide character takes two cells"
        );
        assert!(wrap_text("", 80).is_empty());
    }

    #[test]
    fn only_a_terminal_gets_a_long_list_shortened() {
        let print = |folds, count: usize| {
            let (mut out, err) = (Vec::new(), &mut io::sink());
            let mut screen = Screen { format: Format::Table, colour: false, folds, out: &mut out, err };
            screen.list("", &vec!["x"; count]).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(print(true, 201), "x\n".repeat(20) + "and 181 more: -o wide\n");
        assert_eq!((print(true, 200), print(false, 201)), ("x\n".repeat(200), "x\n".repeat(201)));
    }
}
