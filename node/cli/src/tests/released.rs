//! The commands, options and cluster files of released versions: see `ha/fixtures/released/README.md`.

use clap::error::ErrorKind;

use super::*;

/// Every command and option that the help of the newest release shows.
const COMMANDS: &str = include_str!("../../../../ha/fixtures/released/3d69b17/cli.txt");

/// Each has a `cluster.toml`.
fn releases() -> Vec<std::path::PathBuf> {
    let all = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../ha/fixtures/released")).unwrap();
    let folders: Vec<_> = all.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    assert!(folders.len() >= 7, "{folders:?}");
    folders
}

/// Whether the parser knows each word. Values and operands are missing, so other errors are expected.
fn is_known(line: &str) -> bool {
    let error = parse(["cygnet"].into_iter().chain(line.split(' '))).err().map(|error| error.kind());
    !matches!(error, Some(ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand))
}

#[test]
fn each_released_command_and_option_is_accepted() {
    assert!(!is_known("server sleep") && !is_known("server drain --never"));
    let lost: Vec<&str> = COMMANDS.lines().filter(|line| !is_known(line)).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn the_cluster_file_of_each_release_is_valid() {
    for release in releases() {
        let file = release.join("cluster.toml");
        let terminal = Terminal { answer: None, colour: false };
        let ran = run_on(Path::new("no node"), &["config", "check", file.to_str().unwrap()], &terminal);
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    }
}
