//! Translates a `vrrp_instance` into what keepalived advertises for it.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_config::{DEFAULT_PRIORITY, PREEMPT_DELAY_MAX};

use super::addresses;
use super::tree::{Statement, ip, parsed, seconds, word};
use crate::context::Context;
use crate::draft::{Table, Value};
use crate::pair::{Router, Sourced};
use crate::report::{Notes, Severity};

/// The size of the password in a VRRPv2 advertisement.
const PASSWORD_BYTES: usize = 8;
/// The priority of the router that owns the address.
const OWNER: u8 = 255;

/// Returns `None` for an instance that keepalived would not run either. `globals` has the statements of all `global_defs`.
pub(super) fn translate(instance: &Statement, globals: &Statement, context: &mut Context) -> Option<Router> {
    let notes = &mut context.notes;
    notes.translated(instance.directive);
    let interface = instance.setting("interface", notes, word).unwrap_or_default();
    let mut router = Router::new(instance.directive, instance.word(1), interface);
    addresses::translate(instance, &mut router, notes);
    let id = instance.setting("virtual_router_id", notes, |it| parsed::<u8>(it).filter(|id| *id > 0));
    let (Some(id), Some(first)) = (id, router.addresses.first()) else {
        let what = "the instance is left out, because it lacks a valid address or `virtual_router_id`";
        instance.judge(Severity::Lost, what, notes);
        return None;
    };

    let version = |text: &str| parsed::<u8>(text).filter(|version| (2..=3).contains(version));
    let global_version = globals.setting("vrrp_version", notes, version);
    let version = instance.setting("version", notes, version).or(global_version);
    let is_version_3 = first.is_ipv6() || version.as_ref().is_some_and(|version| version.value == 3);
    router.id = id.value;
    router.shared.set(
        "protocol",
        if is_version_3 { "vrrp3" } else { "vrrp2" },
        version.and_then(|it| it.source),
    );
    router.shared.set("id", id.value, id.source).set("mode", "hold", None);
    interval(instance, is_version_3, &mut router.shared, notes);

    let strict = instance.last("strict_mode", notes).or_else(|| globals.last("vrrp_strict", notes));
    globals
        .all("vrrp_strict")
        .chain(strict)
        .for_each(|it| notes.not_needed(it.directive, "strict mode is off"));
    let strict = strict.filter(|strict| strict.is_on());
    if let Some(strict) = strict {
        notes.different(strict.directive, "the holder always accepts packets to its addresses");
    }
    election(instance, strict.is_some(), &mut router, notes);
    unicast(instance, &mut router, notes);
    options(instance, globals, is_version_3, &mut router, notes);
    let has_signature = signature(instance, &mut router.shared, context);
    let unused = match () {
        () if is_version_3 => Some("keepalived sends no password with VRRPv3"),
        () if strict.is_some() => Some("keepalived sends no password in strict mode"),
        () if has_signature => Some("keepalived sends no password beside `auth_hmac`"),
        () => None,
    };
    password(instance, unused, &mut router.shared, &mut context.notes);
    Some(router)
}

/// keepalived rounds the interval to what the advertisement can carry.
fn interval(instance: &Statement, is_version_3: bool, shared: &mut Table, notes: &mut Notes) {
    let Some(given) = instance.setting("advert_int", notes, |it| seconds(it).filter(|it| !it.is_zero()))
    else {
        return;
    };
    let (step, steps_max) = if is_version_3 { (10, 4095) } else { (1000, 255) };
    let steps = (given.value.as_millis() as u64 + step / 2) / step;
    let interval = Duration::from_millis(steps.clamp(1, steps_max) * step);
    if interval != cygnet_config::DEFAULT_INTERVAL {
        shared.set("interval", interval, given.source);
    }
}

fn election(instance: &Statement, is_strict: bool, router: &mut Router, notes: &mut Notes) {
    let priority = instance.setting("priority", notes, |it| parsed::<u8>(it).filter(|it| *it > 0));
    router.priority = priority.unwrap_or(Sourced { value: DEFAULT_PRIORITY, source: None });
    let is_owner = router.priority.value == OWNER;
    instance
        .all("state")
        .for_each(|it| notes.not_needed(it.directive, "the priorities decide who begins as holder"));
    let starts_as_holder =
        is_owner || (!is_strict && instance.all("state").any(|state| state.word(1) == "MASTER"));
    router.is_standby = !starts_as_holder && router.priority.value < DEFAULT_PRIORITY;

    let cancelled = "keepalived ignores it with `state MASTER` or priority 255";
    if let Some(statement) = instance.last("preempt nopreempt", notes) {
        if statement.keyword() == "preempt" {
            notes.translated(statement.directive);
        } else if starts_as_holder {
            notes.not_needed(statement.directive, cancelled);
        } else {
            router.preemption.set("preempt", false, [statement.directive]);
        }
    }
    let Some(statement) = instance.last("preempt_delay", notes) else { return };
    match seconds(statement.word(1)).filter(|delay| *delay <= PREEMPT_DELAY_MAX) {
        None => statement.reject(notes),
        Some(_) if starts_as_holder => notes.not_needed(statement.directive, cancelled),
        Some(_) if is_strict || router.preemption.get("preempt").is_some() => {
            notes.not_needed(statement.directive, "keepalived ignores it with `nopreempt` or in strict mode");
        }
        Some(Duration::ZERO) => notes.translated(statement.directive),
        Some(delay) => _ = router.preemption.set("preempt_delay", delay, [statement.directive]),
    }
}

fn unicast(instance: &Statement, router: &mut Router, notes: &mut Notes) {
    router.own_address = instance.setting("unicast_src_ip mcast_src_ip", notes, ip);
    for entry in instance.entries("unicast_peer", notes) {
        let Some(peer) = ip(entry.keyword()) else {
            entry.reject(notes);
            continue;
        };
        notes.translated(entry.directive);
        router.peers.push(Sourced { value: peer, source: Some(entry.directive) });
        for option in entry.words.words_from(1).chunks(2) {
            match (option[0].as_str(), option.get(1).and_then(|it| parsed::<u8>(it))) {
                ("min_ttl", Some(ttl)) => _ = router.shared.set("min_ttl", ttl.max(1), [entry.directive]),
                _ => notes.different(entry.directive, "of a peer's options, only `min_ttl` is checked"),
            }
        }
    }
}

fn options(
    instance: &Statement,
    globals: &Statement,
    is_version_3: bool,
    router: &mut Router,
    notes: &mut Notes,
) {
    if let Some(statement) = instance.last("use_vmac", notes) {
        router.shared.set("virtual_mac", true, [statement.directive]);
        notes.translated(statement.directive);
        if !statement.words.words_from(1).is_empty() {
            notes.different(
                statement.directive,
                "Cygnet chooses the name and MAC address of the interface itself",
            );
        }
    }
    let global_refresh = globals.setting("vrrp_garp_master_refresh", notes, seconds);
    let refresh = instance.setting("garp_master_refresh", notes, seconds).or(global_refresh);
    if let Some(Sourced { value, source }) = refresh.filter(|refresh| !refresh.value.is_zero()) {
        let interval = value.clamp(Duration::from_secs(1), Duration::from_secs(3600));
        router.shared.set("announce_interval", interval, source);
    }
    let checksums: Vec<_> =
        globals.all("v3_checksum_as_v2").chain(instance.all("v3_checksum_as_v2")).collect();
    checksums.iter().for_each(|it| notes.not_needed(it.directive, "concerns only VRRPv3 over IPv4"));
    let applies = is_version_3 && router.addresses.iter().all(IpAddr::is_ipv4);
    if let Some(statement) = checksums.last().filter(|it| applies && it.is_on()) {
        notes.translated(statement.directive);
        router.shared.set("checksum", "message", [statement.directive]);
    }
}

/// `unused` is the reason why keepalived would send no password at all.
fn password(instance: &Statement, unused: Option<&str>, shared: &mut Table, notes: &mut Notes) {
    let Some(block) = instance.last("authentication", notes) else { return };
    let kind = block.all("auth_type").map(|it| it.word(1)).filter(|it| matches!(*it, "PASS" | "AH")).last();
    let given = block.last("auth_pass", notes).filter(|it| !it.word(1).is_empty());
    let (Some(kind), Some(given), None) = (kind, given, unused) else {
        let why = unused.unwrap_or("keepalived sends no password without `auth_type PASS` and `auth_pass`");
        return block.judge(Severity::NotNeeded, why, notes);
    };
    let text = given.word(1);
    match text.get(..text.len().min(PASSWORD_BYTES)) {
        Some(sent) if kind == "PASS" => {
            // keepalived ignores further arguments.
            block.all("auth_type auth_pass").for_each(|it| it.judge(Severity::Translated, "", notes));
            notes.translated(block.directive);
            shared.set("password", Value::Secret(sent.to_owned()), [given.directive]);
        }
        _ => {
            let cause = if kind == "AH" { "there is no AH" } else { "the eighth byte is inside a character" };
            let what = format!(
                "{cause}, so advertisements have no password and keepalived discards them; remove the block there \
                 before both run together"
            );
            block.judge(Severity::Lost, &what, notes);
        }
    }
}

/// Translates `auth_hmac`, and returns whether the instance has it.
fn signature(instance: &Statement, shared: &mut Table, context: &mut Context) -> bool {
    let notes = &mut context.notes;
    let Some(block) = instance.last("auth_hmac", notes) else { return false };
    notes.translated(block.directive);
    let mut auth = Table::new([block.directive]);
    let mut keys = Vec::new();
    for key in block.all("key") {
        let Some(id) = parsed::<u8>(key.word(1)) else {
            key.reject(notes);
            continue;
        };
        notes.translated(key.directive);
        let secret = match key.word(2).strip_prefix("file:") {
            Some(path) => {
                context.draft.step(format!("Let the user cygnet read {path} on each node."));
                ("file", path.into())
            }
            None => ("key", Value::Secret(key.word(2).to_owned())),
        };
        keys.push(Value::map([("id", id.into()), secret]));
    }
    auth.set("keys", keys, block.all("key").map(|key| key.directive));
    if let Some(send) = block.setting("active_key", notes, parsed::<u8>) {
        auth.set("send", send.value, send.source);
    }
    for key in ["mode", "anti_replay"] {
        if let Some(setting) = block.setting(key, notes, word) {
            auth.set(key, setting.value, setting.source);
        }
    }
    let uses_time = auth.get("anti_replay").and_then(Value::as_str) != Some("monotonic");
    if let Some(window) = block.setting("time_window", notes, seconds).filter(|_| uses_time) {
        auth.set("time_window", window.value, window.source);
    }
    shared.set_table("auth", auth);
    true
}
