//! Checks whether this node could run a configuration, with its own file, interfaces, addresses, certificates and
//! keys. Every node does so before a configuration is committed.
//!
//! Only new settings are checked. A certificate or an interface that has disappeared stops what needs it and shows in
//! the status, but must not prevent other changes.
//!
//! A first start and an upgrade are not refused for a missing or expired file, which costs only what needs it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::secrets::CertificateSet;
use cygnet_config::model::{Certificate, ClusterConfig, NodeConfig, Service};
use cygnet_config::shared_files::with_copies;
use cygnet_config::size::SMALL_SERVICES_MAX;
use cygnet_config::{CLUSTER_FILE, Problem, all_servers, directory, locate_all};
use cygnet_ha::state::FileContents;
use cygnet_netlink::network::kernel::{Kernel, Snapshot};
use cygnet_traffic::log;
use cygnet_traffic::plan::{check_files, check_rule_files, check_shared_trust, check_tls_library};
use cygnet_traffic::tls::KeptCertificates;
use tokio::runtime::Handle;

use super::guard;
use super::network_needs::NetworkNeeds;
use super::shared_files::copies;
use crate::base::secrets::passwords;
use crate::features::forward::preflight::Preflight;
use crate::features::node_mode::other_daemon;
use crate::features::{acme, certificates, health, hooks, spread};
use crate::shared::running::{Checked, FILE, check, problem_lines};
use crate::types::configuration::ConfigText;

/// Reading links, addresses and routes takes a quarter of a second for the largest table; the other nodes wait 3 s for
/// the result.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a certificate that has just been stored on another node. Together with the kernel's
/// time it is less than those 3 s.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_millis(900);

/// Checks whether this program could take over a running configuration. Blocks on files and on the kernel; to be
/// called on one of tokio's threads for blocking calls.
pub(crate) fn check_upgrade(node: &NodeConfig, text: &str) -> Result<(), String> {
    let mut checked = check(node, text)?;
    if is_witness(node) {
        return Ok(());
    }
    checked.cluster = with_copies(checked.cluster, &node.state_dir);
    let mut problems = check_tls_library(&checked.cluster);
    problems.extend(network_problems(node, &checked, &ClusterConfig::default(), None)?);
    object(problems, text)
}

/// Inputs of the checks that precede a change of the configuration. An upgrade skips these checks.
#[derive(Default)]
pub(crate) struct Inputs {
    /// The own addresses of the other nodes; `None` if they are unknown, or if another node checks them.
    pub(crate) elsewhere: Option<Vec<IpAddr>>,
    /// Whether a standalone node starts with this change and has no stored version, so that a refusal would leave nothing running.
    pub(crate) is_first_start: bool,
}

/// Checks a change of the `running` configuration, also for typing errors in addresses. `kept` has the certificates
/// that the cluster stores. Blocks like [`check_upgrade`].
pub(crate) fn check_change(
    node: &NodeConfig,
    running: &ClusterConfig,
    kept: &Arc<KeptCertificates>,
    text: &str,
    files: &FileContents,
    change: &Inputs,
) -> Result<(), String> {
    let mut checked = check(node, text)?;
    if is_witness(node) {
        return Ok(());
    }
    // Before any file is read, because errors quote their content.
    let known = guard::own_files(node, running);
    let forbidden = guard::own_files(node, &checked.cluster).into_iter().filter(|one| !known.contains(one));
    object(forbidden.collect(), text)?;
    let written = Arc::clone(&checked.cluster);
    copies::write(&node.state_dir, &written, files)?;
    checked.cluster = with_copies(checked.cluster, &node.state_dir);
    let mut problems = match guard::roots::leading_to_state(node, running, &checked.cluster) {
        Ok(forbidden) => {
            object(forbidden, text)?;
            file_problems(node, &checked.cluster, running, kept, change.is_first_start)
        }
        Err(timeout) => vec![timeout],
    };
    if change.is_first_start {
        for problem in problems.drain(..) {
            tracing::warn!("{}: {}", problem.key, problem.what);
        }
    }
    problems.extend(network_problems(node, &checked, running, Some(change))?);
    object(problems, text).map_err(|objection| copies::with_names(objection, &node.state_dir, &written))
}

/// The part of the checks of a change that concerns the network, for a node without peers. Blocks on the kernel; to be called on
/// one of tokio's threads for blocking calls.
///
/// # Errors
/// One problem per line.
pub fn check_network(node: &NodeConfig, running: &ClusterConfig, new: &ConfigText) -> Result<(), String> {
    let change = Inputs { elsewhere: Some(Vec::new()), is_first_start: false };
    let problems = network_problems(node, &check(node, &new.text)?, running, Some(&change))?;
    object(problems, &new.text).map_err(|objection| with_real_file(&objection, &new.file, &new.text))
}

/// A witness carries no traffic.
fn is_witness(node: &NodeConfig) -> bool {
    node.members.iter().any(|member| member.name == node.name && member.witness)
}

/// The problems with the files, programs and secrets that `cluster` names and `running` does not. `only_warns`: they
/// will not prevent the change.
pub(crate) fn file_problems(
    node: &NodeConfig,
    cluster: &ClusterConfig,
    running: &ClusterConfig,
    kept: &Arc<KeptCertificates>,
    only_warns: bool,
) -> Vec<Problem> {
    let mut new = with_new_files(cluster, running);
    await_certificates(&new, kept);
    let mut problems = acme::preflight::problems(node, cluster, running, kept);
    let shared_trust = check_shared_trust(&new, running);
    if only_warns && new.services.len() > SMALL_SERVICES_MAX {
        // The plan loads these certificates and reports their faults too. Clients would wait for both passes.
        new.services.iter_mut().for_each(|service| service.tls = None);
    }
    problems.extend(check_files(&new, node.countries.as_deref(), kept));
    problems.extend(check_rule_files(&new, running));
    problems.extend(shared_trust);
    problems.extend(passwords::missing(&new, kept));
    problems.extend(hooks::missing(&new));
    problems.extend(hooks::export::forbidden(node, &new));
    problems.extend(health::local::missing_programs(&new));
    problems.extend(new.page.iter().flat_map(|it| certificates::page::problems(it, kept)));
    problems.extend(log::check_files(&new, running));
    problems
}

/// The files and programs of a configuration that this process cannot use. Only a node knows what the cluster stores.
#[must_use]
pub fn unusable_files(cluster: &ClusterConfig) -> Vec<Problem> {
    let (nothing, kept) = (ClusterConfig::default(), Arc::default());
    let mut cluster = cluster.clone();
    let listeners = cluster.services.iter_mut().map(|service| &mut service.tls);
    for tls in listeners.chain(cluster.page.iter_mut().map(|page| &mut page.tls)) {
        tls.take_if(|tls| !matches!(tls.certificate, Certificate::File(_)));
    }
    let mut problems = check_files(&cluster, None, &kept);
    problems.extend(check_rule_files(&cluster, &nothing));
    problems.extend(passwords::missing_files(&cluster));
    problems.extend(hooks::missing(&cluster));
    problems.extend(health::local::missing_programs(&cluster));
    problems.extend(cluster.page.iter().flat_map(|page| certificates::page::problems(page, &kept)));
    problems.extend(log::check_files(&cluster, &nothing));
    problems
}

/// Replaces the position in each line of an objection by the real one: nodes get only the text, and not the name of its `file`.
pub(crate) fn with_real_file(objection: &str, file: &str, text: &str) -> String {
    let renamed = |line: &str| {
        let rest = line.strip_prefix(FILE)?.strip_prefix(':')?;
        let position = rest.split_once(':').and_then(|(number, rest)| Some((number.parse().ok()?, rest)));
        let Some((number, rest)) = position else { return Some(format!("{file}:{rest}")) };
        let (file, number) = directory::origin(file, text, number);
        Some(format!("{file}:{number}:{rest}"))
    };
    let lines = objection.lines().map(|line| renamed(line).unwrap_or_else(|| line.to_owned()));
    lines.collect::<Vec<_>>().join("\n")
}

/// The problems with this node's kernel, interfaces and addresses.
pub(crate) fn network_problems(
    node: &NodeConfig,
    checked: &Checked,
    running: &ClusterConfig,
    change: Option<&Inputs>,
) -> Result<Vec<Problem>, String> {
    let mut problems = Vec::new();
    let links =
        || read_network().into_iter().flat_map(|it| it.links).map(|link| (link.index, link.name)).collect();
    let forwarding = Preflight { vips: &checked.vips, new: &checked.cluster, running, links: &links };
    problems.extend(forwarding.kernel_problems(change.is_some()));
    problems.extend(spread::preflight::problem(&checked.cluster, running));
    if let Some(change) = change {
        problems.extend(
            forwarding.layout_problems(change.elsewhere.as_ref().is_none_or(|others| !others.is_empty())),
        );
    }
    let needs = NetworkNeeds::new(node, &checked.vips, &checked.cluster, running);
    if !needs.is_empty() {
        let snapshot = read_network()?;
        problems.extend(needs.missing_in(&snapshot));
        if let Some(change) = change {
            problems.extend(needs.own_addresses_in(&snapshot, || other_daemon::find().is_some()));
            problems.extend(needs.wrong_interfaces_in(&snapshot));
            problems.extend(needs.divided_networks_in(&snapshot, &checked.vips));
            problems.extend(needs.other_balancer_in(&snapshot, node));
            problems.extend(needs.unreachable_gateways_in(&snapshot));
            problems.extend(needs.unknown_listeners_in(&snapshot, &checked.cluster, change));
        }
    }
    Ok(problems)
}

/// Turns problems into an objection, with their lines in the text.
fn object(mut problems: Vec<Problem>, text: &str) -> Result<(), String> {
    if problems.is_empty() {
        return Ok(());
    }
    locate_all(&mut problems, CLUSTER_FILE, FILE, text);
    Err(problem_lines(&problems))
}

/// Waits for certificates that are stored but have not reached this node, so that a configuration can name
/// one right after it was added.
fn await_certificates(cluster: &ClusterConfig, kept: &KeptCertificates) {
    let (names, mut kept) = (cluster.stored_secrets(), kept.watch());
    let all_there = |set: &Arc<CertificateSet>| names.keys().all(|name| set.contains_key(*name));
    if all_there(&kept.borrow()) {
        return;
    }
    if let Ok(runtime) = Handle::try_current() {
        // The caller reports certificates that are still missing.
        let _ = runtime
            .block_on(async { tokio::time::timeout(CERTIFICATE_TIMEOUT, kept.wait_for(all_there)).await });
    }
}

pub(crate) fn read_network() -> Result<Snapshot, String> {
    let runtime = Handle::try_current().map_err(|error| error.to_string())?;
    let read = async {
        let kernel = Kernel::connect()?;
        tokio::time::timeout(KERNEL_TIMEOUT, kernel.snapshot()).await?
    };
    runtime.block_on(read).map_err(|error| format!("interfaces and addresses cannot be read: {error}"))
}

/// The configuration without the settings whose files this node has loaded already, or was configured to
/// load.
fn with_new_files(cluster: &ClusterConfig, running: &ClusterConfig) -> ClusterConfig {
    let olds = running.services_by_name();
    let is_new = |service: &&Service| olds.get(service.name.as_str()) != Some(service);
    let ClusterConfig { vips, services, acls, dns, hooks, acme, page } = cluster;
    let (vips, acls, dns, hooks, acme, page) =
        (vips.clone(), acls.clone(), dns.clone(), hooks.clone(), acme.clone(), page.clone());
    let mut new = ClusterConfig {
        vips,
        services: services.iter().filter(is_new).cloned().collect(),
        acls,
        dns,
        hooks,
        acme,
        page,
    };
    new.acls.retain(|acl| acl.names_countries() && !running.acls.contains(acl));
    if let (Some(page), Some(old)) = (&mut new.page, &running.page) {
        page.tls.take_if(|tls| old.tls.as_ref() == Some(tls));
    }
    new.hooks.retain(|hook| !running.hooks.contains(hook));
    for vip in &mut new.vips {
        let known = running.vips.iter().any(|old| old.name == vip.name && old.check == vip.check);
        vip.check.take_if(|_| known);
    }
    for service in &mut new.services {
        let Some(old) = olds.get(service.name.as_str()) else { continue };
        if old.tls == service.tls {
            service.tls = None;
        }
        if let Some(check) = &mut service.check
            && old.check.as_ref().is_some_and(|old| old.password == check.password)
        {
            check.password = None;
        }
        if let Some(check) = &mut service.check
            && old.check.as_ref().is_some_and(|old| old.sentinel_password == check.sentinel_password)
        {
            check.sentinel_password = None;
        }
        if let Some(check) = &mut service.check
            && old.check.as_ref().is_some_and(|old| old.tls == check.tls)
        {
            check.tls = None;
        }
        for server in service.all_servers_mut() {
            if all_servers(old).any(|old| old.name == server.name && old.tls == server.tls) {
                server.tls = None;
            }
        }
    }
    new
}

/// The handler for preflight requests of other nodes.
pub(crate) fn peer_handler(
    node: &Arc<NodeConfig>,
    running: tokio::sync::watch::Receiver<Arc<crate::shared::running::Running>>,
    kept: &Arc<KeptCertificates>,
) -> cygnet_ha::consensus::Preflight {
    let (node, kept) = (Arc::clone(node), Arc::clone(kept));
    Arc::new(move |text: &str, files: &FileContents| {
        let cluster = Arc::clone(&running.borrow().configured);
        // The requesting node knows the addresses of all nodes, and checks them itself.
        check_change(&node, &cluster, &kept, text, files, &Inputs::default())
    })
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_node;

    use super::super::network_needs::tests::{NODE, SERVICE, VIP, cluster};
    use super::*;

    const TLS: &str = "[service.tls]\ncertificate = \"/nonexistent/web.crt\"\n";

    #[test]
    fn a_missing_certificate_is_rejected_only_if_it_is_new() {
        let with_tls = cluster(&format!("{SERVICE}{TLS}"));
        let files = |running: &ClusterConfig| {
            check_files(&with_new_files(&with_tls, running), None, &Arc::default()).len()
        };
        assert_eq!(files(&ClusterConfig::default()), 1);
        assert_eq!(files(&cluster(SERVICE)), 1);
        assert_eq!(files(&with_tls), 0);
    }

    #[tokio::test]
    async fn preflight_runs_on_a_blocking_thread() {
        let object = tokio::task::spawn_blocking(move || {
            let wrong = NODE.replace("eth0", "no-such-if");
            check_upgrade(&parse_node(&wrong, "node.toml").unwrap(), VIP)
        });
        let problem_lines = object.await.unwrap().unwrap_err();
        assert!(
            problem_lines.contains("vip www is to be on no-such-if") && problem_lines.contains("it has "),
            "{problem_lines}"
        );
    }
}
