//! Whole nodes, the built program, on the loopback interface and without holding virtual addresses.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::Duration;

use crate::node::{Node, Servers, until};

#[test]
fn a_node_serves_drains_and_restores_its_state_after_a_stop_and_a_kill() {
    let servers = Servers::start(["s1", "s2"]);
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    node.apply(&node.service(&servers));
    assert_eq!(node.answers(4), ["s1", "s2"]);

    let drained = node.cygnet(&["server", "drain", "web", "s1", "--yes"]);
    assert!(drained.ok(), "{drained:?}");
    assert_eq!(node.answers(6), ["s2"], "from the moment that the command has returned");

    assert!(node.terminate().success(), "{}", node.log());
    assert!(!node.api().exists(), "the socket is gone");
    node.start();
    until("it serves again", || node.ask().is_ok());
    assert_eq!(node.answers(6), ["s2"], "the drain is still there");
    assert_eq!(node.cygnet(&["config", "show"]).out, node.service(&servers));

    node.kill();
    assert!(node.api().exists(), "left behind");
    node.start();
    until("it serves again", || node.ask().is_ok());
    assert!(node.cygnet(&["server", "ready", "web", "s1"]).ok());
    assert_eq!(node.answers(4), ["s1", "s2"]);
    assert!(node.cygnet(&["events"]).out.contains("this node can hold"));
}

#[test]
fn a_node_at_rest_without_kernel_services_needs_only_its_two_control_threads() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    node.apply(&node.service(&servers));
    let tasks = format!("/proc/{}/task", node.processes()[0]);
    // The scheduler's figures of a thread change whenever it runs.
    let figures = || -> BTreeMap<_, _> {
        let threads = fs::read_dir(&tasks).unwrap().flatten().map(|entry| entry.path());
        threads
            .filter(|path| fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim() == "control"))
            .filter_map(|path| Some((fs::read_to_string(path.join("schedstat")).ok()?, path)))
            .map(|(figures, path)| (path, figures))
            .collect()
    };
    // Two tasks use a blocking thread every 2 s each, so there may be no whole second without one.
    until("only two of them run for half a second", || {
        let before = figures();
        thread::sleep(Duration::from_millis(500));
        let ran = figures().into_iter().filter(|(path, now)| before.get(path) != Some(now));
        matches!(ran.count(), 1 | 2)
    });
}

#[test]
fn a_stop_during_startup_exits_cleanly() {
    let mut node = Node::new("");
    node.spawn();
    // As early as can be seen from outside: the socket is bound before the log is opened.
    until("the socket is there", || node.api().exists());
    assert!(node.terminate().success(), "{}", node.log());
    assert!(!node.api().exists());
}

#[test]
fn a_port_in_use_is_reported_and_bound_when_it_is_free() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("source = \"127.0.0.1\"");
    node.start();
    let taken = TcpListener::bind(node.listen()).unwrap();
    node.force_apply(&node.service(&servers));
    let status = node.cygnet(&["status"]).out;
    assert!(status.starts_with("DOWN"), "{status}");
    assert!(
        status.contains("service web: cannot listen on") && status.contains("no service can listen"),
        "{status}"
    );
    drop(taken);
    until("it serves", || node.ask().is_ok());
    let events = node.cygnet(&["events"]).out;
    assert_eq!(events.matches("cannot listen on").count(), 1, "told once: {events}");
    assert!(events.contains(&format!("listens on {} now", node.listen())), "{events}");
}

#[test]
fn a_second_node_on_the_same_socket_is_refused() {
    let mut node = Node::new("");
    node.start();
    let refused = node.second();
    let why = format!(
        "error: another process listens on {}; stop it, or give this node another socket with `api`\n",
        node.api().display()
    );
    assert_eq!((refused.code, &*refused.err), (Some(1), &*why));
    assert!(node.cygnet(&["status"]).ok(), "the first one is not disturbed");
}

#[test]
fn a_source_that_is_a_virtual_address_is_refused_when_applied_and_when_started() {
    let text = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"watch\"\n";
    let why = "source: \"192.0.2.100\" is virtual (vip www): a failover would break \
               every connection to the servers; write this node's own address, or \"auto\"";

    let mut fixed = Node::new("interface = \"lo\"\nsource = \"192.0.2.100\"");
    fixed.start();
    let refused = fixed.try_apply(text);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains(why), "{refused:?}");

    let mut node = Node::new("interface = \"lo\"");
    node.start();
    node.apply(text);
    assert!(node.terminate().success(), "{}", node.log());
    node.write("interface = \"lo\"\nsource = \"192.0.2.100\"");
    let refused = node.second();
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.ends_with(&format!("error: node: {why}\n")), "{refused:?}");
    assert!(!node.api().exists(), "nothing stays behind");
    node.write("interface = \"lo\"");
    node.start();
    assert_eq!(node.cygnet(&["config", "show"]).out, text);
}

#[test]
fn a_witness_votes_carries_no_traffic_and_reports_no_problems() {
    let servers = Servers::start(["s1"]);
    // The balancer may not reach the server either, for it has no such source; the witness does not care.
    let [mut balancer, mut witness] =
        Node::cluster([("lb1", "source = \"192.0.2.1\""), ("witness", "source = \"192.0.2.1\"")]);
    balancer.spawn();
    witness.spawn();
    balancer.decides();
    let text = balancer.service(&servers);
    balancer.apply(&text);
    until("the balancer misses its source", || {
        balancer.cygnet(&["events"]).out.contains("no source address")
    });
    until("the witness has it", || witness.cygnet(&["config", "show"]).out == text);
    let list = witness.cygnet(&["server", "list"]);
    assert_eq!(list.code, Some(1), "{list:?}");
    assert!(
        list.err.contains(
            "this node is a witness and carries no traffic
  run the command on a node with traffic"
        ),
        "{list:?}"
    );
    let events = witness.cygnet(&["events"]).out;
    assert!(!events.contains("source") && !events.contains("alert"), "{events}");
    assert!(witness.terminate().success(), "{}", witness.log());
}

#[test]
fn a_node_keeps_its_old_version_across_a_restart_and_still_applies_drains() {
    // A configuration that lb2 cannot run, because it has no interface for the virtual address.
    const BAD_FOR_LB2: &str = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"watch\"\n";
    let servers = Servers::start(["s1", "s2"]);
    let [mut one, mut two, mut witness] = Node::cluster([
        ("lb1", "interface = \"lo\"\nsource = \"127.0.0.1\""),
        ("lb2", "source = \"127.0.0.1\""),
        ("witness", ""),
    ]);
    for node in [&mut one, &mut two, &mut witness] {
        node.spawn();
    }
    two.decides();
    let good = two.service(&servers);
    one.decides();
    one.apply(&good);
    until("both run it", || two.cygnet(&["events"]).out.contains("configuration v1 runs"));
    // The stopped node does not see the next version, and cannot object.
    assert!(two.terminate().success(), "{}", two.log());
    let bad = format!("{good}{BAD_FOR_LB2}");
    until("the others agree without it", || one.try_apply(&bad).ok());
    two.spawn();
    until("it is refused", || two.cygnet(&["status"]).out.contains("config v2 does not run here"));
    let goes_on = |two: &Node| {
        let told = || two.cygnet(&["events"]).out.contains("configuration v2 does not run here; v1 goes on");
        let runs = || two.cygnet(&["status"]).out.contains("config=v1 behind v2");
        until("the old one goes on", || told() && runs());
    };
    goes_on(&two);
    // Now the version that it cannot run is in its own log.
    assert!(two.terminate().success(), "{}", two.log());
    two.spawn();
    goes_on(&two);
    let upgraded = two.cygnet(&["upgrade"]);
    assert!(upgraded.ok(), "{upgraded:?} {}", two.log());
    goes_on(&two);

    assert!(one.cygnet(&["server", "drain", "web", "s1", "--yes"]).ok());
    until("the drain comes through", || two.cygnet(&["server", "list"]).out.contains("drain"));
    let events = two.cygnet(&["events"]).out;
    assert_eq!(events.matches("configuration v2 does not run here").count(), 1, "told once: {events}");

    one.apply(&good);
    until("the next version runs", || two.cygnet(&["events"]).out.contains("configuration v3 runs"));
    assert!(!two.cygnet(&["status"]).out.contains("does not run here"));
}

#[test]
fn an_unused_vip_section_is_reported_once_per_configuration() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("source = \"127.0.0.1\"\n[vip.mail]\ninterface = \"lo\"");
    node.start();
    for version in 1..=2 {
        node.apply(&format!("{}# v{version}\n", node.service(&servers)));
        assert!(node.ask().is_ok());
        let events = node.cygnet(&["events"]).out;
        assert_eq!(events.matches("vip[mail]: no such virtual address").count(), version, "{events}");
    }
}

#[test]
fn a_configuration_runs_as_soon_as_the_file_that_it_needs_is_repaired() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("interface = \"lo\"\nsource = \"127.0.0.1\"");
    let key = node.path("vrrp.key");
    let open_to = |mode| fs::set_permissions(&key, Permissions::from_mode(mode)).unwrap();
    fs::write(&key, "a key has 32 bytes at the very least").unwrap();
    open_to(0o600);
    node.start();
    node.apply(&format!(
        "{}[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"watch\"\n\
         [vip.auth]\nkeys = [{{ id = 1, file = {key:?} }}]\n",
        node.service(&servers)
    ));
    assert!(node.terminate().success(), "{}", node.log());
    open_to(0o644);
    node.start();
    until("it says why", || node.cygnet(&["status"]).out.contains("`chmod o= FILE` helps"));
    // Each of these commands makes the node reconcile again.
    assert!(node.cygnet(&["node", "drain", "--yes", "--force"]).ok());
    assert!(node.cygnet(&["node", "ready"]).ok());
    open_to(0o600);
    until("it serves", || node.ask().is_ok());
    until("its status is good", || !node.cygnet(&["status"]).out.contains("does not run here"));
    let events = node.cygnet(&["events"]).out;
    assert_eq!(events.matches("configuration v1 does not run here").count(), 1, "told once: {events}");
}

/// A country database in which every address is in Sweden: a tree of one node, the record that both branches lead to, and the
/// metadata.
const SWEDEN: &[u8] = b"\0\0\x11\0\0\x11\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
    \xe1\x47country\xe1\x48iso_code\x42SE\xab\xcd\xefMaxMind.com\
    \xe9\x5bbinary_format_major_version\xa1\x02\x5bbinary_format_minor_version\xa0\x4bbuild_epoch\x01\x02\x01\
    \x4ddatabase_type\x44Test\x4bdescription\xe0\x4aip_version\xa1\x04\x49languages\x00\x04\x4anode_count\xc1\x01\
    \x4brecord_size\xa1\x18";

#[test]
fn a_repaired_country_database_is_loaded_within_seconds_and_its_fault_reported_once() {
    let servers = Servers::start(["s1"]);
    let mut node = Node::new("");
    let (file, new) = (node.path("countries.mmdb"), node.path("new.mmdb"));
    node.write(&format!("source = \"127.0.0.1\"\ncountries = {file:?}"));
    fs::write(&file, SWEDEN).unwrap();
    node.start();
    let service = node.service(&servers).replace("listen", "clients = \"abroad\"\nlisten");
    node.apply(&format!("{service}[[acl]]\nname = \"abroad\"\nentries = [\"deny country NO\"]\n"));
    let serves = |node: &Node| node.ask().is_ok_and(|name| name == "s1");
    assert!(serves(&node));
    assert!(node.terminate().success(), "{}", node.log());
    fs::write(&file, &SWEDEN[..100]).unwrap();
    node.start();
    until("the status names the file", || node.cygnet(&["status"]).out.contains("is no country database"));
    assert!(!serves(&node), "the list stays closed");
    fs::write(&new, SWEDEN).unwrap();
    fs::rename(&new, &file).unwrap();
    until("the list counts", || serves(&node));
    until("its status is good", || !node.cygnet(&["status"]).out.contains("country"));
    let events = node.cygnet(&["events"]).out;
    assert_eq!(events.matches("is no country database").count(), 1, "told once: {events}");
}
