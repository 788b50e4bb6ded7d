//! Keeps the conntrack entries of quiet connections from expiring, and removes those of dead ones.
//!
//! The kernel expires an entry after five days of silence, after five minutes if it believes that data is
//! unacknowledged, and after one minute if the connection is half closed. Neither end notices, and the next segment from
//! the server is lost. So the server is probed before an entry expires: its response refreshes the entry, or proves
//! that the connection is gone ([`delete_dead`]). Without a response, the kernel's timeout applies.
//!
//! After a take-over or an upgrade, quiet and closing connections are probed too, because the end of some may not have reached this node.
//! The addresses are also announced more often then. A server that has missed the first announcements sends its responses to
//! the previous holder, whose kernel forwards those of old connections, so the server never doubts its ARP entry.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cygnet_ha::vip::driver::VipHandle;
use cygnet_netlink::netfilter::conntrack::{Connection, Entry, Table, Tcp, Timeouts, Transport};
use cygnet_netlink::netfilter::forward::{delete_dead, reset};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::local_clients::LocalClients;
use super::state::Services;
use super::{Handles, held};

const TICK: Duration = Duration::from_millis(500);
/// Probes per tick. Linux before 6.0 sends at most 1,000 challenge ACKs a second.
const PROBES_PER_TICK: usize = 400;
/// The times after a take-over at which quiet connections are probed. A server keeps a connection that it has closed for
/// up to a minute (FIN-WAIT-2), and its response to the first probe may still go to the previous holder.
const AFTER_TAKE_OVER: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(5), Duration::from_secs(65)];
/// The interval of announcements between the first and the last of those probes.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);

/// Probes and refreshes conntrack entries until this future is dropped.
pub(crate) async fn run(handles: Handles) {
    let mut keepalive = Keepalive { held: held(&handles.node), ..Keepalive::default() };
    if !keepalive.held.is_empty() {
        // The process before an upgrade may have taken the addresses over just now.
        keepalive.schedule_audits(Instant::now());
    }
    let (mut problem, mut announced) = (None, Instant::now());
    let mut local_clients = LocalClients::default();
    loop {
        let services = handles.state.wait_for_services().await;
        let held = held(&handles.node);
        let result = block_in_place(|| {
            let closed = local_clients.update(&handles.node, &services, &held);
            keepalive.tick(&services, held).and(closed)
        });
        let error = result.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != problem) {
            tracing::warn!(error, "cannot maintain the entries of forwarded connections");
        }
        problem = error;
        if !keepalive.audits.is_empty() && announced.elapsed() >= ANNOUNCE_INTERVAL {
            handles.node.vips.iter().for_each(VipHandle::announce);
            announced = Instant::now();
        }
        sleep(TICK).await;
    }
}

#[derive(Default)]
struct Keepalive {
    held: BTreeSet<IpAddr>,
    last_scan: Option<Instant>,
    /// The times of the probes after a take-over.
    audits: VecDeque<Instant>,
    /// The connections to probe: those that are about to expire, and those that are quiet or closing after a take-over.
    expiring: Vec<Connection>,
    quiet: Vec<Connection>,
}

impl Keepalive {
    fn schedule_audits(&mut self, now: Instant) {
        self.audits = AFTER_TAKE_OVER.map(|after| now + after).into();
    }

    fn tick(&mut self, services: &Services, held: BTreeSet<IpAddr>) -> io::Result<()> {
        let (now, gained) = (Instant::now(), &held - &self.held);
        if !gained.is_empty() {
            self.schedule_audits(now);
            adopt(services, &gained)?;
        }
        self.held = held;
        let is_audit = self.audits.pop_front_if(|due| *due <= now).is_some();
        // The timeouts are read each time, because an operator may shorten them.
        if is_audit || self.last_scan.is_none_or(|last| now - last >= scan_interval(&Timeouts::read())) {
            self.scan(services, is_audit)?;
        }
        let connections = std::iter::from_fn(|| self.expiring.pop().or_else(|| self.quiet.pop()));
        let due = connections.filter(|connection| self.held.contains(&connection.service.ip()));
        let dead = delete_dead(&due.take(PROBES_PER_TICK).collect::<Vec<_>>())?;
        if !dead.is_empty() {
            tracing::debug!(count = dead.len(), "removed connections that their servers no longer have");
        }
        Ok(())
    }

    fn scan(&mut self, services: &Services, is_audit: bool) -> io::Result<()> {
        let (table, timeouts) = (Table::open()?, Timeouts::read());
        self.last_scan = Some(Instant::now());
        let is_held = |entry: &Entry| self.held.contains(&entry.connection.service.ip());
        let is_quiet = |entry: &Entry| {
            // While a group's addresses move one by one, the two FINs of a connection can pass different nodes.
            let may_have_ended = |tcp: Tcp| !(tcp.is_established() && tcp.has_seen_both_ends());
            let is_open = entry.is_open() || entry.tcp.is_some_and(Tcp::is_established);
            is_audit && is_held(entry) && is_open && entry.tcp.is_some_and(may_have_ended)
        };
        let entries = table.entries(|entry| {
            services.of(&entry.connection).is_some()
                && (is_quiet(entry) || need(entry, is_held(entry), &timeouts).is_some())
        })?;
        let select = |filter: &dyn Fn(&Entry) -> bool| -> Vec<Connection> {
            entries.iter().filter(|entry| filter(entry)).map(|entry| entry.connection).collect()
        };
        let needs = |needs: &[Need]| {
            select(&|it| need(it, is_held(it), &timeouts).is_some_and(|it| needs.contains(&it)))
        };
        let (tcp, udp): (Vec<_>, Vec<_>) =
            needs(&[Need::Renewal, Need::Both]).into_iter().partition(|it| it.transport == Transport::Tcp);
        let (expiring, quiet) = (needs(&[Need::Probe, Need::Both]), select(&is_quiet));
        self.expiring = expiring;
        if is_audit {
            self.quiet = quiet;
        }
        table.renew(&tcp, timeouts.established)?;
        table.renew(&udp, Timeouts::UDP_COPY)
    }
}

/// Gives the entries of addresses that have just arrived the timeouts of a connection that has just had a packet.
fn adopt(services: &Services, gained: &BTreeSet<IpAddr>) -> io::Result<()> {
    let (table, timeouts) = (Table::open()?, Timeouts::read());
    let is_gained = |it: &Connection| services.of(it).is_some() && gained.contains(&it.service.ip());
    let (mut tcp, mut udp, mut orphans) = (Vec::new(), Vec::new(), Vec::new());
    for Entry { connection, tcp: state, timeout, .. } in
        table.entries(|entry| is_gained(&entry.connection))?
    {
        match state {
            // A client on the previous holder that had the virtual address as its own cannot continue.
            Some(state) if state.is_adopted() && gained.contains(&connection.client.ip()) => {
                orphans.push(connection);
            }
            Some(state) if state.is_established() => tcp.push(connection),
            None if timeout > timeouts.udp_stream => udp.push(connection),
            _ => {}
        }
    }
    table.renew(&tcp, timeouts.established)?;
    table.renew(&udp, timeouts.udp_stream)?;
    reset(&orphans, || ()).map(drop)
}

/// Each entry is seen at least once in the second half of its timeout.
fn scan_interval(timeouts: &Timeouts) -> Duration {
    let shortest = timeouts.established.min(timeouts.stalled).min(timeouts.close_wait);
    (shortest / 4).min(Duration::from_secs(15))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Renewal,
    Probe,
    Both,
}

/// Chooses the action that keeps an entry from expiring. `is_held`: its packets pass this node; otherwise it is a copy.
fn need(entry: &Entry, is_held: bool, timeouts: &Timeouts) -> Option<Need> {
    let is_below_half = |timeout: Duration| entry.timeout <= timeout / 2;
    let is_established = entry.tcp.is_some_and(Tcp::is_established);
    match entry.tcp {
        None => (!is_held && entry.replied && is_below_half(Timeouts::UDP_COPY)).then_some(Need::Renewal),
        Some(_) if !is_held => {
            (is_established && is_below_half(timeouts.established)).then_some(Need::Renewal)
        }
        Some(tcp) if is_established && is_below_half(timeouts.stalled.min(timeouts.established)) => {
            // The kernel may have missed the acknowledgment, and a firewall may drop the probe.
            Some(if tcp.is_adopted() && tcp.has_unacknowledged_data() { Need::Both } else { Need::Probe })
        }
        Some(tcp) => (tcp.is_half_closed() && is_below_half(timeouts.close_wait)).then_some(Need::Probe),
    }
}
