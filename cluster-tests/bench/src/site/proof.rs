//! Checks that a proxy does all the work of the site: one that skipped a part would look cheap.

use anyhow::{Context, Result, bail, ensure};

use super::curl::Curl;
use super::{HSTS, returning_visitor};
use crate::origin::{self, LARGE, PAGE};
use crate::peers::Setup;
use crate::process::Alive;
use crate::request::Request;
use crate::sandbox::{API_SERVER, SERVERS};

/// Requests with one cookie: so many that round robin in two workers would reach both servers.
const VISITS: usize = 6;

/// Waits until the proxy serves the site, then checks documents, rules, headers, cookie and pool.
pub(crate) fn wait_until_serving(proxy: &mut dyn Alive, setup: &Setup) -> Result<()> {
    let curl = Curl::new(setup);
    origin::wait_for_response(proxy, || {
        let status = curl.get(&Request::browser(PAGE.path, None))?.status;
        ensure!(status == 200, "status {status}");
        Ok(())
    })?;
    let visitor = returning_visitor(setup, PAGE.path)?;
    documents(&curl, &visitor, setup.identity.is_some())?;
    rules(&curl, &visitor)?;
    if let Some(feature) = setup.workload.feature() {
        feature.prove(setup, &visitor)?;
    }
    forwarding(&curl, &visitor, setup)
}

fn documents(curl: &Curl<'_>, visitor: &Request, is_tls: bool) -> Result<()> {
    for document in [PAGE, LARGE] {
        let path = document.path;
        let response = curl.get(&visitor.to(path))?;
        ensure!(response.status == 200, "{path}: status {}", response.status);
        ensure!(response.body == document.content(), "{path} is not what the server has");
        let hsts = response.header("strict-transport-security");
        ensure!(hsts == is_tls.then_some(HSTS), "{path}: Strict-Transport-Security is {hsts:?}");
        ensure!(response.header("set-cookie").is_none(), "{path}: the cookie is set again");
    }
    Ok(())
}

fn rules(curl: &Curl<'_>, visitor: &Request) -> Result<()> {
    // The servers respond to these paths with 200, so each status is the proxy's.
    for (path, expected) in [("/old", 301), ("/admin/echo", 403), ("/index.bak", 404)] {
        let status = curl.get(&visitor.to(path))?.status;
        ensure!(status == expected, "{path}: status {status} instead of {expected}");
    }
    let server = Echo::get(curl, &visitor.to("/api/echo"))?.server;
    ensure!(server == API_SERVER, "/api went to {server}");
    Ok(())
}

fn forwarding(curl: &Curl<'_>, visitor: &Request, setup: &Setup) -> Result<()> {
    let forged = visitor.to("/echo").with("X-Forwarded-For: 203.0.113.9").with("X-Forwarded-Proto: ftp");
    let echoes = (0..VISITS).map(|_| Echo::get(curl, &forged)).collect::<Result<Vec<_>>>()?;
    let expected = format!("{} {}", setup.client, if setup.identity.is_some() { "https" } else { "http" });
    for echo in &echoes {
        ensure!(echo.forwarded == expected, "the X-Forwarded headers are {:?}", echo.forwarded);
    }
    ensure!(
        SERVERS.iter().any(|server| echoes.iter().all(|echo| echo.server == *server)),
        "the cookie does not select one server: {echoes:?}"
    );
    ensure!(echoes.iter().any(|echo| echo.is_reused), "no server connection was reused");
    Ok(())
}

/// A server's report about a request.
#[derive(Debug)]
struct Echo {
    server: String,
    /// Whether the server connection has carried an earlier request.
    is_reused: bool,
    /// `X-Forwarded-For` and `X-Forwarded-Proto`.
    forwarded: String,
}

impl Echo {
    fn get(curl: &Curl<'_>, request: &Request) -> Result<Self> {
        let response = curl.get(request)?;
        ensure!(response.status == 200, "{}: status {}", request.path, response.status);
        let text = String::from_utf8(response.body).context("the echo is not text")?;
        let &[server, requests, forwarded] = text.splitn(3, ' ').collect::<Vec<_>>().as_slice() else {
            bail!("{}: not an echo: {text}", request.path);
        };
        Ok(Self { server: server.to_owned(), is_reused: requests != "1", forwarded: forwarded.to_owned() })
    }
}
