//! The effect of virtual addresses on the verdict. The holder of an address is known from advertisements on
//! the wire, and from the nodes' reports over their own links.

use std::net::IpAddr;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_base::vip::{Mode, RouteView, shown};
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_ha::vip::{Role, VipView};

use crate::base::age::age;
use crate::shared::network::address_check::interface_remedy;
use crate::types::cluster::RemovedHolder;
use crate::types::facts::{Facts, MemberFacts, has_standby};
use crate::types::findings::{self, Findings, degraded, down, note};
use crate::types::report::NodeReport;

/// How long after a move another node's last report may still name it as the holder, ms.
const SETTLED_MS: u64 = 2_000;

/// How long an anomaly on the wire is shown, ms.
const RECENT_MS: u64 = 60_000;

/// The anomaly of an advertisement with our identifier and other addresses.
const ADDRESS_MISMATCH: &str = "address-mismatch";

/// Adds all problems of the virtual addresses.
pub(super) fn reasons(facts: &Facts, found: &mut Findings) {
    for vip in &facts.vips {
        check_vip(facts, vip, found);
    }
    super::takeover::reasons(facts, found);
    check_ability(facts, found);
    for far in &facts.far_vips {
        if let Some(right) = &far.right {
            let what = format!(
                "vip {}: {} is on {}, and belongs to the network of {right}",
                far.vip, far.address, far.interface
            );
            found.add(
                Kind::AddressMisplaced,
                &subject(&far.vip),
                degraded(what, interface_remedy(&far.vip, far.address, right, far.is_one_of_several)),
            );
            continue;
        }
        let what = format!("vip {}: {} is in no network of {}", far.vip, far.address, far.interface);
        let remedy = "it is found only where a route leads to it; is the address right? If clients are in its network, add its prefix length".to_owned();
        found.add(Kind::AddressMisplaced, &subject(&far.vip), note(what, remedy));
    }
}

/// Adds one condition for all addresses that this node cannot hold, unless that is the operator's choice. A node that
/// starts in this state has no change of role to report. The lines of `not-ready` and `vip-down` describe it.
fn check_ability(facts: &Facts, found: &mut Findings) {
    let held = || facts.vips.iter().filter(|vip| vip.mode == Mode::Hold && !facts.drained);
    let down: Vec<&VipView> = held().filter(|vip| vip.role == Role::Down || !facts.ready).collect();
    let Some(first) = down.first() else { return };
    let names: Vec<&str> = down.iter().map(|vip| vip.name.as_str()).collect();
    let why = if facts.ready { &first.reason } else { &facts.ready_reason };
    let what = format!("{} cannot hold vip {}: {why}", facts.node, FirstNames(&names));
    let remedy = match &first.ranking.wait {
        Some(wait) if wait.check == Check::Link => link_remedy(&facts.node),
        _ => format!("`cygnet events` on {} shows when it began", facts.node),
    };
    found.add_grouped(Kind::CannotHold, &findings::node(&facts.node), degraded(what, remedy));
}

fn link_remedy(node: &str) -> String {
    format!("check that interface of {node}, its cable and its switch port")
}

/// The subject of conditions about a virtual address.
fn subject(vip: &str) -> String {
    format!("vip {vip}")
}

/// The other nodes whose roles are known, with their reports.
fn reports(facts: &Facts) -> impl Iterator<Item = (&MemberFacts, &NodeReport)> {
    let others = facts.members.iter().filter(|member| !member.here);
    others.filter_map(|member| Some((member, member.report_of_roles()?)))
}

fn is_holder(report: &NodeReport, vip: &VipView) -> bool {
    report.roles.get(&vip.name) == Some(&Role::Active)
}

/// The other nodes that hold the address, according to their reports.
fn holders<'f>(facts: &'f Facts, vip: &VipView) -> Vec<&'f str> {
    reports(facts)
        .filter(|(_, report)| is_holder(report, vip))
        .map(|(member, _)| member.name.as_str())
        .collect()
}

fn check_vip(facts: &Facts, vip: &VipView, found: &mut Findings) {
    let name = format!("vip {} ({})", vip.name, shown(&vip.addresses));
    let (subject, holders) = (subject(&vip.name), holders(facts, vip));
    let is_split = vip.role == Role::Active && vip.role_age_ms >= SETTLED_MS && !holders.is_empty();
    if !vip.rivals.is_empty() {
        let rivals: Vec<String> = vip.rivals.iter().map(ToString::to_string).collect();
        // This node receives the other holder's advertisements, so only the opposite direction can fail.
        let is_among_members = vip.mode == Mode::Hold && vip.role == Role::Active && !holders.is_empty();
        let remedy = if is_among_members { explain_split(vip) } else { "cygnet events".to_owned() };
        found.add(
            Kind::TwoHolders,
            &subject,
            down(format!("{name} has several holders: {}", rivals.join(", ")), remedy),
        );
    } else if is_split {
        let what = format!("{name} has several holders: {}, {}", facts.node, holders.join(", "));
        let is_watched =
            vip.mode == Mode::Watch || reports(facts).any(|(_, it)| it.drained && is_holder(it, vip));
        let remedy = if is_watched {
            "a keepalived or ucarp that was killed leaves the address behind: start it again, or remove the address there".to_owned()
        } else {
            explain_split(vip)
        };
        found.add(Kind::TwoHolders, &subject, down(what, remedy));
    }
    match vip.role {
        Role::Active if !vip.address_present => {
            found.add(
                Kind::NoHolder,
                &subject,
                down(
                    format!(
                        "{name} is active here, but the address is not on {}",
                        vip.all_interfaces().join(", ")
                    ),
                    "cygnet events",
                ),
            );
        }
        Role::Down => found.add(
            Kind::VipDown,
            &subject,
            degraded(format!("{name} is down here: {}", vip.reason), "cygnet vip"),
        ),
        _ => {}
    }
    let has_standby =
        has_standby(facts, vip) || reports(facts).any(|(_, report)| report.stands_by(&vip.name));
    let is_held = vip.role == Role::Active || vip.holder.is_some() || !holders.is_empty();
    let group =
        facts.vips.iter().filter(|other| vip.sync_group.is_some() && other.sync_group == vip.sync_group);
    let elsewhere =
        group.filter(|other| other.role != Role::Active).find_map(|other| Some((other, other.holder?)));
    if let (false, Some((other, holder))) = (is_held, elsewhere) {
        let what =
            format!("{name}: no holder is heard on {}, but {holder} holds {}", vip.interface, other.name);
        found.add(
            Kind::VipDown,
            &subject,
            degraded(what, format!("they move together; check the link of {}", vip.interface)),
        );
    } else if !is_held {
        found.add(Kind::NoHolder, &subject, down(format!("{name} has no holder"), "cygnet vip"));
    } else if vip.mode == Mode::Hold && !is_split && !has_standby {
        found.add(
            Kind::NoStandby,
            &subject,
            degraded(format!("{name} has no standby that is ready"), explain_missing_standby(facts)),
        );
    }
    let is_unserved = facts.faults.unserved_vips.contains(&vip.name);
    if let Some(RemovedHolder { node, source, .. }) = removed_holder(facts, vip) {
        let what = if facts.members.iter().any(|member| member.name == *node) {
            format!("{name} is claimed by {source}, the former machine of {node}")
        } else {
            format!("{name} is claimed by {source}, the machine of the removed node {node}")
        };
        let remedy = "stop and disable Cygnet there, and clear its state directory";
        let reason = if is_unserved {
            down(format!("{what}, which refuses the clients"), remedy)
        } else {
            degraded(what, remedy)
        };
        found.add(Kind::AddressConflict, &subject, reason);
    } else if is_unserved && let Some(holder) = vip.holder {
        let what = format!("{name} is on {holder}, where no Cygnet serves it");
        let remedy = if vip.mode == Mode::Hold {
            "that machine is no member: stop Cygnet, keepalived or ucarp there"
        } else {
            "start Cygnet there, or stop keepalived or ucarp there; then let them run `cygnet vip check`"
        };
        found.add(Kind::ServiceDown, &subject, down(what, remedy));
    }
    if let Some(why) = vip.ranking.peers.iter().find_map(|peer| peer.no_path.as_ref()) {
        found.add(
            Kind::PathUnverified,
            &subject,
            note(format!("{subject}: a move would reset its connections: {why}"), "open that port"),
        );
    }
    // A drained node that keeps an address watches another daemon, whose proxy no node checks.
    for (member, report) in reports(facts).filter(|(_, report)| report.drained && is_holder(report, vip)) {
        let what = format!("{name} is on {}, which is not ready: {}", member.name, report.ready_reason);
        found.add(Kind::NotReady, &findings::node(&member.name), degraded(what, "`cygnet node ready` there"));
    }
    for stray in &vip.strays {
        let place = format!("{}/{} is on {} of {}", stray.address, stray.prefix, stray.interface, facts.node);
        let so = match vip.role {
            Role::Active => "it stays there when the address moves",
            _ => "which does not hold it: two nodes answer for it",
        };
        found.add(Kind::AddressMisplaced, &subject, degraded(format!("{place}, {so}"), stray.removal()));
    }
    check_routes(facts, vip, found);
    check_foreign_routers(facts, vip, found);
}

fn removed_holder<'f>(facts: &'f Facts, vip: &VipView) -> Option<&'f RemovedHolder> {
    facts.removed_holders.iter().find(|removed| removed.vip == vip.name)
}

/// The remedy if two nodes that are connected to each other both hold an address.
fn explain_split(vip: &VipView) -> String {
    let is_discard = |name: &String| vip.discarded.iter().any(|(reason, _)| reason == name);
    if vip.wire.anomalies.iter().any(|anomaly| anomaly.last_ms < SETTLED_MS && is_discard(&anomaly.name)) {
        return "advertisements are discarded here: `cygnet vip` shows why".to_owned();
    }
    format!(
        "advertisements on {} do not reach every node: allow IP protocol 112 in the firewalls; if the network drops \
         multicast, as clouds do, list the nodes' addresses in `peers` of the [[vip]]; check `interface` in the node files",
        vip.interface
    )
}

/// Routes that the holder lacks, whichever node that is.
fn check_routes(facts: &Facts, vip: &VipView, found: &mut Findings) {
    let reported = reports(facts)
        .filter_map(|(member, report)| Some((&member.name, report.missing_routes.get(&vip.name)?)));
    for (node, RouteView { route, error }) in
        vip.routes.iter().map(|route| (&facts.node, route)).chain(reported)
    {
        let Some(why) = error else { continue };
        let what = format!("vip {}: {node} lacks the route {route}: {why}", vip.name);
        let remedy = "correct `routes`, or the network settings of that node; the route is retried";
        found.add(Kind::AddressMisplaced, &subject(&vip.name), degraded(what, remedy));
    }
}

/// Routers outside of this cluster. They may well belong there, so they do not change the verdict.
fn check_foreign_routers(facts: &Facts, vip: &VipView, found: &mut Findings) {
    let mut add_note =
        |what: String, remedy: &str| found.add(Kind::ForeignRouter, &subject(&vip.name), note(what, remedy));
    if let Some(holder) = vip.holder.filter(|holder| vip.role == Role::Standby && is_foreign(facts, *holder))
        && removed_holder(facts, vip).is_none()
    {
        let what = format!("vip {}: {holder} holds it, and is no member of this cluster", vip.name);
        add_note(what, "if it should be one: `cygnet cluster join` there");
    }
    let recent =
        |name: &str| vip.wire.anomalies.iter().find(|known| known.name == name && known.last_ms < RECENT_MS);
    if let Some(other) = recent(ADDRESS_MISMATCH) {
        let what = format!("vip {}: {} ({} ago)", vip.name, other.what, age(other.last_ms));
        add_note(what, "if that is another virtual router: give one of them another `id`");
    }
}

/// Whether an address is known to belong to no node. A node that does not report its addresses may have any,
/// and link-local ones are never reported.
fn is_foreign(facts: &Facts, address: IpAddr) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !is_link_local
        && facts.members.iter().filter(|member| !member.here && !member.witness).all(|member| {
            let reported = member.report.as_ref().and_then(|report| report.addresses.as_ref());
            reported.is_some_and(|own| !own.contains(&address)) && member.address.ip() != address
        })
}

/// The reasons that the other nodes report for not being ready, with the remedy.
fn explain_missing_standby(facts: &Facts) -> String {
    let others = facts.members.iter().filter(|member| !member.here && !member.witness);
    let text = others.filter_map(|member| {
        let report = member.current_report()?;
        if report.ready {
            let why = format!("{} is out of the election: {}", member.name, report.why_down.as_ref()?);
            let lacks_link = report.waits.values().any(|wait| wait.check == Check::Link);
            return Some(if lacks_link { format!("{why}; {}", link_remedy(&member.name)) } else { why });
        }
        let remedy = if report.drained { "cygnet node ready" } else { "cygnet events" };
        Some(format!("{} is not ready: {}; `{remedy}` there", member.name, report.ready_reason))
    });
    let text: Vec<String> = text.collect();
    if text.is_empty() { "cygnet status on the other nodes".to_owned() } else { text.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::status::Status;
    use crate::tests::fake::{facts, vip};
    use crate::types::facts::FarVip;
    use crate::types::findings::Verdict;

    /// The advertisements for `www` arrive but those for `inside` do not, and the link between the nodes is cut.
    fn cut_off() -> Facts {
        let mut cut = facts();
        let group = Some("edge".to_owned());
        cut.vips[0] = VipView { role: Role::Standby, sync_group: group.clone(), ..vip() };
        let inside =
            VipView { name: "inside".into(), interface: "eth1".into(), holder: None, ..cut.vips[0].clone() };
        cut.vips.push(inside);
        cut.members[1].connected = false;
        cut.services[0].unable = Some("no usable server".into());
        cut
    }

    #[test]
    fn an_isolated_node_reports_that_another_one_holds_the_addresses() {
        let status = Status::of(cut_off());
        let reported: Vec<&str> = status.reasons.iter().map(|reason| reason.what.as_str()).collect();
        assert_eq!(status.verdict, Verdict::Degraded, "{reported:?}");
        let inside = "vip inside (192.0.2.100): no holder is heard on eth1, but 10.0.0.1 holds www";
        assert!(
            reported.contains(&inside)
                && reported.iter().any(|reported| reported.contains("lb1 cannot serve web")),
            "{reported:?}"
        );
        let mut alone = cut_off();
        alone.vips.iter_mut().for_each(|vip| vip.holder = None);
        assert_eq!(Status::of(alone).verdict, Verdict::Down);
    }

    #[test]
    fn an_address_on_a_node_that_only_watches_is_degraded_on_the_standby_too() {
        let mut facts = facts();
        facts.vips[0].role = Role::Standby;
        let report = facts.members[1].report.as_mut().unwrap();
        report.roles.insert("www".to_owned(), Role::Active);
        assert_eq!(Status::of(facts.clone()).verdict, Verdict::Ok);
        let report = facts.members[1].report.as_mut().unwrap();
        (report.ready, report.drained, report.ready_reason) = (false, true, "set to coexist".to_owned());
        let status = Status::of(facts);
        assert_eq!(status.verdict, Verdict::Degraded);
        assert_eq!(
            status.reasons[0].what,
            "vip www (192.0.2.100) is on lb2, which is not ready: set to coexist"
        );
    }

    #[test]
    fn a_removed_holder_is_named_and_is_an_outage_if_it_refuses_clients() {
        let mut facts = facts();
        let source = IpAddr::from([192, 0, 2, 9]);
        facts.vips[0] = VipView { role: Role::Standby, holder: Some(source), ..vip() };
        facts.removed_holders = vec![RemovedHolder { vip: "www".into(), node: "lb9".into(), source }];
        let status = Status::of(facts.clone());
        assert_eq!(status.verdict, Verdict::Degraded);
        assert!(status.reasons[0].what.ends_with("the removed node lb9"), "{:?}", status.reasons);
        facts.faults.unserved_vips = vec!["www".into()];
        assert_eq!(Status::of(facts).verdict, Verdict::Down);
    }

    #[test]
    fn an_address_outside_its_network_is_reported_with_the_remedy() {
        let far = |right: Option<&str>| FarVip {
            vip: "inside".into(),
            address: IpAddr::from([10, 1, 0, 100]),
            interface: "eth0".into(),
            right: right.map(str::to_owned),
            is_one_of_several: false,
        };
        let found = Status::of(Facts { far_vips: vec![far(Some("eth1")), far(None)], ..facts() }).reasons;
        assert_eq!(
            found.iter().map(|reason| reason.verdict).collect::<Vec<_>>(),
            [Verdict::Degraded, Verdict::Ok]
        );
        assert_eq!(
            found[0].remedy,
            "write interface = \"eth1\" below [vip.inside] in node.toml, and restart this node"
        );
    }
}
