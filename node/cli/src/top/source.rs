//! Fetches the data of `cygnet top` from the node.

use std::time::Duration;

use cygnet_base::events::Event;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::connections::{By, Connections};
use cygnet_daemon::types::counts::{Counts, CountsQuery};
use cygnet_daemon::types::events::Events;
use cygnet_daemon::types::responses::{RecentResponses, ResponseCount};
use cygnet_daemon::types::servers::{ServerList, ServerView};
use cygnet_daemon::types::stats::{Selection, Stats};
use serde::Deserialize;

use super::panes::Order;
use crate::client::{Client, with_query};
use crate::connections::{ViewArgs, fetch};
use crate::counts;

/// The number of recent events that are fetched.
const EVENTS_READ: u64 = 100;
/// The number of rows of connections that are fetched.
const ROWS_READ: usize = 200;
/// The number of services that are fetched of a large configuration.
const SERVICES_READ: usize = 100;

/// Everything but the connections.
#[derive(Debug)]
pub(super) struct Overview {
    pub(super) status: Status,
    /// `None` in a large configuration, unless a service is open.
    pub(super) counts: Option<Counts>,
    pub(super) stats: Stats,
    pub(super) responses: Vec<ResponseCount>,
    /// The service whose servers were requested.
    pub(super) service: Option<String>,
    pub(super) servers: Vec<ServerView>,
    /// Oldest first.
    pub(super) events: Vec<Event>,
}

impl Overview {
    /// The numbers of the whole configuration, if the node has sent only some of its services.
    pub(super) fn selection(&self) -> Option<&Selection> {
        self.stats.selection.as_ref()
    }
}

/// The filter and the order by which the node selects the services of a large configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Search {
    pub(super) text: String,
    pub(super) order: Order,
}

/// `GET /v1/stats`. Only a selection has a status.
#[derive(Deserialize)]
struct StatsResponse {
    #[serde(flatten)]
    stats: Stats,
    status: Option<Status>,
}

pub(super) fn overview(
    client: &Client,
    service: Option<String>,
    search: &Search,
) -> Result<Overview, ApiError> {
    let servers = match &service {
        Some(service) => servers(client, service)?,
        None => Vec::new(),
    };
    let query = [
        ("limit", Some(SERVICES_READ.to_string())),
        ("focus", service.clone()),
        ("search", Some(search.text.clone())),
        ("sort", Some(search.order.word().to_owned())),
    ];
    let StatsResponse { stats, status } = client.get(&with_query("/v1/stats", &query))?;
    let (status, counts, responses) = match status {
        // The counts and responses of all services are too large to poll. Only an open service gets its counts.
        Some(status) if service.is_none() => (status, None, Vec::new()),
        Some(status) => {
            let query = CountsQuery { service: service.clone(), ..CountsQuery::default() };
            (status, counts::get(&query, client).ok(), Vec::new())
        }
        None => (
            client.get("/v1/status")?,
            Some(counts::get(&CountsQuery::default(), client)?),
            responses(client)?,
        ),
    };
    Ok(Overview { status, counts, stats, responses, service, servers, events: events(client)? })
}

/// Lists connections, with their rates during `over`. `None` if `cancel` completes first.
pub(super) fn connections<C: Future<Output = ()>>(
    client: &Client,
    view: &ViewArgs,
    over: Duration,
    cancel: impl Fn() -> C,
) -> Result<Option<Connections>, ApiError> {
    fetch(view, By::Client, ROWS_READ, over, |path| client.get_unless(path, over, cancel()))
}

pub(super) fn responses(client: &Client) -> Result<Vec<ResponseCount>, ApiError> {
    Ok(client.get::<RecentResponses>("/v1/responses")?.counts)
}

/// The latest events of the node, without repeats, and without the successful runs of hooks, which only echo other
/// events.
pub(super) fn events(client: &Client) -> Result<Vec<Event>, ApiError> {
    let Events { mut events, .. } = client.get(&format!("/v1/events?distinct=true&limit={EVENTS_READ}"))?;
    events.retain(|event| event.kind != "hook-ran");
    Ok(events)
}

/// The servers of a service; none if it has been removed since it was opened.
fn servers(client: &Client, service: &str) -> Result<Vec<ServerView>, ApiError> {
    match client.get::<ServerList>(&with_query("/v1/servers", &[("service", Some(service.to_owned()))])) {
        Err(error) if error.code == ErrorCode::NotFound => Ok(Vec::new()),
        response => Ok(response?.servers),
    }
}
