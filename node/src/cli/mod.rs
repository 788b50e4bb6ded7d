//! The command line. Each noun has its own file; all commands use the API of the local node.
//!
//! [`main`] is the program: it parses the arguments, runs client commands itself, and leaves `run` and
//! `guard` to the crates below.

mod access;
mod certificate;
mod client;
mod clients;
mod cluster;
mod config;
mod connections;
mod counts;
mod drain;
mod drill;
mod events;
mod exit;
mod from_pen;
mod hook;
mod keyboard;
mod machine;
mod man;
mod node;
mod output;
mod remote;
mod replay;
mod report;
mod server;
mod status;
mod switchover;
mod token;
mod top;
mod upgrade;
mod vip;
mod when;
mod why;

#[cfg(test)]
mod tests;

use std::ffi::{CStr, OsString};
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use cygnet_config::DEFAULT_API;
use cygnet_netlink::account::own_user;
use cygnet_netlink::{guard, process};

use client::{Client, Target};
use exit::{Exit, Outcome, Stop};
use output::Format;
use output::{Answers, Screen};
use remote::RemoteNode;

use cygnet_daemon::api::types::{ApiError, ErrorCode};
use cygnet_daemon::hooks::{SuperviseArgs, supervise};
use cygnet_daemon::run::{RunArgs, ended};

/// The environment variable that names the API's socket.
const API_VARIABLE: &str = "CYGNET_API";
/// The environment variables for a node on another machine, and for the identity.
const NODE_VARIABLE: &str = "CYGNET_NODE";
const IDENTITY_VARIABLE: &str = "CYGNET_IDENTITY";

/// High-availability balancer pair: TCP, UDP and TLS
#[derive(Debug, Parser)]
#[command(name = "cygnet", version, arg_required_else_help = true)]
#[command(
    after_help = "Exit codes: 0 ok, 1 error, 2 usage, 3 differs or would change, 4 degraded, 5 no quorum, \
                        6 refused, 7 timed out; 78 `cygnet run`: only a person can mend it.\n\n\
                        Files: /etc/cygnet/node.toml, the node's own; a cluster file, given to `cygnet config apply`. \
                        Both are described in cygnet-config(5): man 5 cygnet-config.\n\
                        First steps: cygnet cluster init, cygnet cluster join, cygnet config apply, cygnet status."
)]
struct Cli {
    /// The node's API socket [env: CYGNET_API] [default: /run/cygnet/cygnet.sock]
    #[arg(long, global = true, value_name = "PATH")]
    api: Option<PathBuf>,

    /// A node on another machine, HOST:PORT as `listen` in `[remote]` of its file [env: CYGNET_NODE]
    #[arg(long, global = true, value_name = "HOST:PORT", conflicts_with = "api")]
    node: Option<String>,

    /// The file with which one uses a node on another machine, from `cygnet access create` [env: CYGNET_IDENTITY]
    #[arg(long, global = true, value_name = "FILE")]
    identity: Option<PathBuf>,

    /// How answers are written
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value_t)]
    output: Format,

    /// What to do
    #[command(subcommand)]
    command: Command,
}

/// The nouns.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node
    Run(RunArgs),
    /// The state of the pair, with a verdict
    Status(status::StatusArgs),
    /// The virtual addresses, as this node sees them
    Vip(vip::VipArgs),
    /// The cluster's configuration: look, compare, change
    Config(config::ConfigArgs),
    /// The members of the cluster: begin, join, remove, recover
    Cluster(cluster::ClusterArgs),
    /// Tokens with which nodes join the cluster
    Token(token::TokenArgs),
    /// Access to the API from other machines
    Access(access::AccessArgs),
    /// Certificates with their keys that the nodes keep together, for services on all of them
    Certificate(certificate::CertificateArgs),
    /// The servers behind the services
    Server(server::ServerArgs),
    /// The remembered clients
    Clients(clients::ClientsArgs),
    /// The open connections: who has them, how much they carry, and ending them
    Connections(connections::ConnectionsArgs),
    /// Who causes the load, and how the pair is, followed live
    Top(top::TopArgs),
    /// What happened on this node, and why
    Events(events::EventsArgs),
    /// How a virtual address came to be where it is: the last move, from all nodes' memory
    Why(why::WhyArgs),
    /// Commands and URLs that are told of events
    Hook(hook::HookArgs),
    /// Move virtual addresses to another node without losing a new connection
    Switchover(switchover::SwitchoverArgs),
    /// Move virtual addresses to another node and back, and report what became of their clients
    Drill(drill::DrillArgs),
    /// Connections that still go on through this node although their address was moved
    Drain(drain::DrainArgs),
    /// Put a new program in the place of the one that runs, without losing a connection
    Upgrade(upgrade::UpgradeArgs),
    /// The nodes: look, take one out of service, put it back
    Node(node::NodeArgs),
    /// Watch a node from outside and remove its addresses when it dies (started by `run`)
    #[command(hide = true)]
    Guard,
    /// Run the command of a hook, and kill it when the node dies (started by `run`)
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    /// Write what a bug report needs into a file, without passwords and keys
    Report(report::ReportArgs),
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Man(man::ManArgs),
}

impl Command {
    /// Whether the command only prints what happens, so that it can end when its reader does (`| head`).
    fn only_watches(&self) -> bool {
        match self {
            Self::Events(args) => args.follow,
            Self::Vip(args) => args.only_watches(),
            Self::Top(_) => true,
            _ => false,
        }
    }
}

/// Parses a command line, the program's name first.
///
/// # Errors
/// Those of clap, which include the help text.
fn parse(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(arguments)
}

/// Runs the program with the arguments, streams and environment of this process.
#[must_use]
pub(super) fn main() -> ExitCode {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let surroundings = Surroundings {
        api: set(API_VARIABLE).map(PathBuf::from),
        node: set(NODE_VARIABLE).and_then(|node| node.into_string().ok()),
        identity: set(IDENTITY_VARIABLE).map(PathBuf::from),
        interactive: io::stdin().is_terminal(),
        colour: io::stdout().is_terminal() && set("NO_COLOR").is_none(),
        folds: io::stdout().is_terminal() || set("COLUMNS").is_some(),
        author: author(|name| set(name)?.into_string().ok(), own_user(), host()),
    };
    // Not locked, for a file may be read from there (`-`).
    let (mut out, mut err, mut input) =
        (io::stdout().lock(), io::stderr().lock(), BufReader::new(io::stdin()));
    let cli = match parse(std::env::args_os()) {
        // The node's threads write their log to these streams, which must not be locked.
        Ok(Cli { command: Command::Run(args), .. }) => {
            drop((out, err, input));
            return under_name(c"cygnet", || cygnet_daemon::run::run(&args));
        }
        Ok(Cli { command: Command::Guard, .. }) => {
            drop((out, err, input));
            return under_name(c"cygnet-guard", || Ok(guard::run()?));
        }
        Ok(Cli { command: Command::Supervise(args), .. }) => {
            // It reads standard input itself, and what it starts writes to the others.
            drop((out, err, input));
            return supervise(&args).map_or_else(|error| ended(&error.into()).into(), ExitCode::from);
        }
        Ok(cli) => cli,
        Err(error) => return misunderstood(&error, std::env::args_os(), &mut out, &mut err).into(),
    };
    execute(&cli, &surroundings, &mut input, &mut out, &mut err).into()
}

/// Does `work` under this name: a node and its guard are started as `/proc/self/exe`, too, and would be called `exe`. The service manager
/// reads the priority of the last words and the exit status.
fn under_name(name: &CStr, work: impl FnOnce() -> anyhow::Result<()>) -> ExitCode {
    // It works as well without the name.
    let _ = process::set_name(name);
    work().map_or_else(|error| ended(&error), |()| Exit::Ok).into()
}

/// The environment of a command.
pub(super) struct Surroundings {
    /// The socket in `CYGNET_API`.
    api: Option<PathBuf>,
    /// The node in `CYGNET_NODE`.
    node: Option<String>,
    /// The identity file in `CYGNET_IDENTITY`.
    identity: Option<PathBuf>,
    /// Whether standard input is a terminal, so that the command can ask questions.
    interactive: bool,
    /// Whether to use colours.
    colour: bool,
    /// Whether to fold long lines: the output is a terminal, or its width is set.
    folds: bool,
    /// The author of changes.
    author: String,
}

/// The author as `user@host`. With `sudo`, this is the original user.
fn author(variable: impl Fn(&str) -> Option<String>, user: u32, host: Option<String>) -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(variable);
    // cron and systemd may not set any of these variables.
    let name = name.unwrap_or_else(|| if user == 0 { "root" } else { "unknown" }.to_owned());
    host.map_or_else(|| name.clone(), |host| format!("{name}@{host}"))
}

/// The host name of this machine.
fn host() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// A running client command.
struct Session<'s> {
    client: Client,
    screen: Screen<'s>,
    input: &'s mut dyn BufRead,
    interactive: bool,
    author: &'s str,
}

impl Session<'_> {
    /// Asks for a confirmation. Without a terminal, `--yes` is required.
    fn confirm(&mut self, yes: bool, question: &str) -> Result<(), Stop> {
        if yes {
            return Ok(());
        }
        if !self.interactive {
            let error = format!("not confirmed: {question}");
            return Err(ApiError::new(ErrorCode::Refused, error, "add --yes").into());
        }
        write!(self.screen.err, "{question} [y/N] ")?;
        self.screen.err.flush()?;
        let mut answer = String::new();
        self.input.read_line(&mut answer)?;
        if matches!(answer.trim(), "y" | "Y" | "yes") {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::Refused, "not confirmed; nothing was changed", "").into())
    }
}

impl Session<'_> {
    /// Asks the user to type a name, before an action that cannot be undone.
    fn confirm_by_name(&mut self, given: Option<&str>, name: &str, option: &str) -> Result<(), Stop> {
        let refused =
            |error: &str| Err(ApiError::new(ErrorCode::Refused, error, format!("{option} {name}")).into());
        let typed = match given {
            Some(given) => given.to_owned(),
            None if !self.interactive => return refused("not confirmed"),
            None => {
                write!(self.screen.err, "Type the name of the cluster ({name}) to go on: ")?;
                self.screen.err.flush()?;
                let mut answer = String::new();
                self.input.read_line(&mut answer)?;
                answer
            }
        };
        if typed.trim() == name { Ok(()) } else { refused("that is not its name; nothing was changed") }
    }
}

/// Selects the node that gets the requests. Arguments take precedence over the environment.
fn target(cli: &Cli, surroundings: &Surroundings) -> Result<Target, ApiError> {
    let from_around = surroundings.node.as_ref().filter(|_| cli.api.is_none());
    let Some(address) = cli.node.as_ref().or(from_around) else {
        let socket = cli.api.as_deref().or(surroundings.api.as_deref()).unwrap_or(Path::new(DEFAULT_API));
        return Ok(Target::Local(socket.to_path_buf()));
    };
    let Some(identity) = cli.identity.as_ref().or(surroundings.identity.as_ref()) else {
        let error = format!("{address} is to be asked, and nothing says by whom");
        let remedy = "add --identity FILE; `cygnet access create` on a node makes the file";
        return Err(ApiError::new(ErrorCode::Usage, error, remedy));
    };
    Ok(Target::Remote(RemoteNode { address: address.clone(), identity: identity.clone() }))
}

/// Runs a client command.
fn execute(
    cli: &Cli,
    surroundings: &Surroundings,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Exit {
    let watches = cli.command.only_watches();
    let mut out = Answers { to: out, end_with_reader: watches };
    let Surroundings { colour, folds, .. } = *surroundings;
    let mut screen = Screen { format: cli.output, colour, folds, out: &mut out, err };
    let client = target(cli, surroundings).and_then(|node| {
        let failed = |error| ApiError::new(ErrorCode::Error, format!("cannot start: {error}"), "");
        Client::new(node).map_err(failed)
    });
    let outcome = match client {
        Ok(client) => {
            let Screen { format, colour, folds, .. } = screen;
            let screen = Screen { format, colour, folds, out: &mut *screen.out, err: &mut *screen.err };
            let (interactive, author) = (surroundings.interactive, surroundings.author.as_str());
            dispatch(&cli.command, &mut Session { client, screen, input, interactive, author })
        }
        Err(error) => Err(error.into()),
    };
    finish(outcome, watches, &mut screen)
}

fn dispatch(command: &Command, session: &mut Session<'_>) -> Outcome {
    match command {
        Command::Status(args) => status::run(args, session),
        Command::Vip(args) => vip::run(args, session),
        Command::Config(args) => config::run(args, session),
        Command::Cluster(args) => cluster::run(args, session),
        Command::Token(args) => token::run(args, session),
        Command::Access(args) => access::run(args, session),
        Command::Certificate(args) => certificate::run(args, session),
        Command::Server(args) => server::run(args, session),
        Command::Clients(args) => clients::run(args, session),
        Command::Connections(args) => connections::run(args, session),
        Command::Top(args) => top::run(args, session),
        Command::Events(args) => events::run(args, session),
        Command::Why(args) => why::run(args, session),
        Command::Node(args) => node::run(args, session),
        Command::Upgrade(args) => upgrade::run(args, session),
        Command::Drain(args) => drain::run(args, session),
        Command::Drill(args) => drill::run(args, session),
        Command::Hook(args) => hook::run(args, session),
        Command::Switchover(args) => switchover::run(args, session),
        Command::Report(args) => report::run(args, session),
        Command::Man(args) => man::run(args, session),
        Command::Run(_) | Command::Guard | Command::Supervise(_) => {
            Err(ApiError::new(ErrorCode::Usage, "this command is not for a client", "").into())
        }
    }
}

fn finish(outcome: Outcome, watches: bool, screen: &mut Screen<'_>) -> Exit {
    let (exit, written) = match outcome {
        Ok(exit) => (exit, screen.out.flush()),
        Err(Stop::Failed(error)) => {
            (error.code.into(), screen.failure(&error).and_then(|()| screen.out.flush()))
        }
        Err(Stop::Output(error)) => (Exit::Error, Err(error)),
    };
    match written {
        Ok(()) => exit,
        // The reader has seen enough. Any other command still returns its exit code.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe && watches => Exit::Ok,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit,
        Err(error) => {
            // If this fails too, there is nowhere left to report it.
            let _ = writeln!(screen.err, "error: cannot write: {error}");
            Exit::Error
        }
    }
}

/// Prints the help, or the error for an invalid command line.
fn misunderstood(
    error: &clap::Error,
    mut arguments: impl Iterator<Item = OsString>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Exit {
    if !error.use_stderr() {
        return match write!(out, "{}", error.render()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Exit::Error,
            _ => Exit::Ok,
        };
    }
    let json = arguments
        .any(|argument| matches!(argument.to_str(), Some("json" | "-ojson" | "-o=json" | "--output=json")));
    let format = if json { Format::Json } else { Format::Table };
    let rendered = error.render().to_string();
    let written = if json {
        let what = rendered.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned();
        let mut screen = Screen { format, colour: false, folds: false, out, err };
        screen.failure(&ApiError::new(ErrorCode::Usage, what, "cygnet --help"))
    } else {
        write!(err, "{rendered}")
    };
    // The exit code reports the error even if nobody reads the text.
    let _ = written;
    Exit::Usage
}
