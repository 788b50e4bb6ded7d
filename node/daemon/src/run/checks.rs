//! Runs the health checks of a node: opens the connections that the scheduler ([`Checks`]) asks for, and
//! reports the results to the servers of the plan, to the event log and to the other nodes. The programs that
//! belong to virtual addresses are checked beside the servers ([`local`]).

pub(super) mod local;
mod primary;
mod standby;
mod target;

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use cygnet_config::model::{Endpoint, Vip, WhenNone};
use cygnet_ha::clock::utc;
use cygnet_ha::events::Severity;
use cygnet_ha::time::Time;
use cygnet_traffic::health::probe::{Target, probe};
use cygnet_traffic::health::{Checks, EventLimit, Flip, Outcome, State, Ticket, Wanted};
use cygnet_traffic::plan::{Plan, ServerState, ServicePlan};
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, sleep_until};

use self::target::target;
use super::connections::close_server;
use super::facts::millis;
use super::node::Node;
use super::passwords::Passwords;
use crate::control::health::{CheckState, CheckView, HealthReport, WAVERING_REPORTED};

/// The results of the checks. Locked for moments, never by a worker.
pub(crate) struct Health {
    started: Instant,
    checks: Mutex<Checks>,
    /// Incremented when a server changes its state, and when other servers are checked.
    changed: watch::Sender<u64>,
}

impl Health {
    /// `down` lists the servers that the process before this one had found down.
    pub(super) fn new(node: &str, down: Vec<(String, String)>) -> Self {
        // The seed depends on the node and on the time of the start, so that no two nodes check in step, even
        // if they start together.
        let mut hasher = DefaultHasher::new();
        (node, utc()).hash(&mut hasher);
        let checks = Mutex::new(Checks::new(hasher.finish()).with_down(down));
        Self { started: Instant::now(), checks, changed: watch::Sender::new(0) }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_changed(&self) {
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Notifies when a server goes up or down, or when other servers are checked.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.checks().is_empty()
    }

    /// Whether a server is down by the checks of this node.
    pub(crate) fn is_down(&self, service: &str, server: &str) -> bool {
        self.checks().state(service, server) == Some(State::Down)
    }

    /// The servers that are down by the checks of this node: service and name.
    pub(super) fn down(&self) -> Vec<(String, String)> {
        let not_up = self.checks().not_up();
        let down = not_up.into_iter().filter(|(_, _, state)| *state == State::Down);
        down.map(|(service, server, _)| (service.to_string(), server.to_string())).collect()
    }

    /// The report for the other nodes; `None` if nothing is checked.
    pub(crate) fn report(&self) -> Option<HealthReport> {
        let (not_up, wavering) = {
            let checks = self.checks();
            let wavering =
                checks.wavering().map(|(service, server)| (service.to_string(), server.to_string()));
            let wavering: Vec<_> = wavering.take(WAVERING_REPORTED + 1).collect();
            ((!checks.is_empty()).then(|| checks.not_up())?, wavering)
        };
        let wavering = (wavering.len() <= WAVERING_REPORTED).then_some(wavering);
        let named =
            not_up.iter().map(|(service, server, state)| (&**service, &**server, *state == State::Down));
        Some(HealthReport { wavering, ..HealthReport::of(named) })
    }

    /// The results for a server; `None` if it is not checked.
    pub(crate) fn view(&self, service: &str, server: &str) -> Option<CheckView> {
        let figures = self.checks().figures(service, server, self.now())?;
        Some(CheckView {
            state: match figures.state {
                State::Unknown => CheckState::Unknown,
                State::Up => CheckState::Up,
                State::Down => CheckState::Down,
            },
            state_age_ms: millis(figures.lasted),
            reason: figures.reason,
            passed_row: figures.passed_row,
            failed_row: figures.failed_row,
            rise: figures.rise,
            fall: figures.fall,
            passed: figures.passed,
            failed: figures.failed,
            not_asked: figures.not_asked,
            flips: figures.flips,
            took_us: figures.took.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX)),
            elsewhere: Vec::new(),
        })
    }
}

/// A server of the plan with what its check needs.
struct Checked {
    target: Arc<Target>,
    /// Its address for clients, used in events.
    address: Endpoint,
    /// Weak, so that a server that is in no plan any more can be dropped.
    state: Weak<ServerState>,
    regular: bool,
    /// Whether its connections are closed while it is down.
    closes: bool,
    /// Whether its service refuses clients while all servers are down.
    refuses: bool,
    /// It is no server, but a program of this node that belongs to a virtual address.
    is_local: bool,
}

type Key = (Arc<str>, Arc<str>);

/// How often this node looks whether it still hears the others, and what they say.
const LISTEN_EVERY: Duration = Duration::from_millis(500);

/// The state of the task.
struct Driver {
    node: Arc<Node>,
    servers: HashMap<Key, Checked>,
    in_progress: JoinSet<Outcome>,
    tickets: HashMap<Id, Ticket>,
    event_limit: EventLimit,
    passwords: Arc<Passwords>,
    contexts: local::Contexts,
    /// The services whose clients come to a virtual address.
    behind_vips: HashSet<String>,
    primaries: primary::Primaries,
}

/// Runs checks forever.
pub(super) async fn watch(node: Arc<Node>) {
    let mut running = node.running.clone();
    let mut driver = Driver {
        node: Arc::clone(&node),
        servers: HashMap::new(),
        in_progress: JoinSet::new(),
        tickets: HashMap::new(),
        event_limit: EventLimit::default(),
        passwords: Arc::default(),
        contexts: local::Contexts::default(),
        behind_vips: HashSet::new(),
        primaries: primary::Primaries::default(),
    };
    let mut listen = tokio::time::interval(LISTEN_EVERY);
    listen.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        driver.start();
        let wake = driver
            .next()
            .map(|next| tokio::time::Instant::from_std(node.health.started) + next.since(Time::ZERO));
        tokio::select! {
            changed = running.changed() => {
                if changed.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
                if let Some(traffic) = &node.traffic {
                    let cluster = Arc::clone(&running.borrow().cluster);
                    driver.behind_vips = standby::behind_vips(&cluster);
                    driver.configure(&traffic.workers.plan(), &cluster.vips);
                }
            }
            _ = listen.tick() => {
                driver.listen();
                driver.follow();
                driver.record_primaries();
            }
            Some(ended) = driver.in_progress.join_next_with_id(), if !driver.in_progress.is_empty() => driver.take(ended),
            () = sleep_until(wake.unwrap_or_else(tokio::time::Instant::now)), if wake.is_some() => driver.report_suppressed(),
        }
    }
}

impl Driver {
    fn next(&self) -> Option<Time> {
        let due = self.node.health.checks().next();
        [due, self.event_limit.ends()].into_iter().flatten().min()
    }

    fn start(&mut self) {
        let tickets = {
            let health = &self.node.health;
            health.checks().start(health.now())
        };
        for ticket in tickets {
            let key = (Arc::clone(&ticket.service), Arc::clone(&ticket.server));
            let target = self.servers.get(&key).map(|checked| Arc::clone(&checked.target));
            let place = target.as_ref().and_then(|target| target.check.password.clone());
            let password = place.map(|place| {
                let (kept, events) = (self.node.kept.watch().borrow().clone(), self.node.events.clone());
                Arc::clone(&self.passwords).get(place, kept, events)
            });
            let task = self.in_progress.spawn(async move {
                match (target, password) {
                    (Some(target), None) => probe(&target).await,
                    (Some(target), Some(password)) => match password.await {
                        Ok(found) => probe(&Target { password: Some(found), ..(*target).clone() }).await,
                        Err(reason) => Outcome::NotAsked(reason),
                    },
                    (None, _) => Outcome::NotAsked("it is not configured any more".to_owned()),
                }
            });
            self.tickets.insert(task.id(), ticket);
        }
    }

    /// Applies a plan: which servers to check, and how.
    fn configure(&mut self, plan: &Plan, vips: &[Vip]) {
        let places = plan.services.iter().filter_map(|service| service.check.as_ref()?.password.clone());
        let places = places.chain(vips.iter().filter_map(|vip| vip.check.as_ref()?.check.password.clone()));
        self.passwords.keep_only(&places.collect::<Vec<_>>());
        let was_busy = !self.servers.is_empty();
        self.servers.clear();
        let mut wanted = Vec::new();
        for service in &plan.services {
            let Some(check) = &service.check else {
                service.servers.iter().for_each(|server| server.state.set_down(false));
                continue;
            };
            for (position, server) in service.servers.iter().enumerate() {
                let target = target(service, position, check);
                wanted.push(Wanted {
                    service: Arc::clone(&service.name),
                    server: Arc::clone(&server.name),
                    address: target.address.clone(),
                    check: Arc::clone(check),
                });
                let checked = Checked {
                    target: Arc::new(target),
                    address: server.address.clone(),
                    state: Arc::downgrade(&server.state),
                    regular: position < service.regular,
                    closes: check.closes,
                    refuses: service.settings.when_none == WhenNone::Refuse,
                    is_local: false,
                };
                self.servers.insert((Arc::clone(&service.name), Arc::clone(&server.name)), checked);
            }
        }
        for (key, target) in self.contexts.targets(vips) {
            wanted.push(local::wanted(&key, &target));
            self.servers.insert(key, local::checked(target));
        }
        let health = &self.node.health;
        let mut checks = health.checks();
        checks.configure(health.now(), wanted);
        for ((service, server), checked) in &self.servers {
            if let Some(state) = checked.state.upgrade() {
                state.set_down(checks.state(service, server) == Some(State::Down));
            }
        }
        drop(checks);
        if was_busy || !self.servers.is_empty() {
            health.has_changed();
        }
        // The setting for connections to servers that are down may have changed.
        let has_down =
            |service: &&Arc<ServicePlan>| service.servers.iter().any(|server| server.state.is_down());
        plan.services.iter().filter(has_down).for_each(|service| self.close_connections(&service.name));
    }

    fn take(&mut self, ended: Result<(Id, Outcome), JoinError>) {
        let (id, outcome) = match ended {
            Ok((id, outcome)) => (id, outcome),
            Err(error) => (error.id(), Outcome::NotAsked(format!("a fault of this program: {error}"))),
        };
        let Some(ticket) = self.tickets.remove(&id) else { return };
        if let Outcome::NotAsked(reason) = &outcome {
            tracing::debug!(
                service = &*ticket.service,
                server = &*ticket.server,
                reason,
                "a check could not be made"
            );
        }
        let has_passed = matches!(outcome, Outcome::Passed(_));
        let (flip, state) = {
            let health = &self.node.health;
            let mut checks = health.checks();
            let flip = checks.result(health.now(), &ticket, outcome);
            (flip, checks.state(&ticket.service, &ticket.server))
        };
        // A client may have found its port closed since the last check.
        let key = (Arc::clone(&ticket.service), Arc::clone(&ticket.server));
        if has_passed
            && state == Some(State::Up)
            && let Some(server) = self.servers.get(&key).and_then(|checked| checked.state.upgrade())
        {
            server.set_down(false);
        }
        if let Some(flip) = flip {
            self.flipped(&key, &flip);
        }
    }

    fn flipped(&mut self, key: &Key, flip: &Flip) {
        let (service, server) = key;
        let Some(checked) = self.servers.get(key) else { return };
        if let Some(state) = checked.state.upgrade() {
            state.set_down(!flip.up);
            if flip.up {
                // Failures of earlier connections are outdated.
                let _ = state.exonerate();
            }
        }
        self.close_connections(service);
        let node = &self.node;
        node.health.has_changed();
        let told = (!flip.up || !flip.first) && self.event_limit.pass(node.health.now(), flip.up);
        if !told {
            return;
        }
        let (severity, kind, what) = match flip.up {
            _ if checked.is_local => local::told(flip.up, &checked.address),
            true => {
                (Severity::Info, "server-up", format!("server {server} ({}) is up again", checked.address))
            }
            false => {
                let last = checked.regular && self.is_last(service);
                let severity = if last { Severity::Alert } else { Severity::Warning };
                let alone = if last { ", and so are all others" } else { "" };
                (
                    severity,
                    "server-down",
                    format!("server {server} ({}) is down from here{alone}", checked.address),
                )
            }
        };
        let why = match (flip.up, flip.first) {
            (true, _) => format!("{} checks in a row passed, after {:.1?} down", flip.row.0, flip.lasted),
            (false, true) => format!("{}, at the first check", flip.reason),
            (false, false) => format!("{}; {} of {} checks failed", flip.reason, flip.row.0, flip.row.1),
        };
        let subject = if checked.is_local { service.to_string() } else { format!("service {service}") };
        node.events.record_kind(severity, &subject, kind, what, why);
    }

    /// Closes the connections to servers that are down, if the service is configured to, and either another
    /// server can take their clients or clients are to be refused.
    fn close_connections(&self, service: &Arc<str>) {
        let of_service = self.servers.iter().filter(|((of, _), checked)| of == service && checked.closes);
        let down = of_service.filter_map(|((_, name), checked)| {
            let state = checked.state.upgrade().filter(|state| state.is_down())?;
            Some((Arc::clone(name), checked.address.clone(), state, checked.refuses))
        });
        let is_last = self.is_last(service);
        let left: Vec<_> = down.filter(|(.., refuses)| *refuses || !is_last).collect();
        if left.is_empty() {
            return;
        }
        let why = if is_last {
            "it is down from here like all others, and none of them is to have clients then (on_down, when_none)"
        } else {
            "it is down from here, and another can serve (on_down)"
        };
        let (node, service) = (Arc::clone(&self.node), Arc::clone(service));
        tokio::spawn(async move {
            for (name, address, ..) in left.into_iter().filter(|(_, _, state, _)| state.is_down()) {
                let closed = close_server(&node, &service, &name, &address).await;
                if closed > 0 {
                    let what = format!("{closed} connections to server {name} were closed");
                    node.events.record(Severity::Info, &format!("service {service}"), what, why);
                }
            }
        });
    }

    /// Whether all regular servers of the service are down.
    fn is_last(&self, service: &str) -> bool {
        let regular = self.servers.iter().filter(|((of, _), checked)| **of == *service && checked.regular);
        let checks = self.node.health.checks();
        regular.map(|((_, server), _)| checks.state(service, server)).all(|state| state == Some(State::Down))
    }

    fn report_suppressed(&mut self) {
        if let Some((downs, ups)) = self.event_limit.close(self.node.health.now()) {
            let what = format!("{downs} more times a server went down, and {ups} more times one came up");
            let why = "more changes than are told one by one; see `cygnet server list`";
            self.node.events.record(Severity::Warning, "node", what, why);
        }
    }
}
