//! The responses to pending http-01 challenges (RFC 8555 section 8.3).

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

/// The path below which an authority requests tokens.
const PATH: &[u8] = b"/.well-known/acme-challenge/";
const METHOD: &[u8] = b"GET ";
/// The longest token that is looked up, bytes. Authorities use 43.
const TOKEN_MAX: usize = 256;

/// The key authorizations by token. All workers read the same table without a lock.
#[derive(Debug, Default)]
pub struct HttpChallenges(ArcSwap<HashMap<Box<[u8]>, Bytes>>);

/// What the first bytes of a connection are.
#[derive(Debug, PartialEq, Eq)]
pub enum FirstRequest {
    /// They may still become the request for a token.
    Incomplete,
    /// Anything but the request for a known token.
    Other,
    /// The request for a known token, with the complete response.
    Challenge(Vec<u8>),
}

impl HttpChallenges {
    /// Replaces all challenges by these tokens with their key authorizations.
    pub fn replace<'a>(&self, challenges: impl IntoIterator<Item = (&'a str, &'a str)>) {
        let entry = |(token, authorization): (&str, &str)| {
            (token.as_bytes().into(), Bytes::copy_from_slice(authorization.as_bytes()))
        };
        self.0.store(Arc::new(challenges.into_iter().map(entry).collect()));
    }

    /// Whether no challenge is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.load().is_empty()
    }

    /// The body of the response to a GET of `target`, if that is the path of a pending challenge.
    #[must_use]
    pub fn key_authorization(&self, target: &[u8]) -> Option<Bytes> {
        let token = target.strip_prefix(PATH)?;
        self.0.load().get(token).cloned()
    }

    /// Classifies the bytes that a client has sent so far.
    #[must_use]
    pub fn first_request(&self, input: &[u8]) -> FirstRequest {
        if !METHOD.iter().chain(PATH).zip(input).all(|(expected, byte)| expected == byte) {
            return FirstRequest::Other;
        }
        let target = input.get(METHOD.len()..).unwrap_or_default();
        let Some(end) = target.iter().position(u8::is_ascii_whitespace) else {
            return if target.len() > PATH.len() + TOKEN_MAX {
                FirstRequest::Other
            } else {
                FirstRequest::Incomplete
            };
        };
        self.key_authorization(&target[..end]).map_or(FirstRequest::Other, |body| {
            let length = body.len();
            let head = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Type: text/plain";
            FirstRequest::Challenge(
                [format!("{head}\r\nContent-Length: {length}\r\n\r\n").as_bytes(), &body].concat(),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_request_for_a_known_token_gets_a_response() {
        let challenges = HttpChallenges::default();
        challenges.replace([("t0ken", "t0ken.thumb")]);
        let line = b"GET /.well-known/acme-challenge/t0ken ";
        for length in 0..line.len() {
            assert_eq!(challenges.first_request(&line[..length]), FirstRequest::Incomplete, "{length}");
        }
        let FirstRequest::Challenge(response) = challenges.first_request(line) else { panic!("no response") };
        assert!(response.ends_with(b"Content-Length: 11\r\n\r\nt0ken.thumb"));
        let endless = format!("GET /.well-known/acme-challenge/{}", "x".repeat(TOKEN_MAX + 1));
        for other in ["GET / ", "P", "GET /.well-known/acme-challenge/other ", &endless] {
            assert_eq!(challenges.first_request(other.as_bytes()), FirstRequest::Other, "{other}");
        }
        challenges.replace([]);
        assert_eq!(challenges.first_request(line), FirstRequest::Other);
    }
}
