//! Describes the keys for the manual and for editors.

pub(crate) mod manual;
pub(crate) mod schema;
