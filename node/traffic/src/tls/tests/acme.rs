//! The certificate that a service with ACME presents, and its response to tls-alpn-01.

use std::sync::Arc;

use cygnet_config::model::{Certificate, TlsConnect, TlsListen};
use cygnet_ha::consensus::PrivatePem;

use super::super::{ClientContext, IssuedCertificates, KeptCertificates, ServerContext, TicketKeys};
use super::pki::{DAY, LEAF, Pair, Pki, Wish, issue};
use super::{agreed, offering, server};

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

fn listen(list: &str) -> TlsListen {
    TlsListen::new(Certificate::Acme(names(list)))
}

fn issued(list: &str, pair: &Pair) -> IssuedCertificates {
    let pem = [pair.certificate.to_pem().unwrap(), pair.key.private_key_to_pem_pkcs8().unwrap()].concat();
    IssuedCertificates { names: names(list), not_after: 0, pems: vec![PrivatePem::new(pem)] }
}

fn context(
    former: Option<&ServerContext>,
    listen: &TlsListen,
    kept: &Arc<KeptCertificates>,
) -> ServerContext {
    ServerContext::replacing(former, listen, &Arc::new(TicketKeys::random().unwrap()), kept).unwrap().0
}

fn trusting_client() -> ClientContext {
    ClientContext::new(&TlsConnect { insecure: true, ..TlsConnect::default() }).unwrap()
}

fn subject(context: &ServerContext) -> String {
    agreed(&trusting_client(), context, "a.test").0.session.info().peer.unwrap()
}

#[test]
fn a_service_listens_with_a_stand_in_until_it_has_a_valid_certificate() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let dated = |life| vec![issued("a.test", &issue("a.test", Some(&pki.authority), Wish { life, ..LEAF }))];
    for unusable in [Vec::new(), dated((-9 * DAY, -DAY)), dated((DAY, 9 * DAY))] {
        kept.acme.replace_issued(unusable);
        let context = context(None, &listen("a.test"), &kept);
        assert!(subject(&context).contains("no certificate") && context.lifetimes().is_empty());
        kept.acme.replace_issued(vec![issued("a.test", &pki.leaf("a.test"))]);
        assert_eq!(context.refresh().changed, 1);
        assert_eq!((subject(&context).as_str(), context.lifetimes().len()), ("CN=a.test", 1));
    }
}

#[test]
fn a_service_keeps_a_certificate_for_some_of_its_names_while_it_waits() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let from_file = server(&pki.listen("a.test"));
    assert_eq!(subject(&context(Some(&from_file), &listen("a.test"), &kept)), "CN=a.test");
    assert!(subject(&context(Some(&from_file), &listen("b.test"), &kept)).contains("no certificate"));

    let mut all = vec![issued("a.test", &pki.leaf("fewer")), issued("c.test", &pki.leaf("other"))];
    kept.acme.replace_issued(all.clone());
    assert_eq!(subject(&context(None, &listen("a.test,b.test"), &kept)), "CN=fewer");
    all.extend([
        issued("a.test,b.test", &pki.leaf("exact")),
        issued("a.test,b.test,c.test", &pki.leaf("more")),
    ]);
    kept.acme.replace_issued(all.clone());
    assert_eq!(subject(&context(None, &listen("a.test,b.test"), &kept)), "CN=exact");
    all[3].not_after = i64::MAX;
    kept.acme.replace_issued(all);
    assert_eq!(
        subject(&context(None, &listen("a.test,b.test"), &kept)),
        "CN=more",
        "the exact one has expired"
    );
}

#[test]
fn only_a_validation_gets_the_challenge_and_it_needs_no_client_certificate() {
    let (pki, kept) = (Pki::new(), Arc::<KeptCertificates>::default());
    let strict = TlsListen {
        client_authorities: Some(pki.path("root.pem")),
        client_required: true,
        ..pki.listen("a.test")
    };
    let context = context(None, &strict, &kept);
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
