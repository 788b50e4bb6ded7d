//! Writes the findings of a replay, as text or as one JSON object per line.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::shown;
use cygnet_config::model::Vip;
use cygnet_config::protocol_word;
use cygnet_ha::vip::watch::{Counters, RouterView};
use serde::Serialize;

use super::NANOS_PER_MS;
use super::timeline::{Finding, Replay};
use crate::output::{Cell, ColumnSpec, Screen, Table, all_or_dash, moment, or_dash, printable, rivals};

/// Width of the subject column. A longer subject only shifts its own line.
const SUBJECT_WIDTH: usize = 12;

/// One finding as JSON.
#[derive(Serialize)]
struct FindingLine<'l> {
    packet: Option<u64>,
    time_ms: u64,
    unix_ms: u64,
    severity: Severity,
    vip: Option<&'l str>,
    name: &'static str,
    what: String,
    /// The holder of the address after the finding.
    holder: Option<IpAddr>,
    rivals: &'l [IpAddr],
}

/// The final state of one virtual address, as JSON.
#[derive(Serialize)]
struct VipLine<'l> {
    vip: &'l str,
    /// The first address of the virtual router.
    address: Option<IpAddr>,
    addresses: &'l [IpAddr],
    protocol: &'static str,
    id: u8,
    holder: Option<IpAddr>,
    holder_priority: Option<u8>,
    since_ms: Option<u64>,
    heard_ms: Option<u64>,
    rivals: &'l [IpAddr],
    valid: u64,
    discarded: &'l Counters,
}

/// The totals of the capture, as JSON.
#[derive(Serialize)]
struct CaptureLine<'l> {
    complete: bool,
    packets: u64,
    duration_ms: u64,
    advertisements: u64,
    valid: u64,
    cut: u64,
    discarded: &'l Counters,
    /// ARP and neighbour advertisements among the discarded packets; the others are advertisements.
    neighbours_discarded: u64,
    reports_suppressed: u64,
}

pub(super) struct Printer<'p, 's> {
    pub(super) screen: &'p mut Screen<'s>,
    pub(super) vips: &'p [Vip],
}

impl Printer<'_, '_> {
    pub(super) fn head(&mut self, name: &str, replay: &Replay) -> io::Result<()> {
        if self.screen.is_json() {
            return Ok(());
        }
        let begin = moment(replay.unix_ms(Time::ZERO));
        self.screen.line(&format!("{name} begins at {begin}; times in seconds since then"))
    }

    pub(super) fn finding(&mut self, finding: &Finding, replay: &Replay) -> io::Result<()> {
        let Finding { packet, at, what, holder, rivals } = finding;
        let vip = what.router().and_then(|router| self.vips.get(router)).map(|vip| vip.name.as_str());
        let severity = what.severity();
        if self.screen.is_json() {
            let (kind, name) = what.name();
            let body = FindingLine {
                packet: *packet,
                time_ms: at.0 / NANOS_PER_MS,
                unix_ms: replay.unix_ms(*at),
                severity,
                vip,
                name,
                what: what.text(),
                holder: *holder,
                rivals,
            };
            return self.screen.object(kind, &body);
        }
        let word = self.screen.severity(severity);
        let packet = packet.map_or_else(|| "timer".to_owned(), |packet| packet.to_string());
        let subject = printable(&vip.map_or_else(|| "segment".to_owned(), |name| format!("vip {name}")));
        let (time, text) = (format_seconds(*at), printable(&what.text()));
        writeln!(self.screen.out, "{packet:>7}  {time:>10}  {word}  {subject:SUBJECT_WIDTH$}  {text}")
    }

    pub(super) fn summary(&mut self, replay: &Replay, complete: bool) -> io::Result<()> {
        let views: Vec<(&Vip, &RouterView)> = self
            .vips
            .iter()
            .enumerate()
            .filter_map(|(at, vip)| replay.watcher.get(at).map(|view| (vip, view)))
            .collect();
        if self.screen.is_json() {
            return self.summary_json(replay, complete, &views);
        }
        let columns: [ColumnSpec<'_, (&Vip, &RouterView)>; 11] = [
            ("VIP", &|(vip, _)| Cell::from(&vip.name)),
            ("ADDRESS", &|(vip, _)| Cell::from(shown(&vip.addresses))),
            ("PROTOCOL", &|(vip, _)| Cell::from(protocol_word(vip.protocol))),
            (">ID", &|(vip, _)| Cell::from(vip.id)),
            ("HOLDER", &|(_, view)| Cell::from(or_dash(view.holder.map(|holder| holder.source)))),
            (">PRIORITY", &|(_, view)| Cell::from(or_dash(view.holder.map(|holder| holder.priority)))),
            (">SINCE", &|(_, view)| {
                Cell::from(or_dash(view.holder.map(|holder| format_seconds(holder.since))))
            }),
            (">HEARD", &|(_, view)| {
                Cell::from(or_dash(view.holder.map(|holder| format_seconds(holder.heard))))
            }),
            ("RIVALS", &|(_, view)| rivals(&view.rivals)),
            (">VALID", &|(_, view)| Cell::from(view.valid)),
            ("DISCARDED", &|(_, view)| Cell::from(format_counts(&view.discarded))),
        ];
        writeln!(self.screen.out)?;
        self.screen.table(&Table::of(&views, &columns))?;
        writeln!(self.screen.out)?;
        self.print_totals(replay)
    }

    fn print_totals(&mut self, replay: &Replay) -> io::Result<()> {
        let discarded = replay.watcher.discarded();
        self.screen.line(&format!(
            "packets {} in {} s, advertisements {}, valid {}, discarded {}",
            replay.packets,
            format_seconds(replay.now),
            replay.advertisements,
            replay.valid,
            discarded.values().sum::<u64>() - replay.neighbours_discarded,
        ))?;
        if !discarded.is_empty() {
            self.screen.line(&format!("discarded in all: {}", format_counts(discarded)))?;
        }
        if replay.cut > 0 {
            self.screen.line(&format!("left out because the recorder has cut them: {}", replay.cut))?;
        }
        match replay.suppressed() {
            0 => Ok(()),
            count => self.screen.line(&format!("repeated reports not shown: {count}")),
        }
    }

    fn summary_json(
        &mut self,
        replay: &Replay,
        complete: bool,
        views: &[(&Vip, &RouterView)],
    ) -> io::Result<()> {
        for (vip, view) in views {
            let body = VipLine {
                vip: &vip.name,
                address: vip.addresses.first().copied(),
                addresses: &vip.addresses,
                protocol: protocol_word(vip.protocol),
                id: vip.id,
                holder: view.holder.map(|holder| holder.source),
                holder_priority: view.holder.map(|holder| holder.priority),
                since_ms: view.holder.map(|holder| holder.since.0 / NANOS_PER_MS),
                heard_ms: view.holder.map(|holder| holder.heard.0 / NANOS_PER_MS),
                rivals: &view.rivals,
                valid: view.valid,
                discarded: &view.discarded,
            };
            self.screen.object("vip", &body)?;
        }
        let body = CaptureLine {
            complete,
            packets: replay.packets,
            duration_ms: replay.now.0 / NANOS_PER_MS,
            advertisements: replay.advertisements,
            valid: replay.valid,
            cut: replay.cut,
            discarded: replay.watcher.discarded(),
            neighbours_discarded: replay.neighbours_discarded,
            reports_suppressed: replay.suppressed(),
        };
        self.screen.object("capture", &body)
    }
}

/// Seconds since the first packet, with milliseconds.
fn format_seconds(at: Time) -> String {
    let ms = at.0 / NANOS_PER_MS;
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

fn format_counts(counters: &BTreeMap<&'static str, u64>) -> String {
    all_or_dash(counters.iter().map(|(reason, count)| format!("{reason}={count}")))
}
