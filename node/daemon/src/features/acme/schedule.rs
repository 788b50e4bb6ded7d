//! When a certificate is renewed, with which authority and challenge, and how long a failure delays the next attempt.
//! Pure. Times are seconds since 1970.

use std::net::IpAddr;

use cygnet_config::model::{Authority, KeyType};

use super::record::{ChallengeKind, Issued, Renewal, Tried, digest};
use super::wanted::{Demand, RETRY_AFTER_MAX};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// The delays after the first failed attempts; the later ones are daily. Let's Encrypt recommends these.
const BACK_OFF: [i64; 3] = [MINUTE, 10 * MINUTE, 100 * MINUTE];
/// No delay is longer than this part of the lifetime, so that a short-lived certificate gets several attempts.
const BACK_OFF_PART: i64 = 24;
/// The longest delay once a certificate has expired, because each delay then prolongs an outage. If the authority refuses
/// a name, that holds for one day.
const BACK_OFF_EXPIRED: i64 = HOUR;
/// After this many failed attempts, each tries one challenge. Let's Encrypt forgives a name one failed validation a day,
/// and pauses it when the others add up.
const LONG_FAILURE: u32 = 32;
/// Below this lifetime a certificate is renewed at half of it, instead of at two thirds.
const SHORT_LIFETIME: i64 = 10 * DAY;
/// A node without a quorum renews once this part of the lifetime is left.
const ALONE_PART: i64 = 6;

/// The time at which the cluster renews a certificate.
fn renewal_time(issued: &Issued) -> i64 {
    let (lifetime, not_after) = (issued.chain.lifetime(), issued.chain.not_after);
    let usual = not_after - lifetime / if lifetime < SHORT_LIFETIME { 2 } else { 3 };
    // An authority that backdates its certificates, or always suggests "now", must not cause a loop.
    let earliest = issued.obtained + HOUR.min(lifetime / 4);
    issued.suggested.map_or(usual, |suggested| suggested.min(last_call(issued))).max(earliest)
}

fn last_call(issued: &Issued) -> i64 {
    issued.chain.not_after - issued.chain.lifetime() / ALONE_PART
}

/// A time within the window that an authority suggests: spread over certificates, and the same on all nodes.
pub(super) fn within_window(ari_id: &str, start: i64, end: i64) -> i64 {
    let random = u64::from_str_radix(&digest(ari_id), 16).unwrap_or(0);
    start + random.checked_rem(end.saturating_sub(start).max(0).cast_unsigned()).unwrap_or(0).cast_signed()
}

/// When the first of the certificates is due; 0 stands for at once. `is_alone`: without a quorum.
pub(super) fn due(renewal: &Renewal, demand: &Demand, is_alone: bool) -> i64 {
    key_types(demand).iter().map(|key_type| due_for(renewal, demand, *key_type, is_alone)).min().unwrap_or(0)
}

pub(super) fn due_for(renewal: &Renewal, demand: &Demand, key_type: KeyType, is_alone: bool) -> i64 {
    let Some(issued) = renewal.certificates.get(&key_type) else { return 0 };
    if lacks_authority(renewal, demand, issued) {
        return issued.chain.not_after + 1;
    }
    if issued.is_requested {
        return 0;
    }
    let is_current = demand.authority(&issued.directory).is_some()
        && (!Authority::is_staging(&issued.directory) || demand.has_only_staging(&renewal.names));
    let usual = if is_current { renewal_time(issued) } else { 0 };
    if is_alone { usual.max(last_call(issued)) } else { usual }
}

/// Whether only a certificate from staging could replace one that clients trust.
pub(super) fn lacks_authority(renewal: &Renewal, demand: &Demand, issued: &Issued) -> bool {
    !Authority::is_staging(&issued.directory) && demand.has_only_staging(&renewal.names)
}

/// The key type of the next order. Those that are due take turns, so that one that the authority refuses blocks no other.
pub(super) fn next_key_type(renewal: &Renewal, demand: &Demand, is_alone: bool, now: i64) -> Option<KeyType> {
    let all = key_types(demand).iter().copied();
    let due: Vec<KeyType> = all.filter(|it| due_for(renewal, demand, *it, is_alone) <= now).collect();
    due.get((renewal.failures.attempts as usize).checked_rem(due.len())?).copied()
}

pub(super) fn key_types(demand: &Demand) -> &[KeyType] {
    demand.authorities.first().map_or(&[], |authority| &authority.keys)
}

/// The end of the back-off, and of the `Retry-After` of all authorities that could be used.
pub(super) fn retry_time(renewal: &Renewal, demand: &Demand, now: i64) -> i64 {
    let failures = &renewal.failures;
    let back_off = if failures.settings == demand.settings { plausible(failures.retry_at, now) } else { 0 };
    let usable: Vec<&Authority> = match &renewal.order {
        Some(order) => demand.authority(&order.directory).into_iter().collect(),
        None => demand.authorities_for(&renewal.names),
    };
    back_off.max(usable.into_iter().map(|it| blocked_until(renewal, demand, it, now)).min().unwrap_or(0))
}

/// The end of an authority's `Retry-After`; 0 if there is none.
pub(super) fn blocked_until(renewal: &Renewal, demand: &Demand, authority: &Authority, now: i64) -> i64 {
    let ends = [&renewal.failures.blocked, &demand.blocked].map(|it| it.get(&authority.directory).copied());
    ends.into_iter().flatten().map(|end| plausible(end, now)).max().unwrap_or(0)
}

/// A time that is too far away was written by a node whose clock was wrong.
fn plausible(time: i64, now: i64) -> i64 {
    if time > now + RETRY_AFTER_MAX { 0 } else { time }
}

/// The time of the next request for a certificate.
pub(super) fn next_attempt(renewal: &Renewal, demand: &Demand, is_alone: bool, now: i64) -> i64 {
    let due = if renewal.order.is_some() { 0 } else { due(renewal, demand, is_alone) };
    due.max(retry_time(renewal, demand, now))
}

/// The first authority that the current attempt has not given up on.
pub(super) fn next_authority<'d>(renewal: &Renewal, demand: &'d Demand, now: i64) -> Option<&'d Authority> {
    demand.authorities_for(&renewal.names).into_iter().find(|authority| {
        blocked_until(renewal, demand, authority, now) <= now
            && renewal.names.iter().all(|name| !challenges(renewal, demand, authority, name).is_empty())
    })
}

/// The challenges that the current attempt has left for a name at an authority, the preferred one first.
pub(super) fn challenges(
    renewal: &Renewal,
    demand: &Demand,
    authority: &Authority,
    name: &String,
) -> Vec<ChallengeKind> {
    let tried = || renewal.failures.tried.iter().filter(|tried| tried.directory == authority.directory);
    let has_dns = authority.has_dns() && !tried().any(|tried| tried.unpublished.contains(name));
    let mut kinds = suitable_challenges(renewal, demand, has_dns, name);
    let attempts = renewal.failures.attempts;
    if attempts >= LONG_FAILURE && !kinds.is_empty() {
        // The key types take turns too.
        let turn = attempts as usize / key_types(demand).len().max(1) % kinds.len();
        kinds.rotate_left(turn);
    } else if kinds.len() == 3 && attempts % 4 >= 2 {
        kinds.swap(1, 2);
    }
    // Three attempts fall into the first hour, in which Let's Encrypt allows five failed validations.
    let is_short = (attempts == 1 || attempts >= LONG_FAILURE) && !renewal.failures.is_requested;
    kinds.truncate(if is_short { 1 } else { 2 });
    for tried in tried() {
        kinds.retain(|kind| match (tried.challenge, kind) {
            (None, _) => false,
            (Some(_), ChallengeKind::Dns) => !tried.dns_names.contains(name),
            (Some(failed), kind) => failed != *kind,
        });
    }
    kinds
}

/// The challenges that can validate a name. The one that has worked last comes first, and otherwise dns-01.
fn suitable_challenges(
    renewal: &Renewal,
    demand: &Demand,
    has_dns: bool,
    name: &String,
) -> Vec<ChallengeKind> {
    if is_wildcard(name) {
        return Vec::from_iter(has_dns.then_some(ChallengeKind::Dns));
    }
    let mut kinds = vec![ChallengeKind::TlsAlpn, ChallengeKind::Http];
    let worked = renewal.newest().and_then(|issued| issued.challenge);
    if worked.map_or(demand.prefers_http, |worked| worked == ChallengeKind::Http) {
        kinds.reverse();
    }
    if has_dns && name.parse::<IpAddr>().is_err() {
        let was_served = worked.is_some() && renewal.newest().is_some_and(|it| !it.dns_names.contains(name));
        kinds.insert(usize::from(was_served), ChallengeKind::Dns);
    }
    kinds
}

pub(super) fn is_wildcard(name: &str) -> bool {
    name.starts_with("*.")
}

/// Records a failure. The attempt ends if nothing is left to try, or if its order stays open.
pub(super) fn note_failure(renewal: &mut Renewal, demand: &Demand, failure: Tried, now: i64) {
    renewal.failures.tried.push(failure);
    if renewal.order.is_some() || next_authority(renewal, demand, now).is_none() {
        end_attempt(renewal, demand, now);
    }
}

pub(super) fn end_attempt(renewal: &mut Renewal, demand: &Demand, now: i64) {
    let is_refused = renewal.failures.tried.iter().any(|tried| tried.is_refusal);
    // Certificates that share a name also share its daily validation.
    let daily = if is_refused { (DAY * demand.sharing(&renewal.names)).min(RETRY_AFTER_MAX) } else { DAY };
    let limit = |Issued { chain, .. }: &Issued| match now - chain.not_after {
        ..0 => (chain.lifetime() / BACK_OFF_PART).clamp(1, DAY),
        DAY.. if is_refused => daily,
        _ => (chain.lifetime() / BACK_OFF_PART).clamp(1, BACK_OFF_EXPIRED),
    };
    let longest = renewal.certificates.values().map(limit).min().unwrap_or(daily);
    let failures = &mut renewal.failures;
    let delay = BACK_OFF.get(failures.attempts as usize).unwrap_or(&daily);
    let reasons: Vec<String> = failures.tried.drain(..).map(|tried| tried.reason).collect();
    failures.reason = reasons.join("; ");
    failures.attempts = failures.attempts.saturating_add(1);
    failures.retry_at = now + longest.min(*delay);
    failures.settings.clone_from(&demand.settings);
    failures.is_requested = false;
    failures.blocked.retain(|_, until| *until > now);
    failures.blocked_for_all.retain(|_, until| *until > now);
}
