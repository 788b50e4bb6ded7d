//! Reads the status of a response to one of our own requests.

use super::body::{Body, Next};
use super::pending::Kind;
use super::response::{Meaning, ResponseHead};
use super::section::Section;

/// The most interim responses (100, 103) before the final one.
const INTERIM_MAX: u32 = 16;

/// Reads the head of a response, in any number of pieces. Ignores everything after it.
#[derive(Debug, Default)]
pub struct ResponseParser {
    section: Section,
    head: ResponseHead,
    interim: u32,
    /// The offset of the body in the input that completed the head.
    end: usize,
}

/// The body of a response, without the lines between its chunks.
#[derive(Debug)]
pub struct ResponseBody {
    /// The rest of the body; `None` once it is complete.
    rest: Option<Body>,
    /// The body so far.
    pub text: Vec<u8>,
}

impl ResponseParser {
    /// Parses the next bytes, and returns the status once the final head is complete; the parser must not be
    /// fed after that. Holds at most 64 KiB, and reads at most 17 heads.
    ///
    /// # Errors
    /// The bytes are no response of HTTP/1; the reason as text.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Option<u16>, &'static str> {
        let mut at = 0;
        loop {
            let read = self.section.read(bytes, at, &mut self.head).map_err(|fault| fault.reason)?;
            let Some((_, end)) = read else { return Ok(None) };
            match self.head.status {
                101 => return Err("the server switches protocols without an Upgrade request"),
                100..=199 if self.interim == INTERIM_MAX => {
                    return Err("the server sends only interim (1xx) responses");
                }
                100..=199 => self.interim += 1,
                status => {
                    self.end = end;
                    return Ok(Some(status));
                }
            }
            self.section.take();
            self.head = ResponseHead::default();
            at = end;
        }
    }

    /// The response body, once the status is known, starting with its part of `bytes`, the last input of [`Self::feed`].
    /// `is_head`: whether the request was a HEAD.
    ///
    /// # Errors
    /// The reason why the end of the body cannot be determined from the head.
    pub fn body(&self, bytes: &[u8], is_head: bool) -> Result<ResponseBody, &'static str> {
        let kind = if is_head { Kind::Head } else { Kind::Plain };
        let rest = match self.head.finish(kind).map_err(|fault| fault.reason)? {
            Meaning::Body(body) => Some(body),
            Meaning::Interim | Meaning::Tunnel | Meaning::Complete => None,
        };
        let mut body = ResponseBody { rest, text: Vec::new() };
        body.feed(bytes.get(self.end..).unwrap_or_default())?;
        Ok(body)
    }
}

impl ResponseBody {
    /// Whether nothing more belongs to it.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.rest.is_none()
    }

    /// Takes the next bytes of the connection.
    ///
    /// # Errors
    /// The chunks are malformed; the reason as text.
    pub fn feed(&mut self, mut bytes: &[u8]) -> Result<(), &'static str> {
        while let (Some(body), false) = (&mut self.rest, bytes.is_empty()) {
            let data = usize::try_from(body.data()).unwrap_or(usize::MAX).min(bytes.len());
            let (taken, next) = if data > 0 {
                self.text.extend_from_slice(&bytes[..data]);
                (data, body.passed(data as u64))
            } else {
                let (taken, next) = body.scan(&bytes[..1]);
                (taken, next.map_err(|fault| fault.reason)?)
            };
            bytes = &bytes[taken..];
            if next != Next::More {
                self.rest = None;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::response::RESPONSE_HEAD_MAX;
    use super::*;

    fn fed(pieces: &[&[u8]]) -> Result<Option<u16>, &'static str> {
        let mut answer = ResponseParser::default();
        for piece in pieces {
            if let Some(status) = answer.feed(piece)? {
                return Ok(Some(status));
            }
        }
        Ok(None)
    }

    #[test]
    fn the_status_is_known_after_the_head_and_interim_responses_are_skipped() {
        let whole = b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 503 Busy\r\nA: b\r\n\r\nbody";
        assert_eq!(fed(&[whole]), Ok(Some(503)));
        assert_eq!(fed(&whole.chunks(1).collect::<Vec<_>>()), Ok(Some(503)));
        assert_eq!(fed(&[b"HTTP/1.0 200\n\n"]), Ok(Some(200)));
        assert_eq!(fed(&[b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n"]), Ok(None), "half an answer is none");
    }

    #[test]
    fn the_body_is_the_same_in_chunks_and_in_any_number_of_pieces() {
        let chunked =
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nrea\r\n2;x=y\r\ndy\r\n0\r\n\r\n"
                .as_slice();
        let counted = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nready, and more".as_slice();
        let endless = b"HTTP/1.0 200 OK\r\n\r\nready".as_slice();
        for (whole, ends) in [(chunked, true), (counted, true), (endless, false)] {
            for size in [1, 7, whole.len()] {
                let mut answer = ResponseParser::default();
                let mut pieces = whole.chunks(size);
                let last = pieces.find(|piece| answer.feed(piece).unwrap().is_some()).unwrap();
                let mut body = answer.body(last, false).unwrap();
                pieces.for_each(|piece| body.feed(piece).unwrap());
                assert_eq!((body.text.as_slice(), body.is_over()), (b"ready".as_slice(), ends), "{size}");
                assert!(answer.body(last, true).unwrap().text.is_empty(), "HEAD has no body");
            }
        }
    }

    #[test]
    fn invalid_and_endless_responses_are_refused() {
        assert!(fed(&[b"SSH-2.0-OpenSSH_9.2\r\n"]).is_err());
        assert!(fed(&[b"HTTP/1.1 101 Switching\r\n\r\n"]).is_err());
        assert!(fed(&[b"HTTP/2 200\r\n\r\n"]).is_err());
        assert_eq!(
            fed(&[b"HTTP/1.1 100 Continue\r\n\r\n".repeat(99).as_slice()]),
            Err("the server sends only interim (1xx) responses")
        );
        let endless =
            [b"HTTP/1.1 200 OK\r\n".as_slice()].into_iter().chain((0..99).map(|_| [b'x'; 1024].as_slice()));
        let error = fed(&endless.collect::<Vec<_>>()).unwrap_err();
        assert!(error.contains("too long"), "{error} ({RESPONSE_HEAD_MAX})");
    }
}
