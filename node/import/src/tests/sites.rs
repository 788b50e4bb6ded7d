//! Sites with files, logins and proxies in front, and their lines in the report. `cases/nginx/application` has a whole file.

use cygnet_config::model::{ClusterConfig, Rule, Service};

use super::import_texts;
use crate::{Disposition, ImportResult};

fn import(name: &str, text: &str) -> (ImportResult, ClusterConfig) {
    let outcome = import_texts(&[(name, text)]).unwrap();
    let cluster = cygnet_config::parse_cluster(outcome.text("cluster.toml").unwrap(), "").unwrap();
    (outcome, cluster)
}

fn nginx(servers: &str) -> (ImportResult, ClusterConfig) {
    import(
        "nginx.conf",
        &format!("http {{\n{}\n}}\n", servers.replace("PASS", "proxy_pass http://10.0.0.1;")),
    )
}

fn rules(server: &str) -> Vec<Rule> {
    nginx(&format!("server {{ {server} }}")).1.services.pop().unwrap().rules
}

#[test]
fn a_guarded_index_is_served_neither_for_its_directory_nor_as_a_fallback() {
    for location in ["= /index.html", r"~ \.html$", "/index"] {
        for (body, is_served) in
            [("auth_basic a; auth_basic_user_file /users;", false), ("PASS", false), ("expires -1;", true)]
        {
            let rules = rules(&format!(
                "root /srv; location {location} {{ {body} }} location / {{ try_files $uri $uri/ /index.html; }}"
            ));
            let has_fallback = |rule: &Rule| rule.try_files.iter().any(|name| name.suffix().is_none());
            assert_eq!(rules.iter().any(has_fallback), is_served, "{location} {body}");
            assert_eq!(rules.iter().all(|rule| rule.respond != Some(403)), is_served, "{location} {body}");
        }
    }
}

#[test]
fn a_location_for_directories_does_not_serve_an_index_that_another_one_refuses() {
    for location in ["= /a/", "~ /$"] {
        let rules = rules(&format!("root /srv; location {location} {{ }} location / {{ deny all; }}"));
        assert!(rules.iter().all(|rule| rule.files.is_none()), "{location}");
    }
}

#[test]
fn the_login_of_a_location_holds_for_its_files_and_its_named_location() {
    let rules = rules(
        "root /srv; location = /c { internal; PASS } location @app { PASS }
        location / { auth_request /c; try_files $uri @app; }",
    );
    let serving: Vec<_> = rules.iter().filter(|rule| rule.respond.is_none()).collect();
    assert!(
        serving.iter().all(|rule| rule.own_auth().is_some() && rule.forwards())
            && serving.iter().any(|rule| rule.files.is_some()),
        "{serving:?}"
    );
}

#[test]
fn the_methods_of_limit_except_reach_no_named_location() {
    let rules = rules(
        "root /srv; location / { limit_except GET { allow all; } try_files $uri @a; } location @a { PASS }",
    );
    assert!(!rules.iter().find(|rule| !rule.unless.is_empty()).unwrap().forwards());
}

#[test]
fn a_named_location_that_leads_back_is_refused() {
    let rules =
        rules("root /srv; location / { try_files $uri @a; } location @a { rewrite ^ /b last; return 404; }");
    assert_eq!(rules.last().unwrap().respond, Some(501));
}

#[test]
fn a_login_does_not_lead_other_spellings_past_a_refusal() {
    let rules = rules(
        "location = /c { internal; PASS } location /app/ { auth_request /c; PASS } location / { deny all; }",
    );
    assert_eq!(rules.iter().find(|rule| rule.own_auth().is_some()).unwrap().when.path_regex, ["(?-i)^/app/"]);
}

#[test]
fn the_default_site_gets_no_requests_of_a_site_that_is_left_out() {
    let (outcome, cluster) = nginx(
        "ssl_certificate_key /a.key;
        server { listen 443 ssl; server_name a.test; ssl_certificate /a.pem; location / { PASS } }
        server { listen 443 ssl; server_name .staff.test; ssl_certificate $file; deny all; }",
    );
    let rule = &cluster.services[0].rules[0];
    assert_eq!((rule.when.host.len(), rule.respond), (2, Some(403)));
    assert_eq!((&*outcome.sites[0].name, &*outcome.sites[0].message), ("staff.test", "is left out"));
}

#[test]
fn each_site_has_a_line_and_the_worst_comes_first() {
    let (outcome, _) = nginx(
        "server { server_name a.test; location / { PASS } }
        server { server_name b.test; location / { proxy_cache c; PASS } }
        server { server_name c.test; location / { access_by_lua_file a; PASS } }
        server { server_name d.test; location / { PASS } location /b { uwsgi_pass 10.0.0.1:9; } }",
    );
    let lines: Vec<_> = outcome.sites.iter().map(|site| format!("{}: {}", site.name, site.message)).collect();
    assert_eq!(
        lines,
        [
            "c.test: every request gets 403",
            "d.test: some requests fail",
            "b.test: loses 1 directive",
            "a.test: works"
        ]
    );
}

#[test]
fn a_site_counts_each_loss_of_a_directive() {
    let text = "listen web\n mode http\n bind :80\n cookie SID prefix indirect preserve\n server a 10.0.0.1:80 cookie a\n";
    let outcome = import_texts(&[("haproxy.cfg", text)]).unwrap();
    assert_eq!(outcome.sites[0].message, "has 2 losses in 1 directive");
}

#[test]
fn a_lost_login_is_one_loss() {
    let (outcome, _) = nginx(
        "server { location = /c { internal; proxy_pass_request_body off; proxy_pass http://$sso; }
        location / { auth_request /c; error_page 401 =302 https://login.test/; PASS } }",
    );
    let lost: Vec<_> = outcome.notes_with(Disposition::Lost).map(|note| &*note.directive).collect();
    assert_eq!(lost, ["auth_request /c"]);
}

#[test]
fn an_access_rule_never_judges_an_address_that_nginx_would_not_have_read() {
    for (recursive, is_trusted) in [("on", true), ("off", false)] {
        let (_, cluster) = nginx(&format!(
            "set_real_ip_from 10.0.0.0/8; real_ip_header X-Forwarded-For; real_ip_recursive {recursive};
             server {{ location / {{ allow 192.0.2.1; deny all; PASS }} }}"
        ));
        assert_eq!(cluster.services[0].http.as_ref().unwrap().trusted_proxies.len(), usize::from(is_trusted));
    }
}

#[test]
fn haproxy_trusts_a_proxy_only_if_no_earlier_rule_has_judged_the_peer() {
    const SET: &str = "http-request set-src hdr(x-real-ip) if { src 10.9.0.0/16 }";
    const DENY: &str = "http-request deny unless { src 10.0.0.0/8 }";
    for (lines, is_trusted) in
        [([SET, DENY], true), ([DENY, SET], false), (["http-request set-src hdr(a)", ""], false)]
    {
        let text =
            format!("listen a\n mode http\n bind :80\n {}\n server a 10.0.0.1:80\n", lines.join("\n "));
        let (outcome, cluster) = import("haproxy.cfg", &text);
        assert_eq!(
            cluster.services[0].http.as_ref().unwrap().trusted_proxies.len(),
            usize::from(is_trusted),
            "{text}"
        );
        assert_eq!(outcome.notes_with(Disposition::Lost).count(), usize::from(!is_trusted), "{text}");
    }
}

#[test]
fn stats_in_defaults_does_not_turn_a_frontend_into_the_page() {
    for backend in [
        "backend b\n http-request redirect prefix https://a.test",
        "backend b\n http-request deny",
        "listen b\n bind :81\n server a 10.0.0.1:80",
    ] {
        let text = format!(
            "defaults\n mode http\n stats uri /s\nfrontend web\n bind :80\n default_backend b\n{backend}\n"
        );
        assert_eq!(import("haproxy.cfg", &text).1.services[0].name, "web", "{backend}");
    }
}

#[test]
fn a_pattern_that_could_match_an_index_refuses_no_other_directory() {
    let refused = |last: &str| {
        let rules = rules(&format!(
            "root /srv; location / {{ try_files $uri {last}; }} location @a {{ PASS }} location ~ ^/api/(.+)$ {{ PASS }}"
        ));
        rules
            .into_iter()
            .filter(|rule| rule.respond == Some(403))
            .map(|rule| rule.when.path_regex.concat())
            .collect::<Vec<_>>()
    };
    assert_eq!(refused("@a"), [""; 0]);
    assert!(matches!(&refused("$uri/ /index.html")[..], [only] if only.contains("^/api")));
}

#[test]
fn a_directory_gets_the_headers_of_the_location_for_its_index() {
    let rules = rules(
        "root /srv; location = /index.html { add_header Cache-Control no-cache; } location / { try_files $uri $uri/ /index.html; }",
    );
    let top =
        rules.iter().find(|rule| rule.when.path_is.iter().any(|path| path.value().unwrap() == "/")).unwrap();
    assert!(top.files.is_some() && top.response_headers.iter().any(|edit| edit.name == "Cache-Control"));
}

#[test]
fn a_rewrite_can_move_a_capture_into_the_query() {
    let rules = rules("location / { rewrite ^/u/(.+)$ /user?id=$1 break; PASS }");
    assert_eq!(rules.iter().find_map(|rule| rule.rewrite.as_ref()).unwrap().to_string(), "/user?id={1}");
}

#[test]
fn an_application_keeps_its_directories_and_its_scripts_stay_compressed() {
    let servers = "server { root /srv; gzip on; gzip_types application/javascript; location / { try_files $uri @a; } location @a { PASS } }";
    let (outcome, cluster) = nginx(servers);
    assert!(cluster.services[0].rules[0].forwards());
    assert!(outcome.text("cluster.toml").unwrap().contains(r#"try_files = ["{path}"]"#));
    assert!(outcome.text("cluster.toml").unwrap().contains("text/javascript"));
}

#[test]
fn a_redirect_loop_over_the_slash_of_a_directory_is_reported() {
    let (outcome, _) = nginx(
        "server { root /srv; rewrite ^/(.*)/$ /$1 permanent; location / { try_files $uri $uri/index.html =404; } }",
    );
    assert_eq!(&*outcome.sites[0].message, "some requests fail");
}

#[test]
fn a_quic_listener_becomes_http3_and_its_announcement_is_left_out() {
    let of_nginx = |port: u16| {
        nginx(&format!(
            "server {{ listen 443 ssl; listen {port} quic reuseport; http3 on; quic_retry on; ssl_certificate /a.crt;
             ssl_certificate_key /a.key; add_header Alt-Svc 'h3=\":443\"; ma=86400' always; location / {{ PASS }} }}"
        ))
    };
    let of_haproxy = |port: u16| {
        let text = format!(
            "listen web\n mode http\n bind :443 ssl crt /a.pem\n bind quic4@:{port} ssl crt /a.pem alpn h3\n \
             http-response set-header alt-svc 'h3=\":443\"; ma=900'\n server a 10.0.0.1:80\n"
        );
        import("haproxy.cfg", &text)
    };
    for (port, is_served) in [(443, true), (8443, false)] {
        for (outcome, cluster) in [of_nginx(port), of_haproxy(port)] {
            let text = outcome.text("cluster.toml").unwrap();
            assert_eq!(cluster.services.iter().any(Service::has_http3), is_served, "{text}");
            assert!(!text.to_lowercase().contains("alt-svc"), "{text}");
            assert_eq!(format!("{:?}", outcome.notes).contains("only on a port"), !is_served, "{text}");
        }
    }
}
