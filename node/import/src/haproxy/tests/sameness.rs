//! Directives after whose translation clients and servers must get the same, or the report must have a loss.

use cygnet_config::model::{CheckKind, Forwarded, HttpVersion, SameSite, Service};

use super::{cluster, import, losses};
use crate::ImportResult;

const WEB: &str = "defaults\n mode http\nlisten web\n bind :80\n";
const SERVERS: &str = " server a 10.0.0.1:80 cookie a\n server b 10.0.0.2:80 cookie b\n";

fn lossless(text: &str) -> (Vec<Service>, String) {
    let outcome = import(text);
    assert_eq!(losses(&outcome), "", "{text}");
    let text = cluster(&outcome).to_owned();
    (cygnet_config::parse_cluster(&text, "cluster.toml").unwrap().services, text)
}

fn web(lines: &str) -> String {
    format!("{WEB} {lines}\n{SERVERS}")
}

fn assert_lost(outcome: &ImportResult, part: &str) {
    assert!(losses(outcome).contains(part), "no `{part}` in:\n{}", losses(outcome));
}

#[test]
fn forwardfor_adds_only_its_own_header() {
    for (options, expected) in [
        ("", r#"X-Forwarded-For = { add = "{client}" }"#),
        ("if-none", r#"X-Forwarded-For = { default = "{client}" }"#),
        ("header X-Client", r#"X-Client = { add = "{client}" }"#),
        ("except 127.0.0.0/8", r#"unless_clients = "127.0.0.0/8""#),
    ] {
        let (services, text) = lossless(&web(&format!("option forwardfor {options}")));
        assert_eq!(services[0].http.as_ref().unwrap().forwarded, Forwarded::Keep);
        assert!(text.contains(expected) && services[0].rules.is_empty(), "{text}");
    }
}

#[test]
fn conditional_edits_and_rates_become_policies() {
    let (services, text) = lossless(
        "defaults\n mode http\n option forwardfor except 127.0.0.1\nfrontend web\n bind :80
         stick-table type ip size 1k store http_req_rate(10s)
         http-request track-sc0 src if { method POST }
         http-request deny deny_status 429 if { sc_http_req_rate(0) gt 5 }
         http-request set-header X-Staff 1 if { src 10.0.0.0/8 }
         http-after-response set-header X-Frame-Options DENY
         use_backend api if { path_beg /api/ }\n default_backend app
        backend api\n server a 10.0.0.1:80\nbackend app\n server a 10.0.0.2:80\n",
    );
    let front = services.iter().find(|service| service.name == "web").unwrap();
    assert_eq!((front.policies.len(), front.rules.len()), (4, 2), "{text}");
}

#[test]
fn an_edit_stays_a_rule_if_a_request_can_bypass_it_or_a_later_step_interferes() {
    let edit = "http-request set-header X-Staff 1 if { src 10.0.0.0/8 }";
    for lines in [
        format!("http-request allow if {{ method GET }}\n {edit}"),
        format!("{edit}\n http-request add-header X-Staff 2"),
        "http-request set-header X-Staff 1 if { path /a }\n http-request set-path /a".to_owned(),
    ] {
        let (services, text) = lossless(&web(&lines));
        assert!(services[0].policies.is_empty() && !services[0].rules.is_empty(), "{text}");
    }
}

#[test]
fn redirects_get_no_edits_of_responses_and_keep_their_host() {
    let lines = "http-response set-header X-A 1\n redirect location /b if { path /a }";
    let (services, _) = lossless(&web(lines));
    assert!(services[0].http.as_ref().unwrap().response_headers.is_empty());
    assert!(lossless(&web("http-request set-header Host inner")).1.contains("Location = true"));
}

#[test]
fn a_cookie_keeps_its_attributes() {
    for (options, same_site, secure, domain) in [
        ("", SameSite::Unset, false, None),
        ("secure attr SameSite=None", SameSite::None, true, None),
        ("domain .a.test attr \"SameSite=Strict; Secure\"", SameSite::Strict, true, Some("a.test")),
    ] {
        let (services, _) = lossless(&web(&format!("cookie SRV insert {options}")));
        let http = services[0].http.as_ref().unwrap();
        let attributes = (http.cookie_same_site, http.cookie_secure, http.cookie_domain.as_deref());
        assert_eq!(attributes, (same_site, Some(secure), domain));
    }
}

#[test]
fn backends_that_kept_a_client_on_one_machine_still_do() {
    let backends = |binding: &str, value: &str| {
        let text = format!(
            "defaults\n mode http\n {binding}\nfrontend web\n bind :80\n use_backend two if {{ path /2 }}
             default_backend one\nbackend one\n{SERVERS}backend two
             server x 10.0.0.1:81 cookie {value}a\n server y 10.0.0.2:81 cookie {value}b\n"
        );
        let services = lossless(&text).0;
        ["one", "two"].map(|name| {
            let service = services.iter().find(|service| service.name == name).unwrap();
            let names: Vec<_> = service.servers.iter().map(|server| server.name.clone()).collect();
            (service.cookie_scope().to_owned(), names)
        })
    };
    let [one, two] = backends("cookie SRV insert", "");
    assert_eq!(one, two);
    let [one, two] = backends("cookie SRV insert", "other-");
    assert!(one.0 != two.0 && two.1 == ["x", "y"]);
}

#[test]
fn a_check_sends_only_what_haproxy_sent() {
    let check = |lines: &str| {
        let (services, _) = lossless(&format!("{WEB} {lines}\n server a 10.0.0.1:80 check\n"));
        let CheckKind::Http(http) = services[0].check.clone().unwrap().kind else { panic!("{lines}") };
        assert!(!http.default_headers);
        (http.version, http.host, http.headers)
    };
    assert_eq!(check("option httpchk GET /"), (HttpVersion::Http10, None, Vec::new()));
    assert_eq!(
        check("option httpchk\n http-check send ver HTTP/1.1\\r\\nHost:\\ a.test hdr Accept text/html"),
        (HttpVersion::Http11, Some("a.test".to_owned()), vec!["Accept: text/html".to_owned()])
    );
}

#[test]
fn statuses_are_retried() {
    let lines =
        "retry-on 503 502\n option redispatch\n http-request disable-l7-retry if { method POST PATCH }";
    let (services, _) = lossless(&web(lines));
    assert_eq!(services[0].http.as_ref().unwrap().retry_statuses, [502, 503]);
}

#[test]
fn a_rewrite_also_takes_the_paths_that_continue_a_segment() {
    let (services, text) = lossless(&web(r"http-request replace-path ^/old(.*) /new\1"));
    assert_eq!(services[0].rules.len(), 2, "{text}");
    assert!(text.contains(r#"rewrite = "/new{1}""#), "{text}");
}

#[test]
fn another_status_server_or_header_is_a_loss() {
    let rate = "stick-table type ip size 1k store http_req_rate(10s)\n http-request track-sc0 src";
    for (lines, part) in [
        ("cookie SRV insert attr Max-Age=60", "`Max-Age`"),
        ("cookie SRV insert\n server c 10.0.0.3:80 backup", "also binds clients"),
        ("cookie SRV insert\n http-request deny if { req.cook(SRV) a }", "a rule reads this cookie"),
        ("cookie SRV insert\n server c 10.0.0.3:80 backup cookie c", "leave it when"),
        (
            &format!("{rate}\n http-request deny if {{ path /a }} {{ sc_http_req_rate(0) gt 5 }}"),
            "the same one",
        ),
        (
            "stick-table type ip size 1k store conn_rate(1m)\n tcp-request connection track-sc0 src
             tcp-request connection reject if { sc0_conn_rate gt 3 }",
            "gets status 429",
        ),
        ("stick-table type ip size 1k\n stick on src\n server c 10.0.0.3:80 backup", "leave it when"),
        ("cookie JSESSIONID rewrite", "a cookie of its own"),
        ("retry-on 503\n option redispatch", "POST and PATCH"),
        ("retry-on response-timeout", "after a timeout"),
        ("balance uri depth 1", "the whole path"),
        ("server c 10.0.0.3:443 ssl ca-file /ca.pem", "valid for its address"),
        ("tcp-request connection reject if { src 10.0.0.9 }", "instead of a closed connection"),
        ("http-request set-header X-Id %[uuid]", "32 random"),
        ("http-request set-header X-Real-IP %[req.hdr(X-Forwarded-For)]", "the whole header"),
        (
            &format!(
                "{rate}\n http-request deny if {{ path /a }} {{ sc_http_req_rate(0) gt 5 }}
                 http-request deny deny_status 429 if {{ sc_http_req_rate(0) gt 50 }}"
            ),
            "status 403",
        ),
    ] {
        assert_lost(&import(&web(lines)), part);
    }
}

#[test]
fn a_stick_table_is_lost_only_if_two_services_share_it() {
    let service = |port| format!("listen s{port}\n bind :{port}\n stick on src table t\n{SERVERS}");
    let first = format!("backend t\n stick-table type ip size 1k\n{}", service(25));
    lossless(&first);
    assert_lost(&import(&(first + &service(143))), "its own table");
}

#[test]
fn one_backend_that_needs_no_line_hides_no_loss_of_another() {
    let plain = format!("defaults\n mode http\n option persist\nlisten a\n bind :81\n{SERVERS}");
    lossless(&plain);
    assert_lost(
        &import(&format!("{plain}listen b\n bind :82\n cookie SRV insert\n{SERVERS}")),
        "option persist",
    );
}

#[test]
fn a_lost_rule_hides_no_loss_behind_it() {
    let outcome = import(
        "defaults\n mode http\nfrontend web\n bind :80\n use_backend php if { path_len gt 5 }\n default_backend app
        backend php\n server a 10.0.0.1:9000 agent-check\nbackend app\n server a 10.0.0.2:80\n",
    );
    assert_lost(&outcome, "agent");
}

#[test]
fn the_word_eq_is_no_host() {
    let (_, text) = lossless(
        "defaults\n mode http\nfrontend web\n bind :80\n use_backend a if { hdr(host) eq a.test }
         use_backend b if { hdr(host) eq b.test }\nbackend a\n server a 10.0.0.1:80\nbackend b\n server b 10.0.0.2:80\n",
    );
    assert!(text.contains(r#"names = ["a.test"]"#) && !text.contains("\"eq\""), "{text}");
}

#[test]
fn the_rules_of_a_backend_with_an_application_run_scripts() {
    let file = |app: &str| {
        format!(
            "defaults\n mode http\nfrontend web\n bind :80\n use_backend php if {{ path_end .php }}\n default_backend files
             backend php\n use-fcgi-app app\n option httpchk GET /ping\n server a 10.0.0.1:9000 proto fcgi check
             backend files\n server a 10.0.0.2:80\nfcgi-app app\n docroot /www\n log-stderr global\n {app}\n"
        )
    };
    let (_, text) = lossless(&file("index index.php\n pass-header Authorization\n set-param APP_ENV prod"));
    for expected in [
        r#"scripts = ["**.php"]"#,
        r#"try_files = ["{path}", "{path}/index.php"]"#,
        r#"{ root = "/www", params = { APP_ENV = "prod", HTTP_PROXY_AUTHORIZATION = false } }"#,
        r#"type = "fastcgi""#,
    ] {
        assert!(text.contains(expected), "no {expected} in\n{text}");
    }
    let other_script = import(&file("set-param SCRIPT_FILENAME /www/index.php"));
    assert_lost(&other_script, "status 501");
    assert!(!other_script.text("cluster.toml").unwrap().contains("scripts"));
}

#[test]
fn routes_by_domain_become_sites_in_which_the_first_route_still_wins() {
    let (_, text) = lossless(
        "defaults\n mode http\nfrontend web\n bind :80\n use_backend a if { hdr_dom(host) -i a.test }
         use_backend b if { hdr_dom(host) -i b.test www.a.test }
         backend a\n server a 10.0.0.1:80\nbackend b\n server b 10.0.0.2:80\n",
    );
    assert!(!text.contains("regex"), "{text}");
    let cluster = cygnet_config::parse_cluster(&text, "").unwrap();
    let server_of = |name: &str| {
        let site = cluster
            .services
            .iter()
            .find(|it| it.site.as_ref().is_some_and(|site| site.names.iter().any(|own| own == name)))
            .unwrap();
        let named = site.rules.first().and_then(|rule| rule.service.as_ref());
        let service = named.map_or(site, |name| cluster.services.iter().find(|it| it.name == *name).unwrap());
        service.servers[0].name.clone()
    };
    assert_eq!(["a.test", "**.a.test", "www.a.test", "**.b.test"].map(server_of), ["a", "a", "a", "b"]);
}

#[test]
fn two_routes_by_domain_to_one_backend_leave_no_expression() {
    let (_, text) = lossless(
        "defaults\n mode http\nfrontend web\n bind :80\n use_backend a if { hdr_dom(host) -i a.test }
         use_backend a if { hdr_dom(host) -i b.test }\nbackend a\n server a 10.0.0.1:80\n",
    );
    assert!(text.contains("**.b.test") && !text.contains("regex"), "{text}");
}

#[test]
fn clients_with_and_without_tls_share_a_port() {
    let outcome = import(
        "frontend door\n bind :443\n tcp-request inspect-delay 2s\n tcp-request content accept if { req.ssl_hello_type 1 }\n \
         tcp-request content accept if RDP_COOKIE\n use_backend web if { req.ssl_hello_type 1 }\n default_backend vpn\n\
         backend vpn\n server a localhost:1194\nbackend web\n server b 10.0.0.1:443\n",
    );
    assert_eq!(losses(&outcome), "");
    let door = cygnet_config::parse_cluster(cluster(&outcome), "").unwrap().services.remove(0);
    assert!(matches!(&door.routes[..], [all] if all.names.is_empty() && all.service == "web"));
    assert_eq!(door.servers[0].address.to_string(), "localhost:1194");
}

#[test]
fn an_inner_hop_to_localhost_gets_the_address_of_its_listener() {
    for (bind, server) in [
        ("localhost:8080", "127.0.0.1:8080"),
        (":8070-8090", "127.0.0.1:8080"),
        ("[::1]:8080", "[::1]:8080"),
        ("127.0.0.2:8080", "localhost:8080"),
    ] {
        let text = format!(
            "listen outer\n bind :80\n server inner localhost:8080\nlisten inner\n bind {bind}\n server a 10.0.0.1:80\n"
        );
        let outcome = super::import_with(&text, &[]);
        assert_eq!(losses(&outcome), "", "{bind}");
        assert!(cluster(&outcome).contains(&format!("address = \"{server}\"")), "{bind}");
    }
}
