//! The routes that list, drain and restore servers.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use cygnet_base::names::listed;
use cygnet_config::shortened;
use serde::Deserialize;

use crate::base::api::types::{Admin, ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, Params, command, params, respond};
use crate::types::machines::{MachineFacts, SetMachine};
use crate::types::servers::{ServerList, ServerView, SetServer};

/// The operations behind the routes for servers. The tests of the commands use a fake.
pub trait ServersApi: Send + Sync + 'static {
    /// The servers of all services, in the order of the configuration.
    fn servers(&self) -> ApiResult<Vec<ServerView>>;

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

    /// Commits the operator's setting for a server, unless it has that one. The router has checked that the server exists.
    fn set_server(&self, change: SetServer) -> impl Future<Output = ApiResult<()>> + Send;

    /// Commits the operator's setting for the machine with this address. The router has checked that there is one.
    fn set_machine(&self, address: IpAddr, request: SetMachine)
    -> impl Future<Output = ApiResult<()>> + Send;
}

pub fn routes<A: ServersApi>(api: Arc<A>) -> Router {
    Router::new().route("/v1/servers", get(servers::<A>).post(set_server::<A>)).with_state(api)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServiceFilter {
    service: Option<String>,
}

async fn servers<A: ServersApi>(State(api): State<Arc<A>>, which: Params<ServiceFilter>) -> Response {
    respond(async {
        let which = params(which)?.service;
        let mut servers = api.servers()?;
        if let Some(service) = which {
            check_service(&servers, &service)?;
            servers.retain(|server| server.service == service);
        }
        Ok(ServerList { servers })
    })
    .await
}

async fn set_server<A: ServersApi>(State(api): State<Arc<A>>, request: Body<SetServer>) -> Response {
    command(request, async |change: SetServer| {
        // This needs no quorum, like the choice of the primary itself.
        if change.admin == Admin::Ready && api.reinstate(&change.service, &change.server) {
            return Ok(change);
        }
        api.refresh().await?;
        let servers = api.servers()?;
        let server = match known_server(&servers, &change.service, &change.server) {
            // The drain of a machine that has left DNS can be lifted.
            Err(_) if change.admin == Admin::Ready && api.is_drained(&change.service, &change.server) => {
                return api.set_server(change.clone()).await.map(|()| change);
            }
            known => known?,
        };
        let change = SetServer { server: server.name.clone(), ..change };
        if let (Admin::Ready, Some(drain)) = (change.admin, &server.machine) {
            let error = format!("its whole machine is {}", drain.describe());
            let remedy = format!("cygnet server ready {}", drain.machine);
            return Err(ApiError::new(ErrorCode::Refused, error, remedy));
        }
        api.set_server(change.clone()).await?;
        Ok(change)
    })
    .await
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
