//! The guard: a small process that takes the addresses away when the node dies.
//!
//! A killed process cannot clean up after itself, and an address that it leaves behind goes on answering ARP
//! beside the new holder. The guard outlives the node, whatever kills it: it has its own session, so that a
//! signal to the node's process group or terminal does not reach it, and it ignores SIGINT, SIGTERM and
//! SIGHUP. It waits for the end of the node (pidfd) and for the lines that the node writes to the guard's
//! standard input. If the node ends without `bye` or `cede`, the guard removes the addresses and ends too.
//! It inherits the socket that owns the tables of [`crate::netfilter::spread`], so these stay until the addresses are gone.
//!
//! | line | meaning |
//! |---|---|
//! | `parent PID` | the node's process; the first line |
//! | `hold IFINDEX ADDRESS` | remove this address if the node dies |
//! | `release IFINDEX ADDRESS` | no longer |
//! | `link NAME` | remove this link with the MAC of a virtual router ([`crate::network::virtual_mac`]) if the node
//! dies, after the addresses |
//! | `unlink NAME` | no longer |
//! | `lease MILLISECONDS` | remove the addresses also if no further `lease` follows in time: the node is
//! frozen |
//! | `word SECRET OWN PEER...` | send this to the peers when the node has died and its addresses are gone
//! ([`DeathNotice`]) |
//! | `resign INTERFACE SOURCE DESTINATION BYTES [MAC]` | send this advertisement, which gives up an address,
//! when the node has died and its addresses are gone |
//! | `unresign INTERFACE SOURCE DESTINATION BYTES [MAC]` | no longer: the node has given up the address
//! itself |
//! | `rules` | the node steers packets ([`crate::netfilter::steer`]): delete its rules if it dies |
//! | `routes` | the node adds routes ([`crate::network::routes`]): remove them after the addresses |
//! | `cede` | a new process guards the addresses: if the node dies, only keep its spread tables for a moment |
//! | `bye` | the node ends in good order: touch nothing |

mod death_notice;
mod life;
mod lines;

pub use death_notice::{DeathNotice, NOTICE_LEN, NoticeHash, PEERS_MAX, notice_hash_of};
pub use life::run;
pub use lines::{RESIGNATION_MAX, RESIGNATIONS_MAX, Resignation};

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use crate::base::sys;
use crate::netfilter::spread;
use crate::process::descriptors;

/// How many addresses and links a guard can hold: those of eight virtual routers with as many addresses as
/// possible. Their lines of at most 60 bytes fit into an unread pipe (`PIPE`) together.
pub const HELD_MAX: usize = 2048;

/// Wanted capacity of the pipe, bytes. The default is 64 KiB, and a process may request more (pipe(7)). If the kernel
/// refuses, a starting guard can receive fewer than a thousand addresses, and is restarted until it knows all of
/// them.
const PIPE: libc::c_int = 1 << 18;

/// How long [`Guard::bye`] waits for the guard's end before it kills it.
const BYE_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's end: starts a guard, and registers with it what it must remove.
///
/// Dropping it without [`Guard::bye`] has the guard remove the addresses, as if the node had died: a node that panics
/// must not keep them.
#[derive(Debug)]
pub struct Guard {
    program: PathBuf,
    args: Vec<String>,
    child: Child,
    pipe: ChildStdin,
    held: BTreeSet<(u32, IpAddr)>,
    /// Names of links.
    links: BTreeSet<String>,
    /// The protocol line of the death notice.
    notice: Option<String>,
    resignations: BTreeSet<Resignation>,
    /// Total length of the resignation lines.
    resignation_bytes: usize,
    rules: bool,
    routes: bool,
    /// Whether registrations are sent to the guard.
    armed: bool,
}

impl Guard {
    /// Starts `program` with `args`, which must end up in [`run`] (`/proc/self/exe guard`). Returns at once;
    /// lines wait in the pipe until the guard reads them.
    ///
    /// Errors: the program cannot be started, or ends at once.
    pub fn spawn(program: &Path, args: &[&str]) -> io::Result<Self> {
        let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
        let (child, pipe) = start(program, &args)?;
        Ok(Self {
            program: program.to_owned(),
            args,
            child,
            pipe,
            held: BTreeSet::new(),
            links: BTreeSet::new(),
            notice: None,
            resignations: BTreeSet::new(),
            resignation_bytes: 0,
            rules: false,
            routes: false,
            armed: true,
        })
    }

    /// Keeps the guard from touching anything until [`Guard::arm`], whatever happens to this process: during
    /// an upgrade, another process of this node holds the same addresses and has its own guard. Call it
    /// first.
    pub fn disarm(&mut self) {
        self.armed = false;
    }

    /// Sends all registrations to the guard, unless it has them already. Never blocks. Errors as in [`Guard::hold`].
    pub fn arm(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.armed, true) { Ok(()) } else { self.write_all_state() }
    }

    /// Has the guard remove this address (exactly /32 or /128) when the node dies. Call it before adding the
    /// address, so that the address is guarded at every moment. Never blocks.
    ///
    /// Errors: the guard is gone (`BrokenPipe`) or does not read (`WouldBlock`). The address is remembered in
    /// both cases, and [`Guard::respawn`] passes it on. Beyond [`HELD_MAX`] (`QuotaExceeded`) it is not
    /// remembered.
    pub fn hold(&mut self, interface: u32, address: IpAddr) -> io::Result<()> {
        if !self.held.contains(&(interface, address)) {
            self.check_capacity()?;
        }
        self.held.insert((interface, address));
        self.write_line(&lines::hold(interface, address))
    }

    fn check_capacity(&self) -> io::Result<()> {
        if self.held.len() + self.links.len() < HELD_MAX {
            return Ok(());
        }
        let why = format!("the guard holds {HELD_MAX} addresses already");
        Err(io::Error::new(io::ErrorKind::QuotaExceeded, why))
    }

    /// Has the guard remove the link with this name when the node dies, if it is one of
    /// [`crate::network::virtual_mac`]. Call it before creating the link. Never blocks. Errors as in [`Guard::hold`].
    pub fn link(&mut self, name: &str) -> io::Result<()> {
        if !self.links.contains(name) {
            self.check_capacity()?;
        }
        self.links.insert(name.to_owned());
        self.write_line(&lines::link(name))
    }

    /// Notifies the guard that the link is gone. Never blocks. Errors as in [`Guard::hold`].
    pub fn unlink(&mut self, name: &str) -> io::Result<()> {
        self.links.remove(name);
        self.write_line(&lines::unlink(name))
    }

    /// Notifies the guard that the address is no longer held. Call it after removing the address. Never blocks.
    /// Errors as in [`Guard::hold`].
    pub fn release(&mut self, interface: u32, address: IpAddr) -> io::Result<()> {
        self.held.remove(&(interface, address));
        self.write_line(&lines::release(interface, address))
    }

    /// Notifies the guard that the node is not frozen, and will renew this lease within `time`. If it does not, the
    /// guard removes the addresses, as the peers will have taken over by then. The guard stays, and the next lease is
    /// valid again; the node sees the loss of its addresses like any other change. There is no limit before the first
    /// call, and a `time` of zero ends it. Never blocks. Errors as in [`Guard::hold`].
    pub fn lease(&mut self, time: Duration) -> io::Result<()> {
        self.write(&lines::lease(time))
    }

    /// Has the guard send this notice from `own` to the peers when the node has died and its addresses are gone, so
    /// that they take over without waiting. Replaces an earlier notice. Peers beyond [`PEERS_MAX`] are left out. Never
    /// blocks. Errors as in [`Guard::hold`].
    pub fn set_death_notice(
        &mut self,
        notice: &DeathNotice,
        own: SocketAddr,
        peers: &[SocketAddr],
    ) -> io::Result<()> {
        let line = lines::notice(notice, own, peers);
        self.notice = Some(line.clone());
        self.write_line(&line)
    }

    /// Has the guard send this advertisement when the node has died and its addresses are gone, so that
    /// routers outside the cluster (keepalived, ucarp) need not wait either. Never blocks.
    ///
    /// Errors: as in [`Guard::hold`]. An advertisement is not remembered (`QuotaExceeded`) if it is longer
    /// than [`RESIGNATION_MAX`], or beyond [`RESIGNATIONS_MAX`] or 100,000 bytes in total.
    pub fn resign(&mut self, resignation: Resignation) -> io::Result<()> {
        let line = lines::resign(&resignation);
        if !self.resignations.contains(&resignation) {
            let is_full = self.resignations.len() >= RESIGNATIONS_MAX
                || self.resignation_bytes + line.len() > lines::RESIGNATION_LINES_MAX
                || resignation.payload.len() > RESIGNATION_MAX;
            if is_full {
                let why = "the guard has as many resignations as it can take";
                return Err(io::Error::new(io::ErrorKind::QuotaExceeded, why));
            }
            self.resignations.insert(resignation);
            self.resignation_bytes += line.len();
        }
        self.write_line(&line)
    }

    /// Withdraws a resignation: the node no longer holds the address, or may have lost it. Never blocks. Errors as in
    /// [`Guard::hold`].
    pub fn unresign(&mut self, resignation: &Resignation) -> io::Result<()> {
        if !self.resignations.remove(resignation) {
            return Ok(());
        }
        self.resignation_bytes -= lines::resign(resignation).len();
        self.write_line(&lines::unresign(resignation))
    }

    /// Has the guard delete the rules of [`crate::netfilter::steer`] when the node dies. Never waits. Errors as in [`Guard::hold`].
    pub fn rules(&mut self) -> io::Result<()> {
        self.rules = true;
        self.write_line(lines::RULES)
    }

    /// Has the guard remove the routes of [`crate::network::routes`] with the addresses. Never blocks. Errors as in
    /// [`Guard::hold`].
    pub fn routes(&mut self) -> io::Result<()> {
        self.routes = true;
        self.write_line(lines::ROUTES)
    }

    /// Whether the guard runs.
    pub fn alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The guard's process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts another guard in place of one that is gone or does not read, and sends it all registrations. The lease
    /// must be renewed by the caller.
    ///
    /// Errors: the program cannot be started.
    pub fn respawn(&mut self) -> io::Result<()> {
        // The old guard must be killed before its pipe is closed: at the end of its input it would remove the
        // addresses.
        self.child.kill()?;
        let (child, pipe) = start(&self.program, &self.args)?;
        reap(std::mem::replace(&mut self.child, child));
        self.pipe = pipe;
        self.write_all_state()
    }

    fn write_all_state(&mut self) -> io::Result<()> {
        let held: String =
            self.held.iter().map(|&(interface, address)| lines::hold(interface, address)).collect();
        let links: String = self.links.iter().map(|name| lines::link(name)).collect();
        let rules = if self.rules { lines::RULES } else { "" };
        let routes = if self.routes { lines::ROUTES } else { "" };
        let resignations: String = self.resignations.iter().map(lines::resign).collect();
        self.write_line(
            &(held + &links + rules + routes + self.notice.as_deref().unwrap_or_default() + &resignations),
        )
    }

    /// Leaves the addresses to the guard of a new process. A guard that cannot be notified is ended.
    pub fn cede(mut self) -> Option<CededGuard> {
        let is_notified = self.write(lines::CEDE).is_ok();
        // Wrapped in either case: dropping a bare guard would have it remove the addresses.
        let ceded = CededGuard(Some(self));
        is_notified.then_some(ceded)
    }

    /// Ends the guard without touching any address: the node ends in good order and has removed its own.
    /// Waits up to a second for the guard's end.
    pub fn bye(mut self) -> io::Result<()> {
        let told = self.write(lines::BYE);
        if told.is_ok() {
            let end = sys::pidfd_open(self.child.id())?;
            let _ = sys::wait_readable([end.as_fd()], Some(BYE_TIMEOUT))?;
        }
        // The guard is gone already or has not listened. Either way, nothing must be left that would touch
        // the addresses.
        self.child.kill()?;
        reap(self.child);
        told
    }

    /// Sends a registration, if the guard is armed.
    fn write_line(&mut self, text: &str) -> io::Result<()> {
        if self.armed { self.write(text) } else { Ok(()) }
    }

    /// Each line is shorter than `PIPE_BUF`, so the kernel takes it whole or not at all. All lines together
    /// may be longer, but are written to an empty pipe.
    fn write(&mut self, text: &str) -> io::Result<()> {
        self.pipe.write_all(text.as_bytes())
    }
}

/// A guard that only keeps the spread tables of this process from ending with it. Dropping it ends the guard.
#[derive(Debug)]
pub struct CededGuard(Option<Guard>);

impl Drop for CededGuard {
    fn drop(&mut self) {
        // A guard that does not read the line is killed.
        let _ = self.0.take().map(Guard::bye);
    }
}

/// Collects a guard that was killed, without waiting: it cannot end while a write to its log hangs.
fn reap(mut child: Child) {
    if matches!(child.try_wait(), Ok(None)) {
        // Without a thread, a zombie stays until this process ends.
        let _ = std::thread::Builder::new().name("guard-reaper".to_owned()).spawn(move || child.wait());
    }
}

fn start(program: &Path, args: &[String]) -> io::Result<(Child, ChildStdin)> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null());
    // Without nf_tables there are no tables to keep.
    if let Ok(owner) = spread::owner() {
        sys::bequeath(&mut command, owner.socket().as_fd());
    }
    let mut child = sys::start_in_own_session(&mut command).spawn()?;
    match send_parent_id(&mut child) {
        Ok(pipe) => Ok((child, pipe)),
        Err(error) => {
            // The child is useless without its pipe, and must not be left behind.
            child.kill()?;
            child.wait()?;
            Err(error)
        }
    }
}

/// Sends a new guard the ID of the process that it guards.
fn send_parent_id(child: &mut Child) -> io::Result<ChildStdin> {
    let pipe = child.stdin.take().ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
    sys::set_nonblocking(&pipe)?;
    // Most nodes do not need the larger capacity.
    let _ = sys::enlarge_pipe(&pipe, PIPE);
    let mut pipe = ChildStdin::from(descriptors::close_before_last(pipe.into()));
    pipe.write_all(lines::parent(std::process::id()).as_bytes())?;
    Ok(pipe)
}

#[cfg(test)]
mod tests;
