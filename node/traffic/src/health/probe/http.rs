//! Checks over HTTP: of any web server, and of Patroni.

use bytes::Bytes;
use cygnet_config::model::{Endpoint, HttpCheck, HttpMethod, HttpVersion, PatroniCheck};
use memchr::memmem;
use tokio::time::timeout;

use super::{
    CLOSE_TIMEOUT, CheckFailure, DISCARD_MAX, READ_BYTES, Stream, Target, close_gracefully, http2, read, send,
};
use crate::health::protocol::{patroni, printable};
use crate::http::{ResponseBody, ResponseParser};

pub(super) const USER_AGENT: &str = "cygnet-check";
/// Maximum number of body bytes that a check examines.
const BODY_MAX: usize = 64 * 1024;
/// The responses to an unknown `Host`: of Django, of Rails, of ingress controllers, and of Apache.
const UNKNOWN_HOST_STATUSES: [u16; 4] = [400, 403, 404, 421];

/// A response whose head has been read.
struct Response {
    stream: Stream,
    status: u16,
    /// An error if the body's framing is malformed, which matters only to a check that reads the body.
    body: Result<ResponseBody, &'static str>,
}

impl Response {
    /// Reads the body until `is_enough` holds for it, it ends, or it has more than `limit` bytes.
    async fn read_body(
        &mut self,
        limit: usize,
        is_enough: impl Fn(&[u8]) -> bool,
    ) -> Result<&[u8], CheckFailure> {
        let body = self.body.as_mut().map_err(|reason| malformed(reason))?;
        let mut buffer = [0; READ_BYTES];
        while !is_enough(&body.text) && !body.is_over() && body.text.len() <= limit {
            match read(&mut self.stream, &mut buffer).await? {
                0 => break,
                count => body.feed(&buffer[..count]).map_err(malformed)?,
            }
        }
        Ok(&body.text)
    }

    /// Reads the rest of the response before closing. Servers log a client that closes earlier as aborted.
    async fn finish(mut self) {
        let _ = timeout(CLOSE_TIMEOUT, self.read_body(DISCARD_MAX, |_| false)).await;
        close_gracefully(self.stream, b"").await;
    }
}

fn malformed(reason: &str) -> CheckFailure {
    CheckFailure::Server(reason.to_owned())
}

pub(super) async fn run_check(
    stream: Stream,
    check: &HttpCheck,
    target: &Target,
) -> Result<(), CheckFailure> {
    if target.http2 {
        let response = request_over_http2(stream, check, target).await?;
        check_status(response.status, check, target)?;
        return check_body(&response.body, check);
    }
    let mut response = request(stream, check, target).await?;
    let verdict = async {
        check_status(response.status, check, target)?;
        if check.contains.is_some() {
            check_body(response.read_body(BODY_MAX, |body| has_text(body, check)).await?, check)?;
        }
        Ok(())
    };
    let verdict = verdict.await;
    tokio::spawn(response.finish());
    verdict
}

pub(super) async fn status(stream: Stream, check: &HttpCheck, target: &Target) -> Result<u16, CheckFailure> {
    if target.http2 {
        return Ok(request_over_http2(stream, check, target).await?.status);
    }
    let response = request(stream, check, target).await?;
    let status = response.status;
    tokio::spawn(response.finish());
    Ok(status)
}

async fn request_over_http2(
    stream: Stream,
    check: &HttpCheck,
    target: &Target,
) -> Result<http2::Response, CheckFailure> {
    let mut request = http2::request(check.method.word(), &host(check, target), &check.path, target);
    for (name, value) in header_lines(check, target).lines().filter_map(|line| line.split_once(':')) {
        request = request.header(name, value.trim());
    }
    let is_enough = |body: &[u8]| has_text(body, check) || body.len() > BODY_MAX;
    http2::send(stream, request, Bytes::new(), is_enough).await
}

fn check_status(status: u16, check: &HttpCheck, target: &Target) -> Result<(), CheckFailure> {
    if check.expect.has(status) {
        return Ok(());
    }
    let mut reason = format!("HTTP {status} instead of {}", check.expect);
    if check.host.is_none() && UNKNOWN_HOST_STATUSES.contains(&status) {
        reason += "; set `host` in the check if the server expects ";
        if check.default_headers || target.http2 {
            reason += &format!("another one than {}", host(check, target));
        } else {
            reason += "one";
        }
    }
    Err(CheckFailure::Server(reason))
}

/// Whether a body has the text that the check requires, if any.
fn has_text(body: &[u8], check: &HttpCheck) -> bool {
    check.contains.as_ref().is_none_or(|text| memmem::find(body, text.as_bytes()).is_some())
}

fn check_body(body: &[u8], check: &HttpCheck) -> Result<(), CheckFailure> {
    let Some(text) = check.contains.as_ref().filter(|_| !has_text(body, check)) else { return Ok(()) };
    Err(CheckFailure::Server(format!("the response does not contain \"{}\"", printable(text.as_bytes()))))
}

/// The default headers but `Host`, the login and the operator's headers, each with CRLF.
fn header_lines(check: &HttpCheck, target: &Target) -> String {
    let login =
        check.user.as_ref().zip(target.password.as_ref()).map(|(user, password)| password.as_basic(user));
    let defaults = check.default_headers.then(|| format!("User-Agent: {USER_AGENT}\r\nAccept: */*\r\n"));
    let own = check.headers.iter().map(|header| format!("{header}\r\n"));
    defaults.into_iter().chain(login).chain(own).collect()
}

pub(super) async fn check_patroni(
    stream: Stream,
    check: &PatroniCheck,
    target: &Target,
) -> Result<(), CheckFailure> {
    let http = HttpCheck { path: patroni::path(check), ..HttpCheck::default() };
    let mut response = request(stream, &http, target).await?;
    let status = response.status;
    // Patroni sends no length, and over TLS it closes without an alert.
    let verdict =
        patroni::judge(check.role, status, response.read_body(BODY_MAX, patroni::is_complete).await?);
    tokio::spawn(response.finish());
    Ok(verdict?)
}

/// The whole request in HTTP/1.
fn request_text(check: &HttpCheck, target: &Target) -> String {
    let mut text = format!("{} {} HTTP/{}\r\n", check.method.word(), check.path, check.version.as_str());
    if check.host.is_some() || check.default_headers {
        text += &format!("Host: {}\r\n", host(check, target));
    }
    text += &header_lines(check, target);
    if check.version == HttpVersion::Http11 {
        text += "Connection: close\r\n";
    }
    text + "\r\n"
}

async fn request(mut stream: Stream, check: &HttpCheck, target: &Target) -> Result<Response, CheckFailure> {
    send(&mut stream, request_text(check, target).as_bytes()).await?;
    let mut head = ResponseParser::default();
    let mut buffer = [0; READ_BYTES];
    loop {
        let count = read(&mut stream, &mut buffer).await?;
        if count == 0 {
            return Err(malformed("the connection ended before the response headers were complete"));
        }
        if let Some(status) = head.feed(&buffer[..count]).map_err(malformed)? {
            let body = head.body(&buffer[..count], check.method == HttpMethod::Head);
            return Ok(Response { stream, status, body });
        }
    }
}

/// The `Host` of the request.
fn host(check: &HttpCheck, target: &Target) -> String {
    check.host.as_ref().or(check.site_host.as_ref()).cloned().unwrap_or_else(|| authority(target))
}

/// The server's host name, else the name in its certificate, else its address.
pub(super) fn authority(target: &Target) -> String {
    let tls_name =
        || target.tls.as_ref()?.as_ref().ok()?.name().map(str::to_owned).or_else(|| target.tls_name.clone());
    target.authority.clone().or_else(tls_name).unwrap_or_else(|| match &target.address {
        Endpoint::Inet(address) => address.to_string(),
        Endpoint::Range(range) => range.first().to_string(),
        Endpoint::Unix(_) => "localhost".to_owned(),
        Endpoint::Named(host) => host.to_string(),
    })
}
