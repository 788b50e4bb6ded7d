//! The command line of `cygnet run`. Its comments are shown by `--help`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// `cygnet run`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet run --config /etc/cygnet/node.toml")]
pub struct RunArgs {
    /// The node's file
    #[arg(long, value_name = "FILE", default_value = "/etc/cygnet/node.toml")]
    pub config: PathBuf,

    /// Set by a running node that starts its successor; standard input is the socket between the two
    #[arg(long, hide = true, value_enum, value_name = "STAGE")]
    pub successor: Option<Stage>,
}

/// The stages in which the new process of an upgrade starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Stage {
    /// A child of the old process. It starts the second stage and exits, so that the service manager adopts that
    /// process and notices its end.
    First,
    /// The new process.
    Second,
}
