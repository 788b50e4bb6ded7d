//! Cygnet beside its peers: one run, one machine, the same load.
//!
//! ```text
//!   load --> proxy 10.99.0.1:8000 --> 10.99.0.11:9000, 10.99.0.12:9000 (one nginx, or echoes for UDP)
//! ```
//! Each measurement has a fresh network, process and mount namespace of its own, all on loopback, so that no
//! TIME_WAIT, no left-over process and no setting of the machine reaches the next one. Rounds are interleaved (A B C
//! D A B C D): a machine that slows down slows all of them. The measure is the CPU time of the proxy's own processes
//! divided by the operations done: on a shared machine throughput says little, work per CPU second does.

mod bars;
mod calls;
mod echo;
mod forward;
mod instructions;
mod latency;
mod load;
mod markdown;
mod measure;
mod memory;
mod origin;
mod peers;
mod process;
mod remember;
mod report;
mod request;
mod rounds;
mod sandbox;
mod site;
mod sites;
mod tls;
mod workload;

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use self::peers::Contender;
use self::workload::Workload;

/// Cygnet beside HAProxy, nginx and Pen: CPU per request, per connection, per byte; system calls.
#[derive(Parser)]
#[command(name = "cygnet-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Clone, Debug)]
enum Command {
    /// CPU and memory per operation beside the peers, rounds interleaved; about a quarter of an hour.
    Run(RunArgs),
    /// System calls per operation: exact, immune to noise, with limits that fail.
    Calls(CallsArgs),
    /// Instructions per request in user space, beside HAProxy: repeatable on a busy machine; about a minute.
    Instructions(instructions::InstructionsArgs),
    /// Latency at half the capacity: at rest, and during an apply, a renewal and scrapes of the metrics.
    Latency(latency::LatencyArgs),
    /// Start, change, memory and idle CPU with up to 10,000 sites, beside HAProxy and Caddy; about eight minutes.
    Sites(sites::SitesArgs),
    /// The CPU time that a balancer adds to the whole machine: the kernel's forwarding beside proxies; about six
    /// minutes.
    Forward(forward::ForwardArgs),
    /// The cost of remembering clients and replicating them to the other balancer; about ten minutes.
    Clients(remember::RememberArgs),
    /// One measurement, inside its namespaces (started by the others).
    #[command(hide = true)]
    Measure(measure::MeasureArgs),
}

#[derive(Args, Clone, Debug)]
struct RunArgs {
    /// The programs to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Contender::all())]
    contenders: Vec<Contender>,
    /// The loads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Workload::supported())]
    workloads: Vec<Workload>,
    /// How often each is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// How long each measurement lasts, in seconds, after a warm-up of one.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=300))]
    seconds: u32,
    /// Give each proxy one worker, and a processor to itself.
    #[arg(long)]
    pinned: bool,
    /// Fail when Cygnet misses a bar.
    #[arg(long)]
    limit: bool,
    /// Also write every figure to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<std::path::PathBuf>,
}

#[derive(Args, Clone, Debug)]
struct CallsArgs {
    /// The programs to measure; the limits are for Cygnet.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Contender::all())]
    contenders: Vec<Contender>,
    /// The loads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = calls::LOADS)]
    workloads: Vec<Workload>,
    /// Print every system call of every contender.
    #[arg(long)]
    all: bool,
}

/// The exit code shows whether the limits were kept and all contenders could be measured.
fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Run(args) => rounds::run(&args),
        Command::Calls(args) => calls::run(&args),
        Command::Instructions(args) => instructions::run(&args),
        Command::Latency(args) => latency::run(&args),
        Command::Sites(args) => sites::run(&args),
        Command::Forward(args) => forward::run(&args),
        Command::Clients(args) => remember::run(&args),
        Command::Measure(args) => measure::run(&args),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("cygnet-bench: {error:#}");
        ExitCode::FAILURE
    })
}
