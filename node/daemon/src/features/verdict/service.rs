//! Applies the rule to a service and to each of its servers, which share its regulars. Pure.

use std::collections::BTreeMap;

use cygnet_base::time::Time;
use cygnet_traffic::outcome::ClientResult;
use cygnet_traffic::plan::{Sample, client_id};
use serde::{Deserialize, Serialize};

use super::judge::Judge;
use super::regulars::Regulars;
use crate::types::verdict::Level;

/// Maximum number of servers whose alarms an upgrade passes on. Its message has a limit.
const HANDED_SERVERS_MAX: usize = 3;

/// Whether this node's votes may raise an alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Duty {
    #[default]
    Serving,
    /// Another node has the service's addresses. An alarm still lasts its minute, in which that node can continue it.
    Standby,
    /// Another condition, such as `no-server`, names the reason of the failures.
    Explained,
}

/// The samples of one second.
#[derive(Debug, Default)]
pub struct Round {
    /// Those of all clients.
    pub clients: Vec<Sample>,
    /// Those of each server in use, by a key that changes with its address. Other servers lose their votes.
    pub servers: Vec<(ServerKey, Vec<Sample>)>,
}

/// The name and the address of a server.
pub type ServerKey = (String, String);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServiceJudge {
    /// They travel in the state file.
    #[serde(skip)]
    pub regulars: Regulars,
    whole: Judge,
    servers: Vec<(ServerKey, Judge)>,
    duty: Duty,
}

impl ServiceJudge {
    /// Call it each second, unless the judge [is idle](Self::is_idle) and the round is empty.
    pub fn step(&mut self, now: Time, duty: Duty, round: Round) {
        if std::mem::replace(&mut self.duty, duty) != duty && duty == Duty::Serving {
            // Those failures belong to another holder's time, or to a condition that is over.
            self.judges().for_each(Judge::forget_failures);
        }
        self.whole.count(now, &round.clients, &self.regulars);
        let mut before: BTreeMap<ServerKey, Judge> = self.servers.drain(..).collect();
        for (server, samples) in round.servers {
            let mut judge = before.remove(&server).unwrap_or_default();
            judge.count(now, &samples, &self.regulars);
            if !judge.is_idle() {
                self.servers.push((server, judge));
            }
        }
        self.regulars.expire(now);
        for sample in round.clients.iter().filter(|sample| sample.result() == ClientResult::Served) {
            self.regulars.record_served(now, client_id(sample.client));
        }
        self.decide(now);
    }

    pub fn record_test(&mut self, now: Time, fails: bool) {
        self.whole.record_test(now, fails);
        self.decide(now);
    }

    fn decide(&mut self, now: Time) {
        let duty = self.duty;
        for judge in self.judges() {
            if duty == Duty::Explained {
                judge.end_alarm();
            }
            judge.decide(now, duty == Duty::Serving);
        }
    }

    fn judges(&mut self) -> impl Iterator<Item = &mut Judge> {
        std::iter::once(&mut self.whole).chain(self.servers.iter_mut().map(|(_, judge)| judge))
    }

    /// The judge of all clients.
    #[must_use]
    pub fn whole(&self) -> &Judge {
        &self.whole
    }

    /// The judges of the servers that have votes.
    #[must_use]
    pub fn servers(&self) -> &[(ServerKey, Judge)] {
        &self.servers
    }

    /// Clients that fail at one server make the service no worse than `Degraded`.
    #[must_use]
    pub fn level(&self) -> Level {
        let of_servers = self.servers.iter().map(|(_, judge)| judge.level().min(Level::Degraded));
        of_servers.fold(self.whole.level(), Level::max)
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.whole.is_idle() && self.servers.is_empty()
    }

    /// The part that the new process of an upgrade gets.
    #[must_use]
    pub fn upgrade_data(&self) -> Self {
        let alarming = self.servers.iter().filter(|(_, judge)| judge.level() > Level::Ok);
        Self {
            regulars: Regulars::default(),
            whole: self.whole.clone(),
            servers: alarming.take(HANDED_SERVERS_MAX).cloned().collect(),
            duty: self.duty,
        }
    }
}
