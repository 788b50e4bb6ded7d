//! One measurement on a single node: servers, one proxy, proof that it carries right data, then the load.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::load::exchange::Exchange;
use super::load::http2::Http2Client;
use super::load::http3::IdleClients;
use super::load::kept::Kept;
use super::load::{self, Idle, Until, slow};
use super::memory::{self, Memory};
use super::peers::Setup;
use super::process::Running;
use super::request::Request;
use super::{Contender, Workload, calls, instructions, latency, origin, remember, sandbox};

/// Threads that open idle TLS connections.
const OPENERS: usize = 8;
/// Idle clients of a site that are opened at once. Each request in flight takes buffers and a server connection, which
/// would count as the clients' memory.
const VISITORS_TOGETHER: usize = 20;
/// The time limit for the clients of a memory load, which send up to 100,000 requests.
const MEMORY_DEADLINE: Duration = Duration::from_secs(180);
/// How long a load runs to find a proxy's capacity.
const CAPACITY_TIME: Duration = Duration::from_secs(1);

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
    /// The memory of connections.
    Memory,
    /// The operations of a second.
    Capacity,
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

/// The inner process: measures, and prints the result.
pub(super) fn run(args: &MeasureArgs) -> Result<ExitCode> {
    // The measurement changes addresses and settings, so it must never run on the machine itself.
    ensure!(std::process::id() == 1, "measure runs only as the first process of its own namespaces");
    match args.what {
        What::Memory => print(connection_memory(args)),
        What::Capacity => print(capacity(args)),
        What::Calls => print(calls::count(args.contender, args.workload)),
        What::Instructions => print(instructions::count(args)),
        What::Clients => print(remember::measure(args)),
        What::Latency => print(latency::measure(args)),
        What::Sites => print(super::sites::measure(args)),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Prints a result, or the reason why there is none, as one line of JSON.
pub(super) fn print(result: Result<impl Serialize>) -> Result<()> {
    let result = result.map_err(|error| format!("{error:#}"));
    println!("{}", serde_json::to_string(&result).context("cannot write the result")?);
    Ok(())
}

/// Measures the memory of one contender in fresh namespaces.
pub(super) fn memory_in_sandbox(contender: Contender, workload: Workload) -> Result<Memory> {
    sandbox::measure(&arguments("memory", contender, workload), MEMORY_DEADLINE)
}

/// Measures the operations a second of one contender in fresh namespaces.
pub(super) fn capacity_in_sandbox(contender: Contender, workload: Workload) -> Result<u64> {
    sandbox::measure(&arguments("capacity", contender, workload), CAPACITY_TIME)
}

fn arguments(what: &str, contender: Contender, workload: Workload) -> [String; 6] {
    ["--what", what, "--contender", &contender.name(), "--workload", &workload.name()].map(str::to_owned)
}

/// Servers and proxy, ready.
pub(super) struct Stage {
    pub(super) proxy: Running,
    /// The request that the load repeats.
    pub(super) request: Request,
    _servers: Vec<Running>,
    folder: tempfile::TempDir,
}

impl Stage {
    /// Prepares the namespaces, starts all, and proves that right data comes through.
    pub(super) fn set(contender: Contender, workload: Workload) -> Result<Self> {
        Ok(Self::set_with(workload, |setup| Ok((contender.start(setup)?, ())))?.0)
    }

    /// Like `set`, with a custom start of the proxy that returns its extra state.
    pub(super) fn set_with<T>(
        workload: Workload,
        start: impl FnOnce(&Setup) -> Result<(Running, T)>,
    ) -> Result<(Self, T)> {
        sandbox::prepare()?;
        let folder = tempfile::tempdir().context("cannot make a folder")?;
        let setup = Setup::prepare(workload, folder.path())?;
        let servers = origin::start(&setup)?;
        let (proxy, more) = start(&setup)?;
        Ok((Self { proxy, request: setup.request()?, _servers: servers, folder }, more))
    }

    pub(super) fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }
}

fn capacity(args: &MeasureArgs) -> Result<u64> {
    let stage = Stage::set(args.contender, args.workload)?;
    let done = load::open(args.workload, &stage.request)?.run(Until::Time(CAPACITY_TIME))?;
    Ok(done.operations * 1_000_000 / done.elapsed_us)
}

fn connection_memory(args: &MeasureArgs) -> Result<Memory> {
    let stage = Stage::set(args.contender, args.workload)?;
    let (count, request) = (args.workload.together(), &stage.request);
    let exchange = || Exchange::of(args.workload, request);
    match args.workload {
        Workload::Idle => idle(&stage, 1, || Kept::plain(count, exchange())),
        Workload::IdleTls => idle(&stage, 1, || Kept::tls(count, OPENERS, exchange())),
        Workload::SiteIdle => {
            idle(&stage, count / VISITORS_TOGETHER, || Kept::plain(VISITORS_TOGETHER, exchange()))
        }
        Workload::SiteIdleTls => {
            idle(&stage, count / VISITORS_TOGETHER, || Kept::tls(VISITORS_TOGETHER, 2, exchange()))
        }
        Workload::SiteIdleH2 => idle(&stage, count, || Http2Client::load_page(request)),
        Workload::SiteIdleH3 => idle(&stage, 1, || IdleClients::load_pages(count, request)),
        Workload::SiteSlowUploads => added(&stage, |proxy| Ok((slow::uploads(proxy, count)?, count))),
        Workload::SiteSlowDownloads => {
            added(&stage, |proxy| Ok((slow::downloads(proxy, count, request)?, count)))
        }
        other => bail!("{} measures no memory", other.name()),
    }
}

/// The memory of the connections that so many calls of `open` make.
fn idle<C: Idle>(stage: &Stage, batches: usize, open: impl Fn() -> Result<C>) -> Result<Memory> {
    added(stage, |proxy| {
        let mut batches = (0..batches).map(|_| open()).collect::<Result<Vec<_>>>()?;
        let kib = memory::settled(proxy, memory::allocated)?;
        // A proxy that closed idle connections would look small.
        for kept in &mut batches {
            kept.repeat().context("an idle connection no longer works")?;
        }
        Ok((kib, batches.iter().map(Idle::count).sum()))
    })
}

/// `run` gets the proxy's process ID, and returns its allocated memory in KiB and the number of its connections.
fn added(stage: &Stage, run: impl FnOnce(u32) -> Result<(u64, usize)>) -> Result<Memory> {
    let proxy = stage.proxy.pid();
    let before_kib = memory::settled(proxy, memory::allocated)?;
    let base_kib = memory::total(proxy)?;
    let (after_kib, connections) = run(proxy)?;
    Ok(Memory { base_kib, each_kib: after_kib.saturating_sub(before_kib) as f64 / connections as f64 })
}
