//! Tables of the addresses with `spread` or `routed`.

use std::io;

use cygnet_base::vip::spread::SpreadHash;
use cygnet_ha::spread::{NodeShare, SpreadRole, SpreadView};
use cygnet_ha::vip::VipView;

use crate::output::{Cell, Colour, ColumnSpec, Screen, Table, or_dash};

fn spreads(vips: &[VipView]) -> Vec<(&str, &SpreadView)> {
    vips.iter().filter_map(|vip| Some((vip.name.as_str(), vip.spread.as_ref()?))).collect()
}

/// Prints each node's part in each address.
pub(crate) fn print_shares(vips: &[VipView], screen: &mut Screen<'_>) -> io::Result<()> {
    let spreads = spreads(vips);
    let mut rows = Vec::new();
    for (vip, spread) in &spreads {
        let mut nodes: Vec<&NodeShare> = spread.nodes.iter().collect();
        nodes.sort_by_key(|node| node.id);
        rows.extend(nodes.into_iter().map(|node| (*vip, node)));
    }
    if rows.is_empty() {
        return Ok(());
    }
    let route_title = if spreads.iter().any(|(_, spread)| spread.routed) { "ROUTE" } else { "+ROUTE" };
    let columns: [ColumnSpec<'_, (&str, &NodeShare)>; 9] = [
        ("VIP", &|(vip, _)| Cell::from(*vip)),
        ("NODE", &|(_, node)| Cell::from(&node.node)),
        ("ROLE", &|(_, node)| match node.role {
            SpreadRole::Serving => Cell::coloured(node.role.word(), Colour::Good),
            SpreadRole::Draining => Cell::coloured(node.role.word(), Colour::Warning),
            SpreadRole::Standby => Cell::from(node.role.word()),
            SpreadRole::Down => Cell::coloured(node.role.word(), Colour::Bad),
        }),
        (">SHARE", &|(_, node)| Cell::from(format!("{}%", node.share))),
        ("+>BUCKETS", &|(_, node)| Cell::from(node.buckets)),
        ("+>WEIGHT", &|(_, node)| Cell::from(or_dash((node.weight > 0).then_some(node.weight)))),
        (">LEFT", &|(_, node)| Cell::from(or_dash(node.connections))),
        (route_title, &|(_, node)| Cell::from(if node.route { "offered" } else { "-" })),
        ("REASON", &|(_, node)| Cell::from(if node.reason.is_empty() { "-" } else { &node.reason })),
    ];
    writeln!(screen.out)?;
    screen.table(&Table::of(&rows, &columns))
}

/// Prints this node's counts of packets.
pub(super) fn print_packets(vips: &[VipView], screen: &mut Screen<'_>) -> io::Result<()> {
    let spreads = spreads(vips);
    if spreads.is_empty() {
        return Ok(());
    }
    let columns: [ColumnSpec<'_, (&str, &SpreadView)>; 8] = [
        ("VIP", &|(vip, _)| Cell::from(*vip)),
        ("SPREAD", &|(_, it)| {
            Cell::from(it.hash.map_or(if it.is_ending() { "ending" } else { "-" }, SpreadHash::word))
        }),
        ("PATH", &|(_, it)| Cell::from(if it.tunnel { "tunnel" } else { "link" })),
        (">RECEIVED", &|(_, it)| Cell::from(it.packets.received)),
        (">FORWARDED", &|(_, it)| Cell::from(it.packets.forwarded)),
        (">WALKED", &|(_, it)| Cell::from(it.packets.walked)),
        (">UNKNOWN", &|(_, it)| Cell::from(it.packets.unknown)),
        ("+RULES PROTECTED", &|(_, it)| Cell::from(if it.protected { "yes" } else { "no" })),
    ];
    writeln!(screen.out)?;
    screen.table(&Table::of(&spreads, &columns))
}
