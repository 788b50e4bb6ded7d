//! Tables of virtual addresses.

use std::io;

use cygnet_base::events::Severity;
use cygnet_base::vip::{Mode, RouteView, shown};
use cygnet_config::protocol_word;
use cygnet_daemon::base::age::age;
use cygnet_ha::vip::{AnomalyView, Role, VipView};

use crate::drain::deadline;
use crate::output::{Cell, Colour, ColumnSpec, Screen, Table, all_or_dash, or_dash, rivals};

pub(crate) fn table(vips: &[VipView]) -> Table {
    // While there are no rivals, only `-o wide` shows the column.
    let rivals_title = if vips.iter().any(|vip| !vip.rivals.is_empty()) { "RIVALS" } else { "+RIVALS" };
    let columns: [ColumnSpec<'_, VipView>; 25] = [
        ("VIP", &|vip| Cell::from(&vip.name)),
        ("ADDRESS", &|vip| Cell::from(shown(&vip.addresses))),
        ("INTERFACE", &|vip| Cell::from(vip.all_interfaces().join(", "))),
        ("+PROTOCOL", &|vip| Cell::from(protocol_word(vip.protocol))),
        ("+>ID", &|vip| Cell::from(vip.id)),
        ("+MODE", &|vip| Cell::from(if vip.mode == Mode::Hold { "hold" } else { "watch" })),
        ("ROLE", &|vip| match vip.role {
            Role::Active => Cell::coloured("active", Colour::Good),
            Role::Standby => Cell::from("standby"),
            Role::Down => Cell::coloured("down", Colour::Bad),
        }),
        ("SINCE", &|vip| Cell::from(age(vip.role_age_ms))),
        (">PRIORITY", &|vip| Cell::from(vip.priority)),
        ("HOLDER", &|vip| Cell::from(or_dash(vip.holder))),
        ("HEARD", &|vip| Cell::from(or_dash(vip.holder_heard_ms.map(age)))),
        (rivals_title, &|vip| rivals(&vip.rivals)),
        ("+GROUP", &|vip| Cell::from(or_dash(vip.sync_group.as_ref()))),
        ("+ON INTERFACE", &|vip| Cell::from(if vip.address_present { "yes" } else { "no" })),
        ("+>HOLDER PRIORITY", &|vip| Cell::from(or_dash(vip.holder_priority))),
        ("+>HEARD ADVERTS", &|vip| Cell::from(vip.adverts_heard)),
        ("+>SENT ADVERTS", &|vip| Cell::from(vip.adverts_sent)),
        ("+>INTERVAL MS", &|vip| Cell::from(or_dash(vip.wire.interval_us.map(format_milliseconds)))),
        ("+>JITTER MS", &|vip| Cell::from(or_dash(vip.wire.jitter_us.map(format_milliseconds)))),
        ("+>LONGEST MS", &|vip| Cell::from(or_dash(vip.wire.longest_us.map(format_milliseconds)))),
        ("+>MISSED", &|vip| Cell::from(vip.wire.missed)),
        // The hosts that claim the address by ARP or neighbour advertisements.
        ("+ANSWERS", &|vip| {
            let answers = vip.wire.answers.iter();
            let answers =
                answers.map(|response| format!("{} ({} ago)", response.mac, age(response.heard_ms)));
            Cell::from(all_or_dash(answers))
        }),
        ("+DISCARDED", &|vip| {
            Cell::from(all_or_dash(vip.discarded.iter().map(|(reason, count)| format!("{reason}={count}"))))
        }),
        ("+RULES", &|vip| {
            Cell::from(if vip.moved.rules.is_empty() { "-".to_owned() } else { vip.moved.rules.join(", ") })
        }),
        ("+REASON", &|vip| Cell::from(&vip.reason)),
    ];
    Table::of(vips, &columns)
}

/// Microseconds as milliseconds, with a decimal place for small values.
fn format_milliseconds(us: u64) -> String {
    if us < 100_000 { format!("{}.{}", us / 1000, us % 1000 / 100) } else { (us / 1000).to_string() }
}

/// Prints the routes that this node needs for its addresses, one line each.
pub(super) fn routes(vips: &[VipView], screen: &mut Screen<'_>) -> io::Result<()> {
    let routes: Vec<_> =
        vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route))).collect();
    if routes.is_empty() {
        return Ok(());
    }
    let columns: [ColumnSpec<'_, (&VipView, &RouteView)>; 3] = [
        ("VIP", &|(vip, _)| Cell::from(&vip.name)),
        ("ROUTE", &|(_, route)| Cell::from(&route.route)),
        ("STATE", &|(_, route)| match &route.error {
            Some(why) => Cell::coloured(format!("missing: {why}"), Colour::Bad),
            None => Cell::from("added"),
        }),
    ];
    writeln!(screen.out)?;
    screen.table(&Table::of(&routes, &columns))
}

/// Prints the connections that are on another node than their address, one line each.
pub(super) fn moved(vips: &[VipView], screen: &mut Screen<'_>) -> io::Result<()> {
    let mut table = Table::new(&["MOVED", ">CONNECTIONS", "WHERE", ">SINCE"]);
    let mut rows = 0;
    for vip in vips {
        let left = vip.moved.left.iter().map(|left| {
            let place = format!("go on here, through {}{}", left.through, deadline(left));
            (left.left + left.flows, place, left.since_ms)
        });
        let sent = vip.moved.sends_on.iter();
        let sent =
            sent.map(|on| (on.connections + on.flows, format!("are sent on to {}", on.to), on.since_ms));
        for (count, place, since) in left.chain(sent) {
            table.row(vec![
                Cell::from(format!("vip {}", vip.name)),
                Cell::from(count),
                Cell::from(place),
                Cell::from(age(since)),
            ]);
            rows += 1;
        }
    }
    if rows == 0 {
        return Ok(());
    }
    writeln!(screen.out)?;
    screen.table(&table)
}

/// Prints the anomalies on the wire, one line each.
pub(super) fn anomalies(vips: &[VipView], screen: &mut Screen<'_>) -> io::Result<()> {
    let mut table = Table::new(&["WRONG WITH", "WHAT", ">TIMES", ">LAST", "+THE LAST OF THEM"]);
    let mut row = |subject: &str, anomaly: &AnomalyView| {
        let colour = match anomaly.severity {
            Severity::Alert => Colour::Bad,
            Severity::Warning | Severity::Info => Colour::Warning,
        };
        table.row(vec![
            Cell::from(subject),
            Cell::coloured(&anomaly.name, colour),
            Cell::from(anomaly.count),
            Cell::from(format!("{} ago", age(anomaly.last_ms))),
            Cell::from(&anomaly.what),
        ]);
        table.note(&anomaly.what);
    };
    let mut interfaces: Vec<&str> = Vec::new();
    let mut rows = 0;
    for vip in vips {
        let subject = format!("vip {}", vip.name);
        vip.wire.anomalies.iter().for_each(|anomaly| row(&subject, anomaly));
        rows += vip.wire.anomalies.len();
        // All addresses on an interface report the same interface state.
        if !interfaces.contains(&vip.interface.as_str()) {
            interfaces.push(&vip.interface);
            let subject = format!("interface {}", vip.interface);
            vip.wire.segment.iter().for_each(|anomaly| row(&subject, anomaly));
            rows += vip.wire.segment.len();
        }
    }
    if rows == 0 {
        return Ok(());
    }
    writeln!(screen.out)?;
    screen.table(&table)
}
