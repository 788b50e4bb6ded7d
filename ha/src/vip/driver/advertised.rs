//! Remembers the virtual addresses seen in adverts, so that none is chosen as a source address; pure.
//!
//! An address that another node advertises may be on one of our interfaces a moment later, added by another daemon. The
//! watcher then no longer reports it as virtual, because a forged advert that lists our own addresses could deny us
//! every source. An address that was seen before it came here stays virtual while it is here.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

/// How long an address that is not on this host is remembered after its last advert: daemons may be stopped for a
/// night's work.
const KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum remembered addresses, at some 50 bytes each; the least recently seen is evicted.
const KEPT_MAX: usize = 4096;

/// The virtual addresses seen in adverts.
#[derive(Debug, Default)]
pub(super) struct SeenAddresses {
    /// When each address was last advertised, or last seen on this host after that.
    last: BTreeMap<IpAddr, Time>,
}

impl SeenAddresses {
    /// Records addresses with the time at which each was seen. Repetitions are harmless.
    pub(super) fn remember(&mut self, addresses: impl Iterator<Item = (IpAddr, Time)>) {
        for (address, heard) in addresses {
            let last = self.last.entry(address).or_insert(heard);
            *last = heard.max(*last);
        }
    }

    /// Forgets old addresses, unless they are on an interface of this node.
    pub(super) fn forget(&mut self, now: Time, is_here: impl Fn(IpAddr) -> bool) {
        for (address, last) in &mut self.last {
            if is_here(*address) {
                *last = now;
            }
        }
        self.last.retain(|_, last| now.since(*last) < KEPT);
        let beyond = self.last.len().saturating_sub(KEPT_MAX);
        if beyond > 0 {
            // In one go: a flood brings thousands at each turn, and the thread of the elections waits for this.
            let mut oldest: Vec<(Time, IpAddr)> =
                self.last.iter().map(|(address, last)| (*last, *address)).collect();
            oldest.sort_unstable();
            oldest.iter().take(beyond).for_each(|(_, address)| _ = self.last.remove(address));
        }
    }

    /// All that are remembered.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.last.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 2, 0, last])
    }

    #[test]
    fn advertised_address_stays_virtual_while_local_and_a_day_longer() {
        let mut heard = SeenAddresses::default();
        heard.remember([(address(1), Time::ZERO), (address(2), Time::ZERO)].into_iter());
        for hour in 0..100 {
            heard.forget(Time::ZERO + HOUR * hour, |here| here == address(1));
        }
        assert_eq!(heard.addresses().collect::<Vec<_>>(), [address(1)]);
        heard.forget(Time::ZERO + HOUR * 122, |_| false);
        assert_eq!(heard.addresses().count(), 1);
        heard.forget(Time::ZERO + HOUR * 124, |_| false);
        assert_eq!(heard.addresses().count(), 0);
    }

    #[test]
    fn repeated_reports_of_one_advert_do_not_delay_expiry() {
        let mut heard = SeenAddresses::default();
        let mut remembered = |hour: u32, last_heard: u32| {
            heard.remember(std::iter::once((address(1), Time::ZERO + HOUR * last_heard)));
            heard.forget(Time::ZERO + HOUR * hour, |_| false);
            heard.addresses().count() == 1
        };
        assert!((0..24).all(|hour| remembered(hour, 0)));
        assert!((24..30).all(|hour| !remembered(hour, 0)), "it is virtual for ever");
        assert!(remembered(30, 30) && remembered(53, 30) && !remembered(54, 30));
    }

    #[test]
    fn address_flood_is_bounded_and_evicts_the_oldest() {
        let mut heard = SeenAddresses::default();
        for number in 0..u32::try_from(KEPT_MAX).unwrap() + 5 {
            let now = Time::ZERO + Duration::from_millis(u64::from(number));
            heard.remember(std::iter::once((IpAddr::from(number.to_be_bytes()), now)));
            heard.forget(now, |_| false);
        }
        assert_eq!(heard.addresses().count(), KEPT_MAX);
        assert!(!heard.addresses().any(|kept| kept == IpAddr::from([0, 0, 0, 4])));
        assert!(heard.addresses().any(|kept| kept == IpAddr::from([0, 0, 0, 5])));
    }

    #[test]
    fn large_address_flood_is_evicted_in_one_pass() {
        let mut heard = SeenAddresses::default();
        let flood =
            (0..u32::try_from(KEPT_MAX * 16).unwrap()).map(|number| IpAddr::from(number.to_be_bytes()));
        let begin = std::time::Instant::now();
        heard.remember(flood.map(|address| (address, Time::ZERO)));
        heard.forget(Time::ZERO, |_| false);
        // Some 100 ms without optimisation; one by one it took a minute.
        assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
        assert_eq!(heard.addresses().count(), KEPT_MAX);
    }
}
