//! `cygnet top`: problems, services, the busiest clients and events, live.
//!
//! ```text
//!   source (threads) -- updates --> state -- panes --> view --> terminal
//!          ^                         |  ^                           |
//!          +--------- query ---------+  +---------- keys -----------+
//! ```
//! `state`, `panes` and `view` are pure; `live` connects them to the node and the terminal.

mod live;
mod pane;
mod panes;
mod plain;
mod source;
mod state;
mod terminal;
#[cfg(test)]
mod tests;
mod view;

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use clap::Args;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

use super::Session;
use super::connections::ViewArgs;
use super::exit::CommandResult;

/// The shortest interval. With many connections, each refresh costs the workers some time.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// `cygnet top`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  cygnet top                             # the clients that cause the most traffic\n  \
                        cygnet top --by service --every 5s\n\n\
                        ? lists the keys, and q quits. Without a terminal, it prints one screen of plain text."
)]
pub(super) struct TopArgs {
    #[command(flatten)]
    view: ViewArgs,
    /// The refresh interval, over which rates are measured
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_interval)]
    every: Duration,
    /// End after this time
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    time: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_fit = (INTERVAL_MIN..=Duration::from_secs(10)).contains(&time);
    if is_fit { Ok(time) } else { Err("write 500ms to 10s".to_owned()) }
}

pub(super) fn run(args: &TopArgs, session: &mut Session<'_>) -> CommandResult {
    if session.screen.is_json() {
        let remedy = "use `cygnet connections list -o json` and `cygnet status -o json`";
        return Err(ApiError::new(ErrorCode::Usage, "this view is for people", remedy).into());
    }
    let args = &TopArgs { view: args.view.resolved(&session.client)?, ..*args };
    if stdout().is_terminal() { live::run(args, session) } else { plain::run(args, session) }
}
