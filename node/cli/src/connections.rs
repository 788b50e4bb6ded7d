//! `cygnet connections`.

use std::io;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::client::{Client, with_query};
use super::drain::{self, RemainingArgs};
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Screen, Table, or_dash};
use super::{Session, server_address};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::types::connections::{
    By, Connections, ConnectionsEnded, EndConnections, Gap, ROWS_MAX, Row, SilentNode, Sort,
};
use cygnet_daemon::types::counts::plural;

/// Default number of rows on a terminal: one screen.
const DEFAULT_LIMIT: usize = 20;
/// The time over which rates are measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// `cygnet connections`.
#[derive(Debug, Args)]
pub(super) struct ConnectionsArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the connections with their client, node, server and traffic (the default)
    #[command(
        after_help = "It shows the connections through all nodes.\n\nExamples:\n  cygnet connections list --by client                 # who causes the load\n  \
                            cygnet connections list --service web --sort idle"
    )]
    List {
        #[command(flatten)]
        view: ViewArgs,
        /// How many rows at most, 1 to 50000 [default: 20 on a terminal, otherwise 50000]
        #[arg(long, value_name = "N", value_parser = parse_limit)]
        limit: Option<usize>,
    },
    /// List the connections and UDP flows that remain on this node after its address has moved
    #[command(after_help = "Example: cygnet connections remaining --limit 100\n\n\
                            Exits with 3 while the node has a virtual address or connections are left, with 0 when it can be \
                            stopped without breaking one. UDP flows count for that only with --flows. With -o json, all of them are listed, up to 50000. `drain_deadline` of a [[vip]] bounds the time.")]
    Remaining(RemainingArgs),
    /// End connections on all nodes: one, or all of a client, a server or a service
    #[command(
        after_help = "Examples:\n  cygnet connections close 1a3\n  cygnet connections close --client 192.0.2.7 --service web\n\n\
                      Exits with 1 if a connected node or an old process could not be reached."
    )]
    Close {
        /// The number of one connection, as `list` shows it
        #[arg(value_name = "ID")]
        id: Option<String>,
        #[command(flatten)]
        which: WhichArgs,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Only count them; exits with 3 if there are any
        #[arg(long)]
        dry_run: bool,
        /// The reason, for other operators
        #[arg(long, value_name = "TEXT", default_value = "")]
        comment: String,
    },
}

/// The filter for connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct WhichArgs {
    /// Only this client: an address, or a network such as 192.0.2.0/24
    #[arg(long, value_name = "ADDRESS")]
    pub(super) client: Option<String>,
    /// Only this service
    #[arg(long, value_name = "SERVICE")]
    pub(super) service: Option<String>,
    /// Only connections to this server: its name, or its address and port
    #[arg(long, value_name = "SERVER")]
    pub(super) server: Option<String>,
}

/// The filter, grouping and order of a list of connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct ViewArgs {
    #[command(flatten)]
    pub(super) which: WhichArgs,
    /// Group the connections into rows
    #[arg(long, value_enum)]
    pub(super) by: Option<By>,
    /// The order of the rows
    #[arg(long, value_enum, default_value_t)]
    pub(super) sort: Sort,
}

impl WhichArgs {
    /// The filter with names in place of a server's address.
    fn resolved(&self, client: &Client) -> Result<Self, ApiError> {
        match (self.service.as_deref(), &self.server) {
            (service, Some(word)) if server_address::is_address(service, word, client)? => {
                let (service, server) = server_address::to_filter(service, word, client)?;
                Ok(Self { service, server: Some(server), ..self.clone() })
            }
            _ => Ok(self.clone()),
        }
    }
}

impl ViewArgs {
    /// See [`WhichArgs::resolved`].
    pub(super) fn resolved(&self, client: &Client) -> Result<Self, ApiError> {
        Ok(Self { which: self.which.resolved(client)?, ..self.clone() })
    }
}

/// The name of a value on the command line and in a request.
pub(super) fn name(value: &impl ValueEnum) -> Option<String> {
    value.to_possible_value().map(|value| value.get_name().to_owned())
}

fn parse_limit(text: &str) -> Result<usize, String> {
    let limit = text.parse().ok().filter(|n| (1..=ROWS_MAX).contains(n));
    limit.ok_or_else(|| format!("write 1 to {ROWS_MAX}"))
}

pub(super) fn run(args: &ConnectionsArgs, session: &mut Session<'_>) -> CommandResult {
    let Some(verb) = &args.verb else { return list(&ViewArgs::default(), None, session) };
    match verb {
        Verb::List { view, limit } => list(&view.resolved(&session.client)?, *limit, session),
        Verb::Remaining(args) => drain::list_remaining(args, session),
        Verb::Close { id, which, yes, dry_run, comment } => {
            let WhichArgs { client, service, server } = which.resolved(&session.client)?;
            let (author, comment) = (session.author.to_owned(), comment.clone());
            let request = EndConnections {
                id: id.clone(),
                client,
                service,
                server,
                author,
                comment,
                dry_run: true,
                cluster: true,
            };
            close(request, *yes, *dry_run, session)
        }
    }
}

/// Queries the connections. Rates are measured for the time `over`.
pub(super) fn fetch<T>(
    view: &ViewArgs,
    default: By,
    limit: usize,
    over: Duration,
    get: impl Fn(&str) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let WhichArgs { client, service, server } = view.which.clone();
    let query = [
        ("by", name(&view.by.unwrap_or(default))),
        ("sort", name(&view.sort)),
        ("client", client),
        ("service", service),
        ("server", server),
        ("limit", Some(limit.to_string())),
        ("over_ms", Some(over.as_millis().to_string())),
        ("cluster", Some("true".to_owned())),
    ];
    get(&with_query("/v1/connections", &query))
}

/// The nodes and old processes whose connections are missing.
pub(super) fn silent(response: &Connections, screen: &mut Screen<'_>) -> io::Result<()> {
    response.silent.iter().try_for_each(|silent| screen.line(&silent.describe()))
}

/// The message for an empty list.
pub(super) fn empty_message(response: &Connections) -> String {
    let nodes = if response.nodes.is_empty() { response.node.clone() } else { response.nodes.join(" or ") };
    describe_no_connections(&nodes, &response.silent)
}

fn describe_no_connections(nodes: &str, silent: &[SilentNode]) -> String {
    match silent.iter().all(|silent| matches!(silent.gap, Gap::Node | Gap::Disconnected)) {
        true => format!("no connections to show on {nodes}"),
        false => format!("no connections were found on {nodes}"),
    }
}

fn list(view: &ViewArgs, limit: Option<usize>, session: &mut Session<'_>) -> CommandResult {
    let limit = limit.unwrap_or(if session.screen.shortens() { DEFAULT_LIMIT } else { ROWS_MAX });
    let response: Connections =
        fetch(view, By::Connection, limit, RATE_WINDOW, |path| session.client.get(path))?;
    if session.screen.write_if_json(&response)? {
        return Ok(Exit::Ok);
    }
    if response.rows.is_empty() {
        session.screen.line(&empty_message(&response))?;
        silent(&response, &mut session.screen)?;
        return Ok(Exit::Ok);
    }
    session.screen.table(&table(&response))?;
    let (listed, total) = (response.rows.len() as u64, response.rows_total);
    if listed < total.min(limit as u64) {
        session
            .screen
            .line(&format!("{listed} of {total}; the others did not fit: run it on their node, or filter"))?;
    } else if listed < total {
        session.screen.line(&format!("{listed} of {total}; more: --limit {}", total.min(ROWS_MAX as u64)))?;
    }
    silent(&response, &mut session.screen)?;
    if response.more {
        session.screen.line(&format!(
            "there are more than {} connections; the others are not counted here",
            response.total
        ))?;
    }
    Ok(Exit::Ok)
}

/// The rows, with the columns that they have.
pub(super) fn table(response: &Connections) -> Table {
    let has = |name: &dyn Fn(&Row) -> bool| response.rows.iter().any(name);
    let is_single = response.rows.iter().all(|row| row.client.is_some() && row.service.is_some());
    // Two nodes may use the same connection ID, and `close` must not end the wrong connection.
    let id = |row: &Row| match (&row.node, &row.id) {
        (Some(node), Some(id)) if *node != response.node => format!("{node}/{id}"),
        (_, id) => or_dash(id.as_ref()),
    };
    // The kernel may not count bytes and ages of the connections that it forwards.
    let counted = |row: &Row, count: u64, shown: String| {
        Cell::from(if row.kernel && count == 0 { "-".to_owned() } else { shown })
    };
    let bytes = |row: &Row, count: u64| counted(row, count, format_size(count));
    let columns: [(bool, ColumnSpec<'_, Row>); 12] = [
        (has(&|row| row.node.is_some()), ("NODE", &|row| Cell::from(or_dash(row.node.as_ref())))),
        (has(&|row| row.id.is_some()), ("ID", &|row| Cell::from(id(row)))),
        (has(&|row| row.client.is_some()), ("CLIENT", &|row| Cell::from(or_dash(row.client.as_ref())))),
        (has(&|row| row.service.is_some()), ("SERVICE", &|row| Cell::from(or_dash(row.service.as_ref())))),
        (has(&|row| row.server.is_some()), ("SERVER", &|row| Cell::from(or_dash(row.server.as_ref())))),
        (!is_single, (">CONNECTIONS", &|row| Cell::from(row.connections))),
        (true, (">IN/S", &|row| bytes(row, row.in_per_s))),
        (true, (">OUT/S", &|row| bytes(row, row.out_per_s))),
        (true, (if is_single { "+>IN" } else { ">IN" }, &|row| bytes(row, row.bytes_in))),
        (true, (if is_single { "+>OUT" } else { ">OUT" }, &|row| bytes(row, row.bytes_out))),
        (true, (">AGE", &|row| counted(row, row.age_ms, age(row.age_ms)))),
        (true, (">IDLE", &|row| counted(row, row.idle_ms, age(row.idle_ms)))),
    ];
    let shown: Vec<_> =
        columns.into_iter().filter_map(|(is_shown, column)| is_shown.then_some(column)).collect();
    Table::of(&response.rows, &shown)
}

/// Formats a number of bytes as `812`, `3.4k` or `17M`. `bytesize` has a fixed number of decimals, which is too wide for a column.
pub(super) fn format_size(bytes: u64) -> String {
    let (mut value, mut unit) = (bytes as f64, "");
    for next in ["k", "M", "G", "T", "P"] {
        // A value that would be rounded to 1000 gets the next unit.
        if value < 999.5 {
            break;
        }
        (value, unit) = (value / 1000.0, next);
    }
    if unit.is_empty() || value >= 9.95 { format!("{value:.0}{unit}") } else { format!("{value:.1}{unit}") }
}

fn close(request: EndConnections, yes: bool, dry_run: bool, session: &mut Session<'_>) -> CommandResult {
    let first: ConnectionsEnded = session.client.post("/v1/connections", &request)?;
    let nodes = |wanted: &dyn Fn(u64) -> bool, word: &str| {
        let nodes = first.nodes.iter().filter(|(_, ended)| wanted(**ended)).map(|(node, _)| node.as_str());
        let nodes: Vec<&str> = nodes.collect();
        if nodes.is_empty() { first.node.clone() } else { nodes.join(word) }
    };
    if first.ended == 0 {
        return print_close_result(
            &first,
            &describe_no_connections(&nodes(&|_| true, " or "), &first.silent),
            Exit::Ok,
            session,
        );
    }
    if dry_run {
        return print_close_result(
            &first,
            &format!("{} would be ended (dry run)", plural(first.ended)),
            Exit::Differs,
            session,
        );
    }
    let question = format!("end {} through {}?", plural(first.ended), nodes(&|ended| ended > 0, " and "));
    session.confirm(yes || request.id.is_some(), &question)?;
    let done: ConnectionsEnded =
        session.client.post("/v1/connections", &EndConnections { dry_run: false, ..request })?;
    print_close_result(&done, &format!("{} ended", plural(done.ended)), Exit::Ok, session)
}

/// Prints the result of `close`. It is an error if connections may be left, unless their node is down or cut off and
/// another one was reached: closing must keep working during a failover.
fn print_close_result(
    result: &ConnectionsEnded,
    line: &str,
    exit: Exit,
    session: &mut Session<'_>,
) -> CommandResult {
    let reached_none = result.nodes.is_empty() && !result.silent.is_empty();
    if !session.screen.write_if_json(result)? {
        if !reached_none {
            session.screen.line(line)?;
        }
        for silent in &result.silent {
            session.screen.line(&format!(
                "connections {} were not reached: {}",
                silent.location(),
                silent.why
            ))?;
        }
    }
    let is_partial = reached_none || result.silent.iter().any(|silent| silent.gap != Gap::Disconnected);
    Ok(if is_partial && exit == Exit::Ok { Exit::Error } else { exit })
}

#[cfg(test)]
mod tests {
    use super::format_size;

    #[test]
    fn sizes_have_two_or_three_digits() {
        let sizes = [0, 812, 999, 1000, 3449, 9949, 9950, 99_500, 999_499, 999_500, u64::MAX];
        let expected = ["0", "812", "999", "1.0k", "3.4k", "9.9k", "10k", "100k", "999k", "1.0M", "18447P"];
        assert_eq!(sizes.map(format_size), expected);
    }
}
