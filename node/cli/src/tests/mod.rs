//! Complete commands, from arguments to output and exit code, over a real socket to a fake node.

mod audit;
mod certificate;
mod config;
mod connections;
mod drain;
mod failures;
mod hook;
mod import;
mod moves;
mod reference;
mod released;
mod remote;
mod replay;
mod report;
mod server_address;
mod spellings;
mod upgrade;
mod views;

/// The same fake node with which the API is tested.
#[path = "../../../daemon/src/tests/fake.rs"]
pub(super) mod fake;
#[path = "../../../daemon/src/tests/generated.rs"]
mod generated;

use std::io::{self, Write};
use std::path::Path;

use super::{Environment, Exit, execute, parse, print_usage};
use fake::Served;

impl Served {
    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Writes a file beside the socket.
    pub(super) fn file(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

/// The result of a command.
pub(super) struct Ran {
    pub(super) exit: Exit,
    pub(super) out: String,
    pub(super) err: String,
}

/// The environment of a command.
pub(super) struct Terminal<'t> {
    pub(super) answer: Option<&'t str>,
    pub(super) colour: bool,
}

pub(super) fn run(served: &Served, arguments: &[&str]) -> Ran {
    run_on(&served.socket(), arguments, &Terminal { answer: None, colour: false })
}

pub(super) fn run_on(socket: &Path, arguments: &[&str], terminal: &Terminal<'_>) -> Ran {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let exit = run_into(socket, arguments, terminal, &mut out, &mut err);
    Ran { exit, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err).unwrap() }
}

fn run_into(
    socket: &Path,
    arguments: &[&str],
    terminal: &Terminal<'_>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Exit {
    let arguments = || std::iter::once("cygnet").chain(arguments.iter().copied());
    let environment = Environment {
        api: Some(socket.to_path_buf()),
        node: None,
        identity: None,
        interactive: terminal.answer.is_some(),
        colour: terminal.colour,
        folds: true,
        author: "alice".into(),
    };
    match parse(arguments()) {
        Ok(cli) => execute(&cli, &environment, &mut terminal.answer.unwrap_or("").as_bytes(), out, err),
        Err(error) => print_usage(&error, arguments().map(Into::into), out, err),
    }
}

/// A reader that disconnects after this many bytes.
pub(super) struct Closed(pub(super) usize);

impl Write for Closed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0 == 0 {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let taken = bytes.len().min(self.0);
        self.0 -= taken;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
