//! Gives threads priority in the scheduler.
//!
//! An election with short intervals must not wait behind the data path. With ordinary priority, and four busy
//! loops on two CPUs, advertisements every 10 ms were up to 0.8 s late. From a real-time thread they were on
//! time, and from a thread with short time slices early enough.

use std::io;

/// A low real-time priority: ahead of all ordinary threads, behind those that an administrator made urgent.
const REALTIME_PRIORITY: libc::c_int = 5;

/// The niceness where real-time is not allowed: well ahead of ordinary threads (0). If the kernel groups
/// threads by session (`sched_autogroup`), it only counts within the session.
const NICENESS: i32 = -15;

/// The length of a time slice, ns, which is used together with the niceness. This is the shortest possible
/// one: threads that request shorter slices are scheduled earlier, and this needs no privilege. Linux honours
/// it since 6.12 and ignores it before.
const TIME_SLICE: u64 = 100_000;

/// The scheduling class that the kernel has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Ahead of all ordinary threads.
    RealTime,
    /// An ordinary thread that is scheduled early, because its time slices are short.
    Early,
    /// An ordinary thread, with a better niceness if that is allowed. It may have to wait on a busy machine.
    Ordinary,
}

/// Makes the calling thread urgent. Threads and processes that it starts have ordinary priority again.
///
/// The thread must not spin, because ordinary threads only get the CPU time that it leaves.
///
/// # Errors
/// The kernel allows no change at all, such as under a seccomp filter.
pub fn make_urgent() -> io::Result<Urgency> {
    let parameters = libc::sched_param { sched_priority: REALTIME_PRIORITY };
    let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the kernel reads `parameters`, which lives through the call; 0 is the calling thread.
    if unsafe { libc::sched_setscheduler(0, policy, &parameters) } == 0 {
        return Ok(Urgency::RealTime);
    }
    // SAFETY: numbers by value; PRIO_PROCESS with 0 is the calling thread (Linux).
    let niceness = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
    prefer(NICENESS).or_else(|_| prefer(niceness))
}

/// Requests short time slices and this niceness.
fn prefer(niceness: i32) -> io::Result<Urgency> {
    const SIZE: u32 = size_of::<libc::sched_attr>() as u32;
    let mut attributes = libc::sched_attr {
        size: SIZE,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: libc::SCHED_FLAG_RESET_ON_FORK as u64,
        sched_nice: niceness,
        sched_priority: 0,
        sched_runtime: TIME_SLICE,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `attributes`, which contains its own size and lives through the call; 0 is the
    // calling thread.
    if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // Only a kernel that honours the length reports it back.
    attributes.sched_runtime = 0;
    // SAFETY: the kernel writes no more than `SIZE` octets to `attributes`, which lives through the call; any numbers are valid there.
    let told = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, SIZE, 0) } == 0;
    Ok(if told && attributes.sched_runtime == TIME_SLICE { Urgency::Early } else { Urgency::Ordinary })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scheduling policy and niceness of this thread (proc(5), fields 41 and 19).
    fn policy_and_niceness() -> (String, String) {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("proc");
        let (_, rest) = stat.rsplit_once(')').expect("a name in brackets");
        let field = |number: usize| rest.split_whitespace().nth(number - 3).expect("a field").to_owned();
        (field(41), field(19))
    }

    #[test]
    fn only_the_calling_thread_gets_the_higher_priority() {
        // The tests may have been started with `nice`.
        let before = policy_and_niceness();
        let check = || {
            match make_urgent().expect("at least its turns can be short") {
                Urgency::RealTime => assert_eq!(policy_and_niceness().0, "2", "SCHED_RR"),
                Urgency::Early | Urgency::Ordinary => assert_eq!(policy_and_niceness().0, "0", "SCHED_OTHER"),
            }
            let child = std::thread::spawn(policy_and_niceness).join().expect("no panic");
            assert_eq!(child.0, "0", "its children are ordinary");
        };
        std::thread::spawn(check).join().expect("no panic");
        assert_eq!(policy_and_niceness(), before, "the others stay as they were");
    }
}
