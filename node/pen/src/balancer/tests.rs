/// The certificates of the tests of `cygnet-traffic`.
#[path = "../../../traffic/src/tls/tests/pki.rs"]
#[allow(dead_code, reason = "those tests use more of it")]
mod pki;

use std::net::Ipv4Addr;

use super::*;
use crate::fixture::World;
use crate::tests::started;

/// A balancer with these options and one server, which accepts no clients. Its listener is in `folder`.
fn balancer(options: &str, folder: &Path) -> Balancer {
    let line = format!("{options} {}/listener 127.0.0.1:9", folder.display());
    Balancer::start(started(&line, &World::default()), Messages::stderr()).unwrap()
}

/// Serves this many clients, and counts those whose server is remembered afterwards.
fn remembered(balancer: &Balancer, clients: u32) -> usize {
    let table = &balancer.clients;
    let (service, server) = (table.name("pen"), table.name("0"));
    let client = |n| IpAddr::V4(Ipv4Addr::from_bits(n));
    (0..clients).for_each(|n| table.remember(service, client(n), server, 100, 10));
    (0..clients).filter(|n| table.lookup(service, client(*n)).is_some()).count()
}

#[test]
fn clients_max_sets_the_number_of_tracked_clients() {
    let folder = tempfile::tempdir().unwrap();
    let mut balancer = balancer("", folder.path());
    assert_eq!(remembered(&balancer, 2000), 2000);
    assert_eq!(balancer.command("clients_max 100000"), "100000\n");
    assert_eq!(remembered(&balancer, 50_000), 50_000);
}

#[test]
fn tls_settings_are_refused_when_the_key_cannot_be_read_and_the_rest_of_a_file_counts() {
    let (folder, pki) = (tempfile::tempdir().unwrap(), pki::Pki::new());
    let _ = pki.listen("web.test");
    let (certificate, key) = (pki.path("default.crt"), pki.path("default.key"));
    let mut balancer = balancer(&format!("-E {} -K {}", certificate.display(), key.display()), folder.path());
    std::fs::remove_file(key).unwrap();
    let response = balancer.command("ssl_option no_tlsv1");
    assert!(
        penctl_refusals::is_refusal(response.as_bytes()) && response.contains("default.key"),
        "{response:?}"
    );
    let file = folder.path().join("file");
    std::fs::write(&file, "blacklist 7\nssl_option no_tlsv1\ntracking 9\n").unwrap();
    let response = balancer.command(&format!("include {}", file.display()));
    assert!(penctl_refusals::is_refusal(response.as_bytes()), "{response:?}");
    let Pen { blacklist, tracking, tls, .. } = &balancer.pen;
    assert_eq!((*blacklist, *tracking, tls.no_tls10), (7, 9, false));
    assert_eq!(balancer.command("timeout 5"), "5\n", "later commands have nothing to do with it");
    assert_eq!(balancer.plan().faults, [], "and nothing is told again");
}
