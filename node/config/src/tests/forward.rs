//! Tests which keys `forward = "kernel"` accepts, and the reason and remedy for the others.

use super::*;
use crate::model::{Algorithm, DataPath};

const KERNEL: &str = "listen = [\"192.0.2.100:80\"]\nforward = \"kernel\"";

fn forwarded(more: &str, server: &str) -> Result<model::ClusterConfig, Vec<Problem>> {
    let text = with(CLUSTER, "listen = [\"192.0.2.100:80\"]", &format!("{KERNEL}\n{more}"));
    parse_cluster(&format!("{text}{server}\n"), "c")
}

#[test]
fn kernel_forwarding_defaults_to_source_port_hash() {
    for (more, algorithm) in [
        ("", Algorithm::SourceHash { with_port: true }),
        ("algorithm = \"source-hash\"", Algorithm::SourceHash { with_port: false }),
        ("algorithm = \"priority\"", Algorithm::Priority),
    ] {
        let cluster = forwarded(more, "priority = 2\nweight = 3").unwrap();
        let service = &cluster.services[0];
        assert_eq!((service.data_path(), service.algorithm), (DataPath::Kernel, algorithm));
        assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    }
}

#[test]
fn kernel_forwarding_ignores_unsupported_defaults() {
    let defaults = "[defaults.service]\nsticky = \"30m\"\nalgorithm = \"round-robin\"\nkeepalive = false\n\
                    [defaults.server]\nmax = 5";
    let cluster = forwarded("", defaults).unwrap();
    let service = &cluster.services[0];
    assert_eq!((service.sticky, service.keepalive, service.servers[0].max), (None, true, 0));
    assert_eq!(service.algorithm, Algorithm::SourceHash { with_port: true });
}

#[test]
fn kernel_forwarding_accepts_supported_keys() {
    let more = "clients = \"office\"\nclient_rate = \"100/10s\"\nwhen_none = \"refuse\"\nmin_usable = 1\nblacklist = \"0s\"";
    let rest = "check_port = 81\n[service.check]\n[service.emergency]\naddress = \"10.1.0.9:80\"\n\
                [[acl]]\nname = \"office\"\nentries = [\"permit 10.0.0.0/8\"]";
    forwarded(more, rest).map_err(|problems| printed(&problems)).unwrap();
    let named = "[[service.server]]\nname = \"s2\"\naddress = \"_db._tcp.example.org\"";
    forwarded("", named).map_err(|problems| printed(&problems)).unwrap();
}

#[test]
fn kernel_forwarding_refuses_unsupported_keys_with_reason_and_remedy() {
    let wrong = [
        (
            "algorithm = \"least-connections\"",
            "",
            "c:11:13: service[web].algorithm: the kernel chooses servers by the client's address, so that both nodes choose the same one; write \"source-port-hash\" (the default here), \"source-hash\" or \"priority\"",
        ),
        (
            "sticky = \"5m\"",
            "",
            "c:11:10: service[web].sticky: the kernel remembers no clients; write algorithm = \"source-hash\" instead: a client then has the same server each time",
        ),
        (
            "",
            "max = 5",
            "c:15:7: service[web].server[s1].max: the kernel does not limit the connections of a server; remove it, and use `weight`",
        ),
        (
            "",
            "[service.tls]\ncertificate = \"/c\"",
            "c:15:1: service[web].tls: the kernel passes bytes on as they are; remove it, or remove forward = \"kernel\"",
        ),
        (
            "",
            "[[service.server]]\nname = \"s2\"\naddress = \"unix:/run/s2\"",
            "c:12:1: service[web].server: server s2 is a Unix socket, to which no packets go; write its address and port, or remove forward = \"kernel\"",
        ),
        (
            "",
            "[[service.server]]\nname = \"s2\"\naddress = \"[fd00::2]:80\"",
            "c:12:1: service[web].server: server s2 ([fd00::2]:80) is of a family in which the service has no address; remove it, or add a virtual address of its family to `listen`",
        ),
        (
            "clients = \"home\"",
            "[[acl]]\nname = \"home\"\nentries = [\"permit country SE\"]",
            "c:11:11: service[web].clients: access list home names countries, which the kernel does not know; write networks, or remove forward = \"kernel\"",
        ),
    ];
    for (more, server, told) in wrong {
        assert_eq!(printed(&forwarded(more, server).unwrap_err()), told);
    }
    let elsewhere = |listen: &str| {
        let text = with(CLUSTER, "\"192.0.2.100:80\"", listen)
            .replace("[[service.server]]", "forward = \"kernel\"\n[[service.server]]");
        printed(&parse_cluster(&text, "c").unwrap_err())
    };
    assert_eq!(
        elsewhere("\"0.0.0.0:80\""),
        "c:9:10: service[web].listen: 0.0.0.0:80 is no virtual address, and only those move to another node; write the address of a [[vip]] with the port, or remove forward = \"kernel\""
    );
}

#[test]
fn direct_return_refuses_settings_that_rewrite_packets() {
    let direct = |more: &str, server: &str| {
        let service = KERNEL.replace(":80\"", ":8080\"");
        let lines = format!("{service}\ndirect_return = true\n{more}");
        let text = with(CLUSTER, "listen = [\"192.0.2.100:80\"]", &lines);
        parse_cluster(&format!("{text}{server}\n"), "c").map_err(|problems| printed(&problems))
    };
    let cluster = direct("", "").unwrap();
    assert!(cluster.services[0].direct_return);
    assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    let told = |more: &str, server: &str| direct(more, server).unwrap_err();
    assert_eq!(
        told("transparent = true", ""),
        "c:11:17: service[web].direct_return: servers get the packets of clients as they are, and `transparent` changes nothing; remove `transparent`"
    );
    assert_eq!(
        told("", "[[service.server]]\nname = \"s2\"\naddress = \"10.1.0.12:81\""),
        "c:11:17: service[web].direct_return: server s2 has another port than the service, and clients ask for that one; write the same port in `listen` and for each server, or `*` for the servers"
    );
    let datagrams = "transport = \"udp\"\nclient_rate = \"5/1s\"";
    assert_eq!(
        told(datagrams, ""),
        "c:11:17: service[web].direct_return: nothing is known of the flows of datagrams then, so `client_rate` cannot count them; remove `client_rate`"
    );
    let logged = told("log = \"stdout\"", "");
    assert!(
        logged.contains(
            "service[web].log: with `direct_return` the kernel tracks no connections that could be logged"
        ),
        "{logged}"
    );
    let proxied = with(CLUSTER, "[[service.server]]", "direct_return = true\n[[service.server]]");
    assert!(
        printed(&parse_cluster(&proxied, "c").unwrap_err())
            .contains("write forward = \"kernel\", or remove it")
    );
}

#[test]
fn only_services_that_need_no_changes_are_candidates_for_kernel_forwarding() {
    let gains = |text: &str| could_forward(&parse_cluster(text, "c").unwrap()).len();
    assert_eq!(gains(CLUSTER), 1);
    assert_eq!(gains(&with(CLUSTER, "[[service.server]]", "sticky = \"5m\"\n[[service.server]]")), 0);
    assert_eq!(gains(&with(CLUSTER, "\"192.0.2.100:80\"", "\"10.0.0.1:80\"")), 0);
    assert_eq!(could_forward(&forwarded("", "").unwrap()).len(), 0, "it has it already");
}

#[test]
fn the_kernel_source_address_must_be_virtual_and_move_with_the_service() {
    let inside =
        "[[vip]]\nname = \"in\"\naddress = \"10.1.0.100\"\nprotocol = \"vrrp3\"\nid = 52\nmode = \"hold\"";
    let told = |source: &str, more: &str| forwarded(&format!("source = \"{source}\""), more);
    assert_eq!(
        printed(&told("10.0.0.9", "").unwrap_err()),
        "c:11:10: service[web].source: 10.0.0.9 stays on its node, and the connections go to another one; write a virtual address of the servers' network, or remove it"
    );
    assert_eq!(
        printed(&told("10.1.0.100", inside).unwrap_err()),
        "c:11:10: service[web].source: vip in and vip www may be on two nodes; write the same `sync_group` in both, so that they move together"
    );
    let text = with(CLUSTER, "id = 51", "id = 51\nsync_group = \"g\"");
    let text = with(
        &text,
        "[[service.server]]",
        "forward = \"kernel\"\nsource = \"10.1.0.100\"\n[[service.server]]",
    );
    let cluster = parse_cluster(&format!("{text}{inside}\nsync_group = \"g\""), "c").unwrap();
    assert_eq!(check_against_node(&parse_node(NODE, "n").unwrap(), &cluster), []);
}
