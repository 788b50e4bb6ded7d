//! The client of the API: one request per connection, limited in time and size.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use cygnet_base::release::RELEASE;
use cygnet_daemon::base::api::RELEASE_HEADER;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Response;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};

use super::remote::RemoteNode;
use crate::compat;
use cygnet_config::DEFAULT_API;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode, Reply, SCHEMA};
use cygnet_daemon::base::api::{REQUEST_TIME_MAX, ShortPath, is_listening};
use cygnet_daemon::run::standalone::Directory;
use cygnet_daemon::types::facts::Facts;
use cygnet_daemon::types::servers::{ServerList, ServerView};

/// Time limit for the response to a query.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the response to a change: a little longer than the node's own, so that the node's error arrives
/// first.
const WRITE_TIMEOUT: Duration = Duration::from_secs(REQUEST_TIME_MAX.as_secs() + 5);
/// A change waits longer than this only if the node still responds to a query.
const HANG_CHECK_AFTER: Duration = Duration::from_secs(40);
/// Maximum length of a response, bytes. A full page of anything is far smaller.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The node that gets the request.
#[derive(Clone, Debug)]
pub(super) enum Target {
    /// The node of this machine, by its socket.
    Local(PathBuf),
    /// A node on another machine.
    Remote(RemoteNode),
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(socket) => write!(out, "{}", socket.display()),
            Self::Remote(remote) => write!(out, "{}", remote.address),
        }
    }
}

/// The connection to the node.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Target {
    /// The node for a command that names none: the system's, or else the user's standalone node. If the user can reach
    /// both, an experiment must not divert scripts from the system's node, so that one wins, with a note.
    pub(super) fn discover(err: &mut dyn io::Write) -> Self {
        let system = PathBuf::from(DEFAULT_API);
        let Some(own) = Directory::live_socket() else { return Self::Local(system) };
        let is_system = is_listening(&system);
        let note = match (is_system, system.exists()) {
            (true, _) => {
                format!("this is the system's node; for your `cygnet run FILE`, add --api {}", own.display())
            }
            (false, true) => "this is your `cygnet run FILE`; the system's node is not accessible".to_owned(),
            (false, false) => return Self::Local(own),
        };
        // The command works without its note.
        let _ = writeln!(err, "note: {note}");
        Self::Local(if is_system { system } else { own })
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, ApiError> {
        Ok(match self {
            Self::Local(socket) => {
                let socket = ShortPath::to(socket).map_err(|error| self.unreachable(&error))?;
                Box::new(UnixStream::connect(&socket).await.map_err(|error| self.unreachable(&error))?)
            }
            Self::Remote(remote) => Box::new(remote.connect().await?),
        })
    }

    fn unreachable(&self, error: &io::Error) -> ApiError {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "only root and the socket's group may use it: `sudo`, or join the group"
            }
            _ => {
                "is it running (`systemctl status cygnet`, or `cygnet run FILE`)? Another socket: --api PATH or CYGNET_API"
            }
        };
        let what = format!("cannot reach the node at {self}: {error}");
        ApiError::new(ErrorCode::Unreachable, what, remedy)
    }

    /// Describes a connection that broke. With TLS 1.3, a node may still refuse the certificate after the
    /// client's handshake is complete.
    fn connection_error(&self, method: &Method, error: &hyper::Error) -> ApiError {
        let (code, remedy) = match self {
            Self::Local(_) if method == Method::GET => {
                (ErrorCode::Error, "the node may have ended: see its log")
            }
            Self::Local(_) => (
                ErrorCode::TimedOut,
                "the node may have ended, before or after it has done that: see its log",
            ),
            Self::Remote(_) => (
                ErrorCode::Error,
                "it may have refused the certificate (`cygnet events` there says why), or have ended",
            ),
        };
        ApiError::new(code, format!("the connection to {self} broke: {error}"), remedy)
    }
}

/// Sends requests to one node.
pub(super) struct Client {
    node: Target,
    runtime: Runtime,
}

impl Client {
    pub(super) fn is_remote(&self) -> bool {
        matches!(self.node, Target::Remote(_))
    }

    /// A client of the same node, for another thread.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Self::new(self.node.clone())
    }

    pub(super) fn new(node: Target) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self { node, runtime })
    }

    /// Runs other network tasks on the same runtime.
    pub(super) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        self.block_on(self.request(Method::GET, path, Bytes::new(), READ_TIMEOUT))
    }

    /// The part of the status that is about the nodes. Its cost does not grow with the number of services.
    pub(super) fn node_facts(&self) -> Result<Facts, ApiError> {
        self.get("/v1/status?services=false")
    }

    /// The servers of one service, or of all.
    pub(super) fn servers(&self, service: Option<&str>) -> Result<Vec<ServerView>, ApiError> {
        let path = with_query("/v1/servers", &[("service", service.map(str::to_owned))]);
        self.get(&path).map(|list: ServerList| list.servers)
    }

    /// Sends a request that the node takes `extra` time for; `None` if `cancel` completes first.
    pub(super) fn get_unless<T: DeserializeOwned>(
        &self,
        path: &str,
        extra: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<T>, ApiError> {
        self.block_on(async {
            tokio::select! {
                response = self.request(Method::GET, path, Bytes::new(), READ_TIMEOUT + extra) => response.map(Some),
                () = cancel => Ok(None),
            }
        })
    }

    pub(super) fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ApiError> {
        let body = serde_json::to_vec(body).map_err(|error| {
            ApiError::new(ErrorCode::Error, format!("cannot write the request: {error}"), "")
        })?;
        let hang = async {
            tokio::time::sleep(HANG_CHECK_AFTER).await;
            match self.request::<IgnoredAny>(Method::GET, "/v1/drain", Bytes::new(), READ_TIMEOUT).await {
                Err(error) if error.code == ErrorCode::TimedOut => self.late(HANG_CHECK_AFTER + READ_TIMEOUT),
                _ => std::future::pending().await,
            }
        };
        self.block_on(async {
            tokio::select! {
                response = self.request(Method::POST, path, body.into(), WRITE_TIMEOUT) => response,
                error = hang => Err(error),
            }
        })
    }

    fn late(&self, time: Duration) -> ApiError {
        let error = format!("{} did not answer within {} s", self.node, time.as_secs());
        ApiError::new(ErrorCode::TimedOut, error, "the node hangs or is overloaded: see its log")
    }

    async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<T, ApiError> {
        let changes_nothing = method == Method::GET;
        let work = with_timeout(time, exchange(&self.node, method, path, body));
        let response = work.await.ok_or_else(|| self.late(time))??;
        let is_done = response.status().is_success();
        // A change that was made must be reported as made.
        if !response.headers().contains_key(RELEASE_HEADER) && (changes_nothing || !is_done) {
            let work = exchange(&self.node, Method::GET, compat::VERSION_PATH, Bytes::new());
            if let Some(Ok(status)) = with_timeout(time, work).await
                && !status.headers().contains_key(RELEASE_HEADER)
            {
                compat::check_release(status.body())?;
            }
        }
        if is_done {
            return decode::<Reply<T>>(response.body()).map(|reply| reply.body);
        }
        Err(decode::<Reply<ApiError>>(response.body())?.body)
    }
}

async fn with_timeout<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(time, work).await.ok()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| {
        let remedy = format!("this command speaks schema {SCHEMA}; is the node of another version?");
        ApiError::new(ErrorCode::Error, format!("the node's response cannot be read: {error}"), remedy)
    })
}

async fn exchange(
    node: &Target,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<Response<Bytes>, ApiError> {
    let stream = node.connect().await?;
    let broken = |error: hyper::Error| node.connection_error(&method, &error);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let request = Request::builder()
        .method(&method)
        .uri(path)
        .header(HOST, "cygnet")
        .header(RELEASE_HEADER, RELEASE)
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body))
        .map_err(|error| {
            ApiError::new(ErrorCode::Error, format!("cannot build the request for {path}: {error}"), "")
        })?;
    // An error of the connection also ends the request, which reports it.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.map_err(broken)?.into_parts();
    let bytes = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| {
        ApiError::new(
            ErrorCode::Error,
            format!("the node's response ended early: {error}"),
            "see the node's log",
        )
    })?;
    Ok(Response::from_parts(head, bytes.to_bytes()))
}

/// Appends a query to a path. Values that are `None` are left out.
pub(super) fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let mut whole = path.to_owned();
    for (key, value) in query {
        if let Some(value) = value {
            whole.push(if whole.contains('?') { '&' } else { '?' });
            whole.push_str(&format!("{key}={}", utf8_percent_encode(value, ENCODED_IN_QUERY)));
        }
    }
    whole
}

/// All but the unreserved characters (RFC 3986 section 2.3).
const ENCODED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_encoded() {
        let query = [("service", Some("w b&ü".to_owned())), ("after", None), ("limit", Some("3".to_owned()))];
        assert_eq!(with_query("/v1/clients", &query), "/v1/clients?service=w%20b%26%C3%BC&limit=3");
        assert_eq!(with_query("/v1/clients", &[("after", None)]), "/v1/clients");
    }
}
