//! Reads packet captures in the formats pcap and pcapng, Ethernet only. Bytes in, records out; no I/O.

use std::borrow::Cow;
use std::time::Duration;

use pcap_file::DataLink;
use pcap_file::pcap::{PcapParseError, PcapParser, PcapTsResolution};
use pcap_file::pcapng::blocks::{
    ENHANCED_PACKET_BLOCK, PACKET_BLOCK, SECTION_HEADER_BLOCK, SIMPLE_PACKET_BLOCK,
};
use pcap_file::pcapng::{Block, PcapNgParseError, PcapNgParser};
use thiserror::Error;

/// The most bytes that [`Parser::parse`] needs at once: four times the longest frame.
pub const BLOCK_MAX: usize = 4 * CAPTURED_MAX;
const MAJOR_VERSION: u16 = 2;
/// The upper bits of the link type hold the length of a frame check sequence.
const LINK_TYPE_MASK: u32 = 0x0fff_ffff;
/// The largest record that libpcap itself accepts, bytes.
const CAPTURED_MAX: usize = 262_144;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The reason why a capture, or the rest of it, cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// Neither pcap nor pcapng.
    #[error("not a libpcap file (magic {0:#010x})")]
    Magic(u32),
    /// A version other than 2.
    #[error("libpcap file version {0}")]
    Version(u16),
    /// A link type other than Ethernet.
    #[error("link type {0}, not Ethernet")]
    LinkType(u32),
    /// The file ends inside a header or a record.
    #[error("truncated at byte {0}")]
    Truncated(usize),
    /// A record or block with an impossible length, time or interface.
    #[error("impossible record header at byte {0}")]
    Record(usize),
    /// A simple packet block of pcapng.
    #[error("the packet at byte {0} has no time")]
    NoTime(usize),
}

/// A frame of the capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The time of capture, nanoseconds since 1970.
    pub time_ns: u64,
    /// The length of the frame on the wire, bytes.
    pub original_length: u32,
    /// The frame from its Ethernet header on, as far as it was captured.
    pub bytes: &'a [u8],
}

/// The bytes that remain after a block, and its frame if it has one.
type Parsed<'a> = (&'a [u8], Option<Record<'a>>);

/// Parses a capture piece by piece.
#[derive(Debug)]
pub struct Parser {
    format: Format,
    /// The position of the next block in the file.
    at: usize,
}

#[derive(Debug)]
enum Format {
    Pcap(PcapParser),
    PcapNg(PcapNgParser),
}

impl Parser {
    /// Reads the file header, and returns the bytes after it.
    ///
    /// # Errors
    /// The header is truncated or damaged, or of another format.
    pub fn new(file: &[u8]) -> Result<(&[u8], Self), Error> {
        let truncated = Error::Truncated(file.len());
        let magic = u32::from_be_bytes(*file.first_chunk().ok_or(truncated)?);
        let (rest, format) = if magic == SECTION_HEADER_BLOCK {
            let (rest, parser) = PcapNgParser::new(file).map_err(|error| match error {
                PcapNgParseError::IncompleteBuffer(..) => truncated,
                _ => Error::Record(0),
            })?;
            (rest, Format::PcapNg(parser))
        } else {
            let (rest, parser) = PcapParser::new(file).map_err(|error| match error {
                PcapParseError::IncompleteBuffer(..) => truncated,
                PcapParseError::Validation(_) => Error::Magic(magic),
            })?;
            let header = parser.header();
            if header.version_major != MAJOR_VERSION {
                return Err(Error::Version(header.version_major));
            }
            require_ethernet(header.datalink)?;
            (rest, Format::Pcap(parser))
        };
        Ok((rest, Self { format, at: file.len() - rest.len() }))
    }

    /// Reads the next record or block. Returns the bytes after it, and its frame if it has one.
    ///
    /// # Errors
    /// After [`Error::Truncated`], the call may be repeated with more bytes. Any other error is final.
    pub fn parse<'a>(&mut self, bytes: &'a [u8]) -> Result<Parsed<'a>, Error> {
        let (rest, record) = match &mut self.format {
            Format::Pcap(parser) => parse_record(parser, bytes, self.at)?,
            Format::PcapNg(parser) => parse_block(parser, bytes, self.at)?,
        };
        self.at += bytes.len() - rest.len();
        Ok((rest, record))
    }
}

fn parse_record<'a>(parser: &PcapParser, bytes: &'a [u8], at: usize) -> Result<Parsed<'a>, Error> {
    // `next_packet` would refuse a frame above the snap length, which some recorders write.
    let (rest, packet) = parser.next_raw_packet(bytes).map_err(|error| match error {
        PcapParseError::IncompleteBuffer(needed, _) if needed <= CAPTURED_MAX => Error::Truncated(at),
        _ => Error::Record(at),
    })?;
    let fraction = match parser.header().ts_resolution {
        PcapTsResolution::MicroSecond => Duration::from_micros(packet.ts_frac.into()),
        PcapTsResolution::NanoSecond => Duration::from_nanos(packet.ts_frac.into()),
    };
    if fraction.as_secs() > 0 {
        return Err(Error::Record(at));
    }
    let time = Duration::from_secs(packet.ts_sec.into()) + fraction;
    let record = Record::new(time, packet.orig_len, packet.data).ok_or(Error::Record(at))?;
    Ok((rest, Some(record)))
}

fn parse_block<'a>(parser: &mut PcapNgParser, bytes: &'a [u8], at: usize) -> Result<Parsed<'a>, Error> {
    let (rest, block) = parser.next_raw_block(bytes).map_err(|error| match error {
        PcapNgParseError::IncompleteBuffer(..) if bytes.len() < BLOCK_MAX => Error::Truncated(at),
        _ => Error::Record(at),
    })?;
    match block.type_ {
        ENHANCED_PACKET_BLOCK | PACKET_BLOCK => {}
        SIMPLE_PACKET_BLOCK => return Err(Error::NoTime(at)),
        _ => return Ok((rest, None)),
    }
    let (interface, record) = match block.try_into_block(parser.state()) {
        Ok(Block::EnhancedPacket(packet)) => {
            (packet.interface_id, Record::new(packet.timestamp, packet.original_len, packet.data))
        }
        Ok(Block::Packet(packet)) => {
            (packet.interface_id.into(), Record::new(packet.timestamp, packet.original_len, packet.data))
        }
        _ => return Err(Error::Record(at)),
    };
    require_ethernet(parser.interfaces().get(interface as usize).ok_or(Error::Record(at))?.linktype)?;
    Ok((rest, Some(record.ok_or(Error::Record(at))?)))
}

fn require_ethernet(link: DataLink) -> Result<(), Error> {
    let link_type = u32::from(link) & LINK_TYPE_MASK;
    if DataLink::from(link_type) == DataLink::ETHERNET { Ok(()) } else { Err(Error::LinkType(link_type)) }
}

impl<'a> Record<'a> {
    /// `None` beyond the limits of pcap, which hold for pcapng too: they leave users of the time room to add to it.
    fn new(time: Duration, original_length: u32, frame: Cow<'a, [u8]>) -> Option<Self> {
        // The parsers of `pcap_file` never copy a frame.
        let Cow::Borrowed(bytes) = frame else { return None };
        if bytes.len() > CAPTURED_MAX {
            return None;
        }
        let seconds = u32::try_from(time.as_secs()).ok()?;
        let time_ns = u64::from(seconds) * NANOS_PER_SECOND + u64::from(time.subsec_nanos());
        Some(Self { time_ns, original_length, bytes })
    }
}

/// Iterates over the records of a capture in memory; ends after the first error.
#[derive(Debug)]
pub struct Reader<'a> {
    parser: Parser,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads the file header.
    ///
    /// # Errors
    /// Those of [`Parser::new`].
    pub fn new(file: &'a [u8]) -> Result<Self, Error> {
        let (rest, parser) = Parser::new(file)?;
        Ok(Self { parser, rest })
    }
}

impl<'a> Iterator for Reader<'a> {
    type Item = Result<Record<'a>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let (rest, record) = match self.parser.parse(std::mem::take(&mut self.rest)) {
                Ok(parsed) => parsed,
                Err(error) => return Some(Err(error)),
            };
            self.rest = rest;
            if let Some(record) = record {
                return Some(Ok(record));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
