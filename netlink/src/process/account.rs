//! Looks up users and groups by name, and the groups of the peer of a Unix socket.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use libc::{c_char, c_int, size_t};

use crate::base::sys::check;

/// Initial buffer for an entry of the user database, bytes; doubled up to [`ENTRY_BYTES_MAX`] when it is too
/// small.
const ENTRY_BYTES: usize = 1024;
/// Largest entry that is read, bytes. Even a group with tens of thousands of members fits; a look-up of a
/// longer entry fails.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Supplementary groups of one process (NGROUPS_MAX of Linux).
const GROUPS_MAX: usize = 65_536;
/// Initial capacity for supplementary groups.
const GROUPS: usize = 64;

/// A user to run as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    /// The user.
    pub uid: u32,
    /// The user's own group.
    pub gid: u32,
}

/// Looks a user up by name, wherever the system keeps its users (nsswitch.conf). `None`: there is no such user.
///
/// # Errors
/// If the database cannot be read.
pub fn user(name: &str) -> io::Result<Option<User>> {
    look_up(name, libc::getpwnam_r, |entry: &libc::passwd| User { uid: entry.pw_uid, gid: entry.pw_gid })
}

/// Looks a group up by name and returns its number.
///
/// # Errors
/// If the database cannot be read.
pub fn group(name: &str) -> io::Result<Option<u32>> {
    look_up(name, libc::getgrnam_r, |entry: &libc::group| entry.gr_gid)
}

/// The home directory of the effective user in the user database, whatever `HOME` says.
#[must_use]
pub fn own_home() -> Option<PathBuf> {
    let home = |entry: &libc::passwd| {
        // SAFETY: a `pw_dir` that is not null is a C string in the buffer of the look-up, which outlives this closure.
        let home = (!entry.pw_dir.is_null()).then(|| unsafe { CStr::from_ptr(entry.pw_dir) })?;
        Some(OsStr::from_bytes(home.to_bytes()).into())
    };
    look_up_key(own_user(), libc::getpwuid_r, home).ok()??
}

/// getpwnam_r(3), getgrnam_r(3) or getpwuid_r(3).
type Call<K, E> = unsafe extern "C" fn(K, *mut E, *mut c_char, size_t, *mut *mut E) -> c_int;

fn look_up<E, T>(
    name: &str,
    call: Call<*const c_char, E>,
    read: impl FnOnce(&E) -> T,
) -> io::Result<Option<T>> {
    let Ok(name) = CString::new(name) else { return Ok(None) };
    look_up_key(name.as_ptr(), call, read)
}

fn look_up_key<K: Copy, E, T>(key: K, call: Call<K, E>, read: impl FnOnce(&E) -> T) -> io::Result<Option<T>> {
    let mut buffer = vec![0; ENTRY_BYTES];
    loop {
        let mut entry = MaybeUninit::<E>::uninit();
        let mut found = std::ptr::null_mut();
        // SAFETY: `key` is a number or a live C string; `entry`, `found` and `buffer` (with its length) live until the call returns
        // and may be written; they are read below only if the call says that it has filled them. `call` is one of the
        // functions of libc with this signature.
        let error =
            unsafe { call(key, entry.as_mut_ptr(), buffer.as_mut_ptr(), buffer.len(), &raw mut found) };
        match error {
            0 if found.is_null() => return Ok(None),
            // SAFETY: a result that is not null points to `entry`, which the call has filled; what it points to is in
            // `buffer`, which lives on.
            0 => return Ok(Some(read(unsafe { entry.assume_init_ref() }))),
            libc::ERANGE if buffer.len() < ENTRY_BYTES_MAX => buffer.resize(buffer.len() * 2, 0),
            libc::EINTR => {}
            // Some databases report a missing entry with one of these errors (getpwnam_r(3), ERRORS).
            libc::ENOENT | libc::ESRCH | libc::EBADF | libc::EPERM => return Ok(None),
            error => return Err(io::Error::from_raw_os_error(error)),
        }
    }
}

/// The effective user of this process.
#[must_use]
pub fn own_user() -> u32 {
    // SAFETY: the call takes and touches nothing.
    unsafe { libc::geteuid() }
}

/// The supplementary groups that the peer of a Unix socket had when it connected (SO_PEERGROUPS, unix(7)).
///
/// # Errors
/// Those of getsockopt(2), if this is not a connected Unix socket.
pub fn peer_groups(socket: &impl AsFd) -> io::Result<Vec<u32>> {
    let socket = socket.as_fd();
    let mut groups = vec![0_u32; GROUPS];
    loop {
        let mut length = (groups.len() * size_of::<u32>()) as libc::socklen_t;
        // SAFETY: the pointer and the length describe `groups`, which lives until the call returns and may be
        // written; `length` likewise. The kernel writes no more than `length` allows, and reports how much that was.
        let result = check(unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                groups.as_mut_ptr().cast(),
                &raw mut length,
            )
        });
        match result {
            Ok(_) => {
                groups.truncate(length as usize / size_of::<u32>());
                return Ok(groups);
            }
            Err(error) if error.raw_os_error() == Some(libc::ERANGE) && groups.len() < GROUPS_MAX => {
                groups.resize(groups.len() * 2, 0);
            }
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn root_resolves_and_an_unknown_name_does_not() {
        assert_eq!(user("root").expect("readable"), Some(User { uid: 0, gid: 0 }));
        assert_eq!(group("root").expect("readable"), Some(0));
        for name in ["no such user", "", "a\0b"] {
            assert_eq!((user(name).expect("readable"), group(name).expect("readable")), (None, None));
        }
    }

    #[test]
    fn peer_groups_are_those_of_the_connected_process() {
        let (here, _there) = UnixStream::pair().expect("a pair");
        let output = std::process::Command::new("id").arg("-G").output().expect("id runs");
        let own: Vec<u32> = String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .map(|gid| gid.parse().expect("a number"))
            .collect();
        // `id` names the effective group, too, which may be none of the supplementary ones.
        for gid in peer_groups(&here).expect("a Unix socket") {
            assert!(own.contains(&gid), "{gid} of {own:?}");
        }
        let other = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
        assert!(peer_groups(&other).map_or(true, |groups| groups.is_empty()));
    }
}
