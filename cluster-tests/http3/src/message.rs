//! Requests and responses as frames (RFC 9114 section 7), with the static table of QPACK (RFC 9204).

use quinn_proto::VarInt;
use quinn_proto::coding::Codec;

use crate::table::STATIC;

const DATA: u64 = 0;
const HEADERS: u64 = 1;
/// Stands for a string in Huffman's code, which only the peers use.
const UNDECODED: &str = "?";

#[derive(Clone, Debug, Default)]
pub struct Request<'a> {
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    /// With names in lower case.
    pub headers: Vec<(&'a str, &'a str)>,
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    #[must_use]
    pub fn get(host: &'a str, path: &'a str) -> Self {
        Self { method: "GET", host, path, ..Self::default() }
    }

    #[must_use]
    pub fn post(host: &'a str, path: &'a str, body: &'a [u8]) -> Self {
        Self { method: "POST", body, ..Self::get(host, path) }
    }

    /// The bytes of the request's stream.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let pseudo =
            [(":method", self.method), (":scheme", "https"), (":authority", self.host), (":path", self.path)];
        let length = self.body.len().to_string();
        let length = (!self.body.is_empty()).then_some(("content-length", length.as_str()));
        let mut section = vec![0, 0];
        for (name, value) in pseudo.into_iter().chain(self.headers.iter().copied()).chain(length) {
            write_field(name, value, &mut section);
        }
        let data = if self.body.is_empty() { Vec::new() } else { frame(DATA, self.body) };
        [frame(HEADERS, &section), data].concat()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Response {
    /// Those of the final head, and then of the trailer.
    pub fields: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    /// 0 if there is none.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.header(":status").and_then(|status| status.parse().ok()).unwrap_or(0)
    }

    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Parses a whole stream.
    pub(crate) fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut response = Self::default();
        while !bytes.is_empty() {
            match read_frame(&mut bytes)? {
                (DATA, data) => response.body.extend_from_slice(data),
                (HEADERS, section) => {
                    if response.status() < 200 {
                        response.fields.clear();
                    }
                    let mut section = section.get(2..)?;
                    while !section.is_empty() {
                        response.fields.push(read_field(&mut section)?);
                    }
                }
                _ => {}
            }
        }
        (!response.fields.is_empty()).then_some(response)
    }
}

/// Encodes a frame.
#[must_use]
pub fn frame(kind: u64, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    for number in [kind, payload.len() as u64] {
        VarInt::from_u64(number).unwrap_or(VarInt::MAX).encode(&mut frame);
    }
    frame.extend_from_slice(payload);
    frame
}

pub(crate) fn read_frame<'a>(bytes: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let (kind, length) = (VarInt::decode(bytes).ok()?, VarInt::decode(bytes).ok()?);
    Some((kind.into_inner(), bytes.split_off(..length.into_inner() as usize)?))
}

fn write_field(name: &str, value: &str, section: &mut Vec<u8>) {
    if let Some(index) = STATIC.iter().position(|entry| *entry == (name, value)) {
        return write_integer(index, 0b1100_0000, 6, section);
    }
    if let Some(index) = STATIC.iter().position(|entry| entry.0 == name) {
        write_integer(index, 0b0101_0000, 4, section);
    } else {
        write_integer(name.len(), 0b0010_0000, 3, section);
        section.extend_from_slice(name.as_bytes());
    }
    write_integer(value.len(), 0, 7, section);
    section.extend_from_slice(value.as_bytes());
}

fn write_integer(value: usize, flags: u8, bits: u32, section: &mut Vec<u8>) {
    let limit = (1 << bits) - 1;
    section.push(flags | value.min(limit) as u8);
    if let Some(mut rest) = value.checked_sub(limit) {
        while rest >= 0x80 {
            section.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        section.push(rest as u8);
    }
}

fn read_field(section: &mut &[u8]) -> Option<(String, String)> {
    match section.first()? >> 4 {
        0b1100..=0b1111 => {
            STATIC.get(read_integer(section, 6)?).map(|&(name, value)| (name.to_owned(), value.to_owned()))
        }
        0b0101 | 0b0111 => {
            Some((STATIC.get(read_integer(section, 4)?)?.0.to_owned(), read_string(section, 7)?))
        }
        0b0010 | 0b0011 => Some((read_string(section, 3)?, read_string(section, 7)?)),
        _ => None,
    }
}

fn read_integer(section: &mut &[u8], bits: u32) -> Option<usize> {
    let limit = (1 << bits) - 1;
    let mut value = usize::from(*section.split_off_first()?) & limit;
    if value < limit {
        return Some(value);
    }
    for shift in (0..32).step_by(7) {
        let byte = *section.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn read_string(section: &mut &[u8], bits: u32) -> Option<String> {
    let is_huffman = section.first()? & (1 << bits) != 0;
    let length = read_integer(section, bits)?;
    let bytes = section.split_off(..length)?;
    Some(if is_huffman { UNDECODED.to_owned() } else { String::from_utf8_lossy(bytes).into_owned() })
}
