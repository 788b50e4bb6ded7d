//! Disturbances that must not move an address: junk, replays, spoofs and foreign claims on the wire, and an overloaded machine.
//! CI runs each for some seconds, `CYGNET_RUNS=20` for a minute.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use cygnet_lab::attacker::{Attacker, OWN};
use cygnet_lab::clients::{Crowd, CrowdReport};
use cygnet_lab::enter::{self, Rights};
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVICE, VIP, VRID, front_address};
use cygnet_lab::peers::cygnet::ClusterSettings;
use cygnet_lab::scenario::{CygnetPair, address_monitor, has_its_role_since, shown};
use cygnet_netlink::process::scheduling::{Urgency, make_urgent};
use cygnet_netlink::sockets::advert::GROUP;
use cygnet_netlink::wire::carp;
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version};

/// Busy loops on the two processors of a small machine.
const LOOPS: usize = 4;
/// Clients in a go: the load is over soon after the time is.
const CLIENTS: u32 = 1000;

fn time() -> Duration {
    Duration::from_secs(if is_benchmark() { 60 } else { 4 })
}

/// An advertisement with the best possible priority, from which the invalid ones are derived.
fn claim(version: Version, vrid: u8) -> Vec<u8> {
    let advert = Advertisement {
        version,
        vrid,
        priority: 254,
        interval_cs: if version == Version::V2 { 100 } else { 10 },
        addresses: vec![VIP],
        auth: Auth::None,
        checksum: ChecksumForm::PseudoHeader,
    };
    advert.emit(OWN, GROUP.into())
}

/// A CARP advertisement, which has the same IP protocol number, with an unknown password.
fn foreign_carp() -> Result<Vec<u8>> {
    let mut advert = carp::Advertisement {
        vhid: VRID,
        advskew: 0,
        authlen: carp::AUTHLEN,
        demote: 0,
        advbase: 1,
        counter: 1,
        hmac: [0; 20],
    };
    advert.sign("somebody else's", &[VIP])?;
    Ok(advert.emit().to_vec())
}

/// Packets from the sender's own address that each fail some check.
fn junk() -> Result<Vec<Vec<u8>>> {
    let good = claim(Version::V3, VRID);
    let mut wrong_sum = good.clone();
    wrong_sum[6] ^= 0x55;
    let mut all = vec![wrong_sum, good[..good.len() - 3].to_vec(), vec![0x31], vec![0xff; 200]];
    all.extend([claim(Version::V3, VRID + 1), claim(Version::V2, VRID), foreign_carp()?]);
    Ok(all)
}

/// Checks that no node has changed its role or touched an address.
fn nothing_has_moved(all: &CygnetPair, steady: Instant, addresses: &str) -> Result<()> {
    for node in BALANCERS {
        has_its_role_since(node, steady)?;
    }
    ensure!(!addresses.contains(&VIP.to_string()), "{addresses}");
    all.holder_is("lb1")
}

#[test]
fn junk_replays_spoofs_and_foreign_ids_change_no_holder() -> Result<()> {
    enter::alone(|| {
        cygnet_lab::repeat::forbid("the scenario checks that strangers move no address");
        let interval = Duration::from_millis(100);
        let all = CygnetPair::start(&ClusterSettings { interval_ms: 100, ..ClusterSettings::default() })?;
        let attacker = Attacker::start()?;
        let holder = front_address("lb1");
        attacker.hears(holder, 3)?;
        let mut replays = attacker.recorded(holder, |_| true);
        replays.truncate(3);
        // A forged resignation of the holder.
        let resigns =
            Advertisement { priority: 0, ..Advertisement::parse(&replays[0], holder, GROUP.into())? };
        replays.push(resigns.emit(holder, GROUP.into()));
        all.pair.lab.add_address("watch", FRONT, holder, 32)?;
        let (steady, monitor) = (Instant::now(), address_monitor("lb1")?);
        let own: IpAddr = OWN;
        let series = [attacker.repeat(own, junk()?, interval)?, attacker.repeat(holder, replays, interval)?];
        thread::sleep(time());
        let sent: usize = series.into_iter().map(cygnet_lab::attacker::Replay::stop).sum();
        let intervals = usize::try_from(time().as_millis() / interval.as_millis())?;
        ensure!(sent > intervals, "{sent} packets in {intervals} intervals");
        nothing_has_moved(&all, steady, &monitor.log())?;
        let discarded = shown("lb2")?["discarded"].clone();
        ensure!(
            discarded.as_array().is_some_and(|all| all.len() > 2),
            "lb2 has heard hardly any: {discarded}"
        );
        figure("junk, replays, spoofs", &format!("{sent} packets in {} s, no move", time().as_secs()));
        Ok(())
    })
}

/// Every processor has several busy loops and all the traffic that it can bear.
fn keeps_address_under_load(what: &str, interval_ms: u64) -> Result<()> {
    let all = CygnetPair::start(&ClusterSettings { interval_ms, ..ClusterSettings::default() })?;
    let over = AtomicBool::new(false);
    let (steady, monitor) = (Instant::now(), address_monitor("lb1")?);
    let traffic = thread::scope(|scope| {
        for _ in 0..LOOPS {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let crowd = Crowd { rate: 20_000, ..Crowd::new(SERVICE, CLIENTS) };
        let mut traffic = CrowdReport::default();
        while steady.elapsed() < time() {
            let Ok(report) = crowd.run_in(CLIENT) else { break };
            traffic.succeeded += report.succeeded;
            traffic.failed.extend(report.failed);
        }
        over.store(true, Ordering::Relaxed);
        traffic
    });
    nothing_has_moved(&all, steady, &monitor.log())?;
    ensure!(traffic.succeeded > 0 && traffic.failed.is_empty(), "{traffic:?}");
    let seconds = steady.elapsed().as_secs();
    figure(what, &format!("{} connections beside {LOOPS} loops in {seconds} s, no move", traffic.succeeded));
    Ok(())
}

#[test]
#[ignore = "make matrix"]
fn an_overloaded_machine_keeps_the_address_with_10_ms_advertisements() -> Result<()> {
    enter::alone(|| keeps_address_under_load("overload, adverts every 10 ms in real time", 10))
}

/// Linux 6.12 and later schedule short time slices early, so the result is the same as with real-time priority. On older kernels
/// a busy machine may flap below 50 ms, as the event at the start warns.
#[test]
#[ignore = "make matrix"]
fn an_overloaded_machine_keeps_the_address_without_realtime_priority() -> Result<()> {
    enter::alone_with(Rights::UserNamespace, || {
        let urgency = thread::spawn(make_urgent).join().map_err(|_| anyhow!("it panicked"))??;
        ensure!(urgency != Urgency::RealTime, "the lab has these rights");
        let interval_ms = if urgency == Urgency::Early { 10 } else { 50 };
        keeps_address_under_load(
            &format!("overload, adverts every {interval_ms} ms, no real time"),
            interval_ms,
        )
    })
}
