//! Revocation lists and the dates of authorities, beside the result of a real handshake.

use cygnet_config::model::{TlsConnect, TlsListen};
use openssl::x509::X509Crl;
use openssl::x509::extension::ExtendedKeyUsage;

use super::super::{ClientContext, FlawKind, ServerContext};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue, issue_with, key, now, revocation_list};
use super::{ends, server, shake};

fn guarded(pki: &Pki) -> TlsListen {
    TlsListen {
        client_authorities: Some(pki.path("root.pem")),
        client_required: true,
        ..pki.listen("a.test")
    }
}

fn holder(pki: &Pki, pair: &Pair) -> ClientContext {
    let certificate = Some(pki.store_together("client.pem", pair));
    ClientContext::new(&TlsConnect { insecure: true, certificate, ..TlsConnect::default() }).unwrap()
}

fn succeeds(client: &ClientContext, server: &ServerContext) -> bool {
    let (mut client, mut server) = ends(client, server, "a.test");
    shake(&mut client, &mut server) == (Ok(()), Ok(()))
}

/// The kinds of the flaws, and the number of notes.
fn findings(context: &ServerContext) -> (Vec<FlawKind>, usize) {
    let review = context.review(now());
    (review.flaws.iter().map(|flaw| flaw.kind).collect(), review.notes.len())
}

#[test]
fn a_revocation_takes_effect_despite_a_broken_certificate_and_outlasts_a_broken_list() {
    let pki = Pki::new();
    let (anna, lost) = (pki.leaf("anna"), pki.leaf("lost"));
    let context = server(&TlsListen { client_revocations: Some(pki.revoke(&[])), ..guarded(&pki) });
    let admitted = || [&anna, &lost].map(|pair| succeeds(&holder(&pki, pair), &context));
    assert_eq!(admitted(), [true, true]);
    pki.write("default.crt", b"half a file");
    pki.revoke(&[&lost]);
    assert_eq!((context.refresh().changed, admitted()), (1, [true, false]));
    pki.listen("a.test");
    pki.write("revoked.crl", b"");
    assert!(context.refresh().unusable.unwrap().contains("revoked.crl"));
    assert_eq!(admitted(), [true, false]);
    pki.revoke(&[&pki.authority]);
    assert_eq!((context.refresh().unusable, admitted()), (None, [false, false]));
}

#[test]
fn a_revoked_server_is_refused() {
    let pki = Pki::new();
    let own = pki.leaf("a.test");
    let context = server(&TlsListen::new(pki.store_together("own.pem", &own)));
    let connect = TlsConnect {
        authorities: Some(pki.path("root.pem")),
        revocations: Some(pki.revoke(&[])),
        ..TlsConnect::default()
    };
    let client = ClientContext::new(&connect).unwrap();
    assert!(succeeds(&client, &context));
    pki.revoke(&[&own]);
    assert!(client.refresh().changed == 1 && !succeeds(&client, &context));
}

#[test]
fn authorities_and_lists_warn_ahead_and_are_refused_exactly_if_clients_are() {
    let pki = Pki::new();
    for (days, kinds, notes) in
        [(90, vec![], 0), (9, vec![], 1), (1, vec![FlawKind::Doubtful], 0), (-1, vec![FlawKind::Refused], 0)]
    {
        let life = (-300 * DAY, days * DAY);
        for (of_root, of_list) in [(life, LEAF.life), (LEAF.life, life)] {
            let root = issue("Staff", None, Wish { life: of_root, authority: true });
            pki.write("root.pem", &root.certificate.to_pem().unwrap());
            let list = X509Crl::from_pem(&revocation_list(&root, &[], of_list)).unwrap().to_der().unwrap();
            let context = server(&TlsListen {
                client_revocations: Some(pki.write("list.der", &list)),
                ..guarded(&pki)
            });
            assert_eq!(findings(&context), (kinds.clone(), notes), "{days}");
            assert_eq!(succeeds(&holder(&pki, &issue("anna", Some(&root), LEAF)), &context), days > 0);
        }
    }
}

#[test]
fn a_missing_root_a_foreign_list_and_an_ignored_list_are_reported() {
    let (pki, strangers) = (Pki::new(), Pki::new());
    let (good, anna) = (guarded(&pki), holder(&pki, &pki.leaf("anna")));
    for listen in [
        TlsListen { client_authorities: Some(pki.path("authority.pem")), ..good.clone() },
        TlsListen { client_revocations: Some(strangers.revoke(&[])), ..good.clone() },
    ] {
        let context = server(&listen);
        assert_eq!((findings(&context), succeeds(&anna, &context)), ((vec![FlawKind::Refused], 0), false));
    }
    pki.write(
        "root.pem",
        &[pki.root.certificate.to_pem().unwrap(), revocation_list(&pki.root, &[], LEAF.life)].concat(),
    );
    assert!(server(&good).review(now()).notes[0].0.contains("is ignored"));
}

#[test]
fn a_renewal_that_servers_would_refuse_replaces_no_working_certificate() {
    let pki = Pki::new();
    let (context, client) = (server(&guarded(&pki)), holder(&pki, &pki.leaf("lb")));
    let usage = ExtendedKeyUsage::new().server_auth().build().unwrap();
    let renewed = issue_with("lb", &key(), Some(&pki.authority), LEAF, Some(usage));
    assert!(!succeeds(&holder(&pki, &renewed), &context));
    assert!(client.refresh().unusable.unwrap().contains("clientAuth") && succeeds(&client, &context));
}
