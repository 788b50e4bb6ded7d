//! A sample of the hosts that clients have requested, and that no site has.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use cygnet_base::time::Time;

use super::event_limiter::EventLimiter;

/// Strangers choose the hosts and their rate, so both are bounded.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 64;
const HOST_BYTES_MAX: usize = 100;
const SAMPLE_LIFETIME: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(in crate::plan) struct UnknownHosts {
    limiter: EventLimiter,
    /// The newest first. The limiter admits one writer at a time.
    samples: ArcSwapOption<Vec<(Time, Arc<str>)>>,
}

impl UnknownHosts {
    /// Samples a host. IP addresses are left out, because scanners request them all day.
    pub(in crate::plan) fn record(&self, host: &[u8], now: Time) {
        let is_address = str::from_utf8(host).is_ok_and(|host| host.parse::<IpAddr>().is_ok());
        if host.is_empty() || is_address || self.limiter.pass(now, SAMPLE_INTERVAL).is_none() {
            return;
        }
        let host = host[..host.len().min(HOST_BYTES_MAX)].to_ascii_lowercase();
        let mut samples = vec![(now, host.escape_ascii().to_string().into())];
        if let Some(older) = &*self.samples.load() {
            samples.extend(older.iter().take(SAMPLES_MAX - 1).cloned());
        }
        self.samples.store(Some(Arc::new(samples)));
    }

    /// The hosts of the last minutes, the most frequent first.
    pub(in crate::plan) fn recent(&self, now: Time) -> Vec<String> {
        let samples = self.samples.load_full().unwrap_or_default();
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, host) in samples.iter().filter(|(time, _)| now.since(*time) < SAMPLE_LIFETIME) {
            *counts.entry(host).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts.into_iter().map(|(host, _)| host.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_is_bounded_escaped_and_sorted_by_frequency() {
        let hosts = UnknownHosts::default();
        let at = |second: u32| Time::ZERO + SAMPLE_INTERVAL * second;
        for round in 0..100 {
            hosts.record(b"192.0.2.1", at(2 * round));
            hosts.record(b"WWW.shop.test", at(2 * round));
            hosts.record(format!("\x1b{round}").as_bytes(), at(2 * round + 1));
        }
        let recent = hosts.recent(at(200));
        assert_eq!(recent[..2], ["www.shop.test", "\\x1b68"]);
        assert_eq!(recent.len(), SAMPLES_MAX / 2 + 1);
        assert!(hosts.recent(at(200) + SAMPLE_LIFETIME).is_empty());
    }
}
