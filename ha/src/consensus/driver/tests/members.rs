//! Nodes that begin a cluster and join it by a token, over TLS on loopback.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::authority::{Authority, Who};
use cygnet_base::events::EventLog;
use cygnet_base::release::RELEASE;
use openssl::pkey::PKey;
use tempfile::TempDir;

use super::{Seen, config, own_address, settings, wait};
use crate::consensus::credentials::{Credentials, IdentityFile};
use crate::consensus::join::{Newcomer, init, join};
use crate::consensus::status::CoreView;
use crate::consensus::store::redb::FILE_NAME;
use crate::consensus::token::JoinToken;
use crate::consensus::{Begin, Handle, Member, ProposeError, Security, Settings};
use crate::state::Members;

const HOUR: Duration = Duration::from_secs(3600);

pub(super) struct Node {
    pub(super) dir: TempDir,
    new: Newcomer,
    events: EventLog,
    handle: Option<Handle>,
    pub(super) seen: Seen,
    /// The node's release.
    pub(super) release: u32,
}

/// The settings that a node derives from the files of `init` or `join`.
fn settings_of(dir: &Path, events: &EventLog) -> Settings {
    let identity = IdentityFile::load(dir).unwrap().expect("a member");
    let members: Vec<Member> = identity.members.iter().map(Member::from).collect();
    let security = Security::new(Credentials::load(dir).unwrap()).unwrap();
    Settings {
        learners: Members::of(identity.members).learners(),
        begin: Begin::Fetch,
        security: Some(Arc::new(security)),
        events: events.clone(),
        ..settings("demo", identity.id, &members, dir)
    }
}

impl Node {
    fn new(name: &str) -> Self {
        let new =
            Newcomer { cluster: "demo".into(), name: name.into(), address: own_address(), witness: false };
        let dir = tempfile::tempdir().unwrap();
        Self { dir, new, events: EventLog::default(), handle: None, seen: Seen::default(), release: RELEASE }
    }

    pub(super) fn start(&mut self) {
        self.start_with(settings_of(self.dir.path(), &self.events));
    }

    /// Starts the node with other addresses in its file than the cluster knows.
    pub(super) fn start_on(&mut self, addresses: &[SocketAddr]) {
        let mut settings = settings_of(self.dir.path(), &self.events);
        let own = settings.members.iter_mut().find(|member| member.id == settings.id).unwrap();
        (own.address, own.more) = (addresses[0], addresses[1..].to_vec());
        self.start_with(settings);
    }

    fn start_with(&mut self, settings: Settings) {
        let settings = Settings { release: self.release, ..settings };
        let handle = Handle::start(settings, Box::new(self.seen.clone()), Arc::new(|_, _| Ok(())));
        self.handle = Some(handle.unwrap_or_else(|error| panic!("{error}")));
    }

    pub(super) fn handle(&self) -> &Handle {
        self.handle.as_ref().unwrap()
    }

    pub(super) async fn stop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.stop().await;
        }
    }

    async fn join(&self, to: &Self, token: &str) -> Result<(), String> {
        let token = JoinToken::parse(token).unwrap();
        let joined = join(self.dir.path(), &self.new, to.new.address, &token).await;
        joined.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn said(&self, what: &str) -> bool {
        self.events.after(0).iter().any(|event| event.what.contains(what) || event.why.contains(what))
    }

    fn voters(&self) -> usize {
        self.handle().status().members.iter().filter(|member| member.voter).count()
    }
}

/// A cluster of one that leads, and the token for the second.
async fn first() -> (Node, String) {
    let mut one = Node::new("lb1");
    let token = init(one.dir.path(), &one.new, HOUR, "anna").unwrap().to_string();
    one.start();
    wait("a leader", || one.handle().status().quorum).await;
    (one, token)
}

pub(super) async fn pair() -> (Node, Node) {
    let (one, token) = first().await;
    let mut two = Node::new("lb2");
    two.join(&one, &token).await.unwrap();
    two.start();
    wait("two voters", || one.voters() == 2 && two.voters() == 2).await;
    (one, two)
}

/// A third voter without traffic, that has joined by `one`.
pub(super) async fn witness(one: &Node) -> Node {
    let token = one.handle().create_token(true, false, HOUR, "anna").await.unwrap();
    let mut third = Node::new("w1");
    third.new.witness = true;
    third.join(one, &token).await.unwrap();
    third.start();
    third
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_by_a_token_as_a_learner_and_becomes_a_voter() {
    let (mut one, token) = first().await;
    one.handle().put_config(config("before")).await.unwrap();
    let mut two = Node::new("lb2");
    two.join(&one, &token).await.unwrap();
    assert!(one.said("lb2 was admitted to the cluster"));
    two.start();
    wait("the configuration on the new node", || two.seen.config() == "before").await;
    wait("two voters", || one.voters() == 2 && two.voters() == 2).await;
    two.handle().put_config(config("after")).await.unwrap();
    wait("the same on the first", || one.seen.config() == "after").await;
    assert!(one.handle().status().secure);
    // Both come back from their disks.
    one.stop().await;
    two.stop().await;
    one.start();
    two.start();
    wait("a quorum again", || one.handle().status().quorum && two.handle().status().quorum).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_expired_and_foreign_tokens_are_refused() {
    let (mut one, mut two) = pair().await;
    let used = one.handle().tokens()[0].clone();
    assert_eq!(used.used_by, 2);
    let three = Node::new("lb3");
    let ended = one.handle().create_token(false, false, Duration::ZERO, "anna").await.unwrap();
    let reason = three.join(&one, &ended).await.unwrap_err();
    assert!(reason.contains("the token has ended"), "{reason}");
    assert!(one.said("the token has ended"), "both sides say why");
    let fresh = one.handle().create_token(false, false, HOUR, "anna").await.unwrap();
    let witness = one.handle().create_token(true, false, HOUR, "anna").await.unwrap();
    let reason = three.join(&one, &witness).await.unwrap_err();
    assert!(reason.contains("the token is for a witness"), "{reason}");
    let mut taken = Node::new("lb2");
    let reason = taken.join(&one, &fresh).await.unwrap_err();
    assert!(reason.contains("lb2 is a member already"), "{reason}");
    taken.new.name = "lb3".into();
    taken.new.cluster = "other".into();
    let reason = taken.join(&one, &fresh).await.unwrap_err();
    assert!(reason.contains("this is the cluster \"demo\", not \"other\""), "{reason}");
    three.join(&one, &fresh).await.unwrap();
    let four = Node::new("lb4");
    let reason = four.join(&one, &fresh).await.unwrap_err();
    assert!(reason.contains("the token was used already, by lb3"), "{reason}");
    // Another cluster's token names another authority.
    let (mut other, token) = first().await;
    let reason = four.join(&one, &token).await.unwrap_err();
    assert!(reason.contains("does not belong to the cluster that made this token"), "{reason}");
    for node in [&mut one, &mut two, &mut other] {
        node.stop().await;
    }
}

/// Replaces a node's certificate by one with this authority, ID and lifetime.
fn resign(node: &Node, authority: &Authority, id: u64, days: i64) {
    let old = Credentials::load(node.dir.path()).unwrap();
    let public = PKey::public_key_from_der(&old.key.public_key_to_der().unwrap()).unwrap();
    let who = Who { cluster: "demo".into(), id, name: node.new.name.clone() };
    let certificate = authority.sign(&public, &who, days).unwrap();
    Credentials { certificate, signer: None, ..old }.save(node.dir.path()).unwrap();
    let _ = std::fs::remove_file(node.dir.path().join("authority.key"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_or_foreign_certificate_is_refused_with_the_reason_on_both_sides() {
    let (mut one, mut two) = pair().await;
    two.stop().await;
    let authority = Credentials::load(one.dir.path()).unwrap().signer.unwrap();
    resign(&two, &authority, 2, -1);
    two.start();
    wait("the refusal on both sides", || {
        one.said("certificate has ended") && two.said("certificate has ended")
    })
    .await;
    let refusal = |node: &Node, of: u64| {
        let members = node.handle().status().members;
        members.into_iter().find(|member| member.id == of).and_then(|member| member.refusal)
    };
    wait("the reason in the status of both", || {
        let one_says = refusal(&one, 2).is_some_and(|why| why.contains("certificate has ended"));
        one_says && refusal(&two, 1).is_some_and(|why| why.starts_with("lb1 refuses this node: "))
    })
    .await;
    two.stop().await;
    let stranger = Authority::create("demo").unwrap();
    resign(&two, &stranger, 2, 100);
    two.start();
    wait("the refusal", || one.said("not from this cluster's authority") && two.said("refuses this node"))
        .await;
    two.stop().await;
    resign(&two, &authority, 3, 100);
    two.start();
    wait("the refusal", || one.said("its certificate is that of node 3")).await;
    two.stop().await;
    // A certificate that expires soon is still valid. The other node renews it, because this one has no key to sign
    // with.
    resign(&two, &authority, 2, 100);
    two.start();
    wait("a quorum", || one.handle().status().quorum && two.handle().status().quorum).await;
    wait("the renewal", || two.said("the certificate of this node was renewed")).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_is_due_is_renewed_at_the_start() {
    let (mut one, mut two) = pair().await;
    one.stop().await;
    let old = Credentials::load(one.dir.path()).unwrap();
    let authority = old.signer.clone().unwrap();
    let public = PKey::public_key_from_der(&old.key.public_key_to_der().unwrap()).unwrap();
    let who = Who { cluster: "demo".into(), id: 1, name: "lb1".into() };
    let certificate = authority.sign(&public, &who, 20).unwrap();
    Credentials { certificate, ..old }.save(one.dir.path()).unwrap();
    one.start();
    wait("the renewal", || one.said("the certificate of this node was renewed")).await;
    let renewed = Credentials::load(one.dir.path()).unwrap();
    assert!(!cygnet_base::authority::is_due(&renewed.certificate));
    wait("a quorum", || one.handle().status().quorum && two.handle().status().quorum).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_is_notified_and_the_cluster_continues() {
    let (mut one, mut two) = pair().await;
    one.handle().remove_member(2, false).await.unwrap();
    wait("one voter", || one.voters() == 1).await;
    one.handle().put_config(config("alone")).await.unwrap();
    wait("the removed node to know", || two.handle().status().removed).await;
    let stopped = two.handle().status().stopped.unwrap();
    assert!(stopped.contains("removed from the cluster") && stopped.contains("join it again"), "{stopped}");
    assert!(!one.said("came back"), "it was never away");
    let last = one.handle().remove_member(1, false).await.unwrap_err();
    assert!(last.to_string().contains("the only voter"), "{last}");
    one.stop().await;
    two.stop().await;
    std::fs::remove_file(two.dir.path().join(FILE_NAME)).unwrap();
    two.start();
    assert!(two.handle().status().removed, "it knows without a peer and without its log");
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_at_a_new_address_remembers_its_peer_and_notifies_it_of_its_removal() {
    let (mut one, mut two) = pair().await;
    let host = [192, 0, 2, 2].into();
    two.handle().set_host_addresses(vec![host]);
    wait("the profile", || one.handle().stored_release(2).is_some()).await;
    two.stop().await;
    one.stop().await;

    let address = own_address();
    one.start_on(&[address]);
    wait("the log", || one.voters() == 2).await;
    assert_eq!(one.handle().status().members[0].address, address);
    assert!(one.handle().older_members().is_empty());
    one.handle().recover().await.unwrap();
    let stored = || one.handle().shared.published.load().members.get(1).unwrap().address;
    wait("the new address in the log", || stored() == address).await;
    one.handle().remove_member(2, false).await.unwrap();

    two.start();
    wait("its old log", || two.voters() == 2).await;
    assert!(!two.handle().status().removed, "it connects to the old address");
    one.handle().notify_removed(one.handle().former_member_at(host).unwrap()).await;
    wait("the notice", || two.handle().status().removed).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn original_of_a_restored_node_leaves_once_its_copy_has_been_recovered() {
    let (mut original, mut two) = pair().await;
    two.stop().await;
    original.stop().await;
    let mut copy = Node::new("lb1");
    for file in std::fs::read_dir(original.dir.path()).unwrap().flatten() {
        std::fs::copy(file.path(), copy.dir.path().join(file.file_name())).unwrap();
    }
    copy.start_on(&[own_address()]);
    original.start();
    wait("the logs", || copy.voters() == 2 && original.voters() == 2).await;
    copy.handle().recover().await.unwrap();
    wait("the quorum", || copy.handle().status().quorum).await;
    copy.handle().remove_member(2, false).await.unwrap();
    let former = || copy.handle().former_member_at(original.new.address.ip());
    wait("the move in the log", || former().is_some()).await;

    copy.handle().notify_removed(copy.handle().shared.own().unwrap()).await;
    copy.handle().notify_removed(former().unwrap()).await;
    wait("the notice", || original.handle().status().removed).await;
    assert!(!copy.handle().status().removed, "it knows the recovery");
    original.stop().await;
    copy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_follows_a_recovered_survivor_and_votes_again_even_after_losing_its_log() {
    let (mut one, mut two) = pair().await;
    one.handle().put_config(config("both")).await.unwrap();
    wait("both have it", || two.seen.config() == "both").await;
    assert_eq!(one.handle().recover().await, Err(ProposeError::NothingToRecover));
    one.stop().await;
    wait("no quorum", || !two.handle().status().quorum).await;
    assert!(matches!(two.handle().put_config(config("no")).await, Err(ProposeError::NoQuorum { .. })));
    let outlook = two.handle().recovery_outlook();
    assert_eq!((outlook.voters, outlook.missing, outlook.known_lost), (2, vec!["lb1".to_owned()], 0));
    assert_eq!(two.handle().recover().await, Ok(1));
    two.handle().put_config(config("alone")).await.unwrap();
    one.start();
    wait("the other follows", || one.seen.config() == "alone").await;
    assert!(one.said("the cluster was recovered without this node"));
    wait("two voters again", || one.voters() == 2 && two.voters() == 2).await;
    assert_eq!((one.handle().status().epoch, two.handle().status().epoch), (1, 1));
    one.handle().put_config(config("together")).await.unwrap();
    wait("both have it", || two.seen.config() == "together").await;
    one.stop().await;
    two.stop().await;
    std::fs::remove_file(one.dir.path().join(FILE_NAME)).unwrap();
    // At its first start the node finds no peer that could renew the certificate.
    one.start();
    one.stop().await;
    one.start();
    two.start();
    wait("a quorum", || one.handle().status().quorum && two.handle().status().quorum).await;
    wait("all that was there", || one.seen.config() == "together").await;
    one.stop().await;
    two.stop().await;
}

/// The founder's log begins with a cluster of one. After a restart with that list, it would not vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_that_fetches_its_log_never_stores_past_members() {
    let (mut one, mut two) = pair().await;
    one.handle().put_config(config("both")).await.unwrap();
    one.stop().await;
    std::fs::remove_file(one.dir.path().join(FILE_NAME)).unwrap();
    let identity = one.dir.path().join("identity.json");
    let modified = || identity.metadata().unwrap().modified().unwrap();
    let before = modified();
    one.seen = Seen::default();
    one.start();
    wait("the log is back", || one.seen.config() == "both").await;
    assert_eq!(modified(), before);
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_during_a_leader_change_is_refused() {
    let (mut one, _) = first().await;
    // A node's view between one leader and the next.
    let mut view = CoreView::clone(&one.handle().shared.view.load());
    view.leader = None;
    one.handle().shared.view.store(Arc::new(view));
    assert_eq!(one.handle().recover().await, Err(ProposeError::NothingToRecover));
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_goes_to_the_node_that_holds_the_address() {
    let (mut one, mut two) = pair().await;
    for _ in 0..2 {
        for (active, idle, id) in [(&two, &one, 2), (&one, &two, 1)] {
            idle.handle().set_active(false);
            active.handle().set_active(true);
            wait("the active node leads", || active.handle().status().leader == Some(id)).await;
            wait("the other follows it", || idle.handle().status().leader == Some(id)).await;
        }
    }
    one.stop().await;
    two.stop().await;
}
