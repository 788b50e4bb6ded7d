//! Takes a backup of a running node. `cygnet backup` writes it to a file, and `cygnet restore` needs no node.
//!
//! The copy of the replicated state comes first, and decides which files belong to it.

mod files;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use cygnet_base::authority::Authority;
use cygnet_base::clock::unix_ms;
use futures_util::future::join_all;

use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command};
use crate::base::costly::aside;
use crate::features::{acme, bans, servers};
use crate::shared::context::NodeContext;
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::view::Peer;
use crate::types::backup::{AuthorityPem, Backup, BackupTaken, Base64, TakeBackup};
use files::Files;

/// The files with the writes that a node has accepted without a quorum.
pub const PENDING_FILES: [&str; 3] = [acme::ledger::FILE, bans::store::FILE, servers::drains::FILE];

const NODE_FILE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Backups {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) node_file: PathBuf,
    /// The node file with which this process has started. A later edit may be wrong.
    pub(crate) node_text: Option<String>,
    /// The node's own cluster file or directory.
    pub(crate) source: Option<PathBuf>,
}

pub(crate) fn routes(backups: Arc<Backups>) -> Router {
    let take = move |request: Body<TakeBackup>| async move {
        command(request, async |_| backups.take().await).await
    };
    Router::new().route("/v1/backup", post(take))
}

impl Command for TakeBackup {
    fn audit(&self) -> AuditEntry<'_> {
        AuditEntry { command_line: Some("backup".to_owned()), author: &self.author, comment: "" }
    }
}

impl Backups {
    async fn take(&self) -> ApiResult<BackupTaken> {
        let NodeContext { config, log, .. } = &*self.node;
        if self.node.vips.is_none() {
            let remedy = "run the command on a node that carries traffic";
            return Err(ApiError::new(ErrorCode::Refused, "a witness lacks the cluster's keys", remedy));
        }
        let authority = if config.insecure { None } else { Some(to_pem(log.authority())?) };
        let mut warnings = Vec::new();
        // The survivor of a pair has no quorum, and needs a backup most.
        if log.agreed().await.is_err() {
            warnings.push("no quorum confirms that this node has the newest changes".to_owned());
        }
        let node_files = self.node_files(&mut warnings).await;
        // Before the state, so that a write which is committed meanwhile is in one of the two.
        let pending = aside(|| self.pending(&mut warnings));
        let state = log.state_for_backup().await;
        let state = state.map_err(|why| ApiError::new(ErrorCode::Error, why, "see `cygnet status`"))?;
        let (snapshot, files) = aside(|| {
            (state.snapshot(), Files::collect(config, self.source.as_deref(), state.configuration()))
        });
        warnings.extend(files.warnings);
        let backup = Backup {
            program: crate::base::version::get().to_owned(),
            unix_ms: unix_ms(),
            cluster: config.cluster.clone(),
            node: config.name.clone(),
            version: state.version(),
            state: Base64(snapshot),
            authority,
            pending,
            state_dir: config.state_dir.clone(),
            api: config.api.clone(),
            node_file: self.node_file.clone(),
            node_files,
            files: files.contents,
        };
        Ok(BackupTaken { backup, warnings, not_included: files.not_included.into_iter().collect() })
    }

    async fn node_files(&self, warnings: &mut Vec<String>) -> BTreeMap<String, Base64> {
        let view = self.node.view();
        let theirs = join_all(view.peers.iter().map(|peer| self.node_file_of(peer))).await;
        let theirs = view.peers.iter().map(|peer| &peer.name).zip(theirs);
        let own = self.node_text.clone().map(|text| (&self.node.config.name, Ok(text)));
        let mut files = BTreeMap::new();
        for (name, text) in theirs.chain(own) {
            match text {
                Ok(text) => _ = files.insert(name.clone(), Base64(text.into_bytes())),
                Err(why) => warnings.push(format!("the backup lacks the node file of {name}: {why}")),
            }
        }
        files
    }

    async fn node_file_of(&self, peer: &Peer) -> Result<String, String> {
        if !peer.has_link {
            return Err("it cannot be reached".to_owned());
        }
        if self.node.log.older_members().contains(&peer.name) {
            return Err("it is not upgraded yet".to_owned());
        }
        match self.peers.request(peer.id, PeerRequest::NodeFile, NODE_FILE_TIMEOUT).await? {
            PeerResponse::NodeFile(text) => Ok(text),
            _ => Err("its response does not fit the request".to_owned()),
        }
    }

    fn pending(&self, warnings: &mut Vec<String>) -> BTreeMap<String, Base64> {
        let mut pending = BTreeMap::new();
        for name in PENDING_FILES {
            match self.node.files.read(name) {
                Ok(content) => _ = pending.insert(name.to_owned(), Base64(content)),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => warnings.push(files::lacks(&self.node.files.path(name), &error)),
            }
        }
        pending
    }
}

fn to_pem(authority: Option<Authority>) -> ApiResult<AuthorityPem> {
    let lacks_key = || {
        ApiError::new(
            ErrorCode::Refused,
            "this node lacks the key of the CA",
            "run the command on another node",
        )
    };
    let authority = authority.ok_or_else(lacks_key)?;
    let encoded = |pem: Result<Vec<u8>, openssl::error::ErrorStack>| {
        pem.map(Base64).map_err(|error| ApiError::new(ErrorCode::Error, error.to_string(), ""))
    };
    Ok(AuthorityPem {
        certificate: encoded(authority.certificate.to_pem())?,
        key: encoded(authority.key_pem())?,
    })
}
