//! Parses the kernel's response to a netlink dump request: each datagram has a sequence of messages with attributes,
//! and the last message marks the end of the list (linux/netlink.h).

use std::io;

/// NLM_F_REQUEST and NLM_F_DUMP.
pub(crate) const REQUEST_DUMP: u16 = 0x301;
/// `nlmsghdr`, bytes.
pub(crate) const HEADER: usize = 16;
/// NLMSG_ERROR and NLMSG_DONE.
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// Bits of an attribute's type that are flags (NLA_F_NESTED, NLA_F_NET_BYTEORDER).
const FLAGS: u16 = 0xc000;

/// One message of a datagram.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'b> {
    pub(crate) kind: u16,
    pub(crate) sequence: u32,
    pub(crate) body: &'b [u8],
}

impl Message<'_> {
    /// The status of a netlink acknowledgement: 0 or a positive errno. `None` for other messages.
    pub(crate) fn answer(&self) -> Option<i32> {
        // A list that the kernel could not finish ends with an error code.
        let is_answer = matches!(self.kind, DONE | ERROR);
        let code = self.body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
        is_answer.then_some(code.min(0).saturating_neg())
    }
}

/// Iterates over the messages in one datagram. A malformed message is an error and ends the iteration.
pub(crate) fn split(mut bytes: &[u8]) -> impl Iterator<Item = io::Result<Message<'_>>> {
    std::iter::from_fn(move || {
        let header: &[u8; HEADER] = bytes.first_chunk()?;
        let word =
            |at: usize| u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let length = word(0) as usize;
        let Some(body) = bytes.get(HEADER..length) else {
            bytes = &[];
            return Some(Err(io::ErrorKind::InvalidData.into()));
        };
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        Some(Ok(Message { kind, sequence: word(8), body }))
    })
}

/// Passes the type and body of each message in one datagram to `each`. Returns true at the end of the list.
///
/// # Errors
/// The kernel's, or `InvalidData` for a malformed message.
pub(crate) fn messages(bytes: &[u8], each: &mut impl FnMut(u16, &[u8])) -> io::Result<bool> {
    for message in split(bytes) {
        let message = message?;
        match message.answer() {
            None => each(message.kind, message.body),
            Some(0) => return Ok(true),
            Some(code) => return Err(io::Error::from_raw_os_error(code)),
        }
    }
    Ok(false)
}

/// Iterates over attributes as pairs of type and value. A malformed attribute ends the iteration.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [l0, l1, k0, k1] = *bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([k0, k1]) & !FLAGS, value))
    })
}

/// The value of the first attribute of this type.
pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(of, _)| *of == kind).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_the_kernel_could_not_finish_is_an_error() {
        let end = |kind: u16, code: i32| {
            let header = [&20_u32.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10]].concat();
            messages(&[header, code.to_ne_bytes().to_vec()].concat(), &mut |_, _| {})
                .map_err(|it| it.raw_os_error())
        };
        assert_eq!([end(DONE, 0), end(ERROR, 0)], [Ok(true), Ok(true)]);
        assert_eq!([end(DONE, -4), end(ERROR, -4)], [Err(Some(libc::EINTR)); 2]);
    }
}
