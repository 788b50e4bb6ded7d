//! Measures the CPU time that a balancer adds on the whole machine, for services whose bytes pass unchanged: Cygnet's kernel services
//! beside proxies.
//!
//! A kernel that forwards has no process whose time could be read. So client, balancers and server run on one core, and all that they and
//! the kernel's own threads there need is added up. The same traffic without a balancer, routed, is subtracted.

mod chain;
mod load;
mod programs;
mod report;

use std::fs::File;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, ensure};
use chain::{Chain, Way};
use clap::{Args, ValueEnum};
use cygnet_lab::enter::{self, Rights};
use cygnet_lab::net::Lab;
use load::Operation;
use report::{Figures, Row};
use rustix::thread::{CpuSet, sched_setaffinity};

use super::{Contender, publish, sandbox, softirq};

#[derive(Args, Clone, Debug)]
pub(super) struct ForwardArgs {
    /// The setups to measure, beside plain routing.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Way::value_variants().to_vec())]
    ways: Vec<Way>,
    /// The client workloads.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Operation::value_variants().to_vec())]
    deeds: Vec<Operation>,
    /// How often each is measured.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The core that everything runs on.
    #[arg(long, default_value_t = 0)]
    core: usize,
    /// Fail when a limit is missed.
    #[arg(long)]
    limit: bool,
    /// Also write every figure to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    target: publish::Target,
}

/// Measures in namespaces of its own, and reports.
pub(super) fn run(args: &ForwardArgs) -> Result<ExitCode> {
    if enter::is_inside() {
        return measure(args);
    }
    programs::check_installed(&args.ways)?;
    let all: Vec<String> = std::env::args().skip(1).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let thread = softirq::open(args.core);
    let inner = enter::isolated(Rights::AsWeAre, &all)?;
    let set = inner.get_envs().filter_map(|(name, value)| Some((name, value?)));
    // Everything ends with this process: the child's standard input is no pipe here, so it could not detect that
    // itself.
    let status = Command::new("setpriv")
        .args(["--pdeathsig", "KILL"])
        .arg(inner.get_program())
        .args(inner.get_args())
        .envs(set)
        .stdin(thread.map_or_else(Stdio::null, Stdio::from))
        .status()
        .context("cannot run setpriv (package util-linux)")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn measure(args: &ForwardArgs) -> Result<ExitCode> {
    enter::prepare()?;
    let mut core = CpuSet::new();
    core.set(args.core);
    sched_setaffinity(None, &core).with_context(|| format!("core {}", args.core))?;
    let thread = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let kernel = || softirq::read(&thread);
    sandbox::disable_bridge_filters();
    let mut lab = Lab::new()?;
    let mut chains = Vec::new();
    for way in Way::value_variants() {
        if *way == Way::Routed || args.ways.contains(way) {
            chains.push(Chain::build(&mut lab, *way).with_context(|| way.title())?);
        }
    }
    Chain::measure_idle(&mut chains)?;
    for chain in &chains {
        let version = programs::version(chain.way).unwrap_or_default();
        println!("{:40} {:.2} % of a core at rest  {version}", chain.way.title(), chain.idle / 1e7);
    }
    let mut figures = Figures::default();
    for deed in &args.deeds {
        // The first round finds everything cold.
        for round in 0..=args.rounds {
            for chain in chains.iter().filter(|chain| chain.way.can(*deed)) {
                let spent = chain.burst(*deed, kernel).with_context(|| chain.way.title())?;
                if round > 0 {
                    let (each, programs) = (deed.each(spent.all), deed.each(spent.programs));
                    figures.add(Row { deed: *deed, way: chain.way, round, each, programs });
                }
            }
        }
        eprint!("{}", figures.table(*deed));
    }
    let contenders = [Contender::Haproxy, Contender::Nginx, Contender::Cygnet];
    args.target.tables("forward", &contenders, &format!("\n{}", figures.summary()))?;
    if let Some(path) = &args.json {
        std::fs::write(path, figures.json()?).with_context(|| path.display().to_string())?;
    }
    let missed = figures.missed();
    missed.iter().for_each(|missed| eprintln!("MISSED: {missed}"));
    ensure!(missed.is_empty() || !args.limit, "{} limits are missed", missed.len());
    Ok(ExitCode::SUCCESS)
}
