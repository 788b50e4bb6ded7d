//! Ends the UDP flows to addresses that are no server of their service any more.
//!
//! A TCP connection ends by itself. Each datagram prolongs its flow, also while nothing responds, so a client with a fixed
//! port would stay at a removed server for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use cygnet_ha::events::Severity;
use cygnet_netlink::netfilter::conntrack::{Connection, Table, Transport};
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Plan;

use super::state::Services;
use super::{Handles, SUBJECT};

/// The servers for each UDP address of a service.
type Servers = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

#[derive(Default)]
pub(super) struct RemovedServers {
    /// The servers at the last sweep. A takeover changes them too, because only held addresses count.
    swept: Servers,
}

impl RemovedServers {
    pub(super) fn sweep(&mut self, handles: &Handles, held: &BTreeSet<IpAddr>) -> io::Result<()> {
        let plan = handles.traffic.workers.plan();
        // Older rules would send the next datagram to the same server.
        let has_rules =
            *handles.state.generation.borrow() == plan.generation && handles.state.shared().problem.is_none();
        if !has_rules {
            return Ok(());
        }
        let servers = servers(&plan, &handles.state.services(), held);
        if servers != self.swept && !servers.is_empty() {
            end_other_flows(handles, &servers)?;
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
        // An unresolved name may stand for any address.
        if let Some(servers) = servers.map(|server| server.address.inet()).collect() {
            all.insert(*address, servers);
        }
    }
    all
}

fn end_other_flows(Handles { node, state, .. }: &Handles, servers: &Servers) -> io::Result<()> {
    let is_stale = |flow: &Connection| {
        flow.transport == Transport::Udp
            && servers.get(&flow.service).is_some_and(|all| !all.contains(&flow.server))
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
