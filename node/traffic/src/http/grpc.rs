//! The proxy's own errors in the form that gRPC clients understand.

use std::io::Write;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The ASCII characters that `grpc-message` must have percent-encoded.
const ENCODED_IN_MESSAGE: &AsciiSet = &CONTROLS.add(b'%');

/// The trailers that end a call whose server has failed: UNAVAILABLE, as the client would report without a proxy.
pub const GRPC_TRUNCATED: &[u8] = b"grpc-status: 14\r\ngrpc-message: the server's response is incomplete\r\n";

/// Appends the head of a response without a body ("Trailers-Only") that stands for an HTTP error.
pub fn write_grpc_error(status: u16, message: &str, head: &mut Vec<u8>) {
    let code = match status {
        401 => 16,                     // UNAUTHENTICATED
        403 => 7,                      // PERMISSION_DENIED
        404 => 12,                     // UNIMPLEMENTED
        413 | 431 => 8,                // RESOURCE_EXHAUSTED
        408 | 421 | 429 | 500.. => 14, // UNAVAILABLE, which clients may retry
        _ => 13,                       // INTERNAL
    };
    // Writing to a vector cannot fail.
    let _ = write!(
        head,
        "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ngrpc-status: {code}\r\ngrpc-message: "
    );
    for part in utf8_percent_encode(message.trim(), ENCODED_IN_MESSAGE) {
        head.extend_from_slice(part.as_bytes());
    }
    head.extend_from_slice(b"\r\n\r\n");
}
