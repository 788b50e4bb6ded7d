//! One table of the screen, and its layout at a given width. Pure.

use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};

use crate::output::{Cell, Colour, Column, Table, printable, wrap_text};

/// The space between two columns.
const GAP: usize = 2;
/// A cell is cut at a third of the screen, but not below this width: that of an IPv4 address with its port.
const COLUMN_WIDTH_MIN: usize = 21;
/// With less room beside the cells, a note goes below them.
const NOTE_WIDTH_MIN: usize = 32;
const NOTE_LINES_MAX: usize = 3;
/// The columns that stay on a narrow screen.
const COLUMNS_MIN: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Problems,
    Services,
    Servers,
    Connections,
    Events,
}

/// A row, without control characters.
pub(super) struct Row {
    /// Identifies the row across updates.
    pub(super) key: String,
    pub(super) cells: Vec<Cell>,
    /// A text that follows the cells; may be empty.
    pub(super) note: String,
    /// Texts that are not shown, but match a filter.
    pub(super) keywords: Vec<String>,
}

pub(super) struct Pane {
    pub(super) kind: Kind,
    /// The text after the pane's name, such as its order.
    pub(super) detail: String,
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Row>,
    /// The text in place of rows.
    pub(super) placeholder: String,
    /// The widest cell of each column.
    widths: Vec<usize>,
}

impl Pane {
    /// `labels`: the key and the note of each row of `table`.
    pub(super) fn new(kind: Kind, table: Table, labels: impl Iterator<Item = (String, String)>) -> Self {
        let Table { columns, rows, .. } = table;
        let escape = |cell: Cell| Cell { text: printable(&cell.text), ..cell };
        let row = |(cells, (key, note)): (Vec<Cell>, (String, String))| Row {
            key,
            cells: cells.into_iter().map(escape).collect(),
            note: printable(&note),
            keywords: Vec::new(),
        };
        let rows: Vec<Row> = rows.into_iter().zip(labels).map(row).collect();
        let widest = |(at, column): (usize, &Column)| {
            let cells = rows.iter().map(|row| width(&row.cells[at].text));
            cells.fold(width(column.head), usize::max)
        };
        let widths = columns.iter().enumerate().map(widest).collect();
        Self { kind, detail: String::new(), columns, rows, placeholder: "none".to_owned(), widths }
    }

    /// Keeps the rows that contain `text`, in any letter case.
    pub(super) fn filter(&mut self, text: &str) {
        let text = text.to_lowercase();
        let matches = |part: &String| part.to_lowercase().contains(&text);
        self.rows.retain(|row| {
            row.cells.iter().map(|cell| &cell.text).chain([&row.note]).chain(&row.keywords).any(matches)
        });
        self.placeholder = "no row matches the filter".to_owned();
    }

    pub(super) fn has_header(&self) -> bool {
        !self.rows.is_empty() && self.columns.iter().any(|column| !column.head.is_empty())
    }

    /// Chooses the columns that fit: the wide ones go first, then the others from the right.
    pub(super) fn layout(&self, width: usize, palette: Palette) -> Layout<'_> {
        let mut shown: Vec<(usize, usize)> = self.widths.iter().copied().enumerate().collect();
        let used = |shown: &[(usize, usize)]| shown.iter().map(|(_, width)| width + GAP).sum::<usize>();
        // One long name must not displace all figures.
        shown.iter_mut().for_each(|(_, cell)| *cell = (*cell).min((width / 3).max(COLUMN_WIDTH_MIN)));
        while shown.len() > COLUMNS_MIN && used(&shown) > width + GAP {
            let wide = shown.iter().rposition(|(at, _)| self.columns[*at].wide);
            shown.remove(wide.unwrap_or(shown.len() - 1));
        }
        Layout { pane: self, used: used(&shown), shown, width, palette }
    }
}

pub(super) struct Layout<'p> {
    pub(super) pane: &'p Pane,
    /// The position and width of each column that fits.
    shown: Vec<(usize, usize)>,
    /// The width of these columns, with a gap after each.
    used: usize,
    width: usize,
    palette: Palette,
}

impl Layout<'_> {
    pub(super) fn header(&self) -> Line<'static> {
        let head =
            |(at, width): &(usize, usize)| Span::raw(self.pad(*at, *width, self.pane.columns[*at].head));
        self.shown.iter().map(head).collect::<Line<'_>>().style(Style::new().dim())
    }

    /// The lines of a row: its cells, and its note beside or below them.
    pub(super) fn lines(&self, row: &Row) -> Vec<Line<'static>> {
        let cell = |(at, width): &(usize, usize)| {
            let Cell { text, colour } = &row.cells[*at];
            Span::styled(self.pad(*at, *width, text), self.palette.style(*colour))
        };
        let mut lines: Vec<Line<'static>> = vec![self.shown.iter().map(cell).collect()];
        let beside = self.width.saturating_sub(self.used);
        let is_beside = beside >= NOTE_WIDTH_MIN.min(width(&row.note));
        let indent = if is_beside { self.used } else { GAP };
        let room = self.width.saturating_sub(indent);
        let mut note = wrap_text(&row.note, room);
        if note.len() > NOTE_LINES_MAX {
            let rest = note.split_off(NOTE_LINES_MAX - 1).join(" ");
            note.push(rest);
        }
        for (at, text) in note.iter().enumerate() {
            if at == 0 && is_beside {
                lines[0].push_span(cut(text, room));
            } else {
                lines.push(Line::raw(" ".repeat(indent) + &cut(text, room)));
            }
        }
        lines
    }

    fn pad(&self, column: usize, room: usize, text: &str) -> String {
        let text = cut(text, room);
        let (padding, gap) = (" ".repeat(room.saturating_sub(width(&text))), " ".repeat(GAP));
        if self.pane.columns[column].right {
            format!("{padding}{text}{gap}")
        } else {
            format!("{text}{padding}{gap}")
        }
    }
}

/// The styles for the meanings of colours.
#[derive(Clone, Copy)]
pub(super) struct Palette {
    pub(super) has_colours: bool,
}

impl Palette {
    /// A fault is also bold, so that it stands out without colours.
    pub(super) fn style(self, colour: Option<Colour>) -> Style {
        let (style, foreground) = match colour {
            None => return Style::new(),
            Some(Colour::Good) => (Style::new(), Color::Green),
            Some(Colour::Warning) => (Style::new(), Color::Yellow),
            Some(Colour::Bad) => (Style::new().bold(), Color::Red),
        };
        if self.has_colours { style.fg(foreground) } else { style }
    }
}

/// The number of terminal cells that a text takes.
pub(super) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Shortens a text to `room` cells, with an ellipsis.
pub(super) fn cut(text: &str, room: usize) -> String {
    if width(text) <= room {
        return text.to_owned();
    }
    let mut used = 0;
    let fits = |c: &char| {
        used += width(c.encode_utf8(&mut [0; 4]));
        used < room
    };
    text.chars().take_while(fits).chain(['…']).collect()
}
