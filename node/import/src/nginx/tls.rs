//! Translates the TLS settings towards clients and towards servers.

use std::path::Path;

use openssl::x509::X509;

use super::scope::Scope;
use super::tree::Statement;
use crate::context::Context;
use crate::draft::Table;
use crate::report::{Directive, Notes};

const VERSIONS: [(&str, &str); 2] = [("TLSv1.2", "1.2"), ("TLSv1.3", "1.3")];
/// The names in `ssl_conf_command` that select ciphers and groups, with their keys.
const CIPHER_COMMANDS: [(&str, &str); 4] = [
    ("Curves", "groups"),
    ("Groups", "groups"),
    ("CipherString", "ciphers"),
    ("Ciphersuites", "ciphersuites"),
];
const OLD_CLIENTS: &str = "clients need TLS 1.2 or later (docs/reference/tls.md, \"Old clients\")";

/// nginx's default for `ssl_verify_depth`: the number of intermediate CAs in a client's chain.
const DEFAULT_DEPTH: u32 = 1;
/// A limit of this depth refuses no usual chain.
const UNLIMITED_DEPTH: u32 = 5;

/// The table `tls` of a service; `None` if no certificate is named. The port's `default` server begins each handshake, and
/// `fallback` has the certificate for servers without one.
pub(super) fn for_clients(
    scope: &Scope<'_>,
    (default, fallback): (&Scope<'_>, &Scope<'_>),
    context: &mut Context,
) -> Option<Table> {
    let owner = if scope.get("ssl_certificate").is_some() { scope } else { fallback };
    let (certificates, keys) = (owner.all(&["ssl_certificate"]), owner.all(&["ssl_certificate_key"]));
    let mut tls = Table::new(None);
    for (key, statements) in [("certificate", &certificates), ("key", &keys)] {
        let (first, further) = statements.split_first().filter(|(first, _)| !first.arg(0).contains('$'))?;
        tls.set(key, scope.path(first.arg(0)), [first.directive]);
        for statement in further {
            context.notes.different(statement.directive, "all clients get the first certificate");
        }
    }
    context.draft.step(
        "Make the certificates and keys that the result names readable for the user cygnet on each node.",
    );
    let notes = &mut context.notes;
    add_versions(scope, &mut tls, notes);
    // nginx 1.22 negotiates the version before it selects the server.
    add_versions(default, &mut tls, notes);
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
    match scope.get("ssl_ecdh_curve") {
        Some(curves) if curves.arg(0) == "auto" => notes.translated(curves.directive),
        Some(curves) => drop(tls.set("groups", curves.arg(0), [curves.directive])),
        None => {}
    }
    for command in scope.all(&["ssl_conf_command"]) {
        let mut keys = CIPHER_COMMANDS.iter();
        if let Some((_, key)) = keys.find(|(name, _)| name.eq_ignore_ascii_case(command.arg(0))) {
            tls.set(key, command.arg(1), [command.directive]);
            notes.translated(command.directive);
        } else if command.arg(0).eq_ignore_ascii_case("Options")
            && command.arg(1).split(',').all(|option| matches!(option, "PrioritizeChaCha" | "KTLS"))
        {
            notes.minor(command.directive, "the same ciphers are offered, without this tuning");
        }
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
        if let Some(lists) = scope.get("ssl_crl") {
            tls.set("client_revocations", scope.path(lists.arg(0)), [lists.directive]);
        }
        tls.set("client_required", verify.arg(0) != "optional", [verify.directive]);
        notes.different(verify.directive, "a client without a valid certificate fails in the handshake");
        judge_depth(scope, verify, authorities, context);
    }
    Some(tls)
}

/// Narrows the versions of `tls` to those of a server. Of two that exclude each other, the later one counts.
fn add_versions(scope: &Scope<'_>, tls: &mut Table, notes: &mut Notes) {
    let mut only = |version: &str, source: Directive| {
        let (key, other) = if version == "1.3" { ("oldest", "newest") } else { ("newest", "oldest") };
        tls.remove(other);
        tls.set(key, version, [source]);
    };
    if let Some(protocols) = scope.get("ssl_protocols") {
        let versions: Vec<_> = VERSIONS.iter().filter(|(name, _)| protocols.has(name)).collect();
        notes.translated(protocols.directive);
        if let [(_, version)] = versions[..] {
            only(version, protocols.directive);
        }
        if versions.len() < protocols.args.words_from(0).len() {
            notes.different(protocols.directive, OLD_CLIENTS);
        }
    }
    for command in scope.all(&["ssl_conf_command"]) {
        if command.arg(0).eq_ignore_ascii_case("MinProtocol") {
            match command.arg(1) {
                "TLSv1.3" => only("1.3", command.directive),
                "TLSv1.2" => {}
                _ => notes.different(command.directive, OLD_CLIENTS),
            }
            notes.translated(command.directive);
        }
    }
}

/// Whether an `ssl_conf_command` has no translation, and may refuse clients otherwise than by their ciphers.
pub(super) fn is_lost_restriction(command: &Statement) -> bool {
    const HARMLESS: [&str; 7] =
        ["Ciphersuites", "CipherString", "Curves", "Groups", "MinProtocol", "Options", "SignatureAlgorithms"];
    !HARMLESS.iter().any(|name| name.eq_ignore_ascii_case(command.arg(0)))
}

/// Reports the limit on the chains of clients, unless the CAs have it themselves.
fn judge_depth(scope: &Scope<'_>, verify: &Statement, authorities: &Statement, context: &mut Context) {
    let given = scope.get("ssl_verify_depth");
    let depth = given.and_then(|it| it.arg(0).parse().ok()).unwrap_or(DEFAULT_DEPTH);
    let path = context.files.resolve(scope.path(authorities.arg(0)), Path::new(""));
    let blocks = context.files.read_uncounted(&path).map(|file| cygnet_traffic::tls::pem::blocks(&file));
    let certificates = blocks.ok().and_then(|blocks| X509::stack_from_pem(blocks.as_bytes()).ok());
    let is_limited = |certificate: &X509| certificate.pathlen().is_some_and(|length| length <= depth);
    let source = given.unwrap_or(verify).directive;
    if certificates.is_some_and(|all| all.iter().all(is_limited)) {
        context.notes.translated(source);
    } else if depth >= UNLIMITED_DEPTH {
        context.notes.minor(source, "Cygnet accepts certificate chains of any depth");
    } else if given.is_none() {
        context.notes.different(source, "Cygnet accepts a client's chain with any number of intermediate CAs, and nginx by default with one");
    } else {
        let consequence = format!(
            "Cygnet accepts a client's chain with any number of intermediate CAs, and nginx with {depth}; \
             a CA's `pathlen` sets that limit"
        );
        context.notes.open(source, consequence);
    }
}

/// The table `tls` of a server. `module` is the prefix of the directives, and `name` the default server name.
pub(super) fn for_servers(scope: &Scope<'_>, module: &str, name: &str, context: &mut Context) -> Table {
    let get = |directive: &str| scope.enabled(&format!("{module}_ssl_{directive}"));
    let mut tls = Table::new(None);
    match get("name") {
        Some(given)
            if ["$host", "$http_host", "$ssl_server_name"].contains(&given.arg(0))
                && get("server_name").or(get("verify")).is_some() =>
        {
            tls.set(
                "name_from_host",
                true,
                get("server_name").into_iter().chain([given]).map(|it| it.directive),
            );
        }
        Some(given) if given.arg(0).contains('$') => {
            context.notes.lost(given.directive, "the TLS server name is that of the server's address");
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
            if let Some(lists) = get("crl") {
                tls.set("revocations", scope.path(lists.arg(0)), [lists.directive]);
            }
        }
    }
    if let Some(protocols) = get("protocols").filter(|it| it.has("TLSv1.3") && !it.has("TLSv1.2")) {
        context.notes.open(protocols.directive, "Cygnet also accepts TLS 1.2 from a server");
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
