//! Protects the API from pages that a browser has loaded from other sites.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN};
use axum::middleware::Next;
use axum::response::Response;

use super::handler::error_response;
use super::types::{ApiError, ErrorCode};

/// Refuses changes from browsers, because any page that their user opens could send them (cross-site request forgery).
pub(super) async fn refuse_changes(request: Request, next: Next) -> Response {
    if !request.method().is_safe() && request.headers().contains_key(ORIGIN) {
        let error =
            ApiError::new(ErrorCode::Forbidden, "browsers have read-only access", "use the command line");
        return error_response(error);
    }
    next.run(request).await
}

/// Refuses DNS rebinding: without TLS, another site could point its own name at this node and read the API. Browsers
/// are recognised by `Accept-Language`.
pub(super) async fn refuse_foreign_host(request: Request, next: Next) -> Response {
    match foreign_host_refusal(request.headers()) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    }
}

/// The response of [`refuse_foreign_host`], if it refuses the request.
pub(crate) fn foreign_host_refusal(headers: &HeaderMap) -> Option<Response> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    (headers.contains_key(ACCEPT_LANGUAGE) && !is_local_host(host)).then(|| {
        let remedy = "open http://localhost with the port that leads here";
        error_response(ApiError::new(ErrorCode::Forbidden, "browsers may not use this name", remedy))
    })
}

/// Whether the host is `localhost` or an address, which no foreign DNS server can redirect.
fn is_local_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    name == "localhost" || address.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::is_local_host;

    #[test]
    fn a_foreign_host_header_is_refused() {
        for host in ["localhost", "localhost:8080", "127.0.0.1:8080", "[::1]:8080", "10.0.0.1"] {
            assert!(is_local_host(host), "{host}");
        }
        for host in ["", "example.org", "example.org:8080", "localhost.example.org", "node:80"] {
            assert!(!is_local_host(host), "{host}");
        }
    }
}
