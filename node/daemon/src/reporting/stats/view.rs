//! Describes services, servers, addresses and certificates for `GET /v1/stats`. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::milliseconds;
use cygnet_config::model::{CLUSTER_CERTIFICATE, DataPath, Page, Service, Transport};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::health::{Health, LastCheck};
use cygnet_traffic::tls::{LOCAL_CERTIFICATE_PREFIX, LOCAL_RENEWAL_MARGIN, Stage};

use crate::base::api::types::Admin;
use crate::reporting::status::{ServiceVerdicts, Status};
use crate::types::acme::{AcmeCertificate, is_acme};
use crate::types::facts::{CertificateFacts, Facts, MemberFacts};
use crate::types::findings::Verdict;
use crate::types::machines::MachineDrain;
use crate::types::servers::ServerView;
use crate::types::stats::{
    AddressStats, CertificateSource, CertificateStats, CheckResult, ServerStats, ServiceKind, ServiceState,
};

/// The state of each of these services. Each comes with the services behind its rules.
pub(super) fn service_states<'n>(
    status: &Status,
    services: impl Iterator<Item = (&'n str, Vec<String>)>,
) -> Vec<ServiceState> {
    let conditions = status.conditions.iter();
    let verdicts: ServiceVerdicts<'_> =
        conditions.filter_map(|it| Some((it.about().service()?, it.reason.verdict))).collect();
    let states = services.map(|(name, leads_to)| match verdicts.of(name, &leads_to) {
        Verdict::Ok => ServiceState::Up,
        Verdict::Degraded => ServiceState::Degraded,
        Verdict::Down => ServiceState::Down,
    });
    states.collect()
}

pub(super) fn kind(service: &Service) -> ServiceKind {
    match (service.data_path(), service.transport) {
        _ if service.dsr.is_some() => ServiceKind::Dsr,
        (DataPath::Kernel, _) => ServiceKind::Kernel,
        _ if service.site.is_some() => ServiceKind::Site,
        _ if service.http.is_some() => ServiceKind::Http,
        (_, Transport::Tcp) => ServiceKind::Tcp,
        (_, Transport::Udp) => ServiceKind::Udp,
    }
}

/// A server without its figures.
pub(super) fn server(view: &ServerView, last_check: Option<(Duration, LastCheck)>) -> ServerStats {
    let failure = view.check.as_ref().and_then(|check| check.reason.as_deref()).unwrap_or("failed");
    let elsewhere = view.check.iter().flat_map(|check| &check.elsewhere);
    ServerStats {
        name: view.name.clone(),
        address: view.shown_address(),
        host: view.target.clone().or_else(|| view.host.clone()),
        weight: view.weight,
        max: view.max,
        backup: view.backup,
        state: view.health,
        usable: view.is_usable(),
        reason: reason(view),
        check: last_check.map(|(age, last)| CheckResult {
            age_ms: milliseconds(age),
            took_ms: last.took.as_secs_f32() * 1000.0,
            passed: last.has_passed,
            result: if last.has_passed { "passed" } else { failure }.to_owned(),
        }),
        down_from: elsewhere.filter(|other| !other.up).map(|other| other.node.clone()).collect(),
        ..ServerStats::default()
    }
}

fn reason(view: &ServerView) -> Option<String> {
    if view.admin == Admin::Drain {
        return Some(
            view.machine.as_ref().map_or_else(|| "drained by an operator".to_owned(), MachineDrain::describe),
        );
    }
    if let Some(agent) = view.agent.as_ref().filter(|agent| agent.withdrawn_by.is_some()) {
        return agent.describe();
    }
    if view.health == Health::SecondPrimary {
        return Some("it also claims to be the primary".to_owned());
    }

    (view.source_problem.clone())
        .or_else(|| view.ejected.clone())
        .or_else(|| view.check.as_ref()?.reason.clone())
        .or_else(|| Some(view.silence.as_ref()?.why.clone()))
        .or_else(|| view.blacklisted_ms.map(|_| "blacklisted: it has failed a client".to_owned()))
        .or_else(|| Some(format!("slow start: {} % of its share", view.starting?)))
        .or_else(|| view.agent.as_ref()?.describe())
}

pub(super) fn addresses(facts: &Facts) -> Vec<AddressStats> {
    let address = |vip: &VipView| AddressStats {
        name: vip.name.clone(),
        addresses: vip.addresses.clone(),
        holders: holders(facts, vip),
        shares: (vip.spread.iter().filter(|spread| spread.hash.is_some()))
            .flat_map(|spread| spread.serving().map(|node| (node.node.clone(), node.share)))
            .collect(),
    };
    facts.vips.iter().map(address).collect()
}

/// The nodes that report to hold an address, and the routers that advertise it, which may be nodes without a link.
fn holders(facts: &Facts, vip: &VipView) -> Vec<String> {
    let holds = |member: &&MemberFacts| {
        let report = member.report_of_roles();
        report.is_some_and(|report| report.roles.get(&vip.name) == Some(&Role::Active))
    };
    let mut holders: Vec<String> = facts.members.iter().filter(holds).map(|it| it.name.clone()).collect();
    let advertiser = vip.holder.filter(|_| holders.is_empty() && vip.role != Role::Active);
    for router in advertiser.iter().chain(&vip.rivals) {
        let has_address = |member: &&MemberFacts| {
            let own = member.report.as_ref().and_then(|report| report.addresses.as_ref());
            member.address.ip() == *router || own.is_some_and(|own| own.contains(router))
        };
        holders.push(
            facts.members.iter().find(has_address).map_or_else(|| router.to_string(), |it| it.name.clone()),
        );
    }
    holders.sort();
    holders.dedup();
    holders
}

/// All certificates, those that expire first at the top.
pub(super) fn certificates(
    facts: &Facts,
    page: Option<&CertificateFacts>,
    acme: Vec<AcmeCertificate>,
) -> Vec<CertificateStats> {
    let mut stored: BTreeMap<&str, CertificateStats> = BTreeMap::new();
    let presented =
        facts.services.iter().flat_map(|it| it.certificates.iter().map(move |one| (&*it.name, one)));
    let presented = presented.chain(page.map(|certificate| (Page::NAME, certificate)));
    for (service, certificate) in presented.filter(|(_, certificate)| !is_acme(&certificate.file)) {
        let source = match &certificate.file {
            file if file.starts_with(CLUSTER_CERTIFICATE) => CertificateSource::Cluster,
            file if file.starts_with(LOCAL_CERTIFICATE_PREFIX) => CertificateSource::Local,
            _ => CertificateSource::File,
        };
        let renewal =
            (source == CertificateSource::Local).then_some(certificate.not_after - LOCAL_RENEWAL_MARGIN);
        let entry = stored.entry(&certificate.file).or_insert_with(|| CertificateStats {
            name: certificate.file.clone(),
            source,
            services: Vec::new(),
            expires_unix_ms: Some(certificate.not_after.saturating_mul(1000)),
            expires_soon: certificate.stage != Stage::Good,
            renewal_unix_ms: renewal.map(|seconds| seconds.saturating_mul(1000)),
            error: None,
        });
        entry.services.push(service.to_owned());
    }
    for flaw in facts.certificate_flaws.iter().map(|it| &it.flaw) {
        if let Some(certificate) = stored.get_mut(flaw.file.as_str()) {
            certificate.error = Some(flaw.what.clone());
        }
    }
    let ordered = acme.into_iter().map(|certificate| CertificateStats {
        name: certificate.names.join(", "),
        source: CertificateSource::Acme,
        services: certificate.services,
        expires_unix_ms: certificate.not_after.map(|seconds| seconds.saturating_mul(1000)),
        expires_soon: false,
        renewal_unix_ms: Some(certificate.next_attempt.saturating_mul(1000)),
        error: certificate.error.or(certificate.replication_error),
    });
    let mut all: Vec<CertificateStats> = stored.into_values().chain(ordered).collect();
    all.sort_by_key(|certificate| certificate.expires_unix_ms);
    all
}
