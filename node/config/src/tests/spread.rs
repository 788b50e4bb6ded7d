use cygnet_base::vip::spread::SpreadHash;

use super::*;

/// A spread address with a service on its port 80, and one on an own address. `vip` and `service` are further lines.
fn file(vip: &str, service: &str) -> String {
    format!(
        "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nprotocol = 'vrrp3'\nid = 51\n{vip}\n\
         [[service]]\nname = 'web'\nlisten = ['0.0.0.0:80']\n{service}\n\
         [[service.server]]\nname = 's1'\naddress = '10.1.0.11:80'\nmax = 10\n\
         [[service]]\nname = 'own'\nlisten = ['10.0.0.1:81']\nmax = 90\nservers = ['10.1.0.11:81']\n\
         [[service]]\nname = 'db'\nlisten = ['192.0.2.100:5432']\nforward = 'kernel'\nservers = ['10.1.0.11:5432']\n"
    )
}

const SPREAD: &str = "mode = 'hold'\nspread = 'source-hash'";

fn parsed(vip: &str, service: &str) -> model::ClusterConfig {
    parse_cluster(&file(vip, service), "c").map_err(|problems| printed(&problems)).unwrap()
}

#[test]
fn only_the_proxied_ports_of_the_address_are_spread() {
    let cluster = parsed(SPREAD, "");
    assert_eq!(cluster.vips[0].spread, Some(SpreadHash::Source));
    let ports = validate::spread::ports(&cluster, &cluster.vips[0]);
    assert_eq!(Vec::from_iter(ports.proxied.iter().map(|(_, at)| at.to_string())), ["192.0.2.100:80"]);
    assert_eq!(Vec::from_iter(ports.of_holder.iter().map(ToString::to_string)), ["192.0.2.100:5432"]);
}

#[test]
fn the_examples_are_valid() {
    for text in [
        include_str!("../../../../examples/spread/cluster.toml"),
        include_str!("../../../../examples/routed/cluster.toml"),
    ] {
        let cluster = parse_cluster(text, "c").map_err(|problems| printed(&problems)).unwrap();
        assert!(cluster.vips[0].spread.is_some() && validate::spread::split_clients(&cluster).is_empty());
    }
}

#[test]
fn features_that_need_the_address_on_one_node_are_refused() {
    for (vip, service, cause) in [
        ("mode = 'watch'\nspread = 'source-hash'", "", "expects it on one node only"),
        ("mode = 'hold'\nrouted = true\nvirtual_mac = true", "", "a virtual MAC can be on one only"),
        (SPREAD, "transparent = true", "vip www has `spread`"),
        ("mode = 'hold'\nspread = true", "", "source-hash"),
    ] {
        let problems = printed(&parse_cluster(&file(vip, service), "c").unwrap_err());
        assert!(problems.contains(cause), "{problems}");
    }
}

#[test]
fn sticky_clients_that_reach_several_nodes_cause_a_warning() {
    let by_port = "mode = 'hold'\nspread = 'source-port-hash'";
    let count = |vip, service| validate::spread::split_clients(&parsed(vip, service)).len();
    assert_eq!(
        (count(by_port, "sticky = '1h'"), count(SPREAD, "sticky = '1h'"), count(by_port, "")),
        (1, 0, 0)
    );
}

#[test]
fn limits_are_divided_and_rounded_up_only_behind_the_address() {
    let divided = divide_limits(&parsed(SPREAD, "max = 1\nqueue = 300"), |_| Some((100, 300)), |_, _| 0);
    let (web, own) = (&divided.services[0], &divided.services[1]);
    assert_eq!((web.max, web.queue, web.servers[0].max, web.servers[0].hard), (1, 100, 4, 0));
    assert_eq!(own.max, 90);
}

#[test]
fn the_connections_of_draining_nodes_count_against_a_limit_but_never_lift_it() {
    let limits = |used| {
        let divided = divide_limits(&parsed(SPREAD, "max = 30"), |_| Some((100, 200)), |_, _| used);
        let (web, own) = (&divided.services[0], &divided.services[1]);
        (web.max, web.servers[0].max, web.servers[0].hard, own.max)
    };
    assert_eq!([0, 6, 500].map(limits), [(15, 5, 0, 90), (12, 2, 0, 90), (1, 1, 0, 90)]);
}
