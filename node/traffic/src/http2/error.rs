//! Why a stream or a connection has failed, and the error codes that the proxy sends.

use h2::Reason;

use crate::http::stream::Reset;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// REFUSED_STREAM, or a stream above the last one of a GOAWAY. Any request may be retried (RFC 9113 section 8.7).
    #[error("the server has not processed the request")]
    Unprocessed,
    #[error("the server requires HTTP/1.1")]
    Http11Required,
    /// RST_STREAM or GOAWAY from the peer, with its error code.
    #[error("the peer reports an HTTP/2 error: {}", Reason::from(*.0))]
    Remote(u32),
    /// The peer has violated the protocol or a limit, and was sent this error code.
    #[error("the peer violates HTTP/2: {}", Reason::from(*.0))]
    Protocol(u32),
    #[error("the connection is closed")]
    Closed,
    /// A head or trailer of HTTP/1.1 has no form in HTTP/2.
    #[error("the message cannot be sent over HTTP/2")]
    Untranslatable,
}

impl Error {
    /// Not `From`, which would make `h2` a part of the interface.
    pub(super) fn classify(error: &h2::Error) -> Self {
        match error.reason() {
            Some(Reason::HTTP_1_1_REQUIRED) => Self::Http11Required,
            // `h2` reports a GOAWAY only to the streams above its last one.
            Some(reason) if error.is_remote() && (error.is_go_away() || reason == Reason::REFUSED_STREAM) => {
                Self::Unprocessed
            }
            _ => Self::of_connection(error),
        }
    }

    pub(super) fn of_connection(error: &h2::Error) -> Self {
        match error.reason() {
            Some(reason) if error.is_remote() => Self::Remote(reason.into()),
            Some(reason) => Self::Protocol(reason.into()),
            None => Self::Closed,
        }
    }
}

impl Reset {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::Cancel => Reason::CANCEL,
            Self::Internal => Reason::INTERNAL_ERROR,
            Self::Http11Required => Reason::HTTP_1_1_REQUIRED,
            Self::Refused => Reason::REFUSED_STREAM,
        }
    }
}
