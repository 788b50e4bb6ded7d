//! Runs the checks of `config apply` on a machine that has just joined, before its first start.

use std::path::Path;

use cygnet_config::model::{ClusterConfig, LogTo, NodeConfig, SharedFile};
use cygnet_config::{CLUSTER_FILE, Problem};

use super::configuration::preflight::{Inputs, network_problems, read_network, unusable_files};
use crate::base::task;
use crate::features::acme;
use crate::features::node_check::peers::is_unlisted;
use crate::shared::running::{check, problem_lines};

/// Describes each problem of this machine with the cluster's configuration. They are only warnings, because scripts may
/// install files between the join and the start.
pub async fn warnings(node: NodeConfig, text: String) -> Vec<String> {
    let lines = match task::spawn_blocking(move || problems(&node, &text)).await {
        Ok(Ok(problems)) => problem_lines(&problems),
        Ok(Err(objection)) => objection,
        Err(error) => format!("the configuration could not be checked: {error}"),
    };
    lines.lines().map(str::to_owned).collect()
}

fn problems(node: &NodeConfig, text: &str) -> Result<Vec<Problem>, String> {
    let checked = check(node, text)?;
    let nothing = ClusterConfig::default();
    let mut problems = unusable_files(&without_future_logs(&checked.cluster));
    let of_acme = acme::preflight::problems(node, &checked.cluster, &nothing, &Default::default());
    // Shared files and stored keys arrive with the log.
    problems.extend(
        of_acme
            .into_iter()
            .filter(|problem| ![".eab", ".rfc2136"].iter().any(|key| problem.key.ends_with(key))),
    );
    problems
        .retain(|problem| problem.unusable_file.as_ref().is_none_or(|path| SharedFile::of(path).is_none()));
    problems.extend(network_problems(node, &checked, &nothing, Some(&Inputs::default()))?);
    let own: Vec<_> = read_network()?.addresses.iter().map(|own| own.address).collect();
    for vip in checked.cluster.vips.iter().filter(|vip| is_unlisted(vip, &own)) {
        let what = "it has no address of this machine, which would get no advertisements";
        let remedy = "add one, and apply the configuration";
        problems.push(Problem::new(CLUSTER_FILE, format!("vip[{}].peers", vip.name), what, remedy));
    }
    Ok(problems)
}

/// Leaves out the logs in the directory that the packaged unit creates at its first start.
fn without_future_logs(cluster: &ClusterConfig) -> ClusterConfig {
    let directory = Path::new("/var/log/cygnet");
    let mut cluster = cluster.clone();
    if Path::new("/run/systemd/system").is_dir() && !directory.exists() {
        for service in &mut cluster.services {
            service.log.take_if(|log| matches!(log, LogTo::File(path) if path.parent() == Some(directory)));
        }
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::NODE;

    #[tokio::test]
    async fn a_machine_is_warned_of_what_it_lacks_but_not_of_what_the_cluster_stores() {
        let node = cygnet_config::parse_node(&NODE.replace("eth0", "no-such-if"), "n").unwrap();
        let text = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\npeers = ['192.0.2.77']\n\
                    [[hook]]\nname = 'move'\nevents = ['active']\ncommand = ['/nonexistent/move']\n\
                    [[service]]\nname = 'web'\nlisten = ['192.0.2.100:443']\nservers = ['10.1.0.11:80']\n\
                    tls.certificate = 'cluster:shop'\n";
        let found = warnings(node, text.to_owned()).await.join("\n");
        for expected in ["/nonexistent/move", "no-such-if", "vip[www].peers"] {
            assert!(found.contains(expected), "{found}");
        }
        assert!(!found.contains("service[web]"), "{found}");
    }
}
