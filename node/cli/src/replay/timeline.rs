//! Runs the watcher by the clock of a capture. Pure: records in, findings out.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_ha::vip::watch::{Anomaly, Reason, WatchEvent, WatchSettings, Watcher};
use cygnet_netlink::wire::filter::{FrameKind, classify};
use cygnet_netlink::wire::pcap;

use super::NANOS_PER_MS;

/// A clock that goes back by at least this much was set. Smaller steps mean that packets were written out of
/// order.
const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// An event at one moment of the capture.
pub(super) struct Finding {
    /// The number of the packet that caused it, from 1; `None` if a timer did.
    pub(super) packet: Option<u64>,
    /// Time since the first packet.
    pub(super) at: Time,
    pub(super) what: FindingKind,
    /// The holder of the address and the rivals after the event.
    pub(super) holder: Option<IpAddr>,
    pub(super) rivals: Vec<IpAddr>,
}

pub(super) enum FindingKind {
    Event(WatchEvent),
    Discard {
        router: Option<usize>,
        source: Option<IpAddr>,
        reason: Reason,
    },
    /// The recorder truncated an advertisement.
    Cut,
    /// The clock of the capture was set back.
    ClockSet(Duration),
}

/// Runs the watcher by the clock of a capture.
pub(super) struct Replay {
    pub(super) watcher: Watcher,
    addresses: Vec<IpAddr>,
    /// Time zero by the capture's clock, nanoseconds since 1970. Changes when the clock is set back.
    pub(super) origin: i128,
    pub(super) now: Time,
    pub(super) packets: u64,
    pub(super) advertisements: u64,
    pub(super) cut: u64,
    pub(super) valid: u64,
    /// ARP and neighbour advertisements among the discarded packets.
    pub(super) neighbours_discarded: u64,
    /// Discarded packets for which the watcher has suppressed its report.
    pub(super) discards_unreported: u64,
}

impl Replay {
    pub(super) fn new(own: Vec<IpAddr>, routers: Vec<WatchSettings>) -> Self {
        let addresses = routers.iter().flat_map(|router| router.addresses.iter().copied()).collect();
        let watcher = Watcher::new(own, routers);
        Self {
            watcher,
            addresses,
            origin: 0,
            now: Time::ZERO,
            packets: 0,
            advertisements: 0,
            cut: 0,
            valid: 0,
            neighbours_discarded: 0,
            discards_unreported: 0,
        }
    }

    /// Processes the next record, after the timers that expire before it. Returns the findings.
    pub(super) fn record(&mut self, record: &pcap::Record<'_>) -> Vec<Finding> {
        let mut findings = Vec::new();
        self.packets += 1;
        if let Some(back) = self.advance(record.time_ns) {
            self.find(None, self.now, FindingKind::ClockSet(back), &mut findings);
        }
        self.run_timers(&mut findings);
        let Some((kind, mac, bytes)) = classify(record.bytes, &self.addresses) else { return findings };
        let is_advertisement = matches!(kind, FrameKind::Advertisement);
        let is_cut = record.bytes.len() < record.original_length as usize;
        self.advertisements += u64::from(is_advertisement);
        let packet = Some(self.packets);
        if is_cut && !is_advertisement {
            return findings;
        }
        if is_cut {
            self.cut += 1;
            // One report is enough, because the recorder's setting is the same for all packets.
            if self.cut == 1 {
                self.find(packet, self.now, FindingKind::Cut, &mut findings);
            }
            return findings;
        }
        self.watcher.clock(self.now, Duration::from_nanos(record.time_ns));
        let heard = self.watcher.packet(self.now, mac, bytes);
        self.valid += u64::from(heard.valid.is_some());
        self.neighbours_discarded += u64::from(heard.discarded.is_some() && !is_advertisement);
        if let Some(reason) = heard.discarded.filter(|reason| *reason != Reason::UnknownId) {
            self.discards_unreported += 1;
            let what = FindingKind::Discard { router: heard.about, source: heard.source, reason };
            self.find(packet, self.now, what, &mut findings);
        }
        for event in heard.events {
            // Each discarded packet has its own finding, while the watcher limits its reports.
            let reported =
                |anomaly: &Anomaly| matches!(anomaly, Anomaly::Discarded(_) | Anomaly::OtherAddresses { .. });
            if matches!(&event, WatchEvent::Anomaly { anomaly, .. } if reported(anomaly)) {
                self.discards_unreported = self.discards_unreported.saturating_sub(1);
            } else {
                self.find(packet, self.now, FindingKind::Event(event), &mut findings);
            }
        }
        findings
    }

    /// Sets the time to that of a record. Returns by how much the clock was set back, if it was.
    fn advance(&mut self, time_ns: u64) -> Option<Duration> {
        let time = i128::from(time_ns);
        if self.packets == 1 {
            self.origin = time;
        }
        let elapsed = time - self.origin;
        let back = i128::from(self.now.0) - elapsed;
        if back >= CLOCK_STEP_MIN.as_nanos() as i128 {
            self.origin = time - i128::from(self.now.0);
            return Some(Duration::from_nanos(u64::try_from(back).unwrap_or(u64::MAX)));
        }
        self.now = self.now.max(Time(u64::try_from(elapsed.max(0)).unwrap_or(u64::MAX)));
        None
    }

    /// Runs the timers that expire until now, each at its own time.
    fn run_timers(&mut self, findings: &mut Vec<Finding>) {
        while let Some(due) = self.watcher.poll_timeout().filter(|due| *due <= self.now) {
            for event in self.watcher.timeout(due) {
                self.find(None, due, FindingKind::Event(event), findings);
            }
            if self.watcher.poll_timeout() == Some(due) {
                break;
            }
        }
    }

    fn find(&self, packet: Option<u64>, at: Time, what: FindingKind, findings: &mut Vec<Finding>) {
        let view = what.router().and_then(|router| self.watcher.get(router));
        let holder = view.and_then(|view| view.holder).map(|holder| holder.source);
        let rivals = view.map_or_else(Vec::new, |view| view.rivals.clone());
        findings.push(Finding { packet, at, what, holder, rivals });
    }

    pub(super) fn unix_ms(&self, at: Time) -> u64 {
        u64::try_from((self.origin + i128::from(at.0)) / i128::from(NANOS_PER_MS)).unwrap_or(0)
    }

    /// Reports that the watcher suppressed, because they were repetitions or too frequent.
    pub(super) fn suppressed(&self) -> u64 {
        self.watcher.suppressed().saturating_sub(self.discards_unreported)
    }
}

impl FindingKind {
    pub(super) fn router(&self) -> Option<usize> {
        match self {
            Self::Event(event) => event.router(),
            Self::Discard { router, .. } => *router,
            Self::Cut | Self::ClockSet(_) => None,
        }
    }

    pub(super) fn severity(&self) -> Severity {
        match self {
            Self::Event(event) => event.severity(),
            Self::Discard { router, source, reason } => {
                let anomaly = Anomaly::Discarded(*reason);
                WatchEvent::Anomaly { router: *router, source: *source, anomaly, suppressed: 0 }.severity()
            }
            Self::Cut | Self::ClockSet(_) => Severity::Warning,
        }
    }

    /// The type of the output line, and a short, stable name for the finding.
    pub(super) fn name(&self) -> (&'static str, &'static str) {
        match self {
            Self::Discard { reason, .. } => ("discard", reason.name()),
            Self::Cut => ("recording", "cut"),
            Self::ClockSet(_) => ("recording", "clock-set"),
            Self::Event(event) => ("event", event.name()),
        }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Event(event) => event.to_string(),
            Self::Discard { source, reason, .. } => {
                let from = source.map_or_else(String::new, |source| format!(", from {source}"));
                format!("discarded ({}): {reason}{from}", reason.name())
            }
            Self::Cut => {
                "the recorder kept only a part of the advertisements: these are left out (`tcpdump -s 0` keeps all)"
                    .to_owned()
            }
            Self::ClockSet(back) => {
                format!("the clock of the capture was set back by {} s; times go on as if not", back.as_secs())
            }
        }
    }
}
