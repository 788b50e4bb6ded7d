//! The frames with which the nodes of a spread address reach each other on the clients' network, when the cluster's link
//! is silent. They are plain Ethernet, which no IP firewall sees and no router passes on.
//!
//! | frame | after the Ethernet header |
//! |---|---|
//! | probe | `CYGP`, the receiver's MAC, the receiver's ID |
//! | echo | the probe, which the receiver's rules have sent back. It proves the rules even if their process is frozen. |
//! | report | `CYGR`, the sender's ID, the report's length in two bytes, the report, and the HMAC-SHA256 of all that |

use std::io;
use std::os::fd::OwnedFd;

use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::unix::AsyncFd;

use crate::base::sys;
use crate::process::descriptors;
use crate::wire::{Mac, ethernet};

/// IEEE 802's first EtherType for local use.
pub(super) const ETHERTYPE: u16 = 0x88b5;
pub(super) const PROBE: [u8; 4] = *b"CYGP";
const REPORT: [u8; 4] = *b"CYGR";
const HMAC_LENGTH: usize = 32;
const FRAME_MAX: usize = 1514;

/// The key with which one process signs its reports. The others get it over the cluster's link.
pub type Key = [u8; 32];

/// A frame that was received.
#[derive(Debug, PartialEq, Eq)]
pub enum Heartbeat<'f> {
    /// The rules of the node with this ID have returned a probe.
    Echo(u64),
    /// A node's report, with a valid signature.
    Report {
        /// The sender's ID.
        from: u64,
        /// The encoded report.
        report: &'f [u8],
    },
}

impl<'f> Heartbeat<'f> {
    /// Parses a frame; `None` if it is malformed, no echo, or not signed with the key of its sender.
    pub fn parse(frame: &'f [u8], key_of: impl FnOnce(u64) -> Option<Key>) -> Option<Self> {
        let (header, payload) = ethernet::Header::parse(frame).ok()?;
        let (kind, rest) = payload.split_first_chunk()?;
        if *kind == PROBE {
            // A switch floods the probes for a dead node to all others.
            let (_, id) = rest.split_first_chunk().filter(|(mac, _)| Mac(**mac) == header.source)?;
            return Some(Self::Echo(u64::from_be_bytes(*id.first_chunk()?)));
        }
        let (from, rest) = rest.split_first_chunk().filter(|_| *kind == REPORT)?;
        let (length, rest) = rest.split_first_chunk()?;
        let (report, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let (from, signed) = (u64::from_be_bytes(*from), payload.get(..payload.len() - rest.len())?);
        let expected = hmac(&key_of(from)?, signed)?;
        openssl::memcmp::eq(&expected, rest.get(..HMAC_LENGTH)?).then_some(Self::Report { from, report })
    }
}

fn hmac(key: &Key, bytes: &[u8]) -> Option<[u8; HMAC_LENGTH]> {
    let (key, mut digest) = (PKey::hmac(key).ok()?, [0; HMAC_LENGTH]);
    Signer::new(MessageDigest::sha256(), &key).ok()?.sign_oneshot(&mut digest, bytes).ok()?;
    Some(digest)
}

/// The probe for the node with this MAC and ID.
#[must_use]
pub fn probe(own: Mac, (mac, id): (Mac, u64)) -> Vec<u8> {
    let header = ethernet::Header { destination: mac, source: own, ethertype: ETHERTYPE };
    header.frame(&[&PROBE[..], &mac.0, &id.to_be_bytes()].concat())
}

/// The frame with a report of the node with this MAC and ID; `None` if it cannot be signed.
#[must_use]
pub fn report((own, id): (Mac, u64), to: Mac, report: &[u8], key: &Key) -> Option<Vec<u8>> {
    let length = u16::try_from(report.len()).ok()?;
    let signed = [&REPORT[..], &id.to_be_bytes(), &length.to_be_bytes(), report].concat();
    let header = ethernet::Header { destination: to, source: own, ethertype: ETHERTYPE };
    Some(header.frame(&[&signed[..], &hmac(key, &signed)?].concat()))
}

/// Sends and receives the frames on one interface.
#[derive(Debug)]
pub struct HeartbeatSocket(AsyncFd<OwnedFd>);

impl HeartbeatSocket {
    /// Opens the socket, within a tokio runtime.
    ///
    /// # Errors
    /// The interface does not exist, or CAP_NET_RAW is missing.
    pub fn open(interface: &str) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        sys::bind_packet(&socket, sys::interface_index(interface)?, ETHERTYPE)?;
        sys::register(descriptors::close_last(socket.into())).map(Self)
    }

    /// Sends a frame. Never blocks.
    ///
    /// # Errors
    /// The interface is down, busy or gone.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        SockRef::from(self.0.get_ref()).send(frame).map(drop)
    }

    /// Whether an error means that the interface is gone. One of the same name needs a new socket.
    #[must_use]
    pub fn is_stale(error: &io::Error) -> bool {
        matches!(error.raw_os_error(), Some(libc::ENXIO | libc::ENODEV))
    }

    /// Waits for a frame. Cancel safe.
    ///
    /// # Errors
    /// The kernel's, once, when the interface goes down.
    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        let mut frame = [0; FRAME_MAX];
        let (length, ..) =
            self.0.async_io(sys::INPUT, |socket| sys::receive_packet(socket, &mut frame)).await?;
        Ok(frame.get(..length).unwrap_or_default().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: Key = [7; 32];
    const A: Mac = Mac([2, 0, 0, 0, 0, 1]);
    const B: Mac = Mac([2, 0, 0, 0, 0, 2]);

    #[test]
    fn a_report_is_accepted_only_unchanged_and_with_its_key() {
        let frame = report((A, 1), B, b"state", &KEY).expect("signed");
        let parse = |frame: &[u8], key: Key| Heartbeat::parse(frame, |_| Some(key)).is_some();
        assert_eq!(
            Heartbeat::parse(&frame, |_| Some(KEY)),
            Some(Heartbeat::Report { from: 1, report: b"state" })
        );
        assert!(parse(&[&frame[..], &[0; 9]].concat(), KEY), "padding is ignored");
        assert!(!parse(&frame, [8; 32]));
        for at in ethernet::HEADER..frame.len() {
            let mut changed = frame.clone();
            changed[at] ^= 1;
            assert!(!parse(&changed, KEY) && !parse(&frame[..at], KEY), "{at}");
        }
    }

    #[test]
    fn a_flooded_probe_is_no_echo() {
        assert_eq!(Heartbeat::parse(&probe(A, (B, 2)), |_| None), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn random_bytes_are_no_report(bytes in prop::collection::vec(0_u8..4, 0..80)) {
            let frame = [&[0; ethernet::HEADER][..], &REPORT, &bytes].concat();
            prop_assert_eq!(Heartbeat::parse(&frame, |_| Some(KEY)), None);
        }
    }
}
