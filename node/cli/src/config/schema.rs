//! `cygnet config schema`.

use clap::{Args, ValueEnum};
use cygnet_config::{FileKind, json_schema};

use crate::Session;
use crate::exit::{CommandResult, Exit};

#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    /// The kind of file; `cluster` also covers the file of `cygnet run FILE`, and each file of a directory
    #[arg(value_enum, default_value_t = Kind::Cluster)]
    kind: Kind,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Cluster,
    Node,
}

pub(super) fn run(args: &SchemaArgs, session: &mut Session<'_>) -> CommandResult {
    let kind = match args.kind {
        Kind::Cluster => FileKind::Cluster,
        Kind::Node => FileKind::Node,
    };
    writeln!(session.screen.out, "{:#}", json_schema(kind))?;
    Ok(Exit::Ok)
}
