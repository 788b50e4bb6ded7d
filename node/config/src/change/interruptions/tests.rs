use super::*;
use crate::keys::VIP;
use crate::{parse_cluster, parse_node, vip_settings};

const RESTARTS: &str = "restarts the election";
const CARP: &str = "protocol = 'carp'\npassword = 'a'";
const ROUTE: &str = "routes = [{ to = '10.9.0.0/16', via = '192.0.2.9' }]";

/// A key, the other lines of its table, its line before and after, and a part of the warning if there is one.
const CHANGES: &[(&str, &str, &str, &str, Option<&str>)] = &[
    ("name", "", "", "name = 'web'", None),
    ("address", "", "", "address = '192.0.2.100/24'", None),
    ("address", "", "address = '192.0.2.100/24'", "", Some("route to 192.0.2.0/24")),
    ("address", "unadvertised = ['192.0.2.102']", "", "address = '192.0.2.101'", None),
    ("addresses", "", "", "addresses = ['192.0.2.101', '192.0.2.100']", None),
    ("addresses", "", "addresses = ['192.0.2.101', '192.0.2.100']", "", None),
    ("addresses", CARP, "", "addresses = ['192.0.2.100', '192.0.2.101']", None),
    ("addresses", CARP, "", "addresses = ['192.0.2.100', '2001:db8::100']", Some(RESTARTS)),
    ("unadvertised", "", "", "unadvertised = ['2001:db8::100']", None),
    ("routes", "", "", ROUTE, None),
    ("routes", "", ROUTE, "", Some("route to 10.9.0.0/16")),
    ("protocol", "", "", "protocol = 'vrrp2'", Some(RESTARTS)),
    ("id", "", "", "id = 52", Some(RESTARTS)),
    ("mode", "", "", "mode = 'watch'", Some("give up 192.0.2.100")),
    ("mode", "", "mode = 'watch'", "", None),
    ("interval", "", "", "interval = '2s'", None),
    ("interval", CARP, "", "interval = '2s'", Some(RESTARTS)),
    ("announce_interval", "", "", "announce_interval = '5s'", None),
    ("preempt", "", "", "preempt = false", None),
    ("preempt_delay", "", "", "preempt_delay = '5s'", None),
    ("drain_deadline", "", "", "drain_deadline = '5s'", Some("5 s ago will be reset")),
    ("drain_deadline", "", "drain_deadline = '5s'", "drain_deadline = '9s'", None),
    ("at_deadline", "drain_deadline = '5s'", "at_deadline = 'keep'", "", Some("will be reset")),
    ("password", "protocol = 'carp'", "password = 'a'", "password = 'b'", None),
    ("auth", "", "", "auth.keys = [{ id = 1, key = '0123456789abcdefghijklmnopqrstuvwxyz' }]", None),
    ("checksum", "", "", "checksum = 'message'", None),
    ("peers", "", "", "peers = ['192.0.2.1', '192.0.2.2']", None),
    ("min_ttl", "peers = ['192.0.2.1', '192.0.2.2']", "", "min_ttl = 255", None),
    ("sync_group", "", "", "sync_group = 'edge'", Some("joins vip db")),
    ("sync_group", "", "sync_group = 'edge'", "", None),
    ("virtual_mac", "", "", "virtual_mac = true", Some(RESTARTS)),
    ("spread", "", "", "spread = 'source-hash'", None),
    ("routed", "", "", "routed = true", Some(RESTARTS)),
    ("probes", "", "", "probes = false", None),
    ("check", "", "", "check.address = '127.0.0.1:53'", None),
];

fn node() -> NodeConfig {
    let text = "name = 'lb1'\ninterface = 'eth0'\n[cluster]\nname = 'test'\naddress = '10.1.0.1:7300'\n";
    parse_node(text, "node.toml").unwrap()
}

/// A `[[vip]]` with these lines and the required keys that they lack, followed by a sync group.
fn cluster(lines: &str) -> ClusterConfig {
    let mut text = format!("[[vip]]\n{lines}\n");
    for (key, value) in [("name", "'www'"), ("id", "51"), ("address", "'192.0.2.100'")] {
        if !lines.lines().any(|line| line.starts_with(key)) {
            text += &format!("{key} = {value}\n");
        }
    }
    for (name, id) in [("db", 60), ("mail", 61)] {
        text +=
            &format!("[[vip]]\nname = '{name}'\nid = {id}\naddress = '192.0.2.{id}'\nsync_group = 'edge'\n");
    }
    parse_cluster(&text, "cluster.toml").unwrap()
}

fn settings(cluster: &ClusterConfig) -> VipSettings {
    vip_settings(&node(), cluster, &|_| unreachable!("no key is in a file")).unwrap().remove(0)
}

#[test]
fn each_key_of_a_vip_keeps_its_connections_or_warns() {
    for key in VIP {
        let rows: Vec<_> = CHANGES.iter().filter(|row| row.0 == key.name).collect();
        assert!(!rows.is_empty(), "add a row for `{}`: what does its change do to connections?", key.name);
        assert_eq!(
            key.restarts,
            rows.iter().all(|row| row.4 == Some(RESTARTS)),
            "the manual of {}",
            key.name
        );
        for row @ (_, common, before, after, expected) in rows {
            let before = cluster(&format!("{common}\n{before}"));
            let after = cluster(&format!("{common}\n{after}"));
            assert_ne!((key.show)(&before.vips[0]), (key.show)(&after.vips[0]), "{row:?}");
            let continues = settings(&before).can_change_to(&settings(&after));
            assert_eq!(continues, *expected != Some(RESTARTS), "{row:?}");
            let text = warnings(&node(), &before, &after).concat();
            assert!(expected.map_or(text.is_empty(), |part| text.contains(part)), "{row:?}: {text}");
        }
    }
}

#[test]
fn an_address_that_goes_to_another_vip_gets_a_warning() {
    let before = cluster("unadvertised = ['192.0.2.101']");
    let mut after = cluster("");
    after.vips[1].unadvertised.clone_from(&before.vips[0].unadvertised);
    let text = warnings(&node(), &before, &after).concat();
    assert!(text.contains("192.0.2.101 can be unreachable") && !text.contains("192.0.2.100"), "{text}");
}
