//! Ends the UDP flows to addresses that are no server of their service any more.
//!
//! A TCP connection ends by itself. Each datagram prolongs its flow, also while nothing responds, so a client with a fixed
//! port would stay at a removed server for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use cygnet_base::events::Severity;
use cygnet_config::model::PortRange;
use cygnet_netlink::netfilter::conntrack::{Connection, Table, Transport};
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Plan;

use super::rules::server_address;
use super::state::Services;
use super::{Handles, SUBJECT};

/// The servers for each UDP address of a service.
type Servers = BTreeMap<PortRange, Addresses>;

/// `None` stands for a name without an address.
type Addresses = BTreeSet<Option<SocketAddr>>;

#[derive(Default)]
pub(super) struct RemovedServers {
    /// The servers at the last sweep. A takeover changes them too, because only held addresses count.
    swept: Servers,
}

impl RemovedServers {
    pub(super) fn sweep(&mut self, handles: &Handles, held: &BTreeSet<IpAddr>) -> io::Result<()> {
        let plan = handles.traffic.workers.plan();
        // Older rules would send the next datagram to the same server.
        let has_rules = *handles.state.generation.borrow() == plan.generation
            && handles.state.shared.lock().problem.is_none();
        if !has_rules {
            return Ok(());
        }
        let services = handles.state.services();
        let servers = servers(&plan, &services, held);
        if servers != self.swept && !servers.is_empty() {
            end_other_flows(handles, &plan, &services, &self.swept, &servers)?;
        }
        self.swept = servers;
        Ok(())
    }
}

fn servers(plan: &Plan, services: &Services, held: &BTreeSet<IpAddr>) -> Servers {
    let mut all = Servers::new();
    for ((transport, address), name) in services.all() {
        if *transport != Transport::Udp || !held.contains(&address.ip()) {
            continue;
        }
        let servers = plan.service(name).into_iter().flat_map(|service| &service.servers);
        all.insert(*address, servers.map(|server| server.address.inet()).collect());
    }
    all
}

/// An unresolved name may stand for any address, except for one that has just been withdrawn.
fn is_removed(server: SocketAddr, before: Option<&Addresses>, now: &Addresses) -> bool {
    let was_server = before.is_some_and(|before| before.contains(&Some(server)));
    !now.contains(&Some(server)) && (was_server || !now.contains(&None))
}

fn end_other_flows(
    Handles { node, state, .. }: &Handles,
    plan: &Plan,
    services: &Services,
    before: &Servers,
    servers: &Servers,
) -> io::Result<()> {
    let is_stale = |flow: &Connection| {
        let Some(((Transport::Udp, ports), service)) = services.find(&(flow.transport, flow.service)) else {
            return false;
        };
        let server = server_address(plan, service, flow.service, flow.server);
        servers.get(ports).is_some_and(|now| is_removed(server, before.get(ports), now))
    };
    let table = Table::open()?;
    let stale = table.counted(usize::MAX, is_stale)?;
    state.record_ended(stale.iter().map(|flow| (*flow, By::Operator)));
    let count = table.delete(&Vec::from_iter(stale.iter().map(|flow| flow.connection)))?;
    if count > 0 {
        let what = format!("the UDP flows to removed servers have ended ({count})");
        node.events.record(Severity::Info, SUBJECT, what, "a client's next datagram begins a new flow");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beside_an_unresolved_name_only_a_former_server_counts_as_removed() {
        let [kept, former, unknown] = [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 53)));
        let before = Addresses::from([Some(kept), Some(former)]);
        let removed = |now: Addresses| [kept, former, unknown].map(|it| is_removed(it, Some(&before), &now));
        assert_eq!(removed([Some(kept)].into()), [false, true, true]);
        assert_eq!(removed([Some(kept), None].into()), [false, true, false]);
    }
}
