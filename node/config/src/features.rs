//! Detects the keys of a cluster file that older nodes do not know.

use std::collections::HashSet;

use cygnet_ha::events::ConditionKind;
use cygnet_ha::vip::families;
use toml::de::{DeTable, DeValue};

use super::keys::{Words, acme_certificate};
use super::model::{Algorithm, CheckKind, ClusterConfig, Primaries, Trigger};
use super::parse_cluster;

/// The keys that `[service.http]` had before sites.
const OLDER_HTTP_KEYS: [&str; 4] = ["forwarded", "hsts", "lenient", "redirect"];

/// Whether a cluster file has sites or ACME, or any key or value that came with them, even if it only restates a default.
#[must_use]
pub fn needs_sites(text: &str) -> bool {
    DeTable::parse(text).is_ok_and(|document| has_new_key("", document.get_ref()))
        || parse_cluster(text, "").is_ok_and(|cluster| has_new_combination(&cluster))
}

/// Whether a `[[vip]]` omits `protocol` or `mode`, which older nodes require.
#[must_use]
pub fn needs_vip_defaults(text: &str) -> bool {
    let Ok(document) = DeTable::parse(text) else { return false };
    let vips = document.get_ref().get("vip").and_then(|vips| vips.get_ref().as_array());
    let mut vips = vips.into_iter().flat_map(|all| all.iter()).filter_map(|vip| vip.get_ref().as_table());
    vips.any(|vip| !vip.contains_key("protocol") || !vip.contains_key("mode"))
}

/// Whether a hook's `events` name a condition that older nodes do not announce.
#[must_use]
pub fn needs_newer_triggers(text: &str) -> bool {
    let newer = [
        ConditionKind::CannotHold,
        ConditionKind::FirewallBlocks,
        ConditionKind::ConnectionsUnsynced,
        ConditionKind::DeposedPrimary,
    ];
    let is_newer = |trigger: &Trigger| matches!(trigger, Trigger::Condition(kind) if newer.contains(kind));
    parse_cluster(text, "")
        .is_ok_and(|cluster| cluster.hooks.iter().flat_map(|hook| &hook.events).any(is_newer))
}

/// Whether the cluster issues a certificate itself. Older nodes would order it from a public authority, or refuse the file.
#[must_use]
pub fn needs_local_certificates(text: &str) -> bool {
    parse_cluster(text, "")
        .is_ok_and(|cluster| cluster.tls_listeners().any(|(_, tls)| !tls.local_names.is_empty()))
}

/// Whether a cluster file has `sentinels`, or `primaries = "one-of-many"`.
#[must_use]
pub fn needs_database_keys(text: &str) -> bool {
    let Ok(cluster) = parse_cluster(text, "") else { return false };
    let local = cluster.vips.iter().filter_map(|vip| Some(&vip.check.as_ref()?.check));
    let mut checks = cluster.services.iter().filter_map(|service| service.check.as_ref()).chain(local);
    checks.any(|check| matches!(&check.kind, CheckKind::Protocol(check) if !check.sentinels.is_empty()))
        || cluster.services.iter().any(|service| service.primaries == Primaries::OneOfMany)
}

/// Whether there are values that older nodes know, but refuse together.
fn has_new_combination(cluster: &ClusterConfig) -> bool {
    let mut ids = HashSet::new();
    let mut claims = cluster
        .vips
        .iter()
        .flat_map(|vip| families(&vip.addresses).map(|family| (vip.protocol, vip.id, family)));
    let local = cluster.vips.iter().filter_map(|vip| Some(&vip.check.as_ref()?.check));
    let mut checks = cluster.services.iter().filter_map(|service| service.check.as_ref()).chain(local);
    !claims.all(|claim| ids.insert(claim)) || checks.any(|check| check.timeout > check.interval)
}

/// Searches the table called `name`, and those below it.
fn has_new_key(name: &str, table: &DeTable<'_>) -> bool {
    table.iter().any(|(key, value)| match (name, key.get_ref().as_ref(), value.get_ref()) {
        ("", "site" | "acme" | "page", _) | ("service", "rule" | "servers", _) | (_, "http2", _) => true,
        ("vip", "unadvertised" | "routes" | "announce_interval", _) | ("tls", "ciphersuites", _) => true,
        ("vip", "address", given) => has_prefix(given),
        ("vip", "addresses", DeValue::Array(all)) => all.iter().any(|given| has_prefix(given.get_ref())),
        ("tls", "certificate", DeValue::String(given)) => acme_certificate(given).is_some(),
        ("http", key, _) => !OLDER_HTTP_KEYS.contains(&key),
        (_, "algorithm", DeValue::String(given)) => {
            Algorithm::WORDS.iter().any(|(word, it)| word == given && matches!(it, Algorithm::RequestHash(_)))
        }
        (_, key, DeValue::Table(inner)) => has_new_key(key, inner),
        (_, key, DeValue::Array(all)) => {
            all.iter().filter_map(|one| one.get_ref().as_table()).any(|inner| has_new_key(key, inner))
        }
        _ => false,
    })
}

fn has_prefix(address: &DeValue<'_>) -> bool {
    address.as_str().is_some_and(|text| text.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_keys_for_databases_are_detected() {
        assert!(needs_database_keys(include_str!("../../../examples/redis/cluster.toml")));
        assert!(needs_database_keys(include_str!("../../../examples/mariadb-galera/cluster.toml")));
        assert!(!needs_database_keys(include_str!("../../../examples/postgresql/cluster.toml")));
    }

    #[test]
    fn every_new_key_is_detected_and_no_old_one() {
        assert!(!needs_sites(include_str!("../../../examples/pair/cluster.toml")));
        for text in [
            "[[site]]",
            "[[acme]]",
            "[page]",
            "[[vip]]\naddress = '192.0.2.100/24'",
            "[[vip]]\nroutes = []",
            "[[service]]\ntls.certificate = 'acme:a.test'",
            "[[service]]\nservers = []",
            "[[service]]\nrule = []",
            "[[service]]\nhttp.balance = 'connection'",
            "[[service]]\nemergency.http2 = false",
            "[defaults.service]\nalgorithm = 'uri-hash'",
        ] {
            assert!(needs_sites(text), "{text}");
        }
    }
}
