//! `cygnet supervise`: runs the command of a hook on behalf of the node. If the command fails or times out, or the node
//! dies, the command's whole process group is killed. Another node may be running the hook by then, and a late effect
//! would undo that run.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};
use std::sync::Arc;

use clap::Args;
use cygnet_netlink::process::daemon::{await_end, kill_group};
use cygnet_netlink::process::limits;
use parking_lot::Mutex;

/// The arguments of the hidden command.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Ends the command's input. The pipe itself stays open, because its end kills the command.
pub(super) const END_OF_INPUT: u8 = 0;
/// The exit status of shells for a command that cannot be run.
const EXIT_CANNOT_RUN: u8 = 126;
/// Shells add this to the number of the signal that has ended a command.
const EXIT_SIGNAL_BASE: i32 = 128;

/// Runs the command with standard input up to the first NUL as its input, until the command exits or standard input is
/// closed. Returns the exit status in the shell's encoding.
///
/// # Errors
/// Standard input cannot be read, or the command cannot be waited for.
pub fn supervise(args: &SuperviseArgs) -> io::Result<u8> {
    let mut input = BufReader::new(io::stdin());
    let mut event = Vec::new();
    input.read_until(END_OF_INPUT, &mut event)?;
    // Without it, the node has died, and the input may be half of a key.
    if event.pop() != Some(END_OF_INPUT) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    // The node is protected from the OOM killer, and may open many files. Its hooks must not inherit that.
    let _ = std::fs::write("/proc/self/oom_score_adj", "0");
    let _ = limits::lower_open_files();
    let (program, arguments) = args.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let child = Command::new(program).args(arguments).stdin(Stdio::piped()).process_group(0).spawn();
    let mut child = match child {
        Ok(child) => child,
        Err(error) => {
            eprintln!("{} cannot be run: {error}", program.display());
            return Ok(EXIT_CANNOT_RUN);
        }
    };
    let group = Arc::new(Mutex::new(Some(child.id())));
    let running = Arc::clone(&group);
    std::thread::spawn(move || {
        // The node sends nothing more. The input ends when the node gives up on the command, or dies.
        let _ = io::copy(&mut input, &mut io::sink());
        kill_once(&running);
    });
    if let Some(mut stdin) = child.stdin.take() {
        // The event fits into the pipe, and not every command reads it.
        let _ = stdin.write_all(&event);
    }
    await_end(child.id())?;
    let leader = group.lock().take();
    let status = child.wait()?;
    // After a success, the command's children live on: it may have started a program on purpose.
    if let Some(leader) = leader.filter(|_| !status.success()) {
        // A process group ID is not reused while the group has members, and an empty group needs no kill.
        let _ = kill_group(leader);
    }
    let code = status.code().or_else(|| Some(EXIT_SIGNAL_BASE + status.signal()?)).unwrap_or_default();
    Ok(u8::try_from(code).unwrap_or(u8::MAX))
}

/// Kills the command's process group, only once: afterwards its ID may be reused.
fn kill_once(group: &Mutex<Option<u32>>) {
    if let Some(leader) = group.lock().take() {
        // Fails if all processes of the group have ended already.
        let _ = kill_group(leader);
    }
}
