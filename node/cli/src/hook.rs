//! `cygnet hook`.

use clap::{Args, Subcommand};

use super::Session;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, Table};
use cygnet_daemon::base::age::age;
use cygnet_daemon::types::hooks::{HookEvent, HookList, HookTested, HookView, TestHook};

/// `cygnet hook`.
#[derive(Debug, Args)]
pub(super) struct HookArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the hooks, their pending events and their last result (the default); exits with 4 if one fails
    List,
    /// Run a hook on this node now, for an event of the kind `test`; exits with 1 if it fails
    #[command(
        after_help = "Example: cygnet hook test chat\n\nThe hook runs beside its events, and really does what it does."
    )]
    Test {
        /// The name of the hook
        name: String,
    },
}

pub(super) fn run(args: &HookArgs, session: &mut Session<'_>) -> CommandResult {
    match args.verb.as_ref().unwrap_or(&Verb::List) {
        Verb::List => list(session),
        Verb::Test { name } => test(name, session),
    }
}

fn list(session: &mut Session<'_>) -> CommandResult {
    let list: HookList = session.client.get("/v1/hooks")?;
    let fails = |hook: &HookView| hook.failed.is_some();
    let exit = if list.hooks.iter().any(fails) { Exit::Degraded } else { Exit::Ok };
    if session.screen.write_if_json(&list)? {
        return Ok(exit);
    }
    if list.hooks.is_empty() {
        session.screen.line("there are no hooks; [[hook]] in the cluster's file makes one")?;
        return Ok(exit);
    }
    let mut table = Table::new(&["HOOK", "EVENTS", "RUNS", ">WAITING", "STATE"]);
    for hook in &list.hooks {
        table.row(vec![
            Cell::from(&hook.name),
            Cell::from(hook.events.join(",")),
            Cell::from(&hook.runs),
            Cell::from(hook.waiting.to_string()),
            state_cell(hook, &list.node),
        ]);
        if let Some(HookEvent { node, event }) = &hook.last {
            table.note(format!("last on {node}: {}; {}", event.what, event.why));
        }
    }
    session.screen.table(&table)?;
    Ok(exit)
}

/// The state of a hook on the responding node.
fn state_cell(hook: &HookView, node: &str) -> Cell {
    match (hook.running_ms, &hook.failed, hook.waiting) {
        (Some(ms), ..) => Cell::from(format!("running on {node} for {}", age(ms))),
        (None, Some(_), _) if hook.again_ms.is_none() => {
            Cell::coloured(format!("has failed on {node}, and is not tried again"), Colour::Bad)
        }
        (None, Some(_), _) => {
            let again = age(hook.again_ms.unwrap_or_default());
            Cell::coloured(format!("fails on {node}, next attempt in {again}"), Colour::Bad)
        }
        (None, None, 0) => Cell::from("idle"),
        _ if hook.local => Cell::from("waiting"),
        _ => Cell::from("another node's turn"),
    }
}

fn test(name: &str, session: &mut Session<'_>) -> CommandResult {
    let request = TestHook { name: name.to_owned(), author: session.author.to_owned() };
    let tested: HookTested = session.client.post("/v1/hooks/test", &request)?;
    let exit = if tested.failed.is_some() { Exit::Error } else { Exit::Ok };
    if session.screen.write_if_json(&tested)? {
        return Ok(exit);
    }
    let HookTested { node, hook, took_ms, failed, output } = &tested;
    let how = failed.as_ref().map_or_else(|| "has run".to_owned(), |why| format!("has failed: {why}"));
    session.screen.line(&format!("{hook} on {node}, after {}: {how}", age(*took_ms)))?;
    output.lines().try_for_each(|line| session.screen.line(&format!("  {line}")))?;
    Ok(exit)
}
