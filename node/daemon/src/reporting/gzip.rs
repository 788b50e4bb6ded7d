//! Compresses the responses for collectors of metrics and for the page.

use std::io::{self, Write as _};
use std::mem;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use cygnet_traffic::http::compression::accepts_gzip;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream::{self, TryStreamExt as _};

use crate::base::task;

/// A shorter body fits into one packet anyway.
const BODY_BYTES_MIN: u64 = 1024;

/// The rest of a body, and its encoder; `None` after the trailer.
type Remaining = Option<(BodyDataStream, GzEncoder<Vec<u8>>)>;

/// The middleware.
pub(super) async fn compress(request: Request, next: Next) -> Response {
    let is_accepted =
        request.headers().get(ACCEPT_ENCODING).is_some_and(|value| accepts_gzip(value.as_bytes()));
    let mut response = next.run(request).await;
    if response.status() != StatusCode::OK || response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    if !is_accepted || response.body().size_hint().upper().is_some_and(|bytes| bytes < BODY_BYTES_MIN) {
        return response;
    }
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.map(|body| {
        let encoder = GzEncoder::new(Vec::new(), Compression::fast());
        Body::from_stream(stream::try_unfold(Some((body.into_data_stream(), encoder)), next_chunk))
    })
}

/// A body that fails gets no trailer, so that no client takes a part for the whole.
async fn next_chunk(remaining: Remaining) -> io::Result<Option<(Vec<u8>, Remaining)>> {
    let Some((mut body, mut encoder)) = remaining else { return Ok(None) };
    let Some(plain) = body.try_next().await.map_err(io::Error::other)? else {
        return Ok(Some((encoder.finish()?, None)));
    };
    // A chunk may have megabytes, which would delay the health checks on this thread.
    task::spawn_blocking(move || {
        encoder.write_all(&plain)?;
        encoder.flush()?;
        Ok(Some((mem::take(encoder.get_mut()), Some((body, encoder)))))
    })
    .await?
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::to_bytes;
    use axum::middleware::from_fn;
    use axum::routing::get;
    use flate2::read::GzDecoder;
    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;

    use super::*;

    /// The body has two chunks; `None` for one that fails. The page's port has two such layers before the metrics.
    async fn fetch(accepted: &str, second: Option<&'static str>) -> Response {
        let body =
            move || async move { Body::from_stream(stream::iter([Ok("one "), second.ok_or("failed")])) };
        let router = Router::new().route("/", get(body)).layer(from_fn(compress)).layer(from_fn(compress));
        let request = Request::get("/").header(ACCEPT_ENCODING, accepted).body(Body::empty()).unwrap();
        let response = TowerToHyperService::new(router).call(request).await.unwrap();
        assert_eq!(response.headers()[VARY], "Accept-Encoding");
        response
    }

    #[tokio::test]
    async fn a_body_is_compressed_once_and_only_on_request() {
        let response = fetch("br, gzip", Some("two")).await;
        assert_eq!(response.headers()[CONTENT_ENCODING], "gzip");
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert_eq!(io::read_to_string(GzDecoder::new(&body[..])).unwrap(), "one two");
        let plain = fetch("gzip;q=0", Some("two")).await;
        assert_eq!(to_bytes(plain.into_body(), usize::MAX).await.unwrap(), "one two");
    }

    #[tokio::test]
    async fn an_incomplete_body_stays_an_error() {
        assert!(to_bytes(fetch("gzip", None).await.into_body(), usize::MAX).await.is_err());
    }
}
