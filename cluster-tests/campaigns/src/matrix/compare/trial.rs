//! One event on one contender, in a lab of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use cygnet_lab::enter::{self, Rights, SpawnHeld};
use cygnet_lab::peers::write_config;
use cygnet_lab::repeat::ShortOfCpu;
use serde::{Deserialize, Serialize};

use super::claims::{Aftermath, Claims, Untrue};
use super::events::Event;
use super::measures::{Course, History, Measures};
use super::services::Service;
use super::stage::Stage;
use crate::matrix::word;
use crate::settings::Software;

/// Seconds before the event, in which each client gets its server.
const WARM_UP: u64 = 4;
/// Seconds after the last step of the event.
pub(super) const OBSERVATION: u64 = 10;
/// Clients that are later than this may miss a brief restart, or crowd into it.
const MAX_DELAY: Duration = Duration::from_millis(600);

/// `cygnet-campaigns compare-trial`.
#[derive(Args)]
pub struct TrialArguments {
    event: String,
    #[arg(value_enum)]
    software: Software,
    logs: PathBuf,
    services: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Trial {
    /// The figures of each service, by its name.
    pub services: BTreeMap<String, Measures>,
    pub claims: Claims,
    pub untrue: Vec<Untrue>,
}

#[derive(Serialize, Deserialize)]
enum RequestResult {
    Measured(Box<Trial>),
    Starved(String),
}

/// Runs a trial in another process. A starved one fails with [`ShortOfCpu`].
pub(super) fn run_isolated(
    event: &Event,
    software: Software,
    services: &[Service],
    logs: &Path,
) -> Result<Trial> {
    let lab = enter::isolated(Rights::AsWeAre, &["compare-trial", event.name, &word(&software)])?;
    let mut command = in_own_session(&lab);
    command.arg(logs).args(services.iter().map(|service| service.name()));
    let output = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_held()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    match serde_json::from_slice(&output.stdout)? {
        RequestResult::Measured(trial) => Ok(*trial),
        RequestResult::Starved(cause) => Err(ShortOfCpu(cause).into()),
    }
}

/// With autogroups (sched(7)), Linux divides the CPU among sessions. In one session, all labs together would get no more
/// than one busy program beside them.
fn in_own_session(lab: &Command) -> Command {
    let mut command = Command::new("setsid");
    command.arg("--wait").arg(lab.get_program()).args(lab.get_args()).stdin(Stdio::piped());
    command.envs(lab.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

/// Runs one trial, and prints its outcome as JSON.
///
/// # Errors
/// If the trial cannot be run, and outside a lab.
pub fn trial(arguments: &TrialArguments) -> Result<()> {
    ensure!(enter::is_inside(), "this command is started by `cygnet-campaigns compare`");
    enter::follow_standard_input()?;
    enter::prepare()?;
    // Clients and servers share this process, and together need more than the usual 1,024 files.
    cygnet_lab::command::run("prlimit", &["--nofile=4096:", "--pid", &std::process::id().to_string()])?;
    let event = Event::named(&arguments.event)?;
    let stage = Stage::start(arguments.software, &Service::select(&arguments.services)?, event.prepare);
    let outcome = stage.and_then(|mut stage| measure_unless_starved(&mut stage, event));
    enter::keep_logs(&arguments.logs)?;
    println!("{}", serde_json::to_string(&outcome?)?);
    Ok(())
}

/// The clients compete for the CPU like all programs of the lab, so their delay stands for all. Time on the run queue
/// does not suit: threads that wake as often as these collect much of it without being late.
fn measure_unless_starved(stage: &mut Stage, event: &Event) -> Result<RequestResult> {
    let delay = stage.clients.watch_delay();
    let trial = measure(stage, event);
    let delay = *delay.borrow();
    if delay > MAX_DELAY {
        return Ok(RequestResult::Starved(format!("the clients were {} ms late", delay.as_millis())));
    }
    Ok(RequestResult::Measured(Box::new(trial?)))
}

fn measure(stage: &mut Stage, event: &Event) -> Result<Trial> {
    stage.wait(WARM_UP)?;
    let began = Instant::now();
    (event.run)(stage)?;
    stage.wait(OBSERVATION)?;
    let ended = Instant::now();
    stage.clients.finish()?;
    let claims = stage.balancers.claims()?;

    let machines = stage.setup.servers.iter().map(|(_, machine)| *machine);
    let (working, dead): (Vec<_>, Vec<_>) = machines.partition(|machine| stage.servers.is_working(machine));
    let course = Course {
        began,
        ended,
        harm: &stage.servers.harm,
        working,
        needs_same_source: event.needs_same_source,
    };
    let mut services = Vec::new();
    for &service in &stage.setup.services {
        let histories = stage.clients.histories(service);
        write_config(&format!("logs/clients-{}.log", service.name()), &describe(&histories, began))?;
        let mut requests = histories.iter().flat_map(|history| &history.requests);
        let failed_early =
            requests.any(|request| request.outcome.is_err() && request.began + request.took < began);
        ensure!(!failed_early, "{} has failed before the event", service.name());
        services.push((service, Measures::of(service, &histories, &course)));
    }
    let aftermath = if !dead.is_empty() {
        Aftermath::DeadServer
    } else if event.leaves_fault {
        Aftermath::OtherFault
    } else {
        Aftermath::Healthy
    };
    Ok(Trial {
        untrue: claims.as_ref().map(|claims| claims.untrue(&services, aftermath)).unwrap_or_default(),
        claims: claims.unwrap_or_default(),
        services: services.into_iter().map(|(service, measures)| (service.name(), measures)).collect(),
    })
}

/// One line for each client, with the time of each request since the start of the event.
fn describe(histories: &[History], began: Instant) -> String {
    let mut text = String::new();
    for history in histories {
        text += &history.session.map_or("connections:".to_owned(), |fate| format!("session, {fate:?}:"));
        for request in &history.requests {
            let time = (request.began - began).as_secs_f64() - (began - request.began).as_secs_f64();
            let (Ok(outcome) | Err(outcome)) = &request.outcome;
            text += &format!(" {time:.1} {outcome};");
        }
        text.push('\n');
    }
    text
}
