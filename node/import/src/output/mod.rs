//! Prints a draft as files, in their shortest form.

pub(crate) mod defaults;
pub mod parts;
pub(crate) mod render;
pub(crate) mod sharing;
