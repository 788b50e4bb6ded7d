//! Reads the workers' samples each second, and passes them to the judges.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_s;
use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_config::model::Idle;
use cygnet_ha::vip::Role;
use cygnet_traffic::health::Health;
use cygnet_traffic::outcome::{ClientResult, FailureCause, FailureKind, Outcome};
use cygnet_traffic::plan::{Plan, Sample, ServerPlan, ServicePlan, client_id};

use super::Handles;
use super::record::Record;
use super::served::Second;
use super::service::{Duty, Round};
use crate::base::costly::aside_if;
use crate::shared::ability::vips_of;
use crate::types::findings::subject;
use crate::types::verdict::{AlarmPhase, Level};

pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(super) async fn run(handles: &Handles) {
    let mut tick = handles.verdicts.node.beat.every(INTERVAL);
    loop {
        tick.tick().await;
        let is_large = handles.verdicts.node.running.borrow().size().is_large();
        aside_if(is_large, || step(handles));
        handles.verdicts.sampled.send_replace(());
    }
}

fn step(handles: &Handles) {
    let verdicts = &handles.verdicts;
    let (plan, now) = (verdicts.plan(), verdicts.now());
    let cluster = Arc::clone(&verdicts.node.running.borrow().cluster);
    let referrers = LazyCell::new(|| cluster.referrers());
    let idle = LazyCell::new(|| cluster.idle_services());
    let mut records = verdicts.records.lock();
    records.follow(Arc::clone(&plan), now);
    let (mut own, refused) = take_samples(&plan);
    for service in &plan.services {
        if !service.state.is_used() && records.get(&service.name).is_none() {
            continue;
        }
        let record = records.of(service);
        let (mut round, second) =
            read_round(handles, service, own.remove(&*service.name).unwrap_or_default(), record);
        let is_regular = |sample: &&Sample| record.judge.regulars.contains(client_id(sample.client));
        for sample in refused.of(service).iter().filter(is_regular) {
            sample.add_to(&mut round.clients);
        }
        record_clients(record, service, &round, now);
        if service.check.is_some() {
            record.served.step(now, second, lacks_servers(handles, service));
        }
        if round.clients.is_empty() && record.judge.is_idle() {
            continue;
        }
        // A drained preview has no condition, so only its clients can show that it is missed.
        let is_drained_preview =
            || is_drained(handles, service) && idle.get(&*service.name) == Some(&Idle::Preview);
        let duty = if record.has_local_failure()
            || (is_explained(handles, &plan, service, record.served.is_fresh(now)) && !is_drained_preview())
        {
            Duty::Explained
        } else {
            duty_for(handles, &vips_of(&cluster, &referrers, &service.settings))
        };
        let had_alarm = record.judge.whole().level() > Level::Ok;
        record.judge.step(now, duty, round);
        let whole = record.judge.whole();
        if had_alarm && whole.level() == Level::Ok && whole.finding().phase == AlarmPhase::Expiring {
            let why = "its failing clients have not come back for an hour, so a repair is not verified";
            verdicts.node.events.record(Severity::Info, &subject(&service.name), "the alarm has ended", why);
            record.changed = now;
        }
    }
}

/// The clients that were refused before their service was known. They count for each service whose regulars they are.
#[derive(Default)]
struct RefusedEarly<'p> {
    /// At the ports that sites share.
    of_sites: Vec<Sample>,
    /// Before TLS routes, by the services of those routes.
    of_routes: HashMap<&'p str, Vec<Sample>>,
}

impl RefusedEarly<'_> {
    fn of(&self, service: &ServicePlan) -> &[Sample] {
        match self.of_routes.get(&*service.name) {
            Some(samples) => samples,
            None if service.settings.site.is_some() => &self.of_sites,
            None => &[],
        }
    }
}

/// Takes the samples that belong to no server, by service.
fn take_samples(plan: &Plan) -> (HashMap<&str, Vec<Sample>>, RefusedEarly<'_>) {
    let is_refused = |sample: &Sample| {
        matches!(
            sample.result(),
            ClientResult::Failed(FailureCause::Ban | FailureCause::Outcome(Outcome::Denied))
        )
    };
    let mut refused = RefusedEarly { of_sites: plan.take_samples_without_site(), ..RefusedEarly::default() };
    refused.of_sites.retain(is_refused);
    let mut own = HashMap::new();
    for service in plan.services.iter().filter(|service| service.state.is_used()) {
        let samples = service.state.take_samples();
        for route in &service.settings.routes {
            for sample in samples.iter().filter(|sample| is_refused(sample)) {
                sample.add_to(refused.of_routes.entry(&route.service).or_default());
            }
        }
        if !samples.is_empty() {
            own.insert(&*service.name, samples);
        }
    }
    (own, refused)
}

/// Takes the samples of a service's servers, and adds them to its `own`.
fn read_round(
    handles: &Handles,
    service: &ServicePlan,
    own: Vec<Sample>,
    record: &Record,
) -> (Round, Second) {
    let mut is_served = false;
    let mut round = Round { clients: own, servers: Vec::new() };
    for (position, server) in service.servers.iter().enumerate().filter(|(_, server)| server.state.is_used())
    {
        let samples = server.state.take_samples();
        samples.iter().for_each(|sample| sample.add_to(&mut round.clients));
        // A drained server still has its sticky clients. They show nothing about the checks of the others.
        is_served |= position < service.regular
            && samples.iter().any(|it| it.result() == ClientResult::Served)
            && handles.health.decision(&service.name, &server.name).health != Health::Drained;
        let may_have_votes = !samples.is_empty() || !record.judge.servers().is_empty();
        if may_have_votes && position < service.regular && is_usable(handles, service, server) {
            round.servers.push(((server.name.to_string(), server.address.to_string()), samples));
        }
    }
    let is_error = |it: &Sample| matches!(it.result(), ClientResult::Failed(cause) if cause.kind() != FailureKind::Refusal);
    let second = match is_served {
        true => Second::Served,
        false if round.clients.iter().any(is_error) => Second::Failed,
        false => Second::Quiet,
    };
    (round, second)
}

/// Notes the time of the last client, and has the site tested if that is due.
fn record_clients(record: &mut Record, service: &ServicePlan, round: &Round, now: Time) {
    let state = &service.state;
    let activity = state.sum(|shard| &shard.accepted) + state.responses().iter().sum::<u64>();
    let has_clients =
        std::mem::replace(&mut record.activity, activity) != activity || !round.clients.is_empty();
    if has_clients {
        record.last_client = Some(now);
        record.changed = now;
        if let Some(test) = &mut record.test {
            test.on_clients(round.clients.iter().any(Sample::has_failure));
        }
    }
}

/// A server that is down or drained has been dealt with, and one on demand is allowed to fail.
fn is_usable(handles: &Handles, service: &ServicePlan, server: &ServerPlan) -> bool {
    !server.settings.on_demand && handles.health.decision(&service.name, &server.name).health.is_usable()
}

fn is_drained(handles: &Handles, service: &ServicePlan) -> bool {
    let health = |server: &ServerPlan| handles.health.decision(&service.name, &server.name).health;
    service.regular().iter().all(|server| health(server) == Health::Drained)
}

fn lacks_servers(handles: &Handles, service: &ServicePlan) -> bool {
    !service.regular().is_empty() && !service.regular().iter().any(|it| is_usable(handles, service, it))
}

/// Whether the service is unavailable for a reason that has a condition of its own. `is_served`: its servers serve clients.
fn is_explained(handles: &Handles, plan: &Plan, service: &ServicePlan, is_served: bool) -> bool {
    let mut login_services = service.settings.auth_services().filter_map(|name| plan.service(name));
    (!is_served && lacks_servers(handles, service))
        || login_services.any(|login| lacks_servers(handles, login))
        || matches!(service.tls, Some(Err(_)))
        || handles.expiry.flaws.is_refused(&service.name)
        || plan.local_problem(&service.name, unix_s()).is_some()
}

/// `vips` are the virtual addresses that lead to a service.
fn duty_for(handles: &Handles, vips: &[String]) -> Duty {
    let views = handles.verdicts.node.vip_views();
    let mut own = views.iter().filter(|view| vips.contains(&view.name));
    let gets_clients = vips.is_empty() || own.any(|view| view.role == Role::Active || view.spread.is_some());
    if gets_clients { Duty::Serving } else { Duty::Standby }
}
