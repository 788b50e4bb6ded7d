//! The certificate that a service with ACME presents, and its response to tls-alpn-01.

use std::sync::Arc;

use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::{Certificate, KeyType, TlsConnect, TlsListen};

use super::super::{
    ClientContext, FlawKind, IssuedCertificate, KeptCertificates, Lifetime, ServerContext, TicketKeys,
};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue, now};
use super::{agreed, offering, server};

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

fn listen(list: &str) -> TlsListen {
    TlsListen::new(Certificate::Acme(names(list)))
}

fn issued(list: &str, pair: &Pair) -> IssuedCertificate {
    let pem = [pair.certificate.to_pem().unwrap(), pair.key.private_key_to_pem_pkcs8().unwrap()].concat();
    IssuedCertificate {
        names: names(list),
        key_type: KeyType::Ecdsa,
        obtained: 0,
        not_after: Lifetime::of_one(&pair.certificate).unwrap().ends,
        is_staging: false,
        pem: Some(PrivatePem::new(pem)),
    }
}

fn context(formers: &[&ServerContext], listen: &TlsListen, kept: &Arc<KeptCertificates>) -> ServerContext {
    let formers = formers.iter().flat_map(|former| former.presented(|_| true)).collect();
    ServerContext::replacing(&formers, listen, &Arc::new(TicketKeys::random().unwrap()), kept).unwrap().0
}

fn trusting_client() -> ClientContext {
    ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).unwrap()
}

fn subject(context: &ServerContext) -> String {
    subjects(context, "a.test")
}

/// The subjects of the certificates that clients of these names get.
fn subjects(context: &ServerContext, list: &str) -> String {
    let subject = |name: &str| agreed(&trusting_client(), context, name).0.session.info().peer.unwrap();
    list.split(',').map(subject).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_service_listens_with_a_stand_in_until_it_has_a_valid_certificate() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let dated = |life| vec![issued("a.test", &issue("a.test", Some(&pki.authority), Wish { life, ..LEAF }))];
    for unusable in [Vec::new(), dated((-9 * DAY, -DAY)), dated((DAY, 9 * DAY))] {
        kept.acme.replace_issued(unusable);
        let context = context(&[], &listen("a.test"), &kept);
        assert!(subject(&context).contains("no certificate") && context.lifetimes().is_empty());
        kept.acme.replace_issued(vec![issued("a.test", &pki.leaf("a.test"))]);
        assert_eq!(context.refresh().changed, 1);
        assert_eq!((subject(&context).as_str(), context.lifetimes().len()), ("CN=a.test", 1));
    }
}

#[test]
fn each_name_keeps_the_certificate_of_its_file_while_it_waits() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let (a, b) = (server(&pki.listen("a.test")), server(&pki.listen("b.test")));
    assert!(subject(&context(&[&a], &listen("b.test"), &kept)).contains("no certificate"));
    for wanted in ["a.test,b.test", "*.test"] {
        let merged = context(&[&a, &b], &listen(wanted), &kept);
        assert_eq!(merged.refresh().changed, 0);
        assert_eq!(subjects(&merged, "a.test,b.test"), "CN=a.test CN=b.test", "{wanted}");
    }
}

#[test]
fn each_name_gets_its_best_certificate_and_a_staging_one_only_for_lack_of_another() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let mut all =
        vec![issued("a.w.test", &pki.leaf("a.w.test")), issued("b.w.test,x.w.test", &pki.leaf("b.w.test"))];
    kept.acme.replace_issued(all.clone());
    let context = context(&[], &listen("a.w.test,b.w.test,c.w.test"), &kept);
    let flaws = || context.flaws(now()).into_iter().map(|it| (it.kind, it.names)).collect::<Vec<_>>();
    assert_eq!(subjects(&context, "a.w.test,b.w.test"), "CN=a.w.test CN=b.w.test");
    assert_eq!(flaws(), [(FlawKind::NotIssued, names("c.w.test"))]);
    let mut add = |certificate| {
        all.push(certificate);
        kept.acme.replace_issued(all.clone());
        assert!(context.refresh().problems.is_empty());
        subjects(&context, "a.w.test,b.w.test,c.w.test")
    };
    let whole =
        IssuedCertificate { obtained: 1, ..issued("a.w.test,b.w.test,c.w.test", &pki.leaf("*.w.test")) };
    let staging =
        IssuedCertificate { is_staging: true, ..issued("a.w.test,b.w.test,c.w.test", &pki.leaf("c.w.test")) };
    assert_eq!(add(IssuedCertificate { obtained: 2, ..staging }), "CN=a.w.test CN=b.w.test CN=c.w.test");
    assert_eq!(flaws(), [(FlawKind::Refused, names("c.w.test"))]);
    assert_eq!(add(whole), "CN=*.w.test CN=*.w.test CN=*.w.test");
    assert!(flaws().is_empty() && context.lifetimes().len() == 1);
}

#[test]
fn only_a_validation_gets_the_challenge_and_it_needs_no_client_certificate() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let strict = TlsListen {
        client_authorities: Some(pki.path("root.pem")),
        client_required: true,
        ..pki.listen("a.test")
    };
    let context = context(&[], &strict, &kept);
    kept.acme
        .replace_tls_challenges([("a.test", "key"), ("192.0.2.7", "key"), ("2001:db8::1", "key")])
        .unwrap();
    let reverse = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
    for (name, alpn, is_validation) in [
        ("a.test", "acme-tls/1", true),
        ("7.2.0.192.in-addr.arpa", "acme-tls/1", true),
        (&reverse, "acme-tls/1", true),
        ("b.test", "acme-tls/1", false),
        ("a.test", "http/1.1", false),
    ] {
        let ((_, server), (_, outcome)) = offering(&trusting_client(), &context, name, alpn.as_bytes());
        assert_eq!(
            (outcome.is_ok(), server.session.is_acme_validation()),
            (is_validation, is_validation),
            "{name} {alpn}"
        );
    }
}
