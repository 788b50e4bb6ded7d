//! Epoch changes: this node starts one as the only voter, or follows the survivor that did.

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::{DiscardedConfig, LogStore, Node, Notification, SUBJECT};
use crate::consensus::core::{Core, CoreError, Discarded};
use crate::consensus::handle::{Committed, ProposeError};
use crate::consensus::store::Epoch;
use crate::state::Version;

impl<S: LogStore, R> Node<S, R> {
    /// Makes this node the only voter.
    pub(super) fn recover(&mut self, reply: R, now: Time) -> Result<(), CoreError> {
        let Some(core) = self.core.take() else {
            let reason = self.stopped.clone().unwrap_or_default();
            self.reply(reply, Err(ProposeError::Stopped(reason)));
            return Ok(());
        };
        // An error consumes the core, and traffic continues with its state.
        self.last_state = Some(core.state().clone());
        let recovered = core.recover(self.settings.listed.clone()).and_then(|mut core| {
            core.advance()?;
            Ok(core)
        });
        let core = match recovered {
            Ok(core) => core,
            Err(error) => {
                self.reply(reply, Err(ProposeError::Stopped(error.to_string())));
                return Err(error);
            }
        };
        let (epoch, version, index) = (core.epoch(), core.state().version(), core.state().index());
        self.enter_epoch(core, now);
        self.out.restored = true;
        self.follow_state(false, now);
        let what = format!("this node is the only voter now, in epoch {}", epoch.number);
        let why = "`cygnet cluster recover`; the other nodes follow when they come back";
        self.emit_event(Severity::Warning, what, why);
        self.follow_members()?;
        self.reply(reply, Ok(Committed { version, index }));
        Ok(())
    }

    /// Follows the survivor of another epoch.
    pub(super) fn adopt(&mut self, from: u64, epoch: Epoch, now: Time) -> Result<(), CoreError> {
        let Some(core) = self.core.take_if(|core| core.epoch().number < epoch.number) else { return Ok(()) };
        self.last_state = Some(core.state().clone());
        let (core, discarded) = core.adopt(epoch)?;
        self.enter_epoch(core, now);
        self.report_discarded(from, epoch, discarded);
        Ok(())
    }

    fn enter_epoch(&mut self, core: Core<S>, now: Time) {
        self.out.epoch = Some(core.epoch());
        (self.core, self.last_state) = (Some(core), None);
        self.leader = None;
        self.reporter.reset_log();
        self.refuse_changes("the cluster was recovered meanwhile; try again");
        self.records.requeue_if_lost(now, |_| true);
    }

    fn report_discarded(&mut self, from: u64, epoch: Epoch, discarded: Discarded) {
        let Discarded { entries, mut configurations, changes } = discarded;
        let (number, name) = (epoch.number, self.name_of(from));
        let what = format!("the cluster was recovered without this node (epoch {number}); it follows {name}");
        let count = configurations.len();
        let mut why = format!("discarded {entries} entries: {count} configurations, {changes} other changes");
        let last = configurations.pop();
        if let Some(put) = &last {
            why.push_str(&format!("; the last configuration was by {} ({})", put.author, put.comment));
        }
        self.discarded = last.map(|put| put.text);
        let given_up = self.discarded.clone().map(|text| DiscardedConfig { text, kept_in: ", kept in " });
        let (severity, subject) = (Severity::Warning, SUBJECT);
        self.out.events.push(Notification { severity, subject, what, why, given_up });
    }

    /// Reports if `had`, the configuration that ran here, is not part of the state that has replaced this node's.
    pub(super) fn report_lost_configuration(&mut self, had: Option<Version>) {
        let (Some(had), Some(core)) = (had, &self.core) else { return };
        let now = core.state().configuration();
        let is_there = now.get(had.version).map_or(now.version() > had.version, |theirs| *theirs == had);
        // Following a recovered node has reported it already.
        if is_there || self.discarded.as_deref() == Some(&*had.text) {
            return;
        }
        let Version { version, text, author, comment, .. } = had;
        let what = format!(
            "v{version} of the configuration that ran here is not part of what the cluster agreed on"
        );
        let given_up = Some(DiscardedConfig { text: text.to_string(), kept_in: "; it is kept in " });
        let (severity, subject, why) = (Severity::Alert, SUBJECT, format!("by {author} ({comment})"));
        self.out.events.push(Notification { severity, subject, what, why, given_up });
    }
}
