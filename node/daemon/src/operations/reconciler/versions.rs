//! Decides which version of the configuration runs, and substitutes the addresses of its host names.

use std::sync::Arc;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::vip::VipSettings;
use cygnet_config::finding::Kind;
use cygnet_config::model::Service;
use cygnet_config::shared_files::with_copies;
use cygnet_config::{PROBLEMS_MAX, host_names, unused_sections};
use cygnet_ha::state::Version;
use cygnet_traffic::plan::findings_in_text;

use super::last_run;
use crate::features::dns::HostNames;
use crate::operations::configuration::guard;
use crate::operations::configuration::shared_files::{copies, warnings};
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::shared::replica::Replicated;
use crate::shared::running::{ChangeEffect, Checked, Running, check, evaluate};

const LOG_DISARMED: Fault = Fault::alert("config", "is not written", "write another path in `log`");

pub(super) struct Versions {
    pub(super) node: Arc<NodeContext>,
    pub(super) names: Arc<HostNames>,
    pub(super) has_traffic: bool,
}

impl Versions {
    /// Applies the replicated configuration. Returns the virtual addresses if it is a new one.
    pub(super) fn apply_configuration(
        &self,
        running: &mut Running,
        replicated: Arc<Replicated>,
    ) -> Option<Vec<VipSettings>> {
        let mut verdict = evaluate(&self.node.config, &replicated, running);
        if let (ChangeEffect::Runs(checked), Some(current)) = (&verdict, replicated.configuration.current())
            && let Err(problem) = self.write_shared_files(current, checked)
        {
            verdict = ChangeEffect::Refused(problem);
        }
        let version = replicated.version();
        let by = author(&replicated);
        let before = std::mem::replace(&mut running.made_from, replicated);
        let configuration = &running.made_from.configuration;
        if before.configuration.current() != configuration.current() {
            running.digest = configuration.digest();
        }
        match verdict {
            ChangeEffect::Known => None,
            ChangeEffect::Runs(checked) => {
                running.problem = None;
                self.node.events.record(
                    Severity::Info,
                    "config",
                    format!("configuration v{version} runs"),
                    by,
                );
                self.warn_of_restored_lists(&before, &running.made_from, &checked);
                Some(self.apply_version(running, version, *checked))
            }
            ChangeEffect::Refused(problem) => {
                let vips = if running.version == 0 { self.resume_last_version(running) } else { None };
                let known = before.version() == version && running.problem.as_ref() == Some(&problem);
                if !known || vips.is_some() {
                    let so = match running.version {
                        0 => "nothing is served".to_owned(),
                        old => format!("v{old} goes on"),
                    };
                    let what = format!("configuration v{version} does not run here; {so}");
                    self.node.events.record(Severity::Alert, "config", what, problem.clone());
                }
                running.problem = Some(problem);
                vips
            }
        }
    }

    /// A trial can end at its deadline, with no command that could print this warning.
    fn warn_of_restored_lists(&self, before: &Replicated, now: &Replicated, checked: &Checked) {
        if let Some((trial, current)) = before.configuration.unconfirmed().zip(now.configuration.current())
            && !current.files.is_empty()
            && trial.back_to.text == current.text
            && let Some(tried) = parsed::peek(&before.text())
            && let Some(warning) = warnings::restored_lists(&tried, &checked.cluster)
        {
            self.node.events.record(Severity::Warning, "config", warning, "");
        }
    }

    fn write_shared_files(&self, version: &Version, checked: &Checked) -> Result<(), String> {
        if self.has_traffic { copies::restore(&self.node, version, &checked.cluster) } else { Ok(()) }
    }

    /// Activates a version, and returns its virtual addresses.
    fn apply_version(&self, running: &mut Running, version: u64, mut checked: Checked) -> Vec<VipSettings> {
        for problem in guard::own_files(&self.node.config, &checked.cluster) {
            self.node.events.record(
                Severity::Warning,
                "config",
                format!("{}: {}", problem.key, problem.what),
                problem.remedy,
            );
        }
        self.node.events.resolve(&LOG_DISARMED);
        for service in guard::disarm(&self.node.config, &mut checked.cluster) {
            let why = "its file could be one of the node's state";
            self.node.events.raise_for(&LOG_DISARMED, &format!("the log of service {service}"), why);
        }
        let seals = |service: &Service| service.tls.is_some();
        let wanted = self.has_traffic && checked.cluster.services.iter().any(seals);
        self.node.log.want_tickets(wanted);
        running.version = version;
        running.configured = with_copies(checked.cluster, &self.node.config.state_dir);
        self.apply_names(running);
        self.warn_of_unused_sections(running);
        record_mistakes(running);
        checked.vips
    }

    /// Substitutes the resolved addresses of host names into the configuration. Returns whether that has changed it.
    pub(super) fn apply_names(&self, running: &mut Running) -> bool {
        let configured = &running.configured;
        let cluster = if host_names(configured).is_empty() {
            Arc::clone(configured)
        } else {
            Arc::new(self.names.resolved(configured, &running.made_from.names))
        };
        let changed = cluster != running.cluster;
        if changed {
            running.cluster = cluster;
        }
        changed
    }

    /// After a restart, continues with the version that ran before, if it is still valid.
    fn resume_last_version(&self, running: &mut Running) -> Option<Vec<VipSettings>> {
        let version = last_run::version(&self.node.files)?;
        let old = running.made_from.configuration.get(version)?;
        let checked = check(&self.node.config, &old.text).ok()?;
        self.write_shared_files(old, &checked).ok()?;
        Some(self.apply_version(running, version, checked))
    }

    /// Unused sections do no harm, but their author may have expected an effect.
    fn warn_of_unused_sections(&self, running: &Running) {
        for problem in unused_sections(&self.node.config, &running.cluster) {
            let what = format!("this node's file, {}: {}", problem.key, problem.what);
            self.node.events.record(Severity::Warning, "config", what, problem.remedy);
        }
    }
}

/// A stored version runs with its mistakes. They are logged, and no events: a public page shows events, and must not show
/// how to get in.
fn record_mistakes(running: &mut Running) {
    let mut found = findings_in_text(&running.configured);
    found.retain(|finding| finding.kind != Kind::Fact);
    found.truncate(PROBLEMS_MAX);
    for finding in &found {
        tracing::warn!("{finding}");
    }
    running.mistakes = found.into_iter().map(|finding| finding.problem).collect();
}

fn author(replicated: &Replicated) -> String {
    let current = replicated.configuration.current();
    current.map_or_else(String::new, |version| match version.comment.as_str() {
        "" => format!("applied by {}", version.author),
        comment => format!("applied by {}: {comment}", version.author),
    })
}
