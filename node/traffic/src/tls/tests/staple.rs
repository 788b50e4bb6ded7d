//! OCSP responses: which are stapled, and which are not.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;

use cygnet_config::model::TlsListen;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslRef, SslStream, SslVerifyMode, StatusType};

use super::super::{ServerContext, Session};
use super::pki::{Pair, Pki};
use super::{End, serve_one_octet, server};

fn openssl(pki: &Pki, arguments: &[&str]) {
    let run = Command::new("openssl").args(arguments).current_dir(pki.directory.path()).output().unwrap();
    assert!(run.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&run.stderr));
}

/// An OCSP response for `leaf`: `V`alid or `R`evoked.
fn response(pki: &Pki, leaf: &Pair, status: &str) -> Vec<u8> {
    pki.write("leaf.pem", &leaf.certificate.to_pem().unwrap());
    pki.write("authority.key", &pki.authority.key.private_key_to_pem_pkcs8().unwrap());
    let serial = leaf.certificate.serial_number().to_bn().unwrap().to_hex_str().unwrap().to_string();
    let revoked = if status == "R" { "250101000000Z" } else { "" };
    pki.write("index", format!("{status}\t400101000000Z\t{revoked}\t{serial}\tunknown\t/CN=x\n").as_bytes());
    openssl(
        pki,
        &["ocsp", "-issuer", "authority.pem", "-cert", "leaf.pem", "-no_nonce", "-reqout", "request"],
    );
    let signer = ["-rsigner", "authority.pem", "-rkey", "authority.key", "-CA", "authority.pem"];
    let rest = ["-index", "index", "-reqin", "request", "-respout", "response", "-ndays", "7"];
    openssl(pki, &[&["ocsp"][..], &signer, &rest].concat());
    fs::read(pki.path("response")).unwrap()
}

/// The OCSP response that a client gets if it requests one.
fn stapled(context: &ServerContext, name: &str) -> Option<Vec<u8>> {
    let (there, here) = UnixStream::pair().unwrap();
    let context = context.clone();
    let peer =
        std::thread::spawn(move || serve_one_octet(&mut End::new(Session::accept(&context).unwrap()), here));
    let mut builder = SslContext::builder(SslMethod::tls_client()).unwrap();
    builder.set_verify(SslVerifyMode::NONE);
    let mut ssl = Ssl::new(&builder.build()).unwrap();
    ssl.set_hostname(name).unwrap();
    ssl.set_status_type(StatusType::OCSP).unwrap();
    let mut stream = SslStream::new(ssl, there).unwrap();
    stream.connect().unwrap();
    assert_eq!(stream.ssl_read(&mut [0; 9]).unwrap(), 1);
    peer.join().unwrap().unwrap();
    handed(stream.ssl()).map(<[u8]>::to_vec)
}

#[cfg(not(feature = "fast-tls"))]
fn handed(ssl: &SslRef) -> Option<&[u8]> {
    ssl.ocsp_status()
}

#[cfg(feature = "fast-tls")]
fn handed(ssl: &SslRef) -> Option<&[u8]> {
    cygnet_netlink::tls::ssl::ocsp_response(ssl)
}

/// A service for `a.test` with an OCSP file that does not exist yet.
fn service(pki: &Pki) -> (Pair, TlsListen, PathBuf) {
    let leaf = pki.leaf("a.test");
    pki.store("default", &leaf);
    let file = pki.path("default.ocsp");
    let listen = TlsListen {
        key: Some(pki.path("default.key")),
        ocsp: Some(file.clone()),
        ..TlsListen::new(pki.path("default.crt"))
    };
    (leaf, listen, file)
}

#[test]
fn an_ocsp_response_is_stapled_while_its_file_exists() {
    let pki = Pki::new();
    let (leaf, listen, file) = service(&pki);
    let context = server(&listen);
    assert_eq!(stapled(&context, "a.test"), None);
    let good = response(&pki, &leaf, "V");
    fs::write(&file, &good).unwrap();
    assert_eq!((context.refresh().changed, context.refresh().changed), (1, 0));
    assert_eq!(stapled(&context, "a.test"), Some(good));
    fs::remove_file(&file).unwrap();
    assert_eq!(context.refresh().changed, 1);
    assert_eq!(stapled(&context, "a.test"), None);
}

#[test]
fn each_name_of_the_directory_has_its_own_ocsp_response() {
    let pki = Pki::new();
    let (_, listen, _) = service(&pki);
    let leaf = pki.leaf("b.test");
    pki.store("names/b.test", &leaf);
    let good = response(&pki, &leaf, "V");
    pki.write("names/b.test.ocsp", &good);
    let context = server(&TlsListen { names: Some(pki.path("names")), ..listen });
    assert_eq!(stapled(&context, "b.test"), Some(good));
    assert_eq!(stapled(&context, "a.test"), None);
}

/// The beginning of a time in DER: its tag, and the length of `20261231235959Z`.
const GENERALIZED_TIME: [u8; 2] = [0x18, 15];

#[test]
fn an_invalid_ocsp_response_is_reported_and_not_stapled() {
    let pki = Pki::new();
    let (leaf, listen, file) = service(&pki);
    let context = server(&listen);
    let good = response(&pki, &leaf, "V");
    let revoked = response(&pki, &leaf, "R");
    let stranger = response(&pki, &pki.leaf("a.test"), "V");
    // The signature is not checked here, so an expired response can be made by hand.
    let mut old = good.clone();
    let is_time = |at: &usize| {
        let (head, rest) = old[*at..].split_at(GENERALIZED_TIME.len());
        head == GENERALIZED_TIME && rest[..14].iter().all(u8::is_ascii_digit) && rest[14] == b'Z'
    };
    let places: Vec<usize> = (0..old.len() - 17).filter(is_time).collect();
    assert!(places.len() >= 3, "produced, this update, next update");
    for at in places {
        old[at + 2..at + 6].copy_from_slice(b"2020");
    }
    for (bad, reason) in [
        (b"no DER".to_vec(), "DER"),
        (vec![0; 20_000], "longer than"),
        (revoked, "revoked"),
        (stranger, "another certificate"),
        (old, "not valid now"),
    ] {
        fs::write(&file, &good).unwrap();
        assert_eq!(context.refresh().changed, 1);
        fs::write(&file, &bad).unwrap();
        let found = context.refresh();
        assert!(found.problems[0].to_string().contains(reason), "{:?}", found.problems);
        assert!(context.refresh().problems.is_empty(), "said once");
        assert_eq!(stapled(&context, "a.test"), Some(good.clone()), "the former one is still good");
        fs::remove_file(&file).unwrap();
        assert_eq!(context.refresh().changed, 1);
    }
}
