//! Servers with host names: their addresses come from a name server, both nodes agree on them, and clients stay with the name.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use cygnet_lab::clients::{Crowd, CrowdReport};
use cygnet_lab::enter;
use cygnet_lab::nameserver::NameServer;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE, WITNESS};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, state_dir};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait::{holds_for, until};

/// Where the name server is: no witness runs in this node.
const DNS: &str = "10.1.0.3";
/// A name is looked up every 5 s at least; the rest is for a busy machine.
const FOLLOWS: Duration = Duration::from_secs(40);
const CLIENTS: u32 = 40;

const HERE: &str = "one A 10.1.0.11\ntwo A 10.1.0.12";
const SWAPPED: &str = "one A 10.1.0.12\ntwo A 10.1.0.11";

/// The usual service, with host names instead of addresses.
fn text(more: &str) -> String {
    let usual = ClusterSettings { sticky: Some("30m"), ..ClusterSettings::default() }.text();
    let named =
        usual.replace("10.1.0.11:8080", "one.lab.test:8080").replace("10.1.0.12:8080", "two.lab.test:8080");
    format!("{named}{more}[dns]\nnameservers = [\"{DNS}\"]\n")
}

/// The servers of a node with their addresses.
fn servers(all: &CygnetPair, node: &str) -> Result<BTreeMap<String, String>> {
    let shown = all.node(node)?.get("/v1/servers")?;
    let servers = shown["servers"].as_array().cloned().unwrap_or_default();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    Ok(servers.iter().map(|server| (text(&server["name"]), text(&server["address"]))).collect())
}

/// Waits until a server of these nodes has this address.
fn moves(all: &CygnetPair, nodes: &[&str], server: &str, address: &str) -> Result<()> {
    for node in nodes {
        until(FOLLOWS, &format!("{server} at {address} on {node}"), || {
            // A starting node does not respond yet.
            let Ok(servers) = servers(all, node) else { return Ok(None) };
            Ok(servers.get(server).is_some_and(|at| at == address).then_some(()))
        })
        .with_context(|| format!("{:?}", servers(all, node)))?;
    }
    Ok(())
}

fn crowd() -> Result<CrowdReport> {
    let report = Crowd { list: true, ..Crowd::new(SERVICE, CLIENTS) }.run_in(CLIENT)?;
    ensure!(report.succeeded == u64::from(CLIENTS), "{:?}", report.failed);
    Ok(report)
}

/// The names that a node cannot look up, as its status shows them.
fn failing(all: &CygnetPair, node: &str) -> Result<usize> {
    Ok(all.node(node)?.get("/v1/status")?["names"].as_array().map_or(0, Vec::len))
}

#[test]
fn clients_follow_a_dns_change_and_a_dns_outage_changes_nothing() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let mut dns = NameServer::start(WITNESS, DNS, HERE)?;
        all.node("lb1")?.apply(&text(""))?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.11:8080")?;

        let refused = all.node("lb2")?.try_apply(&text("").replace("one.lab", "nowhere.lab"))?;
        let told = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(
            !refused.status.success() && told.contains("nowhere.lab.test") && told.contains("not exist"),
            "{told}"
        );

        let before = crowd()?;
        ensure!(before.servers.len() == 2, "{:?}", before.servers);
        dns.set_records(SWAPPED)?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.12:8080")?;
        moves(&all, &BALANCERS, "backend2", "10.1.0.11:8080")?;
        let after = crowd()?;
        let strayed =
            before.list.iter().filter(|(client, server)| after.list.get(client) == Some(*server)).count();
        ensure!(strayed == 0, "{strayed} clients stayed with the machine, not with the server");

        dns.kill()?;
        until(FOLLOWS, "a word on the silent name server", || {
            let told = failing(&all, "lb1")? + failing(&all, "lb2")?;
            Ok((told >= 2).then_some(()))
        })?;
        let late = "[[service.server]]\nname = \"late\"\naddress = \"late.lab.test:8080\"\n";
        all.node("lb1")?.apply(&text(late))?;
        holds_for(Duration::from_secs(10), "the servers stay where they are", || {
            let here = |node: &str| -> Result<bool> {
                let servers = servers(&all, node)?;
                Ok(servers["backend1"] == "10.1.0.12:8080" && servers["backend2"] == "10.1.0.11:8080")
            };
            Ok(here("lb1")? && here("lb2")?)
        })?;
        ensure!(crowd()?.list == after.list, "clients have moved");
        dns.start_again(&format!("{SWAPPED}\nlate A 10.1.0.11"))?;
        moves(&all, &BALANCERS, "late", "10.1.0.11:8080")?;
        until(FOLLOWS, "no more complaints", || {
            Ok((failing(&all, "lb1")? + failing(&all, "lb2")? == 0).then_some(()))
        })?;

        the_other_node_goes_on(&mut all, &mut dns)
    })
}

/// The one that looked names up dies. The other one follows alone, and both agree when it is back.
fn the_other_node_goes_on(all: &mut CygnetPair, dns: &mut NameServer) -> Result<()> {
    let leader =
        all.node("lb1")?.get("/v1/status")?["quorum"]["leader"].as_str().context("a leader")?.to_owned();
    let other = if leader == "lb1" { "lb2" } else { "lb1" };
    all.node_mut(&leader)?.kill()?;
    dns.set_records(HERE)?;
    moves(all, &[other], "backend1", "10.1.0.11:8080")?;
    crowd()?;
    all.restart(&leader)?;
    moves(all, &BALANCERS, "backend1", "10.1.0.11:8080")
}

/// Kills lb2, lets lb1 find a new address, and kills it too. Its further lookups time out.
fn find_an_address_without_a_quorum() -> Result<(CygnetPair, PathBuf)> {
    let mut all = CygnetPair::start(&ClusterSettings::default())?;
    let mut dns = NameServer::start(WITNESS, DNS, HERE)?;
    all.node("lb1")?.apply(&text(""))?;
    all.node_mut("lb2")?.kill()?;
    dns.set_records(SWAPPED)?;
    let file = state_dir("lb1").join("names.json");
    until(FOLLOWS, "the stored address", || {
        Ok(std::fs::read_to_string(&file).ok().filter(|text| text.contains("one.lab.test")))
    })?;
    let rules =
        "add table inet dns; add chain inet dns in { type filter hook input priority 0; policy drop; }";
    cygnet_lab::command::run("ip", &["netns", "exec", WITNESS, "nft", rules])?;
    all.node_mut("lb1")?.kill()?;
    Ok((all, file))
}

#[test]
fn an_address_found_without_a_quorum_outlasts_a_restart_and_an_upgrade_without_dns() -> Result<()> {
    enter::lab(|| {
        let (mut all, _) = find_an_address_without_a_quorum()?;
        all.restart("lb1")?;
        all.holder_is("lb1")?;
        all.node("lb1")?.json(&["upgrade"])?;
        all.restart("lb2")?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.12:8080")
    })
}

#[test]
fn an_address_found_without_a_quorum_yields_to_the_log_after_a_long_absence() -> Result<()> {
    enter::lab(|| {
        let (mut all, file) = find_an_address_without_a_quorum()?;
        std::fs::File::open(file)?.set_modified(SystemTime::now() - Duration::from_secs(3600))?;
        all.restart("lb2")?;
        all.restart("lb1")?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.11:8080")
    })
}

#[test]
fn each_address_and_srv_record_of_a_name_becomes_a_server() -> Result<()> {
    enter::lab(|| {
        // Too many records for a datagram, so the response comes over TCP.
        let many: String = (1..=180).map(|last| format!("many A 10.1.9.{last}\n")).collect();
        let records =
            "_web._tcp SRV 1 10 8080 one\n_web._tcp SRV 1 20 8080 two\n_web._tcp SRV 2 0 9999 one\n";
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let _dns = NameServer::start(WITNESS, DNS, &format!("{HERE}\n{records}{many}"))?;
        let text = text("").replace("one.lab.test:8080", "_web._tcp.lab.test").replace(
            "address = \"two.lab.test:8080\"",
            "address = \"many.lab.test:8080\"\nresolve = \"all\"",
        );
        all.node("lb1")?.apply(&text)?;
        all.node("lb1")?.wait_status(LIMIT, "the names", |status| status.config.running == 2)?;
        for node in BALANCERS {
            until(FOLLOWS, &format!("all servers on {node}"), || {
                Ok((servers(&all, node)?.len() == 183).then_some(()))
            })
            .with_context(|| format!("{:?}", servers(&all, node)))?;
            let servers = servers(&all, node)?;
            ensure!(
                servers["backend1-1"] == "10.1.0.11:8080" && servers["backend1-2"] == "10.1.0.12:8080",
                "{servers:?}"
            );
            ensure!(
                servers.contains_key("backend2-1") && servers.contains_key("backend2-180"),
                "{servers:?}"
            );
        }
        Ok(())
    })
}

/// The usual service with one entry, `backend1`. `keys` are those of the service.
fn with_entry(keys: &str, address: &str) -> String {
    let usual = ClusterSettings::default().text();
    let head = usual.split("[[service.server]]").next().unwrap_or_default();
    format!(
        "{head}{keys}\n[[service.server]]\nname = \"backend1\"\naddress = \"{address}\"\n[dns]\nnameservers = [\"{DNS}\"]\n"
    )
}

/// SRV records with this weight for the machines `10.1.0.N`, which are called `mN`.
fn pool(weight: u16, machines: &[u8]) -> String {
    machines.iter().map(|n| format!("_web._tcp SRV 0 {weight} 8080 m{n}\nm{n} A 10.1.0.{n}\n")).collect()
}

fn drained(all: &CygnetPair, node: &str) -> Result<Vec<String>> {
    let shown = all.node(node)?.get("/v1/servers")?;
    let drained =
        shown["servers"].as_array().into_iter().flatten().filter(|server| server["admin"] == "drain");
    Ok(drained.map(|server| server["address"].as_str().unwrap_or_default().to_owned()).collect())
}

#[test]
fn a_machine_keeps_its_clients_and_its_drain_while_the_records_change() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut dns = NameServer::start(WITNESS, DNS, &pool(50, &[11, 12, 13, 14]))?;
        let lb1 = all.node("lb1")?;
        lb1.apply(&with_entry("sticky = \"30m\"", "_web._tcp.lab.test"))?;
        moves(&all, &BALANCERS, "backend1-4", "10.1.0.14:8080")?;
        lb1.json(&["server", "drain", "web", "m13.lab.test", "--yes"])?;
        lb1.json(&["server", "drain", "m14.lab.test", "--yes"])?;
        let before = crowd()?;

        dns.set_records(&pool(33, &[10, 11, 12]))?;
        moves(&all, &BALANCERS, "backend1-5", "10.1.0.10:8080")?;
        ensure!(crowd()?.list == before.list, "clients have moved");
        for node in BALANCERS {
            ensure!(drained(&all, node)?.is_empty(), "a drain has passed to another machine");
        }

        dns.set_records(&pool(25, &[11, 12, 13, 14]))?;
        moves(&all, &BALANCERS, "backend1-3", "10.1.0.13:8080")?;
        for node in BALANCERS {
            ensure!(drained(&all, node)? == ["10.1.0.13:8080", "10.1.0.14:8080"], "a drain was lost");
        }

        dns.set_records(&pool(25, &[10, 11, 12]))?;
        moves(&all, &BALANCERS, "backend1-5", "10.1.0.10:8080")?;
        lb1.json(&["server", "ready", "web", "backend1-3"]).context("a machine that has left").map(drop)
    })
}

#[test]
fn a_server_that_is_down_is_looked_up_again_and_moves_to_an_address_that_works() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut dns = NameServer::start(WITNESS, DNS, "app 600 A 10.1.0.3")?;
        let check = "check = { type = \"tcp\", interval = \"200ms\" }";
        all.node("lb1")?.force_apply(&with_entry(check, "app.lab.test:8080"))?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.3:8080")?;
        dns.set_records("app 600 A 10.1.0.3\napp 600 A 10.1.0.12")?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.12:8080")
    })
}

#[test]
fn another_node_resolves_names_when_the_resolving_node_loses_dns() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let mut dns = NameServer::start(WITNESS, DNS, HERE)?;
        all.node("lb1")?.apply(&text(""))?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.11:8080")?;
        let status = all.node("lb1")?.get("/v1/status")?;
        let leader = status["quorum"]["leader"].as_str().context("a leader")?;
        let rules = "add table inet dns; add chain inet dns out { type filter hook output priority 0; }; \
                     add rule inet dns out th dport 53 reject";
        cygnet_lab::command::run("ip", &["netns", "exec", leader, "nft", rules])?;
        dns.set_records(SWAPPED)?;
        moves(&all, &BALANCERS, "backend1", "10.1.0.12:8080")
    })
}
