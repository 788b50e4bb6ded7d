//! Schedules the rotation of session ticket keys. This module sees them only encrypted.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::secrets::TICKET_KEY_LIFE;
use cygnet_base::time::Time;

use super::{LogStore, Node};
use crate::consensus::core::Core;
use crate::consensus::limits::MAINTENANCE_INTERVAL;
use crate::consensus::rotation::{Rotation, Step, Times};
use crate::state::{AnnounceTicketKey, Kind, UseTicketKey};

/// The state of the rotation on this node.
pub(super) struct Tickets {
    pub(super) rotation: Rotation,
    /// Minimum interval between two proposals.
    settled: Duration,
    not_before: Time,
    /// The last key that was reported as overdue.
    reported_late: u64,
}

impl Tickets {
    pub(super) fn new(times: Times) -> Self {
        let settled = Duration::from_millis(times.settled);
        Self { rotation: Rotation::with(times), settled, not_before: Time::ZERO, reported_late: 0 }
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Starts the step of the rotation that is due, if this node can.
    pub(super) fn rotate_tickets_if_due(&mut self, now: Time) {
        if now < self.tickets.not_before || !self.context.wants_tickets {
            return;
        }
        self.tickets.not_before = now + MAINTENANCE_INTERVAL;
        self.report_late(now);
        let leads = self.core.as_ref().is_some_and(Core::is_leader);
        let extra_delay = if leads { Duration::ZERO } else { self.settings.follower_delay };
        if self.leader.is_none() {
            return;
        }
        match self.tickets.rotation.due(now.ms(), u64::try_from(extra_delay.as_millis()).unwrap_or(u64::MAX))
        {
            None => {}
            Some(Step::Announce { after }) => self.out.generate_key_after = Some(after),
            Some(Step::Use { number }) => {
                let unix_ms = self.context.unix_ms;
                self.propose_key(Kind::UseTicketKey(UseTicketKey { number, unix_ms }), now);
            }
        }
    }

    /// Proposes a newly generated ticket key to the log.
    pub(super) fn announce_ticket_key(&mut self, after: u64, encrypted: Vec<u8>, now: Time) {
        let unix_ms = self.context.unix_ms;
        let announce = AnnounceTicketKey { after, unix_ms, encrypted, hurry: false, author: String::new() };
        self.propose_key(Kind::AnnounceTicketKey(announce), now);
    }

    fn propose_key(&mut self, kind: Kind, now: Time) {
        let (sequence, command) = self.command(kind);
        self.submit(sequence, command.encode(), false);
        // A lost or refused proposal is due again after the pause.
        self.tickets.not_before = now + self.tickets.settled;
    }

    fn report_late(&mut self, now: Time) {
        let rotation = &self.tickets.rotation;
        let Some((number, age_ms)) = rotation.current(now.ms()) else { return };
        if !rotation.is_late(now.ms()) || self.tickets.reported_late == number {
            return;
        }
        self.tickets.reported_late = number;
        let hours = TICKET_KEY_LIFE.as_secs() / 3600;
        let what = format!(
            "session tickets are still sealed with key {number}, {} min old; a key should live {hours} h",
            age_ms / 60_000
        );
        let why = "there is no quorum; the key is replaced when the quorum returns";
        self.emit_event(Severity::Warning, what, why);
    }
}
