//! A fake node without a network, behind the real router on a real socket.

#[path = "samples.rs"]
mod samples;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use cygnet_config::model::NodeConfig;
use cygnet_config::parse_node;
use cygnet_ha::consensus::authority::Authority;
use cygnet_ha::events::{Event, EventLog, Severity};
use cygnet_ha::state::Standing;
use cygnet_ha::vip::driver::{Kept, Moved};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::proxy::{Open, ServiceCourse};
use cygnet_traffic::tls::Stage;
use openssl::pkey::PKey;
use openssl::x509::X509;
use tokio::sync::oneshot;

use cygnet_daemon::access::types::{AccessGiven, NewAccess};
use cygnet_daemon::api::types::{
    Admin, ApiError, ClientView, Clients, ClientsQuery, ClusterEvent, ClusterEvents, Drain, ErrorCode,
    Events, EventsQuery, MemberChange, MemberChanged, MemberView, Members, NewToken, RecoveryOutlook,
    ServerView, SetNode, SetServer, SwitchOver, SwitchedOver, TokenMade,
};
use cygnet_daemon::api::{NodeApi, bind, router, serve};
use cygnet_daemon::certificates::types::{
    KeptCertificate, KeptContent, KeptList, PutCertificate, RemoveCertificate,
};
use cygnet_daemon::configuration::types::{
    Applied, ApplyConfig, ConfigEntry, ConfigVersion, Confirmation, PeerCheck,
};
use cygnet_daemon::connections::counts::{Counts, CountsQuery, ServerCount, Upstream};
use cygnet_daemon::connections::routes::{
    Connections, ConnectionsEnded, ConnectionsQuery, EndConnections, Selection, SilentNode,
};
use cygnet_daemon::drill::types::{Drill, Drilled, Leg};
use cygnet_daemon::health::trial::findings::Trial;
use cygnet_daemon::hooks::types::{HookList, HookTested, HookView, TestHook};
use cygnet_daemon::load::recorder::{Load, LoadQuery};
use cygnet_daemon::machines::types::{MachineDrain, MachineFacts, SetMachine};
use cygnet_daemon::status::{DRAINED, Facts, MemberFacts};
use cygnet_daemon::upgrade::types::{Program, Upgrade, Upgraded};
pub(crate) use samples::*;

/// The answers of the fake node, which tests can change.
pub(crate) struct World {
    pub(crate) facts: Facts,
    pub(crate) versions: Vec<ConfigVersion>,
    pub(crate) servers: Vec<ServerView>,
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
    pub(crate) asked_after: Vec<u64>,
    /// How long connections take, and how they end.
    pub(crate) courses: Vec<ServiceCourse>,
    /// What the services had to do in the last hours.
    pub(crate) load: Load,
    /// What other nodes say of their connections.
    pub(crate) elsewhere: Vec<Result<Connections, SilentNode>>,
    /// The open connections.
    pub(crate) open: Vec<Open>,
    /// Connections that continue here although their address has moved.
    pub(crate) drains: Vec<Drain>,
    pub(crate) hooks: Vec<HookView>,
    /// Why connections cannot be counted.
    pub(crate) uncounted: Option<String>,
    /// Why the connections of a moved address break.
    pub(crate) breaks: Option<String>,
    /// Addresses that cannot be handed over.
    pub(crate) refused: Vec<Kept>,
    /// The authority that signs for nodes and for remote users.
    pub(crate) authority: Authority,
    /// The certificates that the cluster stores.
    pub(crate) certificates: Vec<KeptCertificate>,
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
            clients: (1..=5).map(client).collect(),
            commands: EventLog::default(),
            remembered: Vec::new(),
            events: vec![
                event(1, Severity::Info, "standby", ""),
                event(2, Severity::Warning, "active", "no advertisement for 3.6 s"),
            ],
            peers: vec![PeerCheck { node: "lb2".into(), reached: true, objection: None }],
            other_is_slow: false,
            refusal: None,
            asked_after: Vec::new(),
            courses: vec![course()],
            load: Load { node: "lb1".into(), services: vec!["web".into()], points: Vec::new() },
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
        self.world.lock().unwrap()
    }
}

impl NodeApi for FakeNode {
    async fn facts(&self) -> Result<Facts, ApiError> {
        Ok(self.world().facts.clone())
    }

    async fn facts_before_a_move(&self) -> Result<Facts, ApiError> {
        self.facts().await
    }

    async fn vips(&self) -> Result<Vec<VipView>, ApiError> {
        Ok(self.world().facts.vips.clone())
    }

    fn node_config(&self) -> Arc<NodeConfig> {
        Arc::clone(&self.config)
    }

    async fn config(&self, version: Option<u64>) -> Result<ConfigVersion, ApiError> {
        let world = self.world();
        let wanted = |config: &&ConfigVersion| version.is_none_or(|version| config.entry.version == version);
        let missing =
            || ApiError::new(ErrorCode::NotFound, "this version is not kept", "cygnet config history");
        world.versions.iter().rev().find(wanted).cloned().ok_or_else(missing)
    }

    async fn agreed(&self) -> Result<(), ApiError> {
        self.world().refuse()
    }

    async fn history(&self) -> Result<Vec<ConfigVersion>, ApiError> {
        Ok(self.world().versions.iter().rev().cloned().collect())
    }

    async fn preflight(&self, _text: &str) -> Result<Vec<PeerCheck>, ApiError> {
        Ok(self.world().peers.clone())
    }

    async fn try_checks(&self, _text: &str) -> Vec<Result<Trial, SilentNode>> {
        Vec::new()
    }

    async fn apply(&self, change: ApplyConfig) -> Result<Applied, ApiError> {
        let mut world = self.world();
        world.refuse()?;
        let version = world.versions.last().map_or(0, |last| last.entry.version) + 1;
        let entry = ConfigEntry {
            version,
            author: change.author,
            unix_ms: 1_795_372_600_000,
            comment: change.comment,
            change: None,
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
        let (nodes, unasked) = (cygnet_daemon::configuration::routes::nodes(&world.facts), Vec::new());
        Ok(Applied { version, changed: true, nodes, unasked, notes: Vec::new(), confirmation })
    }

    async fn confirm_config(&self, version: u64, _author: &str) -> Result<u64, ApiError> {
        let mut world = self.world();
        world.refuse()?;
        match world.facts.config.confirmation.take_if(|waiting| waiting.version == version) {
            Some(_) => Ok(version),
            None => Err(ApiError::new(ErrorCode::Refused, "another version", "")),
        }
    }

    async fn return_config(&self, version: u64, author: &str, comment: &str) -> Result<Applied, ApiError> {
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

    async fn servers(&self) -> Result<Vec<ServerView>, ApiError> {
        Ok(self.world().servers.clone())
    }

    async fn courses(&self) -> Result<Vec<ServiceCourse>, ApiError> {
        Ok(self.world().courses.clone())
    }

    async fn load(&self, _query: LoadQuery) -> Result<Load, ApiError> {
        Ok(self.world().load.clone())
    }

    async fn connections_elsewhere(&self, _query: &ConnectionsQuery) -> Vec<Result<Connections, SilentNode>> {
        self.world().elsewhere.clone()
    }

    fn is_drained(&self, service: &str, server: &str) -> bool {
        let world = self.world();
        world
            .servers
            .iter()
            .any(|known| known.service == service && known.name == server && known.admin == Admin::Drain)
    }

    async fn set_server(&self, change: SetServer) -> Result<(), ApiError> {
        let mut world = self.world();
        world.refuse()?;
        for server in world.servers.iter_mut().filter(|server| server.name == change.server) {
            server.admin = change.admin;
        }
        Ok(())
    }

    async fn set_machine(&self, address: IpAddr, wish: SetMachine) -> Result<(), ApiError> {
        let mut world = self.world();
        world.refuse()?;
        world.facts.machines.retain(|machine| machine.address != address);
        if wish.admin == Admin::Drain {
            let SetMachine { machine, author, comment, moves, .. } = wish;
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
            server.admin = if server.machine.is_some() { Admin::Drain } else { Admin::Ready };
        }
        Ok(())
    }

    async fn set_node(&self, change: SetNode) -> Result<bool, ApiError> {
        let mut world = self.world();
        world.refuse()?;
        let drained = world.facts.ready_reason.starts_with(DRAINED);
        let drains = change.admin == Admin::Drain;
        let reason = if drains { format!("{DRAINED} by {}", change.author) } else { "ready".to_owned() };
        (world.facts.ready, world.facts.ready_reason) = (!drains, reason);
        Ok(drained != drains)
    }

    async fn switch_over(&self, wish: SwitchOver) -> Result<SwitchedOver, ApiError> {
        let world = self.world();
        world.refuse()?;
        let to = wish.to.unwrap_or_else(|| "lb2".to_owned());
        let took_ms = if wish.dry_run { 0 } else { 12 };
        let (connections, uncounted, breaks) = (312, world.uncounted.clone(), world.breaks.clone());
        let mut moved = vec![Moved { vip: "www".into(), to, took_ms, connections, uncounted, breaks }];
        let refused = world.refused.clone();
        let held =
            |name: &str| world.facts.vips.iter().any(|vip| vip.name == name && vip.role == Role::Active);
        moved.retain(|one| held(&one.vip) && refused.iter().all(|kept| kept.vip != one.vip));
        Ok(SwitchedOver { node: "lb1".into(), connections: 12, moved, refused, lost: Vec::new() })
    }

    async fn drill(&self, wish: Drill) -> Result<Drilled, ApiError> {
        let world = self.world();
        world.refuse()?;
        let mut drilled = world.drilled.clone();
        drilled.author = wish.author;
        if wish.dry_run {
            (drilled.verdict, drilled.reasons, drilled.seen) = (None, Vec::new(), Vec::new());
            drilled.moves.retain(|one| one.leg == Leg::There);
        }
        Ok(drilled)
    }

    async fn upgrade(&self, wish: Upgrade) -> Result<Upgraded, ApiError> {
        self.world().refuse()?;
        let program = |pid| Program { version: "0.1.0".into(), pid };
        Ok(Upgraded {
            node: "lb1".into(),
            binary: wish.binary.unwrap_or_else(|| "/usr/bin/cygnet".into()),
            from: program(100),
            to: program(200),
            connections: 312,
            sockets: 4,
            held: vec!["www".into()],
            took_ms: 180,
            log_away_ms: if wish.dry_run { 0 } else { 90 },
            dry_run: wish.dry_run,
            notes: Vec::new(),
        })
    }

    async fn hooks(&self) -> Result<HookList, ApiError> {
        Ok(HookList { node: "lb1".to_owned(), hooks: self.world().hooks.clone() })
    }

    async fn test_hook(&self, wish: TestHook) -> Result<HookTested, ApiError> {
        let failed = (wish.name == "chat").then(|| "exit status 1: no network".to_owned());
        let output = "no network".to_owned();
        Ok(HookTested { node: "lb1".to_owned(), hook: wish.name, took_ms: 400, failed, output })
    }

    async fn drains(&self, limit: usize) -> Result<Vec<Drain>, ApiError> {
        let mut drains = self.world().drains.clone();
        drains.iter_mut().for_each(|drain| drain.connections.truncate(limit));
        Ok(drains)
    }

    async fn connections(&self, selection: Selection) -> Result<(Vec<Open>, Vec<SilentNode>), ApiError> {
        let mut open = self.world().open.clone();
        open.retain(|one| selection.which.id.is_none_or(|id| one.id == Some(id)));
        Ok((open, Vec::new()))
    }

    async fn end_connections(&self, selection: Selection) -> Result<(u64, Vec<SilentNode>), ApiError> {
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
            node: "lb1".into(),
            upstream: Upstream::new(&server.service, &server.name, &server.address),
            connections: server.connections,
            drained: server.admin == Admin::Drain,
        };
        let servers = world.servers.iter().map(count).filter(|count| query.includes(count)).collect();
        let silent = world.elsewhere.iter().filter_map(|other| other.clone().err()).collect();
        Counts { nodes: vec!["lb1".into()], servers, silent }
    }

    async fn clients(&self, query: ClientsQuery) -> Result<Clients, ApiError> {
        let world = self.world();
        let start: usize = query.after.and_then(|after| after.parse().ok()).unwrap_or(0);
        let end = (start + query.limit.unwrap()).min(world.clients.len());
        let next = (end < world.clients.len()).then(|| end.to_string());
        Ok(Clients { clients: world.clients[start..end].to_vec(), next, total: world.clients.len() as u64 })
    }

    async fn members(&self) -> Result<Members, ApiError> {
        let member = |facts: &MemberFacts| MemberView {
            id: facts.id,
            name: facts.name.clone(),
            address: facts.address,
            more: Vec::new(),
            via: None,
            witness: facts.witness,
            standing: Some(Standing::Voter),
            voter: true,
            leader: facts.here,
            here: facts.here,
            connected: facts.connected,
            behind: Some(0),
        };
        let members = self.world().facts.members.iter().map(member).collect();
        Ok(Members { members, commit: 99, epoch: 0, secure: true })
    }

    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, ApiError> {
        self.world().refuse()?;
        Ok(MemberChanged { done: format!("{:?} {}", change.action, change.name) })
    }

    async fn create_token(&self, new: NewToken) -> Result<TokenMade, ApiError> {
        self.world().refuse()?;
        let token = format!("cyg1-{}", new.ttl_s);
        Ok(TokenMade { token, address: "10.0.0.1:7300".parse().unwrap() })
    }

    async fn certificates(&self) -> Result<KeptList, ApiError> {
        Ok(KeptList { certificates: self.world().certificates.clone() })
    }

    async fn put_certificate(&self, new: PutCertificate) -> Result<KeptCertificate, ApiError> {
        let mut world = self.world();
        world.refuse()?;
        let kept = KeptCertificate {
            name: new.name,
            author: new.author,
            unix_ms: 1_795_372_600_000,
            services: if new.replace { vec!["web".into()] } else { Vec::new() },
            content: Some(KeptContent {
                names: vec!["www.example.org".into(), "example.org".into()],
                not_after: 1_803_148_600,
                left_s: 90 * 86_400,
                stage: Stage::Good,
            }),
            password: new.password.is_some(),
        };
        world.certificates.retain(|known| known.name != kept.name);
        world.certificates.push(kept.clone());
        Ok(kept)
    }

    async fn remove_certificate(&self, which: RemoveCertificate) -> Result<(), ApiError> {
        let mut world = self.world();
        world.refuse()?;
        world.certificates.retain(|known| known.name != which.name);
        Ok(())
    }

    async fn give_access(&self, new: NewAccess) -> Result<AccessGiven, ApiError> {
        let world = self.world();
        world.refuse()?;
        let key = PKey::public_key_from_pem(new.public_key.as_bytes()).unwrap();
        let certificate = world.authority.sign_user(&key, "demo", &new.name, new.days.into()).unwrap();
        let text = |certificate: &X509| String::from_utf8(certificate.to_pem().unwrap()).unwrap();
        let role = Some("operator".to_owned()).filter(|_| new.name == "anna");
        let (certificate, authority) = (text(&certificate), text(&world.authority.certificate));
        Ok(AccessGiven {
            certificate,
            authority,
            listen: "10.0.0.1:7301".parse().ok(),
            role,
            fingerprint: None,
        })
    }

    async fn recovery(&self) -> Result<RecoveryOutlook, ApiError> {
        Ok(RecoveryOutlook {
            cluster: "demo".into(),
            quorum: false,
            voters: 2,
            missing: vec!["lb2".into()],
            last: 120,
            uncommitted: 3,
            version: 41,
            known_lost: 0,
            may_lose_more: false,
        })
    }

    async fn events(&self, query: EventsQuery) -> Result<Events, ApiError> {
        let mut world = self.world();
        world.asked_after.push(query.after);
        let events = world.events.iter().filter(|event| event.sequence > query.after);
        let events = events.take(query.limit.unwrap()).cloned().collect();
        let last = world.events.last().map_or(0, |event| event.sequence);
        Ok(Events { node: "lb1".into(), events, last })
    }

    async fn cluster_events(&self, query: EventsQuery) -> Result<ClusterEvents, ApiError> {
        let world = self.world();
        let events = world.remembered.iter().filter(|event| event.number > query.after);
        let events = events.take(query.limit.unwrap()).cloned().collect();
        let last = world.remembered.last().map_or(0, |event| event.number);
        Ok(ClusterEvents { events, last, waiting: 3 })
    }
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
