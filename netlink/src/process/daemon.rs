//! The steps of a traditional daemon: going into the background, changing the root directory, and dropping
//! privileges. Also local time.
//!
//! The functions in the order in which a daemon needs them: [`load_time_zone`] and [`crate::process::account::user`]
//! while the whole file system is visible, [`into_background`] before the first thread starts, [`chroot`],
//! [`become_user`].

mod init;

use std::ffi::CStr;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;

use crate::base::sys::{check, ignore_signal, own_session};
use crate::process::account::{User, own_user};

pub use init::{is_init, run_as_init};

/// Tells the two processes apart after [`into_background`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The original process, which should exit now.
    Parent,
    /// The daemon. It has its own session, and its standard streams are `/dev/null`.
    Daemon,
}

/// Turns this process into a daemon: forks, and gives the child its own session and `/dev/null` for its
/// standard streams. The working directory stays, so that relative paths keep their meaning. Buffered output
/// must be flushed before, or both processes write it.
///
/// # Errors
/// If there is more than one thread (the others would be lost, with the locks that they hold), or those of
/// fork(2), setsid(2) or dup2(2).
pub fn into_background() -> io::Result<Side> {
    // Without /proc the threads cannot be counted. A daemon that calls this first has one thread all the
    // same.
    if fs::read_dir("/proc/self/task").is_ok_and(|tasks| tasks.count() > 1) {
        return Err(io::Error::other("cannot go into the background with more than one thread"));
    }
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: the call takes no pointer. There is only one thread (counted above), so the child is a complete
    // copy: no lock is held by a thread that does not exist in the child.
    if check(unsafe { libc::fork() })? > 0 {
        return Ok(Side::Parent);
    }
    own_session()?;
    for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
        // SAFETY: the call takes two descriptors. `null` is open; the previous standard streams are closed by
        // it, and none of the three is an owned descriptor of this program.
        check(unsafe { libc::dup2(null.as_raw_fd(), stream) })?;
    }
    Ok(Side::Daemon)
}

/// Sets the name of this process, at most 15 bytes, which `ps`, `top` and `pgrep` show. Otherwise a process
/// that was started as `/proc/self/exe` is called `exe`. Call it from the first thread; later threads inherit
/// the name.
///
/// # Errors
/// As prctl(2); none is expected.
pub fn set_name(name: &CStr) -> io::Result<()> {
    // SAFETY: the kernel reads up to the zero, which a `CStr` ends with, and keeps a copy.
    check(unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr()) }).map(drop)
}

/// Whether this process runs as root.
#[must_use]
pub fn is_root() -> bool {
    own_user() == 0
}

/// Makes `directory` the root directory of this process. The working directory stays outside. To be confined,
/// a process must also call [`become_user`] afterwards and keep no descriptor of a directory open.
///
/// # Errors
/// Those of chroot(2).
pub fn chroot(directory: &std::path::Path) -> io::Result<()> {
    std::os::unix::fs::chroot(directory)
}

/// Becomes `user` for good: sets its groups to the user's own group, then the group id, then the user id. The
/// C library applies this to all threads.
///
/// # Errors
/// If a step is refused (only root may do this), or root could be regained.
pub fn become_user(user: User) -> io::Result<()> {
    // SAFETY: a length of zero means that the kernel reads nothing from the pointer.
    check(unsafe { libc::setgroups(0, std::ptr::null()) })?;
    // SAFETY: the calls take integers and touch no memory of ours.
    check(unsafe { libc::setgid(user.gid) })?;
    // SAFETY: as above.
    check(unsafe { libc::setuid(user.uid) })?;
    // SAFETY: as above. The call must fail: if root could be regained, an intruder could do so.
    if user.uid != 0 && unsafe { libc::setuid(0) } == 0 {
        return Err(io::Error::other("root could be had back"));
    }
    Ok(())
}

/// Waits until a child process has ended, and leaves its exit status for `Child::wait`. Until that is called, no
/// other process gets its number.
///
/// # Errors
/// Those of waitid(2).
pub fn await_end(child: u32) -> io::Result<()> {
    loop {
        let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
        let flags = libc::WEXITED | libc::WNOWAIT;
        // SAFETY: the kernel writes one `siginfo_t` to where the pointer points, which is a live value of this frame.
        match check(unsafe { libc::waitid(libc::P_PID, child, info.as_mut_ptr(), flags) }) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result.map(drop),
        }
    }
}

/// Kills the processes of a group. To be called before the leader's exit status was taken, so that the number
/// still means this group.
///
/// # Errors
/// Those of kill(2), and `InvalidInput` for a number that is not the one of another process's group.
pub fn kill_group(leader: u32) -> io::Result<()> {
    // 0 and -1 would mean our own group, and all processes.
    let group = libc::pid_t::try_from(leader).ok().filter(|group| *group > 1);
    let group = group.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: the call takes integers and touches no memory of ours.
    check(unsafe { libc::kill(-group, libc::SIGKILL) }).map(drop)
}

/// Raises the limit on core dumps to the hard limit.
///
/// # Errors
/// As setrlimit(2); none is expected.
pub fn raise_core_limit() -> io::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one `rlimit` to where the pointer points, which is a live value of this frame.
    check(unsafe { libc::getrlimit(libc::RLIMIT_CORE, &raw mut limit) })?;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: the kernel reads one `rlimit` from where the pointer points, which lives until the call returns.
    check(unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const limit) }).map(drop)
}

/// Ignores SIGCHLD and SIGPIPE (the latter as the Rust runtime does).
///
/// # Errors
/// As signal(2); none is expected.
pub fn ignore_children_and_pipes() -> io::Result<()> {
    ignore_signal(libc::SIGCHLD)?;
    ignore_signal(libc::SIGPIPE)
}

/// A moment in local time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallTime {
    /// The year.
    pub year: i32,
    /// 1..=12.
    pub month: u8,
    /// 1..=31.
    pub day: u8,
    /// 0..=23.
    pub hour: u8,
    /// 0..=59.
    pub minute: u8,
    /// 0..=60.
    pub second: u8,
    /// Local time minus UTC, minutes.
    pub offset: i32,
}

impl fmt::Display for WallTime {
    /// `YYYY-MM-DD HH:MM:SS`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { year, month, day, hour, minute, second, .. } = self;
        write!(out, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
    }
}

// Part of the C library; the libc crate does not declare it for all systems.
unsafe extern "C" {
    safe fn tzset();
}

/// Reads the time zone of the machine (`TZ`, `/etc/localtime`) now, because its files are out of reach after
/// [`chroot`].
pub fn load_time_zone() {
    tzset();
}

/// Converts `unix`, seconds since 1970, to local time. `None` for a year that does not fit.
#[must_use]
pub fn wall_time(unix: i64) -> Option<WallTime> {
    let mut parts = MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are to live values of this frame; the call keeps neither. The environment that the first call
    // reads is never changed by this program (`set_var` is banned).
    let filled = unsafe { libc::localtime_r(&raw const unix, parts.as_mut_ptr()) };
    if filled.is_null() {
        return None;
    }
    // SAFETY: the call has filled it; all bits zero would be a valid value too.
    let parts = unsafe { parts.assume_init() };
    let small = |number: libc::c_int| u8::try_from(number).ok();
    Some(WallTime {
        year: parts.tm_year.checked_add(1900)?,
        month: small(parts.tm_mon + 1)?,
        day: small(parts.tm_mday)?,
        hour: small(parts.tm_hour)?,
        minute: small(parts.tm_min)?,
        second: small(parts.tm_sec)?,
        offset: i32::try_from(parts.tm_gmtoff / 60).ok()?,
    })
}

#[cfg(test)]
mod tests;
