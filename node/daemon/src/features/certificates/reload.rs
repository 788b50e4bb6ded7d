//! Reloads renewed certificates, OCSP responses, the files of rules and the country database, and rotates the node's own session ticket
//! keys.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::{EventLog, Severity};
use cygnet_traffic::plan::{Fault, Refreshed, TlsStamps};
use cygnet_traffic::tls::{KeptCertificates, TICKET_ROTATION};
use tokio::time::{Instant, sleep};

use super::expiry::ExpiryMonitor;
use crate::base::costly::Throttle;
use crate::base::task;
use crate::features::countries;
use crate::features::local_files::LocalFiles;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::running::Running;

/// How often the files are checked, and so how soon a renewed certificate is in use. Thousands of them double the interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the certificates of a large configuration are reviewed while their files stay as they are, and none expires.
const REVIEW_INTERVAL: Duration = Duration::from_secs(120);

/// The inputs of the last review of a large configuration, in which all files were usable.
struct Reviewed {
    generation: u64,
    stamps: TlsStamps,
    until: Instant,
}

impl Reviewed {
    fn is_current(&self, running: &Running) -> bool {
        self.generation == running.generation && Instant::now() < self.until && self.stamps.are_current()
    }
}

/// Keeps certificates, OCSP responses, the country database and ticket keys up to date, forever.
pub(crate) async fn watch(
    node: Arc<NodeContext>,
    traffic: Arc<Traffic>,
    kept: Arc<KeptCertificates>,
    expiry: Arc<ExpiryMonitor>,
    local_files: Arc<LocalFiles>,
) {
    let mut pause = Duration::ZERO;
    let mut reviewed: Option<Reviewed> = None;
    let mut rotated = Instant::now();
    let (mut issued, mut stored) = (kept.acme.watch_issued(), kept.watch());
    let (mut running, mut version) = (node.running.clone(), 0);
    loop {
        // The nodes must notice a common expiry at the same moment, or one of them seems better than the others.
        let next_expiry = expiry.next_expiry().filter(|left| *left <= pause);
        tokio::select! {
            () = node.beat.sleep(pause) => {}
            () = sleep(next_expiry.unwrap_or_default()), if next_expiry.is_some() => reviewed = None,
            true = async { running.wait_for(|it| it.version != version).await.is_ok() } => {}
            // Changes of the certificates that the cluster stores are applied at once. The sender lives as
            // long as the node.
            _ = stored.changed() => reviewed = None,
            _ = issued.changed() => reviewed = None,
        }
        let current = Arc::clone(&running.borrow());
        version = current.version;
        if version > 0 {
            // New settings must not pass their checks with a certificate that no file has.
            kept.inherited.store(Arc::default());
        }
        pause = POLL_INTERVAL.max(2 * current.size().pause());
        let rotate = rotated.elapsed() >= TICKET_ROTATION;
        if rotate {
            rotated = Instant::now();
        }
        let (node, traffic, expiry) = (Arc::clone(&node), Arc::clone(&traffic), Arc::clone(&expiry));
        let local_files = Arc::clone(&local_files);
        let kept = Arc::clone(&kept);
        let last = reviewed.take();
        // Files may be on a slow disk, or on another machine.
        let pass = task::spawn_blocking(move || {
            Throttle::run(|| {
                let (reloaded, reviewed) = match last {
                    Some(last) if last.is_current(&current) => {
                        (traffic.registry.refresh_rule_files(Refreshed::default()), Some(last))
                    }
                    _ => review(&node, &traffic, &expiry, &current),
                };
                finish(&node, &traffic, &expiry, reloaded, rotate);
                super::local::save(&node, &kept.local);
                if !node.config.standalone {
                    local_files.update(&current, &traffic.registry.file_digests(), pause);
                }
                reviewed
            })
        });
        if let Ok((throttle, next)) = pass.await {
            pause = pause.max(throttle.remaining());
            reviewed = next;
        } else {
            tracing::error!("internal error while reloading the node's files");
        }
    }
}

/// Reads all files that have changed, and judges all certificates.
fn review(
    node: &NodeContext,
    traffic: &Traffic,
    expiry: &ExpiryMonitor,
    running: &Running,
) -> (Refreshed, Option<Reviewed>) {
    // The stamps come first, so that a file that changes during the review causes another one.
    let stamps = if running.size().is_large() { TlsStamps::take(&running.cluster) } else { None };
    let deadline =
        || Instant::now() + expiry.next_expiry().map_or(REVIEW_INTERVAL, |it| it.min(REVIEW_INTERVAL));
    let former_deadline = deadline();
    let mut reloaded = traffic.registry.refresh_files();
    expiry.update(&node.events, traffic.registry.certificates());
    expiry.flaws.update(running.version, std::mem::take(&mut reloaded.reviews));
    // A file can become usable without a change, for example when its validity begins.
    if !reloaded.unusable.is_empty() || !running.faults.is_empty() {
        return (reloaded, None);
    }
    // A certificate may have expired during the review.
    let until = deadline().min(former_deadline);
    (reloaded, stamps.map(|stamps| Reviewed { generation: running.generation, stamps, until }))
}

/// Reports the results, reloads the country database, and rotates the ticket keys.
fn finish(node: &NodeContext, traffic: &Traffic, expiry: &ExpiryMonitor, reloaded: Refreshed, rotate: bool) {
    publish(node, expiry, &reloaded);
    if let Some(countries) = traffic.registry.countries()
        && countries::reload(&node.events, &countries)
    {
        traffic.registry.record_file_change();
    }
    if rotate && let Err(error) = traffic.registry.rotate_tickets() {
        let what = "the session ticket keys cannot be rotated; the old ones stay in use";
        node.events.record(Severity::Warning, "node", what, error.to_string());
    }
}

/// Puts the results of a reload into the events and the status.
pub(crate) fn publish(node: &NodeContext, expiry: &ExpiryMonitor, reloaded: &Refreshed) {
    record_reload(&node.events, reloaded);
    // New settings whose files are missing leave the old ones in use, too.
    let kept = node.running.borrow().faults.iter().filter(|fault| fault.kept).cloned().collect::<Vec<_>>();
    let kept = kept.into_iter().map(|fault| (fault.service.to_string(), fault.text));
    expiry.set_unusable(kept.chain(reloaded.unusable.clone()).collect());
}

/// Reports the files that were read again, and the new faults.
pub(crate) fn record_reload(events: &EventLog, reloaded: &Refreshed) {
    record(events, &reloaded.faults);
    if reloaded.changed > 0 {
        let what = match reloaded.changed {
            1 => "a new certificate or OCSP response is in use".to_owned(),
            count => format!("{count} new certificates or OCSP responses are in use"),
        };
        events.record(Severity::Info, "node", what, "");
    }
    for path in &reloaded.rule_files {
        events.record(Severity::Info, "node", format!("{} was reloaded", path.display()), "it has changed");
    }
}

/// Reports what could not be loaded from files.
pub(crate) fn record<'f>(events: &EventLog, faults: impl IntoIterator<Item = &'f Fault>) {
    events.first_of(faults, "files cannot be used").into_iter().for_each(|fault| record_one(events, fault));
}

fn record_one(events: &EventLog, fault: &Fault) {
    let severity = if fault.kept { Severity::Warning } else { Severity::Alert };
    let what = match (&fault.server, fault.kept) {
        (None, true) => "a file cannot be used; its former version, if any, stays in use".to_owned(),
        (None, false) => {
            "the service cannot serve TLS clients, because one of its files is unusable".to_owned()
        }
        (Some(server), true) => {
            format!("a TLS file for {server} cannot be used; its former version stays in use")
        }
        (Some(server), false) => {
            format!("no connection to {server} can be made: a TLS file is missing")
        }
    };
    events.record(severity, &format!("service {}", fault.service), what, fault.text.as_str());
}
