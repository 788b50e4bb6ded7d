//! Reads header blocks (RFC 7541 sections 5 and 6).

use h2::Reason;

use super::table::{FIRST_DYNAMIC, STATIC, Table};
use super::{TABLE_SIZE, field_size, huffman};

/// The result of examining a field. The dynamic table keeps it, so a repeated field is examined once.
pub(crate) trait Mark: Copy {
    fn of(name: &[u8], value: &[u8]) -> Self;
}

#[derive(Debug)]
pub(in crate::http2) struct Decoder<M> {
    table: Table<M>,
}

impl<M: Mark> Decoder<M> {
    pub(in crate::http2) fn new() -> Self {
        Self { table: Table::default() }
    }

    /// Passes each field of a complete block to `take`, and returns the size of the list. An error ends the connection,
    /// since the two tables may differ afterwards.
    pub(in crate::http2) fn decode(
        &mut self,
        mut block: &[u8],
        size_max: usize,
        scratch: &mut Vec<u8>,
        mut take: impl FnMut(&[u8], &[u8], M),
    ) -> Result<usize, Reason> {
        while let [0x20..=0x3f, ..] = block {
            let size = integer(&mut block, 5).filter(|size| *size <= TABLE_SIZE);
            self.table.resize(size.ok_or(Reason::COMPRESSION_ERROR)?);
        }
        let mut size = 0;
        while !block.is_empty() {
            let (name, value, mark) = self.field(&mut block, scratch).ok_or(Reason::COMPRESSION_ERROR)?;
            size += field_size(name, value);
            if size > size_max {
                return Err(Reason::ENHANCE_YOUR_CALM);
            }
            take(name, value, mark);
        }
        Ok(size)
    }

    fn field<'a>(
        &'a mut self,
        block: &mut &[u8],
        scratch: &'a mut Vec<u8>,
    ) -> Option<(&'a [u8], &'a [u8], M)> {
        let is_inserted = match block.first()? {
            0x80.. => {
                let (name, value, mark) = self.entry(integer(block, 7)?)?;
                return Some((name, value, mark.unwrap_or_else(|| M::of(name, value))));
            }
            0x40..=0x7f => true,
            // A size update after a field.
            0x20..=0x3f => return None,
            ..0x20 => false,
        };
        scratch.clear();
        match integer(block, if is_inserted { 6 } else { 4 })? {
            0 => string(block, 7, scratch)?,
            // A copy, because the insertion may evict the entry.
            index => scratch.extend_from_slice(self.entry(index)?.0),
        }
        let name_length = scratch.len();
        string(block, 7, scratch)?;
        let (name, value) = scratch.split_at(name_length);
        let mark = M::of(name, value);
        if is_inserted {
            self.table.insert(name, value, mark);
        }
        Some((name, value, mark))
    }

    fn entry(&self, index: usize) -> Option<(&[u8], &[u8], Option<M>)> {
        if let Some(age) = index.checked_sub(FIRST_DYNAMIC) {
            return self.table.get(age).map(|(name, value, mark)| (name, value, Some(mark)));
        }
        let (name, value) = STATIC[index.checked_sub(1)?];
        Some((name.as_bytes(), value.as_bytes(), None))
    }
}

/// Reads an integer of at most five bytes.
pub(crate) fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Appends a string. The bit before the prefix of its length marks the Huffman code.
pub(crate) fn string(block: &mut &[u8], prefix_bits: u32, text: &mut Vec<u8>) -> Option<()> {
    let is_huffman = *block.first()? & (1 << prefix_bits) != 0;
    let length = integer(block, prefix_bits)?;
    let bytes = block.split_off(..length)?;
    if is_huffman {
        return huffman::decode(bytes, text);
    }
    text.extend_from_slice(bytes);
    Some(())
}
