//! The nodes' reports on their way over the links.
//!
//! A report shares the faults of its link, but travels as a value beside the frames, with delays from a generator of its
//! own. So it costs no JSON, and a feature that reports more often leaves the rest of the run as it was.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use cygnet_daemon::types::report::NodeReport;
use cygnet_ha::consensus::limits::{PING_EVERY, TICK};

use crate::world::{Event, World};

/// The report that a process offers to its links.
pub struct Published {
    pub report: Arc<NodeReport>,
    /// By the machine's clock.
    pub made: Time,
}

/// A report in transit.
pub struct Flight {
    from: u64,
    to: u64,
    /// The connection that carries it.
    life: u64,
    sent: Time,
    report: Arc<NodeReport>,
    age: Duration,
}

/// The last report of a peer.
pub(crate) struct Received {
    pub(crate) report: Arc<NodeReport>,
    sent: Time,
    age_when_sent: Duration,
    /// By the receiver's clock.
    arrived: Time,
}

impl Received {
    /// As in production, the time in transit does not count.
    pub(crate) fn age(&self, local: Time) -> Duration {
        self.age_when_sent + local.since(self.arrived)
    }
}

impl World {
    /// A connection writes the newest report after its next frame, which is a ping at the latest.
    pub(crate) fn queue_report(&mut self, from: u64, to: u64) {
        let Some(link) = self.network.link(from, to).filter(|link| link.open && !link.has_report) else {
            return;
        };
        link.has_report = true;
        let life = link.life;
        let delay = Duration::from_millis(self.report_random.below(milliseconds(PING_EVERY)));
        self.after(delay, Event::SendReport { from, to, life });
    }

    pub(crate) fn send_report(&mut self, from: u64, to: u64, life: u64) {
        let (local, runs) = (self.local(from), self.node(from).runs());
        let Some(link) = self.network.link(from, to).filter(|link| link.open && link.life == life) else {
            return;
        };
        if !runs {
            return self.after(TICK, Event::SendReport { from, to, life });
        }
        link.has_report = false;
        let quality = link.quality;
        let Some(published) = self.node(from).daemon.as_ref().and_then(|daemon| daemon.published.as_ref())
        else {
            return;
        };
        let (report, age) = (Arc::clone(&published.report), local.since(published.made));
        if self.network.is_stream() || !self.report_random.per_mille(quality.lose) {
            let delay = quality.delay(&mut self.report_random);
            self.after(delay, Event::Report(Flight { from, to, life, sent: self.now, report, age }));
        }
    }

    /// Links that close in order first send the newest report.
    pub(crate) fn flush_reports(&mut self, from: u64) {
        let Some(published) = self.node(from).daemon.as_ref().and_then(|daemon| daemon.published.as_ref())
        else {
            return;
        };
        let (report, age) = (Arc::clone(&published.report), self.local(from).since(published.made));
        for to in 1..=self.plan.nodes {
            if let Some(life) = self.network.link(from, to).map(|link| link.life) {
                self.receive_report(Flight {
                    from,
                    to,
                    life,
                    sent: self.now,
                    report: Arc::clone(&report),
                    age,
                });
            }
        }
    }

    pub(crate) fn receive_report(&mut self, flight: Flight) {
        let Flight { from, to, life, sent, .. } = flight;
        let (local, is_paused) = (self.local(to), self.node(to).paused.is_some());
        let Some(link) = self.network.link(from, to).filter(|link| link.open && link.life == life) else {
            return;
        };
        if link.cut || is_paused {
            // TCP retransmits it, or it waits in the socket.
            return self.after(TICK, Event::Report(flight));
        }
        let Some(daemon) = &mut self.machine(to).daemon else { return };
        if daemon.received.get(&from).is_none_or(|last| last.sent <= sent) {
            let received =
                Received { report: flight.report, sent, age_when_sent: flight.age, arrived: local };
            daemon.received.insert(from, received);
        }
    }
}
