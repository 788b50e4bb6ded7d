//! Servers that see the addresses of their clients, and respond through the balancers.

use std::collections::BTreeSet;

use cygnet_lab::peers::cygnet::NodeSettings;

use super::*;

/// The virtual address of the servers' side, their gateway.
const INSIDE: &str = "10.1.0.100";
/// The nodes with the servers.
const BEHIND: [&str; 2] = ["backend1", "backend2"];

fn behind() -> ClusterSettings {
    let mut more = format!(
        "[[vip]]\nname = \"inside\"\naddress = \"{INSIDE}\"\nprotocol = \"vrrp3\"\nid = 57\nmode = \"hold\"\n\
         interval = \"300ms\"\npreempt = false\nsync_group = \"edge\"\n"
    );
    for (name, transport) in [("db", "tcp"), ("dns", "udp")] {
        more.push_str(&format!(
            "[[service]]\nname = \"{name}\"\ntransport = \"{transport}\"\nforward = \"kernel\"\ntransparent = true\n\
             listen = [\"{VIP}:{PORT}\"]\n[service.check]\ntype = \"tcp\"\ninterval = \"200ms\"\n"
        ));
        for (number, server) in (11..).zip(BEHIND) {
            more.push_str(&format!(
                "[[service.server]]\nname = \"{server}\"\naddress = \"10.1.0.{number}:{PORT}\"\n"
            ));
        }
    }
    ClusterSettings {
        preempt: false,
        more,
        vip_lines: "sync_group = \"edge\"\n",
        ..ClusterSettings::default()
    }
}

#[test]
fn servers_see_their_clients_and_their_connections_outlive_a_node() -> Result<()> {
    enter::lab(|| {
        let more = format!("[vip.inside]\ninterface = \"{BACK}\"\n");
        let nodes = NodeSettings::pair().map(|node| NodeSettings { more: more.clone(), ..node });
        let plain = ClusterSettings { preempt: false, ..ClusterSettings::default() };
        let mut all = CygnetPair::start_with(&nodes, &plain)?;
        let mut standing = Standing::default();
        for server in BEHIND {
            all.pair.lab.ip(server, &format!("route add default via {INSIDE}"))?;
            standing.serve(server, PORT)?;
        }
        all.node("lb1")?.apply(&behind().text())?;
        let addresses = [VIP, INSIDE.parse()?];
        all_on(&all, "lb1", addresses)?;
        standing.connect(CLIENT, SocketAddr::new(VIP, PORT), COUNT)?;
        let seen = standing.seen();
        ensure!(seen == BTreeSet::from(["192.0.2.10".parse()?]), "servers saw {seen:?}");
        all_told(&all, "lb1", 2 * COUNT)?;
        crash(&mut all, "lb1")?;
        until(LIMIT, "lb2 to take both addresses over", || {
            let mut there = Vec::new();
            for address in addresses {
                there.push(all.pair.lab.holders(address)?.iter().any(|holder| holder == "lb2"));
            }
            Ok((there == [true; 2]).then_some(()))
        })?;
        standing.finish().map(drop)
    })
}
