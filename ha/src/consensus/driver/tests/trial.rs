//! A configuration that returns unless it is confirmed, over leader changes and restarts.

use std::time::Duration;

use cygnet_base::events::Severity;

use super::{Cluster, config, wait};
use crate::consensus::{Handle, ProposeError};
use crate::state::{PutConfig, Refusal, ReturnConfig};

/// Long enough for a node to be stopped meanwhile.
const SHORT: u64 = 3000;

fn trial(text: &str, confirm_within_ms: u64) -> PutConfig {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let unix_ms = u64::try_from(since.as_millis()).unwrap();
    PutConfig { unix_ms, confirm_within_ms: Some(confirm_within_ms), ..config(text) }
}

fn texts(handle: &Handle) -> Vec<String> {
    handle.configuration().history().map(|version| version.text.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trial_rolls_back_without_its_proposer_and_is_reported_once() {
    let mut cluster = Cluster::new(3, None);
    let leader = cluster.settled().await;
    cluster.handle(leader).put_config(config("good")).await.unwrap();
    cluster.handle(leader).put_config(trial("bad", SHORT)).await.unwrap();
    let waiting = cluster.handle(leader).status().confirmation.unwrap();
    assert!((waiting.version, waiting.back_to) == (2, 1) && waiting.left_ms <= SHORT, "{waiting:?}");
    cluster.stop(leader).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    wait("the rollback", || others.iter().all(|id| texts(cluster.handle(*id)).len() == 3)).await;
    wait("the old text everywhere", || others.iter().all(|id| cluster.seen(*id).config() == "good")).await;
    for id in &others {
        let handle = cluster.handle(*id);
        assert_eq!(texts(handle), ["good", "bad", "good"]);
        // The status is published after the state.
        wait("the trial to be over", || handle.status().confirmation.is_none()).await;
        let events = handle.shared.settings.events.after(0);
        let told: Vec<_> = events.iter().filter(|event| event.what.contains("not confirmed")).collect();
        assert!(told.len() == 1 && told[0].severity == Severity::Warning, "{told:?}");
        assert_eq!(told[0].what, "configuration v2 was not confirmed in time; v1 is back, as v3");
    }
    // The node that was away receives the rollback like any change.
    cluster.start(leader);
    wait("the late node has it", || cluster.seen(leader).config() == "good").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trial_rolls_back_after_a_restart_even_if_one_node_stays_down() {
    let mut cluster = Cluster::new(3, Some(3));
    cluster.settled().await;
    cluster.handle(1).put_config(config("good")).await.unwrap();
    cluster.handle(1).put_config(trial("bad", SHORT)).await.unwrap();
    wait("all have it", || (1..=3).all(|id| cluster.handle(id).status().version >= 2)).await;
    cluster.stop_all().await;
    tokio::time::sleep(Duration::from_millis(SHORT)).await;
    cluster.start(2);
    cluster.start(3);
    wait("the rollback", || texts(cluster.handle(2)).len() == 3).await;
    wait("the old text", || cluster.seen(2).config() == "good").await;
    assert_eq!(texts(cluster.handle(2)), ["good", "bad", "good"]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_version_stays_and_manual_rollback_is_immediate() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    let follower = 3 - leader;
    cluster.handle(1).put_config(config("one")).await.unwrap();
    cluster.handle(1).put_config(trial("two", 600_000)).await.unwrap();
    let refused = cluster.handle(2).put_config(config("three")).await.unwrap_err();
    assert_eq!(refused, ProposeError::Refused(Refusal::Unconfirmed { version: 2 }));
    cluster.handle(follower).confirm_config(2, "anna").await.unwrap();
    assert_eq!(cluster.handle(follower).status().confirmation, None);
    let again = cluster.handle(leader).confirm_config(2, "eve").await.unwrap_err();
    assert_eq!(again, ProposeError::Refused(Refusal::NothingToConfirm { current: 2 }));

    cluster.handle(leader).put_config(trial("three", 600_000)).await.unwrap();
    let back = ReturnConfig { version: 3, author: "anna".to_owned(), ..ReturnConfig::default() };
    cluster.handle(follower).return_config(back).await.unwrap();
    assert_eq!(texts(cluster.handle(follower)), ["one", "two", "three", "two"]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_of_two_changes_to_the_same_version_succeeds() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    cluster.handle(1).put_config(config("one")).await.unwrap();
    for round in 1..=5 {
        let change = |text: &str| PutConfig { if_version: Some(round), ..config(text) };
        let (one, two) = (cluster.handle(1).clone(), cluster.handle(2).clone());
        let (one, two) = tokio::join!(one.put_config(change("by 1")), two.put_config(change("by 2")));
        let mismatch = Refusal::VersionMismatch { expected: round, current: round + 1 };
        let refused = [&one, &two].into_iter().filter_map(|made| made.clone().err()).collect::<Vec<_>>();
        assert_eq!(refused, [ProposeError::Refused(mismatch)], "{one:?} {two:?}");
    }
    cluster.stop_all().await;
}
