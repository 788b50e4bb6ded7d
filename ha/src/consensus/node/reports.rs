//! A node's reports on consensus: events, and its view for the status.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::{LogStore, Node, Notification, SUBJECT};
use crate::consensus::core::Core;
use crate::consensus::limits::{LEADERLESS_REPORT_DELAY, SLOW_REPORT_INTERVAL, SLOW_TURN};
use crate::consensus::rotation::SETTLED;
use crate::consensus::status::{CoreView, Unusable};
use crate::state::{EntryEffect, State};

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn emit_event(&mut self, severity: Severity, what: impl Into<String>, why: impl Into<String>) {
        self.emit_event_about(SUBJECT, severity, what, why);
    }

    fn emit_event_about(
        &mut self,
        subject: &'static str,
        severity: Severity,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.out.events.push(Notification {
            severity,
            subject,
            what: what.into(),
            why: why.into(),
            given_up: None,
        });
    }

    pub(super) fn name_of(&self, id: u64) -> String {
        let own = || self.settings.listed.iter().find(|member| member.id == id).map(|own| own.name.clone());
        let peer = self.context.peers.get(&id).map(|peer| peer.name.clone());
        peer.or_else(own).unwrap_or_else(|| format!("node {id}"))
    }

    /// Reports a slow turn with a remedy. The thread has waited for the disk or for a processor.
    pub(super) fn report_slow_turn(&mut self, took: Duration, now: Time) {
        if took < SLOW_TURN || self.slow_reported.is_some_and(|told| now.since(told) < SLOW_REPORT_INTERVAL) {
            return;
        }
        self.slow_reported = Some(now);
        let what = format!("the raft thread needed {} ms for one turn", took.as_millis());
        let why = format!(
            "changes are late or time out, traffic and virtual addresses do not wait; check the CPU load, and the disk under {}",
            self.settings.directory
        );
        self.emit_event(Severity::Warning, what, why);
    }

    pub(super) fn report_leaderless(&mut self, now: Time) {
        if self.leaderless.take_if(|since| now.since(*since) >= LEADERLESS_REPORT_DELAY).is_some() {
            let (reachable, needed) = self.quorum();
            let why = format!("{reachable} of {needed} needed nodes can be reached");
            // Missing nodes have the condition `node-lost`.
            let severity = if reachable < needed { Severity::Info } else { Severity::Warning };
            self.emit_event(severity, "the cluster has no leader: changes cannot be made", why);
        }
    }

    /// Reports the outcomes that matter to operators: the end of a trial, and requested keys.
    pub(super) fn report_outcome(&mut self, outcome: &EntryEffect) {
        let (subject, severity, what, why) = match outcome {
            EntryEffect::Confirmed { version, author } => {
                let what = format!("configuration v{version} was confirmed");
                ("config", Severity::Info, what, format!("by {author}"))
            }
            EntryEffect::Returned { version, back_to, unasked } => {
                let (severity, how, why) = match unasked {
                    true => (
                        Severity::Warning,
                        "was not confirmed in time",
                        "`cygnet config confirm` was not run",
                    ),
                    false => (Severity::Info, "was rolled back", "see `cygnet config history`"),
                };
                let trial = version.saturating_sub(1);
                let what = format!("configuration v{trial} {how}; v{back_to} is back, as v{version}");
                ("config", severity, what, why.to_owned())
            }
            EntryEffect::TicketKeyAnnounced { number, author, .. } if !author.is_empty() => {
                let seconds = SETTLED.as_secs();
                let what = format!("ticket key {number} will encrypt session tickets in {seconds} s");
                (SUBJECT, Severity::Info, what, format!("by {author}"))
            }
            // Scheduled rotations are not reported.
            EntryEffect::TicketKeyUsed { number: 1, .. } => {
                let what = "the nodes share the keys of session tickets".to_owned();
                let why = "a TLS session can be resumed on any node".to_owned();
                (SUBJECT, Severity::Info, what, why)
            }
            _ => return,
        };
        self.emit_event_about(subject, severity, what, why);
    }

    /// The replicated state, also after an error.
    pub fn state(&self) -> Option<&State> {
        self.core.as_ref().map(Core::state).or(self.last_state.as_ref())
    }

    /// The numbers of pending changes and client records.
    pub fn waiting(&self) -> (usize, u64) {
        (self.changes.len(), self.records.figures().waiting)
    }

    /// This node's view for the status.
    pub fn view(&mut self, now: Time) -> Arc<CoreView> {
        if let Some(core) = &self.core {
            let state = core.state();
            let matched = |id: &u64| Some((*id, core.matched(*id)?));
            let unusable = self.problems.unusable(now).into_iter();
            let unusable = unusable.map(|(node, reason, times)| Unusable {
                node,
                name: self.name_of(node),
                reason,
                times,
            });
            self.view = Arc::new(CoreView {
                soft: self.records.figures(),
                role: core.role(),
                term: core.term(),
                leader: core.leader(),
                commit: core.commit(),
                applied: state.index(),
                version: state.version(),
                countdown: self.countdown.clone(),
                rotation: self.tickets.rotation.clone(),
                clients: state.clients().len(),
                rejected: self.problems.rejected,
                voters: core.voters().to_vec(),
                matched: core.voters().iter().chain(core.learners()).filter_map(matched).collect(),
                stopped: None,
                is_suspended: false,
                fetching: core.is_waiting() || core.is_incomplete(),
                removed: self.is_removed(),
                last: core.last(),
                contradictions: core.contradictions().iter().map(|found| self.named(found)).collect(),
                unusable: unusable.collect(),
            });
        }
        Arc::clone(&self.view)
    }
}
