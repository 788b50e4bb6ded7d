//! `cygnet why CLIENT`: the last failures of clients, and what holds them back now, from all nodes.
//!
//! Nothing is copied between the nodes, or stored. The workers keep their own failures, and each query asks them all.
//! `local` has the part of one node, and this module joins the parts.

mod local;
pub(crate) mod routes;

use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{DataPath, Service, StickyBy};
use cygnet_config::shortened;
use cygnet_traffic::failures::LISTED_MAX;
use tokio::task::JoinSet;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::features::bans::BanCommands;
use crate::features::old_processes::OldProcesses;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::bans::BanTarget;
use crate::types::connections::{Gap, SilentNode};
use crate::types::failures::{ClientReport, FailuresQuery};

/// The time limit for another node, which may have to wait for an old process.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of services that a note names.
const NAMED_MAX: usize = 5;

pub(crate) struct Failures {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) old: Arc<OldProcesses>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) bans: Arc<BanCommands>,
}

impl Failures {
    /// The report of all nodes.
    ///
    /// # Errors
    /// The client is no address or network, or the service does not exist.
    async fn everywhere(&self, query: &FailuresQuery) -> ApiResult<ClientReport> {
        let target = query.client.as_deref().map(BanTarget::parse).transpose()?;
        let cluster = Arc::clone(&self.node.running.borrow().cluster);
        let is_meant = |service: &&Service| query.service.as_ref().is_none_or(|name| *name == service.name);
        let services: Vec<&Service> = cluster.services.iter().filter(is_meant).collect();
        if let Some(name) = query.service.as_ref().filter(|_| services.is_empty()) {
            let what = format!("no service {}", shortened(name));
            return Err(ApiError::new(ErrorCode::NotFound, what, "see `cygnet service list`"));
        }
        let (here, elsewhere) = tokio::join!(self.here(query), self.elsewhere(query));
        let mut report = here?;
        for part in elsewhere {
            match part {
                Ok(part) => add(&mut report, part),
                Err(silent) => report.silent.push(silent),
            }
        }
        report.silent.sort_by(|a, b| a.node.cmp(&b.node));
        report.nodes.sort_by(|a, b| a.node.cmp(&b.node));
        sort_and_cut(&mut report);
        if let Some(BanTarget { named, widened }) = target {
            report.network = Some(widened.to_string());
            let overlaps = |banned: ipnet::IpNet| banned.contains(&named) || named.contains(&banned);
            report.bans = self.bans.views(overlaps, LISTED_MAX + 1);
            report.more |= cut(&mut report.bans);
        }
        report.notes = notes(&services, target);
        Ok(report)
    }

    async fn elsewhere(&self, query: &FailuresQuery) -> Vec<Result<ClientReport, SilentNode>> {
        let without_failures = crate::compat::members_without_failures(&self.node.log);
        let names: Vec<String> = self.node.view().balancers().map(|member| member.name.clone()).collect();
        let mut parts = Vec::new();
        let mut requests = JoinSet::new();
        for node in names {
            if without_failures.contains(&node) {
                let why = "its release keeps no failures; upgrade it".to_owned();
                parts.push(Err(SilentNode { node, gap: Gap::Node, why }));
                continue;
            }
            let peers = Arc::clone(&self.peers);
            let request = PeerRequest::Failures(query.clone());
            let body = |done| if let PeerResponse::Failures(report) = done { Some(*report) } else { None };
            requests.spawn(async move { peers.broadcast(Some(&node), request, PEER_TIMEOUT, body).await });
        }
        let responses = requests.join_all().await.into_iter().flatten();
        parts.extend(responses.map(|response| response.map(|response| response.body)));
        parts
    }
}

/// Adds the part of another node.
fn add(report: &mut ClientReport, part: ClientReport) {
    report.restraints.extend(part.restraints);
    report.sticky.extend(part.sticky);
    report.failures.extend(part.failures);
    report.more |= part.more;
    report.nodes.extend(part.nodes);
    report.silent.extend(part.silent);
}

/// Also removes the facts that several nodes have reported.
fn sort_and_cut(report: &mut ClientReport) {
    report.restraints.sort();
    report.restraints.dedup();
    report.sticky.sort();
    report.sticky.dedup();
    report.failures.sort_by_key(|it| it.failure.age_ms);
    report.more |= cut(&mut report.restraints);
    report.more |= cut(&mut report.sticky);
    report.more |= cut(&mut report.failures);
}

/// Returns whether the list was too long.
fn cut<T>(list: &mut Vec<T>) -> bool {
    let is_too_long = list.len() > LISTED_MAX;
    list.truncate(LISTED_MAX);
    is_too_long
}

/// Describes the failures of these services that no node records.
fn notes(services: &[&Service], target: Option<BanTarget>) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(names) = names_of(services, |service| service.data_path() != DataPath::Proxy) {
        notes.push(format!("failures of {names} are not known: only packets are forwarded"));
    }
    let Some(BanTarget { named, .. }) = target else { return notes };
    if let Some(names) = names_of(services, binds_without_address) {
        notes.push(format!("the sticky server of {names} is not known: a cookie or a name selects it"));
    }
    if named.prefix_len() < named.max_prefix_len() && services.iter().any(|service| service.clients.is_some())
    {
        notes.push("access lists were checked only for the addresses that have failed".to_owned());
    }
    notes
}

fn binds_without_address(service: &Service) -> bool {
    let has_cookie = service.http.as_ref().is_some_and(|http| http.cookie.is_some());
    has_cookie || (service.sticky.is_some() && service.sticky_by != StickyBy::Address)
}

/// `None` if no service fits.
fn names_of(services: &[&Service], fits: fn(&Service) -> bool) -> Option<String> {
    let names: Vec<&str> = services.iter().filter(|it| fits(it)).map(|it| it.name.as_str()).collect();
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(names.join(", ")),
        all => Some(format!("{} and {} more", names[..NAMED_MAX].join(", "), all - NAMED_MAX)),
    }
}
