//! Controls the order in which the kernel closes the descriptors of a dead process.
//!
//! The kernel closes them from the highest number down (`task_work_run` in kernel/task_work.c runs the last
//! one first), and takes 8 to 16 ms for each packet socket. So the lowest numbers, which are closed last, are
//! reserved when the process starts: packet sockets get these, and the pipe to the guard ([`crate::guard`])
//! gets the highest of them. Connections always have higher numbers. After a `kill -9` the kernel therefore
//! first resets the connections, then the guard notices and removes the addresses, and the packet sockets
//! follow. If the kernel closed in another order, or without a reservation, the addresses would stay for some
//! 20 ms longer.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use parking_lot::Mutex;

use crate::base::sys;

/// Two packet sockets for each of ten interfaces, two sockets of the probes, and the pipe. Further packet sockets get
/// ordinary numbers.
const NUMBERS: usize = 23;

/// Descriptor numbers belong to the whole process.
static RESERVE: Mutex<Option<Reserve>> = Mutex::new(None);

struct Reserve {
    /// The highest reserved number.
    top: RawFd,
    /// Placeholders for the descriptors to come, by their numbers.
    free: BTreeMap<RawFd, OwnedFd>,
}

/// Reserves the lowest free numbers. Call it before anything else is opened; further calls do nothing.
///
/// # Errors
/// Out of descriptors, or there is no `/dev/null`.
pub fn reserve() -> io::Result<()> {
    let mut reserve = RESERVE.lock();
    if reserve.is_none() {
        let free = (0..NUMBERS).map(|_| open_placeholder()).collect::<io::Result<BTreeMap<_, _>>>()?;
        let top = free.keys().next_back().copied().unwrap_or_default();
        *reserve = Some(Reserve { top, free });
    }
    Ok(())
}

/// Grows the table of descriptors to this size. Each doubling later would stop the thread that needs it for some
/// milliseconds (`synchronize_rcu` in `expand_fdtable`). A size beyond the limit on open files changes nothing.
pub fn grow_table(size: usize) {
    if let (Ok(size), Ok((_, placeholder))) = (RawFd::try_from(size), open_placeholder()) {
        drop(rustix::io::fcntl_dupfd_cloexec(&placeholder, size));
    }
}

/// Moves a packet socket to a number that is closed after all connections, if one is free.
pub(crate) fn close_last(socket: OwnedFd) -> OwnedFd {
    place(socket, BTreeMap::pop_first)
}

/// Moves the guard's pipe to the number that is closed after all connections, but before the sockets of
/// [`close_last`].
pub(crate) fn close_before_last(pipe: OwnedFd) -> OwnedFd {
    place(pipe, BTreeMap::pop_last)
}

fn place(
    descriptor: OwnedFd,
    choose: impl FnOnce(&mut BTreeMap<RawFd, OwnedFd>) -> Option<(RawFd, OwnedFd)>,
) -> OwnedFd {
    let mut reserve = RESERVE.lock();
    let Some(reserve) = reserve.as_mut() else { return descriptor };
    reserve.refill();
    let Some((_, number)) = choose(&mut reserve.free) else { return descriptor };
    match sys::replace(&number, &descriptor) {
        Ok(()) => number,
        Err(_) => descriptor,
    }
}

/// Opens a placeholder, which gets the lowest free number.
fn open_placeholder() -> io::Result<(RawFd, OwnedFd)> {
    let descriptor = OwnedFd::from(File::open("/dev/null")?);
    Ok((descriptor.as_raw_fd(), descriptor))
}

impl Reserve {
    /// Reserves the numbers again whose descriptors were closed meanwhile. Numbers that something else has
    /// got are lost.
    fn refill(&mut self) {
        while let Ok((number, descriptor)) = open_placeholder() {
            if number > self.top {
                return;
            }
            self.free.insert(number, descriptor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> OwnedFd {
        File::open("/dev/zero").expect("a file").into()
    }

    /// One test for everything, in a process of its own, because the reservation and the numbers belong to the process.
    #[test]
    fn packet_sockets_are_closed_after_the_pipe_and_the_pipe_after_all_connections() {
        crate::testns::in_namespace(|| {
            let stays = |socket: OwnedFd| socket.as_raw_fd() == close_last(socket).as_raw_fd();
            assert!(stays(open()), "nothing is reserved yet");
            reserve().expect("reserved");
            let connections: Vec<OwnedFd> = (0..50).map(|_| open()).collect();
            let lowest = connections.iter().map(AsRawFd::as_raw_fd).min().expect("fifty");
            let pipe = close_before_last(open());
            let sockets: Vec<OwnedFd> = (1..NUMBERS).map(|_| close_last(open())).collect();
            assert!(pipe.as_raw_fd() < lowest);
            assert!(sockets.iter().all(|socket| socket.as_raw_fd() < pipe.as_raw_fd()));
            assert!(stays(open()), "there are no more");

            // An interface that returns, and another guard.
            let number = sockets[3].as_raw_fd();
            drop(sockets);
            assert!(close_last(open()).as_raw_fd() <= number);
            let was = pipe.as_raw_fd();
            drop(pipe);
            assert_eq!(close_before_last(open()).as_raw_fd(), was);
        });
    }
}
