//! The command `cygnet-campaigns`. Each campaign starts this program again, with a hidden subcommand, for each of its labs.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use cygnet_campaigns::chaos::{self, ChaosArguments, LabArguments};
use cygnet_campaigns::matrix::{self, MatrixArguments, SpreadTrialArguments, TrialArguments, compare};
use cygnet_campaigns::settings;
use cygnet_lab::demo;

#[derive(Parser)]
#[command(name = "cygnet-campaigns", about = "Long runs against balancers in network namespaces", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures each fault on Cygnet, keepalived with HAProxy and ucarp with Pen.
    Matrix(MatrixArguments),
    /// One fault on one pair.
    #[command(hide = true)]
    Trial(TrialArguments),
    /// One event in a cluster that spreads its address.
    #[command(hide = true)]
    SpreadTrial(SpreadTrialArguments),
    /// Compares Cygnet with HAProxy, nginx and keepalived in the events of an ordinary day.
    Compare(compare::Arguments),
    /// One event of `compare` on one contender, inside its lab.
    #[command(hide = true)]
    CompareTrial(compare::TrialArguments),
    /// Runs seeded faults and commands against a cluster, and judges its promises from outside.
    Chaos(ChaosArguments),
    /// One schedule of `chaos`, inside its lab.
    #[command(hide = true)]
    ChaosLab(LabArguments),
    /// Gives a pair wrong and harmless settings, and compares its verdict with what clients get.
    Settings(settings::SettingsArguments),
    /// One case of `settings`, inside its lab.
    #[command(hide = true)]
    SettingsLab(settings::LabArguments),
}

fn main() -> ExitCode {
    match dispatch(Arguments::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cygnet-campaigns: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(command: Command) -> Result<ExitCode> {
    let outcome = match command {
        Command::Matrix(arguments) => demo::check_tools().and_then(|()| matrix::run(&arguments)),
        Command::Trial(arguments) => matrix::trial(&arguments),
        Command::SpreadTrial(arguments) => matrix::spread_trial(&arguments),
        Command::Compare(arguments) => compare::run(&arguments),
        Command::CompareTrial(arguments) => compare::trial(&arguments),
        Command::Chaos(arguments) => return chaos::campaign(&arguments),
        Command::ChaosLab(arguments) => chaos::lab(&arguments),
        Command::Settings(arguments) => settings::campaign(&arguments),
        Command::SettingsLab(arguments) => settings::lab(&arguments),
    };
    outcome.map(|()| ExitCode::SUCCESS)
}
