//! Each address is on the node that serves it best, and a fault of both nodes counts against neither.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVERS, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe, ask};
use cygnet_lab::process::Process;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, enter, wait};

use super::probes::{firewall, wait_for};

fn service(name: &str, listen: SocketAddr, server: &str) -> String {
    format!("[[service]]\nname = '{name}'\nlisten = ['{listen}']\nservers = ['{server}']\n")
}

fn wait_served(at: SocketAddr) -> Result<()> {
    wait::until(LIMIT, &format!("{at} to be served"), || Ok(ask(CLIENT, at, None).ok().map(drop)))
}

#[test]
fn each_address_goes_to_the_node_that_can_serve_it() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (lb1, mail) = (all.node("lb1")?, SocketAddr::from(([192, 0, 2, 101], 25)));
        let text = [
            format!("[[vip]]\nname = 'www'\naddress = '{VIP}'\nid = 51\n"),
            format!("[[vip]]\nname = 'mail'\naddress = '{}'\nid = 52\n", mail.ip()),
            service("web", SERVICE, SERVERS[0].1),
            service("smtp", mail, SERVERS[1].1),
            service("imap", SocketAddr::new(mail.ip(), 143), SERVERS[1].1),
        ];
        lb1.apply(&text.concat())?;
        wait_served(mail)?;
        firewall("lb2", "output", "ip daddr 10.1.0.11 drop")?;
        wait_for(lb1, &["active=lb1 ", "lb2 cannot serve web"])?;
        firewall("lb1", "output", "ip daddr 10.1.0.12 drop")?;
        wait_for(lb1, &["active=lb1(www),lb2(mail)"])?;
        wait::holds_for(Duration::from_secs(5), "both to be served", || {
            Ok(ask(CLIENT, SERVICE, None).is_ok() && ask(CLIENT, mail, None).is_ok())
        })?;
        for (vip, code) in [("www", 0), ("mail", 4)] {
            let output = lb1.command(&["vip", "check", vip])?;
            ensure!(output.status.code() == Some(code), "{output:?}");
        }
        let why = String::from_utf8(lb1.command(&["why", "-o", "wide"])?.stdout)?;
        ensure!(
            why.contains("lb2 ranks below lb1") && why.contains("why: on lb1, this node yields"),
            "{why}"
        );
        let why = String::from_utf8(lb1.command(&["why", "mail"])?.stdout)?;
        let present: Vec<&str> = why.lines().filter_map(|line| line.strip_prefix("  now: ")).collect();
        ensure!(
            matches!(present[..], [only] if only.starts_with("lb1 should not hold it: this node cannot serve")),
            "{why}"
        );
        Ok(())
    })
}

/// Stops a node's first worker thread until the result is dropped.
fn pause_worker(node: &str) -> Result<Process> {
    const SCRIPT: &str = "
import ctypes, pathlib, sys, time
SEIZE, INTERRUPT = 0x4206, 0x4207
for pid in sys.argv[1:]:
    for thread in pathlib.Path('/proc', pid, 'task').glob('*'):
        name = (thread / 'comm').read_text().strip()
        if 'worker' in name and name.endswith('0'):
            for request in SEIZE, INTERRUPT:
                assert ctypes.CDLL(None).ptrace(request, int(thread.name), None, None) == 0
time.sleep(120)";
    let mut python = Command::new("python3");
    python.args(["-c", SCRIPT]).args(command::run("ip", &["netns", "pids", node])?.split_whitespace());
    Process::start(&format!("pause-{node}"), python)
}

#[test]
fn a_worker_that_hangs_costs_the_address_only_if_the_other_node_is_better() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (second, _first) = (pause_worker("lb2")?, pause_worker("lb1")?);
        all.nodes.iter().try_for_each(|node| node.wait_event("worker 0 hangs"))?;
        wait::holds_for(Duration::from_secs(5), "lb1 to keep it", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb1"])
        })?;
        drop(second);
        all.holder_is("lb2")?;
        wait_served(SERVICE)
    })
}

#[test]
fn a_port_that_both_nodes_close_is_no_outage_and_prevents_no_move() -> Result<()> {
    enter::lab(|| {
        let [other, closed] = [81, 8000].map(|port| SocketAddr::new(VIP, port));
        let more = service("other", other, SERVERS[0].1);
        let all = CygnetPair::start(&ClusterSettings {
            also_listen: vec![closed.to_string()],
            more,
            ..ClusterSettings::default()
        })?;
        BALANCERS.iter().try_for_each(|node| firewall(node, "input", "tcp dport 8000 drop"))?;
        let _clients = [SERVICE, other].map(|at| Probe::start(CLIENT, &probe::Settings::new(at)));
        let lb1 = all.node("lb1")?;
        wait_for(lb1, &["OK ", "lb1 not verified: it drops", "lb2 not verified: it drops"])?;
        wait::holds_for(Duration::from_secs(6), "a stranger to change nothing", || {
            Ok(ask("watch", closed, None).is_err() && lb1.command(&["status", "--check"])?.status.success())
        })?;
        firewall("lb1", "input", "tcp dport { 80, 8000 } drop")?;
        wait_for(lb1, &["active=lb2"])?;
        wait_served(SERVICE)
    })
}

#[test]
fn a_firewall_that_shuts_out_clients_and_peers_is_down_and_the_remedy_works() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (lb1, _clients) = (all.node("lb1")?, Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?);
        wait_for(lb1, &["probes: verified lb1", "ago, lb2"])?;
        firewall("lb1", "input", "tcp dport { 80, 7300 } drop")?;
        wait_for(lb1, &["DOWN ", "cygnet node drain --force"])?;
        lb1.json(&["node", "drain", "--force", "--yes"])?;
        wait_served(SERVICE)
    })
}
