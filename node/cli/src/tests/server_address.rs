//! Commands that name a server by its address and port.

use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::types::servers::ServerView;

use super::fake::server;
use super::{Exit, Served, run};

/// Three services on one machine, of which two share a port.
fn served() -> Served {
    let served = Served::start();
    let at = |service: &str, name: &str, address: &str| ServerView {
        service: service.into(),
        address: address.into(),
        connections: 0,
        ..server(name, 1)
    };
    served.node.world().servers = vec![
        ServerView { host: Some("app.example.org".into()), ..at("web", "s1", "10.0.0.11:8080") },
        at("web", "s2", "10.0.0.12:8080"),
        at("shop", "t1", "10.0.0.11:8080"),
        at("shop", "s1", "[fd00::12]:8080"),
        at("db", "s1", "10.0.0.11:5432"),
        at("db", "10.0.0.11", "/run/db.sock"),
    ];
    served
}

fn drained(served: &Served) -> Vec<String> {
    let world = served.node.world();
    let drained = world.servers.iter().filter(|server| server.admin == Admin::Drain);
    drained.map(|server| format!("{} {}", server.service, server.name)).collect()
}

#[test]
fn an_address_drains_and_restores_exactly_the_servers_that_have_it() {
    for (words, expected) in [
        (&["10.0.0.11:8080"][..], &["web s1", "shop t1"][..]),
        (&["shop", "10.0.0.11:8080"], &["shop t1"]),
        (&["shop", "10.0.0.11"], &["shop t1"]),
        (&["[fd00:0::12]:8080"], &["shop s1"]),
        (&["app.example.org:8080"], &["web s1"]),
        (&["/run/db.sock"], &["db 10.0.0.11"]),
        (&["db", "10.0.0.11"], &["db 10.0.0.11"]),
    ] {
        let served = served();
        assert_eq!(run(&served, &[&["server", "drain", "--dry-run"], words].concat()).exit, Exit::Differs);
        assert!(drained(&served).is_empty());
        let ran = run(&served, &[&["server", "drain"], words].concat());
        assert_eq!(ran.exit, Exit::Ok, "{words:?}: {}", ran.err);
        assert_eq!(drained(&served), expected, "{words:?}");
        assert_eq!(run(&served, &[&["server", "ready"], words].concat()).exit, Exit::Ok);
        assert!(drained(&served).is_empty());
    }
}

#[test]
fn a_drain_by_address_waits_for_its_own_servers_only() {
    let served = served();
    served.node.world().servers[4].connections = 3;
    let ran = run(&served, &["server", "drain", "10.0.0.11:8080", "--wait", "5s"]);
    let said = "10.0.0.11:8080 is drained: web s1, shop t1\n10.0.0.11:8080 is idle: no connection is left on any node\n";
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, said));
    served.node.world().servers[2].connections = 1;
    assert_eq!(run(&served, &["server", "drain", "10.0.0.11:8080", "--wait=0"]).exit, Exit::TimedOut);
}

#[test]
fn a_wrong_port_a_machines_option_and_the_last_server_drain_nothing() {
    let served = served();
    served.node.world().servers.remove(1);
    for (words, exit, cause) in [
        (&["10.0.0.11:8081"][..], Exit::Error, "no server has the address 10.0.0.11:8081"),
        (&["db", "10.0.0.11:8080"], Exit::Error, "no server of service db has"),
        (&["10.0.0.11:8080", "--move"], Exit::Usage, "for a whole machine"),
        (&["10.0.0.11:8080"], Exit::Refused, "the last usable server of web:"),
    ] {
        let ran = run(&served, &[&["server", "drain"], words].concat());
        assert!(ran.exit == exit && ran.err.contains(cause), "{words:?}: {}", ran.err);
    }
    assert!(drained(&served).is_empty());
}

#[test]
fn several_servers_are_set_together() {
    for (words, expected) in [
        (&["shop", "t1", "s1", "t1"][..], &["shop t1", "shop s1"][..]),
        (&["db", "10.0.0.11:5432", "10.0.0.11"], &["db s1", "db 10.0.0.11"]),
        (&["10.0.0.12:8080", "/run/db.sock"], &["web s2", "db 10.0.0.11"]),
    ] {
        let served = served();
        let set =
            |verb: &str, option: &str| run(&served, &[&["server", verb, "--yes", option], words].concat());
        assert_eq!(set("drain", "--dry-run").exit, Exit::Differs);
        assert!(drained(&served).is_empty());
        let ran = set("drain", "--json");
        assert_eq!(ran.exit, Exit::Ok, "{words:?}: {}", ran.err);
        let result: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
        assert_eq!(result["servers"].as_array().unwrap().len(), 2);
        assert_eq!(drained(&served), expected);
        assert_eq!(set("ready", "--json").exit, Exit::Ok);
        assert!(drained(&served).is_empty());
    }
}

#[test]
fn a_wrong_name_or_the_loss_of_a_service_drains_none_of_several() {
    let served = served();
    for (words, exit, cause) in [
        (&["web", "s1", "s9"][..], Exit::Error, "s9"),
        (&["10.0.0.12:8080", "10.0.0.12:1"], Exit::Error, "no server has the address 10.0.0.12:1"),
        (&["web", "s1", "s2", "--move"], Exit::Usage, "for a whole machine"),
        (&["web", "s1", "s2"], Exit::Refused, "the last usable servers of web:"),
    ] {
        let ran = run(&served, &[&["server", "drain"], words].concat());
        assert!(ran.exit == exit && ran.err.contains(cause), "{words:?}: {}", ran.err);
    }
    assert!(drained(&served).is_empty());

    served.node.world().servers.iter_mut().for_each(|server| server.idle = true);
    served.node.world().servers[1].connections = 1;
    assert_eq!(run(&served, &["server", "drain", "web", "s1", "s2", "--wait=0"]).exit, Exit::TimedOut);
    assert_eq!(drained(&served), ["web s1", "web s2"]);
}

#[test]
fn connections_are_selected_by_an_address_only_if_names_can_say_the_same() {
    let served = Served::start();
    let address = served.node.world().servers[0].address.clone();
    let close = |server: &str| run(&served, &["connections", "close", "--dry-run", "--server", server]);
    let (by_name, by_address) = (close("s1"), close(&address));
    assert_eq!((by_address.exit, by_address.out), (Exit::Differs, by_name.out));

    let ran = run(&self::served(), &["connections", "close", "--server", "10.0.0.11:8080", "-y"]);
    assert!(
        ran.exit == Exit::Usage && ran.err.contains("web s1") && ran.err.contains("shop t1"),
        "{}",
        ran.err
    );
}

/// 200 sites, each with the same two servers.
fn many_sites() -> Served {
    let served = Served::start();
    let of_site = |site: usize| {
        [("s1", 11), ("s2", 12)]
            .map(|(name, last)| ServerView { service: format!("site{site}"), ..server(name, last) })
    };
    served.node.world().servers = (0..200).flat_map(of_site).collect();
    served
}

#[test]
fn a_command_about_one_site_has_no_other_one_described() {
    for words in
        ["list --service site7", "drain site7 s1", "drain site7 10.1.0.11:8080", "ready site7 s1 --wait"]
    {
        let served = many_sites();
        let ran = run(&served, &Vec::from_iter(["server"].into_iter().chain(words.split(' '))));
        assert_eq!(ran.exit, Exit::Ok, "{words}: {}", ran.err);
        assert!(served.node.world().servers_described < 20, "{words}");
    }
}

#[test]
fn an_address_in_many_sites_is_drained_by_one_request() {
    let served = many_sites();
    assert_eq!(run(&served, &["server", "drain", "10.1.0.11:8080"]).exit, Exit::Ok);
    assert_eq!(drained(&served).len(), 200);
    let world = served.node.world();
    assert!(world.servers_described <= 3 * world.servers.len());
    let commands = Vec::from_iter(world.commands.after(0).into_iter().map(|event| event.what));
    assert_eq!(commands, ["cygnet server drain site0 s1, site1 s1, site2 s1 and 197 more: done"]);
}

#[test]
fn an_unknown_service_is_refused_with_those_that_exist() {
    for words in [["drain", "webb", "s1"], ["ready", "webb", "s1"], ["list", "--service", "webb"]] {
        let ran = run(&served(), &[&["server"], &words[..]].concat());
        assert!(
            ran.err.contains("no service webb") && ran.err.contains("web, shop, db"),
            "{words:?}: {}",
            ran.err
        );
    }
}
