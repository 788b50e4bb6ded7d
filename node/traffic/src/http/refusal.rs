//! Why a message is refused, and the response that the client gets.

use super::date::write_date;

/// An error in a message: its HTTP status, and the reason as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub status: u16,
    pub reason: &'static str,
}

pub const HEAD_TIMEOUT: Fault = Fault { status: 408, reason: "the request's headers did not arrive in time" };
pub const NO_SERVER: Fault = Fault { status: 503, reason: "no server is available at this moment" };
/// The memory for long heads is used up.
pub const NO_ROOM_FOR_HEAD: Fault =
    Fault { status: 503, reason: "too many requests with large headers are in progress; try again" };

/// A request that cannot be understood, or that different readers could understand differently.
pub(super) const fn bad(reason: &'static str) -> Fault {
    Fault { status: 400, reason }
}

/// A response of the server that cannot be passed on.
pub(super) const fn bad_response(reason: &'static str) -> Fault {
    Fault { status: 502, reason }
}

/// The end of a connection: nothing of this message is passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// 400, 408, 421, 431, 501, 502, 503 or 505.
    pub status: u16,
    /// The reason for the log.
    pub reason: &'static str,
    /// The response for the client, to be written before both connections are closed. Empty if the client has
    /// already got a part of another response: then the connection is just closed.
    pub response: Vec<u8>,
}

impl Refusal {
    /// Includes a response if the client can still get one.
    #[must_use]
    pub fn new(fault: Fault, can_respond: bool) -> Self {
        let response = if can_respond { response(fault, None) } else { Vec::new() };
        Self { status: fault.status, reason: fault.reason, response }
    }

    /// Adds `Date` to the response. `unix`: seconds since 1970.
    #[must_use]
    pub fn dated(mut self, unix: u32) -> Self {
        if !self.response.is_empty() {
            self.response = response(Fault { status: self.status, reason: self.reason }, Some(unix));
        }
        self
    }
}

fn response(Fault { status, reason }: Fault, unix: Option<u32>) -> Vec<u8> {
    let phrase = match status {
        408 => "Request Timeout",
        421 => "Misdirected Request",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        505 => "HTTP Version Not Supported",
        _ => "Bad Request",
    };
    let length = reason.len() + 1;
    let mut out = format!("HTTP/1.1 {status} {phrase}\r\nConnection: close\r\n").into_bytes();
    if let Some(unix) = unix {
        write_date(unix, &mut out);
    }
    out.extend(format!("Content-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{reason}\n").bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_reason_and_closes_the_connection() {
        let refusal = Refusal::new(bad("no reason"), true);
        let text = String::from_utf8(refusal.response).expect("text");
        assert!(text.starts_with("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n"), "{text}");
        assert!(text.ends_with("Content-Length: 10\r\n\r\nno reason\n"), "{text}");
        let dated =
            String::from_utf8(Refusal::new(bad("no reason"), true).dated(86_401).response).expect("text");
        assert_eq!(dated.replace("Date: Fri, 02 Jan 1970 00:00:01 GMT\r\n", ""), text);
        assert_ne!(dated, text);
        assert!(Refusal::new(bad("no reason"), false).dated(0).response.is_empty());
    }
}
