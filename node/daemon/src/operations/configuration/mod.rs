//! The cluster's configuration: its API, and the checks before a change is committed.
//!
//! `cygnet config apply` takes these steps:
//!
//! 1. `routes` parses the text, checks it against the node file and the caller's role (`guard`), and refuses a change
//!    that removes suspiciously much.
//! 2. Every reachable node checks that it could run the text (`preflight`), and tries changed health checks (`trial`).
//!    One objection is enough to refuse the change.
//! 3. `ConfigManager` proposes the text to the replicated log, on the condition that the version is still the one
//!    that was checked. A follower forwards the proposal to the leader.
//! 4. The `reconciler` of each node puts the committed version into effect.

pub mod addresses_in_use;
pub(crate) mod cluster_file;
mod drains;
pub(crate) mod file_reload;
pub mod guard;
pub mod lint;
mod lockouts;
mod network_needs;
pub(crate) mod network_review;
pub(crate) mod ports;
pub mod preflight;
pub mod routes;
pub mod shared_files;
pub mod source;
mod stamps;
pub mod status;
pub mod trial;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::removal::Issuers;
use cygnet_config::{all_servers, host_names};
use cygnet_ha::state::{Admin, FileContents, PutConfig, ReturnConfig};
use cygnet_traffic::tls::KeptCertificates;

use preflight::{Change, check_change};
use routes::{ConfigApi, nodes};
use shared_files::bases::BaseStore;
use shared_files::conflicts::{self, Review};
use shared_files::warnings::no_longer_shared;
use shared_files::{contents, fallback, lineage};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::costly::aside;
use crate::base::task;
use crate::features::acme::Acme;
use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::dns::{self, HostNames};
use crate::features::forward::ForwardState;
use crate::features::verdict::Verdicts;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::peer::Peers;
use crate::shared::running::FILE;
use crate::shared::tasks::Tasks;
use crate::shared::{drained_machines, parsed};
use crate::types::attachments::Attachments;
use crate::types::configuration::{
    Applied, ApplyConfig, ConfigText, ConfigVersion, PeerCheck, SourceBases, SourceFile, Sources, Trial,
};
use crate::types::connections::SilentNode;
use crate::types::facts::{FactSource, Facts};

#[derive(Clone)]
pub(crate) struct ConfigManager {
    pub(crate) acme: Arc<Acme>,
    pub(crate) bases: Arc<BaseStore>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) kept: Arc<KeptCertificates>,
    pub(crate) names: Arc<HostNames>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) status: Arc<dyn FactSource>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) verdicts: Arc<Verdicts>,
}

impl ConfigApi for ConfigManager {
    fn facts(&self) -> Facts {
        self.status.node_facts()
    }

    fn node_config(&self) -> Arc<NodeConfig> {
        Arc::clone(&self.node.config)
    }

    fn certificate_issuers(&self) -> Issuers {
        self.acme.issuers()
    }

    fn warnings(&self, old: &ClusterConfig, new: &ClusterConfig) -> Vec<String> {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let mut warnings = cygnet_config::interruptions::warnings(&self.node.config, old, new);
        warnings.extend(drains::returning(old, new, &replicated.servers));
        if !self.node.log.encrypts_files() {
            warnings.extend(contents::unencrypted_passwords(old, new));
        }
        if !self.node.config.standalone {
            warnings.extend(no_longer_shared(old, new));
        }
        warnings
    }

    fn keep_newer_lists(&self, config: &mut ConfigText) -> ApiResult<Vec<String>> {
        fallback::keep_newer_lists(&self.node, config)
    }

    async fn network_warnings(&self, old: &ClusterConfig, new: &ClusterConfig, text: &str) -> Vec<String> {
        let (in_use, reviewed) = tokio::join!(
            addresses_in_use::warnings(&self.node.config, old, new),
            network_review::everywhere(self, old, new, text)
        );
        [in_use, reviewed].concat()
    }

    fn certificate_warnings(&self, old: &ClusterConfig, new: &ClusterConfig) -> Vec<String> {
        let warnings = cygnet_traffic::plan::certificate_warnings(new, old, &self.kept);
        warnings.into_iter().map(|it| format!("{}: {}; {}", it.key, it.what, it.remedy)).collect()
    }

    fn client_warnings(&self, old: &ClusterConfig, new: &ClusterConfig, files: &Attachments) -> Vec<String> {
        aside(|| lockouts::warnings(self, old, new, files))
    }

    fn review_sources(&self, new: &ClusterConfig, files: &Attachments, sources: &Sources) -> Review {
        if self.node.config.standalone {
            return Review::default();
        }
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let open = |stored: &_| self.node.log.open_files(stored);
        aside(|| conflicts::review(new, &files.0, sources, &replicated.configuration, open))
    }

    fn restored_entries(&self, new: &ClusterConfig) -> Vec<String> {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let open = |stored: &_| self.node.log.open_files(stored);
        aside(|| conflicts::restored_entries(new, &replicated.configuration, open))
    }

    fn source_bases(&self, remote: Option<&str>) -> SourceBases {
        aside(|| self.bases.of(remote))
    }

    fn remember_sources(&self, remote: Option<&str>, sources: &[SourceFile]) {
        aside(|| self.bases.record(remote, sources));
    }

    fn drained_servers(&self) -> drains::Drains {
        let running = Arc::clone(&self.node.running.borrow());
        let machines = drained_machines::drained_servers(&running.cluster, &running.made_from.machines);
        let all = running.cluster.services.iter().flat_map(|service| {
            all_servers(service).map(|server| (service.name.as_str(), server.name.as_str()))
        });
        all.filter(|key| {
            running.made_from.servers.get(key.0, key.1) == Admin::Drain && !machines.contains_key(key)
        })
        .map(|(service, server)| (service.to_owned(), server.to_owned()))
        .collect()
    }

    async fn config(&self, version: Option<u64>) -> ApiResult<ConfigVersion> {
        let replicated = self.node.replicated.borrow().clone();
        let configuration = &replicated.configuration;
        let wanted = version.unwrap_or_else(|| configuration.version());
        if wanted == 0 {
            return Ok(ConfigVersion::default());
        }
        let Some(found) = configuration.get(wanted) else {
            let error = format!("configuration v{wanted} is not kept");
            return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet config history`"));
        };
        Ok(ConfigVersion::from(found))
    }

    async fn agreed(&self) -> ApiResult<()> {
        self.node.log.agreed().await.map(drop).map_err(ApiError::from)
    }

    async fn refresh(&self) -> ApiResult<()> {
        self.node.refresh().await
    }

    async fn history(&self) -> ApiResult<Vec<ConfigVersion>> {
        Ok(self.node.replicated.borrow().configuration.history().rev().map(ConfigVersion::from).collect())
    }

    async fn preflight(&self, text: &str, sent: &Attachments) -> ApiResult<Vec<PeerCheck>> {
        let names = dns::objection(&self.names, text).await;
        let model = parsed::cluster(text, FILE).map_err(ApiError::invalid)?;
        let files = self.file_contents(&model, sent)?;
        let sealed = self.node.log.seal_files(&files)?;
        let (results, own) =
            tokio::join!(self.node.log.preflight(text, sealed), self.own_objection(text, files));
        let mut results: HashMap<_, _> = results.into_iter().collect();
        let named = |objection| PeerCheck {
            node: self.node.config.name.clone(),
            reached: true,
            objection: Some(objection),
        };
        let own = own.or_else(|| names.map(named));
        let members = self.node.log.status().members;
        let others = members.iter().filter(|member| member.name != self.node.config.name);
        let check = |node: String| match results.remove(&node) {
            Some(result) => PeerCheck { node, reached: true, objection: result.err() },
            None => PeerCheck { node, reached: false, objection: None },
        };
        let others = others.map(|member| member.name.clone()).map(check);
        Ok(own.into_iter().chain(others).collect())
    }

    async fn try_checks(&self, text: &str) -> Vec<Result<Trial, SilentNode>> {
        trial::everywhere(self, text).await
    }

    async fn apply(&self, change: ApplyConfig) -> ApiResult<Applied> {
        let version = self.commit(change).await?;
        Ok(self.applied(version).await)
    }

    async fn confirm_config(&self, version: u64, author: &str) -> ApiResult<u64> {
        let committed = self.node.log.confirm_config(version, author).await?;
        Ok(committed.version)
    }

    async fn return_config(&self, version: u64, author: &str, comment: &str) -> ApiResult<Applied> {
        let (author, comment) = (author.to_owned(), comment.to_owned());
        let back = ReturnConfig { version, author, unix_ms: unix_ms(), comment };
        let committed = self.node.log.return_config(back).await?;
        Ok(self.applied(committed.version).await)
    }
}

impl ConfigManager {
    /// This node's own objection to a configuration, if it has one. Reads the files that the configuration
    /// names.
    async fn own_objection(&self, text: &str, files: FileContents) -> Option<PeerCheck> {
        let (config, text) = (Arc::clone(&self.node.config), text.to_owned());
        let cluster = Arc::clone(&self.node.running.borrow().configured);
        let kept = Arc::clone(&self.kept);
        let is_start = config.standalone && self.node.running.borrow().version == 0;
        let change = Change { elsewhere: self.addresses_elsewhere(), is_start };
        let check = move || check_change(&config, &cluster, &kept, &text, &files, &change);
        let checked = task::spawn_blocking(check).await;
        let objection = checked.unwrap_or_else(|error| Err(error.to_string())).err()?;
        Some(PeerCheck { node: self.node.config.name.clone(), reached: true, objection: Some(objection) })
    }

    fn file_contents(&self, new: &ClusterConfig, sent: &Attachments) -> ApiResult<FileContents> {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        contents::collect(new, &sent.0, &replicated.configuration, |files| self.node.log.open_files(files))
    }

    /// Commits a configuration that has passed its checks, and returns its version.
    pub(crate) async fn commit(&self, change: ApplyConfig) -> ApiResult<u64> {
        let model = parsed::cluster(&change.text, &change.file).map_err(ApiError::invalid)?;
        let certificates = model.stored_secrets().into_keys().map(str::to_owned).collect();
        dns::commit_resolved(&self.names, &model).await?;
        let mut files = self.node.log.seal_files(&self.file_contents(&model, &change.files)?)?;
        if !self.node.config.standalone {
            let replicated = Arc::clone(&self.node.replicated.borrow());
            let (sent, history) = (&change.files.0, &replicated.configuration);
            lineage::record(&mut files, &model, sent, &change.author, history, unix_ms());
        }
        let put = PutConfig {
            certificates,
            files,
            names: host_names(&model).into_iter().map(|host| host.name.clone()).collect(),
            text: change.text,
            author: change.author,
            unix_ms: unix_ms(),
            comment: change.comment,
            if_version: change.if_version,
            confirm_within_ms: change.confirm_within_ms,
        };
        Ok(self.node.log.put_config(put).await?.version)
    }

    /// Waits until this node runs a committed version, or times out, and builds the response.
    async fn applied(&self, version: u64) -> Applied {
        self.node.wait_until(|running| running.made_from.version() >= version).await;
        self.forward.wait_for_rules(&self.node).await;
        let facts = self.status.node_facts();
        let confirmation = facts.config.confirmation;
        Applied {
            version,
            changed: true,
            nodes: nodes(&facts),
            unreached: Vec::new(),
            notes: Vec::new(),
            confirmation,
        }
    }

    /// The real addresses of all other nodes that carry traffic; `None` if one of them has not reported them.
    fn addresses_elsewhere(&self) -> Option<Vec<IpAddr>> {
        let members = self.node.log.status().members;
        let others = members.iter().filter(|member| member.name != self.node.config.name && !member.witness);
        let addresses: Option<Vec<_>> =
            others.map(|member| self.node.report_of(member.id)?.addresses.clone()).collect();
        Some(addresses?.concat())
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, file: Arc<cluster_file::ClusterFile>) {
    tasks.spawn(file.watch());
    tasks.spawn_in_charge(shared_files::copies::maintain(tasks.node()));
}
