//! HTTPS for the ACME library, which drops the status, `Retry-After` and text of a response that it rejects.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response, StatusCode};
use cygnet_config::model::TlsConnect;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::base::http_client;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest response body, bytes. The largest is a chain of certificates.
const BODY_MAX: usize = 48 * 1024;

#[derive(Clone)]
pub(super) struct Transport {
    client: Arc<http_client::HttpClient>,
    last: Arc<Mutex<LastResponse>>,
}

#[derive(Clone, Default)]
pub(super) struct LastResponse {
    /// `None` if the last request got no response.
    pub(super) status: Option<StatusCode>,
    pub(super) retry_after: Option<Duration>,
    pub(super) body: Bytes,
}

impl Transport {
    pub(super) fn new(tls: Option<TlsConnect>) -> Self {
        Self { client: Arc::new(http_client::HttpClient::new(tls)), last: Arc::default() }
    }

    pub(super) fn last_response(&self) -> LastResponse {
        self.last.lock().clone()
    }

    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let remember = |last| *self.last.lock() = last;
        remember(LastResponse::default());
        if request.uri().scheme_str() != Some("https") {
            return Err(format!("{} is not an HTTPS URL", request.uri()));
        }
        let response = timeout(REQUEST_TIMEOUT, self.client.send(request, BODY_MAX)).await;
        let (head, body) =
            response.map_err(|_| format!("no response within {REQUEST_TIMEOUT:?}"))??.into_parts();
        let body =
            body.ok_or_else(|| format!("the response is incomplete, or longer than {BODY_MAX} bytes"))?;
        remember(LastResponse {
            status: Some(head.status),
            retry_after: http_client::retry_after(&head.headers),
            body: body.clone(),
        });
        Ok(Response::from_parts(head, body))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response = transport.send(Request::from_parts(head, body.to_bytes())).await;
            let (parts, body) = response.map_err(|reason| Error::Other(reason.into()))?.into_parts();
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}
