//! The rules in the kernel: laid when something changes, restored when another program deletes them, and removed
//! when no service needs them any more.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use cygnet_config::model::{Transport, Way};
use cygnet_ha::events::Severity;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_netlink::conntrack::{Connection, Table};
use cygnet_netlink::forward::{Change, Counters, Forward, Settings};
use cygnet_netlink::kernel::Kernel;
use cygnet_netlink::source::resolve_route;
use cygnet_traffic::plan::{Plan, ServicePlan};
use tokio::task::block_in_place;

use super::PERMIT;
use super::refusals::Refusals;
use super::rules::{self, Drops, Serving};
use super::state::{Known, Listen};
use super::status::{BLOCKED, REACHABLE, UNANSWERED};
use super::unanswered::Unanswered;
use crate::context::Traffic;
use crate::reconciler::running::Running;
use crate::run::node::Node;

/// How often it is tried again after an error, and how often routes and counters are looked at.
const EVERY: Duration = Duration::from_secs(1);

/// The subject of events that are about all services.
pub(super) const SUBJECT: &str = "kernel forwarding";

/// The rules of this process.
#[derive(Default)]
pub(super) struct Rules {
    forward: Option<(RangeInclusive<u16>, Forward)>,
    /// Who serves by the rules that are laid; `None`: they have to be laid.
    laid: Option<Serving>,
    looked: Option<Instant>,
    /// The plan whose interfaces are known.
    generation: u64,
    interfaces: BTreeSet<String>,
    drops: Drops,
    refusals: Refusals,
    unanswered: Unanswered,
    /// Whether the kernel may have rules of this process or of an earlier one; `None`: nobody has looked yet.
    is_there: Option<bool>,
    /// The addresses of the proxy, at which an earlier process may have left connections in the kernel.
    inherited: Listen,
}

impl Rules {
    /// Makes the rules what they should be at this moment.
    pub(super) async fn turn(&mut self, node: &Node, traffic: &Traffic) {
        let running = std::sync::Arc::clone(&node.running.borrow());
        let plan = traffic.workers.plan();
        if running.version == 0 || plan.generation == 0 {
            // Nobody knows yet what is to run here.
            return;
        }
        let is_time = self.looked.is_none_or(|looked| looked.elapsed() >= EVERY);
        if self.is_there.is_none() && *self.is_there.insert(block_in_place(Forward::is_there)) {
            let proxied = plan.services.iter().filter(|service| service.settings.way() == Way::Proxy);
            self.inherited = rules::listen(proxied.map(AsRef::as_ref));
        }
        let listen = rules::listen(rules::forwarded(&plan));
        if listen.is_empty() {
            if is_time {
                self.looked = Some(Instant::now());
                // `block_in_place` costs a thread, so it is left out where the kernel has no rules.
                if self.is_there == Some(true) {
                    block_in_place(|| self.wind_down(node));
                } else {
                    self.publish(node, listen);
                }
            }
            return;
        }
        self.is_there = Some(true);
        // A new plan may need other interfaces at once.
        if std::mem::replace(&mut self.generation, plan.generation) != plan.generation || is_time {
            self.looked = Some(Instant::now());
            let interfaces = interfaces(node, &plan).await;
            if interfaces != self.interfaces {
                (self.interfaces, self.laid) = (interfaces, None);
            }
        }
        let serving = rules::who_serves(&plan, traffic.workers.now());
        let failed = node.forward.problem().is_some();
        let changed = self.laid.as_ref() != Some(&serving);
        if changed && (!failed || is_time) {
            let start = Instant::now();
            let laid = block_in_place(|| self.lay(node, &plan, &running, &serving));
            tracing::debug!(took = ?start.elapsed(), "the kernel has new rules");
            self.laid = laid.is_ok().then(|| serving.clone());
            tell(node, laid.err());
        } else if !failed {
            block_in_place(|| self.upkeep(node, &plan, is_time));
        }
        node.forward.known().lead(self.laid.is_some(), &listen);
        self.publish(node, listen);
    }

    /// Tells the other tasks of all addresses in one step: the other nodes would take a part of the connections for all, and forget the rest.
    fn publish(&mut self, node: &Node, listen: Listen) {
        node.forward.task.send_if_modified(|task| {
            let inherits = !self.inherited.is_empty();
            task.former.append(&mut self.inherited);
            task.follow(listen) || inherits
        });
    }

    /// Takes the connection to the kernel, or opens one.
    fn open(&mut self, node: &Node) -> io::Result<(RangeInclusive<u16>, Forward)> {
        let ports = udp_ports(node);
        match self.forward.take().filter(|(before, _)| *before == ports) {
            Some(open) => Ok(open),
            None => Ok((ports.clone(), Forward::open(Settings { udp_ports: ports })?)),
        }
    }

    fn lay(&mut self, node: &Node, plan: &Plan, running: &Running, serving: &Serving) -> io::Result<()> {
        let (ports, mut forward) = self.open(node)?;
        forward.exempt(rules::proxied(plan, &running.cluster));
        // First, so that the host forwards as soon as the rules lead anybody.
        let mut changes = forward.enable_forwarding(&Vec::from_iter(self.interfaces.iter().cloned()))?;
        forward.lay(&rules::rules(plan, &running.cluster, serving, &self.interfaces))?;
        changes.extend(forward.take_changes());
        tell_changes(node, changes, "the kernel forwards services");
        self.forward = Some((ports, forward));
        Ok(())
    }

    /// Restores what another program has deleted, and reads the counters.
    fn upkeep(&mut self, node: &Node, plan: &Plan, is_time: bool) {
        let Some((_, forward)) = &mut self.forward else { return };
        match forward.upkeep() {
            Ok(false) => {}
            Ok(true) => {
                let why = "another program had deleted them, such as a firewall that was loaded anew";
                node.events.record(Severity::Warning, SUBJECT, "the rules in the kernel were restored", why);
            }
            Err(error) => {
                self.laid = None;
                return tell(node, Some(error));
            }
        }
        if !is_time {
            return;
        }
        if let Ok(counters) = forward.counters() {
            let names = self.laid.iter().flat_map(Serving::names).cloned();
            let counters: BTreeMap<String, Counters> = names.zip(counters).collect();
            for (name, counted) in &counters {
                if let Some(refused) = self.refusals.look(name, counted.refused, Instant::now()) {
                    let what = format!("the kernel has refused clients ({refused} packets)");
                    let why = "`clients` or `client_rate` does not admit them, or no server can serve";
                    node.events.record(Severity::Info, &format!("service {name}"), what, why);
                }
            }
            self.refusals.keep(|name| counters.contains_key(name));
            look_for_answers(&mut self.unanswered, node, plan, &counters);
            node.forward.known().counters = counters;
        }
        if let Ok(dropped) = forward.dropped() {
            let begun = node.forward.known().counters.values().map(|counters| counters.begun).sum();
            if self.drops.look(dropped, begun) {
                node.events.record(Severity::Alert, SUBJECT, BLOCKED, PERMIT);
            }
            node.forward.known().blocked = self.drops.are_lasting().then_some(PERMIT);
        }
    }

    /// Removes the rules as soon as no connection needs them.
    fn wind_down(&mut self, node: &Node) {
        // New clients are not led anywhere any more; connections that stand go on.
        self.laid = None;
        if let Err(error) = self.open(node).and_then(|open| self.forward.insert(open).1.lay(&[])) {
            tracing::warn!(%error, "the rules for new connections cannot be removed");
        }
        node.forward.known().led.clear();
        self.publish(node, Listen::new());
        let task = node.forward.task();
        let left = Table::open().and_then(|mut table| table.list(|open| task.service(open).is_some()));
        if self.forward.is_some() && left.is_ok_and(|left| !left.is_empty()) {
            return;
        }
        match Forward::clear() {
            Ok(changes) => tell_changes(node, changes, "the kernel forwards no service any more"),
            Err(error) => tracing::warn!(%error, "the rules that no service needs cannot be removed"),
        }
        (self.forward, self.is_there) = (None, Some(false));
        *node.forward.known() = Known::default();
        node.forward.forget_unused(&task.former, &[]);
    }
}

/// Records which settings of the kernel were changed.
fn tell_changes(node: &Node, changes: Vec<Change>, why: &str) {
    for Change { setting, from, to } in changes {
        let what = format!("{setting} is {to} now, not {from}");
        node.events.record(Severity::Info, SUBJECT, what, format!("{why} (docs/forward.md)"));
    }
}

/// Finds services whose servers are up, but cannot answer their clients.
fn look_for_answers(
    unanswered: &mut Unanswered,
    node: &Node,
    plan: &Plan,
    counters: &BTreeMap<String, Counters>,
) {
    let now = Instant::now();
    let known = node.forward.known().begun.clone();
    let mut silent = |service: &&ServicePlan| {
        // Some datagrams have no answer, and of direct return nothing is known.
        let has_answers = service.settings.transport == Transport::Tcp && !service.settings.direct_return;
        let Some(counted) = counters.get(&*service.name).filter(|_| has_answers) else { return false };
        let of_service = known.iter().filter(|((name, _), _)| **name == *service.name);
        let answered = of_service.map(|(_, count)| count).sum();
        unanswered.look(&service.name, counted.begun, answered, now) && waits(node, &service.name)
    };
    let found = rules::forwarded(plan).filter(&mut silent).map(|service| service.name.to_string());
    let found: Vec<String> = found.collect();
    unanswered.keep(|name| counters.contains_key(name));
    let before = std::mem::replace(&mut node.forward.known().unanswered, found.clone());
    for name in found.iter().filter(|name| !before.contains(name)) {
        node.events.record(Severity::Warning, &format!("service {name}"), UNANSWERED, REACHABLE);
    }
}

/// Whether the kernel has connections of this service without a response from a server. Those of an address that has moved
/// away do not count: their responses go to the new holder.
fn waits(node: &Node, service: &str) -> bool {
    let (task, held) = (node.forward.task(), super::held(node));
    let ours = |connection: &Connection| {
        held.contains(&connection.service.ip())
            && task.service(connection).is_some_and(|name| name == service)
    };
    Table::open().and_then(|mut table| table.unanswered(ours)).is_ok_and(|waiting| !waiting.is_empty())
}

/// Records that the kernel forwards, or why it does not, when that changes.
fn tell(node: &Node, error: Option<io::Error>) {
    let problem = error.map(|error| error.to_string());
    let before = std::mem::replace(&mut node.forward.known().problem, problem.clone());
    match problem {
        Some(problem) if before.as_ref() != Some(&problem) => {
            let what = "the kernel does not forward the services that it should";
            node.events.record(
                Severity::Alert,
                SUBJECT,
                what,
                format!("{problem}; tried again every second"),
            );
        }
        None if before.is_some() => {
            node.events.record(Severity::Info, SUBJECT, "the kernel forwards services again", "");
        }
        _ => {}
    }
}

/// The ports from which this node asks UDP servers: each node that carries traffic has its own.
fn udp_ports(node: &Node) -> RangeInclusive<u16> {
    let members = node.log.status().members;
    let nodes = members.iter().filter(|member| !member.witness);
    let before = nodes.clone().filter(|member| member.name < node.config.name).count();
    rules::udp_ports(before, nodes.count())
}

/// The interfaces on which packets of clients and servers arrive.
async fn interfaces(node: &Node, plan: &Plan) -> BTreeSet<String> {
    let views = node.vips.as_ref().map(VipHandle::views);
    let views = views.map(|views| std::sync::Arc::clone(&views.borrow())).unwrap_or_default();
    let of_vips = views.iter().map(|view| view.interface.clone());
    let servers = rules::forwarded(plan).flat_map(|service| &service.servers);
    let addresses: BTreeSet<_> = servers.filter_map(|server| Some(server.address.inet()?.ip())).collect();
    let indices: BTreeSet<u32> =
        addresses.into_iter().filter_map(|address| Some(resolve_route(address).ok()?.interface)).collect();
    let links = match Kernel::connect() {
        Ok(kernel) => kernel.interfaces().await.map(|found| found.links).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let of_servers = links.into_iter().filter(|link| indices.contains(&link.index)).map(|link| link.name);
    of_vips.chain(of_servers).collect()
}
