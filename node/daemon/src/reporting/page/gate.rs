//! Decides on each request of the page's port: the password first, then the method and the route.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Redirect, Response};
use cygnet_base::events::{EventLog, Severity};
use cygnet_base::time::Time;
use cygnet_config::model::Page;
use cygnet_traffic::access::passwords::{PasswordResult, Passwords};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::logins::{Admission, FAILURES_MAX, Logins, PERIOD};
use crate::base::api::browser::foreign_host_refusal;
use crate::base::api::handler::error_response;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::reporting::dashboard;
use crate::types::findings::PAGE_SUBJECT;

/// The routes of the API that the port serves. None of them reveals the configuration or a secret.
const ROUTES: [&str; 11] = [
    "/metrics",
    "/v1/cluster/events",
    "/v1/events",
    "/v1/load",
    "/v1/responses",
    "/v1/servers",
    "/v1/stats",
    "/v1/stats/history",
    "/v1/status",
    "/v1/vips",
    "/v1/why",
];
/// The routes that list clients, and so need a password.
const CLIENTS_ROUTES: [&str; 2] = ["/v1/connections", "/v1/failures"];
const CHALLENGE: &str = r#"Basic realm="Cygnet", charset="UTF-8""#;
/// How often a request looks for the result of its password's hash, and for how long.
const VERIFY_INTERVAL: Duration = Duration::from_millis(10);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(20);

/// Marks a request that came without a password.
#[derive(Clone)]
pub(crate) struct Public;

/// Why a request has not logged in.
pub(super) enum Refusal {
    Unauthorized,
    Limited(Duration),
    Busy,
}

/// The gate for one set of users.
pub(super) struct Gate {
    /// `None`: the page is public.
    passwords: Option<Arc<Passwords>>,
    /// Whether browsers must address the page as `localhost`, or by its address.
    is_local: bool,
    logins: Mutex<Logins>,
    hasher: RandomState,
    opened: Instant,
    /// When a limited client was last reported.
    reported: Mutex<Option<Instant>>,
    events: EventLog,
    api: Router,
    files: Router,
}

impl Gate {
    pub(super) fn new(page: &Page, api: Router, events: EventLog) -> Result<Self, String> {
        let api = api.layer(from_fn(crate::reporting::gzip::compress));
        Ok(Self {
            passwords: if page.public { None } else { Some(Arc::new(Passwords::of_users(&page.users)?)) },
            is_local: false,
            logins: Mutex::default(),
            hasher: RandomState::new(),
            opened: Instant::now(),
            reported: Mutex::default(),
            events,
            api,
            // Bookmarks of another balancer's statistics page keep working.
            files: dashboard::routes().fallback(async || Redirect::to("/")),
        })
    }

    /// Protects a page that relies on the loopback, instead of a password, from DNS rebinding.
    pub(super) fn for_localhost(self) -> Self {
        Self { is_local: true, ..self }
    }

    /// Checks the `Authorization` header of a request.
    pub(super) async fn log_in(&self, from: IpAddr, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(passwords) = &self.passwords else { return Ok(()) };
        let authorization = headers.get(AUTHORIZATION).ok_or(Refusal::Unauthorized)?.as_bytes();
        let (credentials, began) = (self.hasher.hash_one(authorization), Instant::now());
        let admission =
            self.logins.lock().begin(Time::ZERO + self.opened.elapsed(), from.into(), credentials);
        match admission {
            Admission::Verify => {}
            Admission::Wrong => return Err(Refusal::Unauthorized),
            Admission::Limited(wait) => {
                self.report_limit(from);
                return Err(Refusal::Limited(wait));
            }
        }
        let is_right = loop {
            match passwords.check(authorization) {
                PasswordResult::Accepted => break true,
                PasswordResult::Rejected => break false,
                PasswordResult::Pending if began.elapsed() >= VERIFY_TIMEOUT => {
                    return Err(Refusal::Busy);
                }
                PasswordResult::Pending => sleep(VERIFY_INTERVAL).await,
            }
        };
        self.logins.lock().end(from.into(), credentials, is_right);
        if is_right { Ok(()) } else { Err(Refusal::Unauthorized) }
    }

    fn report_limit(&self, client: IpAddr) {
        let mut reported = self.reported.lock();
        if reported.is_none_or(|at| at.elapsed() >= PERIOD) {
            *reported = Some(Instant::now());
            let why = format!("{FAILURES_MAX} wrong passwords within {PERIOD:?}");
            self.events.record(
                Severity::Warning,
                PAGE_SUBJECT,
                format!("logins from {client} are refused for now"),
                why,
            );
        }
    }

    /// Responds to a request that has logged in. Its body is never read.
    pub(super) async fn respond(&self, head: Parts) -> Response {
        if self.is_local
            && let Some(refusal) = foreign_host_refusal(&head.headers)
        {
            return refusal;
        }
        let (path, is_public) = (head.uri.path(), self.passwords.is_none());
        let forbidden = |error, remedy| error_response(ApiError::new(ErrorCode::Forbidden, error, remedy));
        let router = match path {
            _ if ![Method::GET, Method::HEAD].contains(&head.method) => {
                return forbidden("this port is read-only", "use the command line");
            }
            _ if is_public && CLIENTS_ROUTES.contains(&path) => {
                return forbidden("a public page lists no clients", "add `users` to [page]");
            }
            _ if CLIENTS_ROUTES.contains(&path) || ROUTES.contains(&path) => &self.api,
            _ if path.starts_with("/v1/") => {
                return forbidden(
                    "this port does not serve this route",
                    "docs/reference/api.md lists those that it does",
                );
            }
            _ => &self.files,
        };
        let mut request = Request::from_parts(head, Body::empty());
        if is_public {
            request.extensions_mut().insert(Public);
        }
        let Ok(mut response) = TowerToHyperService::new(router.clone()).call(request).await;
        response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        response
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let body = |code, error, remedy: &str| error_response(ApiError::new(code, error, remedy));
        match self {
            Self::Unauthorized => {
                let body = body(
                    ErrorCode::Forbidden,
                    "the user or password is missing or wrong",
                    "log in as one of `users` in [page]",
                );
                (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, CHALLENGE)], body).into_response()
            }
            Self::Limited(wait) => {
                let seconds = wait.as_secs() + 1;
                let body = body(
                    ErrorCode::Forbidden,
                    "too many wrong passwords from this address",
                    &format!("try again in {seconds} s"),
                );
                (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, seconds.to_string())], body).into_response()
            }
            Self::Busy => body(ErrorCode::TimedOut, "too many passwords wait to be verified", "try again"),
        }
    }
}
