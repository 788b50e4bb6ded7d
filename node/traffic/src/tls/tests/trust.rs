//! Revocation lists and the dates of authorities, beside the result of a real handshake.

use std::sync::Arc;

use cygnet_config::model::{TlsConnect, TlsListen};
use openssl::x509::X509Crl;
use openssl::x509::extension::ExtendedKeyUsage;

use super::super::{
    ClientContext, FlawKind, InheritedCertificates, KeptCertificates, ServerContext, TicketKeys,
};
use super::pki::{
    DAY, LEAF, Pair, Pki, Wish, issue, issue_with, key, now, revocation_list, revocation_list_with,
};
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

const EARLY: (i64, i64) = (300, 30 * DAY);

fn write_lists(pki: &Pki, lists: &[Vec<u8>]) {
    pki.write("revoked.crl", &lists.concat());
}

#[test]
fn a_worse_list_replaces_no_working_one_for_clients_or_servers() {
    let pki = Pki::new();
    let peers = [pki.leaf("a.test"), pki.leaf("a.test")];
    let revoked = &[&peers[1]];
    let lists = Some(pki.revoke(revoked));
    let context = server(&TlsListen { client_revocations: lists.clone(), ..guarded(&pki) });
    let connect =
        TlsConnect { authorities: Some(pki.path("root.pem")), revocations: lists, ..TlsConnect::default() };
    let client = ClientContext::new(&connect).unwrap();
    let of_root = || revocation_list(&pki.root, &[], LEAF.life);
    let of_authority = || revocation_list(&pki.authority, revoked, LEAF.life);
    let namesake = issue(&pki.root_name(), None, Wish { authority: true, ..LEAF });
    let recent = (-60, 30 * DAY);
    for (cause, lists) in [
        ("not valid yet", [revocation_list(&pki.root, &[], EARLY), of_authority()]),
        ("not valid yet", [of_root(), revocation_list(&pki.authority, &[], EARLY)]),
        ("has expired", [of_root(), revocation_list(&pki.authority, &[], (-600, -60))]),
        ("is older", [of_root(), revocation_list(&pki.authority, &[], (-2 * DAY, 30 * DAY))]),
        ("is missing", [Vec::new(), of_authority()]),
        ("another key", [revocation_list(&namesake, &[], recent), of_authority()]),
        ("TLS library", [revocation_list_with(&pki.root, &[], recent, Some("2.999.1")), of_authority()]),
        ("delta", [of_root(), revocation_list_with(&pki.authority, &[], recent, Some("2.5.29.27"))]),
    ] {
        write_lists(&pki, &lists);
        for first in [context.refresh(), client.refresh()] {
            assert!(
                first.problems.len() == 1 && first.problems[0].to_string().contains(cause),
                "{cause}: {first:?}"
            );
        }
        for again in [context.refresh(), client.refresh()] {
            assert!(again.changed == 0 && again.problems.is_empty() && again.unusable.is_some(), "{again:?}");
        }
        for (peer, is_admitted) in peers.iter().zip([true, false]) {
            assert_eq!(succeeds(&holder(&pki, peer), &context), is_admitted, "{cause}");
            let as_server = server(&TlsListen::new(pki.store_together("own.pem", peer)));
            assert_eq!(succeeds(&client, &as_server), is_admitted, "{cause}");
        }
    }
    assert!(ClientContext::new(&connect).unwrap_err().to_string().contains("delta"));

    // The next list may come ahead of its time, beside the current one.
    write_lists(&pki, &[revocation_list(&pki.root, &[], EARLY), of_root(), of_authority()]);
    assert_eq!((context.refresh().unusable, client.refresh().unusable), (None, None));
    assert!(findings(&context).0.is_empty() && succeeds(&holder(&pki, &peers[0]), &context));
}

#[test]
fn a_refused_list_delays_neither_another_list_nor_a_renewal_and_stays_out_after_an_upgrade() {
    let pki = Pki::new();
    let peers = [pki.leaf("anna"), pki.leaf("lost")];
    let admitted = |context: &ServerContext| peers.each_ref().map(|it| succeeds(&holder(&pki, it), context));
    let listen = TlsListen { client_revocations: Some(pki.revoke(&[])), ..guarded(&pki) };
    let old = server(&listen);
    write_lists(
        &pki,
        &[revocation_list(&pki.root, &[], EARLY), revocation_list(&pki.authority, &[&peers[1]], LEAF.life)],
    );
    pki.store("default", &issue("a.test", Some(&pki.authority), Wish { life: (-60, 20 * DAY), ..LEAF }));
    assert!(old.refresh().unusable.is_some());
    assert_eq!(admitted(&old), [true, false]);
    assert!(old.lifetimes()[0].1.ends <= now() + 20 * DAY);

    let mut inherited = InheritedCertificates::default();
    old.export_for_upgrade(&mut inherited);
    let kept = Arc::new(KeptCertificates::default());
    kept.inherited.store(Arc::new(inherited));
    let (new, problems) =
        ServerContext::new(&listen, &Arc::new(TicketKeys::random().unwrap()), &kept).unwrap();
    assert_eq!((problems.len(), admitted(&new)), (1, [true, false]));
    pki.revoke(&[&peers[0], &peers[1]]);
    assert_eq!((new.refresh().unusable, admitted(&new)), (None, [false, false]));
}

#[test]
fn only_authorities_that_can_admit_a_client_replace_working_ones() {
    let pki = Pki::new();
    let context = server(&guarded(&pki));
    let anna = holder(&pki, &pki.leaf("anna"));
    let root = |life| issue("Next", None, Wish { life, authority: true });
    for (authority, is_taken) in [
        (&pki.authority, false),
        (&root(EARLY), false),
        (&root((-DAY, -60)), false),
        (&root(LEAF.life), true),
    ] {
        pki.write("root.pem", &authority.certificate.to_pem().unwrap());
        assert_eq!((context.refresh().unusable.is_none(), succeeds(&anna, &context)), (is_taken, !is_taken));
    }
}
