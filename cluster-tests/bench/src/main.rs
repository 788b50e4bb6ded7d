//! Cygnet beside its peers: one run, one machine, the same load.
//!
//! ```text
//!   load --> proxy 10.99.0.1:8000 --> 10.99.0.11:9000, 10.99.0.12:9000 (one nginx, or echoes for UDP)
//! ```
//! The loads of `run` go through the virtual address of a [`pair`], for all contenders at the same time ([`rounds`]).
//! Memory, system calls, instructions and latency are measured on a single node in a [`sandbox`], on loopback. Both have
//! fresh namespaces, so that no TIME_WAIT, no left-over process and no setting of the machine reaches the next load. The
//! measure is CPU time divided by the operations done: on a shared machine throughput says little, work per CPU second
//! does.

mod access_log;
mod application;
mod calls;
mod echo;
mod forward;
mod http1;
mod instructions;
mod latency;
mod limits;
mod load;
mod markdown;
mod measure;
mod memory;
mod origin;
mod pair;
mod peers;
mod process;
mod publish;
mod remember;
mod report;
mod request;
mod results;
mod rounds;
mod sandbox;
mod site;
mod sites;
mod softirq;
mod tables;
mod tls;
mod websocket;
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
    /// CPU of a pair at rest and per operation, and memory per connection, beside the peers, with limits that fail.
    Run(RunArgs),
    /// System calls per operation: exact, immune to noise, with limits that fail.
    Calls(CallsArgs),
    /// Instructions per request in user space, beside HAProxy: repeatable on a busy machine; about a minute.
    Instructions(instructions::InstructionsArgs),
    /// Latency at half the capacity: at rest, and during an apply, a renewal and scrapes of the metrics.
    Latency(latency::LatencyArgs),
    /// Start, change, memory and idle CPU with up to 10,000 sites, beside HAProxy and Caddy; about three minutes.
    Sites(sites::SitesArgs),
    /// The CPU time that a balancer adds to the whole machine: the kernel's forwarding beside proxies; about two
    /// minutes.
    Forward(forward::ForwardArgs),
    /// The cost of remembering clients and replicating them to the other balancer; about ten minutes.
    Clients(remember::RememberArgs),
    /// One measurement, inside its namespaces (started by the others).
    #[command(hide = true)]
    Measure(measure::MeasureArgs),
    /// One pair, inside its namespaces (started by `run`).
    #[command(hide = true)]
    Pair(pair::PairArgs),
}

#[derive(Args, Clone, Debug)]
struct RunArgs {
    /// The programs to measure. Name one twice to see the error of the method.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Contender::all())]
    contenders: Vec<Contender>,
    /// The loads to run; by default, all that the peers support.
    #[arg(long, value_enum, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// How often each is measured.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// How long each round lasts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(100..=60_000))]
    milliseconds: u64,
    /// Also write every figure to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<std::path::PathBuf>,
    #[command(flatten)]
    target: publish::Target,
}

#[derive(Args, Clone, Debug)]
struct CallsArgs {
    /// The programs to measure; the limits are for Cygnet.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Contender::all())]
    contenders: Vec<Contender>,
    /// The loads to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = calls::loads())]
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
        Command::Pair(args) => pair::serve(args),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("cygnet-bench: {error:#}");
        ExitCode::FAILURE
    })
}
