//! The holder fails in every possible way, and another node takes over for the right reason. `make matrix` runs each
//! case twenty times, and holds the gap that a client sees to the published limit.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark, may_fail, median_and_max, runs};
use cygnet_lab::pair::{BACK, CLIENT, FRONT, SERVERS, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe, Report};
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::wait;

/// A planned move may keep no new connection waiting for longer.
const SLOW: Duration = Duration::from_millis(200);

fn with_advert_interval(interval_ms: u64) -> ClusterSettings {
    ClusterSettings { interval_ms, ..ClusterSettings::default() }
}

/// The gaps of several runs of one fault, and the bar.
struct Bar {
    what: String,
    limit_ms: f64,
    gaps: Vec<f64>,
}

impl Bar {
    fn new(what: String, limit_ms: f64) -> Self {
        Self { what, limit_ms, gaps: Vec::new() }
    }

    fn add(&mut self, report: &Report) {
        print_report(&self.what, report);
        self.gaps.push(report.longest_gap_ms);
    }

    /// All runs complete before any is evaluated, so that the figures show how often and by how much the limit is
    /// missed.
    fn judge(&self) -> Result<()> {
        figure(&self.what, &format!("{}, bar {} ms", median_and_max(&self.gaps, "ms"), self.limit_ms));
        let over: Vec<_> = self.gaps.iter().filter(|gap| **gap >= self.limit_ms).collect();
        ensure!(!self.gaps.is_empty(), "no run");
        ensure!(
            !is_benchmark() || over.is_empty(),
            "{}: {} of {} gaps over the bar: {over:?}",
            self.what,
            over.len(),
            self.gaps.len()
        );
        Ok(())
    }
}

/// lb1 is back, and holds the address again.
fn return_of_lb1(all: &mut CygnetPair) -> Result<()> {
    all.restart("lb1")?;
    all.holder_is("lb1")?;
    all.redundant()
}

#[test]
fn a_holder_killed_with_sigkill_is_replaced_at_once() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&with_advert_interval(1000))?;
        let mut bar = Bar::new("killed with -9, advertisements every 1 s".to_owned(), 50.0);
        for _ in 0..runs() {
            bar.add(&all.measure(&mut [&mut |all| all.node_mut("lb1")?.kill()])?);
            all.holder_is("lb2")?;
            let why = all.node("lb2")?.vip()?.reason;
            ensure!(why.contains("has died"), "it was no certainty: {why}");
            return_of_lb1(&mut all)?;
        }
        bar.judge()
    })
}

#[test]
fn an_unconfirmed_death_waits_for_the_protocol_timeout() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&with_advert_interval(100))?;
        // Three intervals, the skew of priority 100 (61 ms), and 20 ms for the machine.
        let mut bar = Bar::new("whole node silent, advertisements every 100 ms".to_owned(), 381.0);
        for _ in 0..runs() {
            bar.add(&all.measure(&mut [&mut |all| all.node("lb1")?.process.signal_all(Signal::Kill)])?);
            let why = all.node("lb2")?.vip()?.reason;
            ensure!(why.contains("no advertisement from"), "{why}");
            all.node_mut("lb1")?.process.wait_end(LIMIT)?;
            // Node and guard were killed together, so their leftovers are removed at the next start.
            return_of_lb1(&mut all)?;
        }
        bar.judge()
    })
}

#[test]
fn a_holder_reports_its_link_down_and_is_replaced_at_once() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&with_advert_interval(100))?;
        let mut bar = Bar::new("link of the holder down, advertisements every 100 ms".to_owned(), 100.0);
        for _ in 0..runs() {
            bar.add(&all.measure(&mut [&mut |all| all.pair.lab.link_down("lb1", FRONT)])?);
            all.holder_is("lb2")?;
            let why = all.node("lb2")?.vip()?.reason;
            ensure!(why.contains("has let go of it"), "it waited for the protocol: {why}");
            all.pair.lab.link_up("lb1", FRONT)?;
            all.holder_is("lb1")?;
            all.redundant()?;
        }
        bar.judge()
    })
}

/// No request may fail: with every interval, there and back.
fn planned(interval_ms: u64) -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&with_advert_interval(interval_ms))?;
        let (mut failed, mut slowest, mut requests) = (0, 0.0_f64, 0);
        let mut told = Vec::new();
        for _ in 0..runs() {
            all.redundant()?;
            let settings = probe::Settings::with_bar(SERVICE, SLOW);
            let probe = Probe::start_warm(CLIENT, &settings)?;
            all.node_mut("lb1")?.stop()?;
            let since = probe::unix_ms();
            all.holder_is("lb2")?;
            // lb1 returns, and takes the address from a live node.
            return_of_lb1(&mut all)?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
            let report = probe.finish()?;
            print_report(&format!("clean stop and return, advertisements every {interval_ms} ms"), &report);
            failed += report.failures();
            requests += report.requests;
            slowest = slowest.max(report.longest_gap_ms);
            told.push(report.failed);
        }
        figure(
            &format!("clean stop and return, advertisements every {interval_ms} ms"),
            &format!(
                "{failed} of {requests} requests failed in {} moves, longest gap {slowest:.0} ms",
                2 * runs()
            ),
        );
        ensure!(failed <= may_fail(2 * runs()), "{failed} of {requests} requests failed: {told:?}");
        Ok(())
    })
}

#[test]
fn a_clean_stop_fails_no_request_with_an_advertisement_every_second() -> Result<()> {
    planned(1000)
}

#[test]
fn a_clean_stop_fails_no_request_with_ten_advertisements_a_second() -> Result<()> {
    planned(100)
}

#[test]
fn a_holder_frozen_for_five_seconds_is_replaced_and_gives_way_when_it_wakes() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&with_advert_interval(100))?;
        let mut bar = Bar::new("frozen for 5 s, advertisements every 100 ms".to_owned(), 450.0);
        let mut both = Vec::new();
        for _ in 0..runs() {
            let mut twice = Duration::ZERO;
            let report = all.measure(&mut [&mut |all| all.signal("lb1", Signal::Stop), &mut |all| {
                std::thread::sleep(Duration::from_secs(5));
                all.signal("lb1", Signal::Continue)?;
                // Measures how long both kernels have the address while the node resumes.
                let end = Instant::now() + Duration::from_secs(1);
                let mut since = None;
                while Instant::now() < end {
                    let two = all.pair.lab.holders(VIP)?.len() > 1;
                    since = if two { since.or(Some(Instant::now())) } else { None };
                    twice = twice.max(since.map_or(Duration::ZERO, |since| since.elapsed()));
                }
                Ok(())
            }])?;
            bar.add(&report);
            both.push(twice.as_secs_f64() * 1000.0);
            all.holder_is("lb1")?;
            all.redundant()?;
        }
        figure("frozen for 5 s, two kernels with the address after it wakes", &median_and_max(&both, "ms"));
        ensure!(
            !is_benchmark() || both.iter().all(|ms| *ms <= 100.0),
            "two holders for longer than an advertisement: {both:?}"
        );
        bar.judge()
    })
}

/// Splits the nodes so that both hold the address, then heals the split at several phases of their timers.
fn split_brain(interval_ms: u64) -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&with_advert_interval(interval_ms))?;
        let (mut failed, mut requests) = (0, 0);
        for round in 0..2 * runs() as u64 {
            all.redundant()?;
            all.pair.lab.partition(FRONT, "lb1", "lb2")?;
            wait::until(LIMIT, "both to hold the address", || {
                Ok((all.pair.lab.holders(VIP)?.len() == 2).then_some(()))
            })?;
            // The timing of the heal decides which node advertises first.
            std::thread::sleep(Duration::from_millis(round * 37 % (2 * interval_ms)));
            let settings = probe::Settings { sessions: 0, ..probe::Settings::new(SERVICE) };
            let probe = Probe::start_warm(CLIENT, &settings)?;
            let since = probe::unix_ms();
            all.pair.lab.heal_partitions()?;
            all.holder_is("lb1")?;
            probe.settled(since, Duration::from_secs(1), LIMIT)?;
            let report = probe.finish()?;
            print_report(&format!("split brain healed, advertisements every {interval_ms} ms"), &report);
            failed += report.failures();
            requests += report.requests;
        }
        figure(
            &format!("split brain healed, advertisements every {interval_ms} ms"),
            &format!("{failed} of {requests} requests failed in {} heals", 2 * runs()),
        );
        ensure!(failed <= may_fail(2 * runs()), "{failed} of {requests} requests failed after a heal");
        Ok(())
    })
}

#[test]
fn a_split_brain_heals_without_a_failed_request_with_an_advertisement_every_second() -> Result<()> {
    split_brain(1000)
}

#[test]
fn a_split_brain_heals_without_a_failed_request_with_ten_advertisements_a_second() -> Result<()> {
    split_brain(100)
}

#[test]
fn clients_return_to_the_holder_when_a_second_one_dies_during_a_split() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&with_advert_interval(300))?;
        all.redundant()?;
        let lab = &all.pair.lab;
        // The client's kernel must not notice the dead MAC address by itself.
        let settings = ["base_reachable_time_ms=600000", "delay_first_probe_time=600"];
        for setting in settings {
            lab.sysctl(CLIENT, &[&format!("net.ipv4.neigh.{FRONT}.{setting}")])?;
        }
        let neighbour = || all.pair.lab.ip(CLIENT, &format!("neighbour show {VIP}"));
        let mac = || Ok::<_, anyhow::Error>(neighbour()?.split(' ').nth(4).map(str::to_owned));
        probe::ask(CLIENT, SERVICE, None)?;
        let first = mac()?;
        [FRONT, BACK].into_iter().try_for_each(|interface| lab.partition(interface, "lb1", "lb2"))?;
        wait::until(LIMIT, "the client to turn to lb2", || Ok((mac()? != first).then_some(())))?;
        [FRONT, BACK].into_iter().try_for_each(|interface| lab.cut_port("lb2", interface))?;
        wait::until(LIMIT, "the client to return to lb1", || Ok((mac()? == first).then_some(())))?;
        probe::ask(CLIENT, SERVICE, None).map(drop)
    })
}

/// Packets of a node to the servers go nowhere, or find their way again; all else stays.
pub(crate) fn servers_out_of_reach(all: &CygnetPair, node: &str, out: bool) -> Result<()> {
    for (_, address) in SERVERS {
        let server = address.split(':').next().unwrap_or_default();
        let line = match out {
            true => format!("neigh replace {server} lladdr 02:00:00:00:00:99 dev {BACK} nud permanent"),
            false => format!("neigh del {server} dev {BACK}"),
        };
        all.pair.lab.ip(node, &line)?;
    }
    Ok(())
}

#[test]
fn a_holder_yields_only_if_the_other_node_still_reaches_the_servers() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        servers_out_of_reach(&all, "lb1", true)?;
        servers_out_of_reach(&all, "lb2", true)?;
        // Both notice within two rounds of 2 s; the holder would yield 3 s later.
        wait::holds_for(Duration::from_secs(9), "lb1 holds the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb1"])
        })?;
        servers_out_of_reach(&all, "lb2", false)?;
        all.holder_is("lb2")?;
        let events = all.node("lb1")?.json(&["events"])?.to_string();
        ensure!(events.contains("this node cannot serve web, but lb2 can"), "{events}");
        // The preferred node takes it back when it has been well for ten seconds, not before.
        servers_out_of_reach(&all, "lb1", false)?;
        wait::holds_for(Duration::from_secs(8), "lb2 holds the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })?;
        all.holder_is("lb1")
    })
}

#[test]
fn a_returning_node_leaves_the_address_if_another_program_has_one_port_of_its_service() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let settings =
            ClusterSettings { also_listen: vec![format!("{VIP}:8443")], ..ClusterSettings::default() };
        all.node("lb1")?.force_apply(&settings.text())?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let _other = cygnet_lab::inside::call("lb1", || Ok(std::net::TcpListener::bind("0.0.0.0:8443")?))?;
        all.restart("lb1")?;
        wait::until(LIMIT, "the port in the status of lb2", || {
            Ok(all.node("lb2")?.json(&["status"])?.to_string().contains("has the port").then_some(()))
        })?;
        wait::holds_for(Duration::from_secs(8), "lb2 holds the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })
    })
}

#[test]
fn a_switchover_lasts_although_the_preferred_standby_loses_its_servers_for_a_moment() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        all.holder_is("lb2")?;
        for (is_blocked, event) in
            [(true, "priority 99 instead of 150"), (false, "priority 150 instead of 99")]
        {
            servers_out_of_reach(&all, "lb1", is_blocked)?;
            wait::until(LIMIT, event, || {
                Ok(all.node("lb1")?.json(&["events"])?.to_string().contains(event).then_some(()))
            })?;
        }
        wait::holds_for(Duration::from_secs(3), "lb2 holds the address", || {
            Ok(all.pair.lab.holders(VIP)? == ["lb2"])
        })
    })
}
