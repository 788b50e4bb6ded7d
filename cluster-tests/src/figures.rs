//! Measured figures: printed, and also stored for test runs that capture their output.

use std::io::Write;
use std::path::PathBuf;

/// The prefix of a line with a figure; the outer process looks for it.
pub(crate) const MARK: &str = "FIGURE ";

/// Environment variable: the file to which figures are appended. Default: `figures.txt` in the target folder.
pub const FILE_VARIABLE: &str = "CYGNET_FIGURES";

/// From this many runs on, the published limits are enforced: `make matrix`, on an otherwise idle machine.
const LIMIT_RUNS: usize = 20;
/// With fewer runs, the requests that may fail in a planned move. One that connects just as the clients learn of the
/// new holder may reach a node that does not know it (2 of 50,909 in 40 moves).
const FAILURES_A_MOVE: u64 = 2;

/// Whether this is a run of `make matrix`. Only there do limits on time apply, because they depend on the machine.
#[must_use]
pub fn is_benchmark() -> bool {
    runs() >= LIMIT_RUNS
}

/// The number of requests that may fail in this many planned moves.
#[must_use]
pub fn may_fail(moves: usize) -> u64 {
    if is_benchmark() { 0 } else { FAILURES_A_MOVE * moves as u64 }
}

/// Prints one figure, for example `figure("failover killed", "longest gap 131 ms")`.
pub fn figure(what: &str, value: &str) {
    // The test runner has begun a line with the test's name.
    println!("\n{MARK}{what}: {value}");
}

/// How often a scenario repeats what it measures: `CYGNET_RUNS`, else once.
#[must_use]
pub fn runs() -> usize {
    std::env::var("CYGNET_RUNS")
        .ok()
        .and_then(|value| value.parse().ok())
        .filter(|runs| *runs > 0)
        .unwrap_or(1)
}

/// Appends the figures among `lines` to the file. Called outside the lab, where the file is writable and stays.
pub(crate) fn keep(lines: &str) {
    let figures = lines.lines().filter_map(|line| line.split_once(MARK));
    append(&figures.map(|(_, figure)| format!("{figure}\n")).collect::<String>());
}

fn append(figures: &str) {
    let Some(path) = file().filter(|_| !figures.is_empty()) else { return };
    let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(figures.as_bytes())) {
        eprintln!("cannot keep figures in {}: {error}", path.display());
    }
}

fn file() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(FILE_VARIABLE) {
        return Some(path.into());
    }
    let program = std::env::current_exe().ok()?;
    let target = program.ancestors().find(|folder| folder.ends_with("target"))?;
    Some(target.join("figures.txt"))
}

/// The middle and the largest of some values, with a unit: `median 3 max 9 ms of 20`.
#[must_use]
pub fn median_and_max(values: &[f64], unit: &str) -> String {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.last() {
        None => "no values".to_owned(),
        Some(max) => {
            let median = sorted[sorted.len() / 2];
            format!("median {median:.0} max {max:.0} {unit} ({} runs)", sorted.len())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_median_and_maximum() {
        assert_eq!(median_and_max(&[9.0, 1.0, 3.0], "ms"), "median 3 max 9 ms (3 runs)");
        assert_eq!(median_and_max(&[], "ms"), "no values");
    }
}
