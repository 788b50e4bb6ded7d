//! Connects the hooks that follow an address (`followers`) to its moves.
//!
//! | state | effect |
//! |---|---|
//! | The holder's hook has not succeeded yet. | The former holder keeps forwarding. |
//! | It fails before its first success. | The holder hands the address to the node that the network delivers to (`location`). |
//! | The last run has failed on a standby, or its queries keep failing. | It ranks lower, unless it is that node. |
//! | The queries of any node contradict the holder, or the clients reach only a standby. | The holder runs the hook again. |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;
use cygnet_config::model::Hook;
use cygnet_ha::vip::moves::STALE_NEIGHBOUR_TIME;
use cygnet_ha::vip::ranking::Comparison;
use cygnet_ha::vip::{Assignment, Blocker, Delivery, Role, VipView};

use super::followers::Runs;
use super::location::{Evidence, Location};
use super::queries::{Expected, Queries};
use super::{Core, Inputs};
use crate::types::hooks::{AssignmentReport, HookOutcome, HooksReport, NO_NODE, NOTIFIER_REMEDY};
use crate::types::report::Phase;

/// Maximum number of queries at once; each is a process.
const QUERIES_MAX: usize = 4;
/// The first and the longest delay before a hand-over or a repair without effect is repeated.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// The result of one step, for the driver.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    /// The input of the elections, by the name of the address.
    pub(crate) assignments: BTreeMap<String, Assignment>,
    /// Run these, and pass each result to [`Core::query_ended`].
    pub(crate) queries: Vec<Query>,
    pub(crate) returns: Vec<Return>,
}

/// One run of `verify`.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) hook: Arc<Hook>,
    pub(crate) vip: String,
}

/// A hand-over to the node that the network delivers to.
#[derive(Debug)]
pub(crate) struct Return {
    pub(crate) vip: String,
    pub(crate) to: String,
    pub(crate) why: String,
}

/// An address that hooks follow.
#[derive(Default)]
pub(super) struct Address {
    location: Location,
    /// The holder whose hooks have succeeded, and since when that is known.
    assigned: Option<(String, Time)>,
    returns: Backoff,
    repairs: Backoff,
    /// The hooks with `verify`.
    queries: Vec<(Arc<Hook>, Queries)>,
}

#[derive(Default)]
struct Backoff {
    next: Time,
    delay: Duration,
}

impl Backoff {
    /// Returns whether an attempt is due, and doubles the delay if so.
    fn attempt(&mut self, now: Time) -> bool {
        if now < self.next {
            return false;
        }
        self.delay = (self.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.next = now + self.delay;
        true
    }
}

/// The only holder of an address.
struct Holder<'n> {
    name: &'n str,
    outcome: HookOutcome,
    /// `None` during a run.
    steps: Option<u64>,
}

impl Core {
    /// Call it after [`Core::step`]. `node`: the name of this node. `arrivals`: when a new client of each address has last
    /// arrived here.
    pub(crate) fn step_assignments(
        &mut self,
        node: &str,
        arrivals: &BTreeMap<String, Time>,
        inputs: &Inputs<'_>,
        now: Time,
    ) -> Orders {
        let mut orders = Orders::default();
        let all_runs = self.followers.runs();
        self.addresses.retain(|vip, _| all_runs.contains_key(vip));
        let Some(own) = self.report() else { return orders };
        let queries = self.addresses.values().flat_map(|address| &address.queries);
        let running = queries.filter(|(_, queries)| queries.is_running()).count();
        for vip in inputs.vips {
            let Some(runs) = all_runs.get(&vip.name) else { continue };
            let address = self.addresses.entry(vip.name.clone()).or_default();
            address.configure(&runs.hooks);
            let holder = only_holder(node, &own, vip, inputs);
            let expected = holder.as_ref().and_then(|holder| expectation(node, holder, vip));
            let is_assigning = holder.as_ref().is_some_and(|holder| holder.outcome == HookOutcome::Running);
            let evidence = Evidence {
                node,
                vip,
                runs,
                holder: holder.as_ref().map(|holder| (holder.name, &holder.outcome)),
                peers: peer_reports(&vip.name, inputs).collect(),
                last_arrival: arrivals.get(&vip.name).copied(),
            };
            let is_suspicious = address.location.update(&evidence, now);
            self.followers.set_urgency(&vip.name, address.location.has_clients(), now);
            for (hook, queries) in &mut address.queries {
                if is_suspicious {
                    queries.suspect(now);
                }
                queries.update(holder.as_ref().map(|holder| holder.name), expected.as_ref());
                let has_slot = running + orders.queries.len() < QUERIES_MAX;
                if has_slot && !is_assigning && queries.begin(expected.as_ref(), now) {
                    orders.queries.push(Query { hook: Arc::clone(hook), vip: vip.name.clone() });
                }
            }
            let delivery = address.follow(holder.as_ref(), vip, runs, now);
            orders
                .assignments
                .insert(vip.name.clone(), Assignment { delivery, blocker: address.blocker(runs) });
            orders.returns.extend(address.take_return(vip, runs, inputs, now));
            if address.take_repair(delivery, now) || needs_repair(node, &own, &vip.name, inputs) {
                self.followers.repair(&vip.name, now);
            }
        }
        orders
    }

    /// Takes the name that a query has printed, or its error.
    pub(crate) fn query_ended(&mut self, query: &Query, result: Result<String, String>, now: Time) {
        let Some(address) = self.addresses.get_mut(&query.vip) else { return };
        if let Ok(name) = &result
            && name != NO_NODE
        {
            address.location.assignee = Some(name.clone());
        }
        if let Some((_, queries)) = address.queries.iter_mut().find(|(hook, _)| *hook == query.hook) {
            queries.ended(result, now);
        }
    }

    /// Makes all queries due, because a query outside of the schedule has contradicted their state.
    pub(crate) fn expedite_queries(&mut self) {
        let all = self.addresses.values_mut().flat_map(|address| &mut address.queries);
        all.for_each(|(_, queries)| queries.expedite());
    }

    /// The value of [`HooksReport::assignments`].
    pub(super) fn assignment_reports(&self) -> BTreeMap<String, AssignmentReport> {
        let mut reports = BTreeMap::new();
        for (vip, runs) in self.followers.runs() {
            let address = self.addresses.get(&vip);
            let mut queries = address.iter().flat_map(|address| &address.queries);
            let report = AssignmentReport {
                running: runs.is_running,
                failed: runs.has_failed,
                error: runs.error,
                query_error: address.and_then(Address::query_error),
                misassignment: queries.find_map(|(_, queries)| queries.misassignment().cloned()),
                gets_clients: address.is_some_and(|it| it.location.gets_clients),
                is_assignee: address.is_some_and(|it| it.location.is_assignee),
                doubt: address.and_then(|it| it.location.doubt.clone()),
            };
            if report != AssignmentReport::default() {
                reports.insert(vip, report);
            }
        }
        reports
    }
}

impl Address {
    fn configure(&mut self, hooks: &[Arc<Hook>]) {
        self.queries.retain(|(hook, _)| hooks.contains(hook));
        for hook in hooks.iter().filter(|hook| !hook.verify.is_empty()) {
            if self.queries.iter().all(|(known, _)| known != hook) {
                self.queries.push((Arc::clone(hook), Queries::default()));
            }
        }
    }

    /// Records the holder, and returns where the clients arrive.
    fn follow(&mut self, holder: Option<&Holder<'_>>, vip: &VipView, runs: &Runs, now: Time) -> Delivery {
        let holds = vip.role == Role::Active;
        let assigned = self.assigned.take();
        let is_settled = match holder.map(|holder| (holder.name, &holder.outcome)) {
            Some((_, HookOutcome::Failed(_))) => return Delivery::Failed,
            Some((_, HookOutcome::Running)) => false,
            Some((name, HookOutcome::Succeeded)) => {
                let since = assigned.filter(|(known, _)| known == name).map_or(now, |(_, since)| since);
                self.assigned = Some((name.to_owned(), since));
                self.returns = Backoff::default();
                // A cloud's network follows its API with a delay.
                now.since(since) >= STALE_NEIGHBOUR_TIME
            }
            // Without a report, only the timeout shows that the first run has ended.
            Some((_, HookOutcome::Unknown)) | None => {
                let role_age = Duration::from_millis(vip.role_age_ms);
                runs.hooks.iter().all(|hook| role_age >= hook.timeout + STALE_NEIGHBOUR_TIME)
            }
        };
        match (is_settled, holds) {
            (false, _) => Delivery::Pending,
            (true, true) => Delivery::Here,
            (true, false) => Delivery::Elsewhere,
        }
    }

    fn query_error(&self) -> Option<String> {
        self.queries.iter().find_map(|(_, queries)| queries.lasting_error()).map(str::to_owned)
    }

    fn blocker(&self, runs: &Runs) -> Option<Blocker> {
        if self.location.is_assignee {
            return None;
        }
        let (what, remedy) = match &runs.error {
            Some(error) => {
                (error.clone(), "repair the hook, then prove it with `cygnet drill` on the active node")
            }
            None => {
                (self.query_error()?, "repair the command or its credentials; it runs again within a minute")
            }
        };
        let may_notify = runs.error.is_some() && runs.hooks.iter().any(|hook| hook.verify.is_empty());
        let alternative = if may_notify { NOTIFIER_REMEDY } else { "" };
        Some(Blocker { address: None, what, remedy: format!("{remedy}{alternative}") })
    }

    /// Whether to run the hooks again, because the clients contradict their success.
    fn take_repair(&mut self, delivery: Delivery, now: Time) -> bool {
        if self.location.has_clients() {
            self.repairs = Backoff::default();
        }
        delivery == Delivery::Here && self.location.are_clients_stranded() && self.repairs.attempt(now)
    }

    fn take_return(&mut self, vip: &VipView, runs: &Runs, inputs: &Inputs<'_>, now: Time) -> Option<Return> {
        let is_unassigned =
            runs.has_failed_takeover || runs.has_failed && self.location.are_clients_stranded();
        if !is_unassigned || vip.role != Role::Active || vip.mode != Mode::Hold {
            return None;
        }
        let to = self.location.assignee.clone()?;
        let report = inputs.view.balancers().find(|peer| peer.name == to)?.report()?;
        // A node whose own hook has failed ranks lower unless it agrees, so a disagreement cannot move the address in circles.
        let is_fit = vip.ranking.comparison(&to)? != Comparison::Worse && report.phase != Phase::Stopping;
        if !is_fit || report.roles.get(&vip.name) != Some(&Role::Standby) || !self.returns.attempt(now) {
            return None;
        }
        Some(Return { vip: vip.name.clone(), to, why: runs.error.clone()? })
    }
}

fn only_holder<'n>(
    node: &'n str,
    own: &HooksReport,
    vip: &VipView,
    inputs: &Inputs<'n>,
) -> Option<Holder<'n>> {
    let others = inputs.view.balancers().filter_map(|peer| {
        let report = peer.report().filter(|report| report.roles.get(&vip.name) == Some(&Role::Active))?;
        Some((peer.name.as_str(), report.hooks.as_ref()))
    });
    let mut holders = others.chain((vip.role == Role::Active).then_some((node, Some(own))));
    let (name, hooks) = holders.next()?;
    if holders.next().is_some() {
        return None;
    }
    let outcome = hooks.map_or(HookOutcome::Unknown, |hooks| hooks.outcome(&vip.name));
    let idle = hooks.filter(|hooks| !hooks.assignment(&vip.name).is_some_and(|it| it.running));
    Some(Holder { name, outcome, steps: idle.map(|hooks| hooks.claim(&vip.name).steps) })
}

fn peer_reports<'n>(vip: &str, inputs: &Inputs<'n>) -> impl Iterator<Item = (&'n str, &'n AssignmentReport)> {
    let peers = inputs.view.balancers();
    peers.filter_map(move |peer| Some((peer.name.as_str(), peer.report()?.hooks.as_ref()?.assignment(vip)?)))
}

fn expectation(node: &str, holder: &Holder<'_>, vip: &VipView) -> Option<Expected> {
    let forwarder = match holder.outcome {
        HookOutcome::Running | HookOutcome::Unknown => return None,
        HookOutcome::Succeeded => None,
        HookOutcome::Failed(_) if vip.moved.left.is_some() => Some(node.to_owned()),
        HookOutcome::Failed(_) => vip.moved.sends_on.as_ref().map(|transfer| transfer.to.clone()),
    };
    Some(Expected { holder: holder.name.to_owned(), steps: holder.steps?, forwarder })
}

/// Whether any node has found the address elsewhere since this node's last run.
fn needs_repair(node: &str, own: &HooksReport, vip: &str, inputs: &Inputs<'_>) -> bool {
    let reports = peer_reports(vip, inputs).map(|(_, report)| report).chain(own.assignment(vip));
    let mut findings = reports.filter_map(|report| report.misassignment.as_ref());
    findings.any(|found| found.holder == node && found.steps == own.claim(vip).steps)
}
