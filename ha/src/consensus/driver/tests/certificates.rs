//! Certificates with their keys that the nodes of a cluster keep together.

use cygnet_base::secrets::{CertificateSet, PrivatePem};

use super::members::{Node, pair, witness};
use super::silent::{alone, start};
use super::{Seen, config, wait};
use crate::consensus::ProposeError;
use crate::consensus::store::redb::FILE_NAME;
use crate::state::certificates::CERTIFICATE_BYTES_MAX;
use crate::state::{PutConfig, Refusal};

const SECRET: &str = "-----BEGIN PRIVATE KEY----- of the shop";

fn pem(text: &str) -> PrivatePem {
    PrivatePem::new(text.as_bytes().to_vec())
}

fn shop(text: &str) -> CertificateSet {
    [("shop".to_owned(), Some(pem(text)))].into()
}

/// Asserts that no file of the log contains the plain key.
fn nothing_lies_open(node: &Node) {
    let file = std::fs::read(node.dir.path().join(FILE_NAME)).unwrap();
    assert!(!file.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_survives_change_restart_and_recovery_and_witness_cannot_decrypt_it() {
    let (mut one, mut two) = pair().await;
    one.handle().put_certificate("shop", &pem(SECRET), false, "anna").await.unwrap();
    assert_eq!(one.seen.certificates(), shop(SECRET), "whoever is told that it is there can use it");
    wait("it on the other node", || two.seen.certificates() == shop(SECRET)).await;
    let named = PutConfig { certificates: vec!["shop".to_owned()], ..config("tls") };
    two.handle().put_config(named).await.unwrap();
    let error = two.handle().remove_certificate("shop").await.unwrap_err();
    assert_eq!(error, ProposeError::Refused(Refusal::CertificateUsed { name: "shop".to_owned() }));
    two.handle().put_certificate("shop", &pem("renewed"), true, "anna").await.unwrap();
    wait("the new one", || one.seen.certificates() == shop("renewed")).await;

    let mut third = witness(&one).await;
    wait("the witness to have the log", || third.seen.config() == "tls").await;
    assert_eq!(third.seen.certificates(), [("shop".to_owned(), None)].into());
    let error = third.handle().put_certificate("other", &pem("x"), false, "eve").await.unwrap_err();
    assert_eq!(error, ProposeError::Locked);
    assert!(!third.said("cannot be decrypted"), "a witness need not");
    third.stop().await;

    two.stop().await;
    one.stop().await;
    one.start();
    wait("it from the disk", || one.seen.certificates() == shop("renewed")).await;
    one.handle().recover().await.unwrap();
    assert_eq!(one.seen.certificates(), shop("renewed"));
    one.stop().await;
    [&one, &two, &third].into_iter().for_each(nothing_lies_open);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_is_refused_with_plain_links_or_beyond_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let handle = start(alone(dir.path()), Seen::default());
    wait("a leader", || handle.status().quorum).await;
    let refused = handle.put_certificate("shop", &pem(SECRET), false, "anna").await.unwrap_err();
    assert_eq!(refused, ProposeError::NoSecret);
    let long = PrivatePem::new(vec![b'x'; CERTIFICATE_BYTES_MAX + 1]);
    let refused = handle.put_certificate("shop", &long, false, "anna").await.unwrap_err();
    assert!(refused.to_string().contains("the limit is 32768"), "{refused}");
    handle.stop().await;
}
