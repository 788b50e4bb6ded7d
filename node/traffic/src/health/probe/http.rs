//! Checks over HTTP/1.1: of any web server, and of Patroni.

use cygnet_config::model::{Endpoint, HttpCheck, HttpMethod, PatroniCheck};
use memchr::memmem;
use tokio::time::timeout;

use super::{CLOSE_TIMEOUT, DISCARD_MAX, Failure, READ_BYTES, Stream, Target, close_gracefully, read, send};
use crate::health::protocol::{patroni, printable};
use crate::http::{ResponseBody, ResponseParser};

/// Maximum number of body bytes that a check examines.
const BODY_MAX: usize = 64 * 1024;

/// A response whose head has been read.
struct Response {
    stream: Stream,
    status: u16,
    /// An error if the body's framing is malformed, which matters only to a check that reads the body.
    body: Result<ResponseBody, &'static str>,
}

impl Response {
    /// Reads the body until `is_enough` holds for it, it ends, or it has more than `limit` bytes.
    async fn read_body(&mut self, limit: usize, is_enough: impl Fn(&[u8]) -> bool) -> Result<&[u8], Failure> {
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

fn malformed(reason: &str) -> Failure {
    Failure::Server(reason.to_owned())
}

pub(super) async fn run_check(stream: Stream, check: &HttpCheck, target: &Target) -> Result<(), Failure> {
    let mut response = request(stream, check, target).await?;
    let verdict = evaluate_response(&mut response, check).await;
    tokio::spawn(response.finish());
    verdict
}

async fn evaluate_response(response: &mut Response, check: &HttpCheck) -> Result<(), Failure> {
    if !check.expect.has(response.status) {
        return Err(Failure::Server(format!("HTTP {} instead of {}", response.status, check.expect)));
    }
    let Some(text) = check.contains.as_deref().map(str::as_bytes) else { return Ok(()) };
    let has_text = |body: &[u8]| memmem::find(body, text).is_some();
    if has_text(response.read_body(BODY_MAX, has_text).await?) {
        return Ok(());
    }
    Err(Failure::Server(format!("the response does not contain \"{}\"", printable(text))))
}

pub(super) async fn check_patroni(
    stream: Stream,
    check: &PatroniCheck,
    target: &Target,
) -> Result<(), Failure> {
    let http = HttpCheck { path: patroni::path(check), ..HttpCheck::default() };
    let mut response = request(stream, &http, target).await?;
    let status = response.status;
    // Patroni sends no length, and over TLS it closes without an alert.
    let verdict =
        patroni::judge(check.role, status, response.read_body(BODY_MAX, patroni::is_complete).await?);
    tokio::spawn(response.finish());
    Ok(verdict?)
}

async fn request(mut stream: Stream, check: &HttpCheck, target: &Target) -> Result<Response, Failure> {
    let host = check.host.clone().unwrap_or_else(|| authority(target));
    let headers: String = check.headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let login = match (&check.user, &target.password) {
        (Some(user), Some(password)) => password.as_basic(user),
        _ => String::new(),
    };
    let text = format!(
        "{} {} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: cygnet-check\r\nAccept: */*\r\nConnection: close\r\n{login}{headers}\r\n",
        check.method.word(),
        check.path
    );
    send(&mut stream, text.as_bytes()).await?;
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

/// The server's host name, else the name in its certificate, else its address.
pub(super) fn authority(target: &Target) -> String {
    let tls_name =
        || target.tls.as_ref()?.as_ref().ok()?.name().map(str::to_owned).or_else(|| target.tls_name.clone());
    target.authority.clone().or_else(tls_name).unwrap_or_else(|| match &target.address {
        Endpoint::Inet(address) => address.to_string(),
        Endpoint::Unix(_) => "localhost".to_owned(),
        Endpoint::Named(host) => host.to_string(),
    })
}
