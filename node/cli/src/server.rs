//! `cygnet server`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::{Args, Subcommand};
use cygnet_traffic::health::Health;

use super::client::Client;
use super::counts::{self, Drain, WithCounts};
use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, ColumnSpec, Screen, Table, or_dash};
use super::{Session, machine, server_address, server_group, server_wait, wait};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{Admin, ApiError, ErrorCode};
use cygnet_daemon::features::servers::routes::known_server;
use cygnet_daemon::types::counts::{CountsQuery, Upstream};
use cygnet_daemon::types::health::CheckView;
use cygnet_daemon::types::machines::{MachineSet, SetMachine};
use cygnet_daemon::types::servers::{ServerList, ServerView, SetServer};

/// With more servers than this, a terminal only shows those with problems and the busiest, [`SERVERS_SHOWN`]
/// in total.
const SERVERS_MAX: usize = 40;
const SERVERS_SHOWN: usize = 16;
/// Maximum number of lines below the table on a terminal.
const CAUSES_SHOWN: usize = 8;

/// `cygnet server`.
#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the servers, with their state on this node and their connections through all nodes (the default)
    #[command(after_help = "Example: cygnet server list --service web")]
    List {
        /// Only this service
        #[arg(long, value_name = "SERVICE")]
        service: Option<String>,
        /// Only servers that get no clients without being drained, or that another node cannot reach
        #[arg(long)]
        failed: bool,
    },
    /// Send no new clients to servers, or to whole machines, on all nodes; existing connections continue
    #[command(
        override_usage = "cygnet server drain [OPTIONS] [SERVICE] <SERVER>...",
        after_help = "Examples:\n  cygnet server drain web s1 s2                         # two servers of one service\n  \
                            cygnet server drain 10.0.0.11:8080                    # this address and port, in all services\n  \
                            cygnet server drain db3 --move --comment 'new disk'   # the machine, in all services\n  \
                            cygnet server drain db3 --wait=30m && ssh db3 reboot"
    )]
    Drain(DrainArgs),
    /// Send clients to drained servers or machines again, on all nodes; or the refused writers of a service to its deposed primary
    #[command(
        override_usage = "cygnet server ready [OPTIONS] [SERVICE] <SERVER>...",
        after_help = "Examples:\n  cygnet server ready web s1\n  cygnet server ready db3 db4 --wait"
    )]
    Ready(ReadyArgs),
}

/// One server or machine.
pub(super) struct SetArgs {
    /// `None` for all services.
    pub(super) service: Option<String>,
    pub(super) server: String,
    pub(super) yes: bool,
    pub(super) dry_run: bool,
}

#[derive(Debug, Args)]
struct Selection {
    /// The servers, by name or by address and port. The name of a service before them limits the command to that service.
    /// Without one, a name or an address without a port means the whole machine
    #[arg(required = true, value_name = "SERVER")]
    words: Vec<String>,
    /// Do not ask for confirmation, even if a service loses its last server
    #[arg(short, long)]
    yes: bool,
    /// Only show what would change; exits with 3 if anything would
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct DrainArgs {
    #[command(flatten)]
    which: Selection,
    /// Also send connected and remembered clients to other servers (only for a whole machine)
    #[arg(long = "move")]
    moves: bool,
    /// The reason, for other operators (only for a whole machine)
    #[arg(long, value_name = "TEXT", default_value = "")]
    comment: String,
    /// Wait until no node and no old process has a connection there, at most 10m or this time; exits with 7 if some are
    /// left or cannot be counted
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = wait::DRAIN_DEFAULT,
          value_parser = wait::parse_timeout, conflicts_with = "dry_run")]
    wait: Option<Duration>,
}

#[derive(Debug, Args)]
struct ReadyArgs {
    #[command(flatten)]
    which: Selection,
    /// Wait until the server is up and its health checks pass, at most 10m or this time; exits with 7 if they do not
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = wait::DRAIN_DEFAULT,
          value_parser = wait::parse_timeout, conflicts_with = "dry_run")]
    wait: Option<Duration>,
}

pub(super) fn run(args: &ServerArgs, session: &mut Session<'_>) -> CommandResult {
    let Some(verb) = &args.verb else { return list(None, false, session) };
    let (which, admin, moves, comment, wait) = match verb {
        Verb::List { service, failed } => return list(service.as_deref(), *failed, session),
        Verb::Drain(DrainArgs { which, moves, comment, wait }) => {
            (which, Admin::Drain, *moves, comment.clone(), *wait)
        }
        Verb::Ready(ReadyArgs { which, wait }) => (which, Admin::Ready, false, String::new(), *wait),
    };
    let each = which.split(session)?;
    let first = &each[0];
    let setting = SetMachine { moves, comment, ..machine::build_request(first, admin, session) };
    let exit = match &first.service {
        _ if each.len() > 1 => server_group::set(&each, &setting, wait, session),
        _ if first.names_address(session)? => {
            refuse_machine_options(&setting, &first.server)?;
            server_address::set(first, admin, wait, session)
        }
        Some(service) => {
            refuse_machine_options(&setting, &first.server)?;
            set(service, first, admin, wait, session)
        }
        None if admin == Admin::Drain => machine::drain(first, moves, &setting.comment, wait, session),
        None => machine::ready(first, wait, session),
    }?;
    if !session.screen.is_json()
        && let Ok(facts) = session.client.node_facts()
        && let Some(line) = facts.config.describe_pending_drains()
    {
        session.screen.print_advice("", 2, &line, "")?;
    }
    Ok(exit)
}

/// Fails for the options that only a whole machine takes.
pub(super) fn refuse_machine_options(setting: &SetMachine, server: &str) -> Result<(), ApiError> {
    if !setting.moves && setting.comment.is_empty() {
        return Ok(());
    }
    let error = format!("--move and --comment are for a whole machine, and {server} is a server");
    Err(ApiError::new(
        ErrorCode::Usage,
        error,
        "leave them out, or name the machine without a service and a port",
    ))
}

impl Selection {
    /// One entry for each server or machine; there is at least one.
    fn split(&self, session: &Session<'_>) -> Result<Vec<SetArgs>, ApiError> {
        let (service, servers) = match &self.words[..] {
            [first, rest @ ..] if !rest.is_empty() && is_service(first, session)? => (Some(first), rest),
            all => (None, all),
        };
        let Self { yes, dry_run, .. } = *self;
        let one =
            |server: &String| SetArgs { service: service.cloned(), server: server.clone(), yes, dry_run };
        Ok(servers.iter().map(one).collect())
    }
}

/// Whether the first of several words means a service. Its name takes precedence over that of a machine. A word that is
/// neither may be a service that has left the configuration, and still has drains.
fn is_service(word: &str, session: &Session<'_>) -> Result<bool, ApiError> {
    if !servers_if_any(Some(word), &session.client)?.is_empty() {
        return Ok(true);
    }
    if word.parse::<IpAddr>().is_ok() || word.contains([':', '/']) {
        return Ok(false);
    }
    let author = session.author.to_owned();
    let request = SetMachine {
        machine: word.to_owned(),
        admin: Admin::Ready,
        moves: false,
        comment: String::new(),
        dry_run: true,
        author,
    };
    let found = session.client.post::<MachineSet>("/v1/machines", &request);
    Ok(found.is_err_and(|error| error.code == ErrorCode::NotFound))
}

/// The servers of one service, or of all. A service that does not exist has none.
pub(super) fn servers_if_any(service: Option<&str>, client: &Client) -> Result<Vec<ServerView>, ApiError> {
    match client.servers(service) {
        Err(error) if error.code == ErrorCode::NotFound => Ok(Vec::new()),
        result => result,
    }
}

impl SetArgs {
    /// Whether the command names servers by their address. An IP address without a service names a machine.
    pub(super) fn names_address(&self, session: &Session<'_>) -> Result<bool, ApiError> {
        let is_machine = self.service.is_none() && self.server.parse::<IpAddr>().is_ok();
        Ok(!is_machine && server_address::is_address(self.service.as_deref(), &self.server, &session.client)?)
    }
}

fn list(service: Option<&str>, failed: bool, session: &mut Session<'_>) -> CommandResult {
    let mut response = ServerList { servers: session.client.servers(service)? };
    let total = response.servers.len();
    if failed {
        response.servers.retain(|server| describe_problem(server).is_some());
    }
    let counts = counts::get(
        &CountsQuery { service: service.map(str::to_owned), ..CountsQuery::default() },
        &session.client,
    )?;
    let screen = &mut session.screen;
    if screen.write_if_json(&WithCounts { body: &response, counts: &counts })? {
        return Ok(Exit::Ok);
    }
    let sums = counts.sums(|count| &count.upstream);
    for server in &mut response.servers {
        let upstream = Upstream::new(&server.service, &server.name, &server.address);
        server.connections = sums.get(&upstream).copied().unwrap_or(0);
    }
    if failed && response.servers.is_empty() {
        screen.line(&format!("none of {total} servers has failed"))?;
        return Ok(Exit::Ok);
    }
    let mut shown: Vec<&ServerView> = response.servers.iter().collect();
    if !failed && service.is_none() && screen.shortens() && total > SERVERS_MAX {
        shown.sort_by_cached_key(|server| Reverse((describe_problem(server).is_some(), server.connections)));
        shown.truncate(SERVERS_SHOWN);
    }
    if failed {
        shown.truncate(screen.room_for(shown.len()));
    }
    screen.table(&server_table(&shown))?;
    if failed {
        screen.print_rest(response.servers.len())?;
    } else if shown.len() < response.servers.len() {
        let usable = response.servers.iter().filter(|server| server.is_usable()).count();
        let more = response.servers.len() - shown.len();
        screen.line(&format!(
            "and {more} more, {usable} of {total} are usable: --service, --failed, -o wide"
        ))?;
    }
    counts::print_gaps(&counts, screen)?;
    print_notes(&response, screen)
}

/// The lines below the table: drained machines, and why servers get no clients.
fn print_notes(response: &ServerList, screen: &mut Screen<'_>) -> CommandResult {
    let machines = machine::drained(&response.servers);
    if !machines.is_empty() {
        screen.line("")?;
    }
    for (what, remedy) in &machines {
        screen.print_advice("", 2, what, remedy)?;
    }
    let mut causes = describe_causes(&response.servers);
    causes.extend(response.servers.iter().filter_map(|server| {
        Some(format!("{} {}: {}", server.service, server.name, server.agent.as_ref()?.describe()?))
    }));
    let mut waited: Vec<_> = response.servers.iter().filter(|server| server.waiting > 0).collect();
    waited.dedup_by_key(|server| &server.service);
    let waits = |server: &&ServerView| {
        format!("{}: {} clients wait, all servers are at their `max`", server.service, server.waiting)
    };
    causes.extend(waited.iter().map(waits));
    if !causes.is_empty() {
        screen.line("")?;
    }
    let shown = if screen.shortens() { CAUSES_SHOWN } else { causes.len() };
    for cause in causes.iter().take(shown) {
        screen.print_advice("", 2, cause, "")?;
    }
    if let Some(more @ 1..) = causes.len().checked_sub(shown) {
        screen.line(&format!("and {more} more: -o wide"))?;
    }
    Ok(Exit::Ok)
}

fn server_table(servers: &[&ServerView]) -> Table {
    fn check_cell<T: ToString>(server: &ServerView, figure: impl Fn(&CheckView) -> T) -> Cell {
        Cell::from(or_dash(server.check.as_ref().map(figure)))
    }
    let has_5xx = servers.iter().any(|server| server.responses_5xx > 0);
    let columns: [ColumnSpec<'_, &ServerView>; 16] = [
        ("SERVICE", &|server| Cell::from(&server.service)),
        ("SERVER", &|server| Cell::from(&server.name)),
        ("ADDRESS", &|server| Cell::from(server.shown_address())),
        ("+HOST NAME", &|server| Cell::from(or_dash(server.target.as_ref().or(server.host.as_ref())))),
        ("STATE", &|server| state_cell(server, None)),
        ("+>WEIGHT", &|server| Cell::from(server.weight)),
        (">CONNECTIONS", &|server| Cell::from(server.connections)),
        ("+>MAX", &|server| Cell::from(or_dash((server.max > 0).then_some(server.max)))),
        (">TOTAL", &|server| Cell::from(server.total)),
        (">FAILED", &|server| Cell::from(server.failed)),
        (if has_5xx { ">5XX" } else { "+>5XX" }, &|server| Cell::from(server.responses_5xx)),
        ("+SOURCE", &|server| Cell::from(or_dash(server.source))),
        ("+>CHECKED", &|server| check_cell(server, |check| check.passed + check.failed)),
        ("+>CHECKS FAILED", &|server| check_cell(server, |check| check.failed)),
        ("+>FLIPS", &|server| check_cell(server, |check| check.flips)),
        ("+>LAST CHECK", &|server| check_cell(server, |check| or_dash(check.took()))),
    ];
    Table::of(servers, &columns)
}

/// The server's state as a keyword. The reason is printed below the table. `ready` is the colour of a server in full use.
pub(super) fn state_cell(server: &ServerView, ready: Option<Colour>) -> Cell {
    match (server.admin, describe_problem(server)) {
        (Admin::Drain, _) => Cell::coloured("drain", Colour::Warning),
        (Admin::Ready, _) if server.health == Health::Drained => {
            Cell::coloured("drain by agent", Colour::Warning)
        }
        (Admin::Ready, None) if server.health == Health::OtherRole => Cell::from("other role"),
        (Admin::Ready, None) if server.backup => Cell::from("backup"),
        (Admin::Ready, None) if server.health == Health::Unchecked => Cell::from("unchecked"),
        (Admin::Ready, _) if server.health == Health::Full => Cell::coloured("full", Colour::Warning),
        (Admin::Ready, _) if server.health == Health::Starting => Cell::coloured("starting", Colour::Warning),
        (Admin::Ready, _) if server.health == Health::SecondPrimary => {
            Cell::coloured(if server.deposed { "deposed" } else { "second primary" }, Colour::Bad)
        }
        (Admin::Ready, None) => match server.starting {
            Some(part) => Cell::from(format!("ready {part} %")),
            None => Cell { colour: ready, ..Cell::from("ready") },
        },
        (Admin::Ready, Some(_)) if server.is_usable() => Cell::coloured("ready", Colour::Warning),
        (Admin::Ready, Some(_)) => {
            let word = match (&server.source_problem, server.blacklisted_ms) {
                _ if server.is_unresolved => "no address",
                (Some(_), _) => "no source",
                (None, Some(_))
                    if server.silence.is_none() && !server.check.as_ref().is_some_and(CheckView::is_down) =>
                {
                    "failed"
                }
                (None, _) => "down",
            };
            Cell::coloured(word, Colour::Bad)
        }
    }
}

/// The problem of a server: a short reason, which is the same for all servers that have it, and the full
/// description. `None`: it has none, or the operator has drained it.
pub(super) fn describe_problem(server: &ServerView) -> Option<(String, String)> {
    if server.admin == Admin::Drain {
        return None;
    }
    if let Some(problem) = &server.source_problem {
        let description =
            if server.is_unresolved { problem.clone() } else { format!("no source: {problem}") };
        return Some((problem.clone(), description));
    }
    let reason = server.check.as_ref().and_then(|check| check.reason.clone()).unwrap_or_default();
    let described = |what: String| Some((what.clone(), what));
    if let Some(why) = &server.ejected {
        return described(format!("out of the rotation: {why}"));
    }
    match server.health {
        Health::OtherRole => return None,
        Health::Full => return described(format!("full: {reason}")),
        Health::Starting => return described(format!("starting: {reason}")),
        Health::SecondPrimary if server.deposed => {
            return described("a former primary: it gets no writers until it has been a replica".to_owned());
        }
        Health::SecondPrimary => {
            return described("a second primary: the one that has served keeps the clients".to_owned());
        }
        Health::Down if server.check.as_ref().is_some_and(|check| !check.is_down()) => {
            return described(format!("in an unknown role: {reason}"));
        }
        Health::Up | Health::Unchecked | Health::Down | Health::Drained => {}
    }
    let check = server.check.as_ref().filter(|check| check.is_down() || check.is_down_elsewhere());
    match (check, &server.silence, server.blacklisted_ms) {
        (Some(check), ..) => {
            let description =
                if server.is_usable() { format!("ready ({})", check.describe()) } else { check.describe() };
            Some((check.reason.clone().unwrap_or_default(), description))
        }
        (_, Some(silence), _) => Some((silence.why.clone(), silence.describe())),
        (.., Some(0)) => Some((String::new(), "failed: on trial until it serves a client".to_owned())),
        (.., Some(left)) => {
            Some((String::new(), format!("failed: a client could not be sent there; again in {}", age(left))))
        }
        _ => None,
    }
}

/// The reasons why servers are missing: one line for each machine and reason, however many services have a
/// server there.
fn describe_causes(servers: &[ServerView]) -> Vec<String> {
    let mut causes: BTreeMap<(String, String), Vec<(&ServerView, String)>> = BTreeMap::new();
    for server in servers {
        let Some((kind, description)) = describe_problem(server) else { continue };
        let host = server
            .address
            .parse()
            .map_or_else(|_| server.address.clone(), |at: SocketAddr| at.ip().to_string());
        causes.entry((host, kind)).or_default().push((server, description));
    }
    let line = |((host, _), lost): ((String, String), Vec<(&ServerView, String)>)| match &lost[..] {
        [(server, description)] => format!("{} {}: {description}", server.service, server.name),
        [(first, description), rest @ ..] if rest.iter().all(|(it, _)| it.address == first.address) => {
            format!("{}, {} servers: {description}", first.address, lost.len())
        }
        [(_, description), ..] => format!("{host}, {} servers: {description}", lost.len()),
        [] => host,
    };
    causes.into_iter().map(line).collect()
}

fn set(
    service: &str,
    args: &SetArgs,
    admin: Admin,
    wait: Option<Duration>,
    session: &mut Session<'_>,
) -> CommandResult {
    let servers = servers_if_any(Some(service), &session.client)?;
    let word = if admin == Admin::Drain { "drain" } else { "ready" };
    let change = SetServer {
        service: service.to_owned(),
        server: args.server.clone(),
        admin,
        author: session.author.to_owned(),
    };
    let name = format!("server {} of service {service}", args.server);
    let server = match known_server(&servers, service, &args.server) {
        // Only the node knows the drains of machines that have left DNS.
        Err(_) if admin == Admin::Ready && !args.dry_run => {
            let done: SetServer = session.client.post("/v1/servers", &change)?;
            session.screen.json_or_line(&done, &format!("{name} is set to {word}"))?;
            return Ok(Exit::Ok);
        }
        // The node's error names the services that exist.
        Err(unknown) if servers.is_empty() => {
            return Err(session.client.servers(Some(service)).err().unwrap_or(unknown).into());
        }
        known => known?,
    };
    // The drain of a whole machine hides the setting of the single server.
    let changes = server.admin != admin || server.machine.is_some();
    let query =
        CountsQuery { service: Some(service.to_owned()), server: Some(server.name.clone()), machine: None };
    let drain = Drain { name: &name, queries: vec![query], moves: false, wait };
    let finish = |body: &SetServer, line: String, session: &mut Session<'_>| match admin {
        Admin::Drain => drain.report(body, &line, session),
        Admin::Ready => {
            let line = match server.agent.as_ref().and_then(|agent| agent.withdrawn_by.as_ref()) {
                Some(word) => format!("{line}, but gets no new clients while its agent reports {word}"),
                None => line,
            };
            session.screen.json_or_line(body, &line)?;
            server_wait::until_up(&name, &[(service, &server.name)], wait, session)
        }
    };
    if !changes && admin == Admin::Ready && server.deposed {
        let exit = reinstate(
            &SetServer { server: server.name.clone(), ..change },
            args.dry_run.then(|| would_get_writers(server, &servers)),
            session,
        )?;
        return server_wait::until_up(&name, &[(service, &server.name)], wait, session).map(|()| exit);
    }
    if !changes {
        if !args.dry_run {
            // The list may be outdated, and only the node can find that out.
            let _: SetServer = session.client.post("/v1/servers", &change)?;
        }
        return finish(&change, format!("{name} is {word} already"), session).map(|()| Exit::Ok);
    }
    if args.dry_run {
        return finish(&change, format!("{name} would be set to {word} (dry run)"), session)
            .map(|()| Exit::Differs);
    }
    let others = servers.iter().filter(|other| other.service == service && other.name != server.name);
    if admin == Admin::Drain && !server.idle && !others.clone().any(ServerView::is_usable) {
        let question = format!("{name} is its last usable one: new clients may be refused. Drain it?");
        session.confirm(args.yes, &question)?;
    }
    let done: SetServer = session.client.post("/v1/servers", &change)?;
    finish(&done, format!("{name} is set to {word}"), session)?;
    Ok(Exit::Ok)
}

/// Whether `server ready` would give the writers to a deposed primary.
pub(super) fn would_get_writers(server: &ServerView, all: &[ServerView]) -> bool {
    let is_vacant = !all.iter().any(|other| other.service == server.service && other.is_usable());
    server.deposed && is_vacant && server.health == Health::SecondPrimary
}

/// `server ready` for a deposed primary. `dry_run`: whether it would get the writers.
fn reinstate(change: &SetServer, dry_run: Option<bool>, session: &mut Session<'_>) -> CommandResult {
    let name = format!("server {} of service {}", change.server, change.service);
    let serves = match dry_run {
        Some(would_serve) => would_serve,
        None => {
            let _: SetServer = session.client.post("/v1/servers", change)?;
            let servers = session.client.servers(Some(&change.service))?;
            !known_server(&servers, &change.service, &change.server)?.deposed
        }
    };
    let (line, exit) = match (serves, dry_run) {
        (true, None) => (format!("{name} gets the writers again"), Exit::Ok),
        (true, Some(_)) => (format!("{name} would get the writers again (dry run)"), Exit::Differs),
        (false, _) => (
            format!(
                "{name} is ready, but stays deposed: it is not the only primary, or this node cannot know that"
            ),
            Exit::Ok,
        ),
    };
    session.screen.json_or_line(change, &line)?;
    Ok(exit)
}
