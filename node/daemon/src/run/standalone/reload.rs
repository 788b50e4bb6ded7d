//! Applies the file of a standalone node: at the start, after an upgrade, and on SIGHUP.
//!
//! The file passes the checks of `cygnet config apply --force`. Those that `--force` skips ask the operator a
//! question, which a signal cannot, and a restart would apply the file anyway.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use cygnet_config::model::{ClusterConfig, Service, Transport};
use cygnet_config::{CLUSTER_FILE, DEFAULT_API, locate_all};
use cygnet_ha::events::Severity;
use cygnet_netlink::process::journal::{self, Priority};
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{AUTHOR, ports};
use crate::base::api::roles::Role;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::process::{exit_status, logging};
use crate::features::dns;
use crate::operations::configuration::ConfigManager;
use crate::operations::configuration::cluster_file::{self, ClusterFile, Content};
use crate::operations::configuration::routes::{ConfigApi as _, admit, difference};
use crate::reporting::page::PortFacts;
use crate::shared::running::{FILE, problem_lines};
use crate::types::configuration::{ApplyConfig, ConfigDiff};

/// How long the start waits for the page, to print its address.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of services in the greeting.
const SERVICES_SHOWN: usize = 40;

pub(crate) struct Reloader {
    pub(crate) configuration: Arc<ConfigManager>,
    pub(crate) file: Arc<ClusterFile>,
    pub(crate) page: watch::Receiver<PortFacts>,
}

/// Why the file was not applied.
struct Refusal {
    /// One problem per line.
    why: String,
    /// Whether the same file may work later.
    is_temporary: bool,
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        let why = if error.problems.is_empty() { error.to_string() } else { problem_lines(&error.problems) };
        Self { why, is_temporary: !matches!(error.code, ErrorCode::Invalid | ErrorCode::Refused) }
    }
}

impl Refusal {
    fn permanent(why: String) -> Self {
        Self { why, is_temporary: false }
    }
}

impl Reloader {
    /// Commits the file. This must precede the reconciler's start, so that the stored configuration is never served.
    pub(crate) async fn load(&self) -> anyhow::Result<()> {
        self.commit(&self.read().await).await.map(drop).map_err(|Refusal { why, is_temporary }| {
            let error = anyhow!("the file cannot be served\n{why}");
            if is_temporary { error } else { exit_status::mark(error) }
        })
    }

    /// Follows the file, once this process is in charge of the node. Runs until it is dropped.
    pub(crate) async fn run(mut self, mut hangup: Signal) {
        if !self.configuration.node.is_upgrade() {
            self.print_greeting().await;
        }
        logging::set_quiet(false);
        loop {
            hangup.recv().await;
            self.reload().await;
        }
    }

    pub(crate) async fn reload(&self) {
        let (node, content) = (&self.configuration.node, self.read().await);
        let shown = self.file.path.display();
        let committed = self.commit(&content).await;
        let running = node.running.borrow().version;
        match &committed {
            // The reconciler reports the new version.
            Ok(Some(version)) => node.wait_until(|running| running.made_from.version() >= *version).await,
            Ok(None) => node.events.record(Severity::Info, "config", format!("{shown} is unchanged"), ""),
            Err(Refusal { why, .. }) => {
                let what = format!("the reload of {shown} failed, and v{running} still runs");
                node.events.record(Severity::Alert, "config", what, why.replace('\n', "; "));
            }
        }
        self.file.set_refused(committed.err().map(|refusal| (content, refusal.why)));
    }

    async fn read(&self) -> Content {
        let path = self.file.path.clone();
        let read = spawn_blocking(move || cluster_file::read(&path)).await;
        read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Checks and commits the file. Returns the new version; `None` if it has the committed text.
    async fn commit(&self, content: &Content) -> Result<Option<u64>, Refusal> {
        let (manager, file) = (&*self.configuration, self.file.path.display().to_string());
        let text =
            content.as_ref().map_err(|why| Refusal::permanent(format!("cannot read {file}: {why}")))?;
        let text = cluster_file::resolve_paths(text, &self.file.path);
        manager.agreed().await?;
        let committed = manager.config(None).await?;
        let new = admit(manager, Role::Host, &committed, &text, &file)?;
        if new.services.is_empty() {
            return Err(Refusal::permanent(format!(
                "{file}: there is nothing to serve; add a [[site]] or a [[service]]"
            )));
        }
        let ConfigDiff { side_effects, warnings, .. } = difference(manager, &committed, &new, &text);
        self.check_ports(Arc::clone(&new), &file, &text).await?;
        if let Some(objection) = manager.preflight(&text).await?.into_iter().find_map(|check| check.objection)
        {
            let renamed = |line: &str| {
                line.strip_prefix(FILE).map_or_else(|| line.to_owned(), |rest| format!("{file}{rest}"))
            };
            return Err(Refusal::permanent(objection.lines().map(renamed).collect::<Vec<_>>().join("\n")));
        }
        // A trial of `config apply --confirm-within` would block the file, or replace it at its deadline.
        if let Some(trial) = manager.node.log.status().confirmation {
            manager.confirm_config(trial.version, AUTHOR).await?;
        }
        if committed.text == text {
            dns::commit_resolved(&manager.names, &new).await?;
            return Ok(None);
        }
        let (author, if_version) = (AUTHOR.to_owned(), Some(committed.entry.version));
        let change = ApplyConfig {
            text,
            file,
            author,
            comment: String::new(),
            if_version,
            confirm_within_ms: None,
            force: true,
        };
        let version = manager.commit(change).await?;
        for warning in side_effects.into_iter().chain(warnings) {
            manager.node.events.record(Severity::Warning, "config", warning, "");
        }
        // This fails only if the log has ended, which the reconciler reports.
        let _ = manager.node.replicated.clone().wait_for(|state| state.version() >= version).await;
        Ok(Some(version))
    }

    async fn check_ports(&self, new: Arc<ClusterConfig>, file: &str, text: &str) -> Result<(), Refusal> {
        let running = Arc::clone(&self.configuration.node.running.borrow().configured);
        let obstacles = spawn_blocking(move || ports::obstacles(&new, &running)).await;
        let obstacles = obstacles.map_err(|error| ApiError::new(ErrorCode::Error, error.to_string(), ""))?;
        if obstacles.is_empty() {
            return Ok(());
        }
        let is_temporary = obstacles.iter().all(|obstacle| obstacle.is_in_use);
        let mut problems: Vec<_> = obstacles.into_iter().map(|obstacle| obstacle.problem).collect();
        locate_all(&mut problems, CLUSTER_FILE, file, text);
        Err(Refusal { why: problem_lines(&problems), is_temporary })
    }

    /// Prints what the node serves, and how to reach it.
    async fn print_greeting(&mut self) {
        let node = &self.configuration.node;
        let _ = timeout(PAGE_TIMEOUT, self.page.wait_for(|page| page.urls.is_some())).await;
        let mut lines = vec![format!("Cygnet serves {}", self.file.path.display())];
        let cluster = Arc::clone(&node.running.borrow().configured);
        lines.extend(cluster.services.iter().take(SERVICES_SHOWN).map(describe));
        if let Some(more @ 1..) = cluster.services.len().checked_sub(SERVICES_SHOWN) {
            lines.push(format!("  and {more} more"));
        }
        lines.push(match self.page.borrow().urls.as_deref() {
            Some(urls @ [_, ..]) => format!("Status page: {}", urls.join(" ")),
            _ => "The status page has no port; choose one with [page].".to_owned(),
        });
        if crate::base::api::is_listening(Path::new(DEFAULT_API)) {
            let api = node.config.api.display();
            lines.push(format!(
                "Commands prefer the system's node. To reach this one: export CYGNET_API={api}"
            ));
        }
        lines.push(format!("Reload with `kill -HUP {}`, stop with Ctrl-C.", std::process::id()));
        journal::log(Priority::Info, &lines.join("\n"));
    }
}

/// `  localhost: http on 127.0.0.1:8080 -> 127.0.0.1:3000`.
fn describe(service: &Service) -> String {
    let protocol = match (service.site.is_some() || service.http.is_some(), service.tls.is_some()) {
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
