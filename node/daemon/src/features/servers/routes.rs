//! The routes that list, drain and restore servers.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_base::names::{FirstNames, listed};
use cygnet_config::shortened;
use serde::Deserialize;

use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, Params, command, params, respond};
use crate::types::machines::{MachineFacts, SetMachine};
use crate::types::servers::{ServerList, ServerName, ServerView, SetServer, SetServers};

/// The operations behind the routes for servers. The tests of the commands use a fake.
pub trait ServersApi: Send + Sync + 'static {
    /// The servers of all services, in the order of the configuration.
    fn servers(&self) -> ApiResult<Vec<ServerView>> {
        self.servers_of(|_| true)
    }

    /// The same for the services whose names are wanted.
    fn servers_of(&self, is_wanted: impl Fn(&str) -> bool) -> ApiResult<Vec<ServerView>>;

    /// The machines that are drained in all services.
    fn drained_machines(&self) -> Vec<MachineFacts>;

    /// Whether a drain is stored under this name, also for a server that has left DNS or the file.
    fn is_drained(&self, service: &str, server: &str) -> bool;

    /// Gives the writers to a deposed primary, if they are refused because of it. Returns whether it has done so.
    fn reinstate(&self, service: &str, server: &str) -> bool;

    /// Waits until this node has the settings that were committed before the call.
    fn refresh(&self) -> impl Future<Output = ApiResult<()>> + Send;

    /// Whether another node may have a setting that waits for a quorum, and that this one does not know.
    fn may_lack_settings(&self) -> bool;

    /// Commits the operator's setting for the servers that lack it. The router has checked that they exist.
    fn set_servers(
        &self,
        servers: Vec<ServerName>,
        admin: Admin,
    ) -> impl Future<Output = ApiResult<()>> + Send;

    /// Commits the operator's setting for the machine with this address. The router has checked that there is one.
    fn set_machine(&self, address: IpAddr, request: SetMachine)
    -> impl Future<Output = ApiResult<()>> + Send;
}

pub fn routes<A: ServersApi>(api: Arc<A>) -> Router {
    Router::new()
        .route("/v1/servers", get(servers::<A>).post(set_server::<A>))
        .route("/v1/servers/batch", post(set_servers::<A>))
        .with_state(api)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServiceFilter {
    service: Option<String>,
}

async fn servers<A: ServersApi>(State(api): State<Arc<A>>, which: Params<ServiceFilter>) -> Response {
    respond(async {
        let Some(service) = params(which)?.service else { return Ok(ServerList { servers: api.servers()? }) };
        let servers = api.servers_of(|name| name == service)?;
        if servers.is_empty() {
            check_service(&api.servers()?, &service)?;
        }
        Ok(ServerList { servers })
    })
    .await
}

async fn set_server<A: ServersApi>(State(api): State<Arc<A>>, request: Body<SetServer>) -> Response {
    command(request, async |change: SetServer| {
        let mut set = set_all(api.as_ref(), vec![change.name()], change.admin).await?;
        Ok(SetServer { server: set.pop().map_or(change.server, |it| it.server), ..change })
    })
    .await
}

async fn set_servers<A: ServersApi>(State(api): State<Arc<A>>, request: Body<SetServers>) -> Response {
    command(request, async |change: SetServers| {
        let servers = set_all(api.as_ref(), change.servers, change.admin).await?;
        Ok(SetServers { servers, ..change })
    })
    .await
}

/// Checks all servers before it commits the first setting. Returns them by their own names.
async fn set_all<A: ServersApi>(api: &A, named: Vec<ServerName>, admin: Admin) -> ApiResult<Vec<ServerName>> {
    // This needs no quorum, like the choice of the primary itself.
    let (mut done, named): (Vec<_>, Vec<_>) =
        named.into_iter().partition(|it| admin == Admin::Ready && api.reinstate(&it.service, &it.server));
    if named.is_empty() {
        return Ok(done);
    }
    api.refresh().await?;
    let servers = look_up(api, &named, admin)?;
    api.set_servers(servers.clone(), admin).await?;
    done.extend(servers);
    Ok(done)
}

/// The own names of servers, if each may get this setting.
fn look_up<A: ServersApi>(api: &A, named: &[ServerName], admin: Admin) -> ApiResult<Vec<ServerName>> {
    let services: HashSet<&str> = named.iter().map(|it| it.service.as_str()).collect();
    let servers = api.servers_of(|service| services.contains(service))?;
    let mut by_service: HashMap<&str, Vec<ServerView>> = HashMap::new();
    for server in servers {
        if let Some(service) = services.get(server.service.as_str()) {
            by_service.entry(service).or_default().push(server);
        }
    }
    let own_name = |name @ ServerName { service, server }: &ServerName| {
        let of_service = by_service.get(service.as_str()).map_or(&[][..], Vec::as_slice);
        let known = match known_server(of_service, service, server) {
            Ok(known) => known,
            // The drain of a machine that has left DNS can be lifted.
            Err(_) if admin == Admin::Ready && api.is_drained(service, server) => return Ok(name.clone()),
            Err(unknown) => return check_service(&api.servers()?, service).and(Err(unknown)),
        };
        if let (Admin::Ready, Some(drain)) = (admin, &known.machine) {
            let error = format!("its whole machine is {}", drain.describe());
            let remedy = format!("cygnet server ready {}", drain.machine);
            return Err(ApiError::new(ErrorCode::Refused, error, remedy));
        }
        Ok(ServerName { service: service.clone(), server: known.name.clone() })
    };
    named.iter().map(own_name).collect()
}

/// Returns an error that lists the known services if `service` is not one of them.
fn check_service(servers: &[ServerView], service: &str) -> ApiResult<()> {
    if servers.iter().any(|server| server.service == service) {
        return Ok(());
    }
    let mut services: Vec<&str> = servers.iter().map(|server| server.service.as_str()).collect();
    services.dedup();
    let services = if services.is_empty() { "none".to_owned() } else { listed(&services) };
    let error = format!("no service {}", shortened(service));
    Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {services}")))
}

/// Finds a server, or returns an error with the known ones.
pub fn known_server<'s>(servers: &'s [ServerView], service: &str, name: &str) -> ApiResult<&'s ServerView> {
    check_service(servers, service)?;
    let of_service = || servers.iter().filter(|server| server.service == service);
    // The target of an SRV record also identifies a server, unless several records have it.
    let targeted: Vec<_> = of_service().filter(|server| server.is_target(name)).collect();
    let by_target = || targeted.first().copied().filter(|_| targeted.len() == 1);
    of_service().find(|server| server.name == name).or_else(by_target).ok_or_else(|| {
        let names: Vec<&str> = of_service().map(|server| server.name.as_str()).collect();
        let error = format!("service {service} has no server {}", shortened(name));
        ApiError::new(ErrorCode::NotFound, error, format!("it has: {}", listed(&names)))
    })
}

impl Command for SetServer {
    fn audit(&self) -> AuditEntry<'_> {
        let (verb, service, server) = (self.admin.word(), shortened(&self.service), shortened(&self.server));
        AuditEntry {
            command_line: Some(format!("server {verb} {service} {server}")),
            author: &self.author,
            comment: "",
        }
    }
}

impl Command for SetServers {
    fn audit(&self) -> AuditEntry<'_> {
        let describe = |it: &ServerName| format!("{} {}", shortened(&it.service), shortened(&it.server));
        let servers: Vec<String> = self.servers.iter().map(describe).collect();
        AuditEntry {
            command_line: Some(format!("server {} {}", self.admin.word(), FirstNames(&servers))),
            author: &self.author,
            comment: "",
        }
    }
}
