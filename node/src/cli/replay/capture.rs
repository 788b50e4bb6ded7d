//! Reads the records of a capture of any size, and selects the frames that a node would receive.

use std::io::{self, Read};
use std::net::IpAddr;

use cygnet_netlink::wire::{Mac, PROTOCOL_VRRP, pcap};

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// Length of a capture's file header, bytes.
const FILE_HEADER_LEN: usize = 24;
/// Length of a record header, bytes.
const RECORD_HEADER_LEN: usize = 16;
/// Size of the buffer, bytes: four times the longest record that the format allows.
const BUFFER_LEN: usize = 1024 * 1024;

/// Describes an error of a capture, with a remedy.
pub(super) fn explain(name: &str, error: pcap::Error) -> ApiError {
    /// The first four bytes of a pcapng file, the same in either byte order.
    const PCAPNG: u32 = 0x0a0d_0d0a;
    let (what, remedy) = match error {
        pcap::Error::Magic(PCAPNG) => (
            "is a pcapng file; only the classic pcap format is read".to_owned(),
            format!("convert it with `editcap -F pcap {name} OUT.pcap`, or record with `tcpdump -w`"),
        ),
        pcap::Error::LinkType(_) => (
            format!("cannot be read: {error}"),
            "record on one Ethernet interface (`tcpdump -i eth0 -w FILE`), not on `any`".to_owned(),
        ),
        pcap::Error::Truncated(at) if at < FILE_HEADER_LEN => {
            (format!("is not a pcap file: it has {at} bytes"), "record with `tcpdump -w`".to_owned())
        }
        pcap::Error::Truncated(_) => (
            format!("is not complete: {error}"),
            "what was recorded before is shown above; the recorder was perhaps killed".to_owned(),
        ),
        pcap::Error::Magic(_) | pcap::Error::Version(_) => {
            (format!("cannot be read: {error}"), "record with `tcpdump -w`".to_owned())
        }
        pcap::Error::Record(_) => {
            (format!("is damaged: {error}"), "what was recorded before is shown above".to_owned())
        }
    };
    ApiError::new(ErrorCode::Error, format!("{name} {what}"), remedy)
}

/// The reason why reading a capture ended early.
pub(super) enum Broken {
    Input(io::Error),
    Output(io::Error),
    Format(pcap::Error),
}

/// Passes the records of a capture to `take`, in order. The buffer always starts with the file header, so
/// that its contents are a capture of their own.
pub(super) fn records(
    input: &mut dyn Read,
    mut take: impl FnMut(&pcap::Record<'_>) -> io::Result<()>,
) -> Result<(), Broken> {
    let mut piece = vec![0; BUFFER_LEN];
    let mut kept = 0;
    // The distance between a position in the file and in the buffer.
    let mut passed = 0;
    loop {
        let filled = kept + fill(input, &mut piece[kept..]).map_err(Broken::Input)?;
        let ended = filled < BUFFER_LEN;
        let mut used = FILE_HEADER_LEN;
        for record in pcap::Reader::new(&piece[..filled]).map_err(Broken::Format)? {
            match record {
                Ok(record) => {
                    used += RECORD_HEADER_LEN + record.bytes.len();
                    take(&record).map_err(Broken::Output)?;
                }
                Err(pcap::Error::Truncated(_)) if !ended => break,
                Err(pcap::Error::Truncated(at)) => {
                    return Err(Broken::Format(pcap::Error::Truncated(passed + at)));
                }
                Err(pcap::Error::Record(at)) => {
                    return Err(Broken::Format(pcap::Error::Record(passed + at)));
                }
                Err(error) => return Err(Broken::Format(error)),
            }
        }
        if ended {
            return Ok(());
        }
        piece.copy_within(used..filled, FILE_HEADER_LEN);
        kept = FILE_HEADER_LEN + filled - used;
        passed += used - FILE_HEADER_LEN;
    }
}

/// Reads until the buffer is full or the input ends, and returns the number of bytes.
fn fill(input: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match input.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// The type of a frame that passes a node's capture filter.
pub(super) enum FrameKind {
    /// A packet of protocol 112.
    Advertisement,
    /// An ARP packet or neighbour advertisement that claims one of the addresses.
    Neighbour,
}

/// The MAC and the packet of an Ethernet frame, if a node that watches `addresses` would receive it.
pub(super) fn classify<'f>(frame: &'f [u8], addresses: &[IpAddr]) -> Option<(FrameKind, Mac, &'f [u8])> {
    /// IEEE 802.1ad allows two VLAN tags.
    const TAGS_MAX: usize = 2;
    const ICMPV6: u8 = 58;
    const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    let mac = Mac(frame.get(6..12)?.try_into().ok()?);
    let mut rest = frame.get(12..)?;
    for _ in 0..TAGS_MAX {
        if matches!(rest.first_chunk(), Some([0x81, 0x00] | [0x88, 0xa8] | [0x91, 0x00])) {
            rest = rest.get(4..)?;
        }
    }
    let (kind, packet) = rest.split_first_chunk()?;
    let claimed: IpAddr = match kind {
        [0x08, 0x00] if *packet.get(9)? == PROTOCOL_VRRP => {
            return Some((FrameKind::Advertisement, mac, packet));
        }
        [0x86, 0xdd] if *packet.get(6)? == PROTOCOL_VRRP => {
            return Some((FrameKind::Advertisement, mac, packet));
        }
        [0x86, 0xdd] if *packet.get(6)? == ICMPV6 && *packet.get(40)? == NEIGHBOUR_ADVERTISEMENT => {
            <[u8; 16]>::try_from(packet.get(48..64)?).ok()?.into()
        }
        [0x08, 0x06] => <[u8; 4]>::try_from(packet.get(14..18)?).ok()?.into(),
        _ => return None,
    };
    addresses.contains(&claimed).then_some((FrameKind::Neighbour, mac, packet))
}
