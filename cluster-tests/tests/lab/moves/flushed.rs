//! `systemctl reload nftables` deletes the rules of all programs before it loads its own, also those that a move needs.

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::print_report;
use cygnet_lab::wait;

use super::{in_node, nothing_is_left, pair, switch};

fn chains(node: &str) -> Result<Vec<String>> {
    let rules = super::ruleset(node)?;
    Ok(rules.lines().filter(|line| line.contains("chain ")).map(str::to_owned).collect())
}

#[test]
fn an_old_holder_restores_its_rules_after_a_firewall_reload_and_keeps_its_connections() -> Result<()> {
    enter::lab(|| {
        let all = pair()?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        all.redundant()?;
        switch(&all, "lb1", "lb2")?;
        all.holder_is("lb2")?;
        // Without this chain, both lb1 and lb2 reply to ARP for the address.
        let quiet = "chain say_";
        let before = wait::until(LIMIT, "lb1 to be silent", || {
            Ok(Some(chains("lb1")?).filter(|all| all.iter().any(|chain| chain.contains(quiet))))
        })?;
        in_node("lb1", &["nft", "flush", "ruleset"])?;
        wait::until(LIMIT, "lb1 to be silent again", || Ok((chains("lb1")? == before).then_some(())))?;
        all.node("lb1")?.wait_event("the rules for moves, and they were restored")?;
        let report = probe.finish()?;
        print_report("the firewall of the old holder is loaded anew", &report);
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}
