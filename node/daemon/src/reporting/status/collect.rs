//! Collects the data that `cygnet status` shows, and sends this node's report to the other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{Event, Fault};
use cygnet_base::names::FirstNames;
use cygnet_base::time::milliseconds;
use cygnet_config::model::{ClusterConfig, Service};
use cygnet_ha::consensus::{self, MemberStatus};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::clients::{CLIENTS_MAX, ClientTable};
use cygnet_traffic::plan::{LastTime, ServiceState};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Status;
use super::focus::Focus;
use super::local::UNBUFFERED;
use crate::base::costly::{Throttle, aside};
use crate::features::acme::Acme;
use crate::features::bans::store::BanStore;
use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::clients::rates::{self, SharedRates};
use crate::features::cluster::former;
use crate::features::connections::OpenConnections;
use crate::features::connections::routes::ConnectionsApi as _;
use crate::features::dns::HostNames;
use crate::features::forward::ForwardState;
use crate::features::health::Monitor;
use crate::features::hooks::Hooks;
use crate::features::local_files::LocalFiles;
use crate::features::old_processes::OldProcesses;
use crate::features::probes::Closed;
use crate::features::servers::Servers;
use crate::features::servers::status::{services, suspect_services};
use crate::features::spread::limits;
use crate::features::{countries, events, machines, watch_mode};
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::reporting::page::PortFacts;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::running::Running;
use crate::shared::view::Peer;
use crate::shared::{ability, drained_machines};
use crate::types::counts::CountsQuery;
use crate::types::facts::{
    ConfigFacts, FactSource, Facts, MemberFacts, QuorumFacts, REFUSALS_SHOWN_FOR, SoftFacts, TrafficFaults,
};
use crate::types::findings::{Subject, Verdict};
use crate::types::forward::ForwardFacts;
use crate::types::http3::Http3Report;
use crate::types::report::{ConditionsReport, MOVES_REPORTED, NodeReport, Unable};
use crate::types::traffic_report::TrafficReport;
use crate::types::verdict::BanFacts;

/// Maximum number of services whose certificates are in a report. With names of 63 bytes that is some 2.5 KiB.
const CERTIFICATES_REPORTED: usize = 32;
/// The same for the digests of `index.html`.
const INDEXES_REPORTED: usize = 32;

/// How often this node sends its report to the others.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait after a server has changed its state, so that servers that go down together are in one
/// report.
const REPORT_DELAY: Duration = Duration::from_millis(50);

const FLOWS_FULL: Fault = Fault::alert(
    "node",
    "the table of UDP flows is full",
    "shorten the `idle_timeout` of the UDP services, or see the limits in docs/services/udp.md",
);

/// Reads the state of every feature that has a part in the status.
pub(crate) struct StatusCollector {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) bans: Arc<BanStore>,
    pub(crate) rates: Arc<SharedRates>,
    pub(crate) local_files: Arc<LocalFiles>,
    pub(crate) acme: Arc<Acme>,
    pub(crate) names: Arc<HostNames>,
    pub(crate) hooks: Arc<Hooks>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) connections: Arc<OpenConnections>,
    pub(crate) old: Arc<OldProcesses>,
    pub(crate) cluster_file: Arc<ClusterFile>,
    pub(crate) page: watch::Receiver<PortFacts>,
    pub(crate) unserved_vips: watch::Receiver<Vec<String>>,
    pub(crate) http3: watch::Receiver<Http3Report>,
    pub(crate) last_survey: Mutex<LastSurvey>,
    pub(crate) focus: Mutex<Focus>,
    /// The conditions for which this process has raised alerts; `None` until it is in charge of alerts.
    pub(crate) conditions: watch::Receiver<Option<ConditionsReport>>,
}

impl FactSource for StatusCollector {
    fn facts(&self) -> Facts {
        let running = Arc::clone(&self.node.running.borrow());
        // The services come first, so that the rest is no older than they are.
        let (services, faults) = (services(&self.servers, &running), self.traffic_faults());
        Facts { services, faults, ..self.node_facts() }
    }

    fn node_facts(&self) -> Facts {
        let running = self.node.running.borrow().clone();
        let status = self.node.log.status();
        let members = self.members(&status);
        // A borrow inside the literal would last to its end. A second one there deadlocks with a commit that waits.
        let committed = self.node.replicated.borrow().version();
        Facts {
            node: self.node.config.name.clone(),
            cluster: self.node.config.cluster.clone(),
            program: crate::base::version::get().to_owned(),
            uptime_ms: milliseconds(self.node.started.elapsed()),
            ready: running.ready,
            ready_reason: running.ready_reason.clone(),
            drained: running.drained,
            config: ConfigFacts {
                running: running.version,
                committed,
                problem: running.problem.clone(),
                fetching: status.fetching,
                confirmation: status.confirmation,
                pending_drains: running.made_from.pending.iter().map(ToString::to_string).collect(),
                pending_bans: self.bans.pending_count() as u64,
                file: self.cluster_file.facts(),
            },
            quorum: quorum_facts(&status),
            insecure: !status.secure,
            tickets: self.traffic.as_ref().map(|_| status.tickets.clone()),
            contradictions: status.contradictions.clone(),
            unusable: status.unusable.clone(),
            bans: self.ban_facts(&members),
            members,
            removed: status.removed,
            removed_holders: former::facts(&self.node),
            vips: self.node.vip_views().to_vec(),
            services: Vec::new(),
            far_vips: running.address_check.far.clone(),
            countries_problem: self.countries_problem(),
            names: self.names.failing(),
            failing_hooks: self.hooks.failing(),
            acme: self.acme.troubled(),
            certificate_flaws: self.expiry.flaws.facts(),
            machines: drained_machines::facts(&running),
            remembered: events::newest(&self.node, &status, MOVES_REPORTED, is_move),
            soft: self.client_table_facts(&status),
            forward: self.forward.facts().map(|facts| ForwardFacts {
                unanswered: self.servers.verdicts.forwarded_without_reply(),
                ..facts
            }),
            before: self.old.views(),
            faults: TrafficFaults::default(),
        }
    }

    fn report(&self) -> NodeReport {
        let running = Arc::clone(&self.node.running.borrow());
        let view = self.node.view();
        let roles = roles_of(&self.node.vip_views());
        let holds = roles.values().any(|role| *role == Role::Active);
        let Survey { connections, servers_usable, unable, traffic } = self.survey(&running, holds);
        let ends = |service: &Service| {
            let certificates = self.expiry.of(&service.name);
            Some((service.name.clone(), certificates.first()?.not_after))
        };
        let missing_route = |view: &VipView| {
            Some((view.name.clone(), view.routes.iter().find(|route| route.error.is_some())?.clone()))
        };
        let plan = self.traffic.as_ref().map(|traffic| traffic.workers.plan());
        let indexes = plan.iter().flat_map(|plan| plan.roots.index_digests()).take(INDEXES_REPORTED);
        let http3 = self.http3.borrow().clone();
        let conditions = self.conditions.borrow().clone();
        let acme = *self.acme.report().borrow();
        NodeReport {
            ready: running.ready,
            ready_reason: running.ready_reason.clone(),
            drained: running.drained,
            config_version: running.version,
            // The digest is that of the committed version, which runs unless there is a problem.
            config_digest: if running.problem.is_none() { running.digest } else { 0 },
            roles,
            missing_routes: self.node.vip_views().iter().filter_map(missing_route).collect(),
            takeover: NodeReport::takeover_of(&self.node.vip_views()),
            waits: NodeReport::waits_of(&self.node.vip_views()),
            why_down: NodeReport::why_down_of(&self.node.vip_views()),
            lacks_daemon: watch_mode::lacks_daemon(&self.node),
            connections,
            servers_usable,
            unix_ms: unix_ms(),
            health: self.health.report(),
            unresolved: self.names.unresolved(),
            hooks: self.hooks.report(),
            failing_hooks: self.hooks.failing(),
            unable,
            probes: self.servers.probes.report(),
            http3,
            addresses: running.address_check.own.clone(),
            certificates: running
                .cluster
                .services
                .iter()
                .filter_map(ends)
                .take(CERTIFICATES_REPORTED)
                .collect(),
            index_digests: indexes.map(|(service, digest)| (service.to_owned(), digest)).collect(),
            local_files: self.local_files.report(&self.node, running.version),
            refused_certificates: self.expiry.flaws.report(running.version),
            traffic,
            former_services: self.forward.former_services(),
            conditions,
            moves: self.node.events.newest(MOVES_REPORTED, is_move),
            acme,
            ban_hits: self.traffic.as_ref().map_or(0, |it| it.workers.ban_hits()) + self.forward.ban_hits(),
            request_level: crate::compat::REQUEST_LEVEL,
            phase: view.phase,
            unfit: view.unfit.clone(),
        }
    }

    fn services_down(&self) -> Vec<String> {
        let status = Status::of(self.facts());
        let verdicts = status.service_verdicts();
        let down = verdicts.iter().filter(|(_, verdict)| *verdict == Verdict::Down);
        down.map(|(name, _)| name.to_owned()).collect()
    }
}

/// The parts of a report that need a pass over all servers.
#[derive(Clone, Default)]
struct Survey {
    connections: u64,
    servers_usable: u64,
    unable: Option<Unable>,
    traffic: TrafficReport,
}

/// The last survey of a large configuration. It stands until its throttle allows the next, or a decision changes.
#[derive(Default)]
pub(crate) struct LastSurvey {
    survey: Survey,
    throttle: Throttle,
    running: Weak<Running>,
    /// The count of changes of health, whether this node held an address, and the ports that probes had found closed.
    inputs: (u64, bool, Vec<Closed>),
}

impl StatusCollector {
    /// This node's own status for periodic readers. In a large configuration, its facts lack most healthy services.
    pub(crate) fn evaluate(&self) -> Status {
        let running = Arc::clone(&self.node.running.borrow());
        // The condition of the connection limit names the busiest service.
        let is_at_limit = self.traffic.as_ref().is_some_and(|it| it.workers.reached_limit().is_some());
        if !running.size().is_large() || is_at_limit {
            return Status::first_hand(self.facts());
        }
        let mut focus = self.focus.lock();
        let mut facts = Facts { faults: self.traffic_faults(), ..self.node_facts() };
        facts.services = suspect_services(&self.servers, &running, focus.select(&running.cluster, &facts));
        let status = Status::first_hand(facts);
        focus.record(&status.conditions);
        status
    }

    fn survey(&self, running: &Arc<Running>, holds: bool) -> Survey {
        let Some(traffic) = &self.traffic else { return Survey::default() };
        let survey = || Survey {
            connections: self.servers.proxied_connections(),
            servers_usable: self.servers.usable(),
            unable: Some(ability::reported(&self.servers.inabilities(running))),
            traffic: TrafficReport {
                draining: limits::own_draining(&traffic.workers.plan(), &self.node.vip_views()),
                ..rates::report(traffic, &self.rates, holds)
            },
        };
        if !running.size().is_large() {
            return survey();
        }
        aside(|| {
            let mut last = self.last_survey.lock();
            let closed = self.servers.probes.changes().borrow().clone();
            let inputs = (*self.health.changes().borrow(), holds, closed);
            let is_same = last.running.ptr_eq(&Arc::downgrade(running)) && last.inputs == inputs;
            if !is_same || last.throttle.is_due() {
                let (mut throttle, survey) = Throttle::run(survey);
                if !shares_limits(&running.cluster) {
                    throttle.extend_to(running.size().pause());
                }
                *last = LastSurvey { survey, throttle, running: Arc::downgrade(running), inputs };
            }
            last.survey.clone()
        })
    }

    fn members(&self, status: &consensus::Status) -> Vec<MemberFacts> {
        let view = self.node.view();
        let member = |member: &MemberStatus| {
            let here = member.name == self.node.config.name;
            let seen = view.peer(member.id);
            let peer = seen.filter(|peer| peer.last_report.is_some());
            MemberFacts {
                id: member.id,
                name: member.name.clone(),
                address: member.address,
                witness: member.witness,
                here,
                connected: here || seen.is_some_and(|peer| peer.has_link),
                via: member.via.filter(|via| *via != member.address),
                heard_age_ms: member.last_heard_ms.filter(|_| !here),
                report_age_ms: peer.map(|peer| milliseconds(peer.report_age)),
                report: if here {
                    Some(self.report())
                } else {
                    peer.and_then(|peer| peer.last_report.as_deref().cloned())
                },
                refusal: member.refusal.clone(),
                one_way: member.one_way.clone(),
                presence: seen.map(|peer| peer.presence),
                unfit: if here { view.unfit.clone() } else { seen.and_then(|peer| peer.unfit.clone()) },
                is_unsteady: seen.is_some_and(Peer::is_unsteady),
            }
        };
        status.members.iter().map(member).collect()
    }

    fn ban_facts(&self, members: &[MemberFacts]) -> Option<BanFacts> {
        let networks = self.traffic.as_ref()?.workers.bans().banned().len();
        let hits = members.iter().filter_map(MemberFacts::current_report).map(|report| report.ban_hits);
        (networks > 0).then(|| BanFacts { networks, hits: hits.fold(0, u64::saturating_add) })
    }

    fn client_table_facts(&self, status: &consensus::Status) -> SoftFacts {
        let of = |figure: fn(&ClientTable) -> u64| {
            self.traffic.as_ref().map_or(0, |traffic| figure(&traffic.clients))
        };
        SoftFacts {
            clients: of(ClientTable::len),
            evicted: of(ClientTable::evicted),
            busy: of(ClientTable::contended),
            clients_max: CLIENTS_MAX as u64,
            queued: status.soft.waiting,
            queued_max: consensus::soft::SOFT_MAX as u64,
            dropped: status.soft.dropped,
        }
    }

    /// The faults that this node's data path has now.
    pub(crate) fn traffic_faults(&self) -> TrafficFaults {
        let mut open = self.node.events.open_faults();
        let Some(traffic) = &self.traffic else { return TrafficFaults { open, ..TrafficFaults::default() } };
        let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
        let refusing = |last: fn(&ServiceState) -> &LastTime| {
            let recent = plan.services.iter().filter(|it| last(&it.state).is_within(REFUSALS_SHOWN_FOR, now));
            recent.map(|service| service.name.to_string()).collect()
        };
        let unbuffered: Vec<String> = refusing(|state| &state.refused_body);
        if !unbuffered.is_empty() {
            open.push(UNBUFFERED.open("", format!("uploads to {} get status 503", FirstNames(&unbuffered))));
        }
        let crowded: Vec<String> = refusing(|state| &state.refused_flow);
        if !crowded.is_empty() {
            open.push(FLOWS_FULL.open("", format!("new clients of {} are refused", FirstNames(&crowded))));
        }
        let mut logs = traffic.workers.log_faults();
        logs.retain(|(to, _)| plan.services.iter().any(|service| service.settings.log.as_ref() == Some(to)));
        TrafficFaults {
            full: refusing(|state| &state.refused_full),
            cannot_connect: refusing(|state| &state.refused_locally),
            logs: logs.into_iter().map(|(to, error)| (to.to_string(), error)).collect(),
            unconfirmed_errors: self.servers.verdicts.unconfirmed(),
            alarms: self.servers.verdicts.alarms(),
            requests_without_site: plan.requests_without_site().try_into().ok(),
            unknown_hosts: plan.unknown_hosts(traffic.workers.now()),
            connection_limit: traffic.workers.reached_limit(),
            unserved_vips: self.unserved_vips.borrow().clone(),
            page: self.page.borrow().problem.clone(),
            open,
        }
    }

    fn countries_problem(&self) -> Option<String> {
        let countries = self.traffic.as_ref()?.registry.countries()?;
        countries::problem(&countries).map(|(what, _)| what)
    }

    /// The status data, including the connections to drained machines. Counting them queries the other nodes.
    pub(crate) async fn facts_with_counts(&self) -> Facts {
        let mut facts = self.facts();
        if !facts.machines.is_empty() {
            machines::add_connections(
                &mut facts.machines,
                &self.connections.counts(CountsQuery::default()).await,
            );
        }
        facts
    }

    /// Sends this node's report to the others, soon after a change and at regular intervals. Runs until it is dropped.
    pub(crate) async fn publish_reports(self: Arc<Self>) {
        let (mut running, mut health, mut hooks) =
            (self.node.running.clone(), self.health.changes(), self.hooks.changes());
        let (mut acme, mut phase) = (self.acme.report(), self.node.phase.subscribe());
        let mut conditions = self.conditions.clone();
        loop {
            let report = self.report();
            // The node that holds an address should lead the log, if it can: a change then needs one message less.
            self.node.log.set_active(report.is_active());
            self.node.log.publish_report(report.encode());
            tokio::select! {
                Ok(()) = running.changed() => {}
                Ok(()) = health.changed() => sleep(REPORT_DELAY).await,
                // Another node may wait for this progress before it runs the hook for the next event.
                Ok(()) = hooks.changed() => {}
                Ok(()) = acme.changed() => {}
                Ok(()) = phase.changed() => {}
                Ok(()) = conditions.changed() => {}
                // Until the others have the new roles, their status shows two holders or none.
                () = self.roles_change(&report.roles) => {}
                // A standalone node accepts no peer that could read it.
                () = self.node.beat.sleep(REPORT_INTERVAL), if !self.node.config.standalone => {}
            }
        }
    }

    /// Waits until this node has other roles than `reported`.
    async fn roles_change(&self, reported: &BTreeMap<String, Role>) {
        if let Some(vips) = &self.node.vips
            && vips.views().wait_for(|views| roles_of(views) != *reported).await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }
}

/// Whether other nodes may enforce limits by the counts in this node's report.
fn shares_limits(cluster: &ClusterConfig) -> bool {
    cluster.vips.iter().any(|vip| vip.spread.is_some())
        || cluster.services.iter().any(|it| it.client_rate.is_some())
}

fn roles_of(views: &[VipView]) -> BTreeMap<String, Role> {
    views.iter().map(|view| (view.name.clone(), view.role)).collect()
}

/// Whether an event is about a virtual address, and machine-readable.
fn is_move(event: &Event) -> bool {
    !event.kind.is_empty() && Subject::of(&event.subject).vip().is_some()
}

fn quorum_facts(status: &consensus::Status) -> QuorumFacts {
    let leader = status.leader.and_then(|id| status.members.iter().find(|member| member.id == id));
    let voters = status.members.iter().filter(|member| member.voter).count();
    QuorumFacts {
        reached: status.quorum,
        connected: status.reachable,
        voters,
        needed: status.needed,
        leader: leader.map(|member| member.name.clone()),
        term: status.term,
        stopped: status.stopped.clone(),
        upgrading: status.is_suspended,
        is_stalled: status.is_stalled,
    }
}
