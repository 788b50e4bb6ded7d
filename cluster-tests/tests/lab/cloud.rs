//! An address that a hook assigns. The client's route stands in for the cloud, which ignores announcements.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::net::port;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, Pair, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::probe::{self, Probe, ask};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{command, enter, switch, wait};

use super::probes::{is_refused, wait_for};

/// Longer than a former holder without connections forwards in a network without hooks.
const SLOW_API_SECONDS: &str = "6";

fn file(name: &str) -> PathBuf {
    Path::new(enter::FILES).join(name)
}

/// A script that assigns the address to `$node`. The switch then drops what the other node sends from it, if the chain
/// `assigned` exists.
fn assignment() -> String {
    let lab = std::process::id();
    let other_port = port("$other", FRONT);
    format!(
        "other=lb$((3 - ${{node#lb}}))
        nsenter -t {lab} -n nft \"flush chain bridge ports assigned
            add rule bridge ports assigned iifname {other_port} ip saddr {VIP} drop\" 2> /dev/null
        nsenter --net=/run/netns/{CLIENT} ip route replace {VIP} via 192.0.2.${{node#lb}} &&
        echo $node > {}",
        file("assignee").display()
    )
}

fn is_assigned_to(node: &str) -> bool {
    fs::read_to_string(file("assignee")).is_ok_and(|name| name.trim() == node)
}

fn start(has_anti_spoofing: bool) -> Result<CygnetPair> {
    let pair = Pair::build()?;
    if has_anti_spoofing {
        BALANCERS.iter().try_for_each(|node| switch::filter_sources(node, &[VIP]))?;
        command::run(
            "nft",
            &["add chain bridge ports assigned { type filter hook prerouting priority -299; }"],
        )?;
    }
    fs::write(file("delay"), "0")?;
    let login = format!(
        "cd {}; node=$CYGNET_EVENT_NODE; [ ! -e bad-token.$node ] || {{ echo unauthorized >&2; exit 1; }}",
        enter::FILES
    );
    let assign = format!("{login}; sleep $(cat delay); [ ! -e read-only.$node ] || exit 1; {}", assignment());
    // The file `pause.NODE` stops that node's next query, until the test removes `paused`.
    let pause = "! mv pause.$node paused 2> /dev/null || while [ -e paused ]; do sleep 0.05; done";
    let find = format!("{login}; {pause}; cat assignee");
    let more = format!(
        "[[hook]]\nname = 'address'\nevents = ['active']\nlatest_only = true\n\
         command = ['/bin/sh', '-c', {assign:?}]\nverify = ['/bin/sh', '-c', {find:?}]\n"
    );
    let all =
        CygnetPair::start_on(pair, &NodeSettings::pair(), &ClusterSettings { more, ..Default::default() })?;
    wait::until(LIMIT, "the first assignment", || Ok(is_assigned_to("lb1").then_some(())))?;
    wait_for(all.node("lb1")?, &["OK  active=lb1", "probes: verified lb1", "ago, lb2"])?;
    Ok(all)
}

/// Runs `work` while clients connect. They keep no session, which would prolong the forwarding by itself.
fn loses_no_client(work: impl FnOnce() -> Result<()>) -> Result<()> {
    let settings = probe::Settings {
        sessions: 0,
        interval: Duration::from_millis(20),
        // Allows for a repeated SYN.
        deadline: Duration::from_millis(1800),
        ..probe::Settings::new(SERVICE)
    };
    let clients = Probe::start_warm(CLIENT, &settings)?;
    work()?;
    clients.settled(probe::unix_ms(), Duration::from_secs(1), LIMIT)?;
    let report = clients.finish()?;
    ensure!(report.failures() == 0, "{report:?}");
    Ok(())
}

#[test]
fn a_switchover_and_a_drain_last_until_a_slow_hook_has_ended() -> Result<()> {
    enter::lab(|| {
        let all = start(false)?;
        loses_no_client(|| {
            // Longer than a relayed request, and than clients may take to follow a move.
            fs::write(file("delay"), "15")?;
            all.node("lb2")?.json(&["switchover", "--yes"])?;
            ensure!(is_assigned_to("lb2"));
            fs::write(file("delay"), "3")?;
            all.node("lb2")?.json(&["node", "drain", "--yes"])?;
            ensure!(is_assigned_to("lb1"));
            Ok(())
        })
    })
}

#[test]
fn a_drain_succeeds_if_the_address_leaves_while_it_is_prepared() -> Result<()> {
    enter::lab(|| {
        let all = start(false)?;
        let lb1 = all.node("lb1")?;
        fs::write(file("pause.lb2"), "")?;
        std::thread::scope(|scope| {
            let drain = scope.spawn(|| lb1.json(&["node", "drain", "--yes"]));
            wait::until(LIMIT, "the drain's query", || Ok(file("paused").exists().then_some(())))?;
            // A forced move sends no query.
            lb1.json(&["switchover", "--yes", "--force"])?;
            fs::remove_file(file("paused"))?;
            let drained = drain.join().expect("no panic")?;
            ensure!(drained["gives_up"][0] == "www" && drained["moved"][0].is_null(), "{drained}");
            Ok(())
        })?;
        wait_for(lb1, &["active=lb2", "drained"])
    })
}

#[test]
fn a_stop_and_a_preemption_lose_no_client_behind_anti_spoofing() -> Result<()> {
    enter::lab(|| {
        let mut all = start(true)?;
        fs::write(file("delay"), SLOW_API_SECONDS)?;
        loses_no_client(|| {
            all.node_mut("lb1")?.stop()?;
            ensure!(is_assigned_to("lb2"));
            all.restart("lb1")?;
            wait::until(LIMIT, "the preemption", || Ok(is_assigned_to("lb1").then_some(())))
        })
    })
}

fn undoes_a_failed_move(has_anti_spoofing: bool) -> Result<()> {
    let all = start(has_anti_spoofing)?;
    let lb1 = all.node("lb1")?;
    fs::write(file("delay"), "1")?;
    fs::write(file("read-only.lb2"), "")?;
    loses_no_client(|| {
        let done = lb1.command(&["switchover", "--yes", "-o", "json"])?;
        let says_why =
            String::from_utf8_lossy(&done.stdout).contains("moved back from lb2: hook address has failed");
        ensure!(done.status.code() == Some(6) && says_why, "{done:?}");
        wait_for(lb1, &["DEGRADED  active=lb1", "last resort", "hook address has failed"])?;
        fs::remove_file(file("read-only.lb2"))?;
        lb1.json(&["drill", "--yes"])?;
        wait_for(lb1, &["OK  active=lb1"])
    })
}

#[test]
fn a_failed_hook_moves_the_address_back() -> Result<()> {
    enter::lab(|| undoes_a_failed_move(false))
}

#[test]
fn behind_anti_spoofing_a_failed_hook_moves_the_address_back() -> Result<()> {
    enter::lab(|| undoes_a_failed_move(true))
}

#[test]
fn a_standby_with_a_bad_token_is_not_ready_and_a_stop_ends_with_an_error() -> Result<()> {
    enter::lab(|| {
        let mut all = start(false)?;
        fs::write(file("bad-token.lb2"), "")?;
        is_refused(all.node("lb1")?, &["switchover", "--yes"], "unauthorized")?;
        wait_for(all.node("lb1")?, &["DEGRADED  active=lb1", "last resort", "unauthorized"])?;
        let stopped = all.node_mut("lb1")?.stop();
        ensure!(stopped.as_ref().is_err_and(|error| error.to_string().contains("status: 1")), "{stopped:?}");
        Ok(())
    })
}

#[test]
fn a_wrong_assignment_is_shown_and_repaired() -> Result<()> {
    enter::lab(|| {
        let mut all = start(false)?;
        // A node queries at its start, which saves the wait for the next minute.
        all.node_mut("lb2")?.stop()?;
        command::run("sh", &["-c", &format!("node=lb2; {}", assignment())])?;
        all.restart("lb2")?;
        wait_for(all.node("lb1")?, &["DOWN ", "the cloud has assigned it to lb2"])?;
        wait_for(all.node("lb1")?, &["OK  active=lb1"])?;
        ask(CLIENT, SERVICE, None).map(drop)
    })
}

#[test]
fn clients_at_the_standby_reveal_a_wrong_assignment_without_a_query() -> Result<()> {
    enter::lab(|| {
        let all = start(false)?;
        fs::write(file("delay"), "3")?;
        // `verify` still names lb1.
        command::run("ip", &["-n", CLIENT, "route", "replace", &VIP.to_string(), "via", "192.0.2.2"])?;
        let _clients = Probe::start(CLIENT, &probe::Settings::new(SERVICE))?;
        wait_for(all.node("lb1")?, &["DOWN ", "its clients arrive at lb2"])?;
        wait_for(all.node("lb1")?, &["OK  active=lb1"])?;
        ask(CLIENT, SERVICE, None).map(drop)
    })
}

#[test]
fn an_upgrade_of_the_former_holder_neither_interrupts_nor_undoes_a_switchover() -> Result<()> {
    enter::lab(|| {
        let all = start(false)?;
        let (lb1, lb2) = (all.node("lb1")?, all.node("lb2")?);
        fs::write(file("delay"), "9")?;
        loses_no_client(|| {
            std::thread::scope(|scope| {
                let switchover = scope.spawn(|| lb2.json(&["switchover", "--yes"]));
                wait_for(lb1, &["active=lb2"])?;
                lb1.json(&["upgrade"])?;
                switchover.join().expect("no panic")?;
                wait_for(lb1, &["probes: verified lb1"])
            })
        })?;
        wait_for(lb1, &["OK  active=lb2"])
    })
}
