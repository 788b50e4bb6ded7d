//! Tries new and changed checks of local programs (`[vip.check]`). A failure refuses nothing, because the program may
//! start later, and an address stays with its last node.

use cygnet_config::model::{ClusterConfig, LocalCheck, Vip};
use cygnet_traffic::health::CheckOutcome;
use cygnet_traffic::health::probe::{Target, probe};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::TIMEOUT;
use super::findings::of_program;
use crate::base::secrets::passwords;
use crate::base::task;
use crate::features::health::{Key, local};
use crate::operations::configuration::ConfigManager;
use crate::types::configuration::TrialFinding;

/// The addresses whose checks do not run yet. A running command is left out whatever its timing, because a script may
/// rely on never running twice at once.
pub(super) fn changed(new: &ClusterConfig, running: &ClusterConfig) -> Vec<Vip> {
    let is_running = |new: &LocalCheck| {
        let command = new.check.command();
        let mut olds = running.vips.iter().filter_map(|vip| vip.check.as_ref());
        olds.any(|old| old == new || (command.is_some() && old.check.command() == command))
    };
    new.vips.iter().filter(|vip| vip.check.as_ref().is_some_and(|it| !is_running(it))).cloned().collect()
}

pub(super) async fn run(manager: &ConfigManager, vips: Vec<Vip>) -> Vec<TrialFinding> {
    let kept = manager.kept.watch().borrow().clone();
    let prepare = move || {
        let with_password = |((vip, _), target): (Key, Target)| {
            let password = target.check.password.as_ref().map(|it| passwords::read(it, &kept)).transpose();
            (vip, password.map(|password| Target { password, ..target }))
        };
        local::Contexts::default().targets(&vips).into_iter().map(with_password).collect::<Vec<_>>()
    };
    let mut checks = Vec::new();
    for (vip, target) in task::spawn_blocking(prepare).await.unwrap_or_default() {
        checks.push(async move {
            let late = |_| CheckOutcome::Skipped(format!("the trial ends after {} s", TIMEOUT.as_secs()));
            let outcome = match target {
                Ok(target) => timeout(TIMEOUT, check(manager, &target)).await.unwrap_or_else(late),
                Err(why) => CheckOutcome::Skipped(why),
            };
            of_program(&vip, &outcome)
        });
    }
    join_all(checks).await.into_iter().flatten().collect()
}

async fn check(manager: &ConfigManager, target: &Target) -> CheckOutcome {
    match target.check.command() {
        Some(command) => local::run_command(&manager.node, command, target.check.timeout).await,
        None => probe(target).await,
    }
}
