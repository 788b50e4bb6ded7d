//! A fake node without a network, behind the real API server on a real socket.
//!
//! Features whose routes make decisions get a fake of their trait. The other routes have canned responses.

#![allow(dead_code, reason = "the tests of the daemon and of the commands each use a part")]

#[path = "samples.rs"]
mod samples;

use std::future::ready;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::Router;
use axum::extract::State;
use axum::routing::{MethodRouter, get, post};
use cygnet_base::authority::Authority;
use cygnet_base::events::{Event, EventLog, Severity};
use cygnet_config::model::NodeConfig;
use cygnet_config::parse_node;
use cygnet_daemon::base::api::types::{Admin, ApiError, ErrorCode};
use cygnet_daemon::base::api::{
    self, ApiResult, Body, Command, Params, bind, command, params, respond, serve,
};
use cygnet_daemon::features::connections::routes::ConnectionsApi;
use cygnet_daemon::features::servers::routes::ServersApi;
use cygnet_daemon::features::{connections, machines, servers};
use cygnet_daemon::operations::configuration::change::{Change, Examined};
use cygnet_daemon::operations::configuration::routes::ConfigApi;
use cygnet_daemon::operations::switchover::{self, SwitchoverApi};
use cygnet_daemon::operations::{configuration, drain, drill, upgrade};
use cygnet_daemon::reporting::dashboard;
use cygnet_daemon::reporting::status::{Status, Vips};
use cygnet_daemon::reporting::why::{WhyQuery, explain};
use cygnet_daemon::types::access::{AccessGranted, NewAccess};
use cygnet_daemon::types::certificates::{
    CertificateContent, PutCertificate, RemoveCertificate, StoredCertificate, StoredCertificates,
};
use cygnet_daemon::types::clients::{CLIENTS_PAGE_MAX, ClientView, Clients, ClientsQuery};
use cygnet_daemon::types::cluster::{MemberChange, MemberChanged, NewToken, TokenCreated};
use cygnet_daemon::types::configuration::{
    Applied, ApplyConfig, ConfigEntry, ConfigText, ConfigVersion, Confirmation, Depth, FilesReloaded,
    PeerCheck, Sources,
};
use cygnet_daemon::types::connections::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Selection, SilentNode,
};
use cygnet_daemon::types::counts::{Counts, CountsQuery, ServerCount, Upstream};
use cygnet_daemon::types::drain::{Drain, DrainQuery, Drains, NodeSet, SetNode};
use cygnet_daemon::types::drill::{Drill, Drilled, Leg};
use cygnet_daemon::types::events::{ClusterEvent, ClusterEvents, Events, EventsQuery};
use cygnet_daemon::types::facts::Facts;
use cygnet_daemon::types::hooks::{HookList, HookTested, HookView, TestHook};
use cygnet_daemon::types::machines::{MachineDrain, MachineFacts, SetMachine};
use cygnet_daemon::types::responses::RecentResponses;
use cygnet_daemon::types::servers::{ServerName, ServerView};
use cygnet_daemon::types::switchover::{SwitchOver, SwitchedOver};
use cygnet_daemon::types::upgrade::{Program, Upgrade, Upgraded};
use cygnet_ha::vip::Role;
use cygnet_ha::vip::driver::{Moved, NotMoved};
use cygnet_traffic::health::Health;
use cygnet_traffic::proxy::OpenConnection;
use cygnet_traffic::tls::Stage;
use openssl::pkey::PKey;
use openssl::x509::X509;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

pub(crate) use samples::*;

/// The state of the fake node, which tests can change.
pub(crate) struct World {
    pub(crate) facts: Facts,
    pub(crate) versions: Vec<ConfigVersion>,
    pub(crate) servers: Vec<ServerView>,
    /// How many servers the node has described, in all requests together.
    pub(crate) servers_described: usize,
    pub(crate) clients: Vec<ClientView>,
    pub(crate) events: Vec<Event>,
    /// The log for the events of commands.
    pub(crate) commands: EventLog,
    /// The shared history of all nodes.
    pub(crate) remembered: Vec<ClusterEvent>,
    pub(crate) peers: Vec<PeerCheck>,
    /// The other node does not apply committed configurations.
    pub(crate) other_is_slow: bool,
    /// All changes fail with this error.
    pub(crate) refusal: Option<ApiError>,
    /// The queries for events, for tests that wait for one.
    pub(crate) polled_after: Vec<u64>,
    /// The other nodes' connections.
    pub(crate) elsewhere: Vec<Result<Connections, SilentNode>>,
    /// The open connections.
    pub(crate) open: Vec<OpenConnection>,
    /// Connections that continue here although their address has moved.
    pub(crate) drains: Vec<Drain>,
    pub(crate) hooks: Vec<HookView>,
    /// Why connections cannot be counted.
    pub(crate) uncounted: Option<String>,
    /// Why the connections of a moved address break.
    pub(crate) breaks: Option<String>,
    /// Addresses that cannot be handed over.
    pub(crate) refused: Vec<NotMoved>,
    /// The authority that signs for nodes and for remote users.
    pub(crate) authority: Authority,
    /// The certificates that the cluster stores.
    pub(crate) certificates: Vec<StoredCertificate>,
    /// The result of a drill.
    pub(crate) drilled: Drilled,
}

impl World {
    fn new() -> Self {
        let entry = ConfigEntry {
            version: 41,
            author: "alice".into(),
            unix_ms: 1_795_372_524_000,
            comment: "first".into(),
            change: None,
            files: Vec::new(),
        };
        let client = |last: u8| ClientView {
            client: IpAddr::from([198, 51, 100, last]),
            service: "web".into(),
            server: "s1".into(),
            age_ms: 90_000,
        };
        let event = |sequence: u64, severity, what: &str, why: &str| Event {
            sequence,
            unix_ms: 1_795_372_524_000 + sequence * 1000,
            severity,
            subject: "vip www".into(),
            kind: what.into(),
            what: what.into(),
            why: why.into(),
        };
        Self {
            facts: facts(),
            versions: vec![ConfigVersion { entry, text: CLUSTER.into() }],
            servers: vec![server("s1", 11), server("s2", 12)],
            servers_described: 0,
            clients: (1..=5).map(client).collect(),
            commands: EventLog::default(),
            remembered: Vec::new(),
            events: vec![
                event(1, Severity::Info, "standby", ""),
                event(2, Severity::Warning, "active", "no advertisement for 3.6 s"),
            ],
            peers: vec![PeerCheck { node: "lb2".into(), reached: true, objection: None, is_older: false }],
            other_is_slow: false,
            refusal: None,
            polled_after: Vec::new(),
            elsewhere: Vec::new(),
            open: [(0x1a3, 7, 51234), (0x2b, 8, 40000)].map(open).into(),
            drains: Vec::new(),
            hooks: Vec::new(),
            uncounted: None,
            breaks: None,
            refused: Vec::new(),
            certificates: Vec::new(),
            authority: Authority::create("demo").unwrap(),
            drilled: drilled(),
        }
    }

    fn refuse(&self) -> Result<(), ApiError> {
        self.refusal.clone().map_or(Ok(()), Err)
    }
}

/// The fake node.
pub(crate) struct FakeNode {
    config: Arc<NodeConfig>,
    world: Mutex<World>,
}

impl FakeNode {
    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }
}

impl ConfigApi for FakeNode {
    fn facts(&self) -> Facts {
        self.world().facts.clone()
    }

    async fn record_bases(&self, _: Option<&str>, _: &str, _: &Sources) {}

    async fn take_bases_back(&self, _: Option<&str>, _: &str, _: u64) {}

    fn keep_newer_lists(&self, _: &mut ConfigText) -> ApiResult<Vec<String>> {
        Ok(Vec::new())
    }

    fn node_config(&self) -> Arc<NodeConfig> {
        Arc::clone(&self.config)
    }

    async fn config(&self, version: Option<u64>) -> ApiResult<ConfigVersion> {
        let world = self.world();
        let wanted = |config: &&ConfigVersion| version.is_none_or(|version| config.entry.version == version);
        let missing =
            || ApiError::new(ErrorCode::NotFound, "this version is not kept", "cygnet config history");
        world.versions.iter().rev().find(wanted).cloned().ok_or_else(missing)
    }

    async fn agreed(&self) -> ApiResult<()> {
        self.world().refuse()
    }

    async fn refresh(&self) -> ApiResult<()> {
        Ok(())
    }

    async fn history(&self) -> ApiResult<Vec<ConfigVersion>> {
        Ok(self.world().versions.iter().rev().cloned().collect())
    }

    async fn examine(&self, change: &Change, depth: Depth) -> ApiResult<Examined> {
        let has_preflight = change.is_changed && depth > Depth::Text;
        Ok(Examined {
            peers: if has_preflight { self.world().peers.clone() } else { Vec::new() },
            ..Examined::default()
        })
    }

    async fn apply(&self, change: ApplyConfig) -> ApiResult<Applied> {
        let mut world = self.world();
        world.refuse()?;
        let version = world.versions.last().map_or(0, |last| last.entry.version) + 1;
        let entry = ConfigEntry {
            version,
            author: change.author,
            unix_ms: 1_795_372_600_000,
            comment: change.comment,
            change: None,
            files: Vec::new(),
        };
        world.versions.push(ConfigVersion { entry, text: change.text });
        let confirmation = change.confirm_within_ms.map(|left_ms| Confirmation {
            version,
            back_to: world.facts.config.confirmation.map_or(version - 1, |waiting| waiting.back_to),
            left_ms,
        });
        (world.facts.config.committed, world.facts.config.running) = (version, version);
        world.facts.config.confirmation = confirmation;
        let slow = world.other_is_slow;
        if let Some(report) = world.facts.members[1].report.as_mut().filter(|_| !slow) {
            report.config_version = version;
        }
        let nodes = configuration::routes::nodes(&world.facts);
        Ok(Applied { version, changed: true, nodes, confirmation, ..Applied::default() })
    }

    async fn confirm_config(&self, version: u64, _author: &str) -> ApiResult<u64> {
        let mut world = self.world();
        world.refuse()?;
        match world.facts.config.confirmation.take_if(|waiting| waiting.version == version) {
            Some(_) => Ok(version),
            None => Err(ApiError::new(ErrorCode::Refused, "another version", "")),
        }
    }

    async fn return_config(&self, version: u64, author: &str, comment: &str) -> ApiResult<Applied> {
        let waiting = self.world().facts.config.confirmation.take_if(|waiting| waiting.version == version);
        let back_to = waiting.expect("the router has looked").back_to;
        let change = ApplyConfig {
            text: self.config(Some(back_to)).await?.text,
            author: author.into(),
            comment: comment.into(),
            ..ApplyConfig::default()
        };
        self.apply(change).await
    }
}

impl ServersApi for FakeNode {
    fn servers_of(&self, is_wanted: impl Fn(&str) -> bool) -> ApiResult<Vec<ServerView>> {
        let mut world = self.world();
        let servers: Vec<_> = world.servers.iter().filter(|it| is_wanted(&it.service)).cloned().collect();
        world.servers_described += servers.len();
        Ok(servers)
    }

    fn reinstate(&self, service: &str, server: &str) -> bool {
        let servers = &mut self.world().servers;
        let is_served = servers.iter().any(|it| it.service == service && it.is_usable());
        let named = servers.iter_mut().find(|it| it.service == service && it.name == server && !is_served);
        named.is_some_and(|server| std::mem::take(&mut server.deposed))
    }

    fn drained_machines(&self) -> Vec<MachineFacts> {
        self.world().facts.machines.clone()
    }

    fn is_drained(&self, service: &str, server: &str) -> bool {
        let world = self.world();
        world
            .servers
            .iter()
            .any(|known| known.service == service && known.name == server && known.admin == Admin::Drain)
    }

    async fn refresh(&self) -> ApiResult<()> {
        Ok(())
    }

    fn may_lack_settings(&self) -> bool {
        false
    }

    async fn set_servers(&self, names: Vec<ServerName>, admin: Admin) -> ApiResult<()> {
        let mut world = self.world();
        world.refuse()?;
        let is_meant = |server: &&mut ServerView| {
            names.iter().any(|it| it.service == server.service && it.server == server.name)
        };
        for server in world.servers.iter_mut().filter(is_meant) {
            set_admin(server, admin);
        }
        Ok(())
    }

    async fn set_machine(&self, address: IpAddr, request: SetMachine) -> ApiResult<()> {
        let mut world = self.world();
        world.refuse()?;
        world.facts.machines.retain(|machine| machine.address != address);
        if request.admin == Admin::Drain {
            let SetMachine { machine, author, comment, moves, .. } = request;
            let drain = MachineDrain { machine, author, comment, for_ms: 60_000, moves };
            let services = vec!["web".to_owned()];
            world.facts.machines.push(MachineFacts {
                address,
                drain,
                services,
                connections: 6,
                silent: Vec::new(),
            });
        }
        let drained = world.facts.machines.clone();
        for server in &mut world.servers {
            let is_there =
                |machine: &&MachineFacts| server.address.starts_with(&format!("{}:", machine.address));
            server.machine = drained.iter().find(is_there).map(|machine| machine.drain.clone());
            set_admin(server, if server.machine.is_some() { Admin::Drain } else { Admin::Ready });
        }
        Ok(())
    }
}

fn set_admin(server: &mut ServerView, admin: Admin) {
    server.admin = admin;
    server.health = if admin == Admin::Drain { Health::Drained } else { Health::Up };
}

impl SwitchoverApi for FakeNode {
    async fn facts_before_move(&self, _: bool, _: Option<&str>, _: tokio::time::Instant) -> Facts {
        self.facts()
    }

    async fn switch_over(&self, request: SwitchOver, _: tokio::time::Instant) -> ApiResult<SwitchedOver> {
        let world = self.world();
        world.refuse()?;
        let to = request.to.unwrap_or_else(|| "lb2".to_owned());
        let took_ms = if request.dry_run { 0 } else { 12 };
        let (connections, uncounted, breaks) = (312, world.uncounted.clone(), world.breaks.clone());
        let mut moved = vec![Moved {
            vip: "www".into(),
            to,
            took_ms,
            connections,
            uncounted,
            breaks,
            reset: false,
            flows: 0,
            flows_break: None,
        }];
        let refused = world.refused.clone();
        let held =
            |name: &str| world.facts.vips.iter().any(|vip| vip.name == name && vip.role == Role::Active);
        moved.retain(|one| held(&one.vip) && refused.iter().all(|kept| kept.vip != one.vip));
        Ok(SwitchedOver {
            node: "lb1".into(),
            connections: 12,
            moved,
            refused,
            lost: Vec::new(),
            warnings: Vec::new(),
        })
    }

    /// Another node holds what its report says, and fails if it is not connected.
    async fn relay(&self, request: &SwitchOver) -> Option<ApiResult<SwitchedOver>> {
        let world = self.world();
        let from =
            world.facts.members.iter().find(|it| !it.here && Some(&it.name) == request.from.as_ref())?;
        let node = from.name.clone();
        if !from.connected {
            return Some(Err(ApiError::new(ErrorCode::Refused, format!("{node} cannot be reached"), "")));
        }
        let is_moved = |(vip, role): &(&String, &Role)| {
            **role == Role::Active && (request.vips.is_empty() || request.vips.contains(vip))
        };
        let moved = from.report.as_ref()?.roles.iter().filter(is_moved).map(|(vip, _)| Moved {
            flows: 0,
            flows_break: None,
            reset: false,
            vip: vip.clone(),
            to: request.to.clone().unwrap_or_else(|| "lb1".to_owned()),
            took_ms: 12,
            connections: 7,
            uncounted: None,
            breaks: None,
        });
        Some(Ok(SwitchedOver {
            warnings: Vec::new(),
            node,
            connections: 7,
            moved: moved.collect(),
            refused: Vec::new(),
            lost: Vec::new(),
        }))
    }
}

impl ConnectionsApi for FakeNode {
    fn node_name(&self) -> String {
        self.config.name.clone()
    }

    async fn connections(&self, selection: Selection) -> ApiResult<(Vec<OpenConnection>, Vec<SilentNode>)> {
        let mut open = self.world().open.clone();
        open.retain(|one| selection.which.id.is_none_or(|id| one.id == Some(id)));
        Ok((open, Vec::new()))
    }

    async fn connections_elsewhere(&self, _query: &ConnectionsQuery) -> Vec<Result<Connections, SilentNode>> {
        self.world().elsewhere.clone()
    }

    async fn end_connections(&self, selection: Selection) -> ApiResult<(u64, Vec<SilentNode>)> {
        let open = &mut self.world().open;
        let before = open.len();
        open.retain(|one| selection.which.id.is_some_and(|id| one.id != Some(id)));
        Ok(((before - open.len()) as u64, Vec::new()))
    }

    async fn end_connections_elsewhere(
        &self,
        _only: Option<&str>,
        _wish: &EndConnections,
    ) -> Vec<Result<ConnectionsEnded, SilentNode>> {
        self.world().elsewhere.iter().filter_map(|other| other.clone().err()).map(Err).collect()
    }

    async fn counts(&self, query: CountsQuery) -> Counts {
        let world = self.world();
        let count = |server: &ServerView| ServerCount {
            bound_clients: false,
            node: "lb1".into(),
            upstream: Upstream::new(&server.service, &server.name, &server.address),
            connections: server.connections,
            drained: server.admin == Admin::Drain,
            removed: false,
        };
        let servers = world.servers.iter().map(count).filter(|count| query.includes(count)).collect();
        let silent = world.elsewhere.iter().filter_map(|other| other.clone().err()).collect();
        Counts { nodes: vec!["lb1".into()], servers, silent, absent: Vec::new() }
    }
}

impl FakeNode {
    async fn facts_with_counts(&self) -> Facts {
        let mut facts = self.facts();
        machines::add_connections(&mut facts.machines, &self.counts(CountsQuery::default()).await);
        facts
    }

    async fn set_node(&self, change: SetNode) -> ApiResult<NodeSet> {
        let outcome = drain::prepare(self, &change).await?;
        if !change.dry_run {
            let (mut world, drains) = (self.world(), change.admin == Admin::Drain);
            world.refuse()?;
            let reason = if drains { format!("drained by {}", change.author) } else { "ready".to_owned() };
            (world.facts.ready, world.facts.drained, world.facts.ready_reason) = (!drains, drains, reason);
        }
        Ok(outcome)
    }

    fn drains(&self, query: DrainQuery) -> ApiResult<Drains> {
        let world = self.world();
        let mut drains = world.drains.clone();
        drains.iter_mut().for_each(|drain| drain.connections.truncate(query.limit.unwrap_or(usize::MAX)));
        Ok(Drains::new("lb1".into(), &world.facts.vips, drains))
    }

    async fn drill(&self, request: Drill) -> ApiResult<Drilled> {
        let request = drill::routes::with_target(self, request).await?;
        let world = self.world();
        world.refuse()?;
        let mut drilled = world.drilled.clone();
        drilled.author = request.author;
        if request.dry_run {
            (drilled.verdict, drilled.reasons, drilled.seen) = (None, Vec::new(), Vec::new());
            drilled.moves.retain(|one| one.leg == Leg::There);
        }
        Ok(drilled)
    }

    fn upgrade(&self, request: Upgrade) -> ApiResult<Upgraded> {
        self.world().refuse()?;
        let program = |pid| Program { version: "0.1.0".into(), pid, release: None };
        Ok(Upgraded {
            flows: Some(Default::default()),
            node: "lb1".into(),
            binary: request.binary.unwrap_or_else(|| "/usr/bin/cygnet".into()),
            from: program(100),
            to: program(200),
            connections: 312,
            sockets: 4,
            held: vec!["www".into()],
            took_ms: 180,
            log_away_ms: if request.dry_run { 0 } else { 90 },
            dry_run: request.dry_run,
            notes: Vec::new(),
        })
    }

    fn test_hook(&self, request: TestHook) -> ApiResult<HookTested> {
        let failed = (request.name == "chat").then(|| "exit status 1: no network".to_owned());
        let output = "no network".to_owned();
        Ok(HookTested { node: "lb1".to_owned(), hook: request.name, took_ms: 400, failed, output })
    }

    fn clients(&self, query: ClientsQuery) -> ApiResult<Clients> {
        let world = self.world();
        let start: usize = query.after.and_then(|after| after.parse().ok()).unwrap_or(0);
        let end = (start + query.limit.unwrap_or(CLIENTS_PAGE_MAX)).min(world.clients.len());
        let next = (end < world.clients.len()).then(|| end.to_string());
        Ok(Clients { clients: world.clients[start..end].to_vec(), next, total: world.clients.len() as u64 })
    }

    fn put_certificate(&self, new: PutCertificate) -> ApiResult<StoredCertificate> {
        let mut world = self.world();
        world.refuse()?;
        let kept = StoredCertificate {
            name: new.name,
            author: new.author,
            unix_ms: 1_795_372_600_000,
            services: if new.replace { vec!["web".into()] } else { Vec::new() },
            content: Some(CertificateContent {
                names: vec!["www.example.org".into(), "example.org".into()],
                not_after: 1_803_148_600,
                left_s: 90 * 86_400,
                stage: Stage::Good,
            }),
            password: new.password.is_some(),
            warnings: Vec::new(),
        };
        world.certificates.retain(|known| known.name != kept.name);
        world.certificates.push(kept.clone());
        Ok(kept)
    }

    fn give_access(&self, new: NewAccess) -> ApiResult<AccessGranted> {
        let world = self.world();
        world.refuse()?;
        let key = PKey::public_key_from_pem(new.public_key.as_bytes()).unwrap();
        let certificate = world.authority.sign_user(&key, "demo", &new.name, new.days.into()).unwrap();
        let text = |certificate: &X509| String::from_utf8(certificate.to_pem().unwrap()).unwrap();
        let role = Some("operator".to_owned()).filter(|_| new.name == "anna");
        let (certificate, authority) = (text(&certificate), text(&world.authority.certificate));
        Ok(AccessGranted {
            certificate,
            authority,
            listen: "10.0.0.1:7301".parse().ok(),
            role,
            fingerprint: None,
        })
    }

    fn events(&self, query: EventsQuery) -> ApiResult<Events> {
        let mut world = self.world();
        world.polled_after.push(query.after);
        let events = world.events.iter().filter(|event| event.sequence > query.after);
        let events = events.take(query.page_size()).cloned().collect();
        let last = world.events.last().map_or(0, |event| event.sequence);
        Ok(Events { node: "lb1".into(), events, last })
    }

    fn cluster_events(&self, query: EventsQuery) -> ApiResult<ClusterEvents> {
        let world = self.world();
        let events = world.remembered.iter().filter(|event| event.number > query.after);
        let events = events.take(query.page_size()).cloned().collect();
        let last = world.remembered.last().map_or(0, |event| event.number);
        Ok(ClusterEvents { events, last, waiting: 3 })
    }
}

type Shared = Arc<FakeNode>;

/// A route that reads.
fn query<Q: DeserializeOwned + Send + 'static, T: Serialize + Send + 'static, F>(
    work: fn(Shared, Q) -> F,
) -> MethodRouter<Shared>
where
    F: Future<Output = ApiResult<T>> + Send + 'static,
{
    get(move |State(node), query: Params<Q>| respond(async move { work(node, params(query)?).await }))
}

/// A route that changes something.
fn change<C: Command + DeserializeOwned + Send + Sync + 'static, T: Serialize + Send + 'static, F>(
    work: fn(Shared, C) -> F,
) -> MethodRouter<Shared>
where
    F: Future<Output = ApiResult<T>> + Send + 'static,
{
    post(move |State(node), request: Body<C>| command(request, move |request| work(node, request)))
}

#[derive(Deserialize)]
struct NoQuery {}

pub(crate) fn router(node: Shared) -> Router {
    let canned = Router::new()
        .route(
            "/v1/status",
            query(|node, NoQuery {}| async move { Ok(Status::of(node.facts_with_counts().await)) }),
        )
        .route("/v1/vips", query(|node, NoQuery {}| ready(Ok(Vips { vips: node.facts().vips }))))
        .route(
            "/v1/why",
            query(|node, WhyQuery { vip }| async move {
                explain(node.facts_with_counts().await, Vec::new(), vip)
            }),
        )
        .route("/v1/events", query(|node, query| ready(node.events(query))))
        .route("/v1/cluster/events", query(|node, query| ready(node.cluster_events(query))))
        .route("/v1/clients", query(|node, query| ready(node.clients(query))))
        .route(
            "/v1/responses",
            query(|_, NoQuery {}| {
                ready(Ok(RecentResponses { over_ms: 30_000, counts: responses(), silent: Vec::new() }))
            }),
        )
        .route("/v1/drain", query(|node, query| ready(node.drains(query))))
        .route(
            "/v1/hooks",
            query(|node, NoQuery {}| {
                ready(Ok(HookList { node: "lb1".into(), hooks: node.world().hooks.clone() }))
            }),
        )
        .route(
            "/v1/certificates",
            query(|node, NoQuery {}| {
                ready(Ok(StoredCertificates {
                    local: Vec::new(),
                    certificates: node.world().certificates.clone(),
                    acme: Vec::new(),
                }))
            }),
        )
        .route("/v1/certificates", change(|node, new| ready(node.put_certificate(new))))
        .route("/v1/certificates/remove", change(|_, which: RemoveCertificate| ready(Ok(which))))
        .route("/v1/hooks/test", change(|node, test| ready(node.test_hook(test))))
        .route("/v1/access", change(|node, new| ready(node.give_access(new))))
        .route(
            "/v1/cluster/members",
            change(|_, MemberChange { name, .. }| ready(Ok(MemberChanged { done: name }))),
        )
        .route(
            "/v1/cluster/tokens",
            change(|_, _: NewToken| {
                ready(Ok(TokenCreated { token: "cyg1".into(), address: ([10, 0, 0, 1], 7300).into() }))
            }),
        )
        .route("/v1/node", change(|node, change| async move { node.set_node(change).await }))
        .route("/v1/reload/files", post(|| respond(ready(Ok(FilesReloaded::default())))))
        .route("/v1/drill", change(|node, request| async move { node.drill(request).await }))
        .with_state(Arc::clone(&node));
    api::router([
        canned,
        configuration::routes::routes(Arc::clone(&node)),
        connections::routes::routes(Arc::clone(&node)),
        dashboard::routes(),
        machines::routes::routes(Arc::clone(&node), Arc::clone(&node)),
        servers::routes::routes(Arc::clone(&node)),
        switchover::routes::routes(Arc::clone(&node)),
        upgrade::routes::routes(EventLog::default(), move |request| ready(node.upgrade(request))),
    ])
}

/// A fake node that serves its API on a socket in its own directory.
pub(crate) struct Served {
    pub(crate) node: Arc<FakeNode>,
    pub(crate) directory: tempfile::TempDir,
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Served {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = Arc::new(parse_node(NODE, "node.toml").unwrap());
        let node = Arc::new(FakeNode { config, world: Mutex::new(World::new()) });
        let (end, ended) = oneshot::channel();
        let (listening, is_listening) = std::sync::mpsc::sync_channel(1);
        let socket = directory.path().join("run/cygnet.sock");
        let router = router(Arc::clone(&node));
        let events = node.world().commands.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = bind(&socket, false).unwrap();
                listening.send(()).unwrap();
                serve(listener, router, None, |_| false, events, async { ended.await.unwrap_or(()) })
                    .await
                    .unwrap();
            });
        });
        is_listening.recv().unwrap();
        Self { node, directory, end: Some(end), thread: Some(thread) }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.path().join("run/cygnet.sock")
    }

    /// Stops the API and removes its socket.
    pub(crate) fn stop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        drop(self.end.take());
    }
}
