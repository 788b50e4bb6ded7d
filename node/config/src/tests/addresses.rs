//! Prefix lengths, unadvertised addresses, routes and their interfaces.

use super::*;
use crate::change::diff::diff;

/// The sample with further keys in its `[[vip]]`.
fn with_keys(keys: &str) -> String {
    with(CLUSTER, "[[service]]", &format!("{keys}\n[[service]]"))
}

fn node_with(keys: &str) -> String {
    format!("{NODE}[vip.www]\n{keys}\n")
}

#[test]
fn addresses_and_routes_get_their_interfaces_from_the_node_file() {
    let cluster = with_keys(
        "unadvertised = ['10.1.0.100/24', '2001:db8::100/128']\nroutes = [{ to = '::/0', via = 'fe80::1' }]",
    );
    let node = node_with(
        "interfaces = { '10.1.0.100' = 'eth1', '::/0' = 'eth2', '10.9.0.1' = 'eth9' }\ntrack_interfaces = 'eth3'",
    );
    let (node, cluster) = (parse_node(&node, "n").unwrap(), parse_cluster(&cluster, "c").unwrap());
    let settings = vip_settings(&node, &cluster, &|_| Err(String::new())).unwrap().remove(0);
    let placed: Vec<String> = settings
        .all_addresses()
        .map(|address| format!("{address} {}", settings.interface_of(address)))
        .collect();
    assert_eq!(placed, ["192.0.2.100 eth0", "10.1.0.100 eth1", "2001:db8::100 eth0"]);
    assert_eq!(settings.networks().map(|network| network.to_string()).collect::<Vec<_>>(), ["10.1.0.100/24"]);
    assert_eq!(Vec::from_iter(settings.other_interfaces()), ["eth1", "eth2", "eth3"]);
    assert_eq!(
        printed(&check_against_node(&node, &cluster)),
        "node: vip[www].interfaces: 10.9.0.1/32 is no address of vip www, and the `to` of none of its routes; correct the entry, \
         or remove it"
    );
}

#[test]
fn an_unadvertised_address_is_virtual() {
    let cluster = parse_cluster(&with_keys("unadvertised = ['10.0.0.1/24']"), "c").unwrap();
    let problems = printed(&check_against_node(&parse_node(NODE, "n").unwrap(), &cluster));
    assert!(problems.contains("10.0.0.1:7300 is virtual (vip www)"), "{problems}");
}

#[test]
fn the_same_id_is_accepted_on_another_interface_only() {
    let cluster = format!(
        "{CLUSTER}[[vip]]\nname = 'inside'\naddress = '10.1.0.100'\nprotocol = 'vrrp2'\nid = 51\nmode = 'hold'\n"
    );
    let check = |node: &str| parse_cluster_for(&parse_node(node, "n").unwrap(), &cluster, "c").map(drop);
    assert_eq!(check(&format!("{NODE}[vip.inside]\ninterface = 'eth1'\n")), Ok(()));
    assert!(
        printed(&check(NODE).unwrap_err())
            .starts_with("c:17:6: vip[inside].id: 51 is already used by the vip www on eth0")
    );
}

#[test]
fn a_change_of_prefix_or_routes_is_in_the_diff() {
    let new = with(&with_keys("routes = [{ to = '10.0.0.0/8', via = '192.0.2.9' }]"), "100\"", "100/24\"");
    let changes =
        format!("{:?}", diff(&parse_cluster(CLUSTER, "c").unwrap(), &parse_cluster(&new, "c").unwrap()));
    assert!(changes.contains("192.0.2.100/24") && changes.contains("10.0.0.0/8"), "{changes}");
}

#[test]
fn a_check_may_have_a_timeout_above_its_interval() {
    let cluster = format!("{CLUSTER}[service.check]\ninterval = '2s'\ntimeout = '10s'\n");
    let check = parse_cluster(&cluster, "c").unwrap().services.remove(0).check.unwrap();
    assert_eq!((check.interval.as_secs(), check.timeout.as_secs()), (2, 10));
}

#[test]
fn wrong_addresses_routes_and_ports_are_refused_with_a_remedy() {
    let watching = |keys| with(&with_keys(keys), "hold", "watch");
    for (cluster, message) in [
        (with_keys("unadvertised = ['192.0.2.100/24']"), "192.0.2.100 is listed twice"),
        (with_keys("unadvertised = ['10.1.0.100/255.255.255.0']"), "such as \"10.1.0.100/24\""),
        (with_keys("unadvertised = ['10.1.0.100/0']"), "would put every address on the link"),
        (with_keys("routes = [{ to = 'default' }]"), "write \"0.0.0.0/0\" or \"::/0\""),
        (with_keys("routes = [{ to = '10.0.0.1/8' }]"), "write \"10.0.0.0/8\""),
        (with_keys("routes = [{ via = '10.0.0.1' }]"), "missing"),
        (with_keys("routes = [{ to = '::/0', via = '10.0.0.1' }]"), "not in the same address family"),
        (with_keys("routes = [{ to = '::/0' }, { to = '::/0', metric = 1023 }]"), "another route to ::/0"),
        (with_keys("routes = [{ to = '::/0', table = 255 }]"), "local addresses"),
        (watching("routes = [{ to = '::/0' }]"), "the other daemon moves the address"),
        (with(CLUSTER, "10.1.0.11:8080", "nfs.test:38465-38469"), "a range of ports"),
    ] {
        let problems = printed(&parse_cluster(&cluster, "c").unwrap_err());
        assert!(problems.contains(message), "{problems}");
    }
    for (keys, message) in [
        ("interfaces = { 10.1.0.100 = 'eth1' }", "with the address in quotes"),
        ("interfaces = { '10.1.0.100/24' = 'eth1' }", "without its prefix length: \"10.1.0.100\""),
        ("interfaces = { '10.1.0.100' = 'lo' }", "loopback"),
        ("track_interfaces = ['eth0:1']", "not an interface name"),
    ] {
        let problems = printed(&parse_node(&node_with(keys), "n").unwrap_err());
        assert!(problems.contains(message), "{problems}");
    }
}
