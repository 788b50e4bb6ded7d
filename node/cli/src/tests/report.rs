//! `cygnet report`.

use super::fake::{CLUSTER, Served};
use super::{Exit, run, run_on};

const PASSWORD: &str = "hunter22";

#[test]
fn a_report_has_the_nodes_state_and_no_password() {
    let served = Served::start();
    let with_password =
        CLUSTER.replace("protocol = \"vrrp3\"", &format!("protocol = \"vrrp2\"\npassword = \"{PASSWORD}\""));
    served.node.world().versions[0].text = with_password;
    let file = served.directory().join("report.txt");
    let file = file.to_str().unwrap();
    let done = run(&served, &["report", "--file", file]);
    assert_eq!(done.exit, Exit::Ok, "{}", done.err);
    assert!(done.out.contains("read it before you send it"), "{}", done.out);
    let text = std::fs::read_to_string(file).unwrap();
    for part in [
        "=== /v1/status",
        "\"verdict\"",
        "=== configuration",
        "vip www",
        "password (set)",
        "=== /proc/version",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains(PASSWORD), "{text}");
    let again = run(&served, &["report", "--file", file]);
    assert_eq!(again.exit, Exit::Error, "a file that is there is kept");
}

#[test]
fn a_report_without_the_node_lists_the_missing_parts() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("report.txt");
    let terminal = super::Terminal { answer: None, colour: false };
    let done =
        run_on(&folder.path().join("nobody"), &["report", "--file", file.to_str().unwrap()], &terminal);
    assert_eq!(done.exit, Exit::Ok, "{}", done.err);
    assert!(done.out.contains("missing: /v1/status: cannot reach the node"), "{}", done.out);
    assert!(std::fs::read_to_string(file).unwrap().contains("=== /etc/os-release"));
}
