//! Measures start, reload, memory and idle CPU with many sites. Each site has its own certificate and five servers.

mod proxy;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use cygnet_lab::cpu::Sample;
use cygnet_lab::many_sites::{self, Sites};
use serde::{Deserialize, Serialize};

use super::measure::MeasureArgs;
use super::process::{Running, wait_for};
use super::sandbox::{self, FLOWS, FRONT};
use super::{markdown, memory, publish};
pub(super) use proxy::Proxy;

const SERVERS_PER_SITE: usize = 5;
const SERVER_PORT: u16 = 9000;
/// The server that the change gives to the last site.
const NEW_SERVER: &str = "10.99.0.11:9000";
/// The time limit for a start, and for a change.
const DEADLINE: Duration = Duration::from_secs(150);
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Two of Cygnet's intervals between connect checks.
const IDLE_TIME: Duration = Duration::from_secs(4);
const TIMED_REQUESTS: usize = 101;

#[derive(Args, Clone, Debug)]
pub(super) struct SitesArgs {
    /// The programs to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Proxy::all())]
    proxies: Vec<Proxy>,
    /// The numbers of sites.
    #[arg(long, value_delimiter = ',', default_values = ["100", "1000", "10000"], value_parser = clap::value_parser!(u16).range(1..=13_000))]
    sites: Vec<u16>,
    #[command(flatten)]
    target: publish::Target,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Figures {
    start: Duration,
    change: Duration,
    memory_kib: u64,
    idle_cpu: f64,
    /// The median time of a handshake and a request, over all sites.
    request: Duration,
    failed_in_change: usize,
    /// `None` if the program has no other upgrade than its change.
    failed_in_upgrade: Option<usize>,
}

pub(super) fn run(args: &SitesArgs) -> Result<ExitCode> {
    for proxy in &args.proxies {
        println!("{:14} {}", proxy.title(), proxy.version()?);
    }
    let mut lines = Vec::new();
    for (sites, proxy) in args.sites.iter().flat_map(|sites| args.proxies.iter().map(move |it| (sites, it))) {
        let (sites, name) = (sites.to_string(), proxy.to_possible_value().context("a name")?);
        eprintln!("{sites} sites: {}", proxy.title());
        let arguments = ["--what", "sites", "--proxy", name.get_name(), "--sites", &sites].map(str::to_owned);
        let it: Figures = sandbox::measure(&arguments, 2 * DEADLINE).context(proxy.title())?;
        let numbers = [
            it.start.as_secs_f64(),
            it.change.as_secs_f64(),
            it.memory_kib as f64 / 1024.0,
            it.idle_cpu * 100.0,
            it.request.as_secs_f64() * 1e3,
        ];
        let upgrade = it.failed_in_upgrade.map_or("-".to_owned(), |count| count.to_string());
        let names = [sites, proxy.title().to_owned()].into_iter();
        lines.push(
            names
                .chain(numbers.map(markdown::number))
                .chain([it.failed_in_change.to_string(), upgrade])
                .collect(),
        );
    }
    let header = [
        "sites",
        "proxy",
        "start, s",
        "change, s",
        "memory, MiB",
        "idle CPU, %",
        "handshake and request, ms",
        "failed in the change",
        "failed in an upgrade",
    ];
    let table = markdown::table_with_other_builds(&header.map(str::to_owned), lines);
    let contenders: Vec<_> = args.proxies.iter().map(|proxy| proxy.contender()).collect();
    args.target.tables("sites", &contenders, &format!("\n{table}"))?;
    Ok(ExitCode::SUCCESS)
}

/// One proxy with one number of sites, inside its namespaces.
pub(super) fn measure(args: &MeasureArgs) -> Result<Figures> {
    sandbox::prepare()?;
    let folder = tempfile::tempdir().context("cannot make a folder")?;
    let (folder, proxy, front): (_, _, SocketAddr) = (folder.path(), args.proxy, FRONT.parse()?);
    let sites = Sites::create(folder, args.sites)?;
    let last = sites.count - 1;
    many_sites::serve(TcpListener::bind((Ipv4Addr::UNSPECIFIED, SERVER_PORT))?);
    let wait_for_server = |running: &mut Running, server: &str| {
        wait_for("the last site", DEADLINE, || {
            running.check()?;
            Ok(sites.request(front, last).ok().filter(|it| it.starts_with(server)).map(drop))
        })
    };

    proxy.configure(folder, &sites, &servers)?;
    let began = Instant::now();
    let mut running = proxy.start(folder)?;
    wait_for_server(&mut running, "")?;
    let start = began.elapsed();

    sleep(SETTLE_TIME);
    let before = Sample::take(running.pid())?;
    sleep(IDLE_TIME);
    let idle_cpu = Sample::take(running.pid())?.since(&before) as f64 / IDLE_TIME.as_nanos() as f64;
    let memory_kib = memory::total(running.pid())?;

    let timed = |turn: usize| {
        let began = Instant::now();
        sites.request(front, turn * last / (TIMED_REQUESTS - 1)).map(|_| began.elapsed())
    };
    let mut times = (0..TIMED_REQUESTS).map(timed).collect::<Result<Vec<_>>>()?;
    times.sort_unstable();

    proxy.configure(folder, &sites, &|site| {
        if site == last { vec![NEW_SERVER.to_owned()] } else { servers(site) }
    })?;
    let (change, failed) = sites.failures_during(front, || {
        let began = Instant::now();
        proxy.reload(folder, &running)?;
        wait_for_server(&mut running, NEW_SERVER).map(|()| began.elapsed())
    })?;
    let upgrade = proxy.is_cygnet().then(|| sites.failures_during(front, || proxy.upgrade(folder)));
    Ok(Figures {
        start,
        change,
        memory_kib,
        idle_cpu,
        request: times[TIMED_REQUESTS / 2],
        failed_in_change: failed.len(),
        failed_in_upgrade: upgrade.transpose()?.map(|((), failed)| failed.len()),
    })
}

fn servers(site: usize) -> Vec<String> {
    let address =
        |number| Ipv4Addr::from_bits(FLOWS.to_bits() + 1 + (site * SERVERS_PER_SITE + number) as u32);
    (0..SERVERS_PER_SITE).map(|number| format!("{}:{SERVER_PORT}", address(number))).collect()
}
