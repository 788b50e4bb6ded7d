//! The promises. Each is a function that returns its evidence as an error.
//!
//! A promise takes the truth from clients, servers, kernels and the history. It reads a node's own view only to judge that view.

mod addresses;
mod alerts;
mod balancing;
mod bans;
mod certificates;
mod connections;
mod fitness;
mod flows;
mod hosts;
mod idle;
mod page;
mod readers;
mod requests;
mod routes;
mod rules;
mod service;
mod sessions;
mod spread;
mod verdict;
mod writes;

use std::cell::RefCell;

use anyhow::{Result, bail, ensure};
use cygnet_lab::pair::BALANCERS;

pub(super) use self::hosts::RESTORED;
use super::config;
use super::excuses::{Excuse, Finding};
use super::history::{Fact, Timeline};
use super::topology::{Name, Service};
use super::world::browsers::Browsing;
use super::world::clients::{Request, Traffic};
use super::world::{World, lock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The promise holds for everything that has happened so far.
    Safety,
    /// The promise holds for the present state, once the cluster has converged.
    Liveness,
    /// The promise holds at the end of a run, when all nodes are stopped.
    Final,
}

pub(super) struct Promise {
    pub name: Name,
    pub text: &'static str,
    pub class: Class,
    pub check: fn(&Scene<'_>) -> Result<()>,
}

/// The promises in the order in which they are judged: the cheap and fundamental ones first.
pub(super) fn all() -> impl Iterator<Item = &'static Promise> {
    [
        &addresses::ONE_HOLDER,
        &service::SERVED,
        &spread::SHARED,
        &fitness::UNFIT,
        &routes::TRACKED_LINK,
        &routes::FOLLOW,
        &routes::REACHABLE,
        &addresses::ADDRESS_HOOK,
        &addresses::LOCAL_HOOK,
        &verdict::VERDICT,
        &page::PORT,
        &page::STATES,
        &page::FIGURES,
        &alerts::ALERTS_FOLLOW,
        &alerts::ALERTS_ONCE,
        &writes::ONE_PRIMARY,
        &writes::NO_REPLICA,
        &writes::NO_RETURN,
        &writes::NO_DEPOSED,
        &readers::PREFER_REPLICA,
        &readers::NO_SECOND_PRIMARY,
        &sessions::SURVIVE,
        &sessions::RESPOND,
        &flows::SURVIVE,
        &flows::RESPOND,
        &bans::ENFORCED,
        &bans::LIFTED,
        &balancing::DRAIN,
        &balancing::STICKY,
        &balancing::BACKUP,
        &balancing::SAME_PORT,
        &requests::SUCCEED,
        &requests::OWN_RESPONSE,
        &requests::POST_ONCE,
        &requests::COOKIE,
        &rules::RUNNING,
        &rules::COMMITTED,
        &idle::LEAVE,
        &certificates::PRESENTED,
        &certificates::UNEXPIRED,
        &certificates::ONE_EACH,
        &connections::LISTED,
        &connections::ENDED,
        &connections::STOP_ENDS,
        &hosts::NO_ROUTER,
        &SETTING,
        &RESTORED,
        &COMMANDS,
    ]
    .into_iter()
}

pub(super) const SETTING: Promise = Promise {
    name: "setting",
    text: "Under a wrong or harmless setting of a machine, the verdict is OK exactly if clients are served and a takeover would work.",
    class: Class::Final,
    check: |scene| lock(&scene.world.setting_breach).as_ref().map_or(Ok(()), |evidence| bail!("{evidence}")),
};

const COMMANDS: Promise = Promise {
    name: "commands",
    text: "Commands succeed and fail as the manual says.",
    class: Class::Safety,
    check: |scene| {
        let wrong = lock(&scene.world.wrong_results);
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    },
};

/// Whether the promise is judged in every run, because it tells when the cluster has recovered from a round.
pub(super) fn is_basic(promise: &Promise) -> bool {
    [addresses::ONE_HOLDER.name, service::SERVED.name].contains(&promise.name)
}

/// The condition for the first round: the preferred node serves, and both nodes report no problem.
pub(super) fn cluster_is_up(scene: &Scene<'_>) -> Result<()> {
    ensure!(scene.world.holder() == Some(BALANCERS[0]), "the preferred node does not hold the address");
    [addresses::ONE_HOLDER, service::SERVED, spread::SHARED, verdict::VERDICT]
        .iter()
        .try_for_each(|promise| (promise.check)(scene))
}

/// Whether the request may have been forwarded by the outdated rules of a restored ruleset, before the node repaired them.
fn met_foreign_rules(timeline: &Timeline, request: &Request) -> bool {
    let had_them = |node| timeline.had_foreign_rules(node, request.sent, request.finished);
    request.service.kernel && BALANCERS.into_iter().any(had_them)
}

/// Whether the action `rename-services` is in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Names {
    Usual,
    Other,
}

impl Names {
    fn of(self, service: &Service) -> Name {
        if self == Self::Other { config::other_name(service) } else { service.name }
    }
}

/// The input of a promise: the records up to now, and the running world.
pub(super) struct Scene<'a> {
    pub world: &'a World,
    pub traffic: Traffic,
    pub browsing: Browsing,
    pub timeline: Timeline,
    used: RefCell<Vec<Excuse>>,
}

impl<'a> Scene<'a> {
    pub(super) fn of(world: &'a World) -> Self {
        // In this order, the timeline has every fact that can explain the traffic.
        Self {
            world,
            traffic: world.clients.traffic(),
            browsing: world.browsers.browsing(),
            timeline: world.history.timeline(),
            used: RefCell::default(),
        }
    }

    /// Counts the excuse, and returns whether there is one. To be called only for what would break the promise otherwise,
    /// or for a check that is left out.
    pub(super) fn excuses(&self, excuse: Option<Excuse>) -> bool {
        self.used.borrow_mut().extend(excuse);
        excuse.is_some()
    }

    /// The excuses that were counted since the last call.
    pub(super) fn take_excuses(&self) -> Vec<Excuse> {
        self.used.take()
    }

    /// Counts the excuses of `findings`, up to the first violation.
    fn accept(&self, findings: impl IntoIterator<Item = Finding>) -> Result<()> {
        for finding in findings {
            self.excuses(finding?);
        }
        Ok(())
    }

    /// Whether a comparison of the nodes' views is left out, because they may rightly disagree.
    fn skips_views(&self) -> bool {
        self.excuses(Excuse::Partitioned.when(self.is_partitioned()))
    }

    /// Whether what the node has from the log is left out, because it may not follow the log.
    fn skips_state_of(&self, node: Name) -> bool {
        self.excuses(Excuse::NotReplicated.when(self.timeline.is(Fact::DiskFault(node))))
    }

    /// The names that services have in the configuration that `node` runs.
    fn names_on(&self, node: Name) -> Names {
        let has_new_name = || {
            self.world
                .nodes
                .servers(node)
                .is_ok_and(|all| all.iter().any(|it| it.service == config::NEW_NAME))
        };
        if self.timeline.is(Fact::Renamed) && has_new_name() { Names::Other } else { Names::Usual }
    }

    /// The balancers whose program runs.
    fn running(&self) -> impl Iterator<Item = Name> {
        BALANCERS.into_iter().filter(|node| !self.timeline.is(Fact::NodeDown(node)))
    }

    /// Whether a link is broken now.
    fn is_partitioned(&self) -> bool {
        self.timeline.facts().any(|fact| matches!(fact, Fact::Cut(..) | Fact::Split))
    }
}
