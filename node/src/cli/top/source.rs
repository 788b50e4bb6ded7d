//! Fetches the data of `cygnet top` from the node.

use std::time::Duration;

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::connections::{By, Connections};
use cygnet_daemon::types::counts::{Counts, CountsQuery};
use cygnet_daemon::types::events::Events;
use cygnet_daemon::types::responses::{RecentResponses, ResponseCount};
use cygnet_daemon::types::servers::{ServerList, ServerView};
use cygnet_daemon::types::stats::Stats;
use cygnet_ha::events::Event;
use serde::de::DeserializeOwned;

use crate::cli::client::{Client, with_query};
use crate::cli::connections::{ViewArgs, fetch};
use crate::cli::counts;

/// The number of recent events that are fetched.
const EVENTS_READ: u64 = 100;
/// The number of rows of connections that are fetched.
const ROWS_READ: usize = 200;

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

pub(super) fn overview(client: &Client, service: Option<String>) -> Result<Overview, ApiError> {
    let servers: Option<ServerList> = match &service {
        Some(_) => get_if_known(client, &with_query("/v1/servers", &[("service", service.clone())]))?,
        None => None,
    };
    Ok(Overview {
        status: client.get("/v1/status")?,
        counts: counts::get(&CountsQuery::default(), client)?,
        stats: get_if_known(client, "/v1/stats")?,
        responses: responses(client)?,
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
