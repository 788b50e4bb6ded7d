//! Checks the unit files in `packaging/systemd`, with `systemd-analyze verify` where that is installed.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/systemd");

/// The unit files. A template gets an instance's name, or nothing of it is looked at.
fn units(into: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().path());
    let services = files.filter(|file| file.extension().is_some_and(|ending| ending == "service"));
    services
        .map(|file| {
            let name = file.file_name().unwrap().to_str().unwrap().replace("@.", "@test.");
            fs::copy(&file, into.join(&name)).unwrap();
            into.join(name)
        })
        .collect()
}

/// The faults that systemd finds in a unit file, except that our programs are not installed.
fn verified(unit: &Path) -> Vec<String> {
    let output = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(unit).output();
    let output = output.expect("systemd-analyze is missing: make deps");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let name = unit.file_name().unwrap().to_str().unwrap();
    let ours = |line: &&str| line.contains(name) && !line.contains("is not executable");
    said.lines().filter(ours).map(str::to_owned).collect()
}

#[test]
fn unit_files_have_only_valid_lines() {
    let folder = tempfile::tempdir().unwrap();
    let units = units(folder.path());
    assert!(units.len() >= 2, "{units:?}");
    for unit in units {
        let (text, mut section) = (fs::read_to_string(&unit).unwrap(), "");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                assert!(["Unit", "Service", "Install"].contains(&name), "{unit:?}: {line}");
                section = name;
                continue;
            }
            let (key, value) = line.split_once('=').unwrap_or_else(|| panic!("{unit:?}: {line}"));
            assert!(!section.is_empty() && key.chars().all(char::is_alphanumeric), "{unit:?}: {line}");
            assert!(!key.starts_with("Exec") || value.starts_with('/'), "{unit:?}: {line}");
        }
        for wanted in ["\nExecStart=/usr/bin/", "\nRestart=", "\nLimitNOFILE=", "\nWantedBy="] {
            assert!(text.contains(wanted), "{unit:?}: no {wanted:?}");
        }
    }
}

#[test]
fn the_directory_of_the_api_socket_is_accessible_to_all_users() {
    let unit = fs::read_to_string(Path::new(FOLDER).join("cygnet.service")).unwrap();
    let mode = unit.lines().find_map(|line| line.strip_prefix("RuntimeDirectoryMode=")).unwrap();
    let mode = u32::from_str_radix(mode, 8).unwrap();
    assert_eq!(mode & 0o011, 0o011, "{mode:o} shuts out those who have a role and are not in the group");
    assert_eq!(mode & 0o022, 0, "{mode:o} lets others put a socket of their own there");
}

#[test]
fn systemd_accepts_the_units_and_rejects_a_broken_one() {
    let folder = tempfile::tempdir().unwrap();
    for unit in units(folder.path()) {
        assert_eq!(verified(&unit), Vec::<String>::new());
        let text = fs::read_to_string(&unit).unwrap();
        fs::write(&unit, text.replace("\nRestart=", "\nRestrat=")).unwrap();
        assert!(!verified(&unit).is_empty(), "{unit:?}");
    }
}
