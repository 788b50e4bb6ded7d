//! The data about requests and their responses that the access log needs: request line, headers, status,
//! sizes and times.

use std::collections::VecDeque;

use cygnet_base::time::Time;

use super::section::field;

/// The most pending requests of a connection that can be logged.
const WAITING_MAX: usize = 256;
/// Longer values from clients are truncated in the log, in bytes.
pub const LOGGED_VALUE_MAX: usize = 1024;
/// The most text that is kept for all pending requests, in bytes.
const TEXT_MAX: usize = 64 * 1024;
/// How much memory a connection may leave to the next one, bytes.
const TEXT_KEPT: usize = 4 * 1024;

/// A request, and the part of its response that has arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exchange {
    /// When the first byte of the request arrived.
    pub begun: Time,
    /// When the head of the request was complete.
    pub request_head: Time,
    /// When the head of the response was complete.
    pub response_head: Option<Time>,
    /// When the response was complete.
    pub ended: Time,
    /// The response's status, or 0 if there was no response.
    pub status: u16,
    /// Bytes, with the heads.
    pub to_client: u64,
    pub from_client: u64,
    /// The offset of the logged values in the text, and their lengths.
    start: u32,
    lengths: [u16; 4],
}

/// The exchanges of a connection.
#[derive(Debug, Default)]
pub struct Exchanges {
    now: Time,
    begun: Option<Time>,
    waiting: VecDeque<Exchange>,
    done: VecDeque<Exchange>,
    text: Vec<u8>,
    /// How many did not fit.
    missed: u64,
}

impl Exchanges {
    /// Sets the timestamp for the following events.
    pub fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    /// Records the arrival of a request's first byte.
    pub(super) fn on_request_start(&mut self) {
        self.begun.get_or_insert(self.now);
    }

    /// A request is complete. `head`: from its first line on.
    pub fn on_request_head(&mut self, head: &[u8]) {
        let begun = self.begun.take().unwrap_or(self.now);
        if self.waiting.is_empty() && self.done.is_empty() {
            self.text.clear();
        }
        if self.waiting.len() + self.done.len() >= WAITING_MAX || self.text.len() > TEXT_MAX {
            self.missed += 1;
            return;
        }
        let start = self.text.len() as u32;
        let lengths = logged_values(head).map(|value| {
            let value = &value[..value.len().min(LOGGED_VALUE_MAX)];
            self.text.extend_from_slice(value);
            value.len() as u16
        });
        self.waiting.push_back(Exchange {
            begun,
            request_head: self.now,
            start,
            lengths,
            ..Exchange::default()
        });
    }

    /// Bytes of the latest request were passed on.
    pub(super) fn on_request_bytes(&mut self, bytes: usize) {
        if let Some(exchange) = self.waiting.back_mut() {
            exchange.from_client += bytes as u64;
        }
    }

    /// The next response has a head.
    pub fn on_response_head(&mut self, status: u16) {
        if let Some(exchange) = self.waiting.front_mut() {
            (exchange.response_head, exchange.status) = (Some(self.now), status);
        }
    }

    /// Counts bytes of the response that were passed on.
    pub fn on_response_bytes(&mut self, bytes: usize) {
        if let Some(exchange) = self.waiting.front_mut() {
            exchange.to_client += bytes as u64;
        }
    }

    /// Records that the oldest pending response is complete.
    pub fn on_response_end(&mut self) {
        if let Some(exchange) = self.waiting.pop_front() {
            self.done.push_back(Exchange { ended: self.now, ..exchange });
        }
    }

    /// Removes the next exchange that is complete.
    pub fn next_done(&mut self) -> Option<Exchange> {
        self.done.pop_front()
    }

    /// Removes the next exchange that will not be completed, because its connection has ended.
    pub fn next_aborted(&mut self) -> Option<Exchange> {
        self.begun = None;
        self.waiting.pop_front().map(|exchange| Exchange { ended: self.now, ..exchange })
    }

    /// Whether there are requests without a complete response.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns how many requests could not be recorded since the last call.
    pub fn missed(&mut self) -> u64 {
        std::mem::take(&mut self.missed)
    }

    /// The first line of the request, `Host`, `Referer` and `User-Agent`; empty where there was none.
    #[must_use]
    pub fn logged_values(&self, exchange: &Exchange) -> [&[u8]; 4] {
        let mut at = exchange.start as usize;
        exchange.lengths.map(|length| {
            let start = at;
            at += usize::from(length);
            self.text.get(start..at).unwrap_or_default()
        })
    }

    /// Resets the list for reuse by another connection.
    pub fn clear(&mut self) {
        (self.begun, self.missed) = (None, 0);
        self.waiting.clear();
        self.done.clear();
        self.text.clear();
        self.text.shrink_to(TEXT_KEPT);
    }
}

/// The first line of a request's head, `Host`, `Referer` and `User-Agent`; empty where there is none.
#[must_use]
pub fn logged_values(head: &[u8]) -> [&[u8]; 4] {
    let head = head.trim_ascii_start();
    let mut lines = head.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let mut found = [lines.next().unwrap_or_default(), b"", b"", b""];
    for line in lines {
        // Few lines begin with one of these letters.
        let index = match line.first() {
            Some(b'h' | b'H') => 1,
            Some(b'r' | b'R') => 2,
            Some(b'u' | b'U') => 3,
            _ => continue,
        };
        let name = [b"".as_slice(), b"host", b"referer", b"user-agent"][index];
        if let Some((given, value)) = field(line)
            && given.eq_ignore_ascii_case(name)
        {
            found[index] = value;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_headers_are_found_in_any_case_and_long_values_are_truncated() {
        let mut exchanges = Exchanges::default();
        exchanges.set_time(Time(5));
        exchanges.on_request_start();
        exchanges.set_time(Time(7));
        let long = "x".repeat(5000);
        exchanges.on_request_head(
            format!("GET / HTTP/1.1\r\nHOST: a.example\r\nreferer:{long}\r\nUser-Agent: b c\r\n\r\n")
                .as_bytes(),
        );
        exchanges.on_request_bytes(80);
        exchanges.on_response_head(204);
        exchanges.on_response_bytes(30);
        exchanges.set_time(Time(9));
        exchanges.on_response_end();
        let exchange = exchanges.next_done().unwrap();
        assert_eq!(
            (exchange.begun, exchange.request_head, exchange.response_head),
            (Time(5), Time(7), Some(Time(7)))
        );
        assert_eq!((exchange.status, exchange.from_client, exchange.to_client), (204, 80, 30));
        assert_eq!(exchange.ended, Time(9));
        let [line, host, referer, agent] = exchanges.logged_values(&exchange);
        assert_eq!(
            (line, host, agent),
            (b"GET / HTTP/1.1".as_slice(), b"a.example".as_slice(), b"b c".as_slice())
        );
        assert_eq!(referer.len(), LOGGED_VALUE_MAX);
        assert_eq!((exchanges.next_done(), exchanges.next_aborted(), exchanges.missed()), (None, None, 0));
    }

    #[test]
    fn endless_pipelining_takes_bounded_memory_and_the_excess_is_counted() {
        let mut exchanges = Exchanges::default();
        (0..100_000).for_each(|_| exchanges.on_request_head(b"GET / HTTP/1.1\r\n\r\n"));
        assert_eq!(exchanges.missed(), 100_000 - WAITING_MAX as u64);
        assert_eq!(std::iter::from_fn(|| exchanges.next_aborted()).count(), WAITING_MAX);
        let head = [b"GET /".as_slice(), &[b'x'; 2000]].concat();
        (0..1000).for_each(|_| exchanges.on_request_head(&head));
        assert!(exchanges.text.len() <= TEXT_MAX + 4 * LOGGED_VALUE_MAX);
        exchanges.clear();
        assert!(exchanges.text.capacity() <= TEXT_KEPT);
    }
}
