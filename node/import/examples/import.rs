//! Prints the result of an import, without the whole program: `cargo run -p cygnet-import --example import FILE...`.
//!
//! `ROOT` stands for `/`, and `OUT` names a directory to write the files to. HAProxy's variables come from the environment.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::{env, fs};

use cygnet_import::{Disposition, Sources, import};

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode, Box<dyn Error>> {
    let mut sources = Sources::new(env::var_os("ROOT").unwrap_or_else(|| "/".into()));
    sources.environment = env::vars().collect();
    for path in env::args_os().skip(1) {
        sources.add_path(path.as_ref(), None)?;
    }
    let outcome = import(&sources)?;
    for file in &outcome.files {
        if let Some(directory) = env::var_os("OUT") {
            let path = PathBuf::from(directory).join(&file.path);
            path.parent().map(fs::create_dir_all).transpose()?;
            fs::write(path, &file.content)?;
        } else {
            println!("==> {}\n{}", file.path, String::from_utf8_lossy(&file.content));
        }
    }
    for note in outcome.notes.iter().filter(|note| note.verdict != Disposition::Translated) {
        println!("{note}");
    }
    for step in &outcome.steps {
        println!("step: {step}");
    }
    Ok(ExitCode::from(if outcome.notes_with(Disposition::Lost).count() > 0 { 3 } else { 0 }))
}
