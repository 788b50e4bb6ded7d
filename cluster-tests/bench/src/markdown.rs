//! Markdown tables, in which results are published (docs/develop/benchmarks.md).

use super::Contender;
use super::results::Spread;

pub(super) fn table(header: &[String], rows: &[Vec<String>]) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let body: String = rows.iter().map(|row| line(row)).collect();
    format!("{}|{}\n{body}", line(header), "---|".repeat(header.len()))
}

/// Two tables: the published one, and one with the rows of the old Cygnet and of the one with AWS-LC.
pub(super) fn table_with_other_builds(header: &[String], rows: Vec<Vec<String>>) -> String {
    let titles = [Contender::CygnetFast, Contender::CygnetOld].map(Contender::title);
    let (others, published): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|row| row.iter().any(|cell| titles.contains(&cell.as_str())));
    let mut text = table(header, &published);
    if !others.is_empty() {
        text.push_str("\nOther builds of Cygnet, for comparison:\n\n");
        text.push_str(&table(header, &others));
    }
    text
}

/// Formats a figure with about three significant digits.
pub(super) fn number(value: f64) -> String {
    let decimals = [10.0, 100.0].into_iter().filter(|limit| value.abs() < *limit).count();
    format!("{value:.decimals$}")
}

/// Formats the median of a ratio.
pub(super) fn ratio(spread: Option<Spread>) -> String {
    spread.map_or_else(|| "-".to_owned(), |spread| number(spread.median))
}

/// Formats the median of a ratio, with its lowest and its highest round.
pub(super) fn ratio_and_spread(spread: Option<Spread>) -> String {
    let Some(Spread { median, least, most }) = spread else { return "-".to_owned() };
    format!("{} ({}–{})", number(median), number(least), number(most))
}
