//! The routes that add, list and remove bans.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_base::clock::unix_ms;
use cygnet_base::time::milliseconds;
use cygnet_config::shortened;
use cygnet_ha::state::{BANS_MAX, Ban, BanWrite};
use cygnet_traffic::access::bans::NetworkSet;
use ipnet::IpNet;

use super::enforcer::Enforcer;
use super::protected::Protected;
use super::store::Change;
use super::{BanCommands, PEER_TIMEOUT, split_for_peers};
use crate::base::age::age;
use crate::base::api::handler::short_line;
use crate::base::api::types::{ApiError, ErrorCode, on_a_witness};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, Params, command, params, respond};
use crate::base::costly::aside;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::bans::{
    AddBans, BAN_COMMENT_BYTES_MAX, BAN_TIME_MAX, BanListing, BanTarget, BanView, BansChanged, BansQuery,
    KEPT_LISTED_MAX, RemoveBans,
};
use crate::types::connections::{Gap, SilentNode};

pub(crate) fn routes(bans: Arc<BanCommands>) -> Router {
    Router::new()
        .route("/v1/bans", get(list).post(add))
        .route("/v1/bans/remove", post(remove))
        .with_state(bans)
}

async fn list(State(bans): State<Arc<BanCommands>>, query: Params<BansQuery>) -> Response {
    respond(async {
        let client = params(query)?.client.as_deref().map(BanTarget::parse).transpose()?;
        let only: Option<NetworkSet> = client.map(|client| [client.widened].into_iter().collect());
        let is_wanted = |network| only.as_ref().is_none_or(|only| only.overlaps(network));
        Ok(BanListing { bans: bans.views(is_wanted, usize::MAX) })
    })
    .await
}

async fn add(State(bans): State<Arc<BanCommands>>, request: Body<AddBans>) -> Response {
    command(request, async |AddBans { networks, for_ms, author, comment, dry_run }| {
        let enforcer = bans.enforcer.as_ref().ok_or_else(on_a_witness)?;
        let targets = targets_of(&networks)?;
        let change = bans.store.begin_change().await?;
        let (networks, narrowed) = networks_to_ban(&enforcer.protected(), &targets)?;
        let now = unix_ms();
        let ban = Ban { stamp: 0, until_unix_ms: now + for_ms, author, comment };
        // A program that bans for minutes must not end an operator's ban for a month.
        let is_longer = |known: &Ban| known.until_unix_ms > ban.until_unix_ms;
        let (longer, changed): (Vec<IpNet>, Vec<IpNet>) =
            networks.iter().partition(|network| change.bans.get(**network, now).is_some_and(is_longer));
        let banned: NetworkSet = changed.iter().copied().collect();
        let mut warnings = aside(|| {
            bans.verdicts.recent_clients().lockouts(|_, client| banned.contains(client.to_canonical()))
        });
        warnings.extend(narrowed);
        let done = if dry_run {
            BansChanged { changed: changed.len() as u64, ..BansChanged::default() }
        } else {
            bans.write(enforcer, change, ban, &changed).await?
        };
        let kept = bans.views(|network| longer.binary_search(&network).is_ok(), KEPT_LISTED_MAX);
        Ok(BansChanged { kept, warnings, ..done })
    })
    .await
}

async fn remove(State(bans): State<Arc<BanCommands>>, request: Body<RemoveBans>) -> Response {
    command(request, async |RemoveBans { networks, if_comment, author }| {
        let enforcer = bans.enforcer.as_ref().ok_or_else(on_a_witness)?;
        let targets = targets_of(&networks)?;
        let named: NetworkSet = targets.iter().map(|target| target.named).collect();
        // An address may have been banned with its /64, or alone.
        let candidates: BTreeSet<IpNet> =
            targets.iter().flat_map(|target| [target.widened, target.named]).collect();
        let mut networks = Vec::from_iter(candidates);
        let change = bans.store.begin_change().await?;
        let now = unix_ms();
        let is_meant = |ban: &Ban| if_comment.as_ref().is_none_or(|comment| *comment == ban.comment);
        networks.retain(|network| change.bans.get(*network, now).is_some_and(is_meant));
        let changed = networks.len() as u64;
        if if_comment.is_none() {
            add_unknown(&mut networks, &targets);
        }
        let done = bans.write(enforcer, change, Ban { author, ..Ban::default() }, &networks).await?;
        let kept = bans.views(|network| named.overlaps(network), KEPT_LISTED_MAX);
        Ok(BansChanged { changed, kept, ..done })
    })
    .await
}

impl BanCommands {
    /// Writes a change, and waits until all connected nodes enforce it.
    async fn write(
        &self,
        enforcer: &Enforcer,
        change: Change<'_>,
        ban: Ban,
        networks: &[IpNet],
    ) -> ApiResult<BansChanged> {
        let mut unconfirmed = Vec::new();
        if networks.is_empty() {
            drop(change);
        } else {
            let pending = change.write(ban, networks).await?;
            let (problem, elsewhere) = tokio::join!(enforcer.enforce(), self.enforce_elsewhere(pending));
            let node = self.node.config.name.clone();
            unconfirmed.extend(problem.map(|why| SilentNode { node, gap: Gap::Node, why }));
            unconfirmed.extend(elsewhere);
        }
        let pending = self.store.pending_count() > 0;
        Ok(BansChanged { changed: networks.len() as u64, pending, unconfirmed, ..BansChanged::default() })
    }

    /// Returns the other nodes that do not confirm a `pending` write, or else the committed ones.
    async fn enforce_elsewhere(&self, pending: Option<BanWrite>) -> Vec<SilentNode> {
        let parts: Vec<Option<BanWrite>> = match pending {
            Some(write) => split_for_peers(&write).into_iter().map(Some).collect(),
            None => vec![None],
        };
        let body = |done| if let PeerResponse::BansEnforced(problem) = done { Some(problem) } else { None };
        let mut unconfirmed: Vec<SilentNode> = Vec::new();
        for part in parts {
            for result in self.peers.broadcast(None, PeerRequest::EnforceBans(part), PEER_TIMEOUT, body).await
            {
                let silent = match result {
                    Ok(response) => {
                        response.body.map(|why| SilentNode { node: response.node, gap: Gap::Node, why })
                    }
                    Err(silent) => Some(silent),
                };
                let is_new = |silent: &SilentNode| unconfirmed.iter().all(|known| known.node != silent.node);
                unconfirmed.extend(silent.filter(is_new));
            }
        }
        unconfirmed
    }

    /// The first `limit` of the wanted bans in force.
    pub(crate) fn views(&self, is_wanted: impl Fn(IpNet) -> bool, limit: usize) -> Vec<BanView> {
        let now = unix_ms();
        let known = self.store.known();
        let protected = self.enforcer.as_ref().map(|enforcer| enforcer.protected()).unwrap_or_default();
        let view = |(network, ban): (IpNet, &Ban)| BanView {
            network: network.to_string(),
            left_ms: ban.until_unix_ms - now,
            author: ban.author.clone(),
            comment: ban.comment.clone(),
            pending: known.committed.last_stamp(network) < ban.stamp,
            exempt: protected.within(network),
        };
        known.merged.in_force(now).filter(|(network, _)| is_wanted(*network)).take(limit).map(view).collect()
    }
}

/// The networks that a request bans, sorted and each once, with a warning if some addresses are banned without their /64.
fn networks_to_ban(protected: &Protected, targets: &[BanTarget]) -> ApiResult<(Vec<IpNet>, Option<String>)> {
    let mut networks = BTreeSet::new();
    let mut warning = None;
    for &BanTarget { named, widened } in targets {
        let Some(neighbour) = protected.within(widened) else {
            networks.insert(widened);
            continue;
        };
        if let Some(owner) = protected.within(named) {
            let what = format!("{named} cannot be banned, because it overlaps {owner}");
            return Err(ApiError::new(ErrorCode::Refused, what, "nothing was banned; name only the client"));
        }
        networks.insert(named);
        warning.get_or_insert_with(|| {
            format!("{} is banned alone, because {widened} contains {neighbour}", named.addr())
        });
    }
    Ok((networks.into_iter().collect(), warning))
}

/// Adds the targets that this node knows no ban of to the sorted `networks` of a removal, as far as they fit into one write.
/// Their ban may wait for a quorum on another node, and only a newer write voids it.
fn add_unknown(networks: &mut Vec<IpNet>, targets: &[BanTarget]) {
    let all = targets.iter().flat_map(|target| [target.widened, target.named]);
    let unknown: BTreeSet<IpNet> = all.filter(|network| networks.binary_search(network).is_err()).collect();
    let room = BANS_MAX.saturating_sub(networks.len());
    networks.extend(unknown.into_iter().take(room));
}

/// The targets of a request, each once.
fn targets_of(texts: &[String]) -> ApiResult<Vec<BanTarget>> {
    let mut targets = BTreeSet::new();
    let mut networks = BTreeSet::new();
    for text in texts {
        let target = BanTarget::parse(text)?;
        targets.insert(target);
        networks.insert(target.widened);
        if networks.len() > BANS_MAX {
            let what = format!("the list has more than {BANS_MAX} networks, which is the limit of bans");
            return Err(ApiError::new(
                ErrorCode::Refused,
                what,
                "ban whole networks, or use a list file in `clients`",
            ));
        }
    }
    Ok(targets.into_iter().collect())
}

/// Names the networks of a request in the audit log.
fn describe(networks: &[String]) -> String {
    match networks {
        [only] => shortened(only).to_string(),
        all => format!("({} networks)", all.len()),
    }
}

impl Command for AddBans {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("ban add {} --for {}", describe(&self.networks), age(self.for_ms));
        AuditEntry {
            command_line: (!self.dry_run).then_some(command_line),
            author: &self.author,
            comment: &self.comment,
        }
    }

    fn validate(&self) -> ApiResult<()> {
        if !(1000..=milliseconds(BAN_TIME_MAX)).contains(&self.for_ms) {
            let what = format!("a ban cannot last {}", age(self.for_ms));
            return Err(ApiError::new(
                ErrorCode::Usage,
                what,
                "write 1s to 365d, or deny the client in `clients`",
            ));
        }
        short_line("comment", &self.comment, BAN_COMMENT_BYTES_MAX)
    }
}

impl Command for RemoveBans {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line = format!("ban remove {}", describe(&self.networks));
        let comment = self.if_comment.as_deref().unwrap_or_default();
        AuditEntry { command_line: Some(command_line), author: &self.author, comment }
    }
}
