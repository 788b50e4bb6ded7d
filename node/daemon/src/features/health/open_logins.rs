//! Finds the databases that let a check log in without a password. Clients reach a database from the address that the
//! check has, so each of them could use that account.

use std::collections::BTreeMap;

use cygnet_base::names::{listed, server_label};
use cygnet_config::model::Service;

use super::core::Core;
use crate::types::findings::{Reason, note};

/// A note for each service with such servers. It shows a way in, so it is neither an event nor on a public page.
pub(super) fn notes(core: &Core) -> Vec<Reason> {
    let mut open: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for ((service, server), target) in &core.targets {
        if target.memory.has_open_login()
            && let Some(plan) = core.service(service).map(|service| &service.plan)
            && clients_resemble_check(&plan.settings)
        {
            open.entry(service).or_default().push(server_label(server, &target.address));
        }
    }
    let notes = open.into_iter().map(|(service, mut servers)| {
        servers.sort_unstable();
        let what = format!(
            "service {service}: its check logs in at {} without a password, so every client of the service can do that too",
            listed(&servers)
        );
        note(what, "make the servers require a password, and add it to the check (docs/services/databases.md)")
    });
    notes.collect()
}

/// Whether the servers see nothing that distinguishes clients from the check: neither their address nor a certificate.
pub(crate) fn clients_resemble_check(settings: &Service) -> bool {
    let tls = settings.check.as_ref().and_then(|check| check.tls.as_ref());
    let has_certificate = tls.is_some_and(|tls| tls.certificate.is_some());
    let sends_addresses = settings.servers.iter().all(|server| server.proxy_protocol);
    !(settings.transparent || settings.direct_return || sends_addresses || has_certificate)
}
