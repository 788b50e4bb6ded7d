//! Compares the whole pure part with the responses of Pen 0.34.1.

mod any_input;
mod commands;
mod pages;
mod start;
mod written;

use super::fixture::World;
use super::options::{self, Parsed, Start, Stop};
use super::{Pen, ServerId};

/// Splits a command line at its spaces.
fn arguments(line: &str) -> Vec<String> {
    line.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn parse(arguments: &[String], world: &World) -> Result<Start, Stop> {
    match options::parse("pen", arguments, world.environment()) {
        Parsed::Start(start) => start.finish(world.environment()),
        Parsed::Stop(stop) => Err(stop),
    }
}

/// A balancer that was started with this command line.
pub(super) fn started(line: &str, world: &World) -> Pen {
    parse(&arguments(line), world).unwrap_or_else(|stop| panic!("{line}: {stop:?}")).pen
}

fn response(pen: &mut Pen, line: &str, world: &World) -> String {
    pen.command(line, world.environment()).response
}
