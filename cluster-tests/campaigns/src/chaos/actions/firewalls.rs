//! Changes of a node's nftables ruleset by other programs.

use anyhow::Result;
use cygnet_lab::net::nft;

use super::{Action, BALANCER, Lasts, Turn};
use crate::chaos::history::Fact;
use crate::chaos::topology::Name;
use crate::chaos::world::host::FIREWALL_TABLE;

pub(super) const ACTIONS: &[Action] = &[
    Action::new("reload-firewall", 3, BALANCER, Lasts::No, reload),
    Action::new("restore-ruleset", 2, BALANCER, Lasts::Freely, restore),
    Action::new("block-forwarding", 2, BALANCER, Lasts::Exclusively, block),
];

/// Loads a firewall that permits forwarding, so that only Cygnet's rules keep foreign traffic out.
fn reload(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _firewall = turn.claim("firewall", node)?;
    let ruleset = format!(
        "table {FIREWALL_TABLE} {{ chain forward {{
            type filter hook forward priority filter; policy accept;
            ct state established,related accept
            ct status dnat accept
            ct state invalid drop
        }}
        }}"
    );
    replace_ruleset(turn, node, &ruleset);
    Ok(())
}

/// Saves the ruleset with Cygnet's tables in it, and loads it when they may be outdated.
fn restore(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let saved = {
        let _firewall = turn.claim("firewall", node)?;
        nft(node, "list ruleset")?
    };
    turn.hold();
    let _firewall = turn.claim("firewall", node)?;
    replace_ruleset(turn, node, &saved);
    Ok(())
}

/// Loads `ruleset` as Debian's nftables.service does. Cygnet's tables must not make that fail.
fn replace_ruleset(turn: &Turn<'_>, node: Name, ruleset: &str) {
    let _reloading = turn.during(Fact::Reloading(node));
    if let Err(error) = nft(node, &format!("flush ruleset\n{ruleset}")) {
        turn.wrong_result(&format!("the firewall could not be loaded: {error:.400}"));
    }
}

/// Drops all forwarded packets, as the installation of Docker does.
fn block(turn: &Turn<'_>) -> Result<()> {
    let node = turn.target()?;
    let _firewall = turn.claim("firewall", node)?;
    let _firewalled = turn.during(Fact::Firewalled(node));
    nft(
        node,
        "add table inet docker; add chain inet docker forward { type filter hook forward priority 0; policy drop; }",
    )?;
    turn.hold();
    nft(node, "delete table inet docker").map(drop)
}
