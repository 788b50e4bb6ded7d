//! Writes the page that lists a directory, in pieces.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use jiff::Timestamp;
use percent_encoding::{percent_decode, percent_encode};

use super::IN_NAME;

/// The page differs between clients, so no shared cache may keep it.
pub const HEADERS: &[u8] = b"Content-Type: text/html; charset=utf-8\r\nCache-Control: private, no-cache\r\n";
pub const END: &[u8] = b"</table>\n</html>\n";

/// With fixed columns, a browser shows the first rows before it has the last.
const STYLE: &str = ":root{color-scheme:light dark}\
body{font:16px/1.4 system-ui,sans-serif;max-width:60em;margin:1em auto;padding:0 .75em}\
h1{font-size:1.25em}h1,td{overflow-wrap:anywhere}\
table{width:100%;table-layout:fixed;border-collapse:collapse;font-variant-numeric:tabular-nums}\
th,td{padding:.5em 0;text-align:left;vertical-align:top;border-bottom:1px solid #8884}\
th+th,td+td{font-size:.85em;line-height:1.65;text-align:right}\
th+th{width:5.5em}th+th+th{width:11em}a{display:block;white-space:pre-wrap;text-decoration:none}\
@media(max-width:30em){th+th+th{width:7em}}";

/// A file or a subdirectory.
#[derive(Debug)]
pub struct Entry {
    pub name: OsString,
    /// `None` for a directory.
    pub length: Option<u64>,
    /// Seconds since 1970.
    pub modified: i64,
    /// Its path without links, if it has any: relative within the root, and otherwise absolute.
    pub resolved: Option<PathBuf>,
    /// The further names whose restrictions hold for it, in the same form.
    pub other_names: Vec<PathBuf>,
}

impl Entry {
    /// Appends its URL, relative to that of its directory.
    pub fn write_link(&self, out: &mut Vec<u8>) {
        percent_encode(self.name.as_bytes(), IN_NAME).for_each(|part| out.extend_from_slice(part.as_bytes()));
        self.write_slash(out);
    }

    fn write_slash(&self, out: &mut Vec<u8>) {
        if self.length.is_none() {
            out.push(b'/');
        }
    }

    pub fn write_row(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"<tr><td><a href=\"");
        self.write_link(out);
        out.extend_from_slice(b"\">");
        write_text(self.name.as_bytes(), out);
        self.write_slash(out);
        out.extend_from_slice(b"</a><td>");
        if let Some(length) = self.length {
            write_length(length, out);
        }
        out.extend_from_slice(b"<td>");
        if let Ok(time) = Timestamp::from_second(self.modified) {
            // Writing to memory cannot fail.
            let _ = write!(out, "{}", time.strftime("%Y-%m-%d %H:%M"));
        }
        out.push(b'\n');
    }
}

/// Appends what comes before the rows. `path` is that of the request.
pub fn write_start(path: &[u8], has_parent: bool, out: &mut Vec<u8>) {
    let mut title = b"Index of ".to_vec();
    write_text(&percent_decode(path).collect::<Vec<u8>>(), &mut title);
    let parent: &[u8] = if has_parent { b"<tr><td><a href=\"../\">../</a><td><td>\n" } else { b"" };
    for part in [
        b"<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n".as_slice(),
        b"<meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\n<title>",
        &title,
        b"</title>\n<style>",
        STYLE.as_bytes(),
        b"</style>\n<h1>",
        &title,
        b"</h1>\n<table>\n<tr><th>Name<th>Size<th>Time (UTC)\n",
        parent,
    ] {
        out.extend_from_slice(part);
    }
}

fn write_text(text: &[u8], out: &mut Vec<u8>) {
    for character in String::from_utf8_lossy(text).chars() {
        // A change of the writing direction can make `exe` look like another extension.
        let is_invisible =
            character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            '&' => out.extend_from_slice(b"&amp;"),
            '<' => out.extend_from_slice(b"&lt;"),
            '>' => out.extend_from_slice(b"&gt;"),
            _ if is_invisible => out.extend_from_slice("\u{fffd}".as_bytes()),
            _ => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

fn write_length(length: u64, out: &mut Vec<u8>) {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    // Writing to memory cannot fail.
    let _ = match units.into_iter().find(|(_, bytes)| length >= *bytes) {
        Some((unit, bytes)) => write!(out, "{:.1} {unit}", length as f64 / bytes as f64),
        None => write!(out, "{length} B"),
    };
}
