//! Runs each folder `cases/GROUP/NAME/`, and compares the result with its `expected.txt`.
//!
//! The files at the top of a folder are the input, in lexical order, and the folder stands for `/`. A file `environment` has
//! HAProxy's variables. With `CYGNET_RECORD=1` the test writes `expected.txt` instead.

use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

use crate::{Disposition, Error, Files, ImportResult, Sources, import};

fn run(folder: &Path) -> Result<ImportResult, Error> {
    let mut sources = Sources::new(folder);
    for path in Files::new(folder).matching("*", folder).unwrap() {
        if path.ends_with("environment") {
            let text = fs::read_to_string(path).unwrap();
            let pairs = text.lines().filter_map(|line| line.split_once('='));
            sources.environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        } else if !path.ends_with("expected.txt") {
            sources.add_path(&path, None)?;
        }
    }
    import(&sources)
}

/// Without a virtual address, all cases have the same node file, so it is left out.
fn describe(outcome: &ImportResult) -> String {
    let is_shown = |text: &str| outcome.virtual_addresses > 0 || !text.contains("lb1/node.toml");
    let mut text = String::new();
    for file in outcome.files.iter().filter(|file| is_shown(&file.path)) {
        let private = if file.private { " (private)" } else { "" };
        writeln!(text, "==> {}{private}\n{}", file.path, String::from_utf8_lossy(&file.content)).unwrap();
    }
    text.push_str("==> notes\n");
    for note in outcome.notes.iter().filter(|note| note.verdict != Disposition::Translated) {
        writeln!(text, "{note}").unwrap();
    }
    for step in outcome.steps.iter().filter(|step| is_shown(step)) {
        writeln!(text, "step: {step}").unwrap();
    }
    text
}

#[test]
fn each_case_gives_its_expected_files_and_notes() {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    let mut inputs = Files::new(&cases).matching("*/*/*", &cases).unwrap();
    inputs.dedup_by(|one, other| one.parent() == other.parent());
    assert!(!inputs.is_empty());
    let mut wrong = String::new();
    for folder in inputs.iter().filter_map(|input| input.parent()) {
        let result = run(folder).map_or_else(|error| format!("error: {error}\n"), |it| describe(&it));
        let path = folder.join("expected.txt");
        let expected = fs::read_to_string(&path).unwrap_or_default();
        if env::var_os("CYGNET_RECORD").is_some() {
            fs::write(path, result).unwrap();
        } else if result != expected {
            let line = result.lines().zip(expected.lines()).take_while(|(one, other)| one == other).count();
            let (got, wanted) = (result.lines().nth(line), expected.lines().nth(line));
            writeln!(wrong, "{}:{}\n  expected {wanted:?}\n  got      {got:?}", path.display(), line + 1)
                .unwrap();
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}
