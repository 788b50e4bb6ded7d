//! The invariants of ACME.
//!
//! 1. Each certificate has a cause: its predecessor's age, or a command. Any other one is an [`EXTRA_CERTIFICATE`].
//! 2. A node never returns to an older certificate, unless its disk has failed.
//! 3. In a calm cluster, each node has a challenge before the authority is notified, and none goes unanswered.
//! 4. A node that has served undisturbed for a while, with or without a quorum, presents no expired certificate.
//! 5. After the faults all nodes have the same valid certificate, which fulfils the last `certificate renew`.
//!    If the faults have delayed an order until it has expired, the run goes on until the next one is due.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_daemon::features::acme::record::Chain;
use cygnet_daemon::features::acme::step::{Step, Task};
use cygnet_ha::state::State;

use super::Process;
use super::authority::Authority;
use crate::budget::EXTRA_CERTIFICATE;
use crate::clock::unix_ms;
use crate::daemon::STEP_INTERVAL;
use crate::disk::Health;
use crate::fault_log::Fault;
use crate::feature::{ProcessId, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::machine::Machine;
use crate::world::World;

/// The time in which the nodes notice a fault or its end, and exchange what the others lack.
const REACTION: Duration = Duration::from_secs(6);
/// The time in which an undisturbed node completes a renewal, also if it has to wait for another node.
const RENEWS_WITHIN: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Promises {
    /// The names of the certificate that invariants 2, 4 and 5 are about.
    names: Option<Vec<String>>,
    nodes: BTreeMap<u64, Node>,
    /// The process that has taken the first step of each order.
    owners: BTreeMap<String, ProcessId>,
    issued: Vec<Issue>,
    /// The commands that have not caused a certificate yet.
    commands: usize,
    /// The node that has accepted a command since the last download.
    unfulfilled: Option<u64>,
    authority_failed: Time,
    /// No renewal begins before then: a quarter of a lifetime after the last download.
    resting_until: Time,
    /// The expiry of the certificate from that download.
    downloaded: Option<i64>,
    /// Why the nodes have not agreed since the faults ended; `None` once they have.
    disagreement: Option<String>,
    has_agreed: bool,
    /// When the nodes must have replaced a certificate that the faults have let expire within the rest after its download.
    replaced_by: Option<Time>,
}

/// The history of one member. Times are the last moments at which something was so.
#[derive(Default)]
struct Node {
    /// The expiry of the newest certificate that it has presented.
    presented: Option<i64>,
    /// The last moment before it got that one. The process may read its log only after that has stopped.
    obtained: Time,
    had_log: Time,
    disk_failed: Option<Time>,
    /// Its process, whether it alone gets the challenges, and whether it has a quorum; and since when that is so.
    role: (Option<(ProcessId, bool, bool)>, Time),
}

struct Issue {
    url: String,
    node: u64,
    at: Time,
}

impl Promises {
    pub(super) fn watch(&mut self, names: Option<Vec<String>>) {
        self.names = names;
        self.nodes.clear();
    }

    /// Forgets how long the nodes have been undisturbed, because a test has skipped time.
    pub(super) fn disturb(&mut self, now: Time) {
        (self.authority_failed, self.resting_until) = (now, now);
    }

    fn presented<'p>(&self, process: &'p Process) -> Option<&'p Chain> {
        let mut renewals = process.renewer.ledger().renewals();
        let (_, renewal) = renewals.find(|(_, renewal)| Some(&renewal.names) == self.names.as_ref())?;
        renewal.certificates.values().map(|issued| &issued.chain).max_by_key(|chain| chain.not_after)
    }

    /// `is_refused`: the log refuses the order.
    pub(super) fn on_step(&mut self, task: &Task, is_refused: bool, host: &Host<'_>) -> Checked {
        let Some(order) = task.step.order() else { return Ok(()) };
        let world = host.world;
        self.owners.entry(order.url.clone()).or_insert(host.id);
        if !matches!(task.step, Step::Validate(_)) || is_refused || !is_calm(world) {
            return Ok(());
        }
        world.count("acme: a calm cluster notifies the authority");
        let lacks = |node: &&Machine| node.core().is_some_and(|core| !has_order(core.state(), &order.url));
        let lacking = world.balancers().find(lacks).map(|node| node.id);
        ensure(lacking.is_none(), || {
            format!("the authority is notified before node {lacking:?} has {}", order.url)
        })
    }

    /// Whether another process has begun the order.
    pub(super) fn is_inherited(&self, url: &str, host: &Host<'_>) -> bool {
        self.owners.get(url).is_some_and(|owner| *owner != host.id)
    }

    pub(super) fn on_command(&mut self, process: &Process, authority: &Authority, host: &Host<'_>) {
        self.commands += 1;
        // A certificate that the node does not know yet replaces the one that the command is about.
        let newest = authority.issued().map(|chain| chain.not_after).max();
        let is_current = self.presented(process).map(|chain| chain.not_after) == newest;
        self.unfulfilled = is_current.then_some(host.id.node);
    }

    pub(super) fn on_downloaded(&mut self, chain: &Chain, host: &Host<'_>) {
        let world = host.world;
        // The record has the time on this node's clock, and a node whose clock is behind waits longer.
        let lags = world.balancers().map(|node| world.local(host.id.node).since(world.local(node.id)));
        let lag = lags.max().unwrap_or_default();
        coverage::mark_if("acme: a node whose clock is ahead downloads", || lag > Duration::from_secs(1));
        self.resting_until =
            world.now + lag + Duration::from_secs((chain.not_after - chain.not_before).cast_unsigned() / 4);
        (self.unfulfilled, self.downloaded) = (None, Some(chain.not_after));
    }

    pub(super) fn on_unanswered(&self, world: &World) -> Checked {
        world.count("acme: a fault makes a validation fail");
        ensure(!is_calm(world), || "no node has responded to a challenge in a calm cluster".to_owned())
    }

    pub(super) fn on_issued(
        &mut self,
        url: &str,
        authority: &Authority,
        skipped: Duration,
        host: &Host<'_>,
    ) -> Checked {
        let world = host.world;
        world.count(if has_order(host.state, url) {
            "acme: a certificate is issued"
        } else {
            "acme: a certificate is issued without a quorum"
        });
        if self.is_inherited(url, host) {
            world.count("acme: another process finalizes an order");
        }
        let order_of = |url: &str| authority.orders.iter().find(|order| order.url == url);
        let series = order_of(url).map(|order| &order.series);
        let is_of_series = |it: &Issue| order_of(&it.url).map(|order| &order.series) == series;
        let former = self.issued.iter().rev().find(|it| is_of_series(it));
        let issue = Issue { url: url.to_owned(), node: host.id.node, at: world.now };
        let clock = world.balancers().map(|node| unix_ms(world.local(node.id) + skipped) / 1000).max();
        let is_due = |former: &Issue| {
            let chain = order_of(&former.url).and_then(|order| order.chain.as_ref());
            let half = chain.map_or(0, |chain| chain.not_before.midpoint(chain.not_after));
            clock.unwrap_or(0).cast_signed() >= authority.window.map_or(half, |(start, _)| start.min(half))
        };
        // Nodes that stay apart each renew their own certificate, so the extra ones recur.
        let own = self.issued.iter().rev().find(|it| it.node == issue.node && is_of_series(it));
        let renewed = own.filter(|own| is_due(own)).map(|own| &own.url);
        match former {
            _ if self.commands > 0 => self.commands -= 1,
            Some(former) if !is_due(former) => {
                EXTRA_CERTIFICATE.spend(world, (series, issue.node, renewed), former.at, || {
                    format!(
                        "{} of node {} was followed by {url} of node {}",
                        former.url, former.node, issue.node
                    )
                })?;
            }
            _ => {}
        }
        self.issued.push(issue);
        Ok(())
    }

    pub(super) fn check(
        &mut self,
        processes: &Processes<Process>,
        authority: &Authority,
        (has_vip, unix): (bool, i64),
        world: &World,
    ) -> Checked {
        let now = world.now;
        world.faults.set(Fault::Authority, 0, !authority.is_well(), now);
        if !authority.is_well() {
            self.authority_failed = now;
        }
        for machine in world.members() {
            let node = self.nodes.entry(machine.id).or_default();
            if machine.disk.health() != Health::Good || machine.catching_up {
                node.disk_failed = Some(now);
            }
        }
        self.unfulfilled.take_if(|node| self.nodes.get(node).is_some_and(|it| it.disk_failed == Some(now)));
        let mut all = Vec::new();
        for machine in world.balancers() {
            let daemon = world.in_charge(machine.id).filter(|_| machine.runs());
            let process = daemon.and_then(|daemon| processes.get(&daemon.id));
            let chain = process.and_then(|process| self.presented(process));
            all.push((
                chain.map(|chain| chain.not_after),
                process.is_some_and(|it| it.renewer.report().has_unshared),
            ));
            let is_target =
                !has_vip || world.balancers().all(|other| other.holds() == (other.id == machine.id));
            // A process that stops or hands over begins no step.
            let renewer = daemon.filter(|_| machine.operation.is_none());
            let role = renewer.map(|daemon| (daemon.id, is_target, daemon.view.leader.is_some()));
            let node = self.nodes.entry(machine.id).or_default();
            if node.role.0 != role {
                node.role = (role, now);
            }
            if let Some(process) = process {
                let is_from_log = !process.renewer.report().has_unshared;
                node.check_kept(machine.id, chain, is_from_log, world)?;
            }
            if machine.core().is_some() {
                node.had_log = now;
            }
            let steady_for = now.since(node.role.1.max(self.authority_failed));
            // Without a virtual address, the challenge may reach a node that this one cannot pass it to.
            let is_unhindered = role.is_some_and(|(_, is_target, has_quorum)| {
                let is_whole = world.network_whole_for() > RENEWS_WITHIN;
                if has_vip {
                    is_target && (is_whole || !has_quorum)
                } else {
                    world.calm_for() > RENEWS_WITHIN
                }
            });
            let had_time = steady_for > RENEWS_WITHIN && now.since(self.resting_until) > REACTION;
            if let Some(chain) = chain.filter(|_| is_unhindered && had_time) {
                ensure(chain.not_after >= unix, || {
                    format!("node {} presents {}, which has expired", machine.id, chain.pem)
                })?;
            }
        }
        if world.healed && !self.has_agreed {
            let is_valid = all[0].0 >= Some(unix);
            if !is_valid && all[0].0 == self.downloaded && now < self.resting_until {
                self.replaced_by.get_or_insert(self.resting_until + REACTION);
            }
            let agree = all.iter().all(|it| *it == (all[0].0, false)) && is_valid;
            self.has_agreed =
                agree && self.unfulfilled.is_none() && world.now > world.plan.faults_end + REACTION;
            self.disagreement = (!self.has_agreed).then(|| {
                format!(
                    "expiries and unshared writes at {unix}: {all:?}; unfulfilled command: {:?}",
                    self.unfulfilled
                )
            });
        }
        Ok(())
    }

    pub(super) fn awaits_replacement(&self, now: Time) -> bool {
        !self.has_agreed && self.replaced_by.is_some_and(|deadline| now < deadline)
    }

    pub(super) fn finish(&self) -> Checked {
        ensure(self.disagreement.is_none(), || self.disagreement.clone().unwrap_or_default())
    }
}

impl Node {
    fn check_kept(&mut self, id: u64, chain: Option<&Chain>, is_from_log: bool, world: &World) -> Checked {
        let expiry = chain.map(|chain| chain.not_after);
        let before = std::mem::replace(&mut self.presented, expiry);
        if expiry < before {
            ensure(self.disk_failed >= Some(self.obtained), || {
                format!("node {id} has returned from the expiry {before:?} to {expiry:?}")
            })?;
            world.count("acme: limit: a failed disk has lost a certificate");
        } else if expiry > before {
            self.obtained = if is_from_log { self.had_log } else { world.now - STEP_INTERVAL };
        }
        Ok(())
    }
}

/// Whether there has been no fault for a while, or none at all.
fn is_calm(world: &World) -> bool {
    world.calm_for() > RENEWS_WITHIN
        || world.now < world.plan.faults_begin.min(Time::ZERO + Duration::from_secs(8))
}

fn has_order(state: &State, url: &str) -> bool {
    let quoted = format!("\"{url}\"");
    state.acme().iter().any(|(_, record)| String::from_utf8_lossy(&record.content).contains(&quoted))
}
