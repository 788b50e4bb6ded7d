//! Applies the file of a standalone node: at the start, after an upgrade, for `cygnet reload`, and on SIGHUP.
//!
//! The file passes the checks of `cygnet config apply --force`. Those that `--force` skips ask the operator a
//! question, which a signal cannot, and a restart would apply the file anyway.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use cygnet_base::events::Severity;
use cygnet_config::model::{ClusterConfig, Service, Transport};
use cygnet_config::{CLUSTER_FILE, DEFAULT_API, locate_all};
use cygnet_netlink::process::journal::{self, Priority};
use cygnet_traffic::proxy::InheritedSockets;
use tokio::signal::unix::Signal;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::AUTHOR;
use crate::base::api::roles::Role;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::process::{exit_status, logging, systemd};
use crate::base::task;
use crate::features::dns;
use crate::operations::configuration::cluster_file::{self, ClusterFile, Content};
use crate::operations::configuration::preflight::file_problems;
use crate::operations::configuration::routes::{
    ConfigApi as _, admit, consequences, difference, difference_with_flaws, preflight,
};
use crate::operations::configuration::shared_files::{fallback, sources};
use crate::operations::configuration::source::Source;
use crate::operations::configuration::{ConfigManager, ports};
use crate::reporting::page::PortFacts;
use crate::shared::parsed;
use crate::shared::running::problem_lines;
use crate::types::configuration::{ApplyConfig, ConfigDiff, ConfigText, ConfigVersion, Reloaded};

/// How long the start waits for the page, to print its address.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of services in the greeting.
const SERVICES_SHOWN: usize = 40;

/// A kind of [`difference`], or only [`consequences`] at the start, which prints no changes.
type Compare = fn(&ConfigManager, &ConfigVersion, &ClusterConfig, &str) -> ConfigDiff;

pub(crate) struct Reloader {
    pub(crate) configuration: Arc<ConfigManager>,
    pub(crate) file: Arc<ClusterFile>,
    pub(crate) page: watch::Receiver<PortFacts>,
    /// The listeners that are open before the first plan.
    pub(crate) early: InheritedSockets,
    /// Held during a reload, so that the files that were read last are also applied last.
    pub(crate) reloading: Mutex<()>,
}

/// Why the file was not applied.
pub(crate) struct Refusal {
    error: ApiError,
    /// Whether the same file may work later.
    is_temporary: bool,
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self { is_temporary: !matches!(error.code, ErrorCode::Invalid | ErrorCode::Refused), error }
    }
}

impl From<Refusal> for ApiError {
    fn from(Refusal { error, .. }: Refusal) -> Self {
        Self { error: error.error.replace('\n', "; "), ..error }
    }
}

impl Refusal {
    fn permanent(why: String) -> Self {
        ApiError::new(ErrorCode::Invalid, why, "").into()
    }

    /// One problem per line.
    fn why(&self) -> String {
        if self.error.problems.is_empty() {
            self.error.to_string()
        } else {
            problem_lines(&self.error.problems)
        }
    }
}

impl Reloader {
    /// Commits the file. This must precede the reconciler's start, so that the stored configuration is never served.
    pub(crate) async fn load(&self) -> anyhow::Result<()> {
        self.commit(&self.read().await, AUTHOR, consequences).await.map(drop).map_err(|refusal| {
            let error = anyhow!("the file cannot be served\n{}", refusal.why());
            if refusal.is_temporary { error } else { exit_status::mark(error) }
        })
    }

    /// Follows the file, once this process is in charge of the node. Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>, mut hangup: Signal) {
        if !self.configuration.node.is_upgrade() {
            self.print_greeting().await;
        }
        logging::set_quiet(false);
        loop {
            hangup.recv().await;
            let _ = self.reload(AUTHOR).await;
        }
    }

    /// Applies the file, and waits until it runs. The events and the status have the result too.
    pub(crate) async fn reload(&self, author: &str) -> Result<Reloaded, Refusal> {
        let _reloading = self.reloading.lock().await;
        let (node, content) = (&self.configuration.node, self.read().await);
        let shown = self.file.path().display();
        let mut committed = self.commit(&content, author, difference_with_flaws).await;
        self.file.set_refused(committed.as_ref().err().map(|refusal| (content, refusal.why())));
        let running = node.running.borrow().version;
        match &mut committed {
            // The reconciler reports the new version.
            Ok(Reloaded { version, difference }) if difference.changed => {
                self.wait_until_running(*version).await?;
            }
            Ok(_) => node.events.record(Severity::Info, "config", format!("{shown} is unchanged"), ""),
            Err(refusal) => {
                let what = format!("the reload of {shown} failed, and v{running} still runs");
                node.events.record(Severity::Alert, "config", what, refusal.why().replace('\n', "; "));
                if refusal.error.remedy.is_empty() {
                    refusal.error.remedy = format!("nothing was changed, and v{running} still runs");
                }
            }
        }
        committed
    }

    async fn wait_until_running(&self, version: u64) -> Result<(), ApiError> {
        let node = &self.configuration.node;
        node.wait_until(|running| running.made_from.version() >= version).await;
        self.configuration.forward.wait_for_rules(node).await;
        let running = Arc::clone(&node.running.borrow());
        if running.version >= version {
            return Ok(());
        }
        let (code, error) = match &running.problem {
            Some(problem) => (ErrorCode::Error, format!("v{version} is stored, but does not run: {problem}")),
            None => (ErrorCode::TimedOut, format!("v{version} is stored, but does not run yet")),
        };
        Err(ApiError::new(code, error, "see `cygnet status`"))
    }

    async fn read(&self) -> Content {
        let path = self.file.path().to_owned();
        task::spawn_blocking(move || cluster_file::read(&path)).await.map_err(|error| error.to_string())?
    }

    fn readable<'c>(&self, content: &'c Content) -> Result<&'c Source, Refusal> {
        content
            .as_ref()
            .map_err(|why| Refusal::permanent(format!("cannot read {}: {why}", self.file.path().display())))
    }

    /// Fails as a reload of this text would. The caller may have read files that the node cannot.
    pub(crate) async fn rehearse(&self, role: Role, read: &ConfigText) -> Result<ConfigDiff, Refusal> {
        self.readable(&self.read().await)?;
        self.check(role, read, difference).await
    }

    /// Fails as a reload of the node's own files would, and otherwise returns their configuration.
    pub(crate) async fn rehearse_own_files(&self) -> Result<Arc<ClusterConfig>, Refusal> {
        let (read, _) = self.with_shared_files(self.readable(&self.read().await)?).await?;
        self.check(Role::Host, &read, consequences).await?;
        Ok(parsed::cluster(&read.text, &read.file).map_err(ApiError::invalid)?)
    }

    /// Runs all checks of a text, and returns what it would change.
    async fn check(&self, role: Role, read: &ConfigText, compare: Compare) -> Result<ConfigDiff, Refusal> {
        let (manager, ConfigText { text, file, files, .. }) = (&*self.configuration, read);
        manager.agreed().await?;
        let committed = manager.config(None).await?;
        let new = admit(manager, role, &committed, text, file)?;
        if new.services.is_empty() {
            return Err(Refusal::permanent(format!(
                "{file}: there is nothing to serve; add a [[site]] or a [[service]]"
            )));
        }
        self.check_ports(Arc::clone(&new), file, text).await?;
        match preflight(manager, text, file, files).await?.into_iter().find_map(|check| check.objection) {
            Some(objection) => Err(Refusal::permanent(objection)),
            None => {
                let mut difference = compare(manager, &committed, &new, text);
                let old = parsed::peek(&committed.text).unwrap_or_default();
                difference.warnings.extend(manager.client_warnings(&old, &new, files));
                Ok(difference)
            }
        }
    }

    /// Checks the file, and commits it unless the log has its text.
    async fn commit(&self, content: &Content, author: &str, compare: Compare) -> Result<Reloaded, Refusal> {
        let manager = &*self.configuration;
        let (read, warnings) = self.with_shared_files(self.readable(content)?).await?;
        let mut difference = self.check(Role::Host, &read, compare).await?;
        difference.warnings.extend(warnings);
        // A trial of `config apply --confirm-within` would block the file, or replace it at its deadline.
        if let Some(trial) = manager.node.log.status().confirmation {
            manager.confirm_config(trial.version, author).await?;
        }
        let ConfigText { text, file, files, .. } = read;
        if !difference.changed {
            let cluster = parsed::cluster(&text, &file).map_err(ApiError::invalid)?;
            dns::commit_resolved(&manager.names, &cluster).await?;
            self.record_warnings(&difference);
            return Ok(Reloaded { version: difference.version, difference });
        }
        let (author, if_version) = (author.to_owned(), Some(difference.version));
        let change =
            ApplyConfig { text, file, files, author, if_version, force: true, ..ApplyConfig::default() };
        let version = manager.commit(change).await?;
        self.record_warnings(&difference);
        // This fails only if the log has ended, which the reconciler reports.
        let _ = manager.node.replicated.clone().wait_for(|state| state.version() >= version).await;
        Ok(Reloaded { version, difference })
    }

    fn record_warnings(&self, difference: &ConfigDiff) {
        for warning in difference.side_effects.iter().chain(&difference.warnings) {
            self.configuration.node.events.record(Severity::Warning, "config", warning.as_str(), "");
        }
    }

    /// The text with its shared files, and the warnings about them.
    async fn with_shared_files(&self, source: &Source) -> Result<(ConfigText, Vec<String>), ApiError> {
        let mut read = source.config_text().map_err(ApiError::invalid)?;
        let directory = source.directory();
        self.configuration.agreed().await?;
        let committed = self.configuration.config(None).await?;
        let is_start = self.configuration.node.running.borrow().version == 0;
        let manager = Arc::clone(&self.configuration);
        let file = Arc::clone(&self.file);
        let attach = task::spawn_blocking(move || {
            let mut attached = sources::attach(&mut read, &directory, &committed, &manager.bases.of(None));
            // A refused start would leave nothing running, so the stored contents stand in for the files that a reload refuses.
            if is_start && !attached.is_incomplete {
                let invalid = fallback::keep_working_files(&manager.node, &mut read, |new, stored| {
                    file_problems(&manager.node.config, new, stored, &manager.kept, false)
                })?;
                let invalid = invalid.into_iter().map(|(name, why)| (directory.join(name), why));
                let unreadable = attached.errors.drain(..).map(|(path, error)| (path, error.to_string()));
                let refused: BTreeMap<_, _> =
                    unreadable.chain(invalid).map(|(path, why)| (path.display().to_string(), why)).collect();
                attached
                    .warnings
                    .extend(refused.values().map(|why| format!("{why}; the stored content stays")));
                file.set_refused_shared(refused);
            }
            attached.into_warnings().map(|warnings| (read, warnings))
        });
        attach.await.map_err(|error| ApiError::new(ErrorCode::Error, error.to_string(), ""))?
    }

    async fn check_ports(&self, new: Arc<ClusterConfig>, file: &str, text: &str) -> Result<(), Refusal> {
        let running = Arc::clone(&self.configuration.node.running.borrow().configured);
        let early = self.early.tcp_addresses();
        let obstacles = task::spawn_blocking(move || ports::obstacles(&new, &running, &early)).await;
        let obstacles = obstacles.map_err(|error| ApiError::new(ErrorCode::Error, error.to_string(), ""))?;
        if obstacles.is_empty() {
            return Ok(());
        }
        let is_temporary = obstacles.iter().all(|obstacle| obstacle.is_in_use);
        let mut problems: Vec<_> = obstacles.into_iter().map(|obstacle| obstacle.problem).collect();
        locate_all(&mut problems, CLUSTER_FILE, file, text);
        Err(Refusal { error: ApiError::invalid(problems), is_temporary })
    }

    /// Prints what the node serves, and how to reach it.
    async fn print_greeting(&self) {
        let node = &self.configuration.node;
        let _ = timeout(PAGE_TIMEOUT, self.page.clone().wait_for(|page| page.urls.is_some())).await;
        let mut lines = vec![format!("Cygnet serves {}", self.file.path().display())];
        let cluster = Arc::clone(&node.running.borrow().configured);
        lines.extend(cluster.services.iter().take(SERVICES_SHOWN).map(describe));
        if let Some(more @ 1..) = cluster.services.len().checked_sub(SERVICES_SHOWN) {
            lines.push(format!("  and {more} more"));
        }
        lines.push(match self.page.borrow().urls.as_deref() {
            Some(urls @ [_, ..]) => format!("Status page: {}", urls.join(" ")),
            _ => "The status page has no port; choose one with [page].".to_owned(),
        });
        if node.config.api != Path::new(DEFAULT_API) && crate::base::api::is_listening(Path::new(DEFAULT_API))
        {
            let api = node.config.api.display();
            lines.push(format!(
                "Commands prefer the system's node. To reach this one: export CYGNET_API={api}"
            ));
        }
        if !systemd::is_managed() {
            lines.push("Apply edits with `cygnet config apply`, stop with Ctrl-C.".to_owned());
        }
        journal::log(Priority::Info, &lines.join("\n"));
    }
}

/// `  localhost: http on 127.0.0.1:8080 -> 127.0.0.1:3000`.
fn describe(service: &Service) -> String {
    let protocol = match (service.site.is_some() || service.http.is_some(), service.tls.is_some()) {
        _ if service.refuses_tls() => "refuses tls",
        (true, true) => "https",
        (true, false) => "http",
        (false, true) => "tls",
        (false, false) if service.transport == Transport::Udp => "udp",
        (false, false) => "tcp",
    };
    let listen: Vec<String> = service.listen.iter().map(ToString::to_string).collect();
    let listen = if listen.is_empty() { String::new() } else { format!(" on {}", listen.join(", ")) };
    let servers = match &service.servers[..] {
        [] => String::new(),
        [one] => format!(" -> {}", one.address),
        all => format!(" -> {} servers", all.len()),
    };
    format!("  {}: {protocol}{listen}{servers}", service.name)
}
