//! Resource limits of this process.

use std::io;

/// How many files and sockets this process may have open at once (`RLIMIT_NOFILE`, see getrlimit(2)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// The limit in effect.
    pub soft: u64,
    /// The value up to which the process may raise the limit.
    pub hard: u64,
}

/// Reads the limit on open files.
///
/// # Errors
/// As getrlimit(2); none is expected.
pub fn open_files() -> io::Result<OpenFiles> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one `rlimit` to where the pointer points, which is a live value of this frame.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0 {
        Ok(OpenFiles { soft: limit.rlim_cur, hard: limit.rlim_max })
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Raises the limit on open files to the hard limit, and returns the previous limits. The soft limit is low
/// for historical reasons (1024, for programs that use select(2)); the hard limit is the administrator's
/// choice.
///
/// # Errors
/// `EPERM` if the hard limit is above `fs.nr_open`, which was lowered since. The limit stays as it was.
pub fn raise_open_files() -> io::Result<OpenFiles> {
    let before = open_files()?;
    let raised = libc::rlimit { rlim_cur: before.hard, rlim_max: before.hard };
    // SAFETY: the kernel reads one `rlimit` from where the pointer points, which lives until the call returns.
    if before.soft == before.hard || unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0 {
        Ok(before)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// The usual soft limit on open files, for a program that this one starts: some close every number below it.
///
/// # Errors
/// As setrlimit(2); none is expected.
pub fn lower_open_files() -> io::Result<()> {
    let before = open_files()?;
    let lowered = libc::rlimit { rlim_cur: before.soft.min(1024), rlim_max: before.hard };
    // SAFETY: the kernel reads one `rlimit` from where the pointer points, which lives until the call returns.
    crate::base::sys::check(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const lowered) }).map(drop)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The environment variable that marks the test's child process, whose limit is low.
    const LOW: &str = "CYGNET_TEST_LOW_LIMIT";

    /// Runs the test again in a process with a low limit, because the limit applies to the whole process.
    #[test]
    fn open_files_limit_is_raised_and_the_old_value_is_returned() {
        if std::env::var_os(LOW).is_some() {
            assert_eq!(raise_open_files().expect("may be raised"), OpenFiles { soft: 70, hard: 120 });
            assert_eq!(open_files().expect("readable"), OpenFiles { soft: 120, hard: 120 });
            let held: Vec<_> = (0..90).map_while(|_| std::fs::File::open("/dev/null").ok()).collect();
            assert_eq!(held.len(), 90, "more than before the raise");
            assert_eq!(raise_open_files().expect("nothing to do"), OpenFiles { soft: 120, hard: 120 });
            return;
        }
        let name = "process::limits::tests::open_files_limit_is_raised_and_the_old_value_is_returned";
        let output = Command::new("sh")
            .args(["-c", "ulimit -Sn 70 && ulimit -Hn 120 && exec \"$0\" --exact \"$1\" --nocapture"])
            .arg(std::env::current_exe().expect("known"))
            .arg(name)
            .env(LOW, "1")
            .output()
            .expect("a shell");
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    }
}
