//! The `cygnet` program. When it is invoked as `pen` or `penctl`, it acts as that program.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

/// The version, with the commit if the build knew it.
const VERSION: &str = env!("CYGNET_VERSION");

fn main() -> ExitCode {
    cygnet_daemon::base::version::set(VERSION);
    cygnet_netlink::tls::ssl::manage_memory();
    let mut arguments = std::env::args_os();
    let called = arguments.next().unwrap_or_default();
    let name = Path::new(&called).file_name().unwrap_or_default();
    if let Some(end) = front_end(name, &called, arguments) {
        return end;
    }
    // The arguments after `cygnet pen` are Pen's, and must not be parsed by clap.
    let mut arguments = std::env::args_os().skip(1);
    let noun = arguments.next().unwrap_or_default();
    if let Some(end) = front_end(&noun, &noun, arguments) {
        return end;
    }
    cygnet_cli::main()
}

/// Runs `pen` or `penctl` if `name` is one of them. `called` is the name in their error messages.
fn front_end(name: &OsStr, called: &OsStr, arguments: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    match name.to_str()? {
        "pen" => Some(cygnet_pen::run::main(&called.to_string_lossy(), arguments)),
        "penctl" => Some(cygnet_pen::penctl::main(arguments)),
        _ => None,
    }
}
