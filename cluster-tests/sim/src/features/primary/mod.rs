//! The choice of the primary: each process runs the daemon's health core against simulated databases.
//!
//! `databases` has the servers and their faults, and `promises` the invariants. This file is the core's driver.

pub mod databases;
mod promises;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_daemon::features::health::core::{Core, OBSERVE_INTERVAL};
use cygnet_daemon::features::health::peers::Duty;
use cygnet_daemon::features::health::saved::{Claims, FILE, Saved, UpgradeData};
use cygnet_daemon::shared::view::Presence;
use cygnet_daemon::types::report::{NodeReport, Phase, Unfit};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::health::{CheckOutcome, Now, Terms, Ticket};
use cygnet_traffic::plan::{Admin, Admission, Registry, SourceAddress};

use self::databases::{Databases, Db, State};
use self::promises::{Promises, Watch};

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The position of the configuration in which the service has another name. Only scripts select it.
pub const RENAMED_SERVICE: usize = 2;
/// The `interval` and the `timeout` of the checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// With renames, the servers exchange their names after this many versions.
const VERSIONS_PER_RENAME: u64 = 3;

// The planted faults. Random runs meet most of their races too seldom, so `tests/sim/primary.rs` has scenarios for those.
pub const FORGET_CLAIMS: &str = "ForgetClaims";
pub const FORGET_DEPOSED: &str = "ForgetDeposed";
pub const STORE_NAME_ONLY: &str = "StoreNameOnly";
pub const UPGRADE_NO_CLAIMS: &str = "UpgradeNoClaims";
pub const UPGRADE_NAMES_ONLY: &str = "UpgradeNamesOnly";
pub const UPGRADE_NO_WAIT: &str = "UpgradeNoWait";
pub const UPGRADE_NO_ROLE: &str = "UpgradeNoRole";
pub const UPGRADE_DOUBT: &str = "UpgradeDoubt";
pub const AWAIT_NO_PEER: &str = "AwaitNoPeer";
pub const FORGET_LOST_PEERS: &str = "ForgetLostPeers";
pub const DISTRUST_OTHER_VERSIONS: &str = "DistrustOtherVersions";
pub const HIDE_CLAIMS: &str = "HideClaims";
pub const HIDE_PASSING: &str = "HidePassing";
pub const REPORT_NAME_ONLY: &str = "ReportNameOnly";
pub const STANDBY_ELECTS: &str = "StandbyElects";
pub const IGNORE_SPLIT_END: &str = "IgnoreSplitEnd";
pub const OVERLOOK_REPLICAS: &str = "OverlookReplicas";
pub const KEEP_SESSIONS: &str = "KeepSessions";
/// Results of server 0 are taken for newer than they are, by `MISDATED_CHECKS` checks.
pub const MISDATE_RESULTS: &str = "MisdateResults";
const MISDATED_CHECKS: usize = 5;

pub struct Primary {
    pub databases: Databases,
    /// The configuration, and the same with exchanged names if the run has renames.
    configs: Vec<ClusterConfig>,
    /// The position of the configuration that a script has selected; otherwise the version of the log selects it.
    pub selected: Option<usize>,
    is_behind_vip: bool,
    promises: Promises,
    random: Random,
    mutation: Option<&'static str>,
}

pub struct Process {
    core: Core,
    registry: Registry,
    clients: ClientTable,
    /// The position in [`Primary::configs`] of the configuration that runs.
    config: usize,
    /// When it began to run. The core discards the results of earlier checks.
    configured: Time,
    /// The checks in progress, each with its end.
    probes: Vec<(Time, Ticket, Db, CheckOutcome)>,
    /// The last states of server 0, for [`MISDATE_RESULTS`].
    past: VecDeque<State>,
    next_observation: Time,
    duty: Duty,
    /// The old process held the address when it handed over.
    was_holder: bool,
    /// The claims of the last round, and those in the file.
    claims: Claims,
    stored: Claims,
    /// The admission of each server, and whether its writers are refused because it is deposed.
    admissions: Vec<(Admission, bool)>,
    watch: Watch,
}

impl Process {
    /// The server that gets new clients.
    pub fn writer(&self) -> Option<Db> {
        self.admissions
            .iter()
            .position(|(admission, _)| matches!(admission, Admission::Open | Admission::LastResort))
    }
}

fn address(db: Db) -> String {
    format!("10.2.0.{db}:5432")
}

/// The chosen server, and the date of its term.
fn choice(claims: &Claims) -> Option<(Db, u64)> {
    let claim = claims.values().next()?;
    Some(((0..3).find(|db| claim.address == Some(address(*db)))?, claim.since_ms))
}

fn config(databases: &Databases, is_behind_vip: bool, position: usize) -> Option<ClusterConfig> {
    let (service, shift) = if position == RENAMED_SERVICE { ("orders", 0) } else { ("db", position) };
    let mut text = format!(
        "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n\
         [[service]]\nname = '{service}'\nlisten = ['{}:5432']\nwhen_none = 'refuse'\nprimaries = '{}'\n\
         check = {{ type = 'postgresql', role = 'primary', interval = '{CHECK_INTERVAL:?}' }}\n",
        if is_behind_vip { "192.0.2.100" } else { "192.0.2.1" },
        if databases.are_equal { "one-of-many" } else { "one" },
    );
    for db in databases.all() {
        let name = (db + shift) % databases.all().len();
        writeln!(text, "[[service.server]]\nname = 'db{name}'\naddress = '{}'", address(db)).ok()?;
    }
    parse_cluster(&text, "simulated").ok()
}

impl Feature for Primary {
    const NAME: &'static str = "primary";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(DISTRUST_OTHER_VERSIONS, 8)];

    type Process = Process;
    type UpgradeData = UpgradeData;

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let is_scripted = plan.classes.is_empty();
        if random.per_mille(500) && mutation.is_none() && !is_scripted {
            return None;
        }
        // A script has two servers, and its seed selects how clients reach them.
        let mut draws = |chance| !is_scripted && random.per_mille(chance);
        let databases = Databases::new(2 + usize::from(draws(300)), draws(150));
        let is_behind_vip = if is_scripted { plan.seed == 0 } else { draws(800) };
        let last = if is_scripted { RENAMED_SERVICE } else { usize::from(draws(400)) };
        let configs = (0..=last).filter_map(|position| config(&databases, is_behind_vip, position)).collect();
        Some(Self {
            databases,
            configs,
            selected: is_scripted.then_some(0),
            is_behind_vip,
            promises: Promises::default(),
            random,
            mutation,
        })
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<Self::UpgradeData>) -> Option<Process> {
        if host.is_witness() {
            return None;
        }
        let stored: Claims = host.directory.read_json(FILE);
        let was_holder = handed.as_ref().is_some_and(|handed| handed.holds);
        let mut saved = Saved { stored: stored.clone(), upgrade_data: handed };
        let watch = self.promises.on_start(host, &saved);
        self.spoil(&mut saved);
        let mut process = Process {
            core: Core::new(host.now, self.random.next(), saved),
            registry: Registry::new(1),
            clients: ClientTable::new(64),
            config: usize::MAX,
            configured: host.now,
            probes: Vec::new(),
            past: VecDeque::new(),
            next_observation: host.now,
            duty: Duty::default(),
            was_holder,
            claims: Claims::new(),
            stored,
            admissions: Vec::new(),
            watch,
        };
        self.configure(&mut process, host);
        Some(process)
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        self.configure(process, host);
        self.finish_checks(process, host);
        self.observe(process, host);
        self.operate(process, host);
        if let Some(round) = process.core.poll(now(host), host.now) {
            host.delay_reclaim(round.delays_reclaim);
            for (upstream, _) in round.ending.iter().filter(|_| self.mutation != Some(KEEP_SESSIONS)) {
                process.watch.sessions.retain(|db| address(*db) != upstream.address.to_string());
            }
            if round.has_changed {
                self.read_decisions(process, host);
                host.publish_report();
            }
            if process.claims != process.stored && host.directory.write_json(FILE, &process.claims).is_ok() {
                process.stored.clone_from(&process.claims);
            }
            let is_starting_holder = process.was_holder && host.view.phase == Phase::Starting;
            let has_clients = !self.is_behind_vip || process.duty.holds || is_starting_holder;
            self.promises.check(&self.databases, process, host, has_clients)?;
        }
        self.start_checks(process, host);
        host.wake_at(process.core.poll_timeout().into_iter().fold(process.next_observation, Time::min));
        Ok(())
    }

    fn report(&self, process: &Process, _: &Host<'_>, report: &mut NodeReport) {
        report.health = process.core.report();
        match (self.mutation, &mut report.health) {
            (Some(HIDE_CLAIMS), Some(health)) => health.primaries.clear(),
            (Some(HIDE_PASSING), Some(health)) => (health.passing, health.wavering) = (None, None),
            (Some(REPORT_NAME_ONLY), Some(health)) => {
                health.primaries.values_mut().for_each(|claim| claim.address = None);
            }
            _ => {}
        }
    }

    fn upgrade_data(&mut self, process: &mut Process, host: &mut Host<'_>) -> Self::UpgradeData {
        process.core.upgrade_data(host.now)
    }

    fn tick(&mut self, _: &mut Processes<Process>, world: &World) -> Checked {
        self.databases.advance(world, &mut self.random);
        Ok(())
    }

    fn finish(&mut self, processes: &mut Processes<Process>, world: &World) -> Checked {
        let members = processes.iter().filter(|(id, _)| world.node(id.node).admitted);
        let writers: Vec<_> = members.map(|(_, process)| process.writer()).collect();
        let expected = if self.databases.are_equal {
            writers.first().copied().flatten()
        } else {
            Some(self.databases.primary)
        };
        ensure(writers.iter().all(|writer| writer.is_some() && *writer == expected), || {
            format!("in the end the nodes send writers to {writers:?}, instead of {expected:?}")
        })
    }
}

fn now(host: &Host<'_>) -> Now {
    Now { time: host.now, unix_ms: host.unix_ms }
}

impl Primary {
    fn service(&self, process: &Process) -> &str {
        self.configs.get(process.config).map_or("", |config| &config.services[0].name)
    }

    fn names<'c>(&'c self, process: &Process) -> impl Iterator<Item = &'c str> + use<'c> {
        let servers =
            self.configs.get(process.config).into_iter().flat_map(|config| &config.services[0].servers);
        servers.map(|server| server.name.as_str())
    }

    fn spoil(&self, saved: &mut Saved) {
        let Saved { stored, upgrade_data } = saved;
        let handed = upgrade_data.as_mut().and_then(|upgrade_data| upgrade_data.claims.as_mut());
        for claim in stored.values_mut().chain(handed.into_iter().flat_map(Claims::values_mut)) {
            match self.mutation {
                Some(FORGET_DEPOSED) => claim.terms = Terms::default(),
                Some(STORE_NAME_ONLY) => claim.address = None,
                _ => {}
            }
        }
        match (self.mutation, upgrade_data) {
            (Some(FORGET_CLAIMS), None) => stored.clear(),
            (Some(UPGRADE_NO_CLAIMS), Some(upgrade_data)) => upgrade_data.claims = None,
            (Some(UPGRADE_NAMES_ONLY), Some(upgrade_data)) => upgrade_data.checked = None,
            (Some(UPGRADE_NO_WAIT), Some(upgrade_data)) => upgrade_data.writers_wait_ms = Some(0),
            (Some(UPGRADE_DOUBT), Some(upgrade_data)) => upgrade_data.doubts_primary = true,
            (Some(UPGRADE_NO_ROLE), Some(upgrade_data)) => upgrade_data.holds = false,
            _ => {}
        }
    }

    fn configure(&mut self, process: &mut Process, host: &Host<'_>) {
        let position = (host.status.version / VERSIONS_PER_RENAME) as usize % self.configs.len().max(1);
        let position = self.selected.unwrap_or(position);
        let Some(config) = self.configs.get(position).filter(|_| position != process.config) else { return };
        let plan = process
            .registry
            .plan(config, &process.clients, &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel));
        process.core.configure(now(host), host.now, &plan, config);
        (process.config, process.configured) = (position, host.now);
    }

    fn start_checks(&mut self, process: &mut Process, host: &Host<'_>) {
        for ticket in process.core.start_checks(host.now) {
            let Some(db) = self.names(process).position(|name| *name == *ticket.server) else { continue };
            let mut state = self.databases.seen_from(host.world, host.id.node, db);
            if db == 0 && self.mutation == Some(MISDATE_RESULTS) {
                process.past.push_front(state);
                process.past.truncate(MISDATED_CHECKS + 1);
                state = process.past.back().copied().unwrap_or(state);
            }
            let takes = if state == State::Silent { CHECK_INTERVAL } else { Duration::ZERO };
            process.probes.push((host.now + takes, ticket, db, self.databases.outcome(state)));
        }
    }

    /// A response is read at the next step, which makes a check last up to 100 ms.
    fn finish_checks(&mut self, process: &mut Process, host: &Host<'_>) {
        for (ended, ticket, db, mut outcome) in
            Vec::from_iter(process.probes.extract_if(.., |(ends, ..)| *ends <= host.now))
        {
            if matches!(outcome, CheckOutcome::OtherRole(_)) && ended >= process.configured {
                self.promises.on_replica_seen(&mut process.watch, host, db);
                if self.mutation == Some(OVERLOOK_REPLICAS) {
                    outcome = CheckOutcome::Superseded("it is not the primary".to_owned());
                }
            }
            process.core.record(host.now, ticket, outcome);
        }
    }

    fn observe(&mut self, process: &mut Process, host: &Host<'_>) {
        let mut duty = Duty::new(host.status.version, host.vips);
        if host.now < process.next_observation && duty.split_ends == process.duty.split_ends {
            return;
        }
        if duty.split_ends > process.duty.split_ends && process.writer().is_some() {
            self.promises.on_split_end(host);
        }
        process.duty = duty.clone();
        process.next_observation = host.now + OBSERVE_INTERVAL;
        // The daemon's elections start only after the first plan, and clients arrive before that.
        duty.holds &= !(process.was_holder && host.view.phase == Phase::Starting);
        let mut view = Cow::Borrowed(host.view);
        match self.mutation {
            Some(AWAIT_NO_PEER) => {
                let awaited =
                    view.to_mut().peers.iter_mut().filter(|peer| peer.presence == Presence::Awaited);
                awaited.for_each(|peer| peer.presence = Presence::Lost);
            }
            Some(FORGET_LOST_PEERS) if !duty.holds => {
                view.to_mut().peers.retain(|peer| peer.presence != Presence::Lost);
            }
            Some(DISTRUST_OTHER_VERSIONS) => {
                view.to_mut().unfit = Some(Unfit::LogStopped { reason: String::new(), is_stalled: false });
            }
            Some(STANDBY_ELECTS) => duty.holds = true,
            Some(IGNORE_SPLIT_END) => duty.split_ends = 0,
            _ => {}
        }
        process.core.observe(host.now, &view, duty, |_, _| false);
    }

    /// The operator follows the alert if the deposed server is the right primary after all.
    fn operate(&mut self, process: &mut Process, host: &Host<'_>) {
        let db = self.databases.primary;
        let is_refused = process.admissions.get(db).is_some_and(|(_, is_refused)| *is_refused);
        if is_refused && self.databases.is_idle() && self.random.per_mille(100) {
            let name = self.names(process).nth(db).unwrap_or_default();
            if process.core.reinstate(now(host), host.now, self.service(process), name) {
                host.world.count("primary: the operator reinstates a deposed primary");
                self.promises.on_command(&mut process.watch, host, choice(&process.core.claims()));
            }
        }
    }

    fn read_decisions(&self, process: &mut Process, host: &Host<'_>) {
        let service = self.service(process);
        let refused = process.core.refused(service);
        let admission = |name: &str| {
            (process.core.decision(service, name).admission, refused.iter().any(|it| it == name))
        };
        (process.admissions, process.claims) =
            (self.names(process).map(admission).collect(), process.core.claims());
        host.note(format_args!("primary: {:?}, {:?}", process.admissions, process.claims.get(service)));
    }
}
