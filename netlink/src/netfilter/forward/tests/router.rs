//! A host that was no router forwards nothing for others: not while it has our services, and not afterwards.

use std::time::Duration;

use super::*;

const STRANGERS: [&str; 2] = ["192.0.2.11:8080", "[2001:db8::11]:8080"];
const SHORT: Duration = Duration::from_millis(100);

/// Whether a client that takes the host for a gateway reaches a server.
fn is_routed(server: &str, timeout: Duration) -> bool {
    let address: SocketAddr = server.parse().expect("an address");
    let gateway = if address.is_ipv4() { "192.0.2.1" } else { "2001:db8::1" };
    let route = format!("{} via {gateway}", address.ip());
    ip(&format!("route replace {route}"));
    let connected = TcpStream::connect_timeout(&address, timeout).is_ok();
    ip(&format!("route del {route}"));
    connected
}

fn routes_nothing() -> bool {
    !STRANGERS.iter().any(|server| is_routed(server, SHORT))
}

#[test]
fn a_host_that_was_no_router_forwards_nothing_for_others() {
    in_namespace(|| {
        lab();
        let forwards =
            |changes: &[Change]| changes.iter().any(|change| change.setting.contains("forwarding"));
        let mut forward = inside("a", || {
            let mut forward = Forward::open(settings()).expect("nf_tables");
            forward.install(&services(&SERVERS)).expect("installed");
            let changes = forward.enable_forwarding(&["eth0".to_owned()]).expect("forwards");
            assert!(forwards(&changes), "{changes:?}");
            let interfaces = ["eth0", "none"].map(str::to_owned);
            assert_eq!(forward.enable_forwarding(&interfaces).expect("a missing interface may come"), []);
            forward
        });
        assert!(routes_nothing());
        request(&mut connect(VIP), 1);
        // The guard stays for the next process, until another program makes the host a router.
        drop(forward);
        forward = open("a", &services(&SERVERS));
        assert!(routes_nothing());
        inside("a", || {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("written");
            assert!(!forward.repair().expect("checked"), "that is no repair");
        });
        assert!(is_routed(STRANGERS[0], DEADLINE) && !is_routed(STRANGERS[1], SHORT));
        inside("a", || remove(None).expect("removed"));
        assert!(is_routed(STRANGERS[0], DEADLINE), "the decision of another program stays");
    });
}

#[test]
fn host_does_not_become_a_router_when_the_last_service_goes() {
    in_namespace(|| {
        lab();
        drop(open("a", &services(&SERVERS)));
        let mut stream = connect(VIP);
        request(&mut stream, 1);
        // The next process knows of no service, and of no interface.
        inside("a", || {
            Forward::open(settings()).and_then(|mut forward| forward.install(&[])).expect("installed");
        });
        assert!(routes_nothing());
        request(&mut stream, 2);
        let changes = inside("a", || remove(None).expect("removed").settings);
        assert!(changes.len() == 2 && changes.iter().all(|change| change.to == "0"), "{changes:?}");
        assert!(routes_nothing() && !inside("a", || has_traces(None)));
    });
}

fn sysctls() -> String {
    run("sysctl", "-a -r forward|accept_ra$|be_liberal|conntrack_acct|conntrack_timestamp")
}

#[test]
fn the_guard_returns_after_a_flush_between_two_processes_and_a_clean_up_restores_the_host() {
    in_namespace(|| {
        lab();
        let folder = tempfile::tempdir().expect("a folder");
        let journal = folder.path().join("journal");
        let logged: Vec<Service> =
            services(&SERVERS).into_iter().map(|it| Service { logged: true, ..it }).collect();
        let start = || {
            inside("a", || {
                let mut forward =
                    Forward::open(Settings { journal: Some(journal.clone()), ..settings() }).expect("opened");
                forward
                    .install(&logged)
                    .and_then(|()| forward.enable_forwarding(&["eth0".to_owned()]))
                    .expect("forwards");
            });
        };
        let before = inside("a", || Forward::open(settings()).map(|_| sysctls()).expect("loads the modules"));
        start();
        inside("a", || run("nft", "flush ruleset"));
        assert!(is_routed(STRANGERS[0], DEADLINE) && inside("a", || has_traces(Some(&journal))));
        start();
        assert!(routes_nothing());
        inside("a", || {
            stop_forwarding(Some(&journal)).map(|_| run("nft", "flush ruleset")).expect("stopped")
        });
        assert!(routes_nothing());
        start();
        let mut stream = connect(VIP);
        request(&mut stream, 1);
        let removed = inside("a", || remove_all(Some(&journal)).expect("removed"));
        assert_eq!((removed.tables.len(), removed.entries), (2, 1));
        assert_eq!(inside("a", || (sysctls(), listed())), (before, String::new()));
        assert!(!journal.exists());
    });
}
