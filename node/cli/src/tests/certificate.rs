//! `cygnet certificate` sends the key, and never shows it.

use super::{Exit, Served, run};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

const SECRET: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";

#[test]
fn a_certificate_is_added_listed_and_removed_and_its_key_is_never_printed() {
    let served = Served::start();
    let (certificate, key) = (served.file("shop.crt", "public"), served.file("shop.key", SECRET));
    let files = ["--certificate", &certificate, "--key", &key];
    let added = run(&served, &[&["certificate", "add", "shop"][..], &files].concat());
    assert_eq!(added.exit, Exit::Ok, "{}", added.err);
    assert_eq!(
        added.out,
        "the nodes keep certificate shop (for www.example.org and 1 more; ends in 90d0h)\n\
         a service uses it with certificate = \"cluster:shop\" in [service.tls]\n"
    );
    let replaced = run(&served, &[&["certificate", "replace", "shop", "-o", "json"][..], &files].concat());
    let listed = run(&served, &["certificate", "list"]);
    assert!(listed.out.contains("shop") && listed.out.contains("ends in 90d0h"), "{}", listed.out);
    let removed = run(&served, &["certificate", "remove", "shop"]);
    assert_eq!(removed.exit, Exit::Refused, "nobody has confirmed it");
    assert_eq!(run(&served, &["certificate", "remove", "shop", "--yes"]).exit, Exit::Ok);
    let events = served.node.world().commands.after(0);
    let lines: Vec<&str> = events.iter().map(|event| event.what.as_str()).collect();
    let expected = ["add", "replace", "remove"].map(|verb| format!("cygnet certificate {verb} shop: done"));
    assert_eq!(lines, expected);
    for text in [added.out, replaced.out, listed.out, format!("{events:?}")] {
        assert!(!text.contains("PRIVATE") && !text.contains("c2VjcmV0"), "{text}");
    }
}

#[test]
fn an_invalid_certificate_is_refused_before_any_request() {
    let mut served = Served::start();
    let (good, large) = (served.file("good", "public"), served.file("large", &"x".repeat(200_000)));
    let binary = served.directory().join("der");
    std::fs::write(&binary, [0x30, 0x82, 0xff]).unwrap();
    served.stop();
    for (file, word) in [
        ("/no/such/file", "No such file"),
        (large.as_str(), "more than 131072 bytes"),
        (binary.to_str().unwrap(), "convert it to PEM"),
    ] {
        for files in [["--certificate", file, "--key", &good], ["--certificate", &good, "--key", file]] {
            let ran = run(&served, &[&["certificate", "add", "shop"][..], &files].concat());
            assert!(ran.exit == Exit::Error && ran.err.contains(word), "{}", ran.err);
        }
    }
}

#[test]
fn an_invalid_name_and_a_refusal_have_a_remedy() {
    let served = Served::start();
    let file = served.file("shop.crt", "public");
    let add = |name: &str| run(&served, &["certificate", "add", name, "--certificate", &file]);
    let ran = add("my shop");
    assert!(ran.exit == Exit::Usage && ran.err.contains("letters, digits"), "{}", ran.err);
    let refusal = ApiError::new(ErrorCode::Refused, "the cluster keeps one", "replace it");
    served.node.world().refusal = Some(refusal);
    let ran = add("shop");
    assert!(ran.exit == Exit::Refused && ran.err.contains("replace it"), "{}", ran.err);
}
