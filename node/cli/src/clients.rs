//! `cygnet clients`.

use clap::{Args, Subcommand};

use super::Session;
use super::client::with_query;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Table};
use cygnet_daemon::base::age::age;
use cygnet_daemon::types::clients::{CLIENTS_PAGE_MAX, ClientView, Clients};

/// Default number of listed clients on a terminal, and in JSON, which has a cursor.
const DEFAULT_LIMIT: usize = 100;

/// `cygnet clients`.
#[derive(Debug, Args)]
pub(super) struct ClientsArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the sticky clients and their servers, page by page (the default)
    #[command(after_help = "Example: cygnet clients list --service web --limit 20")]
    List {
        /// Only this service
        #[arg(long, value_name = "SERVICE")]
        service: Option<String>,
        /// Maximum number of clients, 1 to 1000 [default: 100; all in a table that goes to a pipe or a file]
        #[arg(long, value_name = "N", value_parser = parse_limit)]
        limit: Option<usize>,
        /// Continue after this cursor, which the previous page printed
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
    },
}

fn parse_limit(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|n| (1..=CLIENTS_PAGE_MAX).contains(n))
        .ok_or_else(|| format!("write 1 to {CLIENTS_PAGE_MAX}"))
}

pub(super) fn run(args: &ClientsArgs, session: &mut Session<'_>) -> CommandResult {
    let Verb::List { service, limit, after } =
        args.verb.as_ref().unwrap_or(&Verb::List { service: None, limit: None, after: None });
    let all = limit.is_none() && !session.screen.shortens() && !session.screen.is_json();
    let limit = limit.unwrap_or(if all { CLIENTS_PAGE_MAX } else { DEFAULT_LIMIT });
    let get = |after: Option<String>| {
        let query = [("service", service.clone()), ("limit", Some(limit.to_string())), ("after", after)];
        session.client.get::<Clients>(&with_query("/v1/clients", &query))
    };
    let mut page = get(after.clone())?;
    while let Some(after) = page.next.take_if(|_| all) {
        let Clients { clients, next, .. } = get(Some(after))?;
        page.clients.extend(clients);
        page.next = next;
    }
    if session.screen.write_if_json(&page)? {
        return Ok(Exit::Ok);
    }
    let columns: [ColumnSpec<'_, ClientView>; 4] = [
        ("CLIENT", &|client| Cell::from(client.client)),
        ("SERVICE", &|client| Cell::from(&client.service)),
        ("SERVER", &|client| Cell::from(&client.server)),
        ("SEEN", &|client| Cell::from(format!("{} ago", age(client.age_ms)))),
    ];
    session.screen.table(&Table::of(&page.clients, &columns))?;
    if let Some(next) = &page.next {
        session.screen.line(&format!("{} of {}; more: --after {next}", page.clients.len(), page.total))?;
    }
    Ok(Exit::Ok)
}
