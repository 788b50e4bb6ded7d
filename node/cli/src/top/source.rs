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
use serde::de::DeserializeOwned;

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

/// Everything but the connections. A part that the node's version lacks is `None` or empty.
#[derive(Debug)]
pub(super) struct Overview {
    pub(super) status: Status,
    pub(super) counts: Option<Counts>,
    pub(super) stats: Option<Stats>,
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
        self.stats.as_ref()?.selection.as_ref()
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
    let servers: Option<ServerList> = match &service {
        Some(_) => get_if_known(client, &with_query("/v1/servers", &[("service", service.clone())]))?,
        None => None,
    };
    let query = [
        ("limit", Some(SERVICES_READ.to_string())),
        ("focus", service.clone()),
        ("search", Some(search.text.clone())),
        ("sort", Some(search.order.word().to_owned())),
    ];
    let response: Option<StatsResponse> = match get_if_known(client, &with_query("/v1/stats", &query)) {
        // Released versions do not know the parameters.
        Err(error) if error.code == ErrorCode::Usage => get_if_known(client, "/v1/stats"),
        response => response,
    }?;
    let (stats, status) = response.map(|it| (it.stats, it.status)).unzip();
    let (status, counts, responses) = match status.flatten() {
        // The counts and responses of all services are too large to poll. Only an open service gets its counts.
        Some(status) if service.is_none() => (status, None, Vec::new()),
        Some(status) => {
            let query = CountsQuery { service: service.clone(), ..CountsQuery::default() };
            (status, counts::get(&query, client).ok().flatten(), Vec::new())
        }
        None => {
            (client.get("/v1/status")?, counts::get(&CountsQuery::default(), client)?, responses(client)?)
        }
    };
    Ok(Overview {
        status,
        counts,
        stats,
        responses,
        service,
        servers: servers.map(|list| list.servers).unwrap_or_default(),
        events: events(client)?,
    })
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
    let recent: Option<RecentResponses> = get_if_known(client, "/v1/responses")?;
    Ok(recent.unwrap_or_default().counts)
}

/// The latest events of the node, without repeats, and without the successful runs of hooks, which only echo other
/// events.
pub(super) fn events(client: &Client) -> Result<Vec<Event>, ApiError> {
    let after = |after: u64| client.get::<Events>(&format!("/v1/events?after={after}"));
    let Events { mut events, .. } = match client.get(&format!("/v1/events?distinct=true&limit={EVENTS_READ}"))
    {
        // Version 0.1.0 does not know the parameter.
        Err(error) if error.code == ErrorCode::Usage => {
            after(after(u64::MAX)?.last.saturating_sub(EVENTS_READ))
        }
        response => response,
    }?;
    events.retain(|event| event.kind != "hook-ran");
    Ok(events)
}

/// `None` if the node runs a version without this route, or the service has been removed.
fn get_if_known<T: DeserializeOwned>(client: &Client, path: &str) -> Result<Option<T>, ApiError> {
    match client.get(path) {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        response => response.map(Some),
    }
}
