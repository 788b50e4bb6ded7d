//! A table of wrong and harmless settings of a machine, and the promise that the verdict follows what clients get
//! (docs/develop/chaos.md). `make chaos` draws from the table, `make settings` runs each row on a pair of its own, and
//! `make matrix` runs some beside keepalived with HAProxy.

mod campaign;
mod clients;
mod judge;
mod rig;
mod table;
mod trial;
mod usual_pair;

use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;
use cygnet_lab::pair::BALANCERS;
use cygnet_lab::repeat::ShortOfCpu;

pub use campaign::{LabArguments, SettingsArguments, campaign, lab};
pub(crate) use campaign::{Run, in_parallel};
pub(crate) use clients::{Clients, Listener, Protocol};
use judge::Breach;
pub use rig::{Layout, Rig};
use table::Effect;
pub(crate) use table::{Case, Table, Target, Variables};
pub(crate) use trial::{Observation, Subject, cygnet_report};

use crate::starvation::Starvation;

/// A pair works for so long before it gets a setting. It outlasts the time in which a new standby does not know its state.
const WARM_UP: Duration = Duration::from_secs(8);

/// The programs on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Software {
    Cygnet,
    /// keepalived with HAProxy.
    Keepalived,
}

/// The last step of a trial, after its setting was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ending {
    /// The setting is undone, and the verdict must return to OK.
    Repair,
    /// A node with the setting is left alone, which tests the row's `effect`.
    Takeover,
    Nothing,
}

/// Runs `NAME:TARGET` of the table on Cygnet. To be called inside a lab.
///
/// # Errors
/// If the promise is broken, or the case cannot be run; [`ShortOfCpu`] if the lab was starved then.
pub fn check(name: &str) -> Result<()> {
    match run(Table::built_in().case(name)?, Software::Cygnet, Ending::Repair)?.breach {
        Some((breach, evidence)) => bail!("{name}: {breach:?}: {evidence}"),
        None => Ok(()),
    }
}

/// Clients and links time out in a starved lab, so a breach there proves nothing. A pass does, because nothing is excused.
fn run(case: Case, software: Software, ending: Ending) -> Result<Observation> {
    let first_cause = Arc::new(OnceLock::<String>::new());
    let record = Arc::clone(&first_cause);
    let _starvation = Starvation::watch(clients::TIMEOUT, move |_, cause| {
        record.get_or_init(|| cause.to_owned());
    });
    let outcome = observe(case, software, ending);
    match first_cause.get() {
        Some(cause) if !outcome.as_ref().is_ok_and(|observation| observation.breach.is_none()) => {
            Err(ShortOfCpu(cause.clone()).into())
        }
        _ => outcome,
    }
}

fn observe(case: Case, software: Software, ending: Ending) -> Result<Observation> {
    let [holder, standby] = BALANCERS;
    let mut rig = Rig::build(match case.target {
        Target::Holder | Target::Standby | Target::Both => Layout::Plain,
        Target::Spread | Target::SpreadBoth => Layout::Spread,
        Target::RoutedBoth => Layout::Routed,
    })?;
    if case.setting.since_boot {
        case.apply(holder, &rig::VARIABLES)?;
    }
    match software {
        Software::Cygnet => rig.start_cygnet()?,
        Software::Keepalived => rig.start_usual_pair()?,
    }
    if case.setting.since_boot && case.setting.effect != Effect::Harmless {
        sleep(WARM_UP);
    } else {
        rig.settle(WARM_UP)?;
    }
    let mut observation = rig.with_subject(|subject| subject.watch(case, holder))?;
    match ending {
        Ending::Repair => rig.with_subject(|subject| subject.repair(case, holder, &mut observation))?,
        Ending::Takeover => {
            let works = rig.serves_without(if case.target == Target::Holder { standby } else { holder })?;
            observation.takeover_works = Some(works);
            if case.setting.effect == if works { Effect::Harmful } else { Effect::Harmless } {
                let evidence =
                    format!("alone, the node serves {} clients", if works { "all" } else { "not all" });
                observation.breach = Some((Breach::WrongRow, evidence));
            }
        }
        Ending::Nothing => {}
    }
    Ok(observation)
}
