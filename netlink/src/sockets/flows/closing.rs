//! Closes connections of any process through the kernel. Their peers get a reset.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::OnceLock;
use std::time::Duration;

use super::{Flow, MESSAGE, MESSAGE_ID, STATES, connect, flow, list, read};

/// SOCK_DESTROY: closes a socket as if its process had died.
const DESTROY: u16 = 21;
/// NLM_F_REQUEST and NLM_F_ACK.
const REQUEST_ACK: u16 = 5;
/// FIN-WAIT-1, LAST-ACK, CLOSING: this end is closed, and the peer has not confirmed it.
const UNCONFIRMED: [u8; 3] = [4, 9, 11];
/// FIN-WAIT-2: the peer has confirmed it, but has not closed its own end.
const HALF_CLOSED: u8 = 5;
/// Time limit for a connection of this host to itself. If it takes longer, a firewall forbids it.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes per write while the trial connection is filled until it accepts no more.
const FILL: usize = 64 * 1024;

/// The kernel's description of a socket (`inet_diag_msg`).
type DiagMessage = [u8; MESSAGE];

/// Whether this connection is orphaned: its process has closed it or is gone, and the peer has not closed its
/// end yet.
pub(super) fn is_orphan(message: &DiagMessage) -> bool {
    is_unconfirmed(message) || is_half_closed(message)
}

fn is_unconfirmed(message: &DiagMessage) -> bool {
    UNCONFIRMED.contains(&message[1]) && has_no_file(message)
}

fn is_half_closed(message: &DiagMessage) -> bool {
    message[1] == HALF_CLOSED && has_no_file(message)
}

fn has_no_file(message: &DiagMessage) -> bool {
    message.ends_with(&[0; 4])
}

/// Closes the connections of these addresses that match `such`, and returns how many there were.
pub(super) fn close_matching(addresses: &[IpAddr], such: impl Fn(&DiagMessage) -> bool) -> io::Result<usize> {
    close_with(addresses, such, closes_orphans)
}

fn close_with(
    addresses: &[IpAddr],
    such: impl Fn(&DiagMessage) -> bool,
    closes_orphans: impl Fn() -> bool,
) -> io::Result<usize> {
    let mut sockets = Vec::new();
    list(addresses, 0, |body| sockets.extend(body.first_chunk().filter(|message| such(message))))?;
    let socket = connect()?;
    let ask = |message: &DiagMessage| {
        socket.send(&destroy(message), 0)?;
        read(&socket, |_| {})
    };
    close_each(&sockets, closes_orphans, ask)
}

/// `ask` requests the kernel to close one socket.
fn close_each(
    sockets: &[DiagMessage],
    closes_orphans: impl Fn() -> bool,
    ask: impl Fn(&DiagMessage) -> io::Result<()>,
) -> io::Result<usize> {
    let mut closed = 0;
    for message in sockets {
        if is_unconfirmed(message) && !closes_orphans() {
            continue;
        }
        match ask(message).map_err(|error| (error.raw_os_error(), error)) {
            Ok(()) => closed += 1,
            Err((Some(libc::ENOENT | libc::ESTALE), _)) => {}
            // Older kernels keep only a stub of it, which they cannot close. It ends by itself within a
            // minute.
            Err((Some(libc::EOPNOTSUPP), _)) if is_half_closed(message) => {}
            Err((_, error)) => return Err(error),
        }
    }
    Ok(closed)
}

/// Whether this kernel can close orphaned connections properly. Linux before 6.11 drops the data that was
/// still to be sent, and then never gives up: the connection stays until the host restarts, where it would
/// have ended by itself within two minutes. As distributions have also fixed older kernels, the only way to
/// know is to try it once, on a connection of our own.
pub(super) fn closes_orphans() -> bool {
    static CLOSES: OnceLock<bool> = OnceLock::new();
    *CLOSES.get_or_init(|| probe_orphan_close().unwrap_or(false))
}

fn probe_orphan_close() -> io::Result<bool> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let client = listener.local_addr()?;
    let mut own = TcpStream::connect_timeout(&client, LOOPBACK_TIMEOUT)?;
    let flow_of_own = Flow::connection(client, own.local_addr()?);
    // The peer does not read, so unsent data remains. Should the connection still exist at the end, closing the
    // listener resets it.
    own.set_nonblocking(true)?;
    while own.write(&[0; FILL]).is_ok() {}
    drop(own);
    let close = || close_with(&[client.ip()], |message| flow(message) == Some(flow_of_own), || true);
    Ok(close()? == 1 && close()? == 0)
}

/// Builds the request: `nlmsghdr`, and `inet_diag_req_v2` with the family, endpoints and cookie that the
/// kernel reported. The cookie matters: without it, the kernel would find the listener where the connection
/// has just ended, and close that.
fn destroy(message: &DiagMessage) -> Vec<u8> {
    const LENGTH: usize = 72;
    let mut bytes = Vec::with_capacity(LENGTH);
    bytes.extend((LENGTH as u32).to_ne_bytes());
    bytes.extend(DESTROY.to_ne_bytes());
    bytes.extend(REQUEST_ACK.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([message[0], libc::IPPROTO_TCP as u8, 0, 0]);
    bytes.extend(STATES.to_ne_bytes());
    bytes.extend(&message[MESSAGE_ID]);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testns::in_namespace;

    const ESTABLISHED: u8 = 1;

    /// The kernel's description of a socket in this state. `file`: whether a process has it open.
    fn message(state: u8, file: bool) -> DiagMessage {
        let mut message = [0; MESSAGE];
        (message[1], message[MESSAGE - 4]) = (state, u8::from(file));
        message
    }

    #[test]
    fn half_closed_socket_on_an_older_kernel_does_not_stop_closing_the_others() {
        let ask = |message: &DiagMessage| match message[1] {
            HALF_CLOSED => Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP)),
            _ => Ok(()),
        };
        let sockets = [message(HALF_CLOSED, false), message(ESTABLISHED, true)];
        assert_eq!(close_each(&sockets, || true, ask).expect("closed"), 1);
        let cannot = |_: &DiagMessage| Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        close_each(&sockets, || true, cannot).expect_err("this kernel closes none");
    }

    #[test]
    fn orphans_are_left_alone_if_the_kernel_cannot_close_them_properly() {
        let sockets =
            [message(UNCONFIRMED[0], false), message(UNCONFIRMED[0], true), message(ESTABLISHED, true)];
        assert_eq!(close_each(&sockets, || false, |_| Ok(())).expect("closed"), 2);
        assert_eq!(close_each(&sockets, || true, |_| Ok(())).expect("closed"), 3);
    }

    #[test]
    fn kernel_probe_leaves_no_connection() {
        in_namespace(|| {
            println!("this kernel closes orphans: {}", probe_orphan_close().expect("tried"));
            assert_eq!(
                crate::sockets::flows::of(&[Ipv4Addr::LOCALHOST.into()], 10).expect("listed"),
                (vec![], 0)
            );
        });
    }
}
