//! Health checks of local programs that belong to virtual addresses (`[vip.check]`), such as a name server on that
//! address. The elections prefer a node on which the check passes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Severity;
use cygnet_config::model::{ClusterConfig, LocalCheck, TlsConnect, Vip};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_traffic::health::CheckOutcome;
use cygnet_traffic::health::probe::{Target, probe};
use cygnet_traffic::plan::{Ready, SourceAddress, tls_of_check};
use cygnet_traffic::tls::ClientContext;
use futures_util::future::join_all;

use super::{Key, Monitor};
use crate::features::hooks::{command, has_public_page};
use crate::shared::context::NodeContext;
use crate::types::findings::VIP;
use crate::types::health::CheckView;

/// The name of the program among the servers.
const PROGRAM: &str = "program";

/// Maximum length of the reason for a failed command, which travels in the reports to the other nodes.
const REASON_CHARS_MAX: usize = 160;

/// Why the local check of a virtual address fails; `None` if it passes, or is not configured.
pub(crate) fn problem(health: &Monitor, vip: &Vip) -> Option<String> {
    let check = vip.check.as_ref()?;
    let view = health.view(&format!("{VIP}{}", vip.name), PROGRAM).filter(CheckView::is_down)?;
    let subject = check
        .check
        .command()
        .and_then(<[String]>::first)
        .cloned()
        .unwrap_or_else(|| check.address.to_string());
    Some(format!("{subject} fails its health check: {}", view.reason.unwrap_or_default()))
}

/// Runs the command of a check. As with hooks, the reason has its last line unless the page is public: it may have a secret.
pub(crate) async fn run_command(node: &NodeContext, words: &[String], timeout: Duration) -> CheckOutcome {
    let began = Instant::now();
    let finished = command::run(words, Vec::new(), b"", timeout).await;
    let error = if has_public_page(node) { finished.error.clone() } else { finished.detailed_error() };
    let Some(error) = error else { return CheckOutcome::Passed(began.elapsed()) };
    tracing::debug!(output = finished.output, "the command of a check has failed");
    CheckOutcome::Failed(error.replace(char::is_control, " ").chars().take(REASON_CHARS_MAX).collect())
}

/// The commands of checks that this node cannot run. Blocks on the file system.
pub(crate) fn missing_programs(cluster: &ClusterConfig) -> Vec<Problem> {
    let problems = cluster.vips.iter().filter_map(|vip| {
        let what = command::why_not_executable(vip.check.as_ref()?.check.command()?.first()?)?;
        let remedy = "install it on each node, executable for the user that Cygnet runs as";
        Some(Problem::new(CLUSTER_FILE, format!("vip[{}].check.command", vip.name), what, remedy))
    });
    problems.collect()
}

/// Runs the checks of these addresses out of turn, and returns those that pass. Their names begin with [`VIP`].
pub(crate) async fn passing(health: &Monitor, vips: Vec<String>) -> Vec<String> {
    let check = async |vip: String| {
        let target = health.core.lock().targets.get(&(Arc::from(&*vip), Arc::from(PROGRAM))).cloned()?;
        // A script may rely on never running twice at once.
        if target.check.command().is_some() {
            return None;
        }
        // Only the regular checks have the password, and a failed login may lock its user.
        (target.check.password.is_none() && probe(&target).await.has_passed()).then_some(vip)
    };
    join_all(vips.into_iter().map(check)).await.into_iter().flatten().collect()
}

/// The TLS contexts of these checks, created when their settings change.
#[derive(Default)]
pub(crate) struct Contexts(HashMap<TlsConnect, Ready<ClientContext>>);

impl Contexts {
    /// The targets of all these checks.
    pub(crate) fn targets(&mut self, vips: &[Vip]) -> Vec<(Key, Target)> {
        let mut before = std::mem::take(&mut self.0);
        let mut target = |(vip, local): (&Vip, &LocalCheck)| {
            let tls = tls_of_check(&local.check).map(|settings| {
                let context = before.remove(&settings).or_else(|| self.0.get(&settings).cloned());
                let made = || ClientContext::new(&settings).map_err(|error| Arc::from(error.to_string()));
                let context = context.unwrap_or_else(made);
                self.0.insert(settings, context.clone());
                context
            });
            let key = (Arc::from(format!("{VIP}{}", vip.name)), Arc::from(PROGRAM));
            // The connection stays on this node, so the kernel may choose the source.
            let target = Target {
                tls,
                ..Target::new(local.address.clone(), Ok(SourceAddress::Kernel), Arc::new(local.check.clone()))
            };
            (key, target)
        };
        vips.iter().filter_map(|vip| Some((vip, vip.check.as_ref()?))).map(&mut target).collect()
    }
}

/// The event for a program that goes up or down.
pub(super) fn event(up: bool, target: &Target) -> (Severity, &'static str, String) {
    let program = match target.check.command() {
        Some([program, ..]) => program.clone(),
        _ => format!("at {}", target.address),
    };
    match up {
        true => {
            (Severity::Info, "program-up", format!("the program {program} passes its health check again"))
        }
        false => (Severity::Warning, "program-down", format!("the program {program} fails its health check")),
    }
}
