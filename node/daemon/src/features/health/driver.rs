//! The health check task: runs the checks that are due, and applies the resulting decisions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_traffic::health::probe::{Target, probe};
use cygnet_traffic::health::{Claim, EventLimit, Flip, Outcome, Ticket};
use cygnet_traffic::tls::KeptCertificates;
use tokio::task::{Id, JoinError, JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::peers::{Reports, split_ends};
use super::primary::History;
use super::servers::Upstream;
use super::{Key, Monitor, claims, events};
use crate::base::secrets::passwords::Passwords;
use crate::features::sessions::Sessions;
use crate::shared::context::{NodeContext, Traffic};
use crate::types::counts;

/// How often the reports of the other nodes are read.
const READ_EVERY: Duration = Duration::from_millis(250);
/// The shortest time between two rounds of decisions, so that a thousand servers that fail together cost few rounds.
const DECISION_GAP: Duration = Duration::from_millis(20);

struct Driver {
    node: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    kept: Arc<KeptCertificates>,
    sessions: Arc<Sessions>,
    in_progress: JoinSet<Outcome>,
    tickets: HashMap<Id, Ticket>,
    passwords: Arc<Passwords>,
    event_limit: EventLimit,
    history: History,
    /// The state changes whose events are recorded once the decisions are in force.
    flips: Vec<(Key, Flip)>,
    /// The services whose state must be decided again, unless `all_due` is set.
    due: HashSet<Arc<str>>,
    all_due: bool,
    decided: Time,
    /// The claims in the file, and the last write of it.
    stored: BTreeMap<String, Claim>,
    storing: Option<JoinHandle<()>>,
}

/// Runs checks forever.
pub(crate) async fn watch(
    node: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    traffic: Arc<Traffic>,
    kept: Arc<KeptCertificates>,
    sessions: Arc<Sessions>,
) {
    let (in_progress, tickets, passwords, event_limit, history, flips, due) = Default::default();
    let mut driver = Driver {
        node: Arc::clone(&node),
        monitor: Arc::clone(&monitor),
        kept,
        sessions,
        in_progress,
        tickets,
        passwords,
        event_limit,
        history,
        flips,
        due,
        all_due: true,
        decided: Time::ZERO,
        stored: claims::read(&node.config.state_dir),
        storing: None,
    };
    let mut tick = interval(READ_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut views, mut known_split_ends) = (node.vips.as_ref().map(VipHandle::views), 0);
    loop {
        if driver.decision_due().is_some_and(|due| due <= monitor.now()) {
            driver.decide(&traffic);
        }
        driver.start();
        let wake = driver.next().map(|next| Instant::from_std(monitor.started) + next.since(Time::ZERO));
        let split_end = async {
            let views = views.as_mut()?.wait_for(|views| split_ends(views) != known_split_ends).await.ok()?;
            Some(split_ends(&views))
        };
        tokio::select! {
            Some(split_ends) = split_end => {
                known_split_ends = split_ends;
                driver.read_reports();
            }
            () = monitor.wake.notified() => {
                driver.forget_passwords();
                driver.all_due = true;
            }
            () = traffic.registry.standing_changed() => driver.all_due = true,
            _ = tick.tick() => driver.read_reports(),
            Some(ended) = driver.in_progress.join_next_with_id(), if !driver.in_progress.is_empty() => driver.record_result(ended),
            () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {
                events::suppressed(&node.events, &mut driver.event_limit, monitor.now());
            }
        }
    }
}

impl Driver {
    fn decision_due(&self) -> Option<Time> {
        (self.all_due || !self.due.is_empty()).then(|| self.decided + DECISION_GAP)
    }

    fn next(&self) -> Option<Time> {
        let check = self.monitor.servers().checks.next();
        [check, self.event_limit.ends(), self.decision_due()].into_iter().flatten().min()
    }

    fn start(&mut self) {
        let mut servers = self.monitor.servers();
        for ticket in servers.checks.start(self.monitor.now()) {
            let target =
                servers.targets.get(&(Arc::clone(&ticket.service), Arc::clone(&ticket.server))).cloned();
            let password = target.as_ref().and_then(|target| target.check.password.clone()).map(|place| {
                let (kept, events) = (self.kept.watch().borrow().clone(), self.node.events.clone());
                Arc::clone(&self.passwords).get(place, kept, events)
            });
            let task = self.in_progress.spawn(async move {
                match (target, password) {
                    (Some(target), None) => probe(&target).await,
                    (Some(target), Some(password)) => match password.await {
                        Ok(found) => probe(&Target { password: Some(found), ..(*target).clone() }).await,
                        Err(reason) => Outcome::Skipped(reason),
                    },
                    (None, _) => Outcome::Skipped("it is not configured any more".to_owned()),
                }
            });
            self.tickets.insert(task.id(), ticket);
        }
    }

    fn forget_passwords(&self) {
        let servers = self.monitor.servers();
        let used: HashSet<_> =
            servers.targets.values().filter_map(|target| target.check.password.clone()).collect();
        self.passwords.keep_only(&Vec::from_iter(used));
    }

    fn record_result(&mut self, ended: Result<(Id, Outcome), JoinError>) {
        let (id, outcome) =
            ended.unwrap_or_else(|error| (error.id(), Outcome::Skipped(format!("internal error: {error}"))));
        let Some(ticket) = self.tickets.remove(&id) else { return };
        if let Outcome::Skipped(reason) = &outcome {
            tracing::debug!(
                service = &*ticket.service,
                server = &*ticket.server,
                reason,
                "a check could not be made"
            );
        }
        let mut servers = self.monitor.servers();
        let flip = servers.checks.result(self.monitor.now(), &ticket, outcome);
        let key = (ticket.service, ticket.server);
        if flip.is_some() || servers.checks.is_watched(&key) {
            self.due.insert(Arc::clone(&key.0));
        }
        self.flips.extend(flip.map(|flip| (key, flip)));
    }

    fn read_reports(&mut self) {
        let (node, monitor) = (&self.node, &self.monitor);
        let mut servers = monitor.servers();
        servers.reports = Reports::read(node, &servers.reports, monitor.now());
        let has_old = |(service, server): &Key, address: &_| self.sessions.has_old(service, server, address);
        self.flips.extend(servers.follow(monitor.now(), has_old));
        self.history.record(&node.events, &servers, monitor.now());
        self.all_due = true;
    }

    fn decide(&mut self, traffic: &Traffic) {
        let (node, monitor) = (Arc::clone(&self.node), Arc::clone(&self.monitor));
        self.decided = monitor.now();
        let (all, due) = (std::mem::take(&mut self.all_due), std::mem::take(&mut self.due));
        let mut servers = monitor.servers();
        servers.decide(self.decided, traffic.workers.now(), |service| all || due.contains(service));
        let has_changed = std::mem::take(&mut servers.has_changed) || !self.flips.is_empty();
        for (key, flip) in self.flips.drain(..) {
            events::flipped(&node.events, &mut self.event_limit, self.decided, &servers, (&key, &flip));
        }
        for (Upstream { key: (service, server), address, state }, health) in
            std::mem::take(&mut servers.ending)
        {
            let (node, sessions) = (Arc::clone(&node), Arc::clone(&self.sessions));
            tokio::spawn(async move {
                let closed = sessions.close(state, &counts::Upstream::new(&service, &server, &address)).await;
                events::closed(&node.events, (&service, &server), closed, health);
            });
        }
        let claims = (all || has_changed).then(|| servers.claims());
        if all {
            node.vips.iter().for_each(|vips| vips.delay_reclaim(servers.would_hold_back_writers()));
        }
        drop(servers);
        claims.into_iter().for_each(|claims| self.store(claims));
        if has_changed {
            monitor.has_changed();
        }
    }

    /// Writes new claims to their file. While a write is in progress they wait for a later round.
    fn store(&mut self, claims: BTreeMap<String, Claim>) {
        if claims != self.stored && self.storing.as_ref().is_none_or(JoinHandle::is_finished) {
            self.stored.clone_from(&claims);
            let config = Arc::clone(&self.node.config);
            self.storing =
                Some(tokio::task::spawn_blocking(move || claims::write(&config.state_dir, &claims)));
        }
    }
}
