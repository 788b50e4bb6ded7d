//! Sticky clients whose time is over.

use std::net::SocketAddr;

use anyhow::Result;
use cygnet_lab::clients::Crowd;
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, SERVERS, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, StatusFacts};
use cygnet_lab::scenario::CygnetPair;

#[test]
fn expired_clients_leave_all_nodes_and_do_not_return_with_a_restart() -> Result<()> {
    enter::lab(|| {
        let lasting = SocketAddr::new(SERVICE.ip(), 81);
        let more = format!(
            "[[service]]\nname = \"lasting\"\nlisten = [\"{lasting}\"]\nservers = [\"{}\"]\nsticky = \"30m\"\n",
            SERVERS[0].1
        );
        let mut all =
            CygnetPair::start(&ClusterSettings { sticky: Some("5s"), more, ..ClusterSettings::default() })?;
        Crowd::new(lasting, 20).run_in(CLIENT)?;
        Crowd::new(SERVICE, 200).run_in(CLIENT)?;
        all.node("lb2")?.wait_status(LIMIT, "all clients", |status| status.soft.clients == 220)?;
        let has_only_lasting = |node: &Cygnet| {
            let is_right = |status: &StatusFacts| status.soft.clients == 20;
            node.wait_status(2 * LIMIT, "only the lasting clients", is_right).map(drop)
        };
        all.nodes.iter().try_for_each(has_only_lasting)?;
        all.node_mut("lb2")?.stop()?;
        all.node_mut("lb1")?.stop()?;
        // Without a quorum, nothing could remove them again.
        all.restart("lb2")?;
        has_only_lasting(all.node("lb2")?)
    })
}
