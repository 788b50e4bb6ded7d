//! The health check of a gRPC server.

use super::{CheckFailure, Stream, Target, http, http2};
use crate::health::protocol::grpc;

/// The longest message that is read, bytes.
const MESSAGE_MAX: usize = 1024;

/// Checks the health of `service`, or with `None` that of the whole server.
pub(super) async fn run_check(
    stream: Stream,
    service: Option<&str>,
    target: &Target,
) -> Result<(), CheckFailure> {
    let request = http2::request("POST", &http::authority(target), grpc::PATH, target)
        .header("user-agent", http::USER_AGENT)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let is_too_long = |body: &[u8]| body.len() > MESSAGE_MAX;
    let reply = http2::send(stream, request, grpc::request(service).into(), is_too_long).await?;
    if is_too_long(&reply.body) {
        return Err(CheckFailure::Server(format!("the response is longer than {MESSAGE_MAX} bytes")));
    }
    // A response without a message has its status in the headers instead of the trailers.
    let find = |name| reply.trailers.get(name).or_else(|| reply.headers.get(name));
    let code = find("grpc-status").and_then(|code| code.to_str().ok());
    let status_message = find("grpc-message").map_or(&[][..], |status_message| status_message.as_bytes());
    Ok(grpc::on_response(service, code, status_message, &reply.body)?)
}
