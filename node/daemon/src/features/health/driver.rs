//! The health check task: runs the checks that are due, and applies the resulting decisions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_traffic::health::probe::{HostLookup, Target, probe};
use cygnet_traffic::health::{CheckOutcome, EventLimit, Ticket};
use cygnet_traffic::tls::KeptCertificates;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::core::{OBSERVE_INTERVAL, Round};
use super::history::History;
use super::peers::Duty;
use super::saved::{Claims, FILE};
use super::service::Upstream;
use super::{Key, Monitor, events, local, port_test};
use crate::base::secrets::passwords::Passwords;
use crate::base::task;
use crate::features::sessions::Sessions;
use crate::shared::context::{NodeContext, Traffic};
use crate::types::counts;

struct Driver {
    node: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    kept: Arc<KeptCertificates>,
    sessions: Arc<Sessions>,
    lookup: Arc<dyn HostLookup>,
    in_progress: JoinSet<CheckOutcome>,
    tickets: HashMap<Id, Ticket>,
    passwords: Arc<Passwords>,
    event_limit: EventLimit,
    /// See [`events::flipped`].
    stopped: HashSet<Key>,
    history: History,
    /// The claims in the file, and the write that is in progress.
    stored: Claims,
    storing: JoinSet<()>,
}

/// Runs checks forever.
pub(crate) async fn watch(
    node: Arc<NodeContext>,
    monitor: Arc<Monitor>,
    traffic: Arc<Traffic>,
    kept: Arc<KeptCertificates>,
    sessions: Arc<Sessions>,
    lookup: Arc<dyn HostLookup>,
) {
    let (in_progress, tickets, passwords, event_limit, history, storing) = Default::default();
    let mut driver = Driver {
        node: Arc::clone(&node),
        monitor: Arc::clone(&monitor),
        kept,
        sessions,
        lookup,
        in_progress,
        tickets,
        passwords,
        event_limit,
        stopped: HashSet::new(),
        history,
        stored: node.files.read_json(FILE),
        storing,
    };
    let mut tick = node.beat.every(OBSERVE_INTERVAL);
    let (mut views, mut known_split_ends) = (node.vips.as_ref().map(VipHandle::views), 0);
    let mut port_tests = JoinSet::new();
    loop {
        driver.decide(&traffic);
        driver.start();
        let next = monitor.core.lock().poll_timeout().into_iter().chain(driver.event_limit.ends()).min();
        // The tick starts the checks that are due with it.
        let wake = next
            .filter(|next| *next < tick.due())
            .map(|next| Instant::from_std(monitor.started) + next.since(Time::ZERO));
        let split_end = async {
            let views = views
                .as_mut()?
                .wait_for(|views| Duty::new(0, views).split_ends != known_split_ends)
                .await
                .ok()?;
            Some(Duty::new(0, &views).split_ends)
        };
        tokio::select! {
            Some(split_ends) = split_end => {
                known_split_ends = split_ends;
                driver.observe();
            }
            () = monitor.wake.notified() => driver.forget_passwords(),
            () = traffic.registry.standing_changed() => monitor.core.lock().invalidate(),
            () = tick.tick() => {
                driver.observe();
                for test in monitor.core.lock().start_port_tests(monitor.now(), traffic.workers.now()) {
                    port_tests.spawn(async move { (port_test::test(test.address, test.source).await, test) });
                }
            }
            Some(Ok((result, test))) = port_tests.join_next(), if !port_tests.is_empty() => {
                monitor.core.lock().record_port_test(&test, result, monitor.now(), traffic.workers.now());
            }
            Some(ended) = driver.in_progress.join_next_with_id(), if !driver.in_progress.is_empty() => driver.record_result(ended),
            Some(_) = driver.storing.join_next(), if !driver.storing.is_empty() => driver.store(),
            () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {
                events::suppressed(&node.events, &mut driver.event_limit, monitor.now());
            }
        }
    }
}

impl Driver {
    fn start(&mut self) {
        let mut core = self.monitor.core.lock();
        for ticket in core.start_checks(self.monitor.now()) {
            let target =
                core.targets.get(&(Arc::clone(&ticket.service), Arc::clone(&ticket.server))).cloned();
            let task = match target {
                Some(target) => self.in_progress.spawn(self.check(target)),
                None => self
                    .in_progress
                    .spawn(async { CheckOutcome::Skipped("it is not configured any more".to_owned()) }),
            };
            self.tickets.insert(task.id(), ticket);
        }
    }

    /// Reads the passwords of a check, and runs it.
    fn check(&self, mut target: Arc<Target>) -> impl Future<Output = CheckOutcome> + use<> {
        let read = |source| {
            Arc::clone(&self.passwords).get(
                source,
                self.kept.watch().borrow().clone(),
                self.node.events.clone(),
            )
        };
        let password = target.check.password.clone().map(read);
        let sentinel_password = target.check.sentinel_password.clone().map(read);
        if !target.check.sentinels().is_empty() {
            Arc::make_mut(&mut target).sentinels.lookup = Some(Arc::clone(&self.lookup));
        }
        let node = Arc::clone(&self.node);
        async move {
            if let Some(password) = password {
                match password.await {
                    Ok(password) => Arc::make_mut(&mut target).password = Some(password),
                    Err(reason) => return CheckOutcome::Skipped(reason),
                }
            }
            if let Some(password) = sentinel_password {
                // Without it the Sentinels fail, and the server is still checked.
                Arc::make_mut(&mut target).sentinels.password = password.await.ok();
            }
            match target.check.command() {
                Some(command) => local::run_command(&node, command, target.check.timeout).await,
                None => probe(&target).await,
            }
        }
    }

    fn forget_passwords(&self) {
        let core = self.monitor.core.lock();
        let used: HashSet<_> = core
            .targets
            .values()
            .flat_map(|target| target.check.passwords())
            .map(|(_, source)| source.clone())
            .collect();
        self.passwords.keep_only(&Vec::from_iter(used), &self.node.events);
    }

    fn record_result(&mut self, ended: Result<(Id, CheckOutcome), JoinError>) {
        let (id, outcome) = ended
            .unwrap_or_else(|error| (error.id(), CheckOutcome::Skipped(format!("internal error: {error}"))));
        let Some(ticket) = self.tickets.remove(&id) else { return };
        if let CheckOutcome::Skipped(reason) = &outcome {
            tracing::debug!(
                service = &*ticket.service,
                server = &*ticket.server,
                reason,
                "a check could not be made"
            );
        }
        self.monitor.core.lock().record(self.monitor.now(), ticket, outcome);
    }

    fn observe(&mut self) {
        let (node, view) = (&self.node, self.node.view());
        let duty = Duty::new(node.running.borrow().version, &node.vip_views());
        let has_old = |(service, server): &Key, address: &_| self.sessions.has_old(service, server, address);
        let (mut core, now) = (self.monitor.core.lock(), self.monitor.now());
        core.observe(now, &view, duty, has_old);
        self.history.record(&node.events, &core, now);
    }

    fn decide(&mut self, traffic: &Traffic) {
        let (node, monitor) = (Arc::clone(&self.node), Arc::clone(&self.monitor));
        let (mut core, now) = (monitor.core.lock(), monitor.moment());
        let Some(Round { flips, ejections, ending, has_changed, delays_reclaim }) =
            core.poll(now, traffic.workers.now())
        else {
            return;
        };
        for (key, flip) in &flips {
            events::flipped(
                &node.events,
                &mut self.event_limit,
                &mut self.stopped,
                now.time,
                &core,
                (key, flip),
            );
        }
        for change in ejections {
            events::ejection_changed(&node.events, &mut self.event_limit, now.time, change);
        }
        for (Upstream { key: (service, server), address, state }, health) in ending {
            let (node, sessions) = (Arc::clone(&node), Arc::clone(&self.sessions));
            task::spawn(async move {
                let closed = sessions.close(state, &counts::Upstream::new(&service, &server, &address)).await;
                events::closed(&node.events, (&service, &server), closed, health);
            });
        }
        node.vips.iter().for_each(|vips| vips.delay_reclaim(delays_reclaim));
        drop(core);
        if has_changed {
            self.store();
            monitor.has_changed();
        }
    }

    /// Writes new claims to their file, unless a write is in progress.
    fn store(&mut self) {
        let claims = self.monitor.core.lock().claims();
        if claims != self.stored && self.storing.is_empty() {
            self.stored.clone_from(&claims);
            let node = Arc::clone(&self.node);
            self.storing.spawn_blocking(move || {
                if let Err(error) = node.files.write_json(FILE, &claims) {
                    let what = format!("the primaries of the services cannot be stored: {error}");
                    let why =
                        "repair the disk before a restart, or the node forgets which servers are deposed";
                    node.events.record(Severity::Warning, "node", what, why);
                }
            });
        }
    }
}
