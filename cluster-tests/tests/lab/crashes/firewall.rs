//! A firewall on the balancers that forwards nothing by itself, as Docker and many administrators have it.

use anyhow::Result;
use cygnet_lab::enter;
use cygnet_lab::forwarding::Forwarding;
use cygnet_lab::net::nft;
use cygnet_lab::pair::BALANCERS;

/// The firewall rules that docs/services/forward.md requires.
const RULES: &str = "table inet host { chain forward {
    type filter hook forward priority filter; policy drop;
    ct state established,related accept
    ct status dnat accept
}
}";

#[test]
fn connections_pass_a_firewall_that_accepts_dnat_also_after_a_crash() -> Result<()> {
    enter::lab(|| {
        let mut pair = Forwarding::build(300, &[])?;
        for node in BALANCERS {
            nft(node, RULES)?;
        }
        pair.apply()?;
        pair.move_to("lb1")?;
        pair.connect(100)?;
        pair.told("lb1")?;
        pair.crash("lb1")?;
        pair.finish().map(drop)
    })
}
