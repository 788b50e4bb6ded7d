//! Reads the records of a capture of any size.

use std::io::{self, Read};

use cygnet_netlink::wire::pcap;

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// Length of a capture's file header, bytes.
const FILE_HEADER_LEN: usize = 24;

/// Describes an error of a capture, with a remedy.
pub(super) fn explain(name: &str, error: pcap::Error) -> ApiError {
    let (what, remedy) = match error {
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
        pcap::Error::Magic(_) | pcap::Error::Version(_) | pcap::Error::NoTime(_) => {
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

/// Passes the records of a capture to `take`, in order.
pub(super) fn records(
    input: &mut dyn Read,
    mut take: impl FnMut(&pcap::Record<'_>) -> io::Result<()>,
) -> Result<(), Broken> {
    let mut buffer = vec![0; pcap::BLOCK_MAX];
    let mut filled = fill(input, &mut buffer).map_err(Broken::Input)?;
    let (mut rest, mut parser) = pcap::Parser::new(&buffer[..filled]).map_err(Broken::Format)?;
    loop {
        let has_ended = filled < pcap::BLOCK_MAX;
        if has_ended && rest.is_empty() {
            return Ok(());
        }
        match parser.parse(rest) {
            Ok((after, record)) => {
                rest = after;
                if let Some(record) = record {
                    take(&record).map_err(Broken::Output)?;
                }
            }
            Err(pcap::Error::Truncated(_)) if !has_ended => {
                let kept = rest.len();
                buffer.copy_within(filled - kept..filled, 0);
                filled = kept + fill(input, &mut buffer[kept..]).map_err(Broken::Input)?;
                rest = &buffer[..filled];
            }
            Err(error) => return Err(Broken::Format(error)),
        }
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
