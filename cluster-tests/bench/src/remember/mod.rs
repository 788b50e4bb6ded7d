//! The cost of remembering each client's server and replicating it to the other balancer. Each connection, or
//! datagram, comes from a new address.
//!
//! ```text
//!   load --> proxy 10.99.0.1:8000 --> servers           one network namespace, all on loopback
//!              | 10.97.0.1 -- 10.97.0.2 |
//!                                     peer              a namespace of its own, no traffic
//! ```
//! HAProxy uses a stick table and its peers protocol, Cygnet the log. Each is also measured without a peer, and
//! without remembering clients.

mod load;
mod pair;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use cygnet_lab::cpu;
use serde::{Deserialize, Serialize};

use super::load::{Done, Until};
use super::measure::{MeasureArgs, Stage, What};
use super::{Contender, Workload, memory, report, sandbox};
pub(super) use pair::Memory;
use pair::Pair;

/// One client in this many may be missing at the peer, because of hash collisions.
const FORGOTTEN: u64 = 10_000;
/// How long the peer may take to receive the remaining clients.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub(super) struct RememberArgs {
    /// How long clients come, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// How often each is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Connections a second, each from a new client. Fewer than the machine can make: at its limit the cost depends
    /// on scheduling.
    #[arg(long, default_value_t = 3_000)]
    connections: u32,
    /// Datagrams a second, each from a new client, where the cost of each counts.
    #[arg(long, default_value_t = 20_000)]
    rate: u32,
    /// Datagrams a second in the flood that tests the tables.
    #[arg(long, default_value_t = 100_000)]
    flood: u32,
}

/// The result of one measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Remembered {
    done: Done,
    /// CPU time of the proxy for an operation, microseconds.
    us: f64,
    /// User memory, KiB: before and after, of the proxy.
    own_kib: (u64, u64),
    shared: Option<Shared>,
}

/// The part of the result that concerns the peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Shared {
    /// Clients that the proxy knows, and the peer.
    clients: (u64, u64),
    /// The time from the last operation until the peer had all clients.
    after_ms: u64,
    peer_kib: (u64, u64),
    /// Bytes of the log and its snapshot on the disk, before and after.
    disk: Option<(u64, u64)>,
    /// After the peer has lost its disk and restarted: the time until it has all clients, and its bytes on disk then.
    joined: Option<(u64, u64)>,
}

/// One line of the table.
#[derive(Clone, Copy)]
struct Row {
    contender: Contender,
    workload: Workload,
    memory: Memory,
    /// More than can be served.
    floods: bool,
}

fn rows() -> Vec<Row> {
    let each = |contender, workload| {
        let all = [Memory::None, Memory::Own, Memory::Shared];
        all.map(|memory| Row { contender, workload, memory, floods: false })
    };
    let mut rows = each(Contender::Haproxy, Workload::Connection).to_vec();
    rows.extend(each(Contender::Cygnet, Workload::Connection));
    rows.extend(each(Contender::Cygnet, Workload::UdpFlow));
    rows.extend(rows.last().map(|last| Row { floods: true, ..*last }));
    rows
}

pub(super) fn run(args: &RememberArgs) -> Result<ExitCode> {
    let mut failures = Vec::new();
    let rows = rows();
    let mut measured: Vec<Vec<Remembered>> = vec![Vec::new(); rows.len()];
    for round in 1..=args.rounds {
        for (row, results) in rows.iter().zip(&mut measured) {
            match run_isolated(args, row) {
                Ok(result) => {
                    eprintln!("round {round}/{}: {}", args.rounds, line(row, &result));
                    results.push(result);
                }
                Err(error) => failures.push(format!("{}, round {round}: {error:#}", title(row))),
            }
        }
    }
    println!("{HEAD}");
    for (row, results) in rows.iter().zip(&mut measured) {
        results.sort_by(|one, two| one.us.total_cmp(&two.us));
        if let Some(median) = results.get(results.len() / 2) {
            println!("{}", line(row, median));
        }
    }
    Ok(report::verdict(&failures))
}

fn run_isolated(args: &RememberArgs, row: &Row) -> Result<Remembered> {
    let mut arguments = vec!["--contender".to_owned(), row.contender.name(), "--workload".to_owned()];
    arguments.extend([row.workload.name(), "--what".to_owned(), "clients".to_owned()]);
    let rate = match (row.workload, row.floods) {
        (Workload::Connection, _) => args.connections,
        (_, true) => args.flood,
        (_, false) => args.rate,
    };
    arguments.extend(["--seconds".to_owned(), args.seconds.to_string()]);
    arguments.extend(["--rate".to_owned(), rate.to_string()]);
    let memory = row.memory.to_possible_value().context("a memory without a name")?;
    arguments.extend(["--memory".to_owned(), memory.get_name().to_owned()]);
    sandbox::measure(&arguments, Duration::from_secs(args.seconds.into()) + 2 * SYNC_TIMEOUT)
}

/// The inner process: one measurement.
pub(super) fn measure(args: &MeasureArgs) -> Result<Remembered> {
    ensure!(args.what == What::Clients, "another measurement");
    let (stage, mut pair) =
        Stage::set_with(args.workload, |setup| Pair::start(args.contender, setup, args.memory))?;
    let mut load = load::open(args.workload, args.rate)?;
    let kib = |pid: Option<u32>| pid.map_or(Ok(0), |pid| memory::settled(pid, memory::total));
    let (own, peer, disk) = (kib(Some(stage.proxy.pid()))?, kib(pair.peer())?, pair.disk());
    let before = cpu::Sample::take(stage.proxy.pid())?;
    let done = load.run(Until::Time(Duration::from_secs(args.seconds.into())))?;
    let ended = Instant::now();
    // Replication that is still pending belongs to the cost.
    let clients =
        (args.memory == Memory::Shared).then(|| pair.wait_for_all(FORGOTTEN, SYNC_TIMEOUT)).transpose()?;
    let after_ms = millis(ended);
    let ns = cpu::Sample::take(stage.proxy.pid())?.since(&before);
    ensure!(done.operations > 0, "{done:?}");
    let us = args.workload.cost(ns as f64, &done);
    let own_kib = (own, kib(Some(stage.proxy.pid()))?);
    let shared = match clients {
        None => None,
        Some(clients) => Some(Shared {
            clients,
            after_ms,
            peer_kib: (peer, kib(pair.peer())?),
            disk: disk.zip(pair.disk()),
            joined: pair.rejoin_empty(FORGOTTEN, SYNC_TIMEOUT)?,
        }),
    };
    Ok(Remembered { done, us, own_kib, shared })
}

fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

const HEAD: &str = "| proxy | new clients a second | CPU for each, us | lost | known here, at the peer | the peer has all after, ms | memory, MiB: proxy, peer | \
log and snapshot, MiB | a new peer has all after, ms |\n|---|---|---|---|---|---|---|---|---|";

fn title(row: &Row) -> String {
    let what = if row.workload == Workload::UdpFlow { "UDP" } else { "TCP" };
    let memory = match row.memory {
        Memory::None => "",
        Memory::Own => ", remembers",
        Memory::Shared => ", remembers and tells",
    };
    let flood = if row.floods { ", more than it can serve" } else { "" };
    format!("{}, {what}{memory}{flood}", row.contender.title())
}

fn line(row: &Row, result: &Remembered) -> String {
    let mib = |(before, after): (u64, u64)| format!("{} to {}", before / 1024, after / 1024);
    let Remembered { done, us, own_kib, shared } = result;
    let rate = done.operations as f64 / (done.elapsed_us as f64 / 1e6);
    let rest = match shared {
        None => format!("| | | {} | | |", mib(*own_kib)),
        Some(Shared { clients, after_ms, peer_kib, disk, joined }) => format!(
            "| {}, {} | {after_ms} | {}, {} | {} | {} |",
            clients.0,
            clients.1,
            mib(*own_kib),
            mib(*peer_kib),
            disk.map_or(String::new(), |(before, after)| mib((before / 1024, after / 1024))),
            joined.map_or(String::new(), |(ms, bytes)| format!("{ms} ({} MiB)", bytes / 1024 / 1024)),
        ),
    };
    format!("| {} | {rate:.0} | {us:.1} | {} {rest}", title(row), done.lost)
}
