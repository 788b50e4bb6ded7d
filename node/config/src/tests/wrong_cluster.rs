use super::*;

/// Each case has a line of the sample, its replacement, and the expected message.
const WRONG: &[(&str, &str, &str)] = &[
    (
        "name = \"www\"",
        "name = \"-www\"",
        "c:2:8: vip[-www].name: \"-www\" does not start with a letter or digit; use letters, digits, `_`, `.` \
         and `-`, first a letter or digit",
    ),
    ("name = \"www\"", "", "c:1:1: vip[#1].name: missing; add `name = \"www\"`"),
    (
        "192.0.2.100\"\n",
        "192.0.2.100/33\"\n",
        "c:3:11: vip[www].address: \"192.0.2.100/33\" has no prefix length from 0 to 32; write the number of bits, such as \
         \"192.0.2.100/24\"",
    ),
    (
        "192.0.2.100\"\n",
        "192.0.2.100:80\"\n",
        "c:3:11: vip[www].address: \"192.0.2.100:80\" has a port; write the address alone: \"192.0.2.100\"",
    ),
    (
        "192.0.2.100\"\n",
        "192.0.2.300\"\n",
        "c:3:11: vip[www].address: \"192.0.2.300\" is not an IP address; write an IPv4 or IPv6 address such as \
         \"192.0.2.100\" or \"2001:db8::100\"",
    ),
    (
        "192.0.2.100\"\n",
        "224.0.0.18\"\n",
        "c:3:11: vip[www].address: \"224.0.0.18\" is a multicast address; write the address of one machine",
    ),
    (
        "192.0.2.100\"\n",
        "::ffff:192.0.2.1\"\n",
        "c:3:11: vip[www].address: \"::ffff:192.0.2.1\" is an IPv4-mapped IPv6 address; write the address of one machine",
    ),
    (
        "192.0.2.100\"\nprotocol = \"vrrp3",
        "2001:db8::1\"\nprotocol = \"vrrp2",
        "c:4:12: vip[www].protocol: VRRP version 2 does not support IPv6; write protocol = \"vrrp3\"",
    ),
    (
        "vrrp3",
        "carp",
        "c:1:1: vip[www].password: CARP signs its advertisements and needs a password; add `password = \
         \"...\"`, the one that the other hosts of the vhid have",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\npassword = \"123456789\"",
        "c:7:12: vip[www].password: VRRP version 3 has no password; remove it, or write protocol = \"vrrp2\" or \"carp\"",
    ),
    (
        "vrrp3\"",
        "vrrp2\"\npassword = \"123456789\"",
        "c:5:12: vip[www].password: the password has 9 bytes, not 1 to 8; keepalived sends only the first 8 bytes: write those",
    ),
    ("vrrp3", "vrrp", "c:4:12: vip[www].protocol: \"vrrp\" is unknown; did you mean \"vrrp3\"?"),
    (
        "vrrp3",
        "hsrp",
        "c:4:12: vip[www].protocol: \"hsrp\" is unknown; write one of \"vrrp3\", \"vrrp2\", \"carp\"",
    ),
    (
        "id = 51",
        "id = 0",
        "c:5:6: vip[www].id: identifier (VRID or vhid) 0 is out of range; write a whole number from 1 to 255",
    ),
    (
        "id = 51",
        "id = \"51\"",
        "c:5:6: vip[www].id: expected an integer, not a string; write a whole number from 1 to 255",
    ),
    (
        "id = 51",
        "id = 99999999999999999999999999999999999999999999",
        "c:5:6: vip[www].id: identifier (VRID or vhid) 99999999999999999999999999999999999999999999 is out of \
         range; write a whole number from 1 to 255",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hodl\"",
        "c:6:8: vip[www].mode: \"hodl\" is unknown; did you mean \"hold\"?",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\ninterval = \"15ms\"",
        "c:7:12: vip[www].interval: 15ms is not a multiple of 10ms; round it; the protocol cannot express finer steps",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\ninterval = \"41s\"",
        "c:7:12: vip[www].interval: \"41s\" is out of range; write a duration from 10ms to 40s 950ms",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\ninterval = \"0s\"",
        "c:7:12: vip[www].interval: \"0s\" is out of range; write a duration from 10ms to 40s 950ms",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\ninterval = 1",
        "c:7:12: vip[www].interval: expected a duration, not an integer; write a number with its unit, such as \
         \"500ms\", \"3s\", \"30m\" or \"1h\"",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\ninterval = \"1 sheep\"",
        "c:7:12: vip[www].interval: \"1 sheep\" is not a duration; write a number with its unit, such as \
         \"500ms\", \"3s\", \"30m\" or \"1h\"",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\npreempt = \"yes\"",
        "c:7:11: vip[www].preempt: expected true or false, not a string; write true or false, without quotes",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\npassword = \"x\"",
        "c:7:12: vip[www].password: VRRP version 3 has no password; remove it, or write protocol = \"vrrp2\" or \"carp\"",
    ),
    (
        "mode = \"hold\"",
        "mode = \"hold\"\nintervall = \"1s\"",
        "c:7:1: vip[www].intervall: unknown key; did you mean `interval`?",
    ),
    (
        "[[service]]",
        "[service]",
        "c:7:1: service: expected a list of tables, not a table; write each as [[service]]",
    ),
    (
        "name = \"web\"",
        "name = \"w/b\"",
        "c:8:8: service[w/b].name: \"w/b\" has the character '/'; use letters, digits, `_`, `.` and `-`, first a letter or digit",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "",
        "c:7:1: service[web].listen: the service has no listening address; add `listen = [\"192.0.2.100:80\"]`",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"*:80\"]",
        "c:9:11: service[web].listen: \"*:80\" has no address; write one, such as \"192.0.2.100:80\"; \"0.0.0.0:80\" listens on all",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"192.0.2.100:http\"]",
        "c:9:11: service[web].listen: \"192.0.2.100:http\" is not an address with a port; write \
         \"192.0.2.100:80\" or \"[2001:db8::100]:80\"",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"192.0.2.256:80\"]",
        "c:9:11: service[web].listen: \"192.0.2.256:80\" has 256, and 255 is the limit; correct the number",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"192.0.2.100:80800\"]",
        "c:9:11: service[web].listen: \"192.0.2.100:80800\" has 80800, and 65535 is the limit; correct the number",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"192.0.2.100\"]",
        "c:9:11: service[web].listen: \"192.0.2.100\" has no port; write it with the port, such as \"192.0.2.100:80\"",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"192.0.2.100:0\"]",
        "c:9:11: service[web].listen: \"192.0.2.100:0\" has port 0; write a port from 1 to 65535",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"1.2.3.4:80\", \"0.0.0.0:80\"]",
        "c:9:25: service[web].listen: 0.0.0.0:80 overlaps 1.2.3.4:80 of this service; a wildcard takes the \
         whole port: write the addresses one by one",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"1.2.3.4:80\", \"1.2.3.4:80\"]",
        "c:9:25: service[web].listen: this service already listens on 1.2.3.4:80; remove one of the two",
    ),
    (
        "listen = [\"192.0.2.100:80\"]",
        "listen = [\"2001:db8::1:80\"]",
        "c:9:11: service[web].listen: \"2001:db8::1:80\" is ambiguous, because the port could be part of the \
         address; write the address in brackets: \"[2001:db8::1]:80\"",
    ),
    (
        "[[service.server]]",
        "algorithm = \"round_robin\"\n[[service.server]]",
        "c:10:13: service[web].algorithm: \"round_robin\" is unknown; did you mean \"round-robin\"?",
    ),
    (
        "[[service.server]]",
        "algorithm = \"hash\"\n[[service.server]]",
        "c:10:13: service[web].algorithm: \"hash\" is unknown; write one of \"round-robin\", \
         \"least-connections\", \"priority\", \"source-hash\", \"source-port-hash\", \"path-hash\", \"uri-hash\", \"header-hash\"",
    ),
    (
        "[[service.server]]",
        "sticky = \"0s\"\n[[service.server]]",
        "c:10:10: service[web].sticky: \"0s\" is out of range; write a duration from 1s to 30days",
    ),
    (
        "name = \"s1\"",
        "name = \"s1\"\nweight = 0",
        "c:12:10: service[web].server[s1].weight: weight 0 is out of range; write a whole number from 1 to 256; \
         to take a server out of service: `cygnet server drain SERVICE SERVER`",
    ),
    (
        "name = \"s1\"",
        "name = \"s1\"\nmax = -1",
        "c:12:7: service[web].server[s1].max: limit -1 is out of range; write a whole number from 0 to 1000000",
    ),
    (
        "10.1.0.11:8080",
        "192.0.2.100:80",
        "c:12:11: service[web].server[s1].address: 192.0.2.100:80 is where service web listens: connections \
         would loop; write the address of the server itself",
    ),
    (
        "id = 51",
        "id = ",
        "c:5:6: not valid TOML: string values must be quoted, expected literal string; put strings in double \
         quotes, and table names in [brackets]",
    ),
];

#[test]
fn each_wrong_cluster_file_is_named_with_line_column_key_and_remedy() {
    for (line, replacement, expected) in WRONG {
        let problems = parse_cluster(&with(CLUSTER, line, replacement), "c").unwrap_err();
        assert_eq!(printed(&problems), *expected, "for {replacement}");
    }
}

/// The sample followed by another object.
fn followed_by(more: &str) -> String {
    printed(&parse_cluster(&format!("{CLUSTER}{more}"), "c").unwrap_err())
}

#[test]
fn duplicates_of_unique_values_are_refused() {
    let vip = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";
    assert_eq!(
        followed_by(vip),
        "c:14:8: vip[www].name: www is already used by the vip www above; give each its own name\n\
         c:15:11: vip[www].address: 192.0.2.100 is already used by the vip www above; give each its own address"
    );
    let service = "[[service]]\nname = \"web\"\nlisten = \"192.0.2.100:80\"\n\
                   [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:8080\"\n\
                   [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:8080\"\n";
    assert_eq!(
        followed_by(service),
        "c:14:8: service[web].name: web is already used by the service web above; give each its own name\n\
         c:15:10: service[web].listen: this service already listens on 192.0.2.100:80; remove one of the two\n\
         c:20:8: service[web].server[s1].name: s1 is already used by the server s1 above; give each its own name\n\
         c:21:11: service[web].server[s1].address: 10.1.0.11:8080 is already used by the server s1 above; give each its own address"
    );
}

#[test]
fn an_invalid_address_list_is_reported_with_its_position() {
    let one = "address = \"192.0.2.100\"";
    let wrong = |list: &str| printed(&parse_cluster(&with(CLUSTER, one, list), "c").unwrap_err());
    assert_eq!(
        wrong("addresses = [\"192.0.2.100\", \"192.0.2.1000\", \"192.0.2.100\", \"2001:db8::1\"]"),
        "c:3:29: vip[www].addresses: \"192.0.2.1000\" is not an IP address; write an IPv4 or IPv6 address such \
         as \"192.0.2.100\" or \"2001:db8::100\"\n\
         c:3:45: vip[www].addresses: 192.0.2.100 is listed twice; write each once\n\
         c:3:60: vip[www].addresses: 192.0.2.100 and 2001:db8::1 are in different families, and a VRRP advertisement carries only one; list the other family in `unadvertised`, or give it a [[vip]] of its own, which may have the same id"
    );
    assert_eq!(
        wrong("addresses = []"),
        "c:3:13: vip[www].addresses: 0 addresses, not 1 to 255; write `addresses = [\"192.0.2.100\", \
         \"192.0.2.101\"]`, and more in another [[vip]]"
    );
    let both = format!("{one}\naddresses = [\"192.0.2.101\"]");
    assert_eq!(
        wrong(&both),
        "c:3:11: vip[www].address: `addresses` is set too; list all addresses there, and remove this key"
    );
    let second = "[[vip]]\nname = \"mail\"\naddresses = [\"192.0.2.101\", \"192.0.2.100\"]\nprotocol = \"vrrp3\"\nid = 52\nmode = \"hold\"\n";
    assert_eq!(
        followed_by(second),
        "c:15:29: vip[mail].addresses: 192.0.2.100 is already used by the vip www above; give each its own address"
    );
}

#[test]
fn a_dual_stack_vhid_is_reserved_in_both_families() {
    let both = "[[vip]]\nname = \"www\"\naddresses = [\"2001:db8::100\", \"192.0.2.100\"]\nprotocol = \"carp\"\nid = 51\n\
                mode = \"hold\"\npassword = \"secret\"\n";
    let peers = format!("{both}peers = [\"192.0.2.1\", \"2001:db8::1\"]\n");
    assert_eq!(parse_cluster(&peers, "c").map(|config| config.vips[0].addresses.len()), Ok(2));
    assert_eq!(
        printed(&parse_cluster(&format!("{both}virtual_mac = true\n"), "c").unwrap_err()),
        "c:8:15: vip[www].virtual_mac: a virtual MAC belongs to one address family, and the addresses are in \
         two; remove it: the MAC of the interface serves both"
    );
    let six = "[[vip]]\nname = \"six\"\naddress = \"2001:db8::101\"\nprotocol = \"carp\"\nid = 51\nmode = \"watch\"\n";
    assert_eq!(
        printed(
            &parse_cluster_for(&parse_node(NODE, "n").unwrap(), &format!("{both}{six}"), "c").unwrap_err()
        ),
        "c:12:6: vip[six].id: 51 is already used by the vip www on eth0; give each its own id, or another `interface` below \
         [vip.six] in the node file"
    );
}

#[test]
fn checksum_applies_only_to_vrrp3_over_ipv4() {
    let id = "id = 51";
    let wrong = |lines: &str| printed(&parse_cluster(&with(CLUSTER, id, lines), "c").unwrap_err());
    assert_eq!(
        wrong("id = 51\nchecksum = \"pseudo\""),
        "c:6:12: vip[www].checksum: \"pseudo\" is unknown; write one of \"pseudo-header\", \"message\""
    );
    let two = with(CLUSTER, "vrrp3", "vrrp2");
    let problems = parse_cluster(&with(&two, id, "id = 51\nchecksum = \"message\""), "c").unwrap_err();
    assert_eq!(
        printed(&problems),
        "c:6:12: vip[www].checksum: only VRRP version 3 over IPv4 has two forms of the checksum; remove it"
    );
}

#[test]
fn invalid_peers_are_reported_with_their_position() {
    let wrong = |lines: &str| {
        printed(&parse_cluster(&with(CLUSTER, "id = 51", &format!("id = 51\n{lines}")), "c").unwrap_err())
    };
    assert_eq!(
        wrong("peers = [\"192.0.2.11\", \"192.0.2.11\", \"192.0.2.100\", \"2001:db8::1\", \"224.0.0.18\"]"),
        "c:6:24: vip[www].peers: 192.0.2.11 is listed twice; write each once\n\
         c:6:38: vip[www].peers: 192.0.2.100 is the virtual address itself, which moves; write the peer's own address\n\
         c:6:53: vip[www].peers: 2001:db8::1 is not in the same address family as 192.0.2.100; write peers in the family of the virtual address\n\
         c:6:68: vip[www].peers: \"224.0.0.18\" is a multicast address; write the address of one machine"
    );
    assert_eq!(
        wrong("peers = []"),
        "c:6:9: vip[www].peers: 0 peers, not 1 to 16; write the addresses of the other routers, or remove it to use multicast"
    );
    assert_eq!(
        wrong("min_ttl = 255"),
        "c:6:11: vip[www].min_ttl: multicast advertisements must always have TTL 255; remove it, or write `peers`"
    );
    assert_eq!(
        wrong("peers = \"192.0.2.11\"\nmin_ttl = 0"),
        "c:7:11: vip[www].min_ttl: TTL 0 is out of range; write a whole number from 1 to 255"
    );
}

#[test]
fn a_balancer_accepts_what_is_sent_to_its_address() {
    let wrong = |line: &str| {
        printed(&parse_cluster(&with(CLUSTER, "id = 51", &format!("id = 51\n{line}")), "c").unwrap_err())
    };
    let refused = "a node must accept packets to its virtual address in order to serve clients; \
                   remove it; an access list (`clients`) keeps clients off a service";
    assert_eq!(wrong("accept = false"), format!("c:6:10: vip[www].accept: {refused}"));
    assert_eq!(wrong("no_accept = true"), format!("c:6:13: vip[www].no_accept: {refused}"));
    assert_eq!(
        wrong("accept_mode = true"),
        "c:6:15: vip[www].accept_mode: the holder always accepts packets to the address; remove it"
    );
}

#[test]
fn preempt_delay_needs_preempt() {
    let lines = "id = 51\npreempt = false\npreempt_delay = \"10s\"";
    assert_eq!(
        printed(&parse_cluster(&with(CLUSTER, "id = 51", lines), "c").unwrap_err()),
        "c:7:17: vip[www].preempt_delay: this node does not preempt; remove it, or write preempt = true"
    );
}

/// The group of `www` and its IPv6 counterpart `six`, each with these extra lines.
fn a_group(www: &str, six: &str) -> String {
    let text = with(CLUSTER, "id = 51", &format!("id = 51\n{www}"));
    format!(
        "{text}[[vip]]\nname = \"six\"\naddress = \"2001:db8::100\"\nprotocol = \"vrrp3\"\nid = 51\n{six}\n"
    )
}

#[test]
fn a_sync_group_needs_several_members_with_equal_preemption() {
    const EDGE: &str = "sync_group = \"edge\"";
    let hold = format!("mode = \"hold\"\n{EDGE}");
    let cluster = parse_cluster(&a_group(EDGE, &hold), "c").unwrap();
    assert!(cluster.vips.iter().all(|vip| vip.sync_group.as_deref() == Some("edge")));
    assert_eq!(parse_cluster(&to_toml(&cluster), "c").unwrap(), cluster);
    let wrong = |www: &str, six: &str| printed(&parse_cluster(&a_group(www, six), "c").unwrap_err());
    assert_eq!(
        wrong(EDGE, "mode = \"hold\""),
        "c:6:14: vip[www].sync_group: group edge has no other member; write `sync_group = \"edge\"` in another [[vip]] \
         too, or remove it here"
    );
    assert!(wrong(EDGE, &hold.replace("hold", "watch")).contains(
        "vip[six].sync_group: six is moved by another daemon, which does not know the group; remove it, or write \
         mode = \"hold\""
    ));
    assert!(wrong(EDGE, &format!("{hold}\npreempt = false")).contains(
        "vip[six].preempt: www and six of group edge have different values; write the same `preempt` in all of its [[vip]]: they \
         move together"
    ));
    assert!(
        wrong(EDGE, &format!("{hold}\npreempt_delay = \"3s\""))
            .contains("vip[six].preempt_delay: www and six")
    );
    assert!(wrong("sync_group = \"\"", &hold).contains("vip[www].sync_group"));
}

#[test]
fn at_deadline_needs_drain_deadline() {
    let wrong = |lines: &str| printed(&parse_cluster(&with(CLUSTER, "id = 51", lines), "c").unwrap_err());
    assert_eq!(
        wrong("id = 51\nat_deadline = \"keep\""),
        "c:6:15: vip[www].at_deadline: there is no deadline; add `drain_deadline = \"1h\"`, or remove it: connections go on \
         until they end"
    );
    assert!(
        wrong("id = 51\ndrain_deadline = \"1h\"\nat_deadline = \"wait\"")
            .contains("write one of \"close\", \"keep\"")
    );
    assert!(wrong("id = 51\ndrain_deadline = \"0s\"").contains("write a duration from 1s to 30days"));
}

#[test]
fn router_ids_are_unique_per_address_family() {
    let six = "[[vip]]\nname = \"six\"\naddresses = [\"fe80::100\", \"2001:db8::100\"]\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";
    let cluster = parse_cluster(&format!("{CLUSTER}{six}"), "c").unwrap();
    assert_eq!(cluster.vips[1].addresses.len(), 2);
}

#[test]
fn a_wildcard_listener_conflicts_with_all_others_on_its_port() {
    let service = "[[service]]\nname = \"all\"\nlisten = [\"0.0.0.0:80\"]\n\
                   [[service.server]]\nname = \"s1\"\naddress = \"10.1.0.11:8080\"\n";
    assert_eq!(
        followed_by(service),
        "c:15:11: service[all].listen: 0.0.0.0:80 overlaps 192.0.2.100:80 of service web; \
         a wildcard takes the whole port: write the addresses one by one"
    );
}

#[test]
fn a_service_without_servers_is_refused() {
    let service = "[[service]]\nname = \"none\"\nlisten = [\"192.0.2.100:81\"]\n";
    assert_eq!(
        followed_by(service),
        "c:13:1: service[none].server: the service has no servers; add each as [[service.server]] with name and address"
    );
}

#[test]
fn all_problems_are_reported_at_once_and_in_order() {
    let text = "[[vip]]\nid = 0\n[[service]]\nname = \"a b\"\nlisten = [\"x\"]\nblacklist = 3\n";
    let problems = parse_cluster(text, "c").unwrap_err();
    let keys: Vec<&str> = problems.iter().map(|problem| problem.key.as_str()).collect();
    assert_eq!(
        keys,
        [
            "vip[#1].name",
            "vip[#1].address",
            "vip[#1].id",
            "service[a b].server",
            "service[a b].name",
            "service[a b].listen",
            "service[a b].blacklist",
        ]
    );
}

#[test]
fn exceeded_limits_are_reported() {
    let problems = parse_cluster(&" ".repeat(TEXT_BYTES_MAX + 1), "c").unwrap_err();
    assert_eq!(
        printed(&problems),
        "c: the text has 8388609 bytes, and 8 MiB are the limit; split it over several clusters"
    );
    let tables = format!("a = [{}]", "{b.c.d=1},".repeat(200_000));
    assert!(printed(&parse_cluster(&tables, "c").unwrap_err()).contains("more than 600000 tables and lists"));
    assert!(parse_cluster(&format!("# {tables}"), "c").is_ok());
    let long = with(CLUSTER, "\"web\"", &format!("\"{}\"", "w".repeat(64)));
    assert!(printed(&parse_cluster(&long, "c").unwrap_err()).contains("has 64 bytes, and 63 is the limit"));
    let many = "[[vip]]\n".repeat(300);
    let problems = parse_cluster(&many, "c").unwrap_err();
    assert_eq!(problems.len(), PROBLEMS_MAX);
    assert_eq!(problems[0].what, "300 entries, and 255 is the limit");
    let carp = "[[vip]]\nname = \"a\"\naddress = \"192.0.2.1\"\nprotocol = \"carp\"\nid = 1\nmode = \"watch\"\n\
                password = \"12345678901234567890\"\ninterval = \"1500ms\"\n";
    assert_eq!(
        printed(&parse_cluster(carp, "c").unwrap_err()),
        "c:7:12: vip[a].password: the password has 20 bytes, not 1 to 19; use the same password as the other routers\n\
         c:8:12: vip[a].interval: 1s 500ms is not a multiple of 1s; round it; the protocol cannot express finer steps"
    );
}

#[test]
fn the_limits_of_all_sites_together_are_reported() {
    let sites = |count: usize, servers: usize| -> String {
        let servers: Vec<_> = (1..=servers).map(|port| format!("10.0.0.1:{port}")).collect();
        (0..count)
            .map(|n| format!("[[site]]\nnames = ['s{n}.example.org']\nservers = {servers:?}\n"))
            .collect()
    };
    for (text, message) in [
        (sites(20_001, 1), "20001 entries, and 20000 is the limit"),
        (sites(1001, 100), "the file has 100100 servers, and 100000 is the limit"),
    ] {
        let problems = printed(&parse_cluster(&text, "c").unwrap_err());
        assert!(problems.contains(message) && problems.lines().count() == 1, "{problems}");
    }
}

#[test]
fn a_message_never_carries_control_characters() {
    let problems = parse_cluster("\"a\\u001b[31m\" = 1\n", "c").unwrap_err();
    assert_eq!(
        printed(&problems),
        "c:1:1: a\\u{1b}[31m: unknown key; known here: vip, service, site, acl, defaults, dns, hook, acme, page"
    );
}

#[test]
fn invalid_signing_keys_are_reported_by_position_and_not_quoted() {
    let auth =
        |lines: &str| with(CLUSTER, "mode = \"hold\"", &format!("mode = \"hold\"\n[vip.auth]\n{lines}"));
    let wrong = |lines: &str| printed(&parse_cluster(&auth(lines), "c").unwrap_err());
    let good = "{ id = 1, file = \"/k\" }";
    assert!(
        wrong("").starts_with("c:7:1: vip[www].auth.keys: there is no key; write `keys = [{ id = 1, file")
    );
    assert_eq!(
        wrong("keys = [{ id = 1, key = \"tooshort\" }]"),
        "c:8:25: vip[www].auth.keys[#1].key: the key has 8 bytes, not 32 to 64; `openssl rand -hex 32` \
         generates a key; write it after `hex:`"
    );
    let digits = "0123456789abcdef".repeat(8);
    let bare = wrong(&format!("keys = [{{ id = 1, key = \"{digits}\" }}]"));
    assert!(bare.contains("128 bytes, not 32 to 64 (`hex:` may be missing before the digits)"), "{bare}");
    let odd = wrong("keys = [{ id = 1, key = \"hex:xyz\" }]");
    assert!(odd.contains("not made of pairs of hexadecimal digits") && !odd.contains("xyz"), "{odd}");
    assert_eq!(
        wrong(&format!("send = 1\nkeys = [{good}, {good}]")),
        "c:9:41: vip[www].auth.keys[#2].id: two keys have the id 1; give each key its own id, 1 to 255"
    );
    assert_eq!(
        wrong("keys = [{ id = 1, file = \"/a\" }, { id = 2, file = \"/b\" }]"),
        "c:7:1: vip[www].auth.send: there are several keys, and none is selected for signing; add `send = 1`, \
         with the id of one of them"
    );
    assert_eq!(
        wrong(&format!("send = 3\nkeys = [{good}]")),
        "c:8:8: vip[www].auth.send: there is no key 3; write the id of one of the `keys`; all nodes must have a \
         key before it is used for signing"
    );
    assert!(wrong("keys = [{ id = 1 }]").contains("neither `file` nor `key` is set; write one of them"));
    assert!(wrong("keys = [{ id = 0, file = \"/k\" }]").contains("key 0 is out of range"));
    assert!(wrong(&format!("mode = \"on\"\nkeys = [{good}]")).contains("receive-only"));
    assert!(wrong(&format!("time_window = \"301s\"\nkeys = [{good}]")).contains("auth.time_window"));
    assert!(
        wrong(&format!("time_window = \"1500ms\"\nkeys = [{good}]"))
            .contains("not a whole number of seconds")
    );
    assert!(
        wrong(&format!("anti_replay = \"monotonic\"\ntime_window = \"5s\"\nkeys = [{good}]"))
            .contains("monotonic replay protection has no time window")
    );
    let with_protocol = |protocol: &str| {
        let text = auth(&format!("keys = [{good}]"));
        printed(&parse_cluster(&with(&text, "protocol = \"vrrp3\"", protocol), "c").unwrap_err())
    };
    assert!(
        with_protocol("protocol = \"carp\"\npassword = \"secret\"")
            .contains("signing keys are for VRRP only; remove it; `password` is CARP's key")
    );
    assert!(with_protocol("protocol = \"vrrp2\"\npassword = \"secret\"").contains("[vip.auth] is set too"));
}

#[test]
fn a_virtual_mac_needs_hold_mode() {
    let wrong = |lines: &str| {
        printed(&parse_cluster(&with(CLUSTER, "id = 51", &format!("id = 51\n{lines}")), "c").unwrap_err())
    };
    assert_eq!(
        wrong("virtual_mac = 1"),
        "c:6:15: vip[www].virtual_mac: expected true or false, not an integer; write true or false, without quotes"
    );
    let watched = with(CLUSTER, "mode = \"hold\"", "mode = \"watch\"\nvirtual_mac = true");
    let told = printed(&parse_cluster(&watched, "c").unwrap_err());
    let end = "vip[www].virtual_mac: the other daemon moves the address, and manages any virtual MAC; \
               remove it, or write mode = \"hold\"";
    assert!(told.ends_with(end), "{told}");
}

#[test]
fn the_limits_of_a_site_have_their_own_remedies() {
    let site = |names: usize, more: &str| {
        let names: Vec<_> = (0..names).map(|number| format!("n{number}.example.org")).collect();
        parse_cluster(&format!("[[site]]\nnames = {names:?}\nservers = ['127.0.0.1:1']\n{more}"), "c")
    };
    let own = "tls = { certificate = '/etc/cygnet/all.pem' }\n";
    let redirects = |count: usize| -> String {
        (0..count).map(|number| format!("[[site.rule]]\npath_is = '/{number}'\nredirect = '/'\n")).collect()
    };
    assert!(site(1000, &format!("{own}{}", redirects(10_000))).is_ok());
    for (refused, expected) in [
        (site(26, ""), "takes at most 25; divide the names among several sites"),
        (site(1001, own), "1000 is the limit; use a pattern"),
        (site(1, &redirects(10_001)), "10000 is the limit; join those with the same effect"),
        (site(1, &(redirects(9000) + &redirects(1))), "rule 1 matches all requests of this rule"),
    ] {
        let printed = printed(&refused.unwrap_err());
        assert!(printed.contains(expected), "{printed}");
    }
}
