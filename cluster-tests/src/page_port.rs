//! A client of the page's port, without TLS.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use openssl::base64::encode_block;
use serde_json::Value;

use crate::inside;

/// The port of the page.
pub const PORT: u16 = 8404;
/// The line of `[page]` with the user of [`LOGIN`].
pub const USERS: &str = "users = { anna = \"$apr1$gkKMdzpp$HmjxmNPPWXJaWX1SJ.rX71\" }";
/// A user and her password.
pub const LOGIN: &str = "anna:secret";
const TIMEOUT: Duration = Duration::from_secs(10);

/// A `[page]` on all addresses, for [`LOGIN`].
#[must_use]
pub fn table() -> String {
    format!("[page]\nlisten = [\"0.0.0.0:{PORT}\"]\ntls = false\n{USERS}\n")
}

/// Sends `line`, such as `GET /`, from the node `from`. Returns the status and the whole response.
///
/// # Errors
/// If there is no response.
pub fn request(from: &str, to: SocketAddr, line: &str, login: Option<&str>) -> Result<(u16, String)> {
    let mut stream = inside::call(from, || Ok(TcpStream::connect_timeout(&to, TIMEOUT)?))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let login = login.map(|login| format!("Authorization: Basic {}\r\n", encode_block(login.as_bytes())));
    let head =
        format!("{line} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\n{}\r\n", login.unwrap_or_default());
    stream.write_all(head.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let status = response.split(' ').nth(1).with_context(|| format!("no response from {to}"))?;
    Ok((status.parse()?, response))
}

/// Requests `path` with [`LOGIN`].
///
/// # Errors
/// If the response is not JSON with status 200.
pub fn json(from: &str, to: SocketAddr, path: &str) -> Result<Value> {
    let (status, response) = request(from, to, &format!("GET {path}"), Some(LOGIN))?;
    ensure!(status == 200, "{path} at {to}: {response}");
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
}

/// The entry of a list in `/v1/stats` that has this name; `null` if there is none.
#[must_use]
pub fn named<'v>(list: &'v Value, name: &str) -> &'v Value {
    list.as_array().into_iter().flatten().find(|entry| entry["name"] == name).unwrap_or(&Value::Null)
}
