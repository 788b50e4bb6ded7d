//! The times of a request, and its record in the access log.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;

use cygnet_base::time::Time;

use super::client::ClientFacts;
use super::handle::{Owner, Version};
use crate::ending::End;
use crate::http::message::fields;
use crate::http::rules::{History, Login};
use crate::http::{LOGGED_VALUE_MAX, logged_values};
use crate::log::{ClientText, Kind, Record, Spans};
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::proxy::worker_local::WorkerLocal;

#[derive(Default)]
pub(super) struct Trace {
    /// The first byte of the request.
    pub(super) begun: Time,
    /// The end of its head.
    pub(super) parsed: Time,
    pub(super) selected: Option<Time>,
    /// When the last attempt got its connection.
    pub(super) connected: Option<Time>,
    /// The head of the server's response.
    pub(super) responded: Option<Time>,
    /// The position of the last attempt's server.
    pub(super) server: Option<u32>,
    pub(super) retries: u16,
    pub(super) end: Option<End>,
}

/// A request that has ended.
pub(super) struct Finished<'a> {
    pub(super) owner: Owner,
    pub(super) peer: SocketAddr,
    pub(super) history: &'a History,
    /// The service whose log gets the line.
    pub(super) logged_by: &'a Arc<ServicePlan>,
    /// The service whose servers got the request.
    pub(super) service: &'a Arc<ServicePlan>,
    /// The head as the client has sent it; empty if it was refused.
    pub(super) head: &'a [u8],
    pub(super) response_headers: &'a [u8],
    pub(super) status: u16,
    pub(super) outcome: Outcome,
    pub(super) from_client: u64,
    pub(super) to_client: u64,
}

impl Trace {
    /// Queues the record. `text` is scratch space.
    pub(super) fn log(
        &self,
        finished: &Finished<'_>,
        client: &impl ClientFacts,
        text: &mut Vec<u8>,
        local: &mut WorkerLocal,
    ) {
        let (tls, tls_name) = client.tls_version_and_name();
        let between = |earlier: Option<Time>, later: Option<Time>| Some(later?.since(earlier?));
        let record = Record {
            kind: Kind::Request,
            id: finished.owner.connection.name(local.worker.index),
            client: finished.peer,
            begun: self.begun,
            ended: local.now,
            spans: Spans {
                request: (!finished.head.is_empty()).then(|| self.parsed.since(self.begun)),
                queue: between(Some(self.parsed), self.selected),
                connect: between(self.selected, self.connected),
                response: between(self.connected, self.responded),
            },
            server: self.server,
            retries: self.retries,
            to_client: finished.to_client,
            from_client: finished.from_client,
            end: self.end.unwrap_or(End::NORMAL),
            outcome: Some(finished.outcome),
            status: finished.status,
            tls,
        };
        let [line, host, referer, agent] = logged_values(finished.head);
        text.clear();
        // The heads of all versions have the form of HTTP/1.1.
        match (finished.owner.version, line.strip_suffix(b"1.1")) {
            (version @ (Version::Http2 | Version::Http3), Some(start)) => {
                text.extend_from_slice(start);
                text.extend_from_slice(if version == Version::Http2 { b"2.0" } else { b"3.0" });
            }
            (Version::Http1, _) | (_, None) => text.extend_from_slice(line),
        }
        let line_length = text.len();
        if let Some(http) = &finished.logged_by.settings.http {
            capture(&http.log_request_headers, finished.head.get(line.len() + 2..).unwrap_or_default(), text);
        }
        let id_start = text.len();
        if let Some(id) = finished.history.id.get() {
            // Writing to memory cannot fail.
            let _ = write!(text, "{id:032x}");
        }
        let user_start = text.len();
        let login = Login::of(finished.history, finished.head, text);
        let (text, user) = text.split_at(user_start);
        let (text, request_id) = text.split_at(id_start);
        let (request, request_headers) = text.split_at(line_length);
        let client_text = ClientText {
            tls_name: tls_name.as_bytes(),
            request,
            host,
            referer,
            agent,
            request_id,
            user,
            login,
            request_headers,
            response_headers: finished.response_headers,
            tls_error: b"",
        };
        local.log.queue.push_routed(finished.logged_by, finished.service, &record, &client_text);
    }
}

/// Appends the value of each named header, as a line. A missing header gives an empty line, and a repeated one a list.
pub(super) fn capture(names: &[String], lines: &[u8], out: &mut Vec<u8>) {
    for name in names {
        let start = out.len();
        for field in fields(lines).filter(|field| field.is(name)) {
            if out.len() > start {
                out.extend_from_slice(b", ");
            }
            out.extend_from_slice(&field.value[..field.value.len().min(LOGGED_VALUE_MAX)]);
            out.truncate(start + LOGGED_VALUE_MAX);
        }
        out.push(b'\n');
    }
}
