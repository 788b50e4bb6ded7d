//! How a message ends on a stream of a multiplexed connection, whatever the version of HTTP.

/// The part of a message that follows the data read so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Body {
    /// More data, or the end. The stream is woken when it arrives.
    #[default]
    More,
    End,
    /// The end, with these field lines, each with its CR LF.
    Trailers(Vec<u8>),
}

/// Why the proxy resets a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// The stream makes no progress, or is no longer needed.
    Cancel,
    /// The message is truncated.
    Internal,
    /// The client is to retry the request over HTTP/1.1.
    Http11Required,
    /// No server has seen the request, so the client may retry it.
    Refused,
}
