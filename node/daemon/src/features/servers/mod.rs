//! The servers of all services, as `cygnet server` and `cygnet status` show them, and the operator's drains of single
//! servers.
//!
//! `health` decides the state of a server. This module adds its counters, and derives which services this node can
//! serve.

pub(crate) mod drains;
pub(crate) mod fitness;
pub mod routes;
pub(crate) mod status;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::clock::{unix_ms, unix_s};
use cygnet_base::events::Severity;
use cygnet_config::all_servers;
use cygnet_config::model::Server;
use cygnet_ha::state::servers::DRAINED_MAX;
use cygnet_ha::state::{self, DrainedMachine};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_traffic::health::{Cause, Decision};
use cygnet_traffic::plan::ServicePlan;
use cygnet_traffic::proxy::{ServerStats, ServiceStats, Stats};

use drains::Drains;
use fitness::resources::Shortages;
use routes::ServersApi;

use crate::base::api::ApiResult;
use crate::base::api::types::{Admin, ApiError, ErrorCode, on_a_witness};
use crate::features::agents::Agents;
use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::dsr::DsrState;
use crate::features::forward::ForwardState;
use crate::features::health::{Monitor, local};
use crate::features::node_check::Unassignable;
use crate::features::old_processes::OldProcesses;
use crate::features::probes::Probes;
use crate::features::spread::holder_problem;
use crate::features::verdict::Verdicts;
use crate::shared::ability::{Inabilities, Inability, Inputs, inabilities_of};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::deferred;
use crate::shared::drained_machines;
use crate::shared::peer::Peers;
use crate::shared::running::Running;
use crate::shared::tasks::Tasks;
use crate::types::machines::{MachineFacts, SetMachine};
use crate::types::obstacle::Obstacle;
use crate::types::servers::{DrainSetting, ServerName, ServerView};

/// The sources of information about servers.
pub(crate) struct Servers {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) agents: Arc<Agents>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) dsr: Arc<DsrState>,
    pub(crate) probes: Arc<Probes>,
    pub(crate) verdicts: Arc<Verdicts>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) unassignable: Arc<Unassignable>,
    pub(crate) shortages: Shortages,
    pub(crate) drains: Arc<Drains>,
    pub(crate) old: Arc<OldProcesses>,
}

impl Servers {
    /// The counters of all services, including those of the kernel and of old processes; `None` on a witness.
    pub(crate) fn stats(&self) -> Option<Stats> {
        self.stats_of(|_| true)
    }

    fn stats_of(&self, is_wanted: impl Fn(&ServicePlan) -> bool) -> Option<Stats> {
        let mut stats = self.traffic.as_ref()?.workers.stats_of(is_wanted);
        self.forward.add_counters(&mut stats);
        self.old.add_to(&mut stats);
        Some(stats)
    }

    /// The servers of all services, in the order of the configuration; `None` on a witness.
    pub(crate) fn list(&self) -> Option<Vec<ServerView>> {
        self.list_of(|_| true)
    }

    fn list_of(&self, is_wanted: impl Fn(&str) -> bool) -> Option<Vec<ServerView>> {
        let stats = self.stats_of(|service| is_wanted(&service.name))?;
        let peers = if self.health.is_busy() { self.node.peer_reports() } else { Vec::new() };
        let running = Arc::clone(&self.node.running.borrow());
        let drained = drained_machines::drained_servers(&running.cluster, &running.made_from.machines);
        let idle = running.cluster.idle_services();
        let by_name = running.cluster.services_by_name();
        let of_service = |service: &ServiceStats| {
            let configured = by_name.get(service.name.as_str()).copied();
            let named = configured
                .into_iter()
                .flat_map(all_servers)
                .filter(|server| server.host.is_some() || server.same_port || server.agent_port.is_some());
            let named: HashMap<&str, &Server> = named.map(|server| (server.name.as_str(), server)).collect();
            let view = |server: &ServerStats| {
                let (named, decision) =
                    (named.get(&*server.name), self.health.decision(&service.name, &server.name));
                let machine = drained.get(&(&*service.name, &*server.name)).copied();
                // The plan also has the drains of agents, which `cygnet server ready` does not end.
                let is_by_operator = || {
                    machine.is_some()
                        || running.made_from.servers.get(&service.name, &server.name) == state::Admin::Drain
                };
                let agent = named.and_then(|named| self.agents.view(named));
                let is_drained = server.drained && (agent.is_none() || is_by_operator());
                let check = self.health.cluster_view(&peers, &service.name, &server.name);
                let last_result = self.health.last_result(&service.name, &server.name);
                ServerView {
                    service: service.name.clone(),
                    name: server.name.clone(),
                    address: server.address.clone(),
                    same_port: named.is_some_and(|named| named.same_port),
                    host: named.and_then(|named| Some(named.host.as_ref()?.name.clone())),
                    target: named.and_then(|named| named.target.clone()),
                    idle: idle.contains_key(service.name.as_str()),
                    weight: server.weight,
                    max: server.max,
                    admin: if is_drained { Admin::Drain } else { Admin::Ready },
                    starting: server.starting,
                    waiting: u64::from(service.waiting),
                    blacklisted_ms: server.blacklisted_ms,
                    source: server.source,
                    source_problem: server.source_missing.clone(),
                    is_unresolved: server.is_unresolved,
                    connections: u64::from(server.connections),
                    total: server.connected,
                    failed: server.failed,
                    responses_5xx: server.responses[4],
                    to_server: server.to_server,
                    to_client: server.to_client,
                    silence: self.health.connect_failure(&service.name, &server.name),
                    connect_check_age_ms: last_result.filter(|_| check.is_none()).map(|it| it.age_ms),
                    check,
                    last_result,
                    health: decision.health,
                    backup: decision.cause == Cause::Backup,
                    deposed: decision.cause == Cause::Deposed,
                    ejected: self.health.ejection(&service.name, &server.name),
                    machine: machine.map(drained_machines::view),
                    agent,
                }
            };
            service.servers.iter().map(view).collect::<Vec<_>>()
        };
        Some(stats.services.iter().flat_map(of_service).collect())
    }

    /// The connections that would end with this node: those that the kernel forwards survive it.
    pub(crate) fn proxied_connections(&self) -> u64 {
        let Some(plan) = self.traffic.as_ref().map(|traffic| traffic.workers.plan()) else { return 0 };
        let servers = plan.services.iter().flat_map(|service| &service.servers);
        servers.map(|server| u64::from(server.state.connections())).sum::<u64>() + self.old.connections()
    }

    /// The number of servers to which this node can send new clients.
    pub(crate) fn usable(&self) -> u64 {
        let Some(traffic) = &self.traffic else { return 0 };
        let count = |(service, usable): (Arc<ServicePlan>, usize)| {
            let direct = service.direct.as_ref().and_then(|_| self.dsr.facts(&service.name));
            status::reachable(usable, direct.as_ref()) as u64
        };
        self.health.usable_servers(traffic.workers.now()).into_iter().map(count).sum()
    }

    /// The services that this node cannot serve, each with the reason.
    pub(crate) fn inabilities(&self, running: &Running) -> Inabilities {
        let mut inabilities = self.inabilities_with(running, running.hangs);
        let unchecked = inabilities.iter_mut().filter(|(_, it)| it.why.check == Check::Servers && it.is_here);
        for (_, inability) in unchecked.filter(|(service, _)| self.verdicts.is_served_despite_checks(service))
        {
            inability.why =
                Obstacle::new(Check::HealthChecks, "all servers fail their health checks, but serve clients");
        }
        inabilities
    }

    fn inabilities_with(&self, running: &Running, hung_worker: Option<usize>) -> Inabilities {
        let plan = self.traffic.as_ref().map(|traffic| traffic.workers.plan());
        let (views, now) = (self.node.vip_views(), unix_s());
        let not_all_up = self.health.not_all_up();
        let inputs = Inputs {
            local_problem: &|service| plan.as_ref()?.local_problem(&service.name, now),
            certificate_problem: &|service| running.without_certificate(&service.name),
            // One occupied port is enough, because another node may serve them all.
            listen_problems: &|service| match self
                .forward
                .problem(service)
                .or_else(|| running.occupied_port(service))
            {
                Some(problem) => vec![problem; service.listen.len()],
                None => service.listen.iter().filter_map(|at| running.listen_problem(service, at)).collect(),
            },
            state: &|service, server| match not_all_up.contains(&*service.name) {
                true => self.health.decision(&service.name, &server.name),
                false => Decision::default(),
            },
            program_problem: &|vip| {
                local::problem(&self.health, vip).map(|why| Obstacle::new(Check::Program, why)).or_else(
                    || {
                        let why = holder_problem(&views, &vip.name)
                            .or_else(|| self.unassignable.problem(&views, &vip.name))?;
                        Some(Obstacle::new(Check::Takeover, why))
                    },
                )
            },
            hung_worker,
        };
        let mut inabilities = inabilities_of(&running.cluster, &inputs);
        self.probes.add_inabilities(&running.cluster, &mut inabilities);
        self.verdicts.add_inabilities(&mut inabilities);
        for (service, why) in self.shortages.all() {
            inabilities.entry(service).or_insert(Inability { why, is_here: true });
        }
        inabilities
    }
}

impl ServersApi for Servers {
    fn servers_of(&self, is_wanted: impl Fn(&str) -> bool) -> ApiResult<Vec<ServerView>> {
        self.list_of(is_wanted).ok_or_else(on_a_witness)
    }

    fn drained_machines(&self) -> Vec<MachineFacts> {
        drained_machines::facts(&self.node.running.borrow())
    }

    fn is_drained(&self, service: &str, server: &str) -> bool {
        self.node.replicated.borrow().servers.get(service, server) == state::Admin::Drain
    }

    fn reinstate(&self, service: &str, server: &str) -> bool {
        let Some(traffic) = &self.traffic else { return false };
        let is_done = self.health.reinstate(traffic.workers.now(), service, server);
        if is_done {
            let what = format!("the deposed primary {server} gets the writers again");
            self.node.events.record(
                Severity::Warning,
                &format!("service {service}"),
                what,
                "by an operator's command",
            );
        }
        is_done
    }

    async fn refresh(&self) -> ApiResult<()> {
        deferred::refresh(&self.node).await
    }

    fn may_lack_settings(&self) -> bool {
        deferred::may_lack_writes(&self.node)
    }

    async fn set_servers(&self, servers: Vec<ServerName>, admin: Admin) -> ApiResult<()> {
        let admin = match admin {
            Admin::Ready => state::Admin::Ready,
            Admin::Drain => {
                check_room(&self.node.replicated.borrow().servers, &servers)?;
                state::Admin::Drain
            }
        };
        let setting =
            |ServerName { service, server }| DrainSetting::Server { service, server, admin, stamp: 0 };
        let mut settings: Vec<_> = servers.into_iter().map(setting).collect();
        if !self.may_lack_settings() {
            let state = Arc::clone(&self.node.running.borrow().made_from);
            settings.retain(|setting| !state.has(setting));
        }
        if !settings.is_empty() {
            self.drains.set(settings).await?;
        }
        self.forward.wait_for_rules(&self.node).await;
        Ok(())
    }

    async fn set_machine(&self, address: IpAddr, change: SetMachine) -> ApiResult<()> {
        let SetMachine { machine: name, author, comment, moves, admin, .. } = change;
        let drain = (admin == Admin::Drain).then(|| DrainedMachine {
            name,
            author,
            comment,
            unix_ms: unix_ms(),
            moves,
        });
        self.drains.set(vec![DrainSetting::Machine { address, drain, stamp: 0 }]).await?;
        self.forward.wait_for_rules(&self.node).await;
        Ok(())
    }
}

/// Refuses drains of which the log would take only a part.
fn check_room(drained: &state::Servers, servers: &[ServerName]) -> ApiResult<()> {
    let is_new = |it: &&ServerName| drained.get(&it.service, &it.server) == state::Admin::Ready;
    let new = servers.iter().filter(is_new).count();
    let total = drained.iter().count() + new;
    if new == 0 || total <= DRAINED_MAX {
        return Ok(());
    }
    let error = format!("{total} single servers would be drained, and {DRAINED_MAX} is the limit");
    let remedy = "drain the whole machine instead, by its address without a port";
    Err(ApiError::new(ErrorCode::Refused, error, remedy))
}

pub(crate) fn start_tasks(tasks: &mut Tasks, servers: &Arc<Servers>, peers: Arc<Peers>) {
    tasks.spawn(fitness::report(servers.clone(), peers));
    tasks.spawn_in_charge(servers.drains.clone().commit_pending());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drains_beyond_the_limit_are_refused_as_a_whole() {
        let name = |number: usize| ServerName { service: format!("s{number}"), server: "web1".into() };
        let names: Vec<_> = (0..=DRAINED_MAX).map(name).collect();
        let mut drained = state::Servers::default();
        drained.set("s0", "web1", state::Admin::Drain);
        assert_eq!(check_room(&drained, &names[..DRAINED_MAX]), Ok(()));
        assert_eq!(check_room(&drained, &names[1..]).unwrap_err().code, ErrorCode::Refused);
    }
}
