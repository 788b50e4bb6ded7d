//! A few seeds of the oracle in `cluster-tests/oracle/`. `make import-check` runs more.

use std::process::Command;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::peers::cygnet::program;

#[test]
fn generated_configurations_and_scripts_differ_only_as_announced() -> Result<()> {
    enter::lab(|| {
        let mut oracle = Command::new("python3");
        oracle.args(["-B", "-m", "oracle", "--count", "15"]).current_dir(env!("CARGO_MANIFEST_DIR"));
        let output = oracle.env("CYGNET_BIN", program()?).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(())
    })
}
