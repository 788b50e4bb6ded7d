//! The cookie that keeps a client at its server. Every node computes the same values, so none needs a table.
//!
//! A browser sends one cookie to all ports and paths of a host, where several services may use the same name. So the
//! value is a list of tokens, separated by dots, with one token for each service.

use openssl::sha::Sha256;

use crate::http::lines::values;
use crate::http::section::trim;

/// The hexadecimal digits of a token, and how many of them identify the service.
const DIGITS: usize = 20;
const SERVICE_DIGITS: usize = 6;
/// The most tokens in a cookie. The oldest is dropped first.
const TOKENS_MAX: usize = 8;

/// The secret of a cluster that keeps the names of servers, which may be their addresses, from being guessed.
pub type Key = [u8; 32];

/// Identifies a server of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Token([u8; DIGITS]);

impl Token {
    /// Nodes of different versions must agree on the result.
    #[must_use]
    pub fn new(key: &Key, service: &str, server: &str) -> Self {
        let (of_service, of_server) = (digest(key, &[service]), digest(key, &[service, server]));
        Self(std::array::from_fn(|n| {
            let byte = if n < SERVICE_DIGITS { of_service[n] } else { of_server[n] };
            b"0123456789abcdef"[usize::from(byte & 0xf)]
        }))
    }

    fn parse(text: &[u8]) -> Option<Self> {
        text.try_into().ok().filter(|_| text.iter().all(u8::is_ascii_hexdigit)).map(Self)
    }

    fn is_of_same_service(&self, other: &Self) -> bool {
        self.0[..SERVICE_DIGITS] == other.0[..SERVICE_DIGITS]
    }
}

/// Only a part of the digest is ever shown, so a prefixed key is as good as an HMAC.
fn digest(key: &Key, names: &[&str]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(key);
    for name in names {
        hash.update(name.as_bytes());
        hash.update(&[0]);
    }
    hash.finish()
}

/// The tokens in the cookie `name`, from a request's header lines.
pub fn tokens<'a>(lines: &'a [u8], name: &'a str) -> impl Iterator<Item = Token> + 'a {
    values(lines, b"cookie")
        .flat_map(|value| value.split(|byte| *byte == b';'))
        .filter_map(|pair| trim(pair).strip_prefix(name.as_bytes())?.strip_prefix(b"="))
        .flat_map(|value| value.split(|byte| *byte == b'.'))
        .filter_map(Token::parse)
        .take(TOKENS_MAX)
}

/// Appends the header lines that set `token`, and keep the tokens of other services from the request's `lines`. A
/// shared cache must not store such a response: all its clients would get the same server.
pub fn write(name: &str, token: &Token, lines: &[u8], is_https: bool, out: &mut Vec<u8>) {
    for part in [b"Set-Cookie: ", name.as_bytes(), b"=", &token.0] {
        out.extend_from_slice(part);
    }
    for other in tokens(lines, name).filter(|other| !other.is_of_same_service(token)).take(TOKENS_MAX - 1) {
        out.push(b'.');
        out.extend_from_slice(&other.0);
    }
    out.extend_from_slice(b"; Path=/; HttpOnly; SameSite=Lax");
    if is_https {
        out.extend_from_slice(b"; Secure");
    }
    out.extend_from_slice(b"\r\nCache-Control: private\r\n");
}
