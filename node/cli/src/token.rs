//! `cygnet token`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::Session;
use super::exit::{CommandResult, Exit};
use cygnet_daemon::types::cluster::{NewToken, TokenCreated};

/// Default lifetime of a token: enough to set up a machine.
pub(super) const TTL_DEFAULT: &str = "1h";

/// `cygnet token`.
#[derive(Debug, Args)]
pub(super) struct TokenArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create a token with which one node can join, once. It is shown only now
    #[command(after_help = "Example: cygnet token create --witness --ttl 10m")]
    Create {
        /// Create the token for a witness, a third voter without traffic
        #[arg(long)]
        witness: bool,
        /// For a node that gets the cluster database and does not vote, until `cygnet cluster promote`
        #[arg(long)]
        learner: bool,
        /// The lifetime of the token, at most 7 days
        #[arg(long, value_name = "DURATION", default_value = TTL_DEFAULT, value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
}

pub(super) fn run(args: &TokenArgs, session: &mut Session<'_>) -> CommandResult {
    let Verb::Create { witness, learner, ttl } = &args.verb;
    let new = NewToken {
        witness: *witness,
        learner: *learner,
        ttl_s: ttl.as_secs(),
        author: session.author.to_owned(),
    };
    let created: TokenCreated = session.client.post("/v1/cluster/tokens", &new)?;
    session.screen.json_or_line(&created, &join_command(&created.address, &created.token))?;
    Ok(Exit::Ok)
}

/// The command to run on the other node.
pub(super) fn join_command(address: &std::net::SocketAddr, token: &str) -> String {
    format!("cygnet cluster join {address} --token {token}")
}
