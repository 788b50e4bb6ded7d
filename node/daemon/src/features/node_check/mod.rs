//! Checks this node against the running configuration, because it may have joined or changed after `config apply`.
//!
//! Listeners, certificates, interfaces and the like are in use from the start, and have conditions of their own. This
//! feature runs the remaining checks, for settings that would first fail at a failover or a renewal.

pub(crate) mod peers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Fault;
use cygnet_config::Problem;
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::plan::check_files;
use cygnet_traffic::tls::KeptCertificates;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::secrets::passwords;
use crate::base::task;
use crate::features::{acme, hooks};
use crate::shared::context::NodeContext;
use crate::shared::tasks::Tasks;
use crate::types::findings::VIP;

const UNUSABLE: Fault = Fault::alert(
    "node",
    "it lacks something that the configuration needs",
    "install it there, for the user that Cygnet runs as; no restart is needed",
);

/// How often the checks are repeated, and how often while one fails.
const INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Why this node cannot run the hook that assigns an address to its holder, by the name of the address.
#[derive(Default)]
pub(crate) struct Unassignable(watch::Sender<BTreeMap<String, String>>);

impl Unassignable {
    /// Why an address should not move here. Its holder has no need of the hook.
    pub(crate) fn problem(&self, views: &[VipView], vip: &str) -> Option<String> {
        let why = self.0.borrow().get(vip).cloned()?;
        views.iter().any(|view| view.name == vip && view.role != Role::Active).then_some(why)
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, kept: Arc<KeptCertificates>, unassignable: Arc<Unassignable>) {
    tasks.spawn(run(tasks.node(), kept, unassignable));
}

/// Runs until it is dropped.
async fn run(node: Arc<NodeContext>, kept: Arc<KeptCertificates>, unassignable: Arc<Unassignable>) {
    let mut running = node.running.clone();
    loop {
        let cluster = Arc::clone(&running.borrow().configured);
        let checking = task::spawn_blocking({
            let config = Arc::clone(&node.config);
            let cluster = Arc::clone(&cluster);
            let kept = Arc::clone(&kept);
            move || (problems(&config, &cluster, &kept), unassignable_vips(&cluster))
        });
        let (problems, vips) = checking.await.unwrap_or_default();
        unassignable.0.send_replace(vips);
        let lines: Vec<String> = problems.iter().map(|it| format!("{}: {}", it.key, it.what)).collect();
        node.events.set_fault(&UNUSABLE, (!lines.is_empty()).then(|| lines.join("; ")));

        let pause = if lines.is_empty() { INTERVAL } else { RETRY_INTERVAL };
        let changed = async { running.wait_for(|now| !Arc::ptr_eq(&now.configured, &cluster)).await.is_ok() };
        if timeout(pause, changed).await == Ok(false) {
            return std::future::pending().await;
        }
    }
}

/// Blocks on the file system.
fn problems(node: &NodeConfig, cluster: &ClusterConfig, kept: &Arc<KeptCertificates>) -> Vec<Problem> {
    let dormant = ClusterConfig {
        hooks: cluster.hooks.clone(),
        acme: cluster.acme.clone(),
        ..ClusterConfig::default()
    };
    let mut problems = hooks::missing(&dormant);
    problems.extend(hooks::export::forbidden(node, &dormant));
    problems.extend(passwords::missing(&dormant, kept));
    problems.extend(check_files(&dormant, None, kept));
    problems.extend(acme::preflight::problems(node, &dormant, &ClusterConfig::default(), kept));
    problems
}

fn unassignable_vips(cluster: &ClusterConfig) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for hook in &cluster.hooks {
        let Some(why) = hook.command.first().and_then(|it| hooks::command::why_not_executable(it)) else {
            continue;
        };
        for vip in cluster.vips.iter().filter(|vip| hook.follows_holder(&format!("{VIP}{}", vip.name))) {
            found.insert(vip.name.clone(), format!("hook {} cannot run: {why}", hook.name));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use cygnet_config::{parse_cluster, parse_node};

    use super::*;
    use crate::tests::fake::NODE;

    #[test]
    fn files_that_only_an_event_or_a_renewal_would_miss_are_found() {
        let text = "[[hook]]\nname = 'move'\nevents = ['active']\ncommand = ['/nonexistent/move']\n\
                    [[hook]]\nname = 'chat'\nevents = ['alert']\nurl = 'https://chat.test/'\nsecret = '/nonexistent/secret'\n\
                    [[acme]]\ndns = ['/nonexistent/dns']\n";
        let found =
            problems(&parse_node(NODE, "n").unwrap(), &parse_cluster(text, "c").unwrap(), &Arc::default());
        let keys: Vec<&str> = found.iter().map(|problem| problem.key.as_str()).collect();
        assert_eq!(keys, ["hook[move].command", "hook[chat].secret", "acme[#1].dns"]);
    }
}
