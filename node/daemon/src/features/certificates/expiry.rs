//! Warns of certificates that are about to expire, once at each stage. Also tracks files that could not be reloaded:
//! the old certificate then stays in use, but its service would lack it after a restart.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_s;
use cygnet_base::events::{EventLog, Severity};
use cygnet_config::model::CLUSTER_CERTIFICATE;
use cygnet_traffic::tls::{Lifetime, Stage};
use parking_lot::Mutex;

use super::flaws::FlawMonitor;
use crate::base::age::age;
use crate::types::acme::is_acme;
use crate::types::facts::{CERTIFICATES_SHOWN, CertificateFacts};

/// The certificates by service and file.
type Known = HashMap<String, HashMap<PathBuf, (Lifetime, Stage)>>;

/// The certificates, as of the last check.
#[derive(Debug, Default)]
pub(crate) struct ExpiryMonitor {
    pub(crate) flaws: FlawMonitor,
    known: Mutex<Known>,
    /// Services whose files could not be loaded again, and why.
    reload_error: Mutex<ReloadErrors>,
}

/// Files that cannot be loaded. A certificate and its key are usually written one after the other, so a failure only
/// counts the second time.
#[derive(Debug, Default)]
struct ReloadErrors {
    found: BTreeMap<String, String>,
    counted: BTreeMap<String, String>,
}

/// A warning that a certificate has reached the next stage of expiry.
struct Warning {
    severity: Severity,
    service: String,
    file: PathBuf,
    how: String,
}

impl ExpiryMonitor {
    /// Records the current certificates, and warns of those that have reached a later stage of expiry.
    pub(crate) fn update(&self, events: &EventLog, found: Vec<(String, PathBuf, Lifetime)>) {
        let warnings =
            events.first_of(self.due_warnings(unix_s(), found), "certificates end soon, or have ended");
        for Warning { severity, service, file, how } in warnings {
            let file = file.display().to_string();
            let what = format!("the certificate {file} {how}");
            events.record(severity, &format!("service {service}"), what, renewal(&file));
        }
    }

    /// The warnings that are due.
    fn due_warnings(&self, now: i64, found: Vec<(String, PathBuf, Lifetime)>) -> Vec<Warning> {
        let mut known = self.known.lock();
        let mut new = Known::new();
        let mut warnings = Vec::new();
        for (service, file, lifetime) in found {
            let stage = stage(&file, lifetime, now);
            // A renewed certificate starts at the first stage again.
            let before = known
                .get(&service)
                .and_then(|files| files.get(&file))
                .filter(|(same, _)| *same == lifetime)
                .map_or(Stage::Good, |(_, before)| *before);
            if stage > before {
                let (severity, how) = match stage {
                    Stage::Good | Stage::Soon => (Severity::Warning, ends_in(lifetime, now)),
                    Stage::Urgent => (Severity::Alert, ends_in(lifetime, now)),
                    // The condition `service-down` is the alert, and has an all-clear.
                    Stage::Ended => (Severity::Warning, "has ended: it is refused".to_owned()),
                };
                warnings.push(Warning { severity, service: service.clone(), file: file.clone(), how });
            }
            new.entry(service).or_default().insert(file, (lifetime, stage));
        }
        *known = new;
        warnings
    }

    /// The certificates of a service that expire first.
    pub(crate) fn of(&self, service: &str) -> Vec<CertificateFacts> {
        let now = unix_s();
        let known = self.known.lock();
        let mut facts: Vec<CertificateFacts> = known
            .get(service)
            .into_iter()
            .flatten()
            .map(|(file, (lifetime, _))| CertificateFacts {
                file: file.display().to_string(),
                not_after: lifetime.ends,
                left_s: lifetime.ends.saturating_sub(now),
                stage: stage(file, *lifetime, now),
            })
            .collect();
        facts.sort_by(|one, other| (one.not_after, &one.file).cmp(&(other.not_after, &other.file)));
        facts.truncate(CERTIFICATES_SHOWN);
        facts
    }

    /// The services with a certificate that expires soon or has expired, or with a file that could not be loaded again.
    pub(crate) fn troubled(&self) -> Vec<Arc<str>> {
        let now = unix_s();
        let mut services: Vec<Arc<str>> = self.latest_reload_errors().into_keys().map(Arc::from).collect();
        for (service, files) in self.known.lock().iter() {
            if files.iter().any(|(file, (lifetime, _))| stage(file, *lifetime, now) != Stage::Good) {
                services.push(service.as_str().into());
            }
        }
        services
    }

    /// The time until the next certificate, CA or revocation list has expired.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        let (now, known) = (unix_s(), self.known.lock());
        let all = known
            .values()
            .flat_map(HashMap::values)
            .map(|(lifetime, _)| lifetime.ends)
            .chain(self.flaws.deadlines());
        let left = all.filter_map(|ends| u64::try_from(ends.saturating_sub(now)).ok()).min()?;
        Some(Duration::from_secs(left + 1))
    }

    /// Why the files of a service could not be loaded again; `None` if they could.
    pub(crate) fn reload_error(&self, service: &str) -> Option<String> {
        self.reload_error.lock().counted.get(service).cloned()
    }

    /// The errors of the latest check by service, even if they have not been confirmed yet.
    pub(crate) fn latest_reload_errors(&self) -> BTreeMap<String, String> {
        self.reload_error.lock().found.clone()
    }

    /// Records the services whose files cannot be used as they are now, each with the reason.
    pub(crate) fn set_unusable(&self, found: BTreeMap<String, String>) {
        let mut reload_error = self.reload_error.lock();
        let before = std::mem::replace(&mut reload_error.found, found.clone());
        reload_error.counted =
            found.into_iter().filter(|(service, _)| before.contains_key(service)).collect();
    }
}

/// An ACME certificate gets no early warning, which would come just when its renewal is due. A failed renewal is a
/// condition of its own.
fn stage(file: &Path, lifetime: Lifetime, now: i64) -> Stage {
    match lifetime.stage(now) {
        Stage::Soon if file.to_str().is_some_and(is_acme) => Stage::Good,
        stage => stage,
    }
}

fn ends_in(lifetime: Lifetime, now: i64) -> String {
    let left = u64::try_from(lifetime.ends.saturating_sub(now)).unwrap_or(0);
    format!("ends in {}", age(left.saturating_mul(1000)))
}

/// The remedy for a certificate that expires, depending on where it is stored.
#[must_use]
pub(crate) fn renewal(file: &str) -> String {
    match file.strip_prefix(CLUSTER_CERTIFICATE) {
        None if is_acme(file) => "`cygnet certificate list` shows why it is not renewed".to_owned(),
        None => "renew it; a new file is in use within seconds".to_owned(),
        Some(name) => format!("renew it, and give it to the cluster: `cygnet certificate replace {name}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn found(ends: i64) -> Vec<(String, PathBuf, Lifetime)> {
        vec![("web".to_owned(), PathBuf::from("web.crt"), Lifetime { begins: 0, ends })]
    }

    #[test]
    fn each_step_towards_expiry_is_reported_once_and_a_renewed_certificate_starts_afresh() {
        let certificates = ExpiryMonitor::default();
        let mut warnings = Vec::new();
        for hour in 0..(91 * 24) {
            warnings.extend(certificates.due_warnings(hour * 3600, found(90 * DAY)));
        }
        let texts: Vec<&str> = warnings.iter().map(|warnings| warnings.how.as_str()).collect();
        let expected = ["ends in 21d0h", "ends in 3d0h", "has ended: it is refused"];
        assert_eq!(texts, expected);
        let severities: Vec<Severity> = warnings.iter().map(|warnings| warnings.severity).collect();
        assert_eq!(severities, [Severity::Warning, Severity::Alert, Severity::Warning]);
        assert_eq!((warnings[0].service.as_str(), warnings[0].file.to_str()), ("web", Some("web.crt")));
        assert!(certificates.due_warnings(91 * DAY, found(180 * DAY)).is_empty());
        assert_eq!(certificates.due_warnings(179 * DAY, found(180 * DAY)).len(), 1);
    }

    #[test]
    fn an_acme_certificate_is_reported_only_when_it_is_urgent() {
        let certificates = ExpiryMonitor::default();
        let found =
            || vec![("web".to_owned(), PathBuf::from("acme:a.test"), Lifetime { begins: 0, ends: 45 * DAY })];
        assert!(certificates.due_warnings(41 * DAY, found()).is_empty());
        assert_eq!(certificates.due_warnings(42 * DAY, found())[0].severity, Severity::Alert);
    }

    #[test]
    fn files_that_cannot_be_used_count_when_they_are_seen_twice() {
        let certificates = ExpiryMonitor::default();
        let bad = BTreeMap::from([("shop".to_owned(), "shop.key is not the key of shop.crt".to_owned())]);
        certificates.set_unusable(bad.clone());
        assert_eq!(certificates.reload_error("shop"), None, "the key is perhaps being written");
        certificates.set_unusable(bad.clone());
        assert_eq!(certificates.reload_error("shop"), bad.get("shop").cloned());
        assert_eq!(certificates.reload_error("web"), None);
        certificates.set_unusable(BTreeMap::new());
        assert_eq!(certificates.reload_error("shop"), None);
    }

    #[test]
    fn the_certificates_that_expire_first_are_shown_up_to_a_limit() {
        let certificates = ExpiryMonitor::default();
        let many = (0..40).map(|n| {
            let lifetime = Lifetime { begins: 0, ends: 40 - n };
            ("web".to_owned(), PathBuf::from(format!("{n}.crt")), lifetime)
        });
        certificates.due_warnings(0, many.collect());
        let shown = certificates.of("web");
        assert_eq!((shown.len(), shown[0].file.as_str()), (CERTIFICATES_SHOWN, "39.crt"));
        assert!(shown[0].left_s < 0 && shown[0].stage == Stage::Ended);
        assert!(certificates.of("other").is_empty());
    }
}
