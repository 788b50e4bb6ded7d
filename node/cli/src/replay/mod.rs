//! `cygnet vip replay`: runs the watcher over a recorded capture, by the capture's own clock.
//!
//! [`capture`] splits the file into records, so that a capture of any size takes the same memory. [`timeline`]
//! is pure: records in, findings out. [`mod@print`] writes the findings.

mod capture;
mod print;
mod timeline;

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use cygnet_config::model::Vip;
use cygnet_config::{FileKind, auth_settings, file_kind, parse_cluster};
use cygnet_ha::vip::watch::WatchSettings;

use capture::{Broken, explain, records};
use print::Printer;
use timeline::Replay;

use super::Session;
use super::config::read;
use super::exit::{CommandResult, Exit, Stop};
use super::output::Screen;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

const NANOS_PER_MS: u64 = 1_000_000;

/// `cygnet vip replay`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: tcpdump -i eth0 -w night.pcap 'ip proto 112 or ip6 proto 112 or arp or icmp6'\n         \
                        cygnet vip replay night.pcap --config cluster.toml\n\n\
                        With -o json, each finding is one line of JSON; lines of kind `vip` and one of kind \
                        `capture` at the end say how it ended.\n\n\
                        Signatures are checked ([vip.auth]) if all keys of a virtual address can be read here.\n\n\
                        Advertisements of virtual routers that the file does not name are reported as rarely as \
                        a node reports them; every other discarded packet has its line."
)]
pub(super) struct ReplayArgs {
    /// The capture: pcap or pcapng, Ethernet
    #[arg(value_name = "CAPTURE")]
    capture: PathBuf,
    /// The cluster's file; its virtual addresses are watched, whatever their mode
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// An address of the watching node: an advertisement from it is a forgery. May be repeated. Leave it out when the
    /// capture was recorded on that node and so has what the node itself sent
    #[arg(long, value_name = "ADDRESS")]
    own: Vec<IpAddr>,
}

pub(super) fn run(args: &ReplayArgs, session: &mut Session<'_>) -> CommandResult {
    let screen = &mut session.screen;
    match replay(args, screen) {
        // With JSON, every line is an object, including errors.
        Err(Stop::Failed(error)) if screen.is_json() => {
            screen.object("error", &error)?;
            Ok(error.code.into())
        }
        outcome => outcome,
    }
}

fn replay(args: &ReplayArgs, screen: &mut Screen<'_>) -> CommandResult {
    let vips = read_vips(&args.config)?;
    let name = args.capture.display().to_string();
    let unreadable =
        |error| ApiError::new(ErrorCode::Error, format!("cannot read {name}: {error}"), String::new());
    let mut file = File::open(&args.capture).map_err(unreadable)?;
    let mut replay = Replay::new(args.own.clone(), vips.iter().map(watch_settings).collect());
    let mut printer = Printer { screen, vips: &vips };
    let read = records(&mut file, |record| {
        let first = replay.packets == 0;
        let findings = replay.record(record);
        if first {
            printer.head(&name, &replay)?;
        }
        findings.iter().try_for_each(|finding| printer.finding(finding, &replay))
    });
    let broken = match read {
        Ok(()) => None,
        Err(Broken::Output(error)) => return Err(error.into()),
        Err(Broken::Input(error)) => Some(unreadable(error)),
        Err(Broken::Format(error)) => Some(explain(&name, error)),
    };
    // Everything before the damage is valid, and gets its summary.
    if replay.packets > 0 || broken.is_none() {
        printer.summary(&replay, broken.is_none())?;
    }
    broken.map_or(Ok(Exit::Ok), |error| Err(error.into()))
}

/// The virtual addresses in a cluster file.
fn read_vips(path: &Path) -> Result<Vec<Vip>, ApiError> {
    let read = read(path)?;
    if file_kind(&read.text) == FileKind::Node {
        let what = format!("{} is a node's file, and has no virtual addresses", read.file);
        return Err(ApiError::new(ErrorCode::Error, what, "name the cluster's file (`cygnet config show`)"));
    }
    parse_cluster(&read.text, &read.file).map(|cluster| cluster.vips).map_err(ApiError::invalid)
}

fn watch_settings(vip: &Vip) -> WatchSettings {
    WatchSettings {
        protocol: vip.protocol,
        id: vip.id,
        addresses: vip.addresses.clone(),
        interval: vip.interval,
        password: vip.password.clone(),
        // On a machine without the key files, signatures cannot be checked.
        auth: vip
            .auth
            .as_ref()
            .and_then(|auth| auth_settings(auth, &cygnet_daemon::base::secrets::keys::read).ok()),
        peers: vip.peers.clone(),
        min_ttl: vip.min_ttl,
    }
}
