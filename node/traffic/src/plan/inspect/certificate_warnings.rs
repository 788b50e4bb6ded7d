//! Finds the TLS settings of a configuration that clients or servers would refuse, before it is applied.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::clock::unix_s;
use cygnet_base::names::FirstNames;
use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::{Certificate, ClusterConfig, Server, Service, TlsListen};
use cygnet_config::{CLUSTER_FILE, Problem};

use crate::plan::files::tls::served_names;
use crate::tls::{ContextError, FlawKind, KeptCertificates, ServerContext, TicketKeys};

/// Judges the certificates of the services whose TLS or names differ from those in `running`. Blocks on files, and skips
/// those that this machine cannot read.
#[must_use]
pub fn certificate_warnings(
    config: &ClusterConfig,
    running: &ClusterConfig,
    kept: &Arc<KeptCertificates>,
) -> Vec<Problem> {
    let (served, served_before) = (served_names(config), served_names(running));
    let before: HashMap<&str, &TlsListen> =
        running.services.iter().filter_map(|it| Some((it.name.as_str(), it.tls.as_ref()?))).collect();
    let all = config.services.iter().filter_map(|it| Some((it.name.as_str(), it.tls.as_ref()?)));
    let changed = all
        .filter(|(name, tls)| before.get(name) != Some(tls) || served.get(name) != served_before.get(name));
    let warnings = |(name, tls): &(&str, &TlsListen)| -> Vec<Problem> {
        let found = judge(tls, served.get(name).cloned().unwrap_or_default(), kept);
        let warning =
            |(what, remedy)| Problem::new(CLUSTER_FILE, format!("service[{name}].tls"), what, remedy);
        found.into_iter().map(warning).collect()
    };
    let known = running.services_by_name();
    let is_new =
        |site: &&Service| known.get(site.name.as_str()).is_none_or(|old| missing_server_name(old).is_none());
    let unnamed = config.services.iter().filter(is_new).filter_map(missing_server_name);
    crate::plan::files::parallel::map(&changed.collect::<Vec<_>>(), warnings)
        .into_iter()
        .flatten()
        .chain(unnamed)
        .collect()
}

/// Finds a server of a site that gets a host name in its requests, and none in its handshakes.
fn missing_server_name(site: &Service) -> Option<Problem> {
    let host = site.site.as_ref()?.names.iter().find(|name| name.parse::<IpAddr>().is_err())?;
    let is_unnamed =
        |server: &&Server| server.tls.as_ref().is_some_and(|tls| tls.name.is_none() && !tls.name_from_host);
    let server = site.servers.iter().find(is_unnamed)?;
    let key = format!("site[{}].server[{}].tls", site.name, server.name);
    let what =
        format!("the server gets no server name (SNI), so one with virtual hosts may refuse {host} with 421");
    Some(Problem::new(CLUSTER_FILE, key, what, "write name_from_host = true, or a `name`"))
}

/// Each problem with its remedy.
fn judge(tls: &TlsListen, mut names: Vec<String>, kept: &Arc<KeptCertificates>) -> Vec<(String, String)> {
    let has_own_rules = tls.verifies_clients() || tls.ciphers.is_some() || tls.groups.is_some();
    if let (Certificate::Acme(ordered), None) = (&tls.certificate, &tls.names) {
        let ordered = HostMap::new(ordered.iter().map(|name| (name.as_str(), ())));
        names.retain(|name| ordered.host(name.as_bytes()).is_none());
        let what = format!("clients of {} refuse the certificate {}", FirstNames(&names), tls.certificate);
        let warning = (what, "add these names to it".to_owned());
        if !names.is_empty() {
            return vec![warning];
        }
        if !has_own_rules {
            return Vec::new();
        }
    }
    let Ok(tickets) = TicketKeys::random() else { return Vec::new() };
    let loaded = ServerContext::new(tls, &Arc::new(tickets), kept);
    match loaded.and_then(|(context, _)| context.check_dates().map(|()| context)) {
        Ok(context) => {
            context.set_served_names(names);
            let review = context.review(unix_s());
            let flaws = review.flaws.into_iter().filter(|flaw| flaw.kind != FlawKind::NotIssued);
            flaws.map(|flaw| (flaw.what, flaw.remedy)).chain(review.notes).collect()
        }
        Err(error @ (ContextError::Expired { .. } | ContextError::NotYetValid { .. })) => {
            vec![(error.to_string(), "no running node accepts it as a new certificate".to_owned())]
        }
        Err(error @ ContextError::Setting { .. }) => vec![(error.to_string(), "correct it".to_owned())],
        Err(_) => Vec::new(),
    }
}
