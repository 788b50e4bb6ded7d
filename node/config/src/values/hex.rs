//! Converts between bytes and their notation in files: plain text, or `hex:` followed by digits.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// The prefix of hexadecimal data.
pub(crate) const HEX: &str = "hex:";

/// Decodes hexadecimal digits.
pub(crate) fn unhex(digits: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

/// Formats bytes as plain text if they are printable, or else in hexadecimal.
pub(crate) fn written(bytes: &[u8]) -> String {
    let plain = |byte: &u8| (b' '..=b'~').contains(byte) || matches!(byte, b'\r' | b'\n' | b'\t');
    match std::str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(plain) && !text.starts_with(HEX) => text.to_owned(),
        _ => format!("{HEX}{}", HEXLOWER.encode(bytes)),
    }
}
