//! Turns the head of a script into one of HTTP/1.1 (RFC 3875 section 6).
//!
//! php-fpm passes on whatever a script gives to `header()`, and the script has done its work by then. So a line that cannot be
//! a header is dropped, unless the response would mean something else without it.

use crate::http::message::FileHeader;
use crate::http::section::{field, has_control};
use crate::http::{lines, write_date};

/// The most bytes of a dropped line that are kept for the log.
const SHOWN_MAX: usize = 200;

/// The malformed lines of a head.
#[derive(Debug, PartialEq, Eq)]
pub struct DroppedLines {
    /// The beginning of the first one.
    pub first: Vec<u8>,
    pub count: usize,
}

/// Returns the head for the parser of HTTP, or why there is none.
pub(super) fn to_http(
    script: &[u8],
    date: u32,
    dropped: &mut Option<DroppedLines>,
) -> Result<Vec<u8>, &'static str> {
    let mut headers = Vec::with_capacity(script.len());
    let mut has_header = false;
    for whole in script.split_inclusive(|byte| *byte == b'\n') {
        let line = whole.strip_suffix(b"\r\n").or(whole.strip_suffix(b"\n")).unwrap_or(whole);
        if line.is_empty() {
            break;
        }
        match treatment(line) {
            Treatment::Keep => {
                has_header = true;
                headers.extend_from_slice(whole);
            }
            Treatment::Consume => has_header = true,
            Treatment::Drop => {
                let first = || line[..line.len().min(SHOWN_MAX)].to_vec();
                dropped.get_or_insert_with(|| DroppedLines { first: first(), count: 0 }).count += 1;
            }
        }
    }
    // Such lines are the first paragraph of a body.
    if dropped.is_some() && !has_header {
        return Err("the script sends no headers");
    }
    let status: &[u8] = match lines::value(script, "status") {
        Some(value) => final_status(value).ok_or("the script sends an invalid status")?,
        None if lines::value(script, "location").is_some() => b"302 Found",
        None => b"200 OK",
    };
    let mut head = Vec::with_capacity(headers.len() + 128);
    head.extend_from_slice(b"HTTP/1.1 ");
    head.extend_from_slice(status);
    head.extend_from_slice(b"\r\n");
    if lines::value(&headers, "date").is_none() {
        write_date(date, &mut head);
    }
    head.extend_from_slice(&headers);
    head.extend_from_slice(b"\r\n");
    Ok(head)
}

enum Treatment {
    Keep,
    /// The line is valid, but not for the client.
    Consume,
    Drop,
}

fn treatment(line: &[u8]) -> Treatment {
    let Some((name, value)) = field(line) else { return Treatment::Drop };
    let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
    // The records frame the body. A script that copies another server's headers still sends plain data.
    if is("status") || is("transfer-encoding") {
        return Treatment::Consume;
    }
    // PHP sends an empty length when `filesize()` fails. Any other invalid one is left to the parser, which refuses it.
    if is("content-length") {
        return if value.is_empty() { Treatment::Drop } else { Treatment::Keep };
    }
    if has_control(line) && !FileHeader::has_name(name) { Treatment::Drop } else { Treatment::Keep }
}

/// The code from 200 on that a value of `Status` begins with, and its reason phrase if that is well-formed.
fn final_status(value: &[u8]) -> Option<&[u8]> {
    match value {
        [b'2'..=b'9', b'0'..=b'9', b'0'..=b'9', b' ', reason @ ..] if !has_control(reason) => Some(value),
        [b'2'..=b'9', b'0'..=b'9', b'0'..=b'9', ..] => Some(&value[..3]),
        _ => None,
    }
}
