//! The conditions that follow from the probes, and their texts. Pure. A closed port is none of them: it is an inability
//! of its services, like a listener that cannot be opened.

use std::time::Duration;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::time::milliseconds;
use cygnet_ha::spread::TUNNEL_PORT;
use cygnet_netlink::netfilter::spread::TUNNEL;

use crate::base::age::age;
use crate::types::facts::{Facts, MemberFacts};
use crate::types::findings::{Findings, VIP, degraded, down, node, note, subject};
use crate::types::probes::{Dropped, ProbeReport, SilentRoute, Stage, Stall, UnfollowedMove};

/// The likely cause of dropped packets, as a clause about `node`.
pub(crate) fn describe(at: &Dropped, node: &str) -> String {
    let port = at.port;
    let tunnel = if at.tunnel { " from the tunnel" } else { "" };
    let firewall = |hook: &str| format!("{node} drops {port}{tunnel} in its firewall ({hook})");
    match at.stage {
        Stage::Switch => format!("the network drops {port} that other nodes pass on for clients"),
        Stage::VirtualMac => format!("the network does not deliver frames for the virtual MAC to {node}"),
        Stage::Ingress => firewall("ingress"),
        Stage::Prerouting => firewall("prerouting"),
        Stage::Translation => format!("{node} redirects {port} by a NAT rule"),
        Stage::Routing => format!("{node} does not route {port}{tunnel}"),
        Stage::Input => firewall("input"),
        Stage::Forward => firewall("forward"),
        Stage::RouteBack => format!("{node} has no route back for {port}"),
        Stage::Output => format!("{node} drops responses to {port} in its firewall (output)"),
        Stage::Handshake => format!("{node} completed no handshake of {port} when it took over"),
        Stage::Other => format!("{node} drops {port}{tunnel}"),
    }
}

pub(crate) fn remedy(at: &Dropped) -> String {
    match at.stage {
        Stage::Ingress | Stage::Prerouting | Stage::Input if at.tunnel => format!("accept it on {TUNNEL}"),
        Stage::VirtualMac => "permit that MAC on its port, or remove `virtual_mac`".to_owned(),
        Stage::Switch => "permit any source address".to_owned(),
        Stage::Ingress | Stage::Prerouting | Stage::Input | Stage::Other => "open the port".to_owned(),
        Stage::Translation => "remove that rule".to_owned(),
        Stage::Routing => "check routes, rp_filter and ip_forward".to_owned(),
        Stage::Forward => "accept `ct status dnat`".to_owned(),
        Stage::RouteBack => "restore the route to the clients".to_owned(),
        Stage::Handshake => "check its gateway, its switch port and its firewall".to_owned(),
        Stage::Output => "accept established and related packets".to_owned(),
    }
}

fn report_of(member: &MemberFacts) -> Option<&ProbeReport> {
    member.report_of_roles()?.probes.as_ref()
}

/// The time within which all ports of a member were proven open, ms, or why they were not. `None`: there is nothing to
/// probe, or the member is not connected.
fn proof<'f>(facts: &Facts, member: &'f MemberFacts) -> Option<Result<u64, &'f str>> {
    let Some(report) = &member.current_report().filter(|_| !member.witness)?.probes else {
        let has_probes = facts.members.iter().any(|member| member.here && report_of(member).is_some());
        return has_probes.then_some(Err("it reports no probes; it is starting"));
    };
    let verified_ms = report.verified_ms.map(|ms| ms.saturating_add(member.report_age_ms.unwrap_or(0)));
    Some(verified_ms.ok_or(report.unverified.as_deref().unwrap_or_default()))
}

/// `lb2 not verified: REASON`, if that is so.
pub(crate) fn unverified(facts: &Facts, member: &MemberFacts) -> Option<String> {
    Some(format!("{} not verified: {}", member.name, proof(facts, member)?.err()?))
}

/// Whether a member's proof is older than `time`.
pub(crate) fn is_proof_older(facts: &Facts, member: &MemberFacts, time: Duration) -> bool {
    matches!(proof(facts, member), Some(Ok(ms)) if ms > milliseconds(time))
}

/// Whether tests that are under way may still show that a member's path is closed.
pub(crate) fn is_testing(member: &MemberFacts) -> bool {
    report_of(member).is_some_and(|report| report.is_testing)
}

/// Whether a member fails a test that has passed on this node.
pub(crate) fn does_worse(facts: &Facts, member: &MemberFacts) -> bool {
    let own = facts.members.iter().find(|it| it.here).and_then(report_of);
    let reports = own.zip(report_of(member));
    reports.is_some_and(|(own, other)| other.failures.iter().any(|test| own.passes.contains(test)))
}

/// The lines of the short status: one for each node of a pair that is not verified.
#[must_use]
pub fn doubts(facts: &Facts) -> Vec<String> {
    let has_peers = facts.members.iter().filter(|member| !member.witness).count() > 1;
    let doubts = facts.members.iter().filter(|_| has_peers).filter_map(|member| unverified(facts, member));
    doubts.map(|line| format!("probes: {line}")).collect()
}

/// The lines of `cygnet status -o wide`: one for the nodes that are verified, and one for each other node.
#[must_use]
pub fn lines(facts: &Facts) -> Vec<String> {
    let verified =
        |member: &MemberFacts| Some(format!("{} {} ago", member.name, age(proof(facts, member)?.ok()?)));
    let verified: Vec<String> = facts.members.iter().filter_map(verified).collect();
    let verified = (!verified.is_empty()).then(|| format!("verified {}", verified.join(", ")));
    let others = facts.members.iter().filter_map(|member| unverified(facts, member));
    verified.into_iter().chain(others).map(|line| format!("probes: {line}")).collect()
}

/// Describes the probes that a member drops, while it is unknown whether it drops clients.
pub(crate) fn dropped_probes(member: &MemberFacts) -> Option<String> {
    let at = report_of(member)?.dropped.as_ref()?;
    Some(format!("probes fail, and clients may too: {}", describe(at, &member.name)))
}

/// The first other node that cannot pass the packets of one of these spread addresses on.
pub(crate) fn blocked_walk(facts: &Facts, vips: &[String]) -> Option<String> {
    facts.members.iter().filter(|member| !member.here).find_map(|member| {
        let vip = report_of(member)?.blocked_walks.iter().find(|vip| vips.contains(vip))?;
        Some(describe_walk(vip, &member.name))
    })
}

fn describe_walk(vip: &str, node: &str) -> String {
    format!("vip {vip}: the firewall of {node} (output) drops the packets that it passes to other nodes")
}

/// Adds the conditions of all nodes.
pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    for member in &facts.members {
        let (Some(report), name) = (report_of(member), &member.name) else { continue };
        if let Some((at, what)) = report.dropped.as_ref().zip(dropped_probes(member)) {
            let remedy = format!("{}; if only some clients are admitted, ignore this", remedy(at));
            found.add(Kind::PathUnverified, &node(name), note(what, remedy));
        }
        // An inability names the cause.
        let unable = member.report.as_ref().and_then(|report| report.unable.as_ref());
        let is_explained =
            |stall: &&Stall| unable.is_some_and(|it| it.stopped().any(|(name, _)| *name == stall.service));
        let has_peers = facts.members.iter().filter(|member| !member.witness).count() > 1;
        for stall in report.stalls.iter().filter(|stall| !is_explained(stall)) {
            add_stall(name, stall, has_peers, found);
        }
        report.unfollowed.iter().for_each(|it| add_unfollowed(name, it, found));
        if let Some(vip) = &report.small_mtu {
            let what = format!(
                "vip {vip}: only small packets from another node reach {name}, so transfers may hang"
            );
            let remedy = "give the switch ports of both nodes the MTU of their interfaces".to_owned();
            found.add(Kind::NodeImpaired, &format!("{VIP}{vip}"), degraded(what, remedy));
        }
        if let Some(vip) = &report.lost_hop {
            let what = format!(
                "vip {vip}: neither clients nor probes that another node passes on reach {name}, so its clients time out"
            );
            let remedy =
                format!("let the switch pass all packets between the nodes, or stop Cygnet on {name}");
            found.add(Kind::SpreadImpaired, &format!("{VIP}{vip}"), degraded(what, remedy));
        }
        for vip in &report.blocked_walks {
            let what = format!("{}; a drain would break connections", describe_walk(vip, name));
            let remedy =
                format!("accept `ct state untracked` in that hook, and UDP port {TUNNEL_PORT} for a tunnel");
            found.add(Kind::SpreadImpaired, &format!("{VIP}{vip}"), degraded(what, remedy));
        }
    }
    check_routes(facts, found);
}

pub(super) fn unfollowed_remedy(holder: &str) -> String {
    format!(
        "permit the address on the switch port of {holder}, and let the router accept gratuitous ARP, or set `virtual_mac`"
    )
}

fn add_unfollowed(
    holder: &str,
    UnfollowedMove { vip, from, is_total }: &UnfollowedMove,
    found: &mut Findings,
) {
    let (subject, remedy) = (format!("{VIP}{vip}"), unfollowed_remedy(holder));
    // The hook of the address has a more specific remedy.
    if found.is_down(Kind::ServiceDown, &subject) {
        return;
    }
    let what = format!("{subject}: it has moved to {holder}, but clients still arrive at {from}");
    if *is_total {
        found.add(Kind::ServiceDown, &subject, down(what, format!("move it back to {from}; then {remedy}")));
    } else {
        found.add(Kind::AddressMisplaced, &subject, degraded(what, remedy));
    }
}

fn add_stall(node: &str, stall: &Stall, has_peers: bool, found: &mut Findings) {
    let Stall { service, port, last_port, responds, unrouted, is_total } = stall;
    let subject = subject(service);
    let (what, remedy) = match (unrouted, responds) {
        (Some(client), _) => (
            format!("has no route to clients such as {client}"),
            "restore its route; if another node has one, `cygnet node drain` this node until then",
        ),
        (None, true) => (
            "no client completes its handshake".to_owned(),
            "check its gateway, its switch port, and that its firewall accepts established connections",
        ),
        (None, false) => {
            ("sends no response".to_owned(), "check its firewall, its route to the clients and its backlog")
        }
    };
    let range = last_port.map(|last| format!("-{last}")).unwrap_or_default();
    let what = format!("{subject}: {node} receives {port}{range}, but {what}");
    if !is_total {
        return found.add(Kind::ClientsStalled, &subject, degraded(what, remedy));
    }
    let reason = match has_peers && unrouted.is_none() {
        true => down(
            what,
            format!("`cygnet node drain --force` on {node} leaves the clients to another node; {remedy}"),
        ),
        false => down(what, remedy),
    };
    found.add_grouped(Kind::ClientsStalled, &subject, reason.clone());
    found.add(Kind::ServiceDown, &subject, reason);
}

/// Routed addresses for which no node gets a packet any more. A node that does not report may be getting them all.
fn check_routes(facts: &Facts, found: &mut Findings) {
    let balancers = facts.members.iter().filter(|member| !member.witness);
    let Some(reports) = balancers.map(report_of).collect::<Option<Vec<_>>>() else { return };
    let mut lost: Vec<&SilentRoute> = reports.iter().flat_map(|report| &report.silent_routes).collect();
    lost.retain(|route| {
        let is_silent =
            |report: &&ProbeReport| report.silent_routes.iter().any(|it| it.address == route.address);
        route.had_beacons && reports.iter().all(is_silent)
    });
    lost.sort_by_key(|route| route.address);
    lost.dedup_by_key(|route| route.address);
    for SilentRoute { vip, address, .. } in lost {
        let subject = format!("{VIP}{vip}");
        let what = format!("{subject}: the routers no longer deliver packets for {address} to any node");
        found.add(Kind::RouteLost, &subject, down(what, "check the routing daemons and their sessions"));
    }
}
