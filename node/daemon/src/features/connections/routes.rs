//! The routes that list, count and end connections: they group and sort the rows, and merge the results of the nodes.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use cygnet_base::time::milliseconds;
use cygnet_config::shortened;
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection};
use ipnet::IpNet;

use crate::base::api::audit::{Command, command};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Params, params, respond};
use crate::types::connections::{
    By, Connections, ConnectionsEnded, ConnectionsQuery, EXAMINED_MAX, EndConnections, ROWS_MAX, Row,
    Selection, SilentNode, Sort,
};
use crate::types::counts::{Counts, CountsQuery};

const ROWS_DEFAULT: usize = 1000;
/// Maximum time over which rates are measured.
const OVER_MAX_MS: u64 = 10_000;

impl EndConnections {
    fn selection(&self) -> ApiResult<Selection> {
        let id = self.id.as_deref().map(number).transpose()?;
        let which = ConnectionFilter {
            id: id.map(|(number, _)| number),
            client: self.client.as_deref().map(network).transpose()?,
            service: self.service.clone(),
            server: self.server.clone(),
        };
        if which == ConnectionFilter::default() {
            let remedy = "say which: a number, --client, --service or --server";
            return Err(ApiError::new(ErrorCode::Usage, "this would end all connections", remedy));
        }
        Ok(Selection { which, process: id.and_then(|(_, process)| process) })
    }

    /// The filter as options of the command line.
    fn options(&self) -> String {
        let id = self.id.iter().map(|id| format!(" {id}"));
        let named = [("client", &self.client), ("service", &self.service), ("server", &self.server)];
        let named =
            named.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value.as_ref()?)));
        id.chain(named).collect()
    }
}

fn network(text: &str) -> ApiResult<IpNet> {
    let address = || text.parse().ok().map(|address: IpAddr| IpNet::from(address.to_canonical()));
    text.parse().ok().or_else(address).ok_or_else(|| {
        let what = format!("{} is no address", shortened(text));
        ApiError::new(
            ErrorCode::Usage,
            what,
            "write one such as 192.0.2.7, or a network such as 192.0.2.0/24",
        )
    })
}

/// Parses `1a3` or `1a3@811`: the number of a connection, and its old process.
fn number(id: &str) -> ApiResult<(u64, Option<u32>)> {
    let (number, process) = id.split_once('@').map_or((id, None), |(number, pid)| (number, Some(pid)));
    u64::from_str_radix(number, 16)
        .and_then(|number| Ok((number, process.map(str::parse).transpose()?)))
        .map_err(|_| {
            let what = format!("{} is no number of a connection", shortened(id));
            ApiError::new(ErrorCode::Usage, what, "see `cygnet connections list`")
        })
}

/// The operations behind the routes for connections. The tests of the commands use a fake.
pub trait ConnectionsApi: Send + Sync + 'static {
    fn node_name(&self) -> String;

    /// The selected connections of this node, at most [`crate::features::connections::routes::EXAMINED_MAX`], and the old
    /// processes that could not be queried.
    fn connections(
        &self,
        selection: Selection,
    ) -> impl Future<Output = ApiResult<(Vec<OpenConnection>, Vec<SilentNode>)>> + Send;

    /// The connections through each other node that carries traffic. `query.cluster` does not matter. Takes little longer
    /// than `query.over_ms`.
    fn connections_elsewhere(
        &self,
        query: &ConnectionsQuery,
    ) -> impl Future<Output = Vec<Result<Connections, SilentNode>>> + Send;

    /// Ends the selected connections of this node. Returns their number, and the old processes that could not be reached.
    fn end_connections(
        &self,
        selection: Selection,
    ) -> impl Future<Output = ApiResult<(u64, Vec<SilentNode>)>> + Send;

    /// Ends the selected connections on each other node that carries traffic, or `only` on one.
    fn end_connections_elsewhere(
        &self,
        only: Option<&str>,
        request: &EndConnections,
    ) -> impl Future<Output = Vec<Result<ConnectionsEnded, SilentNode>>> + Send;

    /// The number of connections to each server, through all nodes.
    fn counts(&self, query: CountsQuery) -> impl Future<Output = Counts> + Send;
}

pub fn routes<A: ConnectionsApi>(api: Arc<A>) -> Router {
    Router::new()
        .route("/v1/connections", get(list::<A>).post(end::<A>))
        .route("/v1/connections/counts", get(counts::<A>))
        .with_state(api)
}

async fn counts<A: ConnectionsApi>(State(api): State<Arc<A>>, query: Params<CountsQuery>) -> Response {
    respond(async { Ok(api.counts(params(query)?).await) }).await
}

async fn list<A: ConnectionsApi>(State(api): State<Arc<A>>, query: Params<ConnectionsQuery>) -> Response {
    respond(async {
        let query = params(query)?;
        let query = ConnectionsQuery { over_ms: query.over_ms.min(OVER_MAX_MS), ..query };
        if !query.cluster {
            return here(&*api, &query).await;
        }
        let (here, elsewhere) = tokio::join!(here(&*api, &query), api.connections_elsewhere(&query));
        // Without other nodes, the rows have no node column.
        if elsewhere.is_empty() { here } else { Ok(merge(here?, elsewhere, &query)) }
    })
    .await
}

/// Lists the connections through this node.
///
/// # Errors
/// The query is invalid, or this node is a witness.
pub(crate) async fn here<A: ConnectionsApi>(api: &A, query: &ConnectionsQuery) -> ApiResult<Connections> {
    let ConnectionsQuery { client, service, server, .. } = query.clone();
    let client = client.as_deref().map(network).transpose()?;
    let selection =
        Selection { which: ConnectionFilter { id: None, client, service, server }, process: None };
    let over = Duration::from_millis(query.over_ms);
    let (mut before, since) = (None, Instant::now());
    if !over.is_zero() {
        before = Some(api.connections(selection.clone()).await?.0);
        tokio::time::sleep(over).await;
    }
    let (now, silent) = api.connections(selection).await?;
    let measured = before.map(|before| (before, since.elapsed()));
    let rows = rows(&now, measured.as_ref(), query.by);
    let (total, more, rows_total) = (now.len() as u64, now.len() >= EXAMINED_MAX, rows.len() as u64);
    let node = api.node_name();
    let rows = sorted_page(rows, query);
    Ok(Connections { node, total, more, rows_total, rows, silent, ..Connections::default() })
}

/// Sorts the rows, and cuts them to the query's limit.
fn sorted_page(mut rows: Vec<Row>, query: &ConnectionsQuery) -> Vec<Row> {
    sort(&mut rows, query.sort);
    rows.truncate(query.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX));
    rows
}

/// Merges the responses of several nodes. `elsewhere` has each other node's response, or the reason why it is missing.
fn merge(
    here: Connections,
    elsewhere: Vec<Result<Connections, SilentNode>>,
    query: &ConnectionsQuery,
) -> Connections {
    let mut all = Connections { node: here.node.clone(), ..Connections::default() };
    for response in [Ok(here)].into_iter().chain(elsewhere) {
        match response {
            Ok(response) => {
                let node = response.node;
                all.silent.extend(response.silent);
                all.total += response.total;
                all.rows_total += response.rows_total;
                all.nodes.push(node.clone());
                all.more |= response.more;
                all.rows.extend(response.rows.into_iter().map(|row| Row { node: Some(node.clone()), ..row }));
            }
            Err(silent) => all.silent.push(silent),
        }
    }
    Connections { rows: sorted_page(all.rows, query), ..all }
}

async fn end<A: ConnectionsApi>(State(api): State<Arc<A>>, request: Body<EndConnections>) -> Response {
    command(request, async |request| end_everywhere(&*api, request).await).await
}

async fn end_everywhere<A: ConnectionsApi>(
    api: &A,
    mut request: EndConnections,
) -> ApiResult<ConnectionsEnded> {
    let here = api.node_name();
    // A connection ID refers to this node, unless it names another one.
    let mut only = (request.id.is_some() || !request.cluster).then(|| here.clone());
    if let Some((node, id)) = request.id.as_deref().and_then(|id| id.split_once('/')) {
        (only, request.id) = (Some(node.to_owned()), Some(id.to_owned()));
    }
    request.selection()?;
    let results = match only {
        Some(node) if node == here => return end_here(api, &request).await,
        Some(node) => {
            let results = api.end_connections_elsewhere(Some(&node), &request).await;
            if results.is_empty() {
                let what = format!("no node {} carries traffic", shortened(&node));
                return Err(ApiError::new(ErrorCode::NotFound, what, "see `cygnet connections list`"));
            }
            results
        }
        None => {
            let (own, others) =
                tokio::join!(end_here(api, &request), api.end_connections_elsewhere(None, &request));
            [Ok(own?)].into_iter().chain(others).collect()
        }
    };
    let mut all = ConnectionsEnded { node: here, ..ConnectionsEnded::default() };
    for result in results {
        match result {
            Ok(one) => {
                all.ended += one.ended;
                all.nodes.extend(one.nodes);
                all.silent.extend(one.silent);
            }
            Err(silent) => all.silent.push(silent),
        }
    }
    Ok(all)
}

/// Ends the selected connections through this node.
///
/// # Errors
/// The request is invalid, this node is a witness, or its kernel fails.
pub(crate) async fn end_here<A: ConnectionsApi>(
    api: &A,
    request: &EndConnections,
) -> ApiResult<ConnectionsEnded> {
    let selection = request.selection()?;
    let (ended, silent) = match request.dry_run {
        true => api.connections(selection).await.map(|(open, silent)| (open.len() as u64, silent))?,
        false => api.end_connections(selection).await?,
    };
    let node = api.node_name();
    Ok(ConnectionsEnded { nodes: [(node.clone(), ended)].into(), node, ended, silent })
}

/// Identifies a connection in two lists. The service counts only without an ID, because each request may go to another site.
fn key(open: &OpenConnection) -> (Option<u32>, Option<u64>, SocketAddr, Option<&str>) {
    (open.process, open.id, open.client, open.id.is_none().then_some(&*open.service))
}

/// Groups connections into rows. For rates, `before` has an earlier list and the time since then.
fn rows(now: &[OpenConnection], before: Option<&(Vec<OpenConnection>, Duration)>, by: By) -> Vec<Row> {
    let empty = (Vec::new(), Duration::ZERO);
    let (earlier, over) = before.unwrap_or(&empty);
    let earlier: HashMap<_, _> =
        earlier.iter().map(|open| (key(open), (open.from_client, open.to_client))).collect();
    let rate = |now: u64, before: u64| match over.as_secs_f64() {
        0.0 => 0,
        seconds => (now.saturating_sub(before) as f64 / seconds) as u64,
    };
    let one = |open: &OpenConnection| {
        let (client_before, server_before) = earlier.get(&key(open)).copied().unwrap_or_default();
        Row {
            connections: 1,
            age_ms: milliseconds(open.age),
            idle_ms: milliseconds(open.idle),
            bytes_in: open.from_client,
            bytes_out: open.to_client,
            in_per_s: rate(open.from_client, client_before),
            out_per_s: rate(open.to_client, server_before),
            kernel: open.by_kernel,
            ..Row::default()
        }
    };
    let client = |open: &OpenConnection| match open.client.ip().to_canonical() {
        ip if ip.is_unspecified() => "unix".to_owned(),
        ip => ip.to_string(),
    };
    let server = |open: &OpenConnection| open.server.as_ref().map(ToString::to_string);
    if by == By::Connection {
        let named = |open: &OpenConnection| {
            let ip = open.client.ip().to_canonical();
            Row {
                id: open
                    .id
                    .map(|id| open.process.map_or_else(|| format!("{id:x}"), |pid| format!("{id:x}@{pid}"))),
                client: Some(match ip.is_unspecified() {
                    true => "unix".to_owned(),
                    false => SocketAddr::new(ip, open.client.port()).to_string(),
                }),
                service: Some(open.service.to_string()),
                server: server(open),
                ..one(open)
            }
        };
        return now.iter().map(named).collect();
    }
    let mut groups: BTreeMap<_, Row> = BTreeMap::new();
    for open in now {
        let names = match by {
            By::Client => (Some(client(open)), None, None),
            By::Server => (None, Some(open.service.to_string()), server(open)),
            By::Service | By::Connection => (None, Some(open.service.to_string()), None),
        };
        groups.entry(names).or_default().add(&one(open));
    }
    let named = groups.into_iter();
    named.map(|((client, service, server), row)| Row { client, service, server, ..row }).collect()
}

impl Row {
    fn add(&mut self, one: &Self) {
        let is_first = self.connections == 0;
        self.idle_ms = if is_first { one.idle_ms } else { self.idle_ms.min(one.idle_ms) };
        self.kernel = one.kernel && (is_first || self.kernel);
        self.age_ms = self.age_ms.max(one.age_ms);
        self.connections += one.connections;
        self.bytes_in += one.bytes_in;
        self.bytes_out += one.bytes_out;
        self.in_per_s += one.in_per_s;
        self.out_per_s += one.out_per_s;
    }
}

fn sort(rows: &mut [Row], by: Sort) {
    let worth = |row: &Row| match by {
        Sort::Rate => (row.in_per_s + row.out_per_s, row.connections),
        Sort::Bytes => (row.bytes_in + row.bytes_out, row.connections),
        Sort::Connections => (row.connections, row.bytes_in + row.bytes_out),
        Sort::Age => (row.age_ms, row.connections),
        Sort::Idle => (row.idle_ms, row.connections),
    };
    rows.sort_by_key(|row| std::cmp::Reverse(worth(row)));
}

impl Command for EndConnections {
    fn audit(&self) -> AuditEntry<'_> {
        let command_line =
            (!self.dry_run).then(|| format!("connections close{}", shortened(&self.options())));
        AuditEntry { command_line, author: &self.author, comment: &self.comment }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(id: u64, client: &str, server: &str, bytes: u64) -> OpenConnection {
        OpenConnection {
            id: Some(id),
            client: client.parse().unwrap(),
            service: "web".into(),
            server: Some(server.into()),
            age: Duration::from_secs(id),
            idle: Duration::from_millis(100 * id),
            from_client: bytes,
            to_client: 10 * bytes,
            by_kernel: false,
            front: None,
            process: None,
        }
    }

    #[test]
    fn a_connection_that_changes_its_site_keeps_its_rate() {
        let before = (vec![open(1, "192.0.2.1:5", "s1", 55_000)], Duration::from_secs(2));
        let now = [OpenConnection { service: "blog".into(), ..open(1, "192.0.2.1:5", "s2", 56_000) }];
        assert_eq!(rows(&now, Some(&before), By::Client)[0].in_per_s, 500);
    }

    #[test]
    fn the_busiest_client_is_listed_first_with_all_its_connections() {
        let before = vec![open(1, "192.0.2.1:5", "s1", 1000), open(2, "[::ffff:192.0.2.2]:6", "s1", 0)];
        let now = [
            open(1, "192.0.2.1:5", "s1", 1000),
            open(2, "[::ffff:192.0.2.2]:6", "s1", 300),
            open(3, "192.0.2.2:7", "s2", 100),
        ];
        let measured = (before, Duration::from_secs(2));
        let mut clients = rows(&now, Some(&measured), By::Client);
        sort(&mut clients, Sort::Rate);
        let busy = &clients[0];
        assert_eq!((busy.client.as_deref(), busy.connections), (Some("192.0.2.2"), 2));
        assert_eq!((busy.in_per_s, busy.out_per_s, busy.bytes_in), (200, 2000, 400));
        assert_eq!((busy.age_ms, busy.idle_ms), (3000, 200));
        sort(&mut clients, Sort::Bytes);
        assert_eq!(clients[0].client.as_deref(), Some("192.0.2.1"));
        let servers = rows(&now, None, By::Server);
        let named: Vec<_> = servers.iter().map(|row| (row.server.as_deref(), row.connections)).collect();
        assert_eq!(named, [(Some("s1"), 2), (Some("s2"), 1)]);
        let single = &rows(&now, None, By::Connection)[1];
        assert_eq!((single.id.as_deref(), single.client.as_deref()), (Some("2"), Some("192.0.2.2:6")));
    }
}
