//! A node counts as ready only if it could forward now.

use std::thread::sleep;

use super::*;

const DOCKER: &str =
    "add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }";

#[test]
fn a_blocking_firewall_is_reported_on_the_standby_and_moves_the_address_from_the_holder() -> Result<()> {
    enter::lab(|| {
        let (all, mut standing) = start()?;
        connect(&mut standing)?;
        nft("lb2", DOCKER)?;
        status_says(&all, "lb1", "a firewall drops forwarded connections (chain `ip filter FORWARD`)")?;
        ensure!(!all.node("lb1")?.command(&["switchover", "--yes"])?.status.success());
        nft("lb2", "delete table ip filter")?;
        status_says(&all, "lb1", "OK ")?;
        nft("lb1", DOCKER)?;
        taken_by(&all, "lb2")?;
        standing.finish().map(drop)
    })
}

#[test]
fn a_node_does_not_preempt_before_it_has_the_connections() -> Result<()> {
    enter::lab(|| {
        let (mut all, mut standing) = start()?;
        let preempting = ClusterSettings {
            preempt: true,
            more: cluster().more.replace("preempt = false", ""),
            ..cluster()
        };
        all.node("lb1")?.apply(&preempting.text())?;
        crash(&mut all, "lb1")?;
        taken_by(&all, "lb2")?;
        connect(&mut standing)?;
        nft("lb1", "add table inet wall; add chain inet wall in { type filter hook input priority 0; }")?;
        nft("lb1", "add rule inet wall in tcp dport 7300 drop; add rule inet wall in tcp sport 7300 drop")?;
        revive(&mut all, "lb1")?;
        // Longer than a node waits for a holder to hand over.
        sleep(Duration::from_secs(14));
        ensure!(all.pair.lab.holders(VIP)? == ["lb2"]);
        nft("lb1", "delete table inet wall")?;
        until(3 * LIMIT, "lb1 to preempt", || Ok((all.pair.lab.holders(VIP)? == ["lb1"]).then_some(())))?;
        standing.finish().map(drop)
    })
}

#[test]
fn a_layout_in_which_responses_cannot_return_is_refused() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        all.holder_is("lb1")?;
        let (server, address) = cygnet_lab::pair::SERVERS[0];
        let apply = |vip: &str, listen: &str| {
            let more = format!(
                "{vip}[[service]]\nname = \"db\"\nforward = \"kernel\"\nlisten = [\"{listen}:{PORT}\"]\n\
                 server = [{{ name = \"s1\", address = \"{address}\" }}]\n"
            );
            let output =
                all.node("lb2")?.try_apply(&ClusterSettings { more, ..ClusterSettings::default() }.text())?;
            anyhow::Ok((output.status.success(), String::from_utf8(output.stderr)?))
        };
        let new_vip = "[[vip]]\nname = \"new\"\naddress = \"192.0.2.101\"\nprotocol = \"vrrp3\"\nid = 57\nmode = \"hold\"\n";
        for (vip, listen, reason) in
            [(new_vip, "192.0.2.101", "is in another network"), ("", "192.0.2.100", "but not to 192.0.2.100")]
        {
            // As with a server that the holder has never contacted.
            all.pair.lab.ip("lb1", "neighbour flush all")?;
            let (is_applied, said) = apply(vip, listen)?;
            ensure!(!is_applied && said.contains(reason) && said.contains("`source`"), "{said}");
        }
        all.pair.lab.ip(server, "route add 192.0.2.0/24 via 10.1.0.1")?;
        let (is_applied, said) = apply("", "192.0.2.100")?;
        ensure!(is_applied, "{said}");
        Ok(())
    })
}
