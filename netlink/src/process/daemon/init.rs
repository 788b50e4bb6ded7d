//! The first process of a container. When it exits, the kernel kills all others, so a node must not be that process: after a
//! crash its guard could not remove the addresses, and after an upgrade its successor would die with it.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicI32, Ordering};

use crate::base::sys::check;

/// Whether this is the first process of its PID namespace.
#[must_use]
pub fn is_init() -> bool {
    std::process::id() == 1
}

/// Runs `command`, and waits until it and all processes that it has left behind have ended. SIGTERM and SIGINT are
/// forwarded to all of them as SIGTERM, and SIGHUP to the command alone. Returns the command's status.
///
/// # Errors
/// This is not the first process, or the command cannot be started.
pub fn run_as_init(command: &mut Command) -> io::Result<ExitStatus> {
    extern "C" fn terminate_all(_signal: libc::c_int) {
        // SAFETY: kill(2) is async-signal-safe and takes integers. -1 means all other processes of the namespace.
        unsafe { libc::kill(-1, libc::SIGTERM) };
    }

    /// The first child while it lives; otherwise 0.
    static FIRST: AtomicI32 = AtomicI32::new(0);
    extern "C" fn relay_to_first(signal: libc::c_int) {
        if let first @ 1.. = FIRST.load(Ordering::Relaxed) {
            // SAFETY: kill(2) is async-signal-safe and takes integers.
            unsafe { libc::kill(first, signal) };
        }
    }

    if !is_init() {
        return Err(io::Error::other("only the first process of a PID namespace can act as init"));
    }
    // SIGHUP requests a reload, and would end the commands of hooks.
    let handlers: [(_, extern "C" fn(libc::c_int)); 3] =
        [(libc::SIGTERM, terminate_all), (libc::SIGINT, terminate_all), (libc::SIGHUP, relay_to_first)];
    for (signal, handler) in handlers {
        // SAFETY: the handler makes one async-signal-safe call, and lives as long as the program.
        if unsafe { libc::signal(signal, handler as *const () as libc::sighandler_t) } == libc::SIG_ERR {
            return Err(io::Error::last_os_error());
        }
    }
    let first = command.spawn()?.id();
    FIRST.store(first.cast_signed(), Ordering::Relaxed);
    let mut result = None;
    loop {
        let mut status = 0;
        // SAFETY: the kernel writes one integer to where the pointer points, which is a live value of this frame.
        match check(unsafe { libc::wait(&raw mut status) }) {
            Ok(ended) if ended.unsigned_abs() == first => {
                FIRST.store(0, Ordering::Relaxed);
                result = result.or(Some(ExitStatus::from_raw(status)));
            }
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return result.ok_or(error),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `body` as the first process of a new PID namespace, by starting the test `name` again there.
    fn in_container(name: &str, body: fn()) {
        if is_init() {
            return body();
        }
        let output = Command::new("unshare")
            .args((!crate::process::daemon::is_root()).then_some("--map-root-user"))
            .args(["--pid", "--fork", "--kill-child"])
            .arg(std::env::current_exe().expect("known"))
            .args(["--exact", &format!("process::daemon::init::tests::{name}")])
            .output()
            .expect("unshare runs");
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(text.contains("1 passed"), "{text}");
    }

    #[test]
    fn init_waits_for_the_processes_that_a_killed_command_leaves() {
        in_container("init_waits_for_the_processes_that_a_killed_command_leaves", || {
            let (mut reader, writer) = io::pipe().expect("a pipe");
            let script = "(sleep 0.1; printf orphan) & kill -KILL $$";
            let mut after = writer.try_clone().expect("a copy");
            let status =
                run_as_init(Command::new("sh").args(["-c", script]).stdout(writer)).expect("a status");
            io::Write::write_all(&mut after, b", init").expect("written");
            drop(after);
            assert_eq!(io::read_to_string(&mut reader).expect("text"), "orphan, init");
            assert_eq!(status.signal(), Some(libc::SIGKILL));
        });
    }

    #[test]
    fn init_forwards_sigterm() {
        in_container("init_forwards_sigterm", || {
            let script = "trap 'exit 7' TERM; kill -TERM 1; for _ in $(seq 300); do sleep 0.1; done";
            assert_eq!(
                run_as_init(Command::new("sh").args(["-c", script])).expect("a status").code(),
                Some(7)
            );
        });
    }
}
