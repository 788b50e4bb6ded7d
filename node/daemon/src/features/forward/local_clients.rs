//! Ends the connections of programs on this node that can no longer work, so that these reconnect instead of hanging.
//!
//! Linux gives a connection to a local address that same address as its source. Such a connection to a service breaks when
//! the address moves to another node, and again when it leaves the loopback interface of its former holder.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_netlink::netfilter::conntrack::{Table, Transport};
use cygnet_netlink::netfilter::forward::{is_local, reset};
use cygnet_netlink::sockets::flows;

use super::is_private;
use super::state::Services;
use crate::shared::context::NodeContext;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    Absent,
    Lingering,
    Held,
}

/// The presence of each service address at the last update.
#[derive(Debug, Default)]
pub(super) struct LocalClients(BTreeMap<IpAddr, Presence>);

impl LocalClients {
    pub(super) fn update(
        &mut self,
        node: &NodeContext,
        services: &Services,
        held: &BTreeSet<IpAddr>,
    ) -> io::Result<()> {
        let presence = |address: IpAddr| match held.contains(&address) {
            true => Presence::Held,
            // Only a holder begins to linger, which spares a standby the route lookups.
            false if self.0.get(&address) > Some(&Presence::Absent) && is_local(address) => {
                Presence::Lingering
            }
            false => Presence::Absent,
        };
        let addresses: BTreeSet<IpAddr> = services.all().map(|((_, at), _)| at.ip()).collect();
        let now: BTreeMap<_, _> = addresses.into_iter().map(|address| (address, presence(address))).collect();
        let before = std::mem::replace(&mut self.0, now);
        let leaving = self.0.iter().filter(|(address, now)| before.get(address) > Some(now));
        let leaving: Vec<IpAddr> = leaving.map(|(address, _)| *address).collect();
        if leaving.is_empty() {
            return Ok(());
        }
        // A flow's `client` is the remote end of the socket.
        let (mut sockets, _) = flows::of(&leaving, usize::MAX)?;
        sockets.retain(|socket| services.at(&(Transport::Tcp, socket.client)).is_some());
        if !sockets.is_empty() {
            flows::close(&sockets)?;
        }
        let private = Table::open()?.list(|it| {
            leaving.contains(&it.client.ip()) && services.of(it).is_some() && is_private(node, it)
        })?;
        reset(&private, || ()).map(drop)
    }
}
