//! Members of different releases.

use cygnet_base::release::PREVIOUS;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_two_releases_behind_is_refused_with_the_remedy() {
    let (mut one, mut two) = members::pair().await;
    two.stop().await;
    two.release = PREVIOUS - 1;
    two.start();
    let refusal = "lb2 is more than one release older than its peer; upgrade one release at a time";
    wait("the refusal on both nodes", || one.said(refusal) && two.said(refusal)).await;
    wait("no quorum with it", || {
        let status = one.handle().status();
        !status.members[1].connected && !status.quorum
    })
    .await;
    two.stop().await;
    two.release = PREVIOUS;
    two.start();
    wait("the upgraded node", || one.handle().status().quorum && two.handle().status().quorum).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_of_the_previous_release_counts_as_older_until_it_announces_this_one() {
    let (mut one, mut two) = members::pair().await;
    assert!(one.handle().older_members().is_empty());
    two.stop().await;
    two.release = PREVIOUS;
    two.start();
    two.handle().set_host_addresses(Vec::new());
    wait("its profile", || one.handle().stored_release(2) == Some(PREVIOUS)).await;
    one.handle().put_config(config("mixed")).await.unwrap();

    two.stop().await;
    one.stop().await;
    one.start();
    wait("the stored release of an absent member", || one.handle().older_members() == ["lb2"]).await;

    two.start();
    wait("the pair", || one.handle().status().quorum && two.handle().status().quorum).await;
    assert_eq!(one.handle().older_members(), ["lb2"]);
    two.handle().announce_own_release();
    wait("its new hello", || one.handle().older_members().is_empty()).await;
    one.stop().await;
    two.stop().await;
}
