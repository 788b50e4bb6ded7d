//! Enforces the bans for the services that the kernel forwards. The task of `ruleset.rs` installs them with the rules
//! of the services, so a node that starts takes no address without them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use cygnet_config::model::Endpoint;
use cygnet_netlink::netfilter::conntrack::{Connection, Table};
use cygnet_netlink::netfilter::forward::{BanRules, BanSettings, Counters, ServicePorts, reset};
use cygnet_traffic::access::bans::BanList;
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Plan;
use tokio::time::timeout;

use super::{ForwardState, Handles, held, rules};
use crate::shared::context::{APPLY_TIMEOUT, NodeContext};

/// The result of the last attempt to install the bans.
#[derive(Debug, Default)]
pub(super) struct BanResult {
    list: Arc<BanList>,
    error: Option<String>,
}

#[derive(Default)]
pub(super) struct KernelBans {
    rules: Option<BanRules>,
    ports: Vec<ServicePorts>,
    /// The generation of the plan that `ports` belongs to.
    generation: u64,
    /// The refused clients of each service.
    refused: BTreeMap<String, u64>,
}

impl KernelBans {
    /// Installs or repairs the rules. A list that has failed is only tried again with `may_retry`. Blocks on the kernel.
    pub(super) fn update(
        &mut self,
        handles: &Handles,
        plan: &Plan,
        interfaces: &BTreeSet<String>,
        may_retry: bool,
    ) {
        let list = handles.traffic.workers.bans();
        let results = &handles.state.ban_result;
        let has_failed = |result: &BanResult| result.error.is_some() && Arc::ptr_eq(&result.list, &list);
        if !may_retry && has_failed(&results.borrow()) {
            return;
        }
        if std::mem::replace(&mut self.generation, plan.generation) != plan.generation {
            self.ports = ports_of(plan);
        }
        let error = self.install(&list, interfaces).err().map(|error| error.to_string());
        results.send_replace(BanResult { list, error });
    }

    fn install(&mut self, list: &BanList, interfaces: &BTreeSet<String>) -> io::Result<()> {
        let rules = self.rules.take().map_or_else(BanRules::open, Ok)?;
        let settings =
            BanSettings { ports: &self.ports, interfaces, banned: list.banned(), exempt: list.exempt() };
        self.rules.insert(rules).set(settings)
    }

    /// Adds the banned clients to those that each service has refused, and returns the new ones. Blocks on the kernel.
    pub(super) fn add_refused(&mut self, counters: &mut BTreeMap<String, Counters>) -> u64 {
        // After an error, the next reading has these clients.
        let new = self.rules.as_mut().and_then(|rules| rules.take_refused().ok());
        let mut hits = 0;
        for (service, count) in new.into_iter().flatten() {
            hits += count;
            *self.refused.entry(service).or_default() += count;
        }
        self.refused.retain(|service, count| {
            counters.get_mut(service).map(|counters| counters.refused += *count).is_some()
        });
        hits
    }
}

fn ports_of(plan: &Plan) -> Vec<ServicePorts> {
    let mut all = Vec::new();
    for service in rules::forwarded(plan) {
        all.extend(service.settings.listen.iter().filter_map(Endpoint::range).map(|at| ServicePorts {
            service: service.name.to_string(),
            transport: rules::transport(service.settings.transport),
            address: at.ip(),
            ports: at.ports(),
            is_direct: service.settings.direct_return,
        }));
    }
    all
}

/// Waits until the kernel has `list`, which the workers have got already.
pub(crate) async fn wait_for_rules(
    node: &NodeContext,
    state: &ForwardState,
    list: &Arc<BanList>,
) -> Result<(), String> {
    // A process that has just started or taken over does not know its forwarded services yet.
    state.wait_for_rules(node).await;
    if state.services.borrow().listen.is_empty() {
        return Ok(());
    }
    let mut results = state.ban_result.subscribe();
    // The lists before the first ban are all empty, but not the same allocation.
    let is_current = |result: &BanResult| Arc::ptr_eq(&result.list, list) || result.list == *list;
    if !is_current(&results.borrow()) {
        state.has_new_bans.notify_one();
    }
    let error = match timeout(APPLY_TIMEOUT, results.wait_for(is_current)).await {
        Ok(Ok(result)) => result.error.clone(),
        _ => Some(format!("it has not taken them within {} s", APPLY_TIMEOUT.as_secs())),
    };
    error.map_or(Ok(()), |error| {
        Err(format!("the kernel forwards its services without the latest bans: {error}"))
    })
}

/// Resets the connections of banned clients at both ends, and ends their flows. Blocks for up to 1.4 s.
pub(crate) fn close(node: &NodeContext, state: &ForwardState, list: &BanList) -> io::Result<()> {
    let services = state.services();
    if services.is_empty() {
        return Ok(());
    }
    // The other nodes have copies, which end with the holder's entries.
    let held = held(node);
    let counted = Table::open()?.counted(usize::MAX, |connection| {
        list.refuses(connection.client.ip())
            && held.contains(&connection.service.ip())
            && services.of(connection).is_some()
    })?;
    let connections: Vec<Connection> = counted.iter().map(|counted| counted.connection).collect();
    reset(&connections, || state.record_ended(counted.iter().map(|counted| (*counted, By::Operator))))
        .map(drop)
}
