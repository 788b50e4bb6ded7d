//! Gives our addresses a short lifetime, and renews it. The kernel then removes those of a node that was killed together
//! with its guard, which would otherwise go on responding to ARP, or keep their route announced.
//!
//! A renewal is the same request as an addition. So it is sent only for an address that was just seen, and never across a
//! removal by this process.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressMessage;
use parking_lot::{Condvar, Mutex};
use rtnetlink::packet_core::NLM_F_REPLACE;

use super::blocking::Rtnetlink;
use super::message::{self, FOREVER};
use crate::process::scheduling;

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Each so many addresses add a second to the interval, and two to the lifetime: the kernel checks all at each renewal.
const ADDRESSES_PER_INTERVAL: usize = 64;
/// The shortest lifetime survives a renewal that is two seconds late.
const LIFETIME_MIN: Duration = Duration::from_secs(3);

/// Counts the removals of addresses by this process, and is locked during each.
pub(super) static REMOVALS: tokio::sync::Mutex<u64> = tokio::sync::Mutex::const_new(0);

/// Renews lifetimes on a thread of its own. Dropping it leaves them to expire.
#[derive(Debug)]
pub struct Lifetimes {
    shared: Arc<(Mutex<Wanted>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug, Default)]
struct Wanted {
    /// By interface index. Those that are absent, or another program's, are left alone.
    addresses: BTreeSet<(u32, IpAddr)>,
    outlasts: Duration,
    end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Expire,
    Keep,
}

impl Lifetimes {
    /// Starts the thread, without addresses.
    ///
    /// # Errors
    /// There is no socket or no thread.
    pub fn start() -> io::Result<Self> {
        let (kernel, shared) = (Rtnetlink::open()?, Arc::<(Mutex<Wanted>, Condvar)>::default());
        let of_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("vip-lifetime".to_owned())
            .spawn(move || run(&kernel, &of_thread))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Sets the addresses, and how long they must at least outlast a process that has stopped running. They get their
    /// lifetime with the next renewal, so a takeover does not wait for it.
    pub fn set(&self, addresses: BTreeSet<(u32, IpAddr)>, outlasts: Duration) {
        let mut wanted = self.shared.0.lock();
        if wanted.addresses.is_empty() && !addresses.is_empty() {
            self.shared.1.notify_one();
        }
        (wanted.addresses, wanted.outlasts) = (addresses, outlasts);
    }

    /// Makes the addresses permanent for the next process, whose version may renew none. Blocks until that is done.
    pub fn cede(mut self) {
        self.end(End::Keep);
        let _ = self.thread.take().map(JoinHandle::join);
    }

    fn end(&self, end: End) {
        self.shared.0.lock().end.get_or_insert(end);
        self.shared.1.notify_one();
    }
}

impl Drop for Lifetimes {
    fn drop(&mut self) {
        self.end(End::Expire);
    }
}

fn run(kernel: &Rtnetlink, (wanted, changed): &(Mutex<Wanted>, Condvar)) {
    // A busy machine must not lose its addresses.
    let _ = scheduling::make_urgent();
    let mut extra = Duration::ZERO;
    loop {
        let is_idle = |it: &mut Wanted| it.addresses.is_empty() && it.end.is_none();
        let mut locked = wanted.lock();
        changed.wait_while(&mut locked, is_idle);
        changed.wait_while_for(&mut locked, |it| it.end.is_none(), RENEW_INTERVAL + extra);
        let Wanted { addresses, outlasts, end } = locked.clone();
        drop(locked);
        extra = RENEW_INTERVAL * u32::try_from(addresses.len() / ADDRESSES_PER_INTERVAL).unwrap_or(0);
        let lifetime = (outlasts + RENEW_INTERVAL).max(LIFETIME_MIN) + 2 * extra;
        let seconds = match end {
            Some(End::Expire) => return,
            Some(End::Keep) => FOREVER,
            None => u32::try_from(lifetime.as_millis().div_ceil(1000)).unwrap_or(FOREVER),
        };
        if let Err(error) = renew(kernel, addresses, seconds) {
            tracing::warn!(%error, "cannot renew the lifetime of the virtual addresses");
        }
        if end.is_some() {
            return;
        }
    }
}

fn renew(kernel: &Rtnetlink, mut due: BTreeSet<(u32, IpAddr)>, seconds: u32) -> io::Result<()> {
    let mut result = Ok(());
    'listing: while !due.is_empty() {
        let (before, mut present) = (*REMOVALS.blocking_lock(), Vec::new());
        kernel.dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()), |response| {
            let RouteNetlinkMessage::NewAddress(address) = response else { return };
            let ours = message::address(&address).filter(|address| address.ours);
            present.extend(ours.map(|it| (it.interface, it.address)).filter(|it| due.contains(it)));
        })?;
        for (interface, address) in present {
            let removals = REMOVALS.blocking_lock();
            if *removals != before {
                continue 'listing;
            }
            let request = RouteNetlinkMessage::NewAddress(message::own_address(interface, address, seconds));
            result = result.and(kernel.request(request, NLM_F_REPLACE));
            due.remove(&(interface, address));
        }
        break;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::kernel::{Kernel, LOOPBACK};
    use crate::testns::{in_namespace, ip, run, runtime, until};

    const OURS: [&str; 2] = ["192.0.2.100", "2001:db8::100"];

    fn shown() -> String {
        run("ip", "-oneline address show dev lo scope global")
    }

    /// Adds our addresses and another program's, and waits for their lifetimes. A further one is wanted, but absent.
    fn start() -> Lifetimes {
        ip("link set lo up");
        ip("address add 192.0.2.7/32 dev lo");
        let parse = |text: &str| (LOOPBACK, text.parse().expect("an address"));
        runtime().block_on(async {
            let kernel = Kernel::connect().expect("connected");
            for (interface, address) in OURS.map(parse) {
                kernel.add_address(interface, address).await.expect("added");
            }
        });
        let lifetimes = Lifetimes::start().expect("started");
        lifetimes
            .set(OURS.into_iter().chain(["192.0.2.7", "192.0.2.8"]).map(parse).collect(), Duration::ZERO);
        until(|| shown().matches("dynamic").count() == OURS.len());
        lifetimes
    }

    #[test]
    fn addresses_last_while_they_are_renewed_and_a_renewal_wakes_no_watcher() {
        in_namespace(|| {
            let lifetimes = start();
            runtime().block_on(async {
                let mut changes = Kernel::watch().expect("watching");
                let changed = tokio::time::timeout(LIFETIME_MIN + RENEW_INTERVAL, changes.changed()).await;
                assert!(changed.is_err(), "{}", shown());
            });
            assert_eq!(shown().lines().count(), 3, "{}", shown());
            drop(lifetimes);
            until(|| shown().lines().count() == 1);
            assert!(shown().contains("192.0.2.7/32"), "{}", shown());
        });
    }

    #[test]
    fn the_next_process_gets_permanent_addresses() {
        in_namespace(|| {
            start().cede();
            assert_eq!(shown().matches("valid_lft forever").count(), 3, "{}", shown());
        });
    }
}
