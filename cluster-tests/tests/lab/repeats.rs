//! The lab repeats a failed scenario, and keeps the evidence.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cygnet_lab::enter;

/// Names the file that the first run of [`fail_in_the_first_run`] creates.
const MARKER: &str = "CYGNET_TEST_MARKER";

fn fail_in_the_first_run() -> Result<()> {
    let marker = std::env::var(MARKER)?;
    fs::write(Path::new(enter::FILES).join("logs/node.log"), "last words")?;
    ensure!(fs::File::create_new(marker).is_err(), "this is the first run");
    Ok(())
}

#[test]
#[ignore = "a part of the other tests"]
fn ordinary() -> Result<()> {
    enter::lab(fail_in_the_first_run)
}

#[test]
#[ignore = "a part of the other tests"]
fn strict() -> Result<()> {
    enter::once(fail_in_the_first_run)
}

/// Runs a scenario in a test run of its own, which has its locks and failures in `folder`.
fn passes(scenario: &str, folder: &Path) -> Result<bool> {
    let output = Command::new(std::env::current_exe()?)
        .args(["--exact", scenario, "--include-ignored"])
        .env(MARKER, folder.join("marker"))
        .env(enter::RUN_FOLDER, folder)
        .output()?;
    Ok(output.status.success())
}

#[test]
fn a_scenario_that_passes_at_the_second_try_is_flaky_and_keeps_its_logs() -> Result<()> {
    let run = tempfile::tempdir()?;
    ensure!(passes("repeats::ordinary", run.path())?);
    let read = |name| fs::read_to_string(run.path().join("repeats.ordinary").join(name));
    ensure!(read("flaky")?.starts_with("repeats::ordinary"));
    ensure!(read("1/node.log")? == "last words");
    ensure!(read("1/output.txt")?.contains("this is the first run"));
    Ok(())
}

#[test]
fn a_scenario_about_data_or_access_gets_no_second_try() -> Result<()> {
    let run = tempfile::tempdir()?;
    ensure!(!passes("repeats::strict", run.path())?);
    ensure!(run.path().join("repeats.strict/1/node.log").exists());
    Ok(())
}
