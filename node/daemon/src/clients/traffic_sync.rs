//! Shares what a node learns from its connections (blacklisted servers and the connection rates of clients),
//! so that a new holder of the address starts with what the last one knew.
//!
//! Servers that the holder has blacklisted are blacklisted here for the rest of the time, unless they accept
//! a connection from this node: a path may be broken on one node alone. (Servers with health checks are
//! checked by every node anyway. UDP servers cannot be tested; one that is down costs a new holder its first
//! datagram.) Clients are counted over all nodes together, with the precision that a report every half second
//! allows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::vip::Role;
use cygnet_traffic::plan::{ServerPlan, ServicePlan};
use tokio::time::sleep;

use super::report::{CLIENTS_REPORTED, LEFT_ALONE_REPORTED, Learnt};
use crate::health::reach;
use crate::run::facts;
use crate::run::node::{Node, Traffic};

/// The interval of the reports.
const EVERY: Duration = Duration::from_millis(500);
/// The interval at which servers that the holder has blacklisted are tested with a connection.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// A server within its service.
type Key = (String, String);

/// Whether a node with these roles holds an address.
pub(crate) fn holds<'a>(mut roles: impl Iterator<Item = &'a Role>) -> bool {
    roles.any(|role| *role == Role::Active)
}

/// This node's report. `holds`: it holds a virtual address.
pub(crate) fn told(traffic: &Traffic, holds: bool) -> Learnt {
    let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
    let mut learnt = Learnt::default();
    let (mut servers, mut clients) = (LEFT_ALONE_REPORTED, CLIENTS_REPORTED);
    for service in &plan.services {
        if holds {
            let left = |(at, server): (usize, &ServerPlan)| {
                Some((server.name.to_string(), facts::millis(service.blacklisted_until(at, now)?.since(now))))
            };
            let alone: BTreeMap<_, _> =
                service.regular().iter().enumerate().filter_map(left).take(servers).collect();
            servers -= alone.len();
            if !alone.is_empty() {
                learnt.left_alone.insert(service.name.to_string(), alone);
            }
        }
        if let Some(rate) = service.settings.client_rate {
            let busiest: BTreeMap<_, _> =
                service.state.rates().busiest(rate, now, clients).into_iter().collect();
            clients -= busiest.len();
            if !busiest.is_empty() {
                learnt.clients.insert(service.name.to_string(), busiest);
            }
        }
    }
    learnt
}

/// Applies the reports of the other nodes, forever.
pub(crate) async fn take_over(node: Arc<Node>) {
    let Some(traffic) = &node.traffic else { return std::future::pending().await };
    tokio::join!(count_clients(&node, traffic), follow_the_holder(&node, traffic));
}

async fn count_clients(node: &Node, traffic: &Traffic) {
    loop {
        sleep(EVERY).await;
        let others = facts::others(node);
        let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
        for ((name, client), count) in Learnt::counted(others.iter().map(|(.., report)| &report.learnt)) {
            let service = plan.services.iter().find(|service| *service.name == *name);
            if let Some((service, rate)) =
                service.and_then(|service| Some((service, service.settings.client_rate?)))
            {
                service.state.rates().tell(client, count, rate, now);
            }
        }
    }
}

/// Follows the blacklist of the holder, as long as another node holds the addresses.
async fn follow_the_holder(node: &Node, traffic: &Traffic) {
    let mut left_alone = BTreeSet::new();
    loop {
        sleep(LOOK_EVERY).await;
        let others = facts::others(node);
        let holders: Vec<_> =
            others.iter().map(|(.., report)| report).filter(|report| holds(report.roles.values())).collect();
        let views = node.vips.as_ref().map(|vips| vips.views().borrow().clone());
        if holders.is_empty() || views.is_some_and(|views| holds(views.iter().map(|view| &view.role))) {
            // There is no other holder to follow, or this node learns for itself now. Servers that are
            // blacklisted stay so until their time is over.
            left_alone.clear();
            continue;
        }
        let told: BTreeMap<Key, u64> = holders
            .iter()
            .flat_map(|report| &report.learnt.left_alone)
            .flat_map(|(service, servers)| servers.iter().map(move |(server, ms)| (service, server, *ms)))
            .map(|(service, server, ms)| ((service.clone(), server.clone()), ms))
            .collect();
        left_alone.retain(|key| {
            let still = told.contains_key(key);
            if !still {
                of_server(traffic, key, |_, server| server.state.exonerate());
            }
            still
        });
        left_alone.extend(leave_alone(node, traffic, &told).await);
    }
}

/// Blacklists the servers that cannot be reached from here either, and returns them.
async fn leave_alone(node: &Node, traffic: &Traffic, told: &BTreeMap<Key, u64>) -> Vec<Key> {
    let is_used = |key: &Key| {
        let until = of_server(traffic, key, |service, server| {
            server.state.blacklisted_until(service.settings.blacklist)
        });
        until.is_some_and(|until| until.is_none_or(|until| until <= traffic.workers.now()))
    };
    let running = Arc::clone(&node.running.borrow());
    let targets =
        reach::targets(&running).into_iter().filter(|(key, _)| told.contains_key(key) && is_used(key));
    let asked = reach::ask(targets.collect()).await;
    let silent: Vec<Key> = asked.into_iter().filter(|(_, reached)| !reached).map(|(key, _)| key).collect();
    for key in &silent {
        let time = Duration::from_millis(told.get(key).copied().unwrap_or_default());
        of_server(traffic, key, |service, server| {
            server.state.blacklist_for(traffic.workers.now(), time, service.settings.blacklist);
        });
    }
    silent
}

/// Calls `deed` with a server, if it still exists.
fn of_server<T>(
    traffic: &Traffic,
    (service, server): &Key,
    deed: impl FnOnce(&ServicePlan, &ServerPlan) -> T,
) -> Option<T> {
    let plan = traffic.workers.plan();
    let service = plan.services.iter().find(|known| *known.name == **service)?;
    let server = service.servers.iter().find(|known| *known.name == **server)?;
    Some(deed(service, server))
}
