//! Translates the configuration of nginx: the output of `nginx -T`, or `nginx.conf` with the files that it includes.
//!
//! [`reader`] builds the tree of statements. [`stream`] and [`http`] translate the servers in it, and look settings up in a
//! [`scope::Scope`] as nginx inherits them. [`unused`] and [`catalog`] then judge each directive that neither has used.

mod access;
mod catalog;
mod check;
mod http;
mod listen;
mod log;
mod passive;
mod preread;
mod reader;
mod scope;
mod stream;
mod syntax;
mod tls;
mod tree;
mod unused;
mod upstream;
mod values;

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use scope::Scope;

use crate::context::Context;
use crate::input::{Error, Sources};

pub(crate) fn translate(sources: &Sources, context: &mut Context) -> Result<(), Error> {
    let mut configuration = reader::read(&sources.nginx, context)?;
    http::missing_files::normalize(&mut configuration.main, &mut context.notes);
    let (main, directory) = (&configuration.main, &configuration.directory);
    for section in main.named("stream") {
        stream::translate(&Scope::new(&section.block, directory), context);
    }
    for section in main.named("http") {
        http::translate(&Scope::new(&section.block, directory), context);
    }
    // A file of `conf.d` or `sites-enabled` has its servers at the top level.
    match main.named("server").next() {
        Some(first) if first.block.get("proxy_pass").is_some() => {
            stream::translate(&Scope::new(main, directory), context);
        }
        Some(_) => http::translate(&Scope::new(main, directory), context),
        None => {}
    }
    let mut written = HashSet::new();
    context.draft.cluster.for_each_source(&mut |source| _ = written.insert(source));
    for http in main.named("http").map(|section| &section.block).chain([main]) {
        unused::report(&Scope::new(http, directory), &written, &mut context.notes);
    }
    catalog::judge_remaining(main, &mut context.notes);
    Ok(())
}
