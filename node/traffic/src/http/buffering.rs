//! Decides which responses may be stored for a slow client.

use super::section::trim;
use super::{lines, wildcard};

/// A client that lags behind one of these has to slow its server down, because there is no end to wait for.
const STREAMS: [&str; 3] = ["text/event-stream", "multipart/x-mixed-replace", "application/grpc*"];

/// Whether the response with this head is a stream.
#[must_use]
pub fn is_stream(head: &[u8]) -> bool {
    let content_type = lines::value(head, "content-type").unwrap_or_default();
    let media_type = trim(content_type.split(|byte| *byte == b';').next().unwrap_or_default());
    STREAMS.into_iter().any(|pattern| wildcard::matches(pattern, media_type))
}
