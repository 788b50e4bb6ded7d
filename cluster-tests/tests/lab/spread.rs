//! Several nodes serve one address at once (docs/pair/spread.md). `make spread` runs the longer scenarios.
//!
//! The traps of single packets, such as SYN cookies and ICMP errors, are in `netlink/src/netfilter/spread/tests.rs`.

mod silence;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::figure;
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BACK, CLIENT, FRONT};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::peers::routing::{Speaker, next_hops};
use cygnet_lab::process::in_node;
use cygnet_lab::spread::{
    Cluster, Connection, Event, Load, LoadTotals, Mode, NODES, ROUTER, Settings, VIPS, cost, measure, scale,
};
use cygnet_lab::{enter, inside, wait};

const PLANNED: [Event; 4] = [Event::Add, Event::Drain, Event::Upgrade, Event::Changes];

fn ensure_nothing_failed(what: &str, outcome: &LoadTotals) -> Result<()> {
    figure(&format!("spread, {what}"), &outcome.to_string());
    ensure!(outcome.failures.is_empty() && outcome.living.1 > 0, "{outcome}: {:#?}", outcome.failures);
    Ok(())
}

fn loses_nothing(settings: Settings, events: &[Event]) -> Result<()> {
    let what = format!("{:?}, {events:?}", settings.mode);
    enter::lab(|| ensure_nothing_failed(&what, &measure(&mut Cluster::start(settings)?, events)?))
}

/// New connections that were on their way to the dying node may fail too.
fn loses_only_the_connections_of_the_dead_node(mode: Mode, event: Event) -> Result<()> {
    enter::lab(|| {
        let outcome = measure(&mut Cluster::start(Settings::new(mode))?, &[event])?;
        figure(&format!("spread, {mode:?}, {event:?}"), &outcome.to_string());
        let LoadTotals { living, dead, kernel, failures, .. } = &outcome;
        ensure!((living.0, kernel.0) == (0, 0) && dead.0 > 0 && living.1 > 0, "{outcome}: {failures:#?}");
        Ok(())
    })
}

/// Both sides of a split reset each other's connections, so only the recovery is promised.
fn recovers_from_a_split(mode: Mode) -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(mode))?;
        figure(&format!("spread, {mode:?}, Split"), &measure(&mut cluster, &[Event::Split])?.to_string());
        ensure_nothing_failed("after a split", &measure(&mut cluster, &[Event::Drain])?)
    })
}

/// The holder gets the clients' packets again before it hears the other nodes.
fn a_returning_holder_resets_nothing(mode: Mode) -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(mode))?;
        let (lab, load) = (&cluster.lab, Load::start(&cluster)?);
        [FRONT, BACK].into_iter().try_for_each(|interface| lab.cut_port(NODES[0], interface))?;
        load.wait_until_served_by(&[NODES[1], NODES[2]].into())?;
        std::thread::sleep(Duration::from_secs(3));
        lab.heal_port(NODES[0], FRONT)?;
        std::thread::sleep(Duration::from_millis(1500));
        lab.heal_port(NODES[0], BACK)?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        let outcome = load.finish(&NODES[1..])?;
        ensure!(outcome.living.0 == 0, "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

/// The same scenarios for one mode. Those with an attribute run only in `make spread`.
macro_rules! scenarios {
    ($module:ident, $mode:expr $(, #[$long:meta])?) => {
        mod $module {
            use super::*;

            #[test]
            $(#[$long])?
            fn planned_changes_lose_nothing() -> Result<()> {
                loses_nothing(Settings::new($mode), &PLANNED)
            }

            #[test]
            $(#[$long])?
            fn a_power_cut_of_the_holder_loses_only_its_own_connections() -> Result<()> {
                loses_only_the_connections_of_the_dead_node($mode, Event::HolderPowerCut)
            }

            #[test]
            #[ignore = "make spread"]
            fn a_power_cut_of_another_node_loses_only_its_own_connections() -> Result<()> {
                loses_only_the_connections_of_the_dead_node($mode, Event::PowerCut)
            }

            #[test]
            $(#[$long])?
            fn a_killed_holder_loses_only_its_own_connections() -> Result<()> {
                loses_only_the_connections_of_the_dead_node($mode, Event::Kill)
            }

            #[test]
            $(#[$long])?
            fn a_holder_that_returns_from_an_outage_resets_nothing() -> Result<()> {
                a_returning_holder_resets_nothing($mode)
            }

            #[test]
            #[ignore = "make spread"]
            fn the_nodes_serve_together_again_after_a_split() -> Result<()> {
                recovers_from_a_split($mode)
            }
        }
    };
}

scenarios!(holder, Mode::Holder);
scenarios!(routed, Mode::Routed, #[ignore = "make spread"]);
scenarios!(tunnel, Mode::Tunnel, #[ignore = "make spread"]);

/// The longest way that a packet can take, for CI.
#[test]
fn a_drain_behind_a_router_and_through_the_tunnel_loses_nothing() -> Result<()> {
    loses_nothing(Settings::new(Mode::Tunnel), &[Event::Drain])
}

/// The control: the same clients notice the losses that `spread` prevents.
#[test]
#[ignore = "make spread"]
fn plain_ecmp_loses_connections_in_a_drain() -> Result<()> {
    enter::lab(|| {
        let outcome = measure(&mut Cluster::start(Settings::new(Mode::Ecmp))?, &[Event::Drain])?;
        ensure!(outcome.living.0 > outcome.living.1 / 10, "{outcome}");
        Ok(())
    })
}

#[test]
#[ignore = "make spread"]
fn carp_and_the_hash_of_ports_lose_nothing() -> Result<()> {
    let settings = Settings { carp: true, hash: Some("source-port-hash"), ..Settings::new(Mode::Holder) };
    loses_nothing(settings, &[Event::Drain, Event::Add])
}

#[test]
#[ignore = "make spread"]
fn frr_announces_and_withdraws_the_addresses() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings { speaker: Speaker::Frr, ..Settings::new(Mode::Tunnel) })?;
        let outcome = measure(&mut cluster, &[Event::Add, Event::Kill])?;
        ensure!(outcome.living.0 == 0, "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
#[ignore = "make spread"]
fn a_routed_address_without_spread_moves_between_subnets_with_its_connections() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings { hash: None, ..Settings::new(Mode::Tunnel) })?;
        let load = Load::start(&cluster)?;
        cluster.set_ready(NODES[0], false)?;
        cluster.settle()?;
        load.wait_until_served_by(&[NODES[1]].into())?;
        ensure_nothing_failed("routed alone", &load.finish(&NODES)?)
    })
}

#[test]
fn spread_is_switched_on_and_off_under_load() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings { hash: None, ..Settings::new(Mode::Holder) })?;
        let load = Load::start(&cluster)?;
        for hash in [Some("source-hash"), None] {
            cluster.settings.hash = hash;
            cluster.apply()?;
            cluster.settle()?;
            load.wait_until_served_by(&cluster.serving())?;
        }
        ensure_nothing_failed("switched on and off", &load.finish(&NODES)?)?;
        wait::until(LIMIT, "the rules to be removed", || {
            let tables = NODES.iter().map(|node| nft(node, "list tables")).collect::<Result<String>>()?;
            Ok((!tables.contains("cygnet_spread")).then_some(()))
        })
    })
}

#[test]
fn spread_is_switched_on_while_connections_of_a_move_remain() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings { hash: None, ..Settings::new(Mode::Holder) })?;
        let load = Load::start(&cluster)?;
        let moved = cluster.node(NODES[0])?.command(&["switchover", "--to", NODES[1], "--yes"])?;
        ensure!(moved.status.success(), "{moved:?}");
        cluster.settings.hash = Some("source-hash");
        cluster.apply()?;
        load.wait_until_served_by(&[NODES[1], NODES[2]].into())?;
        ensure_nothing_failed("switched on after a move", &load.finish(&NODES)?)
    })
}

#[test]
fn a_switchover_to_the_last_node_lasts_and_loses_nothing() -> Result<()> {
    switchover_to_the_last_node(Settings::new(Mode::Holder))
}

#[test]
fn a_switchover_to_the_last_node_lasts_without_spread_too() -> Result<()> {
    switchover_to_the_last_node(Settings { hash: None, ..Settings::new(Mode::Holder) })
}

fn switchover_to_the_last_node(settings: Settings) -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(settings)?;
        let load = Load::start(&cluster)?;
        let moved = cluster.node(NODES[0])?.command(&["switchover", "--to", NODES[2], "--yes"])?;
        ensure!(moved.status.success(), "{moved:?}");
        // A preferred node would get the address within a second.
        std::thread::sleep(Duration::from_secs(2));
        let vips = cluster.node(NODES[2])?.get("/v1/vips")?;
        ensure!(vips["vips"].as_array().into_iter().flatten().all(|vip| vip["role"] == "active"), "{vips}");
        ensure_nothing_failed("a switchover", &load.finish(&NODES)?)
    })
}

#[test]
#[ignore = "make spread"]
fn a_switchover_to_a_node_that_does_not_reach_all_others_is_refused() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        for interface in [FRONT, BACK] {
            cluster.lab.partition(interface, NODES[1], NODES[2])?;
        }
        let mut text = String::new();
        wait::until(LIMIT, "a refusal", || {
            let output = cluster.node(NODES[0])?.command(&["switchover", "--to", NODES[1], "--dry-run"])?;
            text = String::from_utf8([output.stdout, output.stderr].concat())?;
            Ok((!output.status.success() && text.contains("lb2 does not reach lb3")).then_some(()))
        })
        .context(text)
    })
}

#[test]
fn renaming_the_addresses_loses_nothing() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let load = Load::start(&cluster)?;
        for names in [["front", "front6"], ["front6", "front"]] {
            cluster.settings.names = names;
            cluster.apply()?;
            cluster.settle()?;
            load.wait_until_served_by(&cluster.serving())?;
        }
        ensure_nothing_failed("renamed", &load.finish(&NODES)?)
    })
}

#[test]
fn a_limit_counts_the_connections_of_draining_nodes() -> Result<()> {
    const MAX: usize = 30;
    enter::lab(|| {
        let more = format!(
            "[[service]]\nname = \"limited\"\nlisten = [\"{}:81\"]\nservers = [\"10.1.0.11:8080\"]\nmax = {MAX}\n",
            VIPS[0]
        );
        let mut cluster = Cluster::start(Settings { more, ..Settings::new(Mode::Holder) })?;
        let runtime = inside::runtime(CLIENT)?;
        let fill = |network: u8| {
            let connect = |host| async move {
                let (client, service) = (([10, 129, network, host], 0).into(), (VIPS[0], 81).into());
                let mut connection = Connection::open(client, service, None).await.ok()?;
                let response = tokio::time::timeout(Duration::from_secs(3), connection.request()).await;
                response.ok()?.ok().map(|_| connection)
            };
            let tasks = Vec::from_iter((1..=90).map(|host| runtime.spawn(connect(host))));
            Vec::from_iter(tasks.into_iter().filter_map(|task| runtime.block_on(task).ok()?))
        };
        wait_until_all_serve(&cluster)?;
        let before = fill(0);
        NODES[1..3].iter().try_for_each(|node| cluster.set_ready(node, false))?;
        cluster.settle()?;
        // The draining nodes report their connections twice a second.
        std::thread::sleep(Duration::from_secs(2));
        let total = before.len() + fill(1).len();
        ensure!(
            before.len() == MAX && total == MAX,
            "{} before the drain, and {total} after it",
            before.len()
        );
        drop(before);
        let mut network = 1;
        wait::until(LIMIT, "the holder to get the whole limit", || {
            network += 1;
            Ok((fill(network).len() == MAX).then_some(()))
        })
    })
}

/// The router checks reverse paths, so it would drop the responses of a node without a route.
#[test]
#[ignore = "make spread"]
fn a_draining_node_keeps_its_route_until_it_is_empty() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(Mode::Tunnel))?;
        let load = Load::start(&cluster)?;
        Event::Drain.play(&mut cluster, &load)?;
        let routes = || next_hops(&cluster.lab, ROUTER, VIPS[0]).map(|hops| hops.len());
        let is_empty = || {
            Ok::<_, anyhow::Error>(
                cluster.node(NODES[1])?.command(&["connections", "remaining"])?.status.success(),
            )
        };
        ensure!(routes()? == 3 && !is_empty()?, "the node has connections");
        ensure_nothing_failed("a drain behind a strict router", &load.finish(&NODES)?)?;
        wait::until(LIMIT, "the empty node to withdraw its route", || {
            Ok((routes()? == 2 && is_empty()?).then_some(()))
        })
    })
}

#[test]
fn a_firewall_reload_and_a_lost_address_reset_no_connection() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let load = Load::start(&cluster)?;
        for node in &NODES[1..3] {
            nft(node, &format!("flush ruleset\n{}", nft(node, "list ruleset")?))?;
            nft(node, "flush ruleset")?;
        }
        cluster.lab.ip(NODES[1], &format!("address delete {} dev lo", VIPS[1]))?;
        load.wait_until_served_by(&cluster.serving())?;
        nft(NODES[0], "flush ruleset")?;
        load.wait_until_served_by(&cluster.serving())?;
        let outcome = load.finish(&NODES)?;
        ensure!(outcome.living.0 == 0, "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

/// The new process installs its rules only when it has heard the other nodes, which the firewall delays.
#[test]
fn a_holder_that_is_killed_before_its_new_process_has_rules_loses_only_its_own_connections() -> Result<()> {
    const NO_NEW_LINKS: &str = "table inet wall { chain c { type filter hook input priority 0; \
        tcp flags & syn != 0 tcp dport 7300 drop; tcp flags & syn != 0 tcp sport 7300 drop; }; }";
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(Mode::Holder))?;
        // These connections begin on one node, so later the packets of some visit the dead node on their way to it.
        let others = [NODES[0], NODES[2]];
        others.into_iter().try_for_each(|node| cluster.set_ready(node, false))?;
        cluster.settle()?;
        let load = Load::start(&cluster)?;
        others.into_iter().try_for_each(|node| cluster.set_ready(node, true))?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        nft(NODES[0], NO_NEW_LINKS)?;
        cluster.upgrade(NODES[0])?;
        cluster.kill_with_late_guard(NODES[0], Duration::from_millis(200))?;
        wait::until(LIMIT, "the rules to be removed", || {
            Ok((!nft(NODES[0], "list tables")?.contains("cygnet_spread")).then_some(()))
        })?;
        cluster.settle()?;
        let outcome = load.finish(&cluster.running())?;
        ensure!(outcome.living.0 == 0 && outcome.living.1 > 0, "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
fn upgrading_all_nodes_at_once_loses_nothing() -> Result<()> {
    enter::lab(|| {
        let cluster = &Cluster::start(Settings::new(Mode::Holder))?;
        // The first upgrade copies the program.
        cluster.upgrade(NODES[0])?;
        let load = Load::start(cluster)?;
        std::thread::scope(|scope| {
            let upgrades =
                Vec::from_iter(NODES[..3].iter().map(|node| scope.spawn(|| cluster.upgrade(node))));
            upgrades.into_iter().try_for_each(|upgrade| upgrade.join().expect("no panic"))
        })?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        ensure_nothing_failed("all upgraded at once", &load.finish(&NODES)?)
    })
}

#[test]
#[ignore = "make spread"]
fn a_killed_node_leaves_nothing_in_its_kernel_and_serves_again() -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(Mode::Tunnel))?;
        cluster.upgrade(NODES[1])?;
        cluster.kill(NODES[1])?;
        wait::until(LIMIT, "the guard to clean up", || {
            let left = nft(NODES[1], "list tables")? + &cluster.lab.ip(NODES[1], "address")?;
            let traces = ["cygnet_spread", "cygnet-vx", &VIPS[0].to_string(), &VIPS[1].to_string()];
            Ok(traces.iter().all(|trace| !left.contains(trace)).then_some(()))
        })?;
        cluster.settle()?;
        let load = Load::start(&cluster)?;
        cluster.restart(NODES[1])?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        ensure_nothing_failed("a restart", &load.finish(&NODES)?)
    })
}

/// The cluster's link is another cable, so the node's reports still arrive.
#[test]
#[ignore = "make spread"]
fn a_node_that_gets_no_packets_loses_its_share() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let load = Load::start(&cluster)?;
        cluster.lab.cut_port(NODES[2], FRONT)?;
        load.wait_until_served_by(&[NODES[0], NODES[1]].into())?;
        // The node is a second holder until it has noticed that no client reaches it.
        wait::until(LIMIT, "the verdict DEGRADED", || {
            Ok((cluster.node(NODES[0])?.get("/v1/status")?["verdict"] == "DEGRADED").then_some(()))
        })?;
        cluster.lab.heal_port(NODES[2], FRONT)?;
        load.wait_until_served_by(&cluster.serving())
    })
}

#[test]
#[ignore = "make spread"]
fn a_node_whose_firewall_blocks_the_tunnel_withdraws_its_route() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Tunnel))?;
        let load = Load::start(&cluster)?;
        nft(
            NODES[1],
            "table inet wall { chain c { type filter hook input priority 0; udp dport 7301 drop; }; }",
        )?;
        wait::until(LIMIT, "the route to go", || {
            Ok((next_hops(&cluster.lab, ROUTER, VIPS[0])?.len() == 2).then_some(()))
        })?;
        load.wait_until_served_by(&[NODES[0], NODES[2]].into())?;
        nft(NODES[1], "delete table inet wall")?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        let outcome = load.finish(&[NODES[0], NODES[2]])?;
        ensure!(outcome.living.0 == 0, "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

/// Opens a connection from each of these addresses at once, and returns each with its server and its node.
fn connect_all(
    runtime: &tokio::runtime::Runtime,
    clients: impl Iterator<Item = SocketAddr>,
    service: SocketAddr,
) -> Result<Vec<(Connection, String, Option<&'static str>)>> {
    let connect = move |client| async move {
        let mut connection = Connection::open(client, service, None).await?;
        let (server, node) = connection.request().await?;
        Ok((connection, server, node))
    };
    let tasks: Vec<_> = clients.map(|client| runtime.spawn(connect(client))).collect();
    tasks.into_iter().map(|task| runtime.block_on(task)?).collect()
}

#[test]
fn sockets_in_time_wait_do_not_take_the_packets_of_other_nodes() -> Result<()> {
    enter::lab(|| {
        let more = format!(
            "[[service]]\nname = \"brief\"\nlisten = [\"{}:81\"]\nservers = [\"10.1.0.11:8080\"]\n",
            VIPS[0]
        );
        let closing = format!("{more}idle_timeout = \"1s\"\n");
        let mut cluster = Cluster::start(Settings { more: closing, ..Settings::new(Mode::Holder) })?;
        let (runtime, service) = (inside::runtime(CLIENT)?, (VIPS[0], 81).into());
        let clients = || (1..=30).map(|host| ([10, 129, 0, host], 4000).into());
        wait_until_all_serve(&cluster)?;
        let first = connect_all(&runtime, clients(), service)?;
        let sockets = |node: &str, state: &str| -> Result<usize> {
            let filter = if node == CLIENT { "dport" } else { "sport" };
            let listed = in_node(node, "ss").args(["-Htn", "state", state, filter, "81"]).output()?;
            Ok(String::from_utf8_lossy(&listed.stdout).lines().count())
        };
        wait::until(LIMIT, "the nodes to close", || {
            Ok((sockets(CLIENT, "close-wait")? == first.len()).then_some(()))
        })?;
        drop(first);
        wait::until(LIMIT, "TIME-WAIT", || {
            Ok((sockets(CLIENT, "all")? == 0 && sockets(NODES[1], "time-wait")? > 0).then_some(()))
        })?;
        cluster.settings.more = more;
        cluster.apply()?;
        cluster.set_ready(NODES[1], false)?;
        cluster.settle()?;
        let second = connect_all(&runtime, clients(), service)?;
        cluster.set_ready(NODES[1], true)?;
        cluster.settle()?;
        for (mut connection, _, node) in second {
            ensure!(runtime.block_on(async { connection.request().await })?.1 == node);
        }
        Ok(())
    })
}

/// The log is slower than a browser, so only the hash of the address can keep the first connections together.
#[test]
#[ignore = "make spread"]
fn the_first_connections_of_a_sticky_client_reach_one_server() -> Result<()> {
    enter::lab(|| {
        let more = format!(
            "[[service]]\nname = \"sticky\"\nlisten = [\"{}:81\"]\nsticky = \"30m\"\n\
             servers = [\"10.1.0.11:8080\", \"10.9.0.50:8080\"]\n",
            VIPS[0]
        );
        let _cluster = Cluster::start(Settings { more, ..Settings::new(Mode::Holder) })?;
        let runtime = inside::runtime(CLIENT)?;
        let mut servers = std::collections::BTreeSet::new();
        for host in 1..=40 {
            let all = connect_all(
                &runtime,
                std::iter::repeat_n(([10, 129, 0, host], 0).into(), 6),
                (VIPS[0], 81).into(),
            )?;
            ensure!(all.iter().all(|(_, server, _)| *server == all[0].1), "client {host} has two servers");
            servers.insert(all[0].1.clone());
        }
        ensure!(servers.len() == 2, "{servers:?}");
        Ok(())
    })
}

#[test]
#[ignore = "make spread"]
fn more_nodes_make_more_handshakes() -> Result<()> {
    enter::alone(|| {
        let [one, two, three] = cost::handshake_rates(&mut Cluster::start(Settings::new(Mode::Holder))?)?;
        let rates =
            format!("{one:.0}, {two:.0} and {three:.0} a second, 1 : {:.2} : {:.2}", two / one, three / one);
        figure("spread, handshakes of 1, 2 and 3 nodes", &rates);
        ensure!((2.0..3.5).contains(&(three / one)), "{rates}");
        Ok(())
    })
}

#[test]
#[ignore = "make spread"]
fn more_nodes_do_the_work_that_the_model_expects() -> Result<()> {
    enter::alone(|| {
        let all = scale::measure()?;
        println!("\n{}", scale::table(&all));
        for figures in all {
            let (work, model) = (figures.work(), figures.model());
            let what = format!("spread, the work of {} nodes", figures.nodes);
            figure(&what, &format!("{work:.1}, and {model:.1} in the model"));
            ensure!(figures.busiest > 0.8, "the machine is too slow for the quotas: {figures:?}");
            // An inflated time for forwarding would lower the model and the measurement alike.
            let is_plausible = figures.handshake_us > 10.0 * figures.forwarding_us;
            ensure!(is_plausible, "the machine is too busy to time the forwarding: {figures:?}");
            // The model assumes equal shares, but the fullest of 16 nodes has 1.22 times the mean.
            ensure!((0.7..1.15).contains(&(work / model)), "{figures:?}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "make spread"]
fn more_nodes_cost_the_holder_little_more_than_routing() -> Result<()> {
    enter::alone(|| {
        let [routing, spread] = cost::hop_times(&Cluster::start(Settings::new(Mode::Holder))?)?;
        let times = format!("{spread:.2} µs, {:.2} times plain routing ({routing:.2} µs)", spread / routing);
        figure("spread, the holder's hop", &times);
        ensure!(spread < 2.0 * routing, "{times}");
        Ok(())
    })
}

/// Just after the first election, one node may still get all clients.
fn wait_until_all_serve(cluster: &Cluster) -> Result<()> {
    let load = Load::start(cluster)?;
    load.wait_until_served_by(&cluster.serving())?;
    load.finish(&NODES).map(drop)
}
