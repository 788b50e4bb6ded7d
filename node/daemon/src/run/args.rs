//! The command line of `cygnet run`. Its comments are shown by `--help`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// `cygnet run`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet run site.toml\n\n\
    With FILE, the node keeps its state in ~/.local/state/cygnet, and serves that file alone. With a node file, it \
    is a member of a cluster. With neither, it serves the files in /etc/cygnet alone, and keeps its state in /var/lib/cygnet, \
    or in ~/.local/state/cygnet if only that directory has a state from an earlier run. \
    In each case, `cygnet config apply` applies an edit.")]
pub struct RunArgs {
    /// A cluster file, or a directory of them, to serve on this machine alone; needs no node file and no root
    #[arg(conflicts_with = "config")]
    pub file: Option<PathBuf>,

    /// The node file of a member of a cluster [default: /etc/cygnet/node.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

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
