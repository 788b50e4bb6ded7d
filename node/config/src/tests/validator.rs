//! Runs an independent validator for JSON Schema, Python's `jsonschema`.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

/// The errors of the TOML texts that the schema refuses, one for each text.
pub(super) fn errors(schema: &Value, texts: &[String]) -> Vec<String> {
    // Another Python in the PATH would not see Debian's packages.
    let mut python = Command::new("/usr/bin/python3")
        .args(["-c", include_str!("validator.py")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("python3; run scripts/deps.sh test");
    let input = json!([schema, texts]).to_string();
    let written = python.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let output = python.wait_with_output().expect("the validator ends");
    assert!(written.is_ok() && output.status.success(), "the validator failed; it needs python3-jsonschema");
    let results: Vec<Option<String>> = serde_json::from_slice(&output.stdout).expect("a list of results");
    assert_eq!(results.len(), texts.len());
    results.into_iter().flatten().collect()
}
