//! One contender as it is deployed: a pair with a virtual address, between a client and the servers.
//!
//! Each pair is a process with namespaces of its own, so the pairs of a load start at the same time and use the same
//! addresses. That process runs one [`Step`] for each line on its standard input, and responds with a line of JSON.

mod deployment;
mod network;
mod nodes;
pub(super) mod shared_core;
mod wakeups;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use cygnet_lab::enter::{self, Rights};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::load::Done;
use super::peers::cygnet;
use super::{Contender, Workload, measure, sandbox};
use deployment::Deployment;

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct PairArgs {
    #[arg(long, value_enum)]
    pub(super) contender: Contender,
    #[arg(long, value_enum)]
    pub(super) workload: Workload,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Responds with the [`Usage`] without clients.
    Rest(Duration),
    WarmUp,
    /// Responds with the [`Usage`] under the load.
    Round(Duration),
    /// Fails unless the first node still holds the address.
    CheckHolder,
}

/// The resources that a pair has used during one step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) done: Done,
    /// The time between the two readings of `nodes_ns`.
    pub(super) elapsed: Duration,
    /// The CPU time of all programs on both nodes.
    pub(super) nodes_ns: u64,
    /// The CPU time of the client and the servers.
    pub(super) ends_ns: u64,
    /// Of all threads on both nodes.
    pub(super) wakeups: u64,
}

/// The process of a pair, seen from outside. Dropping it ends all its programs.
pub(super) struct Pair {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Pair {
    /// Starts the pair without waiting for it. It responds once it is steady, and has proven that it serves correctly.
    pub(super) fn spawn(args: PairArgs) -> Result<Self> {
        let arguments = ["pair", "--contender", &args.contender.name(), "--workload", &args.workload.name()];
        let isolated = enter::isolated(Rights::AsWeAre, &arguments)?;
        let mut command = Command::new("sh");
        command.args(["-c", sandbox::RAISE_FILE_LIMIT, "sh"]);
        command.arg(isolated.get_program()).args(isolated.get_args());
        command.envs(isolated.get_envs().filter_map(|(name, value)| Some((name, value?))));
        if !args.contender.is_peer() {
            // The lab starts the program that this variable names.
            command.env(cygnet::variable(Contender::Cygnet), cygnet::program(args.contender)?);
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot start a pair")?;
        let output = BufReader::new(child.stdout.take().context("a pair has no output")?);
        Ok(Self { child, output })
    }

    pub(super) fn begin(&mut self, step: Step) -> Result<()> {
        let input = self.child.stdin.as_mut().context("a pair has no input")?;
        writeln!(input, "{}", serde_json::to_string(&step)?).context("the pair has ended")
    }

    /// Waits for the response to the start, or to a step.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "the pair has ended");
        serde_json::from_str::<Result<T, String>>(&line)?.map_err(anyhow::Error::msg)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        // `wait` closes the standard input, which ends the process and with it its namespaces.
        let _ = self.child.wait();
    }
}

/// The process of a pair, inside its namespaces.
pub(super) fn serve(args: PairArgs) -> Result<ExitCode> {
    ensure!(enter::is_inside(), "a pair runs only in namespaces of its own");
    let mut deployment = match Deployment::start(args) {
        Ok(deployment) => deployment,
        Err(error) => {
            measure::print(Err::<(), _>(error))?;
            return Ok(ExitCode::FAILURE);
        }
    };
    measure::print(Ok(()))?;
    for line in std::io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Step::Rest(time) => measure::print(deployment.rest(time))?,
            Step::WarmUp => measure::print(deployment.warm_up())?,
            Step::Round(time) => measure::print(deployment.round(time))?,
            Step::CheckHolder => measure::print(deployment.check_holder())?,
        }
    }
    Ok(ExitCode::SUCCESS)
}
