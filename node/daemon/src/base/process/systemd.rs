//! Notifies the service manager (sd_notify(3)) that the node is up, and which process is the main one. Does
//! nothing without a service manager.
//!
//! The crate `sd-notify` does not fit: it cannot reach an abstract socket, blocks while the manager does not read, and
//! extends a timeout by 71 minutes at most.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The variable that names the socket.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Reports that the node is up.
pub(crate) fn ready() {
    notify("READY=1\n");
}

/// Reports that another process is the main one from now on.
pub(crate) fn main_process(pid: u32) {
    notify(&format!("MAINPID={pid}\n"));
}

/// Requests this much time from now on for a stop, if the unit's timeout would end earlier.
pub(crate) fn extend_timeout(time: Duration) {
    notify(&format!("EXTEND_TIMEOUT_USEC={}\n", time.as_micros()));
}

/// Whether a service manager supervises this node: it restarts the node when the main process has ended.
pub(crate) fn is_managed() -> bool {
    socket().is_some()
}

fn socket() -> Option<OsString> {
    std::env::var_os(SOCKET).filter(|name| !name.is_empty())
}

fn notify(text: &str) {
    let Some(socket) = socket() else { return };
    if let Err(error) = notify_at(&socket, text) {
        tracing::warn!(%error, "the service manager was not told {text:?}");
    }
}

/// A name that starts with `@` is an abstract one, not a file.
fn notify_at(socket: &OsString, text: &str) -> io::Result<()> {
    let address = match socket.as_bytes().split_first() {
        Some((b'@', name)) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let datagrams = UnixDatagram::unbound()?;
    // A manager that does not read must not block the node.
    datagrams.set_nonblocking(true)?;
    datagrams.send_to_addr(text.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_is_notified_on_a_path_or_an_abstract_socket() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("notify");
        let abstract_name = format!("cygnet-test-{}", std::process::id());
        let at_name = SocketAddr::from_abstract_name(&abstract_name).unwrap();
        let managers = [
            (UnixDatagram::bind(&file).unwrap(), file.into_os_string()),
            (UnixDatagram::bind_addr(&at_name).unwrap(), format!("@{abstract_name}").into()),
        ];
        for (manager, socket) in managers {
            notify_at(&socket, "READY=1\n").unwrap();
            let mut said = [0; 64];
            let length = manager.recv(&mut said).unwrap();
            assert_eq!(&said[..length], b"READY=1\n");
        }
        assert!(notify_at(&"/nowhere/at/all".into(), "READY=1\n").is_err());
    }
}
