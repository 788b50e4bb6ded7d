//! One request of a check over HTTP/2.

use std::io;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::request;
use http::{HeaderMap, Request};
use tokio::time::timeout;

use super::{CLOSE_TIMEOUT, CheckFailure, Stream, Target};

/// The longest headers that are read, bytes.
const HEADERS_MAX: u32 = 16 * 1024;

impl From<h2::Error> for CheckFailure {
    fn from(error: h2::Error) -> Self {
        error.into_io().map_or_else(|| Self::Server("does not speak HTTP/2".to_owned()), Self::from)
    }
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// Empty unless the whole body was read.
    pub(super) trailers: HeaderMap,
}

/// Begins a request to the server of `target`.
pub(super) fn request(method: &str, authority: &str, path: &str, target: &Target) -> request::Builder {
    let scheme = if target.tls.is_some() { "https" } else { "http" };
    Request::builder().method(method).uri(format!("{scheme}://{authority}{path}"))
}

/// Sends a request, and reads the body of the response until it ends or `is_enough` holds for it.
pub(super) async fn send(
    stream: Stream,
    request: request::Builder,
    body: Bytes,
    is_enough: impl Fn(&[u8]) -> bool,
) -> Result<Response, CheckFailure> {
    let request = request
        .body(())
        .map_err(|error| CheckFailure::Local(format!("cannot build the request: {error}")))?;
    let mut builder = Builder::new();
    builder.enable_push(false).max_header_list_size(HEADERS_MAX);
    let (client, mut connection) = builder.handshake::<_, Bytes>(stream).await?;
    let response = tokio::select! {
        biased;
        response = exchange(client, request, body, is_enough) => response?,
        ended = &mut connection => {
            ended?;
            return Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
        }
    };
    // The connection sends GOAWAY by itself, now that its last request handle is dropped.
    tokio::spawn(timeout(CLOSE_TIMEOUT, connection));
    Ok(response)
}

async fn exchange(
    client: SendRequest<Bytes>,
    request: Request<()>,
    body: Bytes,
    is_enough: impl Fn(&[u8]) -> bool,
) -> Result<Response, CheckFailure> {
    let (response, mut send) = client.ready().await?.send_request(request, body.is_empty())?;
    if !body.is_empty() {
        send.send_data(body, true)?;
    }
    let (head, mut stream) = response.await?.into_parts();
    let (status, headers) = (head.status.as_u16(), head.headers);
    let mut response = Response { status, headers, body: Vec::new(), trailers: HeaderMap::new() };
    while !is_enough(&response.body) {
        let Some(piece) = stream.data().await.transpose()? else {
            response.trailers = stream.trailers().await?.unwrap_or_default();
            break;
        };
        stream.flow_control().release_capacity(piece.len())?;
        response.body.extend_from_slice(&piece);
    }
    Ok(response)
}
