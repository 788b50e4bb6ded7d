//! Pen: one process, or two on one address, which is how it uses two cores.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::Setup;
use crate::process::{Running, find};
use crate::sandbox::{BACKLOG, FRONT};
use crate::workload::{Clients, Handshake, Protocol, Workload};

/// Connection slots in each process: two descriptors each, and some to spare. UDP: flows at a time, through which it
/// looks for each new one.
const fn connection_slots(workload: Workload) -> usize {
    match workload {
        Workload::UdpEcho => 2_000,
        Workload::UdpFlow => 500,
        _ => 9_900,
    }
}

/// Without client tracking (`-r`), which it would pay for at each connection, and as many accepted at once as come.
pub(super) fn start(setup: &Setup, log: &Path) -> Result<Running> {
    let pen = find("pen")?.display().to_string();
    let mut options: Vec<String> =
        ["-f", "-r", "-b", "1", "-t", "3", "-m", "64", "-u", "root"].map(str::to_owned).into();
    options.extend([
        "-x".to_owned(),
        connection_slots(setup.workload).to_string(),
        "-q".to_owned(),
        BACKLOG.to_string(),
    ]);
    match (setup.workload.protocol(), &setup.identity) {
        (Protocol::Tls(_), Some(identity)) => options.extend([
            "-E".to_owned(),
            identity.certificate_file.display().to_string(),
            "-K".to_owned(),
            identity.key_file.display().to_string(),
        ]),
        (Protocol::Udp, _) => options.push("-U".to_owned()),
        _ => {}
    }
    options.push(FRONT.to_owned());
    options.extend(setup.servers().iter().map(|server| (*server).to_owned()));
    if processes(setup) == 1 {
        return Running::start(Command::new(pen).args(options), log);
    }
    // The shell waits, so the processes stay its children and are counted with it.
    let script = r#""$@" & "$@" & wait"#;
    Running::start(Command::new("sh").args(["-c", script, "sh", &pen]).args(options), log)
}

/// The number of Pen processes. Two have different ticket keys, and cannot resume each other's sessions; and where
/// memory counts, one is cheaper.
fn processes(setup: &Setup) -> usize {
    match setup.workload.clients() {
        Clients::Handshakes(Handshake::Resumed12 | Handshake::Resumed13) | Clients::Waiting => 1,
        _ => setup.workers,
    }
}
