//! What all translators share: no word is dropped silently, and nothing that is lost lets a request in.

use cygnet_config::model::ClusterConfig;

use super::import_texts;
use crate::{Outcome, Severity};

fn import(name: &str, text: &str) -> (Outcome, ClusterConfig) {
    let outcome = import_texts(&[(name, text)]).unwrap();
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster)
}

fn messages(outcome: &Outcome, severity: Severity) -> Vec<&str> {
    outcome.notes.iter().filter(|note| note.severity == severity).map(|note| note.message.as_str()).collect()
}

#[test]
fn a_word_that_no_translator_reads_is_lost() {
    for (name, text) in [
        ("haproxy.cfg", "listen a\n bind :80\n balance source novel\n server a 10.0.0.1:80\n"),
        (
            "nginx.conf",
            "stream { upstream a { server 10.0.0.1:80 novel=1; } server { listen 80; proxy_pass a; } }",
        ),
        ("keepalived.conf", &super::keepalived::instance("track_interface {\neth1 novel\n}")),
    ] {
        let (outcome, _) = import(name, text);
        assert_eq!(
            messages(&outcome, Severity::Lost),
            ["`novel` has no translation, and is left out"],
            "{name}"
        );
    }
}

#[test]
fn a_lost_gate_that_no_rule_replaces_closes_its_service() {
    for line in [
        "bind :443 ssl crt /a.pem verify required ca-file /ca.pem crl-file /revoked.pem",
        "bind :80 interface eth1",
        "bind :80\n filter lua.firewall",
    ] {
        let (outcome, cluster) =
            import("haproxy.cfg", &format!("listen a\n {line}\n server a 10.0.0.1:80\n"));
        assert_eq!(cluster.services[0].clients.as_deref(), Some("nobody"), "{line}");
        assert!(messages(&outcome, Severity::Broken)[0].starts_with("ACCESS RULE LOST"), "{line}");
    }
}

#[test]
fn a_wildcard_address_gets_no_clients_of_a_service_that_is_left_out() {
    let (_, cluster) = import(
        "haproxy.cfg",
        "listen all\n bind :80\n server a 10.0.0.1:80\nlisten staff\n bind 192.0.2.1:80\n \
         tcp-request connection reject unless { src 10.0.0.0/8 }\n server a 10.0.0.1:80\n",
    );
    assert_eq!((cluster.services.len(), cluster.services[0].clients.as_deref()), (1, Some("nobody")));
}

#[test]
fn a_wildcard_site_gets_no_requests_of_a_site_that_is_left_out() {
    let server = |name: &str, certificate: &str| {
        format!(
            "server {{ listen 443 ssl; server_name {name}; ssl_certificate {certificate}; ssl_certificate_key /a.key; \
             location / {{ proxy_pass http://10.0.0.1; }} }}\n"
        )
    };
    let servers = [server("staff.example.org", "$file"), server("*.example.org", "/a.pem")].concat();
    let (_, cluster) = import("nginx.conf", &format!("http {{ {servers} }}"));
    let rule = &cluster.services[0].rules[0];
    assert_eq!((rule.when.host.len(), rule.respond), (1, Some(403)), "{rule:?}");
}

#[test]
fn a_rate_limit_does_not_lead_other_spellings_past_a_password() {
    let (outcome, _) = import(
        "nginx.conf",
        "http { limit_req_zone $remote_addr zone=a:1m rate=9r/s; server { auth_basic a; auth_basic_user_file /users;
         location /hook/ { auth_basic off; limit_req zone=a; proxy_pass http://10.0.0.1; }
         location / { proxy_pass http://10.0.0.1; } } }",
    );
    assert!(outcome.text("cluster.toml").unwrap().contains(r#"path_regex = "(?-i)^/hook/""#));
}

#[test]
fn requests_that_nginx_reads_otherwise_are_refused_or_reported() {
    // The file is recognized although no block begins a line.
    let (outcome, cluster) = import(
        "one-line.conf",
        r#"pid /run/a.pid; events {} http { server { listen 80; server_name a.example.org;
           location ~ x$ { deny all; }
           location / { if ($http_x_key != a) { return 401; } proxy_pass http://10.0.0.1; } } server {
           listen 80; server_name ""; return 403; } server { listen 127.0.0.2:80; deny all; } }"#,
    );
    let statuses: Vec<_> = cluster.services[0].rules.iter().filter_map(|rule| rule.respond).collect();
    assert_eq!(statuses[..3], [405, 400, 421]);
    assert_eq!(messages(&outcome, Severity::Open).len(), 2, "{:?}", outcome.notes);
}
