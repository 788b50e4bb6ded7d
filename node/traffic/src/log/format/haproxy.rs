//! HAProxy's `tcplog` and `httplog` (sections 8.2.2 and 8.2.3 of its manual).

use std::io::Write;
use std::time::Duration;

use super::{Line, date, escaped, header_values};
use crate::ending::Phase;
use crate::log::record::Kind;

/// Milliseconds; -1 for a step that was not reached.
struct Ms(Option<Duration>);

impl std::fmt::Display for Ms {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(span) => span.as_millis().fmt(out),
            None => out.write_str("-1"),
        }
    }
}

pub(super) fn line(line: &Line<'_>, out: &mut Vec<u8>) {
    let Line { service, record, load, .. } = line;
    let client = record.client;
    let is_http = service.http.is_some();
    let _ = match client.ip().to_canonical() {
        ip if ip.is_unspecified() => write!(out, "unix:1 ["),
        ip => write!(out, "{ip}:{} [", client.port()),
    };
    date::write(date::HAPROXY, line.begun, out);
    let mark = if line.has_tls() { "~" } else { "" };
    let server = line.server();
    let _ = write!(out, "] {}{mark} {}/", service.name, line.upstream.name);
    out.extend_from_slice(server.map_or("<NOSRV>", |server| &server.name).as_bytes());
    let (spans, all) = (record.spans, record.lasted().as_millis());
    let (queue, connect) = match record.kind {
        // The kernel does not time these steps, and parsers take -1 for a failure.
        Kind::Forwarded { .. } => {
            (Ms(Some(Duration::ZERO)), Ms((record.end.phase != Phase::Connect).then_some(Duration::ZERO)))
        }
        _ => (Ms(spans.queue), Ms(spans.connect)),
    };
    let [by, phase] = record.end.codes().map(char::from);
    if is_http {
        let _ = write!(out, " {}/{queue}/{connect}/{}/{all} ", Ms(spans.request), Ms(spans.response));
        let _ = match record.status {
            0 => write!(out, "-1"),
            status => write!(out, "{status}"),
        };
        let _ = write!(out, " {} ", record.to_client);
        // These are the fields of HAProxy's captured cookies.
        line.write_login("#", out);
        let _ = write!(out, " {by}{phase}--");
    } else {
        let _ = write!(out, " {queue}/{connect}/{all} {} {by}{phase}", record.to_client);
    }
    // The logged connection has ended, but counts too. A logged request leaves its connection open, so that
    // is counted already.
    let own = u64::from(record.kind != Kind::Request);
    let at_server = server.map_or(0, |server| u64::from(server.state.connections()) + own);
    let of_service = (load.service + own).max(at_server);
    let _ = write!(
        out,
        " {}/{of_service}/{of_service}/{at_server}/{} 0/{}",
        (load.node + own).max(of_service),
        record.retries,
        load.waiting
    );
    if is_http {
        for headers in line.headers().into_iter().filter(|(names, _)| !names.is_empty()) {
            for (n, (_, value)) in header_values(headers).enumerate() {
                out.extend_from_slice(if n == 0 { b" {" } else { b"|" });
                escaped(value, b"\"#{|}", "#", out);
            }
            out.push(b'}');
        }
        out.extend_from_slice(b" \"");
        match line.client_text.request {
            b"" => out.extend_from_slice(b"<BADREQ>"),
            request => escaped(request, b"\"#", "#", out),
        }
        out.push(b'"');
    }
}
