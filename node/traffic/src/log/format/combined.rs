//! The combined format of web servers.

use std::io::Write;

use super::{Line, date, escaped, header_values};
use crate::ending::By;

pub(super) fn line(line: &Line<'_>, out: &mut Vec<u8>) {
    let record = line.record;
    let _ = match record.client.ip().to_canonical() {
        ip if ip.is_unspecified() => write!(out, "- "),
        ip => write!(out, "{ip} "),
    };
    line.write_login("\\x", out);
    out.extend_from_slice(b" [");
    date::write(date::COMBINED, line.begun, out);
    out.extend_from_slice(b"] ");
    write_quoted(line.client_text.request, out);
    let status = match (record.status, record.end.by) {
        // There was no response. Parsers want a number; these are the ones that web servers use.
        (0, By::Client | By::ClientTimeout) => 499,
        (0, _) => 502,
        (status, _) => status,
    };
    let _ = write!(out, " {status} {} ", record.to_client);
    write_quoted(line.client_text.referer, out);
    out.push(b' ');
    write_quoted(line.client_text.agent, out);
    for (_, value) in line.headers().into_iter().flat_map(header_values) {
        out.push(b' ');
        write_quoted(value, out);
    }
}

fn write_quoted(word: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    escaped(if word.is_empty() { b"-" } else { word }, b"\"\\", "\\x", out);
    out.push(b'"');
}
