//! The JSON log format: one ASCII object on each line.

use std::io::Write;
use std::time::Duration;

use cygnet_config::model::Transport;

use super::{Line, date, header_values};
use crate::ending::End;
use crate::log::record::Kind;

pub(super) fn line(line: &Line<'_>, out: &mut Vec<u8>) {
    let Line { service, record, client_text, .. } = line;
    out.extend_from_slice(b"{\"time\":\"");
    date::write(date::RFC_3339, line.begun, out);
    let _ = write!(out, "\",\"service\":\"{}\"", service.name);
    if !matches!(record.kind, Kind::Flow { .. }) {
        let _ = write!(out, ",\"id\":\"{:x}\"", record.id);
    }
    let ip = record.client.ip().to_canonical();
    let _ = match ip.is_unspecified() {
        true => write!(out, ",\"client\":\"unix\""),
        false => write!(out, ",\"client\":\"{ip}\",\"client_port\":{}", record.client.port()),
    };
    // The filter for fail2ban relies on no text from the client standing before this key.
    if let Some(login) = client_text.login {
        write_string("login", login.as_str().as_bytes(), out);
    }
    write_string("user", client_text.user, out);
    if line.upstream.name != service.name {
        write_string("upstream_service", line.upstream.name.as_bytes(), out);
    }
    if let Some(server) = line.server() {
        write_string("server", server.name.as_bytes(), out);
        write_string("server_address", server.address.to_string().as_bytes(), out);
    }
    let spans = record.spans;
    write_span("request_ms", spans.request, out);
    write_span("queue_ms", spans.queue, out);
    write_span("connect_ms", spans.connect, out);
    write_span("first_byte_ms", spans.response, out);
    write_span("total_ms", Some(record.lasted()), out);
    let is_forwarded = matches!(record.kind, Kind::Forwarded { .. });
    let [by, phase] = record.end.codes().map(char::from);
    let _ = write!(
        out,
        ",\"bytes_in\":{},\"bytes_out\":{},\"end\":\"{}\",\"state\":\"{by}{phase}\"",
        record.from_client,
        record.to_client,
        if is_forwarded && record.end == End::RESET { "reset" } else { record.end.by.word() }
    );
    if let Some(outcome) = record.outcome {
        for part in [",\"outcome\":\"", outcome.class().as_str(), "\",\"cause\":\"", outcome.cause(), "\""] {
            out.extend_from_slice(part.as_bytes());
        }
    }
    if record.retries > 0 {
        let _ = write!(out, ",\"retries\":{}", record.retries);
    }
    if let Kind::Forwarded { taken_over, .. } = record.kind {
        let _ = write!(out, ",\"forward\":\"kernel\",\"taken_over\":{taken_over}");
    }
    if service.settings.transport == Transport::Udp {
        out.extend_from_slice(b",\"transport\":\"udp\"");
    }
    write_string("tls", record.tls.as_bytes(), out);
    write_string("tls_name", client_text.tls_name, out);
    write_string("tls_error", client_text.tls_error, out);
    if service.http.is_some() {
        write_request(client_text.request, out);
        if record.status > 0 {
            let _ = write!(out, ",\"status\":{}", record.status);
        }
        write_string("request_id", client_text.request_id, out);
        write_string("host", client_text.host, out);
        write_string("referer", client_text.referer, out);
        write_string("user_agent", client_text.agent, out);
        for (key, headers) in ["request_headers", "response_headers"].into_iter().zip(line.headers()) {
            write_object(key, header_values(headers), out);
        }
    }
    out.push(b'}');
}

fn write_request(line: &[u8], out: &mut Vec<u8>) {
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    for key in ["method", "path", "protocol"] {
        write_string(key, parts.next().unwrap_or_default(), out);
    }
}

/// Appends a key with an object of the headers that have a value, unless none has one.
fn write_object<'a>(key: &str, headers: impl Iterator<Item = (&'a String, &'a [u8])>, out: &mut Vec<u8>) {
    let start = out.len();
    headers.for_each(|(name, value)| write_string(name, value, out));
    if out.len() > start {
        // The opening replaces the comma before the first header.
        out.splice(start..=start, [b",\"", key.as_bytes(), b"\":{"].into_iter().flatten().copied());
        out.push(b'}');
    }
}

fn write_span(key: &str, span: Option<Duration>, out: &mut Vec<u8>) {
    if let Some(span) = span {
        let _ = write!(out, ",\"{key}\":{}.{:03}", span.as_millis(), span.subsec_micros() % 1000);
    }
}

/// Appends a key with a string value, unless the value is empty. Invalid UTF-8 becomes U+FFFD.
fn write_string(key: &str, value: &[u8], out: &mut Vec<u8>) {
    if value.is_empty() {
        return;
    }
    let _ = write!(out, ",\"{key}\":\"");
    for chunk in value.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend_from_slice(&[b'\\', c as u8]),
                ' '..='~' => out.push(c as u8),
                _ => c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| {
                    let _ = write!(out, "\\u{unit:04x}");
                }),
            }
        }
        if !chunk.invalid().is_empty() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
    out.push(b'"');
}
