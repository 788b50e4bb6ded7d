//! The nodes find a firewall or a route that would drop their clients, and raise no false alarm (docs/pair/path-tests.md).

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::backend::Backend;
use cygnet_lab::clients::Crowd;
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, MANY_CLIENTS, Pair, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, NodeSettings};
use cygnet_lab::probe::ask;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::spread::{Cluster, Load, Mode, NODES, Settings};
use cygnet_lab::{command, enter, inside, wait};

/// The slowest detection, a recovery of the elections, and a busy machine.
const LIMIT: Duration = Duration::from_secs(30);
const CLOSE: &str = "tcp dport 80 drop";

/// Replaces the node's firewall by one chain, as a reload does.
pub(super) fn firewall(node: &str, hook: &str, rules: &str) -> Result<()> {
    let chain = format!("chain c {{ type filter hook {hook} priority 0; {rules}; }}");
    nft(node, &format!("flush ruleset\ntable inet host {{ {chain}; }}")).map(drop)
}

pub(super) fn status(node: &Cygnet) -> Result<String> {
    Ok(String::from_utf8(node.command(&["status", "-o", "wide"])?.stdout)?)
}

pub(super) fn wait_for(node: &Cygnet, texts: &[&str]) -> Result<()> {
    let mut last = String::new();
    let found = wait::until(LIMIT, &format!("{texts:?} on {}", node.name), || {
        last = status(node)?;
        Ok(texts.iter().all(|text| last.contains(text)).then_some(()))
    });
    found.map_err(|error| error.context(last))
}

fn serve_one_client() -> Result<()> {
    let report = Crowd::new(SERVICE, 1).run_in(CLIENT)?;
    ensure!(report.succeeded == 1, "{report:?}");
    Ok(())
}

pub(super) fn is_refused(node: &Cygnet, args: &[&str], why: &str) -> Result<()> {
    let done = node.command(args)?;
    ensure!(done.status.code() == Some(6) && String::from_utf8_lossy(&done.stderr).contains(why), "{done:?}");
    Ok(())
}

#[test]
fn a_closed_standby_is_named_and_a_closed_holder_yields() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let lb1 = all.node("lb1")?;
        wait_for(lb1, &["OK ", "probes: verified lb1", "ago, lb2"])?;

        // No client has come yet.
        firewall("lb2", "input", CLOSE)?;
        let cause = "lb2 drops TCP to 192.0.2.100:80 in its firewall (input)";
        is_refused(lb1, &["drill", "--yes"], cause)?;
        is_refused(lb1, &["switchover", "--yes"], cause)?;
        wait_for(lb1, &["DEGRADED ", "standby=lb2(without web)", cause])?;
        firewall("lb2", "input", "accept")?;
        wait_for(lb1, &["OK "])?;

        serve_one_client()?;
        firewall("lb1", "prerouting", CLOSE)?;
        wait_for(lb1, &["active=lb2", "lb1 drops TCP to 192.0.2.100:80 in its firewall (prerouting)"])?;
        serve_one_client()?;
        let why = String::from_utf8(lb1.command(&["why"])?.stdout)?;
        ensure!(why.contains("in its firewall (prerouting)"), "{why}");
        let total = &lb1.get("/v1/status")?["services"][0]["total"];
        ensure!(*total == 1, "probes count as clients: {total}");
        Ok(())
    })
}

#[test]
fn a_preferred_node_waits_for_its_path_test_after_a_start_and_after_a_drain() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        serve_one_client()?;
        let stays_away = |all: &CygnetPair| {
            wait::until(LIMIT, "the finding", || {
                ensure!(all.pair.lab.holders(VIP)? == ["lb2"], "lb1 has taken the address");
                let why = String::from_utf8(all.node("lb2")?.command(&["why"])?.stdout)?;
                Ok(why
                    .contains("lb1 takes it from no working node: the path test for web fails")
                    .then_some(()))
            })
        };
        // The other node's own probes pass.
        let close = || firewall("lb1", "input", &format!("tcp dport 80 ip saddr {MANY_CLIENTS} drop"));
        all.node_mut("lb1")?.stop()?;
        all.holder_is("lb2")?;
        // lb1 will test with a client that lb2 knows, and a node reads its samples of clients at least every 3 s.
        wait::holds_for(Duration::from_secs(4), "clients to be served", || {
            serve_one_client().map(|()| true)
        })?;
        close()?;
        all.restart("lb1")?;
        stays_away(&all)?;
        firewall("lb1", "input", "accept")?;
        wait_for(all.node("lb1")?, &["OK ", "active=lb1"])?;

        all.node("lb1")?.json(&["node", "drain", "--yes"])?;
        wait_for(all.node("lb1")?, &["active=lb2"])?;
        close()?;
        all.node("lb1")?.json(&["node", "ready"])?;
        // At this moment the test has no result yet, or lb2 does not know that lb1 is ready.
        is_refused(all.node("lb2")?, &["switchover", "--yes"], "lb1")?;
        stays_away(&all)
    })
}

#[test]
fn a_switchover_waits_for_the_path_test_of_its_target_and_follows_the_result() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings { preempt: false, ..ClusterSettings::default() })?;
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        let begin_checks = |rules: &str| {
            lb2.json(&["node", "drain", "--yes"])?;
            wait_for(lb1, &["lb2 is not ready: drained"])?;
            firewall("lb2", "input", rules)?;
            lb2.json(&["node", "ready"])?;
            wait::until(LIMIT, "lb2 to stand by", || {
                Ok((lb1.get("/v1/why")?["rankings"]["www"]["peers"][0]["node"] == "lb2").then_some(()))
            })
        };
        wait_for(lb1, &["OK ", "probes: verified lb1", "ago, lb2"])?;

        begin_checks(CLOSE)?;
        is_refused(lb1, &["switchover", "--yes"], "lb2 drops TCP to 192.0.2.100:80")?;
        firewall("lb2", "input", "accept")?;
        wait_for(lb1, &["OK ", "active=lb1"])?;

        begin_checks("accept")?;
        lb1.json(&["switchover", "--yes"])?;
        all.holder_is("lb2")
    })
}

/// A known limit: only attempts to connect count as a stall.
#[test]
fn dropped_responses_move_the_address_only_when_a_client_tries_to_connect() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let lb1 = all.node("lb1")?;
        wait_for(lb1, &["OK ", "probes: verified lb1", "ago, lb2"])?;
        serve_one_client()?;
        let connect =
            || inside::call(CLIENT, || Ok(TcpStream::connect_timeout(&SERVICE, Duration::from_secs(1))));
        let mut open = connect()??;

        firewall("lb1", "output", "tcp sport 80 drop")?;
        open.write_all(b"\n")?;
        wait_for(lb1, &["OK ", "active=lb1", "in its firewall (output)"])?;

        wait::until(LIMIT, "a new connection", || Ok(connect()?.ok()))?;
        wait_for(lb1, &["active=lb2"])
    })
}

#[test]
fn an_allow_list_is_no_fault_and_a_lost_route_to_its_clients_is() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let lb1 = all.node("lb1")?;
        // As `ufw` does, the standby accepts only addresses that it has.
        let allow = format!("tcp dport 80 ip saddr != {MANY_CLIENTS} drop");
        firewall("lb1", "input", &allow)?;
        firewall("lb2", "input", &format!("tcp dport 80 fib daddr type != local drop; {allow}"))?;
        wait_for(lb1, &["OK ", "lb1 not verified", "lb2 not verified"])?;
        serve_one_client()?;
        wait_for(lb1, &["OK ", "probes: verified lb1", "ago, lb2"])?;
        wait::holds_for(Duration::from_secs(5), "the verdict to be OK", || {
            Ok(status(lb1)?.starts_with("OK "))
        })?;

        all.pair.lab.ip("lb2", &format!("route del {MANY_CLIENTS}"))?;
        wait_for(lb1, &["DEGRADED ", "lb2 cannot serve web", "route"])?;
        lb1.apply(&ClusterSettings { vip_lines: "probes = false\n", ..ClusterSettings::default() }.text())?;
        wait_for(lb1, &["OK ", "lb2 not verified: probes are switched off"])?;
        ensure!(!nft("lb2", "list tables")?.contains("cygnet_probe"));
        ensure!(all.pair.lab.holders(VIP)? == [BALANCERS[0]]);
        Ok(())
    })
}

/// Starts a forwarded service whose holder has never had a route to the clients, and repairs that after `check`.
fn without_route(rp_filter: u8, check: impl FnOnce(&CygnetPair) -> Result<()>) -> Result<()> {
    let (pair, server) = (Pair::build()?, SocketAddr::from(([192, 0, 2, 9], 8080)));
    let _server = Backend::start("watch", server)?;
    let route = pair.lab.ip("lb1", &format!("route show {MANY_CLIENTS}"))?;
    pair.lab.ip("lb1", &format!("route del {MANY_CLIENTS}"))?;
    for interface in ["all", FRONT] {
        let setting = format!("net.ipv4.conf.{interface}.rp_filter={rp_filter}");
        command::run("nsenter", &["--net=/run/netns/lb1", "--", "sysctl", "-w", &setting])?;
    }
    let settings = ClusterSettings { forward: Some(vec![server]), ..ClusterSettings::default() };
    let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings)?;
    wait::until(
        LIMIT,
        "the missing route to be reported",
        || Ok(reports_missing_route(&all)?.then_some(())),
    )?;
    check(&all)?;
    all.pair.lab.ip("lb1", &format!("route add {}", route.trim()))?;
    serve_one_client()?;
    wait_for(all.node("lb1")?, &["OK "])
}

/// Lets a client behind the router try, and reads the status.
fn reports_missing_route(all: &CygnetPair) -> Result<bool> {
    Crowd { deadline: Duration::from_secs(1), ..Crowd::new(SERVICE, 1) }.run_in(CLIENT)?;
    let status = status(all.node("lb1")?)?;
    ensure!(!status.contains("firewall"), "{status}");
    Ok(!status.starts_with("OK ") && status.contains("no route to clients such as"))
}

#[test]
fn a_missing_route_is_reported_before_any_client_is_served_and_beside_a_local_one() -> Result<()> {
    enter::lab(|| {
        without_route(0, |all| {
            wait::holds_for(Duration::from_secs(3), "the missing route is reported", || {
                ask(CLIENT, SERVICE, None)?;
                reports_missing_route(all)
            })
        })
    })
}

#[test]
fn a_holder_whose_rp_filter_drops_clients_without_a_route_yields_until_the_repair() -> Result<()> {
    enter::lab(|| {
        without_route(1, |all| {
            wait::until(LIMIT, "lb2 to hold the address", || {
                reports_missing_route(all)?;
                Ok((all.pair.lab.holders(VIP)? == ["lb2"]).then_some(()))
            })
        })
    })
}

#[test]
fn a_forwarded_port_is_probed_through_the_forward_hook_and_the_ingress() -> Result<()> {
    enter::lab(|| {
        let (pair, server) = (Pair::build()?, SocketAddr::from(([192, 0, 2, 9], 8080)));
        let _server = Backend::start("watch", server)?;
        let settings = ClusterSettings { forward: Some(vec![server]), ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &settings)?;
        let lb1 = all.node("lb1")?;
        wait_for(lb1, &["OK ", "probes: verified lb1", "ago, lb2"])?;
        serve_one_client()?;
        firewall("lb2", "forward", &format!("ip daddr {} drop", server.ip()))?;
        wait_for(lb1, &["DEGRADED ", "lb2 drops TCP to 192.0.2.100:80 in its firewall (forward)"])?;
        let ingress = format!("type filter hook ingress device {FRONT} priority 0; {CLOSE};");
        nft("lb2", &format!("delete table inet host\ntable netdev host {{ chain c {{ {ingress} }}; }}"))?;
        wait_for(lb1, &["DEGRADED ", "in its firewall (ingress)"])
    })
}

#[test]
fn a_closed_node_loses_its_share_and_a_blocked_walk_stops_a_drain() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let (holder, load) = (cluster.node(NODES[0])?, Load::start(&cluster)?);
        load.wait_until_served_by(&cluster.serving())?;
        firewall(NODES[0], "output", "ct state untracked drop")?;
        wait_for(cluster.node(NODES[1])?, &["DEGRADED ", "a drain would break connections"])?;
        is_refused(cluster.node(NODES[1])?, &["node", "drain", "--yes"], "firewall")?;
        firewall(NODES[0], "output", "accept")?;

        firewall(NODES[2], "input", &format!("iifname {FRONT} tcp flags syn / syn,ack drop"))?;
        wait_for(holder, &[&format!("serving={},{} ", NODES[0], NODES[1]), "in its firewall (input)"])
    })
}

#[test]
fn a_switch_that_drops_the_packets_between_two_nodes_is_reported() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let (holder, load) = (cluster.node(NODES[0])?, Load::start(&cluster)?);
        load.wait_until_served_by(&cluster.serving())?;
        let hop = format!("iifname \"{}.{FRONT}\" oifname \"{}.{FRONT}\"", NODES[0], NODES[2]);
        let clients = "meta l4proto { tcp, udp } th sport != 7300 th dport != 7300";
        let chain = format!("chain c {{ type filter hook forward priority 0; {hop} {clients} drop; }}");
        command::run_with_input("nft", &["-f", "-"], &format!("table bridge hop {{ {chain}; }}\n"))?;
        wait_for(holder, &["DEGRADED ", &format!("reach {}, so its clients time out", NODES[2])])?;
        command::run("nft", &["delete table bridge hop"])?;
        wait_for(holder, &["OK  serving="])
    })
}

#[test]
fn a_reverse_path_rule_that_drops_the_tunnels_ipv6_on_all_nodes_is_reported() -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Tunnel))?;
        let (holder, load) = (cluster.node(NODES[0])?, Load::start(&cluster)?);
        load.wait_until_served_by(&cluster.serving())?;
        // The default of firewalld.
        let rules =
            "meta l4proto ipv6-icmp accept; meta nfproto ipv6 fib saddr . mark . iif oif missing drop";
        NODES[..3].iter().try_for_each(|node| firewall(node, "prerouting", rules))?;
        wait_for(holder, &["from the tunnel in its firewall (prerouting)"])?;
        ensure!(!status(holder)?.starts_with("OK"));
        Ok(())
    })
}
