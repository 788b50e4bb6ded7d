//! Behaviour that no single directive states, and that an import without a loss has to keep.

use std::fs;

use cygnet_config::model::{ByteSize, Change};

use super::{import, imported, losses, rules};
use crate::{File, Sources};

#[test]
fn an_error_page_is_a_file_only_if_its_location_sends_it() {
    let root = tempfile::tempdir().unwrap();
    for directory in ["www/errors", "pages"] {
        fs::create_dir_all(root.path().join(directory)).unwrap();
    }
    for name in ["www/a.php", "www/errors/a.html", "pages/a.html"] {
        fs::write(root.path().join(name), "text").unwrap();
    }
    let page = |uri: &str, directives: &str| {
        let mut sources = Sources::new(root.path());
        let text = format!("http {{ server {{ root /www; error_page 404 {uri}; {directives} }} }}");
        sources.add(File::decode("nginx.conf", text.as_bytes()).unwrap(), None).unwrap();
        let outcome = crate::import(&sources).unwrap();
        let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
        let page = cluster.services[0]
            .http
            .as_ref()
            .unwrap()
            .pages
            .iter()
            .next()
            .map(|(_, path)| path.display().to_string());
        assert_eq!(
            page.is_none(),
            losses(&outcome).iter().any(|it| it.starts_with("error_page")),
            "{directives}"
        );
        page
    };
    assert_eq!(page("/errors/a.html", "").unwrap(), "/www/errors/a.html");
    assert_eq!(page("/errors/a.html", "location /errors/ { alias /pages/; }").unwrap(), "/pages/a.html");
    assert_eq!(page("/a.php", ""), None);
    for directives in [
        "location ~ \\.html$ { proxy_pass http://10.0.0.1; }",
        "location /errors/ { uwsgi_pass 10.0.0.1:9; }",
        "location /errors/ { return 403; }",
        "location /errors/ { try_files /b.html =404; }",
        "rewrite ^/errors/(.*)$ /other/$1 last;",
    ] {
        assert_eq!(page("/errors/a.html", directives), None, "{directives}");
    }
}

#[test]
fn a_named_location_has_the_size_limit_of_the_location_that_leads_there() {
    for (first, named, limit) in [("20m", "100k", 20 << 20), ("1k", "8m", 1 << 10)] {
        let (outcome, rules) = rules(&format!(
            "location /films/ {{ client_max_body_size {first}; try_files /dev/null @app; }}
             location @app {{ client_max_body_size {named}; proxy_pass http://10.0.0.1; }}"
        ));
        assert_eq!(rules[0].max_body, Some(ByteSize(limit)));
        assert!(losses(&outcome).is_empty());
    }
}

#[test]
fn a_known_directive_that_no_translator_has_used_is_lost_unless_nginx_ignores_it() {
    let lost = |directives: &str| losses(&rules(directives).0).join(", ");
    let with_tls = lost("location /a { grpc_ssl_ciphers HIGH; grpc_pass grpcs://10.0.0.2; }");
    assert!(with_tls.starts_with("grpc_ssl_ciphers HIGH: the importer cannot apply"), "{with_tls}");
    for harmless in [
        "location /a { grpc_ssl_ciphers HIGH; grpc_pass grpc://10.0.0.2; }",
        "location /a { root /www; proxy_read_timeout 5s; client_max_body_size 5m; }",
        "location /a { root /www; gzip_types text/css; proxy_pass http://10.0.0.2; }",
        "location /a { return 204; limit_req zone=a; }",
    ] {
        assert_eq!(lost(harmless), "", "{harmless}");
    }
}

#[test]
fn the_client_behind_a_trusted_proxy_is_appended_and_not_that_proxy() {
    let text =
        imported("set_real_ip_from 192.0.2.1; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;");
    assert!(text.contains("{header.x-forwarded-for}, {client}") && !text.contains("\"append\""), "{text}");
}

#[test]
fn a_rate_does_not_count_the_requests_that_another_location_rewrites_to_its_path() {
    let policies = |uri: &str| {
        let (outcome, cluster) = import(&format!(
            "limit_req_zone $binary_remote_addr zone=a:1m rate=1r/s;
             server {{ location /api/ {{ limit_req zone=a burst=2 nodelay; proxy_pass http://10.0.0.1; }}
                       location /charts/ {{ proxy_pass http://10.0.0.2{uri}; }} }}"
        ));
        assert!(losses(&outcome).is_empty());
        let site = cluster.services.iter().find(|it| !it.rules.is_empty()).unwrap();
        (site.policies.len(), site.rules.iter().filter(|rule| rule.request_rate.is_some()).count())
    };
    assert_eq!(["", "/v2/", "/", "/api/v2/"].map(policies), [(1, 0), (1, 0), (0, 1), (0, 1)]);
}

#[test]
fn upstreams_with_one_hash_and_the_same_machines_name_their_servers_alike() {
    for (method, second) in
        [("hash $remote_addr", "10.0.0.2"), ("hash $cookie_id", "10.0.0.2"), ("ip_hash", "10.0.0.1")]
    {
        let (_, cluster) = import(&format!(
            "upstream a {{ {method}; server 10.0.0.1:80; server {second}:81; }}
             upstream b {{ {method}; server 10.0.0.1:90; server {second}:91; }}
             server {{ location / {{ proxy_pass http://a; }} location /b/ {{ proxy_pass http://b; }} }}"
        ));
        let names: Vec<Vec<_>> = cluster
            .services
            .iter()
            .map(|it| it.servers.iter().map(|server| &server.name).collect())
            .collect();
        assert!(names.len() == 2 && names[0] == names[1], "{method}: {names:?}");
    }
}

#[test]
fn backups_get_the_overflow_with_and_without_passive_checks() {
    for options in ["", "max_fails=0"] {
        let (outcome, cluster) = import(&format!(
            "upstream a {{ server 10.0.0.1 max_conns=2 {options};
               server 10.0.0.2 backup {options}; server 10.0.0.3 backup {options}; }}
             server {{ location / {{ proxy_pass http://a; }} }}"
        ));
        let service = &cluster.services[0];
        let tiers: Vec<_> = service.servers.iter().map(|server| server.tier).collect();
        assert_eq!((losses(&outcome).len(), service.overflow, tiers), (0, true, vec![0, 1, 1]), "{options}");
    }
}

#[test]
fn localhost_stays_a_name() {
    let (_, cluster) = import("server { location / { proxy_pass http://localhost:3000; } }");
    assert_eq!(cluster.services[0].servers[0].address.to_string(), "localhost:3000");
}

#[test]
fn the_removal_of_upgrade_is_kept() {
    let (_, rules) = rules("location /a/ { proxy_set_header Upgrade ''; proxy_pass http://10.0.0.1; }");
    let mut edits = rules.iter().flat_map(|rule| &rule.request_headers);
    assert!(edits.any(|edit| edit.name == "Upgrade" && edit.change == Change::Remove));
}

#[test]
fn a_request_without_host_gets_the_name_of_its_server() {
    let text = imported(
        "server_name a.test; proxy_set_header Host $host; location /a { return 301 https://$host/; }",
    );
    assert!(text.contains(r#""https://a.test/""#) && text.contains(r#"to = "a.test""#), "{text}");
}

#[test]
fn a_short_read_timeout_does_not_cut_a_client_that_pauses() {
    let text = imported("proxy_read_timeout 5s; send_timeout 2m;");
    assert!(text.contains(r#"idle_timeout = "2m""#) && text.contains(r#"response_timeout = "5s""#), "{text}");
}

#[test]
fn a_socket_that_the_unit_hides_gets_a_step() {
    let (outcome, _) = rules("location /a/ { proxy_pass http://unix:/tmp/app.sock; }");
    assert!(outcome.steps.iter().any(|step| step.starts_with("Move the socket /tmp/app.sock")));
}

#[test]
fn a_line_without_effect_in_nginx_is_no_loss() {
    let lost = |directives: &str| losses(&rules(directives).0).len();
    assert_eq!(lost("location /a/ { root /www; proxy_cache a; } fastcgi_cache b;"), 0);
    assert_eq!(lost("proxy_cache a;"), 1);
}

#[test]
fn a_site_that_is_added_later_inherits_nothing_that_weakens_it() {
    let server = |number| {
        format!("server {{ server_name {number}.test; location /a {{ proxy_pass http://10.0.0.1; }} }}")
    };
    let (outcome, _) = import(&format!(
        "client_max_body_size 512m; set_real_ip_from 10.0.0.9; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; {}",
        String::from_iter((0..6).map(server))
    ));
    let (defaults, _) = outcome.text("cluster.toml").unwrap().split_once("[[site]]").unwrap();
    assert!(defaults.contains("[defaults.http]"), "{defaults}");
    for weakening in ["forwarded", "max_body", "trusted_proxies", "X-Forwarded", "X-Original-URL"] {
        assert!(!defaults.contains(weakening), "{defaults}");
    }
}

#[test]
fn a_compressed_copy_is_sent_only_where_nginx_sends_it() {
    for (directives, codings) in [
        ("location /a/ { }", &[][..]),
        ("gzip_static on; location /a/ { }", &["gzip"]),
        ("gzip_static on; location /a/ { brotli_static on; }", &["br", "gzip"]),
        ("gzip_static on; location /a/ { gzip_static off; }", &[]),
    ] {
        let (outcome, rules) = rules(&format!("root /www; {directives}"));
        let serving = rules.iter().find(|rule| rule.files.is_some()).unwrap();
        assert!(serving.precompressed == codings && losses(&outcome).is_empty(), "{directives}: {rules:?}");
    }
}

#[test]
fn a_restriction_holds_only_for_the_requests_of_its_location() {
    let admin = "location /admin/ { return 403; }";
    for (other, is_needed) in [
        ("location /en/ { proxy_pass http://10.0.0.1/; }", true),
        (r"location ~ \.js$ { proxy_pass http://10.0.0.1; }", true),
        ("location /static/ { alias /www/; }", true),
        ("location /static/ { proxy_pass http://10.0.0.1; }", false),
    ] {
        let (outcome, rules) = rules(&format!("{admin} {other}"));
        let refusal = rules.iter().find(|rule| rule.respond == Some(403)).unwrap();
        assert!(refusal.first_match == is_needed && losses(&outcome).is_empty(), "{other}: {rules:?}");
    }
}

#[test]
fn a_condition_on_the_whole_uri_refuses_no_other_request() {
    for (condition, key) in [
        ("~* select", "\nuri_regex = \"(?i)select\""),
        ("= /a?b", "\nuri_regex = '^/a\\?b$'"),
        ("!~ ^/public", "\nunless = { uri_regex = \"^/public\" }"),
    ] {
        let (outcome, _) = rules(&format!("if ($request_uri {condition}) {{ return 410; }}"));
        let text = outcome.text("cluster.toml").unwrap();
        assert!(text.contains(key) && losses(&outcome).is_empty(), "{text}");
    }
}

#[test]
fn a_condition_on_a_spelling_that_the_rules_do_not_see_stays_closed() {
    for pattern in ["a%20b", "//", r"\/\/", "\"/{2}\""] {
        let (outcome, rules) = rules(&format!("if ($request_uri ~ {pattern}) {{ return 410; }}"));
        assert!(matches!(&rules[..], [only] if only.respond == Some(403)), "{rules:?}");
        assert_eq!(losses(&outcome).len(), 1);
    }
}

#[test]
fn a_removed_page_leaves_the_path_in_another_case_to_the_server() {
    for (location, is_exact) in
        [("= /Sale", true), ("/Sale", true), ("~ ^/Sale[0-9]*$", true), ("~* ^/Sale$", false)]
    {
        let (_, rules) = rules(&format!("location {location} {{ return 410; }}"));
        let gone = rules.iter().find(|rule| rule.respond == Some(410)).unwrap();
        let regex = cygnet_config::compile_regex(&gone.when.path_regex[0], gone.restricts()).unwrap();
        assert!(regex.is_match(b"/Sale"), "{location}");
        assert_eq!(regex.is_match(b"/sale"), !is_exact, "{location}");
    }
}
