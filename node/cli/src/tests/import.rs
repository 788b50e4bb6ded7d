//! `cygnet config import`, which needs no node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{Exit, Ran, Terminal, run_on};

const KEEPALIVED: &str = "vrrp_instance www {\n interface eth0\n virtual_router_id 51\n authentication {\n  auth_type PASS\n  \
                          auth_pass hunter2\n }\n virtual_ipaddress {\n  192.0.2.100\n }\n}\n";

fn cygnet(arguments: &[&str]) -> Ran {
    run_on(Path::new("/nonexistent"), arguments, &Terminal { answer: None, colour: false })
}

/// Imports the text into the folder `new` of the directory.
fn import(directory: &Path, text: &str, options: &[&str]) -> Ran {
    let (input, to) = (directory.join("keepalived.conf"), directory.join("new"));
    fs::write(&input, text).unwrap();
    cygnet(&[&["config", "import", input.to_str().unwrap(), "--to", to.to_str().unwrap()], options].concat())
}

#[test]
fn the_files_pass_the_check_and_the_password_stays_private() {
    let directory = tempfile::tempdir().unwrap();
    let ran = import(
        directory.path(),
        KEEPALIVED,
        &["--member", "a=10.0.0.1", "--member", "b=10.0.0.2", "-o", "wide"],
    );
    assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
    assert!(ran.out.contains("0 different, 0 lost") && !ran.out.contains("hunter2"), "{}", ran.out);
    let files = ["cluster.toml", "a/node.toml", "b/node.toml"]
        .map(|file| format!("{}/new/{file}", directory.path().display()));
    assert_eq!(cygnet(&["config", "check", &files[0], &files[1], &files[2]]).exit, Exit::Ok);
    assert_eq!(fs::metadata(&files[0]).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(fs::read_to_string(&files[2]).unwrap().contains("\"10.0.0.2:7300\""));
}

#[test]
fn an_existing_file_is_replaced_only_with_force() {
    let directory = tempfile::tempdir().unwrap();
    let (node, cluster) =
        (directory.path().join("new/lb2/node.toml"), directory.path().join("new/cluster.toml"));
    fs::create_dir_all(node.parent().unwrap()).unwrap();
    fs::write(&node, "mine").unwrap();
    assert_eq!(import(directory.path(), KEEPALIVED, &[]).exit, Exit::Refused);
    assert_eq!(import(directory.path(), KEEPALIVED, &["--dry-run"]).exit, Exit::Ok);
    assert!(fs::read_to_string(&node).unwrap() == "mine" && !cluster.exists());
    assert_eq!(import(directory.path(), KEEPALIVED, &["--force"]).exit, Exit::Ok);
    assert!(fs::read_to_string(&node).unwrap() != "mine" && cluster.exists());
}

#[test]
fn a_lost_directive_decides_the_exit_code_and_is_in_the_json() {
    let directory = tempfile::tempdir().unwrap();
    let ran = import(directory.path(), &format!("{KEEPALIVED}bfd_instance peer\n"), &["-o", "json"]);
    assert_eq!(ran.exit, Exit::Differs);
    let report: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    let lost = report["notes"].as_array().unwrap().iter().find(|note| note["verdict"] == "lost").unwrap();
    assert_eq!((&lost["line"], &report["counts"]["lost"]), (&12.into(), &1.into()));
    assert_eq!(report["written"].as_array().unwrap().len(), 3);
}

#[test]
fn the_report_begins_with_the_worst_and_hides_slight_differences() {
    let directory = tempfile::tempdir().unwrap();
    let text = "listen web\n mode http\n bind :80\n option httpchk\n balance source\n filter cache a\n \
                http-request deny if { path /a } { path_len gt 9 }\n http-request deny if { fe_conn gt 9 }\n \
                server a 10.0.0.1:80 check\n";
    let report = |format: &str| import(directory.path(), text, &["--dry-run", "-o", format]).out;
    let table = report("table");
    let positions = ["Open (", "Broken (", "Lost:", "Different:"].map(|title| table.find(title).unwrap());
    assert!(positions[0] == 0 && positions.is_sorted() && !table.contains("timeout connect"), "{table}");
    assert!(report("wide").contains("timeout connect"));
    let written = import(directory.path(), text, &[]).out;
    assert!(written.contains("web: some requests fail") && !written.contains("change-over.md"), "{written}");
}

#[test]
fn only_an_import_without_losses_advises_the_change_over() {
    let report = |options: &str| {
        let text = format!("listen web\n mode http\n bind :80\n server a 10.0.0.1:80 {options}\n");
        import(tempfile::tempdir().unwrap().path(), &text, &[]).out
    };
    let same = report("");
    assert!(same.contains("web: works") && same.contains("change-over.md"), "{same}");
    let lost = report("agent-check");
    assert!(lost.contains("web: loses 1 directive") && lost.contains("Do not change over"), "{lost}");
}

#[test]
fn nothing_is_written_for_a_template_or_an_empty_result() {
    let directory = tempfile::tempdir().unwrap();
    for (text, cause) in [
        ("vrrp_instance {{ name }} {", "keepalived.conf:1: `{{`"),
        ("global_defs {\n}", "no virtual address"),
    ] {
        let ran = import(directory.path(), text, &[]);
        assert!(ran.exit == Exit::Error && ran.err.contains(cause), "{}", ran.err);
        assert!(!directory.path().join("new").exists());
    }
}

#[test]
fn a_file_of_an_earlier_import_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let text = "userlist staff\n user a insecure-password b\nlisten web\n mode http\n bind :80\n \
                http-request auth unless { http_auth(staff) }\n server a 10.0.0.1:80\n";
    assert!(!import(directory.path(), text, &[]).out.contains("has not written it"));
    fs::write(directory.path().join("new/files/earlier"), "").unwrap();
    let report = import(directory.path(), text, &["--force", "-o", "json"]).out;
    assert!(report.contains("files/earlier: this import has not written it"), "{report}");
}

#[test]
fn an_empty_result_names_what_was_lost() {
    let directory = tempfile::tempdir().unwrap();
    let ran = import(directory.path(), "stream { server { listen 80; return a; } }\n", &["-o", "json"]);
    assert!(ran.exit == Exit::Error && ran.out.contains("it has no `proxy_pass`"), "{}{}", ran.out, ran.err);
}
