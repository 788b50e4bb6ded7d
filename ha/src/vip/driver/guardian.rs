//! Keeps the guard process alive, registers the held addresses with it, and renews its lease.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::events::{EventLog, Fault, Severity};
use cygnet_base::time::Time;
use cygnet_netlink::guard::{CededGuard, DeathNotice, Guard, Resignation};
use cygnet_netlink::network::kernel::{LOOPBACK, Lifetimes};
use cygnet_netlink::process::scheduling::Urgency;

const NO_GUARD: Fault = Fault::alert(
    "guard",
    "there is no guard process: if this process is killed, its addresses stay behind",
    "check the limits on processes and memory; its start is retried",
);

/// Interval between checks of the guard, and between attempts to start it.
const CHECK: Duration = Duration::from_secs(1);

/// The lease in advertisement intervals, after which the guard removes a frozen node's addresses. Peers take over
/// after at most four (three, and a skew of less than one), so no address that still serves is removed.
const LEASE_INTERVALS: u32 = 4;

/// The shortest lease with real-time scheduling, where a thread is late only if the whole machine stalls.
const LEASE_MIN_REALTIME: Duration = Duration::from_millis(200);

/// The shortest lease without real-time scheduling: a busy scheduler is no frozen process. With four busy loops on
/// two CPUs an ordinary thread was up to 0.8 s late (see `cygnet_netlink::process::scheduling`).
const LEASE_MIN_ORDINARY: Duration = Duration::from_secs(1);

/// The advertisement interval that stands for a spread address in the lease. The other nodes have taken a frozen node's
/// buckets long before its addresses and its route go.
const SPREAD_INTERVAL: Duration = Duration::from_millis(500);

/// The number of renewals within one lease.
const LEASE_RENEWALS: u32 = 4;

/// The guard, if there is one.
pub(super) struct Guardian {
    guard: Option<Guard>,
    /// Takes the guard's place if both processes are killed. `None` until the first address.
    lifetimes: Option<Lifetimes>,
    /// Another process of this node holds the addresses.
    succeeds: bool,
    /// By interface index. At most as many as there are virtual addresses.
    held: BTreeSet<(u32, IpAddr)>,
    /// The spread addresses on the loopback and on the routed link. A move may have one of them in `held` too.
    spread: BTreeSet<(u32, IpAddr)>,
    /// Names of links with virtual MACs, also without a guard.
    links: BTreeSet<String>,
    /// There may be routes of this process in the kernel.
    has_routes: bool,
    next_check: Time,
    /// The guard does not run, or does not read its pipe.
    broken: bool,
    /// The shortest lease.
    lease_min: Duration,
    /// The current lease; zero while nothing is held.
    lease: Duration,
    next_lease: Time,
    /// When the lease was last renewed.
    told: Time,
}

impl Guardian {
    /// `succeeds`: another process of this node holds the addresses, until [`Guardian::arm`].
    pub(super) fn new(mut guard: Option<Guard>, urgency: Urgency, succeeds: bool) -> Self {
        if let Some(guard) = guard.as_mut().filter(|_| succeeds) {
            guard.disarm();
        }
        Self {
            guard,
            lifetimes: None,
            succeeds,
            held: BTreeSet::new(),
            spread: BTreeSet::new(),
            links: BTreeSet::new(),
            has_routes: false,
            next_check: Time::ZERO,
            broken: false,
            lease_min: match urgency {
                Urgency::RealTime => LEASE_MIN_REALTIME,
                Urgency::Early | Urgency::Ordinary => LEASE_MIN_ORDINARY,
            },
            lease: Duration::ZERO,
            next_lease: Time::ZERO,
            told: Time::ZERO,
        }
    }

    /// Activates the guard for the addresses that this process holds.
    pub(super) fn arm(&mut self) {
        self.succeeds = false;
        if let Some(guard) = &mut self.guard {
            self.broken |= guard.arm().is_err();
        }
    }

    /// When [`Guardian::check`] wants to be called next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.guard.as_ref()?;
        let lease = (!self.lease.is_zero()).then_some(self.next_lease);
        Some(lease.map_or(self.next_check, |lease| lease.min(self.next_check)))
    }

    /// The length of a stall after which the guard may have removed our addresses; its lease starts slightly later
    /// than ours. The next [`Guardian::check`] renews the lease.
    pub(super) fn lapsed(&self, now: Time) -> Option<Duration> {
        let silent = now.since(self.told);
        (self.guard.is_some() && !self.lease.is_zero() && silent >= self.lease).then_some(silent)
    }

    fn send_lease(&mut self, now: Time, lease: Duration) {
        let Some(guard) = &mut self.guard else { return };
        self.broken |= guard.lease(lease).is_err();
        self.lease = lease;
        self.next_lease = now.beat_within(lease / LEASE_RENEWALS);
        self.told = now;
    }

    /// The addresses outlast the lease, so that the guard decides about a frozen process. If the thread cannot be started,
    /// they stay permanent.
    fn update_lifetimes(&mut self) {
        let addresses = &self.held | &self.spread;
        if self.lifetimes.is_none() && !self.succeeds && !addresses.is_empty() {
            self.lifetimes = Lifetimes::start().ok();
        }
        self.lifetimes.iter().for_each(|lifetimes| lifetimes.set(addresses.clone(), self.lease));
    }

    /// Renews the lease, and starts the guard again if it is gone. `interval`: the longest advertisement interval of the
    /// addresses that we hold, `None` if there are none.
    pub(super) fn check(&mut self, now: Time, interval: Option<Duration>, events: &EventLog) {
        let interval = interval.or((!self.spread.is_empty()).then_some(SPREAD_INTERVAL));
        let lease =
            interval.map_or(Duration::ZERO, |interval| (interval * LEASE_INTERVALS).max(self.lease_min));
        if lease != self.lease || (!lease.is_zero() && self.next_lease <= now) {
            self.send_lease(now, lease);
        }
        if self.next_check <= now {
            self.update_lifetimes();
        }
        let Some(guard) = &mut self.guard else {
            if interval.is_some() && !std::mem::replace(&mut self.broken, true) {
                let what = "there is no guard process: if this process is killed, its addresses stay behind";
                events.record(Severity::Warning, "guard", what, "");
            }
            return;
        };
        if self.next_check > now {
            return;
        }
        self.next_check = now.beat_within(CHECK);
        if guard.alive() && !self.broken {
            return;
        }
        match guard.respawn() {
            Ok(()) => {
                self.broken = guard.lease(self.lease).is_err();
                events.resolve(&NO_GUARD);
                let what = "the guard process had exited or hung, and was restarted";
                events.record(
                    Severity::Warning,
                    "guard",
                    what,
                    "it removes the virtual addresses if this process dies",
                );
            }
            Err(error) => {
                self.broken = true;
                events.raise(&NO_GUARD, error);
            }
        }
    }

    /// Sets the notice that the guard sends to the peers if this process dies.
    pub(super) fn set_death_notice(&mut self, notice: &DeathNotice, own: SocketAddr, peers: &[SocketAddr]) {
        if let Some(guard) = &mut self.guard {
            self.broken |= guard.set_death_notice(notice, own, peers).is_err();
        }
    }

    /// Registers the advert that the guard sends to routers outside the cluster if this process dies. If the guard
    /// cannot take it, those routers wait for their timeout.
    pub(super) fn resign(&mut self, resignation: &Resignation) {
        let Some(guard) = &mut self.guard else { return };
        match guard.resign(resignation.clone()) {
            Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => {
                tracing::debug!(%error, "the guard");
            }
            told => self.broken |= told.is_err(),
        }
    }

    /// Withdraws a registered resignation.
    pub(super) fn unresign(&mut self, resignation: &Resignation) {
        if let Some(guard) = &mut self.guard {
            self.broken |= guard.unresign(resignation).is_err();
        }
    }

    /// Registers an address. Call it before the address is added.
    pub(super) fn hold(&mut self, interface: u32, address: IpAddr) {
        if let Some(guard) = &mut self.guard
            && self.held.insert((interface, address))
        {
            self.broken |= guard.hold(interface, address).is_err();
        }
    }

    /// Replaces the registered spread addresses.
    pub(super) fn set_spread(&mut self, wanted: &BTreeSet<(u32, IpAddr)>) {
        let Some(guard) = &mut self.guard else { return };
        for (interface, address) in wanted.difference(&self.spread) {
            self.broken |= guard.hold(*interface, *address).is_err();
        }
        for (interface, address) in self.spread.difference(wanted).filter(|gone| !self.held.contains(gone)) {
            self.broken |= guard.release(*interface, *address).is_err();
        }
        self.spread.clone_from(wanted);
    }

    /// Registers a link. Call it before the link is created.
    pub(super) fn link(&mut self, name: &str) {
        if !self.links.insert(name.to_owned()) {
            return;
        }
        if let Some(guard) = &mut self.guard {
            self.broken |= guard.link(name).is_err();
        }
    }

    /// Whether this process has made a link of this name, or has taken it over.
    pub(super) fn knows_link(&self, name: &str) -> bool {
        self.links.contains(name)
    }

    /// All links that this process has created or taken over.
    pub(super) fn links(&self) -> Vec<String> {
        self.links.iter().cloned().collect()
    }

    /// Forgets the links that no longer exist.
    pub(super) fn forget_links(&mut self, is_there: impl Fn(&str) -> bool) {
        let gone: Vec<String> = self.links.iter().filter(|name| !is_there(name)).cloned().collect();
        for name in gone {
            self.links.remove(&name);
            if let Some(guard) = &mut self.guard {
                self.broken |= guard.unlink(&name).is_err();
            }
        }
    }

    /// Notifies the guard that there will be rules in the kernel.
    pub(super) fn rules(&mut self) {
        if let Some(guard) = &mut self.guard {
            self.broken |= guard.rules().is_err();
        }
    }

    /// Notifies the guard that there will be routes in the kernel.
    pub(super) fn routes(&mut self) {
        if let (Some(guard), false) = (&mut self.guard, std::mem::replace(&mut self.has_routes, true)) {
            self.broken |= guard.routes().is_err();
        }
    }

    /// Whether there may be routes of this process in the kernel.
    pub(super) fn has_routes(&self) -> bool {
        self.has_routes
    }

    /// Records that all routes were removed at shutdown.
    pub(super) fn forget_routes(&mut self) {
        self.has_routes = false;
    }

    /// Whether a move has registered an address on the loopback.
    pub(super) fn has_loopback(&self, address: IpAddr) -> bool {
        self.held.contains(&(LOOPBACK, address))
    }

    /// Unregisters an address that was removed from the loopback.
    pub(super) fn release_loopback(&mut self, address: IpAddr) {
        if let Some(guard) = &mut self.guard
            && self.held.remove(&(LOOPBACK, address))
            && !self.spread.contains(&(LOOPBACK, address))
        {
            self.broken |= guard.release(LOOPBACK, address).is_err();
        }
    }

    /// Unregisters an address. Call it after the address was removed, or has vanished with its interface.
    pub(super) fn release(&mut self, address: IpAddr) {
        let Some(guard) = &mut self.guard else { return };
        let gone: Vec<(u32, IpAddr)> =
            self.held.iter().filter(|held| held.1 == address && held.0 != LOOPBACK).copied().collect();
        for (interface, address) in gone {
            self.held.remove(&(interface, address));
            self.broken |= guard.release(interface, address).is_err();
        }
    }

    /// Leaves the addresses, which another process of this node guards now.
    pub(super) fn cede(self) -> Option<CededGuard> {
        self.lifetimes.into_iter().for_each(Lifetimes::cede);
        self.guard?.cede()
    }

    /// Ends the guard, which removes whatever this process could not.
    pub(super) fn end(&mut self) {
        let Some(guard) = self.guard.take() else { return };
        if self.held.is_empty()
            && self.spread.is_empty()
            && self.links.is_empty()
            && !self.has_routes
            && let Err(error) = guard.bye()
        {
            tracing::debug!(%error, "the guard");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);

    /// A guardian that holds an address since `Time::ZERO`. Its guard reads, and touches nothing.
    fn guardian() -> Guardian {
        let guard = Guard::spawn(Path::new("/bin/cat"), &[]).expect("a reader");
        let mut guardian = Guardian::new(Some(guard), Urgency::RealTime, false);
        guardian.check(Time::ZERO, Some(INTERVAL), &EventLog::default());
        guardian
    }

    #[test]
    fn guard_of_a_successor_gets_the_addresses_only_once_armed() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("heard");
        let args = ["-c", "exec sed /bye/q > \"$0\"", file.to_str().expect("a plain name")];
        let guard = Guard::spawn(Path::new("/bin/sh"), &args).expect("a writer");
        let mut guardian = Guardian::new(Some(guard), Urgency::RealTime, true);
        guardian.link("a-link");
        guardian.hold(2, IpAddr::from([192, 0, 2, 100]));
        guardian.check(Time::ZERO, Some(INTERVAL), &EventLog::default());
        guardian.arm();
        guardian.hold(2, IpAddr::from([192, 0, 2, 101]));
        drop(guardian.cede());
        let heard = std::fs::read_to_string(&file).expect("lines");
        let heard: Vec<&str> = heard.lines().skip(1).collect();
        let told = ["lease 4000", "hold 2 192.0.2.100", "link a-link", "hold 2 192.0.2.101", "cede", "bye"];
        assert_eq!(heard, told);
    }

    #[test]
    fn a_frozen_node_finds_its_lease_lapsed_until_it_is_renewed() {
        let mut guardian = guardian();
        let lease = INTERVAL * LEASE_INTERVALS;
        let late = Time::ZERO + lease;
        assert_eq!(guardian.lapsed(Time(late.0 - 1)), None);
        assert_eq!(guardian.lapsed(late), Some(lease));
        guardian.check(late, Some(INTERVAL), &EventLog::default());
        assert_eq!(guardian.lapsed(late), None);
    }
}
