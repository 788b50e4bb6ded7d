//! Gives the command of a hook a certificate with its private key.
//!
//! Each node compares the certificate that it has with the last one that it has announced, and records an event if they
//! differ. So no crash between a renewal and its event can lose a delivery. The key is read only when the command runs.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cygnet_base::clock::unix_s;
use cygnet_base::events::Severity;
use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::{CERTIFICATE_EVENT, ClusterConfig, Hook, NodeConfig};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_traffic::tls::IssuedCertificate;

use super::core::subject_of_hook;
use super::message::Message;
use super::{Delivery, Hooks, command};

const KEY_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";

/// The certificates of one name, one for each type of key.
struct Export(Vec<Arc<IssuedCertificate>>);

impl Export {
    /// `None` while the name has no certificate that clients accept.
    fn of(hooks: &Hooks, name: &str) -> Option<Self> {
        let certificates = hooks.kept.acme.issued().accepted(name, unix_s());
        (!certificates.is_empty()).then_some(Self(certificates))
    }

    /// The text of its event, which is the same on all nodes, and differs after each renewal.
    fn announcement(&self) -> String {
        let time = |it: &Arc<IssuedCertificate>| {
            let obtained = UNIX_EPOCH + Duration::from_secs(it.obtained.max(0).cast_unsigned());
            humantime::format_rfc3339_seconds(obtained).to_string()
        };
        let times: Vec<String> = self.0.iter().map(time).collect();
        format!("the certificate of {} is to be delivered", times.join(" and "))
    }

    /// Whether another node has announced a renewal that has not arrived here yet.
    fn is_older_than(&self, message: &Message) -> bool {
        message.kind == CERTIFICATE_EVENT
            && message.what != self.announcement()
            && self.0.iter().all(|it| it.obtained < (message.unix_ms / 1000).cast_signed())
    }

    /// Each certificate's key, and the rest of its PEM.
    fn keys_and_chains(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|certificate| {
            let pem = str::from_utf8(certificate.pem.as_ref()?.as_bytes()).ok()?;
            let (chain, key) = pem.split_at(pem.find(KEY_BEGIN)?);
            Some((key.trim(), chain.trim()))
        })
    }

    /// Each key comes before its chain, as Postfix needs it.
    fn pem(&self) -> PrivatePem {
        let parts: Vec<&str> = self.keys_and_chains().flat_map(<[&str; 2]>::from).collect();
        PrivatePem::new(parts.join("\n").into_bytes())
    }
}

impl Hooks {
    /// Records an event for each hook whose certificate has changed.
    pub(super) fn announce_certificates(&self, cluster: &ClusterConfig) {
        for hook in &cluster.hooks {
            let Some(name) = &hook.certificate else { continue };
            let Some(what) = Export::of(self, name).map(|export| export.announcement()) else { continue };
            let why = format!("it is the newest for {name}");
            let version = format!("{what}: {why}");
            if self.core.lock().as_mut().is_some_and(|core| core.announce(&hook.name, version)) {
                self.node.events.record_kind(
                    Severity::Info,
                    &subject_of_hook(&hook.name),
                    CERTIFICATE_EVENT,
                    what,
                    why,
                );
            }
        }
    }
}

/// Runs the command with the certificate for `name` as its input.
pub(super) async fn deliver(
    hooks: &Hooks,
    hook: &Hook,
    (name, message): (&str, &Message),
    cancelled: impl Future<Output = ()>,
) -> Delivery {
    if let Some(why) = why_forbidden(&hooks.node.config, name) {
        return Delivery::failed(why);
    }
    let Some(export) = Export::of(hooks, name).filter(|export| !export.is_older_than(message)) else {
        return Delivery::failed(format!("this node does not have the certificate for {name} yet"));
    };
    let pem = export.pem();
    let finished =
        command::run_until(&hook.command, message.environment(), pem.as_bytes(), hook.timeout, cancelled)
            .await;
    // No filter could know all the encodings in which a command may print its input.
    let failed =
        finished.error.map(|why| format!("{why}; its output is dropped, because it may have the key"));
    Delivery { failed: failed.map(Into::into), output: String::new() }
}

fn why_forbidden(node: &NodeConfig, name: &str) -> Option<String> {
    let is_permitted = node.export_certificates.iter().any(|permitted| permitted == name);
    (!is_permitted).then(|| format!("the node file of {} does not permit the export of {name}", node.name))
}

/// Reports the hooks whose certificate this node may not export.
pub(crate) fn forbidden(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let problem = |hook: &Hook| {
        let name = hook.certificate.as_ref()?;
        let remedy =
            format!("write export_certificates = [\"{name}\"] at its top, and run `cygnet upgrade` there");
        Some(Problem::new(
            CLUSTER_FILE,
            format!("hook[{}].certificate", hook.name),
            why_forbidden(node, name)?,
            remedy,
        ))
    };
    cluster.hooks.iter().filter_map(problem).collect()
}
