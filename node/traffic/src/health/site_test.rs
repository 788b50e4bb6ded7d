//! Sends the test of a site: one `GET` through its TLS and its rules, to its files or its servers.
//!
//! The request comes from the configuration alone. It does not pass a worker, so it counts in no metric, log or limit.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::host_patterns::HostPattern;
use cygnet_config::model::{
    Check, CheckKind, Endpoint, HostName, HttpCheck, ProxyVersion, Service, SiteTest,
};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::probe::{Target, response_status};
use crate::access::bans::BanList;
use crate::access::may_pass;
use crate::hash::hash_of_name;
use crate::http::fastcgi::{self, Connection};
use crate::http::files::{Directory, Script};
use crate::http::message::{ParsedRequest, RequestChanges, fields};
use crate::http::rules::{FileRequest, History, Origin, Request, Scratch};
use crate::outcome::Outcome;
use crate::plan::{Action, Forward, ServerPlan, ServicePlan, dispatch, roots};
use crate::proxy::{Finding, find_file};
use crate::tls::{ClientFacts, HandshakeFailure, TlsError, try_handshake};

/// The time limit of the response.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of servers that get the request.
const SERVERS_MAX: usize = 3;
/// The client address of the test, from the range for benchmarks (RFC 2544). It is the same on all nodes, so that no list
/// favours one of them, and a server that bans it bans no node.
pub const TEST_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 19, 255, 254));

/// The best result comes first. The texts say what has happened.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SiteTestResult {
    Passed(String),
    /// An error of the page. For some sites that is normal, such as an API without a home page.
    Doubtful(String),
    /// An error that is normal for no site, such as status 500 from a server.
    Failed(String),
    /// The test says nothing about the site.
    Skipped(String),
    /// No server is usable, which their checks report.
    NoServer,
}

/// The request of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestRequest {
    /// `None` if the site has only patterns as names.
    host: Option<String>,
    path: String,
    /// The operator has named the page, so it must work.
    pub is_configured: bool,
}

impl TestRequest {
    /// `None` if the service has no test.
    #[must_use]
    pub fn of(service: &ServicePlan) -> Option<Self> {
        let settings = &service.settings;
        let http =
            settings.http.as_ref().filter(|_| service.balances_requests() && !settings.refuses_tls())?;
        match &http.test {
            Some(SiteTest::Off) => None,
            Some(SiteTest::Get { host, path }) => Some(Self {
                host: host.clone().or_else(|| host_of(settings)),
                path: path.clone(),
                is_configured: true,
            }),
            None if settings.listen.is_empty() => None,
            None => Some(Self::home_page(settings)),
        }
    }

    fn home_page(settings: &Service) -> Self {
        Self { host: host_of(settings), path: "/".to_owned(), is_configured: false }
    }

    /// Differs for another request. State files have it.
    #[must_use]
    pub fn id(&self) -> u64 {
        hash_of_name(&format!(
            "{}{} {}",
            self.host.as_deref().unwrap_or_default(),
            self.path,
            self.is_configured
        ))
    }

    /// The request for people. It has only the first segment of the path, because the rest may be a secret.
    #[must_use]
    pub fn label(&self) -> String {
        match self.path[1..].find(['/', '?', ';']) {
            Some(end) => format!("GET {}…", &self.path[..end + 2]),
            None => format!("GET {}", self.path),
        }
    }
}

/// The first host name of a site. Where any host will do, it is the address that clients connect to.
fn host_of(settings: &Service) -> Option<String> {
    let names = || settings.site.iter().flat_map(|site| &site.names).map(|name| HostPattern::of(name));
    let exact = names().find_map(|name| if let HostPattern::Exact(name) = name { Some(name) } else { None });
    let listens_at = settings.listen.iter().filter_map(Endpoint::inet).map(|address| address.ip());
    let host = match (exact, listens_at.into_iter().find(|address| !address.is_unspecified())) {
        (Some(name), _) => name.to_owned(),
        _ if settings.site.is_some() && names().all(|name| name != HostPattern::Any) => return None,
        (None, Some(address)) => address.to_string(),
        (None, None) => "localhost".to_owned(),
    };
    Some(if host.contains(':') { format!("[{host}]") } else { host })
}

/// Where the rules lead the request.
enum Destination {
    File(FileRequest),
    /// With the first records of the request, if the servers get FastCGI.
    Servers(Vec<Target>, Option<Vec<u8>>),
    LoginService(Vec<Target>),
    Nowhere(SiteTestResult),
}

/// The results of looking the request up in a directory, as in [`History`].
#[derive(Clone, Default)]
struct Lookups {
    lacks_file: bool,
    script: Option<Box<(Arc<Directory>, Script)>>,
}

/// Tests a site on this node.
pub async fn send(site: &Arc<ServicePlan>, request: &TestRequest, now: Time) -> SiteTestResult {
    let Some(host) = &request.host else {
        return SiteTestResult::Skipped(
            "the site has only patterns as names, so `test` needs a host".to_owned(),
        );
    };
    if let Err(result) = handshake(site, host).await {
        return result;
    }
    let head = head_of(host, &request.path);
    let mut lookups = Lookups::default();
    loop {
        match route(site, head.as_bytes(), lookups.clone(), now) {
            Destination::File(file) => {
                let has_servers = file.has_servers && !lookups.lacks_file;
                let directory = Arc::clone(&file.wanted.directory);
                match open(file).await {
                    Err(result) => return result,
                    Ok(Finding::Response) => return of_status(200),
                    Ok(Finding::Script(script)) => lookups.script = Some(Box::new((directory, script))),
                    Ok(Finding::Nothing) if has_servers => lookups.lacks_file = true,
                    Ok(Finding::Nothing) => return of_status(404),
                }
            }
            Destination::Servers(targets, script) => return forward(targets, script, of_server_status).await,
            Destination::LoginService(targets) => return forward(targets, None, of_login_status).await,
            Destination::Nowhere(result) => return result,
        }
    }
}

/// Whether a service refuses a client for its address. With rules, that is status 403 for the page of the test, or for `/`.
#[must_use]
pub fn shuts_out(service: &Arc<ServicePlan>, client: IpAddr, is_https: bool) -> bool {
    let client = SocketAddr::new(client, 0);
    if !may_pass(service.clients.as_ref(), client) {
        return true;
    }
    if !service.balances_requests() {
        return false;
    }
    let TestRequest { host, path, .. } =
        TestRequest::of(service).unwrap_or_else(|| TestRequest::home_page(&service.settings));
    let head = head_of(&host.unwrap_or_default(), &path);
    let Ok(parsed) = ParsedRequest::parse(head.as_bytes()) else { return false };
    let history = History::uncounted();
    let request = view_of(&parsed, service, Origin::direct(client, is_https), &history);
    let mut scratch = Scratch::default();
    let action = dispatch(service, &request, &BanList::default(), &mut scratch, Time::ZERO).action;
    matches!(action, Action::Respond(response) if response.status == 403)
}

fn head_of(host: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: cygnet-check\r\nAccept: text/html\r\n\r\n")
}

/// The request as the rules see it.
fn view_of<'a>(
    parsed: &ParsedRequest<'a>,
    site: &ServicePlan,
    origin: Origin,
    history: &'a History,
) -> Request<'a> {
    let tls = site.tls.as_ref().and_then(|context| context.as_ref().ok()).map(|context| {
        let verification = context.verification(&String::from_utf8_lossy(parsed.host())).unwrap_or_default();
        ClientFacts { verification, certificate: None }
    });
    Request {
        method: parsed.method(),
        target: parsed.target(),
        host: parsed.host(),
        fields: parsed.lines(),
        content_length: None,
        origin,
        tls,
        history,
    }
}

/// An error is the result of the whole test.
async fn handshake(site: &Arc<ServicePlan>, host: &str) -> Result<(), SiteTestResult> {
    let skipped = |why: &str| Err(SiteTestResult::Skipped(why.to_owned()));
    let context = match &site.tls {
        None => return Ok(()),
        Some(Ok(context)) => context.clone(),
        Some(Err(_)) => return skipped("the site has no certificate"),
    };
    // Clients send no server name for an IP address (RFC 6066 section 3).
    let name = host.trim_matches(['[', ']']).parse::<IpAddr>().is_err().then(|| host.to_owned());
    let settings = Arc::clone(&site.settings);
    let attempt = move || settings.tls.as_ref().map(|tls| try_handshake(&context, tls, name.as_deref()));
    match spawn_blocking(attempt).await.ok().flatten() {
        None | Some(Ok(())) => Ok(()),
        Some(Err(TlsError::UnrecognizedName)) => {
            skipped("no certificate has its name, so `test` needs a host")
        }
        Some(Err(error)) if HandshakeFailure::of(&error) == HandshakeFailure::CertificateMissing => {
            skipped("the site requires a client certificate")
        }
        Some(Err(error)) => Err(SiteTestResult::Failed(format!("TLS: {error}"))),
    }
}

fn route(
    site: &Arc<ServicePlan>,
    head: &[u8],
    Lookups { lacks_file, script }: Lookups,
    now: Time,
) -> Destination {
    let skipped = |why: String| Destination::Nowhere(SiteTestResult::Skipped(why));
    let invalid = || skipped("the request is invalid".to_owned());
    let Ok(parsed) = ParsedRequest::parse(head) else { return invalid() };
    let history = History { lacks_file, script, ..History::uncounted() };
    let origin = Origin::direct(SocketAddr::new(TEST_CLIENT, 0), site.tls.is_some());
    let request = view_of(&parsed, site, origin, &history);
    let mut scratch = Scratch::default();
    match dispatch(site, &request, &BanList::default(), &mut scratch, now).action {
        Action::Serve(file, _) => Destination::File(file),
        // Such a client would get the abuse server.
        Action::Forward(forward) if !may_pass(forward.service.clients.as_ref(), origin.client) => {
            skipped(format!("the access list refuses {TEST_CLIENT}"))
        }
        Action::Forward(forward) => {
            let head = edited(&parsed, &request, &forward);
            let connection = Connection {
                client: origin.client,
                destination: None,
                is_https: origin.is_https,
                protocol: "HTTP/1.1",
            };
            let script = forward.script.map(|call| {
                let mut records = Vec::new();
                fastcgi::write_head(&call, &head, &connection, &mut records).map(|()| records)
            });
            match (targets(forward.service, &head, now), script.transpose()) {
                (Some(targets), Ok(script)) => Destination::Servers(targets, script),
                _ => invalid(),
            }
        }
        Action::Authenticate(subrequest) => {
            targets(subrequest.service, subrequest.head, now).map_or_else(invalid, Destination::LoginService)
        }
        Action::Respond(response)
            if matches!(response.outcome, Outcome::LocalResponse | Outcome::NotFound) =>
        {
            Destination::Nowhere(of_status(response.status))
        }
        Action::Respond(response) => {
            skipped(format!("the rules give {TEST_CLIENT} status {}", response.status))
        }
        Action::Wait(_) => skipped("the rules delay it".to_owned()),
    }
}

/// The head as the servers get it.
fn edited(parsed: &ParsedRequest<'_>, request: &Request<'_>, forward: &Forward<'_>) -> Vec<u8> {
    let changes = RequestChanges {
        target: forward.target,
        removes: &|name| forward.request_edits.removes(name),
        filters: &|name| forward.filters(name),
        checked: forward.checked,
        edit: &|head| forward.edit(request.history, head),
        buffered: None,
        forwarded: forward.forwarded,
        client: TEST_CLIENT,
        is_https: request.origin.is_https,
        destination: &|| None,
    };
    let mut head = Vec::new();
    parsed.write(&changes, &mut head);
    head
}

/// The first usable servers of a service, each with this request. `None` if the head is invalid.
fn targets(service: &ServicePlan, head: &[u8], now: Time) -> Option<Vec<Target>> {
    let request = ParsedRequest::parse(head).ok()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // A check writes these itself.
    let is_default = |name: &[u8]| {
        ["host", "accept", "user-agent"].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
    };
    let headers = fields(request.lines()).filter(|field| !is_default(field.name));
    let http = HttpCheck {
        path: text(request.target()),
        host: Some(text(request.host())),
        headers: headers.map(|field| format!("{}: {}", text(field.name), text(field.value))).collect(),
        ..HttpCheck::default()
    };
    let check = Arc::new(Check::new(CheckKind::Http(http)));
    let servers = service.regular().iter();
    let usable =
        servers.filter(|server| !server.settings.on_demand && !server.is_away(now, &service.settings));
    Some(usable.take(SERVERS_MAX).map(|server| target(server, &check)).collect())
}

/// Unlike a health check, the test always has the port and the TLS of real requests.
fn target(server: &ServerPlan, check: &Arc<Check>) -> Target {
    let settings = &server.settings;
    Target {
        proxy_protocol: settings.proxy_protocol,
        proxy_v1: settings.proxy_version == ProxyVersion::V1,
        http2: settings.http2,
        tls: server.tls.clone(),
        tls_name: settings.host.as_ref().map(HostName::certificate_name).map(str::to_owned),
        ..Target::new(server.address.clone(), server.source.clone(), Arc::clone(check))
    }
}

/// The best result of the servers. One that passes is enough.
async fn forward(
    targets: Vec<Target>,
    script: Option<Vec<u8>>,
    of_status: fn(u16) -> SiteTestResult,
) -> SiteTestResult {
    let mut requests = JoinSet::new();
    for target in targets {
        let script = script.clone();
        requests.spawn(async move {
            match timeout(TIMEOUT, response_status(&target, script)).await {
                Ok(Some(Ok(status))) => of_status(status),
                Ok(Some(Err(reason))) => SiteTestResult::Doubtful(reason),
                Ok(None) => SiteTestResult::Skipped("this node cannot send it".to_owned()),
                Err(_) => SiteTestResult::Doubtful(format!("no response within {TIMEOUT:?}")),
            }
        });
    }
    let mut results = Vec::new();
    while let Some(Ok(result)) = requests.join_next().await {
        if matches!(result, SiteTestResult::Passed(_)) {
            // The other servers would log a request that is broken off.
            requests.detach_all();
            return result;
        }
        results.push(result);
    }
    results.into_iter().min().unwrap_or(SiteTestResult::NoServer)
}

fn of_status(status: u16) -> SiteTestResult {
    let what = format!("status {status}");
    match Outcome::of_status(status) {
        Outcome::Rejected | Outcome::ServerError => SiteTestResult::Doubtful(what),
        _ => SiteTestResult::Passed(what),
    }
}

fn of_server_status(status: u16) -> SiteTestResult {
    if status < 500 { of_status(status) } else { SiteTestResult::Failed(format!("status {status}")) }
}

/// The test has no credentials, so it ends at the login service.
fn of_login_status(status: u16) -> SiteTestResult {
    let what = format!("status {status} from the login service");
    if status < 500 { SiteTestResult::Passed(what) } else { SiteTestResult::Failed(what) }
}

/// An error is the result of the whole test.
async fn open(FileRequest { root, wanted, .. }: FileRequest) -> Result<Finding, SiteTestResult> {
    let found = spawn_blocking(move || roots::with_timeout(TIMEOUT, move || find_file(&root, &wanted))).await;
    match found.ok().flatten() {
        Some(Ok(finding)) => Ok(finding),
        Some(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(Finding::Nothing),
        Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => Err(of_status(403)),
        Some(Err(error)) => Err(SiteTestResult::Failed(format!("the file cannot be read: {error}"))),
        // The plan's roots report a directory that hangs.
        None => Err(SiteTestResult::Skipped("the disk does not respond".to_owned())),
    }
}

#[cfg(test)]
mod tests;
