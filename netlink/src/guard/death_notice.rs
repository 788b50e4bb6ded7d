//! The death notice: a secret that only a node's guard sends, and only when the node is dead and its addresses are
//! gone.
//!
//! ```text
//!   node ── SHA-256(secret) ──> peers      over the nodes' own connection, while it lives
//!   node ── secret ───────────> guard      over the guard's pipe
//!   guard ─ secret ───────────> peers      one datagram, when the node has died and the addresses are gone
//! ```
//! The notice cannot be forged without the secret. A replay does no harm: the process that it declares dead never
//! returns, and the next one has another secret. If the notice is lost, the peers wait as long as the protocol demands.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use openssl::rand::rand_bytes;
use openssl::sha::sha256;

/// Length of the secret, bytes: too long to guess.
const SECRET_LEN: usize = 32;

/// Start of the datagram: the program, and the version of the format.
const MAGIC: [u8; 5] = *b"CYGW\x01";

/// Length of the datagram, bytes.
pub const NOTICE_LEN: usize = MAGIC.len() + SECRET_LEN;

/// Maximum number of peers: their line to the guard must be shorter than PIPE_BUF (4096 bytes).
pub const PEERS_MAX: usize = 32;

/// The datagram is repeated after these pauses, because it may be lost. Long afterwards the peers have taken
/// over anyhow.
const REPEAT_AFTER: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(20)];

/// The SHA-256 of the secret, by which peers recognise a death notice.
pub type NoticeHash = [u8; 32];

/// The secret of one process of a node.
#[derive(Clone, PartialEq, Eq)]
pub struct DeathNotice {
    secret: [u8; SECRET_LEN],
}

impl std::fmt::Debug for DeathNotice {
    /// Leaves out the secret, which must not appear in a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeathNotice").finish_non_exhaustive()
    }
}

impl DeathNotice {
    /// Draws a new secret.
    ///
    /// # Errors
    /// If OpenSSL has no random numbers.
    pub fn new() -> io::Result<Self> {
        let mut secret = [0; SECRET_LEN];
        rand_bytes(&mut secret).map_err(io::Error::other)?;
        Ok(Self { secret })
    }

    /// The hash that the peers get in advance.
    #[must_use]
    pub fn notice_hash(&self) -> NoticeHash {
        sha256(&self.secret)
    }

    /// The datagram with the secret.
    pub(super) fn datagram(&self) -> [u8; NOTICE_LEN] {
        let mut bytes = [0; NOTICE_LEN];
        let (magic, secret) = bytes.split_at_mut(MAGIC.len());
        magic.copy_from_slice(&MAGIC);
        secret.copy_from_slice(&self.secret);
        bytes
    }

    /// The secret as hexadecimal digits, for the pipe.
    pub(super) fn to_hex(&self) -> String {
        HEXLOWER.encode(&self.secret)
    }

    /// Parses the digits of [`DeathNotice::to_hex`].
    pub(super) fn from_hex(digits: &str) -> Option<Self> {
        let secret = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?.try_into().ok()?;
        Some(Self { secret })
    }
}

/// The hash of the secret in a datagram; `None` if that is no death notice. The caller must check that a peer has
/// announced this hash.
#[must_use]
pub fn notice_hash_of(datagram: &[u8]) -> Option<NoticeHash> {
    let secret = datagram.strip_prefix(&MAGIC)?;
    (secret.len() == SECRET_LEN).then(|| sha256(secret))
}

/// Sends the notice to all peers from `own`, several times. Peers that cannot be reached are skipped.
pub(super) fn send(notice: &DeathNotice, own: SocketAddr, peers: &[SocketAddr]) -> io::Result<()> {
    // The source is the node's own address, by which a firewall knows it, with any port.
    let socket = UdpSocket::bind(SocketAddr::new(own.ip(), 0))?;
    socket.set_nonblocking(true)?;
    let datagram = notice.datagram();
    let mut told = Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
    for pause in std::iter::once(Duration::ZERO).chain(REPEAT_AFTER) {
        std::thread::sleep(pause);
        for peer in peers.iter().filter(|peer| peer.is_ipv4() == own.is_ipv4()) {
            match socket.send_to(&datagram, peer) {
                Ok(_) => told = Ok(()),
                Err(error) if told.is_err() => told = Err(error),
                Err(_) => {}
            }
        }
    }
    told
}
