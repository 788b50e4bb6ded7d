//! The comparison: under each load, all contenders run at the same time on one core.
//!
//! A machine's speed drifts by far more than the contenders differ. They take turns on the core many times a second, so
//! the drift hits all alike, and the ratio of their CPU times within a round is steady.

use std::fs;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::{command, enter};
use serde::de::DeserializeOwned;

use super::load::in_threads;
use super::pair::{Pair, PairArgs, Step, Usage, shared_core};
use super::process::find;
use super::results::{Results, Row};
use super::{Contender, RunArgs, Workload, measure, publish, report};

/// How long the work at rest is measured before a load: one interval of the health checks.
const REST_TIME: Duration = Duration::from_secs(2);
/// A round of the load `rest`, long enough for rare work.
const REST_ROUND: Duration = Duration::from_secs(10);
/// The most rounds of the two loads whose rounds are long.
const LONG_ROUNDS: u32 = 3;

pub(super) fn run(args: &RunArgs) -> Result<ExitCode> {
    let workloads = if args.workloads.is_empty() { supported_workloads() } else { args.workloads.clone() };
    let (memory_loads, cpu_loads): (Vec<_>, Vec<_>) = workloads.into_iter().partition(|it| it.is_memory());
    ensure!(
        cpu_loads.is_empty() || enter::is_root(),
        "the pairs need root: path tests cannot run in a user namespace"
    );
    for tool in ["curl", "nginx", "keepalived", "unshare", "ip"] {
        find(tool)?;
    }
    for contender in &args.contenders {
        contender.check_installed()?;
        contender.print_version()?;
    }

    let mut all = Vec::new();
    let mut began = Instant::now();
    let mut record = |results: Results| -> Result<()> {
        println!("{}took {:.0} s", report::details(&results), began.elapsed().as_secs_f64());
        began = Instant::now();
        all.push(results);
        // After each load, so that an interrupted run keeps its figures.
        let Some(path) = &args.json else { return Ok(()) };
        fs::write(path, report::json(&all)?).with_context(|| format!("cannot write {}", path.display()))
    };
    let mut starting = None;
    for (position, &workload) in cpu_loads.iter().enumerate() {
        let mut field = starting.take().map_or_else(|| Field::spawn(args, workload), Ok)?;
        field.collect::<()>();
        // A start is mostly waiting, so the next one overlaps with this load. Only `rest` needs an idle machine.
        if let Some(&next) = cpu_loads.get(position + 1).filter(|_| workload != Workload::Rest) {
            starting = Some(Field::spawn(args, next)?);
        }
        record(field.measure(args)?)?;
    }
    for workload in memory_loads {
        record(measure_memory(args, workload)?)?;
    }

    let mut failures: Vec<String> = all.iter().flat_map(Results::failures).collect();
    failures.extend(publish::comparison(args, &all).err().map(|error| format!("{error:#}")));
    Ok(report::verdict(&failures))
}

/// All loads that the installed programs support. Debian's have HTTP/3 since version 13.
fn supported_workloads() -> Vec<Workload> {
    let has_http3 = command::run("curl", &["--version"]).is_ok_and(|features| features.contains(" HTTP3 "));
    Workload::all().into_iter().filter(|workload| has_http3 || !workload.is_http3()).collect()
}

fn contenders(args: &RunArgs, workload: Workload) -> impl Iterator<Item = Contender> {
    args.contenders.iter().copied().filter(move |contender| contender.serves(workload))
}

fn measure_memory(args: &RunArgs, workload: Workload) -> Result<Results> {
    let rows = in_threads(contenders(args, workload), |contender| {
        Ok(match measure::memory_in_sandbox(contender, workload) {
            Ok(memory) => Row::of_memory(contender, &memory),
            Err(error) => Row::failed(contender, &error),
        })
    })?;
    Ok(Results::new(workload, rows))
}

/// The pairs of one load.
struct Field {
    workload: Workload,
    /// A pair that has failed is replaced by its error, and the others go on.
    pairs: Vec<(Contender, Result<Pair>)>,
}

impl Field {
    /// Starts the pairs. Each responds once it serves correctly.
    fn spawn(args: &RunArgs, workload: Workload) -> Result<Self> {
        let mut pairs = Vec::new();
        for contender in contenders(args, workload) {
            pairs.push((contender, Ok(Pair::spawn(PairArgs { contender, workload })?)));
        }
        Ok(Self { workload, pairs })
    }

    fn measure(mut self, args: &RunArgs) -> Result<Results> {
        let workload = self.workload;
        self.begin(Step::Rest(REST_TIME));
        shared_core::occupy(REST_TIME)?;
        let rest = self.collect::<Usage>();
        self.begin(Step::WarmUp);
        self.collect::<()>();

        let time = Duration::from_millis(args.milliseconds);
        let (count, time) = match workload {
            Workload::Rest => (args.rounds.min(LONG_ROUNDS), REST_ROUND),
            Workload::Burst => (args.rounds.min(LONG_ROUNDS), time),
            _ => (args.rounds, time),
        };
        let mut rounds = vec![Vec::new(); self.pairs.len()];
        for _ in 0..count {
            self.begin(Step::Round(time));
            for (rounds, usage) in rounds.iter_mut().zip(self.collect::<Usage>()) {
                rounds.extend(usage);
            }
        }
        self.begin(Step::CheckHolder);
        self.collect::<()>();

        // In threads, because each pair takes a while to end.
        let rows = in_threads(self.pairs.into_iter().zip(rest).zip(rounds), |((entry, rest), rounds)| {
            let (contender, pair) = entry;
            Ok(match pair {
                Ok(_) => Row::of_rounds(contender, workload, &rest.context("no work at rest")?, &rounds),
                Err(error) => Row::failed(contender, &error),
            })
        })?;
        Ok(Results::new(workload, rows))
    }

    /// Lets all pairs begin a step, without waiting for any.
    fn begin(&mut self, step: Step) {
        self.for_each(|pair| pair.begin(step));
    }

    /// Waits for the response of each pair.
    fn collect<T: DeserializeOwned>(&mut self) -> Vec<Option<T>> {
        self.for_each(Pair::receive)
    }

    fn for_each<T>(&mut self, action: impl Fn(&mut Pair) -> Result<T>) -> Vec<Option<T>> {
        let mut values = Vec::new();
        for (_, pair) in &mut self.pairs {
            values.push(match pair.as_mut().map(&action) {
                Ok(Ok(value)) => Some(value),
                Ok(Err(error)) => {
                    *pair = Err(error);
                    None
                }
                Err(_) => None,
            });
        }
        values
    }
}
