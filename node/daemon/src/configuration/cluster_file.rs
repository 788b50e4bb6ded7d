//! Compares the file `cluster.toml` next to the node's own with the configuration that runs. Nodes do not
//! read that file, but people who edit it and restart expect them to; so a difference is reported, with the
//! command that applies it.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::{parse_cluster, text_of};
use cygnet_ha::events::Severity;
use tokio::time::sleep;

use crate::context::NodeContext;

/// The usual name of the cluster file.
const FILE: &str = "cluster.toml";
/// The longest file that is read, bytes.
const FILE_MAX: u64 = 1 << 20;
/// The time that a node needs after its start to catch up with reachable peers.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(5);

/// The file next to the node's own.
pub(crate) fn next_to(node_file: &Path) -> PathBuf {
    node_file.with_file_name(FILE)
}

/// Reports a difference between the file and the running configuration, some time `after` a start or an
/// upgrade.
pub(crate) async fn warn_if_different(node: Arc<NodeContext>, file: PathBuf, after: Duration) {
    sleep(after).await;
    if let Some((what, why)) = difference(&node, file).await {
        node.events.record(Severity::Warning, "node", what, why);
    }
}

/// The difference between the file and the running configuration, and the commands that help.
pub(crate) async fn difference(node: &NodeContext, file: PathBuf) -> Option<(String, String)> {
    let agreed = Arc::clone(&node.replicated.borrow());
    let (version, text) = (agreed.version(), agreed.text());
    if version == 0 {
        return None;
    }
    let shown = file.display().to_string();
    let compared = tokio::task::spawn_blocking(move || read(&file).is_some_and(|own| differs(&own, &text)));
    let what =
        format!("{shown} differs from the configuration of the cluster (version {version}), which runs");
    let why = format!(
        "nodes do not read this file: cygnet config apply {shown}, or cygnet config show for what runs"
    );
    compared.await.is_ok_and(|differs| differs).then_some((what, why))
}

fn read(file: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(file).ok()?.take(FILE_MAX).read_to_end(&mut bytes).ok()?;
    text_of(bytes).ok()
}

/// Whether two cluster files differ in meaning. Comments and the order of keys do not matter.
fn differs(own: &str, agreed: &str) -> bool {
    let parse = |text| parse_cluster(text, FILE).ok();
    match (parse(own), parse(agreed)) {
        (Some(own), Some(agreed)) => own != agreed,
        _ => own.trim() != agreed.trim(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_semantic_changes_count_as_a_difference() {
        let text = include_str!("../../../../examples/pair/cluster.toml");
        assert!(!differs(text, text));
        assert!(!differs(&format!("# mine\n{text}\n").replace('\n', "\r\n"), text));
        assert!(differs(&text.replace("10.0.0.11", "10.0.0.13").replace("10.1.0.11", "10.1.0.13"), text));
        assert!(differs("[[vip", text));
        assert_eq!(next_to(Path::new("/etc/cygnet/node.toml")), Path::new("/etc/cygnet/cluster.toml"));
    }
}
