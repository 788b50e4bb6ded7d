//! Applies the files of a standalone node: at the start, after an upgrade, for `cygnet reload`, and on SIGHUP.
//!
//! They take the path of `cygnet config apply --yes`. If they are refused, the stored version runs, also after a start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use cygnet_base::events::Severity;
use cygnet_config::DEFAULT_API;
use cygnet_config::finding::{Cause, Finding, Kind, locate_findings};
use cygnet_config::model::{ClusterConfig, Service, Transport};
use cygnet_netlink::process::journal::{self, Priority};
use tokio::signal::unix::Signal;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::AUTHOR;
use crate::base::api::ApiResult;
use crate::base::api::roles::Role;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::costly::aside;
use crate::base::process::{exit_status, logging, systemd};
use crate::base::task;
use crate::features::dns;
use crate::operations::configuration::change::{self, Change, Force, Origin};
use crate::operations::configuration::cluster_file::{self, ClusterFile, Content};
use crate::operations::configuration::routes::ConfigApi as _;
use crate::operations::configuration::shared_files::sources;
use crate::operations::configuration::source::Source;
use crate::operations::configuration::{ConfigManager, ports};
use crate::reporting::page::PortFacts;
use crate::shared::parsed;
use crate::shared::running::problem_lines;
use crate::types::configuration::{ApplyConfig, ConfigDiff, ConfigText, Depth, Reloaded};

/// How long the start waits for the page, to print its address.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of services in the greeting.
const SERVICES_SHOWN: usize = 40;

pub(crate) struct Reloader {
    pub(crate) configuration: Arc<ConfigManager>,
    pub(crate) file: Arc<ClusterFile>,
    pub(crate) page: watch::Receiver<PortFacts>,
    /// Held during a reload, so that the files that were read last are also applied last.
    pub(crate) reloading: Mutex<()>,
}

/// Why the files were not applied.
struct Refusal {
    error: ApiError,
    /// Whether the same files may work later.
    is_temporary: bool,
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self { is_temporary: !matches!(error.code, ErrorCode::Invalid | ErrorCode::Refused), error }
    }
}

impl Refusal {
    /// One problem per line.
    fn why(&self) -> String {
        if self.error.problems.is_empty() {
            self.error.to_string()
        } else {
            problem_lines(&self.error.problems)
        }
    }

    fn into_failed_start(self) -> anyhow::Error {
        let error = anyhow!("the file cannot be served\n{}", self.why());
        if self.is_temporary { error } else { exit_status::mark(error) }
    }
}

/// [`change::decide`] for files that nobody can force.
fn decide(findings: &[Finding], origin: &Origin, file: &str) -> Result<(), Refusal> {
    let force = if *origin == Origin::FirstStart { Force::Impossible } else { Force::Elsewhere };
    let mut stopping = findings.iter().filter(|finding| finding.kind != Kind::Fact);
    let is_temporary = stopping.all(|finding| finding.cause == Cause::PortInUse);
    change::decide(findings, force, file).map_err(|error| Refusal { error, is_temporary })
}

impl Reloader {
    /// Commits the files, or else keeps the stored version if that `is_of_these_files`. This must precede the reconciler's
    /// start, so that a version is never served that the files replace.
    pub(crate) async fn load(&self, is_of_these_files: bool) -> anyhow::Result<()> {
        let manager = &*self.configuration;
        manager.agreed().await?;
        let stored = manager.config(None).await?;
        let model =
            parsed::peek(&stored.text).filter(|model| is_of_these_files && !model.services.is_empty());
        let origin = if model.is_some() { Origin::Start } else { Origin::FirstStart };
        let content = self.read().await;
        let (version, refusal) = match self.commit(&content, AUTHOR, origin).await {
            Ok(Reloaded { difference, .. }) if difference.changed => return Ok(()),
            Ok(Reloaded { version, .. }) => (version, None),
            Err(refusal) if model.is_none() => return Err(refusal.into_failed_start()),
            Err(refusal) => (stored.entry.version, Some(refusal)),
        };
        let model = model.or_else(|| parsed::peek(&stored.text)).unwrap_or_default();
        if let Some(refusal) = refusal {
            self.report(content, &refusal, version);
            if let Err(error) = self.resolve_names(&stored.text, &model).await {
                tracing::warn!("the addresses of host names were not stored: {error}");
            }
        }
        let file = format!("v{version}");
        let mut obstacles = aside(|| ports::against_start(&model, &manager.early.tcp_addresses()));
        locate_findings(&mut obstacles, &file, &stored.text);
        decide(&obstacles, &Origin::FirstStart, &file).map_err(Refusal::into_failed_start)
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
    pub(crate) async fn reload(&self, author: &str) -> ApiResult<Reloaded> {
        let _reloading = self.reloading.lock().await;
        let node = &self.configuration.node;
        let content = self.read().await;
        let reloaded = match self.commit(&content, author, Origin::Reload).await {
            Ok(reloaded) => reloaded,
            Err(refusal) => {
                let running = node.running.borrow().version;
                self.report(content, &refusal, running);
                let mut error = refusal.error;
                let outcome = format!("nothing was changed, and v{running} still runs");
                error.remedy =
                    if error.remedy.is_empty() { outcome } else { format!("{}; {outcome}", error.remedy) };
                return Err(error);
            }
        };
        self.file.set_refused(None);
        if reloaded.difference.changed {
            // The reconciler reports the new version.
            self.wait_until_running(reloaded.version).await?;
        } else {
            let what = format!("{} is unchanged", self.file.path().display());
            node.events.record(Severity::Info, "config", what, "");
        }
        Ok(reloaded)
    }

    fn report(&self, content: Content, refusal: &Refusal, running: u64) {
        let what = format!("{} is refused, and v{running} still runs", self.file.path().display());
        self.configuration.node.events.record(
            Severity::Alert,
            "config",
            what,
            refusal.why().replace('\n', "; "),
        );
        self.file.set_refused(Some((content, refusal.why())));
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

    fn readable<'c>(&self, content: &'c Content) -> ApiResult<&'c Source> {
        content.as_ref().map_err(|why| {
            ApiError::new(
                ErrorCode::Invalid,
                format!("cannot read {}: {why}", self.file.path().display()),
                "",
            )
        })
    }

    /// Fails if a reload of this text would find a mistake. The caller may have read files that the node cannot.
    pub(crate) async fn rehearse(&self, role: Role, config: ConfigText) -> ApiResult<(Change, ConfigDiff)> {
        self.readable(&self.read().await)?;
        let change = self.admit(role, config, Origin::Reload).await?;
        let difference = change::review(&*self.configuration, &change, Depth::Preflight).await?.difference;
        change::decide(&difference.findings, Force::Given, &change.config.file)?;
        Ok((change, difference))
    }

    /// [`Self::rehearse`] for the node's own files. Returns their configuration.
    pub(crate) async fn rehearse_own_files(&self) -> ApiResult<Arc<ClusterConfig>> {
        let (config, _) = self.with_shared_files(self.readable(&self.read().await)?).await?;
        Ok(self.rehearse(Role::Host, config).await?.0.new)
    }

    async fn admit(&self, role: Role, config: ConfigText, origin: Origin) -> ApiResult<Change> {
        self.configuration.agreed().await?;
        let change = change::admit(&*self.configuration, role, config, origin).await?;
        if change.new.services.is_empty() {
            let error = format!("{}: there is nothing to serve", change.config.file);
            return Err(ApiError::new(ErrorCode::Invalid, error, "add a [[site]] or a [[service]]"));
        }
        Ok(change)
    }

    /// Tests the files, and commits them unless the log has their text.
    async fn commit(&self, content: &Content, author: &str, origin: Origin) -> Result<Reloaded, Refusal> {
        let manager = &*self.configuration;
        let (config, of_sources) = self.with_shared_files(self.readable(content)?).await?;
        let change = self.admit(Role::Host, config, origin).await?;
        // Clients wait for a start, and a stored text runs whatever its tests find.
        let depth =
            if change.is_changed || change.origin == Origin::Reload { Depth::Full } else { Depth::Text };
        let mut difference = change::review(manager, &change, depth).await?.difference;
        difference.add(of_sources);
        decide(&difference.findings, &change.origin, &change.config.file)?;

        // A trial of `config apply --confirm-within` would block the files, or replace them at its deadline.
        if let Some(trial) = manager.node.log.status().confirmation {
            manager.confirm_config(trial.version, author).await?;
        }
        let ConfigText { text, file, files, .. } = change.config;
        let mut version = change.version;
        if change.is_changed {
            let author = author.to_owned();
            let request = ApplyConfig {
                text,
                file,
                files,
                author,
                if_version: Some(version),
                ..ApplyConfig::default()
            };
            version = manager.commit(request).await?;
            // This fails only if the log has ended, which the reconciler reports.
            let _ = manager.node.replicated.clone().wait_for(|state| state.version() >= version).await;
        } else {
            self.resolve_names(&text, &change.new).await?;
        }
        // A public page shows events, so a flaw that runs already must not become one.
        for fact in difference.findings.iter().filter(|finding| finding.cause.kind() == Kind::Fact) {
            manager.node.events.record(Severity::Warning, "config", fact.to_string(), "");
        }
        Ok(Reloaded { version, difference })
    }

    /// Looks up the host names of the stored version anew. None of them is new, so there is no objection.
    async fn resolve_names(&self, text: &str, stored: &ClusterConfig) -> ApiResult<()> {
        dns::objection(&self.configuration.names, text, stored).await;
        dns::commit_resolved(&self.configuration.names, stored).await
    }

    /// The text with its shared files, and the facts about them.
    async fn with_shared_files(&self, source: &Source) -> ApiResult<(ConfigText, Vec<Finding>)> {
        let mut config = source.config_text().map_err(ApiError::invalid)?;
        self.configuration.agreed().await?;
        let committed = self.configuration.config(None).await?;
        let attached = aside(|| sources::attach(&mut config, &source.directory(), &committed.text));
        let facts =
            attached.into_warnings()?.into_iter().map(|what| Finding::general(Cause::NotTested, what, ""));
        Ok((config, facts.collect()))
    }

    /// Prints what the node serves, and how to reach it.
    async fn print_greeting(&self) {
        let node = &self.configuration.node;
        let _ = timeout(PAGE_TIMEOUT, self.page.clone().wait_for(|page| page.urls.is_some())).await;
        self.file.refresh().await;
        let shown = self.file.path().display();
        let mut lines = vec![match self.file.facts().and_then(|file| file.refused) {
            Some(_) => {
                format!("Cygnet serves the stored v{}, and not {shown}", node.running.borrow().version)
            }
            None => format!("Cygnet serves {shown}"),
        }];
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
