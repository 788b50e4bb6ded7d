//! When a certificate is renewed, with which authority and challenge, and how long a failure delays the next attempt.
//! Pure. Times are seconds since 1970.

use cygnet_config::model::{Authority, KeyType};

use super::record::{ChallengeKind, Issued, Renewal, Tried, digest};
use super::wanted::Demand;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// The delays after the first failed attempts; the last one repeats. Let's Encrypt recommends these.
const BACK_OFF: [i64; 4] = [MINUTE, 10 * MINUTE, 100 * MINUTE, DAY];
/// No delay is longer than this part of the lifetime, so that a short-lived certificate gets several attempts.
const BACK_OFF_PART: i64 = 24;
/// The longest delay once a certificate has expired, because each delay then prolongs an outage.
const BACK_OFF_EXPIRED: i64 = HOUR;
/// The longest `Retry-After` that is obeyed: the longest window of the rate limits of Let's Encrypt.
pub(super) const RETRY_AFTER_MAX: i64 = 7 * DAY;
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

/// The key type whose certificate is due first, and when; 0 stands for at once. `is_alone`: without a quorum.
pub(super) fn due(renewal: &Renewal, demand: &Demand, is_alone: bool) -> (i64, KeyType) {
    let time = |key_type| {
        let Some(issued) = renewal.certificates.get(key_type).filter(|issued| !issued.is_requested) else {
            return 0;
        };
        let usual = if demand.authority(&issued.directory).is_some() { renewal_time(issued) } else { 0 };
        if is_alone { usual.max(last_call(issued)) } else { usual }
    };
    key_types(demand).iter().map(|key_type| (time(key_type), *key_type)).min().unwrap_or((0, KeyType::Ecdsa))
}

pub(super) fn key_types(demand: &Demand) -> &[KeyType] {
    demand.authorities.first().map_or(&[], |authority| &authority.keys)
}

/// The end of the back-off, and of the `Retry-After` of all authorities that could be used.
pub(super) fn retry_time(renewal: &Renewal, demand: &Demand, now: i64) -> i64 {
    let failures = &renewal.failures;
    // A later time was written by a node whose clock was wrong.
    let plausible = |time: i64| if time > now + RETRY_AFTER_MAX { 0 } else { time };
    let back_off = if failures.settings == demand.settings { plausible(failures.retry_at) } else { 0 };
    let is_usable = |authority: &&Authority| match &renewal.order {
        Some(order) => order.directory == authority.directory,
        None => authority.can_validate(&renewal.names),
    };
    let blocked =
        |authority: &Authority| failures.blocked.get(&authority.directory).map_or(0, |it| plausible(*it));
    back_off.max(demand.authorities.iter().filter(is_usable).map(blocked).min().unwrap_or(0))
}

/// The time of the next request for a certificate.
pub(super) fn next_attempt(renewal: &Renewal, demand: &Demand, is_alone: bool, now: i64) -> i64 {
    let due = if renewal.order.is_some() { 0 } else { due(renewal, demand, is_alone).0 };
    due.max(retry_time(renewal, demand, now))
}

/// The first authority that the current attempt has not given up on.
pub(super) fn next_authority<'d>(renewal: &Renewal, demand: &'d Demand, now: i64) -> Option<&'d Authority> {
    demand.authorities.iter().find(|authority| {
        let blocked = renewal.failures.blocked.get(&authority.directory);
        let is_blocked = blocked.is_some_and(|until| (now + 1..=now + RETRY_AFTER_MAX).contains(until));
        !is_blocked
            && authority.can_validate(&renewal.names)
            && !challenges(renewal, demand, authority).is_empty()
    })
}

/// The challenges that the current attempt has left at an authority, the preferred one first.
pub(super) fn challenges(renewal: &Renewal, demand: &Demand, authority: &Authority) -> Vec<ChallengeKind> {
    let mut kinds = vec![ChallengeKind::TlsAlpn, ChallengeKind::Http];
    let worked = renewal.certificates.values().max_by_key(|it| it.obtained).and_then(|it| it.challenge);
    if worked.map_or(demand.prefers_http, |worked| worked == ChallengeKind::Http) {
        kinds.reverse();
    }
    // Three attempts fall into the first hour, in which Let's Encrypt allows five failed validations.
    if renewal.failures.attempts == 1 && !renewal.failures.is_requested {
        kinds.truncate(1);
    }
    for tried in renewal.failures.tried.iter().filter(|tried| tried.directory == authority.directory) {
        kinds.retain(|kind| tried.challenge.is_some_and(|failed| failed != *kind));
    }
    // The others remain for addresses, which DNS cannot validate.
    if !authority.dns.is_empty() && !kinds.is_empty() {
        kinds.insert(0, ChallengeKind::Dns);
    }
    kinds
}

/// Records a failure. The attempt ends if nothing is left to try, or if its order stays open.
pub(super) fn note_failure(renewal: &mut Renewal, demand: &Demand, failure: Tried, now: i64) {
    renewal.failures.tried.push(failure);
    if renewal.order.is_some() || next_authority(renewal, demand, now).is_none() {
        end_attempt(renewal, demand, now);
    }
}

pub(super) fn end_attempt(renewal: &mut Renewal, demand: &Demand, now: i64) {
    let limit = |Issued { chain, .. }: &Issued| {
        (chain.lifetime() / BACK_OFF_PART)
            .clamp(1, if chain.not_after > now { DAY } else { BACK_OFF_EXPIRED })
    };
    let longest = renewal.certificates.values().map(limit).min().unwrap_or(DAY);
    let failures = &mut renewal.failures;
    let delay = BACK_OFF.get(failures.attempts as usize).unwrap_or(&DAY);
    let reasons: Vec<String> = failures.tried.drain(..).map(|tried| tried.reason).collect();
    failures.reason = reasons.join("; ");
    failures.attempts = failures.attempts.saturating_add(1);
    failures.retry_at = now + longest.min(*delay);
    failures.settings.clone_from(&demand.settings);
    failures.is_requested = false;
    failures.blocked.retain(|_, until| *until > now);
}
