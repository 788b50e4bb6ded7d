//! The health check of a gRPC server.

use std::io;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::{HeaderMap, Request};
use tokio::time::timeout;

use super::{CLOSE_TIMEOUT, Failure, Stream};
use crate::health::protocol::grpc;

/// The longest headers and the longest message that are read, bytes.
const HEADERS_MAX: u32 = 16 * 1024;
const MESSAGE_MAX: usize = 1024;

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        match error.into_io() {
            Some(error) => error.into(),
            None => Self::Server("does not speak HTTP/2 as gRPC requires".to_owned()),
        }
    }
}

/// The response of a gRPC server.
struct GrpcResponse {
    headers: HeaderMap,
    message: Vec<u8>,
    trailers: HeaderMap,
}

/// Checks the health of `service`, or with `None` that of the whole server.
pub(super) async fn run_check(
    stream: Stream,
    service: Option<&str>,
    authority: &str,
    is_private: bool,
) -> Result<(), Failure> {
    let scheme = if is_private { "https" } else { "http" };
    let request = Request::post(format!("{scheme}://{authority}{}", grpc::PATH))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "cygnet-check")
        .body(())
        .map_err(|error| Failure::Local(format!("cannot build the request: {error}")))?;
    let mut builder = Builder::new();
    builder.enable_push(false).max_header_list_size(HEADERS_MAX);
    let (client, mut connection) = builder.handshake::<_, Bytes>(stream).await?;
    let reply = tokio::select! {
        biased;
        reply = exchange(client, request, grpc::request(service).into()) => reply?,
        ended = &mut connection => {
            ended?;
            return Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
        }
    };
    // The connection sends GOAWAY by itself, now that its last request handle is dropped.
    tokio::spawn(timeout(CLOSE_TIMEOUT, connection));
    // A response without a message has its status in the headers instead of the trailers.
    let find = |name| reply.trailers.get(name).or_else(|| reply.headers.get(name));
    let code = find("grpc-status").and_then(|code| code.to_str().ok());
    let status_message = find("grpc-message").map_or(&[][..], |status_message| status_message.as_bytes());
    Ok(grpc::on_response(service, code, status_message, &reply.message)?)
}

async fn exchange(
    client: SendRequest<Bytes>,
    request: Request<()>,
    body: Bytes,
) -> Result<GrpcResponse, Failure> {
    let (response, mut send) = client.ready().await?.send_request(request, false)?;
    send.send_data(body, true)?;
    let (head, mut body) = response.await?.into_parts();
    let mut message = Vec::new();
    while let Some(piece) = body.data().await {
        let piece = piece?;
        body.flow_control().release_capacity(piece.len())?;
        message.extend_from_slice(&piece);
        if message.len() > MESSAGE_MAX {
            return Err(Failure::Server(format!("the response is longer than {MESSAGE_MAX} bytes")));
        }
    }
    let trailers = body.trailers().await?.unwrap_or_default();
    Ok(GrpcResponse { headers: head.headers, message, trailers })
}
