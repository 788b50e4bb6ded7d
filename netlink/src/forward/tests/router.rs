//! A host that was no router forwards nothing for others: not while it has our services, and not afterwards.

use std::time::Duration;

use super::*;

const STRANGERS: [&str; 2] = ["192.0.2.11:8080", "[2001:db8::11]:8080"];
const SHORT: Duration = Duration::from_millis(100);

/// Whether a client that takes the host for a gateway reaches a server.
fn is_routed(server: &str, patience: Duration) -> bool {
    let address: SocketAddr = server.parse().expect("an address");
    let gateway = if address.is_ipv4() { "192.0.2.1" } else { "2001:db8::1" };
    let route = format!("{} via {gateway}", address.ip());
    ip(&format!("route replace {route}"));
    let connected = TcpStream::connect_timeout(&address, patience).is_ok();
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
            forward.lay(&services(&SERVERS)).expect("laid");
            let changes = forward.enable_forwarding(&["eth0".to_owned()]).expect("forwards");
            assert!(forwards(&changes), "{changes:?}");
            let interfaces = ["eth0", "none"].map(str::to_owned);
            assert_eq!(forward.enable_forwarding(&interfaces).expect("a missing interface may come"), []);
            forward
        });
        assert!(routes_nothing());
        ask(&mut connect(VIP), 1);
        // The guard stays for the next process, until somebody makes the host a router.
        drop(forward);
        forward = open("a", &services(&SERVERS));
        assert!(routes_nothing());
        inside("a", || {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("written");
            assert!(forward.upkeep().expect("looked"));
        });
        assert!(is_routed(STRANGERS[0], DEADLINE) && !is_routed(STRANGERS[1], SHORT));
        inside("a", || Forward::clear().expect("cleared"));
        assert!(is_routed(STRANGERS[0], DEADLINE), "the decision of another program stays");
    });
}

#[test]
fn it_does_not_become_a_router_when_the_last_service_goes() {
    in_namespace(|| {
        lab();
        drop(open("a", &services(&SERVERS)));
        let mut stream = connect(VIP);
        ask(&mut stream, 1);
        // The next process knows of no service, and of no interface.
        inside("a", || Forward::open(settings()).and_then(|mut forward| forward.lay(&[])).expect("laid"));
        assert!(routes_nothing());
        ask(&mut stream, 2);
        let changes = inside("a", || Forward::clear().expect("cleared"));
        assert!(changes.len() == 2 && changes.iter().all(|change| change.to == "0"), "{changes:?}");
        assert!(routes_nothing() && !inside("a", Forward::is_there));
    });
}
