//! The access log of `site-log`, and the check that no line is missing.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::time::Duration;

use anyhow::{Context, Result};

use super::process::wait_for;

/// How long a proxy may buffer its lines.
const FLUSH_DEADLINE: Duration = Duration::from_secs(3);

/// Skips the lines that have been written so far.
pub(super) fn skip(log: &mut File) -> Result<()> {
    log.seek(SeekFrom::End(0)).map(drop).context("cannot read the access log")
}

/// Waits for this many new lines. A proxy that dropped some would look cheap.
pub(super) fn expect_lines(log: &mut File, expected: u64) -> Result<()> {
    let mut reader = BufReader::new(log);
    let mut line = Vec::new();
    let mut found = 0;
    let waited = wait_for("the access log", FLUSH_DEADLINE, || {
        while reader.read_until(b'\n', &mut line)? > 0 {
            found += u64::from(line.ends_with(b"\n"));
            line.clear();
        }
        Ok((found >= expected).then_some(()))
    });
    waited.with_context(|| format!("{found} lines for {expected} requests"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_new_and_complete_lines_count() {
        let mut writer = tempfile::NamedTempFile::new().unwrap();
        let mut log = File::open(writer.path()).unwrap();
        writer.write_all(b"old\n").unwrap();
        skip(&mut log).unwrap();
        writer.write_all(b"one\ntwo\nthr").unwrap();
        assert_eq!(expect_lines(&mut log, 3).unwrap_err().to_string(), "2 lines for 3 requests");
    }
}
