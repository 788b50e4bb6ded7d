//! Parses the list of tables, with the comment that identifies ours.

use std::io;

use super::MessageType;
use super::message::{SUBSYSTEM, request};
use crate::base::dump::{self, attributes, messages};
use crate::netfilter::nfnetlink::HEADER;

/// NFT_MSG_GETTABLE.
pub(super) const GET_TABLE: u16 = 1;
/// NFTA_TABLE_NAME, NFTA_TABLE_HANDLE and NFTA_TABLE_USERDATA.
const TABLE_NAME: u16 = 1;
const TABLE_HANDLE: u16 = 4;
pub(crate) const TABLE_DATA: u16 = 6;
/// NFTNL_UDATA_TABLE_COMMENT.
const COMMENT: u8 = 0;

/// A table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed<'b> {
    /// NFPROTO.
    pub(crate) family: u8,
    pub(crate) name: &'b str,
    /// Empty if the table has none.
    pub(crate) comment: &'b str,
    /// The kernel never reuses a handle, so a reloaded copy of a table has another one.
    pub(crate) handle: u64,
}

/// Encodes a comment as nft does: type, length, text with its terminating zero. At most 254 bytes.
pub(crate) fn comment(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).unwrap_or(u8::MAX);
    [COMMENT, length].into_iter().chain(text.bytes()).chain([0]).collect()
}

/// Requests the tables of all families.
pub(crate) fn list_tables() -> Vec<u8> {
    request(GET_TABLE, dump::REQUEST_DUMP, 0, |_| {})
}

/// Passes the tables in one datagram to `each`. Returns true at the end of the list.
///
/// # Errors
/// The kernel's, or `InvalidData` for a malformed message.
pub(crate) fn tables(bytes: &[u8], each: &mut impl FnMut(Listed<'_>)) -> io::Result<bool> {
    messages(bytes, &mut |kind, body| {
        if kind == SUBSYSTEM << 8 | MessageType::NewTable as u16 {
            table(body).into_iter().for_each(&mut *each);
        }
    })
}

/// Parses `nfgenmsg`, then the attributes.
fn table(body: &[u8]) -> Option<Listed<'_>> {
    let mut table = Listed { family: *body.first()?, name: "", comment: "", handle: 0 };
    for (kind, value) in attributes(body.get(HEADER - dump::HEADER..)?) {
        match kind {
            TABLE_NAME => table.name = text(value)?,
            TABLE_HANDLE => table.handle = u64::from_be_bytes(*value.first_chunk()?),
            TABLE_DATA => table.comment = first_comment(value).unwrap_or_default(),
            _ => {}
        }
    }
    Some(table)
}

fn first_comment(mut data: &[u8]) -> Option<&str> {
    loop {
        let [kind, length] = *data.first_chunk()?;
        let value = data.get(2..2 + usize::from(length))?;
        if kind == COMMENT {
            return text(value);
        }
        data = data.get(2 + usize::from(length)..)?;
    }
}

/// The text up to its terminating zero.
pub(super) fn text(value: &[u8]) -> Option<&str> {
    let text = value.split(|byte| *byte == 0).next()?;
    std::str::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_tables_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = tables(&bytes, &mut |_| {});
        }

        #[test]
        fn a_table_with_any_attributes_is_read_without_a_panic(
            body in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            let mut bytes = u32::try_from(16 + body.len()).expect("short").to_ne_bytes().to_vec();
            bytes.extend((SUBSYSTEM << 8 | MessageType::NewTable as u16).to_ne_bytes());
            bytes.extend([0; 10]);
            bytes.extend(&body);
            prop_assert_eq!(tables(&bytes, &mut |_| {}).ok(), Some(false));
        }
    }

    #[test]
    fn the_comment_is_found_behind_other_data() {
        let mut data = vec![7, 2, 1, 1];
        data.extend(comment("ours"));
        assert_eq!(first_comment(&data), Some("ours"));
        assert_eq!(first_comment(&data[..5]), None);
    }
}
