//! A UDP server without a health check restarts, or stops for longer, behind the proxy and behind the kernel.
//!
//! Each holder has one long flow to it, and begins a new flow in each step. The production code selects the servers, judges
//! the failures, and passes them on to the standby and through upgrades.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{ClusterConfig, DataPath};
use cygnet_config::parse_cluster;
use cygnet_daemon::features::health::ForwardedFlows;
use cygnet_daemon::features::health::core::{Core, OBSERVE_INTERVAL};
use cygnet_daemon::features::health::peers::Duty;
use cygnet_daemon::features::health::port_test::schedule::PortResult;
use cygnet_daemon::features::health::saved::{Claims, Saved, UpgradeData};
use cygnet_daemon::types::health::HealthReport;
use cygnet_traffic::availability::{Evidence, ServerFailure, State};
use cygnet_traffic::balance::{Choice, FlowFacts, on_trial, serving};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::health::{Health, Now};
use cygnet_traffic::plan::{Admin, Registry, ServicePlan, SourceAddress};

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The planted fault: the port of a refusing server is not tested.
const SKIP_PORT_TESTS: &str = "SkipPortTests";

/// The name of the count of long flows that have left their server.
pub const LONG_FLOW_MOVES: &str = "server-failures: a long flow moves";

const VIP: &str = "www";
/// The position of the server that fails.
const FIRST: usize = 0;
const RESTART_MS_MAX: u64 = 1500;
/// Shorter than `blacklist`, so that no trial is due within a stop.
const STOP_MS_MAX: u64 = 20_000;
/// A holder readmits a running server within this many steps, or 4 s. A frozen process takes no steps.
const RETURN_STEPS_MAX: u32 = 16;

pub struct ServerFailures {
    config: ClusterConfig,
    /// Counts the starts and the stops of the server. It runs in the even phases.
    phase: u64,
    phase_began: Time,
    phase_ends: Time,
    is_quick_restart: bool,
    /// The last report of each node. The field in the nodes' own reports belongs to [`super::primary`].
    reports: BTreeMap<u64, Option<HealthReport>>,
    random: Random,
    mutation: Option<&'static str>,
}

pub struct Process {
    core: Core,
    service: Arc<ServicePlan>,
    clients: ClientTable,
    next_step: Time,
    seen: Seen,
}

/// The experience of a node's clients, since it holds the address.
#[derive(Clone, Copy, Default)]
pub struct Seen {
    /// The last phases in which the server has responded, and in which it has refused.
    responded: Option<u64>,
    refused: Option<u64>,
    steps_without_return: u32,
}

impl Feature for ServerFailures {
    const NAME: &'static str = "server-failures";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(SKIP_PORT_TESTS, 0)];

    type Process = Process;
    type UpgradeData = (UpgradeData, Seen);

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        if mutation.is_none() && (plan.classes.is_empty() || !random.per_mille(200)) {
            return None;
        }
        let path = random.pick(&["", "forward = 'kernel'"])?;
        let text = format!(
            "[[vip]]\nname = '{VIP}'\naddress = '192.0.2.100'\nid = 51\n\
             [[service]]\nname = 'calls'\ntransport = 'udp'\nlisten = ['192.0.2.100:53']\n\
             servers = ['10.3.0.1:53', '10.3.0.2:53']\n{path}"
        );
        Some(Self {
            config: parse_cluster(&text, "simulated").ok()?,
            phase: 0,
            phase_began: Time::ZERO,
            phase_ends: Time::ZERO + random.ms(5000, 10_000),
            is_quick_restart: false,
            reports: BTreeMap::new(),
            random,
            mutation,
        })
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<Self::UpgradeData>) -> Option<Process> {
        if host.is_witness() {
            return None;
        }
        let (upgrade_data, seen) = handed.unzip();
        let source = SourceAddress::Fixed([10, 3, 0, 9].into());
        let clients = ClientTable::new(64);
        let plan = Registry::new(1).plan(&self.config, &clients, &|_, _| Admin::Ready, &|_, _| Ok(source));
        let mut core = Core::new(host.now, self.random.next(), Saved { stored: Claims::new(), upgrade_data });
        core.configure(Now { time: host.now, unix_ms: host.unix_ms }, host.now, &plan, &self.config);
        let service = Arc::clone(&plan.services[0]);
        let seen = Seen { steps_without_return: 0, ..seen.unwrap_or_default() };
        Some(Process { core, service, clients, next_step: host.now, seen })
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        if host.now < process.next_step {
            return Ok(());
        }
        process.next_step = host.now + OBSERVE_INTERVAL;
        let duty = Duty::new(host.status.version, host.vips);
        let holds = duty.held.iter().any(|vip| vip == VIP);
        self.run_core(process, duty, host);
        if !holds {
            process.seen = Seen::default();
            return Ok(());
        }
        if self.is_running() { self.serve(process, host) } else { self.refuse(process, host) }
    }

    fn upgrade_data(&mut self, process: &mut Process, host: &mut Host<'_>) -> Self::UpgradeData {
        (process.core.upgrade_data(host.now), process.seen)
    }

    fn tick(&mut self, _: &mut Processes<Process>, world: &World) -> Checked {
        if world.now < self.phase_ends {
            return Ok(());
        }
        self.phase += 1;
        self.is_quick_restart = !self.is_running() && self.random.per_mille(500);
        let length = if self.is_quick_restart {
            self.random.ms(100, RESTART_MS_MAX)
        } else {
            self.random.ms(6000, STOP_MS_MAX)
        };
        self.phase_began = world.now;
        self.phase_ends = world.now + length;
        Ok(())
    }
}

impl ServerFailures {
    /// Whether the server is away for a quick restart.
    #[must_use]
    pub fn restarts(&self) -> bool {
        self.is_quick_restart
    }

    /// Whether the nodes see this phase in its true length. By a clock that has jumped, a restart is a long outage, and a
    /// stop outlasts `blacklist`. Other nodes inherit that view.
    fn has_true_length(&self, world: &World) -> bool {
        world.last_jump() < Some(self.phase_began)
    }

    fn is_running(&self) -> bool {
        self.phase.is_multiple_of(2)
    }

    fn run_core(&mut self, process: &mut Process, duty: Duty, host: &Host<'_>) {
        let mut view = host.view.clone();
        for peer in &mut view.peers {
            if let Some(report) = &mut peer.last_report {
                Arc::make_mut(report).health = self.reports.get(&peer.id).cloned().flatten();
            }
        }
        process.core.observe(host.now, &view, duty, |_, _| false);
        if self.mutation != Some(SKIP_PORT_TESTS) {
            let result = if self.is_running() {
                PortResult::Open
            } else {
                PortResult::Refused { host_responds: true }
            };
            for test in process.core.start_port_tests(host.now, host.now) {
                process.core.record_port_test(&test, result, host.now, host.now);
            }
        }
        process.core.poll(Now { time: host.now, unix_ms: host.unix_ms }, host.now);
        self.reports.insert(host.id.node, process.core.report());
    }

    fn serve(&self, process: &mut Process, host: &Host<'_>) -> Checked {
        let service = Arc::clone(&process.service);
        let server = &service.servers[FIRST];
        if process.selects_first(host.now)
            && let Some(address) = server.address.inet()
        {
            let flows = ForwardedFlows { begun: 1, responded: 1, ..ForwardedFlows::default() };
            process.core.count_forwarded(&service.name, address, flows, host.now);
            service.report(FIRST, Evidence::Works, host.now);
            process.seen.responded = Some(self.phase);
        }
        if server.state.availability(&service.settings, host.now) == State::Good {
            process.seen.steps_without_return = 0;
        } else {
            process.seen.steps_without_return += 1;
        }
        ensure(process.seen.steps_without_return <= RETURN_STEPS_MAX, || {
            format!("node {} does not readmit a running server", host.id.node)
        })
    }

    fn refuse(&self, process: &mut Process, host: &Host<'_>) -> Checked {
        let node = host.id.node;
        let service = Arc::clone(&process.service);
        let server = &service.servers[FIRST];
        process.seen.steps_without_return = 0;
        let gets_new_flow = process.selects_first(host.now);
        if process.seen.refused == Some(self.phase) && self.has_true_length(host.world) {
            host.world.count("server-failures: a stopped server is avoided");
            ensure(!gets_new_flow, || format!("node {node} sends a further flow to a stopped server"))?;
            let health = process.core.decision(&service.name, &server.name).health;
            ensure(health == Health::Down, || format!("a stopped server is {health:?} on node {node}"))?;
        }
        let has_long_flow = process.seen.responded == Some(self.phase - 1);
        if has_long_flow || gets_new_flow {
            service.report(FIRST, Evidence::Failed(ServerFailure::Refused), host.now);
            process.seen.refused = Some(self.phase);
        }
        let flow = FlowFacts { has_responses: true, waited: Duration::ZERO };
        if has_long_flow && flow.leaves(&service, server, host.now) {
            process.seen.responded = None;
            host.world.count(LONG_FLOW_MOVES);
            return ensure(!self.is_quick_restart || !self.has_true_length(host.world), || {
                format!("a quick restart moves a long flow on node {node}")
            });
        }
        Ok(())
    }
}

impl Process {
    /// Whether a new flow reaches the server that fails.
    fn selects_first(&self, now: Time) -> bool {
        let service = &self.service;
        if service.settings.data_path() == DataPath::Kernel {
            let is_ipv4 = true;
            return serving(service, is_ipv4, now).contains(&FIRST)
                || on_trial(service, is_ipv4, now).contains(&FIRST);
        }
        let client = SocketAddr::from(([198, 51, 100, 1], 4711));
        let mut choice = Choice::begin(service, &self.clients, (client, client.ip()), now, 0);
        choice.next(service, &self.clients, now, 0).is_ok_and(|pick| pick.server == FIRST)
    }
}
