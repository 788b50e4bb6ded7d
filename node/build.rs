//! Sets `CYGNET_VERSION`: the package's version, and the commit where it is known, as in `1.2.3+1a2b3c4d`.
//!
//! This crate does it because it is compiled last, so a commit rebuilds nothing else.

use std::path::Path;
use std::process::Command;

/// Names the commit of a build that has no repository, such as one from an archive.
const COMMIT_VARIABLE: &str = "CYGNET_COMMIT";
/// The digits of a commit that are shown.
const DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let commit = std::env::var(COMMIT_VARIABLE).ok().or_else(checked_out).unwrap_or_default();
    let digits: String = commit.chars().take_while(char::is_ascii_alphanumeric).take(DIGITS).collect();
    let separator = if digits.is_empty() { "" } else { "+" };
    println!("cargo::rustc-env=CYGNET_VERSION={}{separator}{digits}", env!("CARGO_PKG_VERSION"));
}

/// The commit of this project's own repository. An archive that was unpacked inside another one has none.
fn checked_out() -> Option<String> {
    if !Path::new("../.git").exists() {
        return None;
    }
    // The reflog grows with each commit, checkout and reset. Cargo would rerun this script forever for a missing file.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
