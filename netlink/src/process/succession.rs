//! The means for handing over to a successor process: the socket between the two, and control over the other process.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::base::sys::{self, check};

/// Another process, by its pidfd (Linux 5.3). Its number may be reused, the descriptor always means the same
/// process.
#[derive(Debug)]
pub struct OtherProcess(OwnedFd);

impl OtherProcess {
    /// Opens the process that has this number now.
    ///
    /// # Errors
    /// There is no such process (`ESRCH`), or the kernel has no pidfds.
    pub fn open(pid: u32) -> io::Result<Self> {
        sys::pidfd_open(pid).map(Self)
    }

    /// Kills the process.
    ///
    /// # Errors
    /// It has ended (`ESRCH`), or belongs to another user (`EPERM`).
    pub fn kill(&self) -> io::Result<()> {
        self.signal(libc::SIGKILL)
    }

    /// Sends the signal with this number.
    ///
    /// # Errors
    /// As [`OtherProcess::kill`].
    pub fn signal(&self, number: i32) -> io::Result<()> {
        // SAFETY: a null pointer stands for no further information; the other arguments are integers, and the descriptor is open.
        let result = unsafe {
            libc::syscall(
                libc::SYS_pidfd_send_signal,
                self.0.as_raw_fd(),
                number,
                std::ptr::null::<libc::siginfo_t>(),
                0,
            )
        };
        check(libc::c_int::try_from(result).unwrap_or(-1)).map(drop)
    }

    /// Blocks until the process ends, at most for `timeout`. Returns whether it has ended.
    ///
    /// # Errors
    /// As poll(2); none is expected.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        Ok(sys::wait_readable([self.0.as_fd()], Some(timeout))? == [true])
    }

    /// Waits until the process has ended.
    ///
    /// # Errors
    /// There is no free descriptor, or no runtime.
    pub async fn ended(&self) -> io::Result<()> {
        sys::register(self.0.try_clone()?)?.readable().await.map(drop)
    }
}

/// Notifies when a file in a directory is written or removed.
#[derive(Debug)]
pub struct DirectoryWatch(AsyncFd<OwnedFd>);

impl DirectoryWatch {
    /// # Errors
    /// The user has too many inotify instances, or there is no runtime.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&events, directory, WatchFlags::CLOSE_WRITE | WatchFlags::DELETE)?;
        sys::register(events).map(Self)
    }

    /// Waits for a change since the last call. Cancel-safe.
    ///
    /// # Errors
    /// As read(2); none is expected.
    pub async fn changed(&self) -> io::Result<()> {
        let discard = |events: &OwnedFd| Ok(rustix::io::read(events, &mut [0_u8; 1024])?);
        self.0.async_io(Interest::READABLE, discard).await.map(drop)
    }
}

/// Takes over the file that was passed as standard input. Standard input is `/dev/null` from then on, so that
/// no child inherits the file by accident.
///
/// # Errors
/// There is no free descriptor, or no `/dev/null`.
pub fn take_standard_input() -> io::Result<OwnedFd> {
    let given = io::stdin().as_fd().try_clone_to_owned()?;
    let null = File::open("/dev/null")?;
    // SAFETY: the call takes two descriptors. `null` is open; standard input, which it replaces, has no other owner.
    check(unsafe { libc::dup2(null.as_raw_fd(), libc::STDIN_FILENO) })?;
    Ok(given)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_is_killed_by_its_descriptor_and_its_end_is_seen() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let other = OtherProcess::open(child.id()).unwrap();
        assert!(!other.wait(Duration::ZERO).unwrap());
        other.kill().unwrap();
        assert!(other.wait(Duration::from_secs(10)).unwrap());
        child.wait().unwrap();
        assert!(other.kill().is_err(), "it has ended");
        assert!(OtherProcess::open(u32::MAX).is_err());
    }
}
