//! Common mistakes in a first configuration get the right remedy.

use super::*;

fn cluster_problems(text: &str) -> String {
    printed(&parse_cluster(text, "c").unwrap_err())
}

#[test]
fn protocol_and_mode_may_be_omitted() {
    let spelled = parse_cluster(CLUSTER, "c").unwrap();
    let without_protocol = with(CLUSTER, "protocol = \"vrrp3\"\n", "");
    let without_mode = with(CLUSTER, "mode = \"hold\"\n", "");
    for text in [&without_protocol, &without_mode] {
        assert_eq!(parse_cluster(text, "c").unwrap(), spelled);
    }
    let problems = cluster_problems(&with(&without_protocol, "id = 51", "id = 51\npassword = 'x'"));
    assert!(
        problems.ends_with("has no password; remove it, or write protocol = \"vrrp2\" or \"carp\""),
        "{problems}"
    );
}

#[test]
fn a_key_in_the_wrong_table_of_the_node_file_is_directed_to_the_right_one() {
    let top = "it belongs at the top of the file: move it above the first table";
    for (after, line, remedy) in [
        ("insecure = true", "interface = 'eth0'", top),
        ("id = 2", "priority = 150", top),
        ("id = 2", "insecure = true", "it belongs in [cluster]: move it up, directly below that line"),
        ("interface = \"eth0\"", "witness = true", "it belongs in [cluster] or [[cluster.member]]"),
        ("interface = \"eth0\"", "[[service]]", "it belongs in the cluster file"),
        ("insecure = true", "preempt = true", "it belongs in [[vip]] of the cluster file"),
    ] {
        let problems =
            printed(&parse_node(&with(NODE, after, &format!("{after}\n{line}")), "n").unwrap_err());
        assert!(problems.ends_with(&format!("unknown key; {remedy}")), "{line}: {problems}");
    }
}

#[test]
fn a_key_in_the_wrong_table_of_the_cluster_file_is_directed_to_the_right_one() {
    let site = "[[site]]\nnames = ['a.test']\nlisten = ['10.0.0.1:8443']\nservers = ['10.1.0.1:80']";
    let cluster = format!("{CLUSTER}{site}\n[site.check]\ntype = 'tcp'\n");
    for (after, line, remedy) in [
        ("name = \"s1\"", "sticky = '1h'", "it belongs in [[service]]: move it up, directly below that line"),
        ("type = 'tcp'", "sticky = '1h'", "it belongs in [[site]]: move it up, directly below that line"),
        ("name = \"web\"", "weight = 2", "it belongs in [[service.server]]"),
        ("names = ['a.test']", "rise = 2", "it belongs in [site.check]"),
        ("id = 51", "sticky = '1h'", "it belongs in [[service]] or [[site]]"),
        ("name = \"web\"", "preempt = true", "it belongs in [[vip]]"),
        ("id = 51", "priority = 150", "it belongs in the node file"),
        ("id = 51", "state_dir = '/a'", "it belongs in the node file"),
    ] {
        let problems = cluster_problems(&with(&cluster, after, &format!("{after}\n{line}")));
        assert!(problems.ends_with(&format!("unknown key; {remedy}")), "{line}: {problems}");
    }
}

#[test]
fn a_site_on_the_port_of_a_service_names_the_ways_out() {
    let conflict =
        "and cannot share a port with sites; rewrite web as a [[site]], or give it another port or address";
    for (service, keys, more) in [
        (
            "192.0.2.100:80",
            "",
            "; or write redirect_listen = [] in this site, which then has no redirect from HTTP",
        ),
        ("0.0.0.0:443", "", "; or name the addresses of this site with `listen`"),
        ("192.0.2.100:80", "tls = false", "; or name the addresses of this site with `listen`"),
        ("192.0.2.100:8443", "listen = ['192.0.2.100:8443']", ""),
    ] {
        let cluster = with(CLUSTER, "192.0.2.100:80", service);
        let problems = cluster_problems(&format!(
            "{cluster}[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\n{keys}"
        ));
        assert!(
            problems.ends_with(&format!("service web already listens on {service}, {conflict}{more}")),
            "{problems}"
        );
    }
    let site = "[[site]]\nnames = ['a.test']\nservers = ['10.1.0.1:80']\nredirect_listen = []";
    assert!(parse_cluster(&format!("{CLUSTER}{site}"), "c").is_ok());
}

#[test]
fn the_file_of_another_balancer_is_directed_to_the_importer() {
    for (text, program) in [
        ("global\n  daemon\ndefaults\n  mode http\nfrontend www\n  bind :80\n", "HAProxy"),
        ("# mine\r\nlisten www\r\n  bind :80\r\n", "HAProxy"),
        ("user www-data;\nworker_processes auto;\nevents {\n}\n", "nginx"),
        ("server {\n  listen 80;\n}\n", "nginx"),
        ("! Configuration File for keepalived\nvrrp_instance www {\n  state MASTER\n}\n", "keepalived"),
        ("iface eth0 inet static\n  ucarp-vid 1\n", "ucarp"),
    ] {
        let expected =
            format!(" this is a configuration of {program}, not TOML; `cygnet config import` translates it");
        for problems in [cluster_problems(text), printed(&parse_node(text, "n").unwrap_err())] {
            assert!(problems.ends_with(&expected) && problems.lines().count() == 1, "{problems}");
        }
    }
}
