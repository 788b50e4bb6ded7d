//! The steps of a traditional daemon: going into the background, changing the root directory, and dropping
//! privileges.
//!
//! The functions in the order in which a daemon needs them: [`crate::process::account::user`]
//! while the whole file system is visible, [`into_background`] before the first thread starts, [`chroot`],
//! [`become_user`].

mod init;

use std::ffi::CStr;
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

#[cfg(test)]
mod tests;
