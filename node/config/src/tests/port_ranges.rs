//! Ranges in `listen`, and servers with the port `*`.

use super::{printed, reported};
use crate::losses::losses;
use crate::model::{Algorithm, ClusterConfig};
use crate::{diff, parse_cluster, to_toml};

const VIP: &str = "[[vip]]\nname = 'www'\nid = 1\naddress = '10.0.0.100'\n";
const FTP: &str = "'10.0.0.100:21', '10.0.0.100:30000-30999'";

fn service(name: &str, listen: &str, keys: &str) -> String {
    let servers = if keys.contains("server") { "" } else { "servers = ['10.1.0.11:*', '10.1.0.12:*']" };
    format!("[[service]]\nname = '{name}'\nlisten = [{listen}]\n{servers}\n{keys}\n")
}

fn ftp(listen: &str, keys: &str) -> String {
    format!("{VIP}{}", service("ftp", listen, keys))
}

fn parsed(text: &str) -> ClusterConfig {
    parse_cluster(text, "c").unwrap_or_else(|problems| panic!("{}", printed(&problems)))
}

#[test]
fn ranges_and_same_ports_are_printed_as_they_were_written() {
    let servers = "servers = ['10.1.0.11:*', '[fd00::11]:*', 'ftp.test:*', '10.1.0.12:2121']";
    let cluster = parsed(&ftp(FTP, &format!("{servers}\nemergency.address = '10.1.0.9:*'")));
    let servers = &cluster.services[0].servers;
    let shown: Vec<_> =
        servers.iter().map(|it| format!("{} {} {}", it.name, it.shown_address(), it.address)).collect();
    let expected = [
        "10.1.0.11 10.1.0.11:* 10.1.0.11:21",
        "10.1.0.12-2121 10.1.0.12:2121 10.1.0.12:2121",
        "fd00--11 [fd00::11]:* [fd00::11]:21",
        "ftp.test ftp.test:* ftp.test:21",
    ];
    assert_eq!(shown, expected);
    let text = to_toml(&cluster);
    assert!(text.contains("10.0.0.100:30000-30999") && text.contains("10.1.0.9:*"), "{text}");
    assert_eq!(parsed(&text), cluster);
    assert_eq!(parsed(&ftp("'10.0.0.100:21-21'", "")), parsed(&ftp("'10.0.0.100:21'", "")));
}

#[test]
fn declared_data_ports_do_not_depend_on_the_order_of_listen() {
    for listen in [
        "'10.0.0.100:21', '10.0.0.100:990', '10.0.0.100:30000-30999'",
        "'10.0.0.100:30000-30999', '10.0.0.100:21', '10.0.0.100:990'",
    ] {
        let service = with_data_ports(listen, "data_ports = ['30000-30999']").unwrap().services.remove(0);
        assert_eq!(
            [21, 990, 30000, 30999].map(|port| service.has_data_port(port)),
            [false, false, true, true]
        );
        assert_eq!(service.servers[0].address.inet().unwrap().port(), 21);
    }
    for (declared, control_port) in [("[]", 5000), ("[5000, '5001-5002']", 5003), ("'1-65535'", 5000)] {
        let cluster = with_data_ports("'10.0.0.100:5000-5003'", &format!("data_ports = {declared}")).unwrap();
        assert_eq!(cluster.services[0].control_port(), Some(control_port), "{declared}");
    }
}

#[test]
fn wrong_data_ports_are_refused_with_the_cause() {
    for (declared, cause) in [
        ("['3000-3099']", "does not listen on 3000-3099"),
        ("['10.0.0.100:30000-30999']", "without an address"),
        ("['30999-30000']", "neither a port nor a range"),
    ] {
        let problems = with_data_ports(FTP, &format!("data_ports = {declared}")).unwrap_err();
        assert!(problems[0].to_string().contains(cause), "{problems:?}");
    }
}

fn with_data_ports(listen: &str, keys: &str) -> Result<ClusterConfig, Vec<crate::Problem>> {
    let text = format!("[[service]]\nname = 'a'\nlisten = [{listen}]\nservers = ['10.1.0.11:*']\n{keys}");
    parse_cluster(&text, "c")
}

#[test]
fn without_the_key_only_ranges_are_data_ports() {
    let data_ports = |listen: &str, keys: &str| {
        let service = parsed(&ftp(listen, keys)).services.remove(0);
        [21, 30000, 30001].map(|port| service.is_data_port(&service.servers[0], port))
    };
    assert_eq!(data_ports(FTP, ""), [false, true, true]);
    assert_eq!(data_ports("'10.0.0.100:30000-30999', '10.0.0.100:21'", ""), [false, true, true]);
    assert_eq!(data_ports("'10.0.0.100:21', '10.0.0.100:30000', '10.0.0.100:30001'", ""), [false; 3]);
    assert_eq!(data_ports(FTP, "servers = ['10.1.0.11:21']"), [false; 3]);
}

#[test]
fn wrong_ranges_are_refused_with_a_remedy() {
    let second = |listen: &str| ftp(FTP, "") + &service("other", listen, "");
    let site = |keys: &str| format!("{VIP}[[site]]\nnames = ['a.test']\ntls = false\n{keys}");
    let routed = service("front", "'10.0.0.100:443'", "route = [{ names = ['a.test'], service = 'ftp' }]");
    for (text, message) in [
        (ftp("'10.0.0.100:90-80'", ""), "write \"10.0.0.100:80-90\""),
        (ftp("'10.0.0.100:0-80'", ""), "no range of ports from 1 to 65535"),
        (ftp("'10.0.0.100:80-65536'", ""), "no range of ports from 1 to 65535"),
        (ftp("'10.0.0.100:80-'", ""), "no range of ports from 1 to 65535"),
        (ftp("'10.0.0.100:*'", ""), "only a server can have `*`"),
        (ftp("'10.0.0.100:1-2049'", ""), "a virtual address with forward = \"kernel\""),
        (second("'10.0.0.100:40000-41048'"), "1049 ports and earlier ranges have 1000"),
        (second("'10.0.0.100:30999'"), "overlaps 10.0.0.100:30000-30999 of service ftp"),
        (second("'0.0.0.0:29999-30000'"), "overlaps 10.0.0.100:30000-30999 of service ftp"),
        (second("'10.0.0.100:20-22'"), "overlaps 10.0.0.100:21 of service ftp"),
        (ftp(FTP, "") + "[page]\nlisten = ['0.0.0.0:30500']", "give the page a port of its own"),
        (ftp(FTP, "servers = ['10.0.0.100:30500']"), "would loop"),
        (ftp(FTP, "servers = ['10.0.0.100:*']"), "would loop"),
        (ftp(FTP, "servers = ['10.1.0.11:30000-30999']"), "a server can have `*` instead"),
        (ftp(FTP, "servers = ['10.1.0.11:*', '10.1.0.11:21']"), "listed twice"),
        (ftp(FTP, "servers = ['_ftp._tcp.a.test:*']"), "neither the address nor the host name"),
        (ftp(FTP, "idlers = 1"), "remove `idlers`"),
        (ftp(FTP, "http.balance = 'request'"), "balance = \"connection\""),
        (ftp("'10.0.0.100:21', '/run/ftp'", ""), "clients of a Unix socket use no port"),
        (ftp(FTP, "") + &routed, "leads clients of other ports"),
        (ftp(FTP, "forward = 'kernel'\ndirect_return = true\nservers = ['10.1.0.11:21']"), "or `*`"),
        (site("listen = ['10.0.0.100:80-81']\nservers = ['10.1.0.11:80']"), "a site cannot have"),
        (site("servers = ['10.1.0.11:*']"), "cannot have the port `*`"),
        (site("rule = [{ path = '/a', servers = ['10.1.0.11:*'] }]"), "cannot have the port `*`"),
    ] {
        let problems = printed(&parse_cluster(&text, "c").err().unwrap_or_default());
        assert!(problems.contains(message), "{text}\n{problems}");
    }
    parsed(&second("'10.0.0.100:31000-32047'"));
    parsed(&(ftp(FTP, "") + &service("udp", FTP, "transport = 'udp'")));
    parsed(&ftp("'10.0.0.100:1-65535'", "forward = 'kernel'\ndirect_return = true"));
}

#[test]
fn a_change_names_ranges_and_not_their_ports() {
    let before = parsed(&ftp(FTP, ""));
    let lost = |listen: &str| losses(&before, &parsed(&ftp(listen, "")));
    assert_eq!(lost("'10.0.0.100:20-22', '0.0.0.0:29500-31000'"), [""; 0]);
    assert_eq!(
        lost("'10.0.0.100:30000-30099', '10.0.0.100:30500'"),
        ["10.0.0.100:21", "10.0.0.100:30100-30499", "10.0.0.100:30501-30999"]
    );
    let after = parsed(&ftp("'10.0.0.100:21', '10.0.0.100:30000-31999'", ""));
    let changes = format!("{:?}", diff::diff(&before, &after));
    assert!(changes.contains("30000-31999") && changes.len() < 1000, "{changes}");
}

#[test]
fn a_client_keeps_one_server_across_its_ports_by_default() {
    let by_address = Algorithm::SourceHash { with_port: false };
    let two = "'10.0.0.100:21', '10.0.0.100:20'";
    for (text, algorithm) in [
        (ftp(FTP, ""), by_address),
        (ftp(FTP, "transport = 'udp'"), by_address),
        (ftp(FTP, "forward = 'kernel'"), by_address),
        (ftp(two, "data_ports = [20]"), by_address),
        (ftp(two, ""), Algorithm::RoundRobin),
        (ftp(two, "forward = 'kernel'"), Algorithm::SourceHash { with_port: true }),
        (ftp(FTP, "servers = ['10.1.0.11:21']"), Algorithm::RoundRobin),
        (ftp(FTP, "algorithm = 'round-robin'"), Algorithm::RoundRobin),
        (ftp(FTP, "") + "[defaults.service]\nalgorithm = 'priority'", Algorithm::Priority),
    ] {
        let cluster = parsed(&text);
        assert_eq!(cluster.services[0].algorithm, algorithm, "{text}");
        assert_eq!(parsed(&to_toml(&cluster)), cluster, "{text}");
    }
}

#[test]
fn a_service_that_may_split_a_client_gets_a_warning() {
    for (keys, warns) in [
        ("", false),
        ("forward = 'kernel'", false),
        ("algorithm = 'round-robin'", true),
        ("algorithm = 'round-robin'\ndata_ports = []", false),
        ("algorithm = 'priority'", true),
        ("algorithm = 'source-hash'", false),
        ("algorithm = 'round-robin'\nsticky = '1h'", false),
        ("servers = ['10.1.0.11:*']", false),
        ("servers = ['10.1.0.11:21', '10.1.0.12:21']", false),
    ] {
        let warnings = printed(&reported(&parsed(&ftp(FTP, keys))));
        assert_eq!(warnings.contains("another server on each port"), warns, "{keys}: {warnings}");
    }
}

#[test]
fn a_wildcard_among_the_ephemeral_ports_gets_a_warning() {
    for (listen, warns) in
        [("0.0.0.0:32000-32768", true), ("0.0.0.0:32000-32767", false), ("10.0.0.100:40000-40999", false)]
    {
        let warnings = printed(&reported(&parsed(&ftp(&format!("'{listen}'"), ""))));
        assert_eq!(warnings.contains("ip_local_reserved_ports"), warns, "{listen}");
    }
}

#[test]
fn a_connection_to_a_data_port_belongs_to_the_server_with_the_first_port() {
    let service = parsed(&ftp(FTP, "servers = ['10.1.0.11:*', '10.1.0.12:30005']")).services.remove(0);
    let server = |listen, reached: &str| service.server_address(listen, reached.parse().unwrap()).to_string();
    assert_eq!(server(30005, "10.1.0.11:30005"), "10.1.0.11:21");
    assert_eq!(server(30005, "10.1.0.12:30005"), "10.1.0.12:30005");
    assert_eq!(server(30005, "10.1.0.13:2121"), "10.1.0.13:2121");
}
