//! What a file gets that writes the least.

use std::time::Duration;

use super::printed;
use crate::model::{CheckKind, ClusterConfig, CountedFailures, Forwarded, Service};
use crate::{parse_cluster, to_toml};

const SITE: &str = "[[site]]\nnames = ['a.test']\nservers = ['10.1.0.11:80']\n";
const SERVICE: &str = "[[service]]\nname = 'a'\nlisten = ['192.0.2.1:80']\nservers = ['10.1.0.11:80']\n";

fn parsed(text: &str) -> ClusterConfig {
    parse_cluster(text, "c").unwrap_or_else(|problems| panic!("{text}\n{}", printed(&problems)))
}

/// The first service, which must survive being printed.
fn service(text: &str) -> Service {
    let mut cluster = parsed(text);
    assert_eq!(parsed(&to_toml(&cluster)), cluster, "{text}");
    cluster.services.remove(0)
}

#[test]
fn a_client_ca_requires_a_certificate() {
    for (keys, is_required) in [
        ("", false),
        (", client_authorities = '/ca'", true),
        (", client_authorities_directory = '/ca'", true),
        (", client_authorities = '/ca', client_required = false", false),
    ] {
        let tls = format!("tls = {{ certificate = '/c'{keys} }}");
        for owner in [SITE, SERVICE] {
            assert_eq!(service(&format!("{owner}{tls}")).tls.unwrap().client_required, is_required, "{tls}");
        }
        let page = parsed(&format!("[page]\nlisten = ['192.0.2.1:8404']\npublic = true\n{tls}")).page;
        assert_eq!(page.unwrap().tls.unwrap().client_required, is_required, "{tls}");
    }
}

#[test]
fn a_service_replaces_forwarding_headers_unless_only_rules_lead_to_it() {
    let api = "[[service]]\nname = 'api'\nservers = ['10.1.0.12:80']\nhttp.balance = 'request'\n";
    for (text, forwarded) in [
        (format!("{SERVICE}http = {{}}"), Forwarded::Replace),
        (format!("{SERVICE}http.balance = 'request'"), Forwarded::Replace),
        (format!("{SERVICE}http.forwarded = 'keep'"), Forwarded::Keep),
        (format!("{api}{SITE}rule = [{{ path = '/api', service = 'api' }}]"), Forwarded::Keep),
    ] {
        assert_eq!(service(&text).http.unwrap().forwarded, forwarded, "{text}");
    }
}

#[test]
fn only_broken_requests_take_a_server_out_unless_the_file_says_more() {
    use CountedFailures::{All, Broken};
    for (text, expected) in [
        (SITE.to_owned(), (3, Broken)),
        (format!("{SITE}fail_timeout = '1m'"), (3, Broken)),
        (format!("{SERVICE}http.balance = 'request'"), (3, Broken)),
        (format!("{SITE}max_fails = 3"), (3, All)),
        (format!("{SITE}max_fails = 0"), (0, All)),
        (format!("{SITE}fail_statuses = [503]"), (3, All)),
        (format!("{SITE}[defaults.service]\nmax_fails = 5"), (5, All)),
        (SERVICE.to_owned(), (0, All)),
    ] {
        let service = service(&text);
        assert_eq!((service.max_fails, service.counted_failures), expected, "{text}");
    }
    let of_rule =
        parsed(&format!("{SITE}rule = [{{ path = '/a', servers = ['10.1.0.12:80'] }}]")).services.remove(1);
    assert_eq!((of_rule.max_fails, of_rule.counted_failures), (3, Broken));
}

#[test]
fn the_check_of_a_site_has_the_host_that_its_servers_get() {
    for (names, keys, expected) in [
        ("'*.a.test', 'a.test', 'b.test'", "servers = ['10.1.0.11:80']", Some("a.test")),
        ("'a.test'", "rule = [{ servers = ['10.1.0.11:80'] }]", Some("a.test")),
        ("'2001:db8::1'", "servers = ['10.1.0.11:80']", Some("[2001:db8::1]")),
        ("'*'", "servers = ['10.1.0.11:80']", None),
        ("'a.test'", "servers = ['10.1.0.11:80']\nhttp.request_headers.Host = 'app'", None),
    ] {
        let text = format!("[[site]]\nnames = [{names}]\ntls = false\ncheck.type = 'http'\n{keys}");
        let check = parsed(&text).services.pop().unwrap().check.unwrap();
        let CheckKind::Http(http) = check.kind else { panic!("{check:?}") };
        assert_eq!(http.site_host.as_deref(), expected, "{text}");
    }
}

#[test]
fn vanished_peers_and_changed_names_are_noticed_soon() {
    for owner in [SITE, SERVICE] {
        assert_eq!(service(owner).keepalive_time, Some(Duration::from_secs(60)));
    }
    assert!(!service(&format!("{SERVICE}transport = 'udp'\nkeepalive = false")).keepalive);
    assert_eq!(parsed(SERVICE).dns.max_ttl, Duration::from_secs(5));
}
