//! Markdown tables, in which results are published (docs/develop/benchmarks.md).

pub(super) fn table(header: &[String], rows: &[Vec<String>]) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let body: String = rows.iter().map(|row| line(row)).collect();
    format!("{}|{}\n{body}", line(header), "---|".repeat(header.len()))
}

/// Formats a figure with about three significant digits.
pub(super) fn number(value: f64) -> String {
    let decimals = [10.0, 100.0].into_iter().filter(|limit| value.abs() < *limit).count();
    format!("{value:.decimals$}")
}
