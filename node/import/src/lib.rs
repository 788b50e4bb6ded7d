//! Translates the files of HAProxy, nginx and keepalived into a cluster file and node files.
//!
//! Each source has a folder with a reader and a translator. A reader registers every directive in the [`Notes`], and its
//! translator fills the [`Draft`]. [`import`] then has `cygnet-config` parse the draft, turns whatever is refused into a note, and
//! checks that nothing which is lost lets a request in.
//! This crate reads files, but writes none and runs nothing.
//!
//! So the importer knows no rule of the configuration twice, and every result passes `config check`. A directive
//! without a disposition is lost, and so is one with a word that no translator has read (docs/reference/import.md).

mod context;
pub mod draft;
mod finish;
mod haproxy;
mod input;
mod keepalived;
mod nginx;
mod output;
mod pair;
mod protection;
mod prune;
mod report;
mod syntax;
mod ucarp;

#[cfg(test)]
mod tests;

pub use context::Context;
pub use draft::names::Names;
pub use draft::{Draft, OutputFile, Table, Value};
pub use finish::outcome::ImportResult;
pub use finish::summary::SiteSummary;
pub use input::discover::{discover, version};
pub use input::{Error, File, Files, Host, Position, Program, Sources};
pub use output::parts;
pub use report::{Directive, Disposition, Note, Notes, Severity};

/// Translates the files of one pair.
///
/// # Errors
/// A file cannot be read, is a template, or has a syntax that its own program would refuse.
pub fn import(sources: &Sources) -> Result<ImportResult, Error> {
    let mut context = Context::new(&sources.root);
    context.draft.is_split = sources.splits_result;
    let (configurations, mut machines) = keepalived::read(sources, &mut context)?;
    let (ucarps, carp_machines) = ucarp::read(sources, &mut context);
    machines.extend(carp_machines);
    let mut pair = pair::Pair::new(machines, &mut context);
    sources.check_members(&context.virtual_addresses)?;

    if !sources.haproxy.is_empty() {
        haproxy::translate(sources, &mut context)?;
    }
    if !sources.nginx.is_empty() {
        nginx::translate(sources, &mut context)?;
    }

    keepalived::complete(&configurations, sources, &mut pair, &mut context);
    ucarp::complete(&ucarps, configurations.len(), &mut pair, &mut context);
    let nodes = pair.finish(sources, &mut context);
    finish::finish(context, nodes)
}
