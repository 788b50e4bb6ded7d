//! The command line. Each noun has its own file; all commands use the API of the local node.
//!
//! [`main`] is the program: it parses the arguments, runs client commands itself, and leaves `run` and
//! `guard` to the crates below.

mod access;
mod backup;
mod ban;
mod certificate;
mod client;
mod clients;
mod cluster;
mod compat;
mod completions;
mod config;
mod connections;
mod counts;
mod draft;
mod drain;
mod drill;
mod events;
mod exit;
mod forward;
mod from_pen;
mod help;
mod hook;
mod machine;
mod man;
mod node;
mod output;
mod password;
mod reload;
mod remote;
mod replay;
mod report;
mod server;
mod server_address;
mod server_group;
mod server_wait;
mod service;
mod status;
mod switchover;
mod token;
mod top;
mod upgrade;
mod vip;
mod wait;
mod when;
mod why;

#[cfg(test)]
mod tests;

use std::ffi::{CStr, OsString};
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{FromArgMatches, Parser, Subcommand};
use cygnet_netlink::guard;
use cygnet_netlink::process::account::own_user;
use cygnet_netlink::process::daemon;

use client::{Client, Target};
use exit::{CommandResult, Exit, Stop};
use output::{Format, Screen, Stdout};
use remote::RemoteNode;

use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::features::hooks::{SuperviseArgs, supervise};
use cygnet_daemon::run::{RunArgs, ended};

/// The environment variable that names the API's socket.
const API_VARIABLE: &str = "CYGNET_API";
/// The environment variables for a node on another machine, and for the identity.
const NODE_VARIABLE: &str = "CYGNET_NODE";
const IDENTITY_VARIABLE: &str = "CYGNET_IDENTITY";

/// High-availability load balancer for HTTP, TLS, TCP and UDP
#[derive(Debug, Parser)]
#[command(name = "cygnet", version = cygnet_daemon::base::version::get(), arg_required_else_help = true)]
#[command(after_help = "First steps:\n  \
                        on one machine:  cygnet run FILE, cygnet status\n  \
                        for a pair:      cygnet cluster init, cygnet cluster join, cygnet config apply FILE, cygnet status\n\n\
                        Exit codes: 0 ok, 1 error, 2 usage, 3 differs or would change, 4 degraded, 5 no quorum, \
                        6 refused, 7 timed out; 78 `cygnet run`: an operator must correct its files.\n\n\
                        Files: one machine needs only FILE. A pair has /etc/cygnet/node.toml, the node's own, and a cluster file, given to `cygnet config apply`. \
                        Both are described in cygnet-config(5): man 5 cygnet-config.")]
struct Cli {
    /// The node's API socket [env: CYGNET_API] [default: /run/cygnet/cygnet.sock, or else that of your `cygnet run FILE`]
    #[arg(long, global = true, value_name = "PATH")]
    api: Option<PathBuf>,

    /// A node on another machine, HOST:PORT as `listen` in `[remote]` of its file [env: CYGNET_NODE]
    #[arg(long, global = true, value_name = "HOST:PORT", conflicts_with = "api")]
    node: Option<String>,

    /// The identity file for --node, from `cygnet access create` [env: CYGNET_IDENTITY]
    #[arg(long, global = true, value_name = "FILE")]
    identity: Option<PathBuf>,

    /// The output format
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value_t)]
    output: Format,

    /// The same as --output json
    #[arg(long, global = true)]
    json: bool,

    /// The command
    #[command(subcommand)]
    command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node
    Run(RunArgs),
    /// Apply the edited files of a node that runs on one machine
    Reload(reload::ReloadArgs),
    /// Show the state of the machine or cluster, with a verdict
    Status(status::StatusArgs),
    /// Show the virtual addresses, as this node sees them
    Vip(vip::VipArgs),
    /// Show, compare and change the configuration
    Config(config::ConfigArgs),
    /// Create a cluster, and add, remove or recover its members
    Cluster(cluster::ClusterArgs),
    /// Create tokens with which nodes join the cluster
    Token(token::TokenArgs),
    /// Grant access to the API or the page from other machines
    Access(access::AccessArgs),
    /// Write all that the cluster needs into one file, while it runs
    Backup(backup::BackupArgs),
    /// Bring a lost cluster back from a backup, on a machine without state
    Restore(backup::restore::RestoreArgs),
    /// List, store and renew certificates
    Certificate(certificate::CertificateArgs),
    /// List and store the passwords that health checks, hooks and ACME use
    Password(certificate::password::PasswordArgs),
    /// List the sites and services (also `cygnet site`)
    #[command(visible_alias = "site")]
    Service(service::ServiceArgs),
    /// List, drain and restore the servers behind the services
    Server(server::ServerArgs),
    /// List the sticky clients
    Clients(clients::ClientsArgs),
    /// List and close open connections
    Connections(connections::ConnectionsArgs),
    /// Refuse clients on all nodes for a time
    Ban(ban::BanArgs),
    /// Show problems, services, the busiest clients and events, live
    Top(top::TopArgs),
    /// Show the events of this node or of the cluster
    Events(events::EventsArgs),
    /// Explain why a client fails, why an address has moved, or a service's primaries
    Why(why::WhyArgs),
    /// List and test the commands and webhooks that run for events
    Hook(hook::HookArgs),
    /// Move virtual addresses to another node without losing a new connection
    Switchover(switchover::SwitchoverArgs),
    /// Test a failover: move virtual addresses to another node and back, and report the effect on clients
    Drill(drill::DrillArgs),
    /// To drain, use `server drain` or `node drain`
    #[command(hide = true)]
    Drain(drain::DrainArgs),
    /// Replace the running program without losing a connection
    Upgrade(upgrade::UpgradeArgs),
    /// List the nodes, take one out of service, or return it to service
    Node(node::NodeArgs),
    /// Kernel forwarding: remove its rules from this host
    Forward(forward::ForwardArgs),
    /// Watch a node from outside and remove its addresses when it dies (started by `run`)
    #[command(hide = true)]
    Guard,
    /// Run the command of a hook, and kill it when the node dies (started by `run`)
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    /// Collect the data for a bug report in a file, without passwords and keys
    Report(report::ReportArgs),
    /// Print the completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Print the version
    Version,
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Man(man::ManArgs),
}

impl Command {
    /// Whether the command only prints a stream, and so can end when its reader does (`| head`).
    fn only_streams(&self) -> bool {
        match self {
            Self::Events(args) => args.follow,
            Self::Vip(args) => args.only_streams(),
            Self::Top(_) => true,
            _ => false,
        }
    }
}

/// Parses a command line, the program's name first.
///
/// # Errors
/// A clap error, which may also be the help text.
fn parse(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Cli, clap::Error> {
    let arguments = wait::join_values(arguments.into_iter().map(Into::into));
    Cli::from_arg_matches(&help::parser().try_get_matches_from(arguments)?)
}

/// Runs the program with the arguments, streams and environment of this process.
#[must_use]
pub fn main() -> ExitCode {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let environment = Environment {
        api: set(API_VARIABLE).map(PathBuf::from),
        node: set(NODE_VARIABLE).and_then(|node| node.into_string().ok()),
        identity: set(IDENTITY_VARIABLE).map(PathBuf::from),
        interactive: io::stdin().is_terminal(),
        colour: io::stdout().is_terminal() && set("NO_COLOR").is_none(),
        folds: io::stdout().is_terminal() || set("COLUMNS").is_some(),
        author: author(|name| set(name)?.into_string().ok(), own_user(), host_name()),
    };
    // Standard input is not locked, because a command may read a file from it (`-`).
    let (mut out, mut err, mut input) =
        (io::stdout().lock(), io::stderr().lock(), BufReader::new(io::stdin()));
    let cli = match parse(std::env::args_os()) {
        Ok(Cli { command: Command::Run(_), api, node, .. }) if api.is_some() || node.is_some() => {
            let message = "`cygnet run` takes neither --api nor --node; a member's socket is `api` in its node file, and that of \
                           `cygnet run FILE` is in $XDG_STATE_HOME/cygnet\n";
            let error = clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message);
            return print_usage(&error, std::env::args_os(), &mut out, &mut err).into();
        }
        Ok(Cli { command: Command::Run(_), .. }) if daemon::is_init() => {
            drop((out, err, input));
            return run_below_init();
        }
        // The node's threads write their log to these streams, which must not be locked.
        Ok(Cli { command: Command::Run(args), .. }) => {
            drop((out, err, input));
            return run_with_process_name(c"cygnet", || cygnet_daemon::run::run(&args));
        }
        Ok(Cli { command: Command::Guard, .. }) => {
            drop((out, err, input));
            return run_with_process_name(c"cygnet-guard", || Ok(guard::run()?));
        }
        Ok(Cli { command: Command::Supervise(args), .. }) => {
            // The supervisor reads standard input itself, and its command writes to the other streams.
            drop((out, err, input));
            return supervise(&args).map_or_else(|error| ended(&error.into()).into(), ExitCode::from);
        }
        Ok(cli) => cli,
        Err(error) => return print_usage(&error, std::env::args_os(), &mut out, &mut err).into(),
    };
    execute(&cli, &environment, &mut input, &mut out, &mut err).into()
}

/// In a container: starts the same command line as a child, and stays as its init. A signal gives the shell's status.
fn run_below_init() -> ExitCode {
    let _ = daemon::set_name(c"cygnet-init");
    let status = std::env::current_exe().and_then(|program| {
        daemon::run_as_init(std::process::Command::new(program).args(std::env::args_os().skip(1)))
    });
    match status {
        Ok(status) => {
            let code = status.code().or_else(|| Some(128 + status.signal()?));
            code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
        Err(error) => ended(&anyhow::Error::new(error).context("cannot start the node")).into(),
    }
}

/// Runs `work` under this process name. A node and its guard may be started as `/proc/self/exe`, and would be called
/// `exe`. An error goes to the journal, and decides the exit status.
fn run_with_process_name(name: &CStr, work: impl FnOnce() -> anyhow::Result<()>) -> ExitCode {
    // The name is only cosmetic.
    let _ = daemon::set_name(name);
    let exit = work().map_or_else(|error| ended(&error), |()| Exit::Ok);
    cygnet_netlink::process::output::drain_stderr();
    exit.into()
}

/// The environment of a command.
pub(crate) struct Environment {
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
fn host_name() -> Option<String> {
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
    began: Instant,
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
fn select_target(cli: &Cli, environment: &Environment, err: &mut dyn Write) -> Result<Target, ApiError> {
    let from_environment = environment.node.as_ref().filter(|_| cli.api.is_none());
    let Some(address) = cli.node.as_ref().or(from_environment) else {
        let socket = cli.api.clone().or_else(|| environment.api.clone());
        return Ok(socket.map_or_else(|| Target::discover(err), Target::Local));
    };
    let Some(identity) = cli.identity.as_ref().or(environment.identity.as_ref()) else {
        let error = format!("{address} is to be asked, and nothing says by whom");
        let remedy = "add --identity FILE; `cygnet access create` on a node makes the file";
        return Err(ApiError::new(ErrorCode::Usage, error, remedy));
    };
    Ok(Target::Remote(RemoteNode { address: address.clone(), identity: identity.clone() }))
}

/// Runs a client command.
fn execute(
    cli: &Cli,
    environment: &Environment,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Exit {
    let streams = cli.command.only_streams();
    let mut out = Stdout { to: out, end_with_reader: streams };
    let Environment { colour, folds, .. } = *environment;
    let format = if cli.json { Format::Json } else { cli.output };
    let mut screen = Screen { format, colour, folds, out: &mut out, err };
    let client = select_target(cli, environment, screen.err).and_then(|node| {
        let failed = |error| ApiError::new(ErrorCode::Error, format!("cannot start: {error}"), "");
        Client::new(node).map_err(failed)
    });
    let outcome = match client {
        Ok(client) => {
            let Screen { format, colour, folds, .. } = screen;
            let screen = Screen { format, colour, folds, out: &mut *screen.out, err: &mut *screen.err };
            let (interactive, author) = (environment.interactive, environment.author.as_str());
            let began = Instant::now();
            dispatch(&cli.command, &mut Session { client, screen, input, interactive, author, began })
        }
        Err(error) => Err(error.into()),
    };
    finish(outcome, streams, &mut screen)
}

fn dispatch(command: &Command, session: &mut Session<'_>) -> CommandResult {
    match command {
        Command::Reload(args) => reload::run(args, session),
        Command::Status(args) => status::run(args, session),
        Command::Vip(args) => vip::run(args, session),
        Command::Config(args) => config::run(args, session),
        Command::Cluster(args) => cluster::run(args, session),
        Command::Token(args) => token::run(args, session),
        Command::Access(args) => access::run(args, session),
        Command::Backup(args) => backup::run(args, session),
        Command::Restore(args) => backup::restore::run(args, session),
        Command::Certificate(args) => certificate::run(args, session),
        Command::Password(args) => certificate::password::run(args, session),
        Command::Service(args) => service::run(args, session),
        Command::Server(args) => server::run(args, session),
        Command::Clients(args) => clients::run(args, session),
        Command::Connections(args) => connections::run(args, session),
        Command::Ban(args) => ban::run(args, session),
        Command::Top(args) => top::run(args, session),
        Command::Events(args) => events::run(args, session),
        Command::Why(args) => why::run(args, session),
        Command::Node(args) => node::run(args, session),
        Command::Upgrade(args) => upgrade::run(args, session),
        Command::Drain(_) => drain::hint(),
        Command::Drill(args) => drill::run(args, session),
        Command::Hook(args) => hook::run(args, session),
        Command::Switchover(args) => switchover::run(args, session),
        Command::Report(args) => report::run(args, session),
        Command::Forward(args) => forward::run(args, session),
        Command::Completions(args) => completions::run(args, session),
        Command::Version => help::print_version(session),
        Command::Man(args) => man::run(args, session),
        Command::Run(_) | Command::Guard | Command::Supervise(_) => {
            Err(ApiError::new(ErrorCode::Usage, "this command is not for a client", "").into())
        }
    }
}

fn finish(outcome: CommandResult, streams: bool, screen: &mut Screen<'_>) -> Exit {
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
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe && streams => Exit::Ok,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit,
        Err(error) => {
            // If this fails too, there is nowhere left to report it.
            let _ = writeln!(screen.err, "error: cannot write: {error}");
            Exit::Error
        }
    }
}

/// Prints the help, or the error for an invalid command line.
fn print_usage(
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
    let json = arguments.any(|argument| {
        matches!(argument.to_str(), Some("json" | "--json" | "-ojson" | "-o=json" | "--output=json"))
    });
    let format = if json { Format::Json } else { Format::Table };
    let rendered = error.render().to_string();
    let what = rendered.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned();
    let failure =
        help::hint(error).or_else(|| json.then(|| ApiError::new(ErrorCode::Usage, what, "cygnet --help")));
    let written = match failure {
        Some(failure) => Screen { format, colour: false, folds: false, out, err }.failure(&failure),
        None => write!(err, "{rendered}"),
    };
    // The exit code reports the error even if the text cannot be written.
    let _ = written;
    Exit::Usage
}
