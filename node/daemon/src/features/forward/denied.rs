//! Ends the forwarded connections and flows whose clients a changed access list refuses. The rules in the kernel apply a
//! list only to the first packet.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_netlink::netfilter::conntrack::{Connection, Table};
use cygnet_netlink::netfilter::forward::reset;
use cygnet_traffic::ending::By;

use super::{Handles, SUBJECT};

#[derive(Default)]
pub(super) struct DeniedClients {
    /// The plan and the held addresses of the last sweep. The other nodes have copies, which end with the holder's entries.
    swept: (u64, BTreeSet<IpAddr>),
}

impl DeniedClients {
    /// Blocks on the kernel.
    pub(super) fn sweep(&mut self, handles: &Handles, held: &BTreeSet<IpAddr>) -> io::Result<()> {
        let Handles { node, state, traffic, .. } = handles;
        let plan = traffic.workers.plan();
        // The rules come first, or the clients could connect again.
        let has_rules =
            *state.generation.borrow() == plan.generation && state.shared.lock().problem.is_none();
        if !has_rules || (self.swept.0, &self.swept.1) == (plan.generation, held) {
            return Ok(());
        }
        let services = state.services();
        let has_list = |name: &str| plan.service(name).is_some_and(|service| service.clients.is_some());
        if !held.is_empty() && services.all().any(|(_, name)| has_list(name)) {
            let denied = Table::open()?.counted(usize::MAX, |connection| {
                let service = services.of(connection).and_then(|name| plan.service(name));
                held.contains(&connection.service.ip())
                    && service.is_some_and(|service| service.refuses(connection.client, None))
            })?;
            if !denied.is_empty() {
                let connections: Vec<Connection> = denied.iter().map(|counted| counted.connection).collect();
                reset(&connections, || state.record_ended(denied.iter().map(|it| (*it, By::Operator))))?;
                let what = format!("the connections of refused clients have ended ({})", denied.len());
                node.events.record(Severity::Info, SUBJECT, what, "an access list no longer permits them");
            }
        }
        self.swept = (plan.generation, held.clone());
        Ok(())
    }
}
