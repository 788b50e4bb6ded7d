//! Tests of certificate files: which are accepted or refused, and how they are reloaded.

use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{TlsConnect, TlsListen, TlsVersion};

use super::super::{ClientContext, ContextError, FlawKind, ServerContext, TicketKeys, TlsError};
use super::pki::{DAY, LEAF, Pki, Wish, issue, issue_for, key, now};
use super::{agreed, client, ends, server, shake};

fn refused(listen: &TlsListen) -> ContextError {
    let loaded = ServerContext::new(listen, &Arc::new(TicketKeys::random().unwrap()), &Arc::default());
    loaded.and_then(|(context, _)| context.check_dates()).unwrap_err()
}

/// The subject of the certificate that a client gets for `name`, if it trusts only the root.
fn shown(pki: &Pki, context: &ServerContext, name: &str) -> String {
    agreed(&client(pki.path("root.pem")), context, name).0.session.info().peer.unwrap()
}

#[test]
fn the_chain_is_sent_in_order_whatever_file_holds_it() {
    let pki = Pki::new();
    let leaf = pki.leaf("a.test");
    let key = leaf.key.private_key_to_pem_pkcs8().unwrap();
    let [own, authority, root] = [&leaf.certificate, &pki.authority.certificate, &pki.root.certificate]
        .map(|one| one.to_pem().unwrap());
    let alone = TlsListen { key: Some(pki.write("k", &key)), ..TlsListen::new(pki.write("own", &own)) };
    let wide = TlsListen { chain: Some(pki.write("c", &[&root[..], &authority].concat())), ..alone.clone() };
    assert_eq!(shown(&pki, &server(&wide), "a.test"), "CN=a.test");
    let together = TlsListen::new(pki.write("all", &[&own[..], &root, &authority, &key].concat()));
    assert_eq!(shown(&pki, &server(&together), "a.test"), "CN=a.test");
    let backwards = TlsListen::new(pki.write("backwards", &[&root[..], &key, &authority, &own].concat()));
    assert_eq!(shown(&pki, &server(&backwards), "a.test"), "CN=a.test");
    let (mut client, mut server) = ends(&client(pki.path("root.pem")), &server(&alone), "a.test");
    assert!(matches!(shake(&mut client, &mut server).0, Err(TlsError::Certificate(_))), "without its chain");
}

#[test]
fn the_right_one_of_two_certificates_for_a_key_is_presented() {
    let pki = Pki::new();
    let (key, ended) = (key(), Wish { life: (-9 * DAY, -DAY), ..LEAF });
    let [old, new] = [("old.test", ended), ("new.test", LEAF)]
        .map(|(name, wish)| issue_for(name, &key, Some(&pki.authority), wish).certificate.to_pem().unwrap());
    let authority = pki.authority.certificate.to_pem().unwrap();
    let key = key.private_key_to_pem_pkcs8().unwrap();
    let listen = TlsListen::new(pki.write("both", &[old, new, authority, key].concat()));
    assert_eq!(shown(&pki, &server(&listen), "new.test"), "CN=new.test");
}

// AWS-LC supports only named curves.
#[cfg(not(feature = "fast-tls"))]
#[test]
fn explicit_curve_parameters_are_refused_unless_clients_trust_that_certificate() {
    use openssl::ec::{Asn1Flag, EcGroup, EcKey};

    let pki = Pki::new();
    let mut group = EcGroup::from_curve_name(openssl::nid::Nid::X9_62_PRIME256V1).unwrap();
    group.set_asn1_flag(Asn1Flag::EXPLICIT_CURVE);
    let key = openssl::pkey::PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
    let signed = pki.store_together("signed", &issue_for("a.test", &key, Some(&pki.authority), LEAF));
    let said = refused(&TlsListen::new(signed)).to_string();
    assert!(said.contains("explicit parameters") && said.contains("prime256v1"), "{said}");
    server(&TlsListen::new(pki.store_together("own", &issue_for("a.test", &key, None, LEAF))));
}

#[test]
fn a_chain_is_found_in_a_hashed_directory() {
    let pki = Pki::new();
    let leaf = pki.leaf("a.test");
    let hash = format!("hashed/{:08x}.0", pki.authority.certificate.subject_name_hash());
    pki.write(&hash, &pki.authority.certificate.to_pem().unwrap());
    let listen = TlsListen {
        key: Some(pki.write("k", &leaf.key.private_key_to_pem_pkcs8().unwrap())),
        client_authorities_directory: Some(pki.path("hashed")),
        ..TlsListen::new(pki.write("own", &leaf.certificate.to_pem().unwrap()))
    };
    assert_eq!(shown(&pki, &server(&listen), "a.test"), "CN=a.test");
}

#[test]
fn each_bad_file_is_named_with_its_remedy() {
    let pki = Pki::new();
    let good = pki.listen("a.test");
    let with = |file: &str, content: &[u8]| TlsListen { key: Some(pki.write(file, content)), ..good.clone() };
    let says = |listen: &TlsListen, words: &[&str]| {
        let said = refused(listen).to_string();
        assert!(words.iter().all(|word| said.contains(word)), "{said}");
    };
    says(
        &with("wrong.key", &key().private_key_to_pem_pkcs8().unwrap()),
        &["wrong.key", "default.crt", "does not belong"],
    );
    says(&with("empty.key", b""), &["empty.key", "BEGIN PRIVATE KEY"]);
    let cipher = openssl::symm::Cipher::aes_128_cbc();
    let locked = key().private_key_to_pem_pkcs8_passphrase(cipher, b"secret").unwrap();
    says(&with("locked.key", &locked), &["locked.key", "passphrase", "openssl pkey", "user of Cygnet"]);
    let missing = TlsListen { certificate: pki.path("nowhere.crt").into(), ..good.clone() };
    says(&missing, &["nowhere.crt", "No such file"]);
    let text = TlsListen { certificate: pki.write("text.crt", b"hello").into(), ..good.clone() };
    says(&text, &["text.crt", "BEGIN CERTIFICATE"]);
    let dated = |from, until| {
        let life = (from * DAY, until * DAY);
        let pair = issue("a.test", Some(&pki.authority), Wish { life, ..LEAF });
        pki.store("dated", &pair);
        TlsListen { key: Some(pki.path("dated.key")), ..TlsListen::new(pki.path("dated.crt")) }
    };
    says(&dated(-9, -1), &["dated.crt", "expired on", "renew"]);
    says(&dated(2, 9), &["dated.crt", "valid only from", "clock"]);
    says(&TlsListen { ciphers: Some("NONSENSE".to_owned()), ..good.clone() }, &["ciphers", "NONSENSE"]);
    // Only OpenSSL has security levels.
    if cfg!(feature = "fast-tls") {
        let level = TlsListen { ciphers: Some("DEFAULT:@SECLEVEL=0".to_owned()), ..good.clone() };
        says(&level, &["ciphers", "@SECLEVEL=0"]);
    }
    says(&TlsListen { client_required: true, ..good.clone() }, &["client_authorities"]);
    let backwards = TlsListen { oldest: TlsVersion::Tls13, newest: Some(TlsVersion::Tls12), ..good.clone() };
    says(&backwards, &["version", "1.2"]);
    says(&TlsListen { alpn: vec![String::new()], ..good }, &["alpn"]);
}

#[test]
fn names_have_certificates_of_their_own_and_the_rest_gets_the_default() {
    let pki = Pki::new();
    let listen = TlsListen { names: Some(pki.path("names")), ..pki.listen("default.test") };
    pki.store("names/Shop.Example.org", &pki.leaf("shop.example.org"));
    pki.store("names/_.apps.test", &pki.leaf("x.apps.test"));
    pki.write("names/README", b"not a certificate");
    pki.write("names/a b.crt", b"not a name");
    let context = server(&listen);
    assert_eq!(context.names(), 2);
    assert_eq!(shown(&pki, &context, "shop.example.org"), "CN=shop.example.org");
    assert_eq!(shown(&pki, &context, "x.apps.test"), "CN=x.apps.test");
    assert_eq!(shown(&pki, &context, "default.test"), "CN=default.test");
    for other in ["a.b.apps.test", "apps.test", "org"] {
        let (mut client, mut server) = ends(&client(pki.path("root.pem")), &context, other);
        let here = shake(&mut client, &mut server).0;
        assert!(matches!(here, Err(TlsError::Certificate(_))), "{other} gets the default");
    }
}

#[test]
fn a_renewed_certificate_serves_new_connections_and_running_ones_continue() {
    let pki = Pki::new();
    let listen = TlsListen { names: Some(pki.path("names")), ..pki.listen("a.test") };
    pki.store("names/b.test", &pki.leaf("b.test"));
    let context = server(&listen);
    let (mut old, mut session) = agreed(&client(pki.path("root.pem")), &context, "b.test");
    assert_eq!((context.reload().changed, context.refresh().changed), (0, 0), "nothing to do");
    let renewed = issue("B.test", Some(&pki.authority), LEAF);
    pki.store("names/b.test", &renewed);
    pki.store("names/c.test", &pki.leaf("c.test"));
    let found = context.reload();
    assert_eq!((found.changed, found.problems.len()), (2, 0));
    let lenient = ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).unwrap();
    let (new, _) = agreed(&lenient, &context, "b.test");
    assert_eq!(new.session.info().peer.as_deref(), Some("CN=B.test"));
    assert_eq!(shown(&pki, &context, "c.test"), "CN=c.test");
    let wire = old.write(b"still the same connection");
    assert_eq!(session.plain(&wire), b"still the same connection");
    fs::remove_file(pki.path("names/c.test.crt")).unwrap();
    assert_eq!((context.reload().changed, context.names()), (1, 1));
}

#[test]
fn a_bad_new_file_keeps_the_old_one_and_is_reported() {
    let pki = Pki::new();
    let listen = TlsListen { names: Some(pki.path("names")), ..pki.listen("a.test") };
    pki.store("names/b.test", &pki.leaf("b.test"));
    let context = server(&listen);
    pki.write("names/b.test.crt", b"half a file");
    pki.write("default.key", &key().private_key_to_pem_pkcs8().unwrap());
    let found = context.refresh();
    assert_eq!((found.changed, found.problems.len()), (0, 2), "{found:?}");
    assert_eq!(shown(&pki, &context, "b.test"), "CN=b.test");
    assert_eq!(shown(&pki, &context, "a.test"), "CN=a.test");
    assert!(context.refresh().problems.is_empty(), "said once");
    assert_eq!(context.reload().problems.len(), 2, "and again to who asks");
    pki.store("names/b.test", &issue("b.test", Some(&pki.authority), LEAF));
    assert_eq!(context.refresh().changed, 1);
}

#[test]
fn files_and_directories_that_are_lost_again_are_reported_again() {
    let pki = Pki::new();
    pki.store("all/default", &pki.leaf("a.test"));
    pki.store("all/names/b.test", &pki.leaf("b.test"));
    let root = pki.write("all/clients/root.pem", &pki.root.certificate.to_pem().unwrap());
    let to_clients = server(&TlsListen {
        key: Some(pki.path("all/default.key")),
        names: Some(pki.path("all/names")),
        client_authorities_directory: Some(pki.path("all/clients")),
        ..TlsListen::new(pki.path("all/default.crt"))
    });
    let to_servers = client(root);
    let reported = || [to_clients.refresh(), to_servers.refresh()].map(|found| found.problems.len());
    // As if a file system were not mounted: the files themselves do not change.
    for _ in 0..2 {
        fs::rename(pki.path("all"), pki.path("away")).unwrap();
        assert_eq!(reported(), [3, 1], "the certificate, the names and the authorities");
        assert_eq!(reported(), [0, 0], "said once");
        fs::rename(pki.path("away"), pki.path("all")).unwrap();
        assert_eq!(reported(), [0, 0]);
    }
}

#[test]
fn a_certificate_that_is_not_yet_valid_is_reported_once_and_used_when_it_is() {
    let pki = Pki::new();
    let context = server(&pki.listen("a.test"));
    let found = loop {
        let begins = now() + 1;
        pki.store("default", &issue("a.test", Some(&pki.authority), Wish { life: (1, DAY), ..LEAF }));
        let found = context.refresh();
        if now() < begins {
            break found; // else this machine was too slow for it
        }
    };
    assert_eq!((found.changed, found.problems.len()), (0, 1), "{found:?}");
    let deadline = now() + 30;
    loop {
        let found = context.refresh();
        assert!(found.problems.is_empty(), "said once: {found:?}");
        if found.changed == 1 {
            break;
        }
        assert!(now() < deadline, "it is valid, and nobody takes it");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn an_unreadable_file_is_reported_with_the_user_that_must_read_it() {
    let says = |kind: ErrorKind| {
        ContextError::Unreadable { path: "/etc/cygnet/web.key".into(), source: kind.into() }.to_string()
    };
    let denied = says(ErrorKind::PermissionDenied);
    assert!(denied.contains("web.key") && denied.contains("the user that Cygnet runs as"), "{denied}");
    assert!(says(ErrorKind::NotFound).contains("check the path"));
}

#[test]
fn client_certificates_are_optional_or_required() {
    let (pki, strangers) = (Pki::new(), Pki::new());
    let alice = |pki: &Pki| pki.store_together("alice.pem", &pki.leaf("alice"));
    let connect = |certificate| TlsConnect {
        authorities: Some(pki.path("root.pem")),
        certificate,
        ..TlsConnect::default()
    };
    let [with, without, stranger] = [Some(alice(&pki)), None, Some(alice(&strangers))]
        .map(|file| ClientContext::new(&connect(file)).unwrap());
    let asked = TlsListen { client_authorities: Some(pki.path("root.pem")), ..pki.listen("a.test") };
    let context = server(&asked);
    assert_eq!(agreed(&with, &context, "a.test").1.session.info().peer.as_deref(), Some("CN=alice"));
    assert_eq!(agreed(&without, &context, "a.test").1.session.info().peer, None);
    let context = server(&TlsListen { client_required: true, ..asked });
    assert_eq!(agreed(&with, &context, "a.test").1.session.info().peer.as_deref(), Some("CN=alice"));
    for refused in [&without, &stranger] {
        let (mut client, mut server) = ends(refused, &context, "a.test");
        let (here, there) = shake(&mut client, &mut server);
        assert!(matches!(&there, Err(TlsError::Certificate(_))), "{there:?}");
        assert!(matches!(&here, Err(TlsError::Alert(_))), "{here:?}");
    }
}

#[test]
fn alpn_follows_our_preference_and_is_passed_on() {
    let pki = Pki::new();
    let listen = TlsListen { alpn: vec!["h2".to_owned(), "http/1.1".to_owned()], ..pki.listen("a.test") };
    let context = server(&listen);
    let trusting = client(pki.path("root.pem"));
    let offering = |alpn: &[u8]| super::offering(&trusting, &context, "a.test", alpn);
    let ((client, server), outcome) = offering(b"http/1.1");
    assert_eq!(outcome, (Ok(()), Ok(())));
    assert_eq!(server.session.info().alpn.as_deref(), Some(&b"http/1.1"[..]));
    assert_eq!(client.session.info().alpn, server.session.info().alpn);
    let (_, (here, there)) = offering(b"smtp");
    assert!(here.is_err() && there.is_err(), "nothing in common: RFC 7301 section 3.2");
    assert_eq!(agreed(&trusting, &context, "a.test").1.session.info().alpn, None, "not asked for");
}

#[test]
fn a_client_context_needs_a_name_unless_it_is_insecure() {
    let pki = Pki::new();
    let trusting = client(pki.path("root.pem"));
    assert!(matches!(super::Session::connect(&trusting, None), Err(TlsError::NoName)));
    let lenient = ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).unwrap();
    assert!(super::Session::connect(&lenient, None).is_ok());
}

#[test]
fn an_expired_certificate_is_loaded_but_replaces_no_valid_one() {
    let pki = Pki::new();
    let expired = issue("a.test", Some(&pki.authority), Wish { life: (-9 * DAY, -DAY), ..LEAF });
    let file = pki.store_together("own.pem", &expired);
    let to_clients = server(&TlsListen::new(file.clone()));
    let connect = TlsConnect { insecure: true, certificate: Some(file), ..TlsConnect::default() };
    let to_servers = ClientContext::new(&connect).unwrap();
    agreed(&to_servers, &to_clients, "a.test");
    assert_eq!(to_clients.flaws(now())[0].kind, FlawKind::Expired);
    for (pair, changed) in [(&pki.leaf("a.test"), 1), (&expired, 0)] {
        pki.store_together("own.pem", pair);
        assert_eq!([to_clients.refresh().changed, to_servers.refresh().changed], [changed; 2]);
        assert_eq!(to_clients.flaws(now()), []);
    }
}

#[test]
fn a_name_whose_client_authorities_are_unusable_does_not_get_the_default_ones() {
    let pki = Pki::new();
    pki.store("names/b.test", &pki.leaf("b.test"));
    std::os::unix::fs::symlink(pki.path("staff.pem"), pki.path("names/b.test.ca")).unwrap();
    let listen = TlsListen {
        names: Some(pki.path("names")),
        client_authorities: Some(pki.path("root.pem")),
        ..pki.listen("a.test")
    };
    let (context, _) =
        ServerContext::new(&listen, &Arc::new(TicketKeys::random().unwrap()), &Arc::default()).unwrap();
    let lenient = ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).unwrap();
    let is_served = |name| {
        let (mut client, mut server) = ends(&lenient, &context, name);
        shake(&mut client, &mut server).1.is_ok()
    };
    assert_eq!(["a.test", "b.test"].map(is_served), [true, false]);
    assert!(context.refresh().unusable.unwrap().contains("b.test.ca"));
    fs::copy(pki.path("root.pem"), pki.path("staff.pem")).unwrap();
    assert!(context.refresh().unusable.is_none() && is_served("b.test"));
}
