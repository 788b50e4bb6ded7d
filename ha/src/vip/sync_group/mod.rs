//! Virtual routers of one node that move together (keepalived's `vrrp_sync_group`); pure. Roles go in, steps come out.
//!
//! ```text
//!            one cannot take part: all are barred
//!          +--------------------------------------+
//!          v                                      |
//!   +------------+      all can            +------+-------+
//!   |  all Down  |------------------------>| all Standby  |<------------------+
//!   +------------+                         +------+-------+                   |
//!          ^                 each would take over |                           | one gave way, or did not come along:
//!          |                                      v                           | the others step down
//!          |                 add addresses, one member after the other -------+
//!          |                                      | all are there             |
//!          |                                      v                           |
//!          |   one cannot take part        +--------------+                   |
//!          +-------------------------------|  all Active  |-------------------+
//!                                          +--------------+
//! ```
//!
//! Three rules prevent oscillation. A member takes over only when each of the others would, or has: as in keepalived,
//! Standby is better than half a group. No member claims its address before all have theirs, and one that failed to
//! add it last time goes first, so a node never takes an address that it cannot keep. And a member that gave way
//! because of the others takes over only with them.
//!
//! Roles differ only briefly: during a planned move, which goes router by router, and when a router is new in its
//! group. If they still differ after [`Group::split_timeout`], the Active members step down.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;

use super::holder::Holder;
use super::role::Role;

/// How long the members of a group may have different roles, beside [`SPLIT_TIMEOUT_INTERVALS`].
const SPLIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Twice the time after which a silent holder counts as gone (three intervals and a skew), in intervals.
const SPLIT_TIMEOUT_INTERVALS: u32 = 8;

/// An action for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// [`Holder::bar`].
    Bar(Option<String>),
    /// [`Holder::consent`].
    Consent,
    /// [`Holder::claim`].
    Claim,
    /// [`Holder::step_down`].
    StepDown(String),
    /// Report that the address has no holder, and why this node does not take it.
    Report(String),
}

/// The state of one group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The roles of the members at the last step.
    roles: BTreeMap<String, Role>,
    /// The member that gave way first since all had one role, and why.
    gave_way: Option<(String, String)>,
    /// Since when there are two roles.
    mixed: Option<Time>,
    /// Since when a member would take over and another would not.
    waits: Option<Time>,
    is_reported: bool,
    /// The time of the last step. Deadlines before it have fired, or are delayed by a move.
    last_step: Time,
}

impl Group {
    /// When [`Group::step`] wants to be called next, if nothing else happens.
    #[must_use]
    pub fn poll_timeout(&self, members: &[&Holder]) -> Option<Time> {
        let is_reported = self.waits.filter(|_| !self.is_reported);
        let due = self.mixed.into_iter().chain(is_reported).map(|since| since + Self::split_timeout(members));
        due.filter(|due| *due > self.last_step).min()
    }

    /// How long these members may have different roles.
    #[must_use]
    pub fn split_timeout(members: &[&Holder]) -> Duration {
        let longest = members.iter().map(|member| member.settings().interval).max();
        SPLIT_TIMEOUT + longest.unwrap_or_default() * SPLIT_TIMEOUT_INTERVALS
    }

    /// The next step, with the member that it is for; to be called again when it is done, until there is none. `moving`: some
    /// of the members are being moved to another node.
    pub fn step(
        &mut self,
        now: Time,
        name: &str,
        members: &[&Holder],
        moving: bool,
    ) -> Option<(usize, Step)> {
        self.update(now, members);
        if let Some(step) = bar(name, members) {
            return Some(step);
        }
        let is_active = |member: &&&Holder| member.role() == Role::Active;
        let is_standby = |member: &&&Holder| member.role() == Role::Standby;
        if members.iter().any(|member| member.role() == Role::Down) {
            // A barred member reports the reason; the others follow in this turn or the next.
            return None;
        }
        if members.iter().all(|member| is_active(&member)) {
            let claims = members.iter().position(|member| member.waits_to_claim());
            return claims.map(|which| (which, Step::Claim));
        }
        let behind = members.iter().find(|member| is_standby(member) && member.takeover_request().is_none());
        match (members.iter().position(|member| is_active(&member)), behind) {
            (_, None) if self.gave_way.is_none() || moving => consent(members),
            (Some(active), behind) => {
                let why = self.reason_to_step_down(now, members, behind, moving)?;
                Some((active, Step::StepDown(format!("its group {name} moves as one: {why}"))))
            }
            (None, None) => consent(members),
            (None, Some(behind)) => self.waits(now, name, members, behind),
        }
    }

    fn update(&mut self, now: Time, members: &[&Holder]) {
        self.last_step = now;
        for member in members {
            let before = self.roles.get(&member.settings().name);
            if before == Some(&Role::Active) && member.role() == Role::Standby {
                let gave_way = || (member.settings().name.clone(), member.reason().to_owned());
                self.gave_way.get_or_insert_with(gave_way);
            }
        }
        self.roles = members.iter().map(|member| (member.settings().name.clone(), member.role())).collect();
        let first = members.first().map(|member| member.role());
        if members.iter().all(|member| Some(member.role()) == first) {
            (self.gave_way, self.mixed) = (None, None);
        } else {
            self.mixed.get_or_insert(now);
        }
        if first != Some(Role::Standby)
            || self.mixed.is_some()
            || members.iter().all(|member| member.takeover_request().is_none())
        {
            (self.waits, self.is_reported) = (None, false);
        }
    }

    /// The reason why the Active members must step down now, if only some are Active.
    fn reason_to_step_down(
        &self,
        now: Time,
        members: &[&Holder],
        behind: Option<&&Holder>,
        moving: bool,
    ) -> Option<String> {
        if moving {
            return None;
        }
        if let Some((who, why)) = &self.gave_way {
            return Some(format!("{who}: {why}"));
        }
        let behind = behind?;
        let over = self.mixed.is_some_and(|since| now.since(since) >= Self::split_timeout(members));
        let late = over || members.iter().any(|member| member.waits_to_claim());
        late.then(|| format!("{} has not come along: {}", behind.settings().name, behind.reason()))
    }

    /// Handles a group in which only some members would take over. That is normal for a moment; if it lasts, the
    /// address has no holder.
    fn waits(
        &mut self,
        now: Time,
        name: &str,
        members: &[&Holder],
        behind: &Holder,
    ) -> Option<(usize, Step)> {
        let (which, reason) = members
            .iter()
            .enumerate()
            .find_map(|(which, member)| Some((which, member.takeover_request()?)))?;
        let since = *self.waits.get_or_insert(now);
        if self.is_reported || now.since(since) < Self::split_timeout(members) {
            return None;
        }
        self.is_reported = true;
        let other = &behind.settings().name;
        Some((
            which,
            Step::Report(format!(
                "{reason}; but its group {name} moves as one, and {other} follows another router"
            )),
        ))
    }
}

/// Bars each member with the reason of the first other member that cannot take part.
fn bar(name: &str, members: &[&Holder]) -> Option<(usize, Step)> {
    let obstacles: Vec<Option<String>> = members.iter().map(|member| member.obstacle()).collect();
    members.iter().enumerate().find_map(|(which, member)| {
        let others = members.iter().zip(&obstacles).enumerate().filter(|(other, _)| *other != which);
        let why = others.filter_map(|(_, (other, why))| Some((&other.settings().name, why.as_ref()?))).next();
        let why = why.map(|(other, why)| format!("its group {name} moves as one: {other}: {why}"));
        (member.barred() != why.as_deref()).then_some((which, Step::Bar(why)))
    })
}

/// The next that takes over: one whose addresses could not be added the last time comes first.
fn consent(members: &[&Holder]) -> Option<(usize, Step)> {
    let requests = || members.iter().enumerate().filter(|(_, member)| member.takeover_request().is_some());
    let next = requests().find(|(_, member)| member.has_failed_to_add()).or_else(|| requests().next());
    next.map(|(which, _)| (which, Step::Consent))
}

#[cfg(test)]
mod tests;
