//! The cluster's configuration: its API, its files, and the tests of a change.
//!
//! Begin with [`change`], which every change passes. `ConfigManager` then proposes the text to the replicated log, and the
//! `reconciler` of each node puts the committed version into effect.

pub mod addresses_in_use;
pub mod change;
pub(crate) mod cluster_file;
mod drains;
pub(crate) mod file_reload;
pub mod guard;
mod history;
pub mod lint;
mod lockouts;
pub mod merge;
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
pub(crate) mod working_copies;

use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use cygnet_config::host_names;
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_ha::state::{FileContents, PutConfig, ReturnConfig};
use cygnet_traffic::proxy::InheritedSockets;
use cygnet_traffic::tls::KeptCertificates;

use change::{Change, Examined, examination};
use routes::{ConfigApi, nodes};
use shared_files::{contents, revocations};
use working_copies::Bases;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::process::heap;
use crate::features::acme::Acme;
use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::dns::{self, HostNames};
use crate::features::forward::ForwardState;
use crate::features::verdict::Verdicts;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::parsed;
use crate::shared::peer::Peers;
use crate::shared::tasks::Tasks;
use crate::types::attachments::Attachments;
use crate::types::configuration::{Applied, ApplyConfig, ConfigText, ConfigVersion, Depth, Sources};
use crate::types::facts::{FactSource, Facts, ServiceFacts};

#[derive(Clone)]
pub(crate) struct ConfigManager {
    pub(crate) acme: Arc<Acme>,
    pub(crate) bases: Arc<Bases>,
    /// The listeners that are open before the first plan.
    pub(crate) early: InheritedSockets,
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

    fn services(&self) -> Vec<ServiceFacts> {
        self.status.facts().services
    }

    fn node_config(&self) -> Arc<NodeConfig> {
        Arc::clone(&self.node.config)
    }

    fn keep_newer_lists(&self, config: &mut ConfigText) -> ApiResult<Vec<String>> {
        revocations::keep_newer_lists(&self.node, config)
    }

    async fn record_bases(&self, remote: Option<&str>, author: &str, sources: &Sources) {
        self.bases.record(remote, author, sources).await;
    }

    async fn take_bases_back(&self, remote: Option<&str>, author: &str, undone: u64) {
        self.bases.take_back(remote, author, undone).await;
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

    async fn examine(&self, change: &Change, depth: Depth) -> ApiResult<Examined> {
        let examined = examination::examine(self, change, depth).await;
        // A change that is refused or only compared has loaded its files too.
        if !change.config.files.is_empty() {
            heap::trim_soon();
        }
        examined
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
    fn file_contents(&self, new: &ClusterConfig, sent: &Attachments) -> ApiResult<FileContents> {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        contents::collect(new, &sent.0, &replicated.configuration, |files| self.node.log.open_files(files))
    }

    /// Commits a configuration that has passed its checks, and returns its version.
    pub(crate) async fn commit(&self, change: ApplyConfig) -> ApiResult<u64> {
        let model = parsed::cluster(&change.text, &change.file).map_err(ApiError::invalid)?;
        let certificates = model.stored_secrets().into_keys().map(str::to_owned).collect();
        dns::commit_resolved(&self.names, &model).await?;
        let files = self.node.log.seal_files(&self.file_contents(&model, &change.files)?)?;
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
        Applied { version, changed: true, nodes: nodes(&facts), confirmation, ..Applied::default() }
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, file: Arc<cluster_file::ClusterFile>) {
    tasks.spawn(file.watch());
    tasks.spawn_in_charge(shared_files::copies::maintain(tasks.node()));
}
