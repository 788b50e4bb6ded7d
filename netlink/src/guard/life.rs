//! The guard process itself.

use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use netlink_packet_route::RouteNetlinkMessage;

use super::death_notice;
use super::lines::{GuardState, Notice, Resignation};
use crate::base::sys;
use crate::netfilter::{spread, steer};
use crate::network::kernel::LOOPBACK;
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::{message, was_absent};
use crate::network::{routes, virtual_mac};
use crate::process::journal::{self, Priority};
use crate::process::output::Output;
use crate::process::scheduling;
use crate::sockets::advert::AdvertSocket;
use crate::sockets::announce::Announcer;

/// Size of the read buffer, bytes.
const READ_LEN: usize = 4096;

/// Reads after the node's death, enough for a full pipe (256 KiB). The number is bounded, because a child
/// that the node left behind may still hold the other end of the pipe.
const LAST_READS: usize = 80;

/// A guard that wakes up later than this was itself delayed (a paused virtual machine, a busy scheduler), and
/// perhaps the node with it: such a delay does not count against the lease.
const OWN_DELAY_MAX: Duration = Duration::from_millis(10);

/// While the node is silent, the guard checks this many times per lease. Nodes renew the lease four times in
/// its duration, so these checks are rare.
const CHECKS_PER_LEASE: u32 = 3;

/// Attempts to remove an address, as the kernel may refuse for the moment (out of memory, for instance).
const ATTEMPTS: usize = 3;

/// How long the spread tables outlive a process that dies after it has handed over. In this time the new process
/// normally installs its own, or, if it has died too, its guard removes the addresses.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// Guards the process that started this one, and returns when it has died or sent `bye`.
///
/// Errors: only at the start (no netlink socket, no session), before anything is guarded.
pub fn run() -> io::Result<()> {
    sys::own_session()?;
    for polite in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        sys::ignore_signal(polite)?;
    }
    // Keeps the kernel from killing the guard for lack of memory just before the node. Needs a privilege, and
    // is not essential.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    // Opened in advance, because the disk of the log may hang later. The guard also works without a log.
    let _ = Output::stderr();
    // The addresses of a dead node must be gone before its successor adds them again, on a busy machine too.
    let _ = scheduling::make_urgent();
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let watch = Watch {
        input,
        remover: Rtnetlink::open()?,
        state: GuardState::default(),
        parent: None,
        lease_end: None,
        next_look: Instant::now(),
    };
    watch.run_until_exit()
}

/// The process of the node.
enum Parent {
    /// The node's pidfd.
    Known(OwnedFd),
    /// The node was gone before its pidfd could be opened.
    Gone,
    /// There is no pidfd (Linux before 5.3); the end of the input signals the node's death.
    Unwatched,
}

struct Watch {
    input: File,
    remover: Rtnetlink,
    state: GuardState,
    parent: Option<Parent>,
    /// When the node counts as frozen.
    lease_end: Option<Instant>,
    /// The next check for a delay of our own, while there is a lease.
    next_look: Instant,
}

/// The result of a read.
#[derive(PartialEq, Eq)]
enum Input {
    Open,
    Closed,
}

impl Watch {
    fn run_until_exit(mut self) -> io::Result<()> {
        loop {
            let due = self.lease_end.map(|end| end.min(self.next_look));
            let timeout = due.map(|due| due.saturating_duration_since(Instant::now()));
            // Without a pidfd (yet), the input replaces it: polling it twice does no harm.
            let process = match &self.parent {
                Some(Parent::Known(process)) => process.as_fd(),
                _ => self.input.as_fd(),
            };
            let [can_read, process_is_ready] = sys::wait_readable([self.input.as_fd(), process], timeout)?;
            let mut died = matches!(self.parent, Some(Parent::Known(_))) && process_is_ready;
            if can_read {
                died |= self.read_lines() == Input::Closed;
            }
            died |= matches!(self.parent, Some(Parent::Gone));
            if died {
                self.read_last_lines()?;
            }
            if self.state.bye {
                return Ok(());
            }
            if died && self.state.has_ceded {
                std::thread::sleep(LINGER_TIME);
                return Ok(());
            }
            if died {
                self.remove_all("the node has died", |guard| {
                    guard.resign();
                    guard.send_death_notice();
                });
                self.remove_links();
                self.clear_rules();
                return Ok(());
            }
            self.end_lease()?;
        }
    }

    /// Removes the addresses if the lease has expired.
    fn end_lease(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let Some((end, due)) = self.lease_end.map(|end| (end, end.min(self.next_look))) else {
            return Ok(());
        };
        if now < due {
            return Ok(());
        }
        // If this process was delayed, the node may have written since the last look.
        if sys::wait_readable([self.input.as_fd()], Some(Duration::ZERO))? == [true] {
            return Ok(());
        }
        self.next_look = now + self.state.lease.unwrap_or_default() / CHECKS_PER_LEASE;
        let end = if now - due > OWN_DELAY_MAX { end + (now - due) } else { end };
        if now < end {
            self.lease_end = Some(end);
            return Ok(());
        }
        self.lease_end = None;
        // A frozen node may wake up, so there is no death notice. It must announce its resignations again then, as
        // another node may hold the addresses by now.
        self.remove_all("the node is frozen", |_| {});
        self.state.resignations.clear();
        Ok(())
    }

    /// Reads what the node wrote before it died and is still in the pipe.
    fn read_last_lines(&mut self) -> io::Result<()> {
        for _ in 0..LAST_READS {
            let waiting = sys::wait_readable([self.input.as_fd()], Some(Duration::ZERO))? == [true];
            if !waiting || self.read_lines() == Input::Closed {
                break;
            }
        }
        Ok(())
    }

    /// Reads once and processes the lines.
    fn read_lines(&mut self) -> Input {
        let mut buffer = [0; READ_LEN];
        let leases = self.state.leases;
        match self.input.read(&mut buffer) {
            Ok(0) => return Input::Closed,
            Ok(len) => self.state.receive(buffer.get(..len).unwrap_or_default()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return Input::Closed,
        }
        if self.state.leases != leases {
            let now = Instant::now();
            self.lease_end = self.state.lease.map(|time| now + time);
            self.next_look = now + self.state.lease.unwrap_or_default() / CHECKS_PER_LEASE;
        }
        if let (None, Some(pid)) = (&self.parent, self.state.parent) {
            self.parent = Some(watch_parent(pid));
        }
        Input::Open
    }

    /// Sends the resignations, once no address of the dead node answers ARP or NDP any more. Each is sent once: the
    /// peers would miss an advertisement only a moment later anyway.
    fn resign(&self) {
        for Resignation { interface, source, destination, payload, mac } in &self.state.resignations {
            let sent = match mac {
                Some(mac) => Announcer::open(interface)
                    .and_then(|announcer| announcer.advertise(*mac, *source, payload)),
                None => AdvertSocket::open(interface, *source)
                    .and_then(|socket| socket.send(*destination, payload)),
            };
            if let Err(error) = sent {
                log(Priority::Error, &format!("no resignation on {interface}: {error}"));
            }
        }
    }

    /// Sends the death notice, once all addresses of the dead node are gone.
    fn send_death_notice(&self) {
        let Some(Notice { notice: last, own, peers }) = &self.state.notice else { return };
        if let Err(error) = death_notice::send(last, *own, peers) {
            log(Priority::Error, &format!("cannot notify the peers of the node's death: {error}"));
        }
    }

    /// Removes the links last: without an address they get no traffic, and a removal takes the kernel some 10 ms.
    fn remove_links(&self) {
        let names: Vec<String> = self.state.links.iter().cloned().collect();
        if let Err(error) = virtual_mac::remove(&names, &virtual_mac::Before::new()) {
            let all = names.join(", ");
            log(Priority::Error, &format!("links of the dead node stay ({all}): {error}"));
        }
    }

    /// Deletes the packet steering rules, after the addresses: without these, the rules steer no packet that
    /// would not be lost anyway.
    fn clear_rules(&self) {
        if let Some(Err(error)) = self.state.rules.then(steer::clear) {
            log(Priority::Error, &format!("the rules of the dead node stay: {error}"));
        }
        // A node registers each spread address for its loopback. A guard without one may be that of a failed upgrade.
        let may_spread = self.state.held.iter().any(|(interface, _)| *interface == LOOPBACK);
        if let Some(Err(error)) = may_spread.then(spread::clear) {
            log(Priority::Error, &format!("the tunnel or the spread tables of the dead node stay: {error}"));
        }
    }

    /// `then` runs if all addresses are gone.
    fn remove_all(&mut self, reason: &str, then: impl FnOnce(&Self)) {
        // With each IPv6 address the kernel sends from the MAC of its link, which another node uses by now or
        // in a moment.
        let silenced = virtual_mac::silence_all(&self.state.links);
        let results: Vec<_> = self
            .state
            .held
            .iter()
            .map(|&(interface, address)| (address, remove(&self.remover, interface, address)))
            .collect();
        if results.iter().all(|(_, result)| result.is_ok()) {
            then(self);
        }
        if let Some(Err(error)) = self.state.routes.then(routes::clear) {
            log(Priority::Error, &format!("{reason}: its routes stay: {error}"));
        }
        // Written only now, because the addresses come first.
        if let Err(error) = silenced {
            log(Priority::Error, &format!("{reason}: a link cannot be switched off: {error}"));
        }
        for (address, result) in results {
            let (priority, what) = match result {
                Ok(true) => (Priority::Warning, format!("{address} removed")),
                Ok(false) => (Priority::Warning, format!("{address} is gone already")),
                Err(error) => (Priority::Error, format!("{address} stays: {error}")),
            };
            log(priority, &format!("{reason}: {what}"));
        }
    }
}

fn log(priority: Priority, what: &str) {
    journal::log(priority, &format!("cygnet guard: {what}"));
}

/// Opens a pidfd of the parent process. Process numbers are reused: if the parent still has this number after
/// the descriptor was opened, the descriptor is the parent's.
fn watch_parent(pid: u32) -> Parent {
    let process = sys::pidfd_open(pid);
    if std::os::unix::process::parent_id() != pid {
        return Parent::Gone;
    }
    match process {
        Ok(process) => Parent::Known(process),
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Parent::Gone,
        Err(_) => Parent::Unwatched,
    }
}

/// Removes an address, and returns whether it was there. The socket is opened in advance.
fn remove(kernel: &Rtnetlink, interface: u32, address: IpAddr) -> io::Result<bool> {
    let mut last = io::Error::from(io::ErrorKind::TimedOut);
    for _ in 0..ATTEMPTS {
        match kernel.request(RouteNetlinkMessage::DelAddress(message::exact_address(interface, address)), 0) {
            Ok(()) => return Ok(true),
            Err(error) if was_absent(&error) => return Ok(false),
            Err(error) => last = error,
        }
    }
    Err(last)
}
