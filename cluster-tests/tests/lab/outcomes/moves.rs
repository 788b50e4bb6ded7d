//! An address moves by the results of both nodes.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread::spawn;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BACK, CLIENT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, NodeSettings};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, enter, inside, wait};

use crate::probes::{status, wait_for};

const LIMIT: Duration = Duration::from_secs(90);
/// In place of a status: the program accepts connections, and never responds.
const HANG: u16 = 0;

/// Starts a web server on a node's loopback interface, and returns its status.
fn local_program(node: &str, port: u16) -> Result<Arc<AtomicU16>> {
    let listener = inside::call(node, || Ok(TcpListener::bind(("127.0.0.1", port))?))?;
    let status = Arc::new(AtomicU16::new(200));
    let shared = Arc::clone(&status);
    spawn(move || {
        let mut hanging = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]);
            match shared.load(Ordering::Relaxed) {
                HANG => hanging.push(stream),
                status => {
                    let response =
                        format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                    let _ = stream.write_all(response.as_bytes());
                }
            }
        }
    });
    Ok(status)
}

fn start(settings: &ClusterSettings) -> Result<(CygnetPair, [Arc<AtomicU16>; 2])> {
    let pair = Pair::build()?;
    let programs = [local_program("lb1", 7000)?, local_program("lb2", 7000)?];
    Ok((CygnetPair::start_on(pair, &NodeSettings::pair(), settings)?, programs))
}

fn service(name: &str, port: u16, program_port: u16) -> String {
    format!(
        "[[service]]\nname = '{name}'\nlisten = ['{VIP}:{port}']\nhttp.balance = 'request'\nservers = ['127.0.0.1:{program_port}']\n"
    )
}

fn start_with_app() -> Result<(CygnetPair, [Arc<AtomicU16>; 2])> {
    let more = service("app", 81, 7000);
    start(&ClusterSettings { more, ..ClusterSettings::default() })
}

fn is_served() -> Result<bool> {
    is_served_at(81)
}

fn is_served_at(port: u16) -> Result<bool> {
    let url = format!("http://{VIP}:{port}/");
    Ok(in_node(CLIENT, "curl").args(["-sf", "-m", "2", "--noproxy", "*", &url]).status()?.success())
}

#[test]
fn a_failure_of_both_nodes_is_down_on_both_and_that_of_one_moves_the_address() -> Result<()> {
    enter::lab(|| {
        let (mut all, [first, second]) = start_with_app()?;
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        wait::until(LIMIT, "a success", || Ok(is_served()?.then_some(())))?;

        second.store(500, Ordering::Relaxed);
        first.store(500, Ordering::Relaxed);
        wait::until(LIMIT, "both nodes to say DOWN", || {
            ensure!(!is_served()?);
            Ok((status(lb1)?.starts_with("DOWN") && status(lb2)?.starts_with("DOWN")).then_some(()))
        })?;
        ensure!(all.pair.lab.holders(VIP)? == ["lb1"]);

        second.store(200, Ordering::Relaxed);
        wait::until(LIMIT, "lb2 to serve", || Ok(is_served()?.then_some(())))?;
        wait_for(lb2, &["DEGRADED", "active=lb2", "lb1 cannot serve app"])?;

        all.node_mut("lb1")?.stop()?;
        all.restart("lb1")?;
        wait::holds_for(Duration::from_secs(8), "lb2 to keep the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })?;
        first.store(200, Ordering::Relaxed);
        wait_for(all.node("lb2")?, &["OK "])
    })
}

#[test]
fn an_outage_of_both_nodes_does_not_return_the_address_to_one_that_had_failed_alone() -> Result<()> {
    enter::lab(|| {
        let (all, [first, second]) = start_with_app()?;
        wait::until(LIMIT, "a success", || Ok(is_served()?.then_some(())))?;
        first.store(500, Ordering::Relaxed);
        wait::until(LIMIT, "lb2 to serve", || Ok(is_served()?.then_some(())))?;
        all.holder_is("lb2")?;
        second.store(500, Ordering::Relaxed);
        wait::holds_for(Duration::from_secs(25), "lb2 to keep the address while both fail", || {
            ensure!(!is_served()?);
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })?;
        second.store(200, Ordering::Relaxed);
        wait_for(all.node("lb1")?, &["the test fails only on this node"])
    })
}

#[test]
fn an_upgraded_standby_tests_its_sites_before_it_preempts() -> Result<()> {
    enter::lab(|| {
        let (all, [first, _second]) = start_with_app()?;
        wait::until(LIMIT, "a success", || Ok(is_served()?.then_some(())))?;
        ensure!(all.node("lb1")?.command(&["switchover", "--yes"])?.status.success());
        all.holder_is("lb2")?;
        first.store(500, Ordering::Relaxed);
        all.node("lb1")?.json(&["upgrade"])?;
        wait::holds_for(Duration::from_secs(15), "clients to be served", is_served)
    })
}

#[test]
fn a_node_knows_after_a_restart_that_a_test_has_passed() -> Result<()> {
    enter::lab(|| {
        let (mut all, [_first, second]) = start_with_app()?;
        wait::until(LIMIT, "lb2 to pass its test", || {
            let test = all.node("lb2")?.json(&["status"])?["services"].to_string();
            Ok(test.contains("GET / passed").then_some(()))
        })?;
        all.node_mut("lb2")?.stop()?;
        all.node_mut("lb1")?.stop()?;
        second.store(404, Ordering::Relaxed);
        all.restart("lb2")?;
        all.holder_is("lb2")?;
        wait::until(LIMIT, "lb2 to report the outage", || {
            Ok(status(all.node("lb2")?)?.contains("the test fails: GET /: status 404").then_some(()))
        })
    })
}

#[test]
fn a_planned_move_is_refused_if_only_the_standby_fails_the_test() -> Result<()> {
    enter::lab(|| {
        let (all, [_first, second]) = start_with_app()?;
        let lb1 = all.node("lb1")?;
        for command in [&["drill", "--yes"][..], &["switchover", "--yes"], &["node", "drain", "--yes"]] {
            second.store(200, Ordering::Relaxed);
            for node in [lb1, all.node("lb2")?] {
                wait::until(LIMIT, "the test to pass", || {
                    let status = node.json(&["status"])?;
                    let has_passed = status["services"].to_string().contains("GET / passed");
                    Ok((has_passed && status["verdict"] == "OK").then_some(()))
                })?;
            }
            second.store(502, Ordering::Relaxed);
            let done = lb1.command(command)?;
            let why = String::from_utf8_lossy(&done.stderr);
            ensure!(!done.status.success() && why.contains("lb2 cannot serve app"), "{done:?}");
        }
        ensure!(is_served()? && all.pair.lab.holders(VIP)? == ["lb1"]);
        Ok(())
    })
}

#[test]
fn a_site_that_fails_on_the_holder_moves_nothing_to_a_standby_that_has_lost_another() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let wikis = [local_program("lb1", 7001)?, local_program("lb2", 7001)?];
        let apps = [local_program("lb1", 7000)?, local_program("lb2", 7000)?];
        let more = service("app", 81, 7000) + &service("wiki", 82, 7001);
        let mut all = CygnetPair::start_on(
            pair,
            &NodeSettings::pair(),
            &ClusterSettings { more, ..ClusterSettings::default() },
        )?;
        wait::until(LIMIT, "lb2 to pass its tests", || {
            let services = all.node("lb2")?.json(&["status"])?["services"].to_string();
            Ok((services.matches("GET / passed").count() == 2).then_some(()))
        })?;
        // A site is tested at most every 10 s.
        wait::holds_for(Duration::from_secs(11), "clients to be served", is_served)?;

        apps[1].store(500, Ordering::Relaxed);
        wikis[0].store(500, Ordering::Relaxed);
        wait::holds_for(Duration::from_secs(20), "the app to be served", || {
            Ok(!is_served_at(82)? && is_served()?)
        })?;
        wait_for(
            all.node("lb1")?,
            &["service wiki: the test fails only on this node", "lb2 cannot serve app"],
        )?;

        all.node_mut("lb2")?.stop()?;
        all.restart("lb2")?;
        wait::holds_for(Duration::from_secs(15), "the app to be served after the restart", is_served)
    })
}

#[test]
fn a_node_that_was_broken_during_its_drain_does_not_take_the_address_back() -> Result<()> {
    enter::lab(|| {
        let (all, [first, _second]) = start_with_app()?;
        let lb1 = all.node("lb1")?;
        wait::until(LIMIT, "lb1 to pass its test", || {
            Ok(lb1.json(&["status"])?["services"].to_string().contains("GET / passed").then_some(()))
        })?;
        wait_for(lb1, &["OK "])?;
        lb1.json(&["node", "drain", "--yes"])?;
        first.store(500, Ordering::Relaxed);
        lb1.json(&["node", "ready"])?;
        wait::holds_for(Duration::from_secs(6), "clients to be served", is_served)?;
        first.store(200, Ordering::Relaxed);
        all.holder_is("lb1")
    })
}

#[test]
fn a_broken_node_that_returns_without_its_cluster_link_does_not_preempt() -> Result<()> {
    enter::lab(|| {
        let (mut all, [first, _second]) = start_with_app()?;
        wait::until(LIMIT, "a success", || Ok(is_served()?.then_some(())))?;
        first.store(403, Ordering::Relaxed);
        wait::until(LIMIT, "lb2 to serve", || Ok(is_served()?.then_some(())))?;
        all.node_mut("lb1")?.stop()?;
        all.pair.lab.partition(BACK, "lb1", "lb2")?;
        all.restart("lb1")?;
        wait::holds_for(Duration::from_secs(25), "lb2 to keep the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })?;
        first.store(200, Ordering::Relaxed);
        all.pair.lab.heal_partitions()?;
        all.holder_is("lb1")
    })
}

#[test]
fn a_returning_node_preempts_only_once_its_program_has_passed_a_check() -> Result<()> {
    enter::lab(|| {
        let vip_lines = "check = { type = 'http', address = '127.0.0.1:7000' }\n";
        let (mut all, [first, _second]) =
            start(&ClusterSettings { vip_lines, ..ClusterSettings::default() })?;
        all.node_mut("lb1")?.stop()?;
        all.holder_is("lb2")?;
        first.store(HANG, Ordering::Relaxed);
        all.restart("lb1")?;
        wait::holds_for(Duration::from_secs(10), "lb2 to keep the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })?;
        first.store(200, Ordering::Relaxed);
        all.holder_is("lb1")?;
        first.store(503, Ordering::Relaxed);
        all.holder_is("lb2")
    })
}

#[test]
fn a_switch_that_drops_the_frames_for_the_virtual_mac_is_reported() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings {
            vip_lines: "virtual_mac = true\n",
            ..ClusterSettings::default()
        })?;
        wait_for(all.node("lb1")?, &["OK ", "probes: verified lb1"])?;
        let chain = "chain c { type filter hook forward priority 0; ether daddr 00:00:5e:00:01:33 drop; }";
        command::run_with_input("nft", &["-f", "-"], &format!("table bridge host {{ {chain}; }}\n"))?;
        wait_for(all.node("lb1")?, &["DOWN", "virtual MAC"])?;
        command::run("nft", &["delete table bridge host"])?;
        wait_for(all.node("lb1")?, &["OK "])
    })
}
