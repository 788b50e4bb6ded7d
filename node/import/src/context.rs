//! The state that the steps of an import share.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::Path;

use crate::draft::Draft;
use crate::input::Files;
use crate::report::Notes;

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
    /// The ports on which the old proxy listens, whatever becomes of them.
    pub proxy_ports: HashSet<u16>,
}

impl Context {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            files: Files::new(root),
            notes: Notes::default(),
            draft: Draft::new(),
            virtual_addresses: Vec::new(),
            proxy_ports: HashSet::new(),
        }
    }
}
