//! A first pair, with a short file and with common mistakes: the nodes name the cause and the remedy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BALANCERS, FRONT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings, config_file};
use cygnet_lab::scenario::{CygnetPair, STEADY, has_its_role_since};
use cygnet_lab::wait::until;

/// Waits until `cygnet status` has all these texts, and returns it.
fn status_with(node: &Cygnet, texts: &[&str]) -> Result<String> {
    let mut last = String::new();
    let found = until(LIMIT, &format!("{texts:?} on {}", node.name), || {
        std::thread::sleep(Duration::from_millis(100));
        last = String::from_utf8(node.command(&["status", "-o", "wide"])?.stdout)?;
        Ok(texts.iter().all(|text| last.contains(text)).then_some(()))
    });
    found.with_context(|| last.clone()).map(|()| last)
}

fn drop_input(node: &str, packets: &str) -> Result<()> {
    let chain = format!("chain input {{ type filter hook input priority 0; {packets} drop; }}");
    nft(node, &format!("table inet firewall {{ {chain}; }}\n")).map(drop)
}

fn without_defaults() -> String {
    let text = ClusterSettings::default().text();
    text.replace("protocol = \"vrrp3\"\n", "").replace("mode = \"hold\"\n", "")
}

#[test]
fn omitting_protocol_and_mode_changes_nothing() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let (lb2, before, file) = (all.node("lb2")?, Instant::now(), config_file("short"));
        std::fs::write(&file, without_defaults())?;
        let difference = String::from_utf8(lb2.command(&["config", "diff", &file])?.stdout)?;
        ensure!(difference.starts_with("only comments or layout differ"), "{difference}");
        lb2.json(&["config", "apply", &file, "--yes"])?;
        for node in &all.nodes {
            status_with(node, &["OK", "config=v2 in sync"])?;
        }
        BALANCERS.into_iter().try_for_each(|node| has_its_role_since(node, before))
    })
}

#[test]
fn dropped_advertisements_are_explained_on_both_nodes() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let remedy = ["several holders", "IP protocol 112", "firewalls", "multicast", "`peers`"];
        all.pair.lab.partition(FRONT, "lb1", "lb2")?;
        all.nodes.iter().try_for_each(|node| status_with(node, &remedy).map(drop))?;
        all.pair.lab.heal_partitions()?;
        all.nodes.iter().try_for_each(|node| status_with(node, &["OK  active=lb1"]).map(drop))?;
        // Only those of the holder are lost, so it receives those of the other node.
        let chain =
            "chain cut { type filter hook forward priority 0; iifname \"lb1.eth0\" ip protocol 112 drop; }";
        cygnet_lab::command::run_with_input(
            "nft",
            &["-f", "-"],
            &format!("table bridge oneway {{ {chain}; }}\n"),
        )?;
        all.nodes.iter().try_for_each(|node| status_with(node, &remedy).map(drop))
    })
}

#[test]
fn a_port_that_is_closed_on_one_node_is_named_on_both() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        drop_input("lb2", "tcp dport 7300")?;
        let remedy = "allow TCP port 7300 in the firewall of lb2";
        let outgoing = "lb2 reaches lb1, but lb1 cannot connect to lb2 at 10.1.0.2:7300";
        let status = status_with(all.node("lb1")?, &[outgoing, remedy, "quorum=1/2"])?;
        ensure!(!status.contains("start the missing"), "{status}");
        status_with(all.node("lb2")?, &["nothing from lb1 arrives at 10.1.0.2:7300", remedy, "quorum=1/2"])?;
        nft("lb2", "delete table inet firewall")?;
        status_with(all.node("lb1")?, &["OK", "quorum=2/2"])?;
        all.node_mut("lb2")?.kill()?;
        let status = status_with(all.node("lb1")?, &["quorum=1/2"])?;
        ensure!(status.contains("lb2 is not connected") && !status.contains("firewall"), "{status}");
        Ok(())
    })
}

#[test]
fn a_node_that_joins_with_a_closed_port_does_not_guess_the_quorum() -> Result<()> {
    enter::lab(|| {
        let (_pair, [first, second]) = (Pair::build()?, NodeSettings::encrypted_pair());
        drop_input("lb2", "tcp dport 7300")?;
        let token = Cygnet::init(&first)?;
        let lb1 = Cygnet::start(&first)?;
        lb1.wait_status(LIMIT, "a quorum of one", |status| status.quorum.reached)?;
        ensure!(Cygnet::join(&second, "lb1", &token)?.status.success());
        let lb2 = Cygnet::start(&second)?;
        let remedy = "allow TCP port 7300 in the firewall of lb2";
        status_with(&lb1, &["lb1 cannot connect to lb2", remedy, "quorum=1/1"])?;
        status_with(&lb2, &["nothing from lb1 arrives", remedy, "quorum=unknown"])?;
        nft("lb2", "delete table inet firewall")?;
        status_with(&lb2, &["quorum=2/2"]).map(drop)
    })
}

#[test]
fn a_corrected_address_does_not_make_the_peer_another_router() -> Result<()> {
    enter::lab(|| {
        // At this rate the nodes receive advertisements from each other while they apply a change.
        let settings = ClusterSettings { interval_ms: 10, ..ClusterSettings::default() };
        let all = CygnetPair::start(&settings)?;
        for (node, address) in [("lb1", "192.0.2.101"), ("lb2", "192.0.2.100")].repeat(3) {
            all.node(node)?.force_apply(&settings.text().replace(&VIP.to_string(), address))?;
            all.pair.lab.one_holder(address.parse()?, STEADY, LIMIT)?;
            for (node, command) in
                all.nodes.iter().flat_map(|it| ["status", "events", "vip"].map(|what| (it, what)))
            {
                let output = node.json(&[command])?.to_string();
                ensure!(!output.contains("another virtual router"), "{command} on {}: {output}", node.name);
            }
        }
        Ok(())
    })
}
