//! One measurement: servers, one proxy, proof that it carries right data, then load and counters.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use cygnet_lab::cpu;
use rustix::thread::sched_getaffinity;
use serde::{Deserialize, Serialize};

use super::load::http2::Http2Client;
use super::load::http3::IdleClients;
use super::load::kept::Kept;
use super::load::{self, Done, Idle, Until, WARM_UP_SECONDS, slow};
use super::memory::{self, Memory};
use super::peers::Setup;
use super::process::Running;
use super::request::Request;
use super::site::features::{Feature, GZIP_BYTES};
use super::workload::Front;
use super::{Contender, Workload, calls, echo, instructions, latency, origin, remember, sandbox, site};

/// Fewer operations than this are no measurement; of bulk, each is many.
const FEWEST_OPERATIONS: u64 = 100;
const FEWEST_BULK_OPERATIONS: u64 = 20;
/// Threads that open idle TLS connections.
const OPENERS: usize = 8;
/// Idle clients of a site that are opened at once. Each request in flight takes buffers and a server connection, which
/// would count as the clients' memory.
const VISITORS_TOGETHER: usize = 20;
/// The time limit for the clients of a memory load, which send up to 300,000 requests.
const MEMORY_SECONDS_MAX: u32 = 180;

#[derive(Args, Clone, Debug)]
pub(super) struct MeasureArgs {
    #[arg(long, value_enum, default_value = "cygnet")]
    pub(super) contender: Contender,
    #[arg(long, value_enum)]
    pub(super) what: What,
    #[arg(long, value_enum, default_value = "keep-alive")]
    pub(super) workload: Workload,
    #[arg(long, default_value_t = 3)]
    pub(super) seconds: u32,
    #[arg(long)]
    pub(super) pinned: bool,
    /// For the client table: the program that remembers clients.
    #[arg(long, value_enum, default_value = "none")]
    pub(super) memory: remember::Memory,
    /// Clients or requests per second.
    #[arg(long, default_value_t = 0)]
    pub(super) rate: u32,
    /// For many sites: the program, and their number.
    #[arg(long, value_enum, default_value = "cygnet")]
    pub(super) proxy: super::sites::Proxy,
    #[arg(long, default_value_t = 0)]
    pub(super) sites: usize,
    /// For instructions: the folder that keeps the profile.
    #[arg(long)]
    pub(super) profiles: Option<PathBuf>,
}

/// The kind of measurement.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// CPU time, or memory.
    Cost,
    /// System calls.
    Calls,
    /// Instructions in user space.
    Instructions,
    /// The cost of remembering clients.
    Clients,
    /// Latency at a fixed rate.
    Latency,
    /// The cost of many sites.
    Sites,
}

/// The cost of one load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Measured {
    pub(super) done: Done,
    /// Nanoseconds of the proxy: all processes, all threads.
    pub(super) proxy_ns: u64,
    /// The CPU time of the servers and of the load.
    pub(super) around_ns: u64,
    /// The CPU time of the whole machine.
    pub(super) machine_ns: u64,
    /// Where memory is measured, over as many connections as there are operations.
    pub(super) memory: Option<Memory>,
}

impl Measured {
    /// The main figure, in the unit of the workload: the proxy's CPU time per operation, or the memory that a
    /// connection adds.
    pub(super) fn value(&self, workload: Workload) -> f64 {
        match &self.memory {
            Some(memory) => memory.added_kib(self.done.operations),
            None => workload.cost(self.proxy_ns, &self.done),
        }
    }

    /// The cost of an operation in CPU time of proxy, servers and load together.
    pub(super) fn with_ends(&self, workload: Workload) -> f64 {
        workload.cost(self.proxy_ns + self.around_ns, &self.done)
    }

    /// The share of the machine's work, 0 to 1, that other programs and kernel threads did.
    pub(super) fn foreign(&self) -> f64 {
        let ours = self.proxy_ns + self.around_ns;
        self.machine_ns.saturating_sub(ours) as f64 / self.machine_ns.max(1) as f64
    }
}

/// The inner process: measures, and prints the result or the reason why there is none as one line of JSON.
pub(super) fn run(args: &MeasureArgs) -> Result<ExitCode> {
    // The measurement changes addresses and settings, so it must never run on the machine itself.
    ensure!(std::process::id() == 1, "measure runs only as the first process of its own namespaces");
    let text = match args.what {
        What::Cost => json(cost(args)),
        What::Calls => json(calls::count(args.contender, args.workload)),
        What::Instructions => json(instructions::count(args)),
        What::Clients => json(remember::measure(args)),
        What::Latency => json(latency::measure(args)),
        What::Sites => json(super::sites::measure(args)),
    };
    println!("{}", text.context("cannot write the result")?);
    Ok(ExitCode::SUCCESS)
}

fn json(result: Result<impl Serialize>) -> serde_json::Result<String> {
    serde_json::to_string(&result.map_err(|error| format!("{error:#}")))
}

/// Runs one measurement of costs in fresh namespaces. `is_pinned`: the proxy has one worker, and a processor to itself.
pub(super) fn in_sandbox(
    contender: Contender,
    workload: Workload,
    seconds: u32,
    is_pinned: bool,
) -> Result<Measured> {
    let arguments = ["--contender", &contender.name(), "--what", "cost", "--workload", &workload.name()]
        .map(str::to_owned)
        .into_iter()
        .chain(["--seconds".to_owned(), seconds.to_string()])
        .chain(is_pinned.then(|| "--pinned".to_owned()))
        .collect::<Vec<_>>();
    let load_seconds = if workload.is_memory() { MEMORY_SECONDS_MAX } else { seconds + WARM_UP_SECONDS };
    sandbox::measure(&arguments, Duration::from_secs(load_seconds.into()))
}

/// Servers and proxy, ready.
pub(super) struct Stage {
    pub(super) proxy: Running,
    /// The request that the load repeats.
    pub(super) request: Request,
    /// `None` with UDP, whose servers are our own threads.
    origin: Option<Running>,
    folder: tempfile::TempDir,
}

impl Stage {
    /// Prepares the namespaces, starts all, and proves that right data comes through.
    pub(super) fn set(contender: Contender, workload: Workload) -> Result<Self> {
        Ok(Self::set_with(workload, |setup| Ok((contender.start(setup)?, ())))?.0)
    }

    /// Like `set`, with one worker on a processor of its own. Servers and load share another one.
    fn pinned(contender: Contender, workload: Workload) -> Result<Self> {
        let processors = sched_getaffinity(None).context("cannot read the allowed processors")?;
        sandbox::pin(&processors, 0)?;
        let start = |setup: &Setup| {
            sandbox::pin(&processors, 1)?;
            let proxy = contender.start(&Setup { workers: 1, ..setup.clone() })?;
            Ok((proxy, sandbox::pin(&processors, 0)?))
        };
        Ok(Self::set_with(workload, start)?.0)
    }

    /// Like `set`, with a custom start of the proxy that returns its extra state.
    pub(super) fn set_with<T>(
        workload: Workload,
        start: impl FnOnce(&Setup) -> Result<(Running, T)>,
    ) -> Result<(Self, T)> {
        sandbox::prepare()?;
        let folder = tempfile::tempdir().context("cannot make a folder")?;
        let setup = Setup::prepare(workload, folder.path())?;
        let origin = if workload.front() == Front::Udp {
            echo::start()?;
            None
        } else {
            Some(origin::start(folder.path())?)
        };
        if workload == Workload::SiteSlowUploads {
            slow::start_upload_server()?;
        }
        let (proxy, more) = start(&setup)?;
        let path = workload.document().path;
        let request =
            if workload.is_site() { site::returning_visitor(&setup, path)? } else { Request::bare(path) };
        Ok((Self { proxy, request, origin, folder }, more))
    }

    pub(super) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }
}

fn cost(args: &MeasureArgs) -> Result<Measured> {
    let set = if args.pinned { Stage::pinned } else { Stage::set };
    let stage = set(args.contender, args.workload)?;
    let (count, request) = (args.workload.together(), &stage.request);
    match args.workload {
        Workload::Idle => idle(&stage, 1, || Kept::plain(sandbox::FRONT, count, request)),
        Workload::IdleTls => idle(&stage, 1, || Kept::tls(count, OPENERS, request)),
        Workload::SiteIdle => idle(&stage, count / VISITORS_TOGETHER, || {
            Kept::plain(sandbox::FRONT, VISITORS_TOGETHER, request)
        }),
        Workload::SiteIdleTls => {
            idle(&stage, count / VISITORS_TOGETHER, || Kept::tls(VISITORS_TOGETHER, 2, request))
        }
        Workload::SiteIdleH2 => idle(&stage, count, || Http2Client::load_page(request)),
        Workload::SiteIdleH3 => idle(&stage, 1, || IdleClients::load_pages(count, request)),
        Workload::SiteSlowUploads => peak(&stage, count, |proxy| slow::uploads(proxy, count)),
        Workload::SiteSlowDownloads => peak(&stage, count, |proxy| slow::downloads(proxy, count, request)),
        _ => under_load(args, &stage),
    }
}

/// The memory of the connections that so many calls of `open` make.
fn idle<C: Idle>(stage: &Stage, batches: usize, open: impl Fn() -> Result<C>) -> Result<Measured> {
    let counters = Counters::read(stage, None)?;
    let before_kib = memory::settled(stage.proxy.pid())?;
    let mut batches = (0..batches).map(|_| open()).collect::<Result<Vec<_>>>()?;
    let after_kib = memory::settled(stage.proxy.pid())?;
    let done = Done { operations: batches.iter().map(|kept| kept.count() as u64).sum(), ..Done::default() };
    let measured = Counters::read(stage, None)?.since(&counters, done);
    // A proxy that closed idle connections would look small.
    for kept in &mut batches {
        kept.repeat().context("an idle connection no longer works")?;
    }
    Ok(Measured { memory: Some(Memory { before_kib, after_kib }), ..measured })
}

/// The memory of `count` transfers. `run` gets the proxy's process ID, and returns its peak in KiB.
fn peak(stage: &Stage, count: usize, run: impl Fn(u32) -> Result<u64>) -> Result<Measured> {
    let counters = Counters::read(stage, None)?;
    let before_kib = memory::settled(stage.proxy.pid())?;
    let after_kib = run(stage.proxy.pid())?;
    let done = Done { operations: count as u64, ..Done::default() };
    let measured = Counters::read(stage, None)?.since(&counters, done);
    Ok(Measured { memory: Some(Memory { before_kib, after_kib }), ..measured })
}

fn under_load(args: &MeasureArgs, stage: &Stage) -> Result<Measured> {
    let mut load = load::open(args.workload, &stage.request, stage.folder())?;
    // A burst is meant to find everything cold.
    if args.workload != Workload::Burst {
        load.warm_up(args.seconds)?;
    }
    // A generator that keeps running has requests in flight, whose first bytes are not counted.
    let in_flight = args.workload.together() * args.workload.streams().unwrap_or(1);
    let carried_over = load.generator().map_or(0, |_| in_flight as u64);
    let before = Counters::read(stage, load.generator())?;
    let done = load.run(Until::Seconds(args.seconds))?;
    let measured = Counters::read(stage, load.generator())?.since(&before, done);
    let done = &measured.done;
    ensure!(done.errors == 0, "{} of {} requests failed", done.errors, done.operations + done.errors);
    let fewest = if args.workload.is_bulk() { FEWEST_BULK_OPERATIONS } else { FEWEST_OPERATIONS };
    ensure!(done.operations >= fewest, "only {} operations", done.operations);
    if args.workload == Workload::SiteGzip {
        // A busy Cygnet stops compressing, which would look cheap.
        let mean = done.bytes / (done.operations + in_flight as u64);
        ensure!(mean <= GZIP_BYTES as u64 * 105 / 100, "some responses were plain: {mean} bytes on average");
    }
    if args.workload.is_bulk() || args.workload.is_large() || args.workload.feature() == Some(Feature::Files)
    {
        let least = done.operations.saturating_sub(carried_over) * args.workload.document().bytes as u64;
        ensure!(done.bytes >= least, "{} bytes for {} large responses", done.bytes, done.operations);
    }
    Ok(measured)
}

/// The CPU time of all processes at one moment.
struct Counters {
    proxy: cpu::Sample,
    origin: cpu::Sample,
    machine: u64,
    /// The CPU time of this process, of its ended children (wrk), and of a running generator (h2load).
    own: u64,
}

impl Counters {
    fn read(stage: &Stage, generator: Option<u32>) -> Result<Self> {
        let generator = generator.map_or(0, |pid| cpu::Sample::alone(pid).since(&cpu::Sample::default()));
        let origin = stage.origin.as_ref().map(|origin| cpu::Sample::take(origin.pid())).transpose()?;
        Ok(Self {
            proxy: cpu::Sample::take(stage.proxy.pid())?,
            origin: origin.unwrap_or_default(),
            machine: cpu::machine()?,
            own: cpu::own()? + generator,
        })
    }

    fn since(&self, earlier: &Self, done: Done) -> Measured {
        let own = self.own.saturating_sub(earlier.own);
        Measured {
            done,
            proxy_ns: self.proxy.since(&earlier.proxy),
            around_ns: self.origin.since(&earlier.origin) + own,
            machine_ns: self.machine.saturating_sub(earlier.machine),
            memory: None,
        }
    }
}
