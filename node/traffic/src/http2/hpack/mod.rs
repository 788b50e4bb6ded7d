//! Header compression (RFC 7541). QPACK shares its integers, its strings and their Huffman code.

mod decoder;
mod encoder;
mod huffman;
mod table;

pub(super) use decoder::Decoder;
pub(crate) use decoder::{Mark, integer as read_integer, string as read_string};
pub(super) use encoder::Encoder;
pub(crate) use encoder::integer as write_integer;

/// The size of both dynamic tables, which is also the protocol's initial one.
const TABLE_SIZE: usize = 4096;

/// The size of a field in a table or a header list (section 4.1).
pub(super) fn field_size(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + table::ENTRY_OVERHEAD
}

#[cfg(test)]
mod tests;
