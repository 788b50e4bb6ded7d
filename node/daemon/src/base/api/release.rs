//! Refuses a command whose release is too far from the node's. Other clients of the API name no release.

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use cygnet_base::release::{self, RELEASE};

use super::handler::error_response;
use super::types::{ApiError, ErrorCode};
use crate::base::version;

/// The header in which a command and a node name their releases.
pub const RELEASE_HEADER: HeaderName = HeaderName::from_static("cygnet-release");

pub(super) async fn compare(request: Request, next: Next) -> Response {
    let named = request.headers().get(RELEASE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let mut response = match named.map_or(Ok(()), release::check) {
        Ok(()) => next.run(request).await,
        Err(too_far) => {
            let error = format!("this command is {too_far} than the node, which runs {}", version::get());
            let remedy = format!("use the command of the node's release; {}", release::REMEDY);
            error_response(ApiError::new(ErrorCode::Refused, error, remedy))
        }
    };
    response.headers_mut().insert(RELEASE_HEADER, HeaderValue::from(RELEASE));
    response
}
