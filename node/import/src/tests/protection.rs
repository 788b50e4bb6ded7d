//! What all translators share: no word is dropped silently, and nothing that is lost lets a request in.

use cygnet_config::model::{ClusterConfig, TlsVersion};

use super::import_texts;
use crate::{ImportResult, Severity};

fn import(name: &str, text: &str) -> (ImportResult, ClusterConfig) {
    let outcome = import_texts(&[(name, text)]).unwrap();
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster)
}

fn messages(outcome: &ImportResult, severity: Severity) -> Vec<&str> {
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
    for line in ["bind :80 interface eth1", "bind :80\n filter lua.firewall"] {
        let (outcome, cluster) =
            import("haproxy.cfg", &format!("listen a\n {line}\n server a 10.0.0.1:80\n"));
        assert_eq!(cluster.services[0].clients.as_deref(), Some("nobody"), "{line}");
        assert!(messages(&outcome, Severity::Broken)[0].starts_with("ACCESS RULE LOST"), "{line}");
    }
}

#[test]
fn revocation_lists_curves_and_the_host_as_server_name_are_translated() {
    let haproxy = "global\n ssl-default-bind-curves X25519\nlisten a\n mode http\n \
                   bind :443 ssl crt /a.pem verify required ca-file /ca.pem crl-file /clients.crl\n \
                   server a 10.0.0.1:443 ssl ca-file /ca.pem crl-file /servers.crl sni req.hdr(Host),lower\n";
    let nginx = "http { server { listen 443 ssl; ssl_certificate /a.pem; ssl_certificate_key /a.key; ssl_ecdh_curve X25519; \
                 ssl_verify_client on; ssl_verify_depth 9; ssl_client_certificate /ca.pem; ssl_crl /clients.crl; \
                 location / { proxy_pass https://10.0.0.1; proxy_set_header Host $host; proxy_ssl_server_name on; proxy_ssl_name $host; \
                 proxy_ssl_verify on; proxy_ssl_trusted_certificate /ca.pem; proxy_ssl_crl /servers.crl; } } }";
    for (name, text) in [("haproxy.cfg", haproxy), ("nginx.conf", nginx)] {
        let (outcome, cluster) = import(name, text);
        assert_eq!(messages(&outcome, Severity::Lost), [""; 0], "{name}");
        let service = &cluster.services[0];
        let (listen, connect) = (service.tls.clone().unwrap(), service.servers[0].tls.clone().unwrap());
        assert_eq!(
            (listen.client_revocations, listen.groups),
            (Some("/clients.crl".into()), Some("X25519".into()))
        );
        assert_eq!(
            (connect.revocations, connect.name_from_host, &service.clients),
            (Some("/servers.crl".into()), true, &None)
        );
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
    let (_, cluster) = import(
        "nginx.conf",
        "http { limit_req_zone $remote_addr zone=a:1m rate=9r/s; server { auth_basic a; auth_basic_user_file /users;
         location /hook/ { auth_basic off; limit_req zone=a; proxy_pass http://10.0.0.1; }
         location / { proxy_pass http://10.0.0.1; } } }",
    );
    // A rule with a limit of its own would ignore the case of its path.
    let site = &cluster.services[0];
    assert!(
        site.rules.iter().all(|rule| rule.request_rate.is_none()) && site.policies[0].request_rate.is_some()
    );
    assert!(site.rules.last().unwrap().basic_auth.is_some());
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
    assert_eq!(statuses[..2], [400, 421]);
    assert!(cluster.services[0].http.as_ref().unwrap().refuse_trace);
    assert_eq!(messages(&outcome, Severity::Open).len(), 2, "{:?}", outcome.notes);
}

#[test]
fn clients_without_tls_get_no_further_than_before() {
    let frontend = |rules: &str| {
        let backends =
            ["tls", "ssh", "shop"].map(|it| format!("backend {it}\n server a {it}.example.org:1\n"));
        import(
            "haproxy.cfg",
            &format!(
                "listen other\n bind :1\n server a 10.0.0.1:1\nfrontend a\n bind :443\n tcp-request inspect-delay 5s\n{rules}\n{}",
                backends.concat()
            ),
        )
    };
    let route = " use_backend shop if { req.ssl_sni -i shop.example.org }\n default_backend tls";
    for gate in [
        " tcp-request content reject unless { req.ssl_hello_type 1 }",
        " tcp-request content accept if { req.ssl_hello_type 1 }\n tcp-request content reject",
    ] {
        let (outcome, cluster) = frontend(&format!("{gate}\n{route}"));
        assert_eq!((cluster.services[1].servers.len(), cluster.services[1].routes.len()), (0, 2), "{gate}");
        assert!(cluster.services[1].routes[1].names.is_empty(), "{gate}");
        assert!(messages(&outcome, Severity::Broken).is_empty(), "{gate}");
    }
    let (outcome, cluster) = frontend(
        " tcp-request content accept if { req.len gt 0 }\n use_backend tls if { req.ssl_hello_type 1 }\n default_backend ssh",
    );
    assert!(messages(&outcome, Severity::Broken).is_empty());
    assert_eq!(cluster.services[1].routes[0].service, "tls");
    let (outcome, cluster) =
        frontend(&format!(" tcp-request content accept if {{ req.ssl_hello_type 1 }}\n{route}"));
    assert!(messages(&outcome, Severity::Broken).is_empty() && cluster.services[1].servers.len() == 1);
}

fn tls_server(name: &str, lines: &str) -> String {
    format!(
        "server {{ listen 443 ssl; server_name {name}; ssl_certificate /{name}.pem; ssl_certificate_key /a.key; {lines}
         location / {{ proxy_pass https://10.0.0.1; }} }}\n"
    )
}

#[test]
fn the_tls_versions_of_the_default_server_hold_for_its_port() {
    for line in ["ssl_protocols TLSv1.3;", "ssl_conf_command MinProtocol TLSv1.3;"] {
        let servers = tls_server("a.example.org", line) + &tls_server("b.example.org", "");
        let (_, cluster) = import("nginx.conf", &format!("http {{ {servers} }}"));
        let oldest: Vec<_> = cluster.services.iter().filter_map(|it| Some(it.tls.as_ref()?.oldest)).collect();
        assert_eq!(oldest, [TlsVersion::Tls13; 2], "{line}");
    }
}

#[test]
fn a_restriction_of_tls_is_never_lost_silently() {
    for (line, severity) in [
        ("ssl_verify_client on; ssl_verify_depth 1; ssl_client_certificate /ca.pem;", Severity::Open),
        ("proxy_ssl_protocols TLSv1.3;", Severity::Open),
        ("ssl_conf_command VerifyMode Require;", Severity::Broken),
        ("ssl_conf_command SignatureAlgorithms ECDSA+SHA256;", Severity::Lost),
        ("include /nonexistent/*.conf;", Severity::Broken),
        ("include /nonexistent/modules/*.conf;", Severity::Broken),
    ] {
        let (outcome, _) = import("nginx.conf", &format!("http {{ {} }}", tls_server("a.example.org", line)));
        assert!(!messages(&outcome, severity).is_empty(), "{line}");
    }
    for (bind, server, severity) in [
        ("strict-sni", "", Severity::Open),
        ("", "ssl verify none ssl-min-ver TLSv1.3", Severity::Open),
        ("verify required ca-file /a.pem ca-verify-file /b.pem", "", Severity::Broken),
    ] {
        let text = format!("listen a\n bind :443 ssl crt /a.pem {bind}\n server a 10.0.0.1:1 {server}\n");
        assert_eq!(messages(&import("haproxy.cfg", &text).0, severity).len(), 1, "{text}");
    }
}

#[test]
fn the_ciphers_of_an_openssl_command_hold() {
    let server = tls_server("a.example.org", "ssl_ciphers HIGH; ssl_conf_command CipherString ECDHE+AES256;");
    let (outcome, _) = import("nginx.conf", &format!("http {{ {server} }}"));
    assert!(outcome.text("cluster.toml").unwrap().contains("ciphers = \"ECDHE+AES256\""));
    assert_eq!(messages(&outcome, Severity::Lost), [""; 0]);
}

#[test]
fn a_server_name_routes_only_where_haproxy_waits_for_it() {
    const DELAY: &str = " tcp-request inspect-delay 5s\n";
    const RULE: &str = " tcp-request content accept if { req.ssl_hello_type 1 }\n";
    for (waiting, routes) in [("", 0), (DELAY, 0), (RULE, 0), (&format!("{DELAY}{RULE}"), 1)] {
        let text = format!(
            "listen a\n bind :443\n{waiting} use_backend b if {{ req.ssl_sni b.example.org }}\n server a 10.0.0.1:1\n\
             backend b\n server b 10.0.0.2:1\n"
        );
        let (outcome, cluster) = import("haproxy.cfg", &text);
        assert_eq!(cluster.services[0].routes.len(), routes, "{waiting}");
        assert_eq!(messages(&outcome, Severity::Lost).is_empty(), routes == 1, "{waiting}");
    }
}

#[test]
fn a_refused_server_name_leads_to_a_service_that_permits_no_client() {
    let (_, cluster) = import(
        "nginx.conf",
        "stream { map $ssl_preread_server_name $to { a.example.org \"\"; default 10.0.0.1:443; }
         server { listen 443; ssl_preread on; proxy_pass $to; } }",
    );
    let nobody = cluster.services.iter().find(|service| service.name == "nobody").unwrap();
    assert_eq!(nobody.clients.as_deref(), Some("nobody"));
}
