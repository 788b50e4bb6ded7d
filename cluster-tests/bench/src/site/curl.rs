//! Single requests to the site by curl, which speaks all versions of HTTP and verifies the certificate.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::http1;
use crate::peers::Setup;
use crate::process::find;
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::tls::GROUPS;

/// How long one request may take, in seconds.
const TIMEOUT: &str = "5";

/// A client with the protocol of a workload.
pub(super) struct Curl<'a> {
    setup: &'a Setup,
}

/// A response, as curl prints it.
pub(super) struct Response {
    pub(super) status: u16,
    head: String,
    pub(super) body: Vec<u8>,
}

impl<'a> Curl<'a> {
    pub(super) const fn new(setup: &'a Setup) -> Self {
        Self { setup }
    }

    /// Sends `request` on a new connection. A response in another version of HTTP than the workload's is an error.
    pub(super) fn get(&self, request: &Request) -> Result<Response> {
        let (option, version) = match self.setup.workload.streams() {
            Some(_) if self.setup.workload.is_http3() => ("--http3-only", "HTTP/3"),
            Some(_) => ("--http2", "HTTP/2"),
            None => ("--http1.1", "HTTP/1.1"),
        };
        let mut command = Command::new(find("curl")?);
        // Neither the user's .curlrc nor a proxy from the environment may change the request.
        command.args(["--disable", "--noproxy", "*", "--silent", "--show-error", "--include", option]);
        command.args(["--max-time", TIMEOUT, "--connect-to", &format!("::{FRONT}")]);
        for header in &request.headers {
            command.args(["--header", header]);
        }
        let scheme = match &self.setup.identity {
            Some(identity) => {
                command.arg("--cacert").arg(&identity.certificate_file).args(["--curves", GROUPS]);
                "https"
            }
            None => "http",
        };
        command.arg(format!("{scheme}://{}{}", request.host, request.path));
        let output = command.output().context("cannot run curl")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Response::parse(output.stdout, version).with_context(|| format!("GET {}", request.path))
    }
}

impl Response {
    fn parse(mut bytes: Vec<u8>, version: &str) -> Result<Self> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").context("no HTTP response")?;
        let body = bytes.split_off(end + 4);
        let head = String::from_utf8_lossy(&bytes).into_owned();
        let mut words = head.split_whitespace();
        ensure!(words.next() == Some(version), "the response is not {version}: {head}");
        let status = words.next().and_then(|status| status.parse().ok()).context("no status")?;
        Ok(Self { status, head, body })
    }

    /// The value of the first header with this name.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        http1::header(&self.head, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_split_into_status_headers_and_body() {
        let bytes = b"HTTP/2 301 \r\nLocation: http://a/b\r\n\r\nmoved\r\n\r\n".to_vec();
        let response = Response::parse(bytes, "HTTP/2").unwrap();
        assert_eq!((response.status, response.body.as_slice()), (301, b"moved\r\n\r\n".as_slice()));
        assert_eq!((response.header("location"), response.header("etag")), (Some("http://a/b"), None));
    }

    #[test]
    fn fallback_to_another_version_is_an_error() {
        assert!(Response::parse(b"HTTP/1.1 200 OK\r\n\r\n".to_vec(), "HTTP/2").is_err());
    }
}
