//! Addresses in `listen` that no living node has. Pure.

use std::net::IpAddr;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_config::model::PortRange;
use cygnet_ha::vip::Role;

use crate::types::facts::{Facts, MemberFacts, Presence, ServiceFacts};
use crate::types::findings::{Findings, degraded, down, subject};

/// Adds the condition of a service that has such addresses. An address of another node is correct while that node lives.
pub(super) fn reasons(facts: &Facts, service: &ServiceFacts, found: &mut Findings) {
    let others = facts.members.iter().filter(|member| !member.here && !member.witness);
    let (living, silent): (Vec<_>, Vec<_>) = others.partition(|member| may_live(facts, member));
    // A node that does not report its addresses may have any.
    let may_have = |member: &MemberFacts, ip: &IpAddr| addresses(member).is_none_or(|own| own.contains(ip));
    let lost: Vec<IpAddr> = service
        .missing
        .iter()
        .copied()
        .filter(|ip| !living.iter().any(|member| may_have(member, ip)))
        .collect();
    if lost.is_empty() {
        return;
    }
    let is_lost = |at: &&String| ip_of(at).is_some_and(|ip| lost.contains(&ip));
    let owners = silent.iter().filter(|member| lost.iter().any(|ip| may_have(member, ip)));
    let owners: Vec<&str> = owners.map(|member| member.name.as_str()).collect();
    let listeners: Vec<&String> = service.listen.iter().filter(is_lost).collect();
    let (subject, at, owner) = (subject(&service.name), FirstNames(&listeners), FirstNames(&owners));
    let (what, remedy) = if owners.is_empty() {
        let ips: Vec<String> = lost.iter().map(ToString::to_string).collect();
        let what = format!("{subject} listens on {}, which no node has", FirstNames(&ips));
        (what, "correct `listen`, or add a [[vip]] with that address".to_owned())
    } else {
        let what =
            format!("{subject} listens on {at}, which no connected node has: {owner} is not connected");
        (what, format!("bring {owner} back; only a virtual address in `listen` fails over"))
    };
    if listeners.len() == service.listen.len() {
        found.add(Kind::ServiceDown, &subject, down(what, remedy));
    } else {
        found.add(Kind::AddressMisplaced, &subject, degraded(what, remedy));
    }
}

fn addresses(member: &MemberFacts) -> Option<&[IpAddr]> {
    member.report.as_ref()?.addresses.as_deref()
}

/// Whether a node reports, is about to, or is only cut off from this one: its advertisements still arrive.
fn may_live(facts: &Facts, member: &MemberFacts) -> bool {
    let is_its =
        |ip: IpAddr| ip == member.address.ip() || addresses(member).is_some_and(|own| own.contains(&ip));
    member.is_present()
        || matches!(member.presence, Some(Presence::Awaited | Presence::Upgrading))
        || facts.vips.iter().any(|vip| vip.role != Role::Active && vip.holder.is_some_and(is_its))
}

/// The IP address in an entry of [`ServiceFacts::listen`], such as `udp 192.0.2.1:53`.
fn ip_of(listener: &str) -> Option<IpAddr> {
    let address: PortRange = listener.rsplit(' ').next()?.parse().ok()?;
    Some(address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::facts;
    use crate::types::findings::{Reason, Verdict};

    /// The finding about a service with these listeners, of which lb2 has 192.0.2.2. lb2 is not connected.
    fn finding(listen: &[&str], change: impl FnOnce(&mut Facts)) -> Option<Reason> {
        let (mut facts, own) = (facts(), IpAddr::from([192, 0, 2, 2]));
        facts.services[0].listen = listen.iter().map(ToString::to_string).collect();
        facts.services[0].missing = vec![own];
        facts.members[1].report.as_mut().unwrap().addresses = Some(vec![own]);
        facts.members[1].connected = false;
        change(&mut facts);
        let mut found = Findings::default();
        reasons(&facts, &facts.services[0], &mut found);
        found.finish().1.pop()
    }

    #[test]
    fn a_service_is_down_with_the_node_that_has_its_only_address() {
        let own = ["192.0.2.2:80", "192.0.2.2:443"];
        let Reason { verdict, what, .. } = finding(&own, |_| {}).unwrap();
        assert!(verdict == Verdict::Down && what.contains("192.0.2.2:443") && what.contains("lb2"), "{what}");
        assert_eq!(finding(&own, |facts| facts.members[1].report = None).unwrap().verdict, Verdict::Down);
        assert_eq!(finding(&[own[0], "192.0.2.100:80"], |_| {}).unwrap().verdict, Verdict::Degraded);
    }

    #[test]
    fn a_node_that_upgrades_or_still_advertises_keeps_its_service_up() {
        let own = ["udp 192.0.2.2:53"];
        assert!(finding(&own, |_| {}).is_some());
        assert_eq!(finding(&own, |facts| facts.members[1].presence = Some(Presence::Upgrading)), None);
        let advertises = |facts: &mut Facts| {
            (facts.vips[0].role, facts.vips[0].holder) = (Role::Standby, Some([192, 0, 2, 2].into()));
        };
        assert_eq!(finding(&own, advertises), None);
    }
}
