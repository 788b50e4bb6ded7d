//! Evaluates the conditions and the range of a request for a file (RFC 9110 sections 13 and 14).

use std::borrow::Cow;
use std::io::Write;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::HttpDate;

use super::Precompressed;
use crate::http::lines;
use crate::http::section::{elements, trim};

/// A file that was found for a request.
#[derive(Clone, Debug, Default)]
pub struct Representation {
    pub length: u64,
    /// Seconds since 1970.
    pub modified: u32,
    /// Tells apart the versions of a page that have the same time and length, as those of reproducible builds do.
    pub checksum: Option<u32>,
    pub media_type: Cow<'static, str>,
    /// Whether the type gets `charset=utf-8`.
    pub is_utf8: bool,
    pub stored: Option<Precompressed>,
    /// Whether the file exists in several codings.
    pub has_variants: bool,
    /// Whether this is the file that `fallback` names, whatever path has led to it.
    pub is_fallback: bool,
    pub depends_on_accept: bool,
}

/// The status of a response, and the part of the file that is its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selected {
    pub status: u16,
    pub bytes: Range<u64>,
}

impl Representation {
    /// Appends the header lines for the request with this `head`, except `Date` and `Content-Length`.
    pub fn respond(&self, head: &[u8], now: u32, out: &mut Vec<u8>) -> Selected {
        // Unlike the inode, time and size are the same on all nodes.
        let extension = self.stored.map_or("", |stored| stored.extension);
        let mut tag = Vec::with_capacity(48);
        // Writing to memory cannot fail.
        let _ = match self.checksum {
            Some(sum) => write!(tag, "\"{:x}-{:x}-{sum:x}{extension}\"", self.modified, self.length),
            None => write!(tag, "\"{:x}-{:x}{extension}\"", self.modified, self.length),
        };
        let selected = self.select(head, &tag);
        let Selected { status, bytes } = &selected;
        let _ = match status {
            206 => write!(out, "Content-Range: bytes {}-{}/{}\r\n", bytes.start, bytes.end - 1, self.length),
            416 => write!(out, "Content-Range: bytes */{}\r\n", self.length),
            _ => Ok(()),
        };
        if *status < 300 {
            let charset = if self.is_utf8 { "; charset=utf-8" } else { "" };
            let _ = write!(out, "Content-Type: {}{charset}\r\n", self.media_type);
            let _ =
                write!(out, "Last-Modified: {}\r\nAccept-Ranges: bytes\r\n", date(self.modified.min(now)));
            if let Some(stored) = self.stored {
                lines::append(b"Content-Encoding", stored.coding.as_bytes(), out);
            }
        }
        if *status < 400 {
            lines::append(b"ETag", &tag, out);
        }
        if self.has_variants {
            out.extend_from_slice(b"Vary: Accept-Encoding\r\n");
        }
        if self.depends_on_accept {
            out.extend_from_slice(b"Vary: Accept\r\n");
        }
        if self.is_fallback {
            out.extend_from_slice(b"Cache-Control: no-cache\r\n");
        }
        selected
    }

    /// Follows the order of RFC 9110 section 13.2.2. Only an equal date counts as unmodified, because a rollback
    /// restores an older file.
    fn select(&self, head: &[u8], tag: &[u8]) -> Selected {
        let whole = Selected { status: 200, bytes: 0..self.length };
        if !lines::any_begins_with(head, &["if-", "range:"]) {
            return whole;
        }
        let modified = date(self.modified);
        let date_in = |name| lines::value(head, name).and_then(parse_date);
        let lists_tag = |name: &[u8], allows_weak: bool| {
            let mut tags = lines::values(head, name).flat_map(elements).peekable();
            tags.peek()?;
            Some(tags.any(|one| {
                one == b"*" || one == tag || (allows_weak && one.strip_prefix(b"W/") == Some(tag))
            }))
        };
        let is_expected =
            lists_tag(b"if-match", false).or_else(|| Some(modified == date_in("if-unmodified-since")?));
        if is_expected == Some(false) {
            return Selected { status: 412, bytes: 0..0 };
        }
        let is_known =
            lists_tag(b"if-none-match", true).or_else(|| Some(modified == date_in("if-modified-since")?));
        if is_known == Some(true) {
            return Selected { status: 304, bytes: 0..0 };
        }
        let is_same = |validator: &[u8]| validator == tag || parse_date(validator) == Some(modified);
        let range = lines::value(head, "range").filter(|_| {
            head.starts_with(b"GET ") && self.length > 0 && lines::value(head, "if-range").is_none_or(is_same)
        });
        match range.and_then(|range| parse_range(range, self.length)) {
            None => whole,
            Some(bytes) if bytes.is_empty() => Selected { status: 416, bytes: 0..0 },
            Some(bytes) => Selected { status: 206, bytes },
        }
    }
}

fn date(unix: u32) -> HttpDate {
    (UNIX_EPOCH + Duration::from_secs(unix.into())).into()
}

fn parse_date(value: &[u8]) -> Option<HttpDate> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// The bytes of a single range, which are none if it is unsatisfiable. `None` for any other value.
fn parse_range(value: &[u8], length: u64) -> Option<Range<u64>> {
    let (_, range) =
        value.split_at_checked("bytes=".len()).filter(|(unit, _)| unit.eq_ignore_ascii_case(b"bytes="))?;
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(u64::MAX))
    };
    match str::from_utf8(trim(range)).ok()?.split_once('-')? {
        ("", suffix) => Some(length.saturating_sub(number(suffix)?)..length),
        (first, "") => Some(number(first)?..length),
        (first, last) => Some(number(first)?..number(last)?.saturating_add(1).min(length)),
    }
}
