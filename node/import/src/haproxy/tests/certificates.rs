//! Directories of certificates.

use std::fs;

use openssl::asn1::Asn1Time;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::x509::X509;
use openssl::x509::extension::SubjectAlternativeName;

use super::{cluster, import_with, losses};
use crate::{File, Sources};

/// A certificate and its key.
fn issue(names: &[&str]) -> [Vec<u8>; 2] {
    issue_until(names, &Asn1Time::days_from_now(1).unwrap())
}

fn issue_until(names: &[&str], end: &Asn1Time) -> [Vec<u8>; 2] {
    let key = EcKey::generate(&EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap()).unwrap();
    let key = PKey::from_ec_key(key).unwrap();
    let (mut builder, mut alternatives) = (X509::builder().unwrap(), SubjectAlternativeName::new());
    for name in names {
        alternatives.dns(name);
    }
    builder.append_extension(alternatives.build(&builder.x509v3_context(None, None)).unwrap()).unwrap();
    builder.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
    builder.set_not_after(end).unwrap();
    builder.set_pubkey(&key).unwrap();
    builder.sign(&key, MessageDigest::sha256()).unwrap();
    [builder.build().to_pem().unwrap(), key.private_key_to_pem_pkcs8().unwrap()]
}

#[test]
fn further_certificates_are_linked_under_each_of_their_names() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("certs");
    let [certificate, key] = issue(&["Shop.example", "*.shop.example", "../escape"]);
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("a.pem"), issue(&["a.example", "old.shop.example"]).concat()).unwrap();
    fs::write(directory.join("b.pem"), certificate).unwrap();
    fs::write(directory.join("b.pem.key"), key).unwrap();
    let text = "listen web\n bind :443 ssl crt /certs/\n server a 10.0.0.1:80\n";
    let mut sources = Sources::new(root.path());
    sources.add(File::decode("haproxy.cfg", text.as_bytes()).unwrap(), None).unwrap();

    let outcome = crate::import(&sources).unwrap();
    assert_eq!(losses(&outcome), "");
    assert!(
        cluster(&outcome)
            .contains("certificate = \"/certs/a.pem\"\nnames = \"/etc/cygnet/files/certificates\"")
    );
    let links = outcome.files.iter().filter(|file| file.is_link);
    let links: Vec<_> = links.map(|file| format!("{}>{}", file.path, file.content.escape_ascii())).collect();
    let expected = [
        "_.shop.example.crt>/certs/b.pem",
        "_.shop.example.key>/certs/b.pem.key",
        "old.shop.example.crt>/certs/a.pem",
        "shop.example.crt>/certs/b.pem",
        "shop.example.key>/certs/b.pem.key",
    ];
    assert_eq!(links, expected.map(|link| format!("files/certificates/{link}")));
}

#[test]
fn a_certificate_that_keeps_a_node_from_starting_is_reported() {
    let text = "listen web\n bind :443 ssl crt /a.pem\n server a 10.0.0.1:80\n";
    let is_unreadable =
        |steps: &[String]| steps.iter().any(|it| it.starts_with("/a.pem cannot be read here"));
    let valid = import_with(text, &[("a.pem", &issue(&["a.example"]).concat())]);
    assert!(losses(&valid).is_empty() && !is_unreadable(&valid.steps));
    let expired = issue_until(&["a.example"], &Asn1Time::from_unix(1).unwrap()).concat();
    assert!(
        losses(&import_with(text, &[("a.pem", &expired)])).contains("/a.pem expired on Jan  1 00:00:01 1970")
    );
    assert!(is_unreadable(&import_with(text, &[]).steps));
}

#[test]
fn a_restriction_in_a_list_of_certificates_closes_the_service() {
    let text = "listen web\n bind :443 ssl crt-list /list\n server a 10.0.0.1:80\n";
    for (options, is_closed) in [("[verify required ca-file /ca.pem]", true), ("[alpn h2]", false)] {
        let list = format!("/a.pem {options} a.example\n");
        let outcome =
            import_with(text, &[("a.pem", &issue(&["a.example"]).concat()), ("list", list.as_bytes())]);
        assert_eq!(cluster(&outcome).contains("clients = \"nobody\""), is_closed, "{options}");
    }
}

#[test]
fn each_site_of_a_map_gets_the_certificate_for_its_name() {
    let lines = |line: fn(usize) -> String| (1..=300).map(line).collect::<Vec<_>>().join("\n");
    let text = format!(
        "defaults\n mode http\nfrontend f\n bind :443 ssl crt-list /list\n \
         use_backend %[req.hdr(host),lower,map(/map)]\n default_backend b1\n{}\n",
        lines(|n| format!("backend b{n}\n server a 10.0.0.1:{n}"))
    );
    let map = lines(|n| format!("s{n}.{} b{n}", if n == 9 { "org" } else { "test" }));
    let [first, wildcard, exact] = ["first.org", "*.test", "s7.test"].map(|name| issue(&[name]).concat());
    let files: [(&str, &[u8]); 5] =
        [("map", map.as_bytes()), ("list", b"/a\n/b\n/c\n"), ("a", &first), ("b", &wildcard), ("c", &exact)];
    let outcome = import_with(&text, &files);
    for (name, path) in [("s7.test", "/c"), ("s8.test", "/b"), ("s9.org", "/a"), ("*.test", "/b")] {
        let site = cluster(&outcome).split("[[site]]").find(|site| site.contains(&format!("[\"{name}\"]")));
        assert!(site.unwrap().contains(&format!("certificate = \"{path}\"")), "{name}");
    }
}
