//! The configuration in effect on this node, and the decisions that lead to it. Without I/O, except that `check`
//! reads keys.

mod listen_problem;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_base::vip::VipSettings;
use cygnet_config::model::{ClusterConfig, Endpoint, NodeConfig, Service};
use cygnet_config::size::Size;
use cygnet_config::{PROBLEMS_MAX, Problem, vip_settings};
use cygnet_ha::vip::ranking::fitness::Backlogs;
use cygnet_traffic::plan::{Fault, ListenAt, Plan, SourceAddress};

pub(crate) use listen_problem::ListenProblem;

use crate::base::secrets::keys;
use crate::shared::network::address_check::AddressCheck;
use crate::shared::parsed;
use crate::shared::replica::Replicated;

/// A worker whose loop has not run for this many checks, a second each, hangs. It normally runs ten times a
/// second, and even a busy machine does not delay it for three seconds.
const HUNG_CHECKS: u32 = 3;

/// The configuration in effect on this node, and its problems.
#[derive(Clone, Debug, Default)]
pub(crate) struct Running {
    /// The replicated state from which this was derived.
    pub(crate) made_from: Arc<Replicated>,
    /// The digest of the committed configuration, cached because every report has it.
    pub(crate) digest: u64,
    /// The version that traffic runs with; 0: none.
    pub(crate) version: u64,
    /// The generation of the plan that was built from this.
    pub(crate) generation: u64,
    /// The checked model of that version, with the addresses of host names.
    pub(crate) cluster: Arc<ClusterConfig>,
    /// The model with unresolved host names.
    pub(crate) configured: Arc<ClusterConfig>,
    /// Why the committed version does not run here.
    pub(crate) problem: Option<String>,
    /// The mistakes in the text, for the status.
    pub(crate) mistakes: Arc<[Problem]>,
    /// The source addresses towards the servers.
    pub(crate) sources: Arc<Sources>,
    /// Addresses that cannot be listened on.
    pub(crate) listen_problems: Vec<ListenProblem>,
    /// The certificates and other files that could not be loaded, sorted by service.
    pub(crate) faults: Vec<Fault>,
    /// Whether the configured addresses exist on the right interfaces.
    pub(crate) address_check: Arc<AddressCheck>,
    /// A worker that hangs.
    pub(crate) hangs: Option<usize>,
    /// A worker that has missed a check. The ranking gets it at once, because its damper has a delay of its own.
    pub(crate) stalls: Option<usize>,
    /// Whether this node may hold addresses.
    pub(crate) ready: bool,
    /// The reason for `ready`, in one line.
    pub(crate) ready_reason: String,
    /// The result of the check of the configuration.
    pub(crate) backlogs: Backlogs,
    /// Whether the operator has drained the node.
    pub(crate) drained: bool,
    /// Whether the drain is `cygnet node coexist`.
    pub(crate) watches: bool,
    /// Whether the node may bind ports. One that begins to watch keeps them until its addresses have moved.
    pub(crate) listens: bool,
}

/// The source addresses towards all servers, by (service, server).
pub(crate) type Sources = BTreeMap<(String, String), Result<SourceAddress, String>>;

/// A configuration that this node can run.
pub(crate) struct Checked {
    pub(crate) cluster: Arc<ClusterConfig>,
    /// The virtual addresses, with this node's settings.
    pub(crate) vips: Vec<VipSettings>,
}

/// The name of the cluster's configuration in messages.
pub(crate) const FILE: &str = "cluster.toml";

/// All problems, one per line.
pub(crate) fn problem_lines(problems: &[Problem]) -> String {
    problems.iter().take(PROBLEMS_MAX).map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Checks a configuration against this node: before it is committed, and again before it runs.
pub(crate) fn check(node: &NodeConfig, text: &str) -> Result<Checked, String> {
    let cluster = parsed::cluster_for(node, text, FILE).map_err(|problems| problem_lines(&problems))?;
    let vips = vip_settings(node, &cluster, &keys::read).map_err(|problems| problem_lines(&problems))?;
    for settings in &vips {
        cygnet_ha::vip::driver::supported(settings)
            .map_err(|reason| format!("vip {}: {reason}", settings.name))?;
    }
    Ok(Checked { cluster, vips })
}

/// The effect of a change of the replicated state on the running configuration.
pub(crate) enum ChangeEffect {
    /// The configuration is running already, or there is none.
    Known,
    /// The new configuration runs from now on.
    Runs(Box<Checked>),
    /// The new configuration does not run here, for this reason. The old one stays.
    Refused(String),
}

/// Decides whether to run the replicated configuration. `running` is the current state.
pub(crate) fn evaluate(node: &NodeConfig, replicated: &Replicated, running: &Running) -> ChangeEffect {
    let current = replicated.configuration.current();
    // Comparing the version number is not enough: after a recovery another text may have the same one. The
    // node's file does not change while the node runs, but something that a configuration lacked may exist
    // now.
    let same = current == running.made_from.configuration.current();
    if current.is_none() || (same && running.problem.is_none()) {
        return ChangeEffect::Known;
    }
    check(node, &replicated.text()).map(Box::new).map_or_else(ChangeEffect::Refused, ChangeEffect::Runs)
}

impl Running {
    pub(crate) fn size(&self) -> Size {
        Size { services: self.cluster.services.len(), servers: self.sources.len() }
    }

    /// Whether this node may hold addresses, and why. A node that can serve nothing may not; one that serves
    /// most services is better than none.
    pub(crate) fn readiness(&self) -> (bool, String) {
        let (open, wanted) = self.open_listeners();
        match self.version {
            0 if self.problem.is_some() => {
                (false, format!("configuration v{} does not run here", self.made_from.version()))
            }
            0 => (false, "no configuration has been applied yet".to_owned()),
            _ if wanted > 0 && open == 0 => (false, "no service can listen".to_owned()),
            _ => (true, format!("listening on {open} of {wanted} addresses")),
        }
    }

    /// The number of addresses that services listen on, and of those that they should.
    pub(crate) fn open_listeners(&self) -> (usize, usize) {
        let all = || {
            self.cluster.services.iter().flat_map(|service| service.listeners().map(move |at| (service, at)))
        };
        let wanted = all().count();
        if self.listen_problems.is_empty() {
            return (wanted, wanted);
        }
        // A range is open while any of its ports is.
        let closed: HashSet<_> =
            self.listen_problems.iter().map(|it| (it.address.transport, &it.address.endpoint)).collect();
        let open = all().filter(|(service, at)| !closed.contains(&(service.transport, *at))).count();
        (open, wanted)
    }

    /// The addresses of one service that cannot be listened on.
    pub(crate) fn listen_problems_of(&self, service: &Service) -> Vec<String> {
        service.listeners().filter_map(|at| self.listen_problem(service, at)).collect()
    }

    /// Why a service cannot listen on one of its addresses. Sites share the problem of their port.
    pub(crate) fn listen_problem(&self, service: &Service, at: &Endpoint) -> Option<String> {
        let is_here = |problem: &&ListenProblem| {
            problem.address.transport == service.transport && at.includes(&problem.address.endpoint)
        };
        let problem = self
            .listen_problems
            .iter()
            .filter(is_here)
            .min_by_key(|problem| *problem.service != service.name)?;
        Some(problem.what.clone())
    }

    /// The problem with the first of a service's ports that another program has.
    pub(crate) fn occupied_port(&self, service: &Service) -> Option<String> {
        let is_occupied = |at: &&Endpoint| {
            let mut occupied = self.listen_problems.iter().filter(|problem| problem.occupant.is_some());
            occupied.any(|it| it.address.transport == service.transport && at.includes(&it.address.endpoint))
        };
        self.listen_problem(service, service.listen.iter().find(is_occupied)?)
    }

    /// Why a service has no certificate, including services that only routes lead to; `None`: it has one, or
    /// needs none.
    pub(crate) fn without_certificate(&self, service: &str) -> Option<String> {
        let first = self.faults.partition_point(|fault| *fault.service < *service);
        let mut own = self.faults[first..].iter().take_while(|fault| *fault.service == *service);
        own.find(|fault| fault.server.is_none() && !fault.kept).map(|fault| fault.text.clone())
    }

    /// Whether an address is still configured to be listened on.
    pub(crate) fn wants(&self, address: &ListenAt) -> bool {
        let at = |service: &Service| {
            service.transport == address.transport
                && service.listeners().any(|at| at.includes(&address.endpoint))
        };
        self.cluster.services.iter().any(at)
    }
}

/// The addresses that are not listened on because the service lacks a file.
pub(crate) fn withheld_listeners(plan: &Plan) -> Vec<ListenProblem> {
    let lacking = plan.faults.iter().rev().filter(|fault| fault.server.is_none() && !fault.kept);
    let reasons: HashMap<&str, &str> = lacking.map(|fault| (&*fault.service, &*fault.text)).collect();
    let (mut problems, mut seen) = (Vec::new(), HashSet::new());
    for service in plan.services.iter().filter(|service| !service.may_listen) {
        let why = reasons.get(&*service.name).unwrap_or(&"a file of it is missing");
        // Other sites may keep a shared port open. If none does, the first one stands for all.
        for address in
            service.addresses().filter(|at| plan.service_at(at).is_none() && seen.insert(at.clone()))
        {
            let what = format!("does not listen on {address}: {why}");
            let service = Arc::clone(&service.name);
            problems.push(ListenProblem { service, address, further: 0, what, occupant: None });
        }
    }
    problems
}

/// The elements of `now` that were not in `before`.
pub(crate) fn added<'p, P: PartialEq>(before: &[P], now: &'p [P]) -> Vec<&'p P> {
    now.iter().filter(|problem| !before.contains(problem)).collect()
}

/// Servers that have lost their source address since `before`: service, server, and the reason.
pub(crate) fn lost<'s>(before: &Sources, now: &'s Sources) -> Vec<(&'s str, &'s str, &'s str)> {
    let lost = now.iter().filter(|(key, source)| before.get(*key) != Some(source));
    let problem_lines = lost.filter_map(|((service, server), source)| {
        source.as_ref().err().map(|reason| (service.as_str(), server.as_str(), reason.as_str()))
    });
    problem_lines.collect()
}

/// Detects workers that hang. It counts checks without progress rather than time, so that a pause of the
/// whole process, or of the machine, is not taken for one.
#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// When each worker's loop last ran, and for how many checks that has not changed.
    workers: Vec<(Time, u32)>,
}

impl Watchdog {
    /// Records the times at which the workers' loops last ran.
    pub(crate) fn observe(&mut self, turned: impl IntoIterator<Item = Time>) {
        let before = std::mem::take(&mut self.workers);
        let count = |(index, time): (usize, Time)| match before.get(index) {
            Some((last, checks)) if *last == time => (time, checks.saturating_add(1)),
            _ => (time, 0),
        };
        self.workers = turned.into_iter().enumerate().map(count).collect();
    }

    /// The first worker that has missed a check.
    pub(crate) fn stalled(&self) -> Option<usize> {
        self.workers.iter().position(|(_, checks)| *checks > 0)
    }

    /// The first worker that hangs.
    pub(crate) fn hung(&self) -> Option<usize> {
        self.workers.iter().position(|(_, checks)| *checks >= HUNG_CHECKS)
    }
}

#[cfg(test)]
mod tests;
