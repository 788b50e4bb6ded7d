//! Writes the header blocks of responses. Strings are not Huffman-coded: most fields of a connection's responses repeat,
//! and then take one byte.

use super::table::{FIRST_DYNAMIC, STATIC, Table};
use super::{TABLE_SIZE, field_size};

/// The first bits of a representation, and the number of bits that remain for its integer (RFC 7541 section 6).
type Prefix = (u8, u32);

const INDEXED: Prefix = (0x80, 7);
const WITH_INDEXING: Prefix = (0x40, 6);
const SIZE_UPDATE: Prefix = (0x20, 5);
const NEVER_INDEXED: Prefix = (0x10, 4);
const WITHOUT_INDEXING: Prefix = (0, 4);
const STRING: Prefix = (0, 7);

/// For each length of a name, one bit for each position of the static table that has such a name.
static STATIC_BY_LENGTH: [u64; 32] = {
    let (mut masks, mut position) = ([0; 32], 0);
    while position < STATIC.len() {
        masks[STATIC[position].0.len()] |= 1 << position;
        position += 1;
    }
    masks
};

#[derive(Debug, Default)]
pub(in crate::http2) struct Encoder {
    /// Has the names in their original case, and a [`hash`] as the mark.
    table: Table<u8>,
    /// The smallest size of the table since the last block, if it was resized.
    smallest_size: Option<usize>,
}

impl Encoder {
    /// Follows the peer's SETTINGS_HEADER_TABLE_SIZE.
    pub(in crate::http2) fn limit_table(&mut self, limit: usize) {
        let size = limit.min(TABLE_SIZE);
        if size != self.table.max_size() {
            self.table.resize(size);
            self.smallest_size = Some(size.min(self.smallest_size.unwrap_or(size)));
        }
    }

    /// Begins a block with the size updates that are due (section 4.2).
    pub(in crate::http2) fn begin(&mut self, block: &mut Vec<u8>) {
        if let Some(smallest) = self.smallest_size.take() {
            if smallest < self.table.max_size() {
                integer(smallest, SIZE_UPDATE, block);
            }
            integer(self.table.max_size(), SIZE_UPDATE, block);
        }
    }

    /// Appends a field, with its name in lower case.
    pub(in crate::http2) fn field(&mut self, name: &[u8], value: &[u8], block: &mut Vec<u8>) {
        let hash = hash(name, value);
        if let Some(age) = self.find(name, value, hash) {
            return integer(FIRST_DYNAMIC + age, INDEXED, block);
        }
        let position = static_position(name);
        let prefix = match position.map(|position| STATIC[position].0) {
            // Section 7.1.3.
            Some("set-cookie" | "authorization" | "cookie") => NEVER_INDEXED,
            // Values that seldom repeat would only evict those that do.
            Some("age" | "content-length" | "content-range" | "etag" | "location") => WITHOUT_INDEXING,
            _ if field_size(name, value) > self.table.max_size() * 3 / 4 => WITHOUT_INDEXING,
            _ => WITH_INDEXING,
        };
        integer(position.map_or(0, |position| position + 1), prefix, block);
        if position.is_none() {
            integer(name.len(), STRING, block);
            block.extend(name.iter().map(u8::to_ascii_lowercase));
        }
        integer(value.len(), STRING, block);
        block.extend_from_slice(value);
        if prefix == WITH_INDEXING {
            self.table.insert(name, value, hash);
        }
    }

    pub(in crate::http2) fn status(&mut self, status: [u8; 3], block: &mut Vec<u8>) {
        const INDEXES: std::ops::RangeInclusive<usize> = 8..=14;
        match INDEXES.into_iter().find(|index| STATIC[index - 1].1.as_bytes() == status) {
            Some(index) => integer(index, INDEXED, block),
            None => self.field(b":status", &status, block),
        }
    }

    /// The age of a field in the dynamic table.
    fn find(&self, name: &[u8], value: &[u8], hash: u8) -> Option<usize> {
        let hashes = self.table.marks();
        let mut ages = memchr::memrchr_iter(hash, hashes).map(|position| hashes.len() - 1 - position);
        ages.find(|age| self.table.get(*age) == Some((name, value, hash)))
    }
}

fn hash(name: &[u8], value: &[u8]) -> u8 {
    (name.len() * 31 + value.len()) as u8 ^ value.last().unwrap_or(&0).rotate_left(3)
}

fn static_position(name: &[u8]) -> Option<usize> {
    let mut candidates = *STATIC_BY_LENGTH.get(name.len())?;
    while candidates != 0 {
        let position = candidates.trailing_zeros() as usize;
        if STATIC[position].0.as_bytes().eq_ignore_ascii_case(name) {
            return Some(position);
        }
        candidates &= candidates - 1;
    }
    None
}

pub(crate) fn integer(value: usize, (first, prefix_bits): Prefix, block: &mut Vec<u8>) {
    let mask = (1 << prefix_bits) - 1;
    block.push(first | value.min(mask) as u8);
    if let Some(mut rest) = value.checked_sub(mask) {
        while rest >= 0x80 {
            block.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        block.push(rest as u8);
    }
}
