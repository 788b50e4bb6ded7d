//! The judgement of certificates, beside that of a real client.

use cygnet_config::model::TlsListen;
use openssl::x509::extension::ExtendedKeyUsage;

use super::super::{FlawKind, ServerContext};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue, issue_with, key, now};
use super::{client, ends, server, shake};

const NAME: &str = "www.a.test";

/// The text of a file with a certificate, its chain and its key.
fn bundle(leaf: &Pair, chain: &[&Pair]) -> Vec<u8> {
    let certificates = std::iter::once(leaf).chain(chain.iter().copied());
    let mut text: Vec<u8> = certificates.flat_map(|pair| pair.certificate.to_pem().unwrap()).collect();
    text.extend(leaf.key.private_key_to_pem_pkcs8().unwrap());
    text
}

/// Files that clients of [`NAME`] refuse, each with words of the reason.
fn flawed(pki: &Pki) -> Vec<(Vec<u8>, &'static str)> {
    let below = |life| {
        let authority = issue("Other Authority", Some(&pki.root), Wish { life, authority: true });
        bundle(&issue(NAME, Some(&authority), LEAF), &[&authority])
    };
    let for_clients = ExtendedKeyUsage::new().client_auth().build().unwrap();
    let for_clients = issue_with(NAME, &key(), Some(&pki.authority), LEAF, Some(for_clients));
    let namesake = issue("Test Authority", Some(&pki.root), Wish { authority: true, ..LEAF });
    vec![
        (
            bundle(&pki.leaf("shop.a.test"), &[&pki.authority]),
            "not valid for www.a.test, only for shop.a.test",
        ),
        (bundle(&pki.leaf("*.www.a.test"), &[&pki.authority]), "not valid for www.a.test"),
        (bundle(&for_clients, &[&pki.authority]), "purpose"),
        (below((-9 * DAY, -DAY)), "has expired"),
        (below((DAY, 90 * DAY)), "not valid yet"),
        (bundle(&pki.leaf(NAME), &[&namesake]), "does not verify"),
        (bundle(&pki.leaf(NAME), &[&pki.root]), "lacks the certificate of its issuer"),
    ]
}

fn serving(pki: &Pki, text: &[u8], name: &str) -> ServerContext {
    let context = server(&TlsListen::new(pki.write("site.pem", text)));
    context.set_served_names(vec![name.to_owned()]);
    context
}

fn is_accepted(pki: &Pki, context: &ServerContext, name: &str) -> bool {
    let (mut client, mut server) = ends(&client(pki.path("root.pem")), context, name);
    shake(&mut client, &mut server).0.is_ok()
}

#[test]
fn a_certificate_has_a_flaw_exactly_if_a_client_refuses_it() {
    let pki = Pki::new();
    for (text, reason) in flawed(&pki) {
        let context = serving(&pki, &text, NAME);
        let flaws = context.flaws(now());
        assert!(flaws.len() == 1 && flaws[0].what.contains(reason), "{reason}: {flaws:?}");
        assert!(!is_accepted(&pki, &context, NAME), "{reason}");
    }
    for text in [
        bundle(&pki.leaf(NAME), &[&pki.authority, &pki.root]),
        bundle(&pki.leaf("*.A.test"), &[&pki.authority]),
        bundle(&issue(NAME, Some(&pki.root), LEAF), &[]),
    ] {
        let context = serving(&pki, &text, NAME);
        assert!(context.flaws(now()).is_empty() && is_accepted(&pki, &context, NAME));
    }
}

#[test]
fn wildcards_addresses_and_the_files_of_a_directory_are_judged_too() {
    let pki = Pki::new();
    let self_signed = bundle(&issue(NAME, None, LEAF), &[]);
    for (name, flaws) in [(NAME, 0), ("127.0.0.1", 0), ("127.0.0.2", 1), ("*.a.test", 1)] {
        assert_eq!(serving(&pki, &self_signed, name).flaws(now()).len(), flaws, "{name}");
    }
    pki.store("names/b.test", &pki.leaf("c.test"));
    pki.store("names/_.b.test", &pki.leaf("*.b.test"));
    let flaws = server(&TlsListen { names: Some(pki.path("names")), ..pki.listen(NAME) }).flaws(now());
    let found: Vec<_> = flaws.iter().map(|flaw| (flaw.kind, flaw.names.concat())).collect();
    assert_eq!(found, [(FlawKind::Refused, "b.test".to_owned())]);
}

#[test]
fn a_renewed_file_that_is_worse_is_not_used_until_the_names_fit_it() {
    let pki = Pki::new();
    let context = serving(&pki, &bundle(&pki.leaf(NAME), &[&pki.authority]), NAME);
    let without_chain = (bundle(&pki.leaf(NAME), &[]), "lacks the certificate of its issuer");
    for (text, reason) in flawed(&pki).into_iter().chain([without_chain]).rev() {
        pki.write("site.pem", &text);
        let unusable = context.refresh().unusable.unwrap_or_default();
        assert!(unusable.contains(reason) && is_accepted(&pki, &context, NAME), "{reason}: {unusable}");
    }
    context.set_served_names(vec!["shop.a.test".to_owned()]);
    assert_eq!(context.refresh().unusable, None);
    assert!(is_accepted(&pki, &context, "shop.a.test"));
}

#[test]
fn a_wildcard_below_a_top_level_domain_is_doubted() {
    let pki = Pki::new();
    for name in ["*.lan", "nas.lan"] {
        let context = serving(&pki, &bundle(&pki.leaf("*.lan"), &[&pki.authority]), name);
        assert!(
            context.flaws(now())[0].what.contains("two labels") && !is_accepted(&pki, &context, "nas.lan")
        );
    }
}
