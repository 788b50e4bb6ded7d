//! Detects the keys and values of a cluster file that older nodes do not know.

use std::collections::{HashMap, HashSet};

use cygnet_base::events::ConditionKind;
use cygnet_base::levels::{RELEASE_0_3_LEVEL, SITES_LEVEL};
use cygnet_base::vip::families;
use toml::de::{DeTable, DeValue};

use crate::keys::{HOST_VARIABLE, REFUSE, Words, acme_certificate};
use crate::load::cluster::parse_cluster;
use crate::model::{AclMatch, Algorithm, ClusterConfig, LIST_FILE, Piece, Primaries, Trigger, Variable};
use crate::parse::rule::has_hidden_rule;
use crate::reference::manual::tables;
use crate::text::bounded;
use crate::values::host_patterns::HostPattern;
use crate::values::template::template;
use crate::values::{host_name, inline_acl, server_url};

/// The tables of the top level that have a feature level, which their keys share.
const NEW_TABLES: [(&str, u32); 3] = [("site", SITES_LEVEL), ("acme", SITES_LEVEL), ("page", SITES_LEVEL)];

/// The key of a cluster file that needs the highest feature level, with that level. It counts even if it only restates a default.
#[must_use]
pub fn newest_key(text: &str) -> Option<(u32, String)> {
    let (document, tables) = (bounded::parse(text)?, tables());
    let entries = tables.iter().flat_map(|table| &table.entries).filter(|entry| entry.since > 0);
    // Only the innermost table counts, so that a key is also found in `[defaults]` and in a site.
    let levels: HashMap<(&str, &str), u32> = entries
        .filter_map(|entry| {
            let (table, key) = entry.path.rsplit_once('.')?;
            Some(((table.rsplit('.').next()?, key), entry.since))
        })
        .chain(NEW_TABLES.map(|(name, level)| (("", name), level)))
        .chain([(("defaults", "http"), RELEASE_0_3_LEVEL)])
        .collect();
    let mut newest = None;
    visit("", &document, &mut |table, key, _| {
        let table = match table {
            "emergency" | "abuse" | "servers" => "server",
            "unless" => "rule",
            "site" if !levels.contains_key(&(table, key)) => "service",
            other => other,
        };
        let name = || if table == "defaults" { format!("defaults.{key}") } else { key.to_owned() };
        let found = levels.get(&(table, key)).map(|level| (*level, name()));
        newest = newest.take().max(found);
    });
    newest
}

/// Whether a cluster file has a value that came with sites, in a key that is older.
#[must_use]
pub fn needs_sites(text: &str) -> bool {
    has_key(text, is_new_value) || parse_cluster(text, "").is_ok_and(|cluster| has_new_combination(&cluster))
}

/// Whether a cluster file is larger than released versions accept: 256 KiB, and 256 services and sites.
#[must_use]
pub fn needs_large_limits(text: &str) -> bool {
    let count = |document: &DeTable<'_>, key: &str| {
        document.get(key).and_then(|all| all.get_ref().as_array()).map_or(0, |all| all.len())
    };
    text.len() > 256 * 1024
        || bounded::parse(text).is_some_and(|it| count(&it, "service") + count(&it, "site") > 256)
}

/// Whether a `[[vip]]` omits `protocol` or `mode`, which older nodes require.
#[must_use]
pub fn needs_vip_defaults(text: &str) -> bool {
    let Some(document) = bounded::parse(text) else { return false };
    let vips = document.get("vip").and_then(|vips| vips.get_ref().as_array());
    let mut vips = vips.into_iter().flat_map(|all| all.iter()).filter_map(|vip| vip.get_ref().as_table());
    vips.any(|vip| !vip.contains_key("protocol") || !vip.contains_key("mode"))
}

/// Whether an access list has `permit all` or `deny all`.
#[must_use]
pub fn needs_acl_all(text: &str) -> bool {
    parse_cluster(text, "").is_ok_and(|cluster| {
        inline_acl::declared(&cluster)
            .iter()
            .flat_map(|acl| &acl.entries)
            .any(|entry| entry.who == AclMatch::All)
    })
}

/// Whether a server is written as a URL, or networks stand in place of an access list.
#[must_use]
pub fn needs_url_or_inline_acl(text: &str) -> bool {
    let Some(document) = bounded::parse(text) else { return false };
    let declared = document.get("acl").and_then(|all| all.get_ref().as_array()).into_iter().flatten();
    let declared: Vec<&str> =
        declared.filter_map(|acl| acl.get_ref().get("name")?.get_ref().as_str()).collect();
    let mut is_new = false;
    visit("", &document, &mut |table, key, value| match (table, key) {
        ("service" | "site", "servers") | ("server" | "emergency" | "abuse", "address") => {
            is_new |= with_elements(value).any(server_url::is_url);
        }
        ("service" | "site" | "page", "clients" | "accept_proxy") | ("server", "acl") | ("dsr", "tarpit") => {
            is_new |= inline_acl::reference(value).is_ok_and(|name| !declared.contains(&name.as_str()));
        }
        _ => {}
    });
    is_new
}

/// Whether a hook's `events` name a condition that older nodes do not announce.
#[must_use]
pub fn needs_newer_triggers(text: &str) -> bool {
    let newer = [
        ConditionKind::AddressConflict,
        ConditionKind::RequestsFail,
        ConditionKind::ConnectionLimit,
        ConditionKind::NodeFault,
        ConditionKind::NodeImpaired,
        ConditionKind::CannotHold,
        ConditionKind::ClientsStalled,
        ConditionKind::RouteLost,
        ConditionKind::FirewallBlocks,
        ConditionKind::ConnectionsUnsynced,
        ConditionKind::DeposedPrimary,
        ConditionKind::LogStopped,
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

/// Whether a service has `primaries = "one-of-many"`, a new value of an older key.
#[must_use]
pub fn needs_one_of_many(text: &str) -> bool {
    parse_cluster(text, "")
        .is_ok_and(|cluster| cluster.services.iter().any(|service| service.primaries == Primaries::OneOfMany))
}

/// Whether a rule for maintenance hides a later rule, which older nodes refuse.
#[must_use]
pub fn needs_maintenance_rule(text: &str) -> bool {
    parse_cluster(text, "").is_ok_and(|cluster| cluster.services.iter().any(|it| has_hidden_rule(&it.rules)))
}

/// Whether `keepalive` has a time, or `sentinels` a host name: new values of older keys.
#[must_use]
pub fn needs_keepalive_time_or_named_sentinel(text: &str) -> bool {
    let Some(document) = bounded::parse(text) else { return false };
    let mut is_new = false;
    visit("", &document, &mut |_, key, value| match (key, value) {
        ("keepalive", DeValue::String(_)) => is_new = true,
        ("sentinels", DeValue::Array(all)) => {
            is_new |= all.iter().any(|one| one.get_ref().as_str().and_then(host_name).is_some());
        }
        _ => {}
    });
    is_new
}

/// Whether a name is a pattern other than `*.`, a site refuses TLS, or a server's TLS name is `{host}`.
#[must_use]
pub fn needs_host_patterns(text: &str) -> bool {
    let is_new = |name: &str| !name.starts_with(LIST_FILE) && !HostPattern::of(name).fits_certificate();
    has_key(text, |table, key, value| match (table, key) {
        ("site" | "route", "names") | ("rule" | "unless", "host") => {
            with_elements(value).filter_map(DeValue::as_str).any(is_new)
        }
        ("site", "tls") => value.as_str() == Some(REFUSE),
        ("tls", "name") => value.as_str() == Some(HOST_VARIABLE),
        _ => false,
    })
}

/// Whether a site has `tls = true`.
#[must_use]
pub fn needs_tls_true(text: &str) -> bool {
    has_key(text, |table, key, value| (table, key) == ("site", "tls") && value.as_bool() == Some(true))
}

/// Whether an edit does more than set or remove one header. Older nodes would take a pattern for a name, and remove nothing.
#[must_use]
pub fn needs_header_edits(text: &str) -> bool {
    has_key(text, |table, name, value| match (table, value) {
        (_, DeValue::String(_)) => false,
        ("request_headers" | "response_headers", _) => value.as_bool() != Some(false) || name.contains('*'),
        _ => false,
    })
}

/// Whether a value has a capture or a variable that older nodes lack, or `rewrite` replaces more than a prefix.
#[must_use]
pub fn needs_captures_or_variables(text: &str) -> bool {
    let is_new = |piece: &Piece| {
        matches!(
            piece,
            Piece::Capture(_) | Piece::Named(..) | Piece::Variable(Variable::Url | Variable::RequestId)
        )
    };
    let rewrites_whole_path = |rule: &DeTable<'_>| {
        rule.contains_key("rewrite") && !rule.contains_key("path") && !rule.contains_key("path_is")
    };
    has_key(text, |table, key, value| match (table, key) {
        ("request_headers" | "response_headers", _) | ("rule", "redirect") => {
            template(value).is_ok_and(|template| template.0.iter().any(is_new))
        }
        ("rule", "rewrite") | ("http", "hash_header") => {
            value.as_str().is_some_and(|text| text.contains(['{', '?']))
        }
        ("site" | "service", "rule") => {
            with_elements(value).filter_map(DeValue::as_table).any(rewrites_whole_path)
        }
        _ => false,
    })
}

/// Whether a value has a variable with `:encoded`.
#[must_use]
pub fn needs_encoded_variables(text: &str) -> bool {
    has_key(text, |_, _, value| {
        let templates = with_elements(value).filter_map(|value| template(value).ok());
        templates.flat_map(|template| template.0).any(|piece| matches!(piece, Piece::Encoded(_)))
    })
}

/// Whether `listen` has a range of ports, or a server the port `*`.
#[must_use]
pub fn needs_port_ranges(text: &str) -> bool {
    has_key(text, |table, key, value| {
        let addresses = with_elements(value).filter_map(DeValue::as_str);
        let mut ports = addresses.filter_map(|address| Some(address.rsplit_once(':')?.1));
        match (table, key) {
            ("service" | "site", "listen" | "redirect_listen") => {
                ports.any(|port| port.contains('-') && !port.contains('/'))
            }
            ("service", "servers") | ("server" | "emergency" | "abuse", "address") => {
                ports.any(|port| matches!(port, "*" | "*/"))
            }
            _ => false,
        }
    })
}

/// Whether any key `fits`, which has the arguments of [`visit`].
fn has_key(text: &str, fits: impl Fn(&str, &str, &DeValue<'_>) -> bool) -> bool {
    let Some(document) = bounded::parse(text) else { return false };
    let mut is_found = false;
    visit("", &document, &mut |table, key, value| is_found |= fits(table, key, value));
    is_found
}

/// The elements of a list, and the value itself.
fn with_elements<'v, 'd>(value: &'v DeValue<'d>) -> impl Iterator<Item = &'v DeValue<'d>> {
    value.as_array().into_iter().flatten().map(toml::Spanned::get_ref).chain([value])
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

/// Passes each key of the table called `name`, and of those below it, to `each`: with its table's name and its value.
fn visit(name: &str, table: &DeTable<'_>, each: &mut impl FnMut(&str, &str, &DeValue<'_>)) {
    for (key, value) in table {
        let (key, value) = (key.get_ref().as_ref(), value.get_ref());
        each(name, key, value);
        for inner in with_elements(value).filter_map(DeValue::as_table) {
            visit(key, inner, each);
        }
    }
}

fn is_new_value(table: &str, key: &str, value: &DeValue<'_>) -> bool {
    match (table, key, value) {
        ("vip", "address", given) => has_prefix(given),
        ("vip", "addresses", DeValue::Array(all)) => all.iter().any(|given| has_prefix(given.get_ref())),
        ("tls", "certificate", DeValue::String(given)) => acme_certificate(given).is_some(),
        (_, "algorithm", DeValue::String(given)) => {
            Algorithm::WORDS.iter().any(|(word, it)| word == given && matches!(it, Algorithm::RequestHash(_)))
        }
        _ => false,
    }
}

fn has_prefix(address: &DeValue<'_>) -> bool {
    address.as_str().is_some_and(|text| text.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_keys_for_databases_are_detected() {
        let sentinels =
            newest_key("[[service]]\ncheck = { type = 'redis', sentinels = ['10.1.0.11:26379'] }");
        assert_eq!(sentinels.map(|(_, key)| key).as_deref(), Some("sentinels"));
        for (line, is_new) in [
            ("keepalive = true", false),
            ("keepalive = '1m'", true),
            ("check.sentinels = ['[fd00::1]:26379']", false),
            ("check.sentinels = ['r1.test:26379']", true),
        ] {
            assert_eq!(needs_keepalive_time_or_named_sentinel(&format!("[[service]]\n{line}")), is_new);
        }
        assert!(needs_one_of_many(include_str!("../../../../examples/mariadb-galera/cluster.toml")));
        assert!(!needs_one_of_many(include_str!("../../../../examples/postgresql/cluster.toml")));
    }

    #[test]
    fn every_new_key_is_detected_and_no_old_one() {
        let old = include_str!("../../../../examples/pair/cluster.toml");
        assert_eq!((newest_key(old), needs_sites(old)), (None, false));
        for (text, key) in [
            ("[[site]]", "site"),
            ("[[acme]]", "acme"),
            ("[page]", "page"),
            ("[[vip]]\nroutes = []", "routes"),
            ("[[vip]]\nspread = false", "spread"),
            ("[[service]]\nservers = []", "servers"),
            ("[[service]]\nrule = []", "rule"),
            ("[[service]]\nhttp.balance = 'connection'", "balance"),
            ("[[service]]\nemergency.http2 = false", "http2"),
        ] {
            assert_eq!(newest_key(text), Some((SITES_LEVEL, key.to_owned())), "{text}");
        }
        for text in [
            "[[vip]]\naddress = '192.0.2.100/24'",
            "[[service]]\ntls.certificate = 'acme:a.test'",
            "[defaults.service]\nalgorithm = 'uri-hash'",
        ] {
            assert!(needs_sites(text), "{text}");
        }
    }

    #[test]
    fn the_new_values_of_sites_are_detected_and_no_old_one() {
        let is_new = |line: &str| {
            let text = format!("[[site]]\n{line}");
            needs_host_patterns(&text)
                || needs_header_edits(&text)
                || needs_captures_or_variables(&text)
                || newest_key(&text).is_some_and(|(level, _)| level == RELEASE_0_3_LEVEL)
        };
        for (line, old, new) in [
            ("names = @", "['*.a.test']", &["'*'", "['a.test', '**.a.test']", "['mail.*']"][..]),
            ("[[service]]\nroute = [{ names = [@] }]", "'*.a.test'", &["'mail.*'"]),
            ("rule = [{ unless.@ }]", "host = 'file:/a.*'", &["host = 'a.*'", "query.a = true"]),
            ("tls = @", "false", &["'refuse'"]),
            ("emergency.tls.name = @", "'a.test'", &["'{host}'"]),
            ("http.request_headers.@", "A = false", &["A = true", "'*_*' = false", "A.set = 'b'"]),
            ("http.response_headers.A = @", "'{host}{{1}}'", &["[{ add = 'b' }]", "'{request_id}'"]),
            ("http.hash_header = @", "'A'", &["'{header.A}'", "'{host}'"]),
            ("rule = [{ redirect = @ }]", "'/a{rest}'", &["'/{1}'", "'/?{url}'", "'/{cookie.a}'"]),
            ("rule = [{ path = '/a', rewrite = @ }]", "'/b'", &["'/{1}'", "'/b?c'"]),
            ("rule = [{ @ = '/a', rewrite = '/b' }]", "path_is", &["path_regex"]),
            ("rule = [{ @ }]", "service = 'a'", &["servers = []", "files = '/a'", "auth = false"]),
            ("[defaults.@]", "service", &["http"]),
        ] {
            assert!(!is_new(&line.replace('@', old)), "{line} {old}");
            for value in new {
                assert!(is_new(&line.replace('@', value)), "{line} {value}");
            }
        }
    }

    #[test]
    fn a_key_that_was_released_without_a_gate_needs_no_level() {
        // A gate would refuse, while any member is down, a change that the last release accepted.
        let text = "[[service]]\nprimaries = 'one'\nconnect_retry = '1s'\nserver = [{ backup = true }]\n\
                    check = { database = 'a', ehlo = 'a' }\n[dns]\nfamily = 'ipv4'\nmax_ttl = '9s'\n[[hook]]\nlocal = true";
        assert_eq!(newest_key(text), None);
        assert_eq!(newest_key(&format!("{text}\n[page]")), Some((SITES_LEVEL, "page".to_owned())));
    }

    #[test]
    fn a_key_that_a_release_lacks_has_a_higher_level_than_that_release() {
        let releases = [
            (14, include_str!("../../../../ha/fixtures/released/9434252/keys.txt")),
            (16, include_str!("../../../../ha/fixtures/released/754d506/keys.txt")),
            (17, include_str!("../../../../ha/fixtures/released/816c27a/keys.txt")),
            (18, include_str!("../../../../ha/fixtures/released/251f8fd/keys.txt")),
        ];
        // The node file is not shared.
        for entry in tables().iter().skip_while(|table| table.path != "vip").flat_map(|table| &table.entries)
        {
            for (level, keys) in releases {
                let is_released = keys.lines().any(|line| line == entry.path);
                assert_eq!(entry.since > level, !is_released, "`since` of {}", entry.path);
            }
        }
    }
}
