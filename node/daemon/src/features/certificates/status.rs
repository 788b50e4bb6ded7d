//! The status lines of certificates that clients refuse. Pure.
//!
//! The expiry of this node's own certificates, and those that ACME has not issued, have lines of their own.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_ha::vip::Role;
use cygnet_traffic::tls::FlawKind;

use super::flaws::accepts;
use crate::types::certificates::CertificateFlaw;
use crate::types::facts::{Facts, MemberFacts};
use crate::types::findings::{Findings, Reason, degraded, down, subject};
use crate::types::report::{NodeReport, Unable};

/// Further lines are summed up: many sites may share one file.
const LINES_MAX: usize = 8;

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    let peers: Vec<_> = facts.members.iter().filter_map(|member| comparable(facts, member)).collect();
    let vips: BTreeMap<&str, &[String]> = facts.services.iter().map(|it| (&*it.name, &*it.vips)).collect();
    let vips_of = |service: &str| vips.get(service).copied().unwrap_or_default();
    let holds = |report: &NodeReport, service: &str| {
        vips_of(service).iter().any(|vip| report.roles.get(vip) == Some(&Role::Active))
    };
    let is_held_here = |service: &str| {
        facts.vips.iter().any(|vip| vip.role == Role::Active && vips_of(service).contains(&vip.name))
    };
    let mut lines: Vec<Reason> = Vec::new();
    let mut add = |kind: Kind, service: &str, reason: Reason| {
        found.add_grouped(kind, &subject(service), reason.clone());
        lines.push(reason);
    };
    let mut refused_here: BTreeSet<&str> = BTreeSet::new();
    for CertificateFlaw { service, flaw } in &facts.certificate_flaws {
        let what = format!("{}: {}", subject(service), flaw.what);
        let holder = peers.iter().find(|it| holds(it.report, service) && accepts(it.refused, service));
        match (flaw.kind, holder.filter(|_| !is_held_here(service))) {
            (FlawKind::Doubtful, _) => add(Kind::CertificateUnusable, service, degraded(what, &flaw.remedy)),
            (FlawKind::Refused, None) => add(Kind::ServiceDown, service, down(what, &flaw.remedy)),
            (FlawKind::Refused, Some(_)) => {
                let what = format!("{} cannot serve {service}: {}", facts.node, flaw.what);
                add(Kind::CannotServe, service, degraded(what, &flaw.remedy));
            }
            (FlawKind::Expired | FlawKind::NotIssued, _) => {}
        }
        if matches!(flaw.kind, FlawKind::Refused | FlawKind::Expired) {
            refused_here.insert(service);
        }
    }
    for peer in &peers {
        let remedy = format!("cygnet status on {}", peer.name);
        for (service, why) in
            peer.refused.services.iter().filter(|(it, _)| !refused_here.contains(it.as_str()))
        {
            let what = format!("{} cannot serve {service}: {why}", peer.name);
            match holds(peer.report, service) {
                true => add(Kind::ServiceDown, service, down(what, &remedy)),
                false => add(Kind::CannotServe, service, degraded(what, &remedy)),
            }
        }
    }
    lines.sort_by_key(|line| std::cmp::Reverse(line.verdict));
    if lines.len() > LINES_MAX + 1 {
        let what = format!("clients refuse {} more certificates", lines.len() - LINES_MAX);
        let rest =
            Reason { verdict: lines[LINES_MAX].verdict, what, remedy: "cygnet status -o json".to_owned() };
        lines.truncate(LINES_MAX);
        lines.push(rest);
    }
    for line in lines {
        found.add_line(line);
    }
}

/// Another node that has checked its certificates for the configuration that runs here.
struct Comparable<'f> {
    name: &'f str,
    report: &'f NodeReport,
    refused: &'f Unable,
}

fn comparable<'f>(facts: &Facts, member: &'f MemberFacts) -> Option<Comparable<'f>> {
    let report =
        member.current_report().filter(|it| !member.here && it.config_version == facts.config.running)?;
    Some(Comparable { name: &member.name, report, refused: report.refused_certificates.as_ref()? })
}
