//! Checks what the node itself needs to serve: source ports, and room for uploads.
//!
//! Health checks skip such errors, because they say nothing about a server. A standby has no clients that would find them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;

use cygnet_config::model::{DataPath, Service, Transport};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_traffic::plan::{Admin, ServicePlan};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::task;
use crate::features::health::connect_test::{INTERVAL, REQUESTED_MAX, local_error};
use crate::features::servers::Servers;
use crate::shared::context::Traffic;
use crate::types::facts::REFUSALS_SHOWN_FOR;
use crate::types::obstacle::Obstacle;

/// Maximum number of a service's servers that are tried.
const SERVERS_MAX: usize = 4;

type Found = BTreeMap<String, Obstacle>;

/// The services that have lacked something in the last two rounds.
#[derive(Default)]
pub(crate) struct Shortages(Mutex<Found>);

impl Shortages {
    pub(crate) fn all(&self) -> Found {
        self.0.lock().clone()
    }
}

/// Runs one round at a time.
#[derive(Default)]
pub(super) struct Resources {
    round: JoinSet<Found>,
    last: Found,
    /// A round that began after [`Self::expire`] has ended.
    has_result: bool,
    /// The look at the disk, which outlasts its round if the disk hangs.
    disk: Arc<tokio::sync::Mutex<()>>,
}

impl Resources {
    /// Begins a round, unless one runs.
    pub(super) fn test(&mut self, servers: &Arc<Servers>) {
        if self.round.is_empty() {
            self.round.spawn(test(Arc::clone(servers), self.last.clone(), Arc::clone(&self.disk)));
        }
    }

    /// Makes [`Self::awaited`] wait for a new round.
    pub(super) fn expire(&mut self) {
        self.round = JoinSet::new();
        self.has_result = false;
    }

    /// The check whose first result, or whose repetition after a failure, is missing.
    pub(super) fn awaited(&self, shortages: &Shortages) -> Option<Check> {
        let lasting = shortages.0.lock();
        let new = self.last.iter().find(|(service, _)| !lasting.contains_key(*service));
        new.map(|(_, why)| why.check).or((!self.has_result).then_some(Check::Ports))
    }

    pub(super) fn has_result(&self) -> bool {
        self.has_result
    }

    /// Waits for the end of the round. Can be cancelled.
    pub(super) async fn receive(&mut self, shortages: &Shortages) {
        let Some(found) = self.round.join_next().await else { return std::future::pending().await };
        let mut found = found.unwrap_or_default();
        let before = std::mem::replace(&mut self.last, found.clone());
        found.retain(|service, _| before.contains_key(service));
        *shortages.0.lock() = found;
        self.has_result = true;
    }
}

async fn test(servers: Arc<Servers>, before: Found, disk: Arc<tokio::sync::Mutex<()>>) -> Found {
    let Some(traffic) = &servers.traffic else { return Found::new() };
    let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
    let proxied = |is_wanted: &dyn Fn(&ServicePlan) -> bool| -> Vec<Arc<ServicePlan>> {
        let all = plan.services.iter().filter(|it| it.settings.data_path() == DataPath::Proxy);
        all.filter(|service| is_wanted(service)).cloned().collect()
    };
    let buffering = proxied(&|service| buffers_uploads(&service.settings));
    let udp = proxied(&|service| service.settings.transport == Transport::Udp);
    // Only a connect shows whether a TCP port is left for a server, so it needs a suspicion.
    let unchecked = BTreeSet::from_iter(servers.health.unchecked());
    let mut suspects = proxied(&|service| {
        let is_suspect = before.get(&*service.name).is_some_and(|why| why.check == Check::Ports)
            || unchecked.contains(&service.name)
            || service.state.refused_locally.is_within(REFUSALS_SHOWN_FOR, now);
        is_suspect && service.settings.transport == Transport::Tcp
    });
    suspects.truncate(REQUESTED_MAX);

    let mut found = Found::new();
    let mut add = |services: &[Arc<ServicePlan>], why: Obstacle| {
        found.extend(services.iter().map(|service| (service.name.to_string(), why.clone())));
    };
    if !buffering.is_empty()
        && let Some(why) = spool_shortage(Arc::clone(traffic), disk).await
    {
        add(&buffering, Obstacle::new(Check::Uploads, format!("no room for uploads: {why}")));
    }
    if !udp.is_empty()
        && UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
    {
        add(&udp, Obstacle::new(Check::Ports, "no UDP port is free"));
    }
    for (service, why) in join_all(suspects.into_iter().map(port_shortage)).await.into_iter().flatten() {
        add(
            &[service],
            Obstacle::new(Check::Ports, format!("it cannot begin a connection to the servers: {why}")),
        );
    }
    found
}

fn buffers_uploads(service: &Service) -> bool {
    service.http.as_ref().is_some_and(|http| http.buffer)
        || service.rules.iter().any(|rule| rule.buffer.unwrap_or_else(|| rule.runs_scripts()))
}

/// `None` also if the disk hangs, which stops the log and so has a condition of its own.
async fn spool_shortage(traffic: Arc<Traffic>, disk: Arc<tokio::sync::Mutex<()>>) -> Option<String> {
    let turn = disk.try_lock_owned().ok()?;
    let look = task::spawn_blocking(move || {
        let _turn = turn;
        traffic.workers.spool_shortage()
    });
    timeout(INTERVAL, look).await.ok()?.ok()?
}

/// The service with the error, if this node cannot even begin a connect to any of its first servers.
async fn port_shortage(service: Arc<ServicePlan>) -> Option<(Arc<ServicePlan>, String)> {
    let mut tests = Vec::new();
    for server in service
        .regular()
        .iter()
        .filter(|it| it.admin == Admin::Ready && !it.settings.on_demand)
        .take(SERVERS_MAX)
    {
        let source = server.source.as_ref().ok().and_then(|source| source.address());
        tests.extend(server.address.inet().zip(source).map(|(address, source)| local_error(address, source)));
    }
    let errors: Option<Vec<_>> = join_all(tests).await.into_iter().collect();
    Some((service, errors?.pop()?.to_string()))
}
