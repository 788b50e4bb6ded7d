//! `cygnet access password`, beside Apache's `htpasswd`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::fs::{self, File};
use std::io::{Seek, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::fs::{XattrFlags, getxattr, setxattr};

const ACL: &str = "system.posix_acl_access";

fn start(file: &Path, arguments: &[&str], password: &str) -> Child {
    let mut input: File = tempfile::tempfile().unwrap();
    input.write_all(password.as_bytes()).unwrap();
    input.rewind().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_cygnet"));
    command.args(["access", "password"]).arg(file).args(arguments);
    command.stdin(input).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

fn succeeds(file: &Path, arguments: &[&str], password: &str) -> bool {
    start(file, arguments, password).wait().unwrap().success()
}

fn htpasswd(option: &str, file: &Path, user: &str, password: &str) -> bool {
    let done = Command::new("htpasswd").arg(option).arg(file).args([user, password]).output();
    done.expect("htpasswd is missing: make deps").status.success()
}

#[test]
fn both_programs_edit_one_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    assert!(succeeds(&file, &["anna"], "first\n") && htpasswd("-vb", &file, "anna", "first"));
    assert!(htpasswd("-bB", &file, "bert", "his own"));
    assert!(succeeds(&file, &["anna"], "zweite \u{e4}\r\n"));
    assert!(htpasswd("-vb", &file, "anna", "zweite \u{e4}") && !htpasswd("-vb", &file, "anna", "first"));
    assert!(succeeds(&file, &["anna", "--remove"], "") && !htpasswd("-vb", &file, "anna", "zweite \u{e4}"));
    assert!(htpasswd("-vb", &file, "bert", "his own"));
    assert!(!succeeds(&file, &["anna", "--remove"], ""));
}

#[test]
fn commands_at_the_same_time_lose_no_user() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let commands = ["a", "b", "c", "d"].map(|user| start(&file, &[user], "secret"));
    for mut command in commands {
        assert!(command.wait().unwrap().success());
    }
    assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 4);
}

#[test]
fn an_edit_keeps_the_acl_the_mode_and_the_links() {
    let folder = tempfile::tempdir().unwrap();
    let [file, hard, soft] = ["users", "hard", "soft"].map(|name| folder.path().join(name));
    symlink("users", &soft).unwrap();
    assert!(succeeds(&soft, &["anna"], "secret") && succeeds(&soft, &["bert"], "secret"));
    fs::hard_link(&file, &hard).unwrap();
    // As `setfacl -m u:65534:r` writes it for the mode 640: a version, and entries of tag, permissions and id.
    let entries = [
        (0x01, 6, u32::MAX),
        (0x02, 4, 65534),
        (0x04, 4, u32::MAX),
        (0x10, 4, u32::MAX),
        (0x20, 0, u32::MAX),
    ];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([u16::to_le_bytes(tag), u16::to_le_bytes(permissions)].concat());
        acl.extend(id.to_le_bytes());
    }
    setxattr(&file, ACL, &acl, XattrFlags::empty()).expect("the temporary directory supports ACLs");

    assert!(succeeds(&soft, &["bert", "--remove"], ""));
    assert!(soft.is_symlink());
    assert!(htpasswd("-vb", &hard, "anna", "secret") && !htpasswd("-vb", &hard, "bert", "secret"));
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
    let mut kept = [0; 128];
    let length = getxattr(&file, ACL, &mut kept[..]).unwrap();
    assert_eq!(kept[..length], acl);

    assert!(succeeds(&hard, &["anna", "--remove"], ""));
    assert_eq!(fs::read_to_string(&file).unwrap(), "# no users\n");
}

#[test]
fn another_kind_of_file_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cluster.toml");
    fs::write(&file, "[[site]]\n").unwrap();
    assert!(!succeeds(&file, &["anna"], "secret"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "[[site]]\n");
}
