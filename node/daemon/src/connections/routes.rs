//! The open connections: who has them, and how much they carry. And ending them.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use clap::ValueEnum;
use cygnet_ha::time::milliseconds;
use cygnet_traffic::proxy::{Open, Which};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::api::audit::command;
use crate::api::node_api::NodeApi;
use crate::api::router::{Answer, Body, Params, answer, params};
use crate::api::types::{ApiError, ErrorCode};

/// The most connections that are looked through, because the workers answer between their turns.
pub const LOOKED_AT_MAX: usize = 200_000;
/// The most rows of a response, and their number if the query sets none.
pub const ROWS_MAX: usize = 50_000;
const ROWS_DEFAULT: usize = 1000;
/// For how long rates are measured at most.
const OVER_MAX_MS: u64 = 10_000;

/// What a row stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum By {
    /// One connection.
    #[default]
    Connection,
    /// All connections of a client's address.
    Client,
    /// All connections to a server of a service.
    Server,
    /// All connections of a service.
    Service,
}

/// What comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Sort {
    /// The most bytes a second.
    #[default]
    Rate,
    /// The most bytes so far.
    Bytes,
    /// The most connections.
    Connections,
    /// The oldest.
    Age,
    /// Those that were silent for the longest time.
    Idle,
}

/// `GET /v1/connections`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectionsQuery {
    #[serde(default)]
    pub by: By,
    #[serde(default)]
    pub sort: Sort,
    /// Only those of this client: an address, or a network.
    pub client: Option<String>,
    pub service: Option<String>,
    pub server: Option<String>,
    /// Maximum number of rows, up to [`ROWS_MAX`].
    pub limit: Option<usize>,
    /// For how long rates are measured, up to 10 s; 0 (the default): there are none.
    #[serde(default)]
    pub over_ms: u64,
    /// Also those through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The answer to [`ConnectionsQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    pub node: String,
    /// The nodes whose connections these are, if several were to be asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// How many connections are meant.
    pub total: u64,
    /// There are more than that, which were not looked at.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// How many rows there would be without a limit.
    pub rows_total: u64,
    pub rows: Vec<Row>,
    /// Nodes and old processes whose connections are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

/// A node, or a part of one, whose connections a command could not reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentNode {
    pub node: String,
    #[serde(default)]
    pub gap: Gap,
    pub why: String,
}

/// The part of a node that a command could not reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gap {
    /// All of a node that is connected.
    #[default]
    Node,
    /// All of a node that is down or cut off.
    Disconnected,
    /// The old process with this id.
    OldProcess(u32),
    /// Its old processes, if it has any.
    OldProcesses,
}

impl SilentNode {
    /// `through lb2`, `in old process 811 of lb1`.
    #[must_use]
    pub fn place(&self) -> String {
        let node = &self.node;
        match self.gap {
            Gap::Node | Gap::Disconnected => format!("through {node}"),
            Gap::OldProcess(pid) => format!("in old process {pid} of {node}"),
            Gap::OldProcesses => format!("in old processes of {node}"),
        }
    }

    #[must_use]
    pub fn describe(&self) -> String {
        format!("connections {} are not known: {}", self.place(), self.why)
    }
}

/// The connections of a node that a command refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub which: Which,
    /// The old process that has given out `which.id`. Each process numbers its own connections.
    pub process: Option<u32>,
}

/// A connection, or several together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The node through which it goes, if several were asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Of one connection: the `id` that its lines in a log have, too, followed by `@` and the id of the process if
    /// that is an old one. Datagrams have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The client, with its port if this is one connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    pub connections: u64,
    /// Of the oldest one.
    pub age_ms: u64,
    /// Since bytes have moved in one of them.
    pub idle_ms: u64,
    /// Bytes so far, from the client and to it.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The same, a second.
    pub in_per_s: u64,
    pub out_per_s: u64,
    /// The kernel forwards it (all of them): ages and bytes are 0 unless the kernel counts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kernel: bool,
}

/// `POST /v1/connections`: ends those that have all of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndConnections {
    /// [`Row::id`]; after the name of a node and a slash if it goes through another one.
    pub id: Option<String>,
    /// An address, or a network.
    pub client: Option<String>,
    pub service: Option<String>,
    pub server: Option<String>,
    pub author: String,
    #[serde(default)]
    pub comment: String,
    /// Only count them.
    #[serde(default)]
    pub dry_run: bool,
    /// Also those through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The answer to [`EndConnections`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionsEnded {
    pub node: String,
    /// How many were ended, or would be.
    pub ended: u64,
    /// The same for each node that was reached.
    #[serde(default)]
    pub nodes: BTreeMap<String, u64>,
    /// Nodes and old processes that were not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

impl EndConnections {
    fn selection(&self) -> Answer<Selection> {
        let id = self.id.as_deref().map(number).transpose()?;
        let which = Which {
            id: id.map(|(number, _)| number),
            client: self.client.as_deref().map(network).transpose()?,
            service: self.service.clone(),
            server: self.server.clone(),
        };
        if which == Which::default() {
            let remedy = "say which: a number, --client, --service or --server";
            return Err(ApiError::new(ErrorCode::Usage, "this would end all connections", remedy));
        }
        Ok(Selection { which, process: id.and_then(|(_, process)| process) })
    }

    /// As they are written on the command line.
    pub(crate) fn options(&self) -> String {
        let id = self.id.iter().map(|id| format!(" {id}"));
        let named = [("client", &self.client), ("service", &self.service), ("server", &self.server)];
        let named =
            named.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value.as_ref()?)));
        id.chain(named).collect()
    }
}

fn network(text: &str) -> Answer<IpNet> {
    let address = || text.parse().ok().map(|address: IpAddr| IpNet::from(address.to_canonical()));
    text.parse().ok().or_else(address).ok_or_else(|| {
        let what = format!("{} is no address", cygnet_config::shortened(text));
        ApiError::new(
            ErrorCode::Usage,
            what,
            "write one such as 192.0.2.7, or a network such as 192.0.2.0/24",
        )
    })
}

/// Parses `1a3` or `1a3@811`: the number of a connection, and its old process.
fn number(id: &str) -> Answer<(u64, Option<u32>)> {
    let (number, process) = id.split_once('@').map_or((id, None), |(number, pid)| (number, Some(pid)));
    u64::from_str_radix(number, 16)
        .and_then(|number| Ok((number, process.map(str::parse).transpose()?)))
        .map_err(|_| {
            let what = format!("{} is no number of a connection", cygnet_config::shortened(id));
            ApiError::new(ErrorCode::Usage, what, "see `cygnet connections list`")
        })
}

pub(crate) fn routes<A: NodeApi>() -> Router<Arc<A>> {
    Router::new().route("/v1/connections", get(list::<A>).post(end::<A>))
}

async fn list<A: NodeApi>(State(api): State<Arc<A>>, query: Params<ConnectionsQuery>) -> Response {
    answer(async {
        let query = params(query)?;
        let query = ConnectionsQuery { over_ms: query.over_ms.min(OVER_MAX_MS), ..query };
        if !query.cluster {
            return here(&*api, &query).await;
        }
        let (here, elsewhere) = tokio::join!(here(&*api, &query), api.connections_elsewhere(&query));
        // A node without others answers as it always did.
        if elsewhere.is_empty() { here } else { Ok(together(here?, elsewhere, &query)) }
    })
    .await
}

/// Those through this node.
///
/// # Errors
/// What is asked for makes no sense, or this node is a witness.
pub async fn here<A: NodeApi>(api: &A, query: &ConnectionsQuery) -> Answer<Connections> {
    let ConnectionsQuery { client, service, server, .. } = query.clone();
    let client = client.as_deref().map(network).transpose()?;
    let selection = Selection { which: Which { id: None, client, service, server }, process: None };
    let over = Duration::from_millis(query.over_ms);
    let (mut before, since) = (None, Instant::now());
    if !over.is_zero() {
        before = Some(api.connections(selection.clone()).await?.0);
        tokio::time::sleep(over).await;
    }
    let (now, silent) = api.connections(selection).await?;
    let measured = before.map(|before| (before, since.elapsed()));
    let rows = rows(&now, measured.as_ref(), query.by);
    let (total, more, rows_total) = (now.len() as u64, now.len() >= LOOKED_AT_MAX, rows.len() as u64);
    let node = api.node_config().name.clone();
    let rows = first(rows, query);
    Ok(Connections { node, total, more, rows_total, rows, silent, ..Connections::default() })
}

/// The rows that were asked for.
fn first(mut rows: Vec<Row>, query: &ConnectionsQuery) -> Vec<Row> {
    sort(&mut rows, query.sort);
    rows.truncate(query.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX));
    rows
}

/// The answers of several nodes as one. `elsewhere`: of each other node, or why there is none.
fn together(
    here: Connections,
    elsewhere: Vec<Result<Connections, SilentNode>>,
    query: &ConnectionsQuery,
) -> Connections {
    let mut all = Connections { node: here.node.clone(), ..Connections::default() };
    for answer in [Ok(here)].into_iter().chain(elsewhere) {
        match answer {
            Ok(answer) => {
                let node = answer.node;
                all.silent.extend(answer.silent);
                all.total += answer.total;
                all.rows_total += answer.rows_total;
                all.nodes.push(node.clone());
                all.more |= answer.more;
                all.rows.extend(answer.rows.into_iter().map(|row| Row { node: Some(node.clone()), ..row }));
            }
            Err(silent) => all.silent.push(silent),
        }
    }
    Connections { rows: first(all.rows, query), ..all }
}

async fn end<A: NodeApi>(State(api): State<Arc<A>>, request: Body<EndConnections>) -> Response {
    command(request, async |wish| end_everywhere(&*api, wish).await).await
}

async fn end_everywhere<A: NodeApi>(api: &A, mut wish: EndConnections) -> Answer<ConnectionsEnded> {
    let here = api.node_config().name.clone();
    // A number belongs to one node: this one, unless it names another.
    let mut only = (wish.id.is_some() || !wish.cluster).then(|| here.clone());
    if let Some((node, id)) = wish.id.as_deref().and_then(|id| id.split_once('/')) {
        (only, wish.id) = (Some(node.to_owned()), Some(id.to_owned()));
    }
    wish.selection()?;
    let results = match only {
        Some(node) if node == here => return end_here(api, &wish).await,
        Some(node) => {
            let results = api.end_connections_elsewhere(Some(&node), &wish).await;
            if results.is_empty() {
                let what = format!("no node {} carries traffic", cygnet_config::shortened(&node));
                return Err(ApiError::new(ErrorCode::NotFound, what, "see `cygnet connections list`"));
            }
            results
        }
        None => {
            let (own, others) =
                tokio::join!(end_here(api, &wish), api.end_connections_elsewhere(None, &wish));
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

/// Ends those through this node.
///
/// # Errors
/// The request makes no sense, this node is a witness, or its kernel fails.
pub async fn end_here<A: NodeApi>(api: &A, wish: &EndConnections) -> Answer<ConnectionsEnded> {
    let selection = wish.selection()?;
    let (ended, silent) = match wish.dry_run {
        true => api.connections(selection).await.map(|(open, silent)| (open.len() as u64, silent))?,
        false => api.end_connections(selection).await?,
    };
    let node = api.node_config().name.clone();
    Ok(ConnectionsEnded { nodes: [(node.clone(), ended)].into(), node, ended, silent })
}

/// Identifies a connection in two lists.
fn key(open: &Open) -> (Option<u32>, Option<u64>, SocketAddr, &str) {
    (open.process, open.id, open.client, &open.service)
}

/// Puts connections together. `before`: an earlier list, and how much time lies between the two.
fn rows(now: &[Open], before: Option<&(Vec<Open>, Duration)>, by: By) -> Vec<Row> {
    let empty = (Vec::new(), Duration::ZERO);
    let (earlier, over) = before.unwrap_or(&empty);
    let earlier: HashMap<_, _> =
        earlier.iter().map(|open| (key(open), (open.from_client, open.to_client))).collect();
    let rate = |now: u64, before: u64| match over.as_secs_f64() {
        0.0 => 0,
        seconds => (now.saturating_sub(before) as f64 / seconds) as u64,
    };
    let one = |open: &Open| {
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
    let client = |open: &Open| match open.client.ip().to_canonical() {
        ip if ip.is_unspecified() => "unix".to_owned(),
        ip => ip.to_string(),
    };
    let server = |open: &Open| open.server.as_ref().map(ToString::to_string);
    if by == By::Connection {
        let named = |open: &Open| {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn open(id: u64, client: &str, server: &str, bytes: u64) -> Open {
        Open {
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
    fn the_client_that_causes_the_load_comes_first_with_all_its_connections() {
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
