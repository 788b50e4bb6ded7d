//! The layout of the help, and hints for commands that people expect from other programs.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

use super::exit::{CommandResult, Exit};
use super::{Cli, Session};

/// The commands under their headings.
pub(super) const GROUPS: [(&str, &[&str]); 6] = [
    ("Run and configure", &["run", "reload", "config", "certificate", "password", "hook"]),
    ("Observe", &["status", "top", "events", "why"]),
    ("Traffic", &["service", "server", "connections", "clients", "ban"]),
    ("Failover and maintenance", &["vip", "node", "switchover", "drill", "upgrade", "forward"]),
    ("Cluster and access", &["cluster", "token", "access", "backup", "restore"]),
    ("Other", &["report", "completions", "version"]),
];

const GLOBAL_HEADING: &str = "Global options";

/// Global options that mean nothing to some commands. These accept them, and leave them out of their help.
const UNUSED_OPTIONS: [(&[&str], &[&str]); 3] = [
    (
        &["api", "node", "identity"],
        &[
            "run",
            "completions",
            "version",
            "config schema",
            "config import",
            "config from-pen",
            "cluster init",
            "cluster join",
            "restore",
            "vip replay",
            "forward",
            "access hash",
        ],
    ),
    // A node refuses to grant access through a remote connection.
    (&["node", "identity"], &["token", "access", "backup"]),
    (&["output", "json"], &["run", "completions", "version", "top", "config schema", "config from-pen"]),
];

/// The command line, for the manual pages and the completions.
pub(super) fn definition() -> Command {
    let root = Cli::command().mut_args(|global| global.help_heading(GLOBAL_HEADING));
    let globals: Vec<Arg> = root.get_arguments().cloned().collect();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{GLOBAL_HEADING}:\n{{options}}{{after-help}}",
        grouped_commands(&root)
    );
    root.help_template(template).mut_subcommands(|command| add_globals(command, "", &globals))
}

/// The command line for the parser. Only the first page of its help explains the global options.
pub(super) fn parser() -> Command {
    definition().mut_subcommands(abbreviate_globals)
}

fn abbreviate_globals(command: Command) -> Command {
    let is_global = |arg: &Arg| arg.get_help_heading() == Some(GLOBAL_HEADING);
    let spell = |arg: &Arg| match arg.get_value_names() {
        Some([value]) if arg.get_action().takes_values() => format!("--{} <{value}>", arg.get_id()),
        _ => format!("--{}", arg.get_id()),
    };
    let used: Vec<String> =
        command.get_arguments().filter(|arg| is_global(arg) && !arg.is_hide_set()).map(spell).collect();
    let command = command.mut_subcommands(abbreviate_globals);
    if used.is_empty() {
        return command;
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{all-args}}\n\n\
         {GLOBAL_HEADING}: see `cygnet --help`\n  {}{{after-help}}",
        used.join(", ")
    );
    command.help_template(template).mut_args(|arg| if is_global(&arg) { arg.hide(true) } else { arg })
}

fn grouped_commands(root: &Command) -> String {
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!("{heading}:\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            text += &format!("  {name:width$}  {about}\n");
        }
        text.push('\n');
    }
    text
}

/// Gives a command and those below it their own copies of the global options, hidden where they are unused.
fn add_globals(command: Command, parent: &str, globals: &[Arg]) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    let hide_unused = |global: &Arg| {
        let is_unused = UNUSED_OPTIONS.iter().any(|(options, commands)| {
            options.contains(&global.get_id().as_str()) && commands.contains(&path.as_str())
        });
        global.clone().hide(is_unused || global.is_hide_set())
    };
    let globals: Vec<Arg> = globals.iter().map(hide_unused).collect();
    command.args(&globals).mut_subcommands(|below| add_globals(below, &path, &globals))
}

/// `cygnet version`.
pub(super) fn print_version(session: &mut Session<'_>) -> CommandResult {
    write!(session.screen.out, "{}", Cli::command().render_long_version())?;
    Ok(Exit::Ok)
}

/// A better error than the parser's, for a word whose intent is clear.
pub(super) fn hint(error: &clap::Error) -> Option<ApiError> {
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return None,
    };
    let ContextValue::String(word) = error.get(context)? else { return None };
    let (error, remedy) = match word.as_str() {
        "reload" => (
            "there is no such subcommand `reload`".to_owned(),
            "`cygnet config apply` applies an edit, on one machine and in a cluster",
        ),
        "-y" | "--yes" => (
            format!("unexpected argument '{word}' found"),
            "only commands that ask for confirmation take it, after their name",
        ),
        _ => return None,
    };
    Some(ApiError::new(ErrorCode::Usage, error, remedy))
}
