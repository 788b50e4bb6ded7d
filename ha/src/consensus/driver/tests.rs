//! Whole nodes over loopback, with real disks and real time.

mod addresses;
mod certificates;
mod chronicle;
mod connections;
mod direct;
mod disk;
mod members;
mod reads;
mod releases;
mod restored;
mod silent;
mod strangers;
mod succession;
mod tickets;
mod trial;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use cygnet_base::events::EventLog;
use cygnet_base::limits::LogLimits;
use cygnet_base::release::RELEASE;
use cygnet_base::secrets::{CertificateSet, TicketSet};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::consensus::store::redb::FILE_NAME;
use crate::consensus::{Applied, Begin, Handle, Member, ProposeError, Settings, StartError, Status};
use crate::state::command::CONFIG_TEXT_MAX;
use crate::state::{Admin, ClientRecord, Kind, PutConfig, Refusal, SetServer, State};

/// Whatever is awaited must come within this.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The callbacks that a node has made to the rest of the program.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    config: String,
    drained: usize,
    clients: std::collections::HashMap<IpAddr, ClientRecord>,
    restored: usize,
    tickets: TicketSet,
    certificates: CertificateSet,
}

impl Seen {
    fn clients(&self) -> usize {
        self.0.lock().clients.len()
    }

    fn tickets(&self) -> TicketSet {
        self.0.lock().tickets.clone()
    }

    fn certificates(&self) -> CertificateSet {
        self.0.lock().certificates.clone()
    }

    fn config(&self) -> String {
        self.0.lock().config.clone()
    }
}

impl Applied for Seen {
    fn config(&mut self, state: &State) {
        let current = state.configuration().current();
        self.0.lock().config = current.map(|version| version.text.to_string()).unwrap_or_default();
    }

    fn servers(&mut self, state: &State) {
        self.0.lock().drained = state.servers().iter().count();
    }

    fn clients(&mut self, records: &[ClientRecord]) {
        let mut inner = self.0.lock();
        for record in records {
            inner.clients.insert(record.client, record.clone());
        }
    }

    fn tickets(&mut self, keys: &TicketSet) {
        self.0.lock().tickets = keys.clone();
    }

    fn certificates(&mut self, certificates: CertificateSet) {
        self.0.lock().certificates = certificates;
    }

    fn restored(&mut self, state: &State) {
        let records: Vec<ClientRecord> = state.clients().iter().collect();
        self.0.lock().clients.clear();
        self.clients(&records);
        self.config(state);
        self.servers(state);
        self.0.lock().restored += 1;
    }
}

/// An address for a node that no other test uses: tests of one process count, processes have their number. A port that the kernel has
/// given away once could be the next connection's.
fn own_address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, 64 | (high & 0x3f), low, NEXT.fetch_add(1, Ordering::Relaxed)], 8080))
}

struct Cluster {
    members: Vec<Member>,
    dirs: Vec<TempDir>,
    nodes: Vec<Option<(Handle, Seen)>>,
}

impl Cluster {
    fn new(nodes: u64, witness: Option<u64>) -> Self {
        let member = |id| Member {
            id,
            name: format!("lb{id}"),
            address: own_address(),
            more: Vec::new(),
            witness: witness == Some(id),
        };
        let members: Vec<Member> = (1..=nodes).map(member).collect();
        let dirs = members.iter().map(|_| tempfile::tempdir().unwrap()).collect();
        let mut cluster = Self { nodes: members.iter().map(|_| None).collect(), members, dirs };
        for id in 1..=nodes {
            cluster.start(id);
        }
        cluster
    }

    fn settings(&self, id: u64) -> Settings {
        settings("demo", id, &self.members, self.dirs[Self::at(id)].path())
    }

    fn at(id: u64) -> usize {
        usize::try_from(id - 1).unwrap()
    }

    fn start(&mut self, id: u64) {
        let seen = Seen::default();
        let check = move |text: &str, _: &_| {
            if text.contains("bad") { Err(format!("lb{id} has no interface eth9")) } else { Ok(()) }
        };
        let handle = Handle::start(self.settings(id), Box::new(seen.clone()), Arc::new(check)).unwrap();
        self.nodes[Self::at(id)] = Some((handle, seen));
    }

    async fn stop(&mut self, id: u64) {
        let (handle, _) = self.nodes[Self::at(id)].take().unwrap();
        handle.stop().await;
    }

    fn handle(&self, id: u64) -> &Handle {
        &self.nodes[Self::at(id)].as_ref().unwrap().0
    }

    fn seen(&self, id: u64) -> &Seen {
        &self.nodes[Self::at(id)].as_ref().unwrap().1
    }

    fn up(&self) -> impl Iterator<Item = &(Handle, Seen)> {
        self.nodes.iter().flatten()
    }

    /// Waits until all running nodes follow the same leader.
    async fn leader(&self) -> u64 {
        let mut leader = None;
        wait("a leader", || {
            let mut leaders = self.up().map(|(handle, _)| handle.status().leader);
            leader = leaders.next().flatten();
            leader.is_some() && leaders.all(|other| other == leader)
        })
        .await;
        leader.unwrap()
    }

    async fn settled(&self) -> u64 {
        let leader = self.leader().await;
        wait("all connected", || {
            self.up().all(|(handle, _)| {
                let status = handle.status();
                status.reachable >= self.up().count()
            })
        })
        .await;
        leader
    }

    async fn stop_all(&mut self) {
        for id in 1..=self.members.len() as u64 {
            if self.nodes[Self::at(id)].is_some() {
                self.stop(id).await;
            }
        }
    }
}

fn settings(cluster: &str, id: u64, members: &[Member], state_dir: &Path) -> Settings {
    Settings {
        cluster: cluster.to_owned(),
        id,
        members: members.to_vec(),
        learners: Vec::new(),
        begin: Begin::Voters,
        security: None,
        release: RELEASE,
        state_dir: state_dir.to_owned(),
        limits: LogLimits::default(),
        events: EventLog::default(),
    }
}

async fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not come about");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until `count` is `wanted`, for as long as it keeps growing.
async fn wait_for_count(what: &str, wanted: u32, count: impl Fn() -> u64) {
    let mut reached = count();
    while reached < u64::from(wanted) {
        wait(&format!("more than {reached} of {wanted} {what}"), || count() > reached).await;
        reached = count();
    }
    assert_eq!(reached, u64::from(wanted), "{what}");
}

fn config(text: &str) -> PutConfig {
    PutConfig { text: text.to_owned(), author: "anna".to_owned(), ..PutConfig::default() }
}

fn client_record(number: u32) -> ClientRecord {
    let client = IpAddr::V4(Ipv4Addr::from(0x0a00_0000 + number));
    ClientRecord { service: "web".into(), client, server: format!("s{}", number % 8).into(), seen: 1000 }
}

fn server_drain() -> Kind {
    Kind::SetServer(SetServer { service: "web".into(), server: "s1".into(), state: Admin::Drain as i32 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_through_a_follower_replicates_and_survives_one_failure() {
    let mut cluster = Cluster::new(3, None);
    let leader = cluster.settled().await;
    let follower = leader % 3 + 1;
    let committed = cluster.handle(follower).put_config(config("one")).await.unwrap();
    assert_eq!(committed.version, 1);
    assert_eq!(cluster.seen(follower).config(), "one", "the answer comes when it is applied here");
    assert_eq!(&*cluster.handle(follower).configuration().current().unwrap().text, "one");
    wait("the configuration everywhere", || cluster.up().all(|(_, seen)| seen.config() == "one")).await;

    let stale = PutConfig { if_version: Some(0), ..config("two") };
    let refused = cluster.handle(follower).put_config(stale).await.unwrap_err();
    assert_eq!(refused, ProposeError::Refused(Refusal::VersionMismatch { expected: 0, current: 1 }));

    cluster.stop(leader).await;
    let committed = cluster.handle(follower).put_config(config("two")).await.unwrap();
    assert_eq!(committed.version, 2, "two of three are a quorum");
    let drained = cluster.handle(follower).propose(server_drain()).await.unwrap();
    assert!(drained.index > committed.index);
    assert_eq!(cluster.handle(follower).servers().get("web", "s1"), Admin::Drain);

    cluster.start(leader);
    wait("the late node has it", || cluster.seen(leader).config() == "two").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_nodes_restart_and_version_and_clients_are_still_there() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    cluster.handle(1).put_config(config("one")).await.unwrap();
    cluster.handle(2).put_config(config("two")).await.unwrap();
    cluster.handle(1).offer_clients((0..500).map(client_record).collect());
    cluster.handle(2).offer_clients((500..1000).map(client_record).collect());
    wait("the clients everywhere", || cluster.up().all(|(_, seen)| seen.clients() == 1000)).await;
    cluster.stop_all().await;

    cluster.start(1);
    // Alone and without a quorum, the node continues with its last state.
    let seen = cluster.seen(1).clone();
    wait("the state before the restart", || seen.config() == "two" && seen.clients() == 1000).await;
    wait("the status says so", || cluster.handle(1).status().version == 2).await;
    assert!(!cluster.handle(1).status().quorum);
    cluster.start(2);
    cluster.settled().await;
    let committed = cluster.handle(2).put_config(config("three")).await.unwrap();
    assert_eq!(committed.version, 3);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_without_quorum_is_refused_in_time_with_a_remedy() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    for dead in [3 - leader, leader] {
        cluster.settled().await;
        cluster.stop(dead).await;
        let survivor = 3 - dead;
        let before = Instant::now();
        let refused = cluster.handle(survivor).put_config(config("never")).await.unwrap_err();
        let text = refused.to_string();
        // A refusal after `REPLY_TIMEOUT` would be a `Timeout`.
        let ProposeError::NoQuorum { reachable: 1, needed: 2, missing, .. } = refused else {
            panic!("{text}")
        };
        assert_eq!(missing, [format!("lb{dead}")]);
        assert!(text.contains("start the missing node") && text.contains("witness"), "{text}");
        println!("refused after {:?}: {text}", before.elapsed());
        cluster.start(dead);
    }
    cluster.settled().await;
    cluster.handle(1).put_config(config("again")).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_witness_changes_go_on_when_a_data_node_dies() {
    let mut cluster = Cluster::new(3, Some(3));
    cluster.settled().await;
    let mut leader = None;
    wait("a leader with traffic", || {
        leader = cluster.handle(3).status().leader;
        matches!(leader, Some(1 | 2))
    })
    .await;
    let leader = leader.unwrap();
    cluster.stop(leader).await;
    let survivor = 3 - leader;
    let before = Instant::now();
    let committed = cluster.handle(survivor).put_config(config("one")).await.unwrap();
    assert_eq!(committed.version, 1);
    println!("a change {:?} after the leader has stopped", before.elapsed());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_clients_reaches_the_other_node_without_loss() {
    replicate_a_hundred_thousand_clients().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make matrix"]
async fn a_hundred_thousand_clients_reach_the_other_node_within_five_seconds() {
    let took = replicate_a_hundred_thousand_clients().await;
    assert!(took < Duration::from_secs(5), "{took:?}");
}

/// Offers the clients to the leader, and as many to the follower. Returns the longer time until the other node had them.
async fn replicate_a_hundred_thousand_clients() -> Duration {
    let mut slowest = Duration::ZERO;
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    let count = 100_000u32;
    for (offset, from) in [(0, leader), (count, 3 - leader)] {
        let to = 3 - from;
        let begin = Instant::now();
        let mut longest = Duration::ZERO;
        for first in (0..count).step_by(500) {
            let records = (first..first + 500).map(|number| client_record(offset + number)).collect();
            let before = Instant::now();
            cluster.handle(from).offer_clients(records);
            longest = longest.max(before.elapsed());
        }
        let other = cluster.seen(to).clone();
        // A total, because a leader may deliver its own last batch later than its follower does.
        wait_for_count("clients on the other node", offset + count, || other.clients() as u64).await;
        let took = begin.elapsed();
        let role = if from == leader { "the leader" } else { "a follower" };
        println!(
            "{count} clients from {role} to the other node: {took:?}; longest offer of 500: {longest:?}"
        );
        slowest = slowest.max(took);
    }
    let status = || cluster.handle(leader).status();
    wait("the status says so", || status().clients == 2 * count as usize).await;
    assert_eq!(status().soft.dropped, 0);
    wait_for_count("replicated clients", count, || status().soft.replicated).await;
    cluster.stop_all().await;
    slowest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_client_of_either_node_is_lost_while_the_leader_changes() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    let mut offered = 0;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        let term = cluster.handle(leader).status().term;
        for node in [1, 2] {
            cluster.handle(node).offer_clients((offered..offered + 4000).map(client_record).collect());
            offered += 4000;
        }
        // Raft abandons a transfer whose target does not catch up within an election timeout.
        let transfer = async {
            while cluster.handle(leader).status().term == term {
                cluster.handle(leader).transfer_leader(3 - leader).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, transfer).await.expect("a new term");
    }
    for node in [1, 2] {
        let seen = cluster.seen(node);
        wait_for_count(&format!("clients on lb{node}"), offered, || seen.clients() as u64).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_queued_without_quorum_replicate_when_it_returns() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    cluster.stop(2).await;
    wait("no quorum", || !cluster.handle(1).status().quorum).await;
    cluster.handle(1).offer_clients((0..5000).map(client_record).collect());
    wait("the facts wait", || cluster.handle(1).status().soft.waiting == 5000).await;
    cluster.start(2);
    let other = cluster.seen(2).clone();
    wait("the clients on the other node", || other.clients() == 5000).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preflight_queries_peers_and_reports_carry_their_age() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    let answers = cluster.handle(1).preflight("good", Vec::new()).await;
    assert_eq!(answers, [("lb2".to_owned(), Ok(()))]);
    let answers = cluster.handle(1).preflight("bad", Vec::new()).await;
    assert_eq!(answers, [("lb2".to_owned(), Err("lb2 has no interface eth9".to_owned()))]);

    assert!(!cluster.handle(2).publish_report(vec![0; 20_000]), "too long");
    assert!(cluster.handle(2).publish_report(b"all is well".to_vec()));
    wait("the report", || {
        let reports = cluster.handle(1).reports();
        reports.iter().any(|(id, bytes, age)| *id == 2 && bytes == b"all is well" && *age < 2000)
    })
    .await;
    assert!(cluster.handle(2).publish_report(b"stopping".to_vec()));
    cluster.stop(2).await;
    wait("the report grows old", || cluster.handle(1).reports()[0].2 > 1500).await;
    assert_eq!(
        cluster.handle(1).reports()[0].1,
        b"stopping",
        "the last report leaves before the link closes"
    );
    assert!(cluster.handle(1).preflight("good", Vec::new()).await.is_empty(), "nobody can be reached");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_message_is_delivered_unless_oversized_or_for_an_unknown_node() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    let mut heard = cluster.handle(2).election_messages().expect("not taken yet");
    assert!(cluster.handle(2).election_messages().is_none(), "there is one listener");
    assert!(cluster.handle(1).send_election(Some(2), b"take it"));
    assert_eq!(heard.recv().await, Some((1, b"take it".to_vec())));
    assert!(cluster.handle(1).send_election(None, b"all of you"));
    assert_eq!(heard.recv().await, Some((1, b"all of you".to_vec())));
    assert!(!cluster.handle(1).send_election(Some(2), &vec![0; 40_000]), "too long");
    assert!(!cluster.handle(1).send_election(Some(7), b"who?"), "no such node");
    cluster.stop(2).await;
    wait("the connection's end", || !cluster.handle(1).send_election(None, b"gone?")).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_works_through_a_follower() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    let other = 3 - leader;
    cluster.handle(other).put_config(config("one")).await.unwrap();
    cluster.handle(other).transfer_leader(other).await;
    wait("the other leads", || cluster.up().all(|(handle, _)| handle.status().leader == Some(other))).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_database_is_an_error_with_file_and_remedy_and_a_fresh_one_catches_up() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    cluster.handle(1).put_config(config("one")).await.unwrap();
    wait("both have it", || cluster.up().all(|(_, seen)| seen.config() == "one")).await;
    cluster.stop(2).await;
    let file = cluster.dirs[1].path().join(FILE_NAME);
    std::fs::write(&file, vec![0x77; 50_000]).unwrap();
    let started = Handle::start(cluster.settings(2), Box::new(Seen::default()), Arc::new(|_, _| Ok(())));
    let error = started.err().expect("it must not start");
    assert!(matches!(error, StartError::Damaged(_)));
    let text = error.to_string();
    assert!(text.contains(file.to_str().unwrap()) && text.contains("move the file away"), "{text}");
    std::fs::remove_file(&file).unwrap();
    cluster.start(2);
    wait("it has caught up", || cluster.seen(2).config() == "one").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_for_long_gets_the_largest_configurations_in_a_snapshot() {
    let mut cluster = Cluster::new(3, None);
    let leader = cluster.settled().await;
    let away = leader % 3 + 1;
    let follower = away % 3 + 1;
    cluster.stop(away).await;
    // A busy machine takes longer to write such entries and snapshots than an election or a change may take.
    for (handle, _) in cluster.up() {
        handle.shared.clock.slow_down();
    }
    // More than SNAPSHOT_BYTES and TAIL_BYTES of log; forwarded, so that every kind of frame carries its most.
    let versions = 5;
    for version in 1..=versions {
        let text = char::from(b'a' + version).to_string().repeat(CONFIG_TEXT_MAX);
        let committed = cluster.handle(follower).put_config(config(&text)).await.unwrap();
        assert_eq!(committed.version, u64::from(version));
    }
    cluster.start(away);
    cluster.handle(away).shared.clock.slow_down();
    let last = cluster.seen(follower).config();
    wait("the snapshot", || cluster.seen(away).0.lock().config == last).await;
    // Counted last of all.
    let restored = || cluster.seen(away).0.lock().restored;
    wait("one at the start, one by the leader's snapshot", || restored() >= 2).await;
    assert_eq!(restored(), 2);
    let history = |id| cluster.handle(id).configuration();
    wait("the same history", || history(away) == history(leader)).await;
    let too_long =
        cluster.handle(leader).put_config(config(&"x".repeat(CONFIG_TEXT_MAX + 1))).await.unwrap_err();
    assert!(matches!(too_long, ProposeError::Invalid(_)), "{too_long}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn settings_that_contradict_themselves_are_refused() {
    let member = |id, witness| Member {
        id,
        name: format!("n{id}"),
        address: (Ipv4Addr::LOCALHOST, 1).into(),
        more: Vec::new(),
        witness,
    };
    let dir = tempfile::tempdir().unwrap();
    for (members, reason) in [
        (vec![member(1, false), member(1, false)], "two members have the id 1"),
        (vec![member(2, false)], "no member's"),
        (vec![member(1, true)], "all members are witnesses"),
        (vec![member(0, false), member(1, false)], "ids count from 1"),
    ] {
        let started = Handle::start(
            settings("demo", 1, &members, dir.path()),
            Box::new(Seen::default()),
            Arc::new(|_, _| Ok(())),
        );
        let error = started.err().expect("refused").to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn status_serializes_as_plain_data() {
    let json = serde_json::json!({
        "id": 1, "role": "leader", "term": 2, "leader": 1, "commit": 3, "applied": 3, "version": 1, "confirmation": null,
        "quorum": true, "reachable": 1, "needed": 1, "stopped": null, "clients": 0,
        "soft": {"offered": 0, "coalesced": 0, "dropped": 0, "replicated": 0, "waiting": 0},
        "rejected": 0, "epoch": 0, "secure": true, "fetching": false, "removed": false, "members": [], "contradictions": [], "unusable": [],
        "tickets": {"wanted": true, "current": {"number": 2, "age_ms": 5}, "next": null, "previous": 1, "late": false,
                    "own": "plain_links"},
    });
    let status: Status = serde_json::from_value(json.clone()).unwrap();
    assert_eq!(serde_json::to_value(status).unwrap(), json);
}
