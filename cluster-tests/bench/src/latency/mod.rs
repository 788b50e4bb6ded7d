//! The latency of a site at a fixed rate: at rest, and while an operator works on the proxy.

mod situation;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::load::exchange::Exchange;
use super::load::paced::Paced;
use super::measure::{self, MeasureArgs, Stage};
use super::peers::Setup;
use super::results::Spread;
use super::{Contender, Workload, markdown, publish, sandbox};
use situation::Situation;

const WORKLOAD: Workload = Workload::SiteTls;
const WARM_UP: Duration = Duration::from_millis(500);
/// The columns of the table, in thousandths of the requests.
const QUANTILES: [(&str, usize); 4] = [("p50", 500), ("p99", 990), ("p99.9", 999), ("longest", 1000)];

#[derive(Args, Clone, Debug)]
pub(super) struct LatencyArgs {
    /// The programs to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = default_contenders())]
    contenders: Vec<Contender>,
    /// How often each is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    target: publish::Target,
}

fn default_contenders() -> Vec<Contender> {
    Contender::all().into_iter().filter(|contender| contender.serves(WORKLOAD)).collect()
}

/// The latencies in one situation.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Figures {
    quantiles_us: [u64; QUANTILES.len()],
    repeated: u64,
}

/// The figures of one proxy in one round, in the order of [`Situation::ALL`].
type Round = Vec<Figures>;

pub(super) fn run(args: &LatencyArgs) -> Result<ExitCode> {
    let mut capacity = u64::MAX;
    for contender in &args.contenders {
        ensure!(contender.serves(WORKLOAD), "{} serves no site", contender.title());
        contender.check_installed()?;
        contender.print_version()?;
        capacity = capacity.min(measure::capacity_in_sandbox(*contender, WORKLOAD)?);
    }
    let rate = (capacity / 2).to_string();
    let mut all: Vec<(Contender, Vec<Round>)> = args.contenders.iter().map(|it| (*it, Vec::new())).collect();
    for round in 1..=args.rounds {
        for (contender, rounds) in &mut all {
            eprintln!("round {round}/{}: {}", args.rounds, contender.title());
            let arguments = ["--contender", &contender.name(), "--what", "latency", "--rate", &rate];
            let time = Situation::ALL.into_iter().map(Situation::time).sum();
            rounds.push(sandbox::measure(&arguments.map(str::to_owned), time).context(contender.title())?);
        }
    }
    let text = format!("\nAt {rate} requests a second, in ms:\n\n{}", table(&all));
    args.target.tables("latency", &args.contenders, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// One round of one proxy, inside its namespaces.
pub(super) fn measure(args: &MeasureArgs) -> Result<Round> {
    let (stage, setup) = Stage::set_with(WORKLOAD, |setup| {
        let setup = Setup { is_operated: true, ..setup.clone() };
        Ok((args.contender.start(&setup)?, setup))
    })?;
    let mut load = Paced::open(Exchange::of(WORKLOAD, &stage.request))?;
    load.run(args.rate, WARM_UP, || Ok(()))?;
    let measure = |situation: Situation| {
        let cause = || situation.cause(args.contender, &setup, &stage.proxy);
        let mut run = load.run(args.rate, situation.time(), cause).context(situation.title())?;
        situation.verify(&setup).context(situation.title())?;
        let quantiles_us = QUANTILES.map(|(_, per_mille)| run.latencies.per_mille_us(per_mille));
        Ok(Figures { quantiles_us, repeated: run.repeated })
    };
    Situation::ALL.into_iter().map(measure).collect()
}

fn table(all: &[(Contender, Vec<Round>)]) -> String {
    let titles = ["situation", "proxy"].into_iter().chain(QUANTILES.map(|(title, _)| title));
    let header: Vec<String> = titles.chain(["repeated requests"]).map(str::to_owned).collect();
    let mut lines = Vec::new();
    for (position, situation) in Situation::ALL.into_iter().enumerate() {
        for (contender, rounds) in all {
            let median = |of: &dyn Fn(&Figures) -> u64| {
                let values = rounds.iter().filter_map(|round| Some(of(round.get(position)?) as f64));
                Spread::of(values).map_or(0.0, |spread| spread.median)
            };
            let quantile = |column| markdown::number(median(&|it| it.quantiles_us[column]) / 1e3);
            let mut line = vec![situation.title().to_owned(), contender.title().to_owned()];
            line.extend((0..QUANTILES.len()).map(quantile));
            line.push(format!("{:.0}", median(&|it| it.repeated)));
            lines.push(line);
        }
    }
    markdown::table_with_other_builds(&header, lines)
}
