//! Clients and their servers: the same server before and after a failover, and many clients that reach the peer while no
//! connection waits for it: 20,000 in CI, 100,000 in `make matrix`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::clients::{Crowd, CrowdReport};
use cygnet_lab::enter;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::pair::{BACK, CLIENT, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe, Report};
use cygnet_lab::scenario::CygnetPair;

/// How many clients are to be replicated, in CI and in `make matrix`.
const CLIENTS: [u32; 2] = [20_000, 100_000];
/// The number of clients that may be lost: to a bucket that overflows by chance (one run in a hundred), or to a thread
/// that is descheduled while it locks a bucket.
const FORGOTTEN_MAX: u64 = 3;
/// The time limit for replication after the last client.
const REPLICATION_LIMIT: Duration = Duration::from_secs(5);
/// Clients of the run without memory, against which the latency is compared.
const COMPARED: [u32; 2] = [4_000, 20_000];
/// Clients that come without a quorum: more than a node gathers for two entries of the log.
const WAITING: [u32; 2] = [10_000, 20_000];
/// The allowed growth of p99 on a small machine that also writes 100,000 entries to two disks. That no connection waits
/// for the log is shown where the log stands still: see [`STANDSTILL_P99_US`].
const P99_SLACK_US: u64 = 50_000;
/// The limit on p99 while nothing can be committed, in CI and in `make matrix`. A connection that depended on the log
/// would wait seconds for the quorum.
const STANDSTILL_P99_US: [u32; 2] = [1_000_000, 100_000];

fn count([short, long]: [u32; 2]) -> u32 {
    if is_benchmark() { long } else { short }
}

fn remembering() -> ClusterSettings {
    ClusterSettings { sticky: Some("30m"), ..ClusterSettings::default() }
}

/// The peer knows `count` clients at least.
fn known_to_peer(all: &CygnetPair, count: u64, limit: Duration) -> Result<Duration> {
    let start = Instant::now();
    let what = format!("the peer to know {count} clients");
    let arrived = all.node("lb2")?.wait_status(limit, &what, |status| status.soft.clients >= count);
    if let Err(error) = arrived {
        let here = all.node("lb1")?.status()?.soft;
        let there = all.node("lb2")?.status()?.soft;
        return Err(error.context(format!("the node that served them has {here:?}, the peer {there:?}")));
    }
    Ok(start.elapsed())
}

#[test]
fn a_client_comes_to_the_same_server_after_a_failover() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&remembering())?;
        let crowd = Crowd { list: true, ..Crowd::new(SERVICE, 200) };
        let before = crowd.run_in(CLIENT)?;
        ensure!(
            before.succeeded == 200 && before.servers.len() == 2,
            "{:?} {:?}",
            before.failed,
            before.servers
        );
        known_to_peer(&all, 200, LIMIT)?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        let after = crowd.run_in(CLIENT)?;
        ensure!(after.succeeded == 200, "{:?}", after.failed);
        let moved =
            before.list.iter().filter(|(client, server)| after.list.get(client) != Some(*server)).count();
        figure("sticky, failover", &format!("{moved} of 200 clients came to another server"));
        ensure!(moved == 0, "{moved} clients came to another server");
        Ok(())
    })
}

#[test]
fn clients_that_came_without_a_quorum_outlast_an_upgrade_and_reach_the_peer() -> Result<()> {
    enter::alone(|| {
        let mut all = CygnetPair::start(&remembering())?;
        all.node_mut("lb2")?.kill()?;
        all.node("lb1")?.wait_status(LIMIT, "the loss of the quorum", |status| !status.quorum.reached)?;
        let crowd = Crowd { list: true, ..Crowd::new(SERVICE, 200) };
        let before = crowd.run_in(CLIENT)?;
        all.node("lb1")?.json(&["upgrade"])?;
        all.restart("lb2")?;
        known_to_peer(&all, 200, LIMIT)?;
        ensure!(crowd.run_in(CLIENT)?.list == before.list, "clients have moved");
        Ok(())
    })
}

/// The crowd, with a prober beside it.
fn probed(crowd: &Crowd) -> Result<(CrowdReport, Report)> {
    let settings = probe::Settings { sessions: 0, ..probe::Settings::new(SERVICE) };
    let probe = Probe::start_warm(CLIENT, &settings)?;
    let crowd = crowd.run_in(CLIENT)?;
    Ok((crowd, probe.finish()?))
}

fn print(what: &str, crowd: &CrowdReport, report: &Report) {
    let (many, one) = (&crowd.latency_us, &report.latency_us);
    let value = format!(
        "{} clients in {} ms, failed {:?}, latency µs p50 {} p99 {} max {}; prober p50 {} p99 {} max {}, failed {:?}",
        crowd.succeeded,
        crowd.took_ms,
        crowd.failed,
        many.p50,
        many.p99,
        many.max,
        one.p50,
        one.p99,
        one.max,
        report.failed
    );
    figure(what, &value);
}

#[test]
fn ten_thousands_of_sticky_entries_replicate_while_clients_are_served() -> Result<()> {
    enter::alone(|| {
        let clients = count(CLIENTS);
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (crowd, without) = probed(&Crowd::new(SERVICE, count(COMPARED)))?;
        print("sticky, clients without memory", &crowd, &without);
        ensure!(
            crowd.failed.is_empty() && without.failures() == 0,
            "{:?} {:?}",
            crowd.failed,
            without.failed
        );

        all.node("lb1")?.apply(&remembering().text())?;
        all.node("lb1")?.wait_status(LIMIT, "the memory", |status| status.config.running == 2)?;
        let (crowd, with) = probed(&Crowd::new(SERVICE, clients))?;
        // The prober is one more.
        let lag = known_to_peer(&all, u64::from(clients) + 1 - FORGOTTEN_MAX, REPLICATION_LIMIT);
        print("sticky, clients with memory", &crowd, &with);
        ensure!(crowd.succeeded == u64::from(clients), "{:?}", crowd.failed);
        let lag = lag?;
        let (here, there) = (all.node("lb1")?.status()?.soft, all.node("lb2")?.status()?.soft);
        figure(
            &format!("sticky, {clients} clients at the peer"),
            &format!(
                "{} ms after the last one; forgotten by chance: {} here, {} there, {} and {} looks given up, {} not shared",
                lag.as_millis(),
                here.evicted,
                there.evicted,
                here.busy,
                there.busy,
                here.dropped
            ),
        );
        ensure!(with.failures() == 0, "{:?}", with.failed);
        // An unoptimised program saturates two processors at this rate, so only `make matrix` holds the latency.
        let limit = without.latency_us.p99.max(1000) * 2 + P99_SLACK_US;
        ensure!(
            !is_benchmark() || with.latency_us.p99 <= limit,
            "p99 {} µs, without memory {}",
            with.latency_us.p99,
            without.latency_us.p99
        );
        Ok(())
    })
}

#[test]
fn clients_that_came_without_a_quorum_reach_the_peer_when_it_is_back() -> Result<()> {
    enter::alone(|| {
        let all = CygnetPair::start(&remembering())?;
        all.pair.lab.partition(BACK, "lb1", "lb2")?;
        all.node("lb1")?.wait_status(LIMIT, "the quorum to be lost", |status| !status.quorum.reached)?;
        let clients = count(WAITING);
        let crowd = Crowd::new(SERVICE, clients).run_in(CLIENT)?;
        ensure!(crowd.succeeded == u64::from(clients), "{:?}", crowd.failed);
        let latency = &crowd.latency_us;
        figure(
            "sticky, no quorum",
            &format!("latency µs p50 {} p99 {} max {}", latency.p50, latency.p99, latency.max),
        );
        let limit = u64::from(count(STANDSTILL_P99_US));
        ensure!(latency.p99 <= limit, "connections waited for the log: p99 {} µs", latency.p99);
        ensure!(all.node("lb2")?.status()?.soft.clients == 0, "the peer knows them already: no partition");
        all.pair.lab.heal_partitions()?;
        all.node("lb1")?.wait_status(LIMIT, "the quorum to be back", |status| status.quorum.reached)?;
        let lag = known_to_peer(&all, u64::from(clients) - FORGOTTEN_MAX, REPLICATION_LIMIT)?;
        let value = format!("{clients} clients at the peer {} ms after the quorum", lag.as_millis());
        figure("sticky, quorum comes back", &value);
        Ok(())
    })
}
