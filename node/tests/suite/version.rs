//! The version and its commit, wherever a user reads them.

use crate::node::Node;

#[test]
fn version_status_and_upgrade_show_the_commit_of_the_build() {
    let version = env!("CYGNET_VERSION");
    assert!(version.starts_with(env!("CARGO_PKG_VERSION")), "{version}");

    let mut node = Node::new("");
    node.start();
    assert_eq!(node.cygnet(&["--version"]).out, format!("cygnet {version}\n"));
    let status = node.cygnet(&["status", "-o", "wide"]).out;
    assert!(status.contains(&format!("version {version}")), "{status}");
    let upgrade = node.cygnet(&["upgrade", "--dry-run"]).out;
    assert_eq!(upgrade.matches(version).count(), 2, "{upgrade}");
}
