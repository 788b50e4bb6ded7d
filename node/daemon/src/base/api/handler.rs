//! The code that all handlers share: request parsing, the timeout, and JSON responses and errors.

use std::future::Future;
use std::time::Duration;

use axum::Router;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Json, Query};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use cygnet_config::{TEXT_BYTES_MAX, name_problem};
use serde::Serialize;

use super::audit::NotDone;
use super::costly::{self, Permits};
use super::types::{ApiError, ErrorCode, Reply};
use crate::base::task;

/// Maximum size of a request body in bytes: the largest configuration as JSON, including escapes.
pub const BODY_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;
/// Time limit for a request, including the checks on the peers and the commit. 10,000 new certificates take half a minute.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(110);

/// The result of a request.
pub type ApiResult<T> = Result<T, ApiError>;

/// Joins the routes of all features to the API.
pub fn router(features: impl IntoIterator<Item = Router>) -> Router {
    features
        .into_iter()
        .fold(Router::new(), Router::merge)
        .fallback(async || error_response(not_found("no such resource")))
        .method_not_allowed_fallback(async || error_response(usage("this method is not allowed here")))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(Permits::new(), costly::isolate))
        .layer(axum::middleware::from_fn(super::release::compare))
}

pub(crate) fn usage(error: impl Into<String>) -> ApiError {
    ApiError::new(
        ErrorCode::Usage,
        error,
        "docs/reference/api.md describes the API; is the command of another version?",
    )
}

fn not_found(error: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::NotFound, error, "")
}

/// Runs a request within its time limit, and writes the response as JSON.
pub async fn respond<T: Serialize>(work: impl Future<Output = ApiResult<T>>) -> Response {
    respond_with(|body| Json(Reply::new(body)).into_response(), work).await
}

/// Runs a request within its time limit, and writes the response with `write`.
pub(crate) async fn respond_with<T>(
    write: impl FnOnce(T) -> Response,
    work: impl Future<Output = ApiResult<T>>,
) -> Response {
    let late = || {
        let error = format!("the node did not answer within {} s", REQUEST_TIME_MAX.as_secs());
        ApiError::new(ErrorCode::TimedOut, error, "the request may still take effect: check `cygnet status`")
    };
    match tokio::time::timeout(REQUEST_TIME_MAX, work).await.unwrap_or_else(|_| Err(late())) {
        Ok(body) => write(body),
        Err(error) => error_response(error),
    }
}

/// Writes an error response.
pub(crate) fn error_response(error: ApiError) -> Response {
    let not_done = NotDone(error.code, error.error.clone());
    let mut response = (http_status(error.code), Json(Reply::new(error))).into_response();
    response.extensions_mut().insert(not_done);
    response
}

fn http_status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Error | ErrorCode::Unreachable => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorCode::Usage => StatusCode::BAD_REQUEST,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        ErrorCode::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
        ErrorCode::NotFound => StatusCode::NOT_FOUND,
        ErrorCode::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::Refused => StatusCode::CONFLICT,
        ErrorCode::TimedOut => StatusCode::GATEWAY_TIMEOUT,
    }
}

pub type Body<T> = Result<Json<T>, JsonRejection>;
pub type Params<T> = Result<Query<T>, QueryRejection>;

pub(crate) fn body<T>(body: Body<T>) -> ApiResult<T> {
    body.map(|Json(body)| body).map_err(|rejection| usage(rejection.body_text()))
}

pub fn params<T>(params: Params<T>) -> ApiResult<T> {
    params.map(|Query(params)| params).map_err(|rejection| usage(rejection.body_text()))
}

/// Checks that a text which becomes part of the history is short and has only one line.
pub(crate) fn short_line(what: &str, text: &str, bytes_max: usize) -> ApiResult<()> {
    if text.len() > bytes_max {
        let error = format!("the {what} has {} bytes, and {bytes_max} is the limit", text.len());
        return Err(ApiError::new(ErrorCode::Usage, error, "shorten it"));
    }
    if text.contains(char::is_control) {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("the {what} has control characters"),
            "write one line",
        ));
    }
    Ok(())
}

/// Checks that the name of a certificate is usable as a file name.
pub(crate) fn check_name(name: &str) -> ApiResult<()> {
    match name_problem(name) {
        None => Ok(()),
        Some((what, remedy)) => Err(ApiError::new(ErrorCode::Usage, what, remedy)),
    }
}

/// Runs `work` as a task, so that it runs to completion even if the request times out.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = ApiResult<T>> + Send + 'static,
) -> ApiResult<T> {
    task::spawn(work)
        .await
        .unwrap_or_else(|error| Err(ApiError::new(ErrorCode::Error, error.to_string(), "")))
}
