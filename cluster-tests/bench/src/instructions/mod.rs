//! Instructions per request in user space. Unlike CPU time, they show a small gain on a busy machine.

mod callgrind;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use cygnet_lab::cpu;

use super::load::Idle;
use super::load::exchange::Exchange;
use super::load::http2::Http2Client;
use super::load::kept::Kept;
use super::measure::{MeasureArgs, Stage};
use super::peers::Setup;
use super::request::Request;
use super::{Contender, Workload, markdown, sandbox};
use callgrind::Callgrind;

const LOADS: [Workload; 3] = [Workload::SiteKeepAlive, Workload::SiteH2Eight, Workload::SiteH2One];
/// Rounds that fill the pool of server connections, and in which valgrind translates the code.
const WARM_UP_ROUNDS: usize = 4;
const COUNTED_ROUNDS: usize = 20;
/// Enough for an unoptimised program.
const LOAD_TIME: Duration = Duration::from_secs(180);

#[derive(Args, Clone, Debug)]
pub(super) struct InstructionsArgs {
    /// The programs to measure. Ratios are to the first one.
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["haproxy", "cygnet"])]
    contenders: Vec<Contender>,
    /// The loads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = LOADS)]
    workloads: Vec<Workload>,
    /// Keep each profile in this folder, for `callgrind_annotate`.
    #[arg(long, value_name = "FOLDER")]
    profiles: Option<PathBuf>,
}

pub(super) fn run(args: &InstructionsArgs) -> Result<ExitCode> {
    for contender in &args.contenders {
        let has_threads = !matches!(contender, Contender::Nginx | Contender::Pen);
        ensure!(has_threads, "the instructions of {} are not counted", contender.title());
        contender.check_installed()?;
        contender.print_version()?;
    }
    let mut lines = Vec::new();
    for workload in &args.workloads {
        let name = workload.name();
        ensure!(LOADS.contains(workload), "the instructions of {name} are not counted");
        let mut line = vec![format!("`{name}`")];
        let mut first = None;
        for contender in &args.contenders {
            let arguments = ["--contender", &contender.name(), "--what", "instructions", "--workload", &name];
            let mut arguments = arguments.map(str::to_owned).to_vec();
            if let Some(folder) = &args.profiles {
                arguments.push(format!("--profiles={}", folder.display()));
            }
            let count: f64 = sandbox::measure(&arguments, LOAD_TIME).context(contender.title())?;
            eprintln!("{name} {}: {count:.0}", contender.title());
            line.push(format!("{count:.0} ({:.3})", count / *first.get_or_insert(count)));
        }
        lines.push(line);
    }
    let mut header = vec!["instructions per request".to_owned()];
    header.extend(args.contenders.iter().map(|contender| contender.title().to_owned()));
    print!("\n{}", markdown::table(&header, &lines));
    Ok(ExitCode::SUCCESS)
}

/// Inside the namespaces: the instructions that one contender's worker needs for a request.
pub(super) fn count(args: &MeasureArgs) -> Result<f64> {
    // The cost of a request depends on how many share a turn of the proxy's loop. On one processor, a proxy with the
    // batch policy does not preempt the client, and so finds the requests of a whole round at once.
    sandbox::pin()?;
    let (stage, callgrind) = Stage::set_with(args.workload, |setup| {
        let callgrind = Callgrind::new(&setup.folder)?;
        // A session has its own share of the processor, so other programs do not starve its demoted threads.
        let mut launcher = ["setsid", "chrt", "--batch", "0"].map(str::to_owned).to_vec();
        launcher.extend(callgrind.launcher()?);
        let proxy = args.contender.start(&Setup { workers: 1, launcher, ..setup.clone() })?;
        Ok((proxy, callgrind))
    })?;
    if !args.contender.is_peer() {
        demote_control_threads(stage.proxy.pid())?;
    }
    let mut round = connect(args.workload, &stage.request)?;
    callgrind.instrument()?;
    (0..WARM_UP_ROUNDS).try_for_each(|_| round())?;
    let profile = callgrind.busiest_thread(|| (0..COUNTED_ROUNDS).try_for_each(|_| round()))?;
    if let Some(folder) = &args.profiles {
        let file = folder.join(format!("{}.{}", args.workload.name(), args.contender.name()));
        fs::create_dir_all(folder)
            .and_then(|()| fs::write(&file, &profile.text))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    let requests = COUNTED_ROUNDS * args.workload.together() * args.workload.streams().unwrap_or(1);
    Ok(profile.instructions as f64 / requests as f64)
}

/// valgrind runs one thread at a time, and so slowly that Cygnet's periodic tasks would starve its worker.
fn demote_control_threads(pid: u32) -> Result<()> {
    for thread in cpu::threads(pid)? {
        // A thread may have ended meanwhile, so chrt may fail.
        if fs::read_to_string(format!("/proc/{thread}/comm")).is_ok_and(|name| !name.starts_with("worker-")) {
            Command::new("chrt").args(["--idle", "--pid", "0", &thread.to_string()]).output()?;
        }
    }
    Ok(())
}

/// Opens the load's connections. Each call of the result is a round: a request on every stream, then all responses.
fn connect(workload: Workload, request: &Request) -> Result<Box<dyn FnMut() -> Result<()>>> {
    let Some(streams) = workload.streams() else {
        let mut kept = Kept::plain(workload.together(), Exchange::of(workload, request))?;
        return Ok(Box::new(move || kept.repeat()));
    };
    let mut clients =
        (0..workload.together()).map(|_| Http2Client::open(request)).collect::<Result<Vec<_>>>()?;
    Ok(Box::new(move || {
        clients.iter_mut().try_for_each(|client| client.send(streams))?;
        clients.iter_mut().try_for_each(|client| client.receive(streams))
    }))
}
