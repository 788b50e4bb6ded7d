//! A drained machine in a pair of which one node is too old for that.

use cygnet_base::levels::MACHINES_LEVEL;

use super::*;
use crate::state::{DrainedMachine, SetMachine};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_drain_needs_its_feature_level_but_server_drain_does_not() {
    let (mut one, mut two) = members::pair().await;
    two.stop().await;
    two.level = MACHINES_LEVEL - 1;
    two.start();
    wait("the pair", || one.handle().status().quorum && two.handle().status().quorum).await;
    let drain = || SetMachine::drain(IpAddr::V4(Ipv4Addr::LOCALHOST), DrainedMachine::default());
    let refused = one.handle().propose(Kind::SetMachine(drain())).await.unwrap_err();
    assert_eq!(refused, ProposeError::TooOld { common: MACHINES_LEVEL - 1, needed: MACHINES_LEVEL });
    assert_eq!(one.handle().older_than(MACHINES_LEVEL), ["lb2"]);
    one.handle().propose(server_drain()).await.unwrap();

    two.stop().await;
    two.level = FEATURE_LEVEL;
    two.start();
    wait("the updated node", || {
        one.handle().status().quorum && one.handle().older_than(MACHINES_LEVEL).is_empty()
    })
    .await;
    one.handle().propose(Kind::SetMachine(drain())).await.unwrap();
    two.stop().await;
    one.stop().await;
}
