//! Host names of servers in a pair of which one node is too old for them.

use std::net::{IpAddr, Ipv4Addr};

use cygnet_base::levels::NAMES_LEVEL;
use cygnet_base::resolved::{ResolvedAddress, ResolvedAddresses};

use super::*;
use crate::state::SetNames;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configuration_with_host_names_needs_its_feature_level_on_all_nodes() {
    let (mut one, mut two) = members::pair().await;
    two.stop().await;
    two.level = NAMES_LEVEL - 1;
    two.start();
    wait("the pair", || one.handle().status().quorum && two.handle().status().quorum).await;
    let named = || PutConfig { names: vec!["db1.example.org".to_owned()], ..config("named") };
    let refused = one.handle().put_config(named()).await.unwrap_err().to_string();
    assert!(refused.contains("update all nodes first"), "{refused}");
    assert_eq!(one.handle().older_than(NAMES_LEVEL), ["lb2"]);
    one.handle().put_config(config("addresses")).await.unwrap();

    two.stop().await;
    two.level = FEATURE_LEVEL;
    two.start();
    wait("the updated node", || {
        one.handle().status().quorum && one.handle().older_than(NAMES_LEVEL).is_empty()
    })
    .await;
    let places = ResolvedAddresses::default()
        .renewed(&[ResolvedAddress::from(IpAddr::V4(Ipv4Addr::LOCALHOST))], |_| false);
    one.handle().set_names(SetNames::new([("db1.example.org", &places)])).await.unwrap();
    one.handle().put_config(named()).await.unwrap();
    two.stop().await;
    assert!(one.handle().older_than(NAMES_LEVEL).is_empty(), "who is away must know them already");
    one.stop().await;
}
