//! Moves with lost packets, pauses and upgrades: the command tells the truth, and no connection breaks. `ha/tests/moves/`
//! tries these faults at every step; here they meet the real drivers and kernels.

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::command::{self, Signal};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::net::port;
use cygnet_lab::pair::{BACK, BALANCERS, CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::wait;

use super::session::Session;
use super::{SETTLING, said_of, switch};

/// Longer than a failover at the default interval.
const FAILOVER: Duration = Duration::from_secs(5);

/// A pair with the default interval, in which lb1 is preferred.
fn pair() -> Result<CygnetPair> {
    CygnetPair::start(&ClusterSettings { interval_ms: 1000, ..ClusterSettings::default() })
}

/// Has the switch drop the packets from one node to the other that match.
fn drop_between(interface: &str, (from, to): (&str, &str), matching: &str) -> Result<()> {
    let rules = format!(
        "add table bridge loss\n\
         add chain bridge loss drops {{ type filter hook forward priority 0; }}\n\
         add rule bridge loss drops iifname \"{}\" oifname \"{}\" {matching} drop\n",
        port(from, interface),
        port(to, interface)
    );
    command::run_with_input("nft", &["-f", "-"], &rules).map(drop)
}

fn ensure_stays_on(all: &CygnetPair, node: &str, time: Duration) -> Result<()> {
    all.holder_is(node)?;
    for _ in 0..time.as_millis() / 100 {
        let holders = all.pair.lab.holders(VIP)?;
        ensure!(holders == [node], "the address is on {holders:?}");
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

#[test]
fn the_loss_of_the_first_advertisements_undoes_no_switchover() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let mut session = Session::open(CLIENT, SERVICE)?;
        drop_between(FRONT, ("lb2", "lb1"), "ip protocol 112 limit rate 1/hour burst 3 packets")?;
        switch(&all, "lb1", "lb2")?;
        ensure_stays_on(&all, "lb2", FAILOVER)?;
        session.ensure_through("lb1")
    })
}

#[test]
fn a_switchover_to_a_node_whose_advertisements_never_arrive_is_not_reported_as_done() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        drop_between(FRONT, ("lb2", "lb1"), "ip protocol 112")?;
        let done = all.node("lb1")?.command(&["switchover", "--to", "lb2", "--yes"])?;
        ensure!(
            done.status.code() == Some(7) && said_of(&done).contains("no advertisement of lb2"),
            "{done:?}"
        );
        all.holder_is("lb1")
    })
}

#[test]
fn a_pause_that_is_too_short_for_a_failover_ends_no_kept_connection() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let mut session = Session::open(CLIENT, SERVICE)?;
        switch(&all, "lb1", "lb2")?;
        all.signal("lb1", Signal::Stop)?;
        sleep(Duration::from_millis(2600));
        all.signal("lb1", Signal::Continue)?;
        sleep(SETTLING);
        session.ensure_through("lb1")
    })
}

#[test]
fn a_switchover_waits_for_the_upgrade_of_its_target_and_outlasts_that_of_the_preferred_node() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let mut session = Session::open(CLIENT, SERVICE)?;
        let target = all.node("lb2")?;
        scope(|scope| {
            let upgrade = scope.spawn(|| target.json(&["upgrade"]));
            wait::until(LIMIT, "the upgrade to begin", || {
                let has_begun = all.node("lb1")?.json(&["status"])?.to_string().contains("\"upgrading\"");
                Ok((has_begun || upgrade.is_finished()).then_some(()))
            })?;
            switch(&all, "lb1", "lb2")?;
            upgrade.join().expect("no panic")
        })?;
        session.ensure_through("lb1")?;
        all.node("lb1")?.json(&["upgrade"])?;
        ensure_stays_on(&all, "lb2", SETTLING)?;
        session.ensure_through("lb1")
    })
}

/// The command runs on the node `commander`, or else on the holder.
fn switch_during_upgrades_of_the_holder(commander: Option<&str>) -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let mut session = Session::open(CLIENT, SERVICE)?;
        for (from, to) in [("lb1", "lb2"), ("lb2", "lb1"), ("lb1", "lb2")] {
            let node = all.node(from)?;
            scope(|scope| {
                let upgrade = scope.spawn(|| node.json(&["upgrade"]));
                switch(&all, commander.unwrap_or(from), to)?;
                upgrade.join().expect("no panic")
            })?;
            all.redundant()?;
        }
        session.ensure_through("lb1")
    })
}

#[test]
fn a_switchover_that_begins_together_with_an_upgrade_of_its_node_is_done() -> Result<()> {
    switch_during_upgrades_of_the_holder(None)
}

#[test]
fn a_switchover_from_the_standby_waits_for_an_upgrade_of_the_holder() -> Result<()> {
    switch_during_upgrades_of_the_holder(Some("lb2"))
}

#[test]
fn two_holders_in_contact_do_not_take_the_clients_from_each_other() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        [("lb1", "lb2"), ("lb2", "lb1")]
            .into_iter()
            .try_for_each(|way| drop_between(FRONT, way, "ip protocol 112"))?;
        wait::until(LIMIT, "both to hold the address", || {
            Ok((all.pair.lab.holders(VIP)?.len() == 2).then_some(()))
        })?;
        // The nodes find out that packets reach both.
        let probe = Probe::start(CLIENT, &probe::Settings::new(SERVICE))?;
        sleep(FAILOVER);
        probe.finish()?;
        let mut session = Session::open(CLIENT, SERVICE)?;
        for _ in 0..25 {
            sleep(Duration::from_millis(200));
            session.ensure_through("lb2")?;
        }
        Ok(())
    })
}

/// `make matrix` makes 200.
#[test]
fn switchovers_break_nothing_although_a_tenth_of_the_packets_between_the_nodes_is_lost() -> Result<()> {
    enter::lab(|| {
        let cluster = ClusterSettings { interval_ms: 1000, preempt: false, ..ClusterSettings::default() };
        let all = CygnetPair::start(&cluster)?;
        // Long enough for three retransmissions of a SYN. The prober waits that long at its end.
        let settings = probe::Settings { deadline: LIMIT / 2, ..probe::Settings::new(SERVICE) };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        for way in [("lb1", "lb2"), ("lb2", "lb1")] {
            [FRONT, BACK]
                .into_iter()
                .try_for_each(|link| drop_between(link, way, "numgen random mod 10 == 0"))?;
        }
        let commands = if is_benchmark() { 200 } else { 10 };
        let mut moves = 0;
        for _ in 0..commands {
            let (from, to) = (BALANCERS[moves % 2], BALANCERS[(moves + 1) % 2]);
            let done = all.node(from)?.command(&["switchover", "--to", to, "--yes", "--force"])?;
            match done.status.code() {
                Some(0) => {
                    ensure!(said_of(&done).contains("0 were broken"), "{done:?}");
                    moves += 1;
                }
                Some(6) => println!("{}", said_of(&done)),
                _ => anyhow::bail!("{done:?}"),
            }
            all.holder_is(BALANCERS[moves % 2])?;
        }
        let report = probe.finish()?;
        let what = format!("{commands} switchovers with 10 % loss between the nodes");
        print_report(&what, &report);
        figure(&what, &format!("{moves} moved, the others were refused"));
        ensure!(moves * 2 > commands, "only {moves} of {commands} have moved");
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        Ok(())
    })
}
