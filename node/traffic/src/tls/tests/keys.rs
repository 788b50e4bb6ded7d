//! Kinds of keys, ciphers and groups.

use std::os::unix::net::UnixStream;
use std::path::Path;

use cygnet_config::model::{TlsListen, TlsVersion};
use openssl::pkey::{Id, PKey};
use openssl::rsa::Rsa;
use openssl::ssl::{SslConnector, SslMethod, SslVersion};

use super::super::{FlawKind, Parts, ServerContext, Session, bundle};
use super::pki::{LEAF, Pki, issue_for, now};
use super::{End, serve_one_octet, server};

/// The kind of key that a client with these groups gets. With `ciphers` it uses TLS 1.2.
fn key_for(pki: &Pki, context: &ServerContext, ciphers: Option<&str>, groups: &str) -> Option<Id> {
    let mut client = SslConnector::builder(SslMethod::tls_client()).unwrap();
    client.set_ca_file(pki.path("root.pem")).unwrap();
    client.set_groups_list(groups).ok()?;
    if let Some(ciphers) = ciphers {
        client.set_max_proto_version(Some(SslVersion::TLS1_2)).unwrap();
        client.set_cipher_list(ciphers).unwrap();
    }
    let (ours, theirs) = UnixStream::pair().unwrap();
    let stream = std::thread::scope(|scope| {
        scope.spawn(|| serve_one_octet(&mut End::new(Session::accept(context).unwrap()), theirs));
        client.build().connect("a.test", ours)
    });
    Some(stream.ok()?.ssl().peer_certificate()?.public_key().unwrap().id())
}

#[test]
fn rsa_and_ecdsa_stand_side_by_side_in_a_file_and_in_the_cluster() {
    let pki = Pki::new();
    let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
    let pairs =
        [issue_for("a.test", &key, Some(&pki.authority), LEAF), pki.leaf("a.test"), pki.leaf("a.test")];
    let [rsa, ecdsa, third] = pairs.map(|pair| std::fs::read(pki.store_together("one.pem", &pair)).unwrap());
    let both = [&rsa[..], &ecdsa].concat();
    let stored = bundle(&Parts { certificate: (Path::new("both"), &both), key: None, chain: None }).unwrap();
    for (text, notes) in [(both, 0), (stored.as_bytes().to_vec(), 0), ([ecdsa, third, rsa].concat(), 1)] {
        let context = server(&TlsListen::new(pki.write("all.pem", &text)));
        let keys = [None, Some("ECDHE-RSA-AES128-GCM-SHA256")]
            .map(|ciphers| key_for(&pki, &context, ciphers, "P-256"));
        let review = context.review(now());
        assert_eq!((keys, review.flaws, review.notes.len()), ([Some(Id::EC), Some(Id::RSA)], vec![], notes));
    }
}

#[test]
fn the_default_groups_are_post_quantum_if_the_library_is_and_the_key_replaces_them() {
    let pki = Pki::new();
    let hybrid = "X25519MLKEM768";
    let has_hybrid = SslConnector::builder(SslMethod::tls_client()).unwrap().set_groups_list(hybrid).is_ok();
    for (own, expected) in
        [(None, [has_hybrid, true, true, false]), (Some("P-384"), [false, false, true, false])]
    {
        let context = server(&TlsListen {
            groups: own.map(str::to_owned),
            oldest: TlsVersion::Tls13,
            ..pki.listen("a.test")
        });
        let agreed = [hybrid, "X25519", "P-384", "ffdhe2048"]
            .map(|group| key_for(&pki, &context, None, group).is_some());
        assert_eq!(agreed, expected);
    }
}

#[test]
fn ciphers_that_do_not_fit_the_key_are_found_by_a_handshake() {
    let pki = Pki::new();
    let kinds =
        |listen: &TlsListen| server(listen).flaws(now()).iter().map(|flaw| flaw.kind).collect::<Vec<_>>();
    let mut listen = TlsListen { groups: Some("X25519".to_owned()), ..pki.listen("a.test") };
    assert_eq!(kinds(&listen), []);
    listen.ciphers = Some("ECDHE-RSA-AES128-GCM-SHA256".to_owned());
    assert_eq!(kinds(&listen), [FlawKind::Doubtful]);
    listen.newest = Some(TlsVersion::Tls12);
    assert_eq!(kinds(&listen), [FlawKind::Refused]);
}

#[cfg(not(feature = "fast-tls"))]
#[test]
fn a_key_below_the_security_level_is_refused_before_any_handshake() {
    use super::super::{ContextError, TicketKeys};
    use std::sync::Arc;

    let pki = Pki::new();
    let tickets = Arc::new(TicketKeys::random().unwrap());
    // The weak key is the second of its file, which gets no trial handshake.
    let strong = pki.leaf("a.test");
    let key = PKey::from_rsa(Rsa::generate(1024).unwrap()).unwrap();
    let weak = issue_for("a.test", &key, Some(&pki.authority), LEAF);
    let both = [strong, weak].map(|pair| std::fs::read(pki.store_together("one.pem", &pair)).unwrap());
    let listen = TlsListen::new(pki.write("both.pem", &both.concat()));
    let load = |level: u8| {
        let ciphers = Some(format!("HIGH:@SECLEVEL={level}"));
        ServerContext::new(&TlsListen { ciphers, ..listen.clone() }, &tickets, &Arc::default())
    };
    load(1).unwrap();
    assert!(matches!(load(2), Err(ContextError::Refused { .. })));
}
