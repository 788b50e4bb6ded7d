//! Translates the files of HAProxy, nginx and keepalived into a cluster file and node files.
//!
//! Each source has a folder with a reader and a translator. A reader registers every directive in the [`Notes`], and its
//! translator fills the [`Draft`]. [`import`] then has `cygnet-config` parse the draft, and turns whatever is refused into a note.
//! This crate reads files, but writes none and runs nothing.

pub mod draft;
pub mod error;
pub mod files;

pub mod names;

pub mod notes;
mod outcome;
mod prune;
mod render;
mod sources;
mod wildcard;

#[cfg(test)]
mod tests;

use std::net::IpAddr;

pub use draft::{Draft, Table, Value};
pub use error::{Error, Position};
pub use files::{File, Files};
pub use names::Names;
pub use notes::{Directive, Note, Notes, Verdict};
pub use outcome::{Outcome, OutputFile};
pub use sources::{Program, Sources};

/// The state of one import, which all translators share.
#[derive(Debug)]
pub struct Context {
    /// Reads the files that a configuration refers to.
    pub files: Files,
    /// The verdict on each directive.
    pub notes: Notes,
    /// The future cluster file.
    pub draft: Draft,
    /// The virtual addresses of the pair, known before a proxy's files are translated.
    pub virtual_addresses: Vec<IpAddr>,
}

/// Translates the files of one pair.
///
/// # Errors
/// A file cannot be read, is a template, or has a syntax that its own program would refuse.
pub fn import(sources: &Sources) -> Result<Outcome, Error> {
    let mut context = Context {
        files: Files::new(&sources.root),
        notes: Notes::default(),
        draft: Draft::default(),
        virtual_addresses: Vec::new(),
    };

    if !sources.haproxy.is_empty() {
        return Err(Error::new("this version does not read HAProxy's files", ""));
    }

    if !sources.nginx.is_empty() {
        return Err(Error::new("this version does not read nginx's files", ""));
    }

    context.finish()
}

impl Context {
    fn finish(&mut self) -> Result<Outcome, Error> {
        let Self { notes, draft, .. } = self;
        prune::prune(&mut draft.cluster, notes, |text| cygnet_config::parse_cluster(text, "").err())?;
        draft.cluster.for_each_source(&mut |directive| notes.translated(directive));
        let text = render::readable(&draft.cluster, notes);
        let mut files = vec![OutputFile::new("cluster.toml", text, draft.cluster.has_secret())];
        files.append(&mut draft.files);
        Ok(Outcome { files, notes: notes.finish(), steps: std::mem::take(&mut draft.steps) })
    }
}
