//! Messages for the administrator: to standard error in the foreground, else to syslog. Neither blocks.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use cygnet_traffic::log::date;
use parking_lot::Mutex;

use super::clock;

/// The socket of the syslog daemon.
const SYSLOG: &str = "/dev/log";
/// Pen's name in syslog.
const TAG: &str = "pen";
/// Facility user, severity debug (RFC 3164 section 4.1.1).
const USER_DEBUG: u8 = (1 << 3) | 7;
/// Facility user, severity error.
const USER_ERROR: u8 = (1 << 3) | 3;
/// Maximum length of a message, bytes (RFC 3164 section 4.1).
const MESSAGE_BYTES_MAX: usize = 1024;

/// The destination of messages. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Messages(Arc<Destination>);

#[derive(Debug)]
enum Destination {
    Stderr,
    /// `None` while the syslog daemon cannot be reached.
    Syslog(Mutex<Option<UnixDatagram>>),
}

impl Messages {
    /// Writes to standard error, with timestamps.
    pub(super) fn stderr() -> Self {
        Self(Arc::new(Destination::Stderr))
    }

    /// Writes to syslog. Connects at once, because the socket may be out of reach later in a chroot.
    pub(super) fn syslog() -> Self {
        Self(Arc::new(Destination::Syslog(Mutex::new(connect().ok()))))
    }

    /// Reports something to the administrator.
    pub(super) fn report(&self, what: impl Display) {
        match &*self.0 {
            Destination::Stderr => {
                // If this fails, there is nowhere left to report it.
                let _ = writeln!(io::stderr(), "{}: {what}", clock::local_time(clock::unix()));
            }
            Destination::Syslog(socket) => send(socket, USER_DEBUG, &what),
        }
    }

    /// Reports why this process ends.
    pub(super) fn fatal(&self, what: impl Display) {
        let _ = writeln!(io::stderr(), "{what}");
        if let Destination::Syslog(socket) = &*self.0 {
            send(socket, USER_ERROR, &what);
        }
    }
}

fn connect() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect(SYSLOG)?;
    Ok(socket)
}

/// Sends a message. If the syslog daemon has restarted, connects to the new one. The message is lost if the socket's
/// buffer is full.
fn send(socket: &Mutex<Option<UnixDatagram>>, priority: u8, what: &dyn Display) {
    let message = datagram(priority, clock::unix(), &what.to_string());
    let mut socket = socket.lock();
    let sent = |socket: &UnixDatagram| match socket.send(&message) {
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        Ok(_) => true,
    };
    if !socket.as_ref().is_some_and(sent) {
        *socket = connect().ok();
        let _ = socket.as_ref().is_some_and(sent);
    }
}

/// Formats a message as `<PRIORITY>Mmm dd hh:mm:ss pen: TEXT` (RFC 3164 section 4.1), on one line.
fn datagram(priority: u8, unix: i64, text: &str) -> Vec<u8> {
    let date = clock::in_format(unix, date::SYSLOG);
    let mut message = format!("<{priority}>{date} {TAG}: {}", text.replace('\n', " ")).into_bytes();
    message.truncate(MESSAGE_BYTES_MAX);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_for_syslog_has_the_form_of_rfc_3164() {
        let text = String::from_utf8(datagram(USER_DEBUG, 1_783_000_000, "two\nlines")).unwrap();
        let (head, rest) = text.split_at("<15>Jul  2 ".len());
        assert_eq!(head, "<15>Jul  2 ");
        assert!(rest.ends_with(" pen: two lines"), "{text}");
        assert_eq!(rest.len(), "13:46:40 pen: two lines".len());
    }

    #[test]
    fn a_long_message_is_cut() {
        assert_eq!(datagram(USER_ERROR, 0, &"x".repeat(5000)).len(), MESSAGE_BYTES_MAX);
    }
}
