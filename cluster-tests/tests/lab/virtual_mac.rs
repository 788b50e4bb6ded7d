//! The address has the MAC of the virtual router: hosts see no change of it, however the address moves, and nothing of it is left
//! on a node that does not hold it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark, may_fail, median_and_max, runs};
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, Pair, SERVICE, VIP, VRID};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings, command_against};
use cygnet_lab::peers::keepalived::Keepalived;
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::scenario::{CygnetPair, STEADY, print_report};
use cygnet_lab::{command, wait};

/// RFC 9568 section 7.3, of the identifier 51.
const MAC: &str = "00:00:5e:00:01:33";
/// The longest delay that a planned move may cause for a request.
const SLOW: Duration = Duration::from_millis(200);
/// A dead node's link must be gone after this time, ms.
const GONE_WITHIN_MS: f64 = 100.0;

fn cluster() -> ClusterSettings {
    ClusterSettings { vip_lines: "virtual_mac = true\n", ..ClusterSettings::default() }
}

/// How the interface of a node treats ARP.
fn arp(node: &str) -> Result<String> {
    let keys = ["arp_ignore", "arp_announce", "arp_filter", "rp_filter"];
    let files: Vec<String> =
        keys.iter().map(|key| format!("/proc/sys/net/ipv4/conf/{FRONT}/{key}")).collect();
    let mut args = vec![format!("--net=/run/netns/{node}"), "--".to_owned(), "cat".to_owned()];
    args.extend(files);
    command::run("nsenter", &args)
}

/// Whether anything with the virtual MAC is on a node.
fn has_link(pair: &Pair, node: &str) -> Result<bool> {
    Ok(pair.lab.ip(node, "link show")?.contains(MAC))
}

/// The index of the link with the virtual MAC. A new link has a new index; its state may change for a second.
fn link_index(pair: &Pair, node: &str) -> Result<u32> {
    let shown = pair.lab.ip(node, "-o link show type macvlan")?;
    Ok(shown.split_once(':').context("there is no such link")?.0.parse()?)
}

/// Nothing is left on a node that does not hold the address.
fn is_clean(pair: &Pair, node: &str, before: &str) -> Result<()> {
    wait::until(LIMIT, &format!("{node} to be as before"), || {
        Ok((!has_link(pair, node)? && arp(node)? == before).then_some(()))
    })
    .with_context(|| format!("{:?} {:?}", arp(node), pair.lab.ip(node, "link show")))
}

/// Monitors the changes of the client's neighbour table.
fn neighbour_monitor() -> Result<Process> {
    let mut monitor = in_node(CLIENT, "ip");
    monitor.args(["monitor", "neigh"]);
    Process::start("beliefs", monitor)
}

/// Checks that the client has never cached another MAC.
fn cached_only_virtual_mac(neighbour_monitor: &Process) -> Result<()> {
    let said = neighbour_monitor.log();
    let of_it = said.lines().filter(|line| line.contains(&VIP.to_string()) && line.contains("lladdr"));
    let other: Vec<&str> = of_it.filter(|line| !line.contains(MAC)).collect();
    ensure!(other.is_empty(), "the client has learnt another MAC: {other:?}");
    Ok(())
}

fn believes(pair: &Pair) -> Result<()> {
    let shown = pair.lab.ip(CLIENT, &format!("neighbour show {VIP}"))?;
    ensure!(shown.contains(MAC), "the client believes {shown}");
    Ok(())
}

#[test]
fn the_virtual_mac_survives_failovers_and_is_removed_from_a_dead_node() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        // The node that does not hold the address is unchanged.
        let (before, neighbour_monitor) = (arp("lb2")?, neighbour_monitor()?);
        let (mut gaps, mut stayed) = (Vec::new(), Vec::new());
        for _ in 0..runs() {
            let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
            let since = probe::unix_ms();
            all.node_mut("lb1")?.kill()?;
            let start = Instant::now();
            wait::until(LIMIT, "the link to be gone", || Ok((!has_link(&all.pair, "lb1")?).then_some(())))?;
            stayed.push(start.elapsed().as_secs_f64() * 1000.0);
            all.holder_is("lb2")?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
            let report = probe.finish()?;
            print_report("virtual MAC, killed with -9", &report);
            gaps.push(report.longest_gap_ms);
            believes(&all.pair)?;
            is_clean(&all.pair, "lb1", &before)?;
            all.restart("lb1")?;
            all.holder_is("lb1")?;
            all.redundant()?;
            believes(&all.pair)?;
            is_clean(&all.pair, "lb2", &before)?;
        }
        cached_only_virtual_mac(&neighbour_monitor)?;
        figure("virtual MAC, killed with -9", &format!("gap {}", median_and_max(&gaps, "ms")));
        figure("virtual MAC, a dead node's link", &format!("gone after {}", median_and_max(&stayed, "ms")));
        ensure!(!is_benchmark() || stayed.iter().any(|time| *time < GONE_WITHIN_MS), "{stayed:?}");
        Ok(())
    })
}

#[test]
fn planned_moves_fail_no_request_and_change_no_neighbour_entry() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let neighbour_monitor = neighbour_monitor()?;
        let before = arp("lb2")?;
        for _ in 0..runs() {
            let settings = probe::Settings::with_bar(SERVICE, SLOW);
            let probe = Probe::start_warm(CLIENT, &settings)?;
            let since = probe::unix_ms();
            all.node_mut("lb1")?.stop()?;
            is_clean(&all.pair, "lb1", &before)?;
            all.holder_is("lb2")?;
            all.restart("lb1")?;
            all.holder_is("lb1")?;
            all.redundant()?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
            let report = probe.finish()?;
            print_report("virtual MAC, clean stop and return", &report);
            ensure!(report.failures() <= may_fail(2), "{:?}", report.failed);
            believes(&all.pair)?;
            is_clean(&all.pair, "lb2", &before)?;
        }
        cached_only_virtual_mac(&neighbour_monitor)?;
        all.node_mut("lb2")?.stop()?;
        all.node_mut("lb1")?.stop()?;
        is_clean(&all.pair, "lb1", &before)
    })
}

/// The address is on this interface of lb1, and nowhere else.
fn is_on(all: &CygnetPair, prefix: &str) -> Result<()> {
    wait::until(LIMIT, &format!("lb1 to hold {VIP} on {prefix}"), || {
        let held = all.pair.lab.addresses("lb1")?;
        let on: Vec<_> = held.iter().filter(|held| held.address == VIP).collect();
        Ok((on.len() == 1 && on[0].interface.starts_with(prefix)).then_some(()))
    })?;
    all.holder_is("lb1")
}

fn apply(all: &CygnetPair, version: u64, settings: &ClusterSettings) -> Result<()> {
    let file = Path::new(enter::FILES).join("changed.toml");
    std::fs::write(&file, settings.text())?;
    let file = file.display().to_string();
    let output = command_against("lb1", &["config", "apply", &file, "--yes", "--wait"])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for name in BALANCERS {
        all.node(name)?.wait_status(LIMIT, "the version", |status| status.config.running == version)?;
    }
    Ok(())
}

#[test]
fn the_virtual_mac_can_be_toggled_and_survives_the_loss_of_link_and_interface() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let before = arp("lb1")?;
        is_on(&all, FRONT)?;
        apply(&all, 2, &cluster())?;
        is_on(&all, "cyg4-")?;
        wait_for_cached_mac(&all.pair, MAC)?;
        // The servers see the node itself.
        let neighbours = all.pair.lab.ip("backend1", "neighbour show")?;
        ensure!(!neighbours.contains("00:00:5e"), "{neighbours}");
        // Another program deletes the link.
        let shown = all.pair.lab.ip("lb1", "-brief link show type macvlan")?;
        let name = shown.split('@').next().unwrap_or_default().to_owned();
        all.pair.lab.ip("lb1", &format!("link delete {name}"))?;
        is_on(&all, "cyg4-")?;
        all.pair.lab.ip("lb1", &format!("link set {name} down"))?;
        wait::until(LIMIT, "the link to be up again", || {
            let shown = all.pair.lab.ip("lb1", "link show type macvlan")?;
            Ok(shown.contains(",UP").then_some(()))
        })?;
        all.pair.lab.link_down("lb1", FRONT)?;
        all.holder_is("lb2")?;
        all.pair.lab.link_up("lb1", FRONT)?;
        all.holder_is("lb1")?;
        is_on(&all, "cyg4-")?;
        apply(&all, 3, &ClusterSettings::default())?;
        is_on(&all, FRONT)?;
        for name in BALANCERS {
            is_clean(&all.pair, name, &before)?;
        }
        Ok(())
    })
}

/// Waits until the client has resolved the address to `mac`.
fn wait_for_cached_mac(pair: &Pair, mac: &str) -> Result<()> {
    let ask = format!("exec 3<>/dev/tcp/{}/{}", SERVICE.ip(), SERVICE.port());
    wait::until(LIMIT, "the client to learn it", || {
        // The connect only triggers ARP, so its result does not matter.
        let _ = in_node(CLIENT, "timeout").args(["1", "bash", "-c", &ask]).output()?;
        let shown = pair.lab.ip(CLIENT, &format!("neighbour show {VIP}"))?;
        Ok(shown.contains(mac).then_some(()))
    })
}

#[test]
fn an_upgrade_hands_the_macvlan_link_to_the_new_process_and_its_guard() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&cluster())?;
        let (before, neighbour_monitor) = (arp("lb2")?, neighbour_monitor()?);
        let link = link_index(&all.pair, "lb1")?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let since = probe::unix_ms();
        let answer = all.node("lb1")?.json(&["upgrade"])?;
        all.holder_is("lb1")?;
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("virtual MAC, upgrade", &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        let after = link_index(&all.pair, "lb1")?;
        ensure!(after == link, "link {link} was replaced by link {after}");
        let program = answer["to"]["pid"].as_u64().context("a pid")?;
        command::signal(command::Signal::Kill, &[u32::try_from(program)?])?;
        all.holder_is("lb2")?;
        is_clean(&all.pair, "lb1", &before)?;
        cached_only_virtual_mac(&neighbour_monitor)
    })
}

#[test]
fn a_taken_link_name_is_reported_and_the_other_node_holds_the_address() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let index = all.pair.lab.ip("lb1", &format!("-o link show {FRONT}"))?;
        let index: u32 = index.split(':').next().unwrap_or_default().trim().parse()?;
        let digit = char::from_digit(index % 36, 36).context("a digit")?;
        ensure!(index < 36, "the lab's interfaces have small numbers: {index}");
        let name = format!("cyg4-{VRID}-{digit}");
        all.pair.lab.ip("lb1", &format!("link add {name} type veth peer name other"))?;
        apply(&all, 2, &cluster())?;
        // The wording depends on whether lb1 finds the link as the winner of the election, or as a standby.
        all.node("lb1")?.wait_event(&name)?;
        all.holder_is("lb2")?;
        ensure!(all.pair.lab.ip("lb1", "link show")?.contains(&name), "another program's link was removed");
        Ok(())
    })
}

fn keepalived(priority: u8) -> String {
    format!(
        "global_defs {{\n    router_id lb2\n    vrrp_version 3\n}}\n\
         vrrp_instance www {{\n    state BACKUP\n    interface {FRONT}\n    virtual_router_id {VRID}\n    use_vmac\n    \
         priority {priority}\n    advert_int 0.05\n    virtual_ipaddress {{\n        {VIP}/32\n    }}\n}}\n"
    )
}

fn one(pair: &Pair, node: &str) -> Result<()> {
    let what = format!("{node} to hold {VIP}");
    wait::until(LIMIT, &what, || Ok((pair.lab.holders(VIP)? == [node]).then_some(())))?;
    let holder = pair.lab.one_holder(VIP, STEADY, LIMIT)?;
    ensure!(holder == node, "{holder} holds it, not {node}");
    wait_for_cached_mac(pair, MAC)
}

/// Cygnet has priority 150.
fn beside_keepalived(its_priority: u8) -> Result<()> {
    enter::lab(|| {
        let preferred = if its_priority > 150 { "lb2" } else { "lb1" };
        let pair = Pair::build()?;
        let before = arp("lb1")?;
        let mut other = Keepalived::start_with("lb2", &keepalived(its_priority))?;
        one(&pair, "lb2")?;
        let neighbour_monitor = neighbour_monitor()?;
        let nodes = [NodeSettings::new("lb1", &["lb1"])];
        let mut started = Cygnet::start_all(&nodes, &cluster())?;
        started[0].wait_vip(LIMIT, "lb1 to take part", |vip| vip.holder.is_some())?;
        one(&pair, preferred)?;
        other.stop()?;
        one(&pair, "lb1")?;
        let mut other = Keepalived::start_with("lb2", &keepalived(its_priority))?;
        one(&pair, preferred)?;
        started[0].kill()?;
        one(&pair, "lb2")?;
        is_clean(&pair, "lb1", &before)?;
        started[0] = Cygnet::start(&nodes[0])?;
        one(&pair, preferred)?;
        started[0].stop()?;
        one(&pair, "lb2")?;
        is_clean(&pair, "lb1", &before)?;
        cached_only_virtual_mac(&neighbour_monitor)?;
        other.stop()
    })
}

#[test]
fn beside_a_less_preferred_keepalived_with_use_vmac_there_is_one_holder_after_each_step() -> Result<()> {
    beside_keepalived(100)
}

#[test]
fn beside_a_preferred_keepalived_with_use_vmac_there_is_one_holder_after_each_step() -> Result<()> {
    beside_keepalived(200)
}
