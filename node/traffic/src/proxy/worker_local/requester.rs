//! A connection or a request that needs a server.

use crate::proxy::io::reactor::Token;
use crate::proxy::io::slots::Key;

/// Identifies the owner of an `Upstream` in events, timeouts and the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    Connection(Key),
    Exchange(Key),
}

impl Requester {
    pub(crate) fn token(self) -> Token {
        match self {
            Self::Connection(key) => Token::Server(key),
            Self::Exchange(key) => Token::Exchange(key),
        }
    }
}
