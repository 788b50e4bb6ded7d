//! The routes: they turn requests into calls of [`NodeApi`], and results into JSON.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::ConnectInfo;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Json, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use cygnet_config::{TEXT_BYTES_MAX, shortened};
use cygnet_ha::events::Event;
use cygnet_ha::vip::Role;
use serde::{Deserialize, Serialize};

use super::audit::{NotDone, command};
use super::node_api::NodeApi;
use super::roles::{self, ConnectedCaller};
use super::types::{
    Admin, ApiError, CLIENTS_PAGE_MAX, Clients, ClientsQuery, DRAIN_LISTED_MAX, DrainQuery, Drains,
    EVENTS_PAGE_MAX, ErrorCode, EventsQuery, MemberChange, NewToken, Reply, ServerView, Servers, SetNode,
    SetServer, SwitchOver, TOKEN_SECONDS_MAX, Vips, Why,
};
use crate::connections::{self, counts};
use crate::drill::types::Drill;
use crate::machines::types::{MachineFacts, SetMachine};
use crate::status::Status;
use crate::upgrade::types::Upgrade;
use crate::why::{self, periods};
use crate::{certificates, configuration, dashboard, drain, hooks, load, machines, metrics, switchover};

/// Maximum length of a request, bytes: the longest configuration as JSON, with room for escapes.
pub const BODY_BYTES_MAX: usize = 4 * TEXT_BYTES_MAX;
/// Time limit for a request, including the checks on the peers and the commit.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(45);

/// The answer to a request, or why there is none.
pub(crate) type Answer<T> = Result<T, ApiError>;

/// Creates the API of a node.
pub fn router<A: NodeApi>(api: Arc<A>) -> Router {
    Router::new()
        .route("/v1/status", get(status::<A>))
        .route("/v1/vips", get(vips::<A>))
        .merge(configuration::routes::routes::<A>())
        .merge(connections::routes::routes::<A>())
        .merge(counts::routes::<A>())
        .merge(load::recorder::routes::<A>())
        .route("/v1/servers", get(servers::<A>).post(set_server::<A>))
        .route("/v1/machines", post(set_machine::<A>))
        .route("/v1/cluster/members", get(members::<A>).post(change_members::<A>))
        .route("/v1/cluster/tokens", post(create_token::<A>))
        .route("/v1/cluster/recovery", get(recovery::<A>))
        .merge(certificates::routes::routes::<A>())
        .merge(hooks::types::routes::<A>())
        .route("/v1/clients", get(clients::<A>))
        .route("/v1/events", get(events::<A>))
        .route("/v1/cluster/events", get(cluster_events::<A>))
        .route("/v1/node", post(set_node::<A>))
        .route("/v1/switchover", post(switch_over::<A>))
        .route("/v1/drill", post(drill::<A>))
        .route("/v1/drain", get(drains::<A>))
        .route("/v1/upgrade", post(upgrade::<A>))
        .route("/v1/why", get(why::<A>))
        .merge(metrics::routes::<A>())
        .merge(dashboard::routes::<A>())
        .fallback(async || refuse(not_found("no such resource")))
        .method_not_allowed_fallback(async || refuse(usage("this method is not allowed here")))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(api)
}

pub(crate) fn usage(error: impl Into<String>) -> ApiError {
    ApiError::new(
        ErrorCode::Usage,
        error,
        "docs/api.md describes the API; is the command of another version?",
    )
}

fn not_found(error: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::NotFound, error, "")
}

/// Runs a request within its time limit, and writes the answer as JSON.
pub(crate) async fn answer<T: Serialize>(work: impl Future<Output = Answer<T>>) -> Response {
    answer_with(|body| Json(Reply::new(body)).into_response(), work).await
}

/// Runs a request within its time limit, and writes the answer with `write`.
pub(crate) async fn answer_with<T>(
    write: impl FnOnce(T) -> Response,
    work: impl Future<Output = Answer<T>>,
) -> Response {
    let late = || {
        let error = format!("the node did not answer within {} s", REQUEST_TIME_MAX.as_secs());
        ApiError::new(ErrorCode::TimedOut, error, "it may still happen: look with `cygnet status`")
    };
    match tokio::time::timeout(REQUEST_TIME_MAX, work).await.unwrap_or_else(|_| Err(late())) {
        Ok(body) => write(body),
        Err(error) => refuse(error),
    }
}

/// Writes an error response.
pub(crate) fn refuse(error: ApiError) -> Response {
    let not_done = NotDone(error.code, error.error.clone());
    let mut response = (http_status(error.code), Json(Reply::new(error))).into_response();
    response.extensions_mut().insert(not_done);
    response
}

fn http_status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Error | ErrorCode::Unreachable => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorCode::Usage => StatusCode::BAD_REQUEST,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        ErrorCode::Invalid => StatusCode::UNPROCESSABLE_ENTITY,
        ErrorCode::NotFound => StatusCode::NOT_FOUND,
        ErrorCode::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::Refused => StatusCode::CONFLICT,
        ErrorCode::TimedOut => StatusCode::GATEWAY_TIMEOUT,
    }
}

pub(crate) type Body<T> = Result<Json<T>, JsonRejection>;
pub(crate) type Params<T> = Result<Query<T>, QueryRejection>;

pub(crate) fn body<T>(body: Body<T>) -> Answer<T> {
    body.map(|Json(body)| body).map_err(|rejection| usage(rejection.body_text()))
}

pub(crate) fn params<T>(params: Params<T>) -> Answer<T> {
    params.map(|Query(params)| params).map_err(|rejection| usage(rejection.body_text()))
}

async fn status<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    answer(async { counts::facts(&*api).await.map(Status::of) }).await
}

async fn vips<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    answer(async { api.vips().await.map(|vips| Vips { vips }) }).await
}

/// Checks that a text which becomes part of the history is short and has only one line.
pub(crate) fn short_line(what: &str, text: &str, bytes_max: usize) -> Answer<()> {
    if text.len() > bytes_max {
        let error = format!("the {what} has {} bytes, and {bytes_max} is the limit", text.len());
        return Err(ApiError::new(ErrorCode::Usage, error, "shorten it"));
    }
    if text.contains(char::is_control) {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("the {what} has control characters"),
            "write one line",
        ));
    }
    Ok(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WhichService {
    service: Option<String>,
}

async fn servers<A: NodeApi>(State(api): State<Arc<A>>, which: Params<WhichService>) -> Response {
    answer(async {
        let which = params(which)?.service;
        let mut servers = api.servers().await?;
        if let Some(service) = which {
            known_service(&servers, &service)?;
            servers.retain(|server| server.service == service);
        }
        Ok(Servers { servers })
    })
    .await
}

async fn set_server<A: NodeApi>(State(api): State<Arc<A>>, request: Body<SetServer>) -> Response {
    command(request, async |change: SetServer| {
        let servers = api.servers().await?;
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

async fn set_machine<A: NodeApi>(State(api): State<Arc<A>>, request: Body<SetMachine>) -> Response {
    command(request, async |wish: SetMachine| {
        let drained = api.facts().await?.machines;
        let set = machines::types::consequences(&api.servers().await?, &drained, &wish)?;
        if set.changed && !wish.dry_run {
            api.set_machine(set.address, SetMachine { machine: set.machine.clone(), ..wish }).await?;
        }
        Ok(set)
    })
    .await
}

async fn members<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    answer(async { api.members().await }).await
}

async fn change_members<A: NodeApi>(State(api): State<Arc<A>>, request: Body<MemberChange>) -> Response {
    command(request, async |change| api.change_members(change).await).await
}

async fn create_token<A: NodeApi>(State(api): State<Arc<A>>, request: Body<NewToken>) -> Response {
    command(request, async |new: NewToken| {
        if new.ttl_s == 0 || new.ttl_s > TOKEN_SECONDS_MAX {
            let error = format!("a token lives 1 to {TOKEN_SECONDS_MAX} s, not {}", new.ttl_s);
            return Err(ApiError::new(ErrorCode::Usage, error, "choose another --ttl"));
        }
        api.create_token(new).await
    })
    .await
}

async fn recovery<A: NodeApi>(State(api): State<Arc<A>>) -> Response {
    answer(async { api.recovery().await }).await
}

/// Returns an error with the known services if this is none of them.
fn known_service(servers: &[ServerView], service: &str) -> Answer<()> {
    if servers.iter().any(|server| server.service == service) {
        return Ok(());
    }
    let mut services: Vec<&str> = servers.iter().map(|server| server.service.as_str()).collect();
    services.dedup();
    let services = if services.is_empty() { "none".to_owned() } else { services.join(", ") };
    let error = format!("no service {}", shortened(service));
    Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {services}")))
}

/// Finds a server, or returns an error with the known ones.
pub fn known_server<'s>(servers: &'s [ServerView], service: &str, name: &str) -> Answer<&'s ServerView> {
    known_service(servers, service)?;
    let of_service = || servers.iter().filter(|server| server.service == service);
    // The target of an SRV record will do, unless several records have it.
    let targeted: Vec<_> = of_service().filter(|server| server.is_target(name)).collect();
    let by_target = || targeted.first().copied().filter(|_| targeted.len() == 1);
    of_service().find(|server| server.name == name).or_else(by_target).ok_or_else(|| {
        let names: Vec<&str> = of_service().map(|server| server.name.as_str()).collect();
        let error = format!("service {service} has no server {}", shortened(name));
        ApiError::new(ErrorCode::NotFound, error, format!("it has: {}", names.join(", ")))
    })
}

async fn clients<A: NodeApi>(State(api): State<Arc<A>>, query: Params<ClientsQuery>) -> Response {
    let work = async {
        let mut query = params(query)?;
        query.limit = Some(query.limit.unwrap_or(CLIENTS_PAGE_MAX).clamp(1, CLIENTS_PAGE_MAX));
        let page: Clients = api.clients(query).await?;
        Ok(page)
    };
    answer(work).await
}

async fn events<A: NodeApi>(State(api): State<Arc<A>>, query: Params<EventsQuery>) -> Response {
    answer(async { api.events(page_of_events(query)?).await }).await
}

async fn cluster_events<A: NodeApi>(State(api): State<Arc<A>>, query: Params<EventsQuery>) -> Response {
    answer(async { api.cluster_events(page_of_events(query)?).await }).await
}

fn page_of_events(query: Params<EventsQuery>) -> Answer<EventsQuery> {
    let query = params(query)?;
    let limit = Some(query.limit.unwrap_or(EVENTS_PAGE_MAX).clamp(1, EVENTS_PAGE_MAX));
    Ok(EventsQuery { limit, ..query })
}

async fn set_node<A: NodeApi>(State(api): State<Arc<A>>, request: Body<SetNode>) -> Response {
    command(request, async |change: SetNode| {
        let facts = api.facts_before_a_move().await?;
        let mut answer = drain::consequences::consequences(&facts, &change)?;
        if let Some(wish) = drain::consequences::hand_over(&answer, &change) {
            let wish = switchover::with_target(&facts, wish);
            drain::consequences::handed_over(&mut answer, api.switch_over(wish).await?, change.force)?;
        }
        if !change.dry_run {
            answer.changed = api.set_node(change).await?;
        }
        Ok(answer)
    })
    .await
}

async fn switch_over<A: NodeApi>(State(api): State<Arc<A>>, request: Body<SwitchOver>) -> Response {
    command(request, async |wish: SwitchOver| {
        let facts = api.facts_before_a_move().await?;
        switchover::allow(&facts, &wish)?;
        let wish = switchover::with_target(&facts, wish);
        let mut done = api.switch_over(wish).await?;
        let lost = done.moved.iter().flat_map(|one| switchover::lost(&facts, Some(&one.to)));
        done.lost = lost.collect();
        done.lost.dedup();
        Ok(done)
    })
    .await
}

async fn drill<A: NodeApi>(State(api): State<Arc<A>>, request: Body<Drill>) -> Response {
    command(request, async |wish: Drill| {
        let (to, vips, author) = (wish.to.clone(), wish.vips.clone(), wish.author.clone());
        let there = SwitchOver { to, vips, force: false, dry_run: wish.dry_run, author };
        let facts = api.facts_before_a_move().await?;
        switchover::allow(&facts, &there).map_err(without_force)?;
        api.drill(Drill { to: switchover::with_target(&facts, there).to, ..wish }).await
    })
    .await
}

/// Removes the hint about `--force`, which a drill does not have: an address must not move to a worse node
/// for practice.
fn without_force(error: ApiError) -> ApiError {
    match error.code {
        ErrorCode::Refused => ApiError { remedy: "see `cygnet status`".to_owned(), ..error },
        _ => error,
    }
}

async fn upgrade<A: NodeApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<Upgrade>,
) -> Response {
    command(request, async |wish: Upgrade| {
        if wish.binary.is_some() && caller.role < roles::Role::Host {
            let error = "a program can only be named on the node itself";
            return Err(ApiError::new(
                ErrorCode::Forbidden,
                error,
                "run the command there, or without --binary",
            ));
        }
        if wish.binary.as_ref().is_some_and(|path| !path.is_absolute()) {
            let error = "the path of the program must begin with a slash";
            let remedy = "the node has a working directory of its own";
            return Err(ApiError::new(ErrorCode::Usage, error, remedy));
        }
        api.upgrade(wish).await
    })
    .await
}

async fn drains<A: NodeApi>(State(api): State<Arc<A>>, query: Params<DrainQuery>) -> Response {
    answer(async {
        let limit = params(query)?.limit.unwrap_or(DRAIN_LISTED_MAX);
        // The addresses are read first: if one moves away in between, its connections are already in the
        // list.
        let mut vips = api.vips().await?;
        let drains = api.drains(limit.min(DRAIN_LISTED_MAX)).await?;
        vips.retain(|vip| vip.role == Role::Active || vip.moved.under_way);
        let active = vips.into_iter().map(|vip| vip.name).collect();
        Ok(Drains { node: api.node_config().name.clone(), active, drains })
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WhichVip {
    vip: Option<String>,
}

async fn why<A: NodeApi>(State(api): State<Arc<A>>, which: Params<WhichVip>) -> Response {
    let work = async {
        let which = params(which)?.vip;
        let facts = counts::facts(&*api).await?;
        let stories = why::stories(&facts, which.as_deref());
        let is_meant = |machine: &MachineFacts| which.as_ref().is_none_or(|name| machine.has_name(name));
        let machines: Vec<_> = facts.machines.iter().filter(|machine| is_meant(machine)).cloned().collect();
        let exists = |name: &str| facts.services.iter().any(|service| service.name == name);
        let is_meant = |name: &str| exists(name) && which.as_deref().is_none_or(|which| which == name);
        let services =
            periods::histories(all_events(&*api).await?, is_meant, |node| why::now_by(&facts, node));
        if let (Some(name), true) = (&which, stories.is_empty() && machines.is_empty() && services.is_empty())
        {
            if exists(name) {
                let error = format!("no change of roles is remembered for service {name}");
                let remedy =
                    format!("see `cygnet server list --service {name}` and `cygnet events --cluster`");
                return Err(ApiError::new(ErrorCode::NotFound, error, remedy));
            }
            let names: Vec<&str> = facts.vips.iter().map(|vip| vip.name.as_str()).collect();
            let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            let error = format!("no virtual address {}", shortened(name));
            return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {names}")));
        }
        Ok(Why { node: facts.node, stories, services, machines })
    };
    answer(work).await
}

/// The events that all nodes remember, and those of this node, which wait while there is no quorum. Each has the name of its node.
async fn all_events<A: NodeApi>(api: &A) -> Answer<Vec<(String, Event)>> {
    let all = || EventsQuery { after: 0, limit: Some(usize::MAX) };
    let (shared, own) = (api.cluster_events(all()).await?, api.events(all()).await?);
    let shared = shared.events.into_iter().map(|shared| (shared.node, shared.event));
    Ok(shared.chain(own.events.into_iter().map(|event| (own.node.clone(), event))).collect())
}
