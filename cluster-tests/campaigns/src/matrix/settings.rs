//! The section of the document about faults that stop no program and no link: rows of [`crate::settings`].

use std::fmt::Write;

use anyhow::{Context, Result};

use super::Contender;
use crate::settings::{Ending, Observation, Run, Software, Table, Target, in_parallel};

/// The section's first line.
pub(super) const TITLE: &str = "\n## Wrong settings\n";

const METHOD: &str = "\
    - The rows are from the [table of wrong settings](chaos.md#wrong-settings), on its pair with default timers and a limit of 1,024 \
    open files. Each is one run, sampled every 2 s for up to 30 s.\n\
    - Both pairs check their servers with a TCP connect. keepalived has no script. HAProxy is reloaded for a new certificate.\n\
    - keepalived and HAProxy have no verdict. A fault counts as reported if keepalived enters its fault state, or a row of HAProxy's \
    statistics is neither `OPEN` nor `UP`.\n\
    - After a fault of the standby, the holder is taken off the network.\n";

const ROWS: [(&str, &str); 7] = [
    ("input-drops-port:standby", "the standby's firewall closes a port"),
    ("ipv6-disabled:standby", "the standby has no IPv6"),
    ("address-in-use:both", "another machine has the address"),
    ("mac-changed:holder", "the holder's MAC changes"),
    ("certificate-for-another-name:both", "the certificate is replaced by one for another name"),
    ("all-requests-fail:both", "the server responds with 500 to all requests"),
    ("connection-limit:both", "idle clients use up the holder's connections"),
];

const PAIRS: [(Software, Contender); 2] =
    [(Software::Cygnet, Contender::Cygnet), (Software::Keepalived, Contender::Keepalived)];

/// Measures all rows, `abreast` at once, and returns the section.
pub(super) fn section(abreast: usize, machine: &str) -> Result<String> {
    let trials: Vec<_> = ROWS.into_iter().flat_map(|row| PAIRS.map(|pair| (row, pair))).collect();
    let observations = in_parallel(&trials, abreast, |&((name, _), (software, _))| {
        let case = Table::built_in().case(name)?;
        let ending = if case.target == Target::Standby { Ending::Takeover } else { Ending::Nothing };
        let run = Run { case, software, ending, table: None, keep: None };
        run.observe().with_context(|| format!("{name} on {software:?}"))
    });
    let mut text = format!(
        "{TITLE}\n{METHOD}- Measured with: {machine}.\n\n\
         | fault | pair | clients | reported after | as | clients after a takeover |\n|---|---|---|---|---|---|\n"
    );
    for (((_, fault), (_, contender)), observation) in trials.into_iter().zip(observations) {
        writeln!(text, "| {fault} | {} | {} |", contender.name(), cells(&observation?).join(" | "))?;
    }
    Ok(text)
}

fn cells(observation: &Observation) -> [String; 4] {
    let conditions: Vec<_> = observation.conditions.iter().map(|kind| format!("`{kind}`")).collect();
    [
        observation.clients(),
        observation.seen_after.map_or("never".to_owned(), |time| format!("{} s", time.as_secs())),
        if conditions.is_empty() { "-".to_owned() } else { conditions.join(", ") },
        observation.takeover_works.map_or("-", |works| if works { "served" } else { "some fail" }).to_owned(),
    ]
}
