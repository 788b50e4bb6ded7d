use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_ha::connections::{Figures, NodeFigures};
use cygnet_netlink::netfilter::conntrack::{self, Connection};
use cygnet_netlink::netfilter::forward::{Access, BUCKETS, Network, Proxied, Rate};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::{Admin, Admission, Plan, Registry, SourceAddress};
use futures_util::FutureExt;

use super::ForwardState;
use super::rules::{dead, proxied, rules, serving_now, udp_ports};
use super::state::{Listen, SHUTDOWN_TIMEOUT, SyncState};
use crate::features::health::Ending;

const CLUSTER: &str = r#"[[vip]]
name = "www"
address = "192.0.2.100"
protocol = "vrrp3"
id = 51
mode = "hold"
[[acl]]
name = "office"
entries = ["deny 10.0.0.7", "permit 10.0.0.0/8"]
[[service]]
name = "web"
listen = ["192.0.2.100:80"]
server = [{ name = "s1", address = "192.0.2.11:80" }]
[[service]]
name = "db"
listen = ["192.0.2.100:5432"]
forward = "kernel"
clients = "office"
client_rate = "100/10s"
check = { type = "tcp" }
server = [{ name = "s1", address = "192.0.2.11:5433" }, { name = "s2", address = "192.0.2.12:5432" }]
"#;

fn plan(drained: &str) -> (ClusterConfig, Plan) {
    let cluster = parse_cluster(CLUSTER, "c").unwrap();
    let admin = |_: &str, server: &str| if server == drained { Admin::Drain } else { Admin::Ready };
    let plan =
        Registry::new(1).plan(&cluster, &ClientTable::new(64), &admin, &|_, _| Ok(SourceAddress::Kernel));
    (cluster, plan)
}

fn ending(plan: &Plan, failed: &str) -> Ending {
    let servers = plan.services.iter().flat_map(|service| {
        let failed = service.servers.iter().filter(|server| *server.name == *failed);
        failed.map(|server| ((Arc::clone(&service.name), Arc::clone(&server.name)), server.address.clone()))
    });
    Ending { services: plan.services.clone(), servers: servers.collect() }
}

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn the_rules_have_the_services_of_the_kernel_and_no_listener_is_opened_for_them() {
    let (cluster, plan) = plan("");
    let listeners: Vec<String> = plan.listeners().map(|(at, _)| at.to_string()).collect();
    assert_eq!(listeners, ["192.0.2.100:80"]);
    let serving = serving_now(&plan, Time(1));
    let rules = rules(&plan, &cluster, &serving, &BTreeSet::new(), &BTreeSet::new());
    assert_eq!(rules.len(), 1);
    let db = &rules[0];
    assert_eq!(
        (db.name.as_str(), &db.listen[..], db.with_port),
        ("db", &[at("192.0.2.100:5432").into()][..], true)
    );
    assert_eq!(db.servers, [at("192.0.2.11:5433"), at("192.0.2.12:5432")]);
    assert_eq!((db.buckets.v4.len(), db.buckets.v6.len()), (BUCKETS, 0));
    let first = db.buckets.v4.iter().filter(|server| SocketAddr::V4(**server) == db.servers[0]).count();
    assert!((900..1140).contains(&first), "about a half: {first}");
    let network =
        |permit, address: &str, prefix| (permit, Network { address: address.parse().unwrap(), prefix });
    let entries = vec![network(false, "10.0.0.7", 32), network(true, "10.0.0.0", 8)];
    assert_eq!(db.clients, Some(Access { entries, otherwise: false }));
    assert_eq!(db.rate, Some(Rate { connections: 100, within: Duration::from_secs(10) }));
}

#[test]
fn a_server_that_dies_loses_its_buckets_and_its_clients_and_a_drained_one_only_its_buckets() {
    let (cluster, drained) = plan("s1");
    let serving = serving_now(&drained, Time(1));
    assert_eq!(dead(&ending(&drained, ""), &["db"].into()), []);
    let buckets = &rules(&drained, &cluster, &serving, &BTreeSet::new(), &BTreeSet::new())[0].buckets.v4;
    assert!(buckets.iter().all(|server| SocketAddr::V4(*server) == at("192.0.2.12:5432")));
    let lost = dead(&ending(&plan("").1, "s1"), &["db"].into());
    assert_eq!(lost.iter().map(|server| server.address).collect::<Vec<_>>(), [at("192.0.2.11:5433")]);
}

#[test]
fn only_a_change_of_the_primary_misleads_writers() {
    for (check, misleads) in [("type = \"tcp\"", false), ("type = \"redis\", role = \"primary\"", true)] {
        let cluster = parse_cluster(&CLUSTER.replace("type = \"tcp\"", check), "c").unwrap();
        let clients = ClientTable::new(64);
        let plan = Registry::new(1)
            .plan(&cluster, &clients, &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel));
        let installed = serving_now(&plan, Time(1));
        assert!(!installed.misleads_writers(&plan, Time(1)));
        plan.services[1].servers[0].state.set_admission(Admission::Closed);
        assert_eq!(installed.misleads_writers(&plan, Time(1)), misleads, "{check}");
    }
}

#[test]
fn clients_leave_a_machine_also_in_services_that_the_kernel_has_forwarded_before() {
    let proxied = parse_cluster(&CLUSTER.replace("forward = \"kernel\"\n", ""), "c").unwrap();
    let admin = |_: &str, server: &str| if server == "s1" { Admin::Away } else { Admin::Ready };
    let plan =
        Registry::new(1).plan(&proxied, &ClientTable::new(64), &admin, &|_, _| Ok(SourceAddress::Kernel));
    let ended = |failed| {
        dead(&ending(&plan, failed), &["db", "gone"].into())
            .into_iter()
            .map(|dead| dead.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(ended(""), ["s1"]);
    assert_eq!(ended("s2"), ["s1", "s2"]);
}

#[test]
fn each_node_uses_its_own_source_ports_towards_udp_servers() {
    assert_eq!((udp_ports(0, 2), udp_ports(1, 2)), (1024..=33279, 33280..=65535));
    assert_eq!(udp_ports(0, 1), 1024..=65535);
    for nodes in 1..8 {
        let ends: Vec<_> = (0..nodes).map(|before| udp_ports(before, nodes)).collect();
        assert!(ends.windows(2).all(|pair| pair[0].end() < pair[1].start()), "{ends:?}");
    }
}

/// Clients of a service whose rules are still on their way would be refused there.
#[test]
fn the_kernel_is_in_sync_when_its_rules_have_every_forwarded_service() {
    let (cluster, plan) = plan("");
    let state = ForwardState::new(false);
    assert!(!state.has_rules(&cluster));
    state
        .services
        .send_modify(|services| services.listen = super::rules::listen(super::rules::forwarded(&plan)));
    assert!(state.has_rules(&cluster));
    let more = CLUSTER.replace("[\"192.0.2.100:5432\"]", "[\"192.0.2.100:5432\", \"192.0.2.100:5433\"]");
    assert!(!state.has_rules(&parse_cluster(&more, "c").unwrap()));
}

#[test]
fn an_address_that_leaves_the_rules_stays_ours_until_its_last_connection_has_ended() {
    let (cluster, plan) = plan("");
    let (state, listen) = (ForwardState::new(false), super::rules::listen(super::rules::forwarded(&plan)));
    let [client, service, server] = ["192.0.2.9:1", "192.0.2.100:5432", "192.0.2.11:5433"].map(at);
    let open = Connection { transport: conntrack::Transport::Tcp, client, service, server, source: service };
    let follow =
        |listen: &Listen| state.services.send_if_modified(|services| services.update(listen.clone()));
    assert!(follow(&listen) && !follow(&listen) && follow(&Listen::new()));
    assert!(!state.has_rules(&cluster), "new clients are not led any more");
    state.forget_unused(&listen, &[open]);
    assert_eq!(state.services().of(&open).map(String::as_str), Some("db"));
    state.forget_unused(&listen, &[]);
    assert!(state.services().is_empty());
    // A list from before the address returned does not remove it.
    follow(&listen);
    state.forget_unused(&listen, &[]);
    assert!(state.has_rules(&cluster));
}

#[test]
fn the_part_that_a_range_loses_stays_ours_only_for_its_own_connections() {
    let listen =
        |range: &str| Listen::from([((conntrack::Transport::Tcp, range.parse().unwrap()), "ftp".to_owned())]);
    let open = |port| {
        let [client, service, server] = [9, 100, 11].map(|host| SocketAddr::from(([192, 0, 2, host], port)));
        Connection { transport: conntrack::Transport::Tcp, client, service, server, source: service }
    };
    let (state, wide) = (ForwardState::new(false), listen("192.0.2.100:30000-30999"));
    state.services.send_modify(|services| _ = services.update(wide.clone()));
    state.services.send_modify(|services| _ = services.update(listen("192.0.2.100:30100-30199")));
    let are_ours = || [29999, 30150, 30999].map(|port| state.services().of(&open(port)).is_some());
    state.forget_unused(&wide, &[open(30999)]);
    assert_eq!(are_ours(), [false, true, true]);
    state.forget_unused(&wide, &[open(30150)]);
    assert_eq!(are_ours(), [false, true, false]);
}

#[test]
fn only_the_traffic_of_the_proxy_is_kept_out_of_the_connection_table() {
    let cluster = parse_cluster(&CLUSTER.replace("192.0.2.100:80", "0.0.0.0:80"), "c").unwrap();
    let own: IpAddr = "192.0.2.1".parse().unwrap();
    let start = |_: &_, _: &_| Ok(SourceAddress::Fixed(own));
    let plan = Registry::new(1).plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &start);
    let only = |text| BTreeSet::from([(conntrack::Transport::Tcp, at(text).into())]);
    let expected =
        Proxied { listen: only("192.0.2.100:80"), servers: only("192.0.2.11:80"), sources: [own].into() };
    assert_eq!(proxied(&plan, &cluster), expected);
}

/// Otherwise clients of the last moments are unknown to the next holder.
#[tokio::test]
async fn a_node_stops_only_after_its_last_connections_are_synced() {
    let state = ForwardState::new(false);
    state.flush().now_or_never().expect("no service needs it");
    state.services.send_modify(|services| {
        services.listen.insert((conntrack::Transport::Tcp, at("192.0.2.100:443").into()), "web".to_owned());
    });
    let began = Instant::now();
    let mut flush = pin!(state.flush());
    assert!(flush.as_mut().now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(400)).await;
    if flush.as_mut().now_or_never().is_some() {
        // Right only if the machine has stalled until the timeout.
        assert!(began.elapsed() >= SHUTDOWN_TIMEOUT, "it does not wait for the sync");
        return;
    }
    let last_begun = Instant::now().checked_sub(Duration::from_secs(1));
    state.sync.send_replace(Some(SyncState { last_begun, ..SyncState::default() }));
    flush.now_or_never().expect("the sync ends the wait");
}

#[tokio::test]
async fn a_planned_move_waits_for_the_connection_sync_up_to_a_timeout() {
    let state = ForwardState::new(false);
    state.wait_for_connection_sync().now_or_never().expect("no service needs it");
    state.services.send_modify(|services| {
        services.listen.insert((conntrack::Transport::Tcp, at("192.0.2.100:443").into()), "web".to_owned());
    });
    let told = |own, knows_all| {
        let node = NodeFigures { node: 2, connected: true, knows_all, ..NodeFigures::default() };
        let figures = Figures { own, nodes: vec![node], ..Figures::default() };
        state.sync.send_replace(Some(SyncState { figures, ..SyncState::default() }));
    };
    told(0, false);
    state.wait_for_connection_sync().now_or_never().expect("there is nothing to be known");
    told(1, false);
    let mut prepared = pin!(state.wait_for_connection_sync());
    assert!(prepared.as_mut().now_or_never().is_none(), "the other node lacks a connection");
    told(1, true);
    prepared.now_or_never().expect("the sync ends the wait");
    told(1, false);
    tokio::time::timeout(Duration::from_secs(5), state.wait_for_connection_sync())
        .await
        .expect("it times out");
}

#[test]
fn writers_wait_while_their_new_primary_is_still_rejected() {
    let text = CLUSTER.replace("type = \"tcp\"", "type = \"redis\", role = \"primary\"");
    let cluster = parse_cluster(&text, "c").unwrap();
    let plan = Registry::new(1)
        .plan(&cluster, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel));
    plan.services[1].servers[0].state.set_admission(Admission::Closed);
    plan.services[1].servers[1].state.set_admission(Admission::Open);
    let is_pending = |rejected: &str| {
        let mut serving = serving_now(&plan, Time::ZERO);
        serving.hold_back_rejected_writers(
            &plan,
            &[(at("192.0.2.100:5432").into(), [at(rejected).into()].into())].into(),
        );
        rules(&plan, &cluster, &serving, &BTreeSet::new(), &BTreeSet::new())[0].is_pending
    };
    assert!(is_pending("192.0.2.12:5432") && !is_pending("192.0.2.11:5433"));
}

#[test]
fn clients_of_an_outdated_plan_without_servers_wait_for_the_next_one() {
    let (cluster, plan) = plan("");
    let is_pending = || {
        rules(&plan, &cluster, &serving_now(&plan, Time(1)), &BTreeSet::new(), &BTreeSet::new())[0].is_pending
    };
    let [first, second] = [0, 1].map(|position| &plan.services[1].servers[position].state);
    first.set_removed(true);
    first.set_admission(Admission::Closed);
    assert!(!is_pending(), "the other server serves");
    second.set_admission(Admission::Closed);
    assert!(is_pending());
    first.set_removed(false);
    assert!(!is_pending(), "no plan follows, so clients are refused");
}
