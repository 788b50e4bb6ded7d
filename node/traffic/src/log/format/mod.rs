//! The line formats. Text from clients is escaped: no format lets a line break or a terminal escape sequence
//! through.

mod combined;
mod haproxy;
mod json;

use std::io::Write;

use cygnet_config::model::LogFormat;

use super::date;
use super::record::{ClientText, Record};
use crate::http::rules::Login;
use crate::plan::{ServerPlan, ServicePlan};

/// Connection counts at the time of a log line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The connections through this node.
    pub(super) node: u64,
    /// Connections of the service, including those in the queue.
    pub(super) service: u64,
    /// Clients in the service's queue.
    pub(super) waiting: u64,
}

/// The data for one log line.
pub(super) struct Line<'a> {
    pub(super) service: &'a ServicePlan,
    /// The service of the record's server: the same, or the one that a rule has sent the request to.
    pub(super) upstream: &'a ServicePlan,
    pub(super) record: &'a Record,
    pub(super) client_text: ClientText<'a>,
    pub(super) load: Load,
    /// The start of the connection or request, in milliseconds of Unix time.
    pub(super) begun: u64,
}

impl<'a> Line<'a> {
    fn server(&self) -> Option<&ServerPlan> {
        self.upstream.servers.get(self.record.server? as usize)
    }

    /// The names of the chosen request headers and response headers, each with the lines of their values.
    fn headers(&self) -> [(&'a [String], &'a [u8]); 2] {
        let http = self.service.settings.http.as_ref();
        [
            (http.map_or(&[][..], |http| &http.log_request_headers), self.client_text.request_headers),
            (http.map_or(&[][..], |http| &http.log_response_headers), self.client_text.response_headers),
        ]
    }

    fn has_tls(&self) -> bool {
        !self.record.tls.is_empty()
    }

    /// Writes two words for the formats without keys: the mark of a wrong password, and the user. A dash stands for none.
    ///
    /// The user has no space or bracket, so a parser cannot take a part of it for another field or for the time.
    fn write_login(&self, escape: &str, out: &mut Vec<u8>) {
        let ClientText { user, login, .. } = self.client_text;
        let mark = if login == Some(Login::WrongPassword) { Login::WrongPassword.as_str() } else { "-" };
        out.extend_from_slice(mark.as_bytes());
        out.push(b' ');
        escaped(if user.is_empty() { b"-" } else { user }, b" \"#[\\]{}", escape, out);
    }

    /// Writes the line, without the newline.
    pub(super) fn write(&self, format: LogFormat, out: &mut Vec<u8>) {
        match format {
            LogFormat::Json => json::line(self, out),
            LogFormat::Haproxy => haproxy::line(self, out),
            LogFormat::Combined => combined::line(self, out),
        }
    }
}

/// Each of the chosen headers with its value, which is empty if the message had none.
fn header_values<'a>(
    (names, lines): (&'a [String], &'a [u8]),
) -> impl Iterator<Item = (&'a String, &'a [u8])> {
    names.iter().zip(lines.split(|byte| *byte == b'\n').chain(std::iter::repeat(&[][..])))
}

/// Writes that `count` lines are missing here.
pub(super) fn missing(format: LogFormat, (service, count): (&str, u64), now: u64, out: &mut Vec<u8>) {
    // Writing to memory cannot fail.
    if format == LogFormat::Json {
        out.extend_from_slice(b"{\"time\":\"");
        date::write(date::RFC_3339, now, out);
        let _ = write!(out, "\",\"service\":\"{service}\",\"lines_lost\":{count}}}");
    } else {
        let _ = write!(out, "service {service}: {count} lines of the log are missing here");
    }
}

/// The name of the program before a line in syslog's form. Parsers of HAProxy's lines look for its name.
pub(super) fn program(format: LogFormat) -> &'static str {
    if format == LogFormat::Haproxy { "haproxy" } else { "cygnet" }
}

/// Writes bytes that are no printable ASCII, and those of `special`, as `mark` and two hexadecimal digits.
fn escaped(bytes: &[u8], special: &[u8], mark: &str, out: &mut Vec<u8>) {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !special.contains(byte);
    let mut rest = bytes;
    while let Some(at) = rest.iter().position(|byte| !is_plain(byte)) {
        out.extend_from_slice(&rest[..at]);
        let _ = write!(out, "{mark}{:02X}", rest[at]);
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}
