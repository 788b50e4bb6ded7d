//! A large configuration, in which the health core decides again only for the services that an event has marked.
//!
//! Servers fail for one node or for all, and clients meet them. A full pass must then change no decision.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_config::size::SMALL_SERVICES_MAX;
use cygnet_daemon::features::health::connect_test::{self, Results, TestResult, TestTarget};
use cygnet_daemon::features::health::core::{Core, OBSERVE_INTERVAL};
use cygnet_daemon::features::health::peers::Duty;
use cygnet_daemon::features::health::saved::{Claims, Saved, UpgradeData};
use cygnet_daemon::types::health::HealthReport;
use cygnet_traffic::availability::{Evidence, ServerFailure};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::health::Now;
use cygnet_traffic::plan::{self, Admin, Registry, RequestFailure, SourceAddress};

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The planted fault: the core is not notified of a failure that a worker has met.
const MISS_FAILURES: &str = "MissFailures";

/// The settings of the services whose servers fail. The others only make the configuration large.
const SETTINGS: [&str; 8] = [
    "",
    "blacklist = '3s'",
    "blacklist = '0s'",
    "when_none = 'refuse'\ncheck = { type = 'tcp' }",
    "check = { type = 'tcp' }",
    "check = { type = 'tcp', on_down = 'close' }",
    "http = { balance = 'request' }\nmax_fails = 2\nfail_timeout = '2s'",
    "forward = 'kernel'",
];
const FIRST_PORT: u16 = 20_000;

#[derive(Clone, Copy)]
enum Fault {
    Refuses,
    FailsRequests,
    /// For this node only.
    Unreachable(u64),
}

pub struct ManyServices {
    config: ClusterConfig,
    /// By the server's port.
    faults: BTreeMap<u16, Fault>,
    /// The last report of each node. The field in the nodes' own reports belongs to [`super::primary`].
    reports: BTreeMap<u64, Option<HealthReport>>,
    random: Random,
    mutation: Option<&'static str>,
}

pub struct Process {
    core: Core,
    registry: Registry,
    plan: plan::Plan,
    next_observation: Time,
    next_tests: Time,
}

fn service(number: usize) -> String {
    let port = usize::from(FIRST_PORT) + 2 * number;
    format!(
        "[[service]]\nname = 's{number}'\nlisten = ['192.0.2.100:{port}']\n\
         servers = ['10.3.0.1:{port}', '10.3.0.2:{}']\n{}\n",
        port + 1,
        SETTINGS.get(number).unwrap_or(&"")
    )
}

impl Feature for ManyServices {
    const NAME: &'static str = "many-services";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(MISS_FAILURES, 0)];

    type Process = Process;
    type UpgradeData = UpgradeData;

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        // The full passes take several times as long as the rest of a run.
        if mutation.is_none() && (plan.classes.is_empty() || !random.per_mille(20)) {
            return None;
        }
        let mut text = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n".to_owned();
        text.extend((0..=SMALL_SERVICES_MAX).map(service));
        let config = parse_cluster(&text, "simulated").ok()?;
        Some(Self { config, faults: BTreeMap::new(), reports: BTreeMap::new(), random, mutation })
    }

    fn start(&mut self, host: &mut Host<'_>, upgrade_data: Option<UpgradeData>) -> Option<Process> {
        if host.is_witness() {
            return None;
        }
        let source = SourceAddress::Fixed([10, 3, 0, 9].into());
        let registry = Registry::new(1);
        let plan =
            registry.plan(&self.config, &ClientTable::new(64), &|_, _| Admin::Ready, &|_, _| Ok(source));
        let mut core = Core::new(host.now, self.random.next(), Saved { stored: Claims::new(), upgrade_data });
        core.configure(Now { time: host.now, unix_ms: host.unix_ms }, host.now, &plan, &self.config);
        Some(Process { core, registry, plan, next_observation: host.now, next_tests: host.now })
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        if host.now < process.next_observation {
            return Ok(());
        }
        process.next_observation = host.now + OBSERVE_INTERVAL;
        self.serve_client(process, host);
        self.run_checks(process, host);
        let mut view = host.view.clone();
        for peer in &mut view.peers {
            if let Some(report) = &mut peer.last_report {
                Arc::make_mut(report).health = self.reports.get(&peer.id).cloned().flatten();
            }
        }
        let now = Now { time: host.now, unix_ms: host.unix_ms };
        process.core.observe(host.now, &view, Duty::new(host.status.version, host.vips), |_, _| false);
        if process.core.poll(now, host.now).is_none() {
            return Ok(());
        }
        self.reports.insert(host.id.node, process.core.report());
        host.world.count("many-services: a full pass is compared");
        let missed = process.core.full_pass(now, host.now);
        ensure(missed.is_empty(), || format!("on node {}, a full pass changes {missed:?}", host.id.node))
    }

    fn upgrade_data(&mut self, process: &mut Process, host: &mut Host<'_>) -> UpgradeData {
        process.core.upgrade_data(host.now)
    }

    fn tick(&mut self, _: &mut Processes<Process>, _: &World) -> Checked {
        if self.random.per_mille(100) {
            let port = FIRST_PORT + self.random.below(2 * SETTINGS.len() as u64) as u16;
            let fault = match self.random.below(4) {
                0 => Fault::Refuses,
                1 => Fault::FailsRequests,
                _ => Fault::Unreachable(self.random.between(1, 2)),
            };
            if self.faults.remove(&port).is_none() {
                self.faults.insert(port, fault);
            }
        }
        Ok(())
    }
}

impl ManyServices {
    fn connect(&self, node: u64, port: u16) -> TestResult {
        match self.faults.get(&port) {
            Some(Fault::Refuses) => TestResult::Refused,
            Some(Fault::Unreachable(from)) if *from == node => TestResult::Failed("timeout".to_owned()),
            _ => TestResult::Passed,
        }
    }

    /// Records the result of one request, as a worker does.
    fn serve_client(&mut self, process: &mut Process, host: &Host<'_>) {
        let number = self.random.below(2 * SETTINGS.len() as u64) as usize;
        let service = &process.plan.services[number / 2];
        let (settings, server) = (&service.settings, &service.servers[number % 2].state);
        if server.standing(host.now, settings).is_excluded() {
            return;
        }
        let port = FIRST_PORT + number as u16;
        if self.connect(host.id.node, port).has_failed() {
            server.report(Evidence::Failed(ServerFailure::Refused), settings, host.now);
        } else {
            server.report(Evidence::Works, settings, host.now);
            match self.faults.get(&port) {
                Some(Fault::FailsRequests) => {
                    server.count_failure(RequestFailure::Timeout, settings.max_fails, host.now);
                }
                _ => server.count_success(),
            }
        }
        let notified = pin!(process.registry.standing_changed());
        if notified.poll(&mut Context::from_waker(Waker::noop())).is_ready()
            && self.mutation != Some(MISS_FAILURES)
        {
            process.core.invalidate();
        }
    }

    fn run_checks(&self, process: &mut Process, host: &Host<'_>) {
        for ticket in process.core.start_checks(host.now) {
            let mut servers = process.plan.service(&ticket.service).into_iter().flat_map(|it| &it.servers);
            if let Some(address) =
                servers.find(|it| it.name == ticket.server).and_then(|it| it.address.inet())
            {
                process.core.record(host.now, ticket, self.connect(host.id.node, address.port()).into());
            }
        }
        if host.now >= process.next_tests {
            process.next_tests = host.now + connect_test::INTERVAL;
            let mut results = Results::new();
            for target in process.core.next_tests() {
                if let TestTarget::Port { address, .. } = target {
                    results.insert(target, self.connect(host.id.node, address.port()));
                }
            }
            process.core.record_tests((host.now, host.now), &results);
        }
    }
}
