//! Translates HAProxy's configuration.
//!
//! [`read`] turns the files into sections. Each group of a [`frontend`]'s addresses becomes a service, whose [`rules`] lead to the
//! [`backend`]s. [`keywords`] then gives a verdict to each line that none of them has used.

mod backend;
mod frontend;
mod keywords;
mod pages;
mod read;
mod rules;
mod translation;
mod users;
mod values;

#[cfg(test)]
mod tests;

use translation::Translation;

use crate::context::Context;
use crate::input::{Error, Sources};

pub(crate) fn translate(sources: &Sources, context: &mut Context) -> Result<(), Error> {
    let config = read::read(sources, &mut context.notes)?;
    let mut cx = Translation::new(&config, context);
    frontend::translate(&mut cx);
    backend::resolvers::translate(&mut cx);
    keywords::judge_remaining(&mut cx);
    Ok(())
}
