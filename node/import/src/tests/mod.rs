//! Tests of whole imports.

mod cases;
mod discover;
mod files;
mod keepalived;
mod large;
mod mistakes;
mod old_defaults;
mod protection;
mod prune;
mod scripts;
mod sessions;
mod sites;

use crate::{File, ImportResult, Sources, import};

/// Imports texts, each with its file name.
pub(crate) fn import_texts(texts: &[(&str, &str)]) -> Result<ImportResult, crate::Error> {
    let mut sources = Sources::new("/nonexistent");
    for (name, text) in texts {
        sources.add(File::decode(name, text.as_bytes())?, None)?;
    }
    import(&sources)
}
