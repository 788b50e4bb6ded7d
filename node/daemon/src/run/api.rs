//! The node's side of the API: what each command does.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{NodeConfig, Server};
use cygnet_config::{all_servers, host_names, parse_cluster};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::events::Severity;
use cygnet_ha::state::{Admin as LogAdmin, PutConfig, ReturnConfig, Version};
use cygnet_ha::vip::VipView;
use cygnet_ha::vip::driver::HandOver;
use cygnet_traffic::clients::ClientEntry;
use cygnet_traffic::proxy::{Open, ServerStats, ServiceCourse, ServiceStats};

use super::facts;
use super::node::Node;
use crate::access::types::{AccessGiven, NewAccess};
use crate::api::NodeApi;
use crate::api::types::{
    Admin, ApiError, CLIENTS_PAGE_MAX, ClientView, Clients, ClientsQuery, ClusterEvents, Drain,
    EVENTS_PAGE_MAX, ErrorCode, Events, EventsQuery, MemberChange, MemberChanged, Members, NewToken,
    RecoveryOutlook, ServerView, SetNode, SetServer, SwitchOver, SwitchedOver, TokenMade,
};
use crate::certificates::types::{KeptCertificate, KeptList, PutCertificate, RemoveCertificate};
use crate::cluster::membership;
use crate::cluster::replica::Replicated;
use crate::configuration::preflight::{Change, before_a_change};
use crate::configuration::routes::nodes;
use crate::configuration::types::{Applied, ApplyConfig, ConfigEntry, ConfigVersion, PeerCheck};
use crate::connections::counts::{Counts, CountsQuery};
use crate::connections::routes::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Selection, SilentNode,
};
use crate::drain::{self, Drained};
use crate::drill::types::{Drill, Drilled};
use crate::health::trial::findings::Trial;
use crate::hooks::types::{HookList, HookTested, TestHook};
use crate::load::recorder::{Load, LoadQuery};
use crate::machines::types::SetMachine;
use crate::reconciler::running;
use crate::status::{DRAINED, Facts};
use crate::upgrade::types::{Upgrade, Upgraded};
use crate::{access, certificates, connections, dns, drill, events, hooks, load, machines, upgrade};

/// How long a change waits until this node runs the committed version. It normally takes milliseconds.
const RUN_PATIENCE: Duration = Duration::from_secs(5);

/// [`NodeApi`] for a running node.
pub(crate) struct Api(pub(crate) Arc<Node>);

impl NodeApi for Api {
    async fn facts(&self) -> Result<Facts, ApiError> {
        Ok(facts::facts(&self.0))
    }

    async fn facts_before_a_move(&self) -> Result<Facts, ApiError> {
        self.0.forward.prepare_a_move().await;
        self.facts().await
    }

    async fn vips(&self) -> Result<Vec<VipView>, ApiError> {
        let vips = self.0.vips.as_ref().ok_or_else(on_a_witness)?;
        Ok(vips.views().borrow().to_vec())
    }

    fn node_config(&self) -> Arc<NodeConfig> {
        Arc::clone(&self.0.config)
    }

    async fn config(&self, version: Option<u64>) -> Result<ConfigVersion, ApiError> {
        let replicated = self.0.replicated.borrow().clone();
        let configuration = &replicated.configuration;
        let wanted = version.unwrap_or_else(|| configuration.version());
        if wanted == 0 {
            return Ok(ConfigVersion::default());
        }
        let Some(found) = configuration.get(wanted) else {
            let error = format!("configuration v{wanted} is not kept");
            return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet config history`"));
        };
        Ok(version_view(found))
    }

    async fn agreed(&self) -> Result<(), ApiError> {
        self.0.log.agreed().await.map(drop).map_err(refused)
    }

    async fn history(&self) -> Result<Vec<ConfigVersion>, ApiError> {
        Ok(self.0.replicated.borrow().configuration.history().rev().map(version_view).collect())
    }

    async fn preflight(&self, text: &str) -> Result<Vec<PeerCheck>, ApiError> {
        // Before an older node finds words of its own for what it does not know.
        let names = dns::objection(&self.0, text).await?;
        let mut answers: HashMap<_, _> = self.0.log.preflight(text).await.into_iter().collect();
        let named = |objection| PeerCheck {
            node: self.0.config.name.clone(),
            reached: true,
            objection: Some(objection),
        };
        let own = self.own_objection(text).await.or_else(|| names.map(named));
        let members = self.0.log.status().members;
        let others = members.iter().filter(|member| member.name != self.0.config.name);
        let check = |node: String| match answers.remove(&node) {
            Some(answer) => PeerCheck { node, reached: true, objection: answer.err() },
            None => PeerCheck { node, reached: false, objection: None },
        };
        let others = others.map(|member| member.name.clone()).map(check);
        Ok(own.into_iter().chain(others).collect())
    }

    async fn try_checks(&self, text: &str) -> Vec<Result<Trial, SilentNode>> {
        crate::health::trial::everywhere(&self.0, text).await
    }

    async fn apply(&self, change: ApplyConfig) -> Result<Applied, ApiError> {
        let model = parse_cluster(&change.text, &change.file).map_err(ApiError::invalid)?;
        let certificates = model.kept_certificates().into_keys().map(str::to_owned).collect();
        dns::agree_on_found(&self.0, &model).await?;
        let put = PutConfig {
            certificates,
            names: host_names(&model).into_iter().map(|host| host.name.clone()).collect(),
            text: change.text,
            author: change.author,
            unix_ms: unix_ms(),
            comment: change.comment,
            if_version: change.if_version,
            confirm_within_ms: change.confirm_within_ms,
        };
        let committed = self.0.log.put_config(put).await.map_err(refused)?;
        Ok(self.applied(committed.version).await)
    }

    async fn confirm_config(&self, version: u64, author: &str) -> Result<u64, ApiError> {
        let committed = self.0.log.confirm_config(version, author).await.map_err(refused)?;
        Ok(committed.version)
    }

    async fn return_config(&self, version: u64, author: &str, comment: &str) -> Result<Applied, ApiError> {
        let (author, comment) = (author.to_owned(), comment.to_owned());
        let back = ReturnConfig { version, author, unix_ms: unix_ms(), comment };
        let committed = self.0.log.return_config(back).await.map_err(refused)?;
        Ok(self.applied(committed.version).await)
    }

    async fn servers(&self) -> Result<Vec<ServerView>, ApiError> {
        let stats = self.0.stats().ok_or_else(on_a_witness)?;
        let others = if self.0.health.is_busy() { facts::others(&self.0) } else { Vec::new() };
        let running = Arc::clone(&self.0.running.borrow());
        let drained = machines::wishes(&running.cluster, &running.made_from.machines);
        let of_service = |service: &ServiceStats| {
            let configured = running.cluster.services.iter().find(|known| known.name == service.name);
            let hosts: HashMap<&str, &Server> =
                configured.into_iter().flat_map(all_servers).filter_map(host_of).collect();
            let view = |server: &ServerStats| ServerView {
                host: hosts
                    .get(server.name.as_str())
                    .and_then(|named| Some(named.host.as_ref()?.name.clone())),
                target: hosts.get(server.name.as_str()).and_then(|named| named.target.clone()),
                check: facts::check_view(&self.0, &others, &service.name, &server.name),
                silence: self.0.health.silence(&service.name, &server.name),
                health: Some(self.0.health.decision(&service.name, &server.name).health),
                backup: self.0.health.decision(&service.name, &server.name).cause
                    == cygnet_traffic::health::Cause::Backup,
                machine: drained.get(&(&*service.name, &*server.name)).copied().map(machines::view),
                ..server_view(service, server)
            };
            service.servers.iter().map(view).collect::<Vec<_>>()
        };
        Ok(stats.services.iter().flat_map(of_service).collect())
    }

    fn is_drained(&self, service: &str, server: &str) -> bool {
        self.0.replicated.borrow().servers.get(service, server) == LogAdmin::Drain
    }

    async fn set_server(&self, change: SetServer) -> Result<(), ApiError> {
        let admin = match change.admin {
            Admin::Ready => LogAdmin::Ready,
            Admin::Drain => LogAdmin::Drain,
        };
        self.0.log.set_server(&change.service, &change.server, admin).await.map_err(refused)?;
        self.taken(|made_from| made_from.servers.get(&change.service, &change.server) == admin).await;
        Ok(())
    }

    async fn set_machine(&self, address: IpAddr, wish: SetMachine) -> Result<(), ApiError> {
        machines::set(&self.0, address, &wish).await?;
        let drains = wish.admin == Admin::Drain;
        self.taken(|made_from| {
            made_from.machines.get(address).map(|known| known.moves) == drains.then_some(wish.moves)
        })
        .await;
        Ok(())
    }

    async fn set_node(&self, change: SetNode) -> Result<bool, ApiError> {
        self.not_during_an_upgrade()?;
        let drains = change.admin == Admin::Drain;
        let wish = drains.then(|| Drained { author: change.author.clone(), comment: change.comment.clone() });
        let node = Arc::clone(&self.0);
        let set = tokio::task::spawn_blocking(move || node.maintenance.set(wish)).await;
        let changed = set.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(|error| {
            let what = format!("cannot write the wish to {}: {error}", self.0.config.state_dir.display());
            ApiError::new(ErrorCode::Error, what, "nothing was changed; see to the disk")
        })?;
        if changed {
            let what = if drains { "drained: gives up its addresses" } else { "made ready again" };
            let why = match change.comment.as_str() {
                "" => format!("by {}", change.author),
                comment => format!("by {}: {comment}", change.author),
            };
            self.0.events.record(Severity::Info, "node", what, why);
        }
        let mut running = self.0.running.clone();
        let known = |running: &Arc<running::Running>| running.ready_reason.starts_with(DRAINED) == drains;
        let _ = tokio::time::timeout(RUN_PATIENCE, running.wait_for(known)).await;
        Ok(changed)
    }

    async fn switch_over(&self, wish: SwitchOver) -> Result<SwitchedOver, ApiError> {
        self.not_during_an_upgrade()?;
        let vips = self.0.vips.as_ref().ok_or_else(on_a_witness)?;
        let node = self.0.config.name.clone();
        let connections = facts::report(&self.0).connections;
        let SwitchOver { to, vips: names, dry_run, author, .. } = wish;
        if !dry_run {
            let to = to.as_deref().unwrap_or("the best standby");
            self.0.events.record(
                Severity::Info,
                "node",
                format!("asked to switch over to {to}"),
                format!("by {author}"),
            );
        }
        let reply = vips.hand_over(HandOver { vips: names, to, dry_run }).await;
        let (moved, refused) = (reply.moved, reply.refused);
        Ok(SwitchedOver { node, connections, moved, refused, lost: Vec::new() })
    }

    async fn drill(&self, wish: Drill) -> Result<Drilled, ApiError> {
        self.not_during_an_upgrade()?;
        // A task of its own, because the addresses must move back even if the client of the API goes away.
        let work = tokio::spawn(drill::drill(Arc::clone(&self.0), wish));
        work.await.unwrap_or_else(|error| Err(ApiError::new(ErrorCode::Error, error.to_string(), "")))
    }

    async fn upgrade(&self, wish: Upgrade) -> Result<Upgraded, ApiError> {
        // A task of its own, so that it continues if the client of the API goes away.
        let work = tokio::spawn(upgrade::upgrade(Arc::clone(&self.0), wish));
        work.await.unwrap_or_else(|error| Err(ApiError::new(ErrorCode::Error, error.to_string(), "")))
    }

    async fn hooks(&self) -> Result<HookList, ApiError> {
        Ok(hooks::list(&self.0))
    }

    async fn test_hook(&self, wish: TestHook) -> Result<HookTested, ApiError> {
        if self.0.traffic.is_none() {
            return Err(on_a_witness());
        }
        hooks::test(&self.0, wish).await
    }

    async fn drains(&self, limit: usize) -> Result<Vec<Drain>, ApiError> {
        let vips = self.0.vips.as_ref().ok_or_else(on_a_witness)?;
        Ok(drain::remaining::drains(&self.0, vips, limit).await)
    }

    async fn courses(&self) -> Result<Vec<ServiceCourse>, ApiError> {
        let traffic = self.0.traffic.as_ref().ok_or_else(on_a_witness)?;
        Ok(traffic.workers.courses())
    }

    async fn load(&self, query: LoadQuery) -> Result<Load, ApiError> {
        load::answer(&self.0, &query)
    }

    async fn connections(&self, selection: Selection) -> Result<(Vec<Open>, Vec<SilentNode>), ApiError> {
        connections::list(&self.0, selection).await
    }

    async fn connections_elsewhere(&self, query: &ConnectionsQuery) -> Vec<Result<Connections, SilentNode>> {
        connections::list_elsewhere(&self.0, query).await
    }

    async fn end_connections(&self, selection: Selection) -> Result<(u64, Vec<SilentNode>), ApiError> {
        connections::end(&self.0, selection).await
    }

    async fn end_connections_elsewhere(
        &self,
        only: Option<&str>,
        wish: &EndConnections,
    ) -> Vec<Result<ConnectionsEnded, SilentNode>> {
        connections::end_elsewhere(&self.0, only, wish).await
    }

    async fn counts(&self, query: CountsQuery) -> Counts {
        connections::count(&self.0, query).await
    }

    async fn clients(&self, query: ClientsQuery) -> Result<Clients, ApiError> {
        let traffic = self.0.traffic.as_ref().ok_or_else(on_a_witness)?;
        let limit = query.limit.unwrap_or(CLIENTS_PAGE_MAX).clamp(1, CLIENTS_PAGE_MAX);
        let mut page = Page::new(limit, query.after);
        traffic.clients.for_each(|entry| {
            if query.service.as_deref().is_none_or(|service| *service == *entry.service) {
                page.offer(entry);
            }
        });
        Ok(page.finish())
    }

    async fn members(&self) -> Result<Members, ApiError> {
        Ok(membership::members(&self.0.log.status()))
    }

    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, ApiError> {
        membership::change(&self.0.log, &self.0.events, change).await
    }

    async fn create_token(&self, new: NewToken) -> Result<TokenMade, ApiError> {
        membership::create_token(&self.0.log, &self.0.events, new).await
    }

    async fn certificates(&self) -> Result<KeptList, ApiError> {
        Ok(certificates::store::list(&self.0))
    }

    async fn put_certificate(&self, new: PutCertificate) -> Result<KeptCertificate, ApiError> {
        certificates::store::put(&self.0, new).await
    }

    async fn remove_certificate(&self, which: RemoveCertificate) -> Result<(), ApiError> {
        certificates::store::remove(&self.0, &which).await
    }

    async fn give_access(&self, new: NewAccess) -> Result<AccessGiven, ApiError> {
        access::give(&self.0, &new)
    }

    async fn recovery(&self) -> Result<RecoveryOutlook, ApiError> {
        Ok(self.0.log.recovery_outlook())
    }

    async fn events(&self, query: EventsQuery) -> Result<Events, ApiError> {
        let EventsQuery { after, limit } = query;
        let events = self.0.events.next(after, limit.unwrap_or(EVENTS_PAGE_MAX));
        Ok(Events { node: self.0.config.name.clone(), events, last: self.0.events.last() })
    }

    async fn cluster_events(&self, query: EventsQuery) -> Result<ClusterEvents, ApiError> {
        Ok(events::page(&self.0, &query))
    }
}

impl Api {
    /// During an upgrade this process is about to lose the addresses, and must not move them.
    fn not_during_an_upgrade(&self) -> Result<(), ApiError> {
        let refused =
            || ApiError::new(ErrorCode::Refused, "a new program is taking over", "try again in a moment");
        if self.0.upgrade.is_busy() { Err(refused()) } else { Ok(()) }
    }

    /// This node's own objection to a configuration, if it has one. Reads the files that the configuration
    /// names.
    async fn own_objection(&self, text: &str) -> Option<PeerCheck> {
        let (config, text) = (Arc::clone(&self.0.config), text.to_owned());
        let cluster = Arc::clone(&self.0.running.borrow().configured);
        let kept = Arc::clone(&self.0.kept);
        let change = Change { elsewhere: facts::addresses_elsewhere(&self.0) };
        let look = move || before_a_change(&config, &cluster, &kept, &text, &change);
        let looked = tokio::task::spawn_blocking(look).await;
        let objection = looked.unwrap_or_else(|error| Err(error.to_string())).err()?;
        Some(PeerCheck { node: self.0.config.name.clone(), reached: true, objection: Some(objection) })
    }

    /// Waits until this node has applied a committed change. If that takes too long, `status` says which
    /// version runs.
    async fn taken(&self, up: impl Fn(&Replicated) -> bool) {
        let mut running = self.0.running.clone();
        let _ = tokio::time::timeout(RUN_PATIENCE, running.wait_for(|running| up(&running.made_from))).await;
    }

    /// The answer to a committed change, once this node runs it or the time is over.
    async fn applied(&self, version: u64) -> Applied {
        self.taken(|made_from| made_from.version() >= version).await;
        let cluster = Arc::clone(&self.0.running.borrow().cluster);
        let _ = tokio::time::timeout(RUN_PATIENCE, self.0.forward.follows(&cluster)).await;
        let facts = facts::facts(&self.0);
        let confirmation = facts.config.confirmation;
        Applied {
            version,
            changed: true,
            nodes: nodes(&facts),
            unasked: Vec::new(),
            notes: Vec::new(),
            confirmation,
        }
    }
}

/// The smallest `limit` clients after a mark, collected in one pass over the table in bounded memory.
struct Page {
    limit: usize,
    after: Option<String>,
    kept: BTreeMap<String, ClientView>,
    more: bool,
    total: u64,
    now: u64,
}

impl Page {
    fn new(limit: usize, after: Option<String>) -> Self {
        Self { limit, after, kept: BTreeMap::new(), more: false, total: 0, now: unix_ms() }
    }

    fn offer(&mut self, entry: ClientEntry) {
        self.total += 1;
        let mark = format!("{}/{}", entry.service, entry.client);
        let beyond = || self.kept.last_key_value().is_some_and(|(last, _)| mark > *last);
        if self.after.as_ref().is_some_and(|after| mark <= *after) {
            return;
        }
        if self.kept.len() == self.limit {
            self.more = true;
            if beyond() {
                return;
            }
            self.kept.pop_last();
        }
        let view = ClientView {
            client: entry.client,
            service: entry.service.to_string(),
            server: entry.server.to_string(),
            age_ms: self.now.saturating_sub(u64::from(entry.seen) * 1000),
        };
        self.kept.insert(mark, view);
    }

    fn finish(self) -> Clients {
        let next = self.more.then(|| self.kept.last_key_value().map(|(mark, _)| mark.clone())).flatten();
        Clients { clients: self.kept.into_values().collect(), next, total: self.total }
    }
}

fn host_of(server: &Server) -> Option<(&str, &Server)> {
    server.host.is_some().then_some((server.name.as_str(), server))
}

fn server_view(service: &ServiceStats, server: &ServerStats) -> ServerView {
    ServerView {
        service: service.name.clone(),
        name: server.name.clone(),
        address: server.address.clone(),
        host: None,
        target: None,
        weight: server.weight,
        max: server.max,
        admin: if server.drained { Admin::Drain } else { Admin::Ready },
        starting: server.starting,
        waiting: u64::from(service.waiting),
        blacklisted_ms: server.blacklisted_ms,
        source: server.source,
        source_problem: server.source_missing.clone(),
        connections: u64::from(server.connections),
        total: server.connected,
        failed: server.failed,
        to_server: server.to_server,
        to_client: server.to_client,
        check: None,
        silence: None,
        health: None,
        backup: false,
        machine: None,
    }
}

fn version_view(version: &Version) -> ConfigVersion {
    let entry = ConfigEntry {
        version: version.version,
        author: version.author.clone(),
        unix_ms: version.unix_ms,
        comment: version.comment.clone(),
        change: None,
    };
    ConfigVersion { entry, text: version.text.to_string() }
}

pub(crate) fn on_a_witness() -> ApiError {
    ApiError::new(
        ErrorCode::NotFound,
        "this node is a witness and carries no traffic",
        "ask one of the balancers",
    )
}

/// Translates the error of a proposal for the API.
pub(crate) fn refused(error: ProposeError) -> ApiError {
    let code = match &error {
        ProposeError::NoQuorum { .. } => ErrorCode::NoQuorum,
        ProposeError::Refused(_)
        | ProposeError::TooOld { .. }
        | ProposeError::Insecure
        | ProposeError::OwnTicketKeys(_)
        | ProposeError::NoSecret
        | ProposeError::Locked
        | ProposeError::WouldLoseQuorum { .. }
        | ProposeError::NotCaughtUp { .. }
        | ProposeError::NotFollowing { .. }
        | ProposeError::NothingToRecover => ErrorCode::Refused,
        ProposeError::Timeout { .. } => ErrorCode::TimedOut,
        ProposeError::Invalid(_) => ErrorCode::Invalid,
        ProposeError::Busy | ProposeError::Stopped(_) => ErrorCode::Error,
    };
    // The remedy follows the first semicolon.
    let text = error.to_string();
    let (error, remedy) = text.split_once("; ").unwrap_or((&text, ""));
    ApiError::new(code, error, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(limit: usize, after: Option<&str>) -> Clients {
        let mut page = Page::new(limit, after.map(str::to_owned));
        for last in [5, 3, 9, 1, 7] {
            let client = std::net::Ipv4Addr::new(10, 0, 0, last).into();
            page.offer(ClientEntry { service: "web".into(), client, server: "s1".into(), seen: 0 });
        }
        page.finish()
    }

    #[test]
    fn pages_of_clients_together_show_each_client_once() {
        let (mut seen, mut after) = (Vec::new(), None);
        for _ in 0..10 {
            let part = page(2, after.as_deref());
            assert!(part.clients.len() <= 2);
            assert_eq!(part.total, 5);
            seen.extend(part.clients.into_iter().map(|client| client.client));
            after = part.next;
            if after.is_none() {
                break;
            }
        }
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), 5);
        assert!(after.is_none());
    }
}
