//! Tests of the replicated event history.

use cygnet_base::events::Severity;

use super::{Cluster, Handle, wait};
use crate::consensus::limits::EVENTS_BURST;
use crate::state::chronicle::BATCH_EVENTS_MAX;

const SUBJECT: &str = "test";

/// The test events in a node's history, each with its origin.
fn remembered(handle: &Handle) -> Vec<(u64, String)> {
    let chronicle = handle.chronicle();
    let ours = chronicle.after(0).filter(|remembered| remembered.event.subject == SUBJECT);
    ours.map(|remembered| (remembered.node, remembered.event.what.clone())).collect()
}

fn record(cluster: &Cluster, id: u64, what: &str) {
    cluster.handle(id).events().record(Severity::Info, SUBJECT, what, "because");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_replicate_once_across_a_restart_and_a_lost_quorum() {
    let mut cluster = Cluster::new(2, None);
    cluster.settled().await;
    record(&cluster, 1, "one");
    wait("the first event", || remembered(cluster.handle(2)).len() == 1).await;
    record(&cluster, 2, "two");
    let both = vec![(1, "one".to_owned()), (2, "two".to_owned())];
    wait("the second event", || [1, 2].iter().all(|id| remembered(cluster.handle(*id)) == both)).await;
    cluster.stop(2).await;
    wait("no quorum", || !cluster.handle(1).status().quorum).await;
    record(&cluster, 1, "alone");
    cluster.start(2);
    let all = [both, vec![(1, "alone".to_owned())]].concat();
    wait("what happened meanwhile", || [1, 2].iter().all(|id| remembered(cluster.handle(*id)) == all)).await;
    // Both lose their own rings; the replicated events are on their disks.
    cluster.stop_all().await;
    cluster.start(1);
    cluster.start(2);
    cluster.settled().await;
    wait("what was known before", || [1, 2].iter().all(|id| remembered(cluster.handle(*id)) == all)).await;
    record(&cluster, 1, "anew");
    wait("an event of the new life", || remembered(cluster.handle(2)).last().unwrap().1 == "anew").await;
    assert_eq!(remembered(cluster.handle(2)).len(), all.len() + 1, "nothing came twice");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_just_before_a_stop_are_replicated() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    for id in [3 - leader, leader] {
        // A stopping node does not wait long for a slow disk, so one of several tries must succeed.
        let mut came = false;
        for _ in 0..5 {
            record(&cluster, id, "the last word");
            cluster.stop(id).await;
            let left = cluster.handle(3 - id);
            let it =
                wait("it on the other node", || remembered(left).last().is_some_and(|(node, _)| *node == id));
            came = tokio::time::timeout(std::time::Duration::from_secs(2), it).await.is_ok();
            cluster.start(id);
            cluster.settled().await;
            if came {
                break;
            }
        }
        assert!(came, "the other node never heard what happened last");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_flood_is_rate_limited_and_stays_in_order() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    let begin = std::time::Instant::now();
    // One batch beyond the burst exceeds the rate limit when the rest is due.
    let count = EVENTS_BURST as usize + BATCH_EVENTS_MAX + 10;
    for number in 0..count {
        record(&cluster, 3 - leader, &format!("{number:03}"));
    }
    wait("all of them", || remembered(cluster.handle(leader)).len() == count).await;
    assert!(begin.elapsed() >= std::time::Duration::from_secs(2), "64 times 50 ms: {:?}", begin.elapsed());
    assert!(remembered(cluster.handle(leader)).is_sorted());
    cluster.stop_all().await;
}
