//! Damps warnings that a peer, a client or a retry loop repeats without end, so that they flood neither the hooks nor
//! the shared history. Pure.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

/// How many events of a series pass without a pause.
const BURST: u32 = 5;
/// The pause after the burst, ms. It doubles with each event that passes.
const PAUSE_FIRST_MS: u64 = 60_000;
const PAUSE_MAX_MS: u64 = 3_600_000;
/// A series ends after this time without an event, ms.
const QUIET_MS: u64 = 600_000;
/// How many different addresses of a series pass once each. Strangers may have any number of them.
const ADDRESSES_MAX: usize = 16;
/// Maximum number of series, which take up to 1 MiB. Beyond that the one with the oldest event is forgotten.
const SERIES_MAX: usize = 4096;

/// The series of similar events, by the hash of their gist.
#[derive(Default)]
pub(super) struct Damping(BTreeMap<u64, Series>);

#[derive(Default)]
struct Series {
    passed: u32,
    last_passed_ms: u64,
    last_ms: u64,
    /// The number of events since the last one that passed.
    damped: u64,
    /// The hashes of the IP addresses in the events that have passed.
    addresses: Vec<u64>,
}

impl Damping {
    /// Counts an event. If it passes, returns how many similar ones were damped just before it.
    pub(super) fn pass(&mut self, subject: &str, what: &str, why: &str, unix_ms: u64) -> Option<u64> {
        let key = gist(subject, what, why);
        if self.0.len() >= SERIES_MAX
            && !self.0.contains_key(&key)
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, series)| series.last_ms)
        {
            self.0.remove(&oldest);
        }
        let series = self.0.entry(key).or_default();
        // The clock may have been set back.
        if unix_ms.abs_diff(series.last_ms) >= QUIET_MS {
            *series = Series::default();
        }
        series.last_ms = unix_ms;
        let pause =
            series.passed.checked_sub(BURST).map_or(0, |doublings| PAUSE_FIRST_MS << doublings.min(6));
        let addresses = addresses(what, why);
        let is_new = series.addresses.len() < ADDRESSES_MAX && !series.addresses.contains(&addresses);
        series.addresses.extend(is_new.then_some(addresses));
        if unix_ms.abs_diff(series.last_passed_ms) < pause.min(PAUSE_MAX_MS) {
            // The same trouble at another machine is news.
            if is_new {
                return Some(0);
            }
            series.damped += 1;
            return None;
        }
        (series.passed, series.last_passed_ms) = (series.passed.saturating_add(1), unix_ms);
        Some(std::mem::take(&mut series.damped))
    }
}

/// Hashes an event without the parts that differ between repetitions: counts, addresses and quoted text.
fn gist(subject: &str, what: &str, why: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    subject.hash(&mut hasher);
    let unquoted = [what, why].into_iter().flat_map(|text| text.split('"').step_by(2));
    let words = unquoted.flat_map(str::split_whitespace);
    for word in words.map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())) {
        let is_name = word.starts_with(char::is_alphabetic) && !word.contains(':');
        if is_name {
            word.hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Hashes the IP addresses of an event. A client's port differs between repetitions.
fn addresses(what: &str, why: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    for word in what.split_whitespace().chain(why.split_whitespace()) {
        let word = word.trim_matches(['(', ')', ',', ';', '.']);
        let parse = |word: &str| {
            word.parse::<IpAddr>().or_else(|_| word.parse::<SocketAddr>().map(|it| it.ip())).ok()
        };
        if let Some(address) = parse(word).or_else(|| parse(word.strip_suffix(':')?)) {
            address.hash(&mut hasher);
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_series_passes_a_burst_and_then_at_doubling_intervals_of_up_to_an_hour() {
        let mut damping = Damping::default();
        let mut pass = |second: u64| {
            let what =
                format!("the request of \"n{second}\" from [fe80::1]:{second} was refused ({second} more)");
            damping.pass("cluster", &what, "", second * 1000).map(|damped| (second, damped))
        };
        let passed: Vec<_> = (0..12_000).filter_map(&mut pass).collect();
        let times: Vec<_> = passed.iter().map(|(second, _)| *second).collect();
        assert_eq!(times, [0, 1, 2, 3, 4, 64, 184, 424, 904, 1864, 3784, 7384, 10_984]);
        assert_eq!(passed[5].1, 59);
        assert_eq!(pass(12_600), Some((12_600, 0)), "a new series after a quiet time");
    }

    #[test]
    fn another_subject_name_or_reason_is_another_series() {
        let mut damping = Damping::default();
        let mut pass = |subject, what, why| damping.pass(subject, what, why, 0).is_some();
        while pass("service web", "server s1 has failed", "timeout") {}
        assert!(pass("service db", "server s1 has failed", "timeout"));
        assert!(pass("service web", "server s2 has failed", "timeout"));
        assert!(pass("service web", "server s1 has failed", "refused"));
    }

    #[test]
    fn a_bounded_number_of_other_addresses_pass_once_each() {
        let mut damping = Damping::default();
        let mut pass = |host: usize| {
            damping.pass("cluster", &format!("no route to 10.0.0.{host}:80: it is down"), "", 0).is_some()
        };
        while pass(0) {}
        assert_eq!([pass(1), pass(1)], [true, false]);
        assert_eq!((2..200).filter(|host| pass(*host)).count(), ADDRESSES_MAX - 2);
    }

    #[test]
    fn the_number_of_series_is_bounded() {
        let mut damping = Damping::default();
        for number in 0..SERIES_MAX as u64 + 10 {
            assert_eq!(damping.pass(&format!("service s{number}"), "", "", number), Some(0));
        }
        assert_eq!(damping.0.len(), SERIES_MAX);
    }
}
