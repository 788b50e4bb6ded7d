//! Sends a control request. It passes the rules of the current plan like a client's, but counts nowhere.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{Check, CheckKind, HostName, HttpCheck};
use cygnet_ha::time::Time;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, spawn_blocking};

use super::probe::{Target, http_status};
use crate::access::bans::BanList;
use crate::http::message::{ParsedRequest, RequestChanges, fields};
use crate::http::rules::{FileRequest, History, Origin, Request, Scratch};
use crate::outcome::{Area, Outcome};
use crate::plan::{Action, Admin, Admission, ControlRequest, Forward, Plan, ServerPlan, dispatch, roots};
use crate::proxy::find_file;
use crate::tls::ClientFacts;

/// The time limit of one request.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of servers that get the request.
const SERVERS_MAX: usize = 3;
/// Stands in for the client, who must not be banned for the node's requests. From the range for benchmarks (RFC 2544).
const NEUTRAL_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 19, 255, 254));

/// The best result comes first. The texts say what has happened.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ControlResult {
    Passed,
    /// This path does not exist.
    Missing(String),
    /// A refusal that no renaming explains.
    Refused(String),
    /// Status 5xx, or no response.
    Failed(String),
    /// The rules lead elsewhere, or this node cannot send the request.
    Unknown,
}

enum Destination {
    File(FileRequest),
    Servers(Vec<Target>),
}

/// Sends a request that is to test this area of this service.
pub async fn send(
    plan: &Plan,
    request: &ControlRequest,
    service: &str,
    area: Area,
    now: Time,
) -> ControlResult {
    let mut best = ControlResult::Unknown;
    for client in [NEUTRAL_CLIENT, request.client] {
        best = best.min(match route(plan, request, client, service, area, now) {
            Some(Destination::File(file)) => return open(file).await,
            Some(Destination::Servers(targets)) => forward(targets).await,
            None => ControlResult::Unknown,
        });
        // Only the rules or an access list of the servers may need the real client.
        if !matches!(best, ControlResult::Unknown | ControlResult::Refused(_)) {
            break;
        }
    }
    best
}

fn route(
    plan: &Plan,
    control: &ControlRequest,
    client: IpAddr,
    service: &str,
    area: Area,
    now: Time,
) -> Option<Destination> {
    let site = plan.service(&control.site)?;
    let head =
        format!("GET {} HTTP/1.1\r\nHost: {}\r\nAccept: text/html\r\n\r\n", control.path, control.host);
    let parsed = ParsedRequest::parse(head.as_bytes()).ok()?;
    let history = History { lacks_file: area == Area::Servers, ..History::uncounted() };
    let request = Request {
        method: parsed.method(),
        target: parsed.target(),
        host: parsed.host(),
        fields: parsed.lines(),
        content_length: None,
        origin: Origin {
            peer: SocketAddr::new(control.proxy.unwrap_or(client), 0),
            ..Origin::direct(SocketAddr::new(client, 0), control.is_https)
        },
        tls: control.is_https.then(ClientFacts::default),
        history: &history,
    };
    let mut scratch = Scratch::default();
    match (dispatch(site, &request, &BanList::default(), &mut scratch, now).action, area) {
        (Action::Serve(file, _), Area::Files) if *site.name == *service && !file.has_servers => {
            Some(Destination::File(file))
        }
        (Action::Forward(forward), Area::Servers) if *forward.service.name == *service => {
            let check = Arc::new(as_check(&parsed, &request, &forward)?);
            let usable =
                forward.service.regular().iter().filter(|server| {
                    server.admin == Admin::Ready && server.state.admission() == Admission::Open
                });
            Some(Destination::Servers(
                usable.take(SERVERS_MAX).map(|server| target(server, &check)).collect(),
            ))
        }
        _ => None,
    }
}

/// The request as its servers get it.
fn as_check(parsed: &ParsedRequest<'_>, request: &Request<'_>, forward: &Forward<'_>) -> Option<Check> {
    let changes = RequestChanges {
        target: forward.target,
        removes: &|name| forward.request_edits.removes(name),
        filters: &|name| forward.filters(name),
        checked: forward.checked,
        edit: &|head| forward.edit(request.history, head),
        buffered: None,
        forwarded: forward.forwarded,
        client: request.origin.client.ip(),
        is_https: request.origin.is_https,
        destination: &|| None,
    };
    let mut head = Vec::new();
    parsed.write(&changes, &mut head);
    let edited = ParsedRequest::parse(&head).ok()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let headers = fields(edited.lines()).filter(|field| !field.is("host") && !field.is("accept"));
    let http = HttpCheck {
        path: text(edited.target()),
        host: Some(text(edited.host())),
        headers: headers.map(|field| format!("{}: {}", text(field.name), text(field.value))).collect(),
        ..HttpCheck::default()
    };
    Some(Check { timeout: TIMEOUT, ..Check::new(CheckKind::Http(http)) })
}

/// Unlike a health check, a control request always has the port and the TLS of real requests.
fn target(server: &ServerPlan, check: &Arc<Check>) -> Target {
    let settings = &server.settings;
    Target {
        proxy_protocol: settings.proxy_protocol,
        proxy_v1: settings.proxy_v1,
        http2: settings.http2,
        tls: server.tls.clone(),
        tls_name: settings.host.as_ref().map(HostName::certificate_name).map(str::to_owned),
        ..Target::new(server.address.clone(), server.source.clone(), Arc::clone(check))
    }
}

async fn forward(targets: Vec<Target>) -> ControlResult {
    let mut requests = JoinSet::new();
    for target in targets {
        requests.spawn(async move {
            match http_status(&target).await {
                Some(Ok(status)) => of_status(status),
                Some(Err(reason)) => ControlResult::Failed(reason),
                None => ControlResult::Unknown,
            }
        });
    }
    requests.join_all().await.into_iter().min().unwrap_or(ControlResult::Unknown)
}

fn of_status(status: u16) -> ControlResult {
    let reason = format!("status {status}");
    match Outcome::of_status(status) {
        Outcome::Rejected if matches!(status, 404 | 410) => ControlResult::Missing(reason),
        Outcome::Rejected => ControlResult::Refused(reason),
        Outcome::ServerError => ControlResult::Failed(reason),
        _ => ControlResult::Passed,
    }
}

/// A directory that hangs gives no result. It is reported by the plan's roots.
async fn open(file: FileRequest) -> ControlResult {
    let result = spawn_blocking(move || roots::with_timeout(TIMEOUT, move || look_up(&file))).await;
    result.ok().flatten().unwrap_or(ControlResult::Unknown)
}

fn look_up(FileRequest { root, wanted, .. }: &FileRequest) -> ControlResult {
    let directory = root.display();
    match find_file(root, wanted) {
        Ok(true) => ControlResult::Passed,
        Err(error) if error.kind() != ErrorKind::NotFound => {
            ControlResult::Refused(format!("{error} in {directory}"))
        }
        _ if roots::may_have_readable_file(root) => {
            ControlResult::Missing(format!("no such file in {directory}"))
        }
        _ => ControlResult::Refused(format!("{directory} has no readable file")),
    }
}
