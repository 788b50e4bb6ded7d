//! Header compression (RFC 9204) without a dynamic table. So a section depends on no other stream, and an idle
//! connection keeps no state for it.

mod table;

use self::table::STATIC;
use crate::http2::hpack::{read_integer, read_string, write_integer};

/// The first bits of a representation, and the number of bits that remain for its integer (section 4.5).
const INDEXED: (u8, u32) = (0b1100_0000, 6);
const NAME_REFERENCE: (u8, u32) = (0b0101_0000, 4);
/// The same with the bit that keeps later intermediaries from indexing the value (section 7.1.3).
const SECRET_NAME_REFERENCE: (u8, u32) = (0b0111_0000, 4);
const LITERAL_NAME: (u8, u32) = (0b0010_0000, 3);
const STRING: (u8, u32) = (0, 7);

/// The Required Insert Count and the Base of a section that needs no dynamic table.
pub const PREFIX: [u8; 2] = [0, 0];

/// For each length of a name, one bit for each entry that has such a name.
static BY_LENGTH: [u128; 33] = {
    let (mut masks, mut index) = ([0; 33], 0);
    while index < STATIC.len() {
        masks[STATIC[index].0.len()] |= 1 << index;
        index += 1;
    }
    masks
};

/// Passes each field of a section to `take`. Returns `None` for an invalid section, and for one that refers to the
/// dynamic table.
pub fn decode(mut section: &[u8], scratch: &mut Vec<u8>, mut take: impl FnMut(&[u8], &[u8])) -> Option<()> {
    let section = &mut section;
    read_integer(section, 8).filter(|required_inserts| *required_inserts == 0)?;
    // A negative Base is invalid.
    section.first().filter(|first| **first < 0x80)?;
    read_integer(section, 7)?;
    while let Some(&first) = section.first() {
        scratch.clear();
        match first >> 4 {
            0b1100..=0b1111 => {
                let (name, value) = STATIC.get(read_integer(section, INDEXED.1)?)?;
                take(name.as_bytes(), value.as_bytes());
            }
            0b0101 | 0b0111 => {
                let (name, _) = STATIC.get(read_integer(section, NAME_REFERENCE.1)?)?;
                read_string(section, STRING.1, scratch)?;
                take(name.as_bytes(), scratch);
            }
            0b0010 | 0b0011 => {
                read_string(section, LITERAL_NAME.1, scratch)?;
                let name_length = scratch.len();
                read_string(section, STRING.1, scratch)?;
                take(&scratch[..name_length], &scratch[name_length..]);
            }
            _ => return None,
        }
    }
    Some(())
}

/// Appends a field, with its name in lower case.
pub fn encode(name: &[u8], value: &[u8], section: &mut Vec<u8>) {
    let mut candidates = BY_LENGTH.get(name.len()).copied().unwrap_or(0);
    let mut same_name = None;
    while candidates != 0 {
        let index = candidates.trailing_zeros() as usize;
        candidates &= candidates - 1;
        if STATIC[index].0.as_bytes().eq_ignore_ascii_case(name) {
            if STATIC[index].1.as_bytes() == value {
                return write_integer(index, INDEXED, section);
            }
            same_name.get_or_insert(index);
        }
    }
    match same_name {
        Some(index) if STATIC[index].0 == "set-cookie" => {
            write_integer(index, SECRET_NAME_REFERENCE, section);
        }
        Some(index) => write_integer(index, NAME_REFERENCE, section),
        None => {
            write_integer(name.len(), LITERAL_NAME, section);
            section.extend(name.iter().map(u8::to_ascii_lowercase));
        }
    }
    write_integer(value.len(), STRING, section);
    section.extend_from_slice(value);
}
