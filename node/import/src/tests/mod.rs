//! Tests of whole imports.

mod cases;

use crate::{File, Outcome, Sources, import};

/// Imports texts, each with its file name.
#[allow(dead_code)]
pub(crate) fn import_texts(texts: &[(&str, &str)]) -> Result<Outcome, crate::Error> {
    let mut sources = Sources::new("/nonexistent");
    for (name, text) in texts {
        sources.add(File::decode(name, text.as_bytes())?, None)?;
    }
    import(&sources)
}
