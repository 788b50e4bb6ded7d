//! Signed advertisements (`[vip.auth]`): a pair fails over and rotates its keys; forged, replayed and badly timed advertisements
//! are reported and ignored; and keepalived 2.2, which cannot sign, runs alongside.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cygnet_lab::attacker::Attacker;
use cygnet_lab::command::Signal;
use cygnet_lab::enter;
use cygnet_lab::pair::{FRONT, Pair, VIP, front_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::peers::keepalived::{Keepalived, Settings};
use cygnet_lab::scenario::{CygnetPair, STEADY, has_its_role_since, shown};
use cygnet_lab::wait::{holds_for, until};
use cygnet_netlink::wire::trailer::{Key, Stamp};
use serde_json::Value;

const FIRST: &str = "the first key, of 32 bytes, or so";
const SECOND: &str = "hex:5ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0";

const KEYED: &str = "[vip.auth]\nkeys = [{ id = 1, key = \"the first key, of 32 bytes, or so\" }]\n";
const PERMISSIVE: &str =
    "[vip.auth]\nmode = \"permissive\"\nkeys = [{ id = 1, key = \"the first key, of 32 bytes, or so\" }]\n";
/// Between two replays.
const PAUSE: Duration = Duration::from_millis(10);
/// Three times the standby's timeout (three advertisements, and its skew).
const FAR_TOO_LONG: Duration = Duration::from_millis(3_300);
/// The steps of a rotation: the new key is everywhere before it signs, the old one goes when nothing is signed with it any more.
const ROTATION: [&str; 3] = [
    "[vip.auth]\nsend = 1\nkeys = [{ id = 1, key = \"the first key, of 32 bytes, or so\" }, { id = 2, key = \
     \"hex:5ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0\" }]\n",
    "[vip.auth]\nsend = 2\nkeys = [{ id = 1, key = \"the first key, of 32 bytes, or so\" }, { id = 2, key = \
     \"hex:5ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0\" }]\n",
    "[vip.auth]\nkeys = [{ id = 2, key = \"hex:5ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0d05ec0\" }]\n",
];

fn keyed(vip_lines: &'static str) -> ClusterSettings {
    ClusterSettings { vip_lines, ..ClusterSettings::default() }
}

fn first_key() -> Result<Key> {
    Ok(Key::new(1, FIRST.as_bytes())?)
}

fn utc() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The count, the text and the severity of the anomaly with this name.
fn anomaly(node: &str, name: &str) -> Result<Option<(u64, String, String)>> {
    let shown = shown(node)?;
    let all = shown["wire"]["anomalies"].as_array().cloned().unwrap_or_default();
    let found = all.iter().find(|one| one["name"] == name);
    let text = |one: &Value, key: &str| one[key].as_str().unwrap_or_default().to_owned();
    Ok(found.map(|one| (one["count"].as_u64().unwrap_or(0), text(one, "what"), text(one, "severity"))))
}

/// The number of advertisements that were discarded for this reason.
fn discarded(node: &str, name: &str) -> Result<u64> {
    let shown = shown(node)?;
    let all = shown["discarded"].as_array().cloned().unwrap_or_default();
    Ok(all.iter().filter(|one| one[0] == name).filter_map(|one| one[1].as_u64()).sum())
}

fn named(node: &str, name: &str) -> Result<(String, String)> {
    let what = format!("{node} to name {name}");
    let (_, what, severity) = until(LIMIT, &what, || anomaly(node, name))?;
    Ok((what, severity))
}

/// Two nodes that have nothing but the wire in common: each is a cluster of its own.
fn two_alone(pair: &Pair, files: [&ClusterSettings; 2]) -> Result<[Cygnet; 2]> {
    let start = |name: &str, cluster: &ClusterSettings| {
        let mut started = Cygnet::start_all(&[NodeSettings::new(name, &[name])], cluster)?;
        started.pop().context("it was not started")
    };
    let lb1 = start("lb1", files[0])?;
    on(pair, "lb1")?;
    let lb2 = start("lb2", files[1])?;
    lb2.wait_vip(LIMIT, "lb2 to hear lb1", |vip| vip.role == "standby" && vip.holder.is_some())?;
    Ok([lb1, lb2])
}

fn on(pair: &Pair, node: &str) -> Result<()> {
    until(LIMIT, &format!("{node} to hold {VIP}"), || Ok((pair.lab.holders(VIP)? == [node]).then_some(())))
}

#[test]
fn a_keyed_pair_replaces_its_keys_without_the_address_moving_and_fails_over() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&keyed(KEYED))?;
        let listener = Attacker::start()?;
        let steady = Instant::now();
        for (step, lines) in ROTATION.into_iter().enumerate() {
            all.node("lb1")?.apply(&keyed(lines).text())?;
            let version = all.node("lb1")?.status()?.config.running;
            all.node("lb2")?.wait_status(LIMIT, "the same version", |of| of.config.running == version)?;
            let id = if step == 0 { 1 } else { 2 };
            until(LIMIT, &format!("key {id} on the wire"), || {
                Ok((listener.last_key(front_address("lb1")) == Some(id)).then_some(()))
            })?;
        }
        holds_for(STEADY, "lb1 to hold the address", || Ok(all.pair.lab.holders(VIP)? == ["lb1"]))?;
        for node in ["lb1", "lb2"] {
            has_its_role_since(node, steady)?;
            for (name, count) in
                shown(node)?["discarded"].as_array().context("a list")?.iter().map(|of| (&of[0], &of[1]))
            {
                ensure!(!name.as_str().unwrap_or_default().starts_with("auth"), "{node}: {count} {name}");
            }
        }
        // Kill lb1 together with its guard, so that nothing reports the death to the other node.
        all.node("lb1")?.process.signal_all(Signal::Kill)?;
        all.node("lb2")?.wait_vip(LIMIT, "lb2 to hold it", |vip| vip.role == "active")?;
        all.node_mut("lb1")?.process.wait_end(LIMIT)?;
        all.restart("lb1")?;
        all.holder_is("lb1")
    })
}

#[test]
fn the_resignation_of_a_killed_node_is_signed_and_accepted() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        // The resignation is signed again after each advertisement at this interval.
        let cluster = ClusterSettings { interval_ms: 200, ..keyed(KEYED) };
        let [mut lb1, lb2] = two_alone(&pair, [&cluster, &cluster])?;
        lb1.kill()?;
        let facts = lb2.wait_vip(LIMIT, "lb2 to hold it", |vip| vip.role == "active")?;
        ensure!(facts.reason.contains("has resigned"), "it was not believed: {}", facts.reason);
        ensure!(discarded("lb2", "auth-replay")? == 0, "it came too early");
        Ok(())
    })
}

#[test]
fn advertisements_without_a_known_key_are_reported_and_ignored() -> Result<()> {
    enter::once(|| {
        let all = CygnetPair::start(&keyed(KEYED))?;
        let attacker = Attacker::start()?;
        let steady = Instant::now();
        let other = Key::new(1, &[7; 32])?;
        let unknown = Key::new(9, &[7; 32])?;
        let hour = Duration::from_secs(3600);
        let cases: [(&str, Option<&Key>, Duration, &str); 4] = [
            ("auth-missing", None, Duration::ZERO, "warning"),
            ("auth-hmac", Some(&other), Duration::ZERO, "warning"),
            ("auth-unknown-key", Some(&unknown), Duration::ZERO, "warning"),
            ("auth-clock", Some(&first_key()?), hour, "alert"),
        ];
        for (name, key, ahead, severity) in cases {
            // Send the best possible priority, and a forged resignation.
            for priority in [254, 0] {
                let seal = key.map(|key| (key.clone(), Stamp::at(utc() + ahead)));
                attacker.claims(priority, seal)?;
            }
            for node in ["lb1", "lb2"] {
                let (what, how_bad) = named(node, name)?;
                ensure!(how_bad == severity, "{name} is {how_bad}");
                ensure!(name != "auth-clock" || what.contains("ahead of") && what.contains("NTP"), "{what}");
            }
        }
        holds_for(STEADY, "lb1 to hold the address", || Ok(all.pair.lab.holders(VIP)? == ["lb1"]))?;
        for node in ["lb1", "lb2"] {
            has_its_role_since(node, steady)?;
            ensure!(discarded(node, "auth-missing")? == 2, "{}", shown(node)?);
        }
        // The same claim with a valid signature is accepted, so the signature made the difference.
        attacker.claims(254, Some((first_key()?, Stamp::at(utc()))))?;
        all.node("lb1")?.wait_vip(LIMIT, "lb1 to give way", |vip| vip.reason.contains("higher priority"))?;
        Ok(())
    })
}

#[test]
fn replayed_advertisements_neither_keep_a_dead_node_alive_nor_end_a_living_one() -> Result<()> {
    enter::once(|| {
        let pair = Pair::build()?;
        let cluster = keyed(KEYED);
        let [mut lb1, lb2] = two_alone(&pair, [&cluster, &cluster])?;
        let attacker = Attacker::start()?;
        let from = front_address("lb1");
        attacker.hears(from, 5)?;
        // The resignation is recorded too.
        lb1.stop()?;
        lb2.wait_vip(LIMIT, "lb2 to hold it", |vip| vip.role == "active")?;
        let lb1 = Cygnet::start(&NodeSettings::new("lb1", &["lb1"]))?;
        on(&pair, "lb1")?;
        lb2.wait_vip(LIMIT, "lb2 to hear lb1", |vip| vip.role == "standby")?;
        pair.lab.add_address("watch", FRONT, from, 32)?;
        let steady = Instant::now();
        let resigned = attacker.recorded(from, |priority| priority == 0);
        ensure!(!resigned.is_empty(), "no resignation was recorded");
        attacker.send(from, resigned)?;
        until(LIMIT, "lb2 to discard it", || Ok((discarded("lb2", "auth-replay")? > 0).then_some(())))?;
        holds_for(STEADY, "lb1 to hold the address", || Ok(pair.lab.holders(VIP)? == ["lb1"]))?;
        has_its_role_since("lb2", steady)?;
        // The holder dies silently, and its recorded advertisements are replayed.
        let replay = attacker.repeat(from, attacker.recorded(from, |priority| priority > 0), PAUSE)?;
        lb1.process.signal_all(Signal::Kill)?;
        lb2.wait_vip(LIMIT, "lb2 to hold it", |vip| vip.role == "active")?;
        holds_for(STEADY, "lb2 to hold it", || Ok(lb2.vip()?.role == "active"))?;
        ensure!(replay.stop() > 20, "there were hardly any replays");
        let (what, _) = named("lb2", "auth-replay")?;
        ensure!(what.contains("sent again"), "{what}");
        Ok(())
    })
}

/// The control for the test above: without verification, the replay works.
#[test]
fn without_enforce_a_replay_keeps_a_dead_node_alive_and_is_reported() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let cluster = keyed(PERMISSIVE);
        let [lb1, lb2] = two_alone(&pair, [&cluster, &cluster])?;
        let attacker = Attacker::start()?;
        let from = front_address("lb1");
        attacker.hears(from, 5)?;
        pair.lab.add_address("watch", FRONT, from, 32)?;
        let steady = Instant::now();
        let replay = attacker.repeat(from, attacker.recorded(from, |priority| priority > 0), PAUSE)?;
        lb1.process.signal_all(Signal::Kill)?;
        named("lb2", "auth-replay")?;
        holds_for(FAR_TOO_LONG, "lb2 to believe the recording", || Ok(lb2.vip()?.role == "standby"))?;
        has_its_role_since("lb2", steady)?;
        replay.stop();
        lb2.wait_vip(LIMIT, "lb2 to hold it", |vip| vip.role == "active").map(drop)
    })
}

#[test]
fn a_pair_migrates_to_signed_advertisements_without_moving_the_address() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&keyed(""))?;
        let steady = Instant::now();
        for mode in ["receive-only", "permissive", "enforce"] {
            let lines: &'static str =
                format!("[vip.auth]\nmode = \"{mode}\"\nkeys = [{{ id = 1, key = \"{SECOND}\" }}]\n").leak();
            all.node("lb1")?.apply(&keyed(lines).text())?;
            let version = all.node("lb1")?.status()?.config.running;
            all.node("lb2")?.wait_status(LIMIT, "the same version", |of| of.config.running == version)?;
            if mode == "receive-only" {
                let (_, severity) = named("lb2", "auth-missing")?;
                ensure!(severity == "info", "{severity}");
            }
        }
        holds_for(STEADY, "lb1 to hold the address", || Ok(all.pair.lab.holders(VIP)? == ["lb1"]))?;
        for node in ["lb1", "lb2"] {
            has_its_role_since(node, steady)?;
        }
        // A wrong clock, which was accepted and reported before, is refused now.
        let attacker = Attacker::start()?;
        let seal =
            (Key::new(1, &[0x5e, 0xc0, 0xd0].repeat(11)[..32])?, Stamp::at(utc() - Duration::from_secs(60)));
        attacker.claims(254, Some(seal))?;
        let (what, _) = named("lb1", "auth-clock")?;
        ensure!(what.contains("s behind"), "{what}");
        ensure!(all.pair.lab.holders(VIP)? == ["lb1"]);
        Ok(())
    })
}

/// A normal keepalived without keys.
fn keepalived(interval: Duration) -> Result<Keepalived> {
    let settings = Settings { interval, ..Settings::new(100) };
    Keepalived::start("lb2", &settings)
}

#[test]
fn receive_only_mode_interoperates_with_keepalived_without_keys() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let mut other = keepalived(Duration::from_millis(50))?;
        on(&pair, "lb2")?;
        let lines = "[vip.auth]\nmode = \"receive-only\"\nkeys = [{ id = 1, key = \"the first key, of 32 bytes, or so\" }]\n";
        let mut started = Cygnet::start_all(&[NodeSettings::new("lb1", &["lb1"])], &keyed(lines))?;
        on(&pair, "lb1")?;
        holds_for(STEADY, "lb1 alone to hold the address", || Ok(pair.lab.holders(VIP)? == ["lb1"]))?;
        started[0].stop()?;
        on(&pair, "lb2")?;
        other.stop()
    })
}

#[test]
fn keepalived_without_keys_discards_signed_advertisements_and_this_is_reported() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        // Every advertisement that keepalived receives, even one that it rejects, delays its own by a whole interval (its
        // vrrp_dispatcher_read). With an interval as long as lb1's it may be silent for ever, and the holder all the same.
        let mut other = keepalived(Duration::from_millis(20))?;
        on(&pair, "lb2")?;
        let started = Cygnet::start_all(&[NodeSettings::new("lb1", &["lb1"])], &keyed(PERMISSIVE))?;
        // This is why a migration begins with `receive-only`.
        until(LIMIT, "keepalived to refuse the trailer", || {
            Ok(other.log().contains("too long").then_some(()))
        })?;
        until(LIMIT, "both to hold it", || Ok((pair.lab.holders(VIP)?.len() == 2).then_some(())))?;
        let facts = started[0].wait_vip(LIMIT, "lb1 to name its rival", |vip| !vip.rivals.is_empty())?;
        ensure!(facts.rivals.contains(&front_address("lb2")), "{facts:?}");
        named("lb1", "auth-missing")?;
        other.stop()
    })
}
