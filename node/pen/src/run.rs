//! The program `pen`, from the command line to the shutdown.
//!
//! The order of the start is Pen's: options, file, background, sockets, servers, TLS, chroot, user, log, pid
//! file. Errors before going into the background are printed to standard error, with exit status 1.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use cygnet_config::model::Transport;
use cygnet_netlink::process::daemon::{ignore_children_and_pipes, raise_core_limit};

use super::balancer::Balancer;
use super::daemon::{self, PidFile, Role};
use super::messages::Messages;
use super::options::{self, Parsed, Start, Stop};
use super::signals::Signals;
use super::stats::StartupStatistics;
use super::system::System;
use super::{Effect, Environment, Pen, control, listen_address};

/// Runs the program. `program` is the name by which it was called, and `arguments` are the rest of the
/// command line.
#[must_use]
pub fn main(program: &str, arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<String> =
        arguments.into_iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let environment = Environment { statistics: &StartupStatistics, names: &System, files: &System };
    let parsed = match options::parse(program, &arguments, environment) {
        Parsed::Start(start) => start.finish(environment),
        Parsed::Stop(stop) => Err(stop),
    };
    match parsed {
        Ok(start) => begin(start),
        Err(stop) => stopped(&stop),
    }
}

fn stopped(stop: &Stop) -> ExitCode {
    print_line(&stop.out, &stop.err);
    ExitCode::from(stop.code)
}

fn print_line(out: &str, err: &str) {
    // The caller may have closed either stream. The exit status has the essential result.
    let _ = io::stdout().write_all(out.as_bytes()).and_then(|()| io::stdout().flush());
    let _ = io::stderr().write_all(err.as_bytes());
}

fn begin(start: Start) -> ExitCode {
    cygnet_traffic::log::date::load_time_zone();
    print_line(&start.out, &start.err);
    let ready = match daemon::daemonize(start.pen.foreground) {
        Ok(Role::Parent) => return ExitCode::SUCCESS,
        Ok(Role::Balancer(ready)) => ready,
        Err(error) => {
            print_line("", &format!("cannot go into the background: {error}\n"));
            return ExitCode::FAILURE;
        }
    };
    let messages = if start.pen.foreground { Messages::stderr() } else { Messages::syslog() };
    let abort = start.pen.abort_on_error;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(run_balancer(start, &messages, || daemon::signal_ready(ready))),
        Err(error) => Err(format!("cannot start: {error}")),
    };
    let Err(why) = ended else { return ExitCode::SUCCESS };
    messages.fatal(why);
    if abort {
        std::process::abort();
    }
    ExitCode::FAILURE
}

/// Runs the balancer until it ends. An error is fatal.
async fn run_balancer(start: Start, messages: &Messages, ready: impl FnOnce()) -> Result<(), String> {
    let Start { pen, effects, .. } = start;
    let mut signals = Signals::listen().map_err(|error| format!("cannot wait for signals: {error}"))?;
    // The balancer can run without any of these.
    let _ = raise_core_limit();
    let _ = ignore_children_and_pipes();
    let _ = cygnet_netlink::process::limits::raise_open_files();
    let (mut exit, mut blacklisted) = (false, Vec::new());
    for effect in effects {
        match effect {
            Effect::Message(text) => messages.report(text),
            Effect::Print(text) => print_line(&text, ""),
            Effect::Exit => exit = true,
            Effect::Blacklist { server, seconds } => blacklisted.push((server, seconds)),
            // The start performs the other effects anyway.
            _ => {}
        }
    }
    let bound = open_control(&pen, messages)?;
    let mut control = control::Control::new(bound).map_err(|error| format!("control socket: {error}"))?;
    report_sizes(&pen, messages);
    let mut balancer = Balancer::start(pen, messages.clone())?;
    blacklisted.into_iter().for_each(|(server, seconds)| balancer.blacklist(server, seconds));
    daemon::drop_privileges(balancer.pen())?;
    balancer.open_log()?;
    let pid_file = balancer.pen().pid_file.as_deref().map(PidFile::write).transpose()?;
    balancer.open()?;
    report_start(balancer.pen(), messages);
    ready();
    if !exit {
        balancer.serve(&mut control, &mut signals).await;
    }
    balancer.end();
    drop(pid_file);
    Ok(())
}

fn open_control(pen: &Pen, messages: &Messages) -> Result<Option<control::Bound>, String> {
    let Some(words) = &pen.control else { return Ok(None) };
    if !daemon::may_open_control(pen) {
        messages.report("Won't open control port running as root; use -u to run as different user");
        return Ok(None);
    }
    let endpoint = listen_address(words, Transport::Tcp, false, &System)?;
    control::bind(&endpoint).map(Some).map_err(|error| format!("can't bind local address ({words}: {error})"))
}

/// Prints two messages at every start, as Pen does.
fn report_sizes(pen: &Pen, messages: &Messages) {
    messages.report("Before: connections_max = 0, clients_max = 0");
    let Pen { conn_max, clients_max, .. } = pen;
    messages.report(format_args!("After: connections_max = {conn_max}, clients_max = {clients_max}"));
}

fn report_start(pen: &Pen, messages: &Messages) {
    if pen.debug < 1 {
        return;
    }
    messages.report(format_args!("cygnet pen {} starting", env!("CARGO_PKG_VERSION")));
    messages.report("servers:");
    for (number, slot) in pen.servers.iter().enumerate() {
        let (host, port) = (&slot.host, slot.shown_port());
        let (max, hard, weight, prio) = (slot.max, slot.hard, slot.weight, slot.prio);
        messages.report(format_args!("{number:2} {host}:{port}:{max}:{hard}:{weight}:{prio}"));
    }
}
