//! Finds and changes the header lines of a head that the proxy has checked or written.

use std::ops::Range;

use super::section::{elements, trim};

/// The positions at which lines begin.
fn starts(head: &[u8]) -> impl DoubleEndedIterator<Item = usize> {
    std::iter::once(0).chain(memchr::memchr_iter(b'\n', head).map(|end| end + 1))
}

/// Whether a line begins with one of these texts, in any case.
pub(super) fn any_begins_with(head: &[u8], prefixes: &[&str]) -> bool {
    starts(head).any(|start| {
        let is_prefix = |prefix: &&str| {
            head[start..]
                .get(..prefix.len())
                .is_some_and(|found| found.eq_ignore_ascii_case(prefix.as_bytes()))
        };
        prefixes.iter().any(is_prefix)
    })
}

/// The values of the lines with this name.
pub(super) fn values<'a>(head: &'a [u8], name: &[u8]) -> impl DoubleEndedIterator<Item = &'a [u8]> {
    starts(head).filter_map(move |start| {
        let (found, rest) = head[start..].split_at_checked(name.len())?;
        let rest = rest.strip_prefix(b":").filter(|_| found.eq_ignore_ascii_case(name))?;
        Some(trim(&rest[..memchr::memchr2(b'\r', b'\n', rest).unwrap_or(rest.len())]))
    })
}

/// The value of the first line with this name.
pub(super) fn value<'a>(head: &'a [u8], name: &str) -> Option<&'a [u8]> {
    values(head, name.as_bytes()).next()
}

/// Whether a header is a list with this element, in any case.
pub(super) fn lists(head: &[u8], name: &str, element: &str) -> bool {
    values(head, name.as_bytes())
        .flat_map(elements)
        .any(|listed| listed.eq_ignore_ascii_case(element.as_bytes()))
}

/// Whether a list with weights accepts `item` (RFC 9110 section 12.4.2); `None` if it does not name it.
pub(super) fn accepts(list: &[u8], item: &str) -> Option<bool> {
    let is_zero = |parameter: &[u8]| matches!(parameter, [b'q' | b'Q', b'=', weight @ ..] if weight.iter().all(|digit| matches!(digit, b'0' | b'.')));
    elements(list).find_map(|element| {
        let mut parts = element.split(|byte| *byte == b';').map(trim);
        parts.next()?.eq_ignore_ascii_case(item.as_bytes()).then(|| !parts.any(is_zero))
    })
}

/// Whether a request accepts HTML by name, as a browser's navigation does, and its request for a script does not.
pub(super) fn accepts_html(head: &[u8]) -> bool {
    values(head, b"accept").any(|list| accepts(list, "text/html") == Some(true))
}

pub(crate) fn append(name: &[u8], value: &[u8], head: &mut Vec<u8>) {
    head.extend_from_slice(name);
    head.extend_from_slice(b": ");
    head.extend_from_slice(value);
    head.extend_from_slice(b"\r\n");
}

/// Removes the lines whose name `removes` selects.
pub(super) fn remove(head: &mut Vec<u8>, removes: impl Fn(&[u8]) -> bool) {
    let (mut start, mut kept) = (0, 0);
    while let Some(length) = memchr::memchr(b'\n', &head[start..]) {
        let line = start..start + length + 1;
        start = line.end;
        if !super::section::field(&head[line.clone()]).is_some_and(|(name, _)| removes(name)) {
            head.copy_within(line.clone(), kept);
            kept += line.len();
        }
    }
    head.truncate(kept);
}

/// Replaces each value of a header for which `change` returns a new one.
pub(super) fn replace(head: &mut Vec<u8>, name: &[u8], mut change: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let range = |value: &[u8]| {
        let start = value.as_ptr().addr() - head.as_ptr().addr();
        start..start + value.len()
    };
    let changes: Vec<(Range<usize>, Vec<u8>)> =
        values(head, name).filter_map(|value| Some((range(value), change(value)?))).collect();
    for (range, value) in changes.into_iter().rev() {
        head.splice(range, trim(&value).iter().copied());
    }
}
