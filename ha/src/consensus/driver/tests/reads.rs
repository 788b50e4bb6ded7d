//! Reads that a quorum confirms.

use super::*;
use crate::consensus::limits::RESEND_AFTER;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_on_another_node_sees_the_latest_commit() {
    let mut cluster = Cluster::new(3, None);
    let leader = cluster.settled().await;
    let mut resent = 0;
    for round in 0..20u64 {
        let (writer, reader) = (1 + round % 3, 1 + (round / 3 + 1) % 3);
        let text = format!("round {round}");
        let committed = cluster.handle(writer).put_config(config(&text)).await.unwrap();
        let began = Instant::now();
        let applied = cluster.handle(reader).agreed().await.unwrap();
        assert!(applied >= committed.index, "{applied} of {}", committed.index);
        assert_eq!(cluster.seen(reader).config(), text, "written on {writer}, read on {reader}");
        resent += usize::from(began.elapsed() >= RESEND_AFTER);
    }
    // A slow disk can cause an election, which loses a request.
    assert!(resent <= 1, "{resent} reads had to be sent again");
    // The next leader has to commit an entry first; reads wait for that.
    cluster.stop(leader).await;
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let committed = cluster.handle(others[0]).put_config(config("two of three")).await.unwrap();
    assert!(cluster.handle(others[1]).agreed().await.unwrap() >= committed.index);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_a_read_is_refused_in_time_and_the_only_voter_reads_at_once() {
    let mut cluster = Cluster::new(2, None);
    let leader = cluster.settled().await;
    cluster.handle(1).put_config(config("one")).await.unwrap();
    cluster.stop(3 - leader).await;
    // A refusal after `REPLY_TIMEOUT` would be a `Timeout`.
    let refused = cluster.handle(leader).agreed().await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoQuorum { undecided: false, .. }), "{refused}");
    assert_eq!(&*cluster.handle(leader).configuration().current().unwrap().text, "one", "as far as is known");
    cluster.stop_all().await;

    let mut alone = Cluster::new(1, None);
    alone.settled().await;
    let committed = alone.handle(1).put_config(config("one")).await.unwrap();
    assert!(alone.handle(1).agreed().await.unwrap() >= committed.index);
    alone.stop_all().await;
}
