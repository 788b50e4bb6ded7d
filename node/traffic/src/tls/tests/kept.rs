//! Certificates that the cluster stores: which are accepted, how a service uses them, and what happens when
//! they change.

use std::path::Path;
use std::sync::Arc;

use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::{Certificate, TlsListen};

use super::super::{KeptCertificates, Parts, ServerContext, TicketKeys, bundle, facts};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue, key};
use super::{agreed, client};

/// A certificate, its key and its chain, each in a text of its own.
fn texts(pki: &Pki, pair: &Pair) -> [Vec<u8>; 3] {
    let chain = [&pki.authority, &pki.root].map(|one| one.certificate.to_pem().unwrap()).concat();
    [pair.certificate.to_pem().unwrap(), pair.key.private_key_to_pem_pkcs8().unwrap(), chain]
}

fn bundled(certificate: &[u8], key: Option<&[u8]>, chain: Option<&[u8]>) -> Result<PrivatePem, String> {
    let parts = Parts {
        certificate: (Path::new("shop.crt"), certificate),
        key: key.map(|text| (Path::new("shop.key"), text)),
        chain: chain.map(|text| (Path::new("chain.crt"), text)),
    };
    bundle(&parts).map_err(|error| error.to_string())
}

fn keep(kept: &KeptCertificates, pem: Option<PrivatePem>) {
    kept.replace([("shop".to_owned(), pem)].into());
}

#[test]
fn a_stored_certificate_is_served_with_its_chain_and_reloaded_when_replaced() {
    let (pki, kept) = (Pki::new(), Arc::new(KeptCertificates::default()));
    let listen = TlsListen::new(Certificate::Cluster("shop".to_owned()));
    let keys = Arc::new(TicketKeys::random().unwrap());
    let make = || ServerContext::new(&listen, &keys, &kept);
    let missing = make().unwrap_err().to_string();
    assert!(missing.contains("cluster:shop") && missing.contains("cygnet certificate add"), "{missing}");
    keep(&kept, None);
    assert!(make().unwrap_err().to_string().contains("authority.key"));

    let [certificate, key, chain] = texts(&pki, &pki.leaf("a.test"));
    keep(&kept, Some(bundled(&certificate, Some(&key), Some(&chain)).unwrap()));
    let context = make().unwrap().0;
    let shown = |name: &str| {
        let (client, _) = agreed(&client(pki.path("root.pem")), &context, name);
        client.session.info().peer.unwrap()
    };
    assert_eq!(shown("a.test"), "CN=a.test");
    assert_eq!(context.refresh().changed, 0);
    let [certificate, key, chain] = texts(&pki, &pki.leaf("b.test"));
    keep(&kept, Some(bundled(&[certificate, chain, key].concat(), None, None).unwrap()));
    assert_eq!(context.refresh().changed, 1);
    assert_eq!(shown("b.test"), "CN=b.test");
    // Whatever happens to the stored certificate, the former version stays in use.
    kept.replace([].into());
    let found = context.refresh();
    assert_eq!((found.changed, found.problems.len()), (0, 1));
    assert_eq!(shown("b.test"), "CN=b.test");
    assert_eq!(context.lifetimes()[0].0, Path::new("cluster:shop"));
}

#[test]
fn an_unusable_certificate_is_refused_with_its_file_and_a_remedy() {
    let pki = Pki::new();
    let [certificate, own, chain] = texts(&pki, &pki.leaf("a.test"));
    let refused = |certificate: &[u8], key: Option<&[u8]>, words: &[&str]| {
        let error = bundled(certificate, key, Some(&chain)).unwrap_err();
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    };
    let other = key().private_key_to_pem_pkcs8().unwrap();
    refused(&certificate, Some(&other), &["shop.key", "does not belong to the certificate in shop.crt"]);
    refused(&certificate, None, &["shop.crt", "no private key"]);
    refused(b"hello", Some(&own), &["shop.crt", "no certificate"]);
    let ended = issue("a.test", Some(&pki.authority), Wish { life: (-9 * DAY, -DAY), ..LEAF });
    let [certificate, own, _] = texts(&pki, &ended);
    refused(&certificate, Some(&own), &["shop.crt", "expired", "renew it"]);
}

#[test]
fn text_around_a_certificate_is_not_stored_and_its_names_are_reported() {
    let pki = Pki::new();
    let [certificate, key, _] = texts(&pki, &pki.leaf("a.test"));
    let noise = b"Bag Attributes: friendlyName: shop\n".repeat(1000);
    let text = [&noise[..], &certificate, &noise, &key].concat();
    let made = bundled(&text, None, None).unwrap();
    assert!(made.as_bytes().len() < 4096, "{made:?}");
    assert_eq!(format!("{made:?}"), format!("PrivatePem({} bytes)", made.as_bytes().len()));
    let known = facts(&made).unwrap();
    assert_eq!(known.names, ["a.test", "127.0.0.1"]);
    assert!(known.lifetime.ends > known.lifetime.begins);
}
