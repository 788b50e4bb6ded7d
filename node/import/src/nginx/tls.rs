//! Translates the TLS settings towards clients and towards servers.

use super::scope::Scope;
use crate::{Context, Table};

const VERSIONS: [(&str, &str); 2] = [("TLSv1.2", "1.2"), ("TLSv1.3", "1.3")];

/// The table `tls` of a service; `None` if no certificate is named. A server without a certificate has that of the port's
/// `default` server.
pub(super) fn for_clients(scope: &Scope<'_>, default: &Scope<'_>, context: &mut Context) -> Option<Table> {
    let owner = if scope.get("ssl_certificate").is_some() { scope } else { default };
    let (certificates, keys) = (owner.all(&["ssl_certificate"]), owner.all(&["ssl_certificate_key"]));
    let mut tls = Table::new(None);
    for (key, statements) in [("certificate", &certificates), ("key", &keys)] {
        let (first, further) = statements.split_first().filter(|(first, _)| !first.arg(0).contains('$'))?;
        tls.set(key, scope.path(first.arg(0)), [first.directive]);
        for statement in further {
            context.notes.different(statement.directive, "all clients get the first certificate");
        }
    }
    context
        .draft
        .step("Make the certificates and keys in cluster.toml readable for the user cygnet on each node.");
    let notes = &mut context.notes;
    if let Some(protocols) = scope.get("ssl_protocols") {
        let versions: Vec<_> = VERSIONS.iter().filter(|(name, _)| protocols.has(name)).collect();
        match versions[..] {
            [(_, "1.2")] => drop(tls.set("newest", "1.2", [protocols.directive])),
            [(_, "1.3")] => drop(tls.set("oldest", "1.3", [protocols.directive])),
            _ => notes.translated(protocols.directive),
        }
        if versions.len() < protocols.args.words_from(0).len() {
            notes.different(
                protocols.directive,
                "clients need TLS 1.2 or later (docs/tls.md, \"Old clients\")",
            );
        }
    }
    if let Some(ciphers) = scope.get("ssl_ciphers") {
        if ciphers.arg(0).starts_with("PROFILE=") {
            notes.different(
                ciphers.directive,
                "Cygnet's default ciphers apply instead of the system's policy",
            );
        } else {
            tls.set("ciphers", ciphers.arg(0), [ciphers.directive]);
        }
    }
    for command in scope.all(&["ssl_conf_command"]).iter().filter(|it| it.arg(0) == "Ciphersuites") {
        tls.set("ciphersuites", command.arg(1), [command.directive]);
    }
    match scope.get("ssl_prefer_server_ciphers") {
        Some(order) if !order.is_off() => notes.translated(order.directive),
        order => drop(tls.set("prefer_own_order", false, order.map(|order| order.directive))),
    }
    if let Some(verify) =
        scope.enabled("ssl_verify_client").filter(|verify| verify.arg(0) != "optional_no_ca")
    {
        let authorities = scope.get("ssl_client_certificate").or(scope.get("ssl_trusted_certificate"))?;
        tls.set("client_authorities", scope.path(authorities.arg(0)), [authorities.directive]);
        if verify.arg(0) != "optional" {
            tls.set("client_required", true, [verify.directive]);
        }
        notes.different(verify.directive, "a client without a valid certificate fails in the handshake");
    }
    Some(tls)
}

/// The table `tls` of a server. `module` is the prefix of the directives, and `name` the default server name.
pub(super) fn for_servers(scope: &Scope<'_>, module: &str, name: &str, context: &mut Context) -> Table {
    let get = |directive: &str| scope.enabled(&format!("{module}_ssl_{directive}"));
    let mut tls = Table::new(None);
    match get("name") {
        Some(given) if given.arg(0).contains('$') => {
            context.notes.different(given.directive, "the TLS server name is that of the server's address");
        }
        Some(given) => drop(tls.set("name", given.arg(0), [given.directive])),
        None if get("verify").or(get("server_name")).is_some() && !name.starts_with("unix:") => {
            tls.set("name", name.trim_matches(['[', ']']), get("server_name").map(|it| it.directive));
        }
        None => {}
    }
    match (get("verify"), get("trusted_certificate")) {
        (None, _) => drop(tls.set("insecure", true, None)),
        (Some(verify), None) => context.notes.translated(verify.directive),
        (Some(verify), Some(trusted)) => {
            tls.set("authorities", scope.path(trusted.arg(0)), [verify.directive, trusted.directive]);
        }
    }
    if let Some((certificate, key)) = get("certificate").zip(get("certificate_key")) {
        let (certificate_path, key_path) = (scope.path(certificate.arg(0)), scope.path(key.arg(0)));
        let mut both = certificate_path.clone();
        if key_path != certificate_path {
            both.push_str(".with-key");
            context.draft.step(format!("On each node, write {certificate_path} and {key_path} into {both}."));
        }
        tls.set("certificate", both, [certificate.directive, key.directive]);
    }
    tls
}
